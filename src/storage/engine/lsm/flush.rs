//! Flushes sealed memtables to level 0 tables, oldest first. They are flushed one at a time unless
//! disk space is short (`flush_space.rs`). Append-only keys may bypass level 0 (`append_only.rs`).
//!
//! 1. Write and sync the table.
//! 2. Commit a manifest edit that records the table, its last seqno and clock, and the position up
//!    to which the engine no longer needs the log. A crash before this step leaves an orphan file,
//!    which the next open deletes.
//! 3. Install the new tree, so that readers use the table instead of the memtable.
//! 4. Release the flushed records in the log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::append_only;
use super::engine::Engine;
use super::files::FileNumber;
use super::key::{InternalEntry, KeyHash};
use super::memtable::{Memtable, MemtableCursor, ReadPoint};
use super::options::TableOptions;
use super::table::TableBuilder;
use super::tree::SealedMemtable;
use super::version::{AddedTable, FlushPoint, LAST_LEVEL, Version, VersionEdit};
use crate::engine::{Error, KeyRange, Result, Seqno};

impl Engine {
    /// Durably flushes all writes so far to tables.
    pub(super) fn flush(&self) -> Result<()> {
        self.check_alive()?;
        self.check_seal_space()?;
        self.seal_active();
        let flushed = self.flush_sealed();
        // The error is returned to the caller, so it is not recorded as a background error.
        flushed.inspect(|()| _ = self.directory.remove_garbage())
    }

    /// Durably flushes all writes so far, and no later writes. Invokes the callback `taken` as soon
    /// as the set of writes is fixed, before any table is written. Returns the tree version that
    /// contains exactly these writes.
    pub(super) fn flush_at(&self, taken: &mut dyn FnMut()) -> Result<Arc<Version>> {
        self.check_alive()?;
        self.check_seal_space()?;
        // The lock keeps other flushes from adding later writes to the version.
        let flushing = self.flushing.lock();
        self.seal_active();
        let newest = self.tree().sealed.first().map(|sealed| sealed.memtable.read_point().seqno);
        taken();
        let flushed = self.flush_upto(newest.unwrap_or_default());
        drop(flushing);
        flushed.inspect(|_| _ = self.directory.remove_garbage())
    }

    /// Flushes as a background job.
    pub(super) fn flush_in_background(&self) {
        if self.wants_flush.swap(false, Ordering::AcqRel) && self.check_seal_space().is_ok() {
            self.seal_active();
        }
        let outcome = if self.is_alive() { self.flush_sealed() } else { Ok(()) };
        self.note_outcome(outcome);
    }

    /// Schedules a flush of the memtables, even if they are not full.
    pub(super) fn want_flush(&self) {
        self.wants_flush.store(true, Ordering::Release);
        self.shared.queue.flush_due(self.id());
    }

    /// Makes the active memtable immutable if it has received any write, even an empty batch that
    /// only advanced the clock used for key expiry.
    pub(super) fn seal_active(&self) {
        let mut writer = self.writer.lock();
        let tree = self.tree_owned();
        let before = match tree.sealed.first() {
            Some(sealed) => sealed.memtable.read_point().seqno,
            None => tree.version.flushed().seqno,
        };
        if tree.seqno() > before {
            let log_end = self.log_end();
            self.seal(&mut writer, log_end);
        }
    }

    /// Flushes the sealed memtables, the oldest first.
    pub(super) fn flush_sealed(&self) -> Result<()> {
        let _flushing = self.flushing.lock();
        self.flush_upto(Seqno(u64::MAX)).map(drop)
    }

    /// Flushes the sealed memtables whose last seqno is at most `newest`, and returns the resulting
    /// version. The caller must hold the `flushing` lock.
    fn flush_upto(&self, newest: Seqno) -> Result<Arc<Version>> {
        loop {
            let tree = self.tree_owned();
            let due = |sealed: &&Arc<SealedMemtable>| sealed.memtable.read_point().seqno <= newest;
            let due: Vec<_> = tree.sealed.iter().filter(due).map(|sealed| &**sealed).collect();
            if due.is_empty() {
                return Ok(Arc::clone(&tree.version));
            }

            let flushed = self
                .select_for_flush(&due)
                .and_then(|group| self.flush_group(group, &tree.version))
                .map_err(|error| self.poison_if_fatal(error));
            let lacks_space = matches!(flushed, Err(Error::DiskFull { .. }));
            self.set_flush_lacks_space(lacks_space && self.shared.log().is_none());
            flushed?;
        }
    }

    /// Atomically flushes the oldest sealed memtables, which `group` lists newest first.
    fn flush_group(&self, group: &[&SealedMemtable], before: &Version) -> Result<()> {
        let ReadPoint { seqno, clock } = group[0].memtable.read_point();
        let log = group[0].log_end.max(before.flushed().log);

        let memtables: Vec<_> = group.iter().map(|sealed| &*sealed.memtable).collect();
        let mut outputs = FlushOutputs::new(self);
        let written = outputs.write(&memtables, before);
        let FlushOutputs { numbers, added, .. } = outputs;
        if !added.is_empty() {
            self.counters.count_flush(added.iter().map(|table| table.metadata.size_bytes).sum());
        }

        let flushed = Some(FlushPoint { seqno, clock, log });
        let edit = VersionEdit { added, removed: Vec::new(), flushed };
        if let Err(error) = written.and_then(|()| self.commit_edit(&edit)) {
            // After a failed commit, the manifest may reference the tables. In that case keep the
            // files, and let recovery decide.
            if self.manifest_is_healthy() {
                for number in numbers {
                    let _ = self.shared.fs.remove(&self.directory.table_path(number));
                }
            }
            return Err(error);
        }

        self.note_durable(seqno);
        if let Some(owner_log) = self.shared.log() {
            owner_log.release(self.owner(), log);
        }
        if self.shared.options.compaction {
            self.shared.queue.compaction_due(self.id());
        }
        Ok(())
    }

