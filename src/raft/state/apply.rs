//! The state machine of openraft: turns committed entries into rows of the present engine.
//!
//! openraft makes one call at a time, on a separate task for each group. Entries are taken in
//! **chunks**, and a chunk is applied in four steps:
//!
//! 1. Its entries are read, at most [`CHUNK_ENTRIES_MAX`] and [`CHUNK_BYTES_MAX`].
//! 2. The step waits until the local log has all of them durably.
//! 3. Each entry goes to the engine as a batch of its own, together with the applied log id and the
//!    membership. Chunk boundaries differ between replicas, so they must not affect any result.
//! 4. The clients that wait for the entry get its outcomes.
//!
//! A crash before a flush loses step 3, and the log has it. An error before step 4 ends the group:
//! no caller is answered, and nothing is skipped. A full disk does not end the group, which waits
//! for room.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::{Stream, StreamExt as _};
use openraft::EntryPayload;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};

use super::super::encoding::entry_bytes;
use super::super::types::{Entry, LogId, Outcomes, SnapshotMeta, StoredMembership, TypeConfig};
use super::generation::Generation;
use super::hash::check_ids;
use super::snapshot::{Snapshot, SnapshotBuilder, SnapshotData};
use super::{ReplicaState, rows, to_io};
use crate::command::{Command, Outcome};
use crate::error::{Error, Reason, Result};
use crate::injected_bugs::{self, Bug};
use crate::state_machine::{EntryEffect, ReadFailure, ShardHeader, apply_entry, write_too_large};
use crate::storage::{Durability, WriteBatch};
use crate::util::time::Timestamp;

/// Most entries of a chunk.
const CHUNK_ENTRIES_MAX: usize = 256;

/// Bytes of entries that end a chunk. The entry that reaches this is the last, however large it is.
const CHUNK_BYTES_MAX: usize = 1 << 20;

/// See the [module](self).
pub struct StateMachine(Arc<ReplicaState>);

impl StateMachine {
    /// Creates the state machine of `state`. Call this once for each state.
    pub const fn new(state: Arc<ReplicaState>) -> Self {
        Self(state)
    }
}

/// Entries that are applied together, at least one, each with the caller that waits for its
/// outcomes.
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

/// The result of commands, before the engine has it.
pub(crate) struct StagedBatch {
    batch: WriteBatch,
    head: ShardHeader,
    commands: u64,
    /// The ids of the consistency checks among the commands.
    checks: Vec<u64>,
}

impl StagedBatch {
    fn with_outcomes(effect: EntryEffect, checks: Vec<u64>) -> (Self, Outcomes) {
        let EntryEffect { batch, head, outcomes } = effect;
        (Self { batch, head, commands: outcomes.len() as u64, checks }, Outcomes(outcomes))
    }
}

