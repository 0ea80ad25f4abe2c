//! Watches across a rollback of the data, a rolling upgrade, a frozen node and a lost quorum.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::{Consistency, PutRequest, RangeRequest, WatchRequest, put_request};
use tokio::time::{sleep, timeout};

use crate::WAIT_TIMEOUT;
use crate::operations::upgrade::{PREVIOUS, VERSION_MAX, swap_binary, upgrade_test};
use crate::support::cluster::{Cluster, Setup};
use crate::support::process::channel;
use crate::support::scenario::TURN;

/// Number of keys in each round of writes, enough to change every shard.
const KEYS: usize = 20;

async fn write_all(cluster: &Cluster, node: usize, value: usize) {
    let client = cluster.client(node);
    for number in 0..KEYS {
        let content = Some(put_request::Content::Value(value.to_string()));
        let request = PutRequest { key: format!("k/{number}"), content, ..PutRequest::default() };
        client.put(request).await.expect("stored");
    }
}

/// Resumes at `node` and reads `count` events. Returns the next token, or `None` after a reset.
async fn resume(cluster: &Cluster, node: usize, token: &str, count: usize) -> Option<String> {
    let client = cluster.client(node);
    let mut watch =
        client.watch(WatchRequest { token: token.to_owned(), ..WatchRequest::default() });
    let mut events = 0;
    loop {
        let message =
            timeout(WAIT_TIMEOUT, watch.next()).await.expect("in time").expect("no error");
        if message.reset {
            return None;
        }
        events += message.events.len();
        if events >= count && !message.token.is_empty() {
            assert_eq!(events, count);
            return Some(message.token);
        }
    }
}

/// Returns the watch token of a snapshot, once all shards have a change log.
async fn snapshot_token(cluster: &Cluster) -> String {
    let mut client =
        KvServiceClient::new(channel(cluster.nodes[0].grpc).await.expect("it listens"));
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let mut request = RangeRequest::default();
        request.set_consistency(Consistency::Snapshot);
        match client.range(request).await.map(|page| page.into_inner().watch_token) {
            Ok(Some(token)) => return token,
            other => assert!(Instant::now() < deadline, "no token: {other:?}"),
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Restarts all nodes, and meanwhile replaces each node's directory `to` with a copy of `from`.
async fn copy_data(cluster: &mut Cluster, from: &str, to: &str) {
    cluster.kill_all();
    for node in &cluster.nodes {
        if node.path(to).exists() {
            std::fs::remove_dir_all(node.path(to)).expect("removed");
        }
        let copied = Command::new("cp").arg("-a").args([node.path(from), node.path(to)]).status();
        assert!(copied.expect("cp runs").success());
    }
    for node in 0..cluster.nodes.len() {
        cluster.start_node(node);
    }
    cluster.ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn rollback_resets_only_the_tokens_of_the_lost_history() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(5).shards(4)).await;
    let start = snapshot_token(&cluster).await;
    write_all(&cluster, 0, 1).await;
    let common = resume(&cluster, 0, &start, KEYS).await.expect("no reset");
    copy_data(&mut cluster, "data", "copy").await;
    write_all(&cluster, 0, 2).await;
    let lost = resume(&cluster, 1, &common, KEYS).await.expect("no reset");
    let lost = [lost, snapshot_token(&cluster).await];
    copy_data(&mut cluster, "copy", "data").await;
    // The new history is first shorter than the lost one, then equally long, and then longer.
    for rounds in 0..3 {
        for node in 0..5 {
            for token in &lost {
                assert_eq!(resume(&cluster, node, token, 0).await, None, "after {rounds} rounds");
            }
            resume(&cluster, node, &common, rounds * KEYS).await.expect("no reset");
        }
        write_all(&cluster, 0, 3).await;
    }
}

async fn tokens_work_on_every_node_during_a_rolling_upgrade(older: PathBuf) {
    let _turn = TURN.lock().await;
    let setup = Setup { program: older, ..Setup::of(4).shards(4) };
    let mut cluster = Cluster::start(&setup.with(&[(VERSION_MAX, PREVIOUS)])).await;
    let mut token = snapshot_token(&cluster).await;
    for step in 0..=4 {
        if step < 4 {
            swap_binary(&mut cluster, step, None).await;
        } else {
            cluster.kvstore_until_ok(&["cluster", "upgrade", "--now"]).await;
        }
        for node in 0..4 {
            write_all(&cluster, node, step).await;
            token = resume(&cluster, node, &token, KEYS).await.expect("no reset");
        }
    }
}
upgrade_test!(tokens_work_on_every_node_during_a_rolling_upgrade);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn watch_leaves_a_frozen_node_and_browsers_retry_without_a_quorum() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3).shards(2)).await;
    snapshot_token(&cluster).await;
    let client = cluster.client(0);
    let mut watch = client.watch(WatchRequest::default());
    watch.next().await.expect("the first token");
    cluster.nodes[0].pause();
    // Without heartbeats, HTTP/2 keepalive would take 40 seconds.
    let resumed = timeout(WAIT_TIMEOUT, watch.next()).await.expect("it fails over");
    assert!(!resumed.expect("no error").token.is_empty());

    cluster.kill_node(0);
    cluster.kill_node(1);
    let get = async |query: &str, format: &str| {
        let url = format!("http://{}/api/v1/watch{query}", cluster.nodes[2].http);
        reqwest::Client::new().get(url).header("accept", format).send().await.expect("a response")
    };
    let (events, lines) = tokio::join!(get("", "text/event-stream"), get("", "*/*"));
    assert!(lines.status().is_server_error());
    assert_eq!(events.status(), 200);
    assert!(events.text().await.expect("the stream ends normally").contains("\nretry: "));
    assert_eq!(get("?token=x", "text/event-stream").await.status(), 400);
}
