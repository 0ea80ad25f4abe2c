//! The connection pool for streams.

use std::time::Duration;

use futures::future::join_all;

use super::fake::FakeNode;
use super::{LONG, client, eventually, get, skip};
use crate::proto::v1::{WatchRequest, WatchResponse};
use crate::raw::call::CallPolicy;
use crate::raw::{Client, Stream, kv};

async fn watch(client: &Client) -> Stream<WatchResponse> {
    let method = |channel, request| async { kv(channel).watch(request).await };
    let mut stream = client
        .stream(CallPolicy::stream(LONG), &WatchRequest::default(), method)
        .await
        .expect("it opens");
    stream.message().await.expect("the first message");
    stream
}

#[tokio::test]
async fn streams_stay_within_the_limit_and_never_block_calls() {
    for (limit, streams, connections) in [(None, 201, 3), (Some(4), 20, 5), (Some(1), 3, 3)] {
        let node = FakeNode::start(&[]);
        node.state.lock().stream_limit = limit;
        let client = client(&[&node.endpoint]);
        let mut open = join_all((0..streams).map(|_| watch(&client))).await;
        open.pop();
        open.push(watch(&client).await);
        client.get(get("k")).await.expect("read");
        assert_eq!(node.connections(), connections + 1, "{limit:?}");
        drop((client, open));
        eventually("all connections close", async || node.connections() == 0).await;
    }
}

#[tokio::test]
async fn only_idle_stream_connections_close() {
    let node = FakeNode::start(&[]);
    node.state.lock().stream_limit = Some(1);
    let client = client(&[&node.endpoint]);
    let mut kept = watch(&client).await;
    drop(watch(&client).await);
    client.get(get("k")).await.expect("read");
    assert_eq!(node.connections(), 3);
    skip(Duration::from_secs(31)).await;
    eventually("the idle connection closes", async || node.connections() == 2).await;
    client.close();
    assert_eq!(kept.message().await.expect_err("closed").word(), "CLIENT_CLOSED");
}

#[tokio::test]
async fn draining_connection_gets_no_new_streams() {
    let (node, other) = (FakeNode::start(&[]), FakeNode::start(&[]));
    let client = client(&[&node.endpoint, &other.endpoint]);
    let mut open = vec![watch(&client).await];
    node.go_away.notify_waiters();
    eventually("a second connection opens", async || {
        open.push(watch(&client).await);
        node.connections() + other.connections() == 2
    })
    .await;
    assert!(open.len() < 100, "the first connection was not full");
}

#[tokio::test]
async fn streams_that_lose_one_node_fail_over_once() {
    let (first, second) = (FakeNode::start(&[]), FakeNode::start(&[]));
    let client = client(&[&first.endpoint, &second.endpoint]);
    for stream in [watch(&client).await, watch(&client).await] {
        stream.fail_over();
    }
    assert_eq!(watch(&client).await.endpoint(), &second.endpoint);
}
