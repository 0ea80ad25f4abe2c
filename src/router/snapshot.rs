//! Snapshot reads: a consistent point-in-time view of all shards that lasts across pages.
//!
//! A **snapshot** consists of one view per shard, kept by one of the shard's replicas
//! (`raft/state/views.rs`). Clients hold only the snapshot id, and each page is read from the nodes
//! that have the views.
//!
//! | shards | how the snapshot is taken |
//! |---|---|
//! | one | a replica passes a linearizable read barrier and freezes its state |
//! | several | the leaders raise a write barrier for a few milliseconds; `backup/consistent_cut` has the steps and the proof. A node takes one such snapshot at a time, and blocks writes for at most a tenth of the time |
//!
//! A cross-shard transaction may be committed on its primary shard but not yet applied on a
//! participant. The primary shard's view reveals this, and the pending writes are then added to the
//! participant's view.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use uuid::Uuid;

use super::Router;
use super::gather::PAGE_BYTES_MAX;
use super::merge::{self, Item, Page};
use super::query::{PageLimits, Query};
use super::reads::{SHORT_MAX, blocking};
use super::remote::{Decisions, ReadRequest, ReadResponse, ReadResult, RemoteRead, Step};
use super::shard_map::ShardMap;
use super::typed_read::Read;
use super::watch::{Filter, token_before};
use crate::cluster::NodeName;
use crate::command::{Operation, OperationResult, Txn, TxnId, TxnOutcome};
use crate::error::{Error, Kind, Reason, Result};
use crate::injected_bugs::{self, Bug};
use crate::node::{WriteBarrier, hold};
use crate::raft::types::{random_id, spawn};
use crate::shard::{Freshness, ViewInfo, decide};
use crate::state_machine::locks::decision_of;
use crate::types::{Key, ShardId};

/// Maximum duration of a write barrier, even if the node that requested it fails.
const HOLD_MAX: Duration = Duration::from_millis(500);

/// After a write barrier is lifted, the next barrier waits for this multiple of the time that
/// writes were paused.
const COOLDOWN_FACTOR: u32 = 9;

/// Initial retry backoff. It doubles with each attempt.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Timeout for notifying nodes that a snapshot has ended. Views also expire on their own.
const END_WITHIN: Duration = Duration::from_secs(1);

/// This node's state for the snapshots that are being taken.
#[derive(Default)]
pub(super) struct Snapshots {
    /// The active write barriers, by snapshot and shard.
    held: Mutex<BTreeMap<Uuid, BTreeMap<ShardId, WriteBarrier>>>,
    /// Locked while a call has writes paused. Holds the earliest start of the next write barrier.
    turn: tokio::sync::Mutex<Option<Instant>>,
}

/// A consistent point-in-time view of all keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The snapshot id.
    pub id: Uuid,
    slices: ShardMap,
    /// Each shard's next change log sequence number, or 0 if it has no complete change log.
    next_changes: Vec<u64>,
}

/// Releases a snapshot's views if taking the snapshot fails or is cancelled before the caller
/// receives it.
struct SnapshotGuard<'a> {
    router: &'a Router,
    id: Option<Uuid>,
}

impl Drop for SnapshotGuard<'_> {
    fn drop(&mut self) {
        // If there is no runtime, the node has stopped and cannot send the release.
        if let Some(id) = self.id.filter(|_| Handle::try_current().is_ok()) {
            self.router.end_snapshot(id, Duration::ZERO);
        }
    }
}

/// The exclusive right to pause writes. Dropping it starts the cooldown before the next barrier.
struct BarrierTurn<'a> {
    next: MutexGuard<'a, Option<Instant>>,
    began: Instant,
}

impl Drop for BarrierTurn<'_> {
    fn drop(&mut self) {
        *self.next = Some(Instant::now() + self.began.elapsed() * COOLDOWN_FACTOR);
    }
}

