//! The faults of a resharding. Its critical stages take milliseconds, so each fault waits for a stage.

use std::time::Duration;

use futures::future::join_all;
use kvstore_core::cluster::ShardGroups;
use kvstore_db::node::{Admission, PAUSE_MAX, pause_writes};
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::{GrayFault, NodeIndex};
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::super::Check;
use super::super::lifecycle::Operator;
use super::Absence;
use super::stages::{Resharding, Stage};

/// A fault, with the stage at which it begins.
pub(in super::super) type AimedFault = (Stage, Fault);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in super::super) enum Fault {
    Crash,
    Pause,
    Partition,
    /// The operator cancels the resharding, and starts it again.
    Cancel,
    /// The meta group appends entries, but commits them only after the switch has timed out.
    StalledMetaGroup,
    /// A source or a target commits nothing for a while.
    StalledShard,
    /// The coordinator's next step reaches one source much later than the other sources.
    LateSource,
    /// The targets take the next step late, while the sources keep serving.
    LateTargets,
    /// Clients keep sending requests until a source closes, so that the drain finds transactions.
    SustainedLoad,
    /// A source elects a lagging follower, so that its clock loses time. The copy waits meanwhile.
    LaggingSuccessor,
    /// A value changes on a source's leader alone, just before the resharding starts.
    CorruptLeader,
    NarrowLinks,
    DegradedNode,
    /// A node is down or isolated until after the switch.
    Absence,
    /// All clocks jump, or all nodes restart with wrong clocks.
    WrongClocks,
    Join,
    /// A node is removed. A cluster of three first gets a new node.
    Removal,
    /// A node loses its disk, and rejoins.
    Wipe,
    /// The leader zones change, and a region is cut off.
    Region,
    /// A few of the nemesis's faults, such as disk errors, message loss and power failures.
    Random,
}

/// The faults that need no help from an absent node. Repeated entries are more likely.
const LOCAL_FAULTS: &[Fault] = &[
    Fault::Crash,
    Fault::Crash,
    Fault::Crash,
    Fault::Pause,
    Fault::Partition,
    Fault::StalledMetaGroup,
    Fault::StalledShard,
    Fault::LateSource,
    Fault::LateTargets,
    Fault::SustainedLoad,
    Fault::LaggingSuccessor,
    Fault::NarrowLinks,
    Fault::DegradedNode,
];

const CLUSTER_FAULTS: &[Fault] =
    &[Fault::Cancel, Fault::Cancel, Fault::WrongClocks, Fault::Join, Fault::Random];

/// Each stage, with the event that counts its faults.
const STAGES: [(Stage, &str); 7] = [
    (Stage::Planned, "resharding: fault while planned"),
    (Stage::Copying, "resharding: fault during the copy"),
    (Stage::CatchingUp, "resharding: fault during the catch-up"),
    (Stage::Draining, "resharding: fault during the drain"),
    (Stage::Closed, "resharding: fault while closed"),
    (Stage::TargetsOpen, "resharding: fault with open targets"),
    (Stage::Switched, "resharding: fault after the switch"),
];

