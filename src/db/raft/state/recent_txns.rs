//! Remembers the log index at which a cross-shard transaction last wrote each key, so that a read can
//! detect transactions that ran concurrently with it (`router/atomic_reads.rs`).
//!
//! Only the newest keys are kept, in memory. Every other key has a common upper bound, the *floor*. An
//! index that is too high only makes a read repeat, but one that is too low could tear it.

use std::collections::BTreeMap;
use std::ops::Bound;

use kvstore_storage::engine::KeyRange;
use parking_lot::Mutex;

use crate::state_machine::cross_shard_keys::CrossShardKeys;

/// The recent cross-shard writes of one replica. Only the applying task adds to them.
pub(crate) struct RecentTxns(Mutex<Writes>);

#[derive(Default)]
struct Writes {
    /// The highest index that has been recorded. Its entry is committed.
    latest: u64,
    floor: u64,
    /// Two generations of keys. The older generation is dropped when the newer one is full.
    newer: BTreeMap<Vec<u8>, u64>,
    older: BTreeMap<Vec<u8>, u64>,
    newer_bytes: usize,
}

/// Upper bounds on the log index of a shard's last cross-shard write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TxnIndexes {
    /// The bound for the keys of one read.
    pub(crate) of_read: u64,
    /// The bound for all keys. The entry with this index is committed.
    pub(crate) of_shard: u64,
}

impl RecentTxns {
    /// Starts after the entry `applied`, up to which any key may have been written.
    pub(super) fn new(applied: u64) -> Self {
        Self(Mutex::new(Writes { latest: applied, floor: applied, ..Writes::default() }))
    }

    /// Records that any key may have been written up to the entry `index`. Must be called before that
    /// state becomes readable.
    pub(super) fn record_all(&self, index: u64) {
        *self.0.lock() = Self::new(index).0.into_inner();
    }

    /// Records the cross-shard writes of the entry `index`. Must be called before they become readable.
    pub(super) fn record(&self, index: u64, written: &CrossShardKeys) {
        let keys = match written.listed() {
            Some([]) => return,
            Some(keys) => keys,
            None => return self.record_all(index),
        };

        let writes = &mut *self.0.lock();
        assert!(index >= writes.latest, "entries are applied in order");
        writes.latest = index;

        if writes.newer_bytes + written.bytes() > CrossShardKeys::BYTES_MAX {
            let dropped = std::mem::replace(&mut writes.older, std::mem::take(&mut writes.newer));
            writes.floor = dropped.into_values().fold(writes.floor, u64::max);
            writes.newer_bytes = 0;
        }

        writes.newer.extend(keys.iter().map(|key| (key.as_bytes().to_vec(), index)));
        writes.newer_bytes += written.bytes();
    }

    /// Returns the bounds for a read of `keys`. Must be called after the read has taken its view.
    pub(crate) fn of_keys<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> TxnIndexes {
        let writes = self.0.lock();
        writes
            .bounds(keys.filter_map(|key| writes.newer.get(key).or_else(|| writes.older.get(key))))
    }

    /// As [`Self::of_keys`], for a range.
    pub(crate) fn of_range(&self, range: KeyRange<'_>) -> TxnIndexes {
        let writes = self.0.lock();
        let found = [&writes.newer, &writes.older].into_iter().flat_map(|keys| {
            keys.range::<[u8], _>((Bound::Included(range.start), Bound::Unbounded))
                .take_while(|(key, _)| range.contains(key))
        });
        writes.bounds(found.map(|(_, index)| index))
    }
}

impl Writes {
    fn bounds<'a>(&self, found: impl Iterator<Item = &'a u64>) -> TxnIndexes {
        TxnIndexes { of_read: found.copied().fold(self.floor, u64::max), of_shard: self.latest }
    }
}

#[cfg(test)]
mod tests {
    use kvstore_core::types::Key;
    use proptest::prelude::*;

    use super::*;

    /// A generation has room for 30 such keys.
    fn key(number: u8) -> Key {
        Key::new(format!("{number:03}{}", "k".repeat(1_000))).expect("a key")
    }

    proptest! {
        #[test]
        fn bounds_cover_every_write_in_bounded_memory(
            entries in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..33), 1..20),
            start: u8,
            end: u8,
        ) {
            let recent = RecentTxns::new(0);
            let mut model = BTreeMap::new();
            for (index, numbers) in (1..).zip(&entries) {
                let mut written = CrossShardKeys::default();
                for number in numbers {
                    written.add(&key(*number));
                    model.insert(*number, index);
                }
                recent.record(index, &written);
            }

            for (number, index) in &model {
                let found = recent.of_keys([key(*number).as_bytes()].into_iter());
                prop_assert!((*index..=found.of_shard).contains(&found.of_read));
            }

            let last = (start..end).filter_map(|number| model.get(&number)).max();
            let found = recent.of_range(KeyRange::new(key(start).as_bytes(), Some(key(end).as_bytes())));
            prop_assert!(last <= Some(&found.of_read));
            prop_assert_eq!(found.of_shard, model.into_values().max().unwrap_or(0));

            let writes = recent.0.lock();
            prop_assert!(writes.newer.len() + writes.older.len() <= 60);
        }
    }
}
