//! The gRPC handlers of `AdminService`. Each authorizes its caller and validates its request.

use futures::StreamExt as _;
use tonic::{Request, Response, Streaming};

use super::{AdminApi, CLUSTER, answer, backups, changes, reject, split_caller, users};
use crate::access::Permission::{Admin, Known, Observe};
use crate::api::call;
use crate::api::grpc::buffers::{RequestStream, ResponseStream, streaming};
use crate::api::grpc::{Reply, STREAM_BUFFER_BYTES};
use crate::api::kv::validate;
use crate::api::middleware::admin_call::describe_change;
use crate::cluster::Feature;
use crate::error::{Error, Reason, Result};
use crate::proto::admin::admin_service_server::AdminService;
use crate::proto::admin::{
    AddNodeRequest, AddNodeResponse, AddTokenRequest, AddTokenResponse, BeginBackupRequest,
    BeginBackupResponse, BeginRestoreRequest, BeginRestoreResponse, CompactRequest,
    CompactResponse, CreateBackupRequest, CreateBackupResponse, DeleteRoleRequest,
    DeleteRoleResponse, DeleteTokenRequest, DeleteTokenResponse, DeleteUserRequest,
    DeleteUserResponse, DrainNodeRequest, DrainNodeResponse, EchoRequest, EchoResponse,
    EchoStreamRequest, EchoStreamResponse, EndBackupRequest, EndBackupResponse, EndRestoreRequest,
    EndRestoreResponse, FinishUpgradeRequest, FinishUpgradeResponse, FlushRequest, FlushResponse,
    GetAccessRequest, GetAccessResponse, GetCheckRequest, GetCheckResponse,
    GetClusterSettingsRequest, GetClusterSettingsResponse, GetConfigRequest, GetConfigResponse,
    GetMetricsHistoryRequest, GetMetricsHistoryResponse, GetNodeConfigRequest,
    GetNodeConfigResponse, InspectNodeRequest, InspectNodeResponse, ListBackupsRequest,
    ListBackupsResponse, ListClusterSlowRequest, ListClusterSlowResponse, ListNodesRequest,
    ListNodesResponse, ListShardsRequest, ListShardsResponse, ListSlowRequest, ListSlowResponse,
    LoadRequestIdsRequest, LoadRequestIdsResponse, LoadRowsRequest, LoadRowsResponse,
    MoveLeaderRequest, MoveLeaderResponse, ObserveRequest, ObserveResponse, ReadBackupRequest,
    RemoveNodeRequest, RemoveNodeResponse, RenewNodeRequest, RenewNodeResponse, ReplaceNodeRequest,
    ReplaceNodeResponse, RestoreMetadataRequest, RestoreMetadataResponse, SetRoleRequest,
    SetRoleResponse, SetUserRequest, SetUserResponse, SplitClusterRequest, SplitClusterResponse,
    StartBackupRequest, StartBackupResponse, StartCheckRequest, StartCheckResponse, StatusRequest,
    StatusResponse, UpdateClusterSettingsRequest, UpdateClusterSettingsResponse,
    VerifyBackupFileRequest, VerifyBackupFileResponse, WhoAmIRequest, WhoAmIResponse,
};
use crate::proto::raft::inspect_request::Query;
use crate::types::ShardId;

impl AdminApi {
    /// Runs `work` on a blocking thread.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Reply<T> {
        let admin = self.clone();
        let done = tokio::task::spawn_blocking(move || {
            admin.api.check_running()?;
            work(&admin)
        });
        let result =
            done.await.unwrap_or_else(|error| Err(Error::new(Reason::Internal, error.to_string())));
        answer(result)
    }
}

/// Returns the resource name for the audit log: the shard's name if a shard is given, and otherwise
/// the fallback name in the `whole` argument.
fn shard_or(shard: Option<u32>, whole: &str) -> String {
    shard.map_or_else(|| whole.to_owned(), |shard| ShardId(shard).to_string())
}

