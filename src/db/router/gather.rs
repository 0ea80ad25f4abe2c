//! Scatter-gather reads. This node reads the shards that it hosts, and forwards the read to other
//! nodes for the rest.
//!
//! Ranges, and all document reads of a busy node, first try a small set of nodes (`cover.rs`).
//!
//! Each round sends one request to each chosen node in parallel and waits for all responses. If a
//! node does not serve a shard, the next round tries the shard's next replica, starting with the
//! leader if a response named one. A node does not serve a shard if:
//!
//! * Its replica was removed, or is a follower and the read requires the leader.
//! * It does not respond, or cannot read its disk.
//! * Its response does not match the request (`validate_response.rs`).
//!
//! If the layout switches during the read, the read fails with NOT_SERVING and the caller retries.
//!
//! Once every replica has been tried, the rounds restart after [`RETRY_PAUSE`] with the shard's
//! current replicas. A remote node reads only its local shards and never forwards, so a read takes
//! at most one hop.
//!
//! Memory use: a response is limited to [`RESPONSE_BYTES_MAX`], and each node's page to the size of
//! the client's page. A read keeps all responses in memory until it completes.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kvstore_core::cluster::NodeName;
use kvstore_core::error::{Error, Kind, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_net::peers::transport::IN_FLIGHT_BYTES_MAX;
use tokio::time::{Instant, sleep_until};
use uuid::Uuid;

use super::Router;
use super::cover::Cover;
use super::layouts::switched_error;
use super::query::PageLimits;
use super::remote::{
    EncounteredLock, ReadRequest, ReadResponse, ReadResult, RemoteRead, Step, UnservedShard,
    decode_response,
};
use super::shard_map::ShardMap;
use super::snapshot::snapshot_gone_error;
use super::typed_read::Read;
use super::validate_response::validate_response;
use crate::injected_bugs::{self, Bug};
use crate::raft::delivery::TRANSFER_MAX;
use crate::shard::Freshness;

/// Pause before retrying the nodes that failed to serve a shard.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Maximum response size: the peer message limit, minus an allowance for framing.
pub(super) const RESPONSE_BYTES_MAX: usize = IN_FLIGHT_BYTES_MAX - (64 << 10);

/// Maximum key and value bytes requested from a node per page. A single value may exceed it.
pub(super) const PAGE_BYTES_MAX: usize = RESPONSE_BYTES_MAX / 2;

/// The outcome of a read over several nodes.
pub(super) struct GatherResult<T> {
    /// The results. Each shard is covered by one result, except the shards in `left`.
    pub(super) result: Vec<T>,
    /// Shards that no node has served.
    pub(super) left: BTreeSet<ShardId>,
    /// Transaction locks that the reads encountered.
    pub(super) locks: BTreeSet<EncounteredLock>,
    /// For each shard that reported it, the log index of the last cross-shard write to the read's keys.
    pub(super) written_at: BTreeMap<ShardId, u64>,
    /// The snapshot id that has replaced the request's id, if taking a view was retried.
    pub(super) renewed_id: Option<Uuid>,
    /// The last error about each shard.
    why: BTreeMap<ShardId, Error>,
}

impl<T> GatherResult<T> {
    /// Returns the results if they cover all shards.
    ///
    /// # Errors
    ///
    /// The last error for an unserved shard, or NO_LEADER if there was none.
    pub(super) fn into_complete(mut self) -> Result<Vec<T>> {
        let Some(shard) = self.left.first() else { return Ok(self.result) };
        Err(self.why.remove(shard).unwrap_or_else(|| {
            let message =
                format!("{shard}: the deadline passed before a node that holds it answered");
            Error::new(Reason::NoLeader, message)
        }))
    }
}

/// True if a node cannot read its data because of corruption, a disk failure or a bug. Another
/// replica may be intact.
pub(super) const fn is_unreadable(error: &Error) -> bool {
    matches!(error.kind(), Kind::Corruption | Kind::Internal)
}

/// The node to read from, or `None` for this node.
type ReadTarget = Option<NodeName>;

/// The state of a read in progress.
struct ScatterGather<'a> {
    router: &'a Router,
    slices: ShardMap,
    request: Arc<ReadRequest>,
    freshness: Freshness,
    deadline: Instant,
    found: GatherResult<ReadResult>,
    /// The nodes that have failed to serve a shard since the last retry backoff. The value is true
    /// if retrying is pointless, because the node cannot read its data or lacks the snapshot view.
    tried: BTreeMap<(ShardId, ReadTarget), bool>,
    round: u32,
    /// The nodes to try first. Without a cover, a read tries the leaders first.
    cover: Option<Cover>,
}

