//! The memory that a node has for applying log entries, which all of its shards share.
//!
//! Any number of shards may apply small entries at once. Large entries take turns, and their batches
//! are streamed to the disk (`state/large_entries.rs`). A leader rejects the commands that would not
//! fit on the smallest node even then (`replica/memory_admission.rs`).

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::blocking::blocking;
use crate::state_machine::EntryLimit;
use crate::state_machine::memory::MemoryPlan;

/// The default of `kvstore.memory`, with which the fixed limits of an entry suffice.
const AMPLE_BYTES: usize = 2 << 30;

/// The limit that the largest batch put needs with the default settings.
const BATCH_LIMIT_BYTES: usize = 64 << 20;

/// An entry is large if it needs more than the node's memory divided by this number.
const SMALL_ENTRY_DIVISOR: usize = 64;

/// The parts of a streamed batch have the size of the node's memory divided by this number.
const PART_DIVISOR: usize = 32;

#[derive(Debug)]
pub(crate) struct EntryMemory {
    own_bytes: usize,
    smallest_bytes: AtomicUsize,
    /// Held while a large entry is executed. It guards no data, so a panic cannot leave any invalid.
    turn: AssertUnwindSafe<Mutex<()>>,
}

impl Default for EntryMemory {
    fn default() -> Self {
        Self::new(AMPLE_BYTES)
    }
}

impl EntryMemory {
    /// Creates the budget of a node with `bytes` of memory in total.
    pub(crate) fn new(bytes: usize) -> Self {
        let own_bytes = bytes.min(AMPLE_BYTES);
        Self { own_bytes, smallest_bytes: own_bytes.into(), turn: AssertUnwindSafe(Mutex::new(())) }
    }

    /// Returns this node's memory, if it is so small that leaders must know it.
    pub(crate) fn scarce_bytes(&self) -> Option<usize> {
        (self.own_bytes < AMPLE_BYTES).then_some(self.own_bytes)
    }

    /// Sets the memory of the cluster's smallest node.
    pub(crate) fn set_smallest(&self, bytes: Option<usize>) {
        let bytes = bytes.unwrap_or(AMPLE_BYTES).min(self.own_bytes);
        self.smallest_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) const fn small_entry_bytes(&self) -> usize {
        self.own_bytes / SMALL_ENTRY_DIVISOR
    }

    pub(super) const fn part_bytes(&self) -> usize {
        self.own_bytes / PART_DIVISOR
    }

    /// Returns the plan for a large entry if the node has so much memory to spare, besides the
    /// `memtable_bytes`, that the entry need not wait for the disk.
    pub(super) fn spare_plan(&self, memtable_bytes: u64) -> Option<MemoryPlan<'static>> {
        let has_spare =
            self.own_bytes >= AMPLE_BYTES / 2 && memtable_bytes < self.own_bytes as u64 / 8;
        has_spare.then_some(MemoryPlan::Buffered { bytes_max: self.own_bytes / 4 })
    }

    /// Returns the plan for a large entry that the disk cannot take. The memtable doubles its size.
    pub(super) fn unstreamed_plan(&self) -> MemoryPlan<'static> {
        let bytes_max = self.scarce_bytes().map_or(usize::MAX, |bytes| bytes / 4);
        MemoryPlan::Buffered { bytes_max }
    }

    /// Returns the limit for new commands and the plan that checks it, unless all nodes are large.
    pub(super) fn admission(&self) -> Option<(EntryLimit, MemoryPlan<'static>)> {
        let smallest = self.smallest_bytes.load(Ordering::Relaxed);
        if smallest >= AMPLE_BYTES {
            return None;
        }

        let limit = EntryLimit::memory((smallest / 8 * 3).max(BATCH_LIMIT_BYTES.min(smallest / 2)));
        let part_bytes = smallest / PART_DIVISOR;
        Some((limit, MemoryPlan::Measured { part_bytes, bytes_max: limit.bytes() }))
    }

    /// Runs `execute` while no other shard executes a large entry.
    pub(super) fn in_turn<T>(&self, execute: impl FnOnce() -> T) -> T {
        blocking(|| {
            let _turn = self.turn.lock();
            execute()
        })
    }
}
