//! Tests the administration of history policies on a standalone node.

use kvstore_net::proto::admin::ListEventsRequest;
use kvstore_net::proto::admin::maintenance_service_client::MaintenanceServiceClient;
use reqwest::Method;
use serde_json::{Value, json};

use crate::support::greedy::{SharedNode, User};
use crate::support::indexes::RestClient;
use crate::support::node::{TestNode, eventually};

async fn policies(client: &RestClient) -> Vec<Value> {
    let listed = client.send("GET history/policies", &Value::Null).await.expect("a list");
    listed["policies"].as_array().expect("an array").clone()
}

/// Enables a policy, and waits until all policies are ready.
async fn enable(client: &RestClient, request: Value) -> Value {
    let response = client.send("POST history/enable", &request).await.expect("a valid policy");
    let are_ready = || async { policies(client).await.iter().all(|it| it["ready"] == true) };
    eventually("the policies are ready", are_ready).await;
    response
}

async fn values(client: &RestClient) -> Value {
    let page = client.send("GET history?key=c/a", &Value::Null).await.expect("a page");
    page["versions"].as_array().expect("an array").iter().map(|it| it["value"].clone()).collect()
}

async fn has_size_metric(node: &TestNode) -> bool {
    let metrics = reqwest::get(node.url("/actuator/prometheus")).await.expect("a response");
    let metrics = metrics.text().await.expect("a body");
    let size = metrics.lines().find_map(|line| line.strip_prefix("kvstore_key_history_bytes "));
    size.expect("the metric exists") != "0"
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_is_enabled_changed_and_disabled() {
    let sharded = ["kvstore.hash-ring.shards=4", "kvstore.hash-ring.split-at-start=true"];
    let mut node = TestNode::with(&sharded).await;
    let client = RestClient::of(&node);
    client.store(&json!({"c/a": 1})).await;
    assert_eq!(enable(&client, json!({"prefix": "c/", "versions": 3})).await["created"], true);
    eventually("the size is measured", || has_size_metric(&node)).await;

    node.stop().await;
    node.open().await;
    let client = RestClient::of(&node);
    client.store(&json!({"c/a": 2})).await;
    assert_eq!(values(&client).await, json!(["2", "1"]));

    let purged = client.send("POST history/purge", &json!({"key": "c/a"})).await;
    assert_eq!(purged, Ok(json!({"purged": 1, "nextPageToken": ""})));
    assert_eq!(values(&client).await, json!(["2"]));

    let changed = enable(&client, json!({"prefix": "c/", "keepSeconds": 1})).await;
    assert_eq!((&changed["created"], &changed["policy"]["versions"]), (&json!(false), &json!(3)));
    client.store(&json!({"c/a": 3})).await;
    eventually("the old version is swept", || async { values(&client).await == json!(["3"]) })
        .await;

    for disabled in [true, false] {
        let response = client.send("POST history/disable", &json!({"prefix": "c/"})).await;
        assert_eq!(response, Ok(json!({"disabled": disabled})));
    }
    eventually("the size is zero", || async { !has_size_metric(&node).await }).await;

    let mut maintenance = MaintenanceServiceClient::new(node.channel().await);
    let listed = maintenance.list_events(ListEventsRequest::default()).await.expect("a list");
    let events = listed.get_ref().events.iter().filter(|event| event.kind == "history");
    let changes: Vec<_> = events.map(|event| event.details["change"].as_str()).collect();
    assert_eq!(changes, ["disabled", "changed", "purged", "enabled"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_change_nothing() {
    let node = TestNode::start().await;
    let client = RestClient::of(&node);
    enable(&client, json!({"prefix": "c/"})).await;

    for (action, request, reason) in [
        ("enable", json!({}), "INVALID_REQUEST"),
        ("enable", json!({"prefix": "x".repeat(1025)}), "INVALID_REQUEST"),
        ("enable", json!({"prefix": "c/", "versions": 1}), "INVALID_REQUEST"),
        ("enable", json!({"prefix": "c/", "versions": 251}), "INVALID_REQUEST"),
        ("enable", json!({"prefix": "c/", "keepSeconds": 0}), "INVALID_REQUEST"),
        ("enable", json!({"prefix": ""}), "FAILED_PRECONDITION"),
        ("disable", json!({}), "INVALID_REQUEST"),
        ("purge", json!({"key": "other"}), "FAILED_PRECONDITION"),
    ] {
        let result = client.send(&format!("POST history/{action}"), &request).await;
        assert_eq!(result.expect_err("rejected")["reason"], reason, "{action} {request}");
    }

    let [policy] = &policies(&client).await[..] else { panic!("there is one policy") };
    assert_eq!((&policy["versions"], &policy["keepSeconds"]), (&json!(20), &json!(90 * 86_400)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_mode_names_the_alternative() {
    let node = TestNode::with(&["kvstore.etcd.enabled=true", "kvstore.etcd.port=0"]).await;
    let is_rejected = || async {
        let request = reqwest::Client::new().post(node.url("/api/v1/history/enable"));
        let response = request.json(&json!({"prefix": "c/"})).send().await.expect("a response");
        assert!(!response.status().is_success());
        response.text().await.expect("a body").contains("--rev")
    };
    eventually("the error has advice", is_rejected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_see_their_policies_and_changes_are_audited() {
    let directory = tempfile::tempdir().expect("a directory");
    let audit = directory.path().join("audit");
    let node = SharedNode::start(&[&format!("kvstore.audit.file={}", audit.display())]).await;
    let admin = RestClient::new(&node.program.http, None);
    let user = RestClient::new(&node.program.http, Some(User::Roleless.authorization()));
    node.administer(Method::PUT, "roles/acme", json!({"read": ["own/", "shared/acme/"]})).await;
    node.administer(Method::PATCH, "users/roleless", json!({"roles": {"names": ["acme"]}})).await;

    for prefix in ["shared/", "other/", "own/"] {
        enable(&admin, json!({"prefix": prefix, "keepSeconds": 60})).await;
    }
    let sees_own_size = || async {
        let summary = |it: &Value| json!([it["prefix"], it["sizeBytes"].is_string()]);
        let listed: Value = policies(&user).await.iter().map(summary).collect();
        listed == json!([["own/", true], ["shared/", false]])
    };
    eventually("the user sees two policies and one size", sees_own_size).await;

    let entry = r#"prefix \"own/\": no policy -> versions 20, keep_seconds 60"#;
    let is_logged = || async { std::fs::read_to_string(&audit).expect("a log").contains(entry) };
    eventually("the change is audited", is_logged).await;
}
