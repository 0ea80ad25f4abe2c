//! The quota error, the pages of an aggregation, and the checks for cluster version 6.

use std::sync::Arc;

use prost::Message;
use tonic::Code;

use super::fake::{FakeNode, Step};
use super::{SHORT, client, put};
use crate::proto::v1 as pb;
use crate::{Error, ErrorKind};

pub(super) fn node_with_version(cluster_version: u32, script: &[Step]) -> Arc<FakeNode> {
    let node = FakeNode::start(script);
    node.state.lock().ring = Some(pb::GetRingResponse { cluster_version, ..Default::default() });
    node
}

fn respond(message: &impl Message) -> Step {
    Step::Respond(message.encode_to_vec().leak())
}

fn time_query() -> pb::QueryRequest {
    pb::QueryRequest { as_time: vec!["/placed".to_owned()], ..Default::default() }
}

#[tokio::test]
async fn quota_error_is_final_and_keeps_the_endpoint() {
    let node = FakeNode::start(&[]);
    let spare = FakeNode::start(&[]);
    let client = client(&[&node.endpoint, &spare.endpoint]);

    // A quota on all keys has an empty tenant.
    for tenant in ["tenants/acme/", ""] {
        node.script(&[Step::OverQuota(tenant)]);
        let error = Error::from(client.put(put("k")).await.expect_err("the tenant is full"));
        assert_eq!((error.kind(), error.tenant()), (ErrorKind::QuotaExceeded, Some(tenant)));
    }

    node.script(&[Step::PartlyOverQuota]);
    let error = Error::from(client.put(put("k")).await.expect_err("a partial write is final"));
    assert_eq!(error.kind(), ErrorKind::OutcomeUnknown);
    assert!(spare.take("Put").is_empty());

    node.script(&[Step::Reject(Code::ResourceExhausted, "QUOTA")]);
    client.put(put("k")).await.expect("a limit without a tenant is retried");
}

#[tokio::test]
async fn requests_are_not_sent_below_cluster_version_6() {
    let node = node_with_version(5, &[]);
    let client = client(&[&node.endpoint]).with_timeout(SHORT * 2);

    let test = Some(pb::membership_test::Test::ContainsAny("[1]".to_owned()));
    let membership = vec![pb::MembershipTest { pointer: "/tags".to_owned(), test }];
    let index = pb::CreateIndexRequest { pattern: "t/*/".to_owned(), ..Default::default() };
    let failures = tokio::join!(
        async { client.query(time_query()).await.err() },
        async { client.query(pb::QueryRequest { membership, ..Default::default() }).await.err() },
        async { client.create_index(index).await.err() },
        async { client.aggregate(pb::AggregateRequest::default()).await.err() },
        async { client.set_quota(pb::SetQuotaRequest::default()).await.err() },
    );

    assert!(<[_; 5]>::from(failures).iter().all(Option::is_some));
    for method in ["Query", "CreateIndex", "Aggregate", "SetQuota"] {
        assert!(node.take(method).is_empty(), "{method}");
    }
}

#[tokio::test]
async fn page_of_a_node_that_ignores_as_time_is_rejected() {
    let page = |query_version| respond(&pb::QueryResponse { query_version, ..Default::default() });
    let node = node_with_version(6, &[page(3), page(2)]);
    let client = client(&[&node.endpoint]);

    client.query(time_query()).await.expect("the node compares times");
    assert!(client.query(time_query()).await.expect_err("the node is too old").is_unsupported());
}

#[tokio::test]
async fn aggregation_follows_tokens() {
    let groups = vec![pb::AggregateGroup { count: 7, ..Default::default() }];
    let first = pb::AggregateResponse { next_page_token: "more".to_owned(), ..Default::default() };
    let last = pb::AggregateResponse { groups: groups.clone(), ..Default::default() };
    let node = node_with_version(6, &[respond(&first), respond(&last)]);

    let builder = crate::Client::builder().endpoints([node.endpoint.url()]).routing(false);
    let client = builder.build().expect("a valid configuration");
    assert_eq!(client.aggregate().await.expect("the totals"), groups);

    let request = pb::AggregateRequest::decode(node.take("Aggregate").remove(1).message);
    assert_eq!(request.expect("a valid request").page_token, "more");
}
