//! Tracks the run of mostly dead keys that a scan is passing, and records the run in
//! [`SparseRanges`] if that would save later scans enough work.
//!
//! Each dead key earns the run credit, and each live key costs some. The run ends when the credit
//! is used up, so a scan of mostly live keys copies none of them. A run includes the cached ranges
//! that the scan passes, so that recording it joins them and removes their dead candidates.

use super::key_list::KeyList;
use super::sparse_ranges::{DEAD_KEYS_MIN, RANGE_BYTES_MAX, SparseRanges};
use crate::engine::{Direction, Seqno};

/// The cost of looking up a live key, in steps over dead keys.
const LOOKUP_COST: usize = if cfg!(test) { 2 } else { 4 };

/// The cost of updating a cached range, or of seeking past it, in steps over dead keys.
const UPDATE_COST: usize = if cfg!(test) { 2 } else { 32 };

/// However many dead keys a run has, it ends after 64 consecutive live keys.
const CREDIT_MAX: usize = 64 * LOOKUP_COST;

/// A long run is recorded in parts of this many dead keys, because the log of recent puts may no
/// longer reach back to the scan's read point when the run ends.
const PART_DEAD_KEYS: usize = if cfg!(test) { 16 } else { 4096 };

/// A key range that a scan has passed, with all of its live keys.
pub(super) struct SparseRun {
    direction: Direction,
    /// The scan's read point.
    at: Seqno,
    is_active: bool,
    credit: usize,
    /// The number of dead keys that the scan has stepped over or looked up.
    dead_keys: usize,
    /// The number of cached ranges that the scan has entered.
    cached_ranges: usize,
    /// The live keys since `near`. The last ones may be beyond `far`.
    live: KeyList,
    /// The bound at which the scan entered the run: its start in a forward scan, and its exclusive
    /// end in a reverse scan.
    near: Vec<u8>,
    /// The opposite bound. It is set by each dead key and cached range.
    far: Vec<u8>,
}

impl SparseRun {
    pub(super) fn new(direction: Direction, at: Seqno) -> Self {
        Self {
            direction,
            at,
            is_active: false,
            credit: 0,
            dead_keys: 0,
            cached_ranges: 0,
            live: KeyList::default(),
            near: Vec::new(),
            far: Vec::new(),
        }
    }

    /// Starts a run at `bound`, which is the scan's position, unless a run is active.
    pub(super) fn start_at(&mut self, bound: &[u8]) {
        if !std::mem::replace(&mut self.is_active, true) {
            set_bound(&mut self.near, bound, false);
        }
    }

    /// Adds a deleted or expired key.
    #[inline]
    pub(super) fn add_dead(&mut self, key: &[u8], cache: &SparseRanges) {
        if !std::mem::replace(&mut self.is_active, true) {
            set_bound(&mut self.near, key, self.direction == Direction::Reverse);
        }

        set_bound(&mut self.far, key, self.direction == Direction::Forward);
        self.dead_keys += 1;
        self.credit = CREDIT_MAX.min(self.credit + 1);
        self.record_part_if_long(cache);
    }

    /// Returns the key of the preceding call, which must have been [`Self::add_dead`].
    pub(super) fn last_dead(&self) -> &[u8] {
        &self.far[..self.far.len() - usize::from(self.direction == Direction::Forward)]
    }

    /// Adds a live key that is outside the cached ranges.
    #[inline]
    pub(super) fn add_live(&mut self, key: &[u8], cache: &SparseRanges) {
        if !self.is_active {
            return;
        }

        if let Some(credit) = self.credit.checked_sub(LOOKUP_COST) {
            self.credit = credit;
            self.live.push(key);
        } else {
            self.finish(cache);
        }
    }

    /// Enters a cached range with `dead_keys` at `bound`.
    pub(super) fn enter_cached(&mut self, bound: &[u8], dead_keys: usize) {
        self.start_at(bound);
        set_bound(&mut self.far, bound, false);
        self.cached_ranges += 1;
        self.credit = CREDIT_MAX.min(self.credit.saturating_add(dead_keys));
    }

    /// Adds a live key of a cached range.
    pub(super) fn add_live_candidate(&mut self, key: &[u8]) {
        if self.is_active {
            self.live.push(key);
        }
    }

    /// Leaves a cached range at `bound`.
    pub(super) fn leave_cached(&mut self, bound: &[u8], cache: &SparseRanges) {
        set_bound(&mut self.far, bound, false);
        self.record_part_if_long(cache);
    }

    /// Ends the run. The scan must call this before it passes any key without adding it.
    pub(super) fn finish(&mut self, cache: &SparseRanges) {
        self.record(cache);
        self.is_active = false;
        self.credit = 0;
    }

    /// Records a long run and continues it from `far`, which must be the scan's position.
    #[inline]
    fn record_part_if_long(&mut self, cache: &SparseRanges) {
        if self.dead_keys >= PART_DEAD_KEYS || self.live.size_bytes() >= RANGE_BYTES_MAX {
            self.record(cache);
            self.near.clone_from(&self.far);
            self.cached_ranges = 1;
        }
    }

    /// Records the run if that is worth its cost, and empties it.
    fn record(&mut self, cache: &SparseRanges) {
        let is_worthwhile = match self.cached_ranges.checked_sub(1) {
            None => self.dead_keys >= DEAD_KEYS_MIN,
            Some(joins) => {
                self.dead_keys + joins * UPDATE_COST >= UPDATE_COST.max(self.live.len() / 2)
            }
        };
        let keys = match self.direction {
            Direction::Forward => self.near.as_slice()..self.far.as_slice(),
            Direction::Reverse => self.far.as_slice()..self.near.as_slice(),
        };
        if is_worthwhile && !keys.is_empty() {
            cache.record(keys, &self.live, self.dead_keys, self.at);
        }

        self.dead_keys = 0;
        self.cached_ranges = 0;
        self.live.clear();
    }
}

/// Sets `bound` to `key`, or to the smallest key after `key` if `is_after` is true.
#[inline]
fn set_bound(bound: &mut Vec<u8>, key: &[u8], is_after: bool) {
    bound.clear();
    bound.extend_from_slice(key);
    if is_after {
        bound.push(0);
    }
}
