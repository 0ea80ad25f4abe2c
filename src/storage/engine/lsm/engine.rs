//! The state of one LSM engine: its tree, its locks and its failure state. The operations on this
//! state are in `write.rs`, `flush.rs`, `compact.rs`, `checkpoint.rs`, `recovery.rs` and
//! `status.rs`.
//!
//! # Lock order
//!
//! | lock | held | slowest work under the lock |
//! |---|---|---|
//! | `reclaiming` | by one garbage collection pass at a time | rewriting tables |
//! | `flushing` | by one flush at a time | writing a table and the manifest |
//! | `running` | while a compaction is picked | reading range deletions |
//! | `Shared::picking` | while any engine picks a compaction | querying the free disk space |
//! | `writer` | by one writer at a time | reserving a log position, or the manifest sync of a streamed write |
//! | `manifest` | while an edit is made durable | a sync |
//! | `switch` | while the tree is replaced | reporting its load to the pacer |
//!
//! Readers take none of these locks.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use parking_lot::{Condvar, Mutex};

use super::catalogue::EngineId;
use super::compaction::pacer::{Load, Pacer};
use super::compaction::picker::{BaseLimit, RunningCompactions, debt_bytes};
use super::files::TableDirectory;
use super::manifest::Manifest;
use super::memtable::{Memtable, ReadPoint};
use super::read_compaction::SkippedRanges;
use super::reclaim::CompletedPass;
use super::shared::{Failure, Shared, is_safe_to_retry};
use super::status::EngineCounters;
use super::tree::Tree;
use super::version::VersionEdit;
use crate::engine::{Error, Result, Seqno};
use crate::util::interleave;
use crate::wal::{Owner, Position};

/// One LSM tree with its writer, flush and compaction state.
#[derive(Debug)]
pub(super) struct Engine {
    // Immutable.
    id: EngineId,
    pub(super) shared: Arc<Shared>,
    pub(super) directory: Arc<TableDirectory>,
    // Internally synchronised.
    tree: ArcSwap<Tree>,
    /// The seqno of the newest write that is known to survive a power loss.
    durable: AtomicU64,
    failure: Failure,
    aborted: AtomicBool,
    pub(super) wants_space: AtomicBool,
    pub(super) wants_flush: AtomicBool,
    /// True if level 0 needs a compaction for which the disk has no space.
    level_zero_lacks_space: AtomicBool,
    /// True while the sealed memtables do not fit on the disk (`flush_space.rs`).
    flush_lacks_space: AtomicBool,
    pub(super) counters: EngineCounters,
    pub(super) pacer: Pacer,
    pub(super) base_limit: BaseLimit,
    // Locks, in the order given in the module documentation.
    pub(super) reclaiming: Mutex<Option<CompletedPass>>,
    /// No other lock is taken while this one is held.
    pub(super) skipped_ranges: Mutex<SkippedRanges>,
    pub(super) flushing: Mutex<()>,
    /// The running compactions.
    pub(super) running: Mutex<RunningCompactions>,
    pub(super) writer: Mutex<Writer>,
    manifest: Mutex<Manifest>,
    switch: Mutex<()>,
    /// The last transient error of a background job. `progress` is signalled whenever this changes,
    /// and whenever the flush or compaction backlog shrinks.
    pub(super) background_error: Mutex<Option<Error>>,
    pub(super) progress: Condvar,
    /// The first corruption detected.
    pub(super) corruption: Arc<FirstCorruption>,
}

/// The first corruption error that a read or a background job encountered.
#[derive(Debug, Default)]
pub(super) struct FirstCorruption(OnceLock<Error>);

impl FirstCorruption {
    /// Records `error` if it is the first that shows a loss of data.
    #[cold]
    pub(super) fn note(&self, error: &Error) {
        if error.is_data_loss() {
            let _ = self.0.set(error.clone());
        }
    }

    pub(super) fn first(&self) -> Option<Error> {
        self.0.get().cloned()
    }
}

/// The state protected by the writer lock.
#[derive(Debug)]
pub(super) struct Writer {
    /// The seqno of the last write.
    pub(super) last: Seqno,
    /// The log position of the last write, if it has one.
    pub(super) position: Option<Position>,
}

impl Engine {
    /// Creates an engine from the manifest's current version.
    pub(super) fn new(
        id: EngineId,
        shared: Arc<Shared>,
        directory: Arc<TableDirectory>,
        manifest: Manifest,
    ) -> Arc<Self> {
        let version = Arc::clone(manifest.version());
        let flushed = version.flushed();
        let moment = ReadPoint { seqno: flushed.seqno, clock: flushed.clock };
        let active = Arc::new(Memtable::new(moment, shared.options.memtable_bytes));
        let pacer = Pacer::new(shared.options.pacer.clone());
        let base_limit = BaseLimit::new(&version, shared.options.picker.clone());

        let engine = Arc::new(Self {
            id,
            shared,
            directory,
            tree: ArcSwap::from_pointee(Tree::new(active, version)),
            durable: AtomicU64::new(flushed.seqno.0),
            failure: Failure::default(),
            aborted: AtomicBool::new(false),
            wants_space: AtomicBool::new(false),
            wants_flush: AtomicBool::new(false),
            flush_lacks_space: AtomicBool::new(false),
            level_zero_lacks_space: AtomicBool::new(false),
            counters: EngineCounters::default(),
            pacer,
            base_limit,
            reclaiming: Mutex::new(None),
            skipped_ranges: Mutex::default(),
            flushing: Mutex::new(()),
            running: Mutex::default(),
            writer: Mutex::new(Writer { last: flushed.seqno, position: None }),
            manifest: Mutex::new(manifest),
            switch: Mutex::new(()),
            background_error: Mutex::new(None),
            progress: Condvar::new(),
            corruption: Arc::default(),
        });
        engine.report_load();
        engine
    }

