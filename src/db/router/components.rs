//! The router's state, and the components that it lends parts of that state to.
//!
//! A component's state is private to this file and to the component, so one feature reaches another
//! only through its methods.

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use kvstore_core::command::Attribution;

use super::cover::CoverCache;
use super::etcd::CountCache;
use super::feeds::FeedSurvey;
use super::index_statistics::IndexUses;
use super::leases::shares::CensusCache;
use super::queues::QueueState;
use super::request_ids::RequestIds;
use super::snapshot::SnapshotState;
use super::txn::TxnState;
use super::watch::Hub;
use super::{
    Catalogs, Etcd, Feeds, Indexes, KeyHistory, Layouts, Leases, Queues, Snapshots, Statistics,
    Transactions, UsageReports, Watches,
};
use crate::budget::Account;
use crate::raft::state::count::ScanPacer;
use crate::shard::Shard;

/// Routes operations to shards, each of which owns a slice of the key hash space. Cheap to clone.
///
/// The router's own methods are the plain reads and writes. Every other feature is a component with
/// its own type, such as [`Leases`].
#[derive(Clone)]
pub struct Router {
    layouts: Arc<Layouts>,
    pub(super) request_ids: Arc<RequestIds>,
    txns: Arc<TxnState>,
    snapshots: Arc<SnapshotState>,
    hub: Arc<Hub>,
    pub(super) cover: Arc<CoverCache>,
    scan_pacer: Arc<ScanPacer>,
    etcd_counts: Arc<CountCache>,
    index_uses: Arc<IndexUses>,
    lease_censuses: Arc<CensusCache>,
    history_closed_at: Arc<AtomicU64>,
    feed_survey: Arc<FeedSurvey>,
    queues: Arc<QueueState>,
    /// The client's memory budget account, for background work; see [`Self::charging`].
    pub(super) account: Option<Arc<Account>>,
    /// The author of this router's writes; see [`Self::attributed`].
    pub(super) attribution: Option<Attribution>,
}

impl Deref for Router {
    type Target = Layouts;

    #[inline]
    fn deref(&self) -> &Layouts {
        &self.layouts
    }
}

impl Router {
    /// Creates a router over `shards`, one per slice, in id order.
    ///
    /// # Panics
    ///
    /// If `shards` is empty or not in id order.
    pub fn new(shards: Vec<Shard>) -> Self {
        let slices = u32::try_from(shards.len()).expect("the configuration allows few shards");
        Self::with_slices(shards, slices)
    }

    /// Creates a router over `shards`, which must be in id order. `slices` is the number of regular
    /// shards, each of which owns one slice of the hash space. An optional extra shard at the end
    /// owns all keys until it is split. The router finds later layouts through these shards' routes.
    ///
    /// # Panics
    ///
    /// As [`Self::new`].
    pub fn with_slices(shards: Vec<Shard>, slices: u32) -> Self {
        assert!(slices > 0, "a node has at least one shard");
        assert!(
            (0..=1).contains(&(shards.len() - slices as usize)),
            "at most one shard is unsplit"
        );
        for (position, shard) in shards.iter().enumerate() {
            assert_eq!(shard.id().0 as usize, position, "shards are given in order of id");
        }

        Self {
            layouts: Arc::new(Layouts::new(shards, slices)),
            request_ids: Arc::default(),
            txns: Arc::default(),
            snapshots: Arc::default(),
            hub: Arc::default(),
            cover: Arc::default(),
            scan_pacer: Arc::default(),
            etcd_counts: Arc::default(),
            index_uses: Arc::default(),
            history_closed_at: Arc::default(),
            lease_censuses: Arc::default(),
            feed_survey: Arc::default(),
            queues: Arc::default(),
            account: None,
            attribution: None,
        }
    }

    pub const fn catalogs(&self) -> Catalogs<'_> {
        Catalogs { router: self }
    }

    pub fn etcd(&self) -> Etcd<'_> {
        Etcd::new(self, &self.etcd_counts)
    }

    pub fn feeds(&self) -> Feeds<'_> {
        Feeds::new(self, &self.feed_survey)
    }

    pub fn queues(&self) -> Queues<'_> {
        Queues::new(self, &self.queues)
    }

    pub fn indexes(&self) -> Indexes<'_> {
        Indexes::new(self, &self.index_uses)
    }

    pub fn key_history(&self) -> KeyHistory<'_> {
        KeyHistory::new(self, &self.history_closed_at)
    }

    pub fn leases(&self) -> Leases<'_> {
        Leases::new(self, &self.lease_censuses)
    }

    pub fn statistics(&self) -> Statistics<'_> {
        Statistics::new(self, &self.scan_pacer)
    }

    pub const fn usage(&self) -> UsageReports<'_> {
        UsageReports { router: self }
    }

    pub fn transactions(&self) -> Transactions<'_> {
        Transactions::new(self, &self.txns)
    }

    pub fn snapshots(&self) -> Snapshots<'_> {
        Snapshots::new(self, &self.snapshots)
    }

    pub fn watches(&self) -> Watches<'_> {
        Watches::new(self, &self.hub)
    }

    /// Removes the cache entries of retired shards.
    pub(super) fn prune_caches(&self) {
        let slices = self.slices();
        self.txns.retain(slices);
        self.hub.retain(slices);
        self.lease_censuses.retain(slices);
    }

    /// Returns a router that counts the memory of transaction coordinators and of watchers' reads
    /// against the client's `account`, because those tasks outlive the call that starts them.
    pub fn charging(&self, account: Option<&Arc<Account>>) -> Self {
        Self { account: account.cloned(), ..self.clone() }
    }

    /// Returns a router that attaches `attribution` to all commands of its writes.
    /// [`Self::propose_put`] and [`Self::propose_delete`] take theirs as an argument, which saves the
    /// clone of the router.
    pub fn attributed(&self, attribution: Option<Attribution>) -> Cow<'_, Router> {
        if attribution == self.attribution {
            return Cow::Borrowed(self);
        }
        Cow::Owned(Self { attribution, ..self.clone() })
    }

    /// Limits the memory in which this node caches recent changes for its watchers.
    pub fn limit_watch_cache(&self, scale: impl FnOnce(usize) -> usize) {
        self.hub.limit_cache(scale);
    }
}
