//! Per-shard buffers of recent changes, shared by all watchers on this node.
//!
//! A [`Feed`] tails one shard's change log, from the local replica or by long-polling another node.
//! Each change therefore crosses the network once per node, not once per watcher. A feed stops when
//! its last watcher is dropped.
//!
//! A change wakes only the watchers whose filter matches it ([`Index`]). Slow watchers do not block
//! the feed. They catch up from the shard's change log.
//!
//! After a resharding, a source's feed reads the rest of its retired log, and a target's feed starts
//! at its first change, so the watchers share those reads too.
//!
//! A partitioned node receives no changes, so its feeds report an error, which makes clients
//! reconnect to another node.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_storage::util::time::Timestamp;
use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::index::Index;
use super::large_changes::LargeChanges;
use super::log_reader::Lookup;
use super::position::{Lookups, Position, checksum};
use super::{READ_WITHIN, Watches};
use crate::budget::Account;
use crate::router::gather::GatherResult;
use crate::router::remote::ShardChanges;
use crate::router::shard_map::ShardMap;
use crate::router::typed_read::Read;
use crate::router::{Freshness, Router};
use crate::state_machine::etcd::{EtcdEvent, decode_revision};
use crate::state_machine::{
    Changes, Event, TxnMarker, change_time, decode_events, decode_marker, is_resync_marker,
};

/// Total size of a node's buffers of recent changes, before scaling to the node's memory. It is
/// divided evenly among all shards.
const RECENT_BYTES: usize = 64 << 20;

/// The memory for the events of one response of an etcd watch, before scaling to the node's memory.
/// Unscaled, it covers every revision.
const RESPONSE_BYTES: usize = 768 << 20;
const RESPONSE_BYTES_MIN: usize = 32 << 20;

/// Minimum size in bytes of one shard's buffer of recent changes.
const FEED_BYTES_MIN: usize = 256 << 10;

/// Maximum bytes of changes that a feed fetches per request.
pub(super) const READ_BYTES: usize = 1 << 20;

/// Timeout of a long poll. A replica with no new changes responds after half of this time.
const FOLLOW_WITHIN: Duration = Duration::from_secs(4);

/// Pause after a failed request.
const PAUSE: Duration = Duration::from_millis(100);

/// How long after a switch the feeds buffer the changes around it.
const CROSSING_TIME: Duration = Duration::from_secs(5);

/// A retired shard's buffer shrinks by this factor, because the next layout's buffers are filling.
const RETIRED_BUFFER_DIVISOR: usize = 4;

/// Maximum concurrent initial-scan and catch-up reads. Further watchers queue.
const READERS_MAX: usize = 16;

/// The state that all watchers on a node share, including each shard's buffer of recent changes.
pub(in crate::router) struct Hub {
    feeds: Mutex<BTreeMap<ShardId, Weak<Feed>>>,
    /// When a feed last saw its layout retire.
    switched_at: Mutex<Option<Instant>>,
    /// All watchers.
    pub(super) index: RwLock<Index>,
    /// Limits concurrent initial-scan and catch-up reads.
    turns: Semaphore,
    /// The size limit in bytes for the buffers of recent changes of all shards together.
    cache_bytes: AtomicUsize,
    pub(super) response_bytes_max: AtomicUsize,
    pub(super) lookups: Lookups,
    pub(super) large_changes: LargeChanges,
}

/// The newest changes of a shard.
pub(super) struct Feed {
    recent: RwLock<RecentChanges>,
    /// Watchers have been notified of all matching changes before this sequence number.
    told: AtomicU64,
    /// Signaled whenever `told` changes.
    advanced: Notify,
    /// The error that currently keeps the feed from receiving changes, if any.
    failure: Mutex<Option<Error>>,
}

struct RecentChanges {
    /// The sequence number of the first buffered change.
    first: u64,
    /// The checksum of the change before `first`, if known.
    preceding: Option<NonZeroU32>,
    changes: VecDeque<Arc<Change>>,
    bytes: usize,
    bytes_max: usize,
}

