//! A replica's applied state: the storage engine that receives a group's committed entries, and its
//! progress.
//!
//! [`ReplicaState`] is shared between [`StateMachine`], which writes, and readers. The Raft log
//! serves as the write-ahead log, so writes to the engine are not synced. After a restart, the
//! flushed part is kept and the rest is replayed from the log.
//!
//! # Invariants
//!
//! * **One atomic batch** holds an entry's changes, the clock, the applied log id and the
//!   membership, so a flush contains all of them or none.
//! * **`flushed <= applied <= durable in the local log`**: entries are applied only once they are
//!   durable in the log, so a flush is never ahead of the log. The log may be purged only up to the
//!   flushed entry.
//! * **The same entries produce the same rows** ([`state_hash`]), regardless of chunking, engine,
//!   restarts and snapshots. The only source of time is the entries' timestamps.
//!
//! # Generations
//!
//! A snapshot from the leader does not modify the current engine. It becomes a new engine: the next
//! **generation**. The group's log stores the current generation number, so a single log record
//! switches atomically from the old state to the new one.
//!
//! | step | state after a crash at this point |
//! |---|---|
//! | the received checkpoint is installed under the next generation's name, and opened | the old state; engines of other generations are removed at open |
//! | the log durably records the new generation | the new state |
//! | readers switch to the new engine, and the old one is removed after its last reader | the new state; the old engine is removed at open |
//!
//! The engine of group N is named `shard-N` in generation 0 and `shard-N-G` in generation G. The
//! meta group's engines are named `meta` and `meta-G`.
//!
//! The node opens each state and passes its state machine to openraft. Shards read from the state,
//! and the network layer stages received snapshots in it.

pub(crate) mod apply;
mod changed_tenants;
pub(crate) mod changes;
mod closed;
mod closed_txns;
pub(crate) mod count;
mod generation;
mod hash;
mod large_entries;
mod lock_flag;
pub(crate) mod long_entries;
mod lookahead;
pub(crate) mod recent_txns;
mod rows;
mod salvage;
mod snapshot;
mod stored_replicas;
mod streamed_keys;
mod suspicion;
#[cfg(test)]
mod tests;
mod upcoming;
mod version_floor;
pub(crate) mod views;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use kvstore_core::cluster::HistoryCatalog;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::Version;
use kvstore_storage::engine::{Durability, Environment, StorageEngine, WriteBatch};
use kvstore_storage::util::time::Timestamp;
use openraft::vote::RaftLeaderId as _;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

pub(crate) use self::apply::StagedBatch;
pub use self::apply::StateMachine;
use self::changed_tenants::TenantTracker;
use self::changes::ChangeTracker;
pub use self::closed::{CatchUpReport, catch_up};
pub use self::closed_txns::finish_committed;
use self::generation::Generation;
pub use self::generation::UnflushedEntries;
use self::hash::PendingChecks;
pub(crate) use self::hash::StateHasher;
pub use self::hash::state_hash;
use self::lock_flag::LockFlag;
use self::recent_txns::RecentTxns;
pub use self::salvage::SalvagedNode;
pub use self::snapshot::{ReceivedSnapshot, SnapshotBuilder, SnapshotData};
pub use self::stored_replicas::{StoredReplica, StoredReplicas};
use self::suspicion::Suspicion;
use self::upcoming::UpcomingEntries;
pub use self::version_floor::{revision_floor, version_floor};
use self::views::Views;
use super::blocking::blocking;
use super::clock::GroupClock;
use super::entry_memory::EntryMemory;
use super::prefetch::Prefetcher;
use super::types::{GroupId, LeaderId, LogId, Membership, ReplicaId, StoredMembership};
use crate::state_machine::indexes::ShardCatalog;
use crate::state_machine::key_history::HistoryClock;
use crate::state_machine::locks::UnresolvedCounts;
use crate::state_machine::quotas::rows::ShardQuotas;
use crate::state_machine::{self, ChangeLogBounds, CopyProgress, ShardHeader};

/// Retry interval while the disk is full.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum time to wait on a full disk. After that the replica stops until the node is restarted.
const DISK_FULL_WAIT_MAX: Duration = Duration::from_mins(10);

