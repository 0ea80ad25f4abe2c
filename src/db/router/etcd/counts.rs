//! Caches the number of keys that follow a page, so that a paged list takes linear time.
//!
//! etcd's response to each page has the exact count of the remaining keys. Counting them for every
//! page would be quadratic. A count at a fixed revision never changes, so the next page derives its
//! count from a cached one by subtracting the keys in between.

use std::collections::VecDeque;

use kvstore_core::command::etcd::Revision;
use parking_lot::Mutex;

/// The number of concurrent lists that a node supports without counting again. A bound has at most
/// 4 KiB, so the cache stays below 1 MiB.
const ENTRIES_MAX: usize = 64;

/// The keys from `start` up to `end` that exist at `revision`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Remainder {
    pub(super) revision: Revision,
    pub(super) start: Vec<u8>,
    pub(super) end: Option<Vec<u8>>,
}

/// Recently counted remainders, oldest first.
#[derive(Default)]
pub(in crate::router) struct CountCache(Mutex<VecDeque<(Remainder, u64)>>);

impl CountCache {
    /// Removes and returns the smallest cached remainder that contains `wanted`, with its count.
    /// The list has advanced, so its entry is about to be replaced.
    pub(super) fn take(&self, wanted: &Remainder) -> Option<(Remainder, u64)> {
        let mut entries = self.0.lock();
        let candidates = entries.iter().map(|(it, _)| it).enumerate().filter(|(_, it)| {
            it.revision == wanted.revision && it.end == wanted.end && it.start <= wanted.start
        });

        let (position, _) = candidates.max_by_key(|(_, it)| &it.start)?;
        entries.remove(position)
    }

    pub(super) fn insert(&self, remainder: Remainder, count: u64) {
        let mut entries = self.0.lock();
        if entries.len() == ENTRIES_MAX {
            entries.pop_front();
        }
        entries.push_back((remainder, count));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remainder(revision: Revision, start: &str, end: &str) -> Remainder {
        Remainder { revision, start: start.into(), end: Some(end.into()) }
    }

    #[test]
    fn only_an_earlier_page_of_the_same_list_is_used() {
        let cache = CountCache::default();
        cache.insert(remainder(7, "a", "z"), 1);
        cache.insert(remainder(7, "c", "z"), 2);
        cache.insert(remainder(7, "e", "z"), 3);
        cache.insert(remainder(7, "d", "y"), 4);
        cache.insert(remainder(8, "d", "z"), 5);

        let next = || cache.take(&remainder(7, "d", "z")).map(|(_, count)| count);
        assert_eq!([next(), next(), next()], [Some(2), Some(1), None]);
    }

    #[test]
    fn oldest_entry_is_evicted() {
        let cache = CountCache::default();
        for revision in 0..=ENTRIES_MAX as u64 {
            cache.insert(remainder(revision, "a", "z"), 1);
        }

        assert!(cache.take(&remainder(0, "a", "z")).is_none());
        assert!(cache.take(&remainder(1, "a", "z")).is_some());
    }
}
