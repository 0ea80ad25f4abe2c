//! Applies the entries whose batches should not be built in memory.
//!
//! Every entry first runs with the memory of a small entry. If that is not enough, it waits for the
//! node's turn (`entry_memory.rs`), and starts over with its batch streamed to the engine. The rows
//! and outcomes are the same either way, so each replica decides for itself.

use std::cell::RefCell;
use std::sync::Arc;

use kvstore_core::command::{Command, EntryRules};
use kvstore_core::error::Result;
use kvstore_storage::engine::{StorageEngine, StreamedWrite, WriteBatch};
use kvstore_storage::util::time::Timestamp;

use super::apply::StagedBatch;
use super::generation::Generation;
use super::hash::check_ids;
use super::streamed_keys::StreamedKeys;
use super::{ReplicaState, long_entries, rows};
use crate::injected_bugs::{self, Bug};
use crate::raft::entry_memory::EntryMemory;
use crate::raft::types::{LogId, Outcomes};
use crate::state_machine::memory::{MemoryOverflow, MemoryPlan};
use crate::state_machine::record::{DOCUMENT, DOCUMENTS_END};
use crate::state_machine::speculation::speculate;
use crate::state_machine::{EntryEffect, PartSink, ReadFailure, apply_entry_with};

/// The content of a large entry.
pub(super) struct LargeEntry {
    pub(super) stamp: Timestamp,
    pub(super) rules: EntryRules,
    pub(super) commands: Vec<Command>,
}

/// The result of executing an entry without writing it.
pub(super) struct DryRun {
    pub(super) effect: EntryEffect,
    /// True if the effect's batch is incomplete.
    pub(super) is_large: bool,
}

/// Streams the parts of a batch to an engine that supports it.
struct EngineSink<'a> {
    engine: &'a dyn StorageEngine,
    /// False in etcd mode, which has no resharding.
    lists_keys: bool,
    /// `None` before the first part.
    stream: RefCell<Option<Stream<'a>>>,
}

struct Stream<'a> {
    write: Box<dyn StreamedWrite + 'a>,
    keys: StreamedKeys,
}

impl PartSink for EngineSink<'_> {
    fn add(&self, part: WriteBatch) {
        let mut stream = self.stream.borrow_mut();
        let Stream { write, keys } = stream.get_or_insert_with(|| Stream {
            write: self.engine.streamed_write().expect("the engine streams"),
            keys: StreamedKeys::default(),
        });
        if self.lists_keys {
            keys.add(&part);
        }

        // The commit reports the error.
        let _ = write.add(part);
    }

    fn restart(&self) {
        self.stream.take();
    }
}

impl ReplicaState {
    /// Makes this replica use the `memory` of its node. Call this before it applies any entry.
    pub(crate) fn share_memory(&self, memory: &Arc<EntryMemory>) {
        assert!(self.memory.set(Arc::clone(memory)).is_ok(), "no entry was applied yet");
    }

    pub(crate) fn memory(&self) -> &EntryMemory {
        self.memory.get_or_init(Arc::default)
    }

    /// Returns the memory with which every entry is first executed.
    pub(super) fn small_entry_bytes(&self) -> usize {
        if injected_bugs::is(Bug::UnmeteredMemory) {
            return usize::MAX;
        }
        self.memory().small_entry_bytes()
    }

