//! Waiting for an index, and nodes that lack a service.

use prost::Message as _;
use tokio::time::Instant;
use tonic::Code;

use super::fake::{FakeNode, Step};
use super::{SHORT, client};
use crate::proto::v1::{
    CreateIndexRequest, DropIndexRequest, Index, ListIndexesRequest, ListIndexesResponse,
    QueryRequest,
};

fn building() -> Index {
    Index { name: "by-age".to_owned(), fields: vec!["/age".to_owned()], ..Index::default() }
}

fn listing(index: Index) -> Step {
    Step::Respond(ListIndexesResponse { indexes: vec![index] }.encode_to_vec().leak())
}

#[tokio::test]
async fn node_without_the_service_is_reported_as_unsupported() {
    let node = FakeNode::start(&[Step::Bare(Code::Unimplemented); 4]);
    let client = client(&[&node.endpoint]);

    for result in [
        client.query(QueryRequest::default()).await.map(drop),
        client.create_index(CreateIndexRequest::default()).await.map(drop),
        client.list_indexes(ListIndexesRequest::default()).await.map(drop),
        client.drop_index(DropIndexRequest::default()).await.map(drop),
    ] {
        let failure = result.expect_err("the node lacks the service");
        assert!(failure.is_unsupported() && !failure.maybe_applied, "{failure}");
    }
}

#[tokio::test]
async fn wait_outlasts_failed_polls() {
    let ready = Index { ready: true, ..building() };
    let node = FakeNode::start(&[
        Step::Reject(Code::DeadlineExceeded, "DEADLINE_EXCEEDED"),
        Step::Disconnect,
        listing(building()),
        listing(ready.clone()),
    ]);
    let client = client(&[&node.endpoint]);

    let mut polls = Vec::new();
    let index = client.wait_for_index(building(), |poll| polls.push(poll.is_ok())).await;
    assert_eq!(index.expect("the build finishes"), ready);
    assert_eq!(polls, [false, true]);
}

#[tokio::test]
async fn wait_ends_if_the_index_is_dropped_or_replaced_or_the_user_is_rejected() {
    let replaced = Index { ready: true, fields: vec!["/name".to_owned()], ..building() };
    for (step, code) in [
        (Step::Succeed, Code::FailedPrecondition),
        (listing(replaced), Code::FailedPrecondition),
        (Step::Reject(Code::PermissionDenied, "NOT_ALLOWED"), Code::PermissionDenied),
    ] {
        let node = FakeNode::start(&[step]);
        let result = client(&[&node.endpoint]).wait_for_index(building(), |_| {}).await;
        assert_eq!(result.expect_err("the wait fails").code, code);
    }
}

#[tokio::test]
async fn wait_ends_at_the_deadline() {
    let node = FakeNode::start(&[listing(building()); 20]);
    let client = client(&[&node.endpoint]).with_deadline(Instant::now() + SHORT);

    let failure = client.wait_for_index(building(), |_| {}).await.expect_err("it is never ready");
    assert_eq!(failure.code, Code::DeadlineExceeded);
    assert!(failure.message.contains("its build continues"), "{failure}");
}
