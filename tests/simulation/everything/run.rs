//! One run of the simulation.
//!
//! 1. The workloads run while the operator takes the cluster through its lifecycle under faults.
//! 2. The load continues without faults until every kind of operation has succeeded.
//! 3. The workloads run their final checks, and the replicas must converge to equal hashes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join;
use futures::stream::{FuturesUnordered, TryStreamExt as _};
use kvstore_core::cluster::{KeyGroups, ShardLayout, VersionGate as _};
use kvstore_db::node::LogLimits;
use kvstore_db::shard::ChangeLogLimits;
use kvstore_simulator::{Invariants, NodeIndex, Shape, panics, prefetched_rows, shape, simulate};
use tokio::time::{Instant, sleep};

use super::client::{Client, TIMEOUT};
use super::deployment::Deployment;
use super::lifecycle::{Extent, Operator};
use super::workloads::{self, Workload};
use super::world::World;
use super::{Check, regions, resharding};

/// Interval at which conditions and Raft invariants are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The replicas' state hashes are compared once in this many polling intervals.
const POLLS_PER_HASH: u32 = 200;

const SMALL_NODE_BYTES: u64 = 512 << 10;

/// The rule of the runs that have key groups.
pub(super) const KEY_GROUPS: KeyGroups = KeyGroups { delimiter: '/', segments: 2 };

/// The result of a run.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) violation: Option<String>,
    pub(super) events: BTreeMap<&'static str, u64>,
    /// Virtual time, in milliseconds.
    pub(super) took_ms: u64,
    /// Hashes of all events and of all messages between nodes.
    #[expect(dead_code, reason = "replays compare the printed report")]
    trace: (u64, u64),
}

impl Report {
    pub(super) fn of_panic() -> Self {
        let violation = Some("the run panicked; see the output above".to_owned());
        Self { violation, events: BTreeMap::new(), took_ms: 0, trace: (0, 0) }
    }
}

pub(super) fn run(seed: u64, extent: Extent) -> Report {
    run_with(seed, extent, || workloads::all(seed))
}

/// Like [`run`], with only the workloads that `select` returns.
pub(super) fn run_with(
    seed: u64,
    extent: Extent,
    select: impl Fn() -> Vec<Box<dyn Workload>>,
) -> Report {
    simulate(seed, async || {
        let (mut world, panics_before) = (World::new(seed), panics());
        world.workloads = select();
        let deployment = match extent {
            Extent::Resharding(script) => resharding::deploy(&world, seed, script.is_some()),
            Extent::WithoutHistory(_) => resharding::deploy_without_history(&world, seed),
            Extent::Continuity(script) => {
                resharding::continuity::deploy(&world, seed, script.is_some())
            }
            Extent::Regions => regions::deploy(&world, seed),
            _ if extent.is_etcd() => deploy_etcd(&world, seed),
            _ => deploy(&world, seed),
        };
        if has_crash_hints(seed) {
            deployment.cluster.enable_crash_hints(&deployment.cluster.random_lease_readers());
        }
        *deployment.cluster.small_node.lock() = small_node(seed);
        if is_encrypted(seed) {
            deployment.cluster.encryption.get_or_init(Arc::default);
        }
        deployment.cluster.start_all().await.expect("empty disks that work");
        let invariants = RefCell::new(Invariants::new(&deployment.cluster, &world.record));
        let client = Client::new(&world, &deployment, 0);
        tokio::select! {
            biased;
            result = Box::pin(exercise(&client, &invariants, extent)) => {
                result.unwrap_or_else(|violation| world.record.violate(violation));
            }
            () = monitor(&world, &invariants) => {}
        }
        let took_ms = world.now().ms;
        deployment.end().await;
        if panics() > panics_before {
            world.record.violate("a task panicked; see the output above".to_owned());
        }
        let context = |violation| format!("at {took_ms} ms, {}: {violation}", world.phase.get());
        let mut events = world.events();
        events.insert("prefetched rows", prefetched_rows());
        Report {
            violation: world.record.violation().map(context),
            events,
            took_ms,
            trace: (world.record.trace_hash(), deployment.cluster.network.trace_hash()),
        }
    })
}

/// True if killed processes and firewalls cause crash hints. The seeds in `injected_bugs` were chosen
/// without hints.
fn has_crash_hints(seed: u64) -> bool {
    matches!(seed % 5, 0 | 3) && !kvstore_db::injected_bugs::is_any()
}

/// True if the nodes encrypt their files, and rotate their keys at every restart.
fn is_encrypted(seed: u64) -> bool {
    seed % 3 == 1 && !kvstore_db::injected_bugs::is_any()
}

/// In every fourth seed, one of the first three nodes has so little memory that leaders execute
/// ordinary commands before proposing them, and that the node streams its larger entries.
fn small_node(seed: u64) -> Option<(NodeIndex, u64)> {
    let node = usize::try_from(seed / 4 % 3).expect("a small number");
    (seed % 4 == 1 && !kvstore_db::injected_bugs::is_any()).then_some((node, SMALL_NODE_BYTES))
}

/// True if the cluster of this seed is split with key groups.
pub(super) fn has_key_groups(seed: u64) -> bool {
    seed.is_multiple_of(3)
}

