//! Takes all shards of a cluster at one moment, from any of its nodes.
//!
//! A cluster that was not split has one shard. A read is confirmed, and the shard is copied: that
//! is all, and callers notice nothing.
//!
//! # Several shards
//!
//! Somebody may read a value of one shard and then write to another one. A backup with the second
//! must have the first. So
//!
//! 1. the leader of every shard **holds back** new writes, once those on their way are applied;
//! 2. when all have said so, each shard is **confirmed** by a quorum, copied by its leader, and
//!    goes on as soon as its copy is fixed (`checkpoint_at`).
//!
//! Let T be a moment between the two steps.
//!
//! * A copy has nothing that was proposed after T. Its leader proposes nothing until the copy is
//!   fixed. It would have another vote by then if it had applied entries of a later leader, and the
//!   copy counts only if its vote is the same ([`Held::still_leads`](crate::node::Held)).
//! * A copy has all that anybody could see before T, on whatever node: the confirmation began
//!   later, and a read after it sees all that ([`Replica::confirm`](crate::raft::Replica)).
//!
//! So if a write is in the backup, it was proposed before T. All that its writer had seen was
//! visible before T, and is in the backup as well. No clocks are compared, and nobody but the
//! leaders takes part. Writes that are held back too long go on, and the copy does not count.
//!
//! Without a hold on all shards within [`TRIES`] the backup has each shard at its own moment, and
//! says that it is not consistent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use tokio::time::sleep;
use uuid::Uuid;

use super::agent::{Agent, ShardCheckpoint};
use super::rpc::BackupRequest;
use crate::cluster::NodeName;
use crate::error::{Error, Reason, Result};
use crate::node::ShardRoute;
use crate::raft::types::{GroupId, random_id};

/// How often all shards are tried at one moment.
const TRIES: u32 = 7;

/// Growth of the pause between two tries. All pauses together outlast a few elections.
const PAUSE: Duration = Duration::from_millis(300);

/// Most nodes that are asked for the leader of a shard.
const ASKED_MAX: usize = 10;

/// All shards of a cluster, copied on its nodes.
#[derive(Debug)]
pub struct ConsistentCut {
    /// Names the copies.
    pub run: Uuid,
    /// The cluster.
    pub cluster: Uuid,
    /// True if all shards are from one moment.
    pub consistent: bool,
    /// The shards, in order.
    pub shards: Vec<ShardCheckpoint>,
}

impl Agent {
    /// Copies all shards of the cluster. [`Agent::end`] removes the copies.
    ///
    /// # Errors
    ///
    /// NO_LEADER, NO_QUORUM or NOT_SERVING if a shard cannot be read now; those of the disks.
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
                    tracing::info!(%error, number, "no moment for a backup yet");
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
        tracing::warn!("the shards of this backup are not from one moment");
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

    /// Returns the shards that have keys.
    pub(super) fn serving(&self) -> Result<Vec<u32>> {
        let state = self.node()?.meta().state().ok_or_else(|| {
            let message = "this node has not heard yet what its cluster has agreed on";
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
            Error::new(Reason::NotServing, format!("{} does not exist", GroupId(shard)))
        })
    }

    /// Returns the node that should lead a shard, as far as this one knows.
    fn leader(&self, shard: u32) -> Result<NodeName> {
        let (node, route) = (self.node()?, self.route(shard)?);
        if route.local_replica().is_some_and(|replica| replica.is_leader()) {
            return Ok(node.name().clone());
        }
        route.holders()?.into_iter().next().ok_or_else(|| {
            Error::new(Reason::NoLeader, format!("no known node holds {}", GroupId(shard)))
        })
    }

    /// Copies one shard: here if there is a replica, else where it is led.
    async fn take_one(&self, run: Uuid, shard: u32) -> Result<ShardCheckpoint> {
        let question = BackupRequest::Take { run, shard, held: false };
        self.at_replica(shard, question).await
    }

    /// Asks a node that has a replica: this one, or others until one answers.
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

    /// Copies all shards at one moment, see the [module](self).
    async fn take_together(&self, run: Uuid, shards: &[u32]) -> Result<Vec<ShardCheckpoint>> {
        let mut led: BTreeMap<NodeName, Vec<u32>> = BTreeMap::new();
        for shard in shards {
            led.entry(self.leader(*shard)?).or_default().push(*shard);
        }
        let hold = async |(node, shards): (&NodeName, &Vec<u32>)| {
            let held = self.ask(node, BackupRequest::Hold { run, shards: shards.clone() }).await;
            if let Err(error) = &held
                && error.reason() == Reason::NoLeader
                && *node != *self.node()?.name()
            {
                for shard in shards {
                    self.route(*shard)?.is_not_served_by(node, None);
                }
            }
            held
        };
        // All have to hold before the first is copied.
        try_join_all(led.iter().map(hold)).await?;
        let places = led.iter().flat_map(|(node, shards)| shards.iter().map(move |it| (node, *it)));
        let take = async |(node, shard): (&NodeName, u32)| {
            self.ask_for::<ShardCheckpoint>(node, BackupRequest::Take { run, shard, held: true })
                .await
        };
        let mut taken = try_join_all(places.map(take)).await?;
        taken.sort_by_key(|taken| taken.shard);
        Ok(taken)
    }
}

/// Returns a random name for a run. In a simulation it follows from the seed.
fn new_run() -> Uuid {
    Uuid::parse_str(&random_id()).expect("it has 32 hexadecimal digits")
}

impl ConsistentCut {
    /// Returns the nodes that have the copies.
    pub fn nodes(&self) -> BTreeSet<NodeName> {
        self.shards.iter().map(|shard| NodeName(shard.node.clone())).collect()
    }
}
