//! Scans the keys that the engine has at a revision, with work that does not grow with the history
//! before that revision.
//!
//! The documents have no history but include the values, whereas the revision index has no values
//! but includes every retained write. A scan of the current state therefore starts on the documents,
//! and moves to the index if its caller does not use their values. In the index, a scan skips a long
//! run of deleted keys as a leapfrog join does: a key can exist at a revision only if it has a
//! document or has changed since.
//!
//! The limits here affect the work budget, so changing them needs a new cluster version.

use std::collections::BTreeSet;

use kvstore_core::command::etcd::{RecordMeta, Revision};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::Value;
use kvstore_storage::engine::{Direction, KeyRange, Reader, Scan};

use super::index::{IndexEntry, IndexScan};
use super::keyspace::{LiveKey, ROW_COST_BYTES};
use crate::state_machine::change_log::change_key;
use crate::state_machine::events::changed_keys;
use crate::state_machine::record::{
    CHANGES_END, DOCUMENTS_END, RowKey, StoredDocument, document_key,
};
use crate::state_machine::work::WorkBudget;
use crate::test_mode::is_unit_test;

/// A historical scan skips no keys if the changes after its revision exceed this size.
const LATER_BYTES_MAX: usize = 4 << 20;

/// A scan leaves the documents after it has read more bytes of values than this in vain.
fn unused_bytes_max() -> usize {
    if is_unit_test() { 1 } else { 4 << 10 }
}

/// A scan skips a run of deleted keys after this many index rows, which cost more than its seeks.
fn dead_run_max() -> usize {
    if is_unit_test() { 2 } else { 128 }
}

/// The state that a scan reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ScanMode {
    /// The current state.
    Current,
    /// The state at `revision`, which `later_changes` follow.
    Historical { revision: Revision, later_changes: u64 },
    /// The state at a revision, from every key of the index, as cluster version 4 requires.
    Exhaustive(Revision),
}

/// The rows that a scan is reading, with the state of its current key.
enum Source<'a> {
    Documents { rows: Box<dyn Scan + 'a>, meta: RecordMeta, value: Value },
    Index { rows: Box<IndexScan<'a>>, entry: IndexEntry },
    Ended,
}

/// Visits in order all keys of a range that exist at a revision, and some that do not.
pub(super) struct KeyScan<'a> {
    engine: &'a dyn Reader,
    work: &'a WorkBudget,
    keys: KeyRange<'a>,
    mode: ScanMode,
    source: Source<'a>,
    /// The current key, while the source is the documents.
    key: Vec<u8>,
    unused_bytes: usize,
    /// The index rows that were read since the last existing key or seek.
    dead_run: usize,
    /// The index rows of all long runs so far.
    dead_rows: usize,
    /// The keys of the range that have changed after the scan's revision, once they are known.
    changed: Option<BTreeSet<Vec<u8>>>,
}

impl<'a> KeyScan<'a> {
    /// Positions a scan at the first key of `keys`.
    pub(super) fn new(
        engine: &'a dyn Reader,
        work: &'a WorkBudget,
        keys: KeyRange<'a>,
        mode: ScanMode,
    ) -> Result<Self> {
        let mut scan = Self {
            engine,
            work,
            keys,
            mode,
            source: Source::Ended,
            key: Vec::new(),
            unused_bytes: 0,
            dead_run: 0,
            dead_rows: 0,
            changed: (mode == ScanMode::Current).then(BTreeSet::new),
        };

        match mode {
            ScanMode::Current => scan.read_document(documents(engine, keys)?)?,
            ScanMode::Historical { revision, .. } | ScanMode::Exhaustive(revision) => {
                scan.open_index(keys.start, revision)?;
            }
        }
        Ok(scan)
    }

    /// Returns the current key, with its state if it exists. Returns `None` at the end of the range.
    #[inline]
    pub(super) fn current(&self) -> Option<(&[u8], Option<LiveKey<'_>>)> {
        match &self.source {
            Source::Documents { meta, value, .. } => {
                Some((&self.key, Some(LiveKey::Document { key: &self.key, meta: *meta, value })))
            }
            Source::Index { rows, entry } => {
                let key = rows.key();
                let IndexEntry { meta, is_superseded } = *entry;
                Some((key, meta.map(|meta| LiveKey::Indexed { key, meta, is_superseded })))
            }
            Source::Ended => None,
        }
    }

    /// Moves to the next key. `was_value_used` refers to the current key.
    pub(super) fn advance(&mut self, was_value_used: bool) -> Result<()> {
        match std::mem::replace(&mut self.source, Source::Ended) {
            Source::Documents { rows, value, .. } => {
                self.work.charge(ROW_COST_BYTES);
                if !was_value_used {
                    self.unused_bytes += value.bytes().len();
                }

                if self.unused_bytes > unused_bytes_max() {
                    self.open_index(&successor(&self.key), Revision::MAX)
                } else {
                    self.read_document(rows)
                }
            }
            Source::Index { rows, entry } => self.advance_index(rows, entry.meta.is_some()),
            Source::Ended => Ok(()),
        }
    }

