//! The quota error, and the pages of an aggregation.

use prost::Message;
use tonic::Code;

use super::fake::{FakeNode, Step};
use super::{client, put};
use crate::proto::v1 as pb;
use crate::{Error, ErrorKind};

fn respond(message: &impl Message) -> Step {
    Step::Respond(message.encode_to_vec().leak())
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
async fn aggregation_follows_tokens() {
    let groups = vec![pb::AggregateGroup { count: 7, ..Default::default() }];
    let first = pb::AggregateResponse { next_page_token: "more".to_owned(), ..Default::default() };
    let last = pb::AggregateResponse { groups: groups.clone(), ..Default::default() };
    let node = FakeNode::start(&[respond(&first), respond(&last)]);

    let builder = crate::Client::builder().endpoints([node.endpoint.url()]).routing(false);
    let client = builder.build().expect("a valid configuration");
    assert_eq!(client.aggregate().await.expect("the totals"), groups);

    let request = pb::AggregateRequest::decode(node.take("Aggregate").remove(1).message);
    assert_eq!(request.expect("a valid request").page_token, "more");
}
