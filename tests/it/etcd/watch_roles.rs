//! Tests roles with the calls that outlast a change of permissions: watches, locks and renewals.

use futures::stream;
use kvstore_net::proto::etcd::etcdserverpb::LeaseKeepAliveRequest;
use kvstore_net::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use kvstore_net::proto::etcd::v3electionpb::LeaderRequest;
use kvstore_net::proto::etcd::v3electionpb::election_client::ElectionClient;
use kvstore_net::proto::etcd::v3lockpb::LockRequest;
use kvstore_net::proto::etcd::v3lockpb::lock_client::LockClient;
use tokio::time::timeout;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request};

use super::lease::grant;
use super::support::{EtcdNode, assert_error, bytes, put};
use super::watch::{Watches, watch};
use crate::support::cli::{kvstore, program, run};
use crate::support::node::WAIT_TIMEOUT;

const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

fn request<T>(metadata: &MetadataMap, message: T) -> Request<T> {
    Request::from_parts(metadata.clone(), Extensions::new(), message)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_end_where_permissions_end() {
    // Calls without a token have administrator permissions.
    let place = tempfile::tempdir().expect("a directory");
    run(program().args(["cert", "create", "n1=127.0.0.1", "--out"]).arg(place.path()), b"").done();
    let security = format!("kvstore.security.dir={}/n1", place.path().display());
    let node = EtcdNode::with(&[&security, "kvstore.security.required=false"]).await;
    let cli = |arguments: &[&str]| kvstore(&node.node, arguments, b"").done();

    cli(&["role", "set", "app", "--read", "a/", "--read", "b/", "--write", "a/"]);
    cli(&["user", "set", "ada", "--role", "app"]);
    let token = cli(&["token", "create", "ada"]).trim().to_owned();
    let mut ada = MetadataMap::new();
    ada.insert("token", token.parse().expect("ASCII"));

    let mut leases = LeaseClient::new(node.channel().await);
    let id = grant(&mut leases, 0, 600).await;
    let renewals =
        leases.lease_keep_alive(request(&ada, stream::iter([LeaseKeepAliveRequest { id }]))).await;
    assert_error(
        renewals.expect("a stream").into_inner().message().await,
        Code::PermissionDenied,
        "permission denied",
    );
    let lock = request(&ada, LockRequest { name: bytes("b"), lease: 0 });
    assert_error(
        LockClient::new(node.channel().await).lock(lock).await,
        Code::PermissionDenied,
        "permission denied",
    );

    let mut watches = Watches::with_metadata(node.channel().await, ada.clone()).await;
    assert_eq!(watches.create(watch("a/", "b0", 0)).await.cancel_reason, DENIED);
    assert_eq!(watches.create(watch("a/", "a0", 0)).await.watch_id, 0);
    assert_eq!(watches.create(watch("b/1", "", 0)).await.watch_id, 1);
    let election = request(&ada, LeaderRequest { name: bytes("b") });
    let mut observer = ElectionClient::new(node.channel().await)
        .observe(election)
        .await
        .expect("a stream")
        .into_inner();

    cli(&["role", "set", "app", "--read", "a/"]);
    let response = watches.next().await;
    assert_eq!((response.watch_id, response.canceled, &*response.cancel_reason), (1, true, DENIED));
    let observed = timeout(WAIT_TIMEOUT, observer.message()).await.expect("an error in time");
    assert_error(observed, Code::PermissionDenied, "permission denied");

    for key in ["b/1", "a/1"] {
        node.kv().await.put(put(key, "v")).await.expect("a put");
    }
    assert_eq!(watches.until_progress().await, (3, [(0, vec!["a/1=v@3".to_owned()])].into()));

    cli(&["token", "revoke", &token]);
    assert_error(watches.try_next().await, Code::Unauthenticated, "invalid auth token");
}