    pub(super) const fn id(&self) -> EngineId {
        self.id
    }

    /// Returns the id that tags this engine's records in the shared write-ahead log.
    pub(super) const fn owner(&self) -> Owner {
        Owner(self.id.0)
    }

    /// Returns the current memtables and tables, as a guard that should be held only briefly.
    #[inline]
    pub(super) fn tree(&self) -> arc_swap::Guard<Arc<Tree>> {
        self.tree.load()
    }

    /// Returns the current tree, and the seqno and time at which to read it. The returned guard
    /// should be held only briefly. [`Tree`] explains why the tree must be loaded first.
    #[inline]
    pub(super) fn pin(&self) -> (arc_swap::Guard<Arc<Tree>>, ReadPoint) {
        let tree = self.tree();
        interleave::at("tree");
        let moment = tree.read_point();
        interleave::at("tree");
        (tree, moment)
    }

    /// Like `pin`, but returns an `Arc`, which the caller may hold for a long time.
    pub(super) fn pin_owned(&self) -> (Arc<Tree>, ReadPoint) {
        let (tree, moment) = self.pin();
        (arc_swap::Guard::into_inner(tree), moment)
    }

    /// Returns the current memtables and tables as an `Arc`, which may be held for a long time.
    pub(super) fn tree_owned(&self) -> Arc<Tree> {
        self.tree.load_full()
    }

    /// Commits `edit` to the manifest, then installs the resulting tree.
    pub(super) fn commit_edit(&self, edit: &VersionEdit) -> Result<()> {
        let mut manifest = self.manifest.lock();
        let version = manifest.commit(edit)?;
        self.replace_tree(|tree| tree.with_version(version));
        drop(manifest);
        self.notify_progress();
        Ok(())
    }

    /// As [`Self::commit_edit`], for tables whose writes have bypassed the memtables, which must be
    /// empty. The new tree has no sparse ranges, because those lack the tables' keys.
    pub(super) fn commit_ingestion(&self, writer: &mut Writer, edit: &VersionEdit) -> Result<()> {
        let mut manifest = self.manifest.lock();
        let version = manifest.commit(edit)?;

        let flushed = version.flushed();
        let moment = ReadPoint { seqno: flushed.seqno, clock: flushed.clock };
        let active = Arc::new(Memtable::new(moment, self.shared.options.memtable_bytes));
        self.replace_tree(|_| Tree::new(active, version));
        writer.last = flushed.seqno;
        self.note_durable(flushed.seqno);
        Ok(())
    }

    /// Replaces the tree and reports its load (the flush and compaction backlog) to the pacer.
    ///
    /// Both happen under one lock. Otherwise the report for an older tree could arrive last and
    /// stall writes forever, because no flush or compaction would be left to send a newer report.
    fn replace_tree(&self, next: impl FnOnce(&Tree) -> Tree) {
        let _switch = self.switch.lock();
        self.tree.store(Arc::new(next(&self.tree.load())));
        self.report_load();
    }

    /// True if any sealed memtable is waiting to be flushed.
    pub(super) fn has_sealed(&self) -> bool {
        !self.tree().sealed.is_empty()
    }

    /// Suspends or resumes write stalls for the compaction backlog. While level 0 cannot be
    /// compacted for lack of disk space, a stall would block the deletes that free the space.
    pub(super) fn set_level_zero_lacks_space(&self, lacks_space: bool) {
        self.set_lack_of_space(&self.level_zero_lacks_space, lacks_space);
    }

    /// Suspends or resumes write stalls for the flush backlog, for the same reason.
    pub(super) fn set_flush_lacks_space(&self, lacks_space: bool) {
        self.set_lack_of_space(&self.flush_lacks_space, lacks_space);
    }

    pub(super) fn flush_lacks_space(&self) -> bool {
        self.flush_lacks_space.load(Ordering::Acquire)
    }

    fn set_lack_of_space(&self, flag: &AtomicBool, lacks_space: bool) {
        if flag.swap(lacks_space, Ordering::AcqRel) != lacks_space {
            let switch = self.switch.lock();
            self.report_load();
            drop(switch);
            self.notify_progress();
        }
    }

