//! Scenarios for a node's routes and replicas over several reshardings and leader changes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{join, join_all};
use kvstore_core::cluster::{
    ClusterState, ShardGroups, ShardLayout, VersionGate as _, placement_hash, slice_of,
};
use kvstore_core::command::{Change, Outcome};
use kvstore_core::error::Reason;
use kvstore_core::types::{ShardId, Version};
use kvstore_db::node::Node;
use kvstore_db::raft::types::GroupId;
use kvstore_db::raft::write_order::WriteSequence;
use kvstore_simulator::{Cluster, PATIENCE, Shape, Weather, access, seeds, shape, simulate, wait};
use tokio::time::sleep;

fn node(cluster: &Cluster, index: usize) -> Arc<Node> {
    cluster.running(index).expect("the node is up").node
}

fn current(node: &Node) -> Option<ShardGroups> {
    node.routes()[0].current_groups()
}

async fn with_two_shards(founders: usize, seed: u64) -> Arc<Cluster> {
    let cluster = Cluster::new(Shape { founders, groups: 2, ..shape() }, seed);
    cluster.start_all().await.expect("empty disks that work");

    let is_ready = |index| node(&cluster, index).active_version().is_some();
    wait("the cluster version is known", || (0..founders).all(is_ready)).await;
    cluster
}

/// Begins a resharding through node 0, as if all members were reachable.
async fn begin(cluster: &Cluster, shards: u32) -> ShardGroups {
    let begin = |state: &mut ClusterState| {
        let reached = state.members.keys().cloned().collect();
        state.begin_resharding(ShardLayout::ungrouped(shards), &reached)?;
        Ok(state.next_groups().expect("a resharding runs"))
    };

    let node = node(cluster, 0);
    for _ in 0..5 {
        if let Ok(next) = node.meta().change(begin).await {
            return next;
        }
        sleep(Duration::from_secs(1)).await;
    }
    panic!("the resharding does not begin");
}

async fn reshard(cluster: &Cluster, shards: u32) -> ShardGroups {
    let next = begin(cluster, shards).await;
    wait("the layout switches", || current(&node(cluster, 0)) == Some(next)).await;
    next
}

/// True if the node's replicas, logs, engines and routes in use all belong to `groups`.
fn has_only(node: &Node, groups: ShardGroups) -> bool {
    let expected: BTreeSet<_> =
        groups.ids().map(|id| GroupId(id.0)).chain([GroupId::META]).collect();

    node.recorded_groups().iter().eq(&expected)
        && node.log_store().groups().iter().eq(&expected)
        && node.environment().list().is_ok_and(|engines| engines.len() == expected.len())
        && node.shard_routes().map(|route| ShardId(route.id().0)).eq(groups.ids())
}

/// Pipelines puts of one key as a session does, and checks that all are applied in that order.
async fn pipeline_puts(node: &Node, is_done: &AtomicBool) {
    let key = node.name().to_string();
    let sequence = WriteSequence::default();
    let mut tickets = Vec::new();
    while !is_done.load(Ordering::Relaxed) {
        let groups = current(node).expect("the node has a state");
        let position = slice_of(placement_hash(key.as_bytes(), None), groups.layout.shards);
        let route = &node.routes_of(groups)[position as usize];
        let put = access::put(&key, 0, 0, None).into();
        tickets.push(route.propose_in_turn(put, None, Some(sequence.next_turn())).expect("queued"));
        sleep(Duration::from_millis(7)).await;
    }

    let mut last = Version::ABSENT;
    for (number, outcome) in join_all(tickets).await.into_iter().enumerate() {
        let Ok(Outcome::Put { version }) = outcome else { panic!("put {number}: {outcome:?}") };
        assert!(version > last, "put {number} of {key} overtook the previous put");
        last = version;
    }
}

#[test]
fn pipelined_puts_succeed_in_order_across_switches() {
    for seed in seeds::selected(2, &[]) {
        println!("seed {seed}");
        simulate(seed, async || {
            let cluster = with_two_shards(3, seed).await;
            sleep(Duration::from_secs(10)).await;
            cluster.network.set_weather(Weather { delay_ms: 15..=15, lost_of_1000: 0 });

            let is_done = AtomicBool::new(false);
            let nodes = [0, 1, 2].map(|index| node(&cluster, index));
            let operator = async {
                for shards in [3, 1] {
                    let groups = reshard(&cluster, shards).await;
                    wait("the sources are erased", || nodes.iter().all(|it| has_only(it, groups)))
                        .await;
                }
                is_done.store(true, Ordering::Relaxed);
            };
            join(operator, join_all(nodes.iter().map(|node| pipeline_puts(node, &is_done)))).await;
            cluster.end().await;
        });
    }
}

