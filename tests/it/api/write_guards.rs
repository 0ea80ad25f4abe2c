//! Requests that would change more than their client meant are rejected, and change nothing.

use serde_json::{Value, json};

use crate::cli::documents::cli;
use crate::support::node::{TestNode, eventually};

async fn post(node: &TestNode, path: &str, body: Value) -> Value {
    let request = reqwest::Client::new().post(node.url(&format!("/api/v1/{path}"))).json(&body);
    request.send().await.expect("a response").json().await.expect("JSON")
}

fn keys(node: &TestNode) -> String {
    cli(node, "ls").done().trim().replace('\n', " ")
}

#[track_caller]
fn assert_error(response: &Value, reason: &str, text: &str) {
    assert_eq!(response["details"][0]["reason"], reason, "{response}");
    assert!(response["message"].as_str().expect("a message").contains(text), "{response}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_range_delete_needs_a_prefix_or_all() {
    let node = TestNode::start().await;
    cli(&node, "txn --put a=1 --put log/1=1 --put log/2=1 --put user/1=1").done();

    for body in [
        json!({"startKey": "log/"}),
        json!({"startKey": "log/", "endKey": ""}),
        json!({"startKey": "log/", "endKey": null, "prefix": ""}),
        json!({"endKey": "log/2"}),
    ] {
        assert_error(&post(&node, "delete-range", body).await, "INVALID_REQUEST", "set all");
    }
    assert_eq!(keys(&node), "a log/1 log/2 user/1");

    for (body, left) in [
        (json!({"startKey": "log/2", "prefix": "log/"}), "a log/1 user/1"),
        (json!({"startKey": "m", "all": true}), "a log/1"),
        (json!({"endKey": "b", "all": true}), "log/1"),
    ] {
        post(&node, "delete-range", body).await;
        assert_eq!(keys(&node), left);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bound_outside_the_prefix_is_rejected_only_in_a_delete() {
    let node = TestNode::start().await;
    cli(&node, "put stmt/a1/2026-01-01 1").done();

    for field in ["startKey", "endKey"] {
        let body = json!({"prefix": "stmt/a1/", field: "2026-03-01", "all": true});
        let response = post(&node, "delete-range", body).await;
        assert_error(&response, "INVALID_RANGE", r#""stmt/a1/2026-03-01""#);
    }

    let read = json!({"prefix": "stmt/a1/", "startKey": "a", "endKey": "z"});
    assert_eq!(post(&node, "count", read).await["count"], "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_ttl_on_a_missing_key_fails_either_branch_of_a_transaction() {
    for shards in ["kvstore.hash-ring.shards=1", "kvstore.hash-ring.shards=4"] {
        let node = TestNode::with(&[shards, "kvstore.hash-ring.split-at-start=true"]).await;
        let others = (0..8).map(|key| json!({"put": {"key": key.to_string(), "value": "1"}}));
        let late = json!({"put": {"key": "session", "value": "1", "keepTtl": true}});
        let writes: Vec<_> = others.chain([late]).collect();
        let txn = |exists: bool, branch: &str| json!({"conditions": [{"key": "c", "exists": exists}], branch: writes});

        for (exists, branch) in [(false, "operations"), (true, "otherwise")] {
            let response = post(&node, "txn", txn(exists, branch)).await;
            assert_error(&response, "KEY_NOT_FOUND", &format!("{branch}[8]"));
        }

        // The branch that does not run may name a missing key.
        assert_eq!(post(&node, "txn", txn(false, "otherwise")).await["succeeded"], true);
        assert_eq!(keys(&node), "");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_ttl_changes_its_command_with_the_cluster_version_and_retries_still_match() {
    let mut node = TestNode::with(&["kvstore.cluster.version-max=7"]).await;
    let put = "put session 1 --keep-ttl --request-id once";
    let version = cli(&node, put).done();

    node.stop().await;
    node.set("kvstore.cluster.version-max=0");
    node.open().await;
    eventually("the upgrade", || async { cli(&node, "cluster upgrade --now").code == 0 }).await;

    assert_eq!(keys(&node), "session", "the stored command keeps its meaning");
    assert_eq!(cli(&node, put).done(), version);
    assert!(cli(&node, "put other 1 --keep-ttl").failed(3).contains("KEY_NOT_FOUND"));
}
