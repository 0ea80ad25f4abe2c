//! Applies the bulk delete command, which skips keys that were written after a given version.
//!
//! Checking a key's version reads its entire row, including the value. A command therefore stops
//! once it has read [`READ_BYTES_MAX`] of values, so that large values do not delay later commands.

use kvstore_core::command::Outcome;
use kvstore_core::error::Result;
use kvstore_core::types::{Key, Version};

use super::key_history::rows::VersionOperation;
use super::{CommandBatch, record};
use crate::injected_bugs;

/// A command stops after reading this many bytes of values, or writing as many of derived
/// rows. All replicas must stop at the same key, so changing this needs a new cluster version.
const READ_BYTES_MAX: usize = 4 << 20;

impl CommandBatch<'_> {
    /// Deletes each key in `keys` unless its version is greater than `upto`. If `upto` is `None`,
    /// the shard's last assigned version is used.
    pub(super) fn delete_many(&mut self, keys: &[Key], upto: Option<Version>) -> Result<Outcome> {
        let upto = upto.unwrap_or(self.head.last_version);

        let derived_bytes = self.derived_bytes();
        let mut done = 0;
        let mut deleted = 0;
        let mut read = 0;
        for key in keys {
            if let Some((version, bytes)) = self.version_and_bytes(key)? {
                read += bytes;
                if version <= upto {
                    self.delete(key, VersionOperation::Delete)?;
                    deleted += 1;
                }
            }

            done += 1;
            if read + (self.derived_bytes() - derived_bytes) >= READ_BYTES_MAX {
                break;
            }
        }

        Ok(Outcome::DeleteMany { done, deleted, upto })
    }

    /// Returns the version of a live key, and the number of bytes read from the engine to find that
    /// version. Nothing is read if the current log entry has already written the key.
    fn version_and_bytes(&self, key: &Key) -> Result<Option<(Version, usize)>> {
        match self.pending.get(&record::document_key(key.as_bytes())) {
            Some(pending) => Ok(self.live(pending).map(|row| (row.version, 0))),
            None => self.in_engine(key, |stored, _| {
                let is_uncounted = injected_bugs::is_uncounted(stored.version.0);
                (stored.version, if is_uncounted { 0 } else { stored.content_bytes() })
            }),
        }
    }
}
