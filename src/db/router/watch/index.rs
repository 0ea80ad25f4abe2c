//! An index of this node's watchers by key, so that a change wakes only the matching watchers.
//!
//! | subscription | lookup |
//! |---|---|
//! | a key | by the key's hash |
//! | a prefix | by the prefix's hash, with one lookup per prefix length in use |
//! | any other range | like the common prefix of its bounds, followed by a comparison with the bounds |
//!
//! No events are queued per watcher. For each watcher and shard, the index only records the
//! position from which the watcher must read, until the watcher collects it. A hash collision
//! causes only a spurious wakeup.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use kvstore_core::types::{ShardId, beyond_prefix};
use kvstore_storage::engine::KeyRange;
use parking_lot::Mutex;
use smallvec::SmallVec;
use xxhash_rust::xxh64::{Xxh64, xxh64};

use super::feed::{Change, Hub};
use super::filter::Filter;

/// Hash seeds. Keys and prefixes use different seeds, so that equal text gives different hashes.
const KEYS: u64 = 0;
const PREFIXES: u64 = 1;

/// Maps changed keys to the watchers that must be woken.
#[derive(Default)]
pub(super) struct Index {
    /// The id of the next watcher.
    next: u64,
    /// Watchers of keys and prefixes, by hash and watcher id.
    places: BTreeMap<(u64, u64), Arc<PendingShards>>,
    /// The prefix lengths in use, with their reference counts.
    lengths: BTreeMap<usize, usize>,
    /// Watchers of arbitrary ranges, by the hash of their keys' common prefix and watcher id.
    others: BTreeMap<(u64, u64), (Arc<Filter>, Arc<PendingShards>)>,
}

/// The shards in which a watcher has something to read.
#[derive(Default)]
pub(super) struct PendingShards {
    /// The first sequence number to read in each shard, sorted by shard. The watcher may skip all
    /// earlier changes.
    pub(super) from: Mutex<SmallVec<(ShardId, u64), 1>>,
    watcher: AtomicWaker,
}

/// A watcher's entry in the index. Dropping it removes the entry.
pub(super) struct Registration {
    hub: Arc<Hub>,
    number: u64,
    filter: Arc<Filter>,
    pub(super) news: Arc<PendingShards>,
}

/// The index key of a watched key or prefix.
struct IndexKey {
    hash: u64,
    /// The length of the watched prefix, or `None` if a single key is watched.
    length: Option<usize>,
}

impl PendingShards {
    fn notify(&self, shard: ShardId, from: u64) {
        let mut pending = self.from.lock();
        if let Err(index) = pending.binary_search_by_key(&shard, |entry| entry.0) {
            pending.insert(index, (shard, from));
            drop(pending);
            self.watcher.wake();
        }
    }

    /// Ready while there are uncollected notifications.
    pub(super) fn poll(&self, context: &Context<'_>) -> Poll<()> {
        // Register under the lock, so that no notification arrives between the check and the wait.
        let pending = self.from.lock();
        if pending.is_empty() {
            self.watcher.register(context.waker());
            return Poll::Pending;
        }
        Poll::Ready(())
    }
}

impl Registration {
    /// Registers a watcher of `filter`.
    pub(super) fn new(hub: &Arc<Hub>, filter: &Arc<Filter>) -> Self {
        let news = Arc::<PendingShards>::default();
        let number = hub.index.write().add(filter, &news);
        Self { hub: Arc::clone(hub), number, filter: Arc::clone(filter), news }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.hub.index.write().remove(self.number, &self.filter);
    }
}

impl Index {
    fn add(&mut self, filter: &Arc<Filter>, news: &Arc<PendingShards>) -> u64 {
        let number = self.next;
        self.next += 1;
        let Some(places) = index_keys(filter) else {
            let prefix = filter.common_prefix();
            let watcher = (Arc::clone(filter), Arc::clone(news));
            self.others.insert((xxh64(prefix, PREFIXES), number), watcher);
            *self.lengths.entry(prefix.len()).or_default() += 1;
            return number;
        };
        for IndexKey { hash, length } in places {
            self.places.insert((hash, number), Arc::clone(news));
            if let Some(length) = length {
                *self.lengths.entry(length).or_default() += 1;
            }
        }
        number
    }