#[tonic::async_trait]
#[deny(clippy::missing_trait_methods, reason = "a default method would hide a missing handler")]
impl AdminService for AdminApi {
    async fn status(&self, request: Request<StatusRequest>) -> Reply<StatusResponse> {
        let granted = self.granted(&request, Observe)?;
        answer(self.describe(granted).await)
    }

    async fn observe(&self, request: Request<ObserveRequest>) -> Reply<ObserveResponse> {
        self.check(&request, Observe)?;
        Ok(Response::new(self.operations.observer.observe().await))
    }

    async fn get_metrics_history(
        &self,
        request: Request<GetMetricsHistoryRequest>,
    ) -> Reply<GetMetricsHistoryResponse> {
        self.check(&request, Observe)?;
        answer(self.metrics_history(request.into_inner()).await)
    }

    async fn inspect_node(
        &self,
        request: Request<InspectNodeRequest>,
    ) -> Reply<InspectNodeResponse> {
        self.check(&request, Observe)?;
        answer(self.inspect(request.into_inner().id, Query::Status(true)).await)
    }

    async fn get_node_config(
        &self,
        request: Request<GetNodeConfigRequest>,
    ) -> Reply<GetNodeConfigResponse> {
        self.check(&request, Admin)?;
        answer(self.inspect(request.into_inner().id, Query::Config(true)).await)
    }

    async fn list_cluster_slow(
        &self,
        request: Request<ListClusterSlowRequest>,
    ) -> Reply<ListClusterSlowResponse> {
        self.check(&request, Admin)?;
        answer(self.cluster_slow_calls(&request.into_inner().node).await)
    }

    async fn list_nodes(&self, request: Request<ListNodesRequest>) -> Reply<ListNodesResponse> {
        let granted = self.granted(&request, Observe)?;
        Ok(Response::new(self.nodes(granted).await))
    }

    async fn add_node(&self, request: Request<AddNodeRequest>) -> Reply<AddNodeResponse> {
        let (AddNodeRequest { id, address }, caller) = split_caller(request);
        let done = async {
            self.begin_cluster_change(&caller, &id, &changes::of_field("address", &address))
                .await?;
            let node = validate::node("id", id)?;
            let start_command = self.cluster().add(node, validate::address(address)?).await?;
            Ok(AddNodeResponse { start_command })
        };
        answer(done.await)
    }

    async fn remove_node(&self, request: Request<RemoveNodeRequest>) -> Reply<RemoveNodeResponse> {
        let (RemoveNodeRequest { id, force }, caller) = split_caller(request);
        let done = async {
            self.begin_cluster_change(&caller, &id, &format!("force {force}")).await?;
            self.cluster().remove(validate::node("id", id)?, force).await?;
            Ok(RemoveNodeResponse {})
        };
        answer(done.await)
    }

    async fn drain_node(&self, request: Request<DrainNodeRequest>) -> Reply<DrainNodeResponse> {
        let (DrainNodeRequest { id }, caller) = split_caller(request);
        let done = async {
            self.begin_cluster_change(&caller, &id, "").await?;
            self.cluster().drain(validate::node("id", id)?).await?;
            Ok(DrainNodeResponse {})
        };
        answer(done.await)
    }

    async fn replace_node(
        &self,
        request: Request<ReplaceNodeRequest>,
    ) -> Reply<ReplaceNodeResponse> {
        let (request, caller) = split_caller(request);
        let done = async {
            self.begin_cluster_change(&caller, &request.id, &changes::of_field("by", &request.by))
                .await?;
            let (node, by) = validate::replacement(request)?;
            self.cluster().replace(node, by).await?;
            Ok(ReplaceNodeResponse {})
        };
        answer(done.await)
    }

    async fn renew_node(&self, request: Request<RenewNodeRequest>) -> Reply<RenewNodeResponse> {
        let (RenewNodeRequest { id }, caller) = split_caller(request);
        let done = async {
            self.begin_cluster_change(&caller, &id, "").await?;
            self.cluster().renew(validate::node("id", id)?).await?;
            Ok(RenewNodeResponse {})
        };
        answer(done.await)
    }

