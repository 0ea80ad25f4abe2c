//! Tests the `Multiplex` RPC, which carries unary calls in a stream of messages.

use kvstore_net::proto::v1::pipeline_service_client::PipelineServiceClient;
use kvstore_net::proto::v1::pipelined_result::Outcome;
use kvstore_net::proto::v1::{
    GetResponse, PipelineRequest, PipelineResponse, PipelinedCall, PutRequest, PutResponse,
    RangeRequest, RangeResponse,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status, Streaming};
use tonic_types::RpcStatusExt as _;

use super::pipeline::{call, code, metric, response};
use crate::support::node::{TestNode, get, put, reason, text};

struct Stream {
    requests: mpsc::Sender<PipelineRequest>,
    responses: Streaming<PipelineResponse>,
    has_sequences: bool,
    sent: usize,
    epochs: Vec<u64>,
}

impl Stream {
    async fn open(node: &TestNode, is_ordered: bool) -> Self {
        let (requests, receiver) = mpsc::channel(1);
        let mut request = Request::new(ReceiverStream::new(receiver));
        if is_ordered {
            request.metadata_mut().insert("kvstore-ordered", "1".parse().expect("ASCII"));
        }

        let mut client = PipelineServiceClient::new(node.channel().await);
        let response = client.multiplex(request).await.expect("headers before the first call");
        let has_sequences = response.metadata().contains_key("kvstore-sequences");
        Self { requests, responses: response.into_inner(), has_sequences, sent: 0, epochs: vec![] }
    }

    /// Sends one message, and returns the outcomes in the order of its calls.
    async fn run(&mut self, calls: Vec<PipelinedCall>) -> Result<Vec<Outcome>, Status> {
        let mut outcomes = vec![None; calls.len()];
        self.requests.send(PipelineRequest { calls }).await.expect("the stream is open");

        while outcomes.contains(&None) {
            let message = self.responses.message().await?.expect("a result for each call");
            self.epochs.push(message.epoch);
            for result in message.results {
                outcomes[result.index as usize - self.sent] = result.outcome;
            }
        }
        self.sent += outcomes.len();
        Ok(outcomes.into_iter().flatten().collect())
    }

