//! One replica's state on this node: the engine that gets a group's committed entries, and its
//! progress.
//!
//! [`ReplicaState`] is shared: [`StateMachine`] writes, while readers and the node read. The log is
//! the write-ahead log, so writes to the engine are not synced. A restart trusts the flushed part,
//! and applies the rest again.
//!
//! # Invariants
//!
//! * **One batch** holds the changes of an entry, the clock, the applied log id and the membership.
//!   A flush has all of it or nothing.
//! * **`flushed <= applied <= durable in the local log`**: a chunk of entries is applied once the
//!   log has it durably, so no flush is ahead of the log. The log may be purged only up to the
//!   flushed entry.
//! * **The same entries give the same rows** ([`state_hash`]). Chunks, engines, restarts and
//!   snapshots make no difference. Time comes with the entries.
//!
//! # Generations
//!
//! A snapshot of the leader does not change the present engine. It becomes another one: the next
//! **generation**. The group's log has the number of the current generation, so one record is the
//! step from the old state to the new.
//!
//! | step | after a crash then |
//! |---|---|
//! | the received checkpoint is installed under the next generation's name, and opened | the old state; engines of other generations are removed at open |
//! | the log makes that generation current, durably | the new state |
//! | readers get the new engine, and the old one is removed after its last reader | the new state; the old engine is removed at open |
//!
//! Engines are called `shard-N` in generation 0 and `shard-N-G` in generation G of group N; those
//! of the meta group `meta` and `meta-G`.
//!
//! Callers: the node opens states and passes the state machine to openraft. Shards read. The
//! network stages received snapshots.

mod apply;
pub(crate) mod changes;
mod closed;
mod generation;
mod hash;
mod rows;
mod snapshot;
mod stored_replicas;
#[cfg(test)]
mod tests;
mod version_floor;
pub(crate) mod views;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use openraft::vote::RaftLeaderId as _;
use parking_lot::Mutex;
use tokio::sync::watch;

pub(crate) use self::apply::StagedBatch;
pub use self::apply::StateMachine;
use self::changes::ChangeTracker;
pub use self::closed::{CatchUpReport, catch_up};
use self::generation::Generation;
pub use self::generation::UnflushedEntries;
use self::hash::PendingChecks;
pub(crate) use self::hash::StateHasher;
pub use self::hash::state_hash;
pub use self::snapshot::{ReceivedSnapshot, SnapshotBuilder, SnapshotData};
pub use self::stored_replicas::{StoredReplica, StoredReplicas};
pub(crate) use self::version_floor::version_floor;
use self::views::Views;
use super::blocking::blocking;
use super::types::{GroupId, LeaderId, LogId, Membership, ReplicaId, StoredMembership};
pub use crate::compat::raft_state::*;
use crate::error::{Error, Reason, Result};
use crate::state_machine::locks::UnresolvedCounts;
use crate::state_machine::{self, ChangeLogBounds, CopyProgress, ShardHeader};
use crate::storage::{Durability, Environment, StorageEngine, WriteBatch};
use crate::types::Version;

/// Time between two tries while the disk is full.
const ROOM_POLL: Duration = Duration::from_millis(500);

/// Longest wait for a full disk. The replica then stops, and takes part again after a restart.
const ROOM_WAIT_MAX: Duration = Duration::from_mins(10);

/// The functions of a group's log that a replica's state needs.
pub trait StateLog: Send + Sync + 'static {
    /// Returns the current generation of the state; 0 when none was set.
    fn generation(&self) -> u64;

    /// Makes `generation` the current one, durably. After an error it is unknown whether it is.
    fn set_generation(&self, generation: u64) -> BoxFuture<'static, io::Result<()>>;

    /// Waits until all entries up to `index` are durable. An error is final.
    fn durable(&self, index: u64) -> BoxFuture<'static, io::Result<()>>;
}

/// See the [module](self).
pub struct ReplicaState {
    // Constant.
    group: GroupId,
    environment: Arc<dyn Environment>,
    log: Arc<dyn StateLog>,
    // Own synchronisation.
    current: ArcSwap<Generation>,
    /// This generation and later ones were never staged here.
    next_generation: AtomicU64,
    writes: AtomicU64,
    /// True if the shard takes no writes and answers no fresh reads, because of a split.
    closed: AtomicBool,
    /// True if transactions over several shards hold keys.
    locked: AtomicBool,
    changes: ChangeTracker,
    views: Views,
    checks: PendingChecks,
    /// The number that the next change gets; 0 without a history. Tells those who wait for one.
    next_change: watch::Sender<u64>,
    /// Engines without use, until they are removed.
    retired: Mutex<Vec<String>>,
}

