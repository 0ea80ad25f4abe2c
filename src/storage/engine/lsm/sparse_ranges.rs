//! A cache of key ranges in which most keys are **dead**, that is, deleted or expired.
//!
//! A scan has to step over each tombstone until a compaction removes it. The first scan that steps
//! over many of them records a **sparse range**, with a list of the few keys in it that may be
//! live, its **candidates**. Later scans look up the candidates instead of iterating over the
//! range. They also remove dead candidates and extend the range over adjacent tombstones, so the
//! cost of polling a queue does not depend on its history, whatever the order of its keys.
//!
//! # Why no live key is skipped
//!
//! A dead key stays dead until it is put again. At any later read point, the live keys of a range
//! were therefore either returned by the recording scan or put after it.
//!
//! * The puts between the scan's read point and the recording come from [`RecentPuts`]. If that log
//!   does not reach back far enough, nothing is recorded.
//! * A writer adds each later put to the candidates before the put becomes visible
//!   ([`SparseRanges::begin`]). A reader fetches a range after taking its read point, so the range
//!   has every put that the reader can see.
//! * A range is valid only from the read point of the scan that recorded it, so the ranges that it
//!   **supersedes** are kept for earlier readers. They already have all puts that those can see.
//!
//! Forgetting a range, or a part of it, is always safe.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::key_list::KeyList;
use super::recent_puts::RecentPuts;
use crate::engine::{Direction, KeyRange, Operation, Seqno, WriteBatch};

/// Minimum number of dead keys for which a new range is cached.
pub(super) const DEAD_KEYS_MIN: usize = if cfg!(test) { 2 } else { 128 };

/// A larger range is halved, because a put copies the candidate list if a scan is using it.
pub(super) const RANGE_BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 64 << 10 };

/// Maximum size of an engine's ranges. The least recently used ranges are evicted.
const CACHE_BYTES_MAX: usize = if cfg!(test) { 64 << 10 } else { 1 << 20 };

/// Maximum number and total size of superseded ranges.
const SUPERSEDED_MAX: usize = 32;
const SUPERSEDED_BYTES_MAX: usize = CACHE_BYTES_MAX / 4;

/// What a range and a candidate are charged in addition to their keys. The former also limits the
/// number of ranges, and thereby the cost of an eviction.
const RANGE_OVERHEAD_BYTES: usize = 512;
const CANDIDATE_OVERHEAD_BYTES: usize = 40;

/// A range that no scan updates is dropped after this many lookups per dead key. Compaction may
/// have removed its dead keys by then, and iterating over live keys is cheaper than lookups.
const LOOKUPS_PER_DEAD_KEY_MAX: usize = 64;

/// A key range, and all keys in it that may be live.
#[derive(Debug, Clone)]
pub(super) struct SparseRange {
    pub(super) start: Vec<u8>,
    /// Exclusive.
    pub(super) end: Vec<u8>,
    /// In ascending order.
    pub(super) candidates: Vec<Arc<[u8]>>,
    /// The approximate number of dead keys.
    pub(super) dead_keys: usize,
    /// The first read point at which the range is valid.
    since: Seqno,
    size_bytes: usize,
}

impl SparseRange {
    fn new(keys: Range<&[u8]>, candidates: Vec<Arc<[u8]>>, dead_keys: usize, since: Seqno) -> Self {
        debug_assert!(candidates.is_sorted_by(|a, b| a < b), "candidates ascend");
        debug_assert!(candidates.iter().all(|key| keys.contains(&&**key)), "and are in bounds");

        let Range { start, end } = keys;
        let listed: usize = candidates.iter().map(|key| key.len() + CANDIDATE_OVERHEAD_BYTES).sum();
        let size_bytes = RANGE_OVERHEAD_BYTES + start.len() + end.len() + listed;
        Self { start: start.to_vec(), end: end.to_vec(), candidates, dead_keys, since, size_bytes }
    }

    /// Returns the indexes of the candidates in `range`.
    pub(super) fn candidates_in(&self, range: KeyRange<'_>) -> Range<usize> {
        let position = |bound: &[u8]| self.candidates.partition_point(|key| **key < *bound);
        position(range.start)..range.end.map_or(self.candidates.len(), position)
    }

    pub(super) fn overlaps(&self, range: KeyRange<'_>) -> bool {
        *range.start < *self.end && range.end.is_none_or(|end| *self.start < *end)
    }

