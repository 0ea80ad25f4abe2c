//! The openraft type configuration, short aliases for its generic types, and the async runtime
//! adapter.
//!
//! `encoding.rs` defines how these types are serialized. openraft's serde formats are not used,
//! because they are not stable.

use std::cell::RefCell;
use std::convert::Infallible;
use std::fmt;
use std::future::Future;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::LazyLock;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kvstore_core::command::{Outcome, Proposal};
use kvstore_core::types::ShardId;
use openraft::async_runtime::Instant as _;
use openraft::impls::{BoxedErrorSource, InlineBatch, leader_id_adv};
use openraft::raft::{AppendError, AppendResult};
use openraft::type_config::{AsyncRuntime, alias};
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, OptionalSend, RaftTypeConfig};
use openraft_rt_tokio::{TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng as _, TryRng};

use super::responder::Responder;
use super::watch_channel::OrderedWatch;
use crate::state_machine::EntryLimit;

/// The id of a Raft group. A shard's group has the shard's number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u32);

impl GroupId {
    /// The meta group, which stores the cluster state (`src/core/cluster/state.rs`).
    pub const META: Self = Self(u32::MAX);
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::META => f.write_str("the meta group"),
            Self(number) => ShardId(number).fmt(f),
        }
    }
}

/// A replica's id within its group, which openraft calls the node id. A group never reuses an id,
/// even after the replica is removed.
pub type ReplicaId = u64;

/// The name of a replica's node. The log stores names and not addresses, because an address in the
/// log could not be corrected.
pub use kvstore_core::cluster::NodeName;

/// The outcomes of a proposal's commands in their order, and the limit that a command has exceeded.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Outcomes(pub Vec<Outcome>, pub Option<EntryLimit>);

/// The types that openraft is built with.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

