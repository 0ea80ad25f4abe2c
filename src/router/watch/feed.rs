//! The newest changes of the shards that somebody watches on this node.
//!
//! A [`Feed`] follows one shard for all of its watchers: the replica here, or by long questions one
//! on another node. So nodes talk once for a change, and not once for each watcher. A feed ends
//! with its last watcher.
//!
//! A change wakes only watchers that want it ([`Index`]). Nothing waits for a watcher: who falls
//! behind a feed reads the shard's own rows.
//!
//! A node that is cut off hears of no changes. Its feeds then fail, so that watchers go elsewhere.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::index::Index;
use crate::error::{Error, Reason, Result};
use crate::router::gather::GatherResult;
use crate::router::remote::ShardChanges;
use crate::router::shard_map::ShardMap;
use crate::router::typed_read::Read;
use crate::router::{Freshness, Router};
use crate::state_machine::{Changes, Event, decode_events};
use crate::types::ShardId;

/// Bytes of changes that all feeds of a node keep together, if all shards have one.
const RECENT_BYTES: usize = 64 << 20;

/// Bytes that each feed may keep at least.
const FEED_BYTES_MIN: usize = 256 << 10;

/// Bytes of changes that a feed asks for at once.
const READ_BYTES: usize = 1 << 20;

/// Time for an answer about the next changes. A replica without any waits for half of it.
const FOLLOW_WITHIN: Duration = Duration::from_secs(4);

/// Pause after a failed question.
const PAUSE: Duration = Duration::from_millis(100);

/// Watchers that read the state or old changes at a time. Others wait for their turn.
const READERS_MAX: usize = 16;

/// The feeds of a node.
pub(in crate::router) struct Hub {
    feeds: Mutex<BTreeMap<ShardId, Weak<Feed>>>,
    /// All watchers.
    pub(super) index: RwLock<Index>,
    /// Turns of those who read the state or old changes.
    turns: Semaphore,
}

/// The newest changes of a shard.
pub(super) struct Feed {
    recent: RwLock<RecentChanges>,
    /// All who want a change before this number were told of it.
    told: AtomicU64,
    /// The reason why the feed may lack later changes.
    failure: Mutex<Option<Error>>,
}

struct RecentChanges {
    /// The number of the first change.
    first: u64,
    changes: VecDeque<Arc<Change>>,
    bytes: usize,
    bytes_max: usize,
}

/// One change row, decoded once for all watchers.
pub(super) struct Change {
    /// The events in order. None: the state has to be read again.
    pub(super) events: Vec<Event>,
    pub(super) bytes: usize,
}

impl Default for Hub {
    fn default() -> Self {
        Self {
            feeds: Mutex::default(),
            index: RwLock::default(),
            turns: Semaphore::new(READERS_MAX),
        }
    }
}

impl Hub {
    /// Returns the feed of `shard`, whose next change a quorum has just confirmed as `next`.
    pub(super) fn feed(
        &self,
        router: &Router,
        slices: ShardMap,
        shard: ShardId,
        next: u64,
    ) -> Arc<Feed> {
        let mut feeds = self.feeds.lock();
        if let Some(feed) = feeds.get(&shard).and_then(Weak::upgrade) {
            *feed.failure.lock() = None;
            return feed;
        }
        let bytes_max = (RECENT_BYTES / slices.count.max(1) as usize).max(FEED_BYTES_MIN);
        let feed = Arc::new(Feed::new(next, bytes_max));
        feeds.retain(|_, feed| feed.strong_count() > 0);
        feeds.insert(shard, Arc::downgrade(&feed));
        tokio::spawn(follow(router.clone(), slices, shard, Arc::downgrade(&feed)));
        feed
    }
}

/// Follows a shard until nobody needs its feed.
async fn follow(router: Router, slices: ShardMap, shard: ShardId, feed: Weak<Feed>) {
    while let Some(next) = feed.upgrade().map(|feed| feed.next()) {
        let told = router.changes_of(slices, shard, next, FOLLOW_WITHIN).await;
        let Some(feed) = feed.upgrade() else { return };
        let index = &router.hub.index;
        let is_cut_off =
            |error: &&Error| [Reason::NoQuorum, Reason::NoLeader].contains(&error.reason());
        *feed.failure.lock() = told.as_ref().err().filter(is_cut_off).cloned();
        match told {
            Ok(ShardChanges { changes: Some(changes), .. }) if changes.rows.is_empty() => continue,
            Ok(ShardChanges { changes: Some(changes), .. }) => {
                let added = feed.add(&changes);
                index.read().tell(shard, changes.from, &added);
            }
            Ok(ShardChanges { next, .. }) if next > 0 => {
                feed.restart(next);
                index.read().tell_all(shard, 0);
            }
            // The shard was split. Watchers begin anew with those that follow it.
            Ok(_) | Err(_) if router.slices() != slices => {
                return index.read().tell_all(shard, 0);
            }
            Ok(_) | Err(_) => {
                if feed.check().is_err() {
                    index.read().tell_all(shard, next);
                }
                drop(feed);
                sleep(PAUSE).await;
                continue;
            }
        }
        feed.told.store(feed.next(), Ordering::Release);
    }
}

impl Feed {
    fn new(next: u64, bytes_max: usize) -> Self {
        let recent = RecentChanges { first: next, changes: VecDeque::new(), bytes: 0, bytes_max };
        Self { recent: RwLock::new(recent), told: AtomicU64::new(next), failure: Mutex::default() }
    }

