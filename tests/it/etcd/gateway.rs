//! Tests the JSON gateway. The expected bodies and statuses are those of etcd 3.7.4.

use std::convert::Infallible;

use kvstore_core::access::make_token;
use reqwest::{Client, RequestBuilder, Response};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;

use super::support::EtcdNode;
use crate::harness::ports::free_port;
use crate::support::greedy::{SharedNode, User};
use crate::support::node::WAIT_TIMEOUT;

/// Prepares a request without a content type.
fn post(node: &EtcdNode, path: &str, body: impl Into<reqwest::Body>) -> RequestBuilder {
    Client::new().post(node.url(path)).body(body)
}

/// Returns the status and the JSON body of the response.
async fn send(request: RequestBuilder) -> (u16, Value) {
    let response = request.timeout(WAIT_TIMEOUT).send().await.expect("a response");
    assert_eq!(response.headers()["content-type"], "application/json");
    (response.status().as_u16(), response.json().await.expect("a JSON body"))
}

/// Makes a call that must succeed, and returns its revision and the rest of its response.
async fn call(node: &EtcdNode, path: &str, body: Value) -> (Value, Value) {
    let (status, response) = send(post(node, path, body.to_string())).await;
    assert_eq!(status, 200, "{path}: {response}");
    split_header(response)
}

fn split_header(mut response: Value) -> (Value, Value) {
    let header = response.as_object_mut().and_then(|it| it.remove("header")).expect("a header");
    (header["revision"].clone(), response)
}

/// The lines of a streaming response.
struct Lines {
    response: Response,
    received: Vec<u8>,
}

impl Lines {
    async fn open(request: RequestBuilder) -> Self {
        let response = timeout(WAIT_TIMEOUT, request.send()).await.expect("in time");
        Self { response: response.expect("a response"), received: Vec::new() }
    }

