//! Takes a causally consistent cut across all shards, using a short write barrier. Any node can
//! coordinate it.
//!
//! An unsplit cluster has one shard, so a read barrier followed by a checkpoint is enough, and
//! writes are not paused.
//!
//! # Several shards
//!
//! A client may read a value from one shard and then write to another. A backup that contains the
//! write must also contain the value that was read. The cut has two phases:
//!
//! 1. Every shard's leader raises a **write barrier**: it keeps new writes in its queue. Concurrent
//!    backups and snapshots share the barrier, and shard 0 is paused before the others
//!    (`node/shared_barrier.rs`).
//! 2. Once all leaders have acknowledged, each leader applies what it has committed, checkpoints its
//!    shard, and resumes writes as soon as the checkpoint's contents are fixed (`checkpoint_at`).
//!    It then **confirms** with a quorum that it is still the leader of the same term.
//!
//! Let T be an instant between the two phases.
//!
//! * A checkpoint contains no write that was issued after T. Its leader takes none from the queue
//!   until the checkpoint is fixed. Applying entries from a later leader would have changed its Raft
//!   vote, and the checkpoint is accepted only if the vote is unchanged (`WriteBarrier::still_leads`).
//! * A checkpoint contains everything that was visible on any node before T, because the leader read
//!   its commit index after T, and the confirmation shows that no later leader existed by then.
//!
//! So any write in the backup was issued before T, and everything that its client had seen was
//! visible before T and is also in the backup. A write that was in flight at T may be in the backup
//! or not, because no write in the backup can depend on it. Writes therefore never pause for a round
//! trip to a quorum. No clocks are compared, and only the leaders take part. If a barrier times out,
//! writes resume and the attempt is discarded.
//!
//! Each attempt uses one layout. A source of a resharding rejects the checkpoint once it has closed,
//! so an attempt that overlaps a switch fails, and a later attempt uses the new layout.
//!
//! If none of [`TRIES`] attempts succeeds, each shard is checkpointed independently and the cut is
//! marked as inconsistent. A backup discards such a cut unless the operator has allowed it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use kvstore_core::cluster::NodeName;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::node::ShardRoute;
use kvstore_db::raft::types::{GroupId, random_id};
use tokio::time::sleep;
use uuid::Uuid;

use super::agent::{Agent, ShardCheckpoint};
use super::rpc::BackupRequest;
use super::survey::Survey;

/// Number of attempts at a consistent cut.
const TRIES: u32 = 7;

/// Linear backoff step between attempts. The total backoff outlasts a few leader elections.
const PAUSE: Duration = Duration::from_millis(300);

/// Checkpoints of all shards of a cluster, held on its nodes.
#[derive(Debug)]
pub struct ConsistentCut {
    /// The id of the backup run that owns the checkpoints.
    pub run: Uuid,
    /// The cluster id.
    pub cluster: Uuid,
    /// True if the checkpoints are consistent across shards.
    pub consistent: bool,
    /// The shards, in order.
    pub shards: Vec<ShardCheckpoint>,
}

impl Agent {
    /// Checkpoints all shards of the cluster. [`Agent::end`] removes the checkpoints.
    ///
    /// # Errors
    ///
    /// NO_LEADER, NO_QUORUM or NOT_SERVING if a shard is unavailable, or a disk error.
    pub async fn cut(&self) -> Result<ConsistentCut> {
        let cluster = self.node()?.cluster();
        let mut run = new_run();
        for number in 1..=TRIES {
            let survey = self.survey().await?;
            let shards = self.serving()?;
            let taken = match shards[..] {
                [only] => self.take_one(&survey, run, only).await.map(|taken| vec![taken]),
                _ => self.take_together(&survey, run, &shards).await,
            };
            match taken {
                Ok(shards) => return Ok(ConsistentCut { run, cluster, consistent: true, shards }),
                Err(error) if error.reason() == Reason::FailedPrecondition => return Err(error),
                Err(error) => {
                    tracing::info!(%error, number, "attempt to take a consistent backup failed");
                    self.end(run, self.members()).await;
                    run = new_run();
                    if number < TRIES {
                        sleep(PAUSE * number).await;
                    } else if shards.len() == 1 {
                        return Err(error);
                    } else {
                        tracing::warn!(%error, "cannot take a backup that is consistent across shards");
                    }
                }
            }
        }

        let survey = self.survey().await?;
        let shards = self.serving()?;
        let taken = join_all(shards.iter().map(|shard| self.take_one(&survey, run, *shard))).await;
        match taken.into_iter().collect() {
            Ok(shards) => Ok(ConsistentCut { run, cluster, consistent: false, shards }),
            Err(error) => {
                self.end(run, self.members()).await;
                Err(error)
            }
        }
    }

