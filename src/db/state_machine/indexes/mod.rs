//! Maintains a shard's local secondary indexes, and applies the steps of their online builds.
//! `docs/internals/indexes.md` describes the design.
//!
//! * A document that was written after its index entered the shard's catalog has the rows that
//!   `entries.rs` derives. So does a document whose key is before the index's backfill cursor.
//! * No other rows exist, except for those of the previous format after the cursor.
//! * All rows have the expiry time of their document.
//!
//! All replicas must stop at the same key, so changing a constant here needs a new cluster version.

pub(crate) mod audit;
pub mod cost;
mod entries;
mod prepared;
pub mod rows;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use kvstore_core::cluster::IndexCatalog;
use kvstore_core::command::{Backfill, IndexCommand};
use kvstore_core::error::Result;
use kvstore_json::Field;
use kvstore_storage::util::time::Timestamp;

pub use self::entries::ELEMENTS_MAX;
use self::entries::{DocumentEntries, has_elements, split_terms};
use self::rows::{END, ENTRY, REVERSE, row_prefix};
pub use self::rows::{IndexFormat, ShardCatalog, ShardIndex};
use super::CommandBatch;
use super::record::RowKey;
use super::update::json_of;
use crate::injected_bugs::{self, Bug};

/// The bytes of documents that one log entry may parse for indexes. A document counts once for each
/// indexed field, and the arrays and objects of an element index count again (`entries.rs`).
pub(super) const ENTRY_PARSED_BYTES_MAX: usize = 256 << 20;

/// A backfill step stops after parsing and writing this many bytes, so that it delays later writes
/// only briefly.
pub(crate) const BACKFILL_BYTES_MAX: usize = 1 << 20;

/// The work that a log entry has done for indexes.
#[derive(Default)]
pub(super) struct IndexWork {
    pub(super) parsed_bytes: usize,
    /// The size of the index rows in the batch.
    pub(super) written_bytes: usize,
    /// An upper bound on the index rows that the entry's prepared transactions will write later.
    pub(super) reserved_bytes: usize,
    /// True if the current command is applied even if it exceeds the entry's limits.
    pub(super) is_mandatory: bool,
    /// True if the current command is a plain put or delete. From cluster version 5, its index rows
    /// and hashes do not count against the entry's limits, because deferring it would reorder a
    /// session's writes. Batching bounds them instead ([`cost::worst_case`]).
    pub(super) is_plain_write: bool,
    /// The part of `written_bytes` that does not count for that reason.
    pub(super) exempt_bytes: usize,
    /// The indexes whose stored rows the batch deletes. After a recovery, the new cluster may use
    /// one of these ids for another index.
    dropped: Vec<u64>,
}

impl IndexWork {
    const fn total_bytes(&self) -> usize {
        self.parsed_bytes + self.written_bytes
    }
}

/// The properties of a document that determine its index rows.
#[derive(Clone, Copy)]
pub(super) struct IndexedContent<'a> {
    /// `None` for a raw value.
    pub(super) json: Option<&'a [u8]>,
    pub(super) expires_at: Option<Timestamp>,
}

