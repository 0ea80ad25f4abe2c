//! One engine: its tree, its locks, and the reason why it may refuse writes. Its phases are in
//! `write.rs`, `flush.rs`, `compact.rs`, `checkpoint.rs`, `recovery.rs` and `status.rs`. This file
//! has what they share.
//!
//! # Locks, in the order in which they may be taken
//!
//! | lock | held | over |
//! |---|---|---|
//! | `flushing` | by one flush at a time | writing a table, the manifest |
//! | `running` | while a compaction is picked | reading range deletions |
//! | `writer` | by one writer at a time | memory only, and taking a place in the log |
//! | `manifest` | while an edit is made durable | a sync |
//! | `switch` | while the tree is replaced | reporting its load to the pacer |
//!
//! Readers take none of them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use parking_lot::{Condvar, Mutex};

use super::catalogue::EngineId;
use super::compaction::pacer::{Load, Pacer};
use super::compaction::picker::{RunningCompactions, debt_bytes};
use super::files::TableDirectory;
use super::manifest::Manifest;
use super::memtable::{Memtable, ReadPoint};
use super::shared::{Failure, Shared, changed_nothing};
use super::status::EngineCounters;
use super::tree::Tree;
use super::version::VersionEdit;
use crate::storage::{Error, Result, Seqno};
use crate::util::interleave;
use crate::wal::{Owner, Position};

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Engine {
    // Constant.
    id: EngineId,
    pub(super) shared: Arc<Shared>,
    pub(super) directory: Arc<TableDirectory>,
    // Own synchronisation.
    tree: ArcSwap<Tree>,
    /// The newest write that is known to survive a power loss.
    durable: AtomicU64,
    failure: Failure,
    aborted: AtomicBool,
    pub(super) wants_space: AtomicBool,
    pub(super) wants_flush: AtomicBool,
    pub(super) figures: EngineCounters,
    pub(super) pacer: Pacer,
    // Locks, see above.
    pub(super) flushing: Mutex<()>,
    /// The compactions that run.
    pub(super) running: Mutex<RunningCompactions>,
    pub(super) writer: Mutex<Writer>,
    manifest: Mutex<Manifest>,
    switch: Mutex<()>,
    /// The last failure of background work that may go away by itself. `progress` is signalled with
    /// each change, and whenever the tree becomes lighter.
    pub(super) trouble: Mutex<Option<Error>>,
    pub(super) progress: Condvar,
    /// The first damage that was met.
    pub(super) damage: Arc<FirstCorruption>,
}

/// The first damage that calls or background work have met.
#[derive(Debug, Default)]
pub(super) struct FirstCorruption(OnceLock<Error>);

impl FirstCorruption {
    /// Remembers the error if it is the first one that tells of damage.
    #[cold]
    pub(super) fn note(&self, error: &Error) {
        if matches!(error, Error::Corruption { .. }) {
            let _ = self.0.set(error.clone());
        }
    }

    pub(super) fn first(&self) -> Option<Error> {
        self.0.get().cloned()
    }
}

/// The state of the one writer.
#[derive(Debug)]
pub(super) struct Writer {
    /// The newest write.
    pub(super) last: Seqno,
    /// Its place in the log, if it has one.
    pub(super) position: Option<Position>,
}

