//! The split phase. The critical steps of a split take milliseconds, so random faults and a light
//! load would almost always miss them. This phase therefore times its faults and load bursts to
//! coincide with those steps.

use std::time::Duration;

use futures::future::join;
use kvstore_api::ClusterAdmin as _;
use kvstore_backup::key_group_rule;
use kvstore_core::cluster::{ClusterState, ShardGroups, ShardLayout};
use kvstore_core::error::Reason;
use kvstore_db::raft::Replica;
use kvstore_db::raft::types::GroupId;
use kvstore_net::proto::admin::SplitClusterRequest;
use kvstore_simulator::{Cluster, NodeIndex, Weather};
use tokio::time::{Instant, sleep};

use super::Check;
use super::client::{Client, TIMEOUT};
use super::lifecycle::Operator;
use super::world::SplitSpan;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

const POSTPONEMENT_SECONDS: u32 = 3;

/// The progress of a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    NotStarted,
    /// The targets are being created.
    Planned,
    /// All targets are ready to receive rows.
    Copying,
    /// The source shard rejects writes.
    Closed,
    /// The meta group has committed the end of the split, which retires the source shard. Some
    /// nodes may not have learned that yet.
    Ended,
}

const fn source(cluster: &Cluster) -> GroupId {
    GroupId(cluster.shape.groups)
}

fn initial_shard(cluster: &Cluster) -> ShardGroups {
    ShardGroups { first: source(cluster).0, layout: ShardLayout::ungrouped(1) }
}

fn targets(cluster: &Cluster) -> u32 {
    cluster.state().map_or(cluster.shape.groups, |state| state.layout().shards)
}

fn stage(cluster: &Cluster) -> Stage {
    let at_leader = |group, holds: fn(&Replica) -> bool| {
        let leader = cluster.leader(group).and_then(|node| cluster.running(node));
        leader.and_then(|node| node.find_replica(group)).is_some_and(|replica| holds(&replica))
    };
    let is_receiving = |target| at_leader(GroupId(target), |it| it.state().is_receiving());
    match cluster.state() {
        Some(state) if state.current_groups() != initial_shard(cluster) => Stage::Ended,
        Some(state) if state.is_splitting() => {
            if at_leader(source(cluster), |it| it.state().is_closed()) {
                Stage::Closed
            } else if (0..targets(cluster)).all(is_receiving) {
                Stage::Copying
            } else {
                Stage::Planned
            }
        }
        _ => Stage::NotStarted,
    }
}

/// Starts a burst of load whenever the split reaches a new stage, or another node learns that the
/// split has ended. Returns once all nodes know that the split has ended.
async fn burst_at_each_step(client: &Client<'_>) -> Check {
    let Client { world, deployment, .. } = *client;
    let (deadline, mut last) = (Instant::now() + TIMEOUT, (Stage::NotStarted, usize::MAX));
    while last.1 > 0 {
        if Instant::now() > deadline {
            return Err(format!("the split is stuck at {last:?}"));
        }
        sleep(POLL_INTERVAL).await;
        let now = (
            stage(&deployment.cluster),
            deployment.unaware_of_switch(initial_shard(&deployment.cluster)).len(),
        );
        if now != last && now.0 >= Stage::Copying {
            world.burst();
        }
        last = now;

        // A split that gave up on full disks waits for the operator.
        let state = deployment.cluster.state();
        if state.is_some_and(|it| it.split_cancellation().is_some_and(|why| why.contains("disk"))) {
            start_split(client, deployment.manual_split.get().copied()).await?;
        }
    }
    Ok(())
}

/// Requests a split with `layout`, or with the configured layout.
async fn start_split(client: &Client<'_>, layout: Option<ShardLayout>) -> Check {
    let shards = layout.map(|layout| layout.shards);
    let key_groups = layout.and_then(|layout| layout.key_groups).map(key_group_rule::encode);
    let request = &SplitClusterRequest { shards, key_groups, dry_run: false };

    let started = client.until_ok(request, async || {
        client.call(async |at, _| at.member.split(request.clone()).await).await
    });
    started.await.map(drop)
}

