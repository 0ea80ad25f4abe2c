//! Calls on a `Multiplex` stream, whose node the test plays. `clients/pipelining` tests the rules
//! that all clients share.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use futures::future::join_all;
use h2::{RecvStream, SendStream};
use http::Response;
use prost::Message as _;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::Code;

use super::fake::{FakeNode, frame};
use super::{LONG, SHORT, client, config, eventually, get, put, skip};
use crate::proto::v1::pipelined_result::Outcome;
use crate::proto::v1::put_request::Content;
use crate::proto::v1::{
    PipelineRequest, PipelineResponse, PipelinedCall, PipelinedResult, PutRequest,
};
use crate::raw::{Client, Config, Failure, Trace};

/// The node's end of a stream.
struct NodeStream {
    requests: RecvStream,
    received: BytesMut,
    responses: SendStream<Bytes>,
    next_index: u32,
}

impl NodeStream {
    /// Waits for the next stream, and sends its response headers.
    async fn accept(node: &FakeNode) -> Self {
        let (requests, mut responder) = node.next_stream().await;
        let head = Response::builder().header("content-type", "application/grpc").body(());
        let responses = responder.send_response(head.expect("valid"), false).expect("sent");
        Self { requests, received: BytesMut::new(), responses, next_index: 0 }
    }

    /// Returns the calls of the next message, or `None` after a half-close.
    async fn read(&mut self) -> Option<Vec<PipelinedCall>> {
        loop {
            if let Some(mut length) = self.received.get(1..5)
                && let end = 5 + length.get_u32() as usize
                && self.received.len() >= end
            {
                let message = PipelineRequest::decode(&self.received.split_to(end)[5..]);
                return Some(message.expect("a valid message").calls);
            }
            let data = timeout(LONG, self.requests.data()).await.expect("data")?.expect("no reset");
            self.requests.flow_control().release_capacity(data.len()).expect("released");
            self.received.extend(data);
        }
    }

    /// Gives each call of the next message an empty response, and returns the calls.
    async fn serve(&mut self) -> Vec<PipelinedCall> {
        let calls = self.read().await.expect("a message");
        let result = |_| {
            self.next_index += 1;
            let outcome = Some(Outcome::Response(Bytes::new()));
            PipelinedResult { index: self.next_index - 1, outcome }
        };
        let message = PipelineResponse { results: calls.iter().map(result).collect(), epoch: 0 };
        self.responses.send_data(frame(&message.encode_to_vec()), false).expect("sent");
        calls
    }
}

fn start_node() -> Arc<FakeNode> {
    let node = FakeNode::start(&[]);
    node.state.lock().streams = Some(Vec::new());
    node
}

fn start_put(client: &Client, request: PutRequest) -> JoinHandle<Result<(), Failure>> {
    let client = client.clone();
    tokio::spawn(async move { client.put(request).await.map(drop) })
}

async fn stored(put: JoinHandle<Result<(), Failure>>) {
    put.await.expect("no panic").expect("stored");
}

/// Returns a client whose first stream has carried a call.
async fn streaming() -> (Arc<FakeNode>, Client, NodeStream) {
    let node = start_node();
    let client = client(&[&node.endpoint]);
    let first = start_put(&client, put("first"));
    let mut stream = NodeStream::accept(&node).await;
    stream.serve().await;
    stored(first).await;
    (node, client, stream)
}

#[tokio::test]
async fn first_burst_shares_full_messages() {
    let node = start_node();
    let client = client(&[&node.endpoint]);
    let puts: Vec<_> = (0..200).map(|_| start_put(&client, put("k"))).collect();

    let mut stream = NodeStream::accept(&node).await;
    assert_eq!([stream.serve().await.len(), stream.serve().await.len()], [128, 72]);
    join_all(puts.into_iter().map(stored)).await;
    assert!(node.take("Put").is_empty());
}

#[tokio::test]
async fn calls_need_no_timer() {
    let (_node, client, mut stream) = streaming().await;
    tokio::time::pause();
    // A blocking task keeps the paused clock from advancing.
    let (_finish, finished) = std::sync::mpsc::sync_channel::<()>(0);
    tokio::task::spawn_blocking(move || finished.recv_timeout(LONG));
    let started = tokio::time::Instant::now();

    let puts: Vec<_> = (0..20).map(|_| start_put(&client, put("k"))).collect();
    assert_eq!(stream.serve().await.len(), 20);
    join_all(puts.into_iter().map(stored)).await;
    assert_eq!(started.elapsed(), Duration::ZERO);
}

#[tokio::test]
async fn trace_headers_travel_with_their_call_and_other_headers_make_it_unary() {
    let (node, client, mut stream) = streaming().await;
    let traced = client.with_header("traceparent", "00-1").expect("valid");
    let traced = traced.with_header("tracestate", "a=b").expect("valid");
    let puts = [start_put(&traced, put("k")), start_put(&client, put("k"))];

    let calls = stream.serve().await;
    let contexts: Vec<_> = calls.iter().map(|it| (&*it.traceparent, &*it.tracestate)).collect();
    assert_eq!(contexts, [("00-1", "a=b"), ("", "")]);
    join_all(puts.map(stored)).await;

    traced.with_header("x-caller", "1").expect("valid").put(put("k")).await.expect("stored");
    assert_eq!(node.take("Put")[0].headers["traceparent"], "00-1");
}

