//! Implements openraft's state machine, which applies committed entries to the current engine.
//!
//! openraft makes one call at a time, on a separate task for each group. Entries are processed in
//! **chunks**, in four steps:
//!
//! 1. Read entries, up to [`CHUNK_ENTRIES_MAX`] and [`CHUNK_BYTES_MAX`].
//! 2. Wait until all of them are durable in the local log.
//! 3. Write each entry to the engine as a separate batch, together with the applied log id and the
//!    membership. Chunk boundaries differ between replicas, so they must not affect any result.
//! 4. Send the entry's outcomes to the clients that are waiting for it.
//!
//! A crash before a flush loses step 3, which is then replayed from the log. An error before step 4
//! stops the group, so no client gets a response and no entry is skipped. A full disk does not stop
//! the group: the engine keeps a bounded amount of writes in memory, and then the group waits.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::{Stream, StreamExt as _};
use kvstore_core::command::{Command, EntryRules, Outcome};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::engine::{self, Durability, WriteBatch};
use kvstore_storage::util::time::Timestamp;
use openraft::EntryPayload;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};

use super::super::blocking::has_threads;
use super::super::encoding::entry_bytes;
use super::super::prefetch::if_cached;
use super::super::types::{Entry, LogId, Outcomes, SnapshotMeta, StoredMembership, TypeConfig};
use super::generation::Generation;
use super::hash::check_ids;
use super::large_entries::{DryRun, LargeEntry};
use super::lookahead::Lookahead;
use super::snapshot::{Snapshot, SnapshotBuilder, SnapshotData};
use super::{ReplicaState, long_entries, rows, to_io};
use crate::injected_bugs::{self, Bug};
use crate::state_machine::cross_shard_keys::CrossShardKeys;
use crate::state_machine::disk_cost::RewriteCost;
use crate::state_machine::memory::MemoryPlan;
use crate::state_machine::quotas::ChangedTenants;
use crate::state_machine::speculation::speculate;
use crate::state_machine::{
    EntryEffect, ReadFailure, ShardHeader, apply_entry_with, write_too_large,
};

/// Maximum number of log entries that the state machine reads and applies as one chunk.
const CHUNK_ENTRIES_MAX: usize = 256;

/// A chunk of entries to apply ends once it has this many bytes. The entry that reaches the limit
/// is still included, however large it is.
const CHUNK_BYTES_MAX: usize = 1 << 20;

/// Adapts a `ReplicaState` to openraft's state machine trait.
pub struct StateMachine {
    state: Arc<ReplicaState>,
}

impl StateMachine {
    pub const fn new(state: Arc<ReplicaState>) -> Self {
        Self { state }
    }
}

/// One or more entries that are applied together, each with the responder for its outcomes.
struct Chunk<W> {
    entries: Vec<Entry>,
    waiting: Vec<W>,
    bytes: usize,
    last: LogId,
}

impl<W> Chunk<W> {
    /// Returns the next chunk; `None` when there are no more entries.
    async fn take<S>(entries: &mut S) -> io::Result<Option<Self>>
    where
        S: Stream<Item = io::Result<(Entry, W)>> + Unpin,
    {
        let Some(first) = entries.next().await else { return Ok(None) };
        let (first, waits) = first?;
        let mut chunk = Self {
            bytes: entry_bytes(&first),
            last: first.log_id,
            entries: vec![first],
            waiting: vec![waits],
        };

        while chunk.entries.len() < CHUNK_ENTRIES_MAX
            && chunk.bytes < CHUNK_BYTES_MAX
            && let Some(next) = entries.next().await
        {
            let (entry, waits) = next?;
            chunk.bytes += entry_bytes(&entry);
            chunk.last = entry.log_id;
            chunk.entries.push(entry);
            chunk.waiting.push(waits);
        }
        Ok(Some(chunk))
    }
}

/// The computed effects of an entry's commands, which have not been written to the engine yet.
pub(crate) struct StagedBatch {
    pub(super) batch: WriteBatch,
    /// Replaces the batch of a large entry, which is executed again when it is written.
    large: Option<LargeEntry>,
    head: ShardHeader,
    tenants: ChangedTenants,
    cross_shard_keys: CrossShardKeys,
    commands: u64,
    retries: u64,
    /// The ids of the consistency checks among the commands.
    checks: Vec<u64>,
    pub(crate) rewrites: Vec<RewriteCost>,
    /// The rules with which the effects were computed, which the entry must record.
    pub(crate) rules: EntryRules,
}