    /// True if iterating over the range is about as cheap as looking up its candidates.
    const fn is_dense(&self) -> bool {
        self.candidates.len() > self.dead_keys / 2
    }

    const fn is_oversized(&self) -> bool {
        self.size_bytes > RANGE_BYTES_MAX && self.candidates.len() > 1
    }

    /// Returns a subrange, which is assumed to have half of the dead keys.
    fn part(&self, start: &[u8], end: &[u8]) -> Self {
        let candidates = &self.candidates[self.candidates_in(KeyRange::new(start, Some(end)))];
        Self::new(start..end, candidates.to_vec(), self.dead_keys / 2, self.since)
    }
}

/// The sparse ranges of one engine.
#[derive(Debug, Default)]
pub(super) struct SparseRanges {
    /// False until a range is recorded, so that scans can avoid the lock.
    any: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The seqno of the last write that was passed to [`SparseRanges::begin`].
    announced: Seqno,
    /// `None` until a scan first tries to record a range.
    recent_puts: Option<RecentPuts>,
    /// Disjoint, and in key order.
    slots: Vec<Slot>,
    /// The total size of the ranges in `slots`.
    size_bytes: usize,
    /// A logical clock for [`Slot::last_used`].
    uses: u64,
    /// Oldest first, each with the seqno from which its successor is valid.
    superseded: VecDeque<(Arc<SparseRange>, Seqno)>,
}

#[derive(Debug)]
struct Slot {
    range: Arc<SparseRange>,
    last_used: u64,
    /// The number of candidates that scans have been given.
    lookups: usize,
}

impl SparseRanges {
    /// Adds the keys that `batch` puts to the candidates. Call this before inserting each batch,
    /// one batch at a time and in seqno order. `last` is the batch's last seqno.
    pub(super) fn begin(&self, batch: &WriteBatch, last: Seqno) {
        let mut state = self.state.lock();
        state.announced = last;
        let Some(mut recent_puts) = state.recent_puts.take() else { return };

        for operation in batch.operations() {
            if let Operation::Put { key, .. } = operation {
                recent_puts.push(key, last);
                state.add_candidate(key);
            }
        }
        state.recent_puts = Some(recent_puts);
    }

    /// Records that a scan at seqno `at` stepped over `dead_keys` in `keys`, and found no live keys
    /// there except those in `live`.
    pub(super) fn record(&self, keys: Range<&[u8]>, live: &KeyList, dead_keys: usize, at: Seqno) {
        debug_assert!(!keys.is_empty(), "a sparse range has at least one key");
        let copy_if_within = |key: &[u8]| keys.contains(&key).then(|| Arc::<[u8]>::from(key));
        let mut candidates: Vec<_> = live.iter_from(0).filter_map(copy_if_within).collect();

        let mut state = self.state.lock();
        let announced = state.announced;
        let recent_puts = state.recent_puts.get_or_insert_with(|| RecentPuts::new(announced));
        let Some(later_puts) = recent_puts.after(at) else { return };
        candidates.extend(later_puts.filter_map(copy_if_within));

        state.merge(keys, candidates, dead_keys, at);
        self.any.store(true, Ordering::Relaxed);
    }

    /// Returns the first sparse range that a scan of the non-empty `range` at seqno `at` would
    /// reach. The result may extend beyond `range`.
    pub(super) fn first_in(
        &self,
        range: KeyRange<'_>,
        direction: Direction,
        at: Seqno,
    ) -> Option<Arc<SparseRange>> {
        // A stale value is harmless: the reader just iterates over the range.
        if !self.any.load(Ordering::Relaxed) {
            return None;
        }

        let mut state = self.state.lock();
        let current = state.use_first_in(range, direction, at);
        let superseded = state.superseded.iter().filter_map(|(old, until)| {
            ((old.since..*until).contains(&at) && old.overlaps(range)).then_some(old)
        });

        let first = current.iter().chain(superseded).min_by(|a, b| match direction {
            Direction::Forward => a.start.cmp(&b.start),
            Direction::Reverse => b.end.cmp(&a.end),
        });
        first.cloned()
    }
}