/// The operations that a replica's state needs from its group's log.
pub trait StateLog: Send + Sync + 'static {
    /// Returns the generation number, which identifies the replica's current engine and increases
    /// with each installed snapshot. The initial number is 0.
    fn generation(&self) -> u64;

    /// Durably records that the engine numbered `generation` is the replica's current engine. After
    /// an error, it is unknown whether the change took effect.
    fn set_generation(&self, generation: u64) -> BoxFuture<'static, io::Result<()>>;

    /// Waits until all entries up to `index` are durable. Errors are permanent.
    fn durable(&self, index: u64) -> BoxFuture<'static, io::Result<()>>;
}

/// A replica's current storage engine and apply progress, shared between the state machine and
/// readers.
pub struct ReplicaState {
    // Immutable.
    group: GroupId,
    environment: Arc<dyn Environment>,
    log: Arc<dyn StateLog>,
    // Internally synchronized.
    current: ArcSwap<Generation>,
    /// The generation number that will identify the engine of the next received snapshot.
    next_generation: AtomicU64,
    writes: AtomicU64,
    dedup_hits: OnceLock<prometheus::IntCounter>,
    /// The time spent applying entries since it was last taken, in microseconds.
    apply_micros: AtomicU64,
    /// True if a split has closed the shard to writes and linearizable reads.
    closed: AtomicBool,
    locked: LockFlag,
    pub(crate) recent_txns: RecentTxns,
    /// A cluster version that every node supports, which selects the rules of new entries.
    rules_version: AtomicU32,
    /// True if the shard belongs to a cluster in etcd mode.
    requires_etcd_mode: AtomicBool,
    /// True if the last snapshot failed for lack of disk space.
    snapshot_lacks_space: AtomicBool,
    /// Lets a test build up a backlog of committed entries.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) is_apply_paused: AtomicBool,
    changes: ChangeTracker,
    changed_tenants: TenantTracker,
    views: Views,
    prefetcher: Prefetcher,
    memory: OnceLock<Arc<EntryMemory>>,
    pub(super) upcoming: UpcomingEntries,
    /// Kept here so that it survives a switch between standalone and replicated mode.
    clock: GroupClock,
    checks: PendingChecks,
    pub(crate) suspicion: Suspicion,
    /// Publishes the next change log sequence number to watchers, or 0 if there is no change log.
    next_change: watch::Sender<u64>,
    /// Notified when `next_change` changes. The watch channel wakes its own receivers in random
    /// order, which would make simulations nondeterministic.
    change_logged: Notify,
    /// Names of obsolete engines that have not been removed yet.
    retired: Mutex<Vec<String>>,
}

impl ReplicaState {
    /// Opens the engine that `log` records as current, or creates an empty state. Removes any other
    /// engines of the group that a crash left behind. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Engine errors. CORRUPTION if the engine is missing or its metadata rows are inconsistent.
    pub fn open(
        environment: Arc<dyn Environment>,
        group: GroupId,
        log: Arc<dyn StateLog>,
    ) -> Result<Arc<Self>> {
        let number = log.generation();
        let name = engine_name(group, number);
        let (current, others): (Vec<_>, Vec<_>) =
            engines_of(&*environment, group)?.into_iter().partition(|found| *found == name);
        if current.is_empty() && number > 0 {
            let message = format!("{group}: its storage engine {name} is missing");
            return Err(Error::new(Reason::Corruption, message));
        }

        for other in others {
            environment.remove(&other)?;
        }

        let generation = Generation::open(&*environment, number, name)?;
        let head = generation.progress.lock().head.clone();
        let applied = generation.progress.lock().applied.last_log_id;

        Ok(Arc::new(Self {
            group,
            environment,
            log,
            current: ArcSwap::from_pointee(generation),
            next_generation: AtomicU64::new(number + 1),
            apply_micros: AtomicU64::new(0),
            writes: AtomicU64::new(0),
            dedup_hits: OnceLock::new(),
            closed: AtomicBool::new(!head.is_open()),
            locked: LockFlag::new(head.unfinished.held > 0),
            recent_txns: RecentTxns::new(applied.map_or(0, |applied| applied.index)),
            rules_version: AtomicU32::new(0),
            requires_etcd_mode: AtomicBool::new(false),
            snapshot_lacks_space: AtomicBool::new(false),
            #[cfg(any(test, feature = "simulation"))]
            is_apply_paused: AtomicBool::new(false),
            changes: ChangeTracker::default(),
            changed_tenants: TenantTracker::default(),
            views: Views::default(),
            prefetcher: Prefetcher::new(),
            memory: OnceLock::new(),
            upcoming: UpcomingEntries::default(),
            clock: GroupClock::default(),
            checks: PendingChecks::default(),
            suspicion: Suspicion::default(),
            next_change: watch::Sender::new(next_change(&head)),
            change_logged: Notify::new(),
            retired: Mutex::default(),
        }))
    }