impl StagedBatch {
    pub(super) fn with_outcomes(
        effect: EntryEffect,
        checks: Vec<u64>,
        rules: EntryRules,
    ) -> (Self, Outcomes) {
        let EntryEffect {
            batch,
            head,
            outcomes,
            limit,
            rewrites,
            tenants,
            cross_shard_keys,
            retries,
        } = effect;
        let commands = outcomes.len() as u64;
        debug_assert!(checks.len() <= outcomes.len(), "each consistency check is a command");
        let staged = Self {
            batch,
            large: None,
            head,
            tenants,
            cross_shard_keys,
            commands,
            retries,
            checks,
            rewrites,
            rules,
        };
        (staged, Outcomes(outcomes, limit))
    }
}

impl ReplicaState {
    /// Makes this replica propose entries with the rules of the cluster version `version`.
    pub(crate) fn set_rules_version(&self, version: u32) {
        self.rules_version.store(version, Ordering::Relaxed);
    }

    /// Counts the deduplicated retries that this replica applies in `counter`.
    pub(crate) fn count_retries_in(&self, counter: &prometheus::IntCounter) {
        self.dedup_hits.get_or_init(|| counter.clone());
    }

    /// Makes this replica propose entries with [`EntryRules::Etcd`]. Call this before it proposes any.
    pub(crate) fn require_etcd_mode(&self) {
        self.requires_etcd_mode.store(true, Ordering::Relaxed);
    }