    async fn get_cluster_settings(
        &self,
        request: Request<GetClusterSettingsRequest>,
    ) -> Reply<GetClusterSettingsResponse> {
        self.check(&request, Observe)?;
        let settings = self.cluster().settings();
        answer(settings.map(|it| GetClusterSettingsResponse { settings: Some(it) }))
    }

    async fn update_cluster_settings(
        &self,
        request: Request<UpdateClusterSettingsRequest>,
    ) -> Reply<UpdateClusterSettingsResponse> {
        let (request, caller) = split_caller(request);
        let done = async {
            self.begin_cluster_change(&caller, CLUSTER, &changes::of_fields(None, &request))
                .await?;
            let change = validate::settings_change(request)?;
            self.check_schedule(&caller, change.backups).await?;
            let before = self.cluster().settings().ok();
            let settings = self.cluster().change_settings(change).await?;
            describe_change(changes::of_fields(before.as_ref(), &settings));
            Ok(UpdateClusterSettingsResponse { settings: Some(settings) })
        };
        answer(done.await)
    }

    async fn split_cluster(
        &self,
        request: Request<SplitClusterRequest>,
    ) -> Reply<SplitClusterResponse> {
        let (request, caller) = split_caller(request);
        let done = async {
            self.begin_cluster_change(&caller, CLUSTER, &changes::of_fields(None, &request))
                .await?;
            self.cluster().split(request).await
        };
        answer(done.await)
    }

    async fn finish_upgrade(
        &self,
        request: Request<FinishUpgradeRequest>,
    ) -> Reply<FinishUpgradeResponse> {
        let (_, caller) = split_caller(request);
        let done = async {
            self.begin_cluster_change(&caller, CLUSTER, "").await?;
            let before = self.cluster().nodes().version;
            let version = self.cluster().finish_upgrade().await?;
            describe_change(format!("version {before} -> {version}"));
            Ok(FinishUpgradeResponse { version })
        };
        answer(done.await)
    }

    async fn start_check(&self, request: Request<StartCheckRequest>) -> Reply<StartCheckResponse> {
        let (StartCheckRequest { shard }, caller) = split_caller(request);
        let done = async {
            self.begin(&caller, &shard_or(shard, CLUSTER), "").map(drop)?;
            self.api.check_serving()?;
            self.cluster().check_feature(Feature::ConsistencyChecks)?;
            self.cluster().start_check(shard.map(ShardId)).await
        };
        answer(done.await)
    }

    async fn get_check(&self, request: Request<GetCheckRequest>) -> Reply<GetCheckResponse> {
        self.check(&request, Observe)?;
        let GetCheckRequest { node, id, offset } = request.into_inner();
        let page =
            async { self.cluster().check_report(validate::node("node", node)?, id, offset).await };
        answer(page.await)
    }

    async fn move_leader(&self, request: Request<MoveLeaderRequest>) -> Reply<MoveLeaderResponse> {
        let (MoveLeaderRequest { shard, node }, caller) = split_caller(request);
        let done = async {
            self.begin(&caller, &ShardId(shard).to_string(), &changes::of_field("leader", &node))
                .map(drop)?;
            self.cluster().move_leader(ShardId(shard), validate::node("node", node)?).await?;
            Ok(MoveLeaderResponse {})
        };
        answer(done.await)
    }

    async fn list_shards(&self, request: Request<ListShardsRequest>) -> Reply<ListShardsResponse> {
        let granted = self.granted(&request, Observe)?;
        answer(self.shards(granted).await)
    }

    async fn compact(&self, request: Request<CompactRequest>) -> Reply<CompactResponse> {
        let (CompactRequest { shard }, caller) = split_caller(request);
        let granted = self.begin(&caller, &shard_or(shard, self.node_id()), "").map_err(reject)?;
        self.blocking(move |admin| {
            Ok(CompactResponse { shards: admin.api.router(granted).compact(shard.map(ShardId))? })
        })
        .await
    }

    async fn flush(&self, request: Request<FlushRequest>) -> Reply<FlushResponse> {
        let (_, caller) = split_caller(request);
        let granted = self.begin(&caller, self.node_id(), "").map_err(reject)?;
        self.blocking(|admin| admin.api.router(granted).flush().map(|()| FlushResponse {})).await
    }

