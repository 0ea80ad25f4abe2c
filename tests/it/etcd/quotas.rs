//! Tests that quotas apply to the writes of the etcd API.

use kvstore_net::proto::etcd::etcdserverpb::request_op::Request;
use tonic::Code;

use super::support::{EtcdNode, assert_error, delete, get, put, txn};
use crate::support::cli::kvstore;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_tenant_can_only_read_and_delete() {
    let etcd = EtcdNode::start().await;
    let mut kv = etcd.kv().await;
    kv.put(put("/t/a/1", [0; 100])).await.expect("stored");
    kvstore(&etcd.node, &["quota", "set", "--pattern=/t/*/", "--max-bytes=100", "--yes"], b"")
        .done();

    let no_space = "mvcc: database space exceeded";
    let in_txn = txn([Request::RequestPut(put("/t/a/2", "x"))]);
    assert_error(kv.put(put("/t/a/2", "x")).await, Code::ResourceExhausted, no_space);
    assert_error(kv.txn(in_txn).await, Code::ResourceExhausted, no_space);
    assert_eq!(kvstore(&etcd.node, &["quota", "tenants", "-o", "json"], b"").json()["full"], true);

    let metrics = reqwest::get(etcd.node.url("/actuator/prometheus")).await.expect("a response");
    let metrics = metrics.text().await.expect("text");
    assert!(metrics.contains(r#"kvstore_operations_total{op="put",outcome="invalid"} 1"#));

    kv.put(put("/t/b/1", "x")).await.expect("another tenant may write");
    kv.range(get("/t/a/1")).await.expect("read");
    kv.delete_range(delete("/t/a/1", "")).await.expect("deleted");
    kv.put(put("/t/a/2", "x")).await.expect("writes resume");
}
