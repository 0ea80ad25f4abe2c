//! Tests that `usage`, `activity`, `slow` and `doctor` show whose data and requests a node has.

use kvstore_net::proto::v1::session_request::Operation;
use kvstore_net::proto::v1::{PollRequest, SessionRequest};
use reqwest::Method;
use serde_json::{Value, json};

use crate::support::cli::{kvstore, program, run};
use crate::support::greedy::{SharedNode, User};
use crate::support::indexes::RestClient;
use crate::support::node::{TestNode, eventually, get, put, reason};

async fn node_with_tenants(engine: &str) -> TestNode {
    let node = TestNode::with(&[&format!("kvstore.storage.engine={engine}")]).await;
    let documents = json!({"t/a/1": 1, "t/b/1": 100, "t/b/x:2": 1, "t/c": 1, "u": 1});
    RestClient::of(&node).store(&documents).await;
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_lists_the_largest_folders() {
    for engine in ["lsm", "sled"] {
        let node = node_with_tenants(engine).await;
        let part = |prefix: &str, keys: u64, bytes: u64| json!({"prefix": prefix, "keys": keys, "bytes": bytes, "estimated": false});

        let usage = kvstore(&node, &["usage", "t/", "--limit=1", "-o", "json"], b"").json();
        let expected = json!({
            "total": part("t/", 4, 26),
            "folders": [part("t/b/", 2, 16)],
            "direct": part("t/", 1, 4),
            "other": part("t/", 1, 6),
        });
        assert_eq!(usage, expected);

        let rest = RestClient::of(&node);
        let usage = rest.send("GET usage?delimiter=:", &Value::Null).await.expect("a report");
        assert_eq!(usage["folders"][0]["prefix"], "t/b/x:");
        assert_eq!(usage["total"]["keys"], "5");

        for (request, expected) in [
            ("GET usage?delimiter=ab", "INVALID_REQUEST"),
            ("GET usage?limit=0", "INVALID_LIMIT"),
            ("GET activity?limit=101", "INVALID_LIMIT"),
            ("GET activity?node=missing", "INVALID_REQUEST"),
        ] {
            let error = rest.send(request, &Value::Null).await.expect_err(request);
            assert_eq!(error["reason"], expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_attributed_and_only_readers_see_their_keys() {
    let node = SharedNode::start(&[]).await;
    node.administer(Method::PUT, "roles/a", json!({"read": ["a/"]})).await;
    let roles = json!({"roles": {"names": ["a", "observer"]}});
    node.administer(Method::PATCH, "users/roleless", roles).await;
    let rest = |user: User| RestClient::new(&node.program.http, Some(user.authorization()));

    let mut client = node.client(User::Greedy).await;
    client.put(put("secret", "1")).await.expect("stored");
    client.get(get("a/get")).await.expect_err("missing");
    let operation = Some(Operation::Put(put("a/session", "1")));
    let requests = futures::stream::iter([SessionRequest { operation, ..Default::default() }]);
    let mut responses = client.session(requests).await.expect("a session").into_inner();
    responses.message().await.expect("a response");
    rest(User::Good).store(&json!({"a/rest": 1})).await;
    node.client(User::Roleless).await.put(put("a/rejected", "1")).await.expect_err("denied");

    let activity = rest(User::Roleless).send("GET activity", &Value::Null).await.expect("a report");
    let names = |list: &str, rate: &str| {
        let all = activity[list].as_array().expect("a list").iter();
        let active = all.filter(|it| it[rate].as_f64() > Some(0.0));
        let mut names: Vec<_> = active.map(|it| it["name"].as_str().unwrap_or_default()).collect();
        names.sort_unstable();
        names.join(",")
    };
    assert_eq!(names("keys", "writtenBytesPerSecond"), ",a/rejected,a/rest,a/session");
    assert_eq!(names("keys", "readsPerSecond"), "a/get");
    assert_eq!(names("users", "writesPerSecond"), "good,greedy,roleless");

    let cli = |arguments: &[&str]| {
        run(program().args(arguments).env("KVSTORE_ENDPOINTS", &node.program.grpc), b"").done()
    };
    assert!(cli(&["activity"]).contains("  secret\n"));
    let slow = cli(&["slow"]);
    for key in ["secret", "a/get", "a/session"] {
        assert!(slow.lines().any(|it| it.contains(key) && it.ends_with(" greedy")), "{slow}");
    }
    let top = cli(&["top", "--requests"]);
    assert!(top.lines().any(|it| it.contains(" put ") && it.ends_with(" greedy")), "{top}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn poll_counts_for_its_key_prefix_or_start_key() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    for request in [
        PollRequest { keys: vec!["key".into()], ..Default::default() },
        PollRequest { prefixes: vec!["prefix/".into()], ..Default::default() },
        PollRequest { start_key: "start".into(), ..Default::default() },
    ] {
        client.poll(request).await.expect("a token");
    }

    let activity = kvstore(&node, &["activity"], b"").done();
    for name in ["key", "prefix/", "start"] {
        assert!(activity.contains(&format!("  {name}\n")), "{activity}");
    }
}

fn doctor(node: &TestNode) -> String {
    String::from_utf8(kvstore(node, &["doctor"], b"").out).expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_names_the_largest_folders_as_soon_as_a_write_is_rejected() {
    let mut node = node_with_tenants("lsm").await;
    if rustix::fs::statvfs(node.data()).is_ok_and(|it| it.f_bavail * it.f_frsize > 900 << 30) {
        return println!("skipped, because the disk has more free space than any reserve");
    }
    node.stop().await;
    node.set("kvstore.storage.disk-free-min=1TB");
    node.open().await;

    let rejected = node.client().await.put(put("k", "1")).await.expect_err("no space");
    assert_eq!(reason(&rejected), "DISK_FULL");
    let report = doctor(&node);
    assert!(report.starts_with("page  node1: "), "{report}");
    assert!(report.contains(r#"largest folders in "t/": "t/b/" 16 B, "t/a/" 6 B"#), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_names_the_tenants_near_and_at_their_quotas() {
    let node = node_with_tenants("lsm").await;
    kvstore(&node, &["quota", "set", "--pattern=t/*/", "--max-keys=2", "--yes"], b"").done();
    kvstore(&node, &["quota", "set", "--prefix=t/", "--max-keys=5"], b"").done();

    eventually("doctor names both tenants", || async {
        let report = doctor(&node);
        report.contains(r#"cannot add data: "t/b/" (100 % of 2 keys)"#)
            && report.contains(r#"1 tenant is near the quota: "t/" (80 % of 5 keys)"#)
    })
    .await;
}