    /// Reports the flush and compaction backlog to the write rate limiter.
    fn report_load(&self) {
        let tree = self.tree();
        let sealed = if self.flush_lacks_space() { 0 } else { tree.sealed.len() };
        let mut load = Load { sealed, ..Load::default() };
        // Do not throttle on the compaction backlog if automatic compaction is off, because the
        // stalled writer may be the only thread that would run a manual compaction.
        if self.shared.options.compaction && !self.level_zero_lacks_space.load(Ordering::Acquire) {
            load.l0_tables = tree.version.level(0).tables().len();
            load.debt_bytes = debt_bytes(&tree.version, &self.base_limit.options());
        }
        interleave::at("load");
        self.pacer.report(load);
    }

    /// True if no manifest write has failed, so that the manifest's on-disk state is known.
    pub(super) fn manifest_is_healthy(&self) -> bool {
        self.manifest.lock().poison().is_none()
    }

    /// Makes the active memtable immutable and starts a new memtable. The caller must hold the
    /// writer lock, and all writes in the active memtable must already be visible to readers.
    pub(super) fn seal(&self, _writer: &mut Writer, log_end: Position) {
        self.replace_tree(|tree| tree.with_active(Arc::new(tree.active.next()), log_end));
        // A pending request was for the sealed memtable, and would flush a nearly empty successor.
        self.wants_flush.store(false, Ordering::Release);
    }

    /// Records that everything up to `seqno` is durable.
    pub(super) fn note_durable(&self, seqno: Seqno) {
        self.durable.fetch_max(seqno.0, Ordering::AcqRel);
    }

    /// Returns the newest write that is known to be durable.
    pub(super) fn known_durable(&self) -> Seqno {
        Seqno(self.durable.load(Ordering::Acquire))
    }

    /// Fails if an earlier fatal error has disabled writes for this engine or for all engines.
    pub(super) fn check_alive(&self) -> Result<()> {
        self.failure.check()?;
        self.shared.failure.check()
    }

    pub(super) fn is_alive(&self) -> bool {
        !self.failure.is_set() && !self.shared.failure.is_set()
    }

    /// Returns the fatal error that disabled this engine's writes, if any. Failures that affect all
    /// engines are not included.
    pub(super) fn poison_cause(&self) -> Option<String> {
        self.failure.cause()
    }

    /// Rejects all further writes.
    pub(super) fn poison(&self, cause: &str) {
        self.failure.set(cause);
        self.notify_progress();
    }

    /// Disables further writes if the flush or compaction that failed with `error` cannot be
    /// retried safely. Returns the error.
    pub(super) fn poison_if_fatal(&self, error: Error) -> Error {
        let error = super::shared::classify_resource_error(error);
        if !is_safe_to_retry(&error) {
            self.poison(&error.to_string());
        }
        error
    }

    /// Wakes the threads that wait for a flush or compaction to make progress.
    pub(super) fn notify_progress(&self) {
        // Notify under the lock, so that a thread about to wait cannot miss the wakeup.
        let _trouble = self.background_error.lock();
        self.progress.notify_all();
    }

    /// Signals background jobs to stop as soon as possible.
    pub(super) fn abort(&self) {
        self.aborted.store(true, Ordering::Release);
        self.notify_progress();
    }

    pub(super) const fn aborted(&self) -> &AtomicBool {
        &self.aborted
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.aborted.load(Ordering::Acquire)
    }

    /// Makes the compaction picker's next run also consider compactions that only reclaim space.
    pub(super) fn want_space(&self) {
        self.wants_space.store(true, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use shuttle::thread;

    use super::*;
    use crate::engine::Durability;
    use crate::engine::lsm::{LsmEnvironment, LsmOptions};
    use crate::engine::testing::put;
    use crate::util::fs::sim::SimFileSystem;

    /// Spins until the engine's `switch` lock is free. Blocking on the lock would deadlock, because
    /// the model checker runs all its threads on one OS thread.
    fn wait_until_unlocked(engine: &Engine) {
        while engine.switch.is_locked() {
            thread::yield_now();
        }
    }

    #[test]
    fn writes_resume_after_a_flush_that_races_with_another_edit() {
        interleave::explore("load", 100, || {
            let mut options = LsmOptions { log: false, threads: 0, ..LsmOptions::new(1) };
            options.pacer.sealed_stop = 2;
            let fs = Arc::new(SimFileSystem::new(1));
            let environment = LsmEnvironment::open(fs, "/data", options).expect("opens");
            let engine = environment.engine("engine");
            for value in 0..2 {
                engine.write(&put(b"key", &[value]), Durability::None).expect("writes");
                engine.seal_active();
            }
            assert_eq!(engine.pacer.rate(), Some(0), "two sealed memtables stop writes");

            let other = Arc::clone(&engine);
            let compaction = thread::spawn(move || {
                wait_until_unlocked(&other);
                other.commit_edit(&VersionEdit::default()).expect("commits");
            });
            thread::yield_now();
            wait_until_unlocked(&engine);
            engine.flush_sealed().expect("flushes");
            compaction.join().expect("does not panic");
            assert_eq!(engine.pacer.rate(), None);
        });
    }
}