    fn remove(&mut self, number: u64, filter: &Filter) {
        let keys = index_keys(filter).unwrap_or_else(|| {
            let prefix = filter.common_prefix();
            vec![IndexKey { hash: xxh64(prefix, PREFIXES), length: Some(prefix.len()) }]
        });

        for IndexKey { hash, length } in keys {
            self.others.remove(&(hash, number));
            self.places.remove(&(hash, number));
            if let Some(length) = length
                && let Entry::Occupied(mut count) = self.lengths.entry(length)
            {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
    }

    /// Notifies the watchers that match `changes`, which start at sequence number `from` in
    /// `shard`.
    pub(super) fn notify(&self, shard: ShardId, from: u64, changes: &[Arc<Change>]) {
        if changes.iter().any(|change| change.is_reset) {
            return self.notify_all(shard, from);
        }

        let events = changes.iter().flat_map(|change| &change.events);
        let keys: BTreeSet<&[u8]> = events.map(|event| event.key.as_bytes()).collect();
        let has_key = |range: KeyRange<'_>| {
            keys.range::<&[u8], _>(range.start..).next().is_some_and(|key| range.contains(key))
        };

        for hash in self.hashes(&keys) {
            let watchers = (hash, 0)..=(hash, u64::MAX);
            for (_, news) in self.places.range(watchers.clone()) {
                news.notify(shard, from);
            }
            for (_, (filter, news)) in self.others.range(watchers) {
                if filter.ranges().any(has_key) {
                    news.notify(shard, from);
                }
            }
        }
    }

    /// Notifies all watchers to read `shard` starting at sequence number `from`.
    pub(super) fn notify_all(&self, shard: ShardId, from: u64) {
        for news in self.places.values().chain(self.others.values().map(|(_, news)| news)) {
            news.notify(shard, from);
        }
    }

    /// Returns the hashes under which watchers of any of `keys` would be indexed.
    fn hashes(&self, keys: &BTreeSet<&[u8]>) -> BTreeSet<u64> {
        let mut hashes = BTreeSet::new();
        if self.places.is_empty() && self.others.is_empty() {
            return hashes;
        }

        for key in keys {
            hashes.insert(xxh64(key, KEYS));
            let mut prefix = Xxh64::new(PREFIXES);
            let mut hashed = 0;
            for &length in self.lengths.keys().take_while(|length| **length <= key.len()) {
                prefix.update(&key[hashed..length]);
                hashed = length;
                hashes.insert(prefix.digest());
            }
        }
        hashes
    }
}

/// Returns the index keys of `filter`, or `None` if it has a range that is not a key or prefix.
fn index_keys(filter: &Filter) -> Option<Vec<IndexKey>> {
    let place = |KeyRange { start, end }: KeyRange<'_>| {
        if end.and_then(|end| end.strip_prefix(start)) == Some(&[0][..]) {
            return Some(IndexKey { hash: xxh64(start, KEYS), length: None });
        }
        let is_prefix = end == beyond_prefix(start).as_deref();
        let hash = xxh64(start, PREFIXES);
        is_prefix.then_some(IndexKey { hash, length: Some(start.len()) })
    };
    filter.ranges().map(place).collect()
}

#[cfg(test)]
mod tests {
    use kvstore_core::types::{Key, Version};

    use super::*;
    use crate::router::watch::feed::EtcdEvents;
    use crate::state_machine::{Event, EventKind};

    const SHARD: ShardId = ShardId(3);

    fn key(text: &str) -> Key {
        Key::new(text.to_owned()).expect("a key")
    }

    fn watcher(hub: &Arc<Hub>, keys: &[&str], prefixes: &[&str], start: &str) -> Registration {
        let keys = keys.iter().map(|text| key(text)).collect();
        let prefixes: Vec<_> = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
        let filter = Filter::new(keys, &prefixes, start, "").expect("the range is valid");
        Registration::new(hub, &Arc::new(filter))
    }

