//! Tests that bad requests get etcd's exact errors and change nothing.

use http::uri::PathAndQuery;
use kvstore_net::proto::codec::PublicCodec;
use kvstore_net::proto::etcd::etcdserverpb::request_op::Request::{
    self, RequestDeleteRange, RequestPut, RequestRange, RequestTxn,
};
use kvstore_net::proto::etcd::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use tonic::Code;
use tonic::client::Grpc;

use super::support::{EtcdNode, all, assert_error, delete, get, operations, put, revision, txn};

const TOO_MANY: &str = "too many operations in txn request";
const DUPLICATE: &str = "duplicate key given in txn request";

fn write(key: &str) -> Request {
    RequestPut(put(key, "v"))
}

fn reads(count: usize) -> Vec<Request> {
    vec![RequestRange(get("a")); count]
}

fn nested(depth: usize) -> TxnRequest {
    (1..depth).fold(txn([write("deep")]), |inner, _| txn([RequestTxn(inner)]))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_get_the_errors_of_etcd() {
    let node =
        EtcdNode::with(&["kvstore.limits.request-size=4MiB", "kvstore.limits.batch-size=2MiB"])
            .await;
    let mut kv = node.kv().await;

    let puts = [
        (put("", "v"), "key is not provided"),
        (PutRequest { ignore_value: true, ..put("a", "v") }, "value is provided"),
        (PutRequest { ignore_lease: true, lease: 1, ..put("a", "v") }, "lease is provided"),
        (PutRequest { ignore_lease: true, ..put("a", "v") }, "key not found"),
        (put("a", vec![0; 1_600_000]), "request is too large"),
        (put("a", vec![0; 5 << 20]), "request is too large"),
    ];
    for (request, text) in puts {
        assert_error(kv.put(request.clone()).await, Code::InvalidArgument, text);
        let both = txn([write("first"), RequestPut(request)]);
        assert_error(kv.txn(both).await, Code::InvalidArgument, text);
    }

    let leased = PutRequest { lease: -7, ..put("a", "v") };
    assert_error(kv.put(leased).await, Code::NotFound, "requested lease not found");
    let long = kv.put(put([b'k'; 5_000], "v")).await.expect_err("the key is too long");
    assert!(long.message().contains("kvstore.limits.key-size"), "{long:?}");

    assert_error(kv.range(get("")).await, Code::InvalidArgument, "key is not provided");
    assert_error(
        kv.delete_range(delete("", "z")).await,
        Code::InvalidArgument,
        "key is not provided",
    );
    let unsorted = RangeRequest { sort_target: 9, ..all() };
    assert_error(kv.range(unsorted).await, Code::InvalidArgument, "invalid sort option");
    let filtered = kv.range_stream(RangeRequest { min_mod_revision: 1, ..all() }).await;
    assert_eq!(filtered.expect_err("a filter").code(), Code::Unimplemented);

    let found = kv.range(all()).await.expect("read").into_inner();
    assert_eq!((found.count, revision(found.header)), (0, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_are_limited_and_write_each_key_once() {
    let node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    let remove = |start, end| RequestDeleteRange(delete(start, end));
    let wide = RequestTxn(txn(vec![RequestTxn(txn(reads(32))); 32]));

    let rejected = [
        (txn(reads(129)), TOO_MANY),
        (txn([RequestTxn(txn(reads(128)))]), TOO_MANY),
        (txn(vec![wide; 32]), TOO_MANY),
        (nested(49), TOO_MANY),
        (TxnRequest { failure: vec![RequestOp::default()], ..txn([write("a")]) }, "key not found"),
        (txn([write("a"), write("a")]), DUPLICATE),
        (txn([write("b"), remove("a", "c")]), DUPLICATE),
        (txn([RequestTxn(txn([write("a")])), remove("a", "")]), DUPLICATE),
        (txn([RequestTxn(txn([remove("a", "")])), RequestTxn(txn([write("a")]))]), DUPLICATE),
        (txn([RequestTxn(txn([write("a"), write("a")]))]), DUPLICATE),
    ];
    for (request, text) in rejected {
        assert_error(kv.txn(request).await, Code::InvalidArgument, text);
    }
    assert_eq!(revision(kv.range(all()).await.expect("read").into_inner().header), 1);

    let either = TxnRequest { failure: operations([write("a")]), ..txn([write("a")]) };
    let accepted = [
        txn(reads(128)),
        nested(48),
        txn([RequestTxn(either), write("c"), remove("b", "c")]),
        txn([RequestTxn(txn([write("a")])), RequestTxn(txn([remove("a", "")]))]),
    ];
    for request in accepted {
        kv.txn(request).await.expect("within the rules");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsupported_calls_name_the_equivalent_command() {
    let node = EtcdNode::start().await;
    let mut client = Grpc::new(node.channel().await);

    for (path, command) in [
        ("/etcdserverpb.Maintenance/Hash", "kvstore cluster check"),
        ("/etcdserverpb.Cluster/MemberAdd", "kvstore node add"),
        ("/etcdserverpb.Auth/RoleGrantPermission", "kvstore role"),
    ] {
        client.ready().await.expect("connected");
        let codec = PublicCodec::<(), ()>::default();
        let response =
            client.unary(tonic::Request::new(()), PathAndQuery::from_static(path), codec);
        let status = response.await.expect_err("unsupported");
        assert!(
            status.code() == Code::Unimplemented && status.message().contains(command),
            "{status:?}"
        );
    }
}
