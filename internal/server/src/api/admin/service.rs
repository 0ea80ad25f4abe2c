//! The table of the admin services' RPCs. [`super::table`] explains its rows.

use futures::StreamExt as _;
use tonic::{Request, Response, Streaming};

use super::handlers::Handler;
use super::table::admin_services;
use super::{AdminApi, backups, maintenance, reject};
use crate::access::Permission;
use crate::api::call;
use crate::api::grpc::buffers::{RequestStream, ResponseStream, streaming};
use crate::api::grpc::{Reply, STREAM_BUFFER_BYTES};
use crate::api::kv::validate;
use crate::proto::admin as pb;
use crate::proto::raft::inspect_request::Query;

admin_services! {
    service admin_service_server::AdminService {
        forwarded {
            Status status(StatusRequest) -> StatusResponse [Observe]
                |admin, _, granted| admin.describe(granted).await;
            Observe observe(ObserveRequest) -> ObserveResponse [Observe]
                |admin, _, _| Ok(admin.operations.observer.observe().await);
            GetMetricsHistory get_metrics_history(GetMetricsHistoryRequest) -> GetMetricsHistoryResponse [Observe]
                |admin, request, _| admin.metrics_history(request).await;
            InspectNode inspect_node(InspectNodeRequest) -> InspectNodeResponse [Observe]
                |admin, request, _| admin.inspect(request.id, Query::Status(true)).await;
            ListNodes list_nodes(ListNodesRequest) -> ListNodesResponse [Observe]
                |admin, _, granted| Ok(admin.nodes(granted).await);
            ListShards list_shards(ListShardsRequest) -> ListShardsResponse [Observe]
                |admin, _, granted| admin.shards(granted).await;
            GetClusterSettings get_cluster_settings(GetClusterSettingsRequest) -> GetClusterSettingsResponse [Observe]
                |admin, _, _| Ok(pb::GetClusterSettingsResponse { settings: Some(admin.cluster().settings()?) });
            GetCheck get_check(GetCheckRequest) -> GetCheckResponse [Observe]
                |admin, request, _| {
                    let node = validate::node("node", request.node)?;
                    admin.cluster().check_report(node, request.id, request.offset).await
                };
            GetConfig get_config(GetConfigRequest) -> GetConfigResponse [Admin]
                |admin, _, _| Ok(pb::GetConfigResponse { values: admin.operations.config.clone() });
            GetNodeConfig get_node_config(GetNodeConfigRequest) -> GetNodeConfigResponse [Admin]
                |admin, request, _| admin.inspect(request.id, Query::Config(true)).await;
            ListSlow list_slow(ListSlowRequest) -> ListSlowResponse [Admin]
                |admin, _, _| Ok(admin.api.slow_calls());
            ListClusterSlow list_cluster_slow(ListClusterSlowRequest) -> ListClusterSlowResponse [Admin]
                |admin, request, _| admin.cluster_slow_calls(&request.node).await;
            ListBackups list_backups(ListBackupsRequest) -> ListBackupsResponse [Admin]
                |admin, request, _| admin.backup_page(request).await;
            VerifyBackupFile verify_backup_file(VerifyBackupFileRequest) -> VerifyBackupFileResponse [Admin]
                |admin, request, _| backups::verify_file(&admin.operations.agent, request).await;
            EndBackup end_backup(EndBackupRequest) -> EndBackupResponse [Admin]
                |admin, request, _| backups::end(&admin.operations.agent, request).await
                    .map(|()| pb::EndBackupResponse {});
            LoadRows load_rows(LoadRowsRequest) -> LoadRowsResponse [Admin]
                |admin, request, _| backups::load(&admin.operations.agent, request).await
                    .map(|()| pb::LoadRowsResponse {});
            LoadRequestIds load_request_ids(LoadRequestIdsRequest) -> LoadRequestIdsResponse [Admin]
                |admin, request, _| backups::load_request_ids(&admin.operations.agent, request).await
                    .map(|()| pb::LoadRequestIdsResponse {});
            Echo echo(EchoRequest) -> EchoResponse [Known]
                |_, request, _| Ok(pb::EchoResponse { payload: request.payload });
        }
        handled {
            AddNode add_node(AddNodeRequest) -> AddNodeResponse [Admin];
            RemoveNode remove_node(RemoveNodeRequest) -> RemoveNodeResponse [Admin];
            DrainNode drain_node(DrainNodeRequest) -> DrainNodeResponse [Admin];
            ReplaceNode replace_node(ReplaceNodeRequest) -> ReplaceNodeResponse [Admin];
            RenewNode renew_node(RenewNodeRequest) -> RenewNodeResponse [Admin];
            UpdateClusterSettings update_cluster_settings(UpdateClusterSettingsRequest) -> UpdateClusterSettingsResponse [Admin];
            SplitCluster split_cluster(SplitClusterRequest) -> SplitClusterResponse [Admin];
            FinishUpgrade finish_upgrade(FinishUpgradeRequest) -> FinishUpgradeResponse [Admin];
            StartCheck start_check(StartCheckRequest) -> StartCheckResponse [Admin];
            MoveLeader move_leader(MoveLeaderRequest) -> MoveLeaderResponse [Admin];
            Compact compact(CompactRequest) -> CompactResponse [Admin];
            Flush flush(FlushRequest) -> FlushResponse [Admin];
            CreateBackup create_backup(CreateBackupRequest) -> CreateBackupResponse [Admin];
            StartBackup start_backup(StartBackupRequest) -> StartBackupResponse [Admin];
            BeginBackup begin_backup(BeginBackupRequest) -> BeginBackupResponse [Admin];
            BeginRestore begin_restore(BeginRestoreRequest) -> BeginRestoreResponse [Admin];
            EndRestore end_restore(EndRestoreRequest) -> EndRestoreResponse [Admin];
            RestoreMetadata restore_metadata(RestoreMetadataRequest) -> RestoreMetadataResponse [Admin];
            WhoAmI who_am_i(WhoAmIRequest) -> WhoAmIResponse [Known];
            GetAccess get_access(GetAccessRequest) -> GetAccessResponse [Admin];
            SetRole set_role(SetRoleRequest) -> SetRoleResponse [Admin];
            DeleteRole delete_role(DeleteRoleRequest) -> DeleteRoleResponse [Admin];
            SetUser set_user(SetUserRequest) -> SetUserResponse [Admin];
            DeleteUser delete_user(DeleteUserRequest) -> DeleteUserResponse [Admin];
            AddToken add_token(AddTokenRequest) -> AddTokenResponse [Admin];
            DeleteToken delete_token(DeleteTokenRequest) -> DeleteTokenResponse [Admin];
        }
        streaming {
            ReadBackup read_backup(pb::ReadBackupRequest)
                -> ReadBackupStream = backups::FileStream, [Admin];
            EchoStream echo_stream(Streaming<pb::EchoStreamRequest>)
                -> EchoStreamStream = ResponseStream<pb::EchoStreamResponse>, [Known];
        }
    }

    service maintenance_service_server::MaintenanceService {
        forwarded {
            GetClusterHealth get_cluster_health(GetClusterHealthRequest) -> GetClusterHealthResponse [Observe]
                |admin, request, _| Ok(maintenance::collect_cluster_health(admin, request).await);
            GetContinuousBackup get_continuous_backup(GetContinuousBackupRequest) -> GetContinuousBackupResponse [Admin]
                |admin, request, _| admin.continuous_backup(request).await;
            GetEtcdMode get_etcd_mode(GetEtcdModeRequest) -> GetEtcdModeResponse [Observe]
                |admin, _, _| admin.describe_etcd_mode().await;
            LoadEtcdRows load_etcd_rows(LoadEtcdRowsRequest) -> LoadEtcdRowsResponse [Admin]
                |admin, request, _| admin.load_etcd_part(request).await;
            VerifyMigration verify_migration(VerifyMigrationRequest) -> VerifyMigrationResponse [Admin]
                |admin, request, _| admin.compare_migration(request).await;
        }
        handled {
            CordonNode cordon_node(CordonNodeRequest) -> CordonNodeResponse [Admin];
            UncordonNode uncordon_node(UncordonNodeRequest) -> UncordonNodeResponse [Admin];
            CancelSplit cancel_split(CancelSplitRequest) -> CancelSplitResponse [Admin];
            PostponeSplit postpone_split(PostponeSplitRequest) -> PostponeSplitResponse [Admin];
            PredictSplit predict_split(PredictSplitRequest) -> PredictSplitResponse [Admin];
            ListEvents list_events(ListEventsRequest) -> ListEventsResponse [Observe];
            RecordRestore record_restore(RecordRestoreRequest) -> RecordRestoreResponse [Admin];
            RevokeLeases revoke_leases(RevokeLeasesRequest) -> RevokeLeasesResponse [Admin];
            SetContinuousBackup set_continuous_backup(SetContinuousBackupRequest) -> SetContinuousBackupResponse [Admin];
            EndMigration end_migration(EndMigrationRequest) -> EndMigrationResponse [Admin];
        }
        streaming {}
    }

    service security_service_server::SecurityService {
        forwarded {
            ListCertificateRules list_certificate_rules(ListCertificateRulesRequest) -> ListCertificateRulesResponse [Admin]
                |admin, _, _| admin.api.list_certificate_rules();
            GetEncryption get_encryption(GetEncryptionRequest) -> GetEncryptionResponse [Observe]
                |admin, _, _| Ok(admin.encryption().await);
        }
        handled {
            RevokeCertificate revoke_certificate(RevokeCertificateRequest) -> RevokeCertificateResponse [Admin];
            ReinstateCertificate reinstate_certificate(ReinstateCertificateRequest) -> ReinstateCertificateResponse [Admin];
            AllowCertificates allow_certificates(AllowCertificatesRequest) -> AllowCertificatesResponse [Admin];
        }
        streaming {}
    }

    service history_backup_service_server::HistoryBackupService {
        forwarded {
            LoadHistory load_history(LoadHistoryRequest) -> LoadHistoryResponse [Admin]
                |admin, request, _| admin.operations.agent
                    .load_history(request.run, request.slice, request.number, request.records).await
                    .map(|()| pb::LoadHistoryResponse::default());
        }
        handled {
            LoadHistoryPolicies load_history_policies(LoadHistoryPoliciesRequest) -> LoadHistoryPoliciesResponse [Admin];
        }
        streaming {}
    }

    service etcd_admin_service_server::EtcdAdminService {
        forwarded {
            ListPasswords list_passwords(ListPasswordsRequest) -> ListPasswordsResponse [Admin]
                |admin, _, _| admin.api.password_users();
        }
        handled {
            SetPassword set_password(SetPasswordRequest) -> SetPasswordResponse [Admin];
            DeletePassword delete_password(DeletePasswordRequest) -> DeletePasswordResponse [Admin];
            GetKeyspace get_keyspace(GetKeyspaceRequest) -> GetKeyspaceResponse [Known];
            GetKeyHistory get_key_history(GetKeyHistoryRequest) -> GetKeyHistoryResponse [Known];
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
    Ok(Response::new(Box::pin(admin.while_authorized(caller, Permission::Admin, parts))))
}

#[expect(clippy::unnecessary_wraps, reason = "all streaming adapters return a `Reply`")]
fn echo_stream(
    admin: &AdminApi,
    request: Request<Streaming<pb::EchoStreamRequest>>,
) -> Reply<ResponseStream<pb::EchoStreamResponse>> {
    let stopping = admin.api.0.stopping.clone().cancelled_owned();
    let caller = call::caller(request.extensions());
    let echo = |pb::EchoStreamRequest { id, payload }| pb::EchoStreamResponse { id, payload };
    let answers = RequestStream::new(request).map(move |it| it.map(echo)).take_until(stopping);
    Ok(streaming(admin.while_authorized(caller, Permission::Known, answers), STREAM_BUFFER_BYTES))
}
