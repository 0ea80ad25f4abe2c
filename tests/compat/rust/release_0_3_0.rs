//! A program written for release 0.3.0, in the styles that break when a type grows: service
//! implementations, exhaustive matches, and literals of requests and settings. Never edit this file.

use std::time::Duration;

use kvstore::cluster::Feature;
use kvstore::config::{Config, HashRing, Traces};
use kvstore::error::Reason;
use kvstore::telemetry::alarms;
use kvstore::proto::admin::{self, admin_service_server::AdminService};
use kvstore::proto::v1::{self, kv_service_server::KvService};
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Response, Status, Streaming};

type Reply<T> = Result<Response<T>, Status>;

fn abort<T>() -> Reply<T> {
    Err(Status::aborted("from the mock"))
}

struct Mock;

#[tonic::async_trait]
impl KvService for Mock {
    async fn put(&self, _: Request<v1::PutRequest>) -> Reply<v1::PutResponse> { abort() }
    async fn get(&self, _: Request<v1::GetRequest>) -> Reply<v1::GetResponse> { abort() }
    async fn delete(&self, _: Request<v1::DeleteRequest>) -> Reply<v1::DeleteResponse> { abort() }
    async fn touch(&self, _: Request<v1::TouchRequest>) -> Reply<v1::TouchResponse> { abort() }
    async fn patch(&self, _: Request<v1::PatchRequest>) -> Reply<v1::PatchResponse> { abort() }
    async fn batch_put(&self, _: Request<v1::BatchPutRequest>) -> Reply<v1::BatchPutResponse> { abort() }
    async fn batch_get(&self, _: Request<v1::BatchGetRequest>) -> Reply<v1::BatchGetResponse> { abort() }
    async fn txn(&self, _: Request<v1::TxnRequest>) -> Reply<v1::TxnResponse> { abort() }
    async fn delete_range(&self, _: Request<v1::DeleteRangeRequest>) -> Reply<v1::DeleteRangeResponse> { abort() }
    async fn range(&self, _: Request<v1::RangeRequest>) -> Reply<v1::RangeResponse> { abort() }
    type ScanStream = BoxStream<v1::ScanResponse>;
    async fn scan(&self, _: Request<v1::ScanRequest>) -> Reply<Self::ScanStream> { abort() }
    async fn count(&self, _: Request<v1::CountRequest>) -> Reply<v1::CountResponse> { abort() }
    type WatchStream = BoxStream<v1::WatchResponse>;
    async fn watch(&self, _: Request<v1::WatchRequest>) -> Reply<Self::WatchStream> { abort() }
    async fn poll(&self, _: Request<v1::PollRequest>) -> Reply<v1::PollResponse> { abort() }
    async fn grant_lease(&self, _: Request<v1::GrantLeaseRequest>) -> Reply<v1::GrantLeaseResponse> { abort() }
    async fn renew_leases(&self, _: Request<v1::RenewLeasesRequest>) -> Reply<v1::RenewLeasesResponse> { abort() }
    async fn revoke_lease(&self, _: Request<v1::RevokeLeaseRequest>) -> Reply<v1::RevokeLeaseResponse> { abort() }
    async fn get_lease(&self, _: Request<v1::GetLeaseRequest>) -> Reply<v1::GetLeaseResponse> { abort() }
    async fn list_leases(&self, _: Request<v1::ListLeasesRequest>) -> Reply<v1::ListLeasesResponse> { abort() }
    type SessionStream = BoxStream<v1::SessionResponse>;
    async fn session(&self, _: Request<Streaming<v1::SessionRequest>>) -> Reply<Self::SessionStream> { abort() }
    async fn stats(&self, _: Request<v1::StatsRequest>) -> Reply<v1::StatsResponse> { abort() }
    async fn get_ring(&self, _: Request<v1::GetRingRequest>) -> Reply<v1::GetRingResponse> { abort() }
}

