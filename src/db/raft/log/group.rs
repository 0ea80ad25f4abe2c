//! One group's Raft log: the write path, and the metadata that is kept in memory.
//!
//! Every write is a record that is appended to the WAL under the group's lock, so the records and
//! the in-memory state change in the same order. Only [`Wal::append`](kvstore_storage::wal::Wal::append) may
//! block on the disk while the lock is held (the [parent module](super) explains when). A caller
//! that needs a record to be durable waits for a callback after releasing the lock.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kvstore_storage::wal::{self, Kind, Level, Owner, Position};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::flushes::Flushes;
use super::index::Index;
use super::record::{
    ENTRIES, FORGET, HardState, STATE, TRUNCATE, encode_entries, encode_state, encode_truncate,
};
use super::tail::Tail;
use super::{Shared, durable_level, io_error};
use crate::raft::blocking::lock_beside_io;
use crate::raft::types::{Entry, GroupId, LogId, Vote};

/// A handle to one group's Raft log. Clones share the same log.
#[derive(Debug, Clone)]
pub struct GroupLog {
    pub(super) shared: Arc<Shared>,
    pub(super) group: Arc<Group>,
}

#[derive(Debug)]
pub(super) struct Group {
    pub(super) id: GroupId,
    state: Mutex<GroupState>,
    /// Size of the tail cache in bytes, readable without the lock.
    pub(super) cached_bytes: AtomicUsize,
    pub(super) flushes: Flushes,
}

/// A group's in-memory log state. Guarded by [`Group::state`].
#[derive(Debug, Default)]
pub(super) struct GroupState {
    pub(super) hard: HardState,
    pub(super) index: Index,
    pub(super) tail: Tail,
    /// WAL position of the group's latest state record. Always set if the hard state (`hard`)
    /// differs from its default.
    pub(super) state_at: Option<Position>,
    /// Position of the latest record.
    pub(super) last: Option<Position>,
    /// True if the group was removed from the log. Further writes are rejected.
    pub(super) forgotten: bool,
}

impl GroupState {
    /// Returns the position of the oldest record that the group still needs.
    pub(super) fn needed(&self) -> Option<Position> {
        self.index.oldest().into_iter().chain(self.state_at).min()
    }

    pub(super) fn last_log_id(&self) -> Option<LogId> {
        self.index.last_log_id().or(self.hard.purged)
    }

    pub(super) fn is_pristine(&self) -> bool {
        let HardState { vote, purged, .. } = &self.hard;
        vote.is_none() && purged.is_none() && self.index.is_empty()
    }
}

impl Group {
    pub(super) fn new(id: GroupId, state: GroupState) -> Arc<Self> {
        let cached_bytes = AtomicUsize::new(0);
        let flushes = Flushes::default();
        Arc::new(Self { id, state: Mutex::new(state), cached_bytes, flushes })
    }

    /// Locks the group's state. An append may hold this lock during disk I/O, so a task that waits
    /// for the lock must not stall the other tasks of its tokio worker thread.
    pub(super) fn lock(&self) -> MutexGuard<'_, GroupState> {
        lock_beside_io(&self.state)
    }

    pub(super) const fn owner(&self) -> Owner {
        Owner(self.id.0 as u64)
    }
}

impl Shared {
    /// Appends a record for `group`. The caller holds the group's lock.
    fn append(
        &self,
        group: &Group,
        state: &mut GroupState,
        kind: Kind,
        body: &[u8],
    ) -> io::Result<Position> {
        if state.forgotten {
            return Err(io::Error::other(format!(
                "the replica of {} was removed from this node",
                group.id
            )));
        }

        let position = self.wal.append(group.owner(), kind, &[body]).map_err(io_error)?;
        debug_assert!(state.last < Some(position), "a group's records have increasing positions");
        state.last = Some(position);
        Ok(position)
    }

    /// Appends a WAL record with the group's hard state and its range of log indexes (`indexes`).
    /// The record supersedes the group's previous state record.
    fn append_state(
        &self,
        group: &Group,
        state: &mut GroupState,
        hard: HardState,
        indexes: Range<u64>,
    ) -> io::Result<Position> {
        debug_assert!(
            hard.vote.map(|vote| vote.leader_id) >= state.hard.vote.map(|vote| vote.leader_id),
            "a vote never returns to an earlier term or candidate"
        );
        debug_assert!(
            hard.purged.is_none_or(|purged| purged.index.saturating_add(1) == indexes.start),
            "the log starts directly after the last purged entry"
        );

        let body = encode_state(&hard, &indexes);
        let position = self.append(group, state, STATE, &body)?;
        state.hard = hard;
        state.state_at = Some(position);
        Ok(position)
    }

