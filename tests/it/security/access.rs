//! Tests user, role and token management through the CLI and REST on an unsecured node, and JWT
//! authentication on a secured node.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, EncodingKey, Header, get_current_timestamp};
use kvstore_core::access::{TokenHash, make_token};
use rcgen::{KeyPair, PKCS_ED25519};
use reqwest::{Client, Method};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::cli::{Ended, kvstore, program, run};
use crate::support::node::{TestNode, eventually};
use crate::support::process::Program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_roles_and_tokens_outlive_a_restart() {
    let mut node = TestNode::start().await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let out = directory.path().join("ada");
    let out = out.to_str().expect("a text");
    {
        let cli = |args: &[&str]| kvstore(&node, args, b"");
        cli(&["role", "set", "orders", "--read", "orders/", "--write", "orders/"]).done();
        cli(&["role", "set", "wide", "--read", "orders", "--yes"]).done();
        assert!(cli(&["user", "set", "ada", "--role", "none"]).failed(1).contains("orders"));
        cli(&["user", "set", "ada", "--role", "orders"]).done();
        let foreign = directory.path().join("token");
        std::fs::write(&foreign, "of another service").expect("writable");
        let shared = directory.path().to_str().expect("a text");
        let rejected = cli(&["token", "create", "ada", "--out", shared]).failed(1);
        assert!(rejected.contains("not written by kvstore"), "{rejected}");
        assert_eq!(std::fs::read(&foreign).expect("a file"), b"of another service");
        let made = cli(&["token", "create", "ada", "--ttl", "90d", "--out", out, "-o", "json"]);
        let id = made.json()["id"].as_str().expect("an id").to_owned();
        let token = std::fs::read_to_string(format!("{out}/token")).expect("a file");
        assert!(token.starts_with("kvt_") && token.len() == 48, "{token}");
        let header = std::fs::metadata(format!("{out}/header")).expect("a file");
        assert_eq!(header.permissions().mode() & 0o777, 0o600);
        assert!(cli(&["token", "list"]).done().contains(&id));
        assert!(cli(&["whoami"]).done().contains("authentication is disabled"));
        assert!(cli(&["user", "delete", "admin"]).failed(1).contains("--force"));
        assert!(cli(&["role", "delete", "orders"]).failed(1).contains("ada"));
    }
    node.stop().await;
    node.open().await;
    let cli = |args: &[&str]| kvstore(&node, args, b"");
    let users = cli(&["user", "list"]).done();
    assert!(users.contains("ada") && users.contains("orders"), "{users}");
    let tokens = cli(&["token", "list", "-o", "json"]).json();
    let id = tokens["id"].as_str().expect("an id");
    assert!(cli(&["token", "revoke", id]).done().contains("deleted token"));
    assert!(cli(&["token", "revoke", id]).failed(1).contains("there is no token"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_is_revoked_by_its_text_and_unknown_names_are_reported() {
    let node = TestNode::start().await;
    let cli = |args: &[&str]| kvstore(&node, args, b"");
    let token = cli(&["token", "create", "admin"]).done();
    let id = TokenHash::of(token.trim()).id();
    assert_eq!(cli(&["token", "revoke", &token]).done().trim(), format!("deleted token {id}"));
    assert!(!cli(&["token", "list"]).done().contains(&id));
    for secret in [token.trim(), "header.claims.signature"] {
        let message = cli(&["token", "revoke", secret]).failed(1);
        assert!(message.contains("nothing was") && !message.contains(secret), "{message}");
    }
    assert!(cli(&["user", "delete", "adda"]).failed(1).contains("there is no user adda"));
    assert!(cli(&["role", "delete", "none"]).failed(1).contains("there is no role none"));
    assert!(cli(&["user", "disable", "adda"]).failed(1).contains("there is no user adda"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_node_has_the_users_of_its_backup() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let setting = format!("kvstore.backup.dir={}", directory.path().display());
    let mut node = TestNode::with(&[&setting]).await;
    kvstore(&node, &["user", "set", "ada", "--role", "reader"], b"").done();
    let made = kvstore(&node, &["backup", "create", "-o", "json"], b"").json();
    node.stop().await;
    std::fs::remove_dir_all(node.data()).expect("it is there");
    let data = format!("kvstore.storage.data-dir={}", node.data().display());
    let path = made["path"].as_str().expect("a path");
    let restore = ["backup", "restore", path, "--set", &data];
    run(program().args(restore).current_dir(directory.path()), b"").done();
    for _ in 0..2 {
        node.open().await;
        let users = kvstore(&node, &["user", "list"], b"").done();
        assert!(users.contains("ada") && users.contains("reader"), "{users}");
        node.stop().await;
    }
    node.open().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_are_managed_over_rest() {
    let node = TestNode::start().await;
    let ask = async |method: Method, path: &str, body: Option<Value>| {
        let mut request = Client::new().request(method, node.url(&format!("/api/v1/{path}")));
        if let Some(body) = body {
            request = request.body(body.to_string());
        }
        let answer = request.send().await.expect("an answer");
        let status = answer.status().as_u16();
        (status, answer.json::<Value>().await.expect("JSON"))
    };
    let none = json!({ "pending": [] });
    let role = json!({ "read": ["orders/"], "write": ["orders/"] });
    assert_eq!(ask(Method::PUT, "access/roles/orders", Some(role)).await, (200, none.clone()));
    let user = json!({ "roles": { "names": ["orders"] }, "rate": 500 });
    assert_eq!(ask(Method::PATCH, "access/users/ada%40b", Some(user)).await, (200, none.clone()));
    let slower = json!({ "inFlight": 5 });
    assert_eq!(ask(Method::PATCH, "access/users/ada@b", Some(slower)).await, (200, none));
    let hash = TokenHash::of(&make_token([1; 32]));
    let token = json!({ "hash": STANDARD.encode(hash.as_bytes()), "ttlSeconds": "60" });
    let (status, added) = ask(Method::POST, "access/users/ada@b/tokens", Some(token)).await;
    assert_eq!((status, added["id"].as_str()), (200, Some(&*hash.id())));

    let (_, all) = ask(Method::GET, "access", None).await;
    let ada = &all["users"][0];
    assert_eq!((&ada["name"], &ada["roles"]), (&json!("ada@b"), &json!(["orders"])), "{all}");
    assert_eq!((&ada["rate"], &ada["inFlight"]), (&json!(500), &json!(5)), "the rest stays");
    assert_eq!(all["tokens"][0]["user"], "ada@b");
    assert_eq!(all["roles"][0]["write"], json!(["orders/"]));
    assert_eq!(ask(Method::GET, "whoami", None).await.1["admin"], true);

    for (method, path, body, status, words) in [
        (
            Method::PATCH,
            "access/users/x",
            json!({ "roles": { "names": ["no"] } }),
            400,
            "no role no",
        ),
        (Method::PATCH, "access/users/x", json!({ "role": "orders" }), 400, "unknown field"),
        (Method::POST, "access/users/x/tokens", json!({ "hash": "AA==" }), 400, "has 1 bytes"),
        (Method::POST, "access/users/x", json!({}), 405, "PATCH, DELETE"),
        (Method::PUT, "access/users", json!({}), 404, "there is no path"),
    ] {
        let (got, answer) = ask(method, path, Some(body)).await;
        let message = answer["message"].as_str().unwrap_or_default();
        assert!(got == status && message.contains(words), "{path}: {got} {answer}");
        assert!(!message.contains("/api/v1/json"), "it is no path of a document: {message}");
    }
    for path in
        [&*format!("access/tokens/{}", hash.id()), "access/users/ada@b", "access/roles/orders"]
    {
        for deleted in [true, false] {
            let (status, answer) = ask(Method::DELETE, path, None).await;
            assert_eq!((status, &answer["deleted"]), (200, &json!(deleted)), "{path}");
        }
    }
}

/// A key with which an issuer signs tokens.
struct Signer {
    kid: &'static str,
    pair: KeyPair,
}

impl Signer {
    fn new(kid: &'static str) -> Self {
        Self { kid, pair: KeyPair::generate_for(&PKCS_ED25519).expect("a key") }
    }

    /// Writes a JWKS with only this public key into the node's security directory.
    fn publish(&self, node: &Path) {
        let x = URL_SAFE_NO_PAD.encode(self.pair.public_key_raw());
        let key = json!({ "kty": "OKP", "crv": "Ed25519", "kid": self.kid, "x": x });
        let set = json!({ "keys": [key] }).to_string();
        std::fs::write(node.join("jwks.json"), set).expect("written");
    }

    /// Returns a JWT for user ada that is valid for an hour.
    fn sign(&self, audience: &str) -> String {
        let claims = json!({
            "iss": "https://id.example", "aud": audience, "sub": "ada",
            "exp": get_current_timestamp() + 3_600, "groups": ["orders", "of-another-service"],
        });
        let header = Header { kid: Some(self.kid.to_owned()), ..Header::new(Algorithm::EdDSA) };
        let key = EncodingKey::from_ed_der(&self.pair.serialize_der());
        jsonwebtoken::encode(&header, &claims, &key).expect("signed")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jwt_is_accepted_over_grpc_and_rest_until_its_key_is_removed() {
    let place = tempfile::tempdir().expect("a directory");
    let (node, admin, ada) =
        (place.path().join("node1"), place.path().join("admin"), place.path().join("ada"));
    let out = place.path().display().to_string();
    run(program().args(["cert", "create", "node1=127.0.0.1", "--out", &out]), b"").done();
    let settings = [
        &*format!("kvstore.security.dir={}", node.display()),
        "kvstore.security.jwt.issuer=https://id.example",
        "kvstore.security.jwt.audience=kv",
        "kvstore.security.jwt.roles-claim=groups",
    ];
    let missing = Program::try_start(place.path(), &settings).err().expect("no keys, no start");
    assert!(missing.contains("jwks.json"), "{missing}");
    let (first, second) = (Signer::new("1"), Signer::new("2"));
    first.publish(&node);
    let server = Program::start(place.path(), &settings);
    let cli = |security: &Path, args: &[&str]| -> Ended {
        let endpoint = server.grpc.replace("http://", "https://");
        let mut command = program();
        command.env("KVSTORE_SECURITY_DIR", security).env("KVSTORE_ENDPOINTS", endpoint);
        run(command.args(args), b"")
    };
    cli(&admin, &["role", "set", "orders", "--read", "orders/", "--write", "orders/"]).done();

    std::fs::create_dir(&ada).expect("a directory");
    std::fs::copy(node.join("ca.crt"), ada.join("ca.crt")).expect("copied");
    let shows = |token: &str| std::fs::write(ada.join("token"), token).expect("written");
    shows(&first.sign("kv"));
    cli(&ada, &["put", "orders/1", "5"]).done();
    assert!(cli(&ada, &["get", "user/1"]).failed(1).contains("user ada may read"));
    assert!(cli(&ada, &["whoami"]).done().contains("ada"));
    let rest = async |token: &str| {
        let url = format!("{}/api/v1/json/orders/1", server.http);
        let answer = Client::new().get(url).bearer_auth(token).send().await.expect("an answer");
        (answer.status().as_u16(), answer.text().await.expect("text"))
    };
    assert_eq!(rest(&first.sign("kv")).await, (200, "5".to_owned()));
    for wrong in [first.sign("mail"), second.sign("kv")] {
        let (status, answer) = rest(&wrong).await;
        assert!(status == 401 && answer.contains("BAD_CREDENTIAL"), "{status} {answer}");
        shows(&wrong);
        assert!(cli(&ada, &["get", "orders/1"]).failed(1).contains("BAD_CREDENTIAL"));
    }

    second.publish(&node);
    server.signal(Signal::HUP);
    let (old, new) = (first.sign("kv"), second.sign("kv"));
    eventually("the new key", async || rest(&new).await.0 == 200).await;
    assert_eq!(rest(&old).await.0, 401);
}
