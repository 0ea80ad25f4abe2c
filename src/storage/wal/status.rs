//! WAL statistics: [`Status`], and a [`Histogram`] with power-of-two buckets.

use super::{Error, Pin, Position};

/// The number of buckets in a [`Histogram`].
pub const BUCKETS: usize = 32;

/// A histogram with power-of-two buckets. Bucket `n` counts the values above the previous bucket's
/// bound, up to and including `2^n`. The last bucket also counts all larger values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Histogram {
    /// The number of values in each bucket.
    pub buckets: [u64; BUCKETS],
    /// Sum of all values.
    pub sum: u64,
}

impl Histogram {
    pub(super) fn observe(&mut self, value: u64) {
        let bucket = value.saturating_sub(1).bit_width() as usize;
        self.buckets[bucket.min(BUCKETS - 1)] += 1;
        self.sum = self.sum.saturating_add(value);
    }

    /// Returns the number of values.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }
}

/// The log's current state, and its counters since it was opened.
#[derive(Debug, Clone)]
pub struct Status {
    /// The number of segments that contain records, including the active segment.
    pub segments: usize,
    /// Total size of all segments on disk, including the preallocated segment.
    pub disk_bytes: u64,
    /// Bytes of records that wait to be written.
    pub buffer_bytes: usize,
    /// Number of pending callbacks.
    pub callbacks: usize,
    /// The position of the next record.
    pub end: Position,
    /// The first position that was not handed to the operating system.
    pub written: Position,
    /// The first position that is not on stable storage.
    pub synced: Position,
    /// The engine or Raft group that retains the oldest record, or `None` if no record is still
    /// needed.
    pub oldest: Option<Pin>,
    /// Counters and histograms.
    pub counts: Counts,
    /// The failure that poisoned the log, if any.
    pub poison: Option<Error>,
    /// The error from the last segment removal, or `None` if it succeeded.
    pub removal: Option<Error>,
}

/// Counters since the log was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Records appended.
    pub records: u64,
    /// The total size of the appended records in bytes, including headers and padding.
    pub record_bytes: u64,
    /// The number of write system calls.
    pub writes: u64,
    /// Segments that an append had to create itself, because none was preallocated.
    pub segments_late: u64,
    /// Segments removed.
    pub segments_removed: u64,
    /// How many times an append had to write the buffer to the file because the buffer was full.
    pub buffer_full: u64,
    /// The number of commits and callbacks served per sync. The histogram's count is the number of
    /// syncs.
    pub sync_group: Histogram,
    /// How long each sync took, in microseconds, rounded up.
    pub sync_micros: Histogram,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_fall_into_buckets_by_powers_of_two() {
        let mut histogram = Histogram::default();
        for value in [0, 1, 2, 3, 4, 5, 1 << 30, (1 << 30) + 1, u64::MAX] {
            histogram.observe(value);
        }
        assert_eq!(histogram.buckets[..4], [2, 1, 2, 1]);
        assert_eq!(histogram.buckets[BUCKETS - 2..], [1, 2]);
        assert_eq!((histogram.count(), histogram.sum), (9, u64::MAX));
    }
}
