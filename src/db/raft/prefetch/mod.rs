//! Prefetching by speculative execution, which turns serial disk reads into parallel reads.
//!
//! A computation first runs without the disk. After a cache miss, it runs speculatively on a reader
//! that records the uncached rows and reports them as absent (`recorder.rs`). Those rows are read in
//! parallel (`parallel.rs`), and the computation starts over. Dependent reads take one such round
//! each, for example a deleted document and then its reverse index row.
//!
//! # Invariants
//!
//! * A prefetch only warms the caches. Its results and errors are discarded.
//! * A computation whose rows are cached runs once, and wakes no other thread.
//! * After [`ROUNDS_MAX`] rounds or [`BYTES_MAX`] bytes, the remaining rows are read serially.

mod parallel;
mod recorder;
#[cfg(any(test, feature = "simulation"))]
pub mod simulated;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kvstore_storage::engine::{Reader, StorageEngine};
use kvstore_storage::util::blocking::without_disk;

use self::parallel::{PERMITS, read_all};
use self::recorder::MissRecorder;
use super::blocking::blocking;

/// The longest chain of dependent reads: a lease, its reference, its members, their documents, and
/// their reverse index rows.
const ROUNDS_MAX: usize = 5;

/// No further speculative or parallel read starts once a computation has read this many bytes.
const BYTES_MAX: usize = 32 << 20;

/// The minimum charge for a row from the disk, because the engine reads whole blocks.
const BLOCK_BYTES: usize = 4 << 10;

/// The row size that is assumed at first, which is the default limit for values.
const INITIAL_ROW_BYTES: usize = 1 << 20;

/// Each round lowers the estimated row size by at most this factor.
const ROW_BYTES_DECAY: usize = 8;

/// Prefetches for a sequence of similar computations, such as the entries of one shard.
pub(super) struct Prefetcher {
    /// The mean size of recent rows. A row's size is unknown until the row is in memory, so this
    /// estimate decides how many rows are read at once.
    row_bytes: AtomicUsize,
    /// The number of reads in each round.
    #[cfg(test)]
    pub(super) rounds: parking_lot::Mutex<Vec<usize>>,
}

impl Prefetcher {
    pub(super) const fn new() -> Self {
        Self {
            row_bytes: AtomicUsize::new(INITIAL_ROW_BYTES),
            #[cfg(test)]
            rounds: parking_lot::Mutex::new(Vec::new()),
        }
    }

    /// Returns the result of `compute`, which reads `engine` and must be safe to repeat.
    /// `speculate` performs the same reads on its argument, in which any row may appear absent.
    #[inline]
    pub(super) fn run<T>(
        &self,
        engine: &Arc<dyn StorageEngine>,
        compute: impl Fn() -> T,
        mut speculate: impl FnMut(&dyn Reader),
    ) -> T {
        if_cached(&compute).unwrap_or_else(|| self.run_uncached(engine, &compute, &mut speculate))
    }

    #[cold]
    fn run_uncached<T>(
        &self,
        engine: &Arc<dyn StorageEngine>,
        compute: &dyn Fn() -> T,
        speculate: &mut dyn FnMut(&dyn Reader),
    ) -> T {
        blocking(|| {
            let mut progress = PrefetchProgress::default();
            for _ in 0..ROUNDS_MAX {
                if !self.round(engine, speculate, &mut progress) {
                    break;
                }
                if let Some(result) = if_cached(compute) {
                    return result;
                }
            }
            compute()
        })
    }

    /// Finds uncached rows and reads them. Returns false if another round would be useless.
    fn round(
        &self,
        engine: &Arc<dyn StorageEngine>,
        speculate: &mut dyn FnMut(&dyn Reader),
        progress: &mut PrefetchProgress,
    ) -> bool {
        let row_bytes = self.row_bytes.load(Ordering::Relaxed);
        let recorder = MissRecorder::new(&**engine, progress.bytes_left(), row_bytes);
        speculate(&recorder);
        let (mut reads, cached_bytes) = recorder.finish();
        progress.cached_bytes += cached_bytes;

        // A row misses again if its read has failed, or if the caches do not keep it.
        reads.retain(|read| progress.requested.insert(read.clone()));
        if reads.is_empty() {
            return false;
        }
        #[cfg(test)]
        self.rounds.lock().push(reads.len());

        let totals = read_all(&PERMITS, engine.clone(), reads, progress.bytes_left(), row_bytes);
        #[cfg(any(test, feature = "simulation"))]
        simulated::count_prefetched(totals.rows);
        progress.fetched_rows += totals.rows;
        progress.fetched_bytes += totals.bytes;
        if let Some(mean) = progress.fetched_bytes.checked_div(progress.fetched_rows) {
            self.row_bytes.store(mean.max(row_bytes / ROW_BYTES_DECAY), Ordering::Relaxed);
        }
        progress.bytes_left() > 0
    }
}

/// What the rounds of one computation have read.
#[derive(Default)]
struct PrefetchProgress {
    requested: HashSet<recorder::MissedRead>,
    cached_bytes: usize,
    fetched_rows: usize,
    fetched_bytes: usize,
}

impl PrefetchProgress {
    const fn bytes_left(&self) -> usize {
        BYTES_MAX.saturating_sub(self.cached_bytes + self.fetched_bytes)
    }
}

/// Returns the result of `compute`, unless it needs the disk. In a simulation, the seed decides, and
/// a miss still runs `compute`, which shows that it is safe to repeat.
#[inline]
pub(super) fn if_cached<T>(compute: impl FnOnce() -> T) -> Option<T> {
    #[cfg(any(test, feature = "simulation"))]
    if super::types::is_seeded() {
        let result = compute();
        return (!simulated::computation_misses()).then_some(result);
    }

    without_disk(compute)
}