impl Router {
    /// Runs `read` on `shards`, a subset of `slices`, until every shard is served or the deadline
    /// passes.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has joined its cluster, or if `slices` is outdated. An error
    /// that would also occur on any other node is returned unchanged.
    pub(super) async fn gather<T>(
        &self,
        read: &Read<T>,
        (slices, shards): (ShardMap, BTreeSet<ShardId>),
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<GatherResult<T>> {
        let cover = self.cover_for(&read.request(), slices, shards.len(), freshness);
        let found = GatherResult {
            result: Vec::new(),
            left: shards,
            locks: BTreeSet::new(),
            written_at: BTreeMap::new(),
            renewed_id: None,
            why: BTreeMap::new(),
        };
        let search = ScatterGather {
            router: self,
            slices,
            request: read.request(),
            freshness,
            deadline,
            found,
            tried: BTreeMap::new(),
            round: 0,
            cover,
        };

        let GatherResult { result, left, locks, written_at, renewed_id, why } =
            search.run().await?;
        let result = result.into_iter().map(|it| read.response(it)).collect::<Result<_>>()?;
        Ok(GatherResult { result, left, locks, written_at, renewed_id, why })
    }

    /// Returns the cover if a read of that many `shards` should use it. A leader has the lowest
    /// latency, because it need not wait for the commit index, but the cover spreads the load and
    /// needs fewer messages.
    fn cover_for(
        &self,
        request: &ReadRequest,
        slices: ShardMap,
        shards: usize,
        freshness: Freshness,
    ) -> Option<Cover> {
        let route = self.base_route();
        let is_worthwhile = match request {
            ReadRequest::Page { .. } if shards > 1 => true,
            ReadRequest::Page { .. } | ReadRequest::Documents(_) => route.has_many_reads(),
            _ => false,
        };
        let settings = route.node_settings()?;
        let suits_followers = match freshness {
            Freshness::Linearizable => settings.follower_reads,
            Freshness::Lease => false,
            Freshness::Stale => true,
        };
        (is_worthwhile && suits_followers)
            .then(|| self.cover.get(&settings.node, self.shards_of(slices)))
    }
}

impl ScatterGather<'_> {
    async fn run(mut self) -> Result<GatherResult<ReadResult>> {
        while !self.found.left.is_empty() {
            if self.router.is_outdated(self.slices) {
                return Err(switched_error());
            }

            let round = self.plan()?;
            if round.is_empty() {
                if self.is_unrecoverable() || self.has_lost_barrier() {
                    break;
                }
                // Every known replica has been tried, so pause and start over.
                let pause = (Instant::now() + RETRY_PAUSE).min(self.deadline);
                sleep_until(pause).await;
                self.tried.clear();
            } else {
                self.round += 1;
                let asked = round.iter().map(|(whom, shards)| self.ask(whom.as_ref(), shards));
                let answers = join_all(asked).await;
                for ((whom, shards), answer) in round.into_iter().zip(answers) {
                    self.record_response(&whom, &shards, answer)?;
                }
            }

            if Instant::now() >= self.deadline {
                break;
            }
        }
        Ok(self.found)
    }

    /// Gives a request for a view without a write barrier a new snapshot id. The node that failed to
    /// respond may still take a view, and pages would then come from two different points in time.
    fn renew_snapshot_id(&mut self) {
        let ReadRequest::Snapshot { id, step: Step::Take { held: false } } = *self.request else {
            return;
        };
        if injected_bugs::is(Bug::ReusedSnapshotId) {
            return;
        }
        assert_eq!(self.found.left.len(), 1, "a snapshot without a barrier has one shard");

        self.router.snapshots().end_snapshot(id, Duration::ZERO);
        let renewed = super::snapshot::new_id();
        self.request = Read::take_views(renewed, false).request();
        self.found.renewed_id = Some(renewed);
    }

