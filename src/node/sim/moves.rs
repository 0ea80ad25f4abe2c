//! Stories of replicas that move, and of crashes that make a node forget it.
//!
//! A node's log has every entry that the node knows to be committed. But a power cut may take the
//! fact that it is committed. Then the node's copy of the cluster's state is older until it hears
//! from others. In that time the node must not erase a replica that the old state does not name
//! yet. It must not make one again that the old state still names either.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::cluster::{Cluster, Shape, newcomer};
use super::run::simulate;
use super::scenarios::{GROUP, put, shape, wait};
use crate::cluster::Settings;
use crate::injected_bugs::{self, Bug};
use crate::node::LogLimits;
use crate::raft::types::GroupId;
use crate::util::fs::FileSystem as _;

/// The node that joins.
const NEWCOMER: usize = 3;

/// Seeds of a story that depends on what exactly the power cut takes.
const SEEDS: u64 = 40;

/// Three founders, and a fourth node that may join.
async fn founded(seed: u64) -> Arc<Cluster> {
    let cluster = Cluster::new(Shape { spares: 1, groups: 4, ..shape() }, seed);
    cluster.start_all().await.expect("empty disks that work");
    wait("somebody leads", || cluster.leader(GROUP).is_some()).await;
    put(&cluster, 0, 1).await;
    cluster
}

async fn join(cluster: &Cluster) {
    let name = cluster.name(NEWCOMER).clone();
    let asked = cluster.running(0).expect("up").node;
    let meta = asked.meta().change(|state| {
        state.admit(newcomer(&name))?;
        Ok(state.members[&name].meta)
    });
    cluster.joined(NEWCOMER, meta.await.expect("there is room"));
    cluster.start(NEWCOMER).await.expect("a disk that works");
}

fn held(cluster: &Cluster, node: usize) -> Vec<u64> {
    let running = cluster.running(node).expect("up");
    running.node.replicas().iter().map(|replica| replica.id()).collect()
}

/// Cuts the power of `node`, which comes back without hearing from others.
async fn cut_power(cluster: &Cluster, node: usize) {
    cluster.crash(node, false);
    cluster.network.isolate(node);
    cluster.start(node).await.expect("a disk that works");
    sleep(Duration::from_secs(5)).await;
}

/// Lowers the replication factor before the planner knows that node `lost` is down. Returns true
/// if every shard reaches its new placement.
async fn shrink_right_after_losing(lost: usize) -> bool {
    let cluster = founded(1).await;
    wait("all replicas are placed", || cluster.arrived().is_ok()).await;
    let node = cluster.running((lost + 1) % 3).expect("up").node;
    // Losing the meta leader would cause an election, after which the loss is known.
    if cluster.leader(GroupId::META) != Some(lost) {
        cluster.crash(lost, false);
        cluster.gone(lost);
    }
    let change = node.meta().change(|state| {
        state.set(Settings { replication_factor: 1, ..state.settings.clone() })?;
        state.remove(cluster.name(lost))
    });
    change.await.expect("two nodes are a majority");
    sleep(Duration::from_secs(30)).await;
    let has_arrived = cluster.arrived().is_ok();
    cluster.end().await;
    has_arrived
}

#[test]
fn shards_shrink_safely_right_after_a_node_is_lost() {
    let arrives = |lost| simulate(1, async || shrink_right_after_losing(lost).await);
    assert!((0..3).all(arrives));
    assert!(!injected_bugs::with(Bug::RemovalWithoutQuorum, || (0..3).all(arrives)));
}

#[test]
fn joining_node_gets_its_share_and_leaving_node_returns_it() {
    simulate(1, async || {
        let cluster = founded(1).await;
        join(&cluster).await;
        wait("it has its share", || cluster.arrived().is_ok()).await;
        assert_eq!(held(&cluster, NEWCOMER).len(), 3, "of four groups with three replicas each");
        put(&cluster, NEWCOMER, 2).await;
        let leaver = cluster.name(0).clone();
        let asked = cluster.running(1).expect("up").node;
        asked.meta().change(|state| state.remove(&leaver)).await.expect("three are left");
        let left = || cluster.state().is_some_and(|state| !state.members.contains_key(&leaver));
        wait("it has left", left).await;
        wait("all is where it is to be", || cluster.arrived().is_ok()).await;
        put(&cluster, NEWCOMER, 3).await;
        cluster.end().await;
    });
}

/// A long log is cut before a replica comes, so that it gets files. Short logs of other groups are
/// not cut. The other replicas need no files, because the entries that they lack stay.
#[test]
fn new_replica_gets_files_of_busy_group_and_entries_of_quiet() {
    // There is no other reason to cut a log.
    let limits = LogLimits { snapshot_bytes: 1 << 20, log_bytes: 1 << 20 };
    let shape = Shape { spares: 1, groups: 4, log_keep: 1_000, limits, ..shape() };
    simulate(1, async || {
        let cluster = Cluster::new(shape, 1);
        cluster.start_all().await.expect("empty disks that work");
        wait("somebody leads", || cluster.leader(GROUP).is_some()).await;
        for number in 0..100 {
            put(&cluster, 0, number).await;
        }
        join(&cluster).await;
        wait("all is where it is to be", || cluster.arrived().is_ok()).await;
        put(&cluster, NEWCOMER, 100).await;
        let begin_later = |group: GroupId| {
            let running = cluster.all_running().into_iter();
            let held = running.filter_map(|(node, running)| {
                running.find_replica(group)?;
                Some((node, running.log.group(group).purged()))
            });
            held.filter_map(|(node, purged)| purged.map(|_| node)).collect::<Vec<_>>()
        };
        for group in cluster.groups().filter(|group| *group != GROUP) {
            assert!(begin_later(group).is_empty(), "{group}");
        }
        let nodes = begin_later(GROUP);
        assert!(nodes.len() == 2 && nodes[1] == NEWCOMER, "the leader and the new one: {nodes:?}");
        cluster.end().await;
    });
}

