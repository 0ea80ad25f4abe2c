//! The block cache: an S3-FIFO cache of the blocks of all open tables, with one memory budget.
//!
//! There is no hash table. Each table has an array of **slots**, one per block ([`Slots`]), and
//! each slot is empty or points to its block. The table's index gives the block number, so a lookup
//! is a single load: it takes no lock, allocates nothing and updates no shared reference count. The
//! cache itself keeps two queues of (table, block number), which are only touched on insertion and
//! eviction.
//!
//! **Eviction** follows S3-FIFO (Yang et al., SOSP '23). A new block enters the small queue, which
//! has a tenth of the budget. When it reaches the front, it is evicted unless it was accessed
//! again, in which case it moves to the main queue and is requeued there for as long as it keeps
//! being accessed. Scans thus pass through the small queue without displacing the main queue. A
//! block that is read again soon after its eviction enters the main queue directly. Unlike the
//! paper, we need no ghost queue, because the empty slot records when the block was evicted.
//!
//! **Admission**: every block is admitted while there is free capacity. A full cache only admits a
//! block that was evicted or rejected within the last N evictions, where N is the number of cached
//! blocks. When the database exceeds the cache, most blocks are read once and then not again for a
//! long time, so admitting them would touch memory that is cold in the CPU caches and evict other
//! blocks for nothing. A hot block is thus read from its file twice, but the OS page cache serves
//! the second read. Background reads admit no data blocks ([`crate::util::caching`]).
//!
//! **Concurrent misses** on the same block share one read ([`Slots::get_or_read`]), except on
//! threads that must not wait for the disk.
//!
//! **Accounting**: the budget covers the cached blocks, their overhead, and the memory that open
//! tables hold ([`BlockCache::pin`]). Pinned bytes reduce the budget for blocks, but not below a
//! quarter, because reads would grind to a halt. The owner of too many open tables must close some.
//! A block larger than a quarter of the budget is not cached.
//!
//! Invariants: the queues' byte counts equal the size of the cached blocks of open tables, and a
//! block is in at most one queue. Lock order: a table's list of in-flight reads, then the queues.
//! No file is read under the queue lock.

mod queues;
mod slots;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;

use self::queues::Queues;
pub(crate) use self::slots::{CachedBlock, Priority, Slots};
use super::table::Lookups;

/// A block larger than the budget divided by this number is not cached.
const BLOCK_PARTS_MIN: usize = 4;

/// At least 1/`FLOOR_PARTS` of the cache's capacity is always available for blocks, even if the
/// metadata of open tables takes more than the remaining capacity.
const FLOOR_PARTS: usize = 4;

/// An S3-FIFO cache for the blocks of all open tables.
#[derive(Debug)]
pub(crate) struct BlockCache {
    budget_bytes: usize,
    // Internally synchronised.
    pinned_bytes: AtomicUsize,
    reads: AtomicU64,
    queues: Mutex<Queues>,
    lookups: Arc<Lookups>,
}

/// Block cache statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CacheStatus {
    /// The capacity of the cache.
    pub(crate) budget_bytes: usize,
    /// Total size of the cached blocks.
    pub(crate) block_bytes: usize,
    /// Number of cached blocks.
    pub(crate) blocks: usize,
    /// Memory that open tables hold in addition to their cached blocks, in bytes.
    pub(crate) pinned_bytes: usize,
    /// Total number of blocks read from files. Hits are not counted, because readers would contend
    /// on the counter.
    pub(crate) reads: u64,
    /// Total number of blocks evicted or denied admission.
    pub(crate) evictions: u64,
}

impl BlockCache {
    /// Creates an empty cache with a capacity of `budget_bytes`; 0 disables caching.
    pub(crate) fn new(budget_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            budget_bytes,
            pinned_bytes: AtomicUsize::new(0),
            reads: AtomicU64::new(0),
            queues: Mutex::new(Queues::default()),
            lookups: Arc::default(),
        })
    }

    /// Counts `bytes` against the cache's budget until the returned guard is dropped.
    pub(crate) fn pin(self: &Arc<Self>, bytes: usize) -> PinnedCharge {
        self.pinned_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.queues.lock().shrink(self.block_budget_bytes());
        PinnedCharge { cache: Arc::clone(self), bytes }
    }

    /// Returns the point read statistics of all tables that use this cache.
    pub(crate) const fn lookups(&self) -> &Arc<Lookups> {
        &self.lookups
    }

    /// Returns the current statistics.
    pub(crate) fn status(&self) -> CacheStatus {
        let queues = self.queues.lock();
        CacheStatus {
            budget_bytes: self.budget_bytes,
            block_bytes: queues.bytes(),
            blocks: queues.blocks(),
            pinned_bytes: self.pinned_bytes.load(Ordering::Relaxed),
            reads: self.reads.load(Ordering::Relaxed),
            evictions: queues.evictions(),
        }
    }

    /// True if a block of this size is small enough to be cached.
    const fn is_cacheable(&self, bytes: usize) -> bool {
        bytes <= self.budget_bytes / BLOCK_PARTS_MIN
    }

    /// Returns the capacity currently available to blocks.
    fn block_budget_bytes(&self) -> usize {
        let pinned = self.pinned_bytes.load(Ordering::Relaxed);
        self.budget_bytes.saturating_sub(pinned).max(self.budget_bytes / FLOOR_PARTS)
    }
}

/// A guard that counts memory against the cache's capacity until the guard is dropped.
#[derive(Debug)]
pub(crate) struct PinnedCharge {
    cache: Arc<BlockCache>,
    bytes: usize,
}

impl Drop for PinnedCharge {
    fn drop(&mut self) {
        self.cache.pinned_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