    async fn get_config(&self, request: Request<GetConfigRequest>) -> Reply<GetConfigResponse> {
        self.check(&request, Admin)?;
        Ok(Response::new(GetConfigResponse { values: self.operations.config.clone() }))
    }

    async fn create_backup(
        &self,
        request: Request<CreateBackupRequest>,
    ) -> Reply<CreateBackupResponse> {
        let (CreateBackupRequest { name }, caller) = split_caller(request);
        let granted = self.begin(&caller, self.node_id(), "").map_err(reject)?;
        let made = self.blocking(|admin| admin.create_backup_now(granted, name)).await?;
        describe_change(changes::of_field("path", &made.get_ref().path));
        Ok(made)
    }

    async fn list_backups(
        &self,
        request: Request<ListBackupsRequest>,
    ) -> Reply<ListBackupsResponse> {
        self.check(&request, Admin)?;
        answer(self.backup_page(request.into_inner()).await)
    }

    async fn start_backup(
        &self,
        request: Request<StartBackupRequest>,
    ) -> Reply<StartBackupResponse> {
        let (StartBackupRequest {}, caller) = split_caller(request);
        let done = async {
            self.begin_cluster_change(&caller, CLUSTER, "").await?;
            self.api.check_serving()?;
            self.cluster().check_feature(Feature::BackupJobs)?;
            let authorize = || self.api.authorize(&caller, Admin).map(drop);
            let response = self.operations.agent.start_job(authorize).await?;
            if response.already_running {
                describe_change("none; a backup is already running".to_owned());
            }
            Ok(response)
        };
        answer(done.await)
    }

    async fn begin_backup(
        &self,
        request: Request<BeginBackupRequest>,
    ) -> Reply<BeginBackupResponse> {
        let (request, caller) = split_caller(request);
        let done = async {
            self.begin(&caller, CLUSTER, "").map(drop)?;
            self.api.check_serving()?;
            let engine = self.api.0.node.environment.kind();
            let users = self.cluster().users()?;
            backups::begin(&self.operations.agent, request, engine, &users).await
        };
        answer(done.await)
    }

    type ReadBackupStream = backups::FileStream;

    async fn read_backup(
        &self,
        request: Request<ReadBackupRequest>,
    ) -> Reply<Self::ReadBackupStream> {
        let (request, caller) = split_caller(request);
        self.api.authorize(&caller, Admin).map(drop).map_err(reject)?;
        let parts = backups::read(&self.operations.agent, request).map_err(reject)?;
        Ok(Response::new(Box::pin(self.while_authorized(caller, Admin, parts))))
    }

    async fn verify_backup_file(
        &self,
        request: Request<VerifyBackupFileRequest>,
    ) -> Reply<VerifyBackupFileResponse> {
        self.check(&request, Admin)?;
        answer(backups::verify_file(&self.operations.agent, request.into_inner()).await)
    }

    async fn end_backup(&self, request: Request<EndBackupRequest>) -> Reply<EndBackupResponse> {
        self.check(&request, Admin)?;
        let ended = backups::end(&self.operations.agent, request.into_inner());
        answer(ended.await.map(|()| EndBackupResponse {}))
    }

    async fn begin_restore(
        &self,
        request: Request<BeginRestoreRequest>,
    ) -> Reply<BeginRestoreResponse> {
        let (request, caller) = split_caller(request);
        let done = async {
            self.begin(&caller, CLUSTER, &format!("fingerprint {}", request.fingerprint))
                .map(drop)?;
            self.api.check_serving()?;
            self.cluster().check_feature(Feature::Restores)?;
            backups::begin_restore(&self.operations.agent, request).await
        };
        answer(done.await)
    }

    async fn load_rows(&self, request: Request<LoadRowsRequest>) -> Reply<LoadRowsResponse> {
        self.check(&request, Admin)?;
        let loaded = backups::load(&self.operations.agent, request.into_inner());
        answer(loaded.await.map(|()| LoadRowsResponse {}))
    }

