//! Tests one replica on a paused clock. The test plays the replica's peers and controls its disk,
//! so that every interleaving is exact. Only `slow_disk` uses threads and real time.

mod guards;
mod slow_disk;
mod standalone;

use std::future::{pending, ready};
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::BoxFuture;
use kvstore_core::command::{Change, Command};
use kvstore_core::ticket::{Ticket, ticket};
use kvstore_core::types::{Key, Value};
use kvstore_net::peers::Progress;
use kvstore_net::peers::transport::{Failure, Lane, Transport};
use kvstore_storage::engine::memory::MemoryEnvironment;
use kvstore_storage::util::fs::FileSystem;
use kvstore_storage::util::fs::sim::SimFileSystem;
use kvstore_storage::util::time::SystemClock;
use kvstore_storage::wal::Level;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::*;
use crate::raft::log::tests::opened;
use crate::raft::message::Request;
use crate::raft::queued::{Origin, QueuedCommands};
use crate::raft::types::{AppendReply, Vote, VoteReply, seeded};
use crate::raft::{Budget, CommitterRuntime, Committers, DiskSpace};

const GROUP: GroupId = GroupId(0);

const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Enough virtual time for a replica to finish all work that does not wait for a peer or a timeout.
const QUIESCE: Duration = Duration::from_millis(50);

/// Runs `scenario` on one thread with a paused clock.
fn run<T>(scenario: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().expect("a runtime");
    seeded(1, || runtime.block_on(futures::FutureExt::boxed_local(scenario)))
}

/// Runs the `violation` scenario, which returns true if it observes incorrect behavior. Asserts
/// that it returns false normally, and true when `bug` is injected.
fn assert_only_with(bug: Bug, violation: impl AsyncFn() -> bool) {
    assert!(!run(violation()), "the replica shows {bug:?}");
    assert!(injected_bugs::with(bug, || run(violation())), "the scenario misses {bug:?}");
}

/// Replica 1 with its disk and its peers.
struct Fixture {
    replica: Arc<Replica>,
    peers: Arc<Peers>,
    /// While this is true, no sync of the log completes.
    disk_stalled: Arc<AtomicBool>,
}

impl Fixture {
    async fn start(mode: StartMode) -> Self {
        let fs = SimFileSystem::new(1);
        let store = opened(&fs, 1 << 20);
        let log = store.group(GROUP);
        let disk_stalled = Arc::<AtomicBool>::default();
        let stalled = Arc::clone(&disk_stalled);
        tokio::spawn(async move {
            loop {
                sleep(Duration::from_millis(1)).await;
                if !stalled.load(Ordering::Acquire) {
                    store.drive();
                }
            }
        });
        let peers = Arc::<Peers>::default();
        let settings = settings(1, Arc::new(fs), peers.clone());
        let state = empty_state(&log);
        let replica = Replica::start(GROUP, 1, log, state, settings, mode).await;
        Self { replica: replica.expect("the replica starts"), peers, disk_stalled }
    }

    /// Returns `change` as a queued command, and the ticket on which a client awaits the outcome.
    fn command(&self, change: Change) -> (QueuedCommands, Ticket) {
        queued(&self.replica, change)
    }
}

fn settings(id: ReplicaId, fs: Arc<dyn FileSystem>, transport: Arc<dyn Transport>) -> Settings {
    Settings {
        cluster: uuid::Uuid::nil(),
        cluster_version: Arc::default(),
        node: node(id),
        election_timeout: ELECTION_TIMEOUT,
        heartbeat_interval: Duration::from_millis(150),
        log_keep: 0,
        log_sent_bytes: 0,
        stale_max: None,
        follower_reads: true,
        budget: Budget::new(1 << 20),
        room: Arc::new(DiskSpace::new(fs.clone(), "/".into(), 0)),
        safety: Level::Sync,
        committers: Arc::new(Committers::new(CommitterRuntime::Tasks)),
        transport,
        metrics: Arc::default(),
        clock: Arc::new(SystemClock),
        outbox: "/outbox".into(),
        fs,
    }
}

fn queued(replica: &Replica, change: Change) -> (QueuedCommands, Ticket) {
    let (caller, ticket) = ticket();
    let command = Command::from(change);
    let bytes = replica.settings.budget.take(1).expect("the budget suffices");
    (QueuedCommands::new(Origin::Caller { command, caller, maybe_applied: false }, bytes), ticket)
}

fn empty_state(log: &GroupLog) -> Arc<ReplicaState> {
    let environment = Arc::new(MemoryEnvironment::new());
    ReplicaState::open(environment, GROUP, Arc::new(log.clone())).expect("an empty state")
}

fn node(replica: ReplicaId) -> NodeName {
    NodeName(format!("n{replica}"))
}

fn key() -> Key {
    Key::new("key".to_owned()).expect("a valid key")
}

fn put() -> Change {
    Change::Put { key: key(), value: Value::Raw("value".into()), ttl: None, if_version: None }
}

/// Peers that grant every request until they are partitioned.
#[derive(Default)]
struct Peers {
    /// When true, the mock peers behave as if they had elected a newer leader: they reject
    /// leadership confirmations, and drop all AppendEntries requests but the first. The test decides
    /// when the response to that request arrives.
    partitioned: AtomicBool,
    /// If set, replica 2 rejects pre-votes with this vote, before replica 3 grants them.
    rejecting_vote: Mutex<Option<Vote>>,
    delayed: Mutex<BTreeMap<NodeName, oneshot::Sender<()>>>,
}

impl Peers {
    /// Delivers the delayed response of `replica`.
    fn deliver(&self, replica: ReplicaId) {
        let response = self.delayed.lock().remove(&node(replica)).expect("a delayed response");
        response.send(()).expect("the leader still waits");
    }
}

impl Transport for Peers {
    fn call(
        &self,
        node: &NodeName,
        _: Lane,
        message: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let partitioned = self.partitioned.load(Ordering::Acquire);
        let reply = match Request::decode(&message).expect("a request").1 {
            Request::Confirm(_) => Reply::Confirmed(!partitioned),
            Request::Append(_) if partitioned && !self.delayed.lock().contains_key(node) => {
                let (deliver, delivered) = oneshot::channel();
                self.delayed.lock().insert(node.clone(), deliver);
                return Box::pin(async move {
                    delivered.await.map_err(|_| Failure::Lost("dropped".to_owned()))?;
                    Ok(Reply::Append(AppendReply::Success).encode())
                });
            }
            _ if partitioned => return Box::pin(pending()),
            Request::Append(_) => Reply::Append(AppendReply::Success),
            Request::PreVote(_) if let Some(vote) = *self.rejecting_vote.lock() => {
                let vote_granted = node.0 == "n3";
                return Box::pin(async move {
                    sleep(QUIESCE * u32::from(vote_granted)).await;
                    Ok(Reply::Vote(VoteReply { vote, vote_granted, last_log_id: None }).encode())
                });
            }
            Request::Vote(request) | Request::PreVote(request) => {
                Reply::Vote(VoteReply { vote: request.vote, vote_granted: true, last_log_id: None })
            }
            other => panic!("unexpected request {other:?}"),
        };
        Box::pin(ready(Ok(reply.encode())))
    }

    fn send_files(
        &self,
        _: &NodeName,
        _: Bytes,
        _: PathBuf,
        _: Arc<Progress>,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        panic!("no snapshot is sent")
    }
}
