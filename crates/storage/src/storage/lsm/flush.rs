//! Flushes sealed memtables to level 0 tables, oldest first. They are flushed one at a time unless
//! disk space is short (`flush_space.rs`).
//!
//! 1. Write and sync the table.
//! 2. Commit a manifest edit that records the table, its last seqno and clock, and the position up
//!    to which the engine no longer needs the log. A crash before this step leaves an orphan file,
//!    which the next open deletes.
//! 3. Install the new tree, so that readers use the table instead of the memtable.
//! 4. Release the flushed records in the log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::engine::Engine;
use super::key::{InternalEntry, KeyHash};
use super::memtable::{Memtable, MemtableCursor, ReadPoint};
use super::table::{TableBuilder, TableMetadata, TableUid};
use super::tree::SealedMemtable;
use super::version::{AddedTable, FlushPoint, Version, VersionEdit};
use crate::storage::{Error, KeyRange, Result, Seqno};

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
                .and_then(|group| self.flush_group(group, &tree.version.flushed()))
                .map_err(|error| self.poison_if_fatal(error));
            let lacks_space = matches!(flushed, Err(Error::DiskFull { .. }));
            self.set_flush_lacks_space(lacks_space && self.shared.log().is_none());
            flushed?;
        }
    }

    /// Atomically flushes the oldest sealed memtables, which `group` lists newest first.
    fn flush_group(&self, group: &[&SealedMemtable], before: &FlushPoint) -> Result<()> {
        let ReadPoint { seqno, clock } = group[0].memtable.read_point();
        let log = group[0].log_end.max(before.log);
        let mut edit = VersionEdit {
            flushed: Some(FlushPoint { seqno, clock, log }),
            ..VersionEdit::default()
        };

        let memtables: Vec<_> = group.iter().map(|sealed| &*sealed.memtable).collect();
        let mut paths = Vec::new();
        let written = memtables.iter().enumerate().rev().try_for_each(|(position, memtable)| {
            let newer = &memtables[..position];
            let has_entries = visit_live(memtable, newer, |_| Err(())).is_err();
            if has_entries || memtable.counts().range_deletions > 0 {
                let (number, uid) = self.directory.allocate();
                let path = self.directory.table_path(number);
                paths.push(path.clone());
                let metadata = self.write_table(&path, uid, memtable, newer)?;
                self.counters.count_flush(metadata.size_bytes);
                edit.added.push(AddedTable { level: 0, number, metadata });
            }
            Ok(())
        });

        if let Err(error) = written.and_then(|()| self.commit_edit(&edit)) {
            // After a failed commit, the manifest may reference the tables. In that case keep the
            // files, and let recovery decide.
            if self.manifest_is_healthy() {
                for path in paths {
                    let _ = self.shared.fs.remove(&path);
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

    /// Writes the live entries and the range deletions. Views do not need older versions in the
    /// table, because they pin the memtable itself.
    fn write_table(
        &self,
        path: &std::path::Path,
        uid: TableUid,
        memtable: &Memtable,
        newer: &[&Memtable],
    ) -> Result<TableMetadata> {
        let options = self.shared.options.table_options(0);
        let mut builder = TableBuilder::create(&*self.shared.fs, path, uid, options)?;
        visit_live(memtable, newer, |entry| builder.add(entry, KeyHash::of(entry.key)))?;
        for run in memtable.range_deletions().iter() {
            for (start, end, seqno) in &run.deletions {
                builder.add_range_deletion(start, end, *seqno)?;
            }
        }
        builder.finish()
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

/// Visits the newest version of each key in `memtable`, until `visit` fails. Omits the keys that a
/// later range deletion covers, and the keys that one of the `newer` memtables has changed.
pub(super) fn visit_live<E>(
    memtable: &Memtable,
    newer: &[&Memtable],
    mut visit: impl FnMut(&InternalEntry<'_>) -> std::result::Result<(), E>,
) -> std::result::Result<(), E> {
    let is_shadowed = |key: &[u8]| {
        newer.iter().any(|newer| {
            let at = newer.read_point().seqno;
            newer.newest_covering(key, at).is_some() || newer.get(key, KeyHash::of(key), at, |_| ())
        })
    };

    let mut cursor = MemtableCursor::new(memtable, KeyRange::ALL);
    let mut last: Option<Vec<u8>> = None;
    let newest = memtable.read_point().seqno;
    let mut there = cursor.seek_to_first();
    while there && let Some(entry) = cursor.entry() {
        if last.as_deref() != Some(entry.key) {
            let key = last.get_or_insert_default();
            key.clear();
            key.extend_from_slice(entry.key);
            let covered = memtable.newest_covering(entry.key, newest);
            if covered.is_none_or(|deletion| deletion < entry.seqno) && !is_shadowed(entry.key) {
                visit(&entry)?;
            }
        }
        there = cursor.next();
    }
    Ok(())
}