    fn change(keys: &[&str]) -> Arc<Change> {
        let event =
            |text: &&str| Event { key: key(text), version: Version(1), kind: EventKind::Deleted };
        Arc::new(Change {
            id: 0,
            time: kvstore_storage::util::time::Timestamp::BEGINNING,
            events: keys.iter().map(event).collect(),
            is_reset: keys.is_empty(),
            txn: None,
            bytes: 1,
            checksum: std::num::NonZeroU32::MIN,
            etcd: EtcdEvents::default(),
        })
    }

    /// Removes and returns each watcher's pending notification, which is the sequence number from
    /// which the watcher must read.
    fn told(watchers: &[Registration]) -> Vec<Option<u64>> {
        let look = |watcher: &Registration| std::mem::take(&mut *watcher.news.from.lock());
        watchers.iter().map(|watcher| look(watcher).pop().map(|(_, from)| from)).collect()
    }

    #[test]
    fn only_matching_watchers_are_notified() {
        let hub = Arc::<Hub>::default();
        let watchers = [
            watcher(&hub, &["a", "b/1"], &[], ""),
            watcher(&hub, &[], &["b/", "ba"], ""),
            watcher(&hub, &[], &["b"], ""),
            watcher(&hub, &["a"], &[], "c"),
            watcher(&hub, &[], &[], ""),
        ];
        let tell = |from, changes: &[Arc<Change>]| {
            hub.index.read().notify(SHARD, from, changes);
            told(&watchers)
        };
        assert_eq!(tell(1, &[change(&["a"])]), [Some(1), None, None, Some(1), Some(1)]);
        assert_eq!(tell(2, &[change(&["b/1"])]), [Some(2), Some(2), Some(2), None, Some(2)]);
        assert_eq!(tell(3, &[change(&["b/2"])]), [None, Some(3), Some(3), None, Some(3)]);
        assert_eq!(tell(4, &[change(&["b"])]), [None, None, Some(4), None, Some(4)]);
        let several = [change(&["aa", "x"]), change(&["ba"])];
        assert_eq!(tell(5, &several), [None, Some(5), Some(5), Some(5), Some(5)]);
        assert_eq!(
            tell(6, &[change(&["aa"]), change(&[])]),
            [Some(6); 5],
            "a reset wakes all watchers"
        );
    }

    #[test]
    fn ranges_are_found_by_the_common_prefix_of_their_bounds() {
        let hub = Arc::<Hub>::default();
        let watchers = [("a/1", "a/5"), ("a/", "a/3"), ("a/4", "b")].map(|(start, end)| {
            let filter = Filter::new(Vec::new(), &[], start, end).expect("the range is valid");
            Registration::new(&hub, &Arc::new(filter))
        });
        let notified = |key| {
            hub.index.read().notify(SHARD, 1, &[change(&[key])]);
            told(&watchers).iter().map(Option::is_some).collect::<Vec<_>>()
        };

        assert_eq!(notified("a/"), [false, true, false]);
        assert_eq!(notified("a/2"), [true, true, false]);
        assert_eq!(notified("a/4"), [true, false, true]);
        assert_eq!(notified("ab"), [false, false, true]);
        assert_eq!(notified("b"), [false; 3]);
    }

    #[test]
    fn earliest_notification_is_kept_until_collected() {
        let hub = Arc::<Hub>::default();
        let watchers = [watcher(&hub, &["a"], &[], "")];
        for from in [7, 8, 9] {
            hub.index.read().notify(SHARD, from, &[change(&["a"])]);
        }
        assert_eq!((told(&watchers), told(&watchers)), (vec![Some(7)], vec![None]));
    }

    #[test]
    fn dropped_watchers_leave_no_index_entries() {
        let hub = Arc::<Hub>::default();
        let stays = watcher(&hub, &[], &["ab"], "");
        drop([
            watcher(&hub, &["a"], &["ab", "b"], ""),
            watcher(&hub, &[], &[], "x"),
            watcher(&hub, &[], &[], ""),
        ]);
        let index = hub.index.read();
        assert_eq!((index.places.len(), index.others.len()), (1, 0));
        assert_eq!(index.lengths, BTreeMap::from([(2, 1)]));
        drop(index);
        drop(stays);
        assert!(hub.index.read().lengths.is_empty());
    }
}
