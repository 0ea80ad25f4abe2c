//! Runs compactions and installs their results as the current tree. `compaction::picker` chooses
//! the work and decides what may run concurrently, and `compaction::job` performs the merge.
//!
//! Unlike RocksDB snapshots, our snapshots (views) keep their own memtables and tables alive
//! ([`Tree`](super::tree::Tree)), so a compaction does not retain old key versions for them. A
//! compaction preserves only the latest state, and checks expiry against the time of the last
//! flushed write.
//!
//! A merge starts only if the disk has space for a second copy of its inputs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::compaction::garbage::NewerTables;
use super::compaction::job::Job;
use super::compaction::picker::{
    CompactionPlan, CompactionReason, Input, JobNumber, ManualCompaction, ManualStep,
    PickerContext, RunningCompactions, Scope, choose, choose_manual, choose_manual_within,
    choose_within, table_bytes,
};
use super::compaction::range_deletions;
use super::compaction::rules::Readers;
use super::engine::Engine;
use super::files::FileNumber;
use super::version::Version;
use crate::engine::{Error, KeyRange, Result};

/// How long and how often a manual compaction waits for other merges to release disk space.
const SPACE_WAIT: Duration = Duration::from_millis(100);
const SPACE_WAITS_MAX: u32 = 600;

/// A compaction plan and the tree version from which it was picked. The compaction stays registered
/// as running until this value is dropped.
struct PickedCompaction<'a> {
    version: Arc<Version>,
    reason: CompactionReason,
    choice: CompactionPlan,
    /// Dropped last, so that the input tables are released before the compaction counts as
    /// finished.
    _turn: RunningGuard<'a>,
}

/// An entry in the list of running compactions. Dropping it removes the entry.
struct RunningGuard<'a> {
    engine: &'a Engine,
    number: JobNumber,
    /// The disk space that is set aside for the compaction.
    bytes: u64,
}

impl Drop for RunningGuard<'_> {
    fn drop(&mut self) {
        self.engine.shared.disk_space.end_merge(self.bytes);
        self.engine.running.lock().end(self.number);
        self.engine.notify_progress();
    }
}

impl Engine {
    /// Runs one background compaction, if any is needed. If `urgent` is set, only level 0 is
    /// considered.
    pub(super) fn compact_in_background(&self, urgent: bool) {
        if !self.shared.options.compaction || !self.is_alive() || self.is_aborted() {
            return;
        }

        let space = self.wants_space.load(Ordering::Acquire);
        let scope = match () {
            () if urgent => Scope::LevelZero,
            () if space => Scope::Space,
            () => Scope::Size,
        };
        let picked = match self.pick(scope) {
            Ok(Some(picked)) => picked,
            Ok(None) => {
                // Readers may have released obsolete tables in the meantime.
                let _ = self.directory.remove_garbage();
                return;
            }
            Err(error) => return self.note_outcome(Err(self.poison_if_fatal(error))),
        };

        // Let another thread look for a compaction that can run concurrently. Skip this after a
        // failure, because the threads would otherwise retry the failing compaction endlessly. The
        // next flush or a stalled writer triggers the retry instead.
        if self.shared.options.threads > 0 && self.background_error.lock().is_none() {
            self.shared.queue.compaction_due(self.id());
        }

        let outcome = self.run_and_release(picked);
        if outcome.is_ok() {
            self.shared.queue.compaction_due(self.id());
        }
        self.note_outcome(outcome);
    }

    /// Compacts the entries in `range`, and blocks until done.
    pub(super) fn compact(&self, range: KeyRange<'_>) -> Result<()> {
        self.flush()?;
        if range.is_empty() {
            return Ok(());
        }

        let manual = self.manual(range);
        let mut space_waits = 0;
        while !self.is_aborted() {
            self.check_alive()?;
            match self.pick_manual(&manual)? {
                ManualAction::Do(picked) => {
                    let outcome = self.run_and_release(picked);
                    // Compactions that conflicted with this one can run now.
                    self.shared.queue.compaction_due(self.id());
                    outcome?;
                }
                ManualAction::Wait => self.wait_for_compaction(),
                ManualAction::NoSpace if space_waits == 0 => {
                    space_waits += 1;
                    self.reclaim(1)?;
                }
                ManualAction::NoSpace
                    if space_waits < SPACE_WAITS_MAX && self.shared.disk_space.is_merging() =>
                {
                    space_waits += 1;
                    std::thread::sleep(SPACE_WAIT);
                }
                ManualAction::NoSpace => {
                    return Err(Error::DiskFull { path: self.shared.directory.clone() });
                }
                ManualAction::Done => break,
            }
        }

        self.directory.remove_garbage().map(drop)
    }

