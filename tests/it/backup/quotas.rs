//! Quotas through the CLI and REST, and across restarts and restores.

use serde_json::{Value, json};

use super::commands::SPLIT;
use super::indexes::succeed;
use crate::support::cli::{Ended, kvstore, program, run};
use crate::support::node::{TestNode, eventually, put, reason};

fn cli(node: &TestNode, line: &str) -> Ended {
    kvstore(node, &line.split(' ').collect::<Vec<_>>(), b"")
}

async fn fetch(node: &TestNode, path: &str) -> String {
    let response = reqwest::get(node.url(path)).await.expect("a response");
    response.error_for_status().expect("success").text().await.expect("text")
}

/// Stores 12 keys of the tenant `acme`, and then allows each tenant 10.
pub(super) async fn add_full_tenant(node: &TestNode) {
    let mut client = node.client().await;
    for number in 10..22 {
        client.put(put(format!("t:acme:{number}"), "1")).await.expect("stored");
    }

    let created = cli(node, "quota set --pattern t:*: --delimiter : --max-keys 10 --yes").done();
    assert_eq!(created, "quota of t:*: created: 10 keys, ready\n");
}

/// Checks that the tenant of [`add_full_tenant`] has all its keys, and is stopped.
pub(super) async fn assert_full_tenant(node: &TestNode) {
    eventually("the tenant is stopped", || async {
        let Err(status) = node.client().await.put(put("t:acme:more", "1")).await else {
            succeed(node, "delete t:acme:more");
            return false;
        };
        assert_eq!(reason(&status), "QUOTA");
        fetch(node, "/actuator/prometheus").await.contains("\nkvstore_quota_full_tenants 1")
    })
    .await;

    let tenant = cli(node, "quota tenants t:acme -o json").json();
    assert_eq!(json!([tenant["keys"], tenant["bytes"], tenant["full"]]), json!([12, 120, true]));
    succeed(node, "put t:other:1 1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_tenant_is_reported_and_stays_full_after_restarts_and_restores() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().display();
    let copies = format!("kvstore.backup.dir={path}/copies");
    let mut node = TestNode::with(&[SPLIT[0], SPLIT[1], &copies]).await;
    add_full_tenant(&node).await;
    assert_full_tenant(&node).await;

    let health = async || fetch(&node, "/actuator/health").await;
    eventually("the alarm is raised", || async { health().await.contains("quota_reached") }).await;
    let health = health().await;
    assert_eq!(serde_json::from_str::<Value>(&health).expect("JSON")["status"], "UP");
    assert!(health.contains("quota_filling") && !health.contains("acme"), "{health}");
    fetch(&node, "/actuator/health/readiness").await;
    let metrics = fetch(&node, "/actuator/prometheus").await;
    assert!(metrics.contains(r#"kvstore_operations_total{op="put",outcome="error"} 0"#));
    assert!(cli(&node, "events --kind quota").done().contains(r#"tenant "t:acme:""#));

    succeed(&node, &format!("backup create {path}/target --name b"));
    succeed(&node, "backup create --name copy");
    node.stop().await;
    node.open().await;
    assert!(cli(&node, "put t:acme:more 1").failed(1).contains("t:acme:"));
    assert_full_tenant(&node).await;

    let restore = format!("backup restore {path}/target");
    let restored = TestNode::start().await;
    assert_eq!(cli(&restored, &restore).done(), "b: restored 13 keys, 1 quota\n");
    assert_full_tenant(&restored).await;
    succeed(&restored, "quota set --prefix t:acme: --max-keys 13");
    succeed(&restored, "put t:acme:more 1");

    node.stop().await;
    std::fs::remove_dir_all(node.data()).expect("removable");
    let copy =
        ["backup", "restore", &format!("{path}/copies/copy"), "--set", SPLIT[0], "--set", SPLIT[1]];
    run(program().args(copy).arg("--data-dir").arg(node.data()), b"").done();
    node.open().await;
    assert_full_tenant(&node).await;
    assert_eq!(cli(&node, "quota delete --pattern t:*:").done(), "quota of t:*: deleted\n");
    succeed(&node, "put t:acme:more 1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_name_the_problem() {
    let node = TestNode::start().await;
    let http = reqwest::Client::new();
    let set = |body: Value| http.post(node.url("/api/v1/quotas/set")).json(&body);
    let list = |query: &str| http.get(node.url(&format!("/api/v1/quotas/tenants?{query}")));

    for (request, problem) in [
        (set(json!({"maxKeys": "1"})), "either prefix or pattern"),
        (set(json!({"prefix": "", "pattern": "*/", "maxKeys": "1"})), "either prefix or pattern"),
        (set(json!({"prefix": "a"})), "max_bytes, max_keys or both"),
        (set(json!({"prefix": "a", "delimiter": ":", "maxKeys": "1"})), "needs a pattern"),
        (set(json!({"prefix": "a".repeat(257), "maxKeys": "1"})), "at most 256"),
        (set(json!({"pattern": "t/*", "maxKeys": "1"})), "pattern"),
        (list("limit=0"), "1 to 10000"),
        (list("pageToken=AAAAAAAAAAAA"), "INVALID_PAGE_TOKEN"),
    ] {
        let response = request.send().await.expect("a response");
        assert_eq!(response.status(), 400, "{problem}");
        let text = response.text().await.expect("text");
        assert!(text.contains(problem), "{text}");
    }
    assert!(
        cli(&node, "quota set --prefix t/*/ --max-keys 1 --no-wait")
            .failed(2)
            .contains("--pattern")
    );
}