    /// Once the state record at `position` is durable, allows the WAL to delete the group's records
    /// before `needed`. If they were released earlier, a crash could lose both the old records and
    /// the new state record.
    fn release_after(
        self: &Arc<Self>,
        group: &Group,
        needed: Position,
        position: Position,
    ) -> io::Result<()> {
        assert!(needed.as_u64() <= position.as_u64() + 1, "later records are never released");

        let owner = group.owner();
        let shared = Arc::downgrade(self);
        let release = move |outcome: wal::Result<()>| {
            if let (Ok(()), Some(shared)) = (outcome, shared.upgrade()) {
                shared.wal.release(owner, needed);
            }
        };
        self.wal.on_level(position, Level::Sync, release).map_err(io_error)
    }

    /// Returns once the record at `position`, and all before it, are on stable storage.
    async fn synced(&self, position: Position) -> io::Result<()> {
        if position < self.wal.reached(durable_level()) {
            return Ok(());
        }

        let (sender, outcome) = oneshot::channel();
        let callback = move |outcome| _ = sender.send(outcome);
        self.wal.on_level(position, durable_level(), callback).map_err(io_error)?;
        match outcome.await {
            Ok(outcome) => outcome.map_err(io_error),
            Err(_) => Err(io::Error::other("the log was closed")),
        }
    }

    /// Rewrites the state record of each group without entries, so that idle groups do not prevent
    /// the deletion of old WAL segments. If a rewrite fails, the next purge retries it.
    fn renew_idle(self: &Arc<Self>) {
        let old = |at: Position| at.segment() < self.wal.end().segment();
        self.renew(|state| state.index.is_empty() && state.state_at.is_some_and(old));
    }

    /// Rewrites the state record of each group for which `is_due` returns true, and releases the
    /// records that the group no longer needs. Returns false if a rewrite failed.
    pub(super) fn renew(self: &Arc<Self>, is_due: impl Fn(&GroupState) -> bool) -> bool {
        let groups: Vec<_> = self.groups.read().values().cloned().collect();
        groups.iter().all(|group| {
            let mut state = group.lock();
            if state.forgotten || !is_due(&state) {
                return true;
            }

            let hard = state.hard.clone();
            let indexes = state.index.range();
            let Ok(renewed) = self.append_state(group, &mut state, hard, indexes) else {
                return false;
            };
            let needed = state.needed().unwrap_or(renewed);
            drop(state);

            self.release_after(group, needed, renewed).is_ok()
        })
    }
}

impl GroupLog {
    /// Returns the group's id.
    pub fn id(&self) -> GroupId {
        self.group.id
    }