#[tokio::test]
async fn each_call_carries_the_trace_context_of_its_hook() {
    let (node, spans) = (start_node(), AtomicUsize::new(0));
    let hook = move |method| {
        let mut trace = Trace::default();
        trace.context.parent = format!("{method}-{}", spans.fetch_add(1, Ordering::Relaxed));
        trace
    };
    let config = Config { hook: Some(Arc::new(hook)), ..config(&[&node.endpoint]) };
    let client = Client::from_config(config).expect("valid");
    let puts: Vec<_> = (0..50).map(|_| start_put(&client, put("k"))).collect();

    let mut stream = NodeStream::accept(&node).await;
    let mut parents: Vec<_> = stream.serve().await.into_iter().map(|it| it.traceparent).collect();
    join_all(puts.into_iter().map(stored)).await;
    parents.sort_by_key(|parent| (parent.len(), parent.clone()));
    assert_eq!(parents, (0..50).map(|span| format!("Put-{span}")).collect::<Vec<_>>());

    client.with_header("x-caller", "1").expect("valid").put(put("k")).await.expect("stored");
    assert_eq!(node.take("Put")[0].headers["traceparent"], "Put-50");
}

#[tokio::test]
async fn abandoned_calls_leave_the_queue_of_a_node_that_reads_nothing() {
    let (_node, client, mut stream) = streaming().await;
    let large = PutRequest { content: Some(Content::Raw(vec![0; 15_000].into())), ..put("large") };
    let puts: Vec<_> = (0..200).map(|_| start_put(&client, large.clone())).collect();
    let last = start_put(&client, put("last"));
    let window_is_full = async || stream.requests.flow_control().used_capacity() > 65_000;
    eventually("the window is full", window_is_full).await;
    puts.iter().for_each(JoinHandle::abort);
    join_all(puts).await;

    let mut received: Vec<PipelinedCall> = Vec::new();
    while received.last().is_none_or(|call| call.request.len() > 100) {
        received.extend(stream.serve().await);
    }
    stored(last).await;
    // The window, and the two messages that the transport had taken.
    assert!(received.len() <= 13, "{} calls", received.len());
}

#[tokio::test]
async fn idle_stream_is_half_closed() {
    let (_node, _client, mut stream) = streaming().await;
    assert_eq!(stream.read().await, None);
}

#[tokio::test]
async fn stream_without_headers_is_cancelled_and_later_calls_do_not_wait() {
    let node = start_node();
    let client = client(&[&node.endpoint]);
    client.put(put("k")).await.expect("it is unary after a second");
    let (mut requests, _responder) = node.next_stream().await;
    skip(Duration::from_secs(10)).await;
    timeout(LONG, requests.data()).await.expect("the stream ends");

    client.with_timeout(SHORT.mul_f64(0.9)).put(put("k")).await.expect("it does not wait");
    assert_eq!(node.take("Put").len(), 2);
}

#[tokio::test]
async fn error_page_of_a_proxy_makes_calls_unary() {
    let node = start_node();
    let client = client(&[&node.endpoint]);
    let first = start_put(&client, put("k"));
    let (_requests, mut responder) = node.next_stream().await;
    let head = Response::builder().status(400).header("content-type", "text/html").body(());
    let mut page = responder.send_response(head.expect("valid"), false).expect("sent");
    page.send_data("<html>Bad Request</html>".into(), true).expect("sent");

    stored(first).await;
    client.put(put("k")).await.expect("stored");
    assert_eq!((node.take("Put").len(), node.connections()), (2, 1));
}

#[tokio::test]
async fn stream_never_takes_the_only_capacity_of_a_connection() {
    let node = start_node();
    node.state.lock().stream_limit = Some(1);
    let client = client(&[&node.endpoint]);
    let first = start_put(&client, put("k"));
    let _stream = NodeStream::accept(&node).await;
    stored(first).await;
    assert_eq!(node.take("Put").len(), 1);
}

#[tokio::test]
async fn closing_ends_the_calls_on_a_stream() {
    let (node, client, mut stream) = streaming().await;
    let pending = start_put(&client, put("k"));
    stream.read().await.expect("the put");
    client.close();
    let failure = pending.await.expect("no panic").expect_err("closed");
    assert_eq!(failure.word(), "OUTCOME_UNKNOWN");
    assert_eq!(client.get(get("k")).await.expect_err("closed").code, Code::Cancelled);
    drop(stream);
    eventually("the connection closes", async || node.connections() == 0).await;
}

#[tokio::test]
async fn client_for_tools_opens_no_stream() {
    let node = start_node();
    Client::new([node.endpoint.clone()], LONG).put(put("k")).await.expect("stored");
    assert_eq!(node.state.lock().streams.as_ref().map(Vec::len), Some(0));
}
