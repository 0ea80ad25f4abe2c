//! Scenarios with replica moves, including crashes that leave a node with a stale cluster state.
//!
//! A node's log has every entry that the node knows to be committed, but a power cut can lose the
//! commit index. The node's copy of the cluster state is then stale until a leader contacts it.
//! Meanwhile the node must neither erase a replica that the stale state does not list yet, nor
//! recreate a replica that the stale state still lists.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::Settings;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::LogLimits;
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::newcomer;
use kvstore_simulator::run::simulate;
use kvstore_storage::util::fs::FileSystem as _;
use tokio::time::sleep;

use super::scenarios::{GROUP, put, shape, wait};

/// The index of the node that joins the cluster.
const NEWCOMER: usize = 3;

/// The number of seeds for scenarios that depend on exactly which writes a power cut loses.
const SEEDS: u64 = 40;

/// Starts three initial members, with a fourth node as a spare.
async fn founded(seed: u64) -> Arc<Cluster> {
    let cluster = Cluster::new(Shape { spares: 1, groups: 4, ..shape() }, seed);
    cluster.start_all().await.expect("empty disks that work");
    wait("a leader is elected", || cluster.leader(GROUP).is_some()).await;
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
    cluster.joined(NEWCOMER, meta.await.expect("the node is admitted"));
    cluster.start(NEWCOMER).await.expect("a disk that works");
}

fn held(cluster: &Cluster, node: usize) -> Vec<u64> {
    let running = cluster.running(node).expect("up");
    running.node.replicas().iter().map(|replica| replica.id()).collect()
}

/// Cuts the power of `node`, and restarts it isolated from the other nodes.
async fn cut_power(cluster: &Cluster, node: usize) {
    cluster.crash(node, false);
    cluster.network.isolate(node);
    cluster.start(node).await.expect("a disk that works");
    sleep(Duration::from_secs(5)).await;
}

/// Lowers the replication factor after a node has failed, but before the placement planner has
/// detected the failure. `lost` is the index of that node. Returns true if every shard reaches its
/// new placement.
async fn shrink_right_after_losing(lost: usize) -> bool {
    let cluster = founded(1).await;
    wait("all replicas are placed", || cluster.check_converged().is_ok()).await;
    let node = cluster.running((lost + 1) % 3).expect("up").node;
    // Do not crash the meta group's leader, because its successor would already know that the node
    // is down.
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
    let has_arrived = cluster.check_converged().is_ok();
    cluster.end().await;
    has_arrived
}

#[test]
#[ignore = "long"]
fn shards_shrink_safely_right_after_a_node_is_lost() {
    let arrives = |lost| simulate(1, async || shrink_right_after_losing(lost).await);
    assert!((0..3).all(arrives));

    // The failure is detected during the move's consistency check, which would hide the bug.
    assert!(injected_bugs::with(Bug::UncheckedMove, || (0..3).all(arrives)));
    assert!(!injected_bugs::with(Bug::RemovalWithoutQuorum, || (0..3).all(arrives)));
}

#[test]
fn joining_node_gets_its_share_and_leaving_node_returns_it() {
    simulate(1, async || {
        let cluster = founded(1).await;
        join(&cluster).await;
        wait("it has its share", || cluster.check_converged().is_ok()).await;
        assert_eq!(held(&cluster, NEWCOMER).len(), 3, "of four groups with three replicas each");
        put(&cluster, NEWCOMER, 2).await;
        let leaver = cluster.name(0).clone();
        let asked = cluster.running(1).expect("up").node;
        asked.meta().change(|state| state.remove(&leaver)).await.expect("three are left");
        let left = || cluster.state().is_some_and(|state| !state.members.contains_key(&leaver));
        wait("it has left", left).await;
        wait("placement converges", || cluster.check_converged().is_ok()).await;
        put(&cluster, NEWCOMER, 3).await;
        cluster.end().await;
    });
}

