//! Tests that reported disk usage matches `du`, both standalone and in a cluster.

use std::process::Command;

use kvstore_net::proto::admin::StatusRequest;
use kvstore_net::proto::v1::StatsRequest;

use crate::harness::ports::free_address;
use crate::support::node::{TestNode, eventually, put};

/// Returns the bytes that `du` counts in the data directory of `node`.
fn du(node: &TestNode) -> f64 {
    let output = Command::new("du").args(["-s", "--block-size=1"]).arg(node.data()).output();
    let text = String::from_utf8(output.expect("du runs").stdout).expect("text");
    let bytes = text.split_whitespace().next().expect("a number");
    bytes.parse().expect("a number")
}

async fn get(node: &TestNode, path: &str) -> String {
    let answer = reqwest::get(node.url(path)).await.expect("answers");
    answer.text().await.expect("text")
}

/// Returns the sum of `kvstore_disk_usage_bytes` over its kinds.
async fn metric(node: &TestNode) -> f64 {
    let text = get(node, "/actuator/prometheus").await;
    let lines = text.lines().filter(|line| line.starts_with("kvstore_disk_usage_bytes{"));
    lines.filter_map(|line| line.split(' ').next_back()?.parse::<f64>().ok()).sum()
}

/// Waits until every disk usage report matches `du`. It polls because usage may still be changing.
async fn assert_usage_matches_du(node: &TestNode) {
    eventually("the node says what du says", || async {
        let before = du(node);
        let status = node.admin().await.status(StatusRequest::default()).await;
        let stats = node.client().await.stats(StatsRequest::default()).await;
        let rest: serde_json::Value =
            serde_json::from_str(&get(node, "/api/v1/kv/stats").await).expect("JSON");
        let said = [
            status.expect("answers").into_inner().disk_bytes,
            stats.expect("answers").into_inner().disk_bytes,
            rest["diskBytes"].as_f64().expect("a number"),
            metric(node).await,
        ];
        println!("du {before}, the node {said:?}");
        said.iter().all(|bytes| (bytes - before).abs() < 1.0) && before > 1e6
    })
    .await;
}

async fn fill(node: &TestNode) {
    let mut client = node.client().await;
    for number in 0..40 {
        let text = format!("\"{}\"", "x".repeat(50_000));
        client.put(put(format!("k/{number}"), text)).await.expect("stored");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standalone_node_reports_its_disk_usage() {
    for engine in ["kvstore.storage.engine=lsm", "kvstore.storage.engine=sled"] {
        let node = TestNode::with(&[engine]).await;
        fill(&node).await;
        assert_usage_matches_du(&node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_reports_its_disk_usage() {
    let members = format!("kvstore.cluster.members=node1={}", free_address());
    let node = TestNode::with(&[&members]).await;
    let client = node.client().await;
    eventually("the member takes writes", || {
        let mut client = client.clone();
        async move { client.put(put("first", "1")).await.is_ok() }
    })
    .await;
    fill(&node).await;
    assert_usage_matches_du(&node).await;
}
