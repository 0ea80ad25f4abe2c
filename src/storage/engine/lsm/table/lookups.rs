//! Bloom filter and block cache statistics for point reads. Each thread samples one lookup in
//! [`SAMPLE`], so that readers do not contend on shared counters.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

/// One in this many lookups is sampled. To compensate, each sample counts as this many lookups.
const SAMPLE: u32 = 64;

thread_local! {
    static TURN: Cell<u32> = const { Cell::new(0) };
}

/// Estimated lookup counters for all tables that share a block cache.
#[derive(Debug, Default)]
pub(crate) struct Lookups {
    filtered: AtomicU64,
    found: AtomicU64,
    missed: AtomicU64,
    cached: AtomicU64,
    read: AtomicU64,
}

/// A snapshot of the lookup counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LookupCounts {
    /// Lookups that a Bloom filter ruled out.
    pub(crate) filtered: u64,
    /// Lookups that passed the filter and found their key (true positives).
    pub(crate) found: u64,
    /// Lookups that passed the filter but found nothing (false positives).
    pub(crate) missed: u64,
    /// Block cache hits for data blocks.
    pub(crate) cached: u64,
    /// Block cache misses for data blocks.
    pub(crate) read: u64,
}

impl Lookups {
    /// Returns the counters if this thread's current lookup is sampled.
    #[inline]
    pub(super) fn sample(&self) -> Option<&Self> {
        let turn = TURN.with(|turn| {
            turn.set(turn.get().wrapping_add(1));
            turn.get()
        });
        turn.is_multiple_of(SAMPLE).then_some(self)
    }

    pub(super) fn count_filtered(&self) {
        add(&self.filtered);
    }

    pub(super) fn count_passed(&self, cached: bool, found: bool) {
        add(if cached { &self.cached } else { &self.read });
        add(if found { &self.found } else { &self.missed });
    }

    pub(crate) fn counts(&self) -> LookupCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        LookupCounts {
            filtered: read(&self.filtered),
            found: read(&self.found),
            missed: read(&self.missed),
            cached: read(&self.cached),
            read: read(&self.read),
        }
    }
}

fn add(counter: &AtomicU64) {
    counter.fetch_add(u64::from(SAMPLE), Ordering::Relaxed);
}
