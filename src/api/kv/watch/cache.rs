//! Shares filters and encoded responses among the watchers of the same keys.
//!
//! The caches are direct-mapped and hold only weak references, so they need neither eviction nor a
//! memory budget. An encoded response lives until its last stream has sent it, and counts against
//! the budget of each of those streams' clients. A miss costs only a second copy.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use kvstore_db::router::{BatchKey, ChangeBatch, Filter};
use parking_lot::Mutex;

use super::events::{EventFormat, responses};
use crate::grpc::encoded::append_message;

/// The filters and encoded responses that this node's watchers currently use.
#[derive(Default)]
pub(crate) struct WatchCache {
    filters: WeakCache<Filter>,
    with_values: WeakCache<EncodedBatch>,
    keys_only: WeakCache<EncodedBatch>,
}

struct EncodedBatch {
    key: BatchKey,
    bytes: Vec<u8>,
}

/// Lets [`Bytes`] own a reference to an encoded batch.
struct SharedBytes(Arc<EncodedBatch>);

/// A table with one slot for each value of a hash's lowest byte.
struct WeakCache<T>(Box<[Mutex<Weak<T>>]>);

impl WatchCache {
    /// Returns an equal filter that is already in use, or else `filter`. A shared filter stays in
    /// the CPU's cache during a fan-out, and is compared by its address.
    pub(super) fn intern(&self, filter: Filter) -> Arc<Filter> {
        let hash = filter.fingerprint();
        let cached = self.filters.get(hash).filter(|cached| **cached == filter);
        cached.unwrap_or_else(|| self.filters.insert(hash, filter))
    }

    /// Returns the gRPC encoding of `batch`.
    pub(super) fn encode(&self, batch: &ChangeBatch, keys_only: bool) -> Bytes {
        let cache = if keys_only { &self.keys_only } else { &self.with_values };
        let hash = batch.key_hash();
        let cached = cache.get(hash).filter(|cached| batch.has_key(&cached.key));
        Bytes::from_owner(SharedBytes(cached.unwrap_or_else(|| {
            let mut bytes = Vec::new();
            let format = EventFormat { keys_only, selection: None };
            for response in responses(batch.to_message(), &format) {
                append_message(&mut bytes, &response);
            }
            cache.insert(hash, EncodedBatch { key: batch.key(), bytes })
        })))
    }
}

impl AsRef<[u8]> for SharedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

impl<T> Default for WeakCache<T> {
    fn default() -> Self {
        Self((0..=u8::MAX).map(|_| Mutex::default()).collect())
    }
}

impl<T> WeakCache<T> {
    /// Returns the value in the slot of `hash`, which may have been inserted with another hash.
    fn get(&self, hash: u64) -> Option<Arc<T>> {
        self.slot(hash).lock().upgrade()
    }

    fn insert(&self, hash: u64, value: T) -> Arc<T> {
        let value = Arc::new(value);
        *self.slot(hash).lock() = Arc::downgrade(&value);
        value
    }

    fn slot(&self, hash: u64) -> &Mutex<Weak<T>> {
        &self.0[usize::from(hash.to_le_bytes()[0])]
    }
}
