//! A program written for release 0.4.0. It embeds a server, and uses the released commands, settings,
//! errors and messages, which later servers convert to their own types. Never edit this file.

use std::num::{NonZeroU32, NonZeroU64};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kvstore::cluster::{Capability, Feature};
use kvstore::command::etcd::{EtcdCommand, EtcdError, EtcdOutcome};
use kvstore::command::{
    Change, Command, IndexCommand, LeaseCommand, LeaseOutcome, Outcome, Proposal, decode_outcomes,
    encode_outcomes,
};
use kvstore::config::{self, LoadedConfig, Sources};
use kvstore::error::{Error, Reason};
use kvstore::proto::raft;
use kvstore::proto::v1::{self, kv_service_client::KvServiceClient, query_service_server::QueryService};
use kvstore::server::Server;
use kvstore::types::{Key, Value};
use kvstore::util::time::Timestamp;
use prost::Message;
use tonic::{Code, Request, Response, Status};

fn change_kind(change: &Change) -> &'static str {
    use {Change::*, LeaseCommand::*};
    match change {
        Put { key: _, value: _, ttl: _, if_version: _ } | PutMany { entries: _, ttl: _ } => "put",
        Delete { key: _, if_version: _ } | DeleteMany { keys: _, upto: _ } => "delete",
        Txn(_) | TxnStep(_) => "transaction",
        Check { id: _ } | History(_) | Split(_) | Tick => "maintenance",
        Lease(Etcd(_)) => "etcd",
        Lease(Index(_)) => "index",
        Lease(Grant { .. } | Renew { .. } | Revoke { .. } | Expire { .. } | Release { .. } | Postpone(_)) => "lease",
    }
}

fn outcome_kind(outcome: &Outcome) -> &'static str {
    use {LeaseOutcome::*, Outcome::*};
    match outcome {
        Put { version: _ } | PutMany { count: _ } | Delete { deleted: _ } | DeleteMany { .. } => "write",
        Txn(_) | TxnStep(_) => "transaction",
        Split { done: _ } | Tick => "maintenance",
        Closed | Deferred | Locked | Mismatch { .. } | RequestIdReused | RetryTooLarge | TooLarge => "rejected",
        Lease(lease) => match **lease {
            Etcd(_) => "etcd",
            Granted(_) | IdTaken | NotOwner(_) | Progress { .. } | Renewed { .. } | TooMany => "lease",
        },
    }
}