#[test]
fn pipelined_puts_succeed_in_order_across_leader_moves() {
    for seed in seeds::selected(2, &[]) {
        println!("seed {seed}");
        simulate(seed, async || {
            let cluster = with_two_shards(3, seed).await;
            sleep(Duration::from_secs(10)).await;
            cluster.network.set_weather(Weather { delay_ms: 1..=15, lost_of_1000: 0 });

            let is_done = AtomicBool::new(false);
            let nodes = [0, 1, 2].map(|index| node(&cluster, index));
            let operator = async {
                for successor in nodes.iter().cycle().take(6) {
                    for route in nodes[0].shard_routes() {
                        route.move_leader(successor.name()).await.expect("the leader moves");
                    }
                    sleep(Duration::from_millis(200)).await;
                }
                is_done.store(true, Ordering::Relaxed);
            };
            join(operator, join_all(nodes.iter().map(|node| pipeline_puts(node, &is_done)))).await;
            cluster.end().await;
        });
    }
}

#[test]
fn node_that_misses_switches_redirects_and_erases_its_old_layouts() {
    for restarts in [false, true] {
        simulate(1, async || {
            let cluster = with_two_shards(3, 1).await;
            let first = reshard(&cluster, 3).await;
            wait("node 2 follows", || has_only(&node(&cluster, 2), first)).await;

            if restarts {
                cluster.crash(2, false);
            } else {
                cluster.network.isolate(2);
            }
            reshard(&cluster, 2).await;
            let last = reshard(&cluster, 1).await;

            if restarts {
                cluster.start(2).await.expect("the node restarts");
            }
            cluster.network.heal();
            wait("node 2 catches up", || has_only(&node(&cluster, 2), last)).await;

            for group in [GroupId(0), GroupId(first.first)] {
                let entries = vec![(access::key("k"), access::value(1, 0))];
                let part = Change::PutMany { entries, ttl: None, part_of: None };
                cluster.propose(2, group, part.clone(), None, PATIENCE).await.expect("redirected");

                let with_id = cluster.propose(2, group, part, Some("batch"), PATIENCE).await;
                assert_eq!(with_id.expect_err("it may be a part").reason(), Reason::NoLeader);
            }
            cluster.end().await;
        });
    }
}

#[test]
fn cancelled_routes_reject_commands_and_no_route_outlives_its_node() {
    let routes = simulate(1, async || {
        let cluster = with_two_shards(3, 1).await;
        let node = node(&cluster, 0);
        let groups = reshard(&cluster, 1).await;

        cluster.network.stall(GroupId(groups.first));
        let cancelled = GroupId(begin(&cluster, 2).await.first);
        wait("the target exists", || node.replica(cancelled).is_some()).await;
        node.meta().change(|state| state.cancel_split("of a test")).await.expect("cancelled");
        cluster.network.heal();
        wait("the targets are erased", || has_only(&node, groups)).await;

        let put = cluster.propose(0, cancelled, access::put("k", 1, 0, None), None, PATIENCE).await;
        assert_eq!(put.expect_err("a target owns no keys").reason(), Reason::NoLeader);

        let routes = node.allocated_routes();
        cluster.end().await;
        routes
    });

    assert_eq!(routes.len(), 5);
    assert!(routes.iter().all(|route| route.strong_count() == 0));
}

#[test]
fn single_node_is_standalone_again_after_a_merge_and_a_restart() {
    simulate(1, async || {
        let cluster = with_two_shards(1, 1).await;
        let groups = reshard(&cluster, 1).await;
        let is_standalone = || {
            let node = node(&cluster, 0);
            has_only(&node, groups) && node.replicas().iter().all(|replica| replica.is_alone())
        };
        wait("the shard is standalone", is_standalone).await;

        cluster.crash(0, false);
        cluster.start(0).await.expect("the node restarts");
        let put = access::put("k", 1, 0, None);
        cluster.propose(0, GroupId(0), put, None, PATIENCE).await.expect("redirected");
        wait("the shard is standalone after the restart", is_standalone).await;
        cluster.end().await;
    });
}
