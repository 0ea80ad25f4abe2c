//! The requests that have gained a comment: their version check and their conversions.

use prost::Message as _;

use super::fake::FakeNode;
use super::{SHORT, client};
use crate::proto::working::v1 as pb;

macro_rules! commented {
    ($request:ident) => {
        pb::$request { comment: Some("why".to_owned()), ..Default::default() }
    };
}

#[tokio::test]
async fn comments_are_sent_only_from_cluster_version_6() {
    let node = FakeNode::start(&[]);
    let ring = |cluster_version| pb::GetRingResponse { cluster_version, ..Default::default() };
    node.state.lock().ring = Some(ring(5));

    // The cached result of the check for version 3 must not admit a comment.
    let client = client(&[&node.endpoint]);
    client.require_version_3().await.expect("version 5 is enough");

    let hasty = client.with_timeout(SHORT * 2);
    for (method, failure) in [
        ("Put", hasty.put_message(&commented!(PutRequest)).await.err()),
        ("Delete", hasty.delete_message(&commented!(DeleteRequest)).await.err()),
        ("Patch", hasty.patch_message(&commented!(PatchRequest)).await.err()),
        ("BatchPut", hasty.batch_put_message(&commented!(BatchPutRequest)).await.err()),
        ("Txn", hasty.txn_message(&commented!(TxnRequest)).await.err()),
        ("DeleteRange", hasty.delete_range_message(&commented!(DeleteRangeRequest)).await.err()),
    ] {
        assert!(failure.is_some_and(|it| !it.maybe_applied), "{method}");
        assert!(node.take(method).is_empty(), "{method}");
    }

    node.state.lock().ring = Some(ring(6));
    client.put_message(&commented!(PutRequest)).await.expect("stored");
}

#[test]
fn conversions_move_every_released_field() {
    let put = pb::PutRequest {
        key: "k".to_owned(),
        content: Some(pb::put_request::Content::Raw(vec![1].into())),
        ttl: Some(2),
        keep_ttl: true,
        lease: Some(3),
        if_version: Some(4),
        request_id: Some("id".to_owned()),
        comment: None,
        if_exists: false,
    };
    let encoded = put.encode_to_vec();
    let key_address = put.key.as_ptr();

    let released = put.into_released();
    assert_eq!((&released.encode_to_vec(), released.key.as_ptr()), (&encoded, key_address));

    let working = pb::PutRequest::from(released);
    assert_eq!((&working.encode_to_vec(), working.key.as_ptr()), (&encoded, key_address));
}