    /// Makes existing data the initial state of `replica`, by writing the membership `members` to
    /// the first (generation 0) engine of `group`. An empty engine is left unchanged, because its
    /// group starts with an empty log. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Engine errors.
    pub fn take_over(
        environment: &dyn Environment,
        group: GroupId,
        replica: ReplicaId,
        members: Membership,
    ) -> Result<()> {
        let engine = environment.open(&engine_name(group, 0))?;
        // If this engine belonged to another Raft group before, choose a term and log index above
        // those of the last entry that it applied.
        let before = rows::read(&*engine)?.last_log_id;
        if before.is_none() && Self::is_unwritten(&*engine)? {
            return Ok(());
        }

        let (term, index) = before.map_or((0, 0), |last| (last.leader_id.term, last.index));
        let last = LogId { leader_id: LeaderId::new(term + 1, replica), index: index + 1 };
        let mut batch = WriteBatch::new();
        rows::put_members(&mut batch, &StoredMembership::new(Some(last), members));
        rows::put_applied(&mut batch, &last);
        // Clear the stored progress of shard splits, because it refers to split attempts of another
        // cluster.
        state_machine::split::forget(&mut batch);

        engine.write(&batch, Durability::Sync)?;
        Ok(engine.flush()?)
    }

    /// Returns true if `engine` has never stored a document, and has no leases.
    ///
    /// # Errors
    ///
    /// Read errors from the engine.
    pub fn is_unwritten(engine: &dyn StorageEngine) -> Result<bool> {
        Ok(state_machine::last_version(engine)? == Version::ABSENT
            && !state_machine::copied_leases::has_leases(engine)?)
    }

    /// Removes all engines of `group`. The engines must not be open. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Errors from the storage environment.
    pub fn remove(environment: &dyn Environment, group: GroupId) -> Result<()> {
        for name in engines_of(environment, group)? {
            environment.remove(&name)?;
        }
        Ok(())
    }

    /// Like [`Self::remove`], but moves the files aside instead of deleting them. Returns their new
    /// paths.
    ///
    /// # Errors
    ///
    /// Errors from the storage environment.
    pub fn set_aside(environment: &dyn Environment, group: GroupId) -> Result<Vec<PathBuf>> {
        let mut aside = Vec::new();
        for name in engines_of(environment, group)? {
            aside.extend(environment.set_aside(&name)?);
        }
        Ok(aside)
    }

    /// Removes the engines of all Raft groups except the groups listed in `held`. Performs blocking
    /// I/O.
    ///
    /// # Errors
    ///
    /// Errors from the storage environment.
    pub fn remove_others<T>(
        environment: &dyn Environment,
        held: &BTreeMap<GroupId, T>,
    ) -> Result<()> {
        for name in environment.list()? {
            let is_retired_log = state_machine::log_copy::shard_of_engine(&name).is_some();
            if !is_retired_log && !held.keys().any(|group| is_engine_of(*group, &name)) {
                environment.remove(&name)?;
            }
        }
        Ok(())
    }

    /// Returns the group of this state.
    pub const fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the current engine, which should be held for one read only. Installing a snapshot
    /// replaces the engine, and the old one is removed after its last reference is dropped.
    pub fn engine(&self) -> Arc<dyn StorageEngine> {
        Arc::clone(&self.current.load().engine)
    }

    /// Calls `read` with the current engine, which is cheaper than cloning its `Arc`.
    pub fn with_engine<T>(&self, read: impl FnOnce(&dyn StorageEngine) -> T) -> T {
        read(&*self.current.load().engine)
    }

    /// Returns the point-in-time views that are retained for snapshot reads.
    pub(crate) const fn views(&self) -> &Views {
        &self.views
    }

