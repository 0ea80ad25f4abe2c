//! Tests that the meta group's voters follow the zones, so that a cluster survives a zone failure.

use crate::support::cluster::{Cluster, Setup};
use crate::support::operator::Seen;
use crate::support::scenario::TURN;

fn voter_zones(seen: &Seen) -> Vec<&str> {
    seen.nodes.values().filter(|node| node.meta_voter).map(|node| node.zone.as_str()).collect()
}

fn doctor(cluster: &Cluster) -> String {
    let output = cluster.command(&["doctor"]).output().expect("the program is built");
    String::from_utf8(output.stdout).expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn cluster_survives_a_zone_failure_once_a_third_zone_has_joined() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(2).shards(2).with(&[("KVSTORE_NODE_ZONE", "a")]);
    let mut cluster = Cluster::start(&setup).await;
    cluster.set_for_new_nodes("KVSTORE_NODE_ZONE", "b");
    cluster.join().await;
    cluster.settles_when(&["n1", "n2", "n3"], |seen| voter_zones(seen) == ["a", "a", "b"]).await;
    let report = doctor(&cluster);
    assert!(report.contains("if zone a fails, the meta group and 2 of 2 shards"), "{report}");

    cluster.set_for_new_nodes("KVSTORE_NODE_ZONE", "c");
    cluster.join().await;
    let names = ["n1", "n2", "n3", "n4"];
    cluster.settles_when(&names, |seen| voter_zones(seen) == ["a", "b", "c"]).await;
    // A later write to the meta group ensures that the change of voters is committed.
    cluster.kvstore_until_ok(&["cluster", "settings", "--moves", "6"]).await;
    let report = doctor(&cluster);
    assert!(!report.contains("if zone"), "{report}");

    cluster.kill_node(0);
    cluster.kill_node(1);
    cluster.kvstore_until_ok(&["cluster", "settings", "--moves", "7"]).await;
    cluster.kvstore_until_ok(&["put", "k", "1"]).await;
}
