//! A cache of key ranges that a scan found to be empty, because all their keys were deleted or had
//! expired.
//!
//! Deleting many keys individually leaves one tombstone per key, and every seek or scan has to step
//! over these tombstones until a compaction removes them. The first scan that steps over many of
//! them records a **deleted range**, which later scans skip.
//!
//! # Why no live key is skipped
//!
//! A deleted range is empty at the read point of the scan that recorded it. It stays empty until a
//! key is put into it, because shadowed entries stay shadowed and expired entries stay expired.
//!
//! * A writer announces each batch before it becomes visible to readers ([`DeletedRanges::begin`]).
//!   If the batch puts a key into a deleted range, the range is split around that key.
//! * If no write was announced after a scan's read point, the range that the scan records is valid
//!   immediately.
//! * Otherwise, one of those writes may have put a key into the range, so the range is only
//!   **watched** (tentative) at first. Puts split watched ranges too. The range becomes valid when
//!   it is found empty by a second scan, whose read point includes all writes made before the watch
//!   began. Under a steady write load, two scans therefore step over the tombstones instead of one.
//! * A reader looks up deleted ranges after taking its read point, so every put visible to the
//!   reader has been announced. Either that put has split the range, or the range was recorded at a
//!   read point that includes the put.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::storage::{Direction, KeyRange, Operation, Seqno, WriteBatch};

/// A scan caches a key range as empty only after skipping at least this many consecutive deleted or
/// expired keys.
pub(super) const KEYS_MIN: usize = if cfg!(test) { 2 } else { 512 };

/// Maximum number of cached ranges. The ranges with the most keys are kept.
const RANGES_MAX: usize = 16;

/// The key ranges of one engine that are known to contain no live keys.
#[derive(Debug, Default)]
pub(super) struct DeletedRanges {
    /// False while there are no ranges, so that scans can avoid the lock.
    any: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The seqno of the last write that was passed to `DeletedRanges::begin`.
    announced: Seqno,
    deleted_ranges: Vec<DeletedRange>,
}

#[derive(Debug)]
struct DeletedRange {
    start: Vec<u8>,
    end: Vec<u8>,
    /// The seqno of the latest write when the range was recorded. The range contains no key that
    /// was put later, because each later put splits the range around its key.
    watched: Seqno,
    /// The first seqno at which the range is known to be empty. `None` while the range is
    /// tentative, until a second scan confirms that it is empty.
    since: Option<Seqno>,
    /// The approximate number of deleted or expired keys in the range.
    keys: usize,
}

impl DeletedRange {
    fn range(&self) -> KeyRange<'_> {
        KeyRange::new(&self.start, Some(&self.end))
    }

    fn is_within(&self, other: &Self) -> bool {
        other.start <= self.start && self.end <= other.end
    }
}

impl DeletedRanges {
    /// Removes the keys that `batch` puts from the cached empty ranges. Call this before inserting
    /// each batch, one batch at a time and in seqno order. `last` is the batch's last seqno.
    pub(super) fn begin(&self, batch: &WriteBatch, last: Seqno) {
        let mut state = self.state.lock();
        state.announced = last;
        if state.deleted_ranges.is_empty() {
            return;
        }
        for operation in batch.operations() {
            if let Operation::Put { key, .. } = operation {
                state.split_at_key(key);
            }
        }
        self.any.store(!state.deleted_ranges.is_empty(), Ordering::Relaxed);
    }

    /// Records that a scan at seqno `at` found no live key in `start..end`. `keys` is the number of
    /// deleted or expired keys that the scan skipped.
    pub(super) fn note(&self, start: &[u8], end: &[u8], at: Seqno, keys: usize) {
        let mut state = self.state.lock();
        let watched = state.announced;
        let since = (watched <= at).then_some(at);
        let new = DeletedRange { start: start.to_vec(), end: end.to_vec(), watched, since, keys };
        let is_found = |old: &mut DeletedRange| {
            old.since.is_none() && old.watched <= at && old.is_within(&new)
        };
        let found: Vec<_> = state.deleted_ranges.extract_if(.., is_found).collect();
        let is_known = found.iter().any(|old| new.is_within(old));
        for old in found {
            state.add(DeletedRange { since: Some(at), ..old });
        }
        if since.is_some() || !is_known {
            state.add(new);
        }
        self.any.store(true, Ordering::Relaxed);
    }

    /// Returns the start (inclusive) and end (exclusive) of the first deleted range that a scan of
    /// `range` at seqno `at` would reach.
    pub(super) fn first_in(
        &self,
        range: KeyRange<'_>,
        direction: Direction,
        at: Seqno,
    ) -> Option<(Vec<u8>, Vec<u8>)> {
        // A stale value is harmless: the reader just scans the range instead of skipping it.
        if !self.any.load(Ordering::Relaxed) {
            return None;
        }
        let state = self.state.lock();
        let met = state.deleted_ranges.iter().filter(|deleted| {
            deleted.since.is_some_and(|since| since <= at)
                && range.start < &deleted.end[..]
                && range.end.is_none_or(|end| &deleted.start[..] < end)
        });
        let first = match direction {
            Direction::Forward => met.min_by_key(|deleted| &deleted.start),
            Direction::Reverse => met.max_by_key(|deleted| &deleted.end),
        };
        first.map(|deleted| (deleted.start.clone(), deleted.end.clone()))
    }
}

