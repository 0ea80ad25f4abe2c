//! Backs up a cluster with leases, and restores the backup whole and by prefix.

use kvstore_net::proto::v1::{
    GetLeaseRequest, GrantLeaseRequest, PutRequest, RevokeLeaseRequest, put_request,
};

use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;
use crate::watch::mirror::read;

const TTL: u32 = 3_600;

async fn grant(cluster: &Cluster) -> u64 {
    let request = GrantLeaseRequest { ttl: TTL, request_id: None };
    cluster.client(0).grant_lease(request).await.expect("granted").id
}

async fn revoke(cluster: &Cluster, id: u64) {
    cluster.client(0).revoke_lease(RevokeLeaseRequest { id }).await.expect("revoked");
}

async fn stored_keys(cluster: &Cluster) -> Vec<String> {
    read(&cluster.client(0)).await.0.into_keys().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn restore_never_makes_leased_keys_permanent() {
    let _turn = TURN.lock().await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let place = directory.path().to_str().expect("text");
    let restore = ["backup", "restore", place];
    let source = Cluster::start(&Setup::of(1).shards(4)).await;
    let id = grant(&source).await;
    let leased: Vec<_> = (0..8).map(|number| format!("leased/{number}")).collect();
    for key in leased.iter().cloned().chain(["detached".to_owned()]) {
        let content = Some(put_request::Content::Value("1".into()));
        let put = PutRequest { key, content, lease: Some(id), ..PutRequest::default() };
        source.client(0).put(put).await.expect("stored");
    }
    source.done(&["put", "detached", "2"]).await;
    source.done(&["backup", "create", place]).await;
    drop(source);

    for setup in [Setup::of(1).whole(), Setup::of(1).shards(7)] {
        let target = Cluster::start(&setup).await;
        // A restore would end this lease early.
        let other = grant(&target).await;
        let error = target.kvstore(&restore).await.expect_err("the cluster has a lease");
        assert!(error.contains("holds keys or leases"), "{error}");
        revoke(&target, other).await;

        target.kvstore_until_ok(&restore).await;
        let lease = target.client(0).get_lease(GetLeaseRequest { id, keys: true }).await;
        let lease = lease.expect("the lease is restored");
        assert_eq!((lease.granted_ttl, &lease.keys), (TTL, &leased));
        assert!((TTL / 2..=TTL).contains(&lease.ttl), "{lease:?}");
        revoke(&target, id).await;
        assert_eq!(stored_keys(&target).await, ["detached"]);
    }

    // A prefix restore omits the leased keys.
    let target = Cluster::start(&Setup::of(1)).await;
    let output = target.command(&restore).arg("--all").output().expect("the binary runs");
    let warnings = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && warnings.contains("skipped 8 leased keys"), "{warnings}");
    assert_eq!(stored_keys(&target).await, ["detached"]);
}
