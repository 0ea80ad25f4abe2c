//! The message-level client, whose methods take and return [protobuf messages](crate::proto). It
//! also covers the administration API. The typed client and the `kvstore` CLI are built on it.
//!
//! It follows the same rules as the other clients (`clients/SPECIFICATION.md`):
//!
//! * A call goes to the endpoint that responded last, unless it is routed to a replica. A client
//!   from [`Client::new`] does not route, and sends every call as its own RPC.
//! * A single deadline covers all attempts.
//! * After a transient failure, the call is retried at the next endpoint, with jittered exponential
//!   backoff.
//! * A write uses the same `request_id` for all attempts, so it can be retried even if its outcome
//!   is unknown.
//! * A read, or a write with a request id, is repeated at another node if its node goes silent.
//! * Mutations without a request id are retried only if nothing was sent, or the node reported that
//!   nothing was applied.

mod attempt;
mod backup;
mod bandwidth;
pub(crate) mod call;
mod call_stream;
mod channel;
mod config;
mod delete_range;
mod documents;
mod failover;
mod failure;
mod feed;
mod hedge;
mod hook;
mod key_history;
mod lease;
mod lock;
mod lock_ttl;
mod long_poll;
mod peer;
mod pipeline;
mod policy;
mod query;
mod queue;
mod request_ids;
mod ring;
mod rollback;
mod route;
mod router;
mod scan;
mod session;
mod settings;
mod stream;
#[cfg(test)]
mod tests;
mod usage;
mod watch;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

pub use self::backup::BackupFile;
use self::bandwidth::SendWindow;
use self::call::CallPolicy;
pub(crate) use self::channel::Channel;
pub(crate) use self::config::Config;
pub use self::failure::Failure;
use self::hook::Hook;
pub(crate) use self::hook::Trace;
pub use self::lease::Lease;
pub(crate) use self::lease::RevokeOnDrop;
pub use self::lock::{Lock, LockWatch, Release};
use self::peer::Peer;
pub use self::queue::{JobOutcome, WorkOptions};
use self::request_ids::RequestIds;
pub(crate) use self::request_ids::request_id;
pub use self::rollback::RollbackPlan;
use self::router::Router;
pub use self::scan::Scan;
pub(crate) use self::session::Session;
pub(crate) use self::stream::Stream;
pub use self::watch::Watch;
#[doc(hidden)]
pub use crate::endpoint::connect;
use crate::proto;
use crate::proto::admin::ReadBackupRequest;
use crate::proto::admin::admin_service_client::AdminServiceClient;
use crate::proto::admin::etcd_admin_service_client::EtcdAdminServiceClient;
use crate::proto::admin::history_backup_service_client::HistoryBackupServiceClient;
use crate::proto::admin::maintenance_service_client::MaintenanceServiceClient;
use crate::proto::admin::security_service_client::SecurityServiceClient;
use crate::proto::v1::kv_service_client::KvServiceClient;
use crate::proto::v1::{
    BatchGetRequest, BatchGetResponse, BatchPutRequest, BatchPutResponse, DeleteRequest,
    DeleteResponse, GetRequest, GetResponse, GetRingRequest, GetRingResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, ScanRequest, TxnRequest, TxnResponse, WatchRequest,
};
use crate::tls::SecuritySource;

/// Maximum response size. A range page can be configured to be up to 256 MiB, and the remaining 44
/// MiB allow for encoding overhead.
const RESPONSE_BYTES_MAX: usize = 300 << 20;

/// A client of one cluster. Clones are cheap, and share their connections.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    pub(crate) timeout: Duration,
    /// The time at which every call ends, regardless of its timeout.
    deadline: Option<Instant>,
    /// How long to retry while no endpoint accepts a connection. With `None`, the normal timeout
    /// applies.
    connects_within: Option<Duration>,
    /// The longest first wait for an endpoint that may be frozen; see [`failover`].
    first_limit: Duration,
    headers: Option<Arc<MetadataMap>>,
    hook: Option<Hook>,
    window: Option<Arc<SendWindow>>,
    /// Whether timeouts grow with the data that is transferred; see [`bandwidth`].
    is_elastic: bool,
    /// Whether small calls share a stream; see [`pipeline`].
    pipelines: bool,
}