impl State {
    /// Like [`SparseRanges::first_in`], but ignores superseded ranges.
    fn use_first_in(
        &mut self,
        range: KeyRange<'_>,
        direction: Direction,
        at: Seqno,
    ) -> Option<Arc<SparseRange>> {
        let first = self.position(range.start);
        let count = self.slots[first..].partition_point(|slot| slot.range.overlaps(range));
        let mut valid = (first..first + count).filter(|&index| self.slots[index].range.since <= at);
        let index = match direction {
            Direction::Forward => valid.next(),
            Direction::Reverse => valid.next_back(),
        }?;

        self.uses += 1;
        let slot = &mut self.slots[index];
        slot.last_used = self.uses;
        slot.lookups += slot.range.candidates_in(range).len();
        if slot.lookups / LOOKUPS_PER_DEAD_KEY_MAX > slot.range.dead_keys {
            return Some(self.remove(index).range);
        }
        Some(Arc::clone(&slot.range))
    }

    /// Returns the index of the first range that ends after `key`.
    fn position(&self, key: &[u8]) -> usize {
        self.slots.partition_point(|slot| *slot.range.end <= *key)
    }

    /// Adds `key` to the range that contains it, if any.
    fn add_candidate(&mut self, key: &[u8]) {
        let index = self.position(key);
        let Some(slot) = self.slots.get_mut(index).filter(|slot| *slot.range.start <= *key) else {
            return;
        };
        let Err(position) = slot.range.candidates.binary_search_by(|it| (**it).cmp(key)) else {
            return;
        };

        let range = Arc::make_mut(&mut slot.range);
        range.candidates.insert(position, key.into());
        range.size_bytes += key.len() + CANDIDATE_OVERHEAD_BYTES;
        self.size_bytes += key.len() + CANDIDATE_OVERHEAD_BYTES;

        if range.is_dense() || range.is_oversized() {
            let slot = self.remove(index);
            self.insert(Arc::unwrap_or_clone(slot.range), slot.last_used);
        }
        self.evict();
    }

    /// Replaces the candidates in `keys`, and joins all ranges that overlap or touch `keys`.
    fn merge(
        &mut self,
        keys: Range<&[u8]>,
        mut candidates: Vec<Arc<[u8]>>,
        mut dead_keys: usize,
        mut since: Seqno,
    ) {
        let first = self.slots.partition_point(|slot| *slot.range.end < *keys.start);
        let after = self.slots.partition_point(|slot| *slot.range.start <= *keys.end);
        let joined: Vec<_> = self.slots.drain(first..after).map(|slot| slot.range).collect();

        let mut hull = keys.clone();
        for old in &joined {
            self.size_bytes -= old.size_bytes;
            hull = hull.start.min(&old.start)..hull.end.max(&old.end);
            candidates.extend(old.candidates.iter().filter(|it| !keys.contains(&&it[..])).cloned());
            dead_keys = dead_keys.saturating_add(old.dead_keys);
            since = since.max(old.since);
        }
        candidates.sort();
        candidates.dedup();

        self.uses += 1;
        self.insert(SparseRange::new(hull, candidates, dead_keys, since), self.uses);
        self.evict();
        for old in joined.into_iter().filter(|old| old.since < since) {
            self.supersede(old, since);
        }
    }

    /// Inserts the parts of `range` that are worth caching. It must not overlap a cached range.
    fn insert(&mut self, range: SparseRange, last_used: u64) {
        let SparseRange { start, end, candidates, .. } = &range;
        if range.is_dense() {
            // Keep the empty ends, because sequential puts fill only one spot of a range.
            if range.dead_keys / 2 >= DEAD_KEYS_MIN {
                let after_last = [&candidates[candidates.len() - 1][..], &[0]].concat();
                self.insert(range.part(start, &candidates[0]), last_used);
                self.insert(range.part(&after_last, end), last_used);
            }
        } else if range.is_oversized() {
            let middle = &candidates[candidates.len() / 2];
            self.insert(range.part(start, middle), last_used);
            self.insert(range.part(middle, end), last_used);
        } else if start < end {
            let index = self.position(start);
            debug_assert!(self.slots.get(index).is_none_or(|next| *end <= next.range.start));
            self.size_bytes += range.size_bytes;
            self.slots.insert(index, Slot { range: Arc::new(range), last_used, lookups: 0 });
        }
    }

    fn remove(&mut self, index: usize) -> Slot {
        let slot = self.slots.remove(index);
        self.size_bytes -= slot.range.size_bytes;
        slot
    }

    fn evict(&mut self) {
        while self.size_bytes > CACHE_BYTES_MAX {
            let oldest = (0..self.slots.len()).min_by_key(|&index| self.slots[index].last_used);
            self.remove(oldest.expect("a cache above its limit has a range"));
        }
    }

