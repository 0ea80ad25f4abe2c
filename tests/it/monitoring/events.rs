//! Tests the event list and the audit entries of range deletes on a standalone node.

use kvstore_net::proto::admin::RecordRestoreRequest;
use kvstore_net::proto::admin::maintenance_service_client::MaintenanceServiceClient;
use kvstore_storage::util::time::{Clock as _, SystemClock};
use serde_json::{Value, json};

use crate::support::cli::kvstore;
use crate::support::node::{TestNode, put};
use crate::support::process::Program;

fn events(node: &TestNode, kind: &str) -> Vec<Value> {
    let list =
        kvstore(node, &["events", "--kind", kind, "--since", "1h", "-o", "json"], b"").json();
    assert_eq!(list["warning"], "");
    list["events"].as_array().expect("a list").clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn range_deletes_and_restores_are_listed_after_a_restart() {
    let mut node = TestNode::start().await;
    let mut client = node.client().await;
    for key in ["a\u{1b}/1", "a\u{1b}/2", "b"] {
        client.put(put(key, "1")).await.expect("stored");
    }

    let before = SystemClock.now().as_millis();
    kvstore(&node, &["delete", "--prefix", "a\u{1b}/", "--yes"], b"").done();
    let after = SystemClock.now().as_millis();
    kvstore(&node, &["delete", "--all", "--yes"], b"").done();

    let restore = RecordRestoreRequest {
        source: "nightly".to_owned(),
        written: 2,
        complete: true,
        ..Default::default()
    };
    let mut maintenance = MaintenanceServiceClient::new(node.channel().await);
    maintenance.record_restore(restore).await.expect("recorded");

    drop((client, maintenance));
    node.stop().await;
    node.open().await;

    let [all, prefix] = <[Value; 2]>::try_from(events(&node, "range_delete")).expect("two events");
    assert_eq!(all["text"], r#"deleted 1 key: all "true""#);
    assert_eq!(
        prefix["details"],
        json!({ "prefix": "a\u{1b}/", "deleted": "2", "requests": "1", "outcome": "complete" })
    );
    assert!((before..=after).contains(&prefix["timeMs"].as_u64().expect("a time")), "{prefix}");
    assert_eq!(events(&node, "restore")[0]["details"]["source"], "nightly");
    assert_eq!(events(&node, "election"), [Value::Null; 0]);

    let table = kvstore(&node, &["events"], b"").done();
    assert!(table.starts_with("TIME ") && !table.contains('\u{1b}'), "{table}");
    assert!(table.contains(prefix["time"].as_str().expect("a time")), "{table}");

    let limited = kvstore(&node, &["events", "--limit", "1"], b"");
    assert!(limited.code == 0 && limited.err.contains("older events"), "{}", limited.err);

    let largest = limited.err.lines().find(|line| line.contains("not listed")).expect("a hint");
    assert!(largest.contains(prefix["time"].as_str().expect("a time")), "{largest}");
    assert!(largest.contains("deleted 2 keys") && !largest.contains('\u{1b}'), "{largest}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn range_delete_is_audited_on_every_transport() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = Program::start(directory.path(), &[]);
    let mut client = node.client().await;
    for key in ["a/1", "a/2", "b/1"] {
        client.put(put(key, "1")).await.expect("stored");
    }

    let request = kvstore_net::proto::v1::DeleteRangeRequest {
        prefix: Some("a/".to_owned()),
        ..Default::default()
    };
    client.delete_range(request).await.expect("deleted");
    let request = reqwest::Client::new().post(format!("{}/api/v1/delete-range", node.http));
    let response = request.json(&json!({ "startKey": "b", "endKey": "c\n" })).send().await;
    assert!(response.expect("a response").status().is_success());
    drop(client);

    let log = tokio::task::spawn_blocking(|| node.stop()).await.expect("no panic");
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let entries = lines.filter(|line| line["action"] == "DeleteRange");
    let fields =
        |entry: Value| json!(["resource", "deleted", "result", "address"].map(|name| &entry[name]));
    assert_eq!(
        entries.map(fields).collect::<Vec<_>>(),
        [
            json!([r#"prefix "a/""#, 2, "Ok", "127.0.0.1"]),
            json!([r#"start "b", end "c\n""#, 1, "Ok", "127.0.0.1"]),
        ],
        "{log}"
    );
}