    async fn call(&mut self, call: PipelinedCall) -> Outcome {
        self.run(vec![call]).await.expect("a result").remove(0)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_are_numbered_across_messages_until_the_half_close() {
    let node = TestNode::start().await;
    let mut stream = Stream::open(&node, false).await;

    assert_eq!(code(&stream.call(call("Put", &put("a", "1"))).await), Code::Ok);
    let calls = vec![call("Get", &get("a")), call("Range", &RangeRequest::default())];
    let outcomes = stream.run(calls).await.expect("results");
    assert_eq!(text(response::<GetResponse>(&outcomes[0]).content), "1");
    assert_eq!(outcomes[1], Outcome::Declined(true));
    assert!(stream.epochs[0] > 0 && stream.epochs[1] == 0, "{:?}", stream.epochs);

    drop(stream.requests);
    assert_eq!(stream.responses.message().await.expect("no error"), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordered_stream_carries_all_operations_of_a_session_in_order() {
    let node = TestNode::start().await;
    let mut stream = Stream::open(&node, true).await;

    let large = format!("\"{}\"", "x".repeat(100_000));
    let mut calls: Vec<_> = (0..100).map(|it| call("Put", &put("a", it.to_string()))).collect();
    calls.extend([
        call("Get", &get("a")),
        call("Put", &put("b", &large)),
        call("Get", &get("b")),
        call("Range", &RangeRequest::default()),
        call("Watch", &()),
    ]);

    let outcomes = stream.run(calls).await.expect("results");
    assert_eq!(text(response::<GetResponse>(&outcomes[100]).content), "99");
    assert!(text(response::<GetResponse>(&outcomes[102]).content) == large);
    assert_eq!(response::<RangeResponse>(&outcomes[103]).items.len(), 2);
    assert_eq!(code(&outcomes[104]), Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_call_has_its_own_trace_id() {
    let node = TestNode::start().await;
    let traces = ["a", "b"].map(|digit| digit.repeat(32));
    let traced = |trace| PipelinedCall {
        traceparent: format!("00-{trace}-00f067aa0ba902b7-00"),
        ..call("Put", &put("a", "{"))
    };

    let mut stream = Stream::open(&node, false).await;
    let outcomes = stream.run(traces.iter().map(traced).collect()).await.expect("results");
    for (outcome, trace) in outcomes.into_iter().zip(traces) {
        let Outcome::Status(status) = outcome else { panic!("{outcome:?}") };
        let encoded = prost::Message::encode_to_vec(&status);
        let status: tonic_types::Status = prost::Message::decode(&encoded[..]).expect("a status");
        assert_eq!(status.get_details_request_info().expect("an id").request_id, trace);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sequenced_id_is_applied_once_and_never_after_a_later_write() {
    let mut node = TestNode::start().await;
    let write = |number: u32| {
        let request_id = Some(format!("kvseq.{}.{number}", "5a".repeat(16)));
        call("Put", &PutRequest { request_id, ..put("a", number.to_string()) })
    };

    let mut stream = Stream::open(&node, false).await;
    assert!(stream.has_sequences);
    stream.call(write(1)).await;
    let second: PutResponse = response(&stream.call(write(2)).await);

    drop(stream);
    node.stop().await;
    node.open().await;

    let mut stream = Stream::open(&node, false).await;
    assert_eq!(code(&stream.call(write(1)).await), Code::InvalidArgument);
    assert_eq!(response::<PutResponse>(&stream.call(write(2)).await), second);
    let found: GetResponse = response(&stream.call(call("Get", &get("a"))).await);
    assert_eq!(found.version, second.version);
    assert_eq!(metric(&node, "kvstore_dedup_hits_total").await.to_string(), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sequenced_ids_wait_for_cluster_version_8() {
    let node = TestNode::with(&["kvstore.cluster.version-max=7"]).await;
    let mut stream = Stream::open(&node, false).await;
    assert!(!stream.has_sequences);

    let request_id = Some(format!("kvseq.{}.1", "5a".repeat(16)));
    let outcome = stream.call(call("Put", &PutRequest { request_id, ..put("a", "1") })).await;
    assert_eq!(code(&outcome), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_message_and_stopping_node_end_the_stream_with_a_reason() {
    let mut node = TestNode::start().await;
    let mut stream = Stream::open(&node, false).await;
    let too_many = stream.run(vec![call("Get", &get("a")); 257]).await;
    assert_eq!(reason(&too_many.expect_err("too many calls")), "LIMIT_EXCEEDED");

    let mut stream = Stream::open(&node, false).await;
    let (end, ()) = tokio::join!(stream.responses.message(), node.stop());
    assert_eq!(reason(&end.expect_err("the node stops")), "NOT_SERVING");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_that_does_not_read_keeps_no_request_slots() {
    let node = TestNode::with(&["kvstore.limits.in-flight-requests=16"]).await;
    let mut client = node.client().await;
    client.put(put("large", format!("\"{}\"", "x".repeat(30_000)))).await.expect("stored");

    // The responses to the gets exceed the flow-control window, so the transport stops.
    let stream = Stream::open(&node, false).await;
    let mut calls: Vec<_> = (0..13).map(|it| call("Put", &put(format!("k{it}"), "1"))).collect();
    calls.extend(vec![call("Get", &get("large")); 240]);
    stream.requests.send(PipelineRequest { calls }).await.expect("the stream is open");

    let writes: Vec<_> = (0..14).map(|it| call("Put", &put(format!("o{it}"), "1"))).collect();
    let mut other = Stream::open(&node, false).await;
    let are_admitted = async {
        while client.get(get("k12")).await.is_err() {}
        while other
            .run(writes.clone())
            .await
            .expect("results")
            .iter()
            .any(|it| code(it) != Code::Ok)
        {}
    };
    let limit = std::time::Duration::from_secs(30);
    tokio::time::timeout(limit, are_admitted).await.expect("the slots were released");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_streams_leave_memory_for_sessions() {
    let node = TestNode::with(&["kvstore.limits.in-flight-size=32MB"]).await;
    let mut client = PipelineServiceClient::new(node.channel().await);

    let mut streams = Vec::new();
    let rejection = loop {
        match client.multiplex(tokio_stream::pending()).await {
            Ok(stream) => streams.push(stream),
            Err(status) => break status,
        }
    };
    assert_eq!(reason(&rejection), "OVERLOADED");
    assert!((60..86).contains(&streams.len()), "{} streams", streams.len());

    let mut session = Stream::open(&node, true).await;
    assert_eq!(code(&session.call(call("Put", &put("a", "1"))).await), Code::Ok);
}
