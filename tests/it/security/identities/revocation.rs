//! Tests the revocation of single certificates, and the logged causes of rejections.

use std::fs;

use kvstore_net::proto::v1::WatchRequest;
use reqwest::{Client, Method};
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::Code;

use super::SecuredNode;
use crate::support::cli::kvstore;
use crate::support::node::{TestNode, WAIT_TIMEOUT, eventually, get};

const ID: &str = "ba7816bf8f01cfea414140de5dae2223-20990312";
const OTHER_ID: &str = "0a7816bf8f01cfea414140de5dae2223-20990312";

impl SecuredNode {
    /// Waits for a log line that has all `parts`, and returns the number of such lines.
    async fn logged(&self, parts: &[&str]) -> usize {
        let has_parts = |line: &&str| parts.iter().all(|part| line.contains(part));
        let count = || self.server.log().lines().filter(has_parts).count();
        eventually(parts[0], async || count() > 0).await;
        count()
    }

    /// Opens a watch as `user`, runs `command` as the admin, and returns how the watch ends.
    async fn interrupt_watch(&self, user: &str, command: &[&str]) -> Code {
        let request = WatchRequest { keys: vec!["k".to_owned()], ..WatchRequest::default() };
        let watch = self.connect(user).await.watch(request).await;
        let mut watch = watch.expect("a valid certificate").into_inner();

        self.cli("admin", command).done();
        let ended = async {
            loop {
                match watch.message().await {
                    Ok(message) => assert!(message.is_some(), "a watch ends with an error"),
                    Err(status) => return status.code(),
                }
            }
        };
        timeout(WAIT_TIMEOUT, ended).await.expect("an idle watch ends")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoked_certificate_loses_access_until_it_is_reinstated() {
    let node = SecuredNode::start(&[], |_| ());
    let admin = |args: &[&str]| node.cli("admin", args);
    let path = |name| node.path(name).display().to_string();
    admin(&["user", "set", "ada", "--role", "reader"]).done();
    let shown = admin(&["cert", "show", &path("ada/tls.crt"), "-o", "json"]).json();
    let id = shown["id"].as_str().expect("an id");

    let saved_on_windows = |name| {
        let text = fs::read_to_string(path(name)).expect("a file");
        format!("\u{feff}{}", text.replace('\n', "\r\n"))
    };
    let bundle = |names: [_; 2]| names.map(saved_on_windows).concat();
    fs::write(path("chain"), bundle(["ada/tls.crt", "ca.crt"])).expect("written");
    fs::write(path("two"), bundle(["ada/tls.crt", "admin/tls.crt"])).expect("written");
    for (argument, cause) in [
        (path("two"), "several certificates"),
        (path("ca.crt"), "only CA certificates"),
        (path("ada/tls.key"), "no certificate"),
        (path("admin/tls.crt"), "--force"),
        (path("node1/tls.crt"), "a node's certificate"),
        ("ab".repeat(32), "fingerprint"),
    ] {
        let message = admin(&["cert", "revoke", &argument]).failed(1);
        assert!(message.contains(cause), "{message}");
    }

    let revoke = ["cert", "revoke", &path("chain"), "--comment", "stolen"];
    assert_eq!(node.interrupt_watch("ada", &revoke).await, Code::Unavailable);
    let rejected = node.connect("ada").await.get(get("k")).await.expect_err("revoked");
    assert_eq!(rejected.code(), Code::Unauthenticated);
    assert!(node.cli("ada", &["get", "k"]).failed(1).contains("BAD_CREDENTIAL"));
    node.logged(&["RevokeCertificate", &format!("revocation of {id}: created")]).await;
    node.logged(&["certificate is revoked;", "BAD_CREDENTIAL", "user:ada", id]).await;

    let rule = admin(&["cert", "rules", "-o", "json"]).json();
    assert_eq!([&rule["id"], &rule["comment"]], [id, "CN:ada, stolen"]);
    admin(&["cert", "reinstate", id]).done();
    node.cli("ada", &["whoami"]).done();
    assert!(admin(&["cert", "reinstate", id]).failed(1).contains("is not revoked"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_cause_is_logged_once_and_without_the_secret() {
    let node = SecuredNode::start(&[], |_| ());
    node.cli("ada", &["whoami"]).failed(1);
    node.logged(&["the user does not exist;", "URI:kvstore:user:ada"]).await;

    node.cli("admin", &["user", "set", "ada", "--role", "reader"]).done();
    let disabled = node.cli("admin", &["token", "create", "ada"]).done();
    let expired = node.cli("admin", &["token", "create", "admin", "--ttl", "1s"]).done();
    let code = node.interrupt_watch("ada", &["user", "disable", "ada"]).await;
    assert_eq!(code, Code::Unauthenticated);
    node.logged(&["the user is disabled;", "URI:kvstore:user:ada", "127.0.0.1"]).await;

    let cases = [
        (disabled.trim(), "the user is disabled;"),
        (expired.trim(), "the token has expired;"),
        ("kvt_hunter2", "not from this cluster;"),
        ("kvp_hunter2", "Authenticate is malformed;"),
        ("kvo_hunter2", "cluster secret is invalid;"),
        ("hunter2", "JWTs are disabled;"),
    ];
    for (token, _) in cases.iter().chain(&cases) {
        eventually("the rejection", async || node.whoami(token).await.0 == 401).await;
    }
    node.whoami("").await;
    node.logged(&["the credential is empty"]).await;

    for (token, cause) in cases {
        assert_eq!(node.logged(&[cause, "/api/v1/whoami"]).await, 1, "{cause}");
        assert!(!node.server.log().contains(token));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_are_managed_over_rest() {
    let node = TestNode::start().await;
    let send = async |method, path: &str, body: &str| {
        let request = Client::new().request(method, node.url(&format!("/api/v1/access/{path}")));
        let response = request.body(body.to_owned()).send().await.expect("a response");
        (response.status().as_u16(), response.json::<Value>().await.expect("JSON"))
    };

    let revoked = &*format!("revoked-certificates/{ID}");
    let allowed = "users/admin/allowed-certificates";
    for (method, path, body, status) in [
        (Method::PUT, revoked, json!({ "comment": "stolen" }), 200),
        (Method::PUT, revoked, json!({}), 200),
        (Method::PUT, revoked, json!({ "comment": "x".repeat(129) }), 400),
        (Method::PUT, "revoked-certificates/ba78", json!({}), 400),
        (Method::POST, allowed, json!({ "id": OTHER_ID }), 400),
        (Method::PATCH, "users/admin", json!({ "newCertificates": true }), 200),
        (Method::POST, allowed, json!({ "id": OTHER_ID }), 200),
        (Method::POST, allowed, json!({ "id": ID }), 400),
        (Method::POST, allowed, json!({}), 400),
        (Method::POST, allowed, json!({ "id": OTHER_ID, "all": true }), 400),
        (Method::POST, "users/eve/allowed-certificates", json!({ "all": true }), 400),
    ] {
        let response = send(method, path, &body.to_string()).await;
        assert_eq!(response.0, status, "{path} {body}: {response:?}");
    }

    let (_, rules) = send(Method::GET, "certificate-rules", "").await;
    assert_eq!(rules["revoked"][0]["comment"], "stolen");
    assert_eq!(rules["cutoffs"][0]["allowed"], json!([OTHER_ID]));
    for expected in [true, false] {
        assert_eq!(send(Method::DELETE, revoked, "").await.1["reinstated"], expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocations_survive_restores_and_restarts() {
    let backups = tempfile::tempdir().expect("a directory");
    let backups = backups.path().to_str().expect("UTF-8");
    let restore = ["backup", "restore", backups, "--only", "users"];

    let mut node = TestNode::start().await;
    kvstore(&node, &["cert", "revoke", ID], b"").done();
    kvstore(&node, &["backup", "create", backups], b"").done();
    kvstore(&node, &["cert", "reinstate", ID], b"").done();
    kvstore(&node, &["cert", "revoke", OTHER_ID], b"").done();
    let restored = kvstore(&node, &restore, b"");
    assert_eq!(restored.code, 0, "{}", restored.err);

    node.stop().await;
    node.open().await;
    let rules = kvstore(&node, &["cert", "rules"], b"").done();
    assert!(rules.contains(ID) && rules.contains(OTHER_ID), "{rules}");
}
