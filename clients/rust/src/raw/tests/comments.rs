//! The version check of requests with a comment.

use super::fake::FakeNode;
use super::{SHORT, client};
use crate::proto::v1 as pb;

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
        ("Put", hasty.put(commented!(PutRequest)).await.err()),
        ("Delete", hasty.delete(commented!(DeleteRequest)).await.err()),
        ("Patch", hasty.patch(commented!(PatchRequest)).await.err()),
        ("BatchPut", hasty.batch_put(commented!(BatchPutRequest)).await.err()),
        ("Txn", hasty.txn(commented!(TxnRequest)).await.err()),
        ("DeleteRange", hasty.delete_range(commented!(DeleteRangeRequest)).await.err()),
    ] {
        assert!(failure.is_some_and(|it| !it.maybe_applied), "{method}");
        assert!(node.take(method).is_empty(), "{method}");
    }

    node.state.lock().ring = Some(ring(6));
    client.put(commented!(PutRequest)).await.expect("stored");
}