    /// Keeps `old` for the readers before seqno `until`.
    fn supersede(&mut self, old: Arc<SparseRange>, until: Seqno) {
        self.superseded.push_back((old, until));

        let mut bytes: usize = self.superseded.iter().map(|(old, _)| old.size_bytes).sum();
        while (self.superseded.len() > SUPERSEDED_MAX || bytes > SUPERSEDED_BYTES_MAX)
            && let Some((oldest, _)) = self.superseded.pop_front()
        {
            bytes -= oldest.size_bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::put;

    fn record(cache: &SparseRanges, keys: Range<&str>, dead_keys: usize, at: u64) {
        let keys = keys.start.as_bytes()..keys.end.as_bytes();
        cache.record(keys, &KeyList::default(), dead_keys, Seqno(at));
    }

    /// Formats the first range that ends after `from` as its start, candidates and end.
    fn first(cache: &SparseRanges, from: &str, at: u64) -> String {
        let range = KeyRange::new(from.as_bytes(), None);
        let Some(found) = cache.first_in(range, Direction::Forward, Seqno(at)) else {
            return "none".to_owned();
        };
        let text = [&found.start[..], b"[", &found.candidates.concat(), b"]", &found.end].concat();
        String::from_utf8(text).expect("the keys are text")
    }

    #[test]
    fn range_includes_the_puts_since_its_read_point_or_is_not_recorded() {
        let cache = SparseRanges::default();
        cache.begin(&put(b"a", b""), Seqno(5));
        record(&cache, "c".."f", 100, 4);
        assert_eq!(first(&cache, "", 5), "none", "puts were not logged yet");

        cache.begin(&put(b"e", b""), Seqno(6));
        record(&cache, "c".."f", 100, 5);
        cache.begin(&put(b"c", b""), Seqno(7));
        cache.begin(&put(b"f", b""), Seqno(8));
        assert_eq!(first(&cache, "", 4), "none");
        assert_eq!(first(&cache, "", 8), "c[ce]f");

        (9..100).for_each(|seqno| cache.begin(&put(b"x", b""), Seqno(seqno)));
        record(&cache, "f".."h", 100, 7);
        assert_eq!(first(&cache, "f", 99), "none", "the log has dropped the put of f");
    }

    #[test]
    fn superseded_range_serves_only_earlier_readers() {
        let cache = SparseRanges::default();
        record(&cache, "c".."f", 100, 5);
        cache.begin(&put(b"c", b""), Seqno(6));
        cache.begin(&put(b"e", b""), Seqno(7));
        record(&cache, "d".."h", 100, 8);
        assert_eq!(first(&cache, "", 7), "c[ce]f");
        assert_eq!(first(&cache, "", 8), "c[c]h");
    }

    #[test]
    fn dense_range_keeps_only_its_empty_ends() {
        let cache = SparseRanges::default();
        record(&cache, "a".."z", 4, 0);
        for key in b'd'..=b'f' {
            cache.begin(&put(&[key], b""), Seqno(key.into()));
        }
        assert_eq!(first(&cache, "", 200), "a[]d");
        assert_eq!(first(&cache, "d", 200), "f\0[]z");
    }

    #[test]
    fn range_with_candidates_is_dropped_unless_scans_update_it() {
        let cache = SparseRanges::default();
        record(&cache, "a".."z", 2, 0);
        cache.begin(&put(b"d", b""), Seqno(1));
        let uses = (0..1_000).take_while(|_| first(&cache, "", 1) == "a[d]z").count();
        assert_eq!(uses, 3 * LOOKUPS_PER_DEAD_KEY_MAX);
    }

    #[test]
    fn cache_stays_within_its_limit_and_keeps_ranges_in_use() {
        let cache = SparseRanges::default();
        record(&cache, "a".."b", 2, 0);
        record(&cache, "p".."q", usize::MAX, 0);
        for seqno in 1..2_000 {
            cache.begin(&put(format!("p{}", seqno * 7919 % 2_000).as_bytes(), b""), Seqno(seqno));
            record(&cache, &format!("r{seqno}a")[..]..&format!("r{seqno}b")[..], 1_000, seqno);
            assert_eq!(first(&cache, "", seqno), "a[]b");

            let state = cache.state.lock();
            let bytes: usize = state.slots.iter().map(|slot| slot.range.size_bytes).sum();
            assert!(bytes == state.size_bytes && bytes <= CACHE_BYTES_MAX, "{bytes} bytes");
        }
    }
}
