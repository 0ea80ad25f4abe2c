//! The small and main queues of S3-FIFO, which choose the blocks to evict.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Weak;

/// Blocks are evicted from S3-FIFO's small queue first if that queue holds more than
/// 1/`SMALL_PARTS` of the capacity.
const SMALL_PARTS: usize = 10;

/// Closing a table leaves stale items in the eviction queues. They are purged once their count
/// exceeds both this threshold and half of all queue items.
const STALE_MIN: usize = 1024;

/// The interface through which eviction accesses one table's cached blocks. Its methods are called
/// with the queue lock held.
pub(super) trait Owner: fmt::Debug + Send + Sync {
    /// True if the table was closed, so that its blocks no longer count against the budget.
    fn is_closed(&self) -> bool;

    /// Returns the saturating access count of block `index`, and decrements it if `spend` is set.
    fn usage(&self, index: u32, spend: bool) -> u8;

    /// Evicts block `index`, and stores the current eviction counter `now` in the empty slot.
    fn evict(&self, index: u32, now: u32);

    /// Accounts for `bytes` that moved between queues, or were evicted if `to` is `None`.
    fn moved(&self, from: Queue, to: Option<Queue>, bytes: usize);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Queue {
    Small,
    Main,
}

#[derive(Debug)]
struct Item {
    owner: Weak<dyn Owner>,
    index: u32,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Queues {
    small: VecDeque<Item>,
    main: VecDeque<Item>,
    /// Total size of the blocks in each queue, excluding blocks of closed tables.
    small_bytes: usize,
    main_bytes: usize,
    /// Number of queue items that refer to blocks of closed tables.
    stale: usize,
    evictions: u64,
}

impl Queues {
    pub(super) const fn bytes(&self) -> usize {
        self.small_bytes + self.main_bytes
    }

    pub(super) fn blocks(&self) -> usize {
        self.small.len() + self.main.len() - self.stale
    }

    #[cfg(test)]
    pub(super) fn items(&self) -> usize {
        self.small.len() + self.main.len()
    }

    pub(super) const fn evictions(&self) -> u64 {
        self.evictions
    }

    /// Returns the eviction counter, which serves as a wrapping logical clock. The counter is never
    /// zero, because zero marks a block that was never evicted.
    fn now(&self) -> u32 {
        u32::try_from(self.evictions & 0x7fff_ffff).expect("31 bits") | 1 << 31
    }

    /// True if a block was among the last N blocks evicted, where N is the number of blocks in the
    /// main queue. `then` is the value of the eviction counter when the block was evicted. This
    /// check replaces S3-FIFO's ghost queue.
    pub(super) fn evicted_recently(&self, then: u32) -> bool {
        self.is_within(then, self.main.len())
    }

    /// Decides whether to cache a block of size `bytes`. The block is admitted if it fits, or if it
    /// was evicted or rejected within the last N evictions, where N is the number of cached blocks.
    /// `then` is the value of the eviction counter at that eviction or rejection. A new rejection
    /// counts as an eviction, and returns the counter's value as the error.
    pub(super) fn admit(
        &mut self,
        then: u32,
        bytes: usize,
        budget_bytes: usize,
    ) -> Result<(), u32> {
        if self.bytes() + bytes <= budget_bytes || self.is_within(then, self.blocks()) {
            return Ok(());
        }
        self.evictions += 1;
        Err(self.now())
    }

    fn is_within(&self, then: u32, evictions: usize) -> bool {
        let ago = self.now().wrapping_sub(then) & 0x7fff_ffff;
        then != 0 && (ago as usize) <= evictions
    }

    /// Adds a newly cached block to an eviction queue.
    pub(super) fn push(&mut self, queue: Queue, owner: Weak<dyn Owner>, index: u32, bytes: usize) {
        let item = Item { owner, index, bytes };
        match queue {
            Queue::Small => {
                self.small_bytes += bytes;
                self.small.push_back(item);
            }
            Queue::Main => {
                self.main_bytes += bytes;
                self.main.push_back(item);
            }
        }
    }

    /// Stops accounting for the blocks of a closed table.
    pub(super) fn forget(&mut self, small_bytes: usize, main_bytes: usize, blocks: usize) {
        self.small_bytes -= small_bytes;
        self.main_bytes -= main_bytes;
        self.stale += blocks;
        if self.stale > STALE_MIN.max(usize::midpoint(self.small.len(), self.main.len())) {
            let live = |item: &Item| item.owner.upgrade().is_some_and(|owner| !owner.is_closed());
            self.small.retain(live);
            self.main.retain(live);
            self.stale = 0;
        }
    }

    /// Evicts until the blocks take at most `budget_bytes`.
    pub(super) fn shrink(&mut self, budget_bytes: usize) {
        // Concurrent readers could keep accessing blocks, so that this loop requeues them forever.
        // After this many steps, evict blocks even if they were accessed.
        let mut steps_left = 4 * (self.small.len() + self.main.len());
        while self.bytes() > budget_bytes {
            let from_small = self.small_bytes > budget_bytes / SMALL_PARTS || self.main.is_empty();
            if from_small {
                self.pass_small();
            } else {
                self.pass_main(steps_left > 0);
            }
            steps_left = steps_left.saturating_sub(1);
        }
    }

    /// Pops the oldest block of the small queue. Promotes it to the main queue if it was accessed
    /// again, and evicts it otherwise.
    fn pass_small(&mut self) {
        let Some(item) = self.small.pop_front() else { return };
        let Some(owner) = item.owner.upgrade().filter(|owner| !owner.is_closed()) else {
            self.stale -= 1;
            return;
        };
        self.small_bytes -= item.bytes;
        if owner.usage(item.index, true) > 0 {
            owner.moved(Queue::Small, Some(Queue::Main), item.bytes);
            self.main_bytes += item.bytes;
            self.main.push_back(item);
        } else {
            owner.moved(Queue::Small, None, item.bytes);
            self.evictions += 1;
            owner.evict(item.index, self.now());
        }
    }

    /// Pops the oldest block of the main queue. Requeues it if it was accessed and requeueing is
    /// allowed, and evicts it otherwise.
    fn pass_main(&mut self, may_requeue: bool) {
        let Some(item) = self.main.pop_front() else { return };
        let Some(owner) = item.owner.upgrade().filter(|owner| !owner.is_closed()) else {
            self.stale -= 1;
            return;
        };
        if may_requeue && owner.usage(item.index, true) > 0 {
            self.main.push_back(item);
        } else {
            self.main_bytes -= item.bytes;
            owner.moved(Queue::Main, None, item.bytes);
            self.evictions += 1;
            owner.evict(item.index, self.now());
        }
    }
}