    /// True if retrying cannot help any remaining shard, because each node that was tried either
    /// cannot read its data or lacks the requested snapshot view.
    fn is_unrecoverable(&self) -> bool {
        self.found.left.iter().all(|shard| {
            let of_shard = self.tried.range((*shard, None)..);
            let mut of_shard = of_shard.take_while(|((tried, _), _)| tried == shard).peekable();
            of_shard.peek().is_some() && of_shard.all(|(_, damaged)| *damaged)
        })
    }

    /// Returns the nodes to contact next, each with the shards to read from it. The result is empty
    /// if every candidate node has already been tried.
    fn plan(&self) -> Result<Vec<(ReadTarget, Vec<ShardId>)>> {
        let mut round = Vec::<(ReadTarget, Vec<ShardId>)>::new();
        for id in &self.found.left {
            let shard = self.router.shard_of_id(*id)?;
            let untried = |whom: Option<&NodeName>| {
                self.tried.is_empty() || !self.tried.contains_key(&(*id, whom.cloned()))
            };
            let mut add = |whom: Option<&NodeName>| match round
                .binary_search_by(|(other, _)| other.as_ref().cmp(&whom))
            {
                Ok(position) => round[position].1.push(*id),
                Err(position) => {
                    let mut shards = Vec::with_capacity(self.found.left.len());
                    shards.push(*id);
                    round.insert(position, (whom.cloned(), shards));
                }
            };

            // Prefer the local replica, then the covering node, then any other replica.
            if untried(None)
                && shard.read_handle(self.freshness).is_some()
                && self.router.snapshots().may_serve(&self.request, *id)
            {
                add(None);
            } else if let Some(node) = self.covering_node(*id).filter(|it| untried(Some(it))) {
                add(Some(node));
            } else if let Some(node) = shard.route().holders()?.iter().find(|it| untried(Some(it)))
            {
                add(Some(node));
            }
        }
        Ok(round)
    }

    fn covering_node(&self, shard: ShardId) -> Option<&NodeName> {
        self.cover.as_ref()?.get(shard.0.checked_sub(self.slices.first)? as usize)?.as_ref()
    }

    async fn ask(&self, whom: Option<&NodeName>, shards: &[ShardId]) -> Result<ReadResponse> {
        let Some(node) = whom else {
            // Boxed, so that the requests to other nodes do not pay for this large future.
            return Box::pin(self.router.read_local(
                &self.request,
                shards,
                self.freshness,
                self.deadline,
            ))
            .await;
        };

        let silent = |why: &str| {
            let message = format!("{}: {node} does not answer: {why}", shards[0]);
            Error::new(Reason::NoLeader, message)
        };
        let route = self.router.shard_of_id(shards[0])?.route();

        // The timeout grows with each round, in case the read is slow on every node.
        let left = self.deadline.saturating_duration_since(Instant::now());
        let mut limit = left.min(route.ask_timeout()? * self.round);
        let is_statistics = self.request.is_statistics();
        if self.round == 1 && is_statistics {
            // Statistics have a short deadline, so leave time for a second replica.
            limit = limit.min(left / 2);
        }

        let question = self.encode_request(shards, limit);
        let call = async {
            Ok::<_, Error>(match &*self.request {
                // A selection may examine many rows, which would delay the other reads of a batch.
                ReadRequest::Page { query, .. } if query.selection().is_some() => {
                    route.ask(node, question, left)?.await
                }
                ReadRequest::Documents(_) | ReadRequest::Page { .. } => {
                    route.ask_batched(node, question, left).await?
                }
                // A watch would request the same changes again, and never get past them.
                ReadRequest::Changes { from: Some(_), .. } => {
                    route.ask(node, question, TRANSFER_MAX)?.await
                }
                _ if is_statistics => route.ask(node, question, limit)?.await,
                _ => route.ask(node, question, left)?.await,
            })
        };

        // After `limit`, try another node, unless the response is in transit.
        let call = pin!(call);
        let reply = route.lane_to(node)?.reply(call, limit, |_| false);
        // Later rounds wait, in case every link is too slow for the pings.
        let may_leave_early = self.round == 1
            && matches!(*self.request, ReadRequest::Documents(_) | ReadRequest::Page { .. });
        let answer = tokio::select! {
            biased;
            reply = reply => reply.unwrap_or_else(|failure| Ok(Err(failure)))?,
            () = route.until_replaced(node), if may_leave_early => {
                return Err(silent("it does not respond to pings either"));
            }
        };
        let answer = answer.map_err(|failure| silent(&failure.to_string()))?;
        let answer =
            decode_response(&answer).ok_or_else(|| silent("its response is malformed"))??;
        validate_response(answer, &self.request, shards, self.slices)
            .map_err(|why| silent(&format!("its response is invalid: {why}")))
    }

