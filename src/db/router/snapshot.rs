//! Snapshot reads: a consistent point-in-time view of all shards that lasts across pages.
//!
//! A **snapshot** consists of one view per shard, kept by one of the shard's replicas
//! (`raft/state/views.rs`). Clients hold only the snapshot id, and each page is read from the nodes
//! that have the views.
//!
//! | shards | how the snapshot is taken |
//! |---|---|
//! | one | a replica passes a linearizable read barrier and freezes its state |
//! | one, for a range within a key group | likewise, with a check for cross-shard transactions (`snapshot/key_group.rs`) |
//! | several | the leaders raise a write barrier for a few milliseconds; `backup/consistent_cut` has the steps and the proof. Concurrent snapshots share the barriers, and the leaders limit how often writes pause (`node/shared_barrier.rs`) |
//!
//! A cross-shard transaction may be committed on its primary shard but not yet applied on a
//! participant. The primary shard's view reveals this, and the pending writes are then added to the
//! participant's view.

mod documents;
pub(crate) mod etcd;
pub(crate) mod export;
pub(super) mod held;
pub(crate) mod key_group;
mod paused;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use kvstore_core::cluster::NodeName;
use kvstore_core::command::TxnId;
use kvstore_core::error::{Error, Kind, Reason, Result};
use kvstore_core::types::{Key, ShardId};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout_at};
use uuid::Uuid;

use super::Router;
use super::gather::PAGE_BYTES_MAX;
use super::layouts::switched_error;
use super::merge::{self, ReadItem, ReadPage};
use super::offload::{local_page, short_read};
use super::query::{PageLimits, Query};
use super::remote::{Decisions, ReadRequest, ReadResponse, ReadResult, RemoteRead, Step};
use super::shard_map::ShardMap;
use super::typed_read::Read;
use super::watch::{Filter, Position, token_before};
use crate::injected_bugs::{self, Bug};
use crate::node::PAUSE_MAX;
use crate::raft::state::views::View;
use crate::raft::types::{random_id, spawn};
use crate::shard::{Freshness, ReadHandle, Shard, ViewInfo, decide};
use crate::state_machine::locks::decision_of;

/// Maximum number of multi-shard snapshots that one node takes at a time. Concurrent snapshots
/// share one write pause, and each additional snapshot makes that pause longer.
const CONCURRENT_MAX: usize = 8;

/// Initial retry backoff. It doubles with each attempt.
const FIRST_BACKOFF: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_millis(200);

/// Timeout for notifying nodes that a snapshot has ended. Views also expire on their own.
const END_WITHIN: Duration = Duration::from_secs(1);

/// This node's state for the snapshots that are being taken.
pub(super) struct SnapshotState {
    slots: Semaphore,
    /// True if the last attempt to take a snapshot failed because a shard was unavailable.
    has_failed: AtomicBool,
    /// Maximum bytes of flushed memtables that this node's snapshots may keep in memory; 0 means
    /// unlimited.
    pinned_bytes_max: AtomicU64,
}

impl Default for SnapshotState {
    fn default() -> Self {
        Self {
            slots: Semaphore::new(CONCURRENT_MAX),
            has_failed: AtomicBool::new(false),
            pinned_bytes_max: AtomicU64::new(0),
        }
    }
}

/// A consistent point-in-time view of all keys, or of a range within one key group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The snapshot id.
    pub id: Uuid,
    slices: ShardMap,
    /// The end of each shard's change log. Empty if some shard has no complete change log.
    positions: BTreeMap<ShardId, Position>,
}

/// Releases a snapshot's views if taking the snapshot fails or is cancelled before the caller
/// receives it.
struct SnapshotGuard<'a> {
    router: &'a Router,
    id: Option<Uuid>,
}

impl SnapshotGuard<'_> {
    /// Takes the only view of this snapshot, without a write barrier. A retry changes the id.
    async fn take_view(
        &mut self,
        (slices, shard): (ShardMap, ShardId),
        deadline: Instant,
    ) -> Result<ViewInfo> {
        let read = Read::take_views(self.id.expect("the snapshot is unclaimed"), false);
        let only = (slices, [shard].into());
        let taken = self.router.gather(&read, only, Freshness::Linearizable, deadline).await?;
        self.id = taken.renewed_id.or(self.id);

        let view = taken.into_complete()?.into_iter().flatten().next().map(|(_, view)| view);
        view.ok_or_else(|| {
            Error::new(Reason::NotServing, format!("no replica took a view of {shard}"))
        })
    }
}