/// One change log record, decoded once for all watchers.
pub(super) struct Change {
    /// Unique within this process, unlike the sequence number, which each shard assigns separately.
    pub(super) id: u64,
    /// The events in order. A record that has only touches has none.
    pub(super) events: Vec<Event>,
    /// True if watchers must reset, that is, scan the current state again.
    pub(super) is_reset: bool,
    /// The cross-shard transaction of which this change is a part.
    pub(super) txn: Option<TxnMarker>,
    /// The shard's clock at the change.
    pub(super) time: Timestamp,
    pub(super) bytes: usize,
    pub(super) checksum: NonZeroU32,
    pub(super) etcd: EtcdEvents,
}

/// The events of a change in etcd mode, which include previous values. The first etcd watch that
/// needs them decodes them.
#[derive(Default)]
pub(super) struct EtcdEvents {
    row: Bytes,
    decoded: OnceLock<Option<Vec<EtcdEvent>>>,
}

/// A list of changes. A watcher that keeps up usually has a single change, without allocating.
pub(super) type ChangeList = SmallVec<Arc<Change>, 2>;

impl EtcdEvents {
    /// Returns the events, or `None` if the row is not a valid change of etcd mode.
    pub(super) fn get(&self) -> Option<&[EtcdEvent]> {
        self.decoded.get_or_init(|| decode_revision(&self.row)).as_deref()
    }
}

impl Default for Hub {
    fn default() -> Self {
        Self {
            feeds: Mutex::default(),
            switched_at: Mutex::default(),
            index: RwLock::default(),
            turns: Semaphore::new(READERS_MAX),
            cache_bytes: AtomicUsize::new(RECENT_BYTES),
            response_bytes_max: AtomicUsize::new(RESPONSE_BYTES),
            lookups: Lookups::default(),
            large_changes: LargeChanges::default(),
        }
    }
}

impl Hub {
    /// Scales the change buffers, responses and concurrent reads to this node's memory.
    pub(in crate::router) fn limit_cache(&self, scale: impl FnOnce(usize) -> usize) {
        let cache_bytes = scale(RECENT_BYTES);
        self.cache_bytes.store(cache_bytes, Ordering::Relaxed);

        let response_bytes = cache_bytes.saturating_mul(RESPONSE_BYTES / RECENT_BYTES);
        self.response_bytes_max.store(response_bytes.max(RESPONSE_BYTES_MIN), Ordering::Relaxed);

        // Each read may briefly hold two copies of the largest change.
        let readers = (cache_bytes / (RECENT_BYTES / READERS_MAX)).max(1);
        self.turns.forget_permits(self.turns.available_permits().saturating_sub(readers));
        self.lookups.limit_reads(readers);
    }

    /// Removes the stopped feeds, and the positions of other layouts.
    pub(in crate::router) fn retain(&self, slices: ShardMap) {
        self.feeds.lock().retain(|_, feed| feed.strong_count() > 0);
        self.lookups.retain(slices);
    }

    /// Returns the feed of `shard`, if the shard has watchers on this node.
    pub(super) fn running_feed(&self, shard: ShardId) -> Option<Arc<Feed>> {
        self.feeds.lock().get(&shard).and_then(Weak::upgrade)
    }

    /// Returns the feed that tails the change log of `shard`, starting the feed if needed. `end` is
    /// the latest position that the change log is known to have reached.
    pub(super) fn feed(
        &self,
        router: &Router,
        slices: ShardMap,
        shard: ShardId,
        end: Position,
    ) -> Arc<Feed> {
        let mut feeds = self.feeds.lock();
        if let Some(feed) = feeds.get(&shard).and_then(Weak::upgrade) {
            *feed.failure.lock() = None;
            return feed;
        }

        // Just after a switch, other watchers are about to need the shard's first changes.
        let is_crossing = self.switched_at.lock().is_some_and(|at| at.elapsed() < CROSSING_TIME);
        let first = router.watches().first_position(slices, shard);
        let start = first.filter(|_| is_crossing && !router.is_outdated(slices)).unwrap_or(end);

        let bytes_max = (self.cache_bytes.load(Ordering::Relaxed) / slices.count.max(1) as usize)
            .max(FEED_BYTES_MIN);
        let feed = Arc::new(Feed::new(start, bytes_max));
        feeds.retain(|_, feed| feed.strong_count() > 0);
        feeds.insert(shard, Arc::downgrade(&feed));

        if router.watches().final_position(slices, shard) != Some(start) {
            tokio::spawn(follow(router.charging(None), slices, shard, Arc::downgrade(&feed)));
        }
        feed
    }
}