    /// Returns the position of the first command that exceeds `plan` if `commands` are the next
    /// entry. A read error is left for the state machine to report.
    pub(crate) fn find_overflow<'c>(
        &self,
        stamp: Timestamp,
        plan: MemoryPlan<'_>,
        commands: impl Iterator<Item = &'c Command> + Clone,
    ) -> Option<(usize, MemoryOverflow)> {
        let failure = self.execute_dry(stamp, self.rules(), Some(plan), commands).err()?;
        failure.command.zip(failure.overflow)
    }

    /// Executes `commands` as the next entry. A large entry follows the plan `admission`, if any.
    pub(super) fn execute_dry<'c>(
        &self,
        stamp: Timestamp,
        rules: EntryRules,
        admission: Option<MemoryPlan<'_>>,
        commands: impl Iterator<Item = &'c Command> + Clone,
    ) -> Result<DryRun, ReadFailure> {
        let generation = self.current.load();
        let engine = &generation.engine;
        let head = self.head();
        let execute =
            |plan| long_entries::apply(&**engine, &head, stamp, rules, plan, commands.clone());

        // An entry that is small for this node may be large for the smallest node.
        let part_bytes = admission.map_or(self.memory().part_bytes(), MemoryPlan::part_bytes);
        let bytes_max = self.small_entry_bytes().min(part_bytes);
        let effect = self.prefetcher.run(
            engine,
            || execute(MemoryPlan::Buffered { bytes_max }),
            |reader| speculate(reader, &head, stamp, rules, bytes_max, &mut commands.clone()),
        );
        if !matches!(effect, Err(ReadFailure { overflow: Some(_), .. })) {
            return effect.map(|effect| DryRun { effect, is_large: false });
        }

        let plan = admission.unwrap_or(MemoryPlan::Measured { part_bytes, bytes_max: usize::MAX });
        let effect = self.memory().in_turn(|| execute(plan))?;
        Ok(DryRun { effect: EntryEffect { batch: WriteBatch::new(), ..effect }, is_large: true })
    }

    /// Executes and writes the entry `last`, whose size in the log is `bytes`.
    #[cold]
    pub(super) fn write_large(
        &self,
        generation: &Generation,
        entry: &LargeEntry,
        bytes: usize,
        last: LogId,
    ) -> Result<Outcomes> {
        self.memory().in_turn(|| {
            let spare = self.memory().spare_plan(self.unflushed_node_bytes());
            let buffered = spare.and_then(|plan| self.stage_large(generation, entry, plan).ok());
            let staged = if let Some(staged) = buffered {
                Ok(staged)
            } else if generation.engine.streamed_write().is_some() {
                let error = match self.write_streamed(generation, entry, bytes, last) {
                    Ok(outcomes) => return Ok(outcomes),
                    Err(error) => error,
                };

                // A full disk must not block the deletes behind an entry that fits into memory.
                let plan = self.memory().unstreamed_plan();
                self.stage_large(generation, entry, plan).map_err(|_| error)
            } else {
                self.stage_large(generation, entry, MemoryPlan::UNLIMITED)
            };

            let (mut staged, outcomes) = staged?;
            self.write_staged(generation, &mut staged, bytes, last)?;
            Ok(outcomes)
        })
    }

    fn write_streamed(
        &self,
        generation: &Generation,
        entry: &LargeEntry,
        bytes: usize,
        last: LogId,
    ) -> Result<Outcomes> {
        let engine = &*generation.engine;
        let sink = EngineSink { engine, lists_keys: !entry.rules.is_etcd(), stream: None.into() };
        let plan = MemoryPlan::Streamed { part_bytes: self.memory().part_bytes(), sink: &sink };
        let (mut staged, outcomes) = self.stage_large(generation, entry, plan)?;

        // The entry may have needed its memory only for reads.
        if sink.stream.borrow().is_none() && staged.batch.size_bytes() <= self.small_entry_bytes() {
            self.write_staged(generation, &mut staged, bytes, last)?;
            return Ok(outcomes);
        }

        rows::put_applied(&mut staged.batch, &last);
        sink.add(std::mem::take(&mut staged.batch));
        let Stream { write, keys } = sink.stream.take().expect("a part was added");

        // The document counter must assume that any document has changed.
        staged.batch.delete_range(&[DOCUMENT], &DOCUMENTS_END);
        let commit = || write.commit().map(|()| keys.report(&self.changes));
        self.commit_staged(generation, &staged, bytes, last, commit)?;
        Ok(outcomes)
    }

    fn stage_large(
        &self,
        generation: &Generation,
        entry: &LargeEntry,
        plan: MemoryPlan<'_>,
    ) -> Result<(StagedBatch, Outcomes)> {
        let &LargeEntry { stamp, rules, ref commands } = entry;
        let engine = &*generation.engine;
        let effect = apply_entry_with(engine, &self.head(), stamp, rules, plan, commands.iter())?;
        Ok(StagedBatch::with_outcomes(effect, check_ids(commands), rules))
    }
}