    /// Returns this replica's estimate of the group's time.
    pub(crate) const fn clock(&self) -> &GroupClock {
        &self.clock
    }

    /// Returns the last applied entry.
    pub fn applied(&self) -> Option<LogId> {
        self.current.load().progress.lock().applied.last_log_id
    }

    /// Returns the members, as of the last applied entry.
    pub fn membership(&self) -> StoredMembership {
        self.current.load().progress.lock().applied.last_membership.clone()
    }

    /// Returns the last entry that is known to be flushed. The log may be purged up to it.
    pub fn flushed(&self) -> Option<LogId> {
        self.current.load().progress.lock().flushed.last_log_id
    }

    /// Returns the count and size of the applied entries that are not known to be flushed. The node
    /// uses them to decide when to take a Raft snapshot, which requires a flush.
    pub fn unflushed(&self) -> UnflushedEntries {
        self.current.load().progress.lock().unflushed()
    }

    /// Returns the latest key version that the shard has assigned to a write.
    pub fn last_version(&self) -> Version {
        self.head().last_version
    }

    /// Returns the bounds of the change log as of the last applied entry, or `None` if there is no
    /// change log.
    pub fn history(&self) -> Option<ChangeLogBounds> {
        self.head().history
    }

    /// Subscribes to the sequence number of the next change in the change log. The value is 0 until
    /// the change log has started and its expiry index has been backfilled.
    pub fn next_change(&self) -> watch::Receiver<u64> {
        self.next_change.subscribe()
    }

    /// Waits until the change log has the change `number`, or until there is no change log.
    pub(crate) async fn wait_for_change(&self, number: u64) {
        loop {
            // Subscribe before the check, so that no change is missed in between.
            let logged = self.change_logged.notified();
            let next = *self.next_change.borrow();
            if next == 0 || next > number {
                // A caller that never has to wait must still yield to other tasks.
                return tokio::task::consume_budget().await;
            }
            logged.await;
        }
    }

    fn notify_watchers(&self, head: &ShardHeader) {
        let next = next_change(head);
        if self.next_change.send_if_modified(|known| std::mem::replace(known, next) != next) {
            self.change_logged.notify_waiters();
        }
    }

    pub(crate) fn head(&self) -> ShardHeader {
        self.current.load().progress.lock().head.clone()
    }

    /// Returns the history policies as of the last applied entry, or `None` if the shard never had one.
    pub(crate) fn key_history(&self) -> Option<Arc<HistoryCatalog>> {
        self.head().key_history
    }

    /// Returns the history clock as of the last applied entry, if the shard has one.
    pub(crate) fn history_clock(&self) -> Option<HistoryClock> {
        self.head().history_clock
    }

    /// Returns the quotas as of the last applied entry, or `None` if the shard never had one.
    pub(crate) fn quotas(&self) -> Option<Arc<ShardQuotas>> {
        self.head().quotas
    }

    /// Returns the tenants whose counter or mark has changed since the previous call, or `None` if
    /// any tenant may have changed.
    pub(crate) fn take_changed_tenants(&self) -> Option<Vec<String>> {
        self.changed_tenants.take()
    }

    /// If a split has closed the shard to writes, returns the sequence number of that split
    /// attempt, as of the last applied entry.
    pub(crate) fn closed_by(&self) -> Option<u64> {
        self.head().closed_by()
    }

    /// If the shard is draining and not yet closed, returns the number of its `Drain` step, as of
    /// the last applied entry.
    pub(crate) fn drained_by(&self) -> Option<u64> {
        self.head().drained_by()
    }

    /// Returns true if the shard holds a prepared transaction, as of the last applied entry. A
    /// draining shard then rejects `Close`.
    pub(crate) fn holds_prepared(&self) -> bool {
        self.unfinished().held > 0
    }

    /// Returns the origin that the first `AlignClock` step recorded, while the shard is receiving.
    pub(crate) fn copy_origin(&self) -> Option<Timestamp> {
        self.head().copy_origin()
    }

    /// True if a resharding keeps the shard's keys from expiring, so that a tick has no effect.
    pub(crate) fn holds_expiry(&self) -> bool {
        self.is_closed() && self.head().holds_expiry()
    }

