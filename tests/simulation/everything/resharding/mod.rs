//! Reshards a cluster from 1 to 4, 6, 2 and 1 shards through the admin API, under load and faults.
//!
//! The sequence has a split, a change in which targets have one or two sources, and two merges.
//! Each resharding must complete once its faults are repaired, and the nodes must then erase the
//! sources. The workloads check everything that clients observe.
//!
//! | file | purpose |
//! |---|---|
//! | `stages` | starts, cancels and observes one resharding |
//! | `faults` | the faults, each of which is aimed at a stage |
//! | `continuity` | the same sequence, which watchers and restore points must not notice |
//! | `corruption` | a wrong value on a source's leader, which must not reach the targets |
//! | `pause` | a separate scenario without faults, which measures the pause at the switch |
//! | `restore_points` | fixed scenarios for continuous backup across switches |

pub(super) mod continuity;
mod corruption;
mod faults;
mod pause;
mod restore_points;
mod stages;

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join;
use kvstore_core::cluster::{Capability, ShardLayout};
use kvstore_db::shard::ChangeLogLimits;
use kvstore_simulator::{NodeIndex, Shape, Weather};

use self::corruption::CorruptKey;
pub(super) use self::faults::{AimedFault, Fault};
use self::stages::Resharding;
pub(super) use self::stages::Stage;
use super::deployment::Deployment;
use super::lifecycle::{Extent, Operator};
use super::run::{KEY_GROUPS, eventually, has_key_groups, random_history, random_shape, run_with};
use super::world::{SplitSpan, World};
use super::{Check, run_seeds, run_subset_in, workloads};

/// The shard counts that follow the initial shard.
const COUNTS: [u32; 4] = [4, 6, 2, 1];

/// Number of seeds by default.
const SEEDS: u64 = 1;

/// The factor by which clients lengthen their pauses between load bursts, to keep a run cheap.
const SLOWDOWN: u64 = 4;

const RARE_EVENTS: &[&str] = &[
    "resharding: fault while planned",
    "resharding: fault during the copy",
    "resharding: fault during the catch-up",
    "resharding: fault during the drain",
    "resharding: fault while closed",
    "resharding: fault with open targets",
    "resharding: fault after the switch",
    "resharding: cancelled",
    "resharding: resumed",
    "resharding: a node missed one switch",
    "resharding: a node missed two switches",
    "fault: narrow links",
    "per-shard batch: retry after a switch",
    "retry: after the last merge",
    "watch: reset",
];

/// A node that is down or isolated during some switches.
#[derive(Clone, Copy)]
pub(super) struct Absence {
    node: NodeIndex,
    missed_switches: u32,
}

/// Creates a cluster that only an operator reshards. A scripted run has five nodes, so that the
/// shards have different leaders.
pub(super) fn deploy(world: &World, seed: u64, is_scripted: bool) -> Arc<Deployment> {
    let founders = if is_scripted { 5 } else { world.pick(&[1, 3, 3, 4, 4, 5]) };
    let groups = world.pick(&[2, 4, 6]);
    // Some runs are upgraded after their first split, which keeps the configured group ids.
    let is_old = groups >= COUNTS[0] && founders > 1 && !is_scripted && world.one_in(4);

    let version_max = is_old.then_some(7);
    let shape = Shape { founders, spares: 2, groups, version_max, ..random_shape(world) };
    deploy_manual(shape, random_history(world), seed)
}

/// Creates a cluster of five nodes whose shards have no change logs.
pub(super) fn deploy_without_history(world: &World, seed: u64) -> Arc<Deployment> {
    let shape = Shape { founders: 5, spares: 2, ..random_shape(world) };
    deploy_manual(shape, ChangeLogLimits { time: Duration::ZERO, bytes: 0 }, seed)
}

/// A single node does not split its initial shard, so it starts with the first of the [`COUNTS`].
pub(super) fn deploy_manual(
    mut shape: Shape,
    history: ChangeLogLimits,
    seed: u64,
) -> Arc<Deployment> {
    let key_groups = has_key_groups(seed).then_some(KEY_GROUPS);
    if shape.founders == 1 {
        shape = Shape { whole: false, groups: COUNTS[0], key_groups, ..shape };
    }

    let deployment = Deployment::new(shape, history, seed);
    deployment.manual_split.get_or_init(|| ShardLayout { shards: COUNTS[0], key_groups });
    deployment
}

