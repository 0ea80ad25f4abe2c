//! The per-table slots that hold cached blocks.
//!
//! A slot is an [`ArcSwapOption`]. A load registers the block in a thread-local list rather than in
//! a shared reference count, and a store never waits for readers. Epoch-based reclamation or hazard
//! pointers would achieve the same, but would need unsafe code here.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::{ArcSwapOption, Guard};
use parking_lot::Mutex;

use super::BlockCache;
use super::queues::{Owner, Queue};
use crate::engine::Result;
use crate::util::blocking::{is_disk_forbidden, may_block};
use crate::util::caching::fills_cache;

/// The access count of a block saturates at this value.
const USAGE_MAX: u8 = 3;

/// Per-block overhead: reference counts, the access count and the queue item.
pub(super) const BLOCK_OVERHEAD_BYTES: usize = 64;

/// Selects the S3-FIFO queue that a newly cached block enters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    /// The block enters S3-FIFO's small queue, and must be accessed again to stay cached.
    Data,
    /// The block enters the main queue with the maximum access count. Used for filter and index
    /// blocks, because each of them serves many keys.
    Meta,
}

/// A block with its access count.
#[derive(Debug)]
pub(crate) struct CachedBlock<T> {
    usage: AtomicU8,
    block: T,
}

impl<T> CachedBlock<T> {
    /// Wraps a block that is not cached yet.
    pub(crate) const fn new(block: T) -> Self {
        Self { usage: AtomicU8::new(0), block }
    }

    /// The block.
    #[inline]
    pub(crate) const fn block(&self) -> &T {
        &self.block
    }

    /// Records an access. Stops writing once the count saturates, so that the cache line of a hot
    /// block does not bounce between cores.
    #[inline]
    fn touch(&self) {
        let usage = self.usage.load(Ordering::Relaxed);
        if usage < USAGE_MAX {
            self.usage.store(usage + 1, Ordering::Relaxed);
        }
    }
}

/// The cache slots for one table's blocks of one kind (data, filter or index), with one slot per
/// block. Dropping the slots removes those blocks from the cache.
#[derive(Debug)]
pub(crate) struct Slots<T: std::fmt::Debug + Send + Sync + 'static> {
    cache: Arc<BlockCache>,
    priority: Priority,
    inner: Arc<Inner<T>>,
    /// In-flight reads, at most one per block. The length is bounded by the number of threads.
    reads: Mutex<Vec<(u32, Arc<SharedRead<T>>)>>,
}

type SharedRead<T> = OnceLock<Result<Arc<CachedBlock<T>>>>;

#[derive(Debug)]
struct Inner<T> {
    slots: Box<[Slot<T>]>,
    // The fields below are only modified while the eviction queues are locked.
    closed: AtomicBool,
    small_bytes: AtomicUsize,
    main_bytes: AtomicUsize,
    blocks: AtomicUsize,
}

#[derive(Debug)]
struct Slot<T> {
    block: ArcSwapOption<CachedBlock<T>>,
    /// The value of the cache's eviction counter when this block was last evicted or denied
    /// admission, or 0 if that never happened.
    evicted: AtomicU32,
}