/// Creates the cluster. In every third seed, the operator splits it with key groups, and into fewer
/// shards than configured.
fn deploy(world: &World, seed: u64) -> Arc<Deployment> {
    let history = random_history(world);
    let shape = Shape { version_max: Some(7), ..random_shape(world) };
    if !has_key_groups(seed) {
        return Deployment::new(shape, history, seed);
    }
    let layout = ShardLayout { shards: shape.groups, key_groups: Some(KEY_GROUPS) };
    let deployment = Deployment::new(Shape { groups: layout.shards + 2, ..shape }, history, seed);
    deployment.manual_split.get_or_init(|| layout);
    deployment
}

/// Creates a cluster in etcd mode. Most runs keep only 20 to 40 revisions, so that the history is
/// trimmed under the readers.
fn deploy_etcd(world: &World, seed: u64) -> Arc<Deployment> {
    let bytes = world.pick(&[2 << 10, 4 << 10, 1 << 20]);
    let history = ChangeLogLimits { time: Duration::from_hours(1), bytes };
    let shape = Shape { etcd: true, groups: 1, version_max: None, ..random_shape(world) };
    Deployment::new(shape, history, seed)
}

/// Some runs keep the change log for only 2 seconds, so that watchers fall behind and are reset.
pub(super) fn random_history(world: &World) -> ChangeLogLimits {
    ChangeLogLimits { time: Duration::from_secs(world.pick(&[2, 600, 600])), bytes: 1 << 20 }
}

pub(super) fn random_shape(world: &World) -> Shape {
    let election_timeout = Duration::from_millis(world.random(200..300));
    Shape {
        founders: 1,
        spares: 4,
        groups: world.random(2..=4),
        whole: true,
        election_timeout,
        heartbeat_interval: election_timeout / 4,
        log_keep: world.random(0..100),
        limits: LogLimits { snapshot_bytes: 1 << world.random(14..18), log_bytes: 1 << 19 },
        segment_bytes: 32 << 10,
        cache_bytes: 64 << 10,
        large_memtables: true,
        follower_reads: !world.one_in(4),
        ..shape()
    }
}

/// Checks the Raft invariants periodically. Returns at the first violation of any check.
async fn monitor(world: &World, invariants: &RefCell<Invariants>) {
    let mut polls = 0_u32;
    while world.record.violation().is_none() {
        sleep(POLL_INTERVAL).await;
        polls += 1;
        invariants.borrow_mut().check_progress();
        if polls.is_multiple_of(POLLS_PER_HASH) {
            invariants.borrow_mut().compare_hashes();
        }
    }
}

async fn exercise(client: &Client<'_>, invariants: &RefCell<Invariants>, extent: Extent) -> Check {
    let world = client.world;
    let operate = async {
        Operator::new(client, extent).run(extent).await?;
        world.phase.set("final checks");
        eventually(|| check_coverage(client)).await?;
        world.stopping.cancel();
        // Wakes the clients that are between two steps.
        world.burst();
        Ok(())
    };
    try_join(operate, load(client)).await?;
    world.check_snapshot(&client.read_all().await?)?;
    for workload in &world.workloads {
        workload.finish(client).await?;
    }
    eventually(|| check_idle(client).and_then(|()| invariants.borrow().settled())).await?;
    invariants.borrow_mut().compare_hashes();
    Ok(())
}

/// Runs all clients of all workloads until the load is stopped.
async fn load(client: &Client<'_>) -> Check {
    let (world, clients) = (client.world, FuturesUnordered::new());
    for workload in &world.workloads {
        let profile = workload.profile();
        for number in 0..profile.clients {
            let client = Client::new(world, client.deployment, number);
            clients.push(async move {
                while !is_enabled(&client, workload.as_ref()) && !world.stopping.is_cancelled() {
                    sleep(POLL_INTERVAL * 4).await;
                }
                while !world.stopping.is_cancelled() {
                    workload.step(&client).await?;
                    world.think(profile.think_ms).await;
                }
                Ok::<_, String>(())
            });
        }
    }
    clients.try_collect().await
}

/// True if the cluster version allows the operations of `workload`.
fn is_enabled(client: &Client<'_>, workload: &dyn Workload) -> bool {
    let allows = |capability| {
        client.deployment.cluster.state().is_some_and(|it| it.has_capability(capability))
    };
    workload.capability().is_none_or(allows)
}

fn check_coverage(client: &Client<'_>) -> Check {
    let events = client.world.events();
    let enabled = client.world.workloads.iter().filter(|it| is_enabled(client, it.as_ref()));
    let mut required = enabled.flat_map(|workload| workload.profile().required);
    match required.find(|event| !events.contains_key(**event)) {
        Some(event) => Err(format!("{event:?} never happened")),
        None => Ok(()),
    }
}

/// Checks that no replica has stopped or holds a lock.
fn check_idle(client: &Client<'_>) -> Check {
    for (index, running) in client.deployment.cluster.all_running() {
        if let Some(failure) = running.node.failure() {
            return Err(format!("node {index} has failed: {failure}"));
        }
        if running.node.replicas().iter().any(|replica| replica.state().has_locks()) {
            return Err(format!("node {index} holds transaction locks"));
        }
    }
    Ok(())
}

/// Waits until `check` passes. Returns its last error after the timeout.
pub(super) async fn eventually(check: impl Fn() -> Check) -> Check {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match check() {
            Ok(()) => return Ok(()),
            Err(why) if Instant::now() > deadline => return Err(format!("timed out: {why}")),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}
