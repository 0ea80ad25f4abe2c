//! Key and byte counts of an idle store, after writes that the LSM engine's estimates get wrong.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::WAIT_TIMEOUT;
use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;

/// Stores 100 keys of four bytes each.
async fn store(cluster: &Cluster, prefix: char, value: u32, query: &str) {
    let entries: Value =
        (0..100).map(|number| (format!("{prefix}/{number:02}"), value.to_string())).collect();
    let url = format!("http://{}/api/v1/kv/batch{query}", cluster.nodes[0].http);
    eventually(&json!(200), async || {
        let request = reqwest::Client::new().post(&url).header("content-type", "application/json");
        Some(request.body(entries.to_string()).send().await.ok()?.status().as_u16().into())
    })
    .await;
}

async fn eventually(expected: &Value, read: impl AsyncFn() -> Option<Value>) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let actual = read().await;
        if actual.as_ref() == Some(expected) {
            return;
        }
        assert!(Instant::now() < deadline, "expected {expected}, got {actual:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Waits until every node, and `shard list`, reports these counts as exact.
async fn assert_counts(cluster: &Cluster, keys: u64, bytes: u64) {
    let expected = json!([keys, bytes, true]);
    for node in &cluster.nodes {
        eventually(&expected, async || {
            let response = reqwest::get(format!("http://{}/api/v1/kv/stats", node.http)).await;
            let stats: Value = serde_json::from_str(&response.ok()?.text().await.ok()?).ok()?;
            Some(json!([stats["keys"], stats["bytes"], stats["exact"]]))
        })
        .await;

        eventually(&json!([keys.to_string(), bytes.to_string()]), async || {
            let response = reqwest::get(format!("http://{}/api/v1/usage", node.http)).await;
            let usage: Value = serde_json::from_str(&response.ok()?.text().await.ok()?).ok()?;
            Some(json!([usage["total"]["keys"], usage["folders"][0]["bytes"]]))
        })
        .await;
    }
    eventually(&expected, async || {
        let listed = cluster.kvstore(&["shard", "list", "-o", "json"]).await.ok()?;
        let listed: Value = serde_json::from_str(&listed).ok()?;
        let shards = listed["shards"].as_array()?;
        let sum = |name: &str| shards.iter().filter_map(|it| it[name].as_u64()).sum::<u64>();
        Some(json!([sum("keys"), sum("bytes"), shards.iter().all(|it| it["exact"] == true)]))
    })
    .await;
}

async fn check_counts(setup: Setup) {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&setup).await;
    store(&cluster, 'a', 1, "").await;
    let last = cluster.nodes.last().expect("a node");
    let activity = reqwest::get(format!("http://{}/api/v1/activity", last.http)).await;
    let activity = activity.expect("a response").text().await.expect("text");
    assert!(activity.contains("\"a/"), "the first node's write is missing: {activity}");

    cluster.kvstore_until_ok(&["flush"]).await;
    store(&cluster, 'b', 1, "").await;
    cluster.kvstore_until_ok(&["delete", "--prefix", "b/", "--yes"]).await;
    cluster.kvstore_until_ok(&["flush"]).await;
    assert_counts(&cluster, 100, 500).await;

    store(&cluster, 'a', 123, "").await;
    store(&cluster, 'c', 1, "?ttl=1").await;
    assert_counts(&cluster, 100, 700).await;

    cluster.kill_node(0);
    cluster.start_node(0);
    assert_counts(&cluster, 100, 700).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_node_reports_exact_counts() {
    check_counts(Setup::of(1).whole()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn five_idle_nodes_report_exact_counts() {
    check_counts(Setup::of(5).shards(4)).await;
}
