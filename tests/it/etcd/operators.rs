//! Tests HashKV, `/metrics`, and the permissions of the calls for operators.

use std::collections::BTreeSet;
use std::future::poll_fn;

use kvstore_net::proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use kvstore_net::proto::etcd::etcdserverpb::{CompactionRequest, HashKvRequest, MoveLeaderRequest};
use tonic::Code;
use tonic::body::Body;
use tonic::client::GrpcService as _;

use super::roles::{connect, with_token};
use super::support::{EtcdNode, assert_error, put};
use crate::harness::ports::free_port;
use crate::support::cli::{program, run};

async fn hash(node: &EtcdNode, revision: i64) -> u32 {
    let mut client = MaintenanceClient::new(node.channel().await);
    client.hash_kv(HashKvRequest { revision }).await.expect("a hash").get_ref().hash
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hash_covers_all_pages_and_survives_a_compaction_and_a_restart() {
    let mut node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    let mut hashes = Vec::new();
    for key in ["a", "b", "c", "d", "e", "f", "f"] {
        kv.put(put(key, vec![7; 1 << 20])).await.expect("the put succeeds");
        hashes.push(hash(&node, 0).await);
    }
    assert_eq!(BTreeSet::from_iter(&hashes).len(), hashes.len());

    kv.compact(CompactionRequest { revision: 7, physical: true }).await.expect("a compaction");
    node.node.stop().await;
    node.node.open().await;
    assert_eq!([hash(&node, 7).await, hash(&node, 8).await], hashes[5..]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hash_is_the_same_in_every_release() {
    let node = EtcdNode::start().await;
    node.kv().await.put(put("key", "value")).await.expect("the put succeeds");

    let header = [3, 5, 2, 2, 1, 0].map(u64::to_be_bytes);
    assert_eq!(
        hash(&node, 0).await,
        crc32c::crc32c(&[header.as_flattened(), b"keyvalue"].concat())
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secured_node_serves_only_metrics_and_probes_without_a_role() {
    let security = tempfile::tempdir().expect("a directory");
    run(program().args(["cert", "create", "n1=127.0.0.1", "--out"]).arg(security.path()), b"")
        .done();
    let address = format!("127.0.0.1:{}", free_port());
    let node = EtcdNode::with(&[
        &format!("kvstore.security.dir={}/n1", security.path().display()),
        &format!("kvstore.etcd.metrics-address={address}"),
    ])
    .await;

    let admin = security.path().join("admin");
    let cli = |arguments: &[&str]| {
        let mut command = program();
        command.env("KVSTORE_ENDPOINTS", node.node.grpc_url().replace("http:", "https:"));
        run(command.args(arguments).env("KVSTORE_SECURITY_DIR", &admin), b"").done()
    };
    cli(&["role", "set", "app", "--read-all", "--write-all"]);
    cli(&["user", "set", "ada", "--role", "app"]);
    let token = cli(&["token", "create", "ada"]).trim().to_owned();

    let anonymous = connect(&node, &admin, false).await;
    let mut client = MaintenanceClient::new(anonymous.clone());
    let hashed = client.hash_kv(with_token("token", &token, HashKvRequest::default())).await;
    assert_error(hashed, Code::PermissionDenied, "permission denied");
    let moved = client.move_leader(with_token("token", &token, MoveLeaderRequest::default())).await;
    assert_error(moved, Code::PermissionDenied, "permission denied");

    let certified = connect(&node, &admin, true).await;
    let mut client = MaintenanceClient::new(certified.clone());
    client.hash_kv(HashKvRequest::default()).await.expect("the certificate names an admin");

    let scrape = || http::Request::get("/metrics");
    let without_role = scrape().header("authorization", format!("Bearer {token}"));
    for (mut channel, request, expected) in [
        (anonymous.clone(), scrape(), 401),
        (anonymous, without_role, 403),
        (certified, scrape(), 200),
    ] {
        poll_fn(|context| channel.poll_ready(context)).await.expect("connected");
        let response = channel.call(request.body(Body::empty()).expect("a request")).await;
        assert_eq!(response.expect("a response").status().as_u16(), expected);
    }

    let http = reqwest::Client::new();
    let url = |path: &str| format!("http://{address}{path}");
    let denial = r#"{grpc_code="PermissionDenied",grpc_method="HashKV",grpc_service="etcdserverpb.Maintenance",grpc_type="unary"} 1"#;
    for (request, status, expected) in [
        (http.get(url("/metrics")), 200, denial),
        (http.get(url("/readyz")), 200, "ok"),
        (http.post(url("/v3/kv/range")).body(r#"{"key":"YQ=="}"#), 501, ""),
    ] {
        let response = request.send().await.expect("a response");
        assert_eq!(response.status().as_u16(), status);
        let text = response.text().await.expect("a body");
        assert!(text.contains(expected) && !text.contains("\"ada\""), "{text}");
    }
}
