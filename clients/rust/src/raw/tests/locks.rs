//! The default TTL of locks, and acquisitions at a node that fails between two steps.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use tonic::Code;

use super::fake::{FakeNode, Step};
use super::{LONG, SHORT, client, eventually};
use crate::proto::v1::{
    Event, EventKind, GetRingResponse, GrantLeaseResponse, Item, WatchResponse,
};

fn start(script: &[Step]) -> Arc<FakeNode> {
    let node = FakeNode::start(script);
    node.state.lock().ring = Some(GetRingResponse::default());
    node
}

#[tokio::test]
async fn valid_header_sets_only_the_default_ttl() -> crate::Result<()> {
    for (header, expected) in [
        (None, 10),
        (Some("50"), 50),
        (Some("3600"), 3600),
        (Some("3601"), 10),
        (Some("9"), 10),
        (Some("50s"), 10),
    ] {
        let node = start(&[]);
        node.state.lock().lock_ttl = header;
        let client =
            crate::Client::builder().endpoints([node.endpoint.url()]).timeout(LONG).build()?;

        assert_eq!(client.lock("l").await?.lease().ttl().as_secs(), expected, "{header:?}");
        let explicit = Duration::from_secs(10);
        assert_eq!(client.lock("l").ttl(explicit).await?.lease().ttl(), explicit);
    }
    Ok(())
}

#[tokio::test]
async fn first_grant_is_retried_while_the_node_responds() {
    let node = start(&[Step::Reject(Code::DeadlineExceeded, "DEADLINE_EXCEEDED"); 2]);
    let client = client(&[&node.endpoint]);

    client.lock("l", "1", 600, pending()).await.expect("no error").expect("the lock");
    assert_eq!(node.take("GrantLease").len(), 3);
}

#[tokio::test]
async fn put_at_a_frozen_node_is_repeated_with_the_same_request_id() {
    let frozen = start(&[Step::Succeed, Step::Freeze]);
    let healthy = start(&[]);
    let client = client(&[&frozen.endpoint, &healthy.endpoint]).failing_over_within(SHORT * 4);

    client.lock("l", "1", 600, pending()).await.expect("no error").expect("the lock");
    assert_eq!(frozen.take("Put")[0].message, healthy.take("Put")[0].message);
}

#[tokio::test]
async fn waiter_revokes_its_abandoned_lease_if_that_holds_the_lock() {
    let grant = |id| Step::Respond(GrantLeaseResponse { id }.encode_to_vec().leak());
    let timeout = Step::Reject(Code::DeadlineExceeded, "DEADLINE_EXCEEDED");
    let item = Some(Item { lease: Some(1), ..Item::default() });
    let events = vec![Event { kind: EventKind::Put.into(), item }];
    let state = WatchResponse { events, token: "t".into(), reset: false };

    // The first put and its cleanup time out, and the second put finds the first lease's key.
    let node = start(&[grant(1), timeout, timeout, grant(2)]);
    node.script(&[
        Step::Reject(Code::Aborted, "VERSION_MISMATCH"),
        Step::Respond(state.encode_to_vec().leak()),
    ]);

    let mut revocations = Vec::new();
    let revoked_again = eventually("a second revocation", async || {
        revocations.extend(node.take("RevokeLease"));
        revocations.len() >= 2
    });
    client(&[&node.endpoint]).lock("l", "1", 600, revoked_again).await.expect("no error");
    assert_eq!(revocations[0].message, revocations[1].message);
}
