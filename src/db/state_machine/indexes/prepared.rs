//! Bounds the index work of prepared transactions, whose Finish step must not fail.

use std::collections::BTreeMap;

use kvstore_core::cluster::IndexCatalog;
use kvstore_core::error::Result;
use kvstore_core::types::Key;
use kvstore_storage::engine::KeyRange;

use super::entries::{DocumentEntries, has_elements};
use super::{IndexFormat, ShardIndex, cost};
use crate::state_machine::CommandBatch;
use crate::state_machine::locks::{Lock, Write, lock_key, malformed, visit_locks};
use crate::state_machine::memory::KEY_OVERHEAD_BYTES;
use crate::state_machine::update::json_of;

/// A shard adds no element index while a prepared transaction could write more element rows.
const UNRESERVED_BYTES_MAX: usize = 512 << 20;

impl CommandBatch<'_> {
    /// Counts the work that `writes` will cause against the current entry's limits.
    pub(in crate::state_machine) fn reserve_index_work<'w>(
        &mut self,
        writes: impl Iterator<Item = &'w Write>,
    ) -> Result<()> {
        let Some(catalog) = self.head.indexes.clone() else { return Ok(()) };

        for Write { key, value, .. } in writes {
            let bytes = value.as_ref().map_or(0, |value| value.bytes().len());
            for index in catalog.covering(key.as_bytes()) {
                let fields = index.definition.fields().len();
                self.index_work.parsed_bytes += bytes * fields;
                self.work.memory.hold(KEY_OVERHEAD_BYTES + 2 * key.as_bytes().len());

                if index.format == IndexFormat::Version4 {
                    self.index_work.reserved_bytes += cost::row_bytes(key.as_bytes(), fields);
                } else if !self.is_full() {
                    self.reserve_tombstones(index, key)?;
                    if let Some(value) = value {
                        self.reserve_rows(index, key, cost::json_text(value));
                    }
                }
            }
        }
        Ok(())
    }

    /// Reserves the removal of the rows of `key`, whose lock keeps the document unchanged.
    fn reserve_tombstones(&mut self, index: &ShardIndex, key: &Key) -> Result<()> {
        if let Some((terms, _)) = self.reverse_row(index, &index.reverse_key(key.as_bytes()))? {
            self.index_work.reserved_bytes += cost::entry_bytes(index, key.as_bytes(), &terms);
        } else if !index.is_backfilled()
            && has_elements(&index.definition)
            && let Some(document) = self.current(key)?
        {
            // The backfill may reach the document before the transaction finishes.
            self.index_work.parsed_bytes +=
                document.value.bytes().len() * index.definition.fields().len();
            self.reserve_rows(index, key, json_of(&document));
        }
        Ok(())
    }

    fn reserve_rows(&mut self, index: &ShardIndex, key: &Key, json: Option<&[u8]>) {
        let entries = DocumentEntries::new(index, key.as_bytes(), json);
        self.index_work.parsed_bytes += entries.container_bytes;
        self.index_work.reserved_bytes +=
            cost::document_bytes(index, key.as_bytes(), &entries.terms);
    }

    /// True if a prepared transaction is too large to finish under the element indexes of `catalog`
    /// without a reservation.
    pub(super) fn has_oversized_txn(&self, catalog: &IndexCatalog) -> Result<bool> {
        if self.head.unfinished.held == 0 {
            return Ok(false);
        }

        let mut bytes_by_txn = BTreeMap::<_, usize>::new();
        let mut add = |key: &[u8], lock: Lock| {
            *bytes_by_txn.entry(lock.id).or_default() += cost::element_bytes(key, catalog);
        };
        visit_locks(self.engine, KeyRange::ALL, |key, lock| add(key.as_bytes(), lock))?;

        let prefix = lock_key(&[]);
        for (row_key, row) in &self.rows {
            if let (Some(key), Some((lock, _))) = (row_key.strip_prefix(&prefix[..]), row) {
                let lock = lock.as_ref().ok_or_else(|| self.retention.miss())?;
                add(key, Lock::decode(lock).ok_or_else(malformed)?);
            }
        }
        Ok(bytes_by_txn.into_values().any(|bytes| bytes > UNRESERVED_BYTES_MAX))
    }
}