    pub(super) fn state(&self) -> MutexGuard<'_, GroupState> {
        self.group.lock()
    }

    /// Returns true if the group has never voted, has no entries and has never purged any.
    pub fn is_pristine(&self) -> bool {
        self.state().is_pristine()
    }

    /// Waits until all entries up to `index` are durable on this node. The state machine calls this
    /// before applying, so that an engine's flushed state is never ahead of the log.
    ///
    /// # Errors
    ///
    /// If the entries cannot be made durable, or entry `index` does not exist yet.
    pub async fn durable(&self, index: u64) -> io::Result<()> {
        let position = {
            let state = self.state();
            if index < state.index.first() {
                // The entry was purged, so it is already covered by the engine or a snapshot.
                return Ok(());
            }
            state.index.position(index).ok_or_else(|| {
                let group = self.group.id;
                let end = state.index.end();
                let detail =
                    format!("entry {index} of {group} does not exist: the next index is {end}");
                io::Error::new(io::ErrorKind::InvalidInput, detail)
            })?
        };

        self.shared.synced(position).await
    }

    /// Returns when entry `index` became durable on this node. Accurate only for recent entries.
    pub(crate) fn durable_since(&self, index: u64) -> Option<Instant> {
        self.group.flushes.durable_at(index)
    }

    /// Returns the total size of the WAL records with the group's entries, or `None` if any entry
    /// was purged.
    pub fn bytes_from_the_beginning(&self) -> Option<u64> {
        let state = self.state();
        state.hard.purged.is_none().then(|| state.index.bytes())
    }

    /// Returns the generation number, which identifies the group's current engine and increases
    /// with each installed snapshot. The initial number is 0.
    pub fn generation(&self) -> u64 {
        self.state().hard.generation
    }

    /// Durably records the generation number that identifies the group's current engine.
    pub async fn set_generation(&self, generation: u64) -> io::Result<()> {
        self.change(|hard| hard.generation = generation).await
    }

    pub(super) async fn set_vote(&self, vote: Vote) -> io::Result<()> {
        self.change(|hard| hard.vote = Some(vote)).await
    }

    /// Returns the current vote, which may not be durable yet.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.state().hard.vote
    }

    /// Sets the vote without syncing. It becomes durable together with any later record.
    pub(crate) fn set_vote_unsynced(&self, vote: Vote) -> io::Result<()> {
        self.update_unsynced(|hard| hard.vote = Some(vote)).map(|_| ())
    }

    /// Returns the id of the last entry, or of the last purged entry if the log is empty.
    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.state().last_log_id()
    }

    /// Returns the index of the next entry.
    pub(crate) fn end(&self) -> u64 {
        self.state().index.end()
    }

    /// Appends the next entry without caching it. The entry is durable once [`Self::commit`] has
    /// been called with the returned position.
    pub(crate) fn append_entry(&self, entry: Entry) -> io::Result<Position> {
        let position = self.append_all(vec![entry], false)?;
        Ok(position.expect("appending an entry writes a WAL record"))
    }

    /// Blocks until the records of all groups up to `position` reach the durability `level`.
    pub(crate) fn commit(&self, position: Position, level: Level) -> io::Result<()> {
        let level = level.min(durable_level());
        self.shared.wal.commit(position, level).map_err(io_error)
    }

    /// Starts [`Self::commit`] in the background. A later call of that function reports any error.
    pub(crate) fn start_commit(&self, position: Position, level: Level) {
        let _ = self.shared.wal.on_level(position, level.min(durable_level()), drop);
    }

    /// Rewrites the group's unchanged state record, and calls `done` once the sync has ended. The
    /// time until then is the latency that an entry would have had.
    pub(crate) fn probe(&self, done: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let mut state = self.state();
        let hard = state.hard.clone();
        let indexes = state.index.range();
        let position = self.shared.append_state(&self.group, &mut state, hard, indexes)?;
        let needed = state.needed().unwrap_or(position);
        drop(state);

        self.shared.release_after(&self.group, needed, position)?;
        self.shared.wal.on_level(position, Level::Sync, |_| done()).map_err(io_error)
    }

    /// Updates the hard state and waits until the update is durable.
    async fn change(&self, change: impl FnOnce(&mut HardState)) -> io::Result<()> {
        let position = self.update_unsynced(change)?;
        self.shared.synced(position).await
    }

    /// Updates the hard state without syncing, so a crash may lose the update.
    pub(super) fn update_unsynced(
        &self,
        change: impl FnOnce(&mut HardState),
    ) -> io::Result<Position> {
        let mut state = self.state();
        let mut hard = state.hard.clone();
        change(&mut hard);
        let indexes = state.index.range();
        self.shared.append_state(&self.group, &mut state, hard, indexes)
    }

    /// Returns the last entry in the log that is known to be committed.
    pub(super) fn committed(&self) -> Option<LogId> {
        let state = self.state();
        let committed = state.hard.committed?;
        let last = state.last_log_id()?;
        Some(if committed.index > last.index { last } else { committed })
    }

    /// Appends `entries`, which are readable when this returns. Returns the position of the group's
    /// last record, if any: the entries are durable once that record is. If the disk fills up
    /// partway, the entries that were already written remain.
    pub(super) fn append_entries(&self, entries: Vec<Entry>) -> io::Result<Option<Position>> {
        self.append_all(entries, true)
    }

    /// Implements [`Self::append_entries`]. If `cached` is true, the entries are also added to the
    /// tail cache.
    fn append_all(&self, entries: Vec<Entry>, cached: bool) -> io::Result<Option<Position>> {
        check_consecutive(&entries)?;
        let records = encode_entries(&entries);

        let mut state = self.state();
        let mut taken = 0;
        let first = entries.first().map(|entry| entry.log_id.index);
        let prepared = first.map_or(Ok(()), |first| self.prepare_append_at(&mut state, first));
        let outcome = prepared.and_then(|()| {
            for (part, body) in records {
                let position = self.shared.append(&self.group, &mut state, ENTRIES, &body)?;
                state.index.append(position, body.len() as u64, part.iter().map(|it| it.log_id));
                taken += part.len();
            }
            Ok(())
        });

        if let (Ok(()), Some(last)) = (&outcome, entries.last()) {
            assert_eq!(state.last_log_id(), Some(last.log_id), "the log ends with the last append");
        }

        // After an error, the cache must still cover the records that were written.
        if cached {
            entries.into_iter().take(taken).for_each(|entry| state.tail.push(entry));
        } else {
            // Clear the cache, because it must be a contiguous suffix of the log.
            state.tail = Tail::default();
        }

        let last = state.last;
        self.shared.count_tail(&self.group, &state);
        drop(state);
        self.shared.evict();
        outcome.map(|()| last)
    }

    /// Checks that an append may start at log index `first`. An empty log that was never purged may
    /// start at any index, which this function then records. Any other log must continue at its
    /// end.
    fn prepare_append_at(&self, state: &mut GroupState, first: u64) -> io::Result<()> {
        let end = state.index.end();
        if first == end {
            return Ok(());
        }
        if first < end || !state.index.is_empty() || state.hard.purged.is_some() {
            let group = self.group.id;
            let detail = format!("cannot append entry {first} to {group}: expected index {end}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, detail));
        }

        let hard = state.hard.clone();
        self.shared.append_state(&self.group, state, hard, first..first)?;
        state.index = Index::beginning_at(first);
        Ok(())
    }

    /// Durably removes the entries at and after index `from`.
    pub(super) async fn truncate(&self, from: u64) -> io::Result<()> {
        let position = {
            let mut state = self.state();
            let from = from.max(state.index.first());
            if from >= state.index.end() {
                return Ok(());
            }

            let body = encode_truncate(from);
            let position = self.shared.append(&self.group, &mut state, TRUNCATE, &body)?;
            state.index.truncate(from);
            state.tail.truncate(from);
            assert_eq!(state.index.end(), from, "the log continues where it was truncated");
            self.shared.count_tail(&self.group, &state);
            position
        };

        self.shared.synced(position).await
    }

    /// Removes the entries up to and including `purged`. If `purged` is beyond the last entry, the
    /// log continues after `purged`. Does not wait for a sync.
    pub(crate) fn purge_upto(&self, purged: LogId) -> io::Result<()> {
        let (needed, position) = {
            let mut state = self.state();
            if state.hard.purged.is_some_and(|before| before.index >= purged.index) {
                return Ok(());
            }

            let first = purged.index.saturating_add(1);
            let indexes = first..state.index.end().max(first);
            let hard = HardState { purged: Some(purged), ..state.hard.clone() };
            let position = self.shared.append_state(&self.group, &mut state, hard, indexes)?;

            state.index.purge(first);
            state.tail.purge(first);
            assert_eq!(state.index.first(), first, "the log starts after the purged entry");
            self.shared.count_tail(&self.group, &state);
            (state.needed().unwrap_or(position), position)
        };

        self.shared.release_after(&self.group, needed, position)?;
        self.shared.renew_idle();
        Ok(())
    }

    /// Durably removes the group, so that it is absent when the log is reopened.
    pub(super) async fn forget(&self) -> io::Result<()> {
        let position = {
            let mut state = self.state();
            if state.forgotten || state.last.is_none() {
                state.forgotten = true;
                return Ok(());
            }

            let position = self.shared.append(&self.group, &mut state, FORGET, &[])?;
            *state = GroupState { forgotten: true, ..GroupState::default() };
            self.shared.count_tail(&self.group, &state);
            position
        };

        let beyond = Position::from_u64(position.as_u64() + 1);
        self.shared.release_after(&self.group, beyond, position)?;
        self.shared.synced(position).await
    }

    /// Returns the last purged entry.
    pub fn purged(&self) -> Option<LogId> {
        self.state().hard.purged
    }
}

