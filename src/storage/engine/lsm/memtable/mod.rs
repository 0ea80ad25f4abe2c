//! The memtable: an engine's most recent writes, held in memory in internal key order.
//!
//! It supports one writer at a time (under the engine's write lock) and any number of lock-free
//! readers. Readers see entries up to the current **read point**: the seqno and clock of the newest
//! **published** batch, read atomically as a pair. This read point belongs to the memtable rather
//! than the engine. If a memtable is sealed (made immutable) during a read, the reader thus gets
//! the read point of that memtable's last batch, and never a clock from a batch in the next
//! memtable.
//!
//! Invariants:
//! * No two entries have the same key and seqno.
//! * A batch's entries are inserted before the batch is published. Reads ignore entries above the
//!   published seqno.

mod arena;
mod cursor;
mod deletions;
mod heads;
mod index;
mod leaf;
mod list;
mod node;
mod prefetch;
mod size;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering, fence};

pub(super) use self::cursor::MemtableCursor;
use self::deletions::Deletions;
pub(super) use self::deletions::Runs;
use self::heads::Heads;
use self::list::{InsertResult, List, PREFETCH_KEYS};
pub(super) use super::compaction::rules::ReadPoint;
use super::key::{InternalEntry, KeyHash, Kind};
use crate::engine::{KeyRange, Operation, RESERVED_PREFIX, RangeSize, Seqno, WriteBatch};
use crate::util::interleave;
use crate::util::time::Timestamp;

/// Per-entry overhead in addition to the key and value: node header, leaf slot and padding.
const ENTRY_OVERHEAD_BYTES: usize = 32;

/// A load overwrites at most one byte for this many bytes of distinct keys and their values. The
/// ratio is high because a memtable cannot detect the overwrite of a key that is only in a table.
const LOAD_BYTES_PER_OVERWRITTEN_BYTE: u64 = 4;

/// A load writes at most this many bytes of metadata for each byte of ordinary keys and values.
const LOAD_METADATA_RATIO_MAX: u64 = 8;

/// Memtable statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Counts {
    /// Entries of all kinds.
    pub(super) entries: u64,
    /// Range deletions.
    pub(super) range_deletions: u64,
    /// Number of keys whose newest entry is a value, excluding reserved (metadata) keys.
    pub(super) keys: u64,
    /// Total size of the keys counted in `keys` and of their values.
    pub(super) key_value_bytes: u64,
    /// Number of deleted keys that had no value in this memtable, excluding reserved (metadata)
    /// keys. Their tombstones may shadow keys in older memtables or SSTables.
    pub(super) deletions: u64,
}

/// An in-memory, multi-version write buffer: a skiplist of point entries plus range deletions.
#[derive(Debug)]
pub(super) struct Memtable {
    full_bytes: usize,
    list: List,
    deletions: Deletions,
    // Only the writer modifies the fields below.
    bytes: AtomicUsize,
    used_bytes: AtomicUsize,
    /// Size of the overwritten versions of ordinary keys.
    overwritten_bytes: AtomicU64,
    /// Size of the rarely read entries of reserved keys.
    metadata_bytes: AtomicU64,
    counts: [AtomicU64; 5],
    /// The earliest expiry time of any entry, or `u64::MAX` if no entry expires. The next field
    /// holds the latest expiry time plus one, or 0 if no entry expires.
    earliest_expiry: AtomicU64,
    latest_expiry: AtomicU64,
    /// Seqlock counter, odd while `seqno` and `clock` are being updated.
    seqlock: AtomicU64,
    seqno: AtomicU64,
    clock: AtomicU64,
}

impl Memtable {
    /// Creates an empty memtable. `moment` gives its initial seqno and its time for TTL checks. The
    /// memtable counts as full once it uses `full_bytes`.
    pub(super) fn new(moment: ReadPoint, full_bytes: usize) -> Self {
        Self::with_heads(moment, Heads::default(), full_bytes)
    }

    /// Creates the empty memtable that replaces this memtable. To speed up comparisons, the new
    /// memtable skips the key prefixes that were common in this memtable.
    pub(super) fn next(&self) -> Self {
        Self::with_heads(self.read_point(), self.list.sample_heads(), self.full_bytes)
    }

    fn with_heads(moment: ReadPoint, heads: Heads, full_bytes: usize) -> Self {
        Self {
            full_bytes,
            list: List::new(heads, full_bytes),
            deletions: Deletions::new(),
            bytes: AtomicUsize::new(0),
            used_bytes: AtomicUsize::new(0),
            overwritten_bytes: AtomicU64::new(0),
            metadata_bytes: AtomicU64::new(0),
            counts: Default::default(),
            earliest_expiry: AtomicU64::new(u64::MAX),
            latest_expiry: AtomicU64::new(0),
            seqlock: AtomicU64::new(0),
            seqno: AtomicU64::new(moment.seqno.0),
            clock: AtomicU64::new(moment.clock.as_millis()),
        }
    }