impl ReplicaState {
    /// Opens the state that `log` names as current, or begins an empty one. Removes the rest of
    /// other generations after a crash. Blocks.
    ///
    /// # Errors
    ///
    /// Those of the engine. CORRUPTION when the state is missing, or its rows contradict each
    /// other.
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
            let message =
                format!("{group}: its log says that the state is in {name}, which is gone");
            return Err(Error::new(Reason::Corruption, message));
        }
        for other in others {
            environment.remove(&other)?;
        }
        let generation = Generation::open(&*environment, number, name)?;
        let head = generation.progress.lock().head;
        let (closed, next_change) = (!head.is_open(), next_change(head));
        let locked = head.unfinished.held > 0;
        Ok(Arc::new(Self {
            group,
            environment,
            log,
            current: ArcSwap::from_pointee(generation),
            next_generation: AtomicU64::new(number + 1),
            writes: AtomicU64::new(0),
            closed: AtomicBool::new(closed),
            locked: AtomicBool::new(locked),
            changes: ChangeTracker::default(),
            views: Views::default(),
            checks: PendingChecks::default(),
            next_change: watch::Sender::new(next_change),
            retired: Mutex::default(),
        }))
    }

    /// Makes the engine that `group` would begin with that of `replica`, in a group of `members`.
    /// Leaves an empty engine as it is, because its group begins with an empty log. Blocks.
    ///
    /// # Errors
    ///
    /// Those of the engine.
    pub fn take_over(
        environment: &dyn Environment,
        group: GroupId,
        replica: ReplicaId,
        members: Membership,
    ) -> Result<()> {
        let engine = environment.open(&engine_name(group, 0))?;
        // Continue after the entries that another group has applied to it.
        let before = rows::read(&*engine)?.last_log_id;
        if before.is_none() && Self::is_unwritten(&*engine)? {
            return Ok(());
        }
        let (term, index) = before.map_or((0, 0), |last| (last.leader_id.term, last.index));
        let last = LogId { leader_id: LeaderId::new(term + 1, replica), index: index + 1 };
        let mut batch = WriteBatch::new();
        rows::put_members(&mut batch, &StoredMembership::new(Some(last), members));
        rows::put_applied(&mut batch, &last);
        // Attempts to split it were numbered by another cluster.
        state_machine::split::forget(&mut batch);
        engine.write(&batch, Durability::Sync)?;
        Ok(engine.flush()?)
    }

    /// True if `engine` never had a document.
    ///
    /// # Errors
    ///
    /// Those of the engine's reads.
    pub fn is_unwritten(engine: &dyn StorageEngine) -> Result<bool> {
        Ok(state_machine::last_version(engine)? == Version::ABSENT)
    }

    /// Removes all engines of `group`, which must not be open. Blocks.
    ///
    /// # Errors
    ///
    /// Those of the environment.
    pub fn remove(environment: &dyn Environment, group: GroupId) -> Result<()> {
        for name in engines_of(environment, group)? {
            environment.remove(&name)?;
        }
        Ok(())
    }

    /// Does the same as [`Self::remove`], but keeps the files. Returns where they are.
    ///
    /// # Errors
    ///
    /// Those of the environment.
    pub fn set_aside(environment: &dyn Environment, group: GroupId) -> Result<Vec<PathBuf>> {
        let mut aside = Vec::new();
        for name in engines_of(environment, group)? {
            aside.extend(environment.set_aside(&name)?);
        }
        Ok(aside)
    }

    /// Removes all engines of groups that are not in `held`. Blocks.
    ///
    /// # Errors
    ///
    /// Those of the environment.
    pub fn remove_others<T>(
        environment: &dyn Environment,
        held: &BTreeMap<GroupId, T>,
    ) -> Result<()> {
        for name in environment.list()? {
            if !held.keys().any(|group| is_engine_of(*group, &name)) {
                environment.remove(&name)?;
            }
        }
        Ok(())
    }

    /// Returns the group of this state.
    pub const fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the present engine, to keep for one read. After an installation the next call
    /// returns another one. The old engine is removed once it is dropped.
    pub fn engine(&self) -> Arc<dyn StorageEngine> {
        Arc::clone(&self.current.load().engine)
    }

    /// Reads from the present engine, which is cheaper than to keep it.
    pub fn with_engine<T>(&self, read: impl FnOnce(&dyn StorageEngine) -> T) -> T {
        read(&*self.current.load().engine)
    }

    /// Returns the views that reads come back to.
    pub(crate) const fn views(&self) -> &Views {
        &self.views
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

    /// Returns the applied entries that are not known to be flushed. They tell when a snapshot is
    /// worth its flush.
    pub fn unflushed(&self) -> UnflushedEntries {
        self.current.load().progress.lock().unflushed()
    }

    /// Returns the newest version given out.
    pub fn last_version(&self) -> Version {
        self.head().last_version
    }

    /// Returns the extent of the history, as of the last applied entry; `None`: there is none.
    pub fn history(&self) -> Option<ChangeLogBounds> {
        self.head().history
    }

    /// Follows the number that the next change gets. It is 0 without a whole history.
    pub fn next_change(&self) -> watch::Receiver<u64> {
        self.next_change.subscribe()
    }

    fn tell_watchers(&self, head: ShardHeader) {
        let next = next_change(head);
        self.next_change.send_if_modified(|known| std::mem::replace(known, next) != next);
    }

    fn head(&self) -> ShardHeader {
        self.current.load().progress.lock().head
    }

    /// Returns the attempt to split the shard that has closed it, as of the last applied entry.
    pub(crate) fn closed_by(&self) -> Option<u64> {
        self.head().closed_by()
    }

    /// Returns the last step that copied rows from or to this shard; `None`: there was none.
    pub(crate) fn copying(&self) -> Option<CopyProgress> {
        self.head().copying()
    }

    /// Returns true if the shard waits for copied rows, as of the last applied entry.
    pub fn is_receiving(&self) -> bool {
        self.copying().is_some_and(|copying| copying.parts.is_some())
    }

    /// Returns true if a split has closed the shard, as of the last applied entry. The shards that
    /// follow it may know later writes.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Returns true if transactions over several shards hold keys, as of the last applied entry.
    pub fn has_locks(&self) -> bool {
        self.locked.load(Ordering::Acquire)
    }

    /// Returns the transactions over several shards that are not over, as of the last applied
    /// entry.
    pub(crate) fn unfinished(&self) -> UnresolvedCounts {
        self.head().unfinished
    }

    /// Returns the number of commands applied since the state was opened.
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    /// Removes the engines without use, except those that are still read.
    fn remove_retired(&self) {
        let mut retired = self.retired.lock();
        if retired.is_empty() {
            return;
        }
        // An engine that is still read, or cannot be removed yet, is tried again with the next
        // chunk. The last try is when the state is opened.
        blocking(|| retired.retain(|name| self.environment.remove(name).is_err()));
    }

    /// Repeats `work`, a write to the engine, while the disk is full. Committed entries cannot be
    /// skipped, and deletes elsewhere make room.
    async fn with_room<T>(&self, what: &str, mut work: impl FnMut() -> Result<T>) -> Result<T> {
        let mut waited = Duration::ZERO;
        loop {
            // Moving the other tasks away costs more than most writes do.
            let done = if self.with_engine(StorageEngine::may_wait) {
                blocking(&mut work)
            } else {
                work()
            };
            match done {
                Err(error) if error.reason() == Reason::DiskFull && waited < ROOM_WAIT_MAX => {
                    if waited.is_zero() {
                        tracing::warn!(group = %self.group, %error, "no room for {what}; trying again");
                    }
                    tokio::time::sleep(ROOM_POLL).await;
                    waited += ROOM_POLL;
                }
                done => return done,
            }
        }
    }
}

/// Returns the number that the next change gets for watchers. It is 0 until the history is whole:
/// before that, keys may expire without an event.
fn next_change(head: ShardHeader) -> u64 {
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

/// Returns the names of the engines of `group`, of all generations.
fn engines_of(environment: &dyn Environment, group: GroupId) -> Result<Vec<String>> {
    let mut names = environment.list()?;
    names.retain(|name| is_engine_of(group, name));
    Ok(names)
}

/// Returns true if the engine `name` has the state of `group`, or a part of its past.
pub(crate) fn is_engine_of(group: GroupId, name: &str) -> bool {
    let is_generation = |rest: &str| {
        rest.is_empty()
            || rest.strip_prefix('-').is_some_and(|number| number.parse::<u64>().is_ok())
    };
    name.strip_prefix(&engine_name(group, 0)).is_some_and(is_generation)
}

/// Converts an error for openraft, and keeps its cause.
fn to_io(error: Error) -> io::Error {
    io::Error::other(error)
}
