//! Tests the semantics of the KV service, and the native API on the same keys.

use futures::TryStreamExt as _;
use kvstore_net::proto::etcd::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvstore_net::proto::etcd::etcdserverpb::request_op::Request::{
    RequestDeleteRange, RequestPut, RequestRange, RequestTxn,
};
use kvstore_net::proto::etcd::etcdserverpb::response_op::Response;
use kvstore_net::proto::etcd::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
};
use kvstore_net::proto::v1::{self, get_response};
use tonic::Code;
use tonic::codec::CompressionEncoding;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use super::support::{
    EtcdNode, all, assert_error, bytes, delete, get, modified_at, operations, pairs, put, range,
    revision, txn,
};
use crate::support::cli::kvstore;
use crate::support::node;

const COMPACTED: &str = "mvcc: required revision has been compacted";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_change_raises_the_revision_by_one() {
    let node = EtcdNode::start().await;
    let mut kv = node.kv().await.send_compressed(CompressionEncoding::Gzip);

    let header = kv.range(all()).await.expect("read").into_inner().header.expect("a header");
    assert_eq!(header.revision, 1);
    assert!(header.cluster_id != 0 && header.member_id != 0 && header.raft_term != 0, "{header:?}");

    kv.put(put("a", "1")).await.expect("stored");
    let replaced = kv.put(PutRequest { prev_kv: true, ..put("a", "2") }).await.expect("stored");
    assert_eq!(pairs(replaced.get_ref().prev_kv.as_slice()), "a=1");
    kv.put(PutRequest { ignore_value: true, ..put("a", "") }).await.expect("stored");

    let record = kv.range(get("a")).await.expect("read").into_inner().kvs.remove(0);
    assert_eq!((record.create_revision, record.mod_revision, record.version), (2, 4, 3));
    assert_eq!(record.value, "2");

    let missed = kv.delete_range(delete("b", "")).await.expect("done").into_inner();
    assert_eq!((missed.deleted, revision(missed.header)), (0, 4));

    kv.put(put(b"a\xff\x00", b"\xfe")).await.expect("stored");
    let request = DeleteRangeRequest { prev_kv: true, ..delete("a", "b") };
    let deleted = kv.delete_range(request).await.expect("deleted").into_inner();
    assert_eq!((deleted.deleted, revision(deleted.header)), (2, 6));
    assert_eq!(pairs(&deleted.prev_kvs), r"a=2 a\xff\x00=\xfe");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ranges_are_filtered_sorted_and_limited_but_fully_counted() {
    let node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    for (key, value) in [("b", "4"), ("d", "1"), ("a", "3"), ("c", "2")] {
        kv.put(put(key, value)).await.expect("stored");
    }

    let sorted = |order: SortOrder, target: SortTarget, limit| RangeRequest {
        sort_order: order.into(),
        sort_target: target.into(),
        limit,
        ..all()
    };
    let cases = [
        (RangeRequest { limit: -1, revision: -1, ..all() }, "a=3 b=4 c=2 d=1", 4, false),
        (RangeRequest { limit: 2, keys_only: true, ..all() }, "a= b=", 4, true),
        (RangeRequest { count_only: true, ..range("b", "\0") }, "", 3, false),
        (
            RangeRequest { min_mod_revision: 3, max_create_revision: 4, ..all() },
            "a=3 d=1",
            4,
            false,
        ),
        (RangeRequest { max_mod_revision: -1, ..all() }, "", 4, false),
        (RangeRequest { revision: 3, serializable: true, ..all() }, "b=4 d=1", 2, false),
        (range("c", "a"), "", 0, false),
        (sorted(SortOrder::Descend, SortTarget::Create, 1), "c=2", 4, true),
        (sorted(SortOrder::Ascend, SortTarget::Value, 2), "d=1 c=2", 4, true),
        // Without an order, etcd sorts only the first `limit + 1` keys.
        (sorted(SortOrder::None, SortTarget::Value, 2), "c=2 a=3", 4, true),
    ];

    for (request, records, count, more) in cases {
        let found = kv.range(request.clone()).await.expect("read").into_inner();
        let summary = (pairs(&found.kvs), found.count, found.more, revision(found.header));
        assert_eq!(summary, (records.to_owned(), count, more, 5), "{request:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interleaved_lists_count_the_keys_of_their_own_revision_and_range() {
    let node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    let name = |number: i64| format!("k{number:02}");
    for number in 0..40 {
        kv.put(put(name(number), "x")).await.expect("stored");
    }
    for number in (1..40).step_by(2) {
        kv.delete_range(delete(&name(number), "")).await.expect("deleted");
    }

    // Pages may skip ahead, repeat and go back. Revision 41 has all keys, and 61 the even ones.
    for start in [0, 2, 4, 12, 12, 6, 20] {
        for (revision, end, step) in [(41, 40, 1), (61, 40, 2), (41, 30, 1), (0, 40, 2)] {
            let request = RangeRequest { revision, limit: 2, ..range(name(start), name(end)) };
            let page = kv.range(request.clone()).await.expect("read").into_inner();

            let records = format!("{}=x {}=x", name(start), name(start + step));
            let expected = (records, (end - start) / step, true);
            assert_eq!((pairs(&page.kvs), page.count, page.more), expected, "{request:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operations_see_earlier_writes_and_comparisons_do_not() {
    let node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    kv.put(put("a", "old")).await.expect("stored");

    let nested = TxnRequest { compare: vec![modified_at("a", 2)], ..txn([RequestRange(get("a"))]) };
    let request = TxnRequest {
        compare: vec![modified_at("a", 1)],
        success: operations([RequestDeleteRange(delete("a", ""))]),
        failure: operations([
            RequestRange(get("a")),
            RequestPut(put("a", "new")),
            RequestTxn(nested),
        ]),
    };
    let response = kv.txn(request).await.expect("applied").into_inner();
    assert_eq!((response.succeeded, revision(response.header)), (false, 3));

    let results: Vec<_> = response.responses.into_iter().filter_map(|it| it.response).collect();
    let [
        Response::ResponseRange(before),
        Response::ResponsePut(put),
        Response::ResponseTxn(nested),
    ] = &results[..]
    else {
        panic!("{results:?}")
    };
    assert_eq!((revision(before.header), revision(put.header), revision(nested.header)), (2, 3, 0));
    assert_eq!(pairs(&before.kvs), "a=old");

    let Some(Response::ResponseRange(after)) = &nested.responses[0].response else {
        panic!("{nested:?}")
    };
    assert_eq!(pairs(&after.kvs), "a=new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_and_compaction_survive_a_restart() {
    let mut node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    let at = |revision| RangeRequest { revision, ..get("a") };
    let compact = |revision| CompactionRequest { revision, physical: true };
    for value in ["1", "2", "3"] {
        kv.put(put("a", value)).await.expect("stored");
    }

    kv.txn(txn([RequestRange(at(-1))])).await.expect("nothing is compacted yet");
    let before = kv.compact(compact(3)).await.expect("compacted").into_inner().header;
    drop(kv);
    node.node.stop().await;
    node.node.open().await;

    let mut kv = node.kv().await;
    let found = kv.range(at(3)).await.expect("read").into_inner();
    assert_eq!(pairs(&found.kvs), "a=2");
    let (before, after) = before.zip(found.header).expect("headers");
    assert_eq!((after.cluster_id, after.member_id), (before.cluster_id, before.member_id));
    assert!(after.revision == 4 && after.raft_term >= before.raft_term, "{after:?}");

    assert_error(kv.range(at(2)).await, Code::OutOfRange, COMPACTED);
    assert_error(kv.txn(txn([RequestRange(at(-1))])).await, Code::OutOfRange, COMPACTED);
    assert_error(kv.compact(compact(3)).await, Code::OutOfRange, COMPACTED);
    let future = "mvcc: required revision is a future revision";
    assert_error(kv.range(at(5)).await, Code::OutOfRange, future);
    assert_error(kv.compact(compact(5)).await, Code::OutOfRange, future);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn range_beyond_the_memory_share_fails_but_can_be_streamed() {
    let node = EtcdNode::with(&[
        "kvstore.limits.in-flight-size=10MiB",
        "kvstore.limits.request-size=4MiB",
        "kvstore.limits.batch-size=2MiB",
    ])
    .await;
    let mut kv = node.kv().await;
    let value = vec![0xff; 1 << 20];
    for key in b'a'..=b'p' {
        kv.put(put([key], &value)).await.expect("stored");
    }

    let some = kv.range(range("a", "g")).await.expect("two pages fit").into_inner();
    assert_eq!((some.kvs.len(), some.count, some.more), (6, 6, false));
    assert_error(kv.range(all()).await, Code::ResourceExhausted, "too many requests");

    let stream = kv.range_stream(RangeRequest { limit: 15, ..all() }).await.expect("started");
    kv.delete_range(delete("o", "")).await.expect("deleted");
    let chunks: Vec<_> = stream.into_inner().try_collect().await.expect("streamed");
    let chunks: Vec<_> = chunks.into_iter().filter_map(|chunk| chunk.range_response).collect();

    let keys: Vec<u8> = chunks.iter().flat_map(|chunk| &chunk.kvs).map(|it| it.key[0]).collect();
    assert_eq!(keys, b"abcdefghijklmno", "all chunks are at one revision");
    let (last, others) = chunks.split_last().expect("a chunk");
    assert_eq!((revision(last.header), last.count, last.more), (17, 16, true));
    assert!(!others.is_empty() && others.iter().all(|it| it.header.is_none() && it.count == 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn native_api_shares_the_keys_and_rejects_a_ttl() {
    let node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    let mut native = node.node.client().await;

    kv.put(put("json", r#" {"a": 1.0} "#)).await.expect("stored");
    kv.put(put("text", "{not json")).await.expect("stored");
    let json = native.get(node::get("json")).await.expect("read").into_inner();
    assert_eq!((json.version, node::text(json.content)), (2, r#" {"a": 1.0} "#.to_owned()));
    let text = native.get(node::get("text")).await.expect("read").into_inner();
    assert_eq!(text.content, Some(get_response::Content::Raw(bytes("{not json"))));

    native.put(node::put("json", "2")).await.expect("stored");
    let rejected = native.put(v1::PutRequest { ttl: Some(60), ..node::put("json", "3") }).await;
    assert_eq!(rejected.expect_err("a ttl").code(), Code::FailedPrecondition);

    let found = kv.range(get("json")).await.expect("read").into_inner();
    assert_eq!((pairs(&found.kvs), found.kvs[0].version), ("json=2".to_owned(), 2));
    assert_eq!(revision(found.header), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_are_counted_and_range_deletes_are_listed() {
    let node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    for key in ["logs/1", "logs/2"] {
        kv.put(put(key, "x")).await.expect("stored");
    }
    kv.put(put("", "x")).await.expect_err("no key");
    kv.txn(txn([RequestTxn(txn([RequestDeleteRange(delete("logs/", "logs0"))]))]))
        .await
        .expect("done");

    let metrics = reqwest::get(node.node.url("/actuator/prometheus")).await.expect("a response");
    let metrics = metrics.text().await.expect("text");
    for series in
        [r#""put",outcome="ok"} 2"#, r#""put",outcome="invalid"} 1"#, r#""txn",outcome="ok"} 1"#]
    {
        assert!(metrics.contains(&format!("kvstore_operations_total{{op={series}")), "{series}");
    }

    let arguments = ["events", "--kind", "range_delete", "--since", "1h"];
    let events = kvstore(&node.node, &arguments, b"").done();
    assert!(events.contains("logs0") && events.contains("2 keys"), "{events}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn port_serves_health_and_reflection() {
    let node = EtcdNode::start().await;

    let health = HealthClient::new(node.channel().await).check(HealthCheckRequest::default()).await;
    assert_eq!(health.expect("a status").get_ref().status(), ServingStatus::Serving);

    let message_request = Some(MessageRequest::ListServices(String::new()));
    let request = ServerReflectionRequest { host: String::new(), message_request };
    let mut reflection = ServerReflectionClient::new(node.channel().await);
    let responses = reflection.server_reflection_info(futures::stream::iter([request])).await;
    let response = responses.expect("a stream").into_inner().message().await.expect("no error");
    let Some(MessageResponse::ListServicesResponse(list)) =
        response.and_then(|it| it.message_response)
    else {
        panic!("no list of services")
    };
    let names: Vec<_> = list.service.into_iter().map(|service| service.name).collect();
    assert!(names.iter().any(|name| name == "etcdserverpb.KV"), "{names:?}");
    assert!(!names.iter().any(|name| name.starts_with("kvstore.")), "{names:?}");
}