fn match_reason(value: Reason) {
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

fn match_feature(value: Feature) {
    use Feature::*;
    match value {
        Transactions | Restores | Watch | DeleteRange | Snapshots | ConsistencyChecks
        | DeterministicDeletes | SplitClock | ClockSync | SharedBarriers | BackupChecks
        | DiskFullNotices | TokenChecksums | ExactCounts | ShardLayouts | Documents | Leases
        | NodeInspection | BackupJobs => {}
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn commands() {
    let key = Key::new("a".to_owned()).unwrap();
    let put = Change::Put { key, value: Value::Json("1".into()), ttl: None, if_version: None };
    let grant = LeaseCommand::Grant { id: NonZeroU64::MIN, ttl: NonZeroU32::MIN, owner: "ada".into(), leases_max: 9 };
    let commands = [
        Command { change: put, request_id: None },
        Change::Lease(grant).into(),
        EtcdCommand::Compact(7).into(),
        IndexCommand::SetCatalog(Default::default()).into(),
    ];
    assert_eq!(commands.each_ref().map(|command| change_kind(&command.change)), ["put", "lease", "etcd", "index"]);

    let time = Timestamp::from_millis(1000);
    let bytes = Proposal::encode(time, commands.iter()).bytes().clone();
    assert_eq!(hex(&bytes), "01e80300000000000004010001610101310b0001010103616461090b000702070b0008010000");
    assert!(Proposal::from_bytes(bytes.slice(..bytes.len() - 1)).decode().is_err());
    assert_eq!(Proposal::from_bytes(bytes).decode().unwrap(), (time, commands.to_vec()));
}

fn outcomes() {
    let outcomes = [
        Outcome::Delete { deleted: true },
        Outcome::Lease(Box::new(LeaseOutcome::Granted(NonZeroU64::MIN))),
        EtcdOutcome { revision: 7, result: Err(EtcdError::Compacted) }.into(),
    ];
    assert_eq!(outcomes.each_ref().map(outcome_kind), ["write", "lease", "etcd"]);

    let bytes = encode_outcomes(&outcomes);
    assert_eq!(hex(&bytes), "010302011001011007070001");
    assert_eq!(decode_outcomes(&bytes).unwrap(), outcomes);
}

fn errors_and_features() {
    let error = Error::new(Reason::FailedPrecondition, "not yet").with("index", "by-total");
    assert_eq!((error.reason(), error.message()), (Reason::FailedPrecondition, "not yet"));
    assert_eq!(error.metadata(), [("index", "by-total".to_owned())]);
    match_reason(error.reason());

    assert_eq!((Feature::Leases.since(), Capability::Indexes.since()), (3, 4));
    match_feature(Feature::Leases);
}

fn peer_messages() {
    let hello = raft::Hello {
        version: 1,
        node: "n1".into(),
        to: "n2".into(),
        cluster: Bytes::new(),
        incarnation: Bytes::new(),
        nonce: Bytes::new(),
        members: Vec::new(),
        revision: 2,
        shards: 8,
    };
    let request = raft::HandshakeRequest { step: Some(raft::handshake_request::Step::Hello(hello)) };

    let bytes = request.encode_to_vec();
    assert_eq!(hex(&bytes), "0a0e080112026e3122026e3240084802");
    assert_eq!(raft::HandshakeRequest::decode(&bytes[..]).unwrap(), request);
}

type Reply<T> = Result<Response<T>, Status>;

fn abort<T>() -> Reply<T> {
    Err(Status::aborted("from the mock"))
}

struct Mock;

#[tonic::async_trait]
impl QueryService for Mock {
    async fn query(&self, _: Request<v1::QueryRequest>) -> Reply<v1::QueryResponse> { abort() }
    async fn create_index(&self, _: Request<v1::CreateIndexRequest>) -> Reply<v1::CreateIndexResponse> { abort() }
    async fn drop_index(&self, _: Request<v1::DropIndexRequest>) -> Reply<v1::DropIndexResponse> { abort() }
    async fn list_indexes(&self, _: Request<v1::ListIndexesRequest>) -> Reply<v1::ListIndexesResponse> { abort() }
}

async fn service() {
    let server = v1::query_service_server::QueryServiceServer::new(Mock);
    let mut client = v1::query_service_client::QueryServiceClient::new(server);
    assert_eq!(client.query(v1::QueryRequest::default()).await.unwrap_err().code(), Code::Aborted);
}

fn load(directory: &Path, settings: &[&str]) -> LoadedConfig {
    let set = settings.iter().map(|setting| setting.to_string()).collect();
    let sources = Sources { working_dir: directory.to_owned(), set, ..Sources::default() };

    let LoadedConfig { config, settings, notes, warnings } = config::load(&sources).unwrap();
    LoadedConfig { config, settings, notes, warnings }
}

fn etcd_settings(directory: &Path) {
    assert!(!load(directory, &[]).etcd().enabled);

    let etcd = load(directory, &["kvstore.etcd.enabled=true", "kvstore.etcd.port=12379"]).etcd();
    assert_eq!((etcd.enabled, etcd.port), (true, 12379));
}

fn put(key: &str) -> v1::PutRequest {
    let content = Some(v1::put_request::Content::Value("1".into()));
    v1::PutRequest { key: key.into(), content, ttl: None, keep_ttl: false, lease: None, if_version: None, request_id: None }
}

async fn embedded_server(directory: &Path) {
    // Edits override both defaults and explicit settings.
    let mut loaded = load(directory, &["kvstore.grpc.enabled=false"]);
    loaded.config.server.address = [127, 0, 0, 1].into();
    loaded.config.server.port = 0;
    loaded.config.grpc = config::Grpc { enabled: true, port: 0 };
    loaded.config.storage.data_dir = directory.join("edited");
    loaded.config.limits.key_size = 100;

    // Spawning requires that the futures are `Send`, which their signatures do not show.
    let start = tokio::spawn(async move { Server::start(&loaded, Arc::default()).await });
    let server = start.await.unwrap().unwrap();
    assert!(directory.join("edited").is_dir());

    let mut client = KvServiceClient::connect(format!("http://{}", server.grpc_address.unwrap())).await.unwrap();
    client.put(put(&"k".repeat(100))).await.unwrap();
    assert_eq!(client.put(put(&"k".repeat(101))).await.unwrap_err().code(), Code::InvalidArgument);

    drop(client);
    tokio::spawn(server.stop()).await.unwrap().unwrap();
}

#[tokio::main]
async fn main() {
    commands();
    outcomes();
    errors_and_features();
    peer_messages();
    service().await;

    let directory = tempfile::tempdir().unwrap();
    etcd_settings(directory.path());
    embedded_server(directory.path()).await;
}