impl ReplicaState {
    /// Applies all of `entries`. `answer` gets the outcomes of each.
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
            injected_bugs::begin_chunk(|| self.last_version().0);
            for (entry, waits) in entries.iter().zip(waiting) {
                let outcomes = self.with_room("committed entries", || self.write(entry)).await;
                answer(waits, outcomes.map_err(to_io)?);
            }
            self.remove_retired();
        }
        Ok(())
    }

    /// Does step 3. Callers pass each entry of the log once, in order.
    pub(crate) fn write(&self, entry: &Entry) -> Result<Outcomes> {
        let generation = self.current.load_full();
        let (mut membership, mut checks) = (None, Vec::new());
        let effect = match &entry.payload {
            EntryPayload::Blank => EntryEffect::empty(self.head()),
            EntryPayload::Normal(proposal) => {
                let (stamp, mut commands) =
                    proposal.decode().map_err(|error| self.malformed(entry, error))?;
                if injected_bugs::is(Bug::NoDedup) {
                    for command in &mut commands {
                        command.request_id = None;
                    }
                }
                let stamp = injected_bugs::stamp(stamp);
                checks = check_ids(&commands);
                apply_entry(&*generation.engine, self.head(), stamp, commands.iter())?
            }
            EntryPayload::Membership(members) => {
                membership = Some(StoredMembership::new(Some(entry.log_id), members.clone()));
                EntryEffect::empty(self.head())
            }
        };
        let (mut trial, outcomes) = StagedBatch::with_outcomes(effect, checks);
        if let Some(membership) = &membership {
            rows::put_members(&mut trial.batch, membership);
        }
        self.settle(&generation, &mut trial, entry_bytes(entry), entry.log_id)?;
        if let Some(membership) = membership {
            generation.progress.lock().applied.last_membership = membership;
        }
        Ok(outcomes)
    }

    /// Computes the results of `commands`, in groups that belong together, without publishing them.
    /// Passes groups that cannot be applied to `refuse`, and they have no effect.
    pub(crate) fn try_out<T>(
        &self,
        stamp: Timestamp,
        groups: &mut Vec<T>,
        commands: impl Fn(&T) -> &[Command],
        mut refuse: impl FnMut(T, Error),
    ) -> (StagedBatch, Outcomes) {
        let generation = self.current.load();
        let before = self.head();
        while !groups.is_empty() {
            let all = groups.iter().flat_map(&commands);
            let (position, error) = match apply_entry(&*generation.engine, before, stamp, all) {
                // Such a command may not even fit into the log.
                Ok(effect) if effect.outcomes.first() == Some(&Outcome::TooLarge) => {
                    (0, write_too_large())
                }
                Ok(effect) => {
                    let checks = check_ids(groups.iter().flat_map(&commands));
                    return StagedBatch::with_outcomes(effect, checks);
                }
                Err(ReadFailure { command: Some(position), error }) => (position, error),
                Err(ReadFailure { command: None, error }) => {
                    groups.drain(..).for_each(|group| refuse(group, error.clone()));
                    break;
                }
            };
            // Try again without the group of that command.
            let mut end = 0;
            let has_command = |group: &T| {
                end += commands(group).len();
                end > position
            };
            let group = groups.iter().position(has_command).expect("a group has the command");
            refuse(groups.remove(group), error);
        }
        StagedBatch::with_outcomes(EntryEffect::empty(before), Vec::new())
    }

    /// Publishes computed results once the log has them durably, as the entry `last` of `bytes`
    /// bytes.
    pub(crate) fn publish(&self, trial: &mut StagedBatch, bytes: usize, last: LogId) -> Result<()> {
        self.settle(&self.current.load(), trial, bytes, last)
    }

    fn settle(
        &self,
        generation: &Generation,
        trial: &mut StagedBatch,
        bytes: usize,
        last: LogId,
    ) -> Result<()> {
        let applied = generation.progress.lock().applied.last_log_id;
        if let Some(applied) = applied.filter(|applied| last.index <= applied.index) {
            let message = format!(
                "{}: cannot apply entry {last}, because entry {applied} is already applied",
                self.group
            );
            return Err(Error::new(Reason::Internal, message));
        }
        rows::put_applied(&mut trial.batch, &last);
        generation.engine.write(&trial.batch, Durability::None)?;
        self.changes.note(&trial.batch);
        self.checks.capture(&trial.checks, &*generation.engine, last.index);
        // Readers look at this after they have waited for the entry.
        self.closed.store(!trial.head.is_open(), Ordering::Release);
        self.locked.store(trial.head.unfinished.held > 0, Ordering::Release);
        let mut progress = generation.progress.lock();
        progress.applied.last_log_id = Some(last);
        progress.head = trial.head;
        progress.applied_bytes += bytes as u64;
        drop(progress);
        self.tell_watchers(trial.head);
        self.writes.fetch_add(trial.commands, Ordering::Relaxed);
        Ok(())
    }

    fn malformed(&self, entry: &Entry, error: impl std::fmt::Display) -> Error {
        let message = format!("{}: entry {} is {error}", self.group, entry.log_id);
        Error::new(Reason::Corruption, message)
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let SnapshotMeta { last_log_id, last_membership } = self.0.covered();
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
        self.0.apply(entries, answer).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        (force || self.0.applied().is_some()).then(|| SnapshotBuilder::new(Arc::clone(&self.0)))
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder::new(Arc::clone(&self.0))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        data: SnapshotData,
    ) -> io::Result<()> {
        self.0.install(meta, data).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.0.snapshot())
    }
}