/// The state that all clones of a client share.
struct Shared {
    /// The configured endpoints.
    peers: Vec<Arc<Peer>>,
    /// Failover counter, incremented to advance to the next endpoint.
    turn: AtomicUsize,
    request_ids: RequestIds,
    security: SecuritySource,
    /// `None` if routing is disabled.
    router: Option<Router>,
    /// The end of the pause after a needless hedge.
    hedging_resumes: parking_lot::Mutex<Option<Instant>>,
    /// The default TTL of locks in seconds, from the last `GetRing` response, or 0 before the first.
    lock_ttl: AtomicU32,
    /// The bytes that all connections have received.
    received_bytes: Arc<AtomicU64>,
    closed: CancellationToken,
}

/// Defines the client methods for unary RPCs whose messages are in the given module of [`proto`].
macro_rules! unary {
    (in $module:ident; $($(#[$doc:meta])* $name:ident: $service:ident($request:ident) -> $response:ident, $policy:ident;)+) => {
        $(
            $(#[$doc])*
            #[inline]
            pub fn $name(
                &self,
                request: proto::$module::$request,
            ) -> BoxFuture<'_, Result<proto::$module::$response, Failure>> {
                // `inline` defers the compilation to the crates that use the RPC, and boxing keeps it to
                // one copy in each.
                Box::pin(async move {
                    let policy = CallPolicy::$policy(self.timeout);
                    self.call(policy, &request, |channel, request| async move {
                        $service(channel).$name(request).await
                    })
                    .await
                })
            }
        )+
    };
}

/// Defines methods that call an RPC of the given service.
macro_rules! service_calls {
    (
        $service:ident;
        $($(#[$doc:meta])* $visibility:vis fn $name:ident: $rpc:ident($request:ident) -> $response:ident, $policy:ident;)+
    ) => {
        $(
            $(#[$doc])*
            $visibility fn $name(
                &self,
                request: pb::$request,
            ) -> futures::future::BoxFuture<'_, Result<pb::$response, Failure>> {
                Box::pin(async move {
                    let policy = super::CallPolicy::$policy(self.timeout);
                    self.call(policy, &request, |channel, request| async move {
                        $service(channel).$rpc(request).await
                    })
                    .await
                })
            }
        )+
    };
}
use service_calls;

impl Client {
    /// Stores one value. Adds a `request_id` if there is none.
    pub async fn put(&self, mut request: PutRequest) -> Result<PutResponse, Failure> {
        let policy = CallPolicy::hedged_write(self.timeout);
        let slot = self.shared.request_ids.assign(&mut request.request_id);
        let put = |channel, request| async move { kv(channel).put(request).await };
        let response = self.pipelined(policy, &request, put).await?;
        self.shared.request_ids.release(slot);
        Ok(response)
    }

    /// Reads one key. Returns `None` if the key does not exist.
    pub async fn get(&self, request: GetRequest) -> Result<Option<GetResponse>, Failure> {
        let policy = CallPolicy::read(self.timeout);
        let get = |channel, request| async move { kv(channel).get(request).await };
        match self.pipelined(policy, &request, get).await {
            Err(failure) if failure.reason == "KEY_NOT_FOUND" => Ok(None),
            other => other.map(Some),
        }
    }

    /// Removes one key. Adds a `request_id` if there is none.
    pub async fn delete(&self, mut request: DeleteRequest) -> Result<DeleteResponse, Failure> {
        let policy = CallPolicy::hedged_write(self.timeout);
        let slot = self.shared.request_ids.assign(&mut request.request_id);
        let delete = |channel, request| async move { kv(channel).delete(request).await };
        let response = self.pipelined(policy, &request, delete).await?;
        self.shared.request_ids.release(slot);
        Ok(response)
    }

    /// Executes a transaction. Adds a `request_id` if there is none.
    pub async fn txn(&self, mut request: TxnRequest) -> Result<TxnResponse, Failure> {
        let policy = CallPolicy::hedged_write(self.timeout);
        request.request_id.get_or_insert_with(request_id);
        self.routed(
            policy,
            &request,
            |channel, request| async move { kv(channel).txn(request).await },
        )
        .await
    }

    /// Stores many values. Adds a `request_id` if there is none.
    pub async fn batch_put(
        &self,
        mut request: BatchPutRequest,
    ) -> Result<BatchPutResponse, Failure> {
        let policy = CallPolicy::hedged_write(self.timeout);
        request.request_id.get_or_insert_with(request_id);
        self.routed(policy, &request, |channel, request| async move {
            kv(channel).batch_put(request).await
        })
        .await
    }

    /// Reads many keys.
    pub async fn batch_get(&self, request: BatchGetRequest) -> Result<BatchGetResponse, Failure> {
        self.routed(CallPolicy::read(self.timeout), &request, |channel, request| async move {
            kv(channel).batch_get(request).await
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

    /// Reads one page of a range.
    pub fn range(&self, request: RangeRequest) -> BoxFuture<'_, Result<RangeResponse, Failure>> {
        Box::pin(async move {
            let policy = CallPolicy::read(self.timeout);
            self.routed(policy, &request, |channel, request| async move {
                kv(channel).range(request).await
            })
            .await
        })
    }

    /// Streams a range. With an explicit consistency other than `Snapshot`, resumes a broken stream after
    /// its last item.
    pub fn scan(&self, request: ScanRequest) -> Scan<'_> {
        Scan::new(self, request)
    }

    /// Watches keys. Reopens a broken stream from the last resume token, and fails after ten
    /// unsuccessful reconnects in a row.
    pub fn watch(&self, request: WatchRequest) -> Watch<'_> {
        Watch::new(Cow::Borrowed(self), request).with_limited_retries()
    }

    /// Reads a backup file from a node. Resumes a broken stream.
    pub fn read_backup(&self, request: ReadBackupRequest) -> BackupFile<'_> {
        BackupFile::new(self, request)
    }

    /// Returns the shards, and their replicas and leaders.
    pub fn get_ring(
        &self,
        request: GetRingRequest,
    ) -> BoxFuture<'_, Result<GetRingResponse, Failure>> {
        Box::pin(async move {
            self.call(CallPolicy::read(self.timeout), &request, |channel, request| async move {
                let response = kv(channel).get_ring(request).await?;
                self.record_lock_ttl(response.metadata());
                Ok(response)
            })
            .await
        })
    }

    unary! {
        in v1;
        /// Returns the statistics of the responding node.
        stats: kv(StatsRequest) -> StatsResponse, read;
    }

    unary! {
        in admin;
        /// Returns the status of the responding node. Not retried.
        status: admin(StatusRequest) -> StatusResponse, once;
        /// Returns the cluster's alarms and the current metrics of each node.
        observe: admin(ObserveRequest) -> ObserveResponse, read;
        /// Returns the nodes of the cluster.
        list_nodes: admin(ListNodesRequest) -> ListNodesResponse, read;
        /// Returns the shards of the cluster.
        list_shards: admin(ListShardsRequest) -> ListShardsResponse, read;
        /// Returns the slowest calls of the responding node. Not retried.
        list_slow: admin(ListSlowRequest) -> ListSlowResponse, once;
        /// Returns the cluster-wide settings.
        get_cluster_settings: admin(GetClusterSettingsRequest) -> GetClusterSettingsResponse, read;
        /// Returns the configuration of the responding node.
        get_config: admin(GetConfigRequest) -> GetConfigResponse, read;
        /// Adds a node to the cluster.
        add_node: admin(AddNodeRequest) -> AddNodeResponse, mutation;
        /// Removes a node from the cluster.
        remove_node: admin(RemoveNodeRequest) -> RemoveNodeResponse, mutation;
        /// Moves all replicas away from a node.
        drain_node: admin(DrainNodeRequest) -> DrainNodeResponse, mutation;
        /// Replaces a node with another node.
        replace_node: admin(ReplaceNodeRequest) -> ReplaceNodeResponse, mutation;
        /// Lets a node that lost its data directory rejoin under its old id.
        renew_node: admin(RenewNodeRequest) -> RenewNodeResponse, mutation;
        /// Raises the cluster version to the newest version that all nodes support.
        finish_upgrade: admin(FinishUpgradeRequest) -> FinishUpgradeResponse, mutation;
        /// Starts to change the cluster's shard count.
        split_cluster: admin(SplitClusterRequest) -> SplitClusterResponse, mutation;
        /// Starts a consistency check.
        start_check: admin(StartCheckRequest) -> StartCheckResponse, mutation;
        /// Returns the results of a consistency check so far.
        get_check: admin(GetCheckRequest) -> GetCheckResponse, read;
        /// Returns the client's identity. Not retried.
        who_am_i: admin(WhoAmIRequest) -> WhoAmIResponse, once;
        /// Returns roles, users and tokens.
        get_access: admin(GetAccessRequest) -> GetAccessResponse, read;
        /// Creates or replaces a role. Idempotent, like all `set_` calls.
        set_role: admin(SetRoleRequest) -> SetRoleResponse, write;
        /// Removes a role.
        delete_role: admin(DeleteRoleRequest) -> DeleteRoleResponse, mutation;
        /// Creates or updates a user.
        set_user: admin(SetUserRequest) -> SetUserResponse, write;
        /// Removes a user.
        delete_user: admin(DeleteUserRequest) -> DeleteUserResponse, mutation;
        /// Adds a token to a user.
        add_token: admin(AddTokenRequest) -> AddTokenResponse, write;
        /// Revokes a token.
        delete_token: admin(DeleteTokenRequest) -> DeleteTokenResponse, mutation;
        /// Transfers the leadership of a shard.
        move_leader: admin(MoveLeaderRequest) -> MoveLeaderResponse, mutation;
        /// Frees the space of deleted data. Has no deadline.
        compact: admin(CompactRequest) -> CompactResponse, unbounded;
        /// Flushes memtables to SSTables. Has no deadline.
        flush: admin(FlushRequest) -> FlushResponse, unbounded;
        /// Creates a checkpoint of every shard on the cluster's nodes. Has no deadline.
        begin_backup: admin(BeginBackupRequest) -> BeginBackupResponse, unbounded;
        /// Makes a node verify a file of a backup, and replace its replica if the file is corrupt.
        verify_backup_file: admin(VerifyBackupFileRequest) -> VerifyBackupFileResponse, slow_write;
        /// Releases the checkpoints of a backup.
        end_backup: admin(EndBackupRequest) -> EndBackupResponse, once;
        /// Puts an empty cluster into restore mode, which closes it to clients.
        begin_restore: admin(BeginRestoreRequest) -> BeginRestoreResponse, slow_write;
        /// Loads key/value pairs from a backup. Idempotent.
        load_rows: admin(LoadRowsRequest) -> LoadRowsResponse, slow_write;
        /// Loads request ids from a backup. Idempotent.
        load_request_ids: admin(LoadRequestIdsRequest) -> LoadRequestIdsResponse, slow_write;
        /// Restores the users and the backup schedule. Idempotent.
        restore_metadata: admin(RestoreMetadataRequest) -> RestoreMetadataResponse, slow_write;
        /// Reopens the cluster after a restore. Idempotent.
        end_restore: admin(EndRestoreRequest) -> EndRestoreResponse, slow_write;
        /// Creates a local backup on the node. Has no deadline.
        create_backup: admin(CreateBackupRequest) -> CreateBackupResponse, unbounded;
        /// Starts a backup to the nodes' target, or returns the running backup.
        start_backup: admin(StartBackupRequest) -> StartBackupResponse, slow_write;
        /// Lists the backups in the nodes' target, and returns the running backup.
        list_backups: admin(ListBackupsRequest) -> ListBackupsResponse, slow_write;
        /// Returns the health of all members, as the responding node knows it.
        get_cluster_health: maintenance(GetClusterHealthRequest) -> GetClusterHealthResponse, read;
        /// Puts a node into maintenance mode. Idempotent.
        cordon_node: maintenance(CordonNodeRequest) -> CordonNodeResponse, write;
        /// Ends a node's maintenance mode. Idempotent.
        uncordon_node: maintenance(UncordonNodeRequest) -> UncordonNodeResponse, write;
        /// Cancels a running split.
        cancel_split: maintenance(CancelSplitRequest) -> CancelSplitResponse, mutation;
        /// Revokes one page of an owner's leases. Idempotent.
        revoke_leases: maintenance(RevokeLeasesRequest) -> RevokeLeasesResponse, slow_write;
        /// Returns the settings of continuous backup, and the restorable periods.
        get_continuous_backup: maintenance(GetContinuousBackupRequest) -> GetContinuousBackupResponse, read;
        /// Enables, changes or disables continuous backup. Idempotent.
        set_continuous_backup: maintenance(SetContinuousBackupRequest) -> SetContinuousBackupResponse, slow_write;
        /// Returns the most recent events of the cluster.
        list_events: maintenance(ListEventsRequest) -> ListEventsResponse, read;
        /// Records the end of a restore into a live cluster.
        record_restore: maintenance(RecordRestoreRequest) -> RecordRestoreResponse, mutation;
        /// Delays the automatic split.
        postpone_split: maintenance(PostponeSplitRequest) -> PostponeSplitResponse, write;
        /// Predicts the size of each shard after a split.
        predict_split: maintenance(PredictSplitRequest) -> PredictSplitResponse, slow_write;
        /// Finds the tenants that a new history policy would block.
        predict_history: maintenance(PredictHistoryRequest) -> PredictHistoryResponse, read;
        /// Returns whether the cluster is in etcd mode.
        get_etcd_mode: maintenance(GetEtcdModeRequest) -> GetEtcdModeResponse, read;
        /// Loads keys with etcd's metadata. Idempotent.
        load_etcd_rows: maintenance(LoadEtcdRowsRequest) -> LoadEtcdRowsResponse, slow_write;
        /// Checks the rows that a migration from etcd has loaded.
        verify_migration: maintenance(VerifyMigrationRequest) -> VerifyMigrationResponse, slow_write;
        /// Reopens the cluster after a migration from etcd. Idempotent.
        end_migration: maintenance(EndMigrationRequest) -> EndMigrationResponse, slow_write;
        /// Sets a user's password for the etcd port. Idempotent.
        set_password: etcd_admin(SetPasswordRequest) -> SetPasswordResponse, write;
        /// Removes a user's password.
        delete_password: etcd_admin(DeletePasswordRequest) -> DeletePasswordResponse, mutation;
        /// Lists the users who have a password.
        list_passwords: etcd_admin(ListPasswordsRequest) -> ListPasswordsResponse, read;
        /// Returns whether the cluster is in etcd mode, and optionally its revisions.
        get_keyspace: etcd_admin(GetKeyspaceRequest) -> GetKeyspaceResponse, read;
        /// Reads one page of a key's history in etcd mode.
        get_key_history: etcd_admin(GetKeyHistoryRequest) -> GetKeyHistoryResponse, read;
        /// Revokes one client certificate. Idempotent.
        revoke_certificate: security(RevokeCertificateRequest) -> RevokeCertificateResponse, write;
        /// Undoes the revocation of one certificate.
        reinstate_certificate: security(ReinstateCertificateRequest) -> ReinstateCertificateResponse, mutation;
        /// Exempts one certificate from a user's cutoff, or removes the cutoff. Idempotent.
        allow_certificates: security(AllowCertificatesRequest) -> AllowCertificatesResponse, write;
        /// Lists the revoked certificates and the users' cutoffs.
        list_certificate_rules: security(ListCertificateRulesRequest) -> ListCertificateRulesResponse, read;
        /// Returns each node's state of encryption at rest, and which keys can be removed.
        get_encryption: security(GetEncryptionRequest) -> GetEncryptionResponse, read;
        /// Creates the history policies of a backup during its restore. Idempotent.
        load_history_policies: history_backup(LoadHistoryPoliciesRequest) -> LoadHistoryPoliciesResponse, slow_write;
        /// Loads the history of keys from a backup. Idempotent.
        load_history: history_backup(LoadHistoryRequest) -> LoadHistoryResponse, slow_write;
    }
}

pub(crate) fn kv(channel: Channel) -> KvServiceClient<Channel> {
    KvServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

fn admin(channel: Channel) -> AdminServiceClient<Channel> {
    AdminServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

fn maintenance(channel: Channel) -> MaintenanceServiceClient<Channel> {
    MaintenanceServiceClient::new(channel)
}

fn security(channel: Channel) -> SecurityServiceClient<Channel> {
    SecurityServiceClient::new(channel)
}

fn history_backup(channel: Channel) -> HistoryBackupServiceClient<Channel> {
    HistoryBackupServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

fn etcd_admin(channel: Channel) -> EtcdAdminServiceClient<Channel> {
    EtcdAdminServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}
