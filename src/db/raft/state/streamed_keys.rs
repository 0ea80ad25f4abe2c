//! Remembers the rows that a streamed entry has changed, until the change tracker may see them.
//!
//! A key is stored once for its document and all of its history rows, because a large batch would
//! otherwise keep four copies of its keys in memory.

use std::collections::BTreeMap;

use kvstore_core::types::Version;
use kvstore_storage::engine::{Operation, WriteBatch};

use super::changes::ChangeTracker;
use crate::state_machine::expired_rows;
use crate::state_machine::key_history::rows::HistoryRowKey;
use crate::state_machine::record::DOCUMENT;
use crate::state_machine::row_kinds::is_copied;

#[derive(Default)]
pub(super) struct StreamedKeys {
    by_key: BTreeMap<Box<[u8]>, ChangedRows>,
    /// A delete for each other row that a resharding copies.
    others: WriteBatch,
}

#[derive(Default)]
struct ChangedRows {
    has_document: bool,
    /// The policy id and the version of each history row.
    history: Vec<(u64, Option<Version>)>,
}

impl StreamedKeys {
    pub(super) fn add(&mut self, part: &WriteBatch) {
        for operation in part.operations() {
            if let Operation::Put { key, .. } | Operation::Delete { key } = operation {
                self.add_row(key);
            }
            // An expiry does not write the document's row.
            if let Operation::Put { key, value, .. } = operation {
                expired_rows(key, value).for_each(|key| self.add_row(&key));
            }
        }
    }

    fn add_row(&mut self, row_key: &[u8]) {
        if let Some(key) = row_key.strip_prefix(&[DOCUMENT]) {
            self.by_key.entry(key.into()).or_default().has_document = true;
        } else if let Some(HistoryRowKey { id, key, version }) = HistoryRowKey::decode(row_key) {
            self.by_key.entry(key.into()).or_default().history.push((id, version));
        } else if is_copied(row_key) {
            self.others.delete(&[row_key]);
        }
    }

    /// Passes the rows to `tracker`. The entry must have reached the engine.
    pub(super) fn report(self, tracker: &ChangeTracker) {
        tracker.note(&self.others);

        for (key, rows) in self.by_key {
            let mut batch = WriteBatch::new();
            if rows.has_document {
                batch.delete(&[&[DOCUMENT], &key]);
            }
            for (id, version) in rows.history {
                batch.delete(&[&HistoryRowKey { id, key: &key, version }.encode()]);
            }
            tracker.note(&batch);
        }
    }
}