    async fn load_request_ids(
        &self,
        request: Request<LoadRequestIdsRequest>,
    ) -> Reply<LoadRequestIdsResponse> {
        self.check(&request, Admin)?;
        let loaded = backups::load_request_ids(&self.operations.agent, request.into_inner());
        answer(loaded.await.map(|()| LoadRequestIdsResponse {}))
    }

    async fn end_restore(&self, request: Request<EndRestoreRequest>) -> Reply<EndRestoreResponse> {
        let (request, caller) = split_caller(request);
        let done = async {
            self.begin(&caller, CLUSTER, &changes::of_fields(None, &request)).map(drop)?;
            backups::end_restore(&self.operations.agent, request).await?;
            Ok(EndRestoreResponse {})
        };
        answer(done.await)
    }

    async fn restore_metadata(
        &self,
        request: Request<RestoreMetadataRequest>,
    ) -> Reply<RestoreMetadataResponse> {
        let (request, caller) = split_caller(request);
        answer(self.apply_metadata(request, &caller).await)
    }

    async fn list_slow(&self, request: Request<ListSlowRequest>) -> Reply<ListSlowResponse> {
        self.check(&request, Admin)?;
        Ok(Response::new(self.api.slow_calls()))
    }

    async fn echo(&self, request: Request<EchoRequest>) -> Reply<EchoResponse> {
        self.check(&request, Known)?;
        Ok(Response::new(EchoResponse { payload: request.into_inner().payload }))
    }

    type EchoStreamStream = ResponseStream<EchoStreamResponse>;

    async fn echo_stream(
        &self,
        request: Request<Streaming<EchoStreamRequest>>,
    ) -> Reply<Self::EchoStreamStream> {
        let stopping = self.api.0.stopping.clone().cancelled_owned();
        let caller = call::caller(request.extensions());
        let answers = RequestStream::new(request)
            .map(|message| {
                message.map(|EchoStreamRequest { id, payload }| EchoStreamResponse { id, payload })
            })
            .take_until(stopping);
        Ok(streaming(self.while_authorized(caller, Known, answers), STREAM_BUFFER_BYTES))
    }

    async fn who_am_i(&self, request: Request<WhoAmIRequest>) -> Reply<WhoAmIResponse> {
        let (_, mut caller) = split_caller(request);
        answer(self.api.renew(&mut caller).map(|()| users::describe(&caller)))
    }

    async fn get_access(&self, request: Request<GetAccessRequest>) -> Reply<GetAccessResponse> {
        answer(self.api.users(&call::caller(request.extensions())))
    }

    async fn set_role(&self, request: Request<SetRoleRequest>) -> Reply<SetRoleResponse> {
        let headers = request.metadata().clone().into_headers();
        let (request, caller) = split_caller(request);
        answer(self.api.set_role(request, &headers, &caller).await)
    }

    async fn delete_role(&self, request: Request<DeleteRoleRequest>) -> Reply<DeleteRoleResponse> {
        let headers = request.metadata().clone().into_headers();
        let (request, caller) = split_caller(request);
        answer(self.api.delete_role(request, &headers, &caller).await)
    }

    async fn set_user(&self, request: Request<SetUserRequest>) -> Reply<SetUserResponse> {
        let headers = request.metadata().clone().into_headers();
        let (request, caller) = split_caller(request);
        answer(self.api.set_user(request, &headers, &caller).await)
    }

    async fn delete_user(&self, request: Request<DeleteUserRequest>) -> Reply<DeleteUserResponse> {
        let headers = request.metadata().clone().into_headers();
        let (request, caller) = split_caller(request);
        answer(self.api.delete_user(request, &headers, &caller).await)
    }

    async fn add_token(&self, request: Request<AddTokenRequest>) -> Reply<AddTokenResponse> {
        let (request, caller) = split_caller(request);
        answer(self.api.add_token(request, &caller).await)
    }

    async fn delete_token(
        &self,
        request: Request<DeleteTokenRequest>,
    ) -> Reply<DeleteTokenResponse> {
        let (request, caller) = split_caller(request);
        answer(self.api.delete_token(request, &caller).await)
    }
}
