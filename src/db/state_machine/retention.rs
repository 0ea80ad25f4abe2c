//! Decides which written values an entry keeps for its later reads.
//!
//! Few values are ever read back, so a streamed entry optimistically keeps only the first ones. If it
//! then needs a value that it has dropped, it starts over and keeps all of them.

use std::cell::Cell;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, Value};

use super::memory::KEY_OVERHEAD_BYTES;
use super::{CommandBatch, record};

/// Values up to this size are kept, because they include locks and the counters of leases.
const SMALL_VALUE_BYTES: usize = 256;

/// The value of a document that the entry has written.
pub(super) enum PendingValue {
    Kept(Value),
    /// Only the expiry time has changed, so the engine has the value.
    Stored {
        bytes: usize,
    },
    Dropped {
        bytes: usize,
    },
}

impl PendingValue {
    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Self::Kept(value) => value.bytes().len(),
            Self::Stored { bytes } | Self::Dropped { bytes } => *bytes,
        }
    }
}

pub(super) struct Retention {
    bytes_left: usize,
    small_bytes: usize,
    has_missed: Cell<bool>,
}

impl Retention {
    /// Keeps `bytes` of values, besides the small ones.
    pub(super) fn new(bytes: usize) -> Self {
        let small_bytes = SMALL_VALUE_BYTES.min(bytes);
        Self { bytes_left: bytes, small_bytes, has_missed: Cell::new(false) }
    }

    /// Returns the error that ends an execution which needs a dropped value.
    pub(super) fn miss(&self) -> Error {
        self.has_missed.set(true);
        Error::new(Reason::Internal, "the log entry reads a value that it has not kept")
    }

    pub(super) fn has_missed(&self) -> bool {
        self.has_missed.get()
    }
}

impl CommandBatch<'_> {
    /// Charges a row of the overlay, and returns true if its value is kept.
    pub(super) fn retain(&mut self, key: &[u8], value_bytes: usize) -> bool {
        let Retention { bytes_left, small_bytes, .. } = &mut self.retention;
        let is_kept = value_bytes <= (*bytes_left).max(*small_bytes);
        let kept_bytes = if is_kept { value_bytes } else { 0 };

        *bytes_left = bytes_left.saturating_sub(kept_bytes);
        // The buffer of a row key grows by doubling.
        self.work.memory.hold(KEY_OVERHEAD_BYTES + key.len().next_power_of_two() + kept_bytes);
        is_kept
    }

    /// Runs `rewrite`, which writes the current value of `key` again, without keeping that value if
    /// the engine has it.
    pub(super) fn with_same_value(
        &mut self,
        key: &Key,
        rewrite: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let row_key = record::document_key(key.as_bytes());
        let is_stored = self.pending.get(&row_key).is_none_or(|pending| {
            let value = pending.row.as_ref().and_then(|row| row.value.as_ref());
            matches!(value, Some(PendingValue::Stored { .. }))
        });
        rewrite(self)?;

        let row = self.pending.get_mut(&row_key).and_then(|pending| pending.row.as_mut());
        if is_stored && let Some(value) = row.and_then(|row| row.value.as_mut()) {
            let bytes = value.size_bytes();
            if matches!(value, PendingValue::Kept(_)) {
                self.work.memory.release(bytes);
            }
            *value = PendingValue::Stored { bytes };
        }
        Ok(())
    }

    /// Returns the `value` that the entry has written to `key`.
    pub(super) fn load_pending(&self, key: &Key, value: &PendingValue) -> Result<Value> {
        match value {
            PendingValue::Kept(value) => Ok(value.clone()),
            PendingValue::Dropped { .. } => Err(self.retention.miss()),
            PendingValue::Stored { .. } => {
                let mut found = None;
                self.engine.get_with(&record::document_key(key.as_bytes()), &mut |row| {
                    found = record::StoredDocument::decode(row.value).map(|stored| stored.value());
                })?;
                found.ok_or_else(|| super::malformed(key))
            }
        }
    }
}
