//! A cache of key ranges that a scan found to be empty, because all their keys were deleted or had
//! expired.
//!
//! Deleting many keys individually leaves one tombstone per key, and every seek or scan has to step
//! over these tombstones until a compaction removes them. The first scan that steps over many of
//! them records a **deleted range**, which later scans skip in either direction. A scan that steps
//! over further tombstones next to a deleted range extends the range, so a queue that deletes its
//! first or last key needs only one range, however many keys it has deleted.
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
//! * An extended range is valid only from the read point of the scan that extended it, so the range
//!   that it **supersedes** is kept for earlier readers. Puts no longer split a superseded range,
//!   so it applies only to read points up to the last write that had been announced by then.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::storage::{Direction, KeyRange, Operation, Seqno, WriteBatch};

/// A scan caches a key range as empty only after skipping at least this many consecutive deleted or
/// expired keys.
pub(super) const KEYS_MIN: usize = if cfg!(test) { 2 } else { 512 };

/// Maximum number of cached ranges, and also of superseded ranges. The ranges with the most keys
/// are kept.
const RANGES_MAX: usize = 16;

/// This many of the most recently used ranges are kept whatever their size. Otherwise large ranges
/// that nothing scans any more would keep a queue's growing range out of the cache.
const RECENT_RANGES: usize = 4;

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
    /// Ordered from least to most recently used.
    deleted_ranges: Vec<DeletedRange>,
    /// The superseded ranges, oldest first, each with the last seqno at which it is known to be
    /// empty.
    superseded: VecDeque<(DeletedRange, Seqno)>,
}

/// A key range that a scan can skip.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Gap {
    pub(super) start: Vec<u8>,
    /// Exclusive.
    pub(super) end: Vec<u8>,
    /// The approximate number of deleted or expired keys in the range.
    pub(super) keys: usize,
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

    fn overlaps(&self, range: KeyRange<'_>) -> bool {
        range.start < &self.end[..] && range.end.is_none_or(|end| &self.start[..] < end)
    }

    fn is_tentative_in(&self, range: KeyRange<'_>) -> bool {
        self.since.is_none() && self.overlaps(range)
    }
}

impl DeletedRanges {
    /// Removes the keys that `batch` puts from the cached empty ranges. Call this before inserting
    /// each batch, one batch at a time and in seqno order. `last` is the batch's last seqno.
    pub(super) fn begin(&self, batch: &WriteBatch, last: Seqno) {
        let mut state = self.state.lock();
        if !state.deleted_ranges.is_empty() {
            for operation in batch.operations() {
                if let Operation::Put { key, .. } = operation {
                    state.split_at_key(key);
                }
            }
            self.any.store(!state.deleted_ranges.is_empty(), Ordering::Relaxed);
        }

        // Last, because a superseded range must exclude all puts up to `announced`.
        state.announced = last;
    }

    /// Records that a scan at seqno `at` found no live key in `start..end`. `keys` is the number of
    /// deleted or expired keys in that range, including those in the gaps that the scan skipped.
    pub(super) fn note(&self, start: &[u8], end: &[u8], at: Seqno, keys: usize) {
        debug_assert!(start < end, "a deleted range has at least one key");
        let range = KeyRange::new(start, Some(end));
        let mut state = self.state.lock();
        let was_watched = state.deleted_ranges.iter().any(|old| old.is_tentative_in(range));

        // Confirm the part of each tentative range that this scan has found empty.
        let is_confirmed = |old: &mut DeletedRange| old.is_tentative_in(range) && old.watched <= at;
        let confirmed: Vec<_> = state.deleted_ranges.extract_if(.., is_confirmed).collect();
        for old in confirmed {
            state.add(DeletedRange {
                start: start.max(old.start.as_slice()).to_vec(),
                end: end.min(old.end.as_slice()).to_vec(),
                watched: old.watched,
                since: Some(at),
                keys: keys.min(old.keys),
            });
        }

        // A tentative range never replaces another. Otherwise overlapping scans would keep
        // restarting the watch, and none of them would be recent enough to confirm the range.
        let watched = state.announced;
        let since = (watched <= at).then_some(at);
        if since.is_some() || !was_watched {
            state.add(DeletedRange {
                start: start.to_vec(),
                end: end.to_vec(),
                watched,
                since,
                keys,
            });
        }
        self.any.store(true, Ordering::Relaxed);
    }