    /// Applies all `entries`, passing each entry's outcomes to `answer`.
    pub(super) async fn apply<S, W>(
        &self,
        mut entries: S,
        mut answer: impl FnMut(W, Outcomes),
    ) -> io::Result<()>
    where
        S: Stream<Item = io::Result<(Entry, W)>> + Unpin,
    {
        while let Some(Chunk { entries, waiting, last, .. }) = Chunk::take(&mut entries).await? {
            self.log.durable(last.index).await?;
            #[cfg(any(test, feature = "simulation"))]
            while self.is_apply_paused.load(Ordering::Relaxed) {
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
            injected_bugs::begin_chunk(|| self.last_version().0);

            for (entry, waits) in entries.iter().zip(waiting) {
                let outcomes = self
                    .retry_while_disk_full("committed entries", || self.timed_write(entry))
                    .await;
                answer(waits, outcomes.map_err(to_io)?);
                // A long backlog of short entries must not delay heartbeats either.
                if has_threads() {
                    tokio::task::coop::consume_budget().await;
                }
            }

            self.remove_retired();
        }
        Ok(())
    }

    fn timed_write(&self, entry: &Entry) -> Result<Outcomes> {
        let start = tokio::time::Instant::now();
        let outcomes = self.write(entry);

        let micros = u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.apply_micros.fetch_add(micros, Ordering::Relaxed);
        outcomes
    }

    /// Returns the time that applying entries has taken since the previous call.
    pub(crate) fn take_apply_time(&self) -> std::time::Duration {
        std::time::Duration::from_micros(self.apply_micros.swap(0, Ordering::Relaxed))
    }

    /// Executes one entry and writes its effects to the engine. Each log entry must be passed
    /// exactly once, in order.
    pub(crate) fn write(&self, entry: &Entry) -> Result<Outcomes> {
        let generation = self.current.load_full();
        let mut membership = None;
        let mut checks = Vec::new();
        let mut rules = EntryRules::Version3;

        let effect = match &entry.payload {
            EntryPayload::Blank => EntryEffect::empty(self.head()),
            EntryPayload::Normal(proposal) => {
                let (stamp, mut commands) =
                    long_entries::decode(proposal).map_err(|error| self.malformed(entry, error))?;
                if injected_bugs::is(Bug::NoDedup) {
                    for command in &mut commands {
                        command.request_id = None;
                    }
                }

                let stamp = injected_bugs::stamp(stamp);
                checks = check_ids(&commands);
                rules = EntryRules::of(proposal);

                let engine = &generation.engine;
                let head = self.head();
                let mut upcoming = None;
                let bytes_max = self.small_entry_bytes();
                let plan = MemoryPlan::Buffered { bytes_max };
                let effect = self.prefetcher.run(
                    engine,
                    || long_entries::apply(&**engine, &head, stamp, rules, plan, commands.iter()),
                    |reader| {
                        let upcoming = upcoming.get_or_insert_with(|| {
                            self.upcoming.commands_after(entry.log_id.index, commands.len(), rules)
                        });
                        let mut all = commands.iter().chain(&*upcoming);
                        speculate(reader, &head, stamp, rules, bytes_max, &mut all);
                    },
                );

                if let Err(ReadFailure { overflow: Some(_), .. }) = effect {
                    let large = LargeEntry { stamp, rules, commands };
                    return self.write_large(&generation, &large, entry_bytes(entry), entry.log_id);
                }
                effect?
            }
            EntryPayload::Membership(members) => {
                membership = Some(StoredMembership::new(Some(entry.log_id), members.clone()));
                EntryEffect::empty(self.head())
            }
        };

        let (mut staged, outcomes) = StagedBatch::with_outcomes(effect, checks, rules);
        if let Some(membership) = &membership {
            rows::put_members(&mut staged.batch, membership);
        }
        long_entries::run(staged.batch.size_bytes(), || {
            self.write_staged(&generation, &mut staged, entry_bytes(entry), entry.log_id)
        })?;

        if let Some(membership) = membership {
            generation.progress.lock().applied.last_membership = membership;
        }
        Ok(outcomes)
    }

    /// Computes the effects of commands without writing to the engine. Each element of `groups` is
    /// a list of commands (not a Raft group) that is accepted or rejected as a unit. A list that
    /// cannot be applied has no effect: it is removed from `groups` and passed to the `refuse`
    /// callback.
    pub(crate) fn stage_commands<T>(
        &self,
        stamp: Timestamp,
        groups: &mut Vec<T>,
        commands: impl Fn(&T) -> &[Command],
        mut refuse: impl FnMut(T, Error),
    ) -> (StagedBatch, Outcomes) {
        let rules = self.rules();

        while !groups.is_empty() {
            let all = groups.iter().flat_map(&commands);
            let (position, error) = match self.execute_dry(stamp, rules, None, all) {
                // Reject an oversized command before it is appended, because it may not even fit
                // into the Raft log.
                Ok(DryRun { effect, .. })
                    if effect.outcomes.first() == Some(&Outcome::TooLarge) =>
                {
                    (0, write_too_large(effect.limit))
                }
                Ok(DryRun { effect, is_large }) => {
                    let all = groups.iter().flat_map(&commands);
                    let checks = check_ids(all.clone());
                    let (mut staged, outcomes) = StagedBatch::with_outcomes(effect, checks, rules);
                    staged.large = is_large.then(|| LargeEntry {
                        stamp,
                        rules,
                        commands: all.cloned().collect(),
                    });
                    return (staged, outcomes);
                }
                Err(ReadFailure { command: Some(position), error, .. }) => (position, error),
                Err(ReadFailure { command: None, error, .. }) => {
                    groups.drain(..).for_each(|group| refuse(group, error.clone()));
                    break;
                }
            };

            // Retry without the list of commands that contains the failed command.
            let mut end = 0;
            let has_command = |group: &T| {
                end += commands(group).len();
                end > position
            };
            let group = groups
                .iter()
                .position(has_command)
                .expect("the failed command is in one of the lists");
            refuse(groups.remove(group), error);
        }

        StagedBatch::with_outcomes(EntryEffect::empty(self.head()), Vec::new(), rules)
    }

    /// Computes the effects that `commands` have after `previous`, which is not written yet. Returns
    /// `None` if they must be staged after it was written, with [`Self::stage_commands`].
    pub(crate) fn stage_after<'c>(
        &self,
        previous: &StagedBatch,
        stamp: Timestamp,
        commands: impl Iterator<Item = &'c Command> + Clone,
    ) -> Option<(StagedBatch, Outcomes)> {
        // The lock wait queue reads the engine, and a split step can move the shard's clock.
        if previous.head.unfinished.held > 0 || !previous.head.is_open() || !self.head().is_open() {
            return None;
        }
        if previous.large.is_some() {
            return None;
        }

        let generation = self.current.load();
        let reader = Lookahead::new(&*generation.engine, &previous.batch);
        let rules = self.rules();
        let plan = MemoryPlan::Buffered { bytes_max: self.small_entry_bytes() };
        // The clients of `previous` must not wait for the disk reads of these commands.
        let stage =
            || apply_entry_with(&reader, &previous.head, stamp, rules, plan, commands.clone());
        let effect = if_cached(stage)?.ok()?;

        let fits = effect.outcomes.first() != Some(&Outcome::TooLarge);
        fits.then(|| StagedBatch::with_outcomes(effect, check_ids(commands), rules))
    }