impl CommandBatch<'_> {
    pub(super) fn index_command(&mut self, command: &IndexCommand) -> Result<()> {
        match command {
            IndexCommand::SetCatalog(catalog) => self.set_catalog(catalog),
            IndexCommand::Backfill(step) => self.backfill(step),
        }
    }

    /// Updates the indexes that cover `key` for its new `content`, or for its deletion. Returns the
    /// bytes that their rows count towards a quota, or 0 if the shard has no quotas.
    pub(super) fn update_indexes(
        &mut self,
        key: &[u8],
        content: Option<IndexedContent<'_>>,
    ) -> Result<usize> {
        let Some(catalog) = &self.head.indexes else { return Ok(0) };
        if catalog.covering(key).next().is_none() {
            return Ok(0);
        }

        // `apply_entry` discards a command that exceeds a limit, so its remaining work is wasted.
        if self.is_full() && !self.index_work.is_mandatory {
            return Ok(0);
        }

        let catalog = Arc::clone(catalog);
        catalog.covering(key).map(|index| self.update_index(index, key, content)).sum()
    }

    /// Returns the bytes that the current index rows of `key` count towards a quota.
    pub(super) fn stored_index_bytes(&self, key: &[u8]) -> Result<usize> {
        let mut bytes = 0;
        for index in self.head.indexes.iter().flat_map(|catalog| catalog.covering(key)) {
            let (terms, _) = self.reverse_row(index, &index.reverse_key(key))?.unwrap_or_default();
            bytes += cost::quota_bytes(index, key, &terms);
        }
        Ok(bytes)
    }

    /// Empties all indexes, which completes their builds because the shard has no documents. The
    /// caller also clears the batch's overlay.
    pub(super) fn forget_index_rows(&mut self) {
        let Some(catalog) = &mut self.head.indexes else { return };

        for index in &mut Arc::make_mut(catalog).indexes {
            index.complete_backfill();
        }
        self.batch.delete_range(&ENTRY, &END);
    }

    fn reverse_row(
        &self,
        index: &ShardIndex,
        row_key: &RowKey,
    ) -> Result<Option<(Bytes, Option<Timestamp>)>> {
        let was_dropped =
            self.index_work.dropped.contains(&index.id) && !self.rows.contains_key(row_key);
        if was_dropped { Ok(None) } else { self.row_with_expiry(row_key) }
    }

    fn update_index(
        &mut self,
        index: &ShardIndex,
        key: &[u8],
        content: Option<IndexedContent<'_>>,
    ) -> Result<usize> {
        let reverse_key = index.reverse_key(key);
        let (old, old_expiry) = self.reverse_row(index, &reverse_key)?.unwrap_or_default();
        let new = content.map_or_default(|it| DocumentEntries::new(index, key, it.json));
        let expires_at = content.and_then(|content| content.expires_at);
        let expires_at = expires_at.filter(|_| !injected_bugs::is(Bug::ImmortalIndexEntry));

        let json_bytes = content.and_then(|content| content.json).map_or(0, <[u8]>::len);
        self.index_work.parsed_bytes += json_bytes * index.definition.fields().len();
        if !self.index_work.is_plain_write {
            self.index_work.parsed_bytes += new.container_bytes;
        }

        let quota_bytes =
            if self.head.quotas.is_some() { cost::quota_bytes(index, key, &new.terms) } else { 0 };
        let has_same_expiry = old_expiry == expires_at;
        if new.terms == old && (has_same_expiry || old.is_empty()) {
            return Ok(quota_bytes);
        }

        let bytes_before = self.batch.size_bytes();
        let old_terms = split_terms(index, &old);
        let new_terms = split_terms(index, &new.terms);
        debug_assert!(new_terms.is_sorted_by(|a, b| a < b), "a document's terms ascend");

        let keeps_stale_entries = injected_bugs::is(Bug::StaleIndexEntry)
            || (injected_bugs::is(Bug::StaleElementEntry)
                && content.is_some()
                && has_elements(&index.definition));
        for term in &old_terms {
            if new_terms.binary_search(term).is_err() && !keeps_stale_entries {
                self.batch.delete(&[&index.entry_key(key, term)]);
            }
        }
        for term in new_terms {
            if !has_same_expiry || old_terms.binary_search(&term).is_err() {
                self.batch.put(&[&index.entry_key(key, term)], &[&new.value(term)], expires_at);
            }
        }

        if new.terms.is_empty() {
            self.delete_row(reverse_key);
        } else {
            self.put_row(reverse_key, new.terms, expires_at);
        }

        let written = self.batch.size_bytes() - bytes_before;
        self.index_work.written_bytes += written;
        if self.index_work.is_plain_write && index.format != IndexFormat::Version4 {
            self.index_work.exempt_bytes += written;
        }
        Ok(quota_bytes)
    }

    fn set_catalog(&mut self, catalog: &IndexCatalog) -> Result<()> {
        let old = self.head.indexes.clone().unwrap_or_default();
        if catalog.generation < old.generation {
            return Ok(());
        }

        // The leader proposes the catalog again until the transaction has finished.
        let adds_elements =
            catalog.indexes.iter().any(|(&id, it)| has_elements(it) && old.find(id, it).is_none());
        if adds_elements && self.has_oversized_txn(catalog)? {
            return Ok(());
        }

        let is_kept =
            |index: &&ShardIndex| catalog.indexes.get(&index.id) == Some(&index.definition);
        let kept: Vec<_> = old.indexes.iter().filter(is_kept).map(|index| index.id).collect();
        if kept.len() < old.indexes.len() {
            self.delete_index_rows_except(&kept);
            self.restart_recount();
            let dropped = old.indexes.iter().filter(|index| !is_kept(index));
            self.index_work.dropped.extend(dropped.map(|index| index.id));
        }

        // A shard that waits for the first rows of a split or restore has nothing to backfill.
        let is_empty = self.awaits_first_rows()?;
        // The leader may not have learned the cluster version yet, but a field expression implies it.
        let is_version_5 = self.rules.is_version_5()
            || old.needs_version_5()
            || !catalog.indexes.values().flat_map(|it| it.expressions()).all(Field::is_plain);

        let indexes = catalog.indexes.iter().map(|(&id, definition)| {
            let mut index = old.find(id, definition).cloned().unwrap_or_else(|| ShardIndex {
                id,
                definition: Arc::clone(definition),
                cursor: (!is_empty).then(|| definition.prefix().into()),
                documents: 0,
                format: if is_version_5 { IndexFormat::Version5 } else { IndexFormat::Version4 },
            });
            if is_version_5 {
                index.upgrade();
            }
            index
        });
        let new = ShardCatalog { generation: catalog.generation, indexes: indexes.collect() };
        self.head.indexes = Some(Arc::new(new));
        Ok(())
    }

    /// Deletes the rows of all ids but the ascending `kept`, which also removes stray rows.
    fn delete_index_rows_except(&mut self, kept: &[u64]) {
        let starts = std::iter::once(0).chain(kept.iter().map(|id| id + 1));
        let ends = kept.iter().copied().chain([u64::MAX]);
        for (start, end) in starts.zip(ends).filter(|(start, end)| start < end) {
            for kind in [ENTRY, REVERSE] {
                self.batch.delete_range(&row_prefix(kind, start), &row_prefix(kind, end));
            }
        }

        self.rows.retain(|key, _| rows::id_of(key).is_none_or(|id| kept.contains(&id)));
    }

    /// Indexes the current documents of the step's keys. A key that the leader did not list was
    /// written after the index entered the catalog, and is therefore indexed already.
    fn backfill(&mut self, step: &Backfill) -> Result<()> {
        let catalog = self.head.indexes.clone().unwrap_or_default();
        let is_due =
            |it: &ShardIndex| it.id == step.id && it.step_cursor().as_ref() == Some(&step.cursor);
        let Some(position) = catalog.indexes.iter().position(is_due) else { return Ok(()) };

        let mut index = catalog.indexes[position].clone();
        let mut keys = step.keys.iter();
        let mut bytes = 0;
        while bytes < BACKFILL_BYTES_MAX
            && let Some(key) = keys.next()
        {
            let is_skipped = keys.len() == 1 && injected_bugs::is(Bug::SkippedBackfillKey);
            if index.definition.scope(key.as_bytes()).is_some()
                && !is_skipped
                && let Some(document) = self.current(key)?
            {
                let content =
                    IndexedContent { json: json_of(&document), expires_at: document.expires_at };
                let work_before = self.index_work.total_bytes();
                self.update_index(&index, key.as_bytes(), Some(content))?;
                self.count_indexes(key.as_bytes())?;

                let read = document.value.bytes().len() * index.definition.fields().len();
                let work = self.index_work.total_bytes() - work_before;
                bytes += if index.format == IndexFormat::Version4 { read } else { read.max(work) };
                index.documents += 1;
            }
            index.cursor = Some([key.as_bytes(), &[0]].concat());
        }

        if step.is_last && keys.len() == 0 {
            index.complete_backfill();
        }
        Arc::make_mut(self.head.indexes.insert(catalog)).indexes[position] = index;
        Ok(())
    }
}