impl Drop for SnapshotGuard<'_> {
    fn drop(&mut self) {
        // If there is no runtime, the node has stopped and cannot send the release.
        if let Some(id) = self.id.filter(|_| Handle::try_current().is_ok()) {
            self.router.snapshots().end_snapshot(id, Duration::ZERO);
        }
    }
}

/// A permit that allows one snapshot to pause writes. It is released when dropped.
struct BarrierTurn<'a> {
    _slot: SemaphorePermit<'a>,
    /// When shard 0, which is always paused first, acknowledged that its writes were paused.
    paused_since: Instant,
}

/// Takes, reads and ends the snapshots of all shards.
#[derive(Clone, Copy)]
pub struct Snapshots<'a> {
    router: &'a Router,
    state: &'a SnapshotState,
}

impl<'a> Snapshots<'a> {
    pub(super) const fn new(router: &'a Router, state: &'a SnapshotState) -> Self {
        Self { router, state }
    }

    /// Takes a snapshot as of now.
    ///
    /// # Errors
    ///
    /// As [`Router::read_key`]. OVERLOADED if a shard has too many open snapshots, or if the deadline
    /// passes while this snapshot waits for the rate limit on write pauses.
    pub async fn snapshot(self, deadline: Instant) -> Result<Snapshot> {
        let mut backoff = FIRST_BACKOFF;
        loop {
            let id = new_id();
            let slices = self.router.slices();
            let mut unclaimed = SnapshotGuard { router: self.router, id: Some(id) };
            let mut budget_wait = None;
            let taken = if slices.count == 1 {
                let shard = slices.first_shard();
                let view = unclaimed.take_view((slices, shard), deadline).await;
                view.map(|view| [(shard, view)].into())
            } else {
                match self.pause_all(id, slices, deadline).await {
                    Ok(turn) => self.take_paused(id, slices, turn, deadline).await,
                    Err(error) => {
                        budget_wait = error.retry_after();
                        Err(error)
                    }
                }
            };

            let is_unavailable = taken.as_ref().is_err_and(|it| it.kind() == Kind::Unavailable);
            self.state.has_failed.store(is_unavailable, Ordering::Relaxed);

            let error = match taken {
                Ok(taken) if taken.len() == slices.count as usize => {
                    let has_logs = taken.values().all(|view| view.next_change > 0);
                    let ends = taken.into_iter().map(|(shard, view)| (shard, view.next_change));
                    let ends = if has_logs { ends.collect() } else { Vec::new() };
                    match self.router.watches().end_positions(slices, ends, deadline).await {
                        Ok(positions) => {
                            let id = unclaimed.id.take().expect("the snapshot is unclaimed");
                            let positions = slices.shards().zip(positions).collect();
                            return Ok(Snapshot { id, slices, positions });
                        }
                        Err(error) => error,
                    }
                }
                Ok(_) => switched_error(),
                Err(error) => error,
            };

            drop(unclaimed);
            if self.router.is_outdated(slices) {
                continue;
            }

            let wait = budget_wait.or((error.kind() == Kind::Unavailable).then_some(backoff));
            match wait {
                Some(wait) if Instant::now() + wait < deadline => sleep(wait).await,
                _ => return Err(error),
            }
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
    }

    /// Reads one page from a snapshot that is taken before `take_by`, and released afterwards.
    pub(super) async fn page_of_new_snapshot(
        self,
        query: Query,
        limits: PageLimits,
        take_by: Instant,
        deadline: Instant,
    ) -> Result<ReadPage> {
        let id = self.snapshot(take_by).await?.id;
        let _release = SnapshotGuard { router: self.router, id: Some(id) };
        self.page_of_snapshot(id, query, limits, deadline).await
    }

    /// Asks all nodes, in the background, to release a snapshot once it has been idle for `after`.
    pub fn end_snapshot(self, id: Uuid, after: Duration) {
        let router = self.router.clone();
        spawn(async move {
            let after_ms = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
            let step = Step::End { after_ms };
            // The views of an earlier layout are freed when its replicas are erased.
            let current = router.shards();
            let shards = current.iter().map(Shard::id).collect();

            let holders = current.iter().filter_map(|shard| shard.route().holders().ok());
            let others: BTreeSet<NodeName> = holders.flatten().collect();
            let request = ReadRequest::Snapshot { id, step: step.clone() };
            let left = END_WITHIN;
            let read = RemoteRead { request: &request, shards, freshness: Freshness::Stale, left };
            let question = read.encode();

            let route = router.base_route();
            let asked =
                others.iter().filter_map(|node| route.ask(node, question.clone(), left).ok());
            let here =
                router.snapshots().snapshot_step(id, &step, &read.shards, Instant::now() + left);
            let _ = futures::future::join(here, join_all(asked)).await;
        });
    }

    /// Releases this node's snapshot views that have expired or exceed the memory limit.
    pub fn end_old_views(self) {
        self.router.shards().iter().for_each(Shard::end_old_views);
        self.enforce_memory_limit();
    }

    /// Releases the oldest views until the rest are within the memory limit. Rejecting new views
    /// instead would let one slow reader block all snapshots for minutes.
    fn enforce_memory_limit(self) {
        let bytes_max = self.state.pinned_bytes_max.load(Ordering::Relaxed);
        if bytes_max == 0 {
            return;
        }
        loop {
            let pinned =
                self.router.shards().iter().filter_map(|it| Some((it, it.pinned_memory()?)));
            let pinned: Vec<_> = pinned.collect();
            let bytes: u64 = pinned.iter().map(|(_, pinned)| pinned.bytes).sum();
            match pinned.iter().min_by_key(|(_, pinned)| pinned.oldest) {
                Some((shard, _)) if bytes > bytes_max => shard.end_oldest_views(),
                _ => return,
            }
        }
    }

    /// Sends `read` to the existing snapshot views of one shard, or of all shards if none is given.
    /// The read needs no quorum, because a view stays on the node that took it.
    async fn read_views<T>(
        self,
        read: &Read<T>,
        slices: ShardMap,
        only: Option<ShardId>,
        deadline: Instant,
    ) -> Result<Vec<T>> {
        let shards = only.map_or_else(|| slices.shards().collect(), |only| [only].into());
        self.router
            .gather(read, (slices, shards), Freshness::Stale, deadline)
            .await?
            .into_complete()
    }

    /// Pauses the writes of all shards for the snapshot `id`.
    async fn pause_all(
        self,
        id: Uuid,
        slices: ShardMap,
        deadline: Instant,
    ) -> Result<BarrierTurn<'a>> {
        let busy = || {
            Error::overloaded("the deadline passed while waiting for other snapshots", BACKOFF_MAX)
        };
        let gate = self.router.shards_of(slices)[0].route();
        let slot = timeout_at(deadline, self.state.slots.acquire()).await;
        let slot = slot.map_err(|_| busy())?.expect("the semaphore is never closed");

        let fresh = Freshness::Linearizable;
        let mut shards = slices.shards().collect::<BTreeSet<_>>();
        if self.state.has_failed.load(Ordering::Relaxed) {
            // The previous snapshot attempt failed, so first check that every shard has a quorum.
            // Otherwise this attempt would pause writes to the healthy shards until it times out.
            // This read returns no data.
            let probe = Read::decisions(Vec::new());
            self.router
                .gather(&probe, (slices, shards.clone()), fresh, deadline)
                .await?
                .into_complete()?;
        }

        // Pause position 0 (the gate) first, because only its leader may delay a snapshot to rate-limit
        // write pauses. If that leader does not respond, start again with a new snapshot id,
        // because the write barrier may have expired.
        let pause = Read::pause_writes(id);
        let until = Instant::now() + gate.ask_timeout()?;
        self.router
            .gather(&pause, (slices, [slices.first_shard()].into()), fresh, until.min(deadline))
            .await?
            .into_complete()?;
        let turn = BarrierTurn { _slot: slot, paused_since: Instant::now() };

        shards.remove(&slices.first_shard());
        let until = deadline.min(turn.paused_since + PAUSE_MAX);
        self.router.gather(&pause, (slices, shards), fresh, until).await?.into_complete()?;
        Ok(turn)
    }

