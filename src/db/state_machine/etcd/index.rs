//! The revision index, which lists the retained revisions of each key, newest first.
//!
//! | Key | Value |
//! |---|---|
//! | `00 70`, the document key with 1 added to each byte, `00`, the inverted revision (8, big-endian) | the header of the document's row, or empty for a delete |
//!
//! UTF-8 never contains `ff`, so adding 1 frees `00` as a terminator and preserves the key order.
//! The index holds no values, which makes counts and key listings cheap.

use kvstore_core::command::etcd::{RecordMeta, Revision};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::engine::{Direction, KeyRange, RESERVED_PREFIX, Reader, Scan};

use crate::state_machine::record::{RowKey, StoredDocument};

/// The key prefix of the index, and the exclusive end of its range.
pub(super) const INDEX: [u8; 2] = [RESERVED_PREFIX, b'p'];
pub(super) const INDEX_END: [u8; 2] = [RESERVED_PREFIX, b'p' + 1];

const REVISION_BYTES: usize = 8;

/// A scan seeks instead of stepping over more than this many entries of one key. A seek costs about
/// as much, because it opens every level of the engine.
const SKIPPED_MAX: usize = 32;

/// Returns the key of the entry for the write of `key` at `revision`.
pub(super) fn index_key(key: &[u8], revision: Revision) -> RowKey {
    let mut row = bound(key);
    row.push(0);
    row.extend(&(!revision).to_be_bytes());
    row
}

/// Returns the position that separates the entries of keys before `key` from all others.
fn bound(key: &[u8]) -> RowKey {
    let mut row = RowKey::with_capacity(INDEX.len() + key.len() + 1 + REVISION_BYTES);
    row.extend(INDEX);
    row.extend(key.iter().map(|byte| byte.saturating_add(1)));
    row
}

/// Splits the key of an entry into the shifted document key and the revision.
pub(super) fn parse(row: &[u8]) -> Result<(&[u8], Revision)> {
    let parts = row.strip_prefix(&INDEX).and_then(<[u8]>::split_last_chunk::<REVISION_BYTES>);
    match parts {
        Some(([key @ .., 0], revision)) => Ok((key, !Revision::from_be_bytes(*revision))),
        _ => Err(malformed()),
    }
}

/// Returns the revision of the first write of `key` after `revision`.
pub(super) fn next_write(
    engine: &dyn Reader,
    key: &[u8],
    revision: Revision,
) -> Result<Option<Revision>> {
    let newest = index_key(key, Revision::MAX);
    let end = index_key(key, revision);
    let mut rows = engine.scan(KeyRange::new(&newest, Some(&end)), Direction::Reverse)?;
    rows.next()?.map(|row| Ok(parse(row.key)?.1)).transpose()
}

/// The state of one key at a revision.
#[derive(Debug, Clone, Copy)]
pub(super) struct IndexEntry {
    /// `None` if the key did not exist.
    pub(super) meta: Option<RecordMeta>,
    /// True if the key was written again later, so that its document has another value.
    pub(super) is_superseded: bool,
}

/// Visits, in order, each key of a range that has index entries.
pub(super) struct IndexScan<'a> {
    engine: &'a dyn Reader,
    rows: Box<dyn Scan + 'a>,
    end: RowKey,
    revision: Revision,
    /// The shifted key of the last entry that was read.
    shifted: Vec<u8>,
    /// The key that [`Self::next`] has returned last.
    key: Vec<u8>,
    /// The rows that were read since [`Self::take_rows_read`].
    rows_read: usize,
}

impl<'a> IndexScan<'a> {
    pub(super) fn new(
        engine: &'a dyn Reader,
        keys: KeyRange<'_>,
        revision: Revision,
    ) -> Result<Self> {
        let end = keys.end.map_or_else(|| RowKey::from(&INDEX_END), bound);
        let rows =
            engine.scan(KeyRange::new(&bound(keys.start), Some(&end)), Direction::Forward)?;
        Ok(Self { engine, rows, end, revision, shifted: Vec::new(), key: Vec::new(), rows_read: 0 })
    }

    /// Advances to the next key, and returns its state at the scan's revision. A key that was
    /// created later is reported as missing, so that each call reads a bounded number of rows.
    pub(super) fn next(&mut self) -> Result<Option<IndexEntry>> {
        let mut skipped = 0;
        loop {
            let Some(row) = self.rows.next()? else { return Ok(None) };
            self.rows_read += 1;
            let (shifted, revision) = parse(row.key)?;

            if shifted != self.shifted {
                self.shifted.clear();
                self.shifted.extend_from_slice(shifted);
                self.key.clear();
                self.key.extend(shifted.iter().map(|byte| byte.wrapping_sub(1)));

                let is_superseded = revision > self.revision;
                let meta = if is_superseded { self.read_older()? } else { meta_of(row.value)? };
                return Ok(Some(IndexEntry { meta, is_superseded }));
            }

            skipped += 1;
            if skipped > SKIPPED_MAX {
                let mut next_key = bound(&self.key);
                next_key.push(1);
                self.rows = self
                    .engine
                    .scan(KeyRange::new(&next_key, Some(&self.end)), Direction::Forward)?;
            }
        }
    }

    /// Makes [`Self::next`] continue at `key`, which must follow the current key.
    pub(super) fn seek(&mut self, key: &[u8]) -> Result<()> {
        debug_assert!(key > &self.key[..], "a scan only moves forward");
        self.rows =
            self.engine.scan(KeyRange::new(&bound(key), Some(&self.end)), Direction::Forward)?;
        Ok(())
    }

    /// Returns the current key.
    pub(super) fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the number of rows that were read since the last call. A seek counts as several.
    pub(super) fn take_rows_read(&mut self) -> usize {
        std::mem::take(&mut self.rows_read)
    }

    /// Seeks to the current key's last write up to the scan's revision.
    fn read_older(&mut self) -> Result<Option<RecordMeta>> {
        self.rows_read += SKIPPED_MAX;

        let start = index_key(&self.key, self.revision);
        let end = index_key(&self.key, 0);
        let mut rows = self.engine.scan(KeyRange::new(&start, Some(&end)), Direction::Forward)?;
        rows.next()?.map_or(Ok(None), |row| meta_of(row.value))
    }
}

pub(super) fn meta_of(header: &[u8]) -> Result<Option<RecordMeta>> {
    if header.is_empty() {
        return Ok(None);
    }
    StoredDocument::decode(header).map(|stored| Some(stored.meta())).ok_or_else(malformed)
}

fn malformed() -> Error {
    Error::new(Reason::Corruption, "an entry of the revision index is malformed")
}
