//! Tests the timing of watches and polls, with a paused clock.

mod encoding;

use kvstore_core::access::{Permission, allow};
use kvstore_db::shard::ChangeLogLimits;
use kvstore_net::proto::v1::{PollRequest, WatchRequest, WatchResponse};
use tokio::time::{Instant, pause};

use super::*;

/// Starts a node with change logs, and returns it with a token for the current position.
pub(super) async fn idle_node() -> (Bench, String) {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    let router = bench.api.router(allow(&Caller::OPEN, Permission::Known).expect("allowed"));
    let limits = ChangeLogLimits { time: Duration::from_mins(10), bytes: 1 << 20 };
    for shard in router.shards() {
        shard.keep_history(limits, async { None }).await.expect("the change log starts");
    }
    let polled = bench.kv().poll(PollRequest::default()).await.expect("a token");
    pause();
    (bench, polled.into_inner().token)
}

#[tokio::test]
async fn poll_waits_as_long_as_requested() {
    let (bench, token) = idle_node().await;
    for (wait, seconds) in [(Some(0), 0), (None, 30), (Some(45), 45), (Some(600), 60)] {
        let started = Instant::now();
        let request = PollRequest { token: token.clone(), wait, ..PollRequest::default() };
        bench.kv().poll(request).await.expect("a token");
        assert_eq!(started.elapsed().as_secs(), seconds);
    }
}

#[tokio::test]
async fn resumed_watch_gets_a_token_immediately_and_heartbeats_on_request() {
    let (bench, token) = idle_node().await;
    for (heartbeats, expected) in [
        (false, [(0, "token"), (30, "token"), (60, "token")]),
        (true, [(0, "heartbeat"), (0, "token"), (4, "heartbeat")]),
    ] {
        let started = Instant::now();
        let request = WatchRequest { token: token.clone(), heartbeats, ..WatchRequest::default() };
        let mut messages = bench.kv().watch(request).await.expect("it starts").into_inner();
        for expected in expected {
            let message = messages.message().await.expect("no error").expect("a message");
            let kind = if message == WatchResponse::default() { "heartbeat" } else { "token" };
            assert_eq!((started.elapsed().as_secs(), kind), expected);
        }
    }
}