    /// Takes a point-in-time view of every shard while all writes are paused. Each shard resumes
    /// writes once its view is taken.
    async fn take_paused(
        self,
        id: Uuid,
        slices: ShardMap,
        turn: BarrierTurn<'_>,
        deadline: Instant,
    ) -> Result<BTreeMap<ShardId, ViewInfo>> {
        // The leaders resume writes first, and then need a round trip to confirm their leadership.
        let allowance = self.router.base_route().round_trip_allowance();
        let until = deadline.min(turn.paused_since + PAUSE_MAX + allowance);
        let read = Read::take_views(id, true);
        let all = (slices, slices.shards().collect());
        let views = self.router.gather(&read, all, Freshness::Linearizable, until).await?;
        drop(turn);

        let taken = views.into_complete()?.into_iter().flatten().collect();
        self.finish_views(id, slices, &taken, deadline).await?;
        Ok(taken)
    }

    /// Adds the pending writes of committed cross-shard transactions to the snapshot. A transaction
    /// counts as committed if the snapshot of its primary shard contains the commit decision.
    async fn finish_views(
        self,
        id: Uuid,
        slices: ShardMap,
        taken: &BTreeMap<ShardId, ViewInfo>,
        deadline: Instant,
    ) -> Result<()> {
        let mut homes = BTreeMap::<ShardId, Vec<TxnId>>::new();
        for (txn, home, _) in taken.values().flat_map(|taken| &taken.held) {
            homes.entry(*home).or_default().push(*txn);
        }

        let told = homes.into_iter().map(async |(home, ids)| {
            self.read_views(&Read::snapshot_decisions(id, ids), slices, Some(home), deadline).await
        });
        let told: Vec<Decisions> =
            try_join_all(told).await?.into_iter().flatten().flatten().collect();

        let holding = taken.clone().into_iter().filter(|(_, taken)| !taken.held.is_empty());
        let decided = holding.map(async |(shard, taken)| {
            let picked = |(txn, home, vote): &(TxnId, ShardId, u64)| {
                let told = told.iter().find(|told| told.shard == *home)?;
                let (_, picked, votes) = told.committed.iter().find(|(other, ..)| other == txn)?;
                // The commit decision applies to this lock only if it lists the sequence number of
                // the Prepare that took the lock.
                votes.contains(&(shard, *vote)).then_some((*txn, *picked))
            };

            let committed = taken.held.iter().filter_map(picked).collect();
            let read = Read::resolve_intents(id, committed);
            self.read_views(&read, slices, Some(shard), deadline).await
        });
        try_join_all(decided).await.map(drop)
    }

