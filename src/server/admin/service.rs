//! The table of the admin services' RPCs. [`super::table`] explains its rows.

use kvstore_api::admin::{data_rpcs, load};
use kvstore_api::call;
use kvstore_api::grpc::Reply;
use kvstore_api::grpc::buffers::ResponseStream;
use kvstore_api::kv::validate;
use kvstore_core::access::Permission;
use kvstore_net::proto::admin as pb;
use kvstore_net::proto::raft::inspect_request::Query;
use tonic::{Request, Response, Streaming};

use super::handlers::Handler;
use super::table::admin_services;
use super::{AdminApi, backups, maintenance, reject, settings};

admin_services! {
    service admin_service_server::AdminService {
        forwarded {
            Status status(StatusRequest) -> StatusResponse
                |admin, _, granted| admin.describe(granted).await;
            Observe observe(ObserveRequest) -> ObserveResponse
                |admin, _, _| Ok(admin.operations.observer.observe().await);
            GetMetricsHistory get_metrics_history(GetMetricsHistoryRequest) -> GetMetricsHistoryResponse
                |admin, request, _| admin.metrics_history(request).await;
            InspectNode inspect_node(InspectNodeRequest) -> InspectNodeResponse
                |admin, request, _| admin.inspect(request.id, Query::Status(true)).await;
            ListNodes list_nodes(ListNodesRequest) -> ListNodesResponse
                |admin, _, granted| Ok(admin.nodes(granted).await);
            ListShards list_shards(ListShardsRequest) -> ListShardsResponse
                |admin, _, granted| admin.shards(granted).await;
            GetClusterSettings get_cluster_settings(GetClusterSettingsRequest) -> GetClusterSettingsResponse
                |admin, _, _| settings::current(admin.cluster());
            GetCheck get_check(GetCheckRequest) -> GetCheckResponse
                |admin, request, _| {
                    let node = validate::node("node", request.node)?;
                    admin.cluster().check_report(node, request.id, request.offset).await
                };
            GetConfig get_config(GetConfigRequest) -> GetConfigResponse
                |admin, _, _| Ok(pb::GetConfigResponse { values: admin.operations.config.clone() });
            GetNodeConfig get_node_config(GetNodeConfigRequest) -> GetNodeConfigResponse
                |admin, request, _| admin.inspect(request.id, Query::Config(true)).await;
            ListSlow list_slow(ListSlowRequest) -> ListSlowResponse
                |admin, _, _| Ok(admin.api.slow_calls());
            ListClusterSlow list_cluster_slow(ListClusterSlowRequest) -> ListClusterSlowResponse
                |admin, request, _| admin.cluster_slow_calls(&request.node).await;
            ListBackups list_backups(ListBackupsRequest) -> ListBackupsResponse
                |admin, request, _| admin.backup_page(request).await;
            VerifyBackupFile verify_backup_file(VerifyBackupFileRequest) -> VerifyBackupFileResponse
                |admin, request, _| backups::verify_file(&admin.operations.agent, request).await;
            EndBackup end_backup(EndBackupRequest) -> EndBackupResponse
                |admin, request, _| backups::end(&admin.operations.agent, request).await
                    .map(|()| pb::EndBackupResponse {});
            LoadRows load_rows(LoadRowsRequest) -> LoadRowsResponse
                |admin, request, _| load::rows(&admin.operations.agent, request).await;
            LoadRequestIds load_request_ids(LoadRequestIdsRequest) -> LoadRequestIdsResponse
                |admin, request, _| load::request_ids(&admin.operations.agent, request).await;
            Echo echo(EchoRequest) -> EchoResponse
                |_, request, _| Ok(data_rpcs::echo(request));
        }
        handled {
            AddNode add_node(AddNodeRequest) -> AddNodeResponse;
            RemoveNode remove_node(RemoveNodeRequest) -> RemoveNodeResponse;
            DrainNode drain_node(DrainNodeRequest) -> DrainNodeResponse;
            ReplaceNode replace_node(ReplaceNodeRequest) -> ReplaceNodeResponse;
            RenewNode renew_node(RenewNodeRequest) -> RenewNodeResponse;
            UpdateClusterSettings update_cluster_settings(UpdateClusterSettingsRequest) -> UpdateClusterSettingsResponse;
            SplitCluster split_cluster(SplitClusterRequest) -> SplitClusterResponse;
            FinishUpgrade finish_upgrade(FinishUpgradeRequest) -> FinishUpgradeResponse;
            StartCheck start_check(StartCheckRequest) -> StartCheckResponse;
            MoveLeader move_leader(MoveLeaderRequest) -> MoveLeaderResponse;
            Compact compact(CompactRequest) -> CompactResponse;
            Flush flush(FlushRequest) -> FlushResponse;
            CreateBackup create_backup(CreateBackupRequest) -> CreateBackupResponse;
            StartBackup start_backup(StartBackupRequest) -> StartBackupResponse;
            BeginBackup begin_backup(BeginBackupRequest) -> BeginBackupResponse;
            BeginRestore begin_restore(BeginRestoreRequest) -> BeginRestoreResponse;
            EndRestore end_restore(EndRestoreRequest) -> EndRestoreResponse;
            RestoreMetadata restore_metadata(RestoreMetadataRequest) -> RestoreMetadataResponse;
            WhoAmI who_am_i(WhoAmIRequest) -> WhoAmIResponse;
            GetAccess get_access(GetAccessRequest) -> GetAccessResponse;
            SetRole set_role(SetRoleRequest) -> SetRoleResponse;
            DeleteRole delete_role(DeleteRoleRequest) -> DeleteRoleResponse;
            SetUser set_user(SetUserRequest) -> SetUserResponse;
            DeleteUser delete_user(DeleteUserRequest) -> DeleteUserResponse;
            AddToken add_token(AddTokenRequest) -> AddTokenResponse;
            DeleteToken delete_token(DeleteTokenRequest) -> DeleteTokenResponse;
        }
        streaming {
            ReadBackup read_backup(pb::ReadBackupRequest)
                -> ReadBackupStream = backups::FileStream;
            EchoStream echo_stream(Streaming<pb::EchoStreamRequest>)
                -> EchoStreamStream = ResponseStream<pb::EchoStreamResponse>;
        }
    }

    service maintenance_service_server::MaintenanceService {
        forwarded {
            GetClusterHealth get_cluster_health(GetClusterHealthRequest) -> GetClusterHealthResponse
                |admin, request, _| Ok(maintenance::collect_cluster_health(admin, request).await);
            GetContinuousBackup get_continuous_backup(GetContinuousBackupRequest) -> GetContinuousBackupResponse
                |admin, request, _| admin.continuous_backup(request).await;
            GetEtcdMode get_etcd_mode(GetEtcdModeRequest) -> GetEtcdModeResponse
                |admin, _, _| admin.describe_etcd_mode().await;
            LoadEtcdRows load_etcd_rows(LoadEtcdRowsRequest) -> LoadEtcdRowsResponse
                |admin, request, _| load::etcd_rows(&admin.operations.agent, request).await;
            VerifyMigration verify_migration(VerifyMigrationRequest) -> VerifyMigrationResponse
                |admin, request, _| admin.compare_migration(request).await;
        }
        handled {
            CordonNode cordon_node(CordonNodeRequest) -> CordonNodeResponse;
            UncordonNode uncordon_node(UncordonNodeRequest) -> UncordonNodeResponse;
            CancelSplit cancel_split(CancelSplitRequest) -> CancelSplitResponse;
            PostponeSplit postpone_split(PostponeSplitRequest) -> PostponeSplitResponse;
            PredictSplit predict_split(PredictSplitRequest) -> PredictSplitResponse;
            PredictHistory predict_history(PredictHistoryRequest) -> PredictHistoryResponse;
            ListEvents list_events(ListEventsRequest) -> ListEventsResponse;
            RecordRestore record_restore(RecordRestoreRequest) -> RecordRestoreResponse;
            RevokeLeases revoke_leases(RevokeLeasesRequest) -> RevokeLeasesResponse;
            SetContinuousBackup set_continuous_backup(SetContinuousBackupRequest) -> SetContinuousBackupResponse;
            EndMigration end_migration(EndMigrationRequest) -> EndMigrationResponse;
        }
        streaming {}
    }

    service security_service_server::SecurityService {
        forwarded {
            ListCertificateRules list_certificate_rules(ListCertificateRulesRequest) -> ListCertificateRulesResponse
                |admin, _, _| admin.api.list_certificate_rules();
            GetEncryption get_encryption(GetEncryptionRequest) -> GetEncryptionResponse
                |admin, _, _| Ok(admin.encryption().await);
        }
        handled {
            RevokeCertificate revoke_certificate(RevokeCertificateRequest) -> RevokeCertificateResponse;
            ReinstateCertificate reinstate_certificate(ReinstateCertificateRequest) -> ReinstateCertificateResponse;
            AllowCertificates allow_certificates(AllowCertificatesRequest) -> AllowCertificatesResponse;
        }
        streaming {}
    }

    service history_backup_service_server::HistoryBackupService {
        forwarded {
            LoadHistory load_history(LoadHistoryRequest) -> LoadHistoryResponse
                |admin, request, _| load::history(&admin.operations.agent, request).await;
        }
        handled {
            LoadHistoryPolicies load_history_policies(LoadHistoryPoliciesRequest) -> LoadHistoryPoliciesResponse;
        }
        streaming {}
    }

    service etcd_admin_service_server::EtcdAdminService {
        forwarded {
            ListPasswords list_passwords(ListPasswordsRequest) -> ListPasswordsResponse
                |admin, _, _| admin.password_users();
        }
        handled {
            SetPassword set_password(SetPasswordRequest) -> SetPasswordResponse;
            DeletePassword delete_password(DeletePasswordRequest) -> DeletePasswordResponse;
            GetKeyspace get_keyspace(GetKeyspaceRequest) -> GetKeyspaceResponse;
            GetKeyHistory get_key_history(GetKeyHistoryRequest) -> GetKeyHistoryResponse;
        }
        streaming {}
    }
}

fn read_backup(
    admin: &AdminApi,
    request: Request<pb::ReadBackupRequest>,
) -> Reply<backups::FileStream> {
    let caller = call::caller(request.extensions());
    admin.api.authorize(&caller, Permission::Admin).map(drop).map_err(reject)?;

    let parts = backups::read(&admin.operations.agent, request.into_inner()).map_err(reject)?;
    Ok(Response::new(Box::pin(admin.api.while_authorized(caller, Permission::Admin, parts))))
}

#[expect(clippy::unnecessary_wraps, reason = "all streaming adapters return a `Reply`")]
fn echo_stream(
    admin: &AdminApi,
    request: Request<Streaming<pb::EchoStreamRequest>>,
) -> Reply<ResponseStream<pb::EchoStreamResponse>> {
    Ok(data_rpcs::echo_stream(&admin.api, request))
}
