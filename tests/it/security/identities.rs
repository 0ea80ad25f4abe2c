//! Tests that removed CAs, issuer keys and users stop working on a running node, and JWTs in the
//! forms that common issuers use.

mod revocation;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::session_request::Operation;
use kvstore_net::proto::v1::{SessionRequest, WatchRequest};
use kvstore_net::tls::{Authority, CallerSecurity, Files, Subject, connect_as};
use kvstore_net::{Endpoint, KeepAlive, open_over};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::support::cli::{Ended, program, run};
use crate::support::node::{WAIT_TIMEOUT, eventually, get, put};
use crate::support::process::Program;

pub(super) const JWT_SETTINGS: [&str; 3] = [
    "kvstore.security.jwt.issuer=https://id.example",
    "kvstore.security.jwt.audience=kv",
    "kvstore.security.jwt.roles-claim=kubernetes.io.namespace",
];

/// A node process with the security directories `node1`, `admin` and `ada`.
struct SecuredNode {
    server: Program,
    root: TempDir,
}

impl SecuredNode {
    /// Starts a node after `prepare` has added files to its security directory.
    fn start(settings: &[&str], prepare: impl FnOnce(PathBuf)) -> Self {
        let root = tempfile::tempdir().expect("a directory");
        let create = ["cert", "create", "node1=127.0.0.1", "--user", "ada", "--out"];
        run(program().args(create).arg(root.path()), b"").done();
        prepare(root.path().join("node1"));
        let directory = format!("kvstore.security.dir={}", root.path().join("node1").display());
        Self { server: Program::start(root.path(), &[settings, &[&directory]].concat()), root }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn endpoint(&self) -> String {
        self.server.grpc.replace("http://", "https://")
    }

    fn cli(&self, user: &str, args: &[&str]) -> Ended {
        let mut command = program();
        command.env("KVSTORE_SECURITY_DIR", self.path(user));
        run(command.env("KVSTORE_ENDPOINTS", self.endpoint()).args(args), b"")
    }

    /// Opens a connection that never reconnects.
    async fn connect(&self, user: &str) -> KvServiceClient<Channel> {
        let endpoint: Endpoint = self.endpoint().parse().expect("an address");
        let security = CallerSecurity::read(&self.path(user)).expect("valid files");
        let stream = connect_as(&endpoint, Some(&security)).await.expect("connected").stream;
        let keep_alive =
            KeepAlive { interval: WAIT_TIMEOUT, timeout: WAIT_TIMEOUT, while_idle: false };
        KvServiceClient::new(open_over(&endpoint, keep_alive, stream).await.expect("HTTP/2"))
    }

    /// Returns the status and body of `whoami` with `token`.
    async fn whoami(&self, token: &str) -> (u16, Value) {
        let request = reqwest::Client::new().get(format!("{}/api/v1/whoami", self.server.http));
        let response = request.bearer_auth(token).send().await.expect("a response");
        (response.status().as_u16(), response.json().await.expect("JSON"))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_a_ca_ends_its_connections_sessions_and_watches() {
    let other = Authority::new(SystemClock.now()).expect("a CA");
    let node = SecuredNode::start(&[], |directory| {
        let own = std::fs::read_to_string(directory.join("ca.crt")).expect("a CA");
        std::fs::write(directory.join("ca.crt"), own + other.certificate()).expect("written");
    });
    let issued = other.issue(&Subject::User("admin".to_owned()), SystemClock.now());
    let issued = issued.expect("a certificate");
    std::fs::write(node.path("ada/tls.crt"), issued.certificate).expect("written");
    std::fs::write(node.path("ada/tls.key"), issued.key).expect("written");

    let (mut kept, mut removed) = (node.connect("admin").await, node.connect("ada").await);
    kept.put(put("k", "1")).await.expect("a trusted CA");
    removed.get(get("k")).await.expect("a trusted CA");
    let (sender, requests) = mpsc::channel(1);
    let session = removed.session(ReceiverStream::new(requests)).await;
    let mut session = session.expect("a trusted CA").into_inner();
    let request = SessionRequest { id: 1, operation: Some(Operation::Get(get("k"))) };
    sender.send(request).await.expect("the session is open");
    session.message().await.expect("a response").expect("the session is open");
    let request = WatchRequest { keys: vec!["k".to_owned()], ..WatchRequest::default() };
    let watch = node.connect("ada").await.watch(request).await;
    let mut watch = watch.expect("a trusted CA").into_inner();

    std::fs::copy(node.path("ca.crt"), node.path("node1/ca.crt")).expect("copied");
    node.server.signal(Signal::HUP);
    let ended = async {
        session.message().await.expect_err("the session fails");
        while watch.message().await.is_ok_and(|message| message.is_some()) {}
    };
    timeout(WAIT_TIMEOUT, ended).await.expect("idle streams end");
    removed.get(get("k")).await.expect_err("the connection is closed");
    kept.get(get("k")).await.expect("other connections stay open");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn recreated_user_does_not_get_its_old_certificates_back() {
    let node = SecuredNode::start(&[], |_| ());
    node.cli("admin", &["user", "set", "ada", "--role", "reader"]).done();
    node.cli("ada", &["whoami"]).done();
    // Wait until the certificate's issue time has passed, because it is rounded up to a whole
    // second.
    let files = Files::read(&node.path("ada")).expect("valid files");
    let issued = files.certificate().expect("valid files").expect("a certificate").made();
    eventually("the issue time", async || SystemClock.now() > issued).await;
    node.cli("admin", &["user", "delete", "ada"]).done();
    assert!(!node.cli("admin", &["user", "list"]).done().contains("ada"));
    node.cli("admin", &["user", "set", "ada", "--role", "reader"]).done();
    assert!(node.cli("ada", &["whoami"]).failed(1).contains("BAD_CREDENTIAL"));
    let renew = ["cert", "create", "--renew", "--user", "ada", "--out"];
    run(program().args(renew).arg(node.root.path()), b"").done();
    node.cli("ada", &["whoami"]).done();
}

/// An issuer's ES512 key.
pub(super) struct Signer(&'static str, EcdsaKeyPair);

impl Signer {
    pub(super) fn new(kid: &'static str) -> Self {
        Self(kid, EcdsaKeyPair::generate(&ECDSA_P521_SHA512_FIXED_SIGNING).expect("a key"))
    }

    pub(super) fn key_set(&self) -> String {
        let (x, y) = self.1.public_key().as_ref()[1..].split_at(66);
        let [x, y] = [x, y].map(|coordinate| URL_SAFE_NO_PAD.encode(coordinate));
        let key =
            json!({ "kty": "EC", "crv": "P-521", "alg": "ES512", "kid": self.0, "x": x, "y": y });
        json!({ "keys": [key] }).to_string()
    }

    /// Returns a token in the form of a Kubernetes service account token.
    pub(super) fn sign(&self, subject: &str, namespace: &str) -> String {
        let claims = json!({
            "iss": "https://id.example", "aud": ["kv"], "sub": subject,
            "exp": jsonwebtoken::get_current_timestamp() + 600,
            "kubernetes.io": { "namespace": namespace },
        });
        let parts = [json!({ "alg": "ES512", "kid": self.0 }), claims];
        let message = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = self.1.sign(&SystemRandom::new(), message.as_bytes()).expect("signed");
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn jwt_subjects_can_be_disabled_and_an_emptied_key_file_revokes_all_tokens() {
    let signer = Signer::new("1");
    let node = SecuredNode::start(&JWT_SETTINGS, |directory| {
        std::fs::write(directory.join("jwks.json"), signer.key_set()).expect("written");
    });
    let admin = signer.sign("root", "admin");
    for subject in ["auth0|5f7c8ec7", "system:serviceaccount:shop:web", "repo:a/b:ref:100%"] {
        let token = signer.sign(subject, "reader");
        let (status, caller) = node.whoami(&token).await;
        assert_eq!(
            (status, &caller["user"], &caller["read"]),
            (200, &json!(subject), &json!([""]))
        );
        assert_eq!(node.cli("admin", &["user", "disable", subject, "--create"]).code, 0);
        assert_eq!(node.whoami(&token).await.0, 401, "{subject}");
        let name = utf8_percent_encode(subject, NON_ALPHANUMERIC).to_string();
        let url = format!("{}/api/v1/access/users/{}", node.server.http, name.replace("%3A", ":"));
        let enable = reqwest::Client::new().patch(url).json(&json!({ "disabled": false }));
        let enabled = enable.bearer_auth(&admin).send().await.expect("a response");
        assert_eq!(
            (enabled.status().as_u16(), node.whoami(&token).await.0),
            (200, 200),
            "{subject}"
        );
    }
    for (keys, status) in [(r#"{"keys": []}"#, 401), (&signer.key_set(), 200), ("", 401)] {
        std::fs::write(node.path("node1/jwks.json"), keys).expect("written");
        node.server.signal(Signal::HUP);
        eventually("the reload", async || node.whoami(&admin).await.0 == status).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn keys_are_fetched_from_the_issuer_and_follow_its_rotation() {
    let signers = ["1", "2", "3"].map(Signer::new);
    let keys = Arc::new(Mutex::new(signers[0].key_set()));
    let served = Arc::clone(&keys);
    let handler = move || std::future::ready(served.lock().clone());
    let issuer = axum::Router::new().route("/keys", axum::routing::get(handler));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    tokio::spawn(async move { axum::serve(listener, issuer).await });
    let url = format!("kvstore.security.jwt.jwks-url=http://{address}/keys");
    let node = SecuredNode::start(&[&JWT_SETTINGS[..], &[&url]].concat(), |_| ());
    let [first, second, _] = signers.each_ref().map(|signer| signer.sign("ada", "reader"));
    eventually("the first fetch", async || node.whoami(&first).await.0 == 200).await;

    *keys.lock() = signers[1].key_set();
    eventually("a fetch for the unknown key", async || node.whoami(&second).await.0 == 200).await;
    *keys.lock() = signers[2].key_set();
    node.server.signal(Signal::HUP);
    eventually("a fetch on SIGHUP", async || node.whoami(&second).await.0 == 401).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_waits_for_a_slow_handshake_unless_it_can_fail_over() {
    let node = SecuredNode::start(&[], |_| ());
    let bind = async || {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("https://{}", listener.local_addr().expect("an address"));
        (listener, url)
    };
    let (_never_accepts, frozen) = bind().await;
    let (proxy, slow) = bind().await;

    let address = node.endpoint().replace("https://", "");
    tokio::spawn(async move {
        while let Ok((mut client, _)) = proxy.accept().await {
            // This delay is the fault: it exceeds the connect timeout of one second.
            tokio::time::sleep(Duration::from_millis(1_200)).await;
            let mut server = TcpStream::connect(&address).await.expect("the node listens");
            let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
        }
    });

    node.cli("admin", &["whoami", "--endpoint", &slow]).done();
    node.cli("admin", &["put", "k", "1", "--endpoint", &frozen, "--endpoint", &slow]).done();
}