/// A long log is compacted before a replica is added, so that the new replica receives a snapshot.
/// The short logs of other groups are not compacted. Existing replicas need no snapshot, because
/// the entries that they lack are retained.
#[test]
fn new_replica_gets_a_snapshot_of_a_busy_group_and_entries_of_a_quiet_group() {
    // Use high limits, so that nothing else triggers log compaction.
    let limits = LogLimits { snapshot_bytes: 1 << 20, log_bytes: 1 << 20 };
    let shape = Shape { spares: 1, groups: 4, log_keep: 1_000, limits, ..shape() };
    simulate(1, async || {
        let cluster = Cluster::new(shape, 1);
        cluster.start_all().await.expect("empty disks that work");
        wait("a leader is elected", || cluster.leader(GROUP).is_some()).await;
        for number in 0..100 {
            put(&cluster, 0, number).await;
        }
        join(&cluster).await;
        wait("placement converges", || cluster.check_converged().is_ok()).await;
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

/// A leadership transfer to the new replica is rejected until that replica becomes a voter. The
/// shard stays available, and the replica move completes.
#[test]
fn leadership_is_not_handed_to_a_learner() {
    for seed in 0..5 {
        simulate(seed, async || {
            let shape = Shape { founders: 2, replication_factor: 1, groups: 4, ..shape() };
            let cluster = Cluster::new(shape, seed);
            cluster.start_all().await.expect("empty disks that work");
            let all_led = || cluster.groups().all(|group| cluster.leader(group).is_some());
            wait("every group has a leader", all_led).await;
            let drained = cluster.name(0).clone();
            let asked = cluster.running(0).expect("up").node;
            let target = cluster.name(1).clone();
            let groups: Vec<_> =
                cluster.groups().filter(|group| cluster.leader(*group) == Some(0)).collect();
            asked.meta().change(|state| state.drain(&drained)).await.expect("one is left");
            let mut refused = 0;
            while cluster.check_converged().is_err() {
                for group in &groups {
                    let Some(leader) = asked.replica(*group).filter(|replica| replica.is_leader())
                    else {
                        continue;
                    };
                    if leader.status().lag.len() == 1 {
                        // The transfer may succeed or fail, because the target node's new replica
                        // may or may not have been promoted to voter yet.
                        let handed = leader.hand_over_to(&target).await;
                        refused += usize::from(handed.is_err());
                    }
                }
                sleep(Duration::from_millis(1)).await;
                assert!(cluster.now_ms() < 30_000, "the moves complete");
            }
            assert!(!groups.is_empty() && refused > 0, "seed {seed}");
            cluster.end().await;
        });
    }
}

/// Cuts power just after a replica is created. Returns true if the replica survives.
async fn lose_power_when_a_replica_comes(seed: u64) -> bool {
    let cluster = founded(seed).await;
    join(&cluster).await;
    wait("a replica is created", || !held(&cluster, NEWCOMER).is_empty()).await;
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
#[ignore = "long"]
fn erasing_by_an_outdated_state_is_caught() {
    let survives = |seed| {
        let story = || simulate(seed, async || lose_power_when_a_replica_comes(seed).await);
        injected_bugs::with(Bug::BlindErase, story)
    };
    assert!((0..SEEDS).any(|seed| !survives(seed)));
}

/// Cuts power just after a replica is erased. Returns true if the replica reappears.
async fn lose_power_when_a_replica_goes(seed: u64) -> bool {
    let cluster = founded(seed).await;
    let before: Vec<_> = (0..3).map(|node| held(&cluster, node)).collect();
    join(&cluster).await;
    let gone = |node: usize| held(&cluster, node).len() < before[node].len();
    wait("a replica is erased", || (0..3).any(gone)).await;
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

/// Without the replica table, the node cannot determine which data is safe to remove.
#[test]
fn node_without_its_replica_table_refuses_to_start() {
    simulate(1, async || {
        let cluster = founded(1).await;
        cluster.crash(1, true);
        let fs = cluster.fs(1);
        let table = std::path::Path::new("/node/replicas.json");
        let kept = kvstore_storage::util::fs::read_file(&fs, table, 1 << 20).expect("it is there");
        fs.remove(table).expect("a disk that works");
        let refused = cluster.start(1).await.expect_err("the replica table is missing");
        assert!(refused.message().contains("no replicas.json"), "{refused}");
        cluster.lose_power(1);
        let fs = cluster.fs(1);
        kvstore_storage::util::fs::replace_file(&fs, "/node".as_ref(), "replicas.json", &kept)
            .expect("a disk that works");
        cluster.start(1).await.expect("all is there as before");
        wait("the node rejoins", || cluster.check_converged().is_ok()).await;
        cluster.end().await;
    });
}
