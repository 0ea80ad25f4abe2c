//! Tests that TTLs keep running across restarts of a real process, and cost nothing while idle. The
//! tests sleep because the passage of time is their subject.

use std::time::{Duration, Instant};

use kvstore_net::proto::v1::{BatchPutRequest, PutRequest, RangeRequest, WatchRequest};
use rustix::process::Signal;
use tokio::time::sleep;

use crate::support::node::{TestNode, eventually, get, put};
use crate::support::process::Program;

fn put_for(key: &str, ttl: u32) -> PutRequest {
    PutRequest { ttl: Some(ttl), ..put(key, "1") }
}

async fn ttl_of(node: &Program, key: &str) -> u32 {
    node.client().await.get(get(key)).await.expect("it exists").into_inner().ttl.expect("a ttl")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn keys_that_expired_during_a_stop_are_gone_at_the_first_read() {
    for signal in [Signal::TERM, Signal::KILL] {
        let directory = tempfile::tempdir().expect("a directory");
        let node = Program::start(directory.path(), &[]);
        let (mut client, started) = (node.client().await, Instant::now());
        client.put(put_for("long", 1_000)).await.expect("stored");
        let clocks = directory.path().join("data/clocks.json");
        let is_saved = || std::fs::read_to_string(&clocks).is_ok_and(|text| text.contains("guess"));
        eventually("the new shard's clock is saved", || async { is_saved() }).await;
        // More keys than one log entry expires.
        for batch in 0..5 {
            let entries =
                (0..1_000).map(|key| (format!("short/{batch}/{key}"), "1".into())).collect();
            let request = BatchPutRequest { entries, ttl: Some(2), ..BatchPutRequest::default() };
            client.batch_put(request).await.expect("stored");
        }
        drop(client);
        node.signal(signal);
        node.wait();
        sleep(Duration::from_secs(3)).await;

        let node = Program::start(directory.path(), &[]);
        let page = node.client().await.range(RangeRequest::default()).await.expect("a page");
        assert_eq!(page.into_inner().items.len(), 1, "{signal:?}");
        let passed = u64::from(1_000 - ttl_of(&node, "long").await);
        assert!((2..=started.elapsed().as_secs() + 1).contains(&passed), "{signal:?}: {passed} s");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ttl_pauses_but_does_not_grow_if_downtime_is_ignored() {
    let directory = tempfile::tempdir().expect("a directory");
    let settings = ["kvstore.ttl.count-downtime=false"];
    let node = Program::start(directory.path(), &settings);
    let started = Instant::now();
    node.client().await.put(put_for("k", 1_000)).await.expect("stored");
    eventually("the ttl counts down", || async { ttl_of(&node, "k").await <= 998 }).await;
    node.signal(Signal::TERM);
    node.wait();
    sleep(Duration::from_secs(3)).await;

    let node = Program::start(directory.path(), &settings);
    let passed = u64::from(1_000 - ttl_of(&node, "k").await);
    assert!((2..=started.elapsed().as_secs() - 2).contains(&passed), "{passed} s");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_distant_expiry_does_not_write_while_idle() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    let watch = || async { node.client().await.watch(WatchRequest::default()).await.is_ok() };
    eventually("the change log has started", watch).await;
    client.put(put_for("a", 1)).await.expect("stored");
    client.put(put_for("b", 3_600)).await.expect("stored");
    eventually("a expires", || async { node.client().await.get(get("a")).await.is_err() }).await;
    let commits = || async {
        let metrics = reqwest::get(node.url("/actuator/prometheus")).await.expect("a response");
        let metrics = metrics.text().await.expect("a body");
        let line = metrics.lines().find(|line| line.starts_with("kvstore_wal_group_size_count"));
        line.expect("the metric exists").to_owned()
    };
    eventually("a second passes without a commit", || async {
        let before = commits().await;
        sleep(Duration::from_secs(1)).await;
        before == commits().await
    })
    .await;
}