    /// Inserts a batch's operations, numbered from seqno `first`. Then atomically makes them
    /// visible to readers and advances the time used for TTL checks. Returns the new seqno and
    /// time. An empty batch still consumes one seqno. Calls must not be concurrent.
    pub(super) fn apply(&self, first: Seqno, batch: &WriteBatch) -> ReadPoint {
        let mut seqno = first;
        let mut upcoming = batch.operations();
        for (position, operation) in batch.operations().enumerate() {
            if position.is_multiple_of(PREFETCH_KEYS) && position + PREFETCH_KEYS <= batch.len() {
                self.list.prefetch(upcoming.by_ref().take(PREFETCH_KEYS).filter_map(point_key));
            }

            match operation {
                Operation::Put { key, value, expires_at } => {
                    self.insert(&InternalEntry::put(key, seqno, value, expires_at));
                }
                Operation::Delete { key } => self.insert(&InternalEntry::delete(key, seqno)),
                Operation::DeleteRange { start, end } => self.delete_range(start, end, seqno),
            }
            seqno.0 += 1;
            interleave::at("memtable");
        }
        let clock = self.read_point().clock.max(batch.clock());
        let moment = ReadPoint { seqno: batch.last_seqno(first), clock };
        self.publish(moment);
        moment
    }

    /// Returns the newest seqno that readers can see, and the time that they use for TTL checks.
    #[inline]
    pub(super) fn read_point(&self) -> ReadPoint {
        for spins in 0u32.. {
            let before = self.seqlock.load(Ordering::Acquire);
            interleave::at("memtable");
            let seqno = self.seqno.load(Ordering::Relaxed);
            interleave::at("memtable");
            let clock = self.clock.load(Ordering::Relaxed);
            // Keep the loads above from being reordered after the check below.
            fence(Ordering::Acquire);
            if before.is_multiple_of(2) && self.seqlock.load(Ordering::Relaxed) == before {
                return ReadPoint { seqno: Seqno(seqno), clock: Timestamp::from_millis(clock) };
            }
            // The writer is in the middle of an update, which takes long only if it was preempted.
            if spins > 64 {
                std::thread::yield_now();
            }
            std::hint::spin_loop();
        }
        unreachable!("the writer finishes publishing long before the spin count overflows")
    }

