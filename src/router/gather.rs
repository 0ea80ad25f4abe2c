//! Reads over several nodes. This node reads the shards that it holds, and asks other nodes for the
//! rest.
//!
//! A round asks the nodes at the same time, each with one question, and waits for all. If a node
//! does not serve a shard, the next round asks the next node that holds it. A leader that was named
//! comes first. A node does not serve a shard if:
//!
//! * Its replica has gone, or does not lead and followers may not read.
//! * It does not answer, or cannot read its disk.
//! * Its answer does not fit the question (`validate_response.rs`).
//!
//! If the shard was split meanwhile, the read ends with NOT_SERVING, and its caller begins anew.
//!
//! When all have been asked, the rounds begin anew after [`ASK_AGAIN`], with the nodes that hold
//! the shard by then. A node that is asked answers from its own shards and asks nobody: one hop.
//!
//! Memory: an answer has at most [`ANSWER_BYTES_MAX`]. A page of a node has at most the bytes that
//! the caller's page may have. A read holds all answers until it ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::{Instant, sleep_until};

use super::Router;
use super::query::PageLimits;
use super::remote::{
    EncounteredLock, ReadRequest, ReadResponse, ReadResult, RemoteRead, Step, UnservedShard,
    decode_answer,
};
use super::shard_map::ShardMap;
use super::snapshot::view_has_gone;
use super::typed_read::Read;
use super::validate_response::check_answer;
use crate::cluster::NodeName;
use crate::error::{Error, Kind, Reason, Result};
use crate::peers::transport::IN_FLIGHT_BYTES_MAX;
use crate::shard::Freshness;
use crate::types::ShardId;

/// Pause before the nodes that have not served a shard are asked again.
const ASK_AGAIN: Duration = Duration::from_millis(10);

/// Most bytes of an answer: what peers take as one message, less what is around it.
pub(super) const ANSWER_BYTES_MAX: usize = IN_FLIGHT_BYTES_MAX - (64 << 10);

/// Most bytes of keys and values that a node is asked for in one page; one value may be larger.
pub(super) const PAGE_BYTES_MAX: usize = ANSWER_BYTES_MAX / 2;

/// The outcome of a read over several nodes.
pub(super) struct GatherResult<T> {
    /// The results. Each shard is in one of them, except those in `left`.
    pub(super) result: Vec<T>,
    /// Shards for which no node answered.
    pub(super) left: BTreeSet<ShardId>,
    /// Locks that the reads have met.
    pub(super) locks: BTreeSet<EncounteredLock>,
    /// The last error about each shard.
    why: BTreeMap<ShardId, Error>,
}

impl<T> GatherResult<T> {
    /// The results, if they are of all shards.
    ///
    /// # Errors
    ///
    /// The last error about a shard that is left, or NO_LEADER if there was none.
    pub(super) fn whole(mut self) -> Result<Vec<T>> {
        let Some(shard) = self.left.first() else { return Ok(self.result) };
        Err(self.why.remove(shard).unwrap_or_else(|| {
            let message =
                format!("{shard}: the deadline passed before a node that holds it answered");
            Error::new(Reason::NoLeader, message)
        }))
    }
}

/// True if a node cannot read its data: the data is damaged, the disk does not answer, or the node
/// has a defect. Another copy may be whole.
pub(super) const fn is_damage(error: &Error) -> bool {
    matches!(error.kind(), Kind::Corruption | Kind::Internal)
}

/// The node to ask; `None`: this node.
type ReadTarget = Option<NodeName>;

/// A read under way.
struct ScatterGather<'a> {
    router: &'a Router,
    slices: ShardMap,
    request: Arc<ReadRequest>,
    freshness: Freshness,
    deadline: Instant,
    found: GatherResult<ReadResult>,
    /// The nodes that have not served a shard since the last pause. True if the node cannot read
    /// its data, or does not have the view.
    tried: BTreeMap<(ShardId, ReadTarget), bool>,
    round: u32,
}

impl Router {
    /// Sends `read` about `shards` until all have answered or the deadline passes. The shards
    /// are some of `slices`.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has met its cluster, or when `slices` are of the past. An error
    /// that another node could not avoid is returned as it came.
    pub(super) async fn gather<T>(
        &self,
        read: &Read<T>,
        (slices, shards): (ShardMap, BTreeSet<ShardId>),
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<GatherResult<T>> {
        let found = GatherResult {
            result: Vec::new(),
            left: shards,
            locks: BTreeSet::new(),
            why: BTreeMap::new(),
        };
        let (request, tried) = (read.request(), BTreeMap::new());
        let search = ScatterGather {
            router: self,
            slices,
            request,
            freshness,
            deadline,
            found,
            tried,
            round: 0,
        };
        let GatherResult { result, left, locks, why } = search.run().await?;
        let result = result.into_iter().map(|it| read.response(it)).collect::<Result<_>>()?;
        Ok(GatherResult { result, left, locks, why })
    }
}

impl ScatterGather<'_> {
    async fn run(mut self) -> Result<GatherResult<ReadResult>> {
        while !self.found.left.is_empty() {
            if self.slices != self.router.slices() {
                return Err(Error::new(Reason::NotServing, "the shard was split meanwhile"));
            }
            let round = self.plan()?;
            if round.is_empty() {
                if self.is_lost() {
                    break;
                }
                let pause = (Instant::now() + ASK_AGAIN).min(self.deadline);
                sleep_until(pause).await;
                self.tried.clear();
            } else {
                self.round += 1;
                let asked = round.iter().map(|(whom, shards)| self.ask(whom.as_ref(), shards));
                let answers = join_all(asked).await;
                for ((whom, shards), answer) in round.into_iter().zip(answers) {
                    self.take(&whom, &shards, answer)?;
                }
            }
            if Instant::now() >= self.deadline {
                break;
            }
        }
        Ok(self.found)
    }