impl Operator<'_> {
    /// Adds the fourth node, which triggers the split unless the operator has to request it.
    pub(super) async fn split(&mut self) -> Check {
        let (world, cluster) = (self.world, self.cluster);
        world.count(if self.cluster_version() == 7 {
            "split: at version 7"
        } else {
            "split: at the newest version"
        });
        let span = SplitSpan { started: world.now(), ended: None, sources: initial_shard(cluster) };
        world.split.set(Some(span));
        let postponed_until = self.postpone_split().await?;
        self.admit(3).await?;
        if let Some(until) = postponed_until {
            self.check_postponed(until).await?;
        }
        if let Some(layout) = self.client.deployment.manual_split.get() {
            self.request_split(*layout).await?;
            if world.one_in(2) && self.cancel_split().await? {
                self.request_split(*layout).await?;
            }
        }
        if !world.one_in(4) {
            // A slower network widens the races between nodes.
            let delay_ms = 1..=world.random(3..20);
            cluster.network.set_weather(Weather { delay_ms, lost_of_1000: 0 });
        }
        let bursts = burst_at_each_step(self.client);
        let ((), ended) = join(self.disturb_split(), bursts).await;
        world.split.set(Some(SplitSpan { ended: Some(world.now()), ..span }));
        world.sleep_ms(100..300).await;
        self.nemesis.heal().await;
        ended
    }

    /// Sometimes postpones the automatic split. Returns the time before which it must not begin.
    async fn postpone_split(&self) -> Check<Option<Instant>> {
        let client = self.client;
        let is_automatic = client.deployment.manual_split.get().is_none();
        if !is_automatic || !self.world.one_in(3) {
            return Ok(None);
        }

        let until = Instant::now() + Duration::from_secs(POSTPONEMENT_SECONDS.into());
        let postponed = client.until_ok("postponing the split", async || {
            let postpone = |state: &mut ClusterState| state.postpone_split(POSTPONEMENT_SECONDS);
            client.call(async |at, _| at.node.meta().change(postpone).await).await
        });
        postponed.await.map(|()| Some(until))
    }

    /// Restarts the meta group's leader, and checks that the split does not begin before `until`.
    async fn check_postponed(&mut self, until: Instant) -> Check {
        if let Some(leader) = self.cluster.leader(GroupId::META) {
            self.cluster.crash(leader, true);
            self.nemesis.start(leader).await;
        }

        while Instant::now() < until {
            if stage(self.cluster) != Stage::NotStarted {
                return Err("a postponed split has begun early".to_owned());
            }
            sleep(POLL_INTERVAL * 20).await;
        }
        self.world.count("split: postponed");
        Ok(())
    }

    async fn request_split(&self, layout: ShardLayout) -> Check {
        self.world.sleep_ms(500..2_000).await;
        if stage(self.cluster) != Stage::NotStarted {
            return Err("a cluster that is set to manual has split by itself".to_owned());
        }
        self.world.count("split: manual, with key groups");
        start_split(self.client, Some(layout)).await
    }

    /// Cancels the split at a random stage. Returns false if the split ended first.
    async fn cancel_split(&self) -> Check<bool> {
        self.wait_for(self.world.pick(&[Stage::Planned, Stage::Copying, Stage::Closed])).await;
        self.world.burst();

        let client = self.client;
        let attempt = async || match client.call(async |at, _| at.node.cancel_split().await).await {
            Err(error) if error.reason() == Reason::FailedPrecondition => Ok(false),
            cancelled => cancelled.map(|_| true),
        };
        let is_accepted = client.until_ok("cancelling the split", attempt).await?;
        let is_cancelled = is_accepted && stage(self.cluster) != Stage::Ended;

        if is_cancelled {
            self.world.count("split: cancelled");
        }
        Ok(is_cancelled)
    }

    async fn disturb_split(&mut self) {
        if self.world.one_in(3) {
            for _ in 0..self.world.random(0..=2) {
                self.fault_at_random_stage().await;
            }
            return;
        }
        if !self.world.one_in(3) {
            self.delay_copied_rows().await;
        }
        if !self.world.one_in(3) {
            self.leave_node_behind().await;
        }
    }

    async fn wait_for(&self, wanted: Stage) {
        let deadline = Instant::now() + TIMEOUT;
        while stage(self.cluster) < wanted && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        tracing::info!(stage = ?stage(self.cluster), "injecting a fault into the split");
        self.world.count("fault: during the split");
    }

    /// Returns the nodes that lead a target, except for the node that leads the source shard.
    fn target_leaders(&self) -> Vec<NodeIndex> {
        let cluster = self.cluster;
        let leaders = (0..targets(cluster)).filter_map(|target| cluster.leader(GroupId(target)));
        leaders.filter(|node| Some(*node) != cluster.leader(source(cluster))).collect()
    }

    /// Pauses the leader of a target while rows are in flight to it.
    async fn delay_copied_rows(&self) {
        self.wait_for(Stage::Copying).await;
        let leaders = self.target_leaders();
        if !leaders.is_empty() {
            self.pause(self.world.pick(&leaders), 100..700).await;
        }
    }

    /// Pauses a node that the split does not need, so that it misses the end of the split.
    async fn leave_node_behind(&self) {
        self.wait_for(Stage::Closed).await;
        let mut needed = self.target_leaders();
        needed.extend(self.cluster.leader(source(self.cluster)));
        let mut nodes = self.cluster.present();
        nodes.retain(|node| !needed.contains(node));
        if nodes.is_empty() {
            self.wait_for(Stage::Ended).await;
            nodes = self.client.deployment.unaware_of_switch(initial_shard(self.cluster));
        }
        if !nodes.is_empty() {
            self.pause(self.world.pick(&nodes), 200..1_000).await;
        }
    }

    /// Crashes, isolates or pauses a node when the split reaches a random stage.
    async fn fault_at_random_stage(&mut self) {
        let (world, cluster) = (self.world, self.cluster);
        let stages = [Stage::Planned, Stage::Copying, Stage::Closed, Stage::Ended];
        self.wait_for(world.pick(&stages)).await;
        let target = GroupId(world.random(0..targets(cluster)));
        let leader = cluster.leader(world.pick(&[source(cluster), target, GroupId::META]));
        let node = leader.unwrap_or_else(|| self.nemesis.some_node());
        match world.random(0..4) {
            0 | 1 => {
                cluster.crash(node, world.one_in(2));
                world.sleep_ms(1..1_000).await;
                self.nemesis.start(node).await;
            }
            2 => {
                cluster.network.isolate(node);
                world.sleep_ms(50..1_500).await;
                cluster.network.heal();
            }
            _ => self.pause(node, 50..1_500).await,
        }
        world.burst();
    }
}