impl Operator<'_> {
    /// Goes through all [`COUNTS`]. Each resharding gets the faults of `script`, or random faults.
    pub(super) async fn reshard_repeatedly(&mut self, script: Option<&[AimedFault]>) -> Check {
        let world = self.world;
        let phases = ["1 to 4 shards", "4 to 6 shards", "6 to 2 shards", "2 shards to 1"];
        if script.is_none() {
            world.slowdown.set(SLOWDOWN);
            world.burst_rarity.set(2);
        }

        for (shards, phase) in COUNTS.into_iter().zip(phases) {
            world.phase.set(phase);
            tracing::info!("{phase}");
            world.sleep_ms(100..1_000).await;

            let faults = script.map_or_else(|| self.random_faults(), <[_]>::to_vec);
            Box::pin(self.reshard(shards, &faults)).await?;

            let is_last = shards == 1;
            let needs_upgrade = self.cluster_version() < Capability::ResumableCopies.since();
            if let Some(absence) = &mut self.absence {
                absence.missed_switches += 1;
                if absence.missed_switches == 1 && !is_last && !needs_upgrade && world.one_in(2) {
                    continue;
                }
            }

            self.end_absence().await;
            // Otherwise the next resharding begins while nodes still have the sources.
            if is_last || needs_upgrade || !world.one_in(4) {
                self.await_erased().await?;
            }
            if needs_upgrade {
                Box::pin(self.upgrade()).await?;
            }
        }

        // Some final checks need three replicas.
        while self.cluster.present().len() < 3 {
            self.admit_spare().await?;
        }
        world.burst_rarity.set(1);
        world.burst();
        self.await_erased().await
    }

    /// Runs one resharding until its switch.
    async fn reshard(&mut self, shards: u32, faults: &[AimedFault]) -> Check {
        let world = self.world;
        let resharding = Resharding::new(self.client, shards).await?;
        let corrupt_key = if faults.iter().any(|(_, fault)| *fault == Fault::CorruptLeader) {
            Some(Box::pin(CorruptKey::plant(self.client, resharding.sources)).await?)
        } else {
            None
        };

        let span = SplitSpan { started: world.now(), ended: None, sources: resharding.sources };
        world.split.set(Some(span));

        // A slower network widens the races between nodes.
        let delay_ms = 1..=world.random(2..12);
        self.cluster.network.set_weather(Weather { delay_ms, lost_of_1000: 0 });
        if self.absence.is_some() {
            resharding.start_unchecked().await?;
        } else {
            resharding.start().await?;
        }

        let disturb = async {
            for &(stage, fault) in faults {
                resharding.reach(stage).await?;
                Box::pin(self.inject(&resharding, fault)).await?;
            }
            resharding.reach(Stage::Switched).await
        };
        let observe = async {
            resharding.burst_at_each_stage().await;
            world.sleep_ms(50..150).await;
            world.split.set(Some(SplitSpan { ended: Some(world.now()), ..span }));
            Ok(())
        };
        try_join(disturb, observe).await?;

        if let Some(key) = corrupt_key {
            key.check(self.client).await?;
        }
        resharding.check_layout().await
    }

    /// Repairs all faults. Clients reach the absent node before it has learned the current layout.
    async fn end_absence(&mut self) {
        self.nemesis.heal().await;
        if let Some(absence) = self.absence.take() {
            self.world.burst();
            self.world.count(match absence.missed_switches {
                1 => "resharding: a node missed one switch",
                _ => "resharding: a node missed two switches",
            });
        }
    }

    async fn await_erased(&self) -> Check {
        eventually(|| self.cluster.check_converged().and_then(|()| self.cluster.check_erased()))
            .await
    }
}

#[test]
#[ignore = "long"]
fn layouts_change_under_faults() {
    let run = |seed| run_with(seed, Extent::Resharding(None), || workloads::of_resharding(seed));
    run_seeds("everything::resharding::layouts", SEEDS, run, RARE_EVENTS);
}

/// The copier stays on the former leader, and must notice the time that the source's clock has lost.
#[test]
#[ignore = "long"]
fn elections_during_the_copy_shorten_no_ttl() {
    let extent = Extent::Resharding(Some(&[(Stage::CatchingUp, Fault::LaggingSuccessor)]));
    run_subset_in(extent, "everything::resharding::elections", &[], workloads::of_expiry_at_switch);
}

#[test]
#[ignore = "long"]
fn members_leave_or_lose_their_disks() {
    const SCRIPTS: [&[AimedFault]; 6] = [
        &[(Stage::Copying, Fault::Removal)],
        &[(Stage::Copying, Fault::Wipe)],
        &[(Stage::Closed, Fault::Removal)],
        &[(Stage::Closed, Fault::Wipe)],
        &[(Stage::Planned, Fault::Removal)],
        &[(Stage::Planned, Fault::Wipe)],
    ];

    let run = |seed: u64| {
        let script = SCRIPTS[usize::try_from(seed).unwrap_or_default() % SCRIPTS.len()];
        run_with(seed, Extent::Resharding(Some(script)), workloads::of_versions)
    };
    run_seeds("everything::resharding::members", 2, run, &[]);
}