    /// The number up to which a watcher knows of all changes that it wants.
    pub(super) fn told(&self) -> u64 {
        self.told.load(Ordering::Acquire)
    }

    /// Fails while no node with a majority tells the feed of changes.
    pub(super) fn check(&self) -> Result<()> {
        self.failure.lock().clone().map_or(Ok(()), Err)
    }

    /// The number that the next change gets.
    pub(super) fn next(&self) -> u64 {
        self.recent.read().next()
    }

    /// Returns changes from number `from` on. `None` if the feed does not have that one.
    /// Empty if it does not have it yet.
    pub(super) fn read(&self, from: u64, bytes_max: usize) -> Option<Vec<Arc<Change>>> {
        let recent = self.recent.read();
        let position = from.checked_sub(recent.first)?;
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        let mut bytes = 0;
        let within = |change: &&Arc<Change>| {
            let has_room = bytes < bytes_max;
            bytes += change.bytes;
            has_room
        };
        let rest = recent.changes.iter().skip(position);
        Some(rest.take_while(within).cloned().collect())
    }

    /// Adds changes, and returns them.
    fn add(&self, changes: &Changes) -> Vec<Arc<Change>> {
        let added: Vec<_> = decode(changes).into_iter().map(Arc::new).collect();
        let mut recent = self.recent.write();
        recent.bytes += added.iter().map(|change| change.bytes).sum::<usize>();
        recent.changes.extend(added.iter().cloned());
        while recent.bytes > recent.bytes_max
            && let Some(oldest) = recent.changes.pop_front()
        {
            recent.bytes -= oldest.bytes;
            recent.first += 1;
        }
        added
    }

    /// Forgets all changes, and goes on with number `next`.
    fn restart(&self, next: u64) {
        let mut recent = self.recent.write();
        recent.changes.clear();
        (recent.first, recent.bytes) = (next, 0);
    }
}

impl RecentChanges {
    fn next(&self) -> u64 {
        self.first + self.changes.len() as u64
    }
}

/// Decodes rows. A damaged one makes watchers read the state again.
pub(super) fn decode(changes: &Changes) -> Vec<Change> {
    let decode = |row: &bytes::Bytes| {
        let events = decode_events(row).unwrap_or_else(|| {
            tracing::error!("a change row is malformed; watchers read the state again");
            Vec::new()
        });
        Change { events, bytes: row.len() }
    };
    changes.rows.iter().map(decode).collect()
}

impl Router {
    /// Runs `read` in its turn, as a task. Nobody polls a watcher whose caller reads nothing, and
    /// it must not keep a turn meanwhile.
    pub(super) async fn in_turn<T, F>(
        &self,
        read: impl FnOnce(Self) -> F + Send + 'static,
    ) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send,
    {
        let router = self.clone();
        let task = tokio::spawn(async move {
            let _turn = router.hub.turns.acquire().await;
            read(router.clone()).await
        });
        let stopping = |_| Err(Error::new(Reason::NotServing, "the node is stopping"));
        AbortOnDropHandle::new(task).await.unwrap_or_else(stopping)
    }

    /// Returns the changes of a shard from number `from` on. Waits for one if there is none yet.
    pub(super) async fn changes_of(
        &self,
        slices: ShardMap,
        shard: ShardId,
        from: u64,
        within: Duration,
    ) -> Result<ShardChanges> {
        let request = Read::changes(Some(from), READ_BYTES);
        let shards = (slices, [shard].into());
        let deadline = Instant::now() + within;
        let told = self.gather(&request, shards, Freshness::Stale, deadline).await;
        let told = told.and_then(GatherResult::whole)?.into_iter().flatten().next();
        told.ok_or_else(|| Error::new(Reason::Internal, format!("{shard}: no node told changes")))
    }

    /// Returns the number of the next change of each of `shards`, as of now; 0 for those without a
    /// history.
    pub(super) async fn next_changes(
        &self,
        slices: ShardMap,
        shards: &[ShardId],
        deadline: Instant,
    ) -> Result<Vec<u64>> {
        let request = Read::changes(None, 0);
        let asked = (slices, shards.iter().copied().collect());
        let told = self.gather(&request, asked, Freshness::Linearizable, deadline).await;
        let told: BTreeMap<_, _> = told
            .and_then(GatherResult::whole)?
            .into_iter()
            .flatten()
            .map(|told| (told.shard, told.next))
            .collect();
        Ok(shards.iter().map(|shard| told.get(shard).copied().unwrap_or(0)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(from: u64, count: usize) -> Changes {
        Changes { from, rows: vec![bytes::Bytes::from_static(&[0; 100]); count] }
    }

    #[test]
    fn feed_keeps_the_newest_changes_within_its_bytes() {
        let feed = Feed::new(5, 300);
        let count = |from| feed.read(from, 250).map(|changes| changes.len());
        assert_eq!((count(4), count(5), count(9)), (None, Some(0), Some(0)));
        feed.add(&changes(5, 2));
        assert_eq!((count(5), count(6), count(7)), (Some(2), Some(1), Some(0)));
        feed.add(&changes(7, 2));
        assert_eq!((feed.next(), count(5), count(6)), (9, None, Some(3)));
        feed.restart(20);
        assert_eq!((feed.next(), count(9), count(20)), (20, None, Some(0)));
    }
}
