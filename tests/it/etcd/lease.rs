//! Tests etcd's Lease service.

use futures::{TryStreamExt as _, stream};
use kvstore_net::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use kvstore_net::proto::etcd::etcdserverpb::request_op::Request::RequestPut;
use kvstore_net::proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest,
};
use tonic::Code;
use tonic::transport::Channel;

use super::support::{EtcdNode, all, assert_error, bytes, pairs, put, revision, txn};
use super::watch::{Watches, watch};

pub(super) async fn grant(leases: &mut LeaseClient<Channel>, id: i64, ttl: i64) -> i64 {
    leases.lease_grant(LeaseGrantRequest { ttl, id }).await.expect("a lease").into_inner().id
}

async fn time_to_live(leases: &mut LeaseClient<Channel>, id: i64) -> LeaseTimeToLiveResponse {
    let request = LeaseTimeToLiveRequest { id, keys: true };
    leases.lease_time_to_live(request).await.expect("a response").into_inner()
}

fn leased(key: &str, lease: i64) -> PutRequest {
    PutRequest { lease, ..put(key, "v") }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_have_any_id_and_are_listed_by_deadline() {
    let node = EtcdNode::start().await;
    let mut leases = LeaseClient::new(node.channel().await);

    let generated = grant(&mut leases, 0, 300).await;
    assert!(generated > 0);
    for (id, ttl) in [(-1, 200), (i64::MIN, 400), (i64::MAX, u32::MAX.into())] {
        assert_eq!(grant(&mut leases, id, ttl).await, id);
        let described = time_to_live(&mut leases, id).await;
        assert_eq!((described.granted_ttl, revision(described.header)), (ttl, 1));
        assert!((ttl - 100..ttl).contains(&described.ttl), "{described:?}");
    }

    let taken = leases.lease_grant(LeaseGrantRequest { ttl: 5, id: -1 }).await;
    assert_error(taken, Code::FailedPrecondition, "lease already exists");
    let too_long = leases.lease_grant(LeaseGrantRequest { ttl: 1 << 32, id: 5 }).await;
    assert_error(too_long, Code::OutOfRange, "too large lease TTL");
    for id in [0, 5] {
        assert_error(
            leases.lease_revoke(LeaseRevokeRequest { id }).await,
            Code::NotFound,
            "requested lease not found",
        );
        assert_eq!(time_to_live(&mut leases, id).await.ttl, -1);
    }

    let listed = leases.lease_leases(LeaseLeasesRequest {}).await.expect("a list").into_inner();
    let ids: Vec<_> = listed.leases.iter().map(|lease| lease.id).collect();
    assert_eq!(ids, [-1, generated, i64::MIN, i64::MAX]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_renewals_are_answered_in_order() {
    let node = EtcdNode::start().await;
    let mut leases = LeaseClient::new(node.channel().await);
    grant(&mut leases, 1, 100).await;
    grant(&mut leases, -2, 200).await;

    let expected = [(1, 100), (3, 0), (-2, 200), (0, 0), (1, 100)].repeat(300);
    let requests: Vec<_> =
        expected.iter().map(|(id, _)| LeaseKeepAliveRequest { id: *id }).collect();
    let responses =
        leases.lease_keep_alive(stream::iter(requests)).await.expect("a stream").into_inner();

    let responses: Vec<_> =
        responses.map_ok(|it| (it.id, it.ttl)).try_collect().await.expect("no error");
    assert_eq!(responses, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_to_live_lists_all_attached_keys() {
    let node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    let mut leases = LeaseClient::new(node.channel().await);
    grant(&mut leases, -7, 600).await;

    let mut keys: Vec<_> = (0..1_100).map(|index| format!("k{index:04}")).collect();
    for chunk in keys.chunks(100) {
        kv.txn(txn(chunk.iter().map(|key| RequestPut(leased(key, -7))))).await.expect("a txn");
    }
    // The second page starts with a key that has left the lease.
    kv.put(put(keys.remove(1_000), "detached")).await.expect("a put");
    assert_eq!(
        time_to_live(&mut leases, -7).await.keys,
        keys.iter().map(bytes).collect::<Vec<_>>()
    );

    leases.lease_revoke(LeaseRevokeRequest { id: -7 }).await.expect("a revocation");
    assert_eq!(pairs(&kv.range(all()).await.expect("a range").get_ref().kvs), "k1000=detached");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn id_that_is_granted_again_is_unaffected_by_its_earlier_lease() {
    let node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    let mut leases = LeaseClient::new(node.channel().await);

    grant(&mut leases, -1, 2).await;
    kv.put(leased("old", -1)).await.expect("a put");
    leases.lease_revoke(LeaseRevokeRequest { id: -1 }).await.expect("a revocation");
    grant(&mut leases, -1, 600).await;
    kv.put(leased("new", -1)).await.expect("a put");

    // When this lease expires, all timers of the revoked lease have fired.
    let short = leases.lease_grant(LeaseGrantRequest { ttl: -5, id: -2 }).await.expect("a lease");
    assert_eq!(short.get_ref().ttl, 2);
    let written = revision(kv.put(leased("short", -2)).await.expect("a put").get_ref().header);

    let mut stream = Watches::open(&node).await;
    stream.create(watch("", "\0", written + 1)).await;
    let events = stream.next().await.events;
    assert_eq!(
        events.iter().filter_map(|it| it.kv.as_ref()).map(|kv| &kv.key).collect::<Vec<_>>(),
        ["short"]
    );

    assert_eq!(time_to_live(&mut leases, -1).await.keys, ["new"]);
    assert_eq!(grant(&mut leases, -2, 600).await, -2);
}
