//! The usage and activity of keys that etcd's clients write.

use kvstore::proto::etcd::etcdserverpb::request_op::Request;

use super::support::{EtcdNode, get, put, txn};
use crate::support::cli::kvstore;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_and_activity_cover_etcd_requests() {
    let etcd = EtcdNode::start().await;
    let mut kv = etcd.kv().await;
    kv.put(put("/ä/pods/1", "an old revision")).await.expect("a put");
    kv.txn(txn([Request::RequestPut(put("/ä/pods/1", "abc"))])).await.expect("a write");
    kv.txn(txn([Request::RequestRange(get("/read"))])).await.expect("a read");

    let activity = kvstore(&etcd.node, &["activity", "-o", "json"], b"").json();
    assert_eq!(activity["keys"][0]["name"], "/Ã¤/pods/1");
    assert_eq!(activity["keys"][0]["readsPerSecond"], 0.0);
    assert_eq!(activity["keys"][1]["writesPerSecond"], 0.0);
    assert!(kvstore(&etcd.node, &["etcd", "activity"], b"").done().contains("  /ä/pods/1\n"));

    let usage = kvstore(&etcd.node, &["etcd", "usage", "/ä/"], b"").done();
    assert_eq!(usage.lines().nth(1), Some("15 B  100 %  1     /ä/pods/"));
}
