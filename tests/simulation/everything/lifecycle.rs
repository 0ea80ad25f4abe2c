//! A simulated operator, which takes the cluster through its lifecycle and injects faults.
//!
//! Each phase starts a change, injects random faults while the change is in progress, repairs them,
//! and waits for the change to complete. A phase that does not complete fails the run.

use std::ops::Range;

use kvstore_api::ClusterAdmin as _;
use kvstore_core::cluster::Release;
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::{Appetite, Cluster, Nemesis, NodeIndex, renew};
use tokio::time::sleep;

use super::Check;
use super::client::Client;
use super::resharding::{Absence, AimedFault};
use super::rolling_restart::{await_ready, committed_indexes};
use super::run::eventually;
use super::world::World;

/// The phases that a run goes through.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    Full,
    /// The run ends after the shard split, which makes searching for bugs in splits much faster.
    UntilSplit,
    /// Like `UntilSplit`, but all nodes restart with wrong clocks after every phase.
    WrongClocks,
    /// The cluster is in etcd mode, so it neither splits nor has an older version.
    Etcd,
    /// Like `Etcd`, but the run ends once the cluster has five nodes.
    EtcdUntilFive,
    /// The cluster is resharded four times, each time with these faults or with random faults.
    Resharding(Option<&'static [AimedFault]>),
    /// Like `Resharding`, but watchers and restore points must continue across every switch.
    Continuity(Option<&'static [AimedFault]>),
    /// Like `Resharding`, but without change logs, so that only aligned clocks keep expired keys away.
    WithoutHistory(Option<&'static [AimedFault]>),
    /// Like `Resharding`, in three regions that are cut off while the leader zones change.
    Regions,
}

impl Extent {
    pub(super) const fn is_etcd(self) -> bool {
        matches!(self, Self::Etcd | Self::EtcdUntilFive)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Standalone,
    GrowToThree,
    Split,
    GrowToFive,
    Shrink,
    Renew,
    Migration,
    Upgrade,
    GrayFailure,
    RollingRestart,
    Overload,
}

impl Phase {
    const fn name(self) -> &'static str {
        match self {
            Self::Standalone => "phase: standalone",
            Self::GrowToThree => "phase: grow to three",
            Self::Split => "phase: split",
            Self::GrowToFive => "phase: grow to five",
            Self::Shrink => "phase: shrink",
            Self::Renew => "phase: renew",
            Self::Migration => "phase: migration",
            Self::Upgrade => "phase: upgrade",
            Self::GrayFailure => "phase: gray failure",
            Self::RollingRestart => "phase: rolling restart",
            Self::Overload => "phase: overload",
        }
    }
}

/// Drives the cluster through its lifecycle phases while injecting faults.
pub(super) struct Operator<'a> {
    pub(super) client: &'a Client<'a>,
    pub(super) world: &'a World,
    pub(super) cluster: &'a Cluster,
    pub(super) nemesis: Nemesis,
    pub(super) absence: Option<Absence>,
}

impl<'a> Operator<'a> {
    pub(super) fn new(client: &'a Client<'a>, extent: Extent) -> Self {
        let (world, cluster) = (client.world, &client.deployment.cluster);
        let clock_ms =
            if extent == Extent::WrongClocks { 0 } else { world.pick(&[0, 2_000, 60_000]) };
        let appetite =
            Appetite { disks: true, network: true, members: false, wipes: false, clock_ms };
        let mut nemesis =
            Nemesis::new(cluster, &world.record, &appetite, world.random(0..u64::MAX));
        (0..cluster.shape.nodes()).for_each(|node| nemesis.turn_clock(node));
        Self { client, world, cluster, nemesis, absence: None }
    }

    pub(super) async fn run(mut self, extent: Extent) -> Check {
        use Phase::{
            GrayFailure, GrowToFive, GrowToThree, Renew, Shrink, Split, Standalone, Upgrade,
        };
        if let Extent::Resharding(script)
        | Extent::Continuity(script)
        | Extent::WithoutHistory(script) = extent
        {
            return Box::pin(self.reshard_repeatedly(script)).await;
        }
        if extent == Extent::Regions {
            Box::pin(self.reshard_repeatedly(None)).await?;
            return self.settle_in_first_region().await;
        }
        if extent.is_etcd() {
            let phases =
                [Standalone, GrowToThree, GrowToFive, Shrink, Renew, Phase::RollingRestart];
            for phase in if extent == Extent::Etcd { &phases[..] } else { &phases[..3] } {
                self.run_phase(*phase).await?;
            }
            return Ok(());
        }

        let mut phases = vec![Standalone, GrowToThree, Split, GrowToFive, Shrink, Renew];
        let is_late = self.world.one_in(3);
        let position = if is_late { self.world.random(3..=6) } else { 2 };
        phases.insert(position, Upgrade);
        phases.insert(self.world.random(position.max(3) + 1..=phases.len()), GrayFailure);
        if extent == Extent::Full && self.world.one_in(2) {
            phases.insert(position, Phase::Migration);
        }

        // Runs with random clock jumps do not count downtime, so only the others can miscount it.
        let wrong_clocks_after = self.cluster.counts_downtime().then(|| self.world.pick(&phases));
        for phase in phases.into_iter().chain([Phase::RollingRestart, Phase::Overload]) {
            self.run_phase(phase).await?;
            if wrong_clocks_after == Some(phase) || extent == Extent::WrongClocks {
                Box::pin(self.restart_with_wrong_clocks()).await?;
            }
            if phase == Split {
                if extent != Extent::Full {
                    break;
                }
                // Slow the clients down, because cross-shard writes take several times as much CPU
                // time to simulate as single-shard writes.
                self.world.slowdown.set(2);
            }
        }
        Ok(())
    }

    async fn run_phase(&mut self, phase: Phase) -> Check {
        self.world.phase.set(phase.name());
        tracing::info!("{}", phase.name());
        match phase {
            Phase::Standalone => self.disturb().await,
            Phase::GrowToThree => {
                self.admit(1).await?;
                self.admit(2).await?;
                self.disturb().await;
            }
            Phase::Split => self.split().await?,
            Phase::GrowToFive => {
                // Otherwise the fourth node has joined for the split.
                if self.cluster.shape.etcd {
                    self.admit(3).await?;
                }
                self.admit(4).await?;
                self.disturb().await;
            }
            Phase::Shrink => self.shrink().await?,
            Phase::Renew => self.renew().await?,
            Phase::Migration => Box::pin(self.migrate()).await?,
            Phase::Upgrade => self.upgrade().await?,
            Phase::GrayFailure => self.degrade_one().await?,
            Phase::RollingRestart => Box::pin(self.restart_in_turn()).await?,
            Phase::Overload => self.overload().await?,
        }
        eventually(|| self.cluster.check_converged()).await?;
        if self.cluster.network.has_crash_hints()
            && matches!(phase, Phase::Upgrade | Phase::GrowToFive)
        {
            self.firewall_leader().await?;
        }
        self.world.count(phase.name());
        Ok(())
    }

    /// Injects a few random faults, and then repairs them.
    pub(super) async fn disturb(&mut self) {
        for _ in 0..self.world.random(1..=3) {
            self.world.sleep_ms(1..400).await;
            match self.world.random(0..6) {
                0 => {
                    let node = self.nemesis.victim();
                    self.pause(node, 50..1_500).await;
                }
                1 => {
                    self.world.count("fault: crash");
                    self.nemesis.crash_one().await;
                }
                2 => {
                    self.world.count("fault: partition");
                    self.nemesis.cut().await;
                }
                _ => self.nemesis.strike().await,
            }
        }
        self.world.sleep_ms(1..400).await;
        self.nemesis.heal().await;
    }

    /// Makes a leader appear crashed to all its peers, while clients still reach it.
    async fn firewall_leader(&self) -> Check {
        let cluster = self.cluster;
        self.world.sleep_ms(300..600).await;
        let led: Vec<_> =
            cluster.groups().filter_map(|group| Some((group, cluster.leader(group)?))).collect();
        if led.is_empty() {
            return Ok(());
        }

        let (group, leader) = self.world.pick(&led);
        cluster.network.firewall(leader, &cluster.present());
        sleep(cluster.shape.election_timeout / 2).await;
        if cluster.leader(group).is_some_and(|node| node != leader) {
            self.world.count("fault: election on a false hint");
        }

        // Two nodes may now consider themselves the leader. Short leases expire in the meantime.
        self.world.burst();
        self.world.sleep_ms(100..1_500).await;
        cluster.network.heal();
        eventually(|| cluster.check_converged()).await
    }

    pub(super) async fn pause(&self, node: NodeIndex, millis: Range<u64>) {
        let Some(running) = self.cluster.running(node) else { return };
        self.world.count("fault: pause");
        running.process.pause();
        self.world.sleep_ms(millis).await;
        running.process.resume();
    }

    pub(super) fn cluster_version(&self) -> u32 {
        self.cluster.state().map_or(0, |state| state.version)
    }

    /// Registers a node with its current disk and binary, and starts it unless it is running.
    pub(super) async fn admit(&mut self, node: NodeIndex) -> Check {
        if self.cluster.shape.version_max.is_some_and(|first| self.cluster_version() > first) {
            self.cluster.upgrade(node);
        }
        let (client, newcomer) = (self.client, &self.cluster.newcomer(node));
        let meta = client.until_ok(newcomer, async || {
            client.call(async |at, _| at.node.meta().change(|it| renew(it, newcomer)).await).await
        });
        let meta = meta.await?;
        if self.cluster.running(node).is_none() {
            self.cluster.joined(node, meta);
            self.nemesis.start(node).await;
        }
        Ok(())
    }

    /// Removes one or two nodes.
    async fn shrink(&mut self) -> Check {
        self.remove_nodes(self.world.random(1..=2)).await
    }

    /// Removes `count` random nodes, and waits until the cluster has settled.
    pub(super) async fn remove_nodes(&mut self, count: u32) -> Check {
        let (client, cluster) = (self.client, self.cluster);
        let mut remaining = cluster.present();
        for _ in 0..count {
            let name = cluster.name(remaining.remove(self.world.random(0..remaining.len())));
            let removed = client.until_ok(("remove", name), async || {
                // An attempt with an unknown outcome may have removed the node.
                if cluster.state().is_some_and(|state| !state.members.contains_key(name)) {
                    return Ok(());
                }
                client.call(async |at, _| at.member.remove(name.clone(), false).await).await
            });
            removed.await?;
        }
        self.disturb().await;
        eventually(|| {
            cluster.check_converged()?;
            let present = cluster.present();
            if present == remaining { Ok(()) } else { Err(format!("members are {present:?}")) }
        })
        .await
    }

    /// Wipes a node's disk, and lets the node rejoin under its name.
    pub(super) async fn renew(&mut self) -> Check {
        // Wait until the meta group can keep its quorum after losing any one node.
        eventually(|| {
            let nodes = self.cluster.all_running().into_iter();
            let mut voters = nodes.map(|(_, node)| node.find_replica(GroupId::META));
            let is_safe = voters.all(|meta| meta.is_some_and(|meta| meta.voters().len() >= 3));
            if is_safe { Ok(()) } else { Err("the meta group has too few voters".to_owned()) }
        })
        .await?;
        let node = self.nemesis.some_node();
        self.cluster.wipe(node);
        // Slow the clients down to save CPU time, because the wiped node may only rejoin after it
        // has been unreachable for 30 election timeouts.
        let slowdown = self.world.slowdown.replace(20);
        self.admit(node).await?;
        self.world.slowdown.set(slowdown);
        self.world.burst();
        self.disturb().await;
        Ok(())
    }

    /// Restarts each node with the new binary as soon as the previous node is ready, and then raises
    /// the cluster version.
    pub(super) async fn upgrade(&mut self) -> Check {
        let nodes = self.cluster.present();
        let disturbed = self.world.pick(&nodes);
        for node in nodes {
            self.cluster.crash(node, true);
            self.cluster.upgrade(node);
            self.world.sleep_ms(1..200).await;
            let committed = committed_indexes(self.cluster);
            self.nemesis.start(node).await;
            self.admit(node).await?;
            await_ready(self.client, node, &committed).await?;
            if node == disturbed {
                self.disturb().await;
            }
        }
        let client = self.client;
        let version = client.until_ok("the upgrade", async || {
            client.call(async |at, _| at.member.finish_upgrade().await).await
        });
        let (version, newest) = (version.await?, Release::this(None).newest);
        eventually(|| {
            let nodes = self.cluster.all_running().into_iter();
            let mut states = nodes.map(|(_, running)| running.node.meta().state());
            let is_upgraded = states.all(|state| state.is_some_and(|it| it.version == newest));
            if is_upgraded { Ok(()) } else { Err(format!("the upgrade returned {version}")) }
        })
        .await
    }
}