impl<T: std::fmt::Debug + Send + Sync + 'static> Slots<T> {
    /// Makes `count` empty slots.
    pub(crate) fn new(cache: &Arc<BlockCache>, count: u32, priority: Priority) -> Self {
        let slot = |_| Slot { block: ArcSwapOption::const_empty(), evicted: AtomicU32::new(0) };
        let inner = Inner {
            slots: (0..count).map(slot).collect(),
            closed: AtomicBool::new(false),
            small_bytes: AtomicUsize::new(0),
            main_bytes: AtomicUsize::new(0),
            blocks: AtomicUsize::new(0),
        };
        Self {
            cache: Arc::clone(cache),
            priority,
            inner: Arc::new(inner),
            reads: Mutex::new(Vec::new()),
        }
    }

    /// Bytes that the slots themselves take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.inner.slots.len() * size_of::<Slot<T>>()
    }

    /// Returns block `index` if it is cached. Takes no lock and allocates nothing. The guard must
    /// be short-lived, because `arc_swap` can give each thread only a few guards before it falls
    /// back to slower reference counting.
    #[inline]
    pub(crate) fn get(&self, index: u32) -> Option<PinnedBlock<T>> {
        let guard = self.inner.slots[index as usize].block.load();
        guard.as_ref()?.touch();
        Some(PinnedBlock(guard))
    }

    /// Returns an owned reference to block `index`, if it is cached.
    pub(crate) fn get_owned(&self, index: u32) -> Option<Arc<CachedBlock<T>>> {
        let block = self.inner.slots[index as usize].block.load_full()?;
        block.touch();
        Some(block)
    }

    /// Returns block `index` from the cache, or loads it with `read`, which also returns its size
    /// in bytes. Concurrent misses on the same block share the result of one `read`, even an error.
    pub(crate) fn get_or_read(
        &self,
        index: u32,
        read: impl FnOnce() -> Result<(T, usize)>,
    ) -> Result<Arc<CachedBlock<T>>> {
        if let Some(block) = self.get_owned(index) {
            return Ok(block);
        }
        let read = || {
            let (block, bytes) = read()?;
            self.cache.reads.fetch_add(1, Ordering::Relaxed);
            Ok(self.insert(index, block, bytes))
        };
        if is_disk_forbidden() {
            // This thread must not wait for a shared read, and its failure must not fail others.
            return read();
        }

        let shared = self.join(index);
        let load = || {
            // Check the cache again, because another thread may have loaded the block since the
            // first check.
            if let Some(block) = self.get_owned(index) {
                return Ok(block);
            }
            read()
        };
        // The list of in-flight reads and this thread each hold one reference to the read. A third
        // reference means that another thread is reading the block, so this thread may have to
        // wait.
        let result = if Arc::strong_count(&shared) > 2 {
            may_block(|| shared.get_or_init(load))
        } else {
            shared.get_or_init(load)
        };
        self.leave(index, &shared);
        result.clone()
    }

    /// Returns the number of threads that share the in-flight read of block `index`.
    #[cfg(test)]
    pub(super) fn waiting(&self, index: u32) -> usize {
        let reads = self.reads.lock();
        let read = reads.iter().find(|(number, _)| *number == index);
        // Do not count the reference that the in-flight list holds.
        read.map_or(0, |(_, shared)| Arc::strong_count(shared) - 1)
    }

    fn join(&self, index: u32) -> Arc<SharedRead<T>> {
        let mut reads = self.reads.lock();
        if let Some((_, shared)) = reads.iter().find(|(number, _)| *number == index) {
            return Arc::clone(shared);
        }
        let shared = Arc::new(OnceLock::new());
        reads.push((index, Arc::clone(&shared)));
        shared
    }

    /// Removes `shared` from the list of in-flight reads, if it is still listed. A newer read of
    /// the same block stays in the list.
    fn leave(&self, index: u32, shared: &Arc<SharedRead<T>>) {
        let mut reads = self.reads.lock();
        let same = |(number, other): &(u32, Arc<SharedRead<T>>)| {
            *number == index && Arc::ptr_eq(other, shared)
        };
        if let Some(position) = reads.iter().position(same) {
            reads.swap_remove(position);
        }
    }

    fn insert(&self, index: u32, block: T, bytes: usize) -> Arc<CachedBlock<T>> {
        let bytes = bytes + BLOCK_OVERHEAD_BYTES;
        let block = Arc::new(CachedBlock::new(block));
        if !self.cache.is_cacheable(bytes) || (self.priority == Priority::Data && !fills_cache()) {
            return block;
        }
        let slot = &self.inner.slots[index as usize];
        let then = slot.evicted.load(Ordering::Relaxed);
        let mut queues = self.cache.queues.lock();
        if let Some(cached) = slot.block.load_full() {
            // Another thread has read the same block without sharing its read.
            return cached;
        }

        let queue = match self.priority {
            Priority::Meta => {
                block.usage.store(USAGE_MAX, Ordering::Relaxed);
                Queue::Main
            }
            Priority::Data => {
                if let Err(now) = queues.admit(then, bytes, self.cache.block_budget_bytes()) {
                    slot.evicted.store(now, Ordering::Relaxed);
                    return block;
                }
                if queues.evicted_recently(then) { Queue::Main } else { Queue::Small }
            }
        };
        // Evict before inserting, because the new block has no accesses yet and could be evicted
        // itself.
        queues.shrink(self.cache.block_budget_bytes().saturating_sub(bytes));
        slot.block.store(Some(Arc::clone(&block)));
        self.inner.bytes_in(queue).fetch_add(bytes, Ordering::Relaxed);
        self.inner.blocks.fetch_add(1, Ordering::Relaxed);
        let owner: Weak<Inner<T>> = Arc::downgrade(&self.inner);
        queues.push(queue, owner, index, bytes);
        block
    }
}

impl<T: std::fmt::Debug + Send + Sync + 'static> Drop for Slots<T> {
    fn drop(&mut self) {
        let mut queues = self.cache.queues.lock();
        // The queues hold only weak references to `Inner`, so the blocks are freed when its last
        // strong reference is dropped: either here, or at the end of a concurrent eviction.
        // Dropping `Inner` must not take any lock, because an eviction holds the queue lock.
        self.inner.closed.store(true, Ordering::Relaxed);
        let take = |counter: &AtomicUsize| counter.swap(0, Ordering::Relaxed);
        let small_bytes = take(&self.inner.small_bytes);
        let main_bytes = take(&self.inner.main_bytes);
        queues.forget(small_bytes, main_bytes, take(&self.inner.blocks));
    }
}

impl<T> Inner<T> {
    const fn bytes_in(&self, queue: Queue) -> &AtomicUsize {
        match queue {
            Queue::Small => &self.small_bytes,
            Queue::Main => &self.main_bytes,
        }
    }
}

impl<T: std::fmt::Debug + Send + Sync> Owner for Inner<T> {
    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    fn usage(&self, index: u32, spend: bool) -> u8 {
        let block = self.slots[index as usize].block.load();
        let Some(block) = block.as_ref() else { return 0 };
        let usage = block.usage.load(Ordering::Relaxed);
        if spend && usage > 0 {
            block.usage.store(usage - 1, Ordering::Relaxed);
        }
        usage
    }

    fn evict(&self, index: u32, now: u32) {
        let slot = &self.slots[index as usize];
        slot.evicted.store(now, Ordering::Relaxed);
        slot.block.store(None);
        self.blocks.fetch_sub(1, Ordering::Relaxed);
    }

    fn moved(&self, from: Queue, to: Option<Queue>, bytes: usize) {
        self.bytes_in(from).fetch_sub(bytes, Ordering::Relaxed);
        if let Some(to) = to {
            self.bytes_in(to).fetch_add(bytes, Ordering::Relaxed);
        }
    }
}

/// A guard that keeps a block alive, even if it is evicted.
pub(crate) struct PinnedBlock<T>(Guard<Option<Arc<CachedBlock<T>>>>);

impl<T> std::ops::Deref for PinnedBlock<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.0.as_ref().expect("a pinned block comes from a non-empty cache slot").block()
    }
}
