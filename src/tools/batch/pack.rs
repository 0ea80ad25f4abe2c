//! Groups entries into batches of a bounded size.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::entry::Entry;

/// Batch size limits. They are below a node's limits so that several batches can be in flight, and
/// are lowered if a node rejects a batch as too large.
#[derive(Debug)]
pub(super) struct Sizes {
    pub(super) entries: AtomicUsize,
    pub(super) bytes: AtomicUsize,
}

impl Default for Sizes {
    fn default() -> Self {
        Self { entries: AtomicUsize::new(1_000), bytes: AtomicUsize::new(1 << 20) }
    }
}

/// The last entry for a key within a batch.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) entry: Entry,
    pub(super) line: u64,
    /// Number of input entries that this item stands for.
    pub(super) occurrences: u64,
}

/// Entries with distinct keys.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) items: Vec<Item>,
    /// Bytes of keys and values, including those that a later entry replaced.
    pub(super) bytes: usize,
    pub(super) first_line: u64,
}

/// Builds one batch at a time.
#[derive(Default)]
pub(super) struct Packer {
    batch: Batch,
    /// The index of each key in the batch.
    indexes: HashMap<String, usize>,
    /// Number of entries that were added to the batch.
    entries: usize,
}

impl Packer {
    /// Adds an entry. Returns the previous batch if the entry did not fit into it.
    pub(super) fn push(&mut self, line: u64, entry: Entry, sizes: &Sizes) -> Option<Batch> {
        let bytes = entry.bytes();
        let is_full = self.entries >= sizes.entries.load(Ordering::Relaxed)
            || self.batch.bytes + bytes > sizes.bytes.load(Ordering::Relaxed);
        let finished = if is_full { self.take() } else { None };
        if self.entries == 0 {
            self.batch.first_line = line;
        }
        self.entries += 1;
        self.batch.bytes += bytes;
        let items = &mut self.batch.items;
        let index = *self.indexes.entry(entry.key.clone()).or_insert(items.len());
        match items.get_mut(index) {
            Some(item) => *item = Item { entry, line, occurrences: item.occurrences + 1 },
            None => items.push(Item { entry, line, occurrences: 1 }),
        }
        finished
    }

    /// Returns the current batch, unless it is empty.
    pub(super) fn take(&mut self) -> Option<Batch> {
        (self.entries > 0).then(|| std::mem::take(self).batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::entry::Content;

    #[test]
    fn batches_are_split_by_entry_count_and_size_but_not_by_ttl() {
        let lengths = |entries, bytes| {
            let sizes =
                Sizes { entries: AtomicUsize::new(entries), bytes: AtomicUsize::new(bytes) };
            let entry = |n: u32| Entry {
                key: n.to_string(),
                content: Content::Json(n.to_string()),
                ttl: Some(n),
            };
            let mut packer = Packer::default();
            let mut batches: Vec<_> =
                (1..=5).filter_map(|n| packer.push(1, entry(n), &sizes)).collect();
            batches.extend(packer.take());
            batches.iter().map(|batch| batch.items.len()).collect::<Vec<_>>()
        };
        assert_eq!(lengths(2, 1_000), [2, 2, 1]);
        assert_eq!(lengths(1_000, 6), [3, 2]);
        assert_eq!(lengths(1_000, 1_000), [5]);
    }
}
