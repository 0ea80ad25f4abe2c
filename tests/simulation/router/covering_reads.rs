//! Tests that ranges, and Gets under load, go to few nodes and load them evenly.

use std::collections::BTreeSet;

use futures::future::join_all;
use kvstore_simulator::{PATIENCE, Shape, simulate};

use kvstore_db::raft::types::GroupId;
use kvstore_simulator::wait;

use super::nodes::{Nodes, wide, within};
use super::pages::Asked;
use super::*;

/// With four nodes, any peer hosts all shards that a node lacks.
async fn four_nodes() -> (Nodes, Vec<Key>) {
    let nodes = Nodes::start(Shape { founders: 4, groups: 12, ..wide() }, 1).await;
    let keys = nodes.one_each("k").await;
    nodes.take_requests();
    (nodes, keys)
}

async fn count_keys(router: &Router) -> usize {
    let (query, limits) = (Asked::prefix("k").query(), PageLimits { items: 16, bytes: 1 << 20 });
    let page = router.read_page(query, limits, Freshness::Linearizable, within(PATIENCE));
    page.await.expect("every shard is served").items.len()
}

#[test]
fn range_asks_one_peer_and_avoids_it_after_a_failure() {
    simulate(1, async || {
        let (nodes, keys) = four_nodes().await;
        for node in nodes.all() {
            assert_eq!(count_keys(&nodes.router(node)).await, keys.len());
        }
        let mut peers = nodes.take_receivers();
        let failing = peers[0];
        peers.sort_unstable();
        assert_eq!(peers, [0, 1, 2, 3], "each node serves one other node");

        nodes.alter_responses(move |node, _, it| if node == failing { it.slice(..1) } else { it });
        let router = nodes.router(0);
        for is_asked in [true, false] {
            assert_eq!(count_keys(&router).await, keys.len());
            assert_eq!(nodes.take_receivers().contains(&failing), is_asked);
        }
        nodes.end().await;
    });
}

#[test]
fn busy_node_forwards_all_gets_to_one_peer() {
    simulate(1, async || {
        let (nodes, keys) = four_nodes().await;
        // The first burst makes the node busy.
        for _ in 0..2 {
            nodes.take_requests();
            let gets = keys.iter().cycle().take(240).map(async |key| {
                let found = nodes.get(0, key).await.expect("all nodes are up");
                assert_eq!(found.as_deref(), Some(key.as_str()));
            });
            join_all(gets).await;
        }
        assert_eq!(BTreeSet::from_iter(nodes.take_receivers()).len(), 1);
        nodes.end().await;
    });
}

#[test]
fn busy_node_spreads_the_reads_of_a_single_shard_over_its_healthy_replicas() {
    simulate(1, async || {
        let nodes = Nodes::start(Shape { founders: 4, groups: 1, ..wide() }, 1).await;
        nodes.one_each("k").await;
        let shard = ShardId(0);
        let leader = nodes.leader(shard);
        let reader = nodes.node_without_replica(shard);
        let replicas = nodes.asked_by(reader, shard);
        // A replica serves no reads until it has received the membership.
        for replica in &replicas {
            let running = nodes.cluster.running(*replica).expect("up");
            let has_joined = || running.find_replica(GroupId(0)).is_some_and(|it| !it.is_new());
            wait("the replica has joined its group", has_joined).await;
        }

        let router = nodes.router(reader);
        let receivers_of = async |reads: usize| {
            nodes.take_requests();
            let counts = join_all((0..reads).map(|_| count_keys(&router))).await;
            assert_eq!(counts, vec![1; reads]);
            nodes.take_receivers()
        };

        let receivers = receivers_of(240).await;
        for replica in &replicas {
            let share = receivers.iter().filter(|it| *it == replica).count();
            assert!((60..=100).contains(&share), "node {replica} served {share} of 240 reads");
        }

        let receivers = receivers_of(4).await;
        assert_eq!(receivers, [replicas[0]; 4], "few reads all go to the preferred replica");

        let failing = *replicas[1..].iter().find(|it| **it != leader).expect("two followers");
        nodes.alter_responses(move |node, _, it| if node == failing { it.slice(..1) } else { it });
        for is_asked in [true, false] {
            assert_eq!(receivers_of(240).await.contains(&failing), is_asked);
        }
        nodes.end().await;
    });
}
