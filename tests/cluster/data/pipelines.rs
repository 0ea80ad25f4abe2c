//! Tests that the calls of a pipeline do not wait for each other.

use kvstore_net::proto::v1::pipeline_service_client::PipelineServiceClient;
use kvstore_net::proto::v1::pipelined_result::Outcome;
use kvstore_net::proto::v1::{
    Consistency, GetRequest, PipelineRequest, PipelinedCall, PutRequest, put_request,
};
use prost::Message;
use tonic::Code;

use crate::support::cluster::{Cluster, Setup};
use crate::support::process::{Process, channel};
use crate::support::scenario::TURN;

fn call(method: &str, request: &impl Message, timeout_ms: u32) -> PipelinedCall {
    let mut call = PipelinedCall::default();
    method.clone_into(&mut call.method);
    call.request = request.encode_to_vec().into();
    call.timeout_ms = timeout_ms;
    call
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn calls_without_a_quorum_keep_their_deadlines_and_delay_no_other_call() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(3).whole().with(&[("KVSTORE_RAFT_ELECTIONTIMEOUT", "5s")]);
    let cluster = Cluster::start(&setup).await;
    let leader = cluster.leader_of(0).await.expect("a leader");
    let followers = || (0..3).filter(|node| *node != leader).map(|node| &cluster.nodes[node]);

    let content = Some(put_request::Content::Value("1".to_owned()));
    let put = PutRequest { key: "a".to_owned(), content, ..PutRequest::default() };
    let get =
        GetRequest { key: "b".to_owned(), consistency: Consistency::Stale.into(), pointer: None };
    let request = PipelineRequest {
        calls: vec![call("Put", &put, 30_000), call("Put", &put, 300), call("Get", &get, 30_000)],
    };

    let channel = channel(cluster.nodes[leader].grpc).await.expect("it listens");
    followers().for_each(Process::pause);
    let response = PipelineServiceClient::new(channel).pipeline(request).await;
    let mut messages = response.expect("a stream").into_inner();

    let mut results = Vec::new();
    while let Some(message) = messages.message().await.expect("results") {
        results.extend(message.results.into_iter().map(|result| match result.outcome {
            Some(Outcome::Status(status)) => (result.index, Code::from(status.code)),
            _ => (result.index, Code::Ok),
        }));
        if results.len() == 2 {
            followers().for_each(Process::resume);
        }
    }
    assert_eq!(results, [(2, Code::NotFound), (1, Code::DeadlineExceeded), (0, Code::Ok)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn each_call_counts_as_a_request_in_flight() {
    let _turn = TURN.lock().await;
    let settings =
        [("KVSTORE_RAFT_ELECTIONTIMEOUT", "5s"), ("KVSTORE_LIMITS_INFLIGHTREQUESTS", "16")];
    let cluster = Cluster::start(&Setup::of(3).whole().with(&settings)).await;
    let leader = cluster.leader_of(0).await.expect("a leader");
    let followers = || (0..3).filter(|node| *node != leader).map(|node| &cluster.nodes[node]);

    let content = Some(put_request::Content::Value("1".to_owned()));
    let put =
        call("Put", &PutRequest { key: "a".to_owned(), content, ..Default::default() }, 30_000);
    let channel = channel(cluster.nodes[leader].grpc).await.expect("it listens");
    let mut client = PipelineServiceClient::new(channel);

    // One client may use seven eighths of the limit. The second round shows that the slots were released.
    for _ in 0..2 {
        followers().for_each(Process::pause);
        let response = client.pipeline(PipelineRequest { calls: vec![put.clone(); 20] }).await;
        let mut messages = response.expect("a stream").into_inner();

        let mut codes = Vec::new();
        while let Some(message) = messages.message().await.expect("results") {
            codes.extend(message.results.into_iter().map(|result| match result.outcome {
                Some(Outcome::Status(status)) => Code::from(status.code),
                _ => Code::Ok,
            }));
            if codes.len() >= 6 {
                followers().for_each(Process::resume);
            }
        }
        assert_eq!(codes, [&[Code::ResourceExhausted; 6][..], &[Code::Ok; 14]].concat());
    }
}
