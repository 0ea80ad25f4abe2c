//! Tracks which rows change while a resharding copies them.
//!
//! A key is added to the set of changed keys only after its write has reached the engine. When the
//! copier removes a key from the set and then reads its row, it therefore sees that write or a later
//! one. Any write that the copier misses adds the key to the set again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};

use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::engine::{KeyRange, Operation, Reader, WriteBatch};
use parking_lot::Mutex;

use super::{ReplicaState, rows};
use crate::state_machine::expired_rows;
use crate::state_machine::row_kinds::is_copied;

/// Maximum memory for the changed keys of all replicas of a node. If the limit is exceeded, the
/// attempt fails.
const BYTES_MAX: usize = 96 << 20;

/// Memory overhead per tracked key.
pub(crate) const NOTE_BYTES: usize = 64;

/// Counts the memory of the changed keys of several replicas.
#[derive(Default)]
pub(crate) struct TrackingBudget(AtomicUsize);

impl TrackingBudget {
    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// The set of keys that changed while tracking was enabled.
#[derive(Default)]
pub(super) struct ChangeTracker {
    is_on: AtomicBool,
    /// `None` while tracking is off, and after the limit was exceeded.
    noted: Mutex<Option<ChangedKeys>>,
}

struct ChangedKeys {
    keys: BTreeSet<Vec<u8>>,
    bytes: usize,
    /// The size of the keys that the copier has taken and still holds.
    taken_bytes: usize,
    budget: Arc<TrackingBudget>,
}

impl Drop for ChangedKeys {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.bytes + self.taken_bytes, Ordering::Relaxed);
    }
}

impl ChangeTracker {
    /// Records the keys that `batch` changed, if tracking is enabled.
    pub(super) fn note(&self, batch: &WriteBatch) {
        // Pairs with the fence in `track_changes`: the write is tracked, or visible to the scan.
        fence(Ordering::SeqCst);
        if !self.is_on.load(Ordering::Acquire) {
            return;
        }

        let mut slot = self.noted.lock();
        let Some(noted) = &mut *slot else { return };
        let mut added = 0;
        let mut track = |key: &[u8]| {
            if is_copied(key) && noted.keys.insert(key.to_vec()) {
                added += key.len() + NOTE_BYTES;
            }
        };
        for operation in batch.operations() {
            if let Operation::Put { key, .. } | Operation::Delete { key } = operation {
                track(key);
            }
            // An expiry writes only its event.
            if let Operation::Put { key, value, .. } = operation {
                expired_rows(key, value).for_each(|key| track(&key));
            }
        }

        noted.bytes += added;
        if noted.budget.0.fetch_add(added, Ordering::Relaxed) + added > BYTES_MAX {
            *slot = None;
        }
    }
}

/// Returns the index of the last entry whose rows `engine` has. [`ReplicaState::applied`] can be lower,
/// because it advances only after the entry's keys are tracked.
pub(crate) fn written_index(engine: &dyn Reader) -> Result<u64> {
    Ok(rows::read(engine)?.last_log_id.map_or(0, |applied| applied.index))
}

/// Keeps change tracking enabled until it is dropped.
pub(crate) struct TrackingGuard {
    state: Arc<ReplicaState>,
    /// The engine's generation. A snapshot replaces the engine, and may change any row.
    generation: u64,
}

impl ReplicaState {
    /// Starts tracking changed rows. Only one guard may exist at a time.
    pub(crate) fn track_changes(self: &Arc<Self>, budget: &Arc<TrackingBudget>) -> TrackingGuard {
        let budget = Arc::clone(budget);
        let noted = ChangedKeys { keys: BTreeSet::new(), bytes: 0, taken_bytes: 0, budget };
        *self.changes.noted.lock() = Some(noted);

        let was_on = self.changes.is_on.swap(true, Ordering::AcqRel);
        assert!(!was_on, "a replica has at most one copier");
        fence(Ordering::SeqCst);

        TrackingGuard { state: Arc::clone(self), generation: self.current.load().number }
    }
}

impl TrackingGuard {
    pub(crate) fn tracks(&self, state: &Arc<ReplicaState>) -> bool {
        Arc::ptr_eq(&self.state, state)
    }

    /// Returns the memory size of the keys that [`Self::take`] would return, or its error.
    pub(crate) fn bytes(&self) -> Result<usize> {
        self.with_keys(|noted| noted.bytes)
    }

    /// Returns the keys of the rows that have changed since the last call. They count towards the
    /// budget until [`Self::release_taken`].
    ///
    /// # Errors
    ///
    /// OVERLOADED if too many rows changed, or if the replica installed a snapshot.
    pub(crate) fn take(&self) -> Result<BTreeSet<Vec<u8>>> {
        self.with_keys(|noted| {
            noted.taken_bytes += std::mem::take(&mut noted.bytes);
            std::mem::take(&mut noted.keys)
        })
    }

    /// Calls `visit` with each key in `range` that has changed since the last [`Self::take`]. Keys are
    /// missing if [`Self::bytes`] fails.
    pub(crate) fn visit(&self, range: KeyRange<'_>, visit: impl FnMut(&[u8])) {
        if let Some(noted) = &*self.state.changes.noted.lock() {
            let keys = noted.keys.range(range.start.to_vec()..).map(Vec::as_slice);
            keys.take_while(|key| range.end.is_none_or(|end| *key < end)).for_each(visit);
        }
    }

    pub(crate) fn release_taken(&self) {
        if let Some(noted) = &mut *self.state.changes.noted.lock() {
            noted.budget.0.fetch_sub(std::mem::take(&mut noted.taken_bytes), Ordering::Relaxed);
        }
    }

    fn with_keys<T>(&self, access: impl FnOnce(&mut ChangedKeys) -> T) -> Result<T> {
        let incomplete = |why: &str| {
            let message = format!("{}: {why} while the shard was being copied", self.state.group);
            Error::new(Reason::Overloaded, message)
        };
        if self.state.current.load().number != self.generation {
            return Err(incomplete("the replica installed a snapshot"));
        }

        let mut noted = self.state.changes.noted.lock();
        noted.as_mut().map(access).ok_or_else(|| incomplete("too many records changed"))
    }
}

impl Drop for TrackingGuard {
    fn drop(&mut self) {
        self.state.changes.is_on.store(false, Ordering::Release);
        *self.state.changes.noted.lock() = None;
    }
}
