//! Keeps a session's operations on the same key in order.
//!
//! A plain put or delete is *pipelined*: it enters its shard's queue at once, and a [`WriteSequence`]
//! orders it among the other pipelined writes of its key. Every other operation waits for the writes
//! of its keys, and then *guards* those keys against later writes. Multi-key reads wait for all writes,
//! and a range read guards all keys.
//!
//! A revocation deletes keys that the session does not know, so it writes and guards all keys. A
//! renewal changes no key, and waits only for a revocation of the same lease.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use kvstore_db::raft::write_order::{Turn, WriteSequence};
use kvstore_net::proto::v1::session_request::Operation;
use smallvec::SmallVec;

use crate::kv::txn;

/// A sentinel key hash that means "every key".
const ALL_KEYS: u64 = 0;

/// Hashes of the keys of an operation that is not pipelined. A lease id is random, and serves as its
/// own hash.
#[derive(Default)]
pub(super) struct Keys {
    /// The keys that later reads must wait for.
    written: SmallVec<u64, 1>,
    /// The keys that later writes must wait for.
    guarded: Vec<u64>,
}

impl Keys {
    pub(super) fn of(operation: &Operation) -> Self {
        match operation {
            Operation::Put(put) => Self::updated([&*put.key]),
            Operation::Delete(delete) => Self::updated([&*delete.key]),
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
                Self { written: SmallVec::from([ALL_KEYS, lease.id]), guarded: vec![ALL_KEYS] }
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

    /// The keys of a write that may reach its shard later.
    fn updated<'k>(keys: impl IntoIterator<Item = &'k str>) -> Self {
        let guarded: Vec<_> = keys.into_iter().map(hash).collect();
        Self { written: SmallVec::from(guarded.as_slice()), guarded }
    }
}

/// The hash of a pipelined write's key.
#[derive(Clone, Copy)]
pub(super) struct PipelinedKey(u64);

impl PipelinedKey {
    pub(super) fn of(write: &Operation) -> Self {
        match write {
            Operation::Put(put) => Self(hash(&put.key)),
            Operation::Delete(delete) => Self(hash(&delete.key)),
            _ => unreachable!("only puts and deletes are pipelined"),
        }
    }
}

/// The keys of a session's operations in flight.
#[derive(Default)]
pub(super) struct KeysInFlight {
    written: KeyCounts,
    guarded: KeyCounts,
    pipelined: KeyCounts<WriteSequence>,
}

impl KeysInFlight {
    /// True if `operation` could overtake an operation in flight on the same key or lease.
    #[inline]
    pub(super) fn blocks(&self, operation: &Operation, is_pipelined: bool) -> bool {
        let Self { written, guarded, pipelined } = self;
        let has_writes = !written.0.is_empty() || !pipelined.0.is_empty();
        let is_busy = |key: &str| guarded.has(key) || !is_pipelined && pipelined.has(key);

        match operation {
            Operation::Get(get) => written.has(&get.key) || pipelined.has(&get.key),
            Operation::GetLease(lease) if !lease.keys => written.0.contains_key(&lease.id),
            Operation::BatchGet(_)
            | Operation::Range(_)
            | Operation::Count(_)
            | Operation::GetLease(_) => has_writes,
            Operation::RenewLeases(renewal) => {
                renewal.ids.iter().any(|id| written.0.contains_key(id))
            }
            Operation::RevokeLease(_) => has_writes || !guarded.0.is_empty(),
            Operation::GrantLease(_) | Operation::ListLeases(_) => false,
            Operation::Put(put) => is_busy(&put.key),
            Operation::Delete(delete) => is_busy(&delete.key),
            Operation::Patch(patch) => is_busy(&patch.key),
            Operation::Touch(touch) => is_busy(&touch.key),
            Operation::BatchPut(batch) => batch.entries.keys().any(|key| is_busy(key)),
            Operation::Txn(txn) => txn::touched(txn).any(is_busy),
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

    /// Adds a pipelined write, and returns its turn among the writes of its key.
    pub(super) fn add_pipelined(&mut self, key: PipelinedKey) -> Turn {
        self.pipelined.add_one(key.0).next_turn()
    }

    /// Removes a pipelined write. A write that is not ordered has no key.
    pub(super) fn remove_pipelined(&mut self, key: Option<PipelinedKey>) {
        self.pipelined.remove(key.map(|key| key.0).as_slice());
    }
}

/// The number of in-flight operations for each key hash, and a value that they share.
#[derive(Default)]
struct KeyCounts<T = ()>(HashMap<u64, (u32, T)>);

impl<T: Default> KeyCounts<T> {
    fn has(&self, key: &str) -> bool {
        !self.0.is_empty() && (self.0.contains_key(&hash(key)) || self.0.contains_key(&ALL_KEYS))
    }

    fn add(&mut self, keys: &[u64]) {
        for key in keys {
            self.add_one(*key);
        }
    }

    fn add_one(&mut self, key: u64) -> &T {
        let (count, shared) = self.0.entry(key).or_default();
        *count += 1;
        shared
    }

    fn remove(&mut self, keys: &[u64]) {
        for key in keys {
            if let Entry::Occupied(mut entry) = self.0.entry(*key) {
                let (count, _) = entry.get_mut();
                *count -= 1;
                if *count == 0 {
                    entry.remove();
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
    use kvstore_net::proto::v1::{GetRequest, PutRequest, RenewLeasesRequest, RevokeLeaseRequest};

    use super::*;

    #[test]
    fn only_pipelined_writes_follow_a_pipelined_write_without_waiting() {
        let put =
            |key: &str| Operation::Put(PutRequest { key: key.into(), ..PutRequest::default() });
        let get = Operation::Get(GetRequest { key: "a".into(), ..GetRequest::default() });
        let conflicting = [put("a"), get, Operation::RevokeLease(RevokeLeaseRequest { id: 7 })];

        let mut in_flight = KeysInFlight::default();
        let _turn = in_flight.add_pipelined(PipelinedKey::of(&put("a")));
        assert!(!in_flight.blocks(&put("a"), true));
        assert!(!in_flight.blocks(&put("b"), false));
        assert!(conflicting.iter().all(|operation| in_flight.blocks(operation, false)));

        in_flight.remove_pipelined(Some(PipelinedKey::of(&put("a"))));
        assert!(!conflicting.iter().any(|operation| in_flight.blocks(operation, false)));
    }

    #[test]
    fn lease_operations_wait_only_for_conflicts() {
        let put =
            |lease| Operation::Put(PutRequest { key: "a".into(), lease, ..PutRequest::default() });
        let get = Operation::Get(GetRequest { key: "a".into(), ..GetRequest::default() });
        let renew = |id| Operation::RenewLeases(RenewLeasesRequest { ids: vec![id] });
        let revoke = |id| Operation::RevokeLease(RevokeLeaseRequest { id });
        for (first, second, waits) in [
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
            assert_eq!(
                in_flight.blocks(&second, second == put(None)),
                waits,
                "{first:?}, then {second:?}"
            );
            in_flight.remove(&keys);
            assert!(!in_flight.blocks(&second, false));
        }
    }
}
