//! The admin service: status, configuration, cluster membership, maintenance, backups and access
//! control. It also has no-op echo RPCs, which the load generator uses to measure transport
//! overhead.
//!
//! This file validates requests and dispatches them to the submodules:
//!
//! * `authorize`: checks the caller when a call is about to run.
//! * `changes`: describes changes for the audit log.
//! * `cluster`: the [`ClusterAdmin`] trait, through which all cluster operations go.
//! * `member`: the implementation of that trait for a node.
//! * `backups`: cluster-wide backup and restore.
//! * `disk_reads`: keeps a hung disk from blocking status requests.
//! * `inspect`: the metrics history, and the details of other nodes.
//! * `maintenance`: the maintenance service.
//! * `observe`: alarms and metrics collected from all nodes.
//! * `preconditions`: conditional changes of users and roles.
//! * `slow`: the slow request log.
//! * `split`: the split of the initial shard.
//! * `users`: users, roles and tokens.

mod authorize;
pub(super) mod backups;
mod changes;
pub(super) mod cluster;
mod disk_reads;
pub(super) mod inspect;
mod maintenance;
pub(super) mod member;
pub(super) mod observe;
mod preconditions;
mod reused_names;
pub(super) mod slow;
mod split;
pub(super) mod users;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use futures::StreamExt as _;
use tonic::{Request, Response, Status, Streaming};

