//! Tests of key counts on five nodes: when they are exact, and when they are marked as estimates.

use kvstore_db::raft::types::GroupId;
use kvstore_simulator::simulate;

use super::nodes::{Nodes, wide};
use super::*;

#[test]
fn every_node_counts_all_acknowledged_writes() {
    simulate(1, async || {
        let nodes = Nodes::start(wide(), 1).await;
        let mut keys = Vec::new();
        for node in nodes.all() {
            keys.extend(nodes.one_each(&format!("k{node}")).await);
            let counts =
                nodes.router(node).statistics().counts().await.expect("the node has joined");
            assert!(counts.is_exact, "{:?}", counts.shards);
            let counted: u64 = counts.shards.iter().map(|it| it.statistics.keys).sum();
            assert_eq!(counted, keys.len() as u64);
        }
        nodes.end().await;
    });
}

#[test]
fn counts_are_estimates_without_a_quorum_and_without_a_shard() {
    simulate(1, async || {
        let nodes = Nodes::start(wide(), 1).await;
        nodes.one_each("k").await;
        let router = nodes.router(nodes.node_without_replica(ShardId(1)));
        // Returns the number of shards, the number of exact shards, and whether the total is exact.
        let summary = async || {
            let counts = router.statistics().counts().await.expect("the node has joined");
            let exact = counts.shards.iter().filter(|it| it.is_exact).count();
            (counts.shards.len(), exact, counts.is_exact)
        };
        assert_eq!(summary().await, (6, 6, true));
        let holders: Vec<_> = nodes.cluster.holders(GroupId(1)).into_iter().collect();
        nodes.detach_replica(holders[0], ShardId(1));
        nodes.detach_replica(holders[1], ShardId(1));
        assert_eq!(summary().await, (6, 5, false));
        nodes.detach_replica(holders[2], ShardId(1));
        assert_eq!(summary().await, (5, 5, false));
        nodes.end().await;
    });
}