    /// Returns true if a split or restore is still copying data into the shard, as of the last
    /// applied entry.
    pub fn is_receiving(&self) -> bool {
        self.copying().is_some_and(|copying| copying.parts.is_some())
    }

    /// Returns true if a split has closed the shard, as of the last applied entry. Its targets
    /// may have newer writes.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Returns true if any cross-shard transaction holds locks, as of the last applied entry.
    pub fn has_locks(&self) -> bool {
        self.locked.is_set()
    }

    /// Returns the flag behind [`Self::has_locks`], for reads that must not overlook a new lock.
    pub(crate) const fn lock_flag(&self) -> &LockFlag {
        &self.locked
    }

    /// Returns the counts of unresolved cross-shard transactions, as of the last applied entry.
    pub(crate) fn unfinished(&self) -> UnresolvedCounts {
        self.head().unfinished
    }

    /// Returns the number of commands applied since the state was opened.
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    /// Removes obsolete engines that no longer have readers.
    fn remove_retired(&self) {
        let mut retired = self.retired.lock();
        if retired.is_empty() {
            return;
        }

        // If an engine is still in use or cannot be removed, removal is retried after the next
        // entries are applied, and finally when the state is next opened.
        blocking(|| retired.retain(|name| self.environment.remove(name).is_err()));
    }

    /// Runs `work`, a write to the engine, and retries it while the disk is full. Committed entries
    /// cannot be skipped, and deletes in other shards may free space.
    async fn retry_while_disk_full<T>(
        &self,
        what: &str,
        mut work: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        let mut waited = Duration::ZERO;
        loop {
            // Call `blocking` only if the write may stall, because the overhead of `blocking`
            // exceeds the cost of most writes.
            let done = if self.with_engine(StorageEngine::may_wait) {
                blocking(&mut work)
            } else {
                work()
            };

            match done {
                Err(error) if error.reason() == Reason::DiskFull && waited < DISK_FULL_WAIT_MAX => {
                    if waited.is_zero() {
                        tracing::warn!(group = %self.group, %error, "no disk space for {what}; retrying");
                    }
                    tokio::time::sleep(DISK_FULL_RETRY_INTERVAL).await;
                    waited += DISK_FULL_RETRY_INTERVAL;
                }
                done => return done,
            }
        }
    }

    /// Returns true if a resharding is draining the shard, as of the last applied entry.
    pub fn is_draining(&self) -> bool {
        self.drained_by().is_some()
    }

    /// Returns the progress of the latest attempt to copy rows from or to this shard, for example
    /// during a split. Returns `None` if there was no attempt.
    pub fn copying(&self) -> Option<CopyProgress> {
        self.head().copying()
    }

    /// Returns the catalog of secondary indexes as of the last applied entry, or `None` if the shard
    /// never had an index.
    pub fn indexes(&self) -> Option<Arc<ShardCatalog>> {
        self.head().indexes
    }
}

/// Returns the sequence number of the next change in the change log, for watchers. Returns 0 until
/// all existing keys with a TTL have been added to the expiry index, because a key that is not yet
/// indexed could expire without a watch event.
fn next_change(head: &ShardHeader) -> u64 {
    head.history.filter(|marks| marks.is_whole).map_or(0, |marks| marks.next)
}

fn engine_name(group: GroupId, generation: u64) -> String {
    let first = match group {
        GroupId::META => "meta".to_owned(),
        GroupId(number) => format!("shard-{number}"),
    };
    match generation {
        0 => first,
        later => format!("{first}-{later}"),
    }
}

/// Returns the names of all engines of `group`, whether current or not.
fn engines_of(environment: &dyn Environment, group: GroupId) -> Result<Vec<String>> {
    let mut names = environment.list()?;
    names.retain(|name| is_engine_of(group, name));
    Ok(names)
}

/// Returns true if the engine `name` belongs to `group`, whether it is current or not.
pub fn is_engine_of(group: GroupId, name: &str) -> bool {
    let is_generation = |rest: &str| {
        rest.is_empty()
            || rest.strip_prefix('-').is_some_and(|number| number.parse::<u64>().is_ok())
    };
    name.strip_prefix(&engine_name(group, 0)).is_some_and(is_generation)
}

/// Converts an error to the `io::Error` that openraft expects, keeping it as the source.
fn to_io(error: Error) -> io::Error {
    io::Error::other(error)
}