/// Implemented by hand, because openraft's macro cannot set a custom responder.
impl RaftTypeConfig for TypeConfig {
    type D = Proposal;
    type R = Outcomes;
    type NodeId = ReplicaId;
    type Node = NodeName;
    type Term = u64;
    type LeaderId = leader_id_adv::LeaderId<Self::Term, Self::NodeId>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<Self::NodeId, Self::Node>;
    type Payload = EntryPayload<Self::D, Self::Membership>;
    type Entry = openraft::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Responder<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// Position of an entry, with the leader that proposed it.
pub type LogId = alias::LogIdOf<TypeConfig>;
/// A term's leader or candidate.
pub type LeaderId = alias::LeaderIdOf<TypeConfig>;
/// A vote.
pub type Vote = alias::VoteOf<TypeConfig>;
/// An entry of the log.
pub type Entry = alias::EntryOf<TypeConfig>;
/// The content of an entry.
pub type Payload = alias::PayloadOf<TypeConfig>;
/// Voters and learners of a group.
pub type Membership = openraft::Membership<ReplicaId, NodeName>;
/// A group's membership, with the id of the log entry that introduced it.
pub type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
/// A snapshot's metadata, which identifies the last log entry that the snapshot covers.
pub type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
/// A snapshot's metadata and a handle to its data.
pub type Snapshot<D> = alias::SnapshotOf<TypeConfig, D>;
/// Entries from a leader, or a heartbeat.
pub type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;
/// A candidate's request for a vote.
pub type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
/// The response to a [`VoteRequest`].
pub type VoteReply = openraft::raft::VoteResponse<TypeConfig>;
/// A request to transfer leadership to another replica.
pub type TransferRequest = openraft::raft::TransferLeaderRequest<TypeConfig>;

/// The response to an [`AppendRequest`] on the wire. Unlike openraft's result, it omits the log ids
/// that the leader knows from its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppendReply {
    /// The follower's log durably matches the leader's, up to the end of the request.
    Success,
    /// The follower lacks the entry that precedes the request.
    Conflict,
    /// The follower has voted for a later leader.
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for AppendReply {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

/// The tokio runtime, with two differences.
///
/// * **Panics abort the process.** A group whose task has panicked would accept requests and never
///   respond, while openraft's metrics still showed it as healthy. Aborting is safe because the
///   process is restarted, and a crash loses no acknowledged write.
/// * **Randomness can be seeded** with [`seeded`]. With a paused clock on a single thread, a whole
///   cluster then runs deterministically, which also needs a different watch channel.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

/// Sleeps until the next multiple of `interval` since [`origin`]. All callers wake together, so
/// their messages to the same node are batched.
pub async fn next_heartbeat(interval: Duration) {
    let origin = origin();
    let since = (TokioInstant::now() - origin).as_nanos();
    let step = interval.as_nanos().max(1);
    let next = (since / step + 1) * step;
    TokioRuntime::sleep_until(origin + Duration::from_nanos_u128(next)).await;
}

/// Returns the reference instant for aligning heartbeats, which all groups of a process share.
fn origin() -> TokioInstant {
    static ORIGIN: LazyLock<TokioInstant> = LazyLock::new(TokioInstant::now);
    SEEDED.with_borrow_mut(|seeded| match seeded {
        Some(seeded) => *seeded.origin.get_or_insert_with(TokioInstant::now),
        None => *ORIGIN,
    })
}

struct Seeded {
    random: StdRng,
    /// The simulation's reference instant for aligning heartbeats ([`origin`]), set on first use.
    origin: Option<TokioInstant>,
}

thread_local! {
    static SEEDED: RefCell<Option<Seeded>> = const { RefCell::new(None) };
}

/// Runs `work` with openraft's random numbers on this thread derived from `seed`.
pub fn seeded<T>(seed: u64, work: impl FnOnce() -> T) -> T {
    struct Unseed;
    impl Drop for Unseed {
        fn drop(&mut self) {
            SEEDED.set(None);
        }
    }

    SEEDED.set(Some(Seeded { random: StdRng::seed_from_u64(seed), origin: None }));
    let _unseed = Unseed;
    #[cfg(any(test, feature = "simulation"))]
    super::prefetch::simulated::reset(seed);
    work()
}

/// True if the current thread runs a simulation.
#[cfg(any(test, feature = "simulation"))]
pub(super) fn is_seeded() -> bool {
    SEEDED.with_borrow(Option::is_some)
}

/// The current thread's random number generator: seeded in simulations, and from the operating
/// system otherwise.
#[derive(Debug)]
pub struct Random(());

impl TryRng for Random {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(with_random(|random| random.next_u32()))
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(with_random(|random| random.next_u64()))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        with_random(|random| random.fill_bytes(bytes));
        Ok(())
    }
}

/// Returns a unique id of 128 random bits, in hexadecimal.
pub fn random_id() -> String {
    with_random(|random| format!("{:016x}{:016x}", random.next_u64(), random.next_u64()))
}

fn with_random<T>(draw: impl FnOnce(&mut dyn Rng) -> T) -> T {
    SEEDED.with_borrow_mut(|seeded| match seeded {
        Some(seeded) => draw(&mut seeded.random),
        None => draw(&mut rand::rng()),
    })
}

/// Runs `task` and aborts the process if it panics. In a simulation the panic is propagated
/// instead, so that it is reported with its seed.
async fn ending_on_panic<T>(task: BoxFuture<'static, T>) -> T {
    match AssertUnwindSafe(task).catch_unwind().await {
        Ok(output) => output,
        Err(panic) if SEEDED.with_borrow(Option::is_some) => resume_unwind(panic),
        Err(_) => {
            // The panic message has already been printed to standard error.
            eprintln!("kvstore: a Raft task panicked; aborting the process");
            std::process::abort();
        }
    }
}

/// Spawns a task whose panic aborts the process, like openraft's tasks.
pub fn spawn<T>(task: T) -> tokio::task::JoinHandle<T::Output>
where
    T: Future + Send + 'static,
    T::Output: Send + 'static,
{
    // Box the future, so that tokio's generic task code is not instantiated for each future type,
    // and so that the task's memory does not hold the future twice.
    let task = task.boxed();
    #[cfg(any(test, feature = "simulation"))]
    let task = super::process::inherit(task);
    tokio::spawn(ending_on_panic(task))
}

impl AsyncRuntime for Runtime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = Random;
    type Mpsc = TokioMpsc;
    type Watch = OrderedWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Random(())
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::process::Command;

    use super::*;

    /// Environment variable that makes the test binary act as the child of
    /// [`panic_in_a_task_ends_the_process`].
    const PANICS: &str = "KVSTORE_TEST_PANICS";

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn heartbeats_of_all_groups_are_aligned() {
        let interval = MILLISECOND * 150;
        let beats = (0..64).map(|group| async move {
            tokio::time::sleep(MILLISECOND * group).await;
            next_heartbeat(interval).await;
            let first = TokioInstant::now();
            next_heartbeat(interval).await;
            (first, TokioInstant::now() - first)
        });
        let beats: BTreeSet<_> = futures::future::join_all(beats).await.into_iter().collect();
        assert!(beats.len() <= 2, "before and after one beat: {beats:?}");
        assert!(beats.iter().all(|(_, apart)| *apart == interval), "{beats:?}");
    }

    #[test]
    fn panic_in_a_task_ends_the_process() {
        if std::env::var_os(PANICS).is_some() {
            let task = async { Runtime::spawn(async { panic!("on purpose") }).await };
            let ended: Result<(), _> = Runtime::new(1).block_on(task);
            println!("the process survived: {ended:?}");
            return;
        }
        let program = std::env::current_exe().expect("this program");
        let name = "raft::types::tests::panic_in_a_task_ends_the_process";
        let mut child = Command::new(program);
        child.args(["--exact", "--nocapture", name]).env(PANICS, "1");
        let ended = child.output().expect("it runs");
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.code().is_none(), "it is not aborted: {ended:?}");
        assert!(said.contains("on purpose") && said.contains("a Raft task panicked"), "{said}");
    }
}
