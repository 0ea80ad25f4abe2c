//! The slots of one table, which hold its blocks while they are in memory.
//!
//! A slot is an [`ArcSwapOption`]. A load notes the block in a list of the thread itself, not in a
//! count that all threads write. A store waits for no reader. Epochs or hazard pointers would do
//! the same, but would need unsafe code here.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::{ArcSwapOption, Guard};
use parking_lot::Mutex;

use super::BlockCache;
use super::queues::{Owner, Queue};
use crate::storage::Result;

/// Uses counted for a block between two visits of its queue; more make no difference.
const USAGE_MAX: u8 = 3;

/// Bytes that a block takes beside its own: counts of references and uses, and its item in a queue.
pub(super) const BLOCK_OVERHEAD_BYTES: usize = 64;

/// The queue in which a block starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    /// In the small queue: it must be used again to stay.
    Data,
    /// In the main queue, as if it had been used often: filters and indexes, which many keys need.
    Meta,
}

/// A block with its count of uses.
#[derive(Debug)]
pub(crate) struct CachedBlock<T> {
    usage: AtomicU8,
    block: T,
}

impl<T> CachedBlock<T> {
    /// A block that no cache has yet.
    pub(crate) const fn new(block: T) -> Self {
        Self { usage: AtomicU8::new(0), block }
    }

    /// The block.
    #[inline]
    pub(crate) const fn block(&self) -> &T {
        &self.block
    }

    /// Notes a use. Writes only the first few times, so that a hot block does not wander between
    /// processors.
    #[inline]
    fn touch(&self) {
        let usage = self.usage.load(Ordering::Relaxed);
        if usage < USAGE_MAX {
            self.usage.store(usage + 1, Ordering::Relaxed);
        }
    }
}

/// The slots of one table and one kind of block. Dropping it takes its blocks out of the cache.
#[derive(Debug)]
pub(crate) struct Slots<T: std::fmt::Debug + Send + Sync + 'static> {
    cache: Arc<BlockCache>,
    priority: Priority,
    inner: Arc<Inner<T>>,
    /// Reads that are under way, one for each block. There are at most as many as threads with a
    /// miss.
    reads: Mutex<Vec<(u32, Arc<SharedRead<T>>)>>,
}

type SharedRead<T> = OnceLock<Result<Arc<CachedBlock<T>>>>;

#[derive(Debug)]
struct Inner<T> {
    slots: Box<[Slot<T>]>,
    // Written under the lock of the queues.
    closed: AtomicBool,
    small_bytes: AtomicUsize,
    main_bytes: AtomicUsize,
    blocks: AtomicUsize,
}

#[derive(Debug)]
struct Slot<T> {
    block: ArcSwapOption<CachedBlock<T>>,
    /// The eviction that emptied the slot, or kept its block out; 0 if there was none.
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

    /// Returns block `index` if it is in memory. Takes no lock and allocates nothing. The guard
    /// must be short-lived: a thread has only a few that are cheap.
    #[inline]
    pub(crate) fn get(&self, index: u32) -> Option<PinnedBlock<T>> {
        let guard = self.inner.slots[index as usize].block.load();
        guard.as_ref()?.touch();
        Some(PinnedBlock(guard))
    }

    /// Returns block `index`, to be kept for a while, if it is in memory.
    pub(crate) fn get_owned(&self, index: u32) -> Option<Arc<CachedBlock<T>>> {
        let block = self.inner.slots[index as usize].block.load_full()?;
        block.touch();
        Some(block)
    }

    /// Returns block `index` from memory or by `read`, which also returns its size in bytes.
    /// Threads that miss the same block at the same time wait for one `read`, and get its error as
    /// well.
    pub(crate) fn get_or_read(
        &self,
        index: u32,
        read: impl FnOnce() -> Result<(T, usize)>,
    ) -> Result<Arc<CachedBlock<T>>> {
        if let Some(block) = self.get_owned(index) {
            return Ok(block);
        }
        let shared = self.join(index);
        let result = shared.get_or_init(|| {
            // Another read may have begun and ended between the look at the slot and joining.
            if let Some(block) = self.get_owned(index) {
                return Ok(block);
            }
            let (block, bytes) = read()?;
            self.cache.reads.fetch_add(1, Ordering::Relaxed);
            Ok(self.insert(index, block, bytes))
        });
        self.leave(index, &shared);
        result.clone()
    }

    /// Returns how many threads are in a read of block `index`.
    #[cfg(test)]
    pub(super) fn waiting(&self, index: u32) -> usize {
        let reads = self.reads.lock();
        let read = reads.iter().find(|(number, _)| *number == index);
        // One reference is the list's.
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

    /// Takes the read off the list, unless another thread has done so. A later read of the same
    /// block stays on it.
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
        if !self.cache.takes(bytes) {
            return block;
        }
        let slot = &self.inner.slots[index as usize];
        let then = slot.evicted.load(Ordering::Relaxed);
        let mut queues = self.cache.queues.lock();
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
                if queues.left_recently(then) { Queue::Main } else { Queue::Small }
            }
        };
        // Room is made before the block comes in: it is not used yet, and would be the one to go.
        queues.shrink(self.cache.block_budget_bytes().saturating_sub(bytes));
        // One read at a time fills a slot, so the slot is empty here.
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
        // The queues hold weak references, so the blocks are freed with the last strong one: here,
        // or at the end of an eviction that is under way. `Inner` must not lock anything when it is
        // dropped.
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

/// A block that stays while this lives, even if it leaves the cache.
pub(crate) struct PinnedBlock<T>(Guard<Option<Arc<CachedBlock<T>>>>);

impl<T> std::ops::Deref for PinnedBlock<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.0.as_ref().expect("only made from a slot that is not empty").block()
    }
}