impl Operator<'_> {
    /// Chooses one or two faults for the next resharding.
    pub(super) fn random_faults(&self) -> Vec<AimedFault> {
        let world = self.world;
        if !self.cluster.shape.zones.is_empty() {
            return vec![(world.pick(&STAGES).0, Fault::Region)];
        }

        let mut faults = Vec::new();
        if self.absence.is_none() && self.cluster.present().len() >= 3 && world.one_in(5) {
            faults.push((world.pick(&STAGES[..5]).0, Fault::Absence));
        }

        let has_all_nodes = self.absence.is_none() && faults.is_empty();
        for _ in faults.len()..world.random(1..=2) {
            let kinds =
                if has_all_nodes && world.random(0..5) < 2 { CLUSTER_FAULTS } else { LOCAL_FAULTS };
            faults.push((world.pick(&STAGES).0, world.pick(kinds)));
        }
        faults.sort_by_key(|(stage, _)| *stage);
        faults
    }

    /// Injects `fault`, and repairs it unless it is an absence.
    pub(super) async fn inject(&mut self, resharding: &Resharding<'_>, fault: Fault) -> Check {
        let Self { world, cluster, .. } = *self;
        if !matches!(fault, Fault::StalledMetaGroup | Fault::LateSource | Fault::LateTargets)
            && world.one_in(2)
        {
            world.sleep_ms(0..25).await;
        }

        let stage = resharding.stage();
        let node = self.victim_of(resharding);
        tracing::info!(?stage, ?fault, node = %cluster.name(node), "injecting a fault");
        world.count(STAGES[stage as usize].1);

        match fault {
            Fault::Crash => {
                world.count("fault: crash");
                cluster.crash(node, world.one_in(2));
                world.sleep_ms(1..1_500).await;
                self.nemesis.start(node).await;
            }
            Fault::Pause => self.pause(node, 50..2_500).await,
            Fault::Partition => {
                world.count("fault: partition");
                cluster.network.isolate(node);
                world.sleep_ms(50..2_500).await;
            }
            Fault::Cancel => self.cancel_and_restart(resharding).await?,
            Fault::StalledMetaGroup => {
                cluster.network.stall(GroupId::META);
                sleep(cluster.shape.election_timeout * world.random(6..24)).await;
            }
            Fault::StalledShard => {
                cluster
                    .network
                    .stall(world.pick(&[resharding.random_source(), resharding.random_target()]));
                world.sleep_ms(100..2_500).await;
            }
            Fault::LateSource => self.delay_last_source(resharding).await?,
            Fault::LateTargets => self.hold_targets().await,
            Fault::SustainedLoad => self.sustain_load(resharding).await,
            Fault::LaggingSuccessor => self.elect_lagging_follower(resharding).await,
            // `reshard` has changed the value already, because the copy could overtake this call.
            Fault::CorruptLeader => world.count("fault: corrupt leader"),
            Fault::NarrowLinks => self.narrow_links(resharding).await?,
            Fault::DegradedNode => {
                let fault =
                    world.pick(&[GrayFault::HungDisk, GrayFault::SlowDisk, GrayFault::Throttled]);
                fault.during(cluster, &[node], world.sleep_ms(500..2_500)).await;
            }
            Fault::Absence => {
                self.absence = Some(Absence { node, missed_switches: 0 });
                if world.one_in(2) {
                    cluster.crash(node, world.one_in(2));
                }
            }
            Fault::WrongClocks if cluster.counts_downtime() => {
                Box::pin(self.restart_with_wrong_clocks()).await?;
            }
            Fault::WrongClocks => {
                for node in cluster.present() {
                    self.nemesis.turn_clock(node);
                }
            }
            Fault::Join => self.admit_spare().await?,
            Fault::Removal => {
                if cluster.present().len() <= 3 {
                    self.admit_spare().await?;
                }
                Box::pin(self.remove_nodes(1)).await?;
            }
            Fault::Wipe => {
                Box::pin(self.renew()).await?;
                // A second wipe before the replicas are rebuilt could destroy a quorum.
                self.await_erased().await?;
            }
            Fault::Region => self.disturb_region().await?,
            Fault::Random => self.disturb().await,
        }

        cluster.network.heal();
        if let Some(absence) = self.absence {
            cluster.network.isolate(absence.node);
        }
        Ok(())
    }

    /// Picks a node that has a role in the resharding, and is not absent.
    fn victim_of(&self, resharding: &Resharding<'_>) -> NodeIndex {
        let chosen = match self.world.random(0..6) {
            0 | 1 => resharding.coordinator(),
            2 => self.cluster.leader(resharding.random_source()),
            3 => self.cluster.leader(resharding.random_target()),
            4 => self.cluster.leader(GroupId::META),
            _ => None,
        };

        let mut nodes = self.cluster.present();
        nodes.retain(|node| self.absence.is_none_or(|absence| absence.node != *node));
        chosen.filter(|node| nodes.contains(node)).unwrap_or_else(|| self.world.pick(&nodes))
    }

    async fn cancel_and_restart(&mut self, resharding: &Resharding<'_>) -> Check {
        let coordinator = resharding.coordinator();
        if !resharding.cancel().await? {
            return Ok(());
        }
        self.world.count("resharding: cancelled");

        // The sources must reopen without the coordinator's help.
        if let Some(node) = coordinator.filter(|_| self.world.one_in(3)) {
            self.cluster.crash(node, false);
            self.world.sleep_ms(1..1_000).await;
            self.nemesis.start(node).await;
        }

        // Otherwise the next attempt races with the remains of the cancelled attempt.
        if !self.world.one_in(3) {
            self.world.check_snapshot(&self.client.read_all().await?)?;
            self.await_erased().await?;
        }
        resharding.start().await
    }

    /// Delays the coordinator's link to the last source's leader, until another source has closed.
    async fn delay_last_source(&self, resharding: &Resharding<'_>) -> Check {
        let last = resharding.sources.ids().last().expect("a layout has a shard");
        let delay = self.cluster.shape.election_timeout * 3 / 2;
        let Some((from, to)) = resharding.coordinator().zip(self.cluster.leader(GroupId(last.0)))
        else {
            return Ok(());
        };

        self.cluster.network.set_delay(from, to, delay);
        timeout(delay * 2, resharding.reach(Stage::Closed)).await.unwrap_or(Ok(()))
    }

    /// Keeps the targets' leaders from proposing for [`PAUSE_MAX`]. At the start of the copy, that
    /// delays the origins of their clocks.
    async fn hold_targets(&self) {
        let targets = self.cluster.state().and_then(|state| state.next_groups());
        let groups = targets.into_iter().flat_map(ShardGroups::ids).map(|id| GroupId(id.0));
        let id = Uuid::from_u128(self.world.unique().into());
        let deadline = Instant::now() + PAUSE_MAX;

        let holds = groups.map(async |group| {
            let leader = self.cluster.running(self.cluster.leader(group)?)?;
            let routes = std::slice::from_ref(leader.node.route(group)?);
            pause_writes(routes, id, Admission::Reject, deadline).await.ok()
        });
        join_all(holds).await;
    }

    async fn elect_lagging_follower(&self, resharding: &Resharding<'_>) {
        let cluster = self.cluster;
        let Some(leader) = cluster.leader(resharding.random_source()) else { return };
        cluster.network.stall(resharding.random_target());
        for peer in cluster.present() {
            cluster.network.set_delay(leader, peer, cluster.shape.election_timeout / 4);
        }

        self.world.sleep_ms(200..400).await;
        self.pause(leader, 600..900).await;
    }

    async fn sustain_load(&self, resharding: &Resharding<'_>) {
        let deadline = Instant::now() + Duration::from_millis(300);
        while resharding.stage() < Stage::Closed && Instant::now() < deadline {
            self.world.burst();
            self.world.sleep_ms(10..20).await;
        }
    }

    /// Limits the bandwidth of all nodes. If the links can carry the clients' load, the resharding
    /// must complete while they are still narrow.
    async fn narrow_links(&self, resharding: &Resharding<'_>) -> Check {
        let is_saturated = self.world.one_in(2);
        let range = if is_saturated { 20_000..100_000 } else { 200_000..500_000 };
        self.world.count("fault: narrow links");
        for node in self.cluster.present() {
            self.cluster.network.set_bandwidth(node, Some(self.world.random(range.clone())));
        }

        self.world.sleep_ms(100..300).await;
        let switched = resharding.reach(Stage::Switched);
        if is_saturated {
            timeout(Duration::from_secs(3), switched).await.unwrap_or(Ok(()))
        } else {
            switched.await
        }
    }

    /// Adds a node, unless all spare nodes have joined.
    pub(super) async fn admit_spare(&mut self) -> Check {
        match self.cluster.spares().first() {
            Some(&node) => self.admit(node).await,
            None => Ok(()),
        }
    }
}