/// Checks that the entries have consecutive indexes.
fn check_consecutive(entries: &[Entry]) -> io::Result<()> {
    let follow = |pair: &[Entry]| pair[0].log_id.index.checked_add(1) == Some(pair[1].log_id.index);
    if entries.windows(2).all(follow) {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::InvalidInput, "entry indexes are not consecutive"))
}

impl Shared {
    /// Updates the cache size counters after the entry cache of `group` has changed.
    pub(super) fn count_tail(&self, group: &Group, state: &GroupState) {
        debug_assert!(state.tail.is_suffix_of(state.index.range()), "the cache ends with the log");

        let bytes = state.tail.bytes();
        let before = group.cached_bytes.swap(bytes, Ordering::Relaxed);
        // The difference is negative if the tail shrank, which wrapping arithmetic handles. The
        // total is exact once all concurrent updates have finished.
        self.cached_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Evicts entries until the entry cache is within its size limit. Each eviction takes the
    /// oldest entries of the group that has the most cached bytes.
    pub(super) fn evict(&self) {
        loop {
            let cached = self.cached_bytes.load(Ordering::Relaxed);
            let Some(above) = cached.checked_sub(self.options.cache_bytes).filter(|&n| n > 0)
            else {
                return;
            };

            let cached_bytes = |group: &&Arc<Group>| group.cached_bytes.load(Ordering::Relaxed);
            let fullest = self.groups.read().values().max_by_key(cached_bytes).cloned();
            let Some(group) = fullest.filter(|group| cached_bytes(&group) > 0) else { return };

            let mut state = group.lock();
            state.tail.evict(above);
            self.count_tail(&group, &state);
        }
    }
}
