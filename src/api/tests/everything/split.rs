//! The split phase. The critical steps of a split take milliseconds, so random faults and a light
//! load would almost always miss them. This phase aims both at those steps.

use std::time::Duration;

use futures::future::join;
use tokio::time::{Instant, sleep};

use super::Check;
use super::client::TIMEOUT;
use super::lifecycle::Operator;
use super::world::{SplitSpan, World};
use crate::node::sim::{Cluster, NodeIndex, Weather};
use crate::raft::Replica;
use crate::raft::types::GroupId;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The progress of a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    NotStarted,
    /// The child shards are being created.
    Planned,
    /// All child shards are ready to receive rows.
    Copying,
    /// The source shard rejects writes.
    Closed,
    /// The meta group has ended the source shard. Some nodes may not have learned that yet.
    Ended,
}

const fn source(cluster: &Cluster) -> GroupId {
    GroupId(cluster.shape.groups)
}

fn stage(cluster: &Cluster) -> Stage {
    let at_leader = |group, holds: fn(&Replica) -> bool| {
        let leader = cluster.leader(group).and_then(|node| cluster.running(node));
        leader.and_then(|node| node.find_replica(group)).is_some_and(|replica| holds(&replica))
    };
    let is_receiving = |child| at_leader(GroupId(child), |it| it.state().is_receiving());
    match cluster.state() {
        Some(state) if state.whole.is_none() => Stage::Ended,
        Some(state) if state.is_splitting() => {
            if at_leader(source(cluster), |it| it.state().is_closed()) {
                Stage::Closed
            } else if (0..cluster.shape.groups).all(is_receiving) {
                Stage::Copying
            } else {
                Stage::Planned
            }
        }
        _ => Stage::NotStarted,
    }
}

/// Starts a burst of load whenever the split advances or another node learns of its end. Returns
/// when all nodes have learned of it.
async fn burst_at_each_step(world: &World, cluster: &Cluster) -> Check {
    let (deadline, mut last) = (Instant::now() + TIMEOUT, (Stage::NotStarted, 0));
    while last.1 < cluster.present().len() {
        if Instant::now() > deadline {
            return Err(format!("the split is stuck at {last:?}"));
        }
        sleep(POLL_INTERVAL).await;
        let nodes = cluster.all_running();
        let informed = nodes.iter().filter(|(_, node)| node.route(source(cluster)).was_split());
        let now = (stage(cluster), informed.count());
        if now != last && now.0 >= Stage::Copying {
            world.burst();
        }
        last = now;
    }
    Ok(())
}

impl Operator<'_> {
    /// Adds the fourth node, which triggers the split.
    pub(super) async fn split(&mut self) -> Check {
        let (world, cluster, cluster_version) = (self.world, self.cluster, self.cluster_version());
        world.count(if cluster_version < 3 {
            "split: at version 2"
        } else {
            "split: at version 3"
        });
        let span = SplitSpan { started: world.now(), ended: None, cluster_version };
        world.split.set(Some(span));
        self.admit(3).await?;
        if world.one_in(2) {
            // A slower network widens the races between nodes.
            let delay_ms = 0..=world.random(3..20);
            cluster.network.set_weather(Weather { delay_ms, lost_of_1000: 0 });
        }
        let ((), ended) = join(self.disturb_split(), burst_at_each_step(world, cluster)).await;
        world.split.set(Some(SplitSpan { ended: Some(world.now()), ..span }));
        world.sleep_ms(100..300).await;
        self.nemesis.heal().await;
        ended
    }

    /// Injects up to two faults, each when the split reaches a random stage.
    async fn disturb_split(&mut self) {
        let (world, cluster) = (self.world, self.cluster);
        let deadline = Instant::now() + TIMEOUT;
        for _ in 0..world.pick(&[0, 1, 1, 1, 2, 2]) {
            let stages =
                [Stage::Planned, Stage::Copying, Stage::Copying, Stage::Closed, Stage::Ended];
            let target = world.pick(&stages);
            while stage(cluster) < target && Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
            }
            let node = self.split_victim();
            tracing::info!(node, stage = ?stage(cluster), "injecting a fault into the split");
            world.count("fault: during the split");
            match world.random(0..5) {
                0 => {
                    cluster.crash(node, world.one_in(2));
                    world.sleep_ms(1..1_000).await;
                    self.nemesis.start(node).await;
                }
                1 => {
                    cluster.network.isolate(node);
                    self.outage().await;
                    cluster.network.heal();
                }
                _ => self.pause(node).await,
            }
            world.burst();
        }
    }

    /// Picks the leader of the source shard, of a child shard or of the meta group, or any node.
    fn split_victim(&mut self) -> NodeIndex {
        let child = GroupId(self.world.random(0..self.cluster.shape.groups));
        let groups =
            [Some(source(self.cluster)), Some(child), Some(child), Some(GroupId::META), None];
        let leader = self.world.pick(&groups).and_then(|group| self.cluster.leader(group));
        leader.unwrap_or_else(|| self.nemesis.some_node())
    }
}