    /// True if no node that was asked for the remaining shards can read its data, or has the view
    /// that is asked for. Then there is nothing to wait for.
    fn is_lost(&self) -> bool {
        self.found.left.iter().all(|shard| {
            let of_shard = self.tried.range((*shard, None)..);
            let mut of_shard = of_shard.take_while(|((tried, _), _)| tried == shard).peekable();
            of_shard.peek().is_some() && of_shard.all(|(_, damaged)| *damaged)
        })
    }

    /// The nodes to ask next, each with its shards. Empty if all have been asked.
    fn plan(&self) -> Result<BTreeMap<ReadTarget, Vec<ShardId>>> {
        let mut round = BTreeMap::<ReadTarget, Vec<ShardId>>::new();
        for id in &self.found.left {
            let shard = self.router.shard_of_id(*id)?;
            let untried = |whom: &ReadTarget| !self.tried.contains_key(&(*id, whom.clone()));
            if untried(&None) && shard.read_handle(self.freshness).is_some() {
                round.entry(None).or_default().push(*id);
                continue;
            }
            let next = shard.route().holders()?.into_iter().map(Some).find(untried);
            if let Some(next) = next {
                round.entry(next).or_default().push(*id);
            }
        }
        Ok(round)
    }

    async fn ask(&self, whom: Option<&NodeName>, shards: &[ShardId]) -> Result<ReadResponse> {
        let Some(node) = whom else {
            return self
                .router
                .read_here(&self.request, shards, self.freshness, self.deadline)
                .await;
        };
        let silent = |why: &str| {
            let message = format!("{}: {node} does not answer: {why}", shards[0]);
            Error::new(Reason::NoLeader, message)
        };
        let route = self.router.shard_of_id(shards[0])?.route();
        // Each round gives more time, in case the answer takes long at every node.
        let left = self.deadline.saturating_duration_since(Instant::now());
        let limit = left.min(route.ask_timeout()? * self.round);
        let question = self.question(shards, limit);
        let answer = route.ask(node, question, limit)?.await;
        let answer = answer.map_err(|failure| silent(&failure.to_string()))?;
        let answer = decode_answer(&answer).ok_or_else(|| silent("its answer is malformed"))??;
        check_answer(answer, &self.request, shards, self.slices)
            .map_err(|why| silent(&format!("it told {why}")))
    }

    fn question(&self, shards: &[ShardId], left: Duration) -> Bytes {
        let (shards, freshness) = (shards.to_vec(), self.freshness);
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

    /// Takes the answer of a node, or its error.
    fn take(
        &mut self,
        whom: &ReadTarget,
        shards: &[ShardId],
        answer: Result<ReadResponse>,
    ) -> Result<()> {
        match answer {
            Ok(ReadResponse { result, missing, locks }) => {
                self.found.locks.extend(locks);
                for shard in shards {
                    if missing.iter().all(|missing| missing.shard != *shard) {
                        self.found.left.remove(shard);
                    }
                }
                self.found.result.push(result);
                for UnservedShard { shard, leader } in missing {
                    if self.is_of_view() {
                        // Only the node that has taken a view can have it.
                        self.tried.insert((shard, whom.clone()), true);
                        self.found.why.entry(shard).or_insert_with(view_has_gone);
                    } else {
                        self.not_served(shard, whom, leader, false);
                    }
                }
            }
            // Another node may know a leader, lead itself, or have a disk that can be read.
            Err(error)
                if is_damage(&error) || whom.is_some() && error.kind() == Kind::Unavailable =>
            {
                for shard in shards {
                    self.not_served(*shard, whom, None, is_damage(&error));
                    self.found.why.insert(*shard, error.clone());
                }
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// True if the request is about views that were taken before.
    fn is_of_view(&self) -> bool {
        use Step::{Decide, Decisions, Page};
        let ReadRequest::Snapshot { step, .. } = &*self.request else { return false };
        matches!(step, Decisions(_) | Decide(_) | Page { .. })
    }

    fn not_served(
        &mut self,
        shard: ShardId,
        whom: &ReadTarget,
        leader: Option<NodeName>,
        damaged: bool,
    ) {
        self.tried.insert((shard, whom.clone()), damaged);
        if let (Some(node), Ok(shard)) = (whom, self.router.shard_of_id(shard)) {
            shard.route().is_not_served_by(node, leader);
        }
    }
}
