//! Write barriers: pause writes to shards that this node leads, so that a backup or a multi-shard
//! read sees a consistent cut. `backup/consistent_cut` has the correctness argument.
//!
//! Paused writes wait in their usual batching queues, so clients notice only a delay. Snapshots and
//! backups do not raise barriers themselves, but share one per shard (`shared_barrier.rs`).

use std::sync::Arc;

use futures::future::try_join_all;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use tokio::sync::{OwnedRwLockWriteGuard, OwnedSemaphorePermit};
use tokio::time::Instant;

use super::{Node, ShardRoute};
use crate::injected_bugs::{self, Bug};
use crate::raft::replica::Replica;
use crate::raft::types::{GroupId, LeaderId};

/// Blocks writes to one shard until dropped.
pub struct WriteBarrier {
    route: Arc<ShardRoute>,
    replica: Arc<Replica>,
    leader_term: LeaderId,
    since: Instant,
    _stopped: BarrierGuard,
}

/// The guard that prevents new writes from being proposed.
#[expect(dead_code, reason = "the guards are kept only to block writes until they are dropped")]
enum BarrierGuard {
    /// Holds all of the shard's permits for in-flight log entries, so no entry can be proposed.
    Route(OwnedSemaphorePermit),
    /// Keeps new writes in the route's queue, while those in flight continue.
    Intake(OwnedRwLockWriteGuard<()>),
    /// Pauses the group commit threads of a standalone node.
    Committers(Arc<OwnedRwLockWriteGuard<()>>),
    /// Does not block writes. Used only by a bug that tests inject on purpose.
    Nothing,
}

impl Drop for WriteBarrier {
    fn drop(&mut self) {
        if let Ok(metrics) = self.route.metrics() {
            metrics.held.observe(self.since.elapsed().as_secs_f64());
        }
    }
}

impl WriteBarrier {
    /// Blocks the writes that arrive at `route` from now on. Unlike [`hold`], it does not wait for
    /// the writes in flight, which would pause the shard for a round trip to its quorum.
    pub(super) async fn raise(route: &Arc<ShardRoute>) -> Result<Self> {
        let since = Instant::now();
        let replica = route.local_replica().ok_or_else(|| not_led(route.id()))?;
        if replica.is_alone() || injected_bugs::is(Bug::NoWriteBarrier) {
            return Ok(hold(std::slice::from_ref(route)).await?.remove(0));
        }

        let guard = route.stop_intake().await.ok_or_else(|| not_led(route.id()))?;
        let leader_term = replica.leader_term().ok_or_else(|| not_led(route.id()))?;
        let route = Arc::clone(route);
        Ok(Self { route, replica, leader_term, since, _stopped: BarrierGuard::Intake(guard) })
    }

    /// Returns true if, according to the local log, no other node has led the shard since the
    /// barrier was raised. In that case no later write has been applied.
    ///
    /// Switching between standalone and replicated mode restarts the replica under the same id. The
    /// barrier does not cover the restarted replica, so this returns false.
    pub fn still_leads(&self) -> bool {
        let is_same = |now: Arc<Replica>| Arc::ptr_eq(&now, &self.replica);
        self.route.local_replica().is_some_and(is_same)
            && self.replica.leader_term() == Some(self.leader_term)
    }
}

impl Node {
    /// Raises a write barrier on each of `shards`; see [`hold`].
    ///
    /// # Errors
    ///
    /// As [`hold`].
    pub async fn hold(&self, shards: &[ShardId]) -> Result<Vec<WriteBarrier>> {
        let route = |shard: &ShardId| {
            let group = GroupId(shard.0);
            self.route(group).cloned().ok_or_else(|| not_led(group))
        };
        hold(&shards.iter().map(route).collect::<Result<Vec<_>>>()?).await
    }
}

/// Waits until all in-flight writes of `routes` are applied, and blocks new writes until the
/// returned barriers are dropped. The barriers are in the order of `routes`.
///
/// # Errors
///
/// NO_LEADER if this node does not lead one of the shards.
pub async fn hold(routes: &[Arc<ShardRoute>]) -> Result<Vec<WriteBarrier>> {
    let since = Instant::now();
    let led = |route: &Arc<ShardRoute>| {
        let replica = route.local_replica().filter(|replica| replica.is_leader());
        Ok((Arc::clone(route), replica.ok_or_else(|| not_led(route.id()))?))
    };
    let led = routes.iter().map(led).collect::<Result<Vec<_>>>()?;

    if injected_bugs::is(Bug::NoWriteBarrier) {
        let held = led.into_iter().map(|(route, replica)| {
            let leader_term = replica.leader_term().ok_or_else(|| not_led(route.id()))?;
            Ok(WriteBarrier { route, replica, leader_term, since, _stopped: BarrierGuard::Nothing })
        });
        return held.collect();
    }

    let committers = match led.iter().find(|(_, replica)| replica.is_alone()) {
        Some((route, _)) => Some(route.committers()?.hold().await),
        None => None,
    };
    let held = led.into_iter().map(async |(route, replica)| {
        let stopped = match &committers {
            Some(committers) if replica.is_alone() => {
                BarrierGuard::Committers(Arc::clone(committers))
            }
            _ => BarrierGuard::Route(route.pause().await.ok_or_else(|| not_led(route.id()))?),
        };

        // Read the leader term only after the last write was applied.
        let leader_term = replica.leader_term().ok_or_else(|| not_led(route.id()))?;
        Ok(WriteBarrier { route, replica, leader_term, since, _stopped: stopped })
    });
    try_join_all(held).await
}

pub(super) fn not_led(group: GroupId) -> Error {
    Error::new(Reason::NoLeader, format!("this node does not lead {}", ShardId(group.0)))
}
