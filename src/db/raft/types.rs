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
use openraft::type_config::{AsyncRuntime, alias};
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, OptionalSend, RaftTypeConfig};
#[cfg(not(any(test, feature = "simulation")))]
use openraft_rt_tokio::TokioWatch as Watch;
use openraft_rt_tokio::{TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng as _, TryRng};

use super::responder::Responder;
#[cfg(any(test, feature = "simulation"))]
use super::test_watch::TestWatch as Watch;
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
    type Payload = EntryPayload<Self::D, Self::NodeId, Self::Node>;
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
/// The response to an [`AppendRequest`].
pub type AppendReply = openraft::raft::AppendEntriesResponse<TypeConfig>;
/// A candidate's request for a vote.
pub type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
/// The response to a [`VoteRequest`].
pub type VoteReply = openraft::raft::VoteResponse<TypeConfig>;
/// A request to transfer leadership to another replica.
pub type TransferRequest = openraft::raft::TransferLeaderRequest<TypeConfig>;

/// The tokio runtime, with three differences.
///
/// * **Panics abort the process.** A group whose task has panicked would accept requests and never
///   respond, while openraft's metrics still showed it as healthy. Aborting is safe because the
///   process is restarted, and a crash loses no acknowledged write.
/// * **Randomness can be seeded** with [`seeded`]. With a paused clock on a single thread, a whole
///   cluster then runs deterministically. Tests also use a different watch channel, because tokio's
///   channel wakes its receivers in random order.
/// * **Timers are coalesced.** A `sleep_until` may be delayed by up to [`COALESCE_MAX`] so that it
///   fires together with others. openraft's only long sleep is each group's tick, 67 ms by default,
///   which has a random phase. Without coalescing, waking for each group's tick would be most of an
///   idle node's work.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

/// Maximum time by which a timer is delayed so that it fires together with other timers. Elections
/// may start late by the same amount. A larger value would cause missed heartbeats, and a smaller
/// value would combine few timers.
const COALESCE_MAX: Duration = Duration::from_millis(16);

/// Rounds `deadline` up to an instant that other timers share: a multiple of [`COALESCE_MAX`] after
/// `origin`. Short sleeps are rounded to a finer step (a half, a quarter and so on), so that
/// rounding never doubles the length of a sleep.
fn coalesced_deadline(
    deadline: TokioInstant,
    now: TokioInstant,
    origin: TokioInstant,
) -> TokioInstant {
    let ahead = COALESCE_MAX.min(deadline - now).as_millis();
    let Some(step) = ahead.checked_ilog2().map(|log| 1_000_000_u128 << log) else {
        return deadline;
    };

    let since = (deadline - origin).as_nanos(); // 0 if `deadline` precedes `origin`
    deadline + Duration::from_nanos_u128(since.next_multiple_of(step) - since)
}

/// Sleeps until the next multiple of `interval` since [`origin`]. All callers wake together, so
/// their messages to the same node are batched.
pub async fn next_heartbeat(interval: Duration) {
    let origin = origin();
    let since = (TokioInstant::now() - origin).as_nanos();
    let step = interval.as_nanos().max(1);
    let next = (since / step + 1) * step;
    TokioRuntime::sleep_until(origin + Duration::from_nanos_u128(next)).await;
}

/// Returns the reference instant for timer coalescing, which all groups of a process share.
fn origin() -> TokioInstant {
    static ORIGIN: LazyLock<TokioInstant> = LazyLock::new(TokioInstant::now);
    SEEDED.with_borrow_mut(|seeded| match seeded {
        Some(seeded) => *seeded.origin.get_or_insert_with(TokioInstant::now),
        None => *ORIGIN,
    })
}

struct Seeded {
    random: StdRng,
    /// The simulation's reference instant for timer coalescing ([`origin`]), set on first use.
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
    type Watch = Watch;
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
        TokioRuntime::sleep_until(coalesced_deadline(deadline, TokioInstant::now(), origin()))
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

/// Compile-time check that openraft's associated types match the aliases here. Never called.
const _: fn() = || {
    fn is<C: RaftTypeConfig<NodeId = ReplicaId, Node = NodeName>>() {}
    is::<TypeConfig>();
};

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::process::Command;

    use super::*;

    /// Environment variable that makes the test binary act as the child of
    /// [`panic_in_a_task_ends_the_process`].
    const PANICS: &str = "KVSTORE_TEST_PANICS";

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[test]
    fn coalesced_deadline_is_slightly_later_and_never_earlier() {
        let origin = TokioInstant::now();
        for begun in 0..200 {
            for ahead in 0..200 {
                let now = origin + MILLISECOND * begun;
                let deadline = now + MILLISECOND * ahead;
                let late = coalesced_deadline(deadline, now, origin) - deadline;
                assert_eq!(
                    deadline + late,
                    coalesced_deadline(deadline, now, origin),
                    "it is not earlier"
                );
                assert!(late < COALESCE_MAX && late <= MILLISECOND * ahead, "{ahead} ms: {late:?}");
            }
        }
        let short = origin + Duration::from_micros(999);
        assert_eq!(coalesced_deadline(short, origin, origin), short, "what is short stays exact");
        let later = origin + Duration::from_hours(1);
        assert_eq!(
            coalesced_deadline(short, origin, later),
            short,
            "before the origin nothing is joined"
        );
    }

    #[test]
    fn ticks_of_many_groups_are_coalesced() {
        let (origin, period) = (TokioInstant::now(), MILLISECOND * 67);
        let mut moments = BTreeSet::new();
        for begun in (0..64).map(|group| Duration::from_micros(group * 1_047)) {
            let mut now = origin + begun;
            for tick in 1..=15 {
                now = coalesced_deadline(origin + begun + period * tick, now, origin);
                moments.insert(now);
            }
        }
        assert!(moments.len() <= 70, "960 ticks in {} moments", moments.len());
    }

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
