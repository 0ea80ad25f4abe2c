//! Tests that a change of the configuration fails if its entry has changed since it was read.

use reqwest::StatusCode;
use serde_json::{Value, json};

use crate::support::node::TestNode;

async fn post(node: &TestNode, path: &str, condition: (&str, &str), body: &Value) -> StatusCode {
    let request = reqwest::Client::new().post(node.url(&format!("/api/v1/{path}")));
    let request =
        request.header(condition.0, condition.1).header("content-type", "application/json");
    request.body(body.to_string()).send().await.expect("a response").status()
}

/// Returns the first entry of the array `list` at `path`.
async fn entry(node: &TestNode, path: &str, list: &str) -> Value {
    let response = reqwest::get(node.url(&format!("/api/v1/{path}"))).await.expect("a response");
    let body: Value = serde_json::from_str(&response.text().await.expect("a body")).expect("JSON");
    body[list][0].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_edit_of_a_revision_is_applied() {
    let node = TestNode::start().await;
    for (set, remove, path, list, field) in [
        ("history/enable", "history/disable", "history/policies", "policies", "versions"),
        ("quotas/set", "quotas/delete", "quotas", "quotas", "maxKeys"),
    ] {
        let limit = |number: u32| json!({ "prefix": "a/", field: number });
        let absent = ("if-none-match", "*");
        assert_eq!(post(&node, set, absent, &limit(10)).await, StatusCode::OK);
        assert_eq!(post(&node, set, absent, &limit(11)).await, StatusCode::PRECONDITION_FAILED);
        assert_eq!(post(&node, set, ("if-match", "x"), &limit(11)).await, StatusCode::BAD_REQUEST);

        let revision = entry(&node, path, list).await["revision"].to_string();
        let unchanged = ("if-match", revision.as_str());
        let edits: Vec<_> = (20..28).map(limit).collect();
        let posts = edits.iter().map(|edit| post(&node, set, unchanged, edit));
        let statuses = futures::future::join_all(posts).await;
        let conflicts = statuses.iter().filter(|it| **it == StatusCode::PRECONDITION_FAILED);
        assert_eq!(conflicts.count(), edits.len() - 1, "{statuses:?}");

        let winner = &edits[statuses.iter().position(StatusCode::is_success).expect("one edit")];
        assert_eq!(post(&node, set, unchanged, winner).await, StatusCode::OK, "a retry");
        let scope = json!({ "prefix": "a/" });
        assert_eq!(post(&node, remove, unchanged, &scope).await, StatusCode::PRECONDITION_FAILED);

        let stored = entry(&node, path, list).await[field].to_string();
        assert_eq!(stored.trim_matches('"'), winner[field].to_string());
    }
}