    /// Calls `visit` with the newest entry of `key` visible at `at`, which may be a tombstone.
    /// Returns false if there is no such entry. Does not apply range deletions.
    #[inline]
    pub(super) fn get(
        &self,
        key: &[u8],
        hash: KeyHash,
        at: Seqno,
        visit: impl FnOnce(InternalEntry<'_>),
    ) -> bool {
        let newest = self.list.newest(key, hash);
        let Some(node) = newest.and_then(|newest| newest.visible_at(at)) else { return false };
        visit(node.entry());
        true
    }

    /// Returns the seqno of the newest range deletion that covers `key` and is visible at `at`.
    #[inline]
    pub(super) fn newest_covering(&self, key: &[u8], at: Seqno) -> Option<Seqno> {
        self.deletions.newest_covering(key, at)
    }

    /// Returns a snapshot of the current range deletions.
    pub(super) fn range_deletions(&self) -> Runs {
        self.deletions.runs()
    }

    /// True if there are neither entries nor range deletions.
    pub(super) fn is_empty(&self) -> bool {
        let counts = self.counts();
        counts.entries == 0 && counts.range_deletions == 0
    }

    /// Returns the allocated memory, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// True if it is time to seal the memtable.
    pub(super) fn is_full(&self) -> bool {
        self.used_bytes() >= self.full_bytes
    }

    /// Returns the memory that is in use, in bytes.
    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Estimates the size of the entries that are rarely read, and so not worth keeping in memory.
    /// These are overwritten versions, and reserved (metadata) keys if the memtable also has
    /// ordinary keys.
    ///
    /// Returns zero during a load of distinct keys, where an early flush would discard little, and
    /// its small table would multiply the work of compactions.
    pub(super) fn cold_bytes(&self) -> usize {
        let counts = self.counts();
        let overhead = (counts.keys + counts.deletions) * ENTRY_OVERHEAD_BYTES as u64;
        let distinct = counts.key_value_bytes + overhead;
        let overwritten = self.overwritten_bytes.load(Ordering::Relaxed);
        let metadata = self.metadata_bytes.load(Ordering::Relaxed);

        let is_load = overwritten <= distinct / LOAD_BYTES_PER_OVERWRITTEN_BYTE
            && metadata <= distinct * LOAD_METADATA_RATIO_MAX;
        if is_load { 0 } else { usize::try_from(overwritten + metadata).unwrap_or(usize::MAX) }
    }

    /// Estimates the size of the newest entry of each key in `range`, including tombstones.
    pub(super) fn approximate_size(&self, range: KeyRange<'_>) -> RangeSize {
        size::estimate(&self.list, range)
    }

    /// Returns the current statistics.
    pub(super) fn counts(&self) -> Counts {
        let [entries, range_deletions, keys, key_value_bytes, deletions] =
            self.counts.each_ref().map(|count| count.load(Ordering::Relaxed));
        Counts { entries, range_deletions, keys, key_value_bytes, deletions }
    }

    /// Returns the earliest and the latest expiry time of the memtable's entries.
    pub(super) fn expiries(&self) -> Option<(Timestamp, Timestamp)> {
        let latest = self.latest_expiry.load(Ordering::Relaxed).checked_sub(1)?;
        let earliest = self.earliest_expiry.load(Ordering::Relaxed);
        Some((Timestamp::from_millis(earliest), Timestamp::from_millis(latest)))
    }

    fn insert(&self, entry: &InternalEntry<'_>) {
        let hash = KeyHash::of(entry.key);
        let InsertResult { allocated_bytes, used_bytes, replaced } = self.list.insert(entry, hash);
        self.update_memory_usage(allocated_bytes, used_bytes);
        let is_reserved = entry.key.first() == Some(&RESERVED_PREFIX);
        let [entries, _, keys, ..] = &self.counts;
        // Treat keys that start with a zero byte as rarely read metadata only if the memtable has
        // other keys too. Some callers use big-endian numbers as keys, which all start with a zero
        // byte.
        let is_bookkeeping = is_reserved && keys.load(Ordering::Relaxed) > 0;
        if let Some(cold) = if is_bookkeeping { Some(entry) } else { replaced.as_ref() } {
            let bytes = cold.key.len() + cold.value.len() + ENTRY_OVERHEAD_BYTES;
            let counter = if is_reserved { &self.metadata_bytes } else { &self.overwritten_bytes };
            add(counter, bytes as u64);
        }
        add(entries, 1);
        if !is_reserved {
            self.count(entry, replaced);
        }
        if let Some(expires_at) = entry.expires_at.map(Timestamp::as_millis) {
            self.earliest_expiry.fetch_min(expires_at, Ordering::Relaxed);
            self.latest_expiry.fetch_max(expires_at.saturating_add(1), Ordering::Relaxed);
        }
    }

    fn count(&self, entry: &InternalEntry<'_>, replaced: Option<InternalEntry<'_>>) {
        let [.., keys, key_value_bytes, deletions] = &self.counts;
        let bytes = |entry: &InternalEntry<'_>| (entry.key.len() + entry.value.len()) as u64;
        if let Some(replaced) = replaced.filter(|replaced| replaced.kind != Kind::Delete) {
            subtract(keys, 1);
            subtract(key_value_bytes, bytes(&replaced));
        } else if replaced.is_none() && entry.kind == Kind::Delete {
            add(deletions, 1);
        }
        if entry.kind != Kind::Delete {
            add(keys, 1);
            add(key_value_bytes, bytes(entry));
        }
    }

    fn delete_range(&self, start: &[u8], end: &[u8], seqno: Seqno) {
        if start >= end {
            return;
        }
        self.deletions.add(start, end, seqno);
        let [_, range_deletions, ..] = &self.counts;
        add(range_deletions, 1);
        self.used_bytes.fetch_add(start.len() + end.len() + 64, Ordering::Relaxed);
        self.bytes.fetch_add(2 * (start.len() + end.len() + 64), Ordering::Relaxed);
    }

    fn update_memory_usage(&self, allocated: usize, used: usize) {
        let [_, range_deletions, ..] = &self.counts;
        let any = range_deletions.load(Ordering::Relaxed) > 0;
        let deletions = if any { self.deletions.bytes() } else { 0 };
        self.bytes.store(allocated + deletions, Ordering::Relaxed);
        self.used_bytes.store(used + deletions, Ordering::Relaxed);
    }

    fn publish(&self, moment: ReadPoint) {
        let turn = self.seqlock.load(Ordering::Relaxed);
        self.seqlock.store(turn + 1, Ordering::Relaxed);
        // Keep the stores below from being reordered before the store above.
        fence(Ordering::Release);
        interleave::at("memtable");
        self.seqno.store(moment.seqno.0, Ordering::Relaxed);
        interleave::at("memtable");
        self.clock.store(moment.clock.as_millis(), Ordering::Relaxed);
        self.seqlock.store(turn + 2, Ordering::Release);
    }
}

/// Returns the key of a put or a delete.
fn point_key(operation: Operation<'_>) -> Option<&[u8]> {
    match operation {
        Operation::Put { key, .. } | Operation::Delete { key } => Some(key),
        Operation::DeleteRange { .. } => None,
    }
}

/// Adds to a counter that only one thread writes.
fn add(counter: &AtomicU64, by: u64) {
    counter.store(counter.load(Ordering::Relaxed) + by, Ordering::Relaxed);
}

/// Subtracts from a counter that only one thread writes.
fn subtract(counter: &AtomicU64, by: u64) {
    counter.store(counter.load(Ordering::Relaxed) - by, Ordering::Relaxed);
}
