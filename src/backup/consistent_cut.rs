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
//! 1. Every shard's leader raises a **write barrier**: it pauses new writes and waits until
//!    in-flight writes are applied. Concurrent backups and snapshots share the barrier, and shard 0
//!    is paused before the others (`node/shared_barrier.rs`).
//! 2. Once all leaders have acknowledged, each leader **confirms** with a quorum that it is
//!    current, checkpoints its shard, and resumes writes as soon as the checkpoint's contents are
//!    fixed (`checkpoint_at`).
//!
//! Let T be an instant between the two phases.
//!
//! * A checkpoint contains nothing proposed after T. Its leader proposes nothing until the
//!   checkpoint is fixed. Applying entries from a later leader would have changed its Raft vote,
//!   and the checkpoint is accepted only if the vote is unchanged (`WriteBarrier::still_leads`).
//! * A checkpoint contains everything that was visible on any node before T, because the read
//!   barrier began after T (`Replica::confirm`).
//!
//! So any write in the backup was proposed before T, and everything that its client had seen was
//! visible before T and is also in the backup. No clocks are compared, and only the leaders take
//! part. If a barrier times out, writes resume and the attempt is discarded.
//!
//! If none of [`TRIES`] attempts succeeds, each shard is checkpointed independently and the backup
//! is marked as inconsistent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use tokio::time::sleep;
use uuid::Uuid;

use super::agent::{Agent, ShardCheckpoint};
use super::rpc::BackupRequest;
use crate::cluster::NodeName;
use crate::error::{Error, Reason, Result};
use crate::node::{GATE, ShardRoute};
use crate::raft::types::{GroupId, random_id};

/// Number of attempts at a consistent cut.
const TRIES: u32 = 7;

/// Linear backoff step between attempts. The total backoff outlasts a few leader elections.
const PAUSE: Duration = Duration::from_millis(300);

/// Maximum attempts to find a node that serves a shard.
const ASKED_MAX: usize = 10;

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
            let shards = self.serving()?;
            let taken = match shards[..] {
                [only] => self.take_one(run, only).await.map(|taken| vec![taken]),
                _ => self.take_together(run, &shards).await,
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
                    }
                }
            }
        }
        tracing::warn!("this backup is not consistent across shards");
        let shards = self.serving()?;
        let taken = join_all(shards.iter().map(|shard| self.take_one(run, *shard))).await;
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

    fn members(&self) -> Vec<NodeName> {
        let state = self.node().ok().and_then(|node| node.meta().state());
        state.map(|state| state.members.keys().cloned().collect()).unwrap_or_default()
    }

    pub(super) fn route(&self, shard: u32) -> Result<&std::sync::Arc<ShardRoute>> {
        self.node()?.route(GroupId(shard)).ok_or_else(|| {
            Error::new(
                Reason::NotServing,
                format!("cannot back up {}: the shard does not exist", GroupId(shard)),
            )
        })
    }

    /// Returns this node's best guess at a shard's leader.
    fn leader(&self, shard: u32) -> Result<NodeName> {
        let (node, route) = (self.node()?, self.route(shard)?);
        if route.local_replica().is_some_and(|replica| replica.is_leader()) {
            return Ok(node.name().clone());
        }
        route.holders()?.into_iter().next().ok_or_else(|| {
            Error::new(
                Reason::NoLeader,
                format!("no node is known to host a replica of {}", GroupId(shard)),
            )
        })
    }

    /// Returns the likely leader of each of `shards`. A local replica knows the leader of its
    /// shard. If a shard has no local replica, this node asks the other nodes which shards they
    /// lead.
    async fn leaders(&self, shards: &[u32]) -> Result<Vec<(u32, NodeName)>> {
        let is_remote = |shard: u32| self.route(shard).is_ok_and(|it| it.local_replica().is_none());
        let mut claims = BTreeMap::new();
        if shards.iter().copied().any(is_remote) {
            let members = self.members();
            let led =
                members.iter().map(|node| self.ask_for::<Vec<u32>>(node, BackupRequest::Leads));
            for (node, led) in members.iter().zip(join_all(led).await) {
                let led = led.unwrap_or_default().into_iter().filter(|shard| is_remote(*shard));
                claims.extend(led.map(|shard| (shard, node.clone())));
            }
        }
        let leader = |shard: &u32| claims.remove(shard).map_or_else(|| self.leader(*shard), Ok);
        shards.iter().zip(shards.iter().map(leader)).map(|(id, node)| Ok((*id, node?))).collect()
    }

    /// Checkpoints one shard without a write barrier, on the local replica if there is one.
    async fn take_one(&self, run: Uuid, shard: u32) -> Result<ShardCheckpoint> {
        let question = BackupRequest::Take { run, shard, held: false };
        self.at_replica(shard, question).await
    }

    /// Sends a request to the local replica of `shard`, or else tries its other replicas in turn.
    pub(super) async fn at_replica<T: serde::de::DeserializeOwned>(
        &self,
        shard: u32,
        question: BackupRequest,
    ) -> Result<T> {
        let route = self.route(shard)?;
        if route.reader(false).is_some() {
            return self.ask_for(self.node()?.name(), question).await;
        }
        let mut why =
            Error::new(Reason::NoLeader, format!("no node serves {} now", GroupId(shard)));
        for _ in 0..ASKED_MAX {
            let holder = self.leader(shard)?;
            match self.ask_for(&holder, question.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(error) if error.reason() == Reason::FailedPrecondition => return Err(error),
                Err(error) => why = error,
            }
            route.is_not_served_by(&holder, None);
            sleep(PAUSE / 10).await;
        }
        Err(why)
    }

    /// Pauses writes on all shards with a write barrier, and then checkpoints each shard.
    async fn take_together(&self, run: Uuid, shards: &[u32]) -> Result<Vec<ShardCheckpoint>> {
        let leaders = self.leaders(shards).await?;
        let (mut gate, mut others) = (BTreeMap::<_, Vec<u32>>::new(), BTreeMap::new());
        for (shard, node) in &leaders {
            let led = if *shard == GATE.0 { &mut gate } else { &mut others };
            led.entry(node.clone()).or_default().push(*shard);
        }
        let hold = |(node, shards): (NodeName, Vec<u32>)| async move {
            let held = self.ask(&node, BackupRequest::Hold { run, shards: shards.clone() }).await;
            if let Err(error) = &held
                && error.reason() == Reason::NoLeader
                && node != *self.node()?.name()
            {
                for shard in shards {
                    self.route(shard)?.is_not_served_by(&node, None);
                }
            }
            held
        };
        // Pause writes on shard 0 (`gate`) first, because its leader is the only one that may delay
        // a pause request. The other shards must keep accepting writes during that delay.
        try_join_all(gate.into_iter().map(hold)).await?;
        // Every shard must be paused before the first checkpoint is taken.
        try_join_all(others.into_iter().map(hold)).await?;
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