/// A hand-over to the new replica is refused until it votes. The shard is served all the time, and
/// arrives.
#[test]
fn leadership_is_not_handed_to_a_learner() {
    for seed in 0..5 {
        simulate(seed, async || {
            let shape = Shape { founders: 2, replication_factor: 1, groups: 4, ..shape() };
            let cluster = Cluster::new(shape, seed);
            cluster.start_all().await.expect("empty disks that work");
            let all_led = || cluster.groups().all(|group| cluster.leader(group).is_some());
            wait("all are led", all_led).await;
            let drained = cluster.name(0).clone();
            let asked = cluster.running(0).expect("up").node;
            let target = cluster.name(1).clone();
            let groups: Vec<_> =
                cluster.groups().filter(|group| cluster.leader(*group) == Some(0)).collect();
            asked.meta().change(|state| state.drain(&drained)).await.expect("one is left");
            let mut refused = 0;
            while cluster.arrived().is_err() {
                for group in &groups {
                    let Some(leader) = asked.replica(*group).filter(|replica| replica.is_leader())
                    else {
                        continue;
                    };
                    if leader.status().lag.len() == 1 {
                        // Another replica comes there, and may vote by now.
                        let handed = leader.hand_over_to(&target).await;
                        refused += usize::from(handed.is_err());
                    }
                }
                sleep(Duration::from_millis(1)).await;
                assert!(cluster.now_ms() < 30_000, "the shards arrive");
            }
            assert!(!groups.is_empty() && refused > 0, "seed {seed}");
            cluster.end().await;
        });
    }
}

/// Cuts power at the moment when a replica comes. Returns true if it is still there.
async fn lose_power_when_a_replica_comes(seed: u64) -> bool {
    let cluster = founded(seed).await;
    join(&cluster).await;
    wait("a replica comes", || !held(&cluster, NEWCOMER).is_empty()).await;
    let before = held(&cluster, NEWCOMER);
    cut_power(&cluster, NEWCOMER).await;
    let after = held(&cluster, NEWCOMER);
    cluster.end().await;
    before.iter().all(|replica| after.contains(replica))
}

#[test]
#[ignore = "long"]
fn replica_survives_an_outdated_state_of_its_node() {
    for seed in 0..SEEDS / 4 {
        assert!(
            simulate(seed, async || lose_power_when_a_replica_comes(seed).await),
            "seed {seed}"
        );
    }
}

#[test]
fn erasing_by_an_outdated_state_is_caught() {
    let survives = |seed| {
        let story = || simulate(seed, async || lose_power_when_a_replica_comes(seed).await);
        injected_bugs::with(Bug::BlindErase, story)
    };
    assert!((0..SEEDS).any(|seed| !survives(seed)));
}

/// Cuts power at the moment when a replica goes. Returns true if it has come back.
async fn lose_power_when_a_replica_goes(seed: u64) -> bool {
    let cluster = founded(seed).await;
    let before: Vec<_> = (0..3).map(|node| held(&cluster, node)).collect();
    join(&cluster).await;
    let gone = |node: usize| held(&cluster, node).len() < before[node].len();
    wait("a replica goes", || (0..3).any(gone)).await;
    let node = (0..3).find(|node| gone(*node)).expect("it was waited for");
    let then = held(&cluster, node);
    let erased = before[node].iter().find(|replica| !then.contains(replica));
    let erased = *erased.expect("fewer are there");
    cut_power(&cluster, node).await;
    let is_back = held(&cluster, node).contains(&erased);
    cluster.end().await;
    is_back
}

#[test]
#[ignore = "long"]
fn erased_replica_does_not_come_back() {
    for seed in 0..SEEDS / 4 {
        assert!(
            !simulate(seed, async || lose_power_when_a_replica_goes(seed).await),
            "seed {seed}"
        );
    }
}

#[test]
fn forgetting_erased_replicas_is_caught() {
    let comes_back = |seed| {
        let story = || simulate(seed, async || lose_power_when_a_replica_goes(seed).await);
        injected_bugs::with(Bug::NoTombstone, story)
    };
    assert!((0..SEEDS).any(comes_back));
}

/// Without the table nobody knows what may be removed.
#[test]
fn node_without_its_replica_table_refuses_to_start() {
    simulate(1, async || {
        let cluster = founded(1).await;
        cluster.crash(1, true);
        let fs = cluster.fs(1);
        let table = std::path::Path::new("/node/replicas.json");
        let kept = crate::util::fs::read_file(&fs, table, 1 << 20).expect("it is there");
        fs.remove(table).expect("a disk that works");
        let refused = cluster.start(1).await.expect_err("what is there is nobody's");
        assert!(refused.message().contains("no replicas.json"), "{refused}");
        cluster.lose_power(1);
        let fs = cluster.fs(1);
        crate::util::fs::replace_file(&fs, "/node".as_ref(), "replicas.json", &kept)
            .expect("a disk that works");
        cluster.start(1).await.expect("all is there as before");
        wait("it takes part", || cluster.arrived().is_ok()).await;
        cluster.end().await;
    });
}