    /// Runs a snapshot step on the local replicas. `read_local` takes the views without a write
    /// barrier instead, because any replica can take those after a read barrier.
    pub(super) async fn snapshot_step(
        self,
        id: Uuid,
        step: &Step,
        shards: &[ShardId],
        deadline: Instant,
    ) -> Result<ReadResponse> {
        if *step == Step::Hold {
            return self.pause_local_writes(id, shards, deadline).await;
        }
        if *step == (Step::Take { held: true }) {
            return self.take_paused_views(id, shards, deadline).await;
        }
        if let Step::End { after_ms } = step {
            for shard in shards.iter().filter_map(|shard| self.router.shard_of_id(*shard).ok()) {
                shard.route().barrier().release(id);
                shard.end_view(id, Duration::from_millis(*after_ms));
            }
            return Ok(ReadResponse::empty());
        }

        let mut views = Vec::new();
        let mut answer = ReadResponse::empty();
        for shard in shards {
            match self.router.shard_of_id(*shard).ok().and_then(|shard| shard.view(id)) {
                Some(view) => views.push((*shard, view)),
                None => answer.missing.push(self.router.missing(*shard)),
            }
        }

        match step {
            Step::Decisions(ids) => {
                let router = self.router.clone();
                let ids = ids.clone();
                let decisions =
                    short_read(move || router.snapshots().decisions_in(&views, &ids)).await?;
                answer.result = ReadResult::Decisions(decisions);
            }
            Step::Decide(committed) => {
                for (shard, view) in views {
                    let shard = self.router.shard_of_id(shard)?.clone();
                    let committed = committed.clone();
                    short_read(move || decide(&shard, &view, &committed)).await?;
                }
            }
            Step::Page { query, limits } => {
                // A snapshot of a key group finds the locks in its range with a one-item page.
                if limits.items == 1 {
                    let views = views.clone();
                    let query = query.clone();
                    let read = move || key_group::unresolved_locks(&views, query.range());
                    answer.locks = short_read(read).await?;
                }

                let readers = views
                    .into_iter()
                    .map(|(shard, view)| Ok(self.router.shard_of_id(shard)?.reader_of(view)));
                let readers = readers.collect::<Result<Vec<_>>>()?;
                let page = local_page(readers, query, *limits).await?;
                answer.result = self.router.page_result(page, query);
            }
            Step::Documents(wanted) => answer.result = self.local_documents(views, wanted).await?,
            Step::Export(request) => answer.result = export::read_local(views, request).await?,
            Step::Hold | Step::Take { .. } | Step::End { .. } => {}
        }

        Ok(answer)
    }

