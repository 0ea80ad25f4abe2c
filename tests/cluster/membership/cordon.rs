//! Tests maintenance mode through the CLI.

use serde_json::Value;

use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn cordoned_node_keeps_its_replicas_and_leads_nothing_until_it_is_uncordoned() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(4).shards(8)).await;
    let names = ["n1", "n2", "n3", "n4"];
    cluster.settles_when(&names, |seen| seen.nodes["n1"].leaders > 0).await;

    cluster.kvstore_until_ok(&["node", "cordon", "n1"]).await;
    cluster.settles_when(&names, |seen| seen.nodes["n1"].leaders == 0).await;
    cluster.ready().await;

    // The first node has no replica of some shards that these nodes lead.
    for name in &names[1..] {
        cluster.kvstore_until_ok(&["node", "cordon", name, "--force"]).await;
        cluster.settles_when(&names, |seen| seen.nodes[*name].leaders == 0).await;
        cluster.kvstore_until_ok(&["node", "uncordon", name]).await;
    }

    let listed = cluster.kvstore(&["node", "list", "-o", "json"]).await.expect("a listing");
    let listed: Value = serde_json::from_str(&listed).expect("JSON");
    let node = &listed["nodes"][0];
    assert!(node["cordoned"] == true && node["replicas"] == 6, "{node}");
    for command in [&["status"][..], &["doctor"], &["node", "list"]] {
        let output = cluster.command(command).output().expect("the program is built");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains("cordoned"), "{command:?}: {text}");
    }

    let error = cluster.kvstore(&["shard", "move-leader", "0", "n1"]).await.expect_err("cordoned");
    assert!(error.contains("kvstore node uncordon n1"), "{error}");

    cluster.kvstore_until_ok(&["node", "uncordon", "n1"]).await;
    cluster.settles_when(&names, |seen| seen.nodes["n1"].leaders > 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn cordon_fails_if_stopping_the_node_would_lose_a_quorum() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3).whole()).await;
    let cordoned = async |cluster: &Cluster| {
        let listed = cluster.kvstore(&["node", "list", "-o", "json"]).await.expect("a listing");
        listed.matches(r#""cordoned":true"#).count()
    };

    cluster.kvstore_until_ok(&["node", "cordon", "n1"]).await;
    let error = cluster.kvstore(&["node", "cordon", "n2"]).await.expect_err("n1 may be stopped");
    let expected = "the meta group and 1 of 1 shards without a quorum, because n1 is cordoned";
    assert!(error.contains(expected), "{error}");
    assert_eq!(cordoned(&cluster).await, 1);

    // A repeated cordon checks again, so that a script can run it just before the stop.
    cluster.stop_node(2).await;
    let error = cluster.kvstore(&["node", "cordon", "n1"]).await.expect_err("n3 is down");
    assert!(error.contains("without a quorum, because n3 is"), "{error}");

    cluster.kvstore_until_ok(&["node", "cordon", "n2", "--force"]).await;
    assert_eq!(cordoned(&cluster).await, 2);
}