    /// Returns a manual compaction of `range` that covers all tables existing at the time of the
    /// call.
    fn manual(&self, range: KeyRange<'_>) -> ManualCompaction {
        let (before, _) = self.directory.allocate();
        ManualCompaction {
            start: range.start.to_vec(),
            end: range.end.map(<[u8]>::to_vec),
            upto: self.tree().version.flushed().seqno,
            before,
        }
    }

    /// Rewrites table `number` in place, without the entries that have expired or that newer tables
    /// shadow. Does nothing if another compaction is using or has replaced the table, or if the
    /// disk has no space for the `live_bytes` that are expected to remain.
    pub(super) fn rewrite_table(&self, number: FileNumber, live_bytes: u64) -> Result<()> {
        let picked = self.pick_by(Scope::Space, |version, _, running| {
            let (level, table) = version.tables().find(|(_, table)| table.number() == number)?;
            let inputs = vec![Input { level, tables: vec![Arc::clone(table)] }];
            let plan = CompactionPlan::Merge { inputs, to: level };
            let can_run = running.allows(&plan) && live_bytes <= self.merge_budget();
            can_run.then_some((CompactionReason::Garbage, plan))
        });
        let Some(picked) = picked? else { return Ok(()) };
        let outcome = self.run_and_release(picked);
        self.shared.queue.compaction_due(self.id());
        outcome
    }

    pub(super) fn merge_budget(&self) -> u64 {
        self.shared.disk_space.merge_budget(&*self.shared.fs, &self.shared.directory)
    }

    /// Returns the disk space that a merge may use, if `plan` needs more than that.
    fn exceeded_budget(&self, plan: &CompactionPlan) -> Option<u64> {
        let needed = plan.temporary_bytes();
        (needed > 0).then(|| self.merge_budget()).filter(|budget| *budget < needed)
    }