    /// Returns the rewrite costs that `commands` have as the next entry. A read error is left for
    /// the state machine to report.
    pub(crate) fn dry_run<'c>(
        &self,
        stamp: Timestamp,
        commands: impl Iterator<Item = &'c Command> + Clone,
    ) -> Vec<RewriteCost> {
        let run = self.execute_dry(stamp, self.rules(), None, commands);
        run.map_or_default(|run| run.effect.rewrites)
    }

    /// Returns the bytes that the engines of all groups have yet to write to the disk.
    pub(crate) fn unflushed_node_bytes(&self) -> u64 {
        self.environment.unflushed_bytes()
    }

    /// Writes a staged batch to the engine, once its entry is durable in the log. `last` is the
    /// entry's log id and `bytes` is its size.
    pub(crate) fn publish(
        &self,
        staged: &mut StagedBatch,
        bytes: usize,
        last: LogId,
    ) -> Result<()> {
        let generation = self.current.load();
        match &staged.large {
            Some(large) => self.write_large(&generation, large, bytes, last).map(drop),
            None => self.write_staged(&generation, staged, bytes, last),
        }
    }

    pub(super) fn write_staged(
        &self,
        generation: &Generation,
        staged: &mut StagedBatch,
        bytes: usize,
        last: LogId,
    ) -> Result<()> {
        rows::put_applied(&mut staged.batch, &last);
        staged.batch.mark_committed();
        let write = || generation.engine.write(&staged.batch, Durability::None).map(drop);
        self.commit_staged(generation, staged, bytes, last, write)
    }

    /// Runs `write`, which makes the effects of `staged` visible, and records the entry as applied.
    pub(super) fn commit_staged(
        &self,
        generation: &Generation,
        staged: &StagedBatch,
        bytes: usize,
        last: LogId,
        write: impl FnOnce() -> engine::Result<()>,
    ) -> Result<()> {
        let progress = generation.progress.lock();
        let applied = progress.applied.last_log_id;
        if let Some(applied) = applied.filter(|applied| last.index <= applied.index) {
            let message = format!(
                "{}: cannot apply entry {last}, because entry {applied} is already applied",
                self.group
            );
            return Err(Error::new(Reason::Internal, message));
        }
        assert!(
            applied.is_none_or(|applied| last.index == applied.index + 1),
            "entries are applied without gaps, but {last} follows {applied:?}"
        );
        debug_assert!(
            applied.is_none_or(|applied| applied.leader_id.term <= last.leader_id.term),
            "the terms of committed entries never decrease, but {last} follows {applied:?}"
        );
        assert!(staged.head.follows(&progress.head), "a batch builds on the applied state");
        drop(progress);

        self.recent_txns.record(last.index, &staged.cross_shard_keys);
        self.locked.before_write(staged.head.unfinished.held > 0);
        generation.counter.track(&staged.batch, write)?;

        self.changes.note(&staged.batch);
        self.views.note_write(&*generation.engine, staged.batch.size_bytes());
        self.checks.capture(&staged.checks, &*generation.engine, last.index);

        // Publish whether the shard is closed and whether it has transaction locks. Reads check
        // both flags after they have waited for this entry to be applied.
        self.closed.store(!staged.head.is_open(), Ordering::Release);
        self.locked.after_write(staged.head.unfinished.held > 0);

        let mut progress = generation.progress.lock();
        progress.applied.last_log_id = Some(last);
        progress.head = staged.head.clone();
        progress.applied_bytes += bytes as u64;
        drop(progress);

        self.changed_tenants.note(staged.tenants.as_deref());
        self.notify_watchers(&staged.head);
        self.writes.fetch_add(staged.commands, Ordering::Relaxed);
        if staged.retries > 0
            && let Some(counter) = self.dedup_hits.get()
        {
            counter.inc_by(staged.retries);
        }
        Ok(())
    }

    fn malformed(&self, entry: &Entry, error: impl std::fmt::Display) -> Error {
        let message = format!("{}: log entry {}: {error}", self.group, entry.log_id);
        Error::new(Reason::Corruption, message)
    }

    /// Returns the rules for the entries that this replica proposes.
    pub fn rules(&self) -> EntryRules {
        let is_etcd = self.requires_etcd_mode.load(Ordering::Relaxed);
        EntryRules::for_version(self.rules_version.load(Ordering::Relaxed), is_etcd)
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let SnapshotMeta { last_log_id, last_membership } = self.state.covered();
        Ok((last_log_id, last_membership))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let answer = |waits: Option<ApplyResponder<TypeConfig>>, outcomes| {
            if let Some(waits) = waits {
                waits.send(outcomes);
            }
        };
        self.state.apply(entries, answer).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        (force || self.state.applied().is_some())
            .then(|| SnapshotBuilder::new(Arc::clone(&self.state)))
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder::new(Arc::clone(&self.state))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        data: SnapshotData,
    ) -> io::Result<()> {
        self.state.install(meta, data).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.state.snapshot())
    }
}