#[tonic::async_trait]
impl AdminService for Mock {
    async fn status(&self, _: Request<admin::StatusRequest>) -> Reply<admin::StatusResponse> { abort() }
    async fn observe(&self, _: Request<admin::ObserveRequest>) -> Reply<admin::ObserveResponse> { abort() }
    async fn get_metrics_history(&self, _: Request<admin::GetMetricsHistoryRequest>) -> Reply<admin::GetMetricsHistoryResponse> { abort() }
    async fn inspect_node(&self, _: Request<admin::InspectNodeRequest>) -> Reply<admin::InspectNodeResponse> { abort() }
    async fn get_node_config(&self, _: Request<admin::GetNodeConfigRequest>) -> Reply<admin::GetNodeConfigResponse> { abort() }
    async fn list_cluster_slow(&self, _: Request<admin::ListClusterSlowRequest>) -> Reply<admin::ListClusterSlowResponse> { abort() }
    async fn list_nodes(&self, _: Request<admin::ListNodesRequest>) -> Reply<admin::ListNodesResponse> { abort() }
    async fn add_node(&self, _: Request<admin::AddNodeRequest>) -> Reply<admin::AddNodeResponse> { abort() }
    async fn remove_node(&self, _: Request<admin::RemoveNodeRequest>) -> Reply<admin::RemoveNodeResponse> { abort() }
    async fn drain_node(&self, _: Request<admin::DrainNodeRequest>) -> Reply<admin::DrainNodeResponse> { abort() }
    async fn replace_node(&self, _: Request<admin::ReplaceNodeRequest>) -> Reply<admin::ReplaceNodeResponse> { abort() }
    async fn renew_node(&self, _: Request<admin::RenewNodeRequest>) -> Reply<admin::RenewNodeResponse> { abort() }
    async fn list_shards(&self, _: Request<admin::ListShardsRequest>) -> Reply<admin::ListShardsResponse> { abort() }
    async fn move_leader(&self, _: Request<admin::MoveLeaderRequest>) -> Reply<admin::MoveLeaderResponse> { abort() }
    async fn get_cluster_settings(&self, _: Request<admin::GetClusterSettingsRequest>) -> Reply<admin::GetClusterSettingsResponse> { abort() }
    async fn update_cluster_settings(&self, _: Request<admin::UpdateClusterSettingsRequest>) -> Reply<admin::UpdateClusterSettingsResponse> { abort() }
    async fn finish_upgrade(&self, _: Request<admin::FinishUpgradeRequest>) -> Reply<admin::FinishUpgradeResponse> { abort() }
    async fn split_cluster(&self, _: Request<admin::SplitClusterRequest>) -> Reply<admin::SplitClusterResponse> { abort() }
    async fn start_check(&self, _: Request<admin::StartCheckRequest>) -> Reply<admin::StartCheckResponse> { abort() }
    async fn get_check(&self, _: Request<admin::GetCheckRequest>) -> Reply<admin::GetCheckResponse> { abort() }
    async fn compact(&self, _: Request<admin::CompactRequest>) -> Reply<admin::CompactResponse> { abort() }
    async fn flush(&self, _: Request<admin::FlushRequest>) -> Reply<admin::FlushResponse> { abort() }
    async fn get_config(&self, _: Request<admin::GetConfigRequest>) -> Reply<admin::GetConfigResponse> { abort() }
    async fn create_backup(&self, _: Request<admin::CreateBackupRequest>) -> Reply<admin::CreateBackupResponse> { abort() }
    async fn list_backups(&self, _: Request<admin::ListBackupsRequest>) -> Reply<admin::ListBackupsResponse> { abort() }
    async fn start_backup(&self, _: Request<admin::StartBackupRequest>) -> Reply<admin::StartBackupResponse> { abort() }
    async fn begin_backup(&self, _: Request<admin::BeginBackupRequest>) -> Reply<admin::BeginBackupResponse> { abort() }
    type ReadBackupStream = BoxStream<admin::ReadBackupResponse>;
    async fn read_backup(&self, _: Request<admin::ReadBackupRequest>) -> Reply<Self::ReadBackupStream> { abort() }
    async fn verify_backup_file(&self, _: Request<admin::VerifyBackupFileRequest>) -> Reply<admin::VerifyBackupFileResponse> { abort() }
    async fn end_backup(&self, _: Request<admin::EndBackupRequest>) -> Reply<admin::EndBackupResponse> { abort() }
    async fn begin_restore(&self, _: Request<admin::BeginRestoreRequest>) -> Reply<admin::BeginRestoreResponse> { abort() }
    async fn load_rows(&self, _: Request<admin::LoadRowsRequest>) -> Reply<admin::LoadRowsResponse> { abort() }
    async fn load_request_ids(&self, _: Request<admin::LoadRequestIdsRequest>) -> Reply<admin::LoadRequestIdsResponse> { abort() }
    async fn end_restore(&self, _: Request<admin::EndRestoreRequest>) -> Reply<admin::EndRestoreResponse> { abort() }
    async fn restore_metadata(&self, _: Request<admin::RestoreMetadataRequest>) -> Reply<admin::RestoreMetadataResponse> { abort() }
    async fn list_slow(&self, _: Request<admin::ListSlowRequest>) -> Reply<admin::ListSlowResponse> { abort() }
    async fn echo(&self, _: Request<admin::EchoRequest>) -> Reply<admin::EchoResponse> { abort() }
    type EchoStreamStream = BoxStream<admin::EchoStreamResponse>;
    async fn echo_stream(&self, _: Request<Streaming<admin::EchoStreamRequest>>) -> Reply<Self::EchoStreamStream> { abort() }
    async fn who_am_i(&self, _: Request<admin::WhoAmIRequest>) -> Reply<admin::WhoAmIResponse> { abort() }
    async fn get_access(&self, _: Request<admin::GetAccessRequest>) -> Reply<admin::GetAccessResponse> { abort() }
    async fn set_role(&self, _: Request<admin::SetRoleRequest>) -> Reply<admin::SetRoleResponse> { abort() }
    async fn delete_role(&self, _: Request<admin::DeleteRoleRequest>) -> Reply<admin::DeleteRoleResponse> { abort() }
    async fn set_user(&self, _: Request<admin::SetUserRequest>) -> Reply<admin::SetUserResponse> { abort() }
    async fn delete_user(&self, _: Request<admin::DeleteUserRequest>) -> Reply<admin::DeleteUserResponse> { abort() }
    async fn add_token(&self, _: Request<admin::AddTokenRequest>) -> Reply<admin::AddTokenResponse> { abort() }
    async fn delete_token(&self, _: Request<admin::DeleteTokenRequest>) -> Reply<admin::DeleteTokenResponse> { abort() }
}

