//! Keeps a session's operations on the same key in order.
//!
//! A plain put or delete enters its shard's queue at once, and that queue orders it before later
//! writes. Every other operation may reach its shard later, so it *guards* its keys. A write waits
//! for the operations that guard its keys, and a read waits for the writes of its key. Multi-key
//! reads wait for all writes, and a range read guards all keys.
//!
//! A revocation deletes keys that the session does not know, so it writes and guards all keys. A
//! renewal changes no key, and waits only for a revocation of the same lease.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use smallvec::{SmallVec, smallvec};

use crate::api::kv::{pipelined, txn};
use crate::proto::v1::session_request::Operation;

/// A sentinel key hash that means "every key".
const ALL_KEYS: u64 = 0;

/// Hashes of the keys of an operation. A lease id is random, and serves as its own hash.
#[derive(Default)]
pub(super) struct Keys {
    /// The keys that later reads must wait for.
    written: SmallVec<[u64; 1]>,
    /// The keys that later writes must wait for.
    guarded: Vec<u64>,
}

impl Keys {
    pub(super) fn of(operation: &Operation) -> Self {
        match operation {
            Operation::Put(put) if pipelined::is_plain(put) => Self::queued(&put.key),
            Operation::Put(put) => Self::updated([&*put.key]),
            Operation::Delete(delete) => Self::queued(&delete.key),
            Operation::Patch(patch) => Self::updated([&*patch.key]),
            Operation::Touch(touch) => Self::updated([&*touch.key]),
            // A batch may become a cross-shard transaction, or be proposed again after a split.
            Operation::BatchPut(batch) => Self::updated(batch.entries.keys().map(String::as_str)),
            Operation::Txn(txn) => Self {
                written: txn::written(txn).map(hash).collect(),
                guarded: txn::touched(txn).map(hash).collect(),
            },
            Operation::Get(get) => Self::read([&*get.key]),
            Operation::BatchGet(batch) => Self::read(batch.keys.iter().map(String::as_str)),
            Operation::GetLease(lease) if !lease.keys => Self::guarding(vec![lease.id]),
            Operation::Range(_) | Operation::Count(_) | Operation::GetLease(_) => {
                Self::guarding(vec![ALL_KEYS])
            }
            Operation::RenewLeases(renewal) => Self::guarding(renewal.ids.clone()),
            Operation::RevokeLease(lease) => {
                Self { written: smallvec![ALL_KEYS, lease.id], guarded: vec![ALL_KEYS] }
            }
            Operation::GrantLease(_) | Operation::ListLeases(_) => Self::default(),
        }
    }

    pub(super) fn read<'k>(keys: impl IntoIterator<Item = &'k str>) -> Self {
        Self::guarding(keys.into_iter().map(hash).collect())
    }

    fn guarding(guarded: Vec<u64>) -> Self {
        Self { written: SmallVec::new(), guarded }
    }

    /// The key of a write that enters its shard's queue at once.
    fn queued(key: &str) -> Self {
        Self { written: smallvec![hash(key)], guarded: Vec::new() }
    }

    /// The keys of a write that may reach its shard later.
    fn updated<'k>(keys: impl IntoIterator<Item = &'k str>) -> Self {
        let guarded: Vec<_> = keys.into_iter().map(hash).collect();
        Self { written: SmallVec::from_slice(&guarded), guarded }
    }
}

/// The keys of a session's operations in flight.
#[derive(Default)]
pub(super) struct KeysInFlight {
    written: KeyCounts,
    guarded: KeyCounts,
}

impl KeysInFlight {
    /// True if `operation` could overtake an operation in flight on the same key or lease.
    #[inline]
    pub(super) fn blocks(&self, operation: &Operation) -> bool {
        let Self { written, guarded } = self;
        match operation {
            Operation::Get(get) => written.has(&get.key),
            Operation::GetLease(lease) if !lease.keys => written.0.contains_key(&lease.id),
            Operation::BatchGet(_)
            | Operation::Range(_)
            | Operation::Count(_)
            | Operation::GetLease(_) => !written.0.is_empty(),
            Operation::RenewLeases(renewal) => {
                renewal.ids.iter().any(|id| written.0.contains_key(id))
            }
            Operation::RevokeLease(_) => !written.0.is_empty() || !guarded.0.is_empty(),
            Operation::GrantLease(_) | Operation::ListLeases(_) => false,
            _ if guarded.0.is_empty() => false,
            Operation::Put(put) => guarded.has(&put.key),
            Operation::Delete(delete) => guarded.has(&delete.key),
            Operation::Patch(patch) => guarded.has(&patch.key),
            Operation::Touch(touch) => guarded.has(&touch.key),
            Operation::BatchPut(batch) => batch.entries.keys().any(|key| guarded.has(key)),
            Operation::Txn(txn) => txn::touched(txn).any(|key| guarded.has(key)),
        }
    }

    pub(super) fn add(&mut self, keys: &Keys) {
        self.written.add(&keys.written);
        self.guarded.add(&keys.guarded);
    }

    pub(super) fn remove(&mut self, keys: &Keys) {
        self.written.remove(&keys.written);
        self.guarded.remove(&keys.guarded);
    }
}

/// The number of in-flight operations for each key hash.
#[derive(Default)]
struct KeyCounts(HashMap<u64, u32>);

impl KeyCounts {
    fn has(&self, key: &str) -> bool {
        !self.0.is_empty() && (self.0.contains_key(&hash(key)) || self.0.contains_key(&ALL_KEYS))
    }

    fn add(&mut self, keys: &[u64]) {
        for key in keys {
            *self.0.entry(*key).or_default() += 1;
        }
    }

    fn remove(&mut self, keys: &[u64]) {
        for key in keys {
            if let Entry::Occupied(mut count) = self.0.entry(*key) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
    }
}

fn hash(key: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(key.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::v1::{GetRequest, PutRequest, RenewLeasesRequest, RevokeLeaseRequest};

    #[test]
    fn lease_operations_wait_only_for_conflicts() {
        let put =
            |lease| Operation::Put(PutRequest { key: "a".into(), lease, ..PutRequest::default() });
        let get = Operation::Get(GetRequest { key: "a".into(), ..GetRequest::default() });
        let renew = |id| Operation::RenewLeases(RenewLeasesRequest { ids: vec![id] });
        let revoke = |id| Operation::RevokeLease(RevokeLeaseRequest { id });
        for (first, second, waits) in [
            (put(None), put(None), false),
            (put(Some(7)), put(None), true),
            (put(Some(7)), renew(7), false),
            (put(None), revoke(7), true),
            (renew(7), renew(7), false),
            (renew(7), put(Some(7)), false),
            (renew(7), revoke(7), true),
            (revoke(7), renew(7), true),
            (revoke(7), renew(8), false),
            (revoke(7), get, true),
        ] {
            let (mut in_flight, keys) = (KeysInFlight::default(), Keys::of(&first));
            in_flight.add(&keys);
            assert_eq!(in_flight.blocks(&second), waits, "{first:?}, then {second:?}");
            in_flight.remove(&keys);
            assert!(!in_flight.blocks(&second));
        }
    }
}