    /// Returns the first deleted range that a scan of `range` at seqno `at` would reach. The result
    /// may extend beyond `range`.
    pub(super) fn first_in(
        &self,
        range: KeyRange<'_>,
        direction: Direction,
        at: Seqno,
    ) -> Option<Gap> {
        // A stale value is harmless: the reader just scans the range instead of skipping it.
        if !self.any.load(Ordering::Relaxed) {
            return None;
        }

        let mut state = self.state.lock();
        let superseded = state.superseded.iter().filter(|(_, until)| at <= *until);
        let known = state.deleted_ranges.iter().chain(superseded.map(|(deleted, _)| deleted));
        let usable = known.enumerate().filter(|(_, deleted)| {
            deleted.since.is_some_and(|since| since <= at) && deleted.overlaps(range)
        });

        // Of the ranges that the scan reaches first, take the longest.
        let (position, first) = usable.min_by(|(_, a), (_, b)| match direction {
            Direction::Forward => a.start.cmp(&b.start).then_with(|| b.end.cmp(&a.end)),
            Direction::Reverse => b.end.cmp(&a.end).then_with(|| a.start.cmp(&b.start)),
        })?;
        let gap = Gap { start: first.start.clone(), end: first.end.clone(), keys: first.keys };

        if position < state.deleted_ranges.len() {
            state.deleted_ranges[position..].rotate_left(1);
        }
        Some(gap)
    }
}

impl State {
    /// Splits every range that contains `key`, so that `key` is excluded.
    fn split_at_key(&mut self, key: &[u8]) {
        while let Some(at) =
            self.deleted_ranges.iter().position(|deleted| deleted.range().contains(key))
        {
            let DeletedRange { start, end, watched, since, keys } = self.deleted_ranges.remove(at);
            for (start, end) in [(start, key.to_vec()), ([key, &[0]].concat(), end)] {
                let part = DeletedRange { start, end, watched, since, keys: keys / 2 };
                if part.keys >= KEYS_MIN && !part.range().is_empty() {
                    self.add(part);
                }
            }
        }
    }

    /// Adds a range unless a valid range contains it, and removes the ranges that it makes
    /// redundant.
    fn add(&mut self, deleted: DeletedRange) {
        if self.deleted_ranges.iter().any(|old| old.since.is_some() && deleted.is_within(old)) {
            return;
        }

        if deleted.since.is_some() {
            let redundant = self.deleted_ranges.extract_if(.., |old| old.is_within(&deleted));
            for old in redundant.filter(|old| old.since.is_some()) {
                if self.superseded.len() == RANGES_MAX {
                    self.superseded.pop_front();
                }
                self.superseded.push_back((old, self.announced));
            }
        }

        self.deleted_ranges.push(deleted);
        if self.deleted_ranges.len() > RANGES_MAX {
            let evictable = 0..self.deleted_ranges.len() - RECENT_RANGES;
            let smallest = evictable.min_by_key(|&at| self.deleted_ranges[at].keys);
            self.deleted_ranges.remove(smallest.unwrap_or_default());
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
        deleted_ranges.first_in(KeyRange::ALL, Direction::Forward, Seqno(at)).map(bounds)
    }

    fn bounds(gap: Gap) -> (Vec<u8>, Vec<u8>) {
        (gap.start, gap.end)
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
        assert_eq!(behind.map(bounds), Some(range(b"d\0", b"f")));
        deleted_ranges.begin(&put(b"c"), Seqno(9));
        assert_eq!(met(&deleted_ranges, 9), Some(range(b"c\0", b"d")));
    }

    #[test]
    fn superseded_range_serves_only_earlier_readers() {
        let deleted_ranges = DeletedRanges::default();
        deleted_ranges.note(b"c", b"f", Seqno(5), 100);
        deleted_ranges.begin(&put(b"x"), Seqno(7));
        deleted_ranges.note(b"c", b"h", Seqno(7), 200);
        assert_eq!(met(&deleted_ranges, 6), Some(range(b"c", b"f")));
        assert_eq!(met(&deleted_ranges, 7), Some(range(b"c", b"h")));

        deleted_ranges.begin(&put(b"d"), Seqno(8));
        assert_eq!(met(&deleted_ranges, 6), Some(range(b"c", b"f")));
        assert_eq!(met(&deleted_ranges, 8), Some(range(b"c", b"d")));
    }

    #[test]
    fn largest_and_most_recent_deleted_ranges_are_kept() {
        let deleted_ranges = DeletedRanges::default();
        for number in 0..40u8 {
            deleted_ranges.note(&[number, 0], &[number, 1], Seqno(1), usize::from(100 - number));
        }

        let state = deleted_ranges.state.lock();
        let kept: Vec<_> = state.deleted_ranges.iter().map(|deleted| deleted.start[0]).collect();
        assert_eq!(kept, (0..12).chain(36..40).collect::<Vec<u8>>());
    }
}
