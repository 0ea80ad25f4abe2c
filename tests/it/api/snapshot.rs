//! Tests point-in-time snapshot reads over REST, gRPC and the CLI.

use kvstore_net::proto::v1::{Consistency, RangeRequest, ScanRequest};
use reqwest::Client;
use serde_json::{Value, json};

use crate::support::cli::kvstore;
use crate::support::node::{TestNode, put, reason};

/// Makes the node start with its full number of shards instead of one unsplit shard.
const SPLIT: &str = "kvstore.hash-ring.split-at-start=true";

async fn get(node: &TestNode, path: &str) -> (u16, Value) {
    let answer = Client::new().get(node.url(path)).send().await.expect("an answer");
    (answer.status().as_u16(), answer.json().await.expect("JSON"))
}

fn texts(page: &Value) -> Vec<String> {
    let items = page["items"].as_array().expect("a list");
    items.iter().map(|item| format!("{}={}", item["key"], item["value"]).replace('"', "")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_pages_are_consistent_and_a_watch_resumes_after_them() {
    for settings in [&[][..], &[SPLIT]] {
        let node = TestNode::with(settings).await;
        let mut client = node.client().await;
        for key in ["a/1", "a/2", "a/3"] {
            client.put(put(key, "1")).await.expect("stored");
        }
        // Wait until the new node has started its change log.
        get(&node, "/api/v1/poll?prefixes=a/&wait=0").await;
        let first = "/api/v1/kv/range?prefix=a/&limit=2&consistency=SNAPSHOT";
        let (status, page) = get(&node, first).await;
        assert_eq!((status, texts(&page)), (200, vec!["a/1=1".to_owned(), "a/2=1".to_owned()]));
        client.put(put("a/3", "2")).await.expect("stored");
        client.put(put("a/4", "2")).await.expect("stored");
        let (token, watch) = (&page["nextPageToken"], &page["watchToken"]);
        let next = format!("{first}&pageToken={}", token.as_str().expect("more follow"));
        for _ in 0..2 {
            let (status, page) = get(&node, &next).await;
            assert_eq!((status, texts(&page)), (200, vec!["a/3=1".to_owned()]), "{page}");
            assert_eq!(page["nextPageToken"], "");
        }
        let watch = watch.as_str().expect("the node keeps changes");
        let mut changed = Vec::new();
        let mut token = watch.to_owned();
        while changed.len() < 2 {
            let (_, poll) = get(&node, &format!("/api/v1/poll?prefixes=a/&token={token}")).await;
            poll["token"].as_str().expect("a token").clone_into(&mut token);
            let events = poll["events"].as_array().expect("a list").iter();
            changed.extend(events.map(|event| event["item"]["key"].clone()));
        }
        changed.sort_by_key(ToString::to_string);
        assert_eq!(changed, [json!("a/3"), json!("a/4")]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn default_scan_does_not_see_later_writes() {
    let node = TestNode::with(&[SPLIT]).await;
    let mut client = node.client().await;
    for number in 0..3_000 {
        client.put(put(format!("k/{number:04}"), "1")).await.expect("stored");
    }
    let mut items = client.scan(ScanRequest::default()).await.expect("it begins").into_inner();
    let mut count = 0;
    while let Some(item) = items.message().await.expect("no error") {
        if count == 0 {
            // Write while the rest of the scan is still unread. The scan must not see these writes.
            client.put(put("k/2999", "2")).await.expect("stored");
            client.put(put("k/9999", "2")).await.expect("stored");
        }
        assert_eq!(item.content.map(|content| format!("{content:?}")), Some("Value(\"1\")".into()));
        count += 1;
    }
    assert_eq!(count, 3_000);
    let lines = kvstore(&node, &["scan", "k/2", "--consistency", "snapshot"], b"").done();
    assert_eq!(lines.lines().count(), 1_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn page_tokens_without_a_live_snapshot_are_rejected() {
    let mut node = TestNode::start().await;
    let range = |page_token: &str, consistency: Consistency| RangeRequest {
        limit: Some(1),
        page_token: page_token.to_owned(),
        consistency: consistency.into(),
        ..RangeRequest::default()
    };
    for key in ["a", "b"] {
        node.client().await.put(put(key, "1")).await.expect("stored");
    }
    let token = async |consistency| {
        let page = node.client().await.range(range("", consistency)).await;
        page.expect("a page").into_inner().next_page_token
    };
    let plain = token(Consistency::Linearizable).await;
    let snapshot = token(Consistency::Snapshot).await;
    let refusal = node.client().await.range(range(&plain, Consistency::Snapshot)).await;
    assert_eq!(reason(&refusal.expect_err("is refused")), "INVALID_PAGE_TOKEN");
    node.stop().await;
    node.open().await;
    let refusal = node.client().await.range(range(&snapshot, Consistency::Snapshot)).await;
    assert_eq!(reason(&refusal.expect_err("is refused")), "SNAPSHOT_GONE");
    let plain = node.client().await.range(range(&plain, Consistency::Linearizable)).await;
    assert_eq!(plain.expect("it outlives restarts").into_inner().items.len(), 1);
}