    fn encode_request(&self, shards: &[ShardId], left: Duration) -> Bytes {
        let shards = shards.to_vec();
        let freshness = self.freshness;
        match &*self.request {
            ReadRequest::Page { query, limits } => {
                let bytes = limits.bytes.min(PAGE_BYTES_MAX);
                let limits = PageLimits { bytes, ..*limits };
                let request = ReadRequest::Page { query: query.clone(), limits };
                RemoteRead { request: &request, shards, freshness, left }.encode()
            }
            request => RemoteRead { request, shards, freshness, left }.encode(),
        }
    }

    /// Records a node's response or error.
    fn record_response(
        &mut self,
        whom: &ReadTarget,
        shards: &[ShardId],
        answer: Result<ReadResponse>,
    ) -> Result<()> {
        match answer {
            Ok(ReadResponse { result, missing, locks, txn_indexes }) => {
                self.found.locks.extend(locks);
                for (shard, indexes) in txn_indexes {
                    self.found.written_at.insert(shard, indexes.of_read);
                    self.router.shard_of_id(shard)?.learn_index(indexes.of_shard);
                }

                for shard in shards {
                    if missing.iter().all(|missing| missing.shard != *shard) {
                        self.found.left.remove(shard);
                    }
                }
                self.found.result.push(result);

                for UnservedShard { shard, leader } in missing {
                    if self.targets_views() {
                        // Do not retry this node, because a snapshot view exists only on the node
                        // that created it.
                        self.tried.insert((shard, whom.clone()), true);
                        self.found.why.entry(shard).or_insert_with(snapshot_gone_error);
                    } else {
                        self.not_served(shard, whom, leader, false);
                    }
                }
            }
            // Try another node, because it may know the leader, be the leader, or have a readable
            // disk.
            Err(error)
                if is_unreadable(&error) || whom.is_some() && error.kind() == Kind::Unavailable =>
            {
                // Snapshot views die with their process, so waiting for an election cannot help.
                let has_lost_views = self.targets_views() && self.has_crash_hint(whom);
                let is_final = is_unreadable(&error) || has_lost_views;
                for shard in shards {
                    self.not_served(*shard, whom, None, is_final);
                    self.found.why.insert(*shard, error.clone());
                }
                self.renew_snapshot_id();
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// True if the request refers to existing snapshot views.
    fn targets_views(&self) -> bool {
        use Step::{Decide, Decisions, Documents, Page};
        let ReadRequest::Snapshot { step, .. } = &*self.request else { return false };
        matches!(step, Decisions(_) | Decide(_) | Documents(_) | Page { .. })
    }

    /// True if a write barrier that no reachable replica holds was probably on a crashed node. The
    /// new leader does not inherit the barrier, so the snapshot has to start again.
    fn has_lost_barrier(&self) -> bool {
        let ReadRequest::Snapshot { step: Step::Take { held: true }, .. } = &*self.request else {
            return false;
        };
        let mut tried = self.tried.keys();
        tried.any(|(shard, whom)| self.found.left.contains(shard) && self.has_crash_hint(whom))
    }

    /// True if the process of `whom` appears to have died. The hint can be false, so it may only cause
    /// a retryable error.
    fn has_crash_hint(&self, whom: &ReadTarget) -> bool {
        let Some(node) = whom else { return false };
        let settings = self.router.base_route().node_settings();
        settings.is_some_and(|settings| settings.transport.crash_hints().contains(node))
    }

    fn not_served(
        &mut self,
        shard: ShardId,
        whom: &ReadTarget,
        leader: Option<NodeName>,
        damaged: bool,
    ) {
        self.tried.insert((shard, whom.clone()), damaged);
        if let Some(node) = self.covering_node(shard).filter(|it| whom.as_ref() == Some(*it)) {
            self.router.cover.avoid(node);
        }
        if let (Some(node), Ok(shard)) = (whom, self.router.shard_of_id(shard)) {
            shard.route().is_not_served_by(node, leader);
        }
    }
}
