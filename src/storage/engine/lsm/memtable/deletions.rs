//! A memtable's range deletions (range tombstones), added one at a time and read without locking.
//!
//! Deletions are grouped into **runs** that merge like the digits of a binary counter. Each run is
//! fragmented into non-overlapping ranges, as in an SSTable, and is at least twice as long as the
//! next run. A new deletion starts as a run of length one and merges with every run of equal or
//! smaller length. A reader therefore searches only O(log n) runs, and each deletion is
//! refragmented only O(log n) times.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;

use crate::engine::Seqno;
use crate::engine::lsm::table::RangeDeletions;

/// A range deletion: start key, end key and seqno.
pub(in crate::engine::lsm) type Deletion = (Vec<u8>, Vec<u8>, Seqno);

/// A group of range deletions and their non-overlapping fragments.
#[derive(Debug)]
pub(in crate::engine::lsm) struct Run {
    pub(in crate::engine::lsm) deletions: Vec<Deletion>,
    pub(in crate::engine::lsm) fragments: RangeDeletions,
}

/// An immutable snapshot of a memtable's range deletions, grouped into sorted runs.
pub(in crate::engine::lsm) type Runs = Arc<Vec<Arc<Run>>>;

/// The range deletions of one memtable, as a copy-on-write list of runs.
#[derive(Debug)]
pub(super) struct Deletions {
    /// False while there are no range deletions, so that readers can skip loading `runs`.
    any: AtomicBool,
    runs: ArcSwap<Vec<Arc<Run>>>,
}

impl Deletions {
    pub(super) fn new() -> Self {
        Self { any: AtomicBool::new(false), runs: ArcSwap::default() }
    }

    /// Adds a deletion of the keys in `start..end`. Calls must not be concurrent.
    pub(super) fn add(&self, start: &[u8], end: &[u8], seqno: Seqno) {
        let mut runs = Vec::clone(&self.runs.load());
        let mut deletions = vec![(start.to_vec(), end.to_vec(), seqno)];
        while let Some(run) = runs.pop_if(|run| run.deletions.len() <= deletions.len()) {
            deletions.extend(run.deletions.iter().cloned());
        }
        let fragments = RangeDeletions::fragment(&deletions);
        runs.push(Arc::new(Run { deletions, fragments }));
        self.runs.store(Arc::new(runs));
        // Relaxed ordering is enough, because readers synchronise with the later store that makes
        // the batch visible.
        self.any.store(true, Ordering::Relaxed);
    }

    /// Returns the seqno of the newest deletion that covers `key` and is visible at `at`.
    #[inline]
    pub(super) fn newest_covering(&self, key: &[u8], at: Seqno) -> Option<Seqno> {
        if !self.any.load(Ordering::Relaxed) {
            return None;
        }
        let runs = self.runs.load();
        runs.iter().filter_map(|run| run.fragments.newest_covering(key, at)).max()
    }

    /// Returns a snapshot of the current range deletions.
    pub(super) fn runs(&self) -> Runs {
        self.runs.load_full()
    }

    /// Returns the memory usage of the deletions, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let run = |run: &Arc<Run>| {
            let deletions =
                run.deletions.iter().map(|(start, end, _)| start.len() + end.len() + 64);
            deletions.sum::<usize>() + run.fragments.memory_bytes()
        };
        self.runs.load().iter().map(run).sum()
    }
}
