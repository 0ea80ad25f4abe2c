//! The Snapshot call under load and after failures. `tests/etcd` restores its files with etcd.

use std::cell::Cell;
use std::collections::BTreeMap;

use kvstore_api::etcd_snapshot::{KeyValue, Snapshot};
use kvstore_net::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use kvstore_net::proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use kvstore_net::proto::etcd::etcdserverpb::request_op::Request::RequestPut;
use kvstore_net::proto::etcd::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, SnapshotRequest,
    SnapshotResponse,
};
use tonic::{Code, Status, Streaming};

use super::support::{EtcdNode, get, put, revision, txn};

const TTL: i64 = 600;

async fn start(node: &EtcdNode) -> Result<Streaming<SnapshotResponse>, Status> {
    let mut client = MaintenanceClient::new(node.channel().await);
    Ok(client.snapshot(SnapshotRequest::default()).await?.into_inner())
}

async fn save(node: &EtcdNode) -> Snapshot {
    let mut responses = start(node).await.expect("a stream");
    let mut data = Vec::new();
    while let Some(response) = responses.message().await.expect("a chunk") {
        data.extend_from_slice(&response.blob);
    }

    let snapshot = Snapshot::from_bytes(data.into()).expect("a valid snapshot");
    assert!(snapshot.has_checksum());
    snapshot
}

fn keys(snapshot: &Snapshot) -> Vec<KeyValue> {
    let keys = snapshot.keys(&std::env::temp_dir()).expect("sorted");
    keys.collect::<Result<_, _>>().expect("valid keys")
}

/// Returns the TTL of each lease.
fn leases(snapshot: &Snapshot) -> BTreeMap<i64, i64> {
    snapshot.leases().map(|it| it.expect("a lease")).map(|it| (it.id, it.ttl)).collect()
}

/// Starts a node with nine keys, which exceed a page, the sort buffer and the HTTP/2 windows.
async fn filled_node() -> EtcdNode {
    let node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    for number in 0..9 {
        kv.put(put(format!("m{number}"), vec![number; 1 << 20])).await.expect("stored");
    }
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_is_consistent_under_writes_revocations_and_compaction() {
    let node = filled_node().await;
    let mut kv = node.kv().await;
    let mut lease_client = LeaseClient::new(node.channel().await);
    let is_done = Cell::new(false);

    // Each revision attaches the first and the last key to a lease whose id is that revision.
    let mut advance = async |id| {
        lease_client.lease_grant(LeaseGrantRequest { id, ttl: TTL }).await.expect("granted");
        let puts = ["a", "z"].map(|key| RequestPut(PutRequest { lease: id, ..put(key, "") }));
        assert_eq!(revision(kv.txn(txn(puts)).await.expect("stored").into_inner().header), id);

        kv.compact(CompactionRequest { revision: id, physical: true }).await.expect("compacted");
        lease_client.lease_revoke(LeaseRevokeRequest { id: id - 1 }).await
    };
    advance(11).await.expect_err("there is no earlier lease");

    let writes = async {
        for id in (12..).take_while(|_| !is_done.get()) {
            advance(id).await.expect("revoked");
        }
    };
    let saves = async {
        let snapshots = futures::future::join_all((0..4).map(|_| save(&node))).await;
        is_done.set(true);
        snapshots
    };

    for snapshot in tokio::join!(writes, saves).1 {
        let revision = snapshot.revision();
        let keys = keys(&snapshot);
        assert_eq!(keys.len(), 11);
        for record in [&keys[0], &keys[10]] {
            assert_eq!((record.mod_revision, record.lease), (revision, revision));
        }

        let leases = leases(&snapshot);
        assert_eq!(leases.get(&revision), Some(&TTL));
        assert!(leases.keys().all(|id| id.abs_diff(revision) <= 1), "{leases:?} at {revision}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_snapshot_lets_the_next_call_proceed() {
    let node = filled_node().await;
    let mut abandoned = start(&node).await.expect("a stream");
    let first = abandoned.message().await.expect("no error").expect("a chunk");
    assert_eq!(revision(first.header), 10);
    assert!(Snapshot::from_bytes(first.blob).is_err());

    drop(abandoned);
    assert_eq!(keys(&save(&node).await).len(), 9);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_does_not_use_the_disk_reserve() {
    let mut node = EtcdNode::start().await;
    node.kv().await.put(put("a", "1")).await.expect("stored");
    node.node.stop().await;
    node.node.set("kvstore.storage.disk-free-min=1TB");
    node.node.open().await;

    let status = start(&node).await.expect_err("the disk is full");
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    assert!(status.message().contains("temporary files"), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_of_a_partly_revoked_lease_still_expire() {
    let node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    let mut lease_client = LeaseClient::new(node.channel().await);
    lease_client.lease_grant(LeaseGrantRequest { id: 7, ttl: TTL }).await.expect("granted");
    for batch in 0..100 {
        let leased = |key| RequestPut(PutRequest { lease: 7, ..put([batch, key], "") });
        kv.txn(txn((0..100).map(leased))).await.expect("stored");
    }

    // The revocation takes five revisions, and the snapshot normally has one of the first four.
    let save_during_revocation = async {
        while kv.range(get([0, 0])).await.expect("read").get_ref().count > 0 {}
        save(&node).await
    };
    let revoke =
        async { lease_client.lease_revoke(LeaseRevokeRequest { id: 7 }).await.expect("revoked") };
    let (snapshot, _) = tokio::join!(save_during_revocation, revoke);

    let has_keys = !keys(&snapshot).is_empty();
    assert_eq!(leases(&snapshot).get(&7), has_keys.then_some(&1));
}
