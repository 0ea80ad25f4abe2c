//! Reshardings under faults, with a history that covers the whole run.
//!
//! Each watcher must then receive every change exactly once and no reset, and the restore points must
//! form one chain of states that existed. The workloads check this if [`World::expects_continuity`].

use std::sync::Arc;
use std::time::Duration;

use kvstore_db::shard::ChangeLogLimits;
use kvstore_simulator::Shape;

use super::super::deployment::Deployment;
use super::super::lifecycle::Extent;
use super::super::run::{random_shape, run_with};
use super::super::world::World;
use super::super::{run_seeds, workloads};
use super::{SEEDS, deploy_manual};

/// Longer than any run, including the jumps of its clocks.
const HISTORY: ChangeLogLimits = ChangeLogLimits { time: Duration::from_hours(24), bytes: 1 << 30 };

const RARE_EVENTS: &[&str] = &[
    "resharding: fault during the copy",
    "resharding: fault while closed",
    "resharding: fault with open targets",
    "resharding: fault after the switch",
    "resharding: cancelled",
    "resharding: resumed",
    "resharding: a node missed two switches",
    "restore point: across a switch",
    "restore point: across several switches",
];

/// Like [`super::deploy`], but always at the newest cluster version.
pub(in super::super) fn deploy(world: &World, seed: u64, is_scripted: bool) -> Arc<Deployment> {
    world.expects_continuity.set(true);

    let founders = if is_scripted { 5 } else { world.pick(&[1, 3, 3, 4, 4, 5]) };
    let groups = world.pick(&[2, 4, 6]);
    let shape = Shape { founders, spares: 2, groups, version_max: None, ..random_shape(world) };
    deploy_manual(shape, HISTORY, seed)
}

#[test]
#[ignore = "long"]
fn watchers_and_restore_points_cross_every_switch() {
    let run = |seed| run_with(seed, Extent::Continuity(None), workloads::of_continuity);
    run_seeds("everything::resharding::continuity", SEEDS, run, RARE_EVENTS);
}