    async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some(end) = self.received.iter().position(|byte| *byte == b'\n') {
                let line: Vec<_> = self.received.drain(..=end).collect();
                return Some(serde_json::from_slice(&line).expect("a line of JSON"));
            }
            let chunk = timeout(WAIT_TIMEOUT, self.response.chunk()).await.expect("in time");
            self.received.extend_from_slice(&chunk.expect("an intact stream")?);
        }
    }

    /// Returns the next result without its header.
    async fn result(&mut self) -> Value {
        split_header(self.next().await.expect("another line")["result"].take()).1
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unary_calls_have_the_paths_and_bodies_of_etcd() {
    let node = EtcdNode::start().await;
    let granted = call(&node, "/v3/lease/grant", json!({"ID": -7, "TTL": "600"})).await;
    assert_eq!(granted, (json!("1"), json!({"ID": "-7", "TTL": "600"})));

    let put = json!({"key": "YQ", "value": "-_8", "lease": "-7", "prev_kv": null, "unknown": [1]});
    assert_eq!(call(&node, "/v3beta/kv/put", put).await, (json!("2"), json!({})));

    let kvs = json!([{"key": "YQ==", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "+/8=", "lease": "-7"}]);
    let txn = json!({
        "compare": [{"key": "YQ==", "target": "CREATE", "result": 0, "create_revision": 0}],
        "failure": [{"requestRange": {"key": "YQ=="}}],
    });
    let range = json!({"header": {"revision": "2"}, "kvs": kvs, "count": "1"});
    assert_eq!(
        call(&node, "/v3/kv/txn", txn).await.1,
        json!({"responses": [{"response_range": range}]})
    );

    let (_, lease) = call(&node, "/v3/kv/lease/timetolive", json!({"ID": -7, "keys": true})).await;
    assert_eq!((&lease["grantedTTL"], &lease["keys"]), (&json!("600"), &json!(["YQ=="])));
    assert_eq!(
        send(post(&node, "/v3/kv/lease/leases", "")).await.1["leases"],
        json!([{"ID": "-7"}])
    );
    assert_eq!(call(&node, "/v3/kv/lease/revoke", json!({"ID": -7})).await.0, "3");

    let http2 = Client::builder().http2_prior_knowledge().build().expect("a client");
    let (status, empty) =
        send(http2.post(node.url("/v3/kv/range")).body(r#"{"key": "YQ=="}"#)).await;
    assert_eq!((status, split_header(empty)), (200, (json!("3"), json!({}))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_have_the_statuses_of_etcd_and_change_nothing() {
    let limits = ["kvstore.limits.request-size=2MB", "kvstore.limits.batch-size=2MB"];
    let node = EtcdNode::with(&limits).await;
    let nested = |depth| {
        format!("{}{{}}{}", r#"{"success":[{"request_txn":"#.repeat(depth), "}]}".repeat(depth))
    };
    let wide = format!(r#"{{"compare":[{}{{}}]}}"#, "{},".repeat(20_000));
    let huge = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(5 << 20));

    for (path, body, status, code, message) in [
        ("kv/put", "", 400, 3, "etcdserver: key is not provided"),
        ("kv/put", r#"{"key":"YQ==""#, 400, 3, "the request is not valid JSON"),
        ("kv/put", r#"{"key":"YQ==","value":"a b"}"#, 400, 3, "value must be a base64 string"),
        ("kv/put", r#"{"key":"YQ==","lease":1}"#, 404, 5, "etcdserver: requested lease not found"),
        ("kv/put", &huge, 400, 3, "etcdserver: request is too large"),
        (
            "kv/range",
            r#"{"key":"YQ==","revision":9}"#,
            400,
            11,
            "etcdserver: mvcc: required revision is a future",
        ),
        ("kv/range", r#"{"key":"YQ==","sort_order":9}"#, 400, 3, "etcdserver: invalid sort option"),
        ("kv/txn", &nested(60), 400, 3, "etcdserver: too many operations in txn request"),
        ("kv/txn", &nested(5_000), 400, 3, "etcdserver: too many operations in txn request"),
        ("kv/txn", &wide, 400, 3, "etcdserver: too many operations in txn request"),
        ("election/leader", r#"{"name":"YQ=="}"#, 500, 2, "election: no leader"),
        ("maintenance/hash", "{}", 501, 12, "kvstore cluster check"),
        ("kv/nothing", "{}", 404, 5, "Not Found"),
    ] {
        let (got, error) = send(post(&node, &format!("/v3/{path}"), body.to_owned())).await;
        assert_eq!((got, &error["code"]), (status, &json!(code)), "{path}: {error}");
        assert!(
            error["message"].as_str().is_some_and(|it| it.contains(message)),
            "{path}: {error}"
        );
        assert_eq!(error["error"], error["message"]);
    }

    assert_eq!(send(Client::new().get(node.url("/v3/kv/range"))).await.0, 501);
    assert_eq!(call(&node, "/v3/kv/range", json!({"key": "YQ=="})).await, (json!("1"), json!({})));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_outlives_its_body_until_the_node_stops() {
    let mut node = EtcdNode::start().await;
    let create = r#"{"create_request": {"key": "YQ==", "filters": ["NOPUT"]}}"#;
    let mut watch = Lines::open(post(&node, "/v3/watch", create)).await;
    assert_eq!(watch.result().await, json!({"created": true}));

    call(&node, "/v3/kv/put", json!({"key": "YQ=="})).await;
    call(&node, "/v3/kv/deleterange", json!({"key": "YQ=="})).await;
    let deleted = json!({"type": "DELETE", "kv": {"key": "YQ==", "mod_revision": "3"}});
    assert_eq!(watch.result().await, json!({"events": [deleted]}));

    node.node.stop().await;
    let error = json!({"code": 14, "grpc_code": 14, "http_code": 503, "message": "etcdserver: server stopped"});
    assert_eq!(watch.next().await, Some(json!({"error": error})));
    assert_eq!(watch.next().await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_of_a_stream_are_answered_as_they_arrive() {
    let node = EtcdNode::start().await;
    call(&node, "/v3/lease/grant", json!({"ID": 1, "TTL": 600})).await;
    let (sender, fragments) = mpsc::channel::<Result<&str, Infallible>>(1);
    let write = async |text| sender.send(Ok(text)).await.expect("the body is open");

    write(r#" {"ID": 1}{"I"#).await;
    let body = reqwest::Body::wrap_stream(ReceiverStream::new(fragments));
    let mut renewals = Lines::open(post(&node, "/v3/lease/keepalive", body)).await;
    assert_eq!(renewals.result().await, json!({"ID": "1", "TTL": "600"}));

    write("D\": 2}\n").await;
    assert_eq!(renewals.result().await, json!({"ID": "2"}));
    drop(sender);
    assert_eq!(renewals.next().await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_request_ends_its_stream_with_an_error() {
    let node = EtcdNode::start().await;
    for path in ["/v3/watch", "/v3/lease/keepalive"] {
        for body in ["{", "x", "[]"] {
            let (status, line) = send(post(&node, path, body)).await;
            assert_eq!((status, &line["error"]["code"]), (400, &json!(3)), "{path} {body}: {line}");
        }
    }

    let oversized = format!(r#"{{"create_request": {{"key": "{}"}}}}"#, "A".repeat(100 << 10));
    let (_, line) = send(post(&node, "/v3/watch", oversized)).await;
    assert_eq!(line["error"]["message"], "etcdserver: request is too large");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_allowed_origins_can_call_the_gateway() {
    let node = EtcdNode::with(&["kvstore.cors.origins=https://app.example"]).await;
    let put = |origin| post(&node, "/v3/kv/put", r#"{"key": "YQ=="}"#).header("origin", origin);

    assert_eq!(send(put("https://other.example")).await.0, 403);
    let allowed = put("https://app.example").send().await.expect("a response");
    assert_eq!(allowed.headers()["access-control-allow-origin"], "https://app.example");
    assert_eq!(split_header(allowed.json().await.expect("JSON")).0, "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_is_read_from_the_headers_of_etcd() {
    let port = free_port();
    let _node =
        SharedNode::start(&["kvstore.etcd.enabled=true", &format!("kvstore.etcd.port={port}")])
            .await;
    let url = |path| format!("http://127.0.0.1:{port}{path}");
    let token = |user: User| user.authorization().replace("Bearer ", "");

    let login = json!({"name": "good", "password": token(User::Good)});
    let (_, response) = send(Client::new().post(url("/v3/auth/authenticate")).json(&login)).await;
    assert_eq!(response["token"], token(User::Good));

    for name in ["authorization", "grpc-metadata-token", "grpc-metadata-authorization"] {
        for (token, status, message) in [
            (token(User::Good), 200, Value::Null),
            (token(User::Roleless), 403, json!("etcdserver: permission denied")),
            (make_token([9; 32]), 401, json!("etcdserver: invalid auth token")),
        ] {
            let put = Client::new().post(url("/v3/kv/put")).body(r#"{"key": "YQ=="}"#);
            let (got, response) = send(put.header(name, token)).await;
            assert_eq!((got, &response["message"]), (status, &message), "{name}");
        }
    }

    let version = Client::new().get(url("/version")).header("authorization", make_token([9; 32]));
    assert_eq!(send(version).await.0, 200);
}
