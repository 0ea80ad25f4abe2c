//! Tests the `Pipeline` RPC, which carries independent unary calls in one request.

use std::collections::BTreeMap;

use kvstore_net::proto::v1::pipeline_service_client::PipelineServiceClient;
use kvstore_net::proto::v1::pipelined_result::Outcome;
use kvstore_net::proto::v1::{
    DeleteRequest, DeleteResponse, GetResponse, PatchRequest, PipelineRequest, PipelinedCall,
    PutRequest, RangeRequest, TouchRequest, patch_request,
};
use prost::Message;
use tonic::{Code, Status};

use crate::support::node::{TestNode, get, put, reason, text};

pub(super) fn call(method: &str, request: &impl Message) -> PipelinedCall {
    let mut call = PipelinedCall::default();
    method.clone_into(&mut call.method);
    call.request = request.encode_to_vec().into();
    call
}

/// Returns the outcomes in the order of the calls.
async fn run(node: &TestNode, calls: Vec<PipelinedCall>) -> Result<Vec<Outcome>, Status> {
    let count = calls.len();
    let request = PipelineRequest { calls };
    let mut client = PipelineServiceClient::new(node.channel().await);
    let mut messages = client.pipeline(request).await?.into_inner();

    let mut outcomes = BTreeMap::new();
    while let Some(message) = messages.message().await? {
        for result in message.results {
            let previous = outcomes.insert(result.index, result.outcome.expect("an outcome"));
            assert_eq!(previous, None, "call {} has two results", result.index);
        }
    }
    assert_eq!(outcomes.len(), count);
    Ok(outcomes.into_values().collect())
}

pub(super) fn response<M: Message + Default>(outcome: &Outcome) -> M {
    let Outcome::Response(encoded) = outcome else { panic!("{outcome:?}") };
    M::decode(&encoded[..]).expect("the method's response")
}

pub(super) fn code(outcome: &Outcome) -> Code {
    if let Outcome::Status(status) = outcome { status.code.into() } else { Code::Ok }
}

pub(super) async fn metric(node: &TestNode, series: &str) -> f64 {
    let page = reqwest::get(node.url("/actuator/prometheus")).await.expect("a response");
    let page = page.text().await.expect("text");
    let line = page.lines().find_map(|line| line.strip_prefix(series));
    line.unwrap_or_else(|| panic!("no {series}")).trim().parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_call_has_the_result_of_its_unary_rpc() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    for key in ["read", "deleted", "patched", "touched", "guarded"] {
        let stored = client.put(put(key, "{}")).await.expect("stored");
        assert!(stored.metadata().contains_key("kvstore-pipeline"), "the node offers pipelining");
    }

    let merge = Some(patch_request::Patch::Merge(r#"{"a":1}"#.to_owned()));
    let guarded = PutRequest { if_version: Some(0), ..put("guarded", "2") };
    let mut malformed = call("Get", &());
    malformed.request = vec![0xff].into();
    let calls = vec![
        call("Get", &get("read")),
        call("Put", &put("new", "1")),
        call("Delete", &DeleteRequest { key: "deleted".into(), ..Default::default() }),
        call("Patch", &PatchRequest { key: "patched".into(), patch: merge, ..Default::default() }),
        call("Touch", &TouchRequest { key: "touched".into(), ttl: Some(99), ..Default::default() }),
        call("Get", &get("missing")),
        call("Put", &put("invalid", "{")),
        call("Put", &guarded),
        malformed,
    ];
    let outcomes = run(&node, calls).await.expect("results");

    let failures = [Code::NotFound, Code::InvalidArgument, Code::Aborted, Code::InvalidArgument];
    let codes: Vec<_> = outcomes.iter().map(code).collect();
    assert_eq!(codes, [&[Code::Ok; 5][..], &failures].concat());
    assert_eq!(text(response::<GetResponse>(&outcomes[0]).content), "{}");
    assert!(response::<DeleteResponse>(&outcomes[2]).deleted);

    for (key, value) in [("new", "1"), ("patched", r#"{"a":1}"#), ("guarded", "{}")] {
        assert_eq!(text(client.get(get(key)).await.expect(key).into_inner().content), value);
    }
    assert!(client.get(get("touched")).await.expect("a key").into_inner().ttl.is_some());

    let unary = client.get(get("missing")).await.expect_err("no key");
    assert_eq!(outcomes[5], Outcome::Status(Message::decode(unary.details()).expect("a status")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_values_and_other_methods_are_declined_without_a_trace_in_the_metrics() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    for (key, bytes) in [("small", 32 << 10), ("large", (32 << 10) + 1)] {
        client.put(put(key, format!("\"{}\"", "x".repeat(bytes - 2)))).await.expect("stored");
    }

    let mut calls = vec![call("Get", &get("large")), call("Range", &RangeRequest::default())];
    calls.extend(vec![call("Get", &get("small")); 254]);
    let outcomes = run(&node, calls).await.expect("results");
    assert_eq!(outcomes[..2], [Outcome::Declined(true), Outcome::Declined(true)]);
    assert!(outcomes[2..].iter().all(|it| response::<GetResponse>(it).key == "small"));

    let stats = client.stats(kvstore_net::proto::v1::StatsRequest {}).await.expect("statistics");
    assert_eq!(stats.into_inner().operations["get"].to_string(), "254");
    assert_eq!(metric(&node, "kvstore_pipelined_calls_total").await.to_string(), "256");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_past_a_limit_starts_no_call() {
    let node = TestNode::with(&["kvstore.limits.request-size=9MB"]).await;
    let write = |bytes| call("Put", &put("key", format!("\"{}\"", "x".repeat(bytes))));

    for (calls, expected) in [(vec![], "INVALID_REQUEST"), (vec![write(1); 257], "LIMIT_EXCEEDED")]
    {
        assert_eq!(reason(&run(&node, calls).await.expect_err("too much")), expected);
    }
    let oversized = run(&node, vec![write(5 << 20); 2]).await.expect_err("too large");
    assert!(oversized.message().contains(&(9 << 20).to_string()), "{oversized}");
    assert!(oversized.message().contains("kvstore.limits.request-size"), "{oversized}");

    let missing = node.client().await.get(get("key")).await.expect_err("nothing was stored");
    assert_eq!(missing.code(), Code::NotFound);
}