    fn pick(&self, scope: Scope) -> Result<Option<PickedCompaction<'_>>> {
        let options = &self.base_limit.options();
        let mut level_zero_lacks_space = false;
        let picked = self.pick_by(scope, |version, hints, running| {
            let choice = choose(version, options, hints);
            if choice.is_none() && scope == Scope::Space && running.is_empty() {
                self.wants_space.store(false, Ordering::Release);
            }
            let (reason, plan) = choice?;
            let Some(budget) = self.exceeded_budget(&plan) else { return Some((reason, plan)) };
            let smaller = choose_within(version, options, hints, budget);
            level_zero_lacks_space = reason == CompactionReason::LevelZero && smaller.is_none();
            smaller
        });
        self.set_level_zero_lacks_space(level_zero_lacks_space);
        picked
    }

    fn pick_manual(&self, manual: &ManualCompaction) -> Result<ManualAction<'_>> {
        let mut step = ManualAction::Done;
        let picked = self.pick_by(Scope::Space, |version, hints, running| {
            let options = &self.base_limit.options();
            match choose_manual(version, options, hints, manual) {
                ManualStep::Do(choice) => {
                    let fitting = match self.exceeded_budget(&choice) {
                        Some(budget) => {
                            choose_manual_within(version, options, hints, manual, budget)
                        }
                        None => ManualStep::Do(choice),
                    };
                    if let ManualStep::Do(choice) = fitting {
                        return Some((CompactionReason::Manual, choice));
                    }
                    step = ManualAction::NoSpace;
                }
                // Another thread still references the inputs of a finished merge. Wait, because
                // they take up disk space until they are released.
                ManualStep::Done if running.has_obsolete() => step = ManualAction::Wait,
                ManualStep::Wait => step = ManualAction::Wait,
                ManualStep::Done => step = ManualAction::Done,
            }
            None
        });

        Ok(picked?.map_or(step, ManualAction::Do))
    }

    /// Calls `choose`, registers its result as a running compaction, and returns it.
    fn pick_by(
        &self,
        scope: Scope,
        choose: impl FnOnce(
            &Version,
            &PickerContext<'_>,
            &RunningCompactions,
        ) -> Option<(CompactionReason, CompactionPlan)>,
    ) -> Result<Option<PickedCompaction<'_>>> {
        let mut running = self.running.lock();
        // Load the version under the lock, so that it includes the results of all finished
        // compactions.
        let version = Arc::clone(&self.tree().version);
        let readers = latest_readers(&version);
        let deletions = range_deletions(&version)?;
        let hints =
            PickerContext { running: &running, readers: &readers, deletions: &deletions, scope };

        let picking = self.shared.picking.lock();
        let Some((reason, choice)) = choose(&version, &hints, &running) else { return Ok(None) };
        let bytes = choice.temporary_bytes();
        self.shared.disk_space.begin_merge(bytes);
        drop(picking);

        let turn = RunningGuard { engine: self, number: running.begin(choice.clone()), bytes };
        drop(running);
        Ok(Some(PickedCompaction { version, reason, choice, _turn: turn }))
    }

    /// If another thread is running a compaction, waits until a background job signals progress.
    fn wait_for_compaction(&self) {
        let mut trouble = self.background_error.lock();
        if !self.running.lock().is_empty() && !self.is_aborted() && self.is_alive() {
            self.progress.wait(&mut trouble);
        }
    }

    /// Runs a compaction, and deletes the input tables that no reader uses.
    fn run_and_release(&self, picked: PickedCompaction<'_>) -> Result<()> {
        let done = self.run_compaction(&picked).map_err(|error| self.poison_if_fatal(error));
        drop(picked);
        let _ = self.directory.remove_garbage();
        done
    }

    fn run_compaction(&self, picked: &PickedCompaction<'_>) -> Result<()> {
        let PickedCompaction { version, choice, reason, .. } = picked;
        let edit = match choice {
            CompactionPlan::Merge { inputs, to } => {
                let options = &self.shared.options;
                let table_bytes = table_bytes(version, &self.base_limit.options(), *to);
                let job = Job {
                    directory: &self.directory,
                    version,
                    inputs,
                    to: *to,
                    readers: &latest_readers(version),
                    layout: options.table_options(*to),
                    table_bytes: table_bytes.min(options.table_bytes_max),
                    table_bytes_max: options.table_bytes_max,
                    abort: self.aborted(),
                };
                if *reason == CompactionReason::Garbage {
                    // Never split the table, because level 0 tables need disjoint seqno ranges.
                    let unlimited = u64::from(u32::MAX);
                    let job = Job { table_bytes: unlimited, table_bytes_max: unlimited, ..job };
                    job.run_below(&mut NewerTables::of(version, *to, &inputs[0].tables[0]))?
                } else {
                    job.run()?
                }
            }
            CompactionPlan::Move { .. } | CompactionPlan::Delete(_) => Some(choice.edit()),
        };
        let Some(edit) = edit else { return Ok(()) };

        let written = edit.added.iter().filter(|_| matches!(choice, CompactionPlan::Merge { .. }));
        let written = written.map(|added| added.metadata.size_bytes).sum();
        self.base_limit.record(choice, &edit);
        let committed = self.commit_edit(&edit);
        if committed.is_err()
            && self.manifest_is_healthy()
            && matches!(choice, CompactionPlan::Merge { .. })
        {
            for added in &edit.added {
                let _ = self.shared.fs.remove(&self.directory.table_path(added.number));
            }
        }
        committed?;

        self.counters.count_compaction(*reason, written);
        Ok(())
    }
}

/// The next step of a manual compaction.
enum ManualAction<'a> {
    Do(PickedCompaction<'a>),
    Wait,
    /// The disk has too little free space for any step.
    NoSpace,
    Done,
}

fn latest_readers(version: &Version) -> Readers {
    Readers::new(&[], version.flushed().clock)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Durability;
    use crate::engine::lsm::{LsmEnvironment, LsmOptions};
    use crate::engine::testing::put;
    use crate::util::fs::sim::SimFileSystem;

    #[test]
    fn manual_compaction_waits_while_merged_tables_are_held() {
        let options = LsmOptions { threads: 0, ..LsmOptions::tiny(1) };
        let fs = Arc::new(SimFileSystem::new(1));
        let environment = LsmEnvironment::open(fs, "/data", options).expect("opens");
        let engine = environment.engine("engine");
        for value in 0..4 {
            engine.write(&put(b"key", &[value]), Durability::None).expect("writes");
            engine.flush().expect("flushes");
        }
        let manual = engine.manual(KeyRange::ALL);
        while let ManualAction::Do(picked) = engine.pick_manual(&manual).expect("sound") {
            engine.run_compaction(&picked).expect("merges");
            // Simulates another thread that has merged the tables and still references them.
            assert!(!matches!(engine.pick_manual(&manual), Ok(ManualAction::Done)));
        }
        assert!(matches!(engine.pick_manual(&manual), Ok(ManualAction::Done)));
    }
}