    /// Returns the shards that currently own keys.
    pub(super) fn serving(&self) -> Result<Vec<u32>> {
        let state = self.node()?.meta().state().ok_or_else(|| {
            let message = "this node has not received the cluster state yet";
            Error::new(Reason::NotServing, message)
        })?;
        Ok(state.serving().map(|(id, _)| id.0).collect())
    }

    pub(super) fn members(&self) -> Vec<NodeName> {
        let state = self.node().ok().and_then(|node| node.meta().state());
        state.map_or_default(|state| state.members.keys().cloned().collect())
    }

    pub(super) fn route(&self, shard: u32) -> Result<&std::sync::Arc<ShardRoute>> {
        self.node()?.route(GroupId(shard)).ok_or_else(|| {
            Error::new(
                Reason::NotServing,
                format!("cannot back up {}: the shard does not exist", GroupId(shard)),
            )
        })
    }

    /// Checkpoints one shard without a write barrier, preferably on the local replica.
    async fn take_one(&self, survey: &Survey, run: Uuid, shard: u32) -> Result<ShardCheckpoint> {
        self.at_replica(survey, shard, BackupRequest::Take { run, shard, held: false }).await
    }

    /// Pauses writes on `shards` at the first of `candidates` that leads them. Returns each shard
    /// with that node.
    async fn pause(
        &self,
        run: Uuid,
        (candidates, shards): (Vec<NodeName>, Vec<u32>),
    ) -> Result<Vec<(u32, NodeName)>> {
        let mut failure = Error::new(Reason::NoLeader, "a shard has no leader");
        for node in candidates {
            match self.ask(&node, BackupRequest::Hold { run, shards: shards.clone() }).await {
                Ok(_) => {
                    return Ok(shards.into_iter().map(|shard| (shard, node.clone())).collect());
                }
                Err(error) if error.reason() == Reason::NoLeader => failure = error,
                Err(error) => return Err(error),
            }
        }
        Err(failure)
    }

    /// Pauses writes on all shards with a write barrier, and then checkpoints each shard.
    async fn take_together(
        &self,
        survey: &Survey,
        run: Uuid,
        shards: &[u32],
    ) -> Result<Vec<ShardCheckpoint>> {
        let candidates = shards.iter().map(|shard| self.leader_candidates(survey, *shard));
        let candidates = try_join_all(candidates).await?;

        let (mut gate, mut others) = (Vec::new(), Vec::new());
        // Shards with the same known leader share one request.
        let mut by_leader = BTreeMap::<_, Vec<u32>>::new();
        for (&shard, candidates) in shards.iter().zip(candidates) {
            if shard == shards[0] {
                gate.push((candidates, vec![shard]));
            } else if candidates.len() == 1 {
                by_leader.entry(candidates).or_default().push(shard);
            } else {
                others.push((candidates, vec![shard]));
            }
        }
        others.extend(by_leader);

        // Pause writes on shard 0 (`gate`) first, because its leader is the only one that may delay
        // a pause request. The other shards must keep accepting writes during that delay. Every
        // shard must be paused before the first checkpoint is taken.
        let mut leaders = Vec::new();
        for requests in [gate, others] {
            let paused = requests.into_iter().map(|request| self.pause(run, request));
            leaders.extend(try_join_all(paused).await?.concat());
        }
        assert_eq!(leaders.len(), shards.len(), "every shard is paused before any checkpoint");

        let take = |(shard, node): (u32, NodeName)| async move {
            self.ask_for::<ShardCheckpoint>(&node, BackupRequest::Take { run, shard, held: true })
                .await
        };
        let mut taken = try_join_all(leaders.into_iter().map(take)).await?;
        taken.sort_by_key(|taken| taken.shard);
        Ok(taken)
    }
}

/// Returns a random run id. It is deterministic in simulations.
fn new_run() -> Uuid {
    Uuid::parse_str(&random_id()).expect("it has 32 hexadecimal digits")
}

impl ConsistentCut {
    /// Returns the nodes that hold the checkpoints.
    pub fn nodes(&self) -> BTreeSet<NodeName> {
        self.shards.iter().map(|shard| NodeName(shard.node.clone())).collect()
    }
}