impl Engine {
    /// Starts from the version in the manifest.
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
            figures: EngineCounters::default(),
            pacer,
            flushing: Mutex::new(()),
            running: Mutex::default(),
            writer: Mutex::new(Writer { last: flushed.seqno, position: None }),
            manifest: Mutex::new(manifest),
            switch: Mutex::new(()),
            trouble: Mutex::new(None),
            progress: Condvar::new(),
            damage: Arc::default(),
        });
        engine.report_load();
        engine
    }

    pub(super) const fn id(&self) -> EngineId {
        self.id
    }

    /// Returns its owner in the log.
    pub(super) const fn owner(&self) -> Owner {
        Owner(self.id.0)
    }

    /// The tree, for a short read.
    #[inline]
    pub(super) fn tree(&self) -> arc_swap::Guard<Arc<Tree>> {
        self.tree.load()
    }

    /// Returns the tree and the moment to read at, for a short read. The tree comes first, see
    /// [`Tree`].
    #[inline]
    pub(super) fn pin(&self) -> (arc_swap::Guard<Arc<Tree>>, ReadPoint) {
        let tree = self.tree();
        interleave::at("tree");
        let moment = tree.moment();
        interleave::at("tree");
        (tree, moment)
    }

    /// Returns the tree and the moment to read at, to keep.
    pub(super) fn pin_owned(&self) -> (Arc<Tree>, ReadPoint) {
        let (tree, moment) = self.pin();
        (arc_swap::Guard::into_inner(tree), moment)
    }

    /// The tree, to keep.
    pub(super) fn tree_owned(&self) -> Arc<Tree> {
        self.tree.load_full()
    }

    /// Makes the edit durable, then switches to the tree that it leads to.
    pub(super) fn commit_edit(&self, edit: &VersionEdit) -> Result<()> {
        let mut manifest = self.manifest.lock();
        let version = manifest.commit(edit)?;
        self.replace_tree(|tree| tree.with_version(version));
        drop(manifest);
        self.note_progress();
        Ok(())
    }

    /// Replaces the tree and reports its load to the pacer.
    ///
    /// Both happen under one lock. Otherwise the report for an older tree could arrive last and
    /// stop writes for good, because no flush or compaction would be left to report again.
    fn replace_tree(&self, next: impl FnOnce(&Tree) -> Tree) {
        let _switch = self.switch.lock();
        self.tree.store(Arc::new(next(&self.tree.load())));
        self.report_load();
    }

    /// True if memtables wait for their flush.
    pub(super) fn has_sealed(&self) -> bool {
        !self.tree().sealed.is_empty()
    }

    /// Reports the load of the tree to the pacer.
    fn report_load(&self) {
        let tree = self.tree();
        let mut load = Load { sealed: tree.sealed.len(), ..Load::default() };
        // A caller that compacts by hand must not wait for itself.
        if self.shared.options.compaction {
            load.l0_tables = tree.version.level(0).tables().len();
            load.debt_bytes = debt_bytes(&tree.version, &self.shared.options.picker);
        }
        interleave::at("load");
        self.pacer.report(load);
    }

    /// True if the content of the manifest on disk is known: no write to it has failed.
    pub(super) fn manifest_is_sound(&self) -> bool {
        self.manifest.lock().poison().is_none()
    }

    /// Seals the active memtable and begins a new one. The caller holds the lock of writers, and
    /// all writes in the active memtable are published.
    pub(super) fn seal(&self, _writer: &mut Writer, log_end: Position) {
        self.replace_tree(|tree| tree.with_active(Arc::new(tree.active.next()), log_end));
    }

    /// Records that everything up to `seqno` is durable.
    pub(super) fn note_durable(&self, seqno: Seqno) {
        self.durable.fetch_max(seqno.0, Ordering::AcqRel);
    }

    /// Returns the newest write that is known to be durable.
    pub(super) fn known_durable(&self) -> Seqno {
        Seqno(self.durable.load(Ordering::Acquire))
    }

    /// Fails if this engine or the whole environment refuses writes.
    pub(super) fn check_alive(&self) -> Result<()> {
        self.failure.check()?;
        self.shared.failure.check()
    }

    pub(super) fn is_alive(&self) -> bool {
        !self.failure.is_set() && !self.shared.failure.is_set()
    }

    /// Returns why this engine refuses writes. Failures that all engines share are not included.
    pub(super) fn why_dead(&self) -> Option<String> {
        self.failure.cause()
    }

    /// Refuses all writes from here on.
    pub(super) fn poison(&self, cause: &str) {
        self.failure.set(cause);
        self.note_progress();
    }

    /// Refuses further writes if the error of a flush or compaction demands it. Returns the error.
    pub(super) fn judge(&self, error: Error) -> Error {
        let error = super::shared::name_shortage(error);
        if !changed_nothing(&error) {
            self.poison(&error.to_string());
        }
        error
    }

    /// Wakes the threads that wait for the tree to become lighter.
    pub(super) fn note_progress(&self) {
        // Under the lock, so that no thread checks before this call and waits after it.
        let _trouble = self.trouble.lock();
        self.progress.notify_all();
    }

    /// Tells background work to give up soon.
    pub(super) fn abort(&self) {
        self.aborted.store(true, Ordering::Release);
        self.note_progress();
    }

    pub(super) const fn aborted(&self) -> &AtomicBool {
        &self.aborted
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.aborted.load(Ordering::Acquire)
    }

    /// Lets the next search for compactions also find those that only save space.
    pub(super) fn want_space(&self) {
        self.wants_space.store(true, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use shuttle::thread;

    use super::*;
    use crate::storage::Durability;
    use crate::storage::lsm::{LsmEnvironment, LsmOptions};
    use crate::storage::testing::put;
    use crate::util::fs::sim::SimFileSystem;

    /// The model runs all its threads on one, so a thread must not block on a real lock.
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
