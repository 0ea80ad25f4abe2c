//! Tests that the meta group's voters follow the zones, so that a cluster survives a zone failure.

use std::time::{Duration, Instant};

use crate::WAIT_TIMEOUT;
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

/// Stops n4, the only node of its zone, for longer than `replace-after`, and starts it again.
async fn outlast_replacement_timer(cluster: &mut Cluster) {
    cluster.kill_node(3);
    cluster.kvstore_until_ok(&["cluster", "settings", "--replace-after", "1s"]).await;

    let deadline = Instant::now() + WAIT_TIMEOUT;
    let decision = "node n4 was unreachable for 1s, but is not replaced";
    loop {
        let nodes = cluster.kvstore(&["node", "list"]).await.unwrap_or_default();
        if nodes.contains("add a node in zone c or a new zone")
            && cluster.nodes.iter().any(|node| node.has_logged(decision))
        {
            break;
        }
        assert!(Instant::now() < deadline, "{nodes}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    cluster.kvstore_until_ok(&["cluster", "settings", "--replace-after", "30m"]).await;

    let error = cluster.kvstore(&["node", "cordon", "n3"]).await.expect_err("n4 is down");
    assert!(error.contains("2 of 2 shards without a quorum, because n4 is down"), "{error}");

    cluster.start_node(3);
    cluster.ready().await;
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

    outlast_replacement_timer(&mut cluster).await;
    cluster.settles_when(&names, |seen| voter_zones(seen) == ["a", "b", "c"]).await;

    cluster.kill_node(0);
    cluster.kill_node(1);
    cluster.kvstore_until_ok(&["cluster", "settings", "--moves", "7"]).await;
    cluster.kvstore_until_ok(&["put", "k", "1"]).await;
}