    fn read_document(&mut self, mut rows: Box<dyn Scan + 'a>) -> Result<()> {
        let Some(row) = rows.next()? else { return Ok(()) };
        self.work.charge_read(row.value.len());
        self.key.clear();
        self.key.extend_from_slice(&row.key[1..]);

        let stored = StoredDocument::decode(row.value).ok_or_else(|| malformed("a document"))?;
        let meta = stored.meta();
        let value = stored.value();
        self.source = Source::Documents { rows, meta, value };
        Ok(())
    }

    fn open_index(&mut self, start: &[u8], revision: Revision) -> Result<()> {
        let keys = KeyRange::new(start, self.keys.end);
        let mut rows = Box::new(IndexScan::new(self.engine, keys, revision)?);
        if let Some(entry) = rows.next()? {
            self.source = Source::Index { rows, entry };
        }
        Ok(())
    }

    #[inline]
    fn advance_index(&mut self, mut rows: Box<IndexScan<'a>>, was_live: bool) -> Result<()> {
        if was_live {
            self.dead_run = 0;
        } else if self.dead_run >= dead_run_max() && !self.skip_dead_run(&mut rows)? {
            return Ok(());
        }

        let entry = rows.next()?;
        let rows_read = rows.take_rows_read();
        self.dead_run += rows_read;

        // History counts against the much larger limit on reads, so that it does not reduce the
        // number of current keys that a transaction may examine.
        if self.mode == ScanMode::Current {
            self.work.charge(usize::from(was_live) * ROW_COST_BYTES);
            self.work.charge_read(rows_read * ROW_COST_BYTES);
        } else {
            self.work.charge(rows_read * ROW_COST_BYTES);
        }

        if let Some(entry) = entry {
            self.source = Source::Index { rows, entry };
        }
        Ok(())
    }

    /// Seeks to the next key that may exist, if that key is known. Returns false if none is left.
    #[cold]
    fn skip_dead_run(&mut self, rows: &mut IndexScan<'a>) -> Result<bool> {
        // The later changes are read only once the deleted keys have cost about as much.
        self.dead_rows += std::mem::take(&mut self.dead_run);
        if let ScanMode::Historical { revision, later_changes } = self.mode
            && self.changed.is_none()
            && self.dead_rows as u64 / 4 >= later_changes
        {
            self.changed = self.changed_after(revision)?;
            if self.changed.is_none() {
                self.mode = ScanMode::Exhaustive(revision);
            }
        }
        let Some(changed) = &self.changed else { return Ok(true) };

        let start = successor(rows.key());
        let next_changed = changed.range(start.clone()..).next().map(Vec::as_slice);
        let between = KeyRange::new(&start, next_changed.or(self.keys.end));
        let mut documents = documents(self.engine, between)?;
        let document = documents.next()?.inspect(|row| self.work.charge_read(row.value.len()));

        let Some(next) = document.map(|row| &row.key[1..]).or(next_changed) else {
            return Ok(false);
        };
        rows.seek(next)?;
        Ok(true)
    }

    /// Returns the keys of the range that have changed after `revision`, or `None` if those changes
    /// are too large.
    fn changed_after(&self, revision: Revision) -> Result<Option<BTreeSet<Vec<u8>>>> {
        let start = change_key(revision + 1);
        let later = KeyRange::new(&start, Some(&CHANGES_END));
        let mut rows = self.engine.scan(later, Direction::Forward)?;

        let mut changed = BTreeSet::new();
        let mut bytes = 0;
        while let Some(row) = rows.next()? {
            self.work.charge_read(row.value.len());
            bytes += row.value.len();
            if bytes > LATER_BYTES_MAX {
                return Ok(None);
            }

            let keys = changed_keys(row.value).ok_or_else(|| malformed("a change"))?;
            let keys = keys.into_iter().map(str::as_bytes).filter(|key| self.keys.contains(key));
            changed.extend(keys.map(<[u8]>::to_vec));
        }
        Ok(Some(changed))
    }
}

fn documents<'a>(engine: &'a dyn Reader, keys: KeyRange<'_>) -> Result<Box<dyn Scan + 'a>> {
    let start = document_key(keys.start);
    let end = keys.end.map_or_else(|| RowKey::from(&DOCUMENTS_END), document_key);
    Ok(engine.scan(KeyRange::new(&start, Some(&end)), Direction::Forward)?)
}

/// Returns the smallest key after `key`.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

fn malformed(what: &str) -> Error {
    Error::new(Reason::Corruption, format!("the stored record of {what} is malformed"))
}
