//! The usage and activity of keys that etcd's clients write.

use kvstore_net::proto::etcd::etcdserverpb::request_op::Request;
use kvstore_net::proto::etcd::etcdserverpb::watch_client::WatchClient;
use kvstore_net::proto::etcd::etcdserverpb::watch_request::RequestUnion;
use kvstore_net::proto::etcd::etcdserverpb::{WatchCreateRequest, WatchRequest};

use super::support::{EtcdNode, bytes, get, put, txn};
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_counts_for_its_key() {
    let etcd = EtcdNode::start().await;
    let create = WatchCreateRequest { key: bytes("/ä/pods/"), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };

    let mut client = WatchClient::new(etcd.channel().await);
    let response = client.watch(futures::stream::iter([request])).await.expect("a stream");
    let created = response.into_inner().message().await.expect("a response");
    assert!(created.is_some_and(|it| it.created));

    assert!(kvstore(&etcd.node, &["etcd", "activity"], b"").done().contains("  /ä/pods/\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_quota_limits_a_tenant_whose_name_is_not_ascii() {
    let etcd = EtcdNode::start().await;
    let mut kv = etcd.kv().await;
    let quota = |arguments: &[&str]| {
        kvstore(&etcd.node, &[&["etcd", "quota"][..], arguments].concat(), b"").done()
    };

    for (scope, name, tenant) in [
        ("--prefix=tenants/müller/", "tenants/müller/", "tenants/müller/"),
        ("--pattern=büros/*/", "büros/*/", "büros/köln/"),
    ] {
        let created = quota(&["set", scope, "--max-keys=1"]);
        assert_eq!(created, format!("quota of {name} created: 1 key, ready\n"));
        assert!(quota(&["list"]).contains(name));

        kv.put(put(format!("{tenant}1"), "a")).await.expect("within the quota");
        let rejected = kv.put(put(format!("{tenant}2"), "b")).await.expect_err("over the quota");
        assert!(rejected.message().contains("database space exceeded"), "{rejected}");
        assert!(quota(&["tenants", tenant]).contains(tenant));

        assert_eq!(quota(&["delete", scope]), format!("quota of {name} deleted\n"));
    }
}
