//! Tracks which rows change while a split copies them to the child shards.
//!
//! A key is added to the set of changed keys only after its write has reached the engine. When the
//! split removes a key from the set and then reads its row, it therefore sees that write or a later
//! one. Any write that the split misses adds the key to the set again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::ReplicaState;
use crate::error::{Error, Reason, Result};
use crate::state_machine::split::is_copied;
use crate::storage::{Operation, WriteBatch};

/// Maximum memory for the keys that change while a split copies the shard. If the limit is
/// exceeded, the split must restart the copy.
const BYTES_MAX: usize = 64 << 20;

/// Memory overhead per tracked key.
const NOTE_BYTES: usize = 64;

/// The set of keys that changed while tracking was enabled.
#[derive(Default)]
pub(super) struct ChangeTracker {
    is_on: AtomicBool,
    noted: Mutex<ChangedKeys>,
}

#[derive(Default)]
struct ChangedKeys {
    keys: BTreeSet<Vec<u8>>,
    bytes: usize,
    /// True if some changes were not recorded.
    is_incomplete: bool,
}

impl ChangeTracker {
    /// Records the keys that `batch` changed, if tracking is enabled.
    pub(super) fn note(&self, batch: &WriteBatch) {
        if !self.is_on.load(Ordering::Acquire) {
            return;
        }

        let mut noted = self.noted.lock();
        for operation in batch.operations() {
            if let Operation::Put { key, .. } | Operation::Delete { key } = operation
                && is_copied(key)
                && noted.keys.insert(key.to_vec())
            {
                noted.bytes += key.len() + NOTE_BYTES;
            }
        }

        if noted.bytes > BYTES_MAX {
            *noted = ChangedKeys { is_incomplete: true, ..ChangedKeys::default() };
        }
    }

    /// Marks the set of changed keys as incomplete. Called when any row may have changed, as after
    /// installing a snapshot.
    pub(super) fn mark_incomplete(&self) {
        self.noted.lock().is_incomplete = true;
    }
}

/// Keeps change tracking enabled until it is dropped.
pub(crate) struct TrackingGuard(Arc<ReplicaState>);

impl ReplicaState {
    /// Starts tracking changed rows. Only one guard may exist at a time.
    pub(crate) fn track_changes(self: &Arc<Self>) -> TrackingGuard {
        *self.changes.noted.lock() = ChangedKeys::default();
        self.changes.is_on.store(true, Ordering::Release);
        TrackingGuard(Arc::clone(self))
    }
}

impl TrackingGuard {
    /// Returns the memory size of the tracked keys.
    pub(crate) fn bytes(&self) -> usize {
        self.0.changes.noted.lock().bytes
    }

    /// Returns the keys of the rows that have changed since the last call.
    ///
    /// # Errors
    ///
    /// OVERLOADED if too many rows changed, or if the replica installed a snapshot.
    pub(crate) fn take(&self) -> Result<BTreeSet<Vec<u8>>> {
        let noted = std::mem::take(&mut *self.0.changes.noted.lock());
        if noted.is_incomplete {
            let message = format!(
                "{}: too many records changed while the shard was being copied",
                self.0.group
            );
            return Err(Error::new(Reason::Overloaded, message));
        }
        Ok(noted.keys)
    }
}

impl Drop for TrackingGuard {
    fn drop(&mut self) {
        self.0.changes.is_on.store(false, Ordering::Release);
        *self.0.changes.noted.lock() = ChangedKeys::default();
    }
}
