//! Tests etcd's Lock and Election services.

use kvstore_net::proto::etcd::etcdserverpb::LeaseRevokeRequest;
use kvstore_net::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use kvstore_net::proto::etcd::v3electionpb::election_client::ElectionClient;
use kvstore_net::proto::etcd::v3electionpb::{
    CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest,
};
use kvstore_net::proto::etcd::v3lockpb::lock_client::LockClient;
use kvstore_net::proto::etcd::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::lease::grant;
use super::support::{EtcdNode, all, bytes, pairs, revision};
use crate::support::node::{WAIT_TIMEOUT, eventually};

async fn start_with_leases(ids: &[i64]) -> EtcdNode {
    let node = EtcdNode::start().await;
    let mut leases = LeaseClient::new(node.channel().await);
    for id in ids {
        grant(&mut leases, *id, 600).await;
    }
    node
}

async fn lock(node: &EtcdNode, lease: i64) -> JoinHandle<Result<LockResponse, Status>> {
    let mut client = LockClient::new(node.channel().await);
    tokio::spawn(async move {
        Ok(client.lock(LockRequest { name: bytes("l"), lease }).await?.into_inner())
    })
}

async fn finished<T>(call: JoinHandle<T>) -> T {
    timeout(WAIT_TIMEOUT, call).await.expect("a response in time").expect("no panic")
}

async fn wait_for_keys(node: &EtcdNode, expected: &str) {
    eventually(expected, || async {
        pairs(&node.kv().await.range(all()).await.expect("a range").get_ref().kvs) == expected
    })
    .await;
}

#[track_caller]
fn assert_unknown<T: std::fmt::Debug>(result: Result<T, Status>, message: &str) {
    let status = result.expect_err(message);
    assert_eq!((status.code(), status.message()), (Code::Unknown, message));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_passes_to_the_oldest_waiter_that_remains() {
    let node = start_with_leases(&[255, 3, 2, -1]).await;
    let held = finished(lock(&node, 255).await).await.expect("the lock");
    assert_eq!((&held.key[..], revision(held.header)), (&b"l/ff"[..], 2));
    assert_eq!(finished(lock(&node, 255).await).await.expect("the same lock"), held);

    let cancelled = lock(&node, 3).await;
    wait_for_keys(&node, "l/3= l/ff=").await;
    let second = lock(&node, 2).await;
    wait_for_keys(&node, "l/2= l/3= l/ff=").await;
    let third = lock(&node, -1).await;
    wait_for_keys(&node, "l/-1= l/2= l/3= l/ff=").await;

    cancelled.abort();
    wait_for_keys(&node, "l/-1= l/2= l/ff=").await;

    let mut client = LockClient::new(node.channel().await);
    let released = client.unlock(UnlockRequest { key: held.key }).await.expect("an unlock");
    assert_eq!(finished(second).await.expect("the lock").header, released.get_ref().header);

    let mut leases = LeaseClient::new(node.channel().await);
    let revoked = leases.lease_revoke(LeaseRevokeRequest { id: 2 }).await.expect("a revocation");
    assert_eq!(finished(third).await.expect("the lock").header, revoked.get_ref().header);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_needs_a_live_lease() {
    let node = start_with_leases(&[1]).await;
    assert_unknown(finished(lock(&node, 9).await).await, "etcdserver: requested lease not found");

    let held = finished(lock(&node, 0).await).await.expect("a lock with a new lease");
    let waiter = lock(&node, 1).await;
    wait_for_keys(&node, &format!("l/1= {}=", held.key.escape_ascii())).await;

    let mut leases = LeaseClient::new(node.channel().await);
    leases.lease_revoke(LeaseRevokeRequest { id: 1 }).await.expect("a revocation");
    let mut client = LockClient::new(node.channel().await);
    client.unlock(UnlockRequest { key: held.key }).await.expect("an unlock");
    assert_unknown(finished(waiter).await, "mutex: session is expired");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn observer_sees_each_leader_and_proclamation() {
    let node = start_with_leases(&[1, 2]).await;
    let mut client = ElectionClient::new(node.channel().await);
    let election = LeaderRequest { name: bytes("e") };
    let campaign = |lease, value| CampaignRequest { name: bytes("e"), lease, value: bytes(value) };

    assert_unknown(client.leader(election.clone()).await, "election: no leader");
    let mut observer = client.observe(election.clone()).await.expect("a stream").into_inner();
    let mut observed = async || {
        let response = timeout(WAIT_TIMEOUT, observer.message()).await.expect("a response in time");
        pairs(response.expect("no error").expect("a leader").kv.as_slice())
    };

    let first = client.campaign(campaign(1, "a")).await.expect("a win").into_inner().leader;
    assert_eq!(observed().await, "e/1=a");
    let repeated = client.campaign(campaign(1, "a")).await.expect("a win").into_inner();
    assert_eq!((&repeated.leader, revision(repeated.header)), (&first, 2));
    client.campaign(campaign(1, "b")).await.expect("a win");
    assert_eq!(observed().await, "e/1=b");

    let mut rival = client.clone();
    let second = tokio::spawn(async move { rival.campaign(campaign(2, "x")).await });
    wait_for_keys(&node, "e/1=b e/2=x").await;
    let proclamation = ProclaimRequest { leader: first.clone(), value: bytes("c") };
    client.proclaim(proclamation.clone()).await.expect("a proclamation");
    assert_eq!(observed().await, "e/1=c");

    client.resign(ResignRequest { leader: first }).await.expect("a resignation");
    assert_eq!(finished(second).await.expect("a win").into_inner().leader.expect("a key").rev, 4);
    assert_eq!(observed().await, "e/2=x");
    assert_eq!(
        pairs(client.leader(election).await.expect("a leader").get_ref().kv.as_slice()),
        "e/2=x"
    );

    assert_unknown(client.proclaim(proclamation).await, "election: not leader");
    assert_unknown(
        client.resign(ResignRequest { leader: None }).await,
        "\"leader\" field must be provided",
    );
}