impl Router {
    /// Takes a snapshot as of now.
    ///
    /// # Errors
    ///
    /// As [`Self::get`].
    pub async fn snapshot(&self, deadline: Instant) -> Result<Snapshot> {
        let mut pause = FIRST_PAUSE;
        loop {
            let (id, slices) = (new_id(), self.slices());
            let mut unclaimed = SnapshotGuard { router: self, id: Some(id) };
            let taken = if slices.count == 1 {
                self.take_views(id, false, slices, deadline).await
            } else {
                self.take_together(id, slices, deadline).await
            };
            let error = match taken {
                Ok(taken) if taken.len() == slices.count as usize => {
                    let next_changes = taken.into_values().map(|taken| taken.next_change).collect();
                    unclaimed.id.take();
                    return Ok(Snapshot { id, slices, next_changes });
                }
                Ok(_) => Error::new(
                    Reason::NotServing,
                    "the shard was split while the snapshot was being taken",
                ),
                Err(error) => error,
            };
            drop(unclaimed);
            if error.kind() != Kind::Unavailable || Instant::now() + pause >= deadline {
                return Err(error);
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Returns one page of `query`, as [`Self::page`] does, in the snapshot `id`.
    pub(super) async fn page_of_snapshot(
        &self,
        id: Uuid,
        query: Query,
        limits: PageLimits,
        deadline: Instant,
    ) -> Result<Page> {
        let (slices, direction) = (self.slices(), query.direction());
        let limits = PageLimits { bytes: limits.bytes.min(PAGE_BYTES_MAX), ..limits };
        let read = Read::snapshot_page(id, query, limits);
        let pages = self.read_views(&read, slices, None, deadline).await;
        if slices != self.slices() {
            return Err(snapshot_gone_error());
        }
        Ok(merge::join(pages?, direction, limits))
    }

    /// As [`Self::batch_get`], but reads all `keys` at a single point in time.
    ///
    /// # Errors
    ///
    /// As [`Self::batch_get`].
    pub async fn get_all(
        &self,
        keys: Vec<Key>,
        bytes_max: usize,
        deadline: Instant,
    ) -> Result<Vec<Item>> {
        let (mut keys, fresh) = (keys, Freshness::Linearizable);
        // Keys in a single shard need no snapshot. Loop, because a concurrent split can spread the
        // keys over several shards.
        let mut slices = self.slices();
        while slices.is_one_shard(&keys) {
            let found = self.batch_get_by(slices, &mut keys, bytes_max, fresh, deadline).await;
            if !self.raced_with_split(slices, &found) {
                return found;
            }
            if injected_bugs::is(Bug::TornSnapshotAtSplit) {
                return self.batch_get(keys, bytes_max, fresh, deadline).await;
            }
            slices = self.slices();
        }
        let operations = keys.iter().map(|key| Operation::Get { key: key.clone() }).collect();
        let txn = Txn { operations, found_bytes_max: bytes_max as u64, ..Txn::default() };
        let TxnOutcome::Done { results, .. } = self.read_only_txn(&txn, deadline).await? else {
            let message =
                format!("the answer has more than {bytes_max} bytes (kvstore.limits.page-size)");
            return Err(Error::new(Reason::LimitExceeded, message).with("max", bytes_max));
        };
        let items = keys.into_iter().zip(results).filter_map(|(key, result)| match result {
            OperationResult::Get(found) => Some(Item::found(key, found?)),
            _ => None,
        });
        Ok(items.collect())
    }

    /// Runs a transaction that only reads. An unknown outcome is retried, because it has no effect.
    async fn read_only_txn(&self, txn: &Txn, deadline: Instant) -> Result<TxnOutcome> {
        loop {
            match self.txn(txn.clone(), None, deadline)?.await {
                Err(error) if error.kind() == Kind::Unknown => {
                    if Instant::now() + FIRST_PAUSE >= deadline {
                        return Err(Error::new(Reason::DeadlineExceeded, error.message()));
                    }
                    sleep(FIRST_PAUSE).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Asks all nodes, in the background, to release a snapshot once it has been idle for `after`.
    pub fn end_snapshot(&self, id: Uuid, after: Duration) {
        let router = self.clone();
        spawn(async move {
            let after_ms = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
            let (step, shards) = (Step::End { after_ms }, router.slices().shards().collect());
            let holders = router.shards().iter().filter_map(|shard| shard.route().holders().ok());
            let others: BTreeSet<NodeName> = holders.flatten().collect();
            let request = ReadRequest::Snapshot { id, step: step.clone() };
            let (freshness, left) = (Freshness::Stale, END_WITHIN);
            let question = RemoteRead { request: &request, shards, freshness, left };
            let (question, shards) = (question.encode(), question.shards);
            let route = router.shards()[0].route();
            let asked =
                others.iter().filter_map(|node| route.ask(node, question.clone(), left).ok());
            let here = router.snapshot_step(id, &step, &shards, Instant::now() + left);
            let _ = futures::future::join(here, join_all(asked)).await;
        });
    }

    /// Releases the local views that have expired.
    pub fn end_old_views(&self) {
        self.shards().iter().for_each(crate::shard::Shard::end_old_views);
    }

    /// Takes a view of every shard. `held` is true if their writes were paused for this snapshot.
    async fn take_views(
        &self,
        id: Uuid,
        held: bool,
        slices: ShardMap,
        deadline: Instant,
    ) -> Result<BTreeMap<ShardId, ViewInfo>> {
        let (read, all) = (Read::take_views(id, held), (slices, slices.shards().collect()));
        let views =
            self.gather(&read, all, Freshness::Linearizable, deadline).await?.into_complete()?;
        Ok(views.into_iter().flatten().collect())
    }

    /// Sends `read` to the existing snapshot views of one shard, or of all shards if none is given.
    /// The read needs no quorum, because a view stays on the node that took it.
    async fn read_views<T>(
        &self,
        read: &Read<T>,
        slices: ShardMap,
        only: Option<ShardId>,
        deadline: Instant,
    ) -> Result<Vec<T>> {
        let shards = only.map_or_else(|| slices.shards().collect(), |only| [only].into());
        self.gather(read, (slices, shards), Freshness::Stale, deadline).await?.into_complete()
    }

    /// Takes a view of every shard under a write barrier on all shards.
    async fn take_together(
        &self,
        id: Uuid,
        slices: ShardMap,
        deadline: Instant,
    ) -> Result<BTreeMap<ShardId, ViewInfo>> {
        let busy = || {
            Error::new(Reason::NoQuorum, "the deadline passed while waiting for other snapshots")
        };
        let turn = timeout_at(deadline, self.snapshots.turn.lock()).await;
        let next = turn.map_err(|_| busy())?;
        if let Some(from) = *next {
            if from >= deadline {
                return Err(busy());
            }
            sleep_until(from).await;
        }
        let turn = BarrierTurn { next, began: Instant::now() };
        let until = deadline.min(turn.began + HOLD_MAX);
        let all = (slices, slices.shards().collect());
        self.gather(&Read::pause_writes(id), all, Freshness::Linearizable, until)
            .await?
            .into_complete()?;
        // Every shard must be paused before the first view is taken.
        let taken = self.take_views(id, true, slices, until).await?;
        drop(turn);
        self.finish_views(id, slices, &taken, deadline).await?;
        Ok(taken)
    }

    /// Resolves the views' write intents, using the decisions in the primary shards' views.
    async fn finish_views(
        &self,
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
                // The decision applies to this lock only if it lists the lock's prepare number.
                votes.contains(&(shard, *vote)).then_some((*txn, *picked))
            };
            let committed = taken.held.iter().filter_map(picked).collect();
            let read = Read::resolve_intents(id, committed);
            self.read_views(&read, slices, Some(shard), deadline).await
        });
        try_join_all(decided).await.map(drop)
    }

    /// Runs a snapshot step on the local replicas. `read_local` handles `Step::Take` instead,
    /// because taking a view needs a read barrier.
    pub(super) async fn snapshot_step(
        &self,
        id: Uuid,
        step: &Step,
        shards: &[ShardId],
        deadline: Instant,
    ) -> Result<ReadResponse> {
        if *step == Step::Hold {
            return self.pause_local_writes(id, shards, deadline).await;
        }
        if let Step::End { after_ms } = step {
            self.snapshots.held.lock().remove(&id);
            for shard in shards {
                self.shard_of_id(*shard)?.end_view(id, Duration::from_millis(*after_ms));
            }
            return Ok(ReadResponse::empty());
        }
        let (mut views, mut answer) = (Vec::new(), ReadResponse::empty());
        for shard in shards {
            match self.shard_of_id(*shard)?.view(id) {
                Some(view) => views.push((*shard, view)),
                None => answer.missing.push(self.missing(*shard)),
            }
        }
        match step {
            Step::Decisions(ids) => {
                let told = views.iter().map(|(shard, view)| {
                    let mut committed = Vec::new();
                    for id in ids {
                        let decision = if injected_bugs::is(Bug::PresentDecisions) {
                            decision_of(&*self.shard_of_id(*shard)?.engine()?, *id)?
                        } else {
                            decision_of(view.reader(), *id)?
                        };
                        if let Some(decision) = decision {
                            committed.push((*id, decision.succeeded(), decision.votes));
                        }
                    }
                    let clocks = [view.reader().clock(); 2];
                    Ok(Decisions { shard: *shard, clocks, committed })
                });
                answer.result = ReadResult::Decisions(told.collect::<Result<_>>()?);
            }
            Step::Decide(committed) => {
                views.iter().try_for_each(|(_, view)| decide(view, committed))?;
            }
            Step::Page { query, limits } => {
                let readers = views
                    .into_iter()
                    .map(|(shard, view)| Ok(self.shard_of_id(shard)?.reader_of(view)));
                let readers = readers.collect::<Result<Vec<_>>>()?;
                let (query, limits) = (query.clone(), *limits);
                let page = if limits.items <= SHORT_MAX {
                    merge::page(&readers, &query, limits)
                } else {
                    blocking(move || merge::page(&readers, &query, limits)).await
                };
                answer.result = ReadResult::Page(page?);
            }
            Step::Hold | Step::Take { .. } | Step::End { .. } => {}
        }
        Ok(answer)
    }

    /// Raises a write barrier on those of `shards` that this node leads.
    async fn pause_local_writes(
        &self,
        id: Uuid,
        shards: &[ShardId],
        deadline: Instant,
    ) -> Result<ReadResponse> {
        let mut answer = ReadResponse::empty();
        let (mut led, mut routes) = (Vec::new(), Vec::new());
        for shard in shards {
            let route = self.shard_of_id(*shard)?.route();
            if route.local_replica().is_some_and(|replica| replica.is_leader()) {
                led.push(*shard);
                routes.push(Arc::clone(route));
            } else {
                answer.missing.push(self.missing(*shard));
            }
        }
        // Register the snapshot before waiting for in-flight writes. If the snapshot ends during
        // the wait, its map entry is gone and the new barriers are dropped.
        self.snapshots.held.lock().entry(id).or_default();
        let snapshots = Arc::downgrade(&self.snapshots);
        spawn(async move {
            sleep(HOLD_MAX).await;
            if let Some(snapshots) = snapshots.upgrade() {
                snapshots.held.lock().remove(&id);
            }
        });
        let held = timeout_at(deadline, hold(&routes)).await.map_err(|_| {
            Error::new(Reason::NoQuorum, "snapshot timed out waiting for in-flight writes")
        })??;
        if let Some(kept) = self.snapshots.held.lock().get_mut(&id) {
            kept.extend(led.into_iter().zip(held));
        }
        Ok(answer)
    }
}

impl Snapshots {
    /// True if `shard` has a write barrier for the snapshot `id`.
    pub(super) fn holds(&self, id: Uuid, shard: ShardId) -> bool {
        self.held.lock().get(&id).is_some_and(|held| held.contains_key(&shard))
    }

    /// Lifts the write barrier on `shard`.
    ///
    /// # Errors
    ///
    /// NO_QUORUM if the barrier had already expired or this node lost the leadership.
    pub(super) fn release(&self, id: Uuid, shard: ShardId) -> Result<()> {
        let held = self.held.lock().get_mut(&id).and_then(|held| held.remove(&shard));
        if held.is_some_and(|held| held.still_leads()) {
            return Ok(());
        }
        Err(Error::new(Reason::NoQuorum, "writes resumed before the shard's snapshot was taken"))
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
        if self.next_changes.contains(&0) {
            return Ok(None);
        }
        token_before(router, filter, self.slices, self.next_changes.clone()).map(Some)
    }
}

/// The error for a snapshot that has expired or was lost.
pub(super) fn snapshot_gone_error() -> Error {
    let message = "the snapshot has expired: it was idle for a minute, or a node that held part of it restarted or lost the shard; start again without page_token";
    Error::new(Reason::SnapshotGone, message)
}

fn new_id() -> Uuid {
    Uuid::parse_str(&random_id()).expect("it has 32 hexadecimal digits")
}
