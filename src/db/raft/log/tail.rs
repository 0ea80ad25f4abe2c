//! Caches a group's most recent entries for a few seconds, so that the state machine and up-to-date
//! followers never cause disk reads.
//!
//! Invariant: the cache is a contiguous suffix of the log. Each entry is copied into its own
//! allocation. Otherwise it would keep alive the message that it arrived in, which also holds other
//! groups' entries and may be ten thousand times larger.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use kvstore_core::command::Proposal;
use openraft::EntryPayload;

use crate::raft::encoding::entry_bytes;
use crate::raft::types::Entry;

#[derive(Debug, Default)]
pub(super) struct Tail {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The log's end index at each recent call of `tick`, which is used to evict entries by age.
    end_at_ticks: VecDeque<u64>,
}

/// An entry is evicted from the cache after at most this many calls of `tick`.
pub(super) const TICKS_MAX: usize = 10;

/// Returns the memory size of an entry in bytes.
fn size(entry: &Entry) -> usize {
    size_of::<Entry>() + entry_bytes(entry)
}

impl Tail {
    /// Returns the total size of the cached entries in bytes.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the index of the first entry, if there is one.
    pub(super) fn first(&self) -> Option<u64> {
        Some(self.entries.front()?.log_id.index)
    }

    /// True if the cache is empty, or holds the last entries of a log with these `indexes`.
    pub(super) fn is_suffix_of(&self, indexes: Range<u64>) -> bool {
        let count = self.entries.len() as u64;
        self.first().is_none_or(|first| first >= indexes.start && first + count == indexes.end)
    }

    pub(super) fn push(&mut self, mut entry: Entry) {
        debug_assert!(
            self.entries.back().is_none_or(|last| last.log_id.index + 1 == entry.log_id.index),
            "the cache has no gaps"
        );

        if let EntryPayload::Normal(proposal) = &mut entry.payload {
            *proposal = Proposal::from_bytes(Bytes::copy_from_slice(proposal.bytes()));
        }
        self.bytes += size(&entry);
        self.entries.push_back(entry);
    }

    /// Ages the cache: an entry is evicted once this function has been called [`TICKS_MAX`] times
    /// since the entry was added. A follower that still needs such an entry must have been down,
    /// and can be served from disk.
    pub(super) fn tick(&mut self) {
        let end = self.entries.back().map_or(0, |last| last.log_id.index + 1);
        self.end_at_ticks.push_back(end);
        if self.end_at_ticks.len() >= TICKS_MAX
            && let Some(end) = self.end_at_ticks.pop_front()
        {
            self.purge(end);
        }
    }

    /// Returns the cached entries starting at `index`.
    pub(super) fn from(&self, index: u64) -> impl Iterator<Item = &Entry> + '_ {
        let before = self.first().map_or(0, |first| index.saturating_sub(first));
        let before = usize::try_from(before).unwrap_or(usize::MAX).min(self.entries.len());
        self.entries.range(before..)
    }

    pub(super) fn truncate(&mut self, from: u64) {
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.log_id.index >= from) {
            self.bytes -= size(&entry);
        }
        self.trim();
    }

    pub(super) fn purge(&mut self, first: u64) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.log_id.index < first) {
            self.bytes -= size(&entry);
        }
        self.trim();
    }

    /// Evicts the oldest entries until `bytes` have been freed or the cache is empty.
    pub(super) fn evict(&mut self, bytes: usize) {
        let target = self.bytes.saturating_sub(bytes);
        while self.bytes > target
            && let Some(entry) = self.entries.pop_front()
        {
            self.bytes -= size(&entry);
        }
        self.trim();
    }

    /// Shrinks the deque if most of its capacity is unused.
    fn trim(&mut self) {
        debug_assert_eq!(self.entries.is_empty(), self.bytes == 0, "each entry is counted once");
        if self.entries.capacity() > 4 * self.entries.len() + 64 {
            self.entries.shrink_to(2 * self.entries.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log::tests::entry;

    fn tail(indexes: std::ops::Range<u64>) -> Tail {
        let mut tail = Tail::default();
        indexes.for_each(|index| tail.push(entry(1, index, 100)));
        tail
    }

    fn indexes(tail: &Tail, from: u64) -> Vec<u64> {
        tail.from(from).map(|entry| entry.log_id.index).collect()
    }

    #[test]
    fn removal_at_either_end_updates_the_size() {
        let mut tail = tail(5..15);
        let each = tail.bytes() / 10;
        assert_eq!(indexes(&tail, 13), [13, 14]);
        assert_eq!(indexes(&tail, 0).len(), 10);
        assert_eq!(indexes(&tail, 15), [0; 0]);
        tail.truncate(12);
        tail.purge(7);
        assert_eq!((indexes(&tail, 0), tail.bytes()), ((7..12).collect(), 5 * each));
        tail.evict(each + 1);
        assert_eq!((tail.first(), tail.bytes()), (Some(9), 3 * each));
        tail.evict(usize::MAX);
        assert_eq!((tail.first(), tail.bytes()), (None, 0));
        assert_eq!(indexes(&tail, 3), [0; 0]);
    }

    #[test]
    fn cached_entry_does_not_keep_its_message_alive() {
        let message = Bytes::from(vec![7; 1 << 20]);
        let (part, payload) = (message.slice(1000..1100), EntryPayload::Normal);
        let mut entry = entry(1, 5, 0);
        entry.payload = payload(Proposal::from_bytes(part.clone()));
        let mut tail = Tail::default();
        tail.push(entry);
        let kept = tail.from(5).next().map(|entry| entry.payload.clone());
        assert_eq!(kept, Some(payload(Proposal::from_bytes(part))));
        assert!(message.is_unique(), "the entry holds on to a megabyte");
    }

    #[test]
    fn entries_are_evicted_after_a_fixed_number_of_ticks() {
        let mut tail = tail(5..15);
        (1..TICKS_MAX).for_each(|_| tail.tick());
        tail.push(entry(1, 15, 100));
        assert_eq!(indexes(&tail, 0).len(), 11);
        tail.tick();
        assert_eq!(indexes(&tail, 0), [15], "newer entries do not keep older ones");
        (2..TICKS_MAX).for_each(|_| tail.tick());
        assert_eq!(indexes(&tail, 0), [15]);
        tail.tick();
        assert_eq!((indexes(&tail, 0), tail.bytes()), (vec![], 0));
        tail.tick();
        tail.push(entry(1, 16, 100));
        assert_eq!(indexes(&tail, 0), [16]);
    }
}
