//! Tracks the run of consecutive deleted or expired keys that a scan is passing, and records the
//! run in [`DeletedRanges`] if that would save later scans enough work.
//!
//! A run includes the cached ranges that the scan skips, so that recording the run merges them and
//! the tombstones around them into one range.

use super::deleted_ranges::{DeletedRanges, Gap, KEYS_MIN};
use crate::storage::{Direction, Seqno};

/// A run saves its position after this many keys, instead of copying every key. This many keys next
/// to a cached range are also enough to extend the range, because that needs no further cache slot.
const STRIDE: usize = if cfg!(test) { 2 } else { 32 };

const _: () = assert!(STRIDE <= KEYS_MIN, "a run must save its position before it is recorded");

/// The deleted or expired keys that a scan has passed since it last returned a key.
pub(super) struct DeadRun {
    direction: Direction,
    /// The number of keys that the scan has stepped over individually.
    steps: usize,
    /// The number of cached ranges that the scan has skipped.
    gaps: usize,
    /// The approximate number of keys in those ranges.
    keys_in_gaps: usize,
    /// The bound at which the scan entered the run: its start in a forward scan, and its exclusive
    /// end in a reverse scan.
    near: Vec<u8>,
    /// The opposite bound, which lags behind the scan by fewer than [`STRIDE`] keys.
    far: Vec<u8>,
    /// The steps and gaps of all runs of the scan.
    #[cfg(test)]
    pub(super) work: usize,
}

impl DeadRun {
    pub(super) const fn new(direction: Direction) -> Self {
        Self {
            direction,
            steps: 0,
            gaps: 0,
            keys_in_gaps: 0,
            near: Vec::new(),
            far: Vec::new(),
            #[cfg(test)]
            work: 0,
        }
    }

    #[inline]
    pub(super) const fn is_empty(&self) -> bool {
        self.steps == 0 && self.gaps == 0
    }

    /// True if the scan has stepped over so many keys that it should not cache their blocks.
    #[inline]
    pub(super) const fn is_long(&self) -> bool {
        self.steps >= KEYS_MIN
    }

    /// Adds a deleted or expired key. Returns true once for every [`KEYS_MIN`] keys.
    #[inline]
    pub(super) fn step(&mut self, key: &[u8]) -> bool {
        if self.is_empty() {
            set_bound(&mut self.near, key, self.direction == Direction::Reverse);
        }

        self.steps += 1;
        if self.steps.is_multiple_of(STRIDE) {
            set_bound(&mut self.far, key, self.direction == Direction::Forward);
        }
        self.steps.is_multiple_of(KEYS_MIN)
    }

    /// Adds a cached range that the scan skips.
    pub(super) fn skip(&mut self, gap: Gap) {
        let (near, far) = match self.direction {
            Direction::Forward => (gap.start, gap.end),
            Direction::Reverse => (gap.end, gap.start),
        };
        if self.is_empty() {
            self.near = near;
        }

        self.far = far;
        self.gaps += 1;
        self.keys_in_gaps = self.keys_in_gaps.saturating_add(gap.keys);
    }

    /// Ends the run of a scan at seqno `at`. `live` is the key that follows the run, or `None` at
    /// the end of the scan.
    pub(super) fn finish(&mut self, live: Option<&[u8]>, at: Seqno, cache: &DeletedRanges) {
        let is_worth_recording = match self.gaps {
            0 => self.is_long(),
            1 => self.steps >= STRIDE,
            _ => true,
        };
        if is_worth_recording {
            if let Some(live) = live {
                set_bound(&mut self.far, live, self.direction == Direction::Reverse);
            }
            let keys = self.keys_in_gaps.saturating_add(self.steps);
            match self.direction {
                Direction::Forward => cache.note(&self.near, &self.far, at, keys),
                Direction::Reverse => cache.note(&self.far, &self.near, at, keys),
            }
        }

        #[cfg(test)]
        {
            self.work += self.steps + self.gaps;
        }
        (self.steps, self.gaps, self.keys_in_gaps) = (0, 0, 0);
    }
}

/// Sets `bound` to `key`, or to the smallest key after `key` if `is_after` is true.
fn set_bound(bound: &mut Vec<u8>, key: &[u8], is_after: bool) {
    bound.clear();
    bound.extend_from_slice(key);
    if is_after {
        bound.push(0);
    }
}
