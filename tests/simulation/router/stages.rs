//! Tests that a call receives its write's per-stage timings, whether the leader is local or remote.

use kvstore_core::telemetry::stages;
use kvstore_simulator::simulate;

use super::nodes::{Nodes, wide};
use super::*;

const SHARD: ShardId = ShardId(1);

#[test]
fn local_and_remote_leaders_report_stage_timings() {
    simulate(1, async || {
        let nodes = Nodes::start(wide(), 1).await;
        let key = nodes.key_in(SHARD, "k");
        for node in nodes.all() {
            let begun = Instant::now();
            let store = nodes.store(node, vec![(key.clone(), json("1"))]);
            let ((), told) = stages::timed(store).await;
            let told = told.expect("the leader reported timings");
            assert_eq!(told.total().as_millis(), begun.elapsed().as_millis(), "node {node}");
            assert!(told.log + told.majority > Duration::ZERO, "node {node}: {told:?}");
            let is_here = node == nodes.leader(SHARD);
            assert!(is_here || told.queue > Duration::ZERO, "forwarding takes time: {told:?}");
        }
        nodes.end().await;
    });
}