use self::cluster::ClusterAdmin;
use super::kv::validate;
use super::middleware::admin_call::describe_change;
use super::{Api, Observer, call, status};
use crate::access::Permission::{Admin, Known, Observe};
use crate::access::{Caller, Grant};
use crate::api::grpc::STREAM_BUFFER_BYTES;
use crate::api::grpc::buffers::{RequestStream, ResponseStream, streaming};
use crate::backup::{self, Agent};
use crate::cluster::Feature;
use crate::error::{Error, Reason, Result};
use crate::proto::admin::admin_service_server::AdminService;
use crate::proto::admin::{
    AddNodeRequest, AddNodeResponse, AddTokenRequest, AddTokenResponse, BeginBackupRequest,
    BeginBackupResponse, BeginRestoreRequest, BeginRestoreResponse, CompactRequest,
    CompactResponse, ConfigValue, CreateBackupRequest, CreateBackupResponse, DeleteRoleRequest,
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
use crate::telemetry::Health;
use crate::telemetry::Status::Up;
use crate::types::ShardId;
use crate::util::time::{Clock as _, SystemClock};

/// The audit log's target for changes that affect the whole cluster.
const CLUSTER: &str = "cluster";

/// Dependencies of the admin service in addition to the [`Api`].
pub struct Operations {
    /// Reports whether the node is ready.
    pub health: Arc<Health>,
    /// The effective configuration, secrets masked.
    pub config: Vec<ConfigValue>,
    /// The directory for local backups of this node. `None` disables them.
    pub backups: Option<PathBuf>,
    /// Creates shard checkpoints for cluster-wide backups.
    pub agent: Agent,
    /// Collects alarms and metrics from this node and its peers.
    pub observer: Observer,
}

/// The admin service. Cheap to clone.
#[derive(Clone)]
pub struct AdminApi {
    api: Api,
    operations: Arc<Operations>,
}

impl AdminApi {
    /// Creates the service for the node of `api`.
    pub fn new(api: Api, operations: Operations) -> Self {
        let admin = Self { api, operations: Arc::new(operations) };
        admin.operations.observer.inspector().attach(&admin);
        admin
    }

    /// Returns the health of the node.
    pub(super) fn health(&self) -> Arc<Health> {
        Arc::clone(&self.operations.health)
    }

    pub(super) fn cluster(&self) -> &dyn ClusterAdmin {
        &*self.api.0.cluster
    }

    fn node_id(&self) -> &str {
        &self.api.0.node.id
    }

    /// Runs `work` on a blocking thread.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<Response<T>, Status> {
        let admin = self.clone();
        let done = tokio::task::spawn_blocking(move || {
            admin.api.check_running()?;
            work(&admin)
        });
        let result =
            done.await.unwrap_or_else(|error| Err(Error::new(Reason::Internal, error.to_string())));
        result.map(Response::new).map_err(|error| status::to_tonic(&error))
    }

    /// Returns this node's status. If the disk hangs, omits the parts that depend on it.
    #[expect(clippy::cast_precision_loss, reason = "the API documents precision up to 2^53")]
    async fn describe(&self, granted: Grant) -> Result<StatusResponse> {
        self.api.check_running()?;
        let Operations { health, observer, .. } = &*self.operations;
        let admin = self.clone();
        let storage = observer.inspector().disk_reads.run(health, move || admin.describe_storage());
        let storage = storage.await?;

        let not_ready_reason = match (health.why_not_ready(), &storage) {
            (reason, Some(_)) => reason,
            (reason, None) => Some(format!(
                "{}; storage details are missing, because the disk does not respond",
                reason.as_deref().unwrap_or("the node is recovering")
            )),
        };
        let backups = self.cluster().backups().unwrap_or_default();
        Ok(StatusResponse {
            node: self.node_id().to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            engine: self.api.0.node.environment.kind().to_owned(),
            ready: not_ready_reason.is_none(),
            not_ready_reason: not_ready_reason.unwrap_or_default(),
            shards: self.api.router(granted).shard_count(),
            uptime_seconds: self.api.uptime().as_secs_f64(),
            backup_seconds: backups.made_ms as f64 / 1_000.0,
            backup_trouble: backups.trouble.unwrap_or_default(),
            alarms: observer.alarms(),
            now_ms: SystemClock.now().as_millis(),
            ..storage.unwrap_or_default()
        })
    }

    /// Lists the members. This node only guesses the leaders of remote shards. During a cordon it
    /// queries them, because operators wait for the cordoned node's count to reach zero.
    async fn nodes(&self, granted: Grant) -> ListNodesResponse {
        let mut listing = self.cluster().nodes();
        if self.cluster().cluster_health().nodes.iter().any(|node| node.cordoned)
            && let Ok(ListShardsResponse { shards }) = self.shards(granted).await
        {
            for node in &mut listing.nodes {
                node.leaders = shards.iter().map(|shard| u32::from(shard.leader == node.id)).sum();
            }
        }
        listing
    }

    /// Returns the fields of the status that may have to wait for the disk.
    #[expect(clippy::cast_precision_loss, reason = "the API documents precision up to 2^53")]
    fn describe_storage(&self) -> StatusResponse {
        let status = self.api.0.node.environment.status();
        let statistics = status.figures.into_iter();
        StatusResponse {
            writable: status.writable && self.operations.health.overall().status == Up,
            disk_bytes: self.api.0.node.disk_bytes() as f64,
            memory_bytes: status.memory_bytes as f64,
            engine_figures: statistics.map(|(name, value)| (name.to_owned(), value)).collect(),
            damage: self.cluster().damage(),
            ..StatusResponse::default()
        }
    }

    #[expect(clippy::cast_precision_loss, reason = "the API documents precision up to 2^53")]
    async fn shards(&self, granted: Grant) -> Result<ListShardsResponse> {
        let mut shards = self.cluster().shards();
        let figures = self.api.router(granted).figures().await?;
        let figures: HashMap<u32, _> = figures.into_iter().map(|it| (it.shard.0, it)).collect();
        for shard in &mut shards {
            if let Some(figures) = figures.get(&shard.id) {
                (shard.keys, shard.bytes) = (figures.keys as f64, figures.bytes as f64);
                if let Some(change) = shard.change.as_mut().filter(|it| it.step == super::SPLITTING)
                    && let Some(copied) = self.cluster().split_keys_copied()
                {
                    change.progress = (copied as f64 / shard.keys.max(1.0)).min(1.0);
                }
                if let Some(leader) = &figures.leader {
                    shard.leader.clone_from(&leader.0);
                }
            }
        }
        Ok(ListShardsResponse { shards })
    }

    #[expect(clippy::cast_precision_loss, reason = "the API documents precision up to 2^53")]
    fn create_backup_now(
        &self,
        granted: Grant,
        name: Option<String>,
    ) -> Result<CreateBackupResponse> {
        let Some(directory) = &self.operations.backups else {
            let message = "backups are disabled; set kvstore.backup.dir to the backup directory";
            return Err(Error::new(Reason::FailedPrecondition, message));
        };
        let users = self.cluster().users()?;
        let made = backup::create_copy(
            directory,
            name,
            self.node_id(),
            self.api.0.node.environment.kind(),
            self.api.router(granted).shards(),
            &users,
        )?;
        Ok(CreateBackupResponse {
            path: made.path.display().to_string(),
            bytes: made.bytes as f64,
            files: made.files,
            keys: made.keys as f64,
        })
    }
}