/// Runs a feed until it is dropped, or has read all changes of a retired shard.
async fn follow(router: Router, slices: ShardMap, shard: ShardId, feed: Weak<Feed>) {
    // This node may have no routes for a retired layout.
    if !router.is_outdated(slices) {
        tokio::select! {
            biased;
            () = router.until_outdated(slices) => {}
            () = tail(&router, slices, shard, &feed) => return,
        }
        *router.watches().hub.switched_at.lock() = Some(Instant::now());
    }

    if let Some(end) = router.watches().final_position(slices, shard) {
        Box::pin(finish(&router, shard, end.next, &feed)).await;
        drop(router);
        sleep(CROSSING_TIME).await;
    } else {
        // The watchers reset, and scan the new layout.
        router.watches().hub.index.read().notify_all(shard, 0);
    }

    // Free the buffer, because a watcher whose client has stalled keeps the feed.
    if let Some(feed) = feed.upgrade() {
        feed.recent.write().limit_to(0);
    }
}

/// Reads a retired shard's change log up to its `end`, and then wakes the watchers so that they
/// continue in the next layout.
async fn finish(router: &Router, shard: ShardId, end: u64, feed: &Weak<Feed>) {
    let index = &router.watches().hub.index;
    if let Some(feed) = feed.upgrade() {
        *feed.failure.lock() = None;
        let mut recent = feed.recent.write();
        let bytes_max = recent.bytes_max / RETIRED_BUFFER_DIVISOR;
        recent.limit_to(bytes_max);
    }

    while let Some(next) = feed.upgrade().map(|feed| feed.next()).filter(|next| *next < end) {
        let read = router.watches().retired_changes(shard, next, READ_BYTES).await;
        let Some(feed) = feed.upgrade() else { return };
        *feed.failure.lock() = read.as_ref().err().cloned();

        match read {
            Ok(Some(changes)) => {
                let added = feed.add(&changes);
                index.read().notify(shard, next, &added);
            }
            Ok(None) => {
                feed.restart(end);
                index.read().notify_all(shard, next);
            }
            Err(_) => {
                index.read().notify_all(shard, next);
                sleep(PAUSE).await;
            }
        }
        feed.publish();
    }

    // A dropped feed may have a successor, whose watchers have not seen all changes.
    if let Some(_running) = feed.upgrade() {
        index.read().notify_all(shard, end);
    }
}

/// Tails a shard's change log until the feed is dropped.
async fn tail(router: &Router, slices: ShardMap, shard: ShardId, feed: &Weak<Feed>) {
    while let Some(next) = feed.upgrade().map(|feed| feed.next()) {
        let told = router
            .watches()
            .changes_of(slices, shard, (next, READ_BYTES), Freshness::Stale, FOLLOW_WITHIN)
            .await;
        let Some(feed) = feed.upgrade() else { return };
        let index = &router.watches().hub.index;
        let is_cut_off =
            |error: &&Error| [Reason::NoQuorum, Reason::NoLeader].contains(&error.reason());
        *feed.failure.lock() = told.as_ref().err().filter(is_cut_off).cloned();

        match told {
            Ok(ShardChanges { changes: Some(changes), .. }) if !changes.rows.is_empty() => {
                let added = feed.add(&changes);
                index.read().notify(shard, changes.from, &added);
            }
            // The long poll timed out. In contrast, a replica that is still backfilling its expiry
            // index reports 0 without waiting, so that case needs the pause below.
            Ok(ShardChanges { changes: Some(_), next: 1.., .. }) => continue,
            // Idle watchers have seen every matching change before `next`, even if those changes
            // are no longer retained.
            Ok(ShardChanges { next: end, .. }) if end > 0 => {
                feed.restart(end);
                index.read().notify_all(shard, next);
            }
            Ok(_) | Err(_) => {
                if feed.check().is_err() {
                    index.read().notify_all(shard, next);
                }
                drop(feed);
                sleep(PAUSE).await;
                continue;
            }
        }

        feed.publish();
    }
}

