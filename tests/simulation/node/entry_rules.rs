//! Tests that leaders use the rules of a cluster version only if every node can apply them.

use std::time::Duration;

use kvstore_core::command::EntryRules;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use tokio::time::sleep;

use super::scenarios::{GROUP, shape, wait};

#[test]
fn entry_rules_follow_the_cluster_version() {
    for (version_max, expected) in [(Some(7), EntryRules::Version7), (None, EntryRules::Version8)] {
        simulate(1, async || {
            let cluster = Cluster::new(Shape { version_max, ..shape() }, 1);
            cluster.start_all().await.expect("empty disks that work");
            wait("a leader is elected", || cluster.leader(GROUP).is_some()).await;
            sleep(Duration::from_secs(10)).await;

            for node in cluster.holders(GROUP) {
                let replica = cluster.running(node).expect("up").replica(GROUP);
                assert_eq!(replica.state().rules(), expected);
            }
            cluster.end().await;
        });
    }
}