    /// Returns which of the transactions `ids` are committed in each of `views`.
    fn decisions_in(self, views: &[(ShardId, Arc<View>)], ids: &[TxnId]) -> Result<Vec<Decisions>> {
        let decisions = views.iter().map(|(shard, view)| {
            let mut committed = Vec::new();
            for id in ids {
                let decision = if injected_bugs::is(Bug::PresentDecisions) {
                    decision_of(&*self.router.shard_of_id(*shard)?.engine()?, *id)?
                } else {
                    decision_of(view.reader(), *id)?
                };
                if let Some(decision) = decision {
                    committed.push((*id, decision.verdict(), decision.votes));
                }
            }
            let clocks = [view.reader().clock(); 2];
            Ok(Decisions { shard: *shard, clocks, committed })
        });
        decisions.collect()
    }

    /// Takes a point-in-time view of each local replica in `handles`.
    pub(super) fn take_local_views(
        self,
        id: Uuid,
        handles: &[(ShardId, ReadHandle)],
    ) -> Result<Vec<(ShardId, ViewInfo)>> {
        let taken = handles.iter().map(|(shard, it)| Ok((*shard, it.keep_view(id)?))).collect();
        self.enforce_memory_limit();
        taken
    }

    /// As [`Router::read_keys`], but reads all `keys` at a single point in time.
    ///
    /// # Errors
    ///
    /// As [`Router::read_keys`].
    pub async fn read_keys_atomically(
        self,
        mut keys: Vec<Key>,
        bytes_max: usize,
        deadline: Instant,
    ) -> Result<Vec<ReadItem>> {
        // Across shards, this read is a transaction.
        self.router.sample_write(&keys);
        let fresh = Freshness::Linearizable;

        // Keys in a single shard are always read at one point in time. Loop, because a concurrent
        // switch can spread the keys over several shards.
        let mut slices = self.router.slices();
        while slices.is_one_shard(&keys) {
            let found =
                self.router.batch_get_by(slices, &mut keys, bytes_max, fresh, deadline).await;
            if !self.router.raced_with_switch(slices, &found) {
                return found;
            }
            if injected_bugs::is(Bug::TornSnapshotAtSplit) {
                let reads = keys
                    .into_iter()
                    .map(|it| self.router.read_keys(vec![it], bytes_max, fresh, deadline));
                return Ok(Box::pin(futures::future::try_join_all(reads)).await?.concat());
            }
            slices = self.router.slices();
        }

        self.router.read_keys_in_txn(keys, bytes_max, deadline).await
    }

    /// Limits the bytes of flushed memtables that this node's snapshots keep in memory.
    pub fn limit_snapshot_memory(self, bytes_max: usize) {
        self.state.pinned_bytes_max.store(bytes_max as u64, Ordering::Relaxed);
    }

    /// Returns one page of `query`, as `read_page` does, in the snapshot `id`.
    pub async fn page_of_snapshot(
        self,
        id: Uuid,
        query: Query,
        limits: PageLimits,
        deadline: Instant,
    ) -> Result<ReadPage> {
        let slices = self.router.slices();
        let direction = query.direction();
        let limits = PageLimits { bytes: limits.bytes.min(PAGE_BYTES_MAX), ..limits };
        let only = slices.shard_of_group(query.range());
        let joined = merge::join_limits(&query, limits);

        let read = Read::snapshot_page(id, query, limits);
        let pages = self.read_views(&read, slices, only, deadline).await;
        if self.router.is_outdated(slices) {
            return Err(snapshot_gone_error());
        }
        Ok(merge::join(pages?, direction, joined))
    }
}

impl Snapshot {
    /// Returns a token that starts a watch of `filter` at this snapshot, or `None` if a shard has
    /// no complete change log.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has joined its cluster.
    pub fn watch_token(&self, router: &Router, filter: &Filter) -> Result<Option<String>> {
        let shards = filter.shards(self.slices);
        let positions: Option<Vec<_>> =
            shards.iter().map(|shard| self.positions.get(shard).copied()).collect();
        positions.map(|positions| token_before(router, filter, self.slices, positions)).transpose()
    }
}

/// The error for a snapshot that has expired or was lost.
pub(super) fn snapshot_gone_error() -> Error {
    let message = "the snapshot has expired: it was idle for a minute or open for 24 hours, its client opened too many newer snapshots, later writes made it too expensive to keep in memory, the cluster was resharded, or a node that held part of it restarted or lost the shard; start the read again, without a page token";
    Error::new(Reason::SnapshotGone, message)
}

pub(super) fn new_id() -> Uuid {
    Uuid::parse_str(&random_id()).expect("it has 32 hexadecimal digits")
}
