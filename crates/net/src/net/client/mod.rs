//! A client of a node's APIs, with failover between endpoints. One deadline covers all tries, and
//! retries never apply a write twice.
//!
//! The rules are those of all clients (`clients/README.md`):
//!
//! * A call goes to the endpoint that answered last.
//! * After a passing failure it is tried again at the next endpoint, after a random wait that
//!   grows.
//! * A write carries one `request_id` over its tries, so that even an unknown outcome may be tried
//!   again.
//! * Calls without such an id are repeated only when nothing was sent, or the node said that
//!   nothing happened.

mod backup;
mod call;
mod delete_range;
mod failure;
mod scan;
mod watch;

use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use futures::future::BoxFuture;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use uuid::Uuid;

pub use self::backup::BackupFile;
use self::call::{CallPolicy, Peer};
pub use self::failure::Failure;
pub use self::scan::Scan;
pub use self::watch::Watch;
use super::Endpoint;
use super::tls::CallerSecurity;
use crate::proto::admin::admin_service_client::AdminServiceClient;
use crate::proto::admin::{
    AddNodeRequest, AddNodeResponse, AddTokenRequest, AddTokenResponse, BeginBackupRequest,
    BeginBackupResponse, BeginRestoreRequest, BeginRestoreResponse, CompactRequest,
    CompactResponse, CreateBackupRequest, CreateBackupResponse, DeleteRoleRequest,
    DeleteRoleResponse, DeleteTokenRequest, DeleteTokenResponse, DeleteUserRequest,
    DeleteUserResponse, DrainNodeRequest, DrainNodeResponse, EndBackupRequest, EndBackupResponse,
    EndRestoreRequest, EndRestoreResponse, FinishUpgradeRequest, FinishUpgradeResponse,
    FlushRequest, FlushResponse, GetAccessRequest, GetAccessResponse, GetCheckRequest,
    GetCheckResponse, GetClusterSettingsRequest, GetClusterSettingsResponse, GetConfigRequest,
    GetConfigResponse, ListNodesRequest, ListNodesResponse, ListShardsRequest, ListShardsResponse,
    ListSlowRequest, ListSlowResponse, LoadRequestIdsRequest, LoadRequestIdsResponse,
    LoadRowsRequest, LoadRowsResponse, MoveLeaderRequest, MoveLeaderResponse, ObserveRequest,
    ObserveResponse, ReadBackupRequest, RemoveNodeRequest, RemoveNodeResponse, RenewNodeRequest,
    RenewNodeResponse, ReplaceNodeRequest, ReplaceNodeResponse, SetRoleRequest, SetRoleResponse,
    SetUserRequest, SetUserResponse, StartCheckRequest, StartCheckResponse, StatusRequest,
    StatusResponse, UpdateClusterSettingsRequest, UpdateClusterSettingsResponse, WhoAmIRequest,
    WhoAmIResponse,
};
use crate::proto::v1::kv_service_client::KvServiceClient;
use crate::proto::v1::{
    BatchPutRequest, BatchPutResponse, DeleteRequest, DeleteResponse, GetRequest, GetResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse, ScanRequest, StatsRequest, StatsResponse,
    TxnRequest, TxnResponse, WatchRequest,
};

/// Largest accepted answer. A page may be configured to 256 MiB; the rest is room for its frame.
const ANSWER_BYTES_MAX: usize = 300 << 20;

/// A client of one cluster. Shared by reference; calls may run at the same time.
pub struct Client {
    peers: Vec<Peer>,
    /// Counts up when calls move on to the next endpoint.
    turn: AtomicUsize,
    timeout: Duration,
    /// How long calls are tried while no endpoint accepts a connection. `None`: as long as other
    /// calls.
    connects_within: Option<Duration>,
}