pub fn match_operation_result(value: v1::operation_result::Kind) {
    use v1::operation_result::Kind::*;
    match value {
        Put(_) | Delete(_) | Get(_) | Add(_) | Patch(_) | Touch(_) => {}
    }
}

pub fn match_session_response(value: v1::session_response::Result) {
    use v1::session_response::Result::*;
    match value {
        Get(_) | Put(_) | Delete(_) | BatchPut(_) | BatchGet(_) | Range(_) | Status(_) | Txn(_)
        | Patch(_) | Touch(_) | Count(_) | GrantLease(_) | RenewLeases(_) | RevokeLease(_)
        | GetLease(_) | ListLeases(_) => {}
    }
}

pub fn match_reason(value: Reason) {
    use Reason::*;
    match value {
        KeyNotFound | InvalidKey | InvalidJson | InvalidValue | InvalidTtl | InvalidRange
        | InvalidLimit | InvalidPageToken | InvalidToken | TokenExpired | SnapshotGone
        | InvalidRequestId | InvalidConsistency | InvalidVersion | UnknownField | InvalidRequest
        | LimitExceeded | VersionMismatch | Overloaded | DiskFull | NotServing | ReadOnly | NoLeader
        | NoQuorum | OutcomeUnknown | DeadlineExceeded | FailedPrecondition | UnknownPath
        | MethodNotAllowed | CrossOrigin | LoginRequired | BadCredential | NotAllowed | Quota
        | Corruption | Internal | LeaseNotFound | FieldNotFound | InvalidPointer | InvalidPatch
        | PatchFailed => {}
    }
}

pub fn match_feature(value: Feature) {
    use Feature::*;
    match value {
        Transactions | Restores | Watch | DeleteRange | Snapshots | ConsistencyChecks
        | DeterministicDeletes | SplitClock | ClockSync | SharedBarriers | BackupChecks
        | DiskFullNotices | TokenChecksums | ExactCounts | ShardLayouts | Documents | Leases
        | NodeInspection | BackupJobs => {}
    }
}

fn config() -> Config {
    let defaults = Config::default();
    let hash_ring = HashRing {
        virtual_nodes_per_node: 150,
        replication_factor: 3,
        shards: 8,
        split_at_start: false,
        split: defaults.hash_ring.split,
        split_after: Duration::from_secs(60),
        key_group_segments: 0,
        key_group_delimiter: '/',
    };
    let traces = Traces {
        endpoint: None,
        headers: Vec::new(),
        sampled: 0,
        service: "orders".to_owned(),
        disabled: true,
        protocol: defaults.traces.protocol,
        sampler: defaults.traces.sampler,
        attributes: Vec::new(),
        gzip: false,
        timeout: Duration::from_secs(10),
        ca_file: None,
        certificate_file: None,
        key_file: None,
    };

    Config {
        server: defaults.server,
        logging: defaults.logging,
        memory: defaults.memory,
        node: defaults.node,
        storage: defaults.storage,
        compaction: defaults.compaction,
        raft: defaults.raft,
        hash_ring,
        grpc: defaults.grpc,
        cluster: defaults.cluster,
        limits: defaults.limits,
        watch: defaults.watch,
        http1: defaults.http1,
        http2: defaults.http2,
        shutdown: defaults.shutdown,
        slow: defaults.slow,
        count_downtime: defaults.count_downtime,
        cors: defaults.cors,
        traces,
        backup: defaults.backup,
        check: defaults.check,
        security: defaults.security,
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let request = v1::GetRequest { key: "a".into(), consistency: 0, pointer: Default::default() };
    assert_eq!(Mock.get(Request::new(request)).await.unwrap_err().code(), Code::Aborted);

    let touch = Mock.touch(Request::new(Default::default())).await;
    assert_eq!(touch.unwrap_err().code(), Code::Aborted);

    assert_ne!(config(), Config::default());

    // The length of an array is part of its type.
    let _: [Reason; 41] = Reason::ALL;
    let _: [_; 20] = kvstore::telemetry::Op::ALL;
    assert_eq!(alarms::TABLE.each_ref().map(|alarm| alarm.name), [
        "no_leader", "at_risk", "read_only", "disk_full", "disk_filling", "slow_disk", "behind",
        "damaged", "diverged", "inconsistent", "backup_failed", "backup_late", "mixed_versions",
        "clocks_apart", "certificate_ended", "certificate_ends", "few_files", "no_secret",
        "shard_skew",
    ]);
}
