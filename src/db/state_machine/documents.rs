//! The only code that writes document rows.
//!
//! Puts, deletes, transactions, ended leases, splits and restores all call
//! [`CommandBatch::write_document`]. A document can disappear in two other ways: the engine hides
//! it once the shard's clock reaches its expiry time, and [`CommandBatch::forget_documents`] empties
//! a shard before it receives a copy.

use kvstore_core::command::etcd::Record;
use kvstore_core::error::Result;
use kvstore_core::types::{Value, Version};
use kvstore_storage::util::time::Timestamp;

use super::indexes::IndexedContent;
use super::indexes::cost::json_text;
use super::memory::LISTED_KEY_OVERHEAD_BYTES;
use super::record::{self, StoredDocument};
use super::retention::PendingValue;
use super::{CommandBatch, Lifetime, PendingRow, RowOverlay};

/// A change to the row of one document.
pub(super) enum DocumentWrite<'a> {
    Put {
        value: &'a Value,
        version: Version,
        lifetime: Lifetime,
    },
    /// Stores a record of etcd mode.
    Revised(&'a Record),
    /// Stores an encoded row from a split or a restore, byte for byte.
    Copy {
        row: &'a [u8],
        expires_at: Option<Timestamp>,
    },
    Delete,
    /// A delete in etcd mode, which needs no overlay because the revision's writes record it.
    RevisedDelete,
}

impl CommandBatch<'_> {
    /// Changes the row of the document `key` without reading it, and updates its indexes and usage.
    /// Later commands of the entry see the change. The caller records the watch event and the key's
    /// history, and attaches the key to its lease.
    pub(super) fn write_document(&mut self, key: &[u8], write: DocumentWrite<'_>) -> Result<()> {
        self.check_memory()?;
        let row_key = record::document_key(key);

        let mut row = match write {
            DocumentWrite::Put { value, version, lifetime: Lifetime { expires_at, lease } } => {
                let header: &[u8] = match lease {
                    Some(lease) => &record::leased_header(value, version, lease),
                    None => &record::document_header(value, version),
                };
                self.batch.put(&[&row_key], &[header, value.bytes()], expires_at);
                if self.is_blind {
                    debug_assert!(self.head.indexes.is_none(), "there is no index to update");
                    // `record_version` charges the listing of a key that has history.
                    if self.history_policy_of(key).is_none() {
                        self.work.memory.hold(LISTED_KEY_OVERHEAD_BYTES + key.len());
                    }
                    return self.count_document(key, Some(value.bytes().len()), 0);
                }

                let value = Some(PendingValue::Kept(value.clone()));
                Some(PendingRow { version, value, answered: None, expires_at, lease })
            }
            DocumentWrite::Revised(Record { value, meta, .. }) => {
                self.batch.put(
                    &[&row_key],
                    &[&record::revised_header(value, meta), value.bytes()],
                    None,
                );

                let version = Version(meta.mod_revision);
                let value = Some(PendingValue::Kept(value.clone()));
                Some(PendingRow {
                    version,
                    value,
                    answered: None,
                    expires_at: None,
                    lease: meta.lease,
                })
            }
            DocumentWrite::Copy { row, expires_at } => {
                self.batch.put(&[&row_key], &[row], expires_at);

                let stored = StoredDocument::decode(row);
                let version = stored.map_or(Version::ABSENT, |stored| stored.version);
                let value = stored.map(|stored| PendingValue::Kept(stored.value()));
                let lease = stored.and_then(|stored| stored.lease);
                Some(PendingRow { version, value, answered: None, expires_at, lease })
            }
            DocumentWrite::Delete => {
                self.batch.delete(&[&row_key]);
                None
            }
            DocumentWrite::RevisedDelete => {
                self.batch.delete(&[&row_key]);
                self.pending.remove(&row_key);
                self.update_indexes(key, None)?;
                return self.count_document(key, None, 0);
            }
        };

        let content = row.as_ref().map(|row| IndexedContent {
            json: match &row.value {
                Some(PendingValue::Kept(value)) => json_text(value),
                _ => None,
            },
            expires_at: row.expires_at,
        });
        let is_live = content.is_some_and(|content| self.is_live(content.expires_at));
        let index_bytes = self.update_indexes(key, content)?;

        let value = row.as_mut().and_then(|row| row.value.as_mut());
        let bytes = value.as_deref().map_or(0, PendingValue::size_bytes);
        self.count_document(key, is_live.then_some(bytes), index_bytes)?;

        if !self.retain(&row_key, bytes)
            && let Some(value) = value
        {
            *value = PendingValue::Dropped { bytes };
        }
        self.pending.insert(row_key, RowOverlay { row });
        Ok(())
    }

    /// Deletes all documents. The caller also clears the batch's overlay.
    pub(super) fn forget_documents(&mut self) {
        self.batch.delete_range(&[record::DOCUMENT], &record::DOCUMENTS_END);
    }
}