    /// Records the result of a background job, and wakes waiting threads.
    pub(super) fn note_outcome(&self, outcome: Result<()>) {
        let outcome = outcome.inspect_err(|error| self.corruption.note(error));
        if outcome.is_err() {
            self.counters.count_failure();
        }
        *self.background_error.lock() = outcome.err();
        self.notify_progress();
    }
}

/// Writes the tables of one flush.
pub(super) struct FlushOutputs<'a> {
    engine: &'a Engine,
    /// The file numbers of all tables, including an unfinished table.
    pub(super) numbers: Vec<FileNumber>,
    pub(super) added: Vec<AddedTable>,
    builder: Option<TableBuilder>,
}

impl<'a> FlushOutputs<'a> {
    pub(super) const fn new(engine: &'a Engine) -> Self {
        Self { engine, numbers: Vec::new(), added: Vec::new(), builder: None }
    }

    /// Writes `memtables`, which are newest first. Views do not need older versions of a key in the
    /// tables, because they pin the memtable itself.
    pub(super) fn write(&mut self, memtables: &[&Memtable], before: &Version) -> Result<()> {
        let bytes_min = append_only::table_bytes_min(self.engine.shared.options.table_bytes_max);
        if let [memtable] = memtables
            && append_only::can_append(memtable, before, bytes_min)
        {
            self.write_append_only(memtable)?;
            return self.write_level_zero(memtable, &[], &append_only::OTHER_KEYS);
        }

        for (position, memtable) in memtables.iter().enumerate().rev() {
            self.write_level_zero(memtable, &memtables[..position], &[KeyRange::ALL])?;
        }
        Ok(())
    }

    /// Writes the live entries in `ranges`, and all range deletions, to one table.
    pub(super) fn write_level_zero(
        &mut self,
        memtable: &Memtable,
        newer: &[&Memtable],
        ranges: &[KeyRange<'_>],
    ) -> Result<()> {
        let layout = self.engine.shared.options.table_options(0);
        for &range in ranges {
            visit_live(memtable, newer, range, |entry| {
                self.builder(&layout)?.add(entry, KeyHash::of(entry.key))
            })?;
        }

        for run in memtable.range_deletions().iter() {
            for (start, end, seqno) in &run.deletions {
                self.builder(&layout)?.add_range_deletion(start, end, *seqno)?;
            }
        }
        self.finish_table(0)
    }

    /// Writes the live append-only entries to tables of the last level.
    fn write_append_only(&mut self, memtable: &Memtable) -> Result<()> {
        let options = &self.engine.shared.options;
        let layout = options.append_only_table_options();
        let bytes_max = options.picker.table_bytes.min(options.table_bytes_max);

        visit_live(memtable, &[], append_only::KEYS, |entry| {
            let bytes = (entry.key.len() + entry.value.len()) as u64;
            if self.builder.as_ref().is_some_and(|table| table.size_bytes() + bytes > bytes_max) {
                self.finish_table(LAST_LEVEL)?;
            }
            self.builder(&layout)?.add(entry, KeyHash::of(entry.key))
        })?;
        self.finish_table(LAST_LEVEL)
    }

    /// Returns the unfinished table, or starts a table with the given layout.
    fn builder(&mut self, layout: &TableOptions) -> Result<&mut TableBuilder> {
        match &mut self.builder {
            Some(builder) => Ok(builder),
            empty => {
                let Engine { directory, shared, .. } = self.engine;
                let (number, uid) = directory.allocate();
                self.numbers.push(number);
                let path = directory.table_path(number);
                Ok(empty.insert(TableBuilder::create(&*shared.fs, &path, uid, layout.clone())?))
            }
        }
    }

    fn finish_table(&mut self, level: usize) -> Result<()> {
        let Some(builder) = self.builder.take() else { return Ok(()) };
        let number = *self.numbers.last().expect("every builder has a file number");
        self.added.push(AddedTable { level, number, metadata: builder.finish()? });
        Ok(())
    }
}

/// Visits the newest version of each key of `memtable` in `range`, until `visit` fails. Omits the
/// keys that a later range deletion covers, and the keys that one of the `newer` memtables has
/// changed.
pub(super) fn visit_live<E>(
    memtable: &Memtable,
    newer: &[&Memtable],
    range: KeyRange<'_>,
    mut visit: impl FnMut(&InternalEntry<'_>) -> std::result::Result<(), E>,
) -> std::result::Result<(), E> {
    let is_shadowed = |key: &[u8]| {
        newer.iter().any(|newer| {
            let at = newer.read_point().seqno;
            newer.newest_covering(key, at).is_some() || newer.get(key, KeyHash::of(key), at, |_| ())
        })
    };

    let newest = memtable.read_point().seqno;
    let runs = memtable.range_deletions();
    let mut deletions: Vec<_> = runs.iter().map(|run| &run.fragments).collect();

    let mut cursor = MemtableCursor::new(memtable, range).visible_at(Some(newest));
    let mut there = cursor.seek_to_first();
    while there && let Some(entry) = cursor.entry() {
        // Stop searching the runs that the cursor has passed. Most delete only metadata keys.
        deletions.retain(|run| run.fragments().last().is_some_and(|last| *entry.key < *last.end));
        let is_deleted =
            deletions.iter().any(|run| run.newest_covering(entry.key, newest) > Some(entry.seqno));
        if !is_deleted && !is_shadowed(entry.key) {
            visit(&entry)?;
        }
        there = cursor.next();
    }
    Ok(())
}