impl State {
    /// Splits every range that contains `key`, so that `key` is excluded.
    fn split_at_key(&mut self, key: &[u8]) {
        while let Some(at) =
            self.deleted_ranges.iter().position(|deleted| deleted.range().contains(key))
        {
            let DeletedRange { start, end, watched, since, keys } =
                self.deleted_ranges.swap_remove(at);
            for (start, end) in [(start, key.to_vec()), ([key, &[0]].concat(), end)] {
                let part = DeletedRange { start, end, watched, since, keys: keys / 2 };
                if part.keys >= KEYS_MIN && !part.range().is_empty() {
                    self.add(part);
                }
            }
        }
    }

    /// Adds a range, and drops the ranges that it makes redundant.
    fn add(&mut self, mut deleted: DeletedRange) {
        self.deleted_ranges.retain(|other| {
            let says_more = other.since.is_some() && deleted.since.is_none();
            let stays = says_more || !other.is_within(&deleted);
            if !stays && other.since.is_some() {
                // Add the key count of the cached range `other`, because the scan jumped over that
                // range without counting its keys.
                deleted.keys += other.keys;
            }
            stays
        });
        self.deleted_ranges.push(deleted);
        if self.deleted_ranges.len() > RANGES_MAX {
            let least =
                (0..self.deleted_ranges.len()).min_by_key(|&at| self.deleted_ranges[at].keys);
            self.deleted_ranges.swap_remove(least.unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &[u8]) -> WriteBatch {
        let mut batch = WriteBatch::new();
        batch.put(&[key], &[], None);
        batch
    }

    fn met(deleted_ranges: &DeletedRanges, at: u64) -> Option<(Vec<u8>, Vec<u8>)> {
        deleted_ranges.first_in(KeyRange::ALL, Direction::Forward, Seqno(at))
    }

    fn range(start: &[u8], end: &[u8]) -> (Vec<u8>, Vec<u8>) {
        (start.to_vec(), end.to_vec())
    }

    #[test]
    fn deleted_range_applies_only_to_scans_at_or_after_its_seqno() {
        let deleted_ranges = DeletedRanges::default();
        deleted_ranges.begin(&put(b"a"), Seqno(5));
        deleted_ranges.note(b"c", b"f", Seqno(5), 100);
        assert_eq!(met(&deleted_ranges, 4), None);
        assert_eq!(met(&deleted_ranges, 5), Some(range(b"c", b"f")));
        let meets = |start: &[u8], end: &[u8], direction| {
            deleted_ranges.first_in(KeyRange::new(start, Some(end)), direction, Seqno(5)).is_some()
        };
        for direction in [Direction::Forward, Direction::Reverse] {
            assert!(meets(b"d", b"e", direction) && meets(b"a", b"d", direction));
            assert!(!meets(b"a", b"c", direction) && !meets(b"f", b"g", direction));
        }
    }

    #[test]
    fn range_noted_during_writes_counts_after_a_second_scan() {
        let deleted_ranges = DeletedRanges::default();
        deleted_ranges.begin(&put(b"a"), Seqno(5));
        deleted_ranges.note(b"c", b"f", Seqno(4), 100);
        assert_eq!(met(&deleted_ranges, 9), None, "something was written since: perhaps d");
        deleted_ranges.note(b"c", b"f", Seqno(4), 100);
        assert_eq!(met(&deleted_ranges, 9), None, "a scan at the same seqno proves nothing");
        deleted_ranges.begin(&put(b"d"), Seqno(6));
        deleted_ranges.begin(&put(b"x"), Seqno(7));
        deleted_ranges.note(b"b", b"d", Seqno(6), 100);
        assert_eq!(met(&deleted_ranges, 5), None);
        assert_eq!(met(&deleted_ranges, 7), Some(range(b"c", b"d")), "b may have been put with x");
        deleted_ranges.note(b"b", b"d", Seqno(7), 100);
        assert_eq!(met(&deleted_ranges, 7), Some(range(b"b", b"d")));
    }

    #[test]
    fn put_splits_a_deleted_range_and_delete_does_not() {
        let deleted_ranges = DeletedRanges::default();
        deleted_ranges.note(b"c", b"f", Seqno(5), 100);
        let mut delete = WriteBatch::new();
        delete.delete(&[b"d"]);
        delete.delete_range(b"a", b"z");
        deleted_ranges.begin(&delete, Seqno(7));
        assert_eq!(met(&deleted_ranges, 7), Some(range(b"c", b"f")));
        deleted_ranges.begin(&put(b"d"), Seqno(8));
        assert_eq!(met(&deleted_ranges, 8), Some(range(b"c", b"d")));
        let behind =
            deleted_ranges.first_in(KeyRange::new(b"d", None), Direction::Forward, Seqno(8));
        assert_eq!(behind, Some(range(b"d\0", b"f")));
        deleted_ranges.begin(&put(b"c"), Seqno(9));
        assert_eq!(met(&deleted_ranges, 9), Some(range(b"c\0", b"d")));
    }

    #[test]
    fn largest_deleted_ranges_are_kept() {
        let deleted_ranges = DeletedRanges::default();
        for number in 0..40u8 {
            deleted_ranges.note(&[number, 0], &[number, 1], Seqno(1), usize::from(number % 20) + 2);
        }
        assert_eq!(deleted_ranges.state.lock().deleted_ranges.len(), RANGES_MAX);
        assert_eq!(met(&deleted_ranges, 1), Some(range(&[12, 0], &[12, 1])));
    }
}
