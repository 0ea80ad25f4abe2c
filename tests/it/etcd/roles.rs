//! Tests passwords, tokens, client certificates and roles on the etcd port.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvstore_net::proto::etcd::etcdserverpb::auth_client::AuthClient;
use kvstore_net::proto::etcd::etcdserverpb::kv_client::KvClient;
use kvstore_net::proto::etcd::etcdserverpb::request_op::Request::{
    RequestPut, RequestRange, RequestTxn,
};
use kvstore_net::proto::etcd::etcdserverpb::{
    AuthStatusRequest, AuthenticateRequest, CompactionRequest, DeleteRangeRequest, PutRequest,
    TxnRequest,
};
use kvstore_net::tls::{connect_secured, provider};
use kvstore_net::{Endpoint, KeepAlive, open_over};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tonic::transport::Channel;
use tonic::{Code, Request};

use super::support::{
    EtcdNode, all, assert_error, delete, get, modified_at, operations, pairs, put, range, txn,
};
use crate::support::cli::{program, run};

/// Connects over TLS with the CA in `directory`, and optionally with its client certificate.
pub(super) async fn connect(node: &EtcdNode, directory: &Path, has_certificate: bool) -> Channel {
    let certificate = |name| CertificateDer::from_pem_file(directory.join(name)).expect("PEM");
    let mut roots = RootCertStore::empty();
    roots.add(certificate("ca.crt")).expect("a CA");

    let builder = rustls::ClientConfig::builder_with_provider(Arc::clone(provider()))
        .with_safe_default_protocol_versions()
        .expect("known versions")
        .with_root_certificates(roots);
    let mut config = if has_certificate {
        let key = PrivateKeyDer::from_pem_file(directory.join("tls.key")).expect("PEM");
        builder.with_client_auth_cert(vec![certificate("tls.crt")], key).expect("a key pair")
    } else {
        builder.with_no_client_auth()
    };
    config.alpn_protocols = vec![b"h2".to_vec()];

    let endpoint: Endpoint = node.url("").replace("http:", "https:").parse().expect("an address");
    let stream = connect_secured(&endpoint, &Arc::new(config)).await.expect("a handshake");
    let interval = Duration::from_mins(1);
    let keep_alive = KeepAlive { interval, timeout: interval, while_idle: false };
    open_over(&endpoint, keep_alive, stream).await.expect("a channel")
}

pub(super) fn with_token<T>(name: &'static str, token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(name, token.parse().expect("ASCII"));
    request
}

fn login(name: &str, password: &str) -> AuthenticateRequest {
    AuthenticateRequest { name: name.to_owned(), password: password.to_owned() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_node_reports_that_authentication_is_disabled() {
    let node = EtcdNode::start().await;
    let mut auth = AuthClient::new(node.channel().await);

    assert!(!auth.auth_status(AuthStatusRequest {}).await.expect("a status").get_ref().enabled);
    let rejected = auth.authenticate(login("root", "secret")).await;
    assert_error(rejected, Code::FailedPrecondition, "authentication is not enabled");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn roles_apply_to_every_part_of_a_request() {
    let place = tempfile::tempdir().expect("a directory");
    run(program().args(["cert", "create", "n1=127.0.0.1", "--out"]).arg(place.path()), b"").done();
    let node =
        EtcdNode::with(&[&format!("kvstore.security.dir={}/n1", place.path().display())]).await;
    let admin = place.path().join("admin");
    let cli = |arguments: &[&str]| {
        let endpoint = node.node.grpc_url().replace("http:", "https:");
        let mut command = program();
        command
            .args(arguments)
            .env("KVSTORE_ENDPOINTS", endpoint)
            .env("KVSTORE_SECURITY_DIR", &admin);
        run(&mut command, b"").done()
    };
    cli(&["role", "set", "app", "--read", "app/", "--write", "app/", "--write", "inbox/"]);
    cli(&["user", "set", "ada", "--role", "app"]);
    let password = cli(&["token", "create", "ada"]).trim().to_owned();

    let channel = connect(&node, &admin, false).await;
    let mut auth = AuthClient::new(channel.clone());
    let mut kv = KvClient::new(channel);
    assert!(auth.auth_status(AuthStatusRequest {}).await.expect("a status").get_ref().enabled);
    assert_error(kv.range(get("app/a")).await, Code::InvalidArgument, "user name is empty");
    for wrong in [login("admin", &password), login("ada", "secret"), login("ada", "")] {
        let text = "authentication failed, invalid user ID or password";
        assert_error(auth.authenticate(wrong).await, Code::InvalidArgument, text);
    }

    let request = with_token("token", "kvt_outdated", login("ada", &password));
    let token = auth.authenticate(request).await.expect("the right password").into_inner().token;
    kv.put(with_token("token", &token, put("app/a", "1"))).await.expect("allowed");
    kv.put(with_token("authorization", &token, put("inbox/a", "2"))).await.expect("allowed");
    kv.range(with_token("token", &token, range("app/", "app0"))).await.expect("allowed");

    let write = || txn([RequestPut(put("app/b", "3"))]);
    let hidden = RequestTxn(txn([RequestRange(get("secret"))]));
    let compact = CompactionRequest { revision: 2, physical: false };
    let previous_put = PutRequest { prev_kv: true, ..put("inbox/a", "4") };
    let previous_delete = DeleteRangeRequest { prev_kv: true, ..delete("inbox/a", "") };
    let comparison = TxnRequest { compare: vec![modified_at("inbox/a", 3)], ..write() };
    let other_branch = TxnRequest { failure: operations([hidden]), ..write() };
    let denied = [
        kv.range(with_token("token", &token, range("app/", "app1"))).await.map(drop),
        kv.range_stream(with_token("token", &token, all())).await.map(drop),
        kv.put(with_token("token", &token, put("secret", "5"))).await.map(drop),
        kv.put(with_token("token", &token, previous_put)).await.map(drop),
        kv.delete_range(with_token("token", &token, delete("app/", "\0"))).await.map(drop),
        kv.delete_range(with_token("token", &token, previous_delete)).await.map(drop),
        kv.txn(with_token("token", &token, comparison)).await.map(drop),
        kv.txn(with_token("token", &token, other_branch)).await.map(drop),
        kv.compact(with_token("token", &token, compact)).await.map(drop),
    ];
    for result in denied {
        assert_error(result, Code::PermissionDenied, "permission denied");
    }

    cli(&["token", "revoke", &token]);
    let revoked = kv.range(with_token("token", &token, get("app/a"))).await;
    assert_error(revoked, Code::Unauthenticated, "invalid auth token");

    let mut certified = KvClient::new(connect(&node, &admin, true).await);
    let found = certified.range(all()).await.expect("the certificate names an admin");
    assert_eq!(pairs(&found.get_ref().kvs), "app/a=1 inbox/a=2");
}