/// Splits a request into its message and its caller.
fn split_caller<T>(request: Request<T>) -> (T, Caller) {
    let caller = call::caller(request.extensions());
    (request.into_inner(), caller)
}

fn answer<T>(result: Result<T>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(reject)
}

fn reject(error: Error) -> Status {
    status::to_tonic(&error)
}

/// Returns the resource name for the audit log: the shard's name if a shard is given, and otherwise
/// the fallback name in the `whole` argument.
fn shard_or(shard: Option<u32>, whole: &str) -> String {
    shard.map_or_else(|| whole.to_owned(), |shard| ShardId(shard).to_string())
}

#[tonic::async_trait]
impl AdminService for AdminApi {
    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        let granted = self.granted(&request, Observe)?;
        answer(self.describe(granted).await)
    }

    async fn observe(
        &self,
        request: Request<ObserveRequest>,
    ) -> Result<Response<ObserveResponse>, Status> {
        self.check(&request, Observe)?;
        Ok(Response::new(self.operations.observer.observe().await))
    }

    async fn get_metrics_history(
        &self,
        request: Request<GetMetricsHistoryRequest>,
    ) -> Result<Response<GetMetricsHistoryResponse>, Status> {
        self.check(&request, Observe)?;
        answer(self.metrics_history(request.into_inner()).await)
    }

    async fn inspect_node(
        &self,
        request: Request<InspectNodeRequest>,
    ) -> Result<Response<InspectNodeResponse>, Status> {
        self.check(&request, Observe)?;
        answer(self.inspect(request.into_inner().id, Query::Status(true)).await)
    }

    async fn get_node_config(
        &self,
        request: Request<GetNodeConfigRequest>,
    ) -> Result<Response<GetNodeConfigResponse>, Status> {
        self.check(&request, Admin)?;
        answer(self.inspect(request.into_inner().id, Query::Config(true)).await)
    }

    async fn list_cluster_slow(
        &self,
        request: Request<ListClusterSlowRequest>,
    ) -> Result<Response<ListClusterSlowResponse>, Status> {
        self.check(&request, Admin)?;
        answer(self.cluster_slow_calls(&request.into_inner().node).await)
    }

    async fn list_nodes(
        &self,
        request: Request<ListNodesRequest>,
    ) -> Result<Response<ListNodesResponse>, Status> {
        let granted = self.granted(&request, Observe)?;
        Ok(Response::new(self.nodes(granted).await))
    }

    async fn add_node(
        &self,
        request: Request<AddNodeRequest>,
    ) -> Result<Response<AddNodeResponse>, Status> {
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

    async fn remove_node(
        &self,
        request: Request<RemoveNodeRequest>,
    ) -> Result<Response<RemoveNodeResponse>, Status> {
        let (RemoveNodeRequest { id, force }, caller) = split_caller(request);
        let done = async {
            self.begin_cluster_change(&caller, &id, &format!("force {force}")).await?;
            self.cluster().remove(validate::node("id", id)?, force).await?;
            Ok(RemoveNodeResponse {})
        };
        answer(done.await)
    }

    async fn drain_node(
        &self,
        request: Request<DrainNodeRequest>,
    ) -> Result<Response<DrainNodeResponse>, Status> {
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
    ) -> Result<Response<ReplaceNodeResponse>, Status> {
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

    async fn renew_node(
        &self,
        request: Request<RenewNodeRequest>,
    ) -> Result<Response<RenewNodeResponse>, Status> {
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
    ) -> Result<Response<GetClusterSettingsResponse>, Status> {
        self.check(&request, Observe)?;
        let settings = self.cluster().settings();
        answer(settings.map(|it| GetClusterSettingsResponse { settings: Some(it) }))
    }

    async fn update_cluster_settings(
        &self,
        request: Request<UpdateClusterSettingsRequest>,
    ) -> Result<Response<UpdateClusterSettingsResponse>, Status> {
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
    ) -> Result<Response<SplitClusterResponse>, Status> {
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
    ) -> Result<Response<FinishUpgradeResponse>, Status> {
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

    async fn start_check(
        &self,
        request: Request<StartCheckRequest>,
    ) -> Result<Response<StartCheckResponse>, Status> {
        let (StartCheckRequest { shard }, caller) = split_caller(request);
        let done = async {
            self.begin(&caller, &shard_or(shard, CLUSTER), "").map(drop)?;
            self.api.check_serving()?;
            self.cluster().check_feature(Feature::ConsistencyChecks)?;
            self.cluster().start_check(shard.map(ShardId)).await
        };
        answer(done.await)
    }

    async fn get_check(
        &self,
        request: Request<GetCheckRequest>,
    ) -> Result<Response<GetCheckResponse>, Status> {
        self.check(&request, Observe)?;
        let GetCheckRequest { node, id, offset } = request.into_inner();
        let page =
            async { self.cluster().check_report(validate::node("node", node)?, id, offset).await };
        answer(page.await)
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        let (MoveLeaderRequest { shard, node }, caller) = split_caller(request);
        let done = async {
            self.begin(&caller, &ShardId(shard).to_string(), &changes::of_field("leader", &node))
                .map(drop)?;
            self.cluster().move_leader(ShardId(shard), validate::node("node", node)?).await?;
            Ok(MoveLeaderResponse {})
        };
        answer(done.await)
    }

    async fn list_shards(
        &self,
        request: Request<ListShardsRequest>,
    ) -> Result<Response<ListShardsResponse>, Status> {
        let granted = self.granted(&request, Observe)?;
        answer(self.shards(granted).await)
    }

    async fn compact(
        &self,
        request: Request<CompactRequest>,
    ) -> Result<Response<CompactResponse>, Status> {
        let (CompactRequest { shard }, caller) = split_caller(request);
        let granted = self.begin(&caller, &shard_or(shard, self.node_id()), "").map_err(reject)?;
        self.blocking(move |admin| {
            Ok(CompactResponse { shards: admin.api.router(granted).compact(shard.map(ShardId))? })
        })
        .await
    }

    async fn flush(
        &self,
        request: Request<FlushRequest>,
    ) -> Result<Response<FlushResponse>, Status> {
        let (_, caller) = split_caller(request);
        let granted = self.begin(&caller, self.node_id(), "").map_err(reject)?;
        self.blocking(|admin| admin.api.router(granted).flush().map(|()| FlushResponse {})).await
    }

    async fn get_config(
        &self,
        request: Request<GetConfigRequest>,
    ) -> Result<Response<GetConfigResponse>, Status> {
        self.check(&request, Admin)?;
        Ok(Response::new(GetConfigResponse { values: self.operations.config.clone() }))
    }

    async fn create_backup(
        &self,
        request: Request<CreateBackupRequest>,
    ) -> Result<Response<CreateBackupResponse>, Status> {
        let (CreateBackupRequest { name }, caller) = split_caller(request);
        let granted = self.begin(&caller, self.node_id(), "").map_err(reject)?;
        let made = self.blocking(|admin| admin.create_backup_now(granted, name)).await?;
        describe_change(changes::of_field("path", &made.get_ref().path));
        Ok(made)
    }

    async fn list_backups(
        &self,
        request: Request<ListBackupsRequest>,
    ) -> Result<Response<ListBackupsResponse>, Status> {
        self.check(&request, Admin)?;
        answer(self.backup_page(request.into_inner()).await)
    }

    async fn start_backup(
        &self,
        request: Request<StartBackupRequest>,
    ) -> Result<Response<StartBackupResponse>, Status> {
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
    ) -> Result<Response<BeginBackupResponse>, Status> {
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
    ) -> Result<Response<Self::ReadBackupStream>, Status> {
        let (request, caller) = split_caller(request);
        self.api.authorize(&caller, Admin).map(drop).map_err(reject)?;
        let parts = backups::read(&self.operations.agent, request).map_err(reject)?;
        Ok(Response::new(Box::pin(self.while_authorized(caller, Admin, parts))))
    }

    async fn verify_backup_file(
        &self,
        request: Request<VerifyBackupFileRequest>,
    ) -> Result<Response<VerifyBackupFileResponse>, Status> {
        self.check(&request, Admin)?;
        answer(backups::verify_file(&self.operations.agent, request.into_inner()).await)
    }

    async fn end_backup(
        &self,
        request: Request<EndBackupRequest>,
    ) -> Result<Response<EndBackupResponse>, Status> {
        self.check(&request, Admin)?;
        let ended = backups::end(&self.operations.agent, request.into_inner());
        answer(ended.await.map(|()| EndBackupResponse {}))
    }

    async fn begin_restore(
        &self,
        request: Request<BeginRestoreRequest>,
    ) -> Result<Response<BeginRestoreResponse>, Status> {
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

    async fn load_rows(
        &self,
        request: Request<LoadRowsRequest>,
    ) -> Result<Response<LoadRowsResponse>, Status> {
        self.check(&request, Admin)?;
        let loaded = backups::load(&self.operations.agent, request.into_inner());
        answer(loaded.await.map(|()| LoadRowsResponse {}))
    }

    async fn load_request_ids(
        &self,
        request: Request<LoadRequestIdsRequest>,
    ) -> Result<Response<LoadRequestIdsResponse>, Status> {
        self.check(&request, Admin)?;
        let loaded = backups::load_request_ids(&self.operations.agent, request.into_inner());
        answer(loaded.await.map(|()| LoadRequestIdsResponse {}))
    }

    async fn end_restore(
        &self,
        request: Request<EndRestoreRequest>,
    ) -> Result<Response<EndRestoreResponse>, Status> {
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
    ) -> Result<Response<RestoreMetadataResponse>, Status> {
        let (request, caller) = split_caller(request);
        answer(self.apply_metadata(request, &caller).await)
    }

    async fn list_slow(
        &self,
        request: Request<ListSlowRequest>,
    ) -> Result<Response<ListSlowResponse>, Status> {
        self.check(&request, Admin)?;
        Ok(Response::new(self.api.slow_calls()))
    }

    async fn echo(&self, request: Request<EchoRequest>) -> Result<Response<EchoResponse>, Status> {
        self.check(&request, Known)?;
        Ok(Response::new(EchoResponse { payload: request.into_inner().payload }))
    }

    type EchoStreamStream = ResponseStream<EchoStreamResponse>;

    async fn echo_stream(
        &self,
        request: Request<Streaming<EchoStreamRequest>>,
    ) -> Result<Response<Self::EchoStreamStream>, Status> {
        let stopping = self.api.0.stopping.clone().cancelled_owned();
        let caller = call::caller(request.extensions());
        let answers = RequestStream::new(request)
            .map(|message| {
                message.map(|EchoStreamRequest { id, payload }| EchoStreamResponse { id, payload })
            })
            .take_until(stopping);
        Ok(streaming(self.while_authorized(caller, Known, answers), STREAM_BUFFER_BYTES))
    }

    async fn who_am_i(
        &self,
        request: Request<WhoAmIRequest>,
    ) -> Result<Response<WhoAmIResponse>, Status> {
        let (_, mut caller) = split_caller(request);
        answer(self.api.renew(&mut caller).map(|()| users::describe(&caller)))
    }

    async fn get_access(
        &self,
        request: Request<GetAccessRequest>,
    ) -> Result<Response<GetAccessResponse>, Status> {
        answer(self.api.users(&call::caller(request.extensions())))
    }

    async fn set_role(
        &self,
        request: Request<SetRoleRequest>,
    ) -> Result<Response<SetRoleResponse>, Status> {
        let headers = request.metadata().clone().into_headers();
        let (request, caller) = split_caller(request);
        answer(self.api.set_role(request, &headers, &caller).await)
    }

    async fn delete_role(
        &self,
        request: Request<DeleteRoleRequest>,
    ) -> Result<Response<DeleteRoleResponse>, Status> {
        let headers = request.metadata().clone().into_headers();
        let (request, caller) = split_caller(request);
        answer(self.api.delete_role(request, &headers, &caller).await)
    }

    async fn set_user(
        &self,
        request: Request<SetUserRequest>,
    ) -> Result<Response<SetUserResponse>, Status> {
        let headers = request.metadata().clone().into_headers();
        let (request, caller) = split_caller(request);
        answer(self.api.set_user(request, &headers, &caller).await)
    }

    async fn delete_user(
        &self,
        request: Request<DeleteUserRequest>,
    ) -> Result<Response<DeleteUserResponse>, Status> {
        let headers = request.metadata().clone().into_headers();
        let (request, caller) = split_caller(request);
        answer(self.api.delete_user(request, &headers, &caller).await)
    }

    async fn add_token(
        &self,
        request: Request<AddTokenRequest>,
    ) -> Result<Response<AddTokenResponse>, Status> {
        let (request, caller) = split_caller(request);
        answer(self.api.add_token(request, &caller).await)
    }

    async fn delete_token(
        &self,
        request: Request<DeleteTokenRequest>,
    ) -> Result<Response<DeleteTokenResponse>, Status> {
        let (request, caller) = split_caller(request);
        answer(self.api.delete_token(request, &caller).await)
    }
}