impl Feed {
    fn new(end: Position, bytes_max: usize) -> Self {
        let Position { next, checksum: preceding } = end;
        let recent =
            RecentChanges { first: next, preceding, changes: VecDeque::new(), bytes: 0, bytes_max };
        Self {
            recent: RwLock::new(recent),
            told: AtomicU64::new(next),
            advanced: Notify::new(),
            failure: Mutex::default(),
        }
    }

    /// The sequence number before which watchers have been notified of all matching changes.
    pub(super) fn notified_up_to(&self) -> u64 {
        self.told.load(Ordering::Acquire)
    }

    /// Records that watchers have been notified of all buffered changes.
    fn publish(&self) {
        self.told.store(self.next(), Ordering::Release);
        self.advanced.notify_waiters();
    }

    /// Waits until [`Self::notified_up_to`] differs from `seen`.
    pub(super) async fn advanced_from(self: Arc<Self>, seen: u64) {
        let advanced = self.advanced.notified();
        if self.notified_up_to() == seen {
            advanced.await;
        }
    }

    /// The sequence number of the oldest buffered change.
    pub(super) fn first(&self) -> u64 {
        self.recent.read().first
    }

    /// Fails while the feed cannot reach a replica that is in contact with a quorum.
    pub(super) fn check(&self) -> Result<()> {
        self.failure.lock().clone().map_or(Ok(()), Err)
    }

    /// The sequence number of the next change.
    pub(super) fn next(&self) -> u64 {
        self.recent.read().next()
    }

    /// Returns the position before change `next`, if the buffer has the preceding checksum.
    pub(super) fn position(&self, next: u64) -> Option<Position> {
        let recent = self.recent.read();
        let checksum = match usize::try_from(next.checked_sub(recent.first)?).ok()? {
            0 => recent.preceding?,
            offset => recent.changes.get(offset - 1)?.checksum,
        };
        Some(Position { next, checksum: Some(checksum) })
    }

    /// Returns the change `number`, or `None` if it is older than the buffer.
    pub(super) fn get(&self, number: u64) -> Option<Lookup> {
        let recent = self.recent.read();
        let position = usize::try_from(number.checked_sub(recent.first)?).unwrap_or(usize::MAX);
        Some(recent.changes.get(position).cloned().map_or(Lookup::Pending, Lookup::Found))
    }

    /// Returns the changes starting at `from`. Returns `None` if that change is older than the
    /// buffer, and an empty list if it has not arrived yet.
    pub(super) fn read(&self, from: u64, bytes_max: usize) -> Option<ChangeList> {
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

    /// Decodes `changes` and appends them to the buffer, evicting the oldest changes if it is full.
    /// Returns the decoded changes.
    fn add(&self, changes: &Changes) -> Vec<Arc<Change>> {
        let added: Vec<_> = changes.rows.iter().map(Change::decode).map(Arc::new).collect();
        let mut recent = self.recent.write();
        recent.bytes += added.iter().map(|change| change.bytes).sum::<usize>();
        recent.changes.extend(added.iter().cloned());
        recent.evict();
        added
    }

    /// Clears the buffer and resumes at sequence number `next`.
    fn restart(&self, next: u64) {
        let mut recent = self.recent.write();
        recent.changes.clear();
        recent.first = next;
        recent.preceding = None;
        recent.bytes = 0;
    }
}

impl RecentChanges {
    fn next(&self) -> u64 {
        self.first + self.changes.len() as u64
    }

    fn limit_to(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        self.evict();
        self.changes.shrink_to_fit();
    }

    /// Removes the oldest changes until the buffer is within its limit.
    fn evict(&mut self) {
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.changes.pop_front()
        {
            self.bytes -= oldest.bytes;
            self.first += 1;
            self.preceding = Some(oldest.checksum);
        }
    }
}

impl Change {
    /// Decodes a change log row. A corrupt row makes watchers reset and rescan the state.
    pub(super) fn decode(row: &Bytes) -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);

