//! Tests that indexes follow the writes of the etcd API.

use kvstore_net::proto::etcd::etcdserverpb::kv_client::KvClient;
use kvstore_net::proto::etcd::etcdserverpb::{DeleteRangeRequest, PutRequest};
use serde_json::json;

use super::support::EtcdNode;
use crate::support::indexes::RestClient;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn index_follows_etcd_writes() {
    let etcd = EtcdNode::start().await;
    let native = RestClient::of(&etcd.node);
    let mut kv = KvClient::new(etcd.channel().await);
    let put = |key: &'static str, rank: u32| {
        let value = json!({"rank": rank}).to_string().into();
        PutRequest { key: key.into(), value, ..PutRequest::default() }
    };
    let ordered = json!({"orderBy": "/rank"});

    kv.put(put("a", 2)).await.expect("stored");
    kv.put(put("b", 1)).await.expect("stored");
    native.build(&json!({"name": "by-rank", "fields": ["/rank"]})).await;
    assert_eq!(native.keys(&ordered).await, "b a");

    kv.put(put("c", 3)).await.expect("stored");
    kv.put(put("b", 4)).await.expect("stored");
    let delete = DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() };
    kv.delete_range(delete).await.expect("deleted");
    assert_eq!(native.keys(&ordered).await, "c b");
}
