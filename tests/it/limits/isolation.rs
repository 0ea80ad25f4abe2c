//! Tests that one user cannot exhaust the resources that other users need, and that a revoked user
//! cannot finish a request.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use kvstore_net::proto::v1::{Consistency, RangeRequest, WatchRequest};
use prost::Message as _;
use tokio::task::block_in_place;
use tonic::Code;

use crate::support::greedy::{SharedNode, User, framed};
use crate::support::node::{WAIT_TIMEOUT, eventually, get, put, reason};

/// Sends the head of a REST Put whose body has `length` bytes.
fn begin_put(node: &SharedNode, user: User, length: usize) -> TcpStream {
    let mut socket = TcpStream::connect(node.http_address()).expect("it listens");
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
    let authorization = user.authorization();
    let head = format!(
        "PUT /api/v1/json/k HTTP/1.1\r\nhost: a\r\nconnection: close\r\nauthorization: {authorization}\r\ncontent-length: {length}\r\n\r\n"
    );
    socket.write_all(head.as_bytes()).expect("it is open");
    socket
}

/// Sends `body` completely before it reads the response, as many HTTP clients do.
fn finish(socket: &mut TcpStream, body: &[u8]) -> String {
    block_in_place(|| {
        socket.write_all(body).expect("the node takes the body");
        let mut response = String::new();
        socket.read_to_string(&mut response).expect("the response is readable");
        response
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn unfinished_bodies_get_a_share_and_a_deadline() {
    let node = SharedNode::start(&["kvstore.limits.in-flight-size=20MB"]).await;
    let mut first = begin_put(&node, User::Roleless, 11 << 20);
    block_in_place(|| first.write_all(&vec![b' '; 10 << 20])).expect("it is admitted");
    let second = finish(&mut begin_put(&node, User::Roleless, 8 << 20), &vec![b' '; 7 << 20]);
    assert!(second.contains(" 429 ") && second.contains("user roleless already holds"), "{second}");
    let value = format!("\"{}\"", "x".repeat(1_000_000));
    node.client(User::Good).await.put(put("k", value)).await.expect("other users can write");
    node.disable(User::Roleless).await;
    let first = finish(&mut first, b"");
    assert!(first.contains("DEADLINE_EXCEEDED") && first.contains("stalled"), "{first}");
    eventually("the memory is free", || async { node.charged_bytes().await == 0.0 }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn unread_responses_are_dropped_when_another_read_waits_for_memory() {
    let node = SharedNode::start(&["kvstore.limits.in-flight-size=16MB"]).await;
    let mut client = node.client(User::Greedy).await;
    client.put(put("k", format!("\"{}\"", "x".repeat(1_000_000)))).await.expect("stored");
    let mut deaf = node.deaf_connection(Some(User::Greedy)).await.expect("it connects");
    for _ in 0..50 {
        deaf.call("kvstore.v1.KvService/Get", framed(false, &get("k").encode_to_vec()), true).await;
    }
    eventually("the user's share is used up", || async { node.charged_bytes().await > 1e7 }).await;
    client.get(get("k")).await.expect("it succeeds once the other connection is closed");
    eventually("the memory is free", || async { node.charged_bytes().await == 0.0 }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_user_cannot_take_all_watchers() {
    let node = SharedNode::start(&["kvstore.limits.watchers=32"]).await;
    let (mut greedy, mut open) = (node.client(User::Greedy).await, Vec::new());
    let error = loop {
        match greedy.watch(WatchRequest::default()).await {
            Ok(watch) => open.push(watch),
            Err(error) => break error,
        }
    };
    assert_eq!((open.len(), reason(&error).as_str()), (28, "OVERLOADED"));
    assert!(error.message().starts_with("user greedy already holds 28 of 32 watchers"), "{error}");
    node.client(User::Good).await.watch(WatchRequest::default()).await.expect("there is room");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_with_many_snapshots_loses_only_its_own() {
    let node = SharedNode::start(&[]).await;
    let (mut good, mut greedy) = (node.client(User::Good).await, node.client(User::Greedy).await);
    for key in ["a", "b"] {
        good.put(put(key, "1")).await.expect("stored");
    }
    let page = |page_token| RangeRequest {
        limit: Some(1),
        consistency: Consistency::Snapshot.into(),
        page_token,
        ..RangeRequest::default()
    };
    let kept = good.range(page(String::new())).await.expect("a page").into_inner().next_page_token;
    let mut tokens = Vec::new();
    for _ in 0..200 {
        let first = greedy.range(page(String::new())).await.expect("a page");
        tokens.push(first.into_inner().next_page_token);
    }
    good.range(page(kept)).await.expect("the other user's snapshot is kept");
    greedy.range(page(tokens[199].clone())).await.expect("the newest snapshot is kept");
    let error = greedy.range(page(tokens[0].clone())).await.expect_err("the oldest is closed");
    assert!(error.message().contains("closed because its client opened too many"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_user_cannot_take_all_connections() {
    let node = SharedNode::start(&["kvstore.http2.connections-max=32"]).await;
    let mut open = Vec::new();
    let error = loop {
        let mut client = node.client(User::Greedy).await;
        match client.put(put("k", "1")).await {
            Ok(_) => open.push(client),
            Err(error) => break error,
        }
    };
    assert!(error.message().contains("of 32 connections"), "{error}");
    assert!(error.message().starts_with("user greedy already holds"), "{error}");
    node.client(User::Good).await.put(put("k", "2")).await.expect("there is room");
}

#[cfg(target_os = "linux")] // Other systems have only one loopback address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_from_one_address_leave_room_for_other_addresses() {
    let node = SharedNode::start(&["kvstore.http2.connections-max=32"]).await;
    let mut idle = Vec::new();
    for _ in 0..64 {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 2], 0).into()).expect("a loopback address");
        idle.push(socket.connect(node.http_address()).await.expect("it listens"));
    }
    // The node accepts connections in order, so it has counted all idle ones by now.
    let response = finish(&mut begin_put(&node, User::Good, 1), b"1");
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_client_can_send_its_whole_body_and_read_the_error() {
    let node = SharedNode::start(&[]).await;
    node.disable(User::Greedy).await;
    for _ in 0..5 {
        let response = finish(&mut begin_put(&node, User::Greedy, 8 << 20), &vec![b' '; 8 << 20]);
        assert!(response.starts_with("HTTP/1.1 401 "), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_that_is_completed_after_its_user_was_disabled_is_rejected() {
    let node = SharedNode::start(&[]).await;
    let mut rest = begin_put(&node, User::Greedy, 1);
    eventually("the REST call is admitted", || async { node.charged_bytes().await > 0.0 }).await;
    let before = node.charged_bytes().await;
    let mut grpc = node.deaf_connection(Some(User::Greedy)).await.expect("it connects");
    let message = framed(false, &put("k", "1").encode_to_vec());
    grpc.call("kvstore.v1.KvService/Put", message.slice(..6), false).await;
    eventually("the gRPC call is admitted", || async { node.charged_bytes().await > before }).await;

    node.disable(User::Greedy).await;
    assert!(finish(&mut rest, b"1").starts_with("HTTP/1.1 401 "));
    grpc.calls[0].1.send_data(message.slice(6..), true).expect("the call is open");
    assert_eq!(grpc.last_error().await.expect("it fails").code(), Code::Unauthenticated);
    let found = node.client(User::Good).await.get(get("k")).await;
    assert_eq!(found.expect_err("nothing was stored").code(), Code::NotFound);
}