/// Defines methods that send one message and await one.
macro_rules! unary {
    ($($(#[$doc:meta])* $name:ident: $service:ident($request:ty) -> $response:ty, $calling:ident;)+) => {
        $(
            $(#[$doc])*
            pub fn $name(&self, request: $request) -> BoxFuture<'_, Result<$response, Failure>> {
                // Boxed, the call is compiled once and not for each command that makes it.
                Box::pin(async move {
                    let calling = CallPolicy::$calling(self.timeout);
                    self.call(calling, &request, |channel, request| async move {
                        $service(channel).$name(request).await
                    })
                    .await
                })
            }
        )+
    };
}

impl Client {
    /// Default time for a call, with all its tries.
    pub const TIMEOUT: Duration = Duration::from_secs(5);

    /// Creates a client of the nodes at `endpoints`, which must not be empty. Connects at the first
    /// call.
    pub fn new(endpoints: impl IntoIterator<Item = Endpoint>, timeout: Duration) -> Self {
        let peers: Vec<Peer> = endpoints.into_iter().map(Peer::new).collect();
        assert!(!peers.is_empty(), "a client has an endpoint");
        Self { peers, turn: AtomicUsize::new(0), timeout, connects_within: None }
    }

    /// Shows the credential of `security` to the nodes. Those at `https://` have to show a
    /// certificate of its CAs.
    #[must_use]
    pub fn secured(mut self, security: &CallerSecurity) -> Self {
        for peer in &mut self.peers {
            peer.secure(security.clone());
        }
        self
    }

    /// Ends calls early when no endpoint accepts a connection for `patience`. Each endpoint is
    /// tried all the same.
    #[must_use]
    pub fn connects_within(self, patience: Duration) -> Self {
        Self { connects_within: Some(patience), ..self }
    }

    /// Stores one value. Adds a `request_id` if there is none.
    pub async fn put(&self, mut request: PutRequest) -> Result<PutResponse, Failure> {
        request.request_id.get_or_insert_with(request_id);
        self.call(CallPolicy::write(self.timeout), &request, |channel, request| async move {
            kv(channel).put(request).await
        })
        .await
    }

    /// Reads one key; `None` when it is not there.
    pub async fn get(&self, request: GetRequest) -> Result<Option<GetResponse>, Failure> {
        let answer = self
            .call(CallPolicy::read(self.timeout), &request, |channel, request| async move {
                kv(channel).get(request).await
            })
            .await;
        match answer {
            Err(failure) if failure.reason == "KEY_NOT_FOUND" => Ok(None),
            other => other.map(Some),
        }
    }

    /// Removes one key. Adds a `request_id` if there is none.
    pub async fn delete(&self, mut request: DeleteRequest) -> Result<DeleteResponse, Failure> {
        request.request_id.get_or_insert_with(request_id);
        self.call(CallPolicy::write(self.timeout), &request, |channel, request| async move {
            kv(channel).delete(request).await
        })
        .await
    }

    /// Does a transaction. Adds a `request_id` if there is none.
    pub async fn txn(&self, mut request: TxnRequest) -> Result<TxnResponse, Failure> {
        request.request_id.get_or_insert_with(request_id);
        self.call(CallPolicy::write(self.timeout), &request, |channel, request| async move {
            kv(channel).txn(request).await
        })
        .await
    }

    /// Stores many values. Adds a `request_id` if there is none.
    pub async fn batch_put(
        &self,
        mut request: BatchPutRequest,
    ) -> Result<BatchPutResponse, Failure> {
        request.request_id.get_or_insert_with(request_id);
        self.call(CallPolicy::write(self.timeout), &request, |channel, request| async move {
            kv(channel).batch_put(request).await
        })
        .await
    }

    /// Returns true if a node is ready. Needs no credential.
    pub async fn is_ready(&self) -> Result<bool, Failure> {
        let request = HealthCheckRequest::default();
        let answer =
            self.call(CallPolicy::read(self.timeout), &request, |channel, request| async {
                HealthClient::new(channel).check(request).await
            });
        Ok(answer.await?.status() == ServingStatus::Serving)
    }

    /// Streams a range. Resumes a broken stream after its last item.
    pub fn scan(&self, request: ScanRequest) -> Scan<'_> {
        Scan::new(self, request)
    }

    /// Watches keys. Goes on behind the last token when a stream breaks.
    pub fn watch(&self, request: WatchRequest) -> Watch<'_> {
        Watch::new(self, request)
    }

    /// Reads a file that a node keeps for a backup. Resumes a broken stream.
    pub fn read_backup(&self, request: ReadBackupRequest) -> BackupFile<'_> {
        BackupFile::new(self, request)
    }

    unary! {
        /// Reads one page of a range.
        range: kv(RangeRequest) -> RangeResponse, read;
        /// Returns the counts of the node that answers.
        stats: kv(StatsRequest) -> StatsResponse, read;
        /// Returns the present state of the node that answers. Tried once.
        status: admin(StatusRequest) -> StatusResponse, once;
        /// Returns what is wrong in the cluster, and what each node does now.
        observe: admin(ObserveRequest) -> ObserveResponse, read;
        /// Returns the slowest calls of the node that answers. Tried once.
        list_slow: admin(ListSlowRequest) -> ListSlowResponse, once;
        /// Returns the nodes of the cluster.
        list_nodes: admin(ListNodesRequest) -> ListNodesResponse, read;
        /// Returns the shards of the cluster.
        list_shards: admin(ListShardsRequest) -> ListShardsResponse, read;
        /// Returns the configuration of the node that answers.
        get_config: admin(GetConfigRequest) -> GetConfigResponse, read;
        /// Returns the settings that all nodes of the cluster share.
        get_cluster_settings: admin(GetClusterSettingsRequest) -> GetClusterSettingsResponse, read;
        /// Adds a node to the cluster.
        add_node: admin(AddNodeRequest) -> AddNodeResponse, order;
        /// Removes a node from the cluster.
        remove_node: admin(RemoveNodeRequest) -> RemoveNodeResponse, order;
        /// Moves all replicas away from a node.
        drain_node: admin(DrainNodeRequest) -> DrainNodeResponse, order;
        /// Replaces a node by another one.
        replace_node: admin(ReplaceNodeRequest) -> ReplaceNodeResponse, order;
        /// Gives a node its name back that lost its data directory.
        renew_node: admin(RenewNodeRequest) -> RenewNodeResponse, order;
        /// Changes the settings that all nodes of the cluster share.
        update_cluster_settings: admin(UpdateClusterSettingsRequest) -> UpdateClusterSettingsResponse, order;
        /// Gives the cluster the newest version that all its nodes speak.
        finish_upgrade: admin(FinishUpgradeRequest) -> FinishUpgradeResponse, order;
        /// Starts a consistency check.
        start_check: admin(StartCheckRequest) -> StartCheckResponse, order;
        /// Returns the results of a consistency check so far.
        get_check: admin(GetCheckRequest) -> GetCheckResponse, read;
        /// Tells who the caller is. Tried once.
        who_am_i: admin(WhoAmIRequest) -> WhoAmIResponse, once;
        /// Returns roles, users and tokens.
        get_access: admin(GetAccessRequest) -> GetAccessResponse, read;
        /// Makes or replaces a role. A repeat changes nothing, as for all calls that set something.
        set_role: admin(SetRoleRequest) -> SetRoleResponse, write;
        /// Removes a role.
        delete_role: admin(DeleteRoleRequest) -> DeleteRoleResponse, order;
        /// Makes or changes a user.
        set_user: admin(SetUserRequest) -> SetUserResponse, write;
        /// Removes a user.
        delete_user: admin(DeleteUserRequest) -> DeleteUserResponse, order;
        /// Gives a user a token.
        add_token: admin(AddTokenRequest) -> AddTokenResponse, write;
        /// Revokes a token.
        delete_token: admin(DeleteTokenRequest) -> DeleteTokenResponse, order;
        /// Hands a shard's leadership over.
        move_leader: admin(MoveLeaderRequest) -> MoveLeaderResponse, order;
        /// Frees the space of deleted data. Has no deadline.
        compact: admin(CompactRequest) -> CompactResponse, work;
        /// Writes everything to durable tables. Has no deadline.
        flush: admin(FlushRequest) -> FlushResponse, work;
        /// Copies all shards of the cluster on its nodes. Has no deadline.
        begin_backup: admin(BeginBackupRequest) -> BeginBackupResponse, work;
        /// Lets the nodes remove such copies.
        end_backup: admin(EndBackupRequest) -> EndBackupResponse, once;
        /// Closes an empty cluster for the rows of a backup.
        begin_restore: admin(BeginRestoreRequest) -> BeginRestoreResponse, patient;
        /// Stores rows of a backup. A repeat changes nothing.
        load_rows: admin(LoadRowsRequest) -> LoadRowsResponse, patient;
        /// Stores request ids of a backup. A retry changes nothing.
        load_request_ids: admin(LoadRequestIdsRequest) -> LoadRequestIdsResponse, patient;
        /// Opens the cluster after a restore. A repeat changes nothing.
        end_restore: admin(EndRestoreRequest) -> EndRestoreResponse, patient;
        /// Makes a backup on the node. Has no deadline.
        create_backup: admin(CreateBackupRequest) -> CreateBackupResponse, work;
    }
}

fn kv(channel: Channel) -> KvServiceClient<Channel> {
    KvServiceClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX)
}

fn admin(channel: Channel) -> AdminServiceClient<Channel> {
    AdminServiceClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX)
}

/// Returns 128 random bits.
fn request_id() -> String {
    Uuid::new_v4().simple().to_string()
}
