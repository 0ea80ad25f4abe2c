//! Notes which rows change while a split copies them to other shards.
//!
//! The state machine notes a row after the engine has it. So whoever takes a note and then reads
//! the engine finds that change, or a later one, which leaves a note of its own.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::ReplicaState;
use crate::error::{Error, Reason, Result};
use crate::state_machine::split::is_copied;
use crate::storage::{Operation, WriteBatch};

/// Most bytes of notes. The copy then has to begin anew.
const BYTES_MAX: usize = 64 << 20;

/// Bytes that a note takes beside its key.
const NOTE_BYTES: usize = 64;

/// See the [module](self).
#[derive(Default)]
pub(super) struct ChangeTracker {
    is_on: AtomicBool,
    noted: Mutex<ChangedKeys>,
}

#[derive(Default)]
struct ChangedKeys {
    keys: BTreeSet<Vec<u8>>,
    bytes: usize,
    /// True if changes happened that were not noted.
    is_incomplete: bool,
}

impl ChangeTracker {
    /// Notes the rows that `batch` has changed, if somebody wants to know.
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

    /// Notes that any row may have changed.
    pub(super) fn miss(&self) {
        self.noted.lock().is_incomplete = true;
    }
}

/// Changes are noted until it is dropped.
pub(crate) struct TrackingGuard(Arc<ReplicaState>);

impl ReplicaState {
    /// Notes the rows that change from now on. One caller at a time.
    pub(crate) fn note_changes(self: &Arc<Self>) -> TrackingGuard {
        *self.changes.noted.lock() = ChangedKeys::default();
        self.changes.is_on.store(true, Ordering::Release);
        TrackingGuard(Arc::clone(self))
    }
}

impl TrackingGuard {
    /// Returns the bytes of the notes.
    pub(crate) fn bytes(&self) -> usize {
        self.0.changes.noted.lock().bytes
    }

    /// Returns the keys of the rows that have changed since the last call.
    ///
    /// # Errors
    ///
    /// OVERLOADED if there were too many, or the replica got its rows as files.
    pub(crate) fn take(&self) -> Result<BTreeSet<Vec<u8>>> {
        let noted = std::mem::take(&mut *self.0.changes.noted.lock());
        if noted.is_incomplete {
            let message = format!("{}: more rows changed than were noted", self.0.group);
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