        let events = decode_events(row);
        if events.is_none() {
            tracing::error!("corrupt change log record; watchers must read their keys again");
        }

        let is_reset = events.is_none() || is_resync_marker(row);
        let events = events.unwrap_or_default();
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let etcd = EtcdEvents { row: row.clone(), decoded: OnceLock::new() };
        let txn = decode_marker(row);
        let time = change_time(row).unwrap_or_default();
        Self { id, events, is_reset, txn, time, bytes: row.len(), checksum: checksum(row), etcd }
    }
}

impl Watches<'_> {
    /// Runs `read` with a permit from the semaphore that limits watchers' concurrent reads. The
    /// read runs as a separate task, because a watcher whose client stops reading is not polled and
    /// would otherwise hold its permit indefinitely. The result counts against the memory budget of
    /// `account` until the watcher takes it.
    pub(super) async fn with_read_permit<T, F>(
        self,
        account: Option<&Arc<Account>>,
        read: impl FnOnce(Router) -> F + Send + 'static,
    ) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send,
    {
        let router = self.router.clone();
        let account = account.cloned();
        let task = tokio::spawn(async move {
            let reserved = match account {
                Some(it) => Some(it.reserve(READ_BYTES, Instant::now() + READ_WITHIN).await?),
                None => None,
            };
            let _turn = router.watches().hub.turns.acquire().await;
            Ok((read(router.clone()).await?, reserved))
        });

        let stopping = |_| Err(Error::new(Reason::NotServing, "the node is stopping"));
        AbortOnDropHandle::new(task).await.unwrap_or_else(stopping).map(|(result, _)| result)
    }

    /// Returns about `bytes` of a shard's changes starting at `from`, waiting for one if there is none yet.
    pub(super) async fn changes_of(
        self,
        slices: ShardMap,
        shard: ShardId,
        (from, bytes): (u64, usize),
        freshness: Freshness,
        within: Duration,
    ) -> Result<ShardChanges> {
        let request = Read::changes(Some(from), bytes);
        let shards = (slices, [shard].into());
        let deadline = Instant::now() + within;
        let told = self.router.gather(&request, shards, freshness, deadline).await;
        let told = told.and_then(GatherResult::into_complete)?.into_iter().flatten().next();
        told.ok_or_else(|| {
            Error::new(
                Reason::Internal,
                format!("{shard}: no node returned the shard's change log"),
            )
        })
    }

    /// Returns the next sequence number of each of `shards`, read linearizably, or 0 for a shard
    /// without a change log.
    pub(super) async fn next_changes(
        self,
        slices: ShardMap,
        shards: &[ShardId],
        deadline: Instant,
    ) -> Result<Vec<u64>> {
        let request = Read::changes(None, 0);
        let asked = (slices, shards.iter().copied().collect());
        let told = self.router.gather(&request, asked, Freshness::Linearizable, deadline).await;
        let told: BTreeMap<_, _> = told
            .and_then(GatherResult::into_complete)?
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
        Changes { from, rows: vec![Bytes::from_static(&[0; 100]); count] }
    }

    #[test]
    fn feed_keeps_the_newest_changes_within_its_bytes() {
        let feed = Feed::new(Position { next: 5, checksum: None }, 300);
        let count = |from| feed.read(from, 250).map(|changes| changes.len());
        assert_eq!((count(4), count(5), count(9)), (None, Some(0), Some(0)));
        feed.add(&changes(5, 2));
        assert_eq!((count(5), count(6), count(7)), (Some(2), Some(1), Some(0)));
        feed.add(&changes(7, 2));
        assert_eq!((feed.next(), count(5), count(6)), (9, None, Some(3)));
        let known = [5, 6, 9, 10].map(|next| feed.position(next).is_some());
        assert_eq!(known, [false, true, true, false]);
        feed.restart(20);
        assert_eq!(feed.position(20), None);
        assert_eq!((feed.next(), count(9), count(20)), (20, None, Some(0)));
    }
}
