//! Holds back the writes of shards that this node leads, so that a backup or a read of several
//! shards can be of one moment. `backup/consistent_cut` has the proof.
//!
//! Held writes wait in the queues where they gather anyway. No caller notices more than the delay.

use std::sync::Arc;

use futures::future::try_join_all;
use tokio::sync::{OwnedRwLockWriteGuard, OwnedSemaphorePermit};
use tokio::time::Instant;

use super::{Node, ShardRoute};
use crate::error::{Error, Reason, Result};
use crate::injected_bugs::{self, Bug};
use crate::raft::replica::Replica;
use crate::raft::types::{GroupId, LeaderId};
use crate::types::ShardId;

/// The writes of one shard, which wait until this is dropped.
pub struct WriteBarrier {
    route: Arc<ShardRoute>,
    replica: Arc<Replica>,
    reign: LeaderId,
    since: Instant,
    _stopped: BarrierGuard,
}

/// The way in which writes are kept from setting out.
#[expect(dead_code, reason = "it is held, and never read")]
enum BarrierGuard {
    /// No entry of the shard can be on its way.
    Route(OwnedSemaphorePermit),
    /// The committers of a node by itself do nothing.
    Committers(Arc<OwnedRwLockWriteGuard<()>>),
    /// Nothing does, by an injected bug.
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
    /// True if no other node has led the shard since its writes were held back, as far as this
    /// node's log tells. Then the replica here has applied nothing since.
    ///
    /// A node that gets company, or is left alone, has another replica under the same number. Its
    /// writes were not held back.
    pub fn still_leads(&self) -> bool {
        let is_same = |now: Arc<Replica>| Arc::ptr_eq(&now, &self.replica);
        self.route.local_replica().is_some_and(is_same) && self.replica.reign() == Some(self.reign)
    }
}

impl Node {
    /// Holds back the writes of `shards`; see [`write_barrier`].
    ///
    /// # Errors
    ///
    /// As [`write_barrier`].
    pub async fn hold(&self, shards: &[ShardId]) -> Result<Vec<WriteBarrier>> {
        let route = |shard: &ShardId| {
            let group = GroupId(shard.0);
            self.route(group).cloned().ok_or_else(|| not_led(group))
        };
        hold(&shards.iter().map(route).collect::<Result<Vec<_>>>()?).await
    }
}

/// Waits until all writes behind `routes` that have set out are applied. No other sets out until
/// the results are dropped. They have the order of `routes`.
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
    if injected_bugs::is(Bug::NoHold) {
        let held = led.into_iter().map(|(route, replica)| {
            let reign = replica.reign().ok_or_else(|| not_led(route.id()))?;
            Ok(WriteBarrier { route, replica, reign, since, _stopped: BarrierGuard::Nothing })
        });
        return held.collect();
    }
    let committers = match led.iter().find(|(_, replica)| replica.is_alone()) {
        Some((route, _)) => Some(Arc::new(route.committers()?.hold().await)),
        None => None,
    };
    let held = led.into_iter().map(async |(route, replica)| {
        let stopped = match &committers {
            Some(committers) if replica.is_alone() => {
                BarrierGuard::Committers(Arc::clone(committers))
            }
            _ => BarrierGuard::Route(route.pause().await.ok_or_else(|| not_led(route.id()))?),
        };
        // Look after the last write was applied.
        let reign = replica.reign().ok_or_else(|| not_led(route.id()))?;
        Ok(WriteBarrier { route, replica, reign, since, _stopped: stopped })
    });
    try_join_all(held).await
}

fn not_led(group: GroupId) -> Error {
    Error::new(Reason::NoLeader, format!("this node does not lead {}", ShardId(group.0)))
}
