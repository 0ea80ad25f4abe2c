//! Scans documents in the order of a secondary index.

use std::sync::Arc;

use kvstore_json::SORT_KEY_END;

use super::{ScannedDocument, ShardReader, Source, scanned};
use crate::error::{Error, Reason, Result};
use crate::state_machine::indexes::rows::CATALOG;
use crate::state_machine::indexes::{ShardCatalog, ShardIndex};
use crate::state_machine::record::DOCUMENT;
use crate::storage::{Direction, EntryRef, KeyRange, Reader, Scan};
use crate::util::coding::Cursor;

/// The entries of one index that agree in their scope and in their leading fields.
pub(crate) struct IndexRange<'a> {
    pub(crate) index: &'a ShardIndex,
    pub(crate) scope: &'a [u8],
    /// The sort keys of all fields, or of all but the last if `is_ordered` is true.
    pub(crate) equal: Vec<u8>,
    /// True if the last field varies, and orders the documents.
    pub(crate) is_ordered: bool,
    /// The inclusive start of the part of the entries' keys that follows `equal`.
    pub(crate) start: Vec<u8>,
    /// The exclusive end of that part.
    pub(crate) end: Vec<u8>,
}

/// A running scan of an index, which looks up the document of each entry.
pub(crate) struct IndexScan<'a> {
    reader: &'a ShardReader,
    range: &'a IndexRange<'a>,
    entries: Box<dyn Scan + 'a>,
    /// The length of the prefix that all entries of the scan share.
    prefix_bytes: usize,
    /// The key and the value of the current document's row.
    row_key: Vec<u8>,
    row: Vec<u8>,
}

impl IndexRange<'_> {
    /// Returns the bound that `key` has among the entries with `sort_key`, which is empty unless the
    /// range is ordered. The key may lie outside the scope.
    pub(crate) fn bound(&self, sort_key: &[u8], key: &[u8]) -> Vec<u8> {
        let rest = match key.strip_prefix(self.scope) {
            Some(rest) => rest,
            None if key < self.scope => &[],
            None => &[SORT_KEY_END],
        };
        [sort_key, rest].concat()
    }
}

impl ShardReader {
    /// Returns the shard's indexes in the state that this reader sees.
    ///
    /// # Errors
    ///
    /// As [`Self::scan`].
    pub(crate) fn indexes(&self) -> Result<Arc<ShardCatalog>> {
        // Encoding a catalog is much cheaper than decoding one, which parses its pointers.
        if let Some(recent) = &self.recent_indexes {
            let expected = recent.encode();
            let mut is_current = false;
            self.rows().get_with(&CATALOG, &mut |row| is_current = row.value == expected)?;
            if is_current {
                return Ok(Arc::clone(recent));
            }
        }

        Ok(Arc::new(ShardCatalog::read(self.rows())?.unwrap_or_default()))
    }

    /// Starts a scan of the documents that have an entry in `range`.
    ///
    /// # Errors
    ///
    /// As [`Self::scan`].
    pub(crate) fn scan_index<'a>(
        &'a self,
        range: &'a IndexRange<'a>,
        direction: Direction,
    ) -> Result<IndexScan<'a>> {
        debug_assert!(
            matches!(self.source, Source::View(_)),
            "entries and documents must be read from one state"
        );
        debug_assert!(range.index.is_ready(), "only a complete index finds all documents");

        let prefix = [&range.index.entry_prefix(range.scope)[..], &range.equal].concat();
        let start = [&prefix[..], &range.start].concat();
        let end = [&prefix[..], &range.end].concat();
        let entries = self.rows().scan(KeyRange::new(&start, Some(&end)), direction)?;

        Ok(IndexScan {
            reader: self,
            range,
            entries,
            prefix_bytes: prefix.len(),
            row_key: Vec::new(),
            row: Vec::new(),
        })
    }

    fn rows(&self) -> &dyn Reader {
        match &self.source {
            Source::Engine(engine) => &**engine,
            Source::View(view) => view.reader(),
        }
    }
}

impl IndexScan<'_> {
    /// Returns the next document with its sort key, which is empty unless the range is ordered.
    ///
    /// # Errors
    ///
    /// Engine read errors; CORRUPTION if an entry has no document.
    pub(crate) fn next(&mut self) -> Result<Option<(&[u8], ScannedDocument<'_>)>> {
        let Self { reader, range, entries, prefix_bytes, row_key, row } = self;
        let Some(entry) = entries.next()? else { return Ok(None) };

        let sort_bytes = if range.is_ordered { Cursor::new(entry.value).varint() } else { Some(0) };
        let parts = sort_bytes.and_then(|bytes| {
            entry.key[*prefix_bytes..].split_at_checked(usize::try_from(bytes).ok()?)
        });
        let (sort_key, rest) = parts.ok_or_else(|| corrupt(range.index))?;

        row_key.clear();
        row_key.push(DOCUMENT);
        row_key.extend_from_slice(range.scope);
        row_key.extend_from_slice(rest);

        let mut expires_at = None;
        let exists = reader.rows().get_with(row_key, &mut |document| {
            document.value.clone_into(row);
            expires_at = document.expires_at;
        })?;
        if !exists {
            return Err(corrupt(range.index));
        }

        let document = EntryRef { key: row_key, value: row, expires_at };
        Ok(Some((sort_key, scanned(document, reader.resolved_intents(), reader.now)?)))
    }
}

fn corrupt(index: &ShardIndex) -> Error {
    let message = format!(
        "the index {} has an entry that matches no document; run `kvstore cluster check`",
        index.definition.name()
    );
    Error::new(Reason::Corruption, message)
}
