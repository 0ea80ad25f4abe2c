//! Tests browser protections: allowed origins can read responses (CORS), and other origins cannot
//! write (CSRF).

use bytes::Bytes;
use http_body_util::Full;
use hyper_util::rt::{TokioExecutor, TokioIo};
use reqwest::{Client, Method, Response};
use tokio::net::TcpStream;

use crate::support::node::{TestNode, eventually, get};

async fn sent(node: &TestNode, method: Method, path: &str, headers: &[(&str, &str)]) -> Response {
    let body = if method == Method::GET { "" } else { r#"{"k": "1"}"# };
    let mut request = Client::new().request(method, node.url(path)).body(body);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request.send().await.expect("an answer")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_of_another_site_changes_nothing() {
    let node = TestNode::with(&["kvstore.cors.origins=https://app.example"]).await;
    let elsewhere = ("origin", "http://elsewhere");
    for (method, path) in [
        (Method::POST, "/api/v1/kv/batch"),
        (Method::PUT, "/api/v1/json/k"),
        (Method::DELETE, "/api/v1/kv/k"),
        (Method::POST, "/kvstore.v1.KvService/Put"),
        (Method::POST, "/kvstore.admin.v1.AdminService/Compact"),
    ] {
        for headers in [&[elsewhere][..], &[elsewhere, ("sec-fetch-site", "cross-site")]] {
            let refused = sent(&node, method.clone(), path, headers).await;
            assert_eq!(refused.status(), 403, "{method} {path}");
            let error: serde_json::Value = refused.json().await.expect("google.rpc.Status");
            assert_eq!(error["code"], 7, "{error}");
            assert_eq!(error["details"][0]["reason"], "CROSS_ORIGIN", "{error}");
            assert!(
                error["message"].as_str().is_some_and(|text| text.contains("kvstore.cors.origins"))
            );
        }
    }
    let stored = sent(&node, Method::GET, "/api/v1/kv/k", &[elsewhere]).await;
    assert_eq!(stored.status(), 404, "reading is left to CORS");
    // The gRPC port accepts only HTTP/2, which browsers do not use without TLS.
    let grpc = node.grpc_url() + "/kvstore.v1.KvService/Put";
    assert!(Client::new().post(grpc).header("origin", "http://elsewhere").send().await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn non_browser_same_origin_and_allowed_origin_requests_are_accepted() {
    let node = TestNode::with(&["kvstore.cors.origins=https://app.example"]).await;
    let own = node.url("");
    for headers in [
        &[][..],
        &[("host", "any.example")],
        &[("origin", own.as_str())],
        &[("origin", own.as_str()), ("sec-fetch-site", "same-origin")],
        &[("origin", "https://app.example"), ("sec-fetch-site", "cross-site")],
    ] {
        let stored = sent(&node, Method::POST, "/api/v1/kv/batch", headers).await;
        assert_eq!(stored.status(), 200, "{headers:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dns_rebinding_to_loopback_is_rejected() {
    let node = TestNode::with(&["kvstore.cors.hosts=kv.example"]).await;
    let browser = ("user-agent", "Mozilla/5.0 (X11; Linux x86_64)");
    for (host, status) in [("elsewhere.example", 403), ("kv.example", 404), ("localhost", 404)] {
        let answer = sent(&node, Method::GET, "/api/v1/kv/k", &[browser, ("host", host)]).await;
        assert_eq!(answer.status(), status, "{host}");
        let text = answer.text().await.expect("a body");
        assert_eq!(text.contains("kvstore.cors.hosts"), status == 403, "{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_can_read_that_the_node_is_overloaded() {
    let settings =
        ["kvstore.cors.origins=https://app.example", "kvstore.limits.in-flight-requests=1"];
    let node = TestNode::with(&settings).await;
    let url = node.url("/api/v1/json/slow");
    let slow = tokio::spawn(async move {
        loop {
            // The node allows one request in flight. Occupy that slot with a request whose body
            // never ends. Retry if the cross-origin request below takes the slot first.
            let body = futures::stream::pending::<Result<Bytes, std::io::Error>>();
            let body = reqwest::Body::wrap_stream(body);
            let refused = Client::new().put(&url).body(body).send().await.expect("an answer");
            assert_eq!(refused.status(), 429);
        }
    });
    eventually("a page receives OVERLOADED", || async {
        let page = [("origin", "https://app.example")];
        let answer = sent(&node, Method::GET, "/api/v1/kv/k", &page).await;
        assert_eq!(answer.headers()["access-control-allow-origin"], "https://app.example");
        answer.status() == 429
    })
    .await;
    slow.abort();
}

/// `tests/system/deploy/compose-smoke` repeats the main cases behind a container's published port.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_browsers_need_a_known_host_name() {
    type Header = (&'static str, &'static str);
    const BROWSER: Header = ("user-agent", "Mozilla/5.0 (X11; Linux x86_64)");
    const FOREIGN: &str = "elsewhere.example";

    let node = TestNode::start().await;
    let url = node.url("/api/v1/json/k");
    let client = Client::builder().no_proxy().build().expect("a client");

    let powershell = ("user-agent", "Mozilla/5.0 (Windows NT 10.0; en-US) PowerShell/7.4.0");
    let cases: [(&str, &[Header], bool); 9] = [
        (FOREIGN, &[BROWSER], false),
        (FOREIGN, &[("origin", "http://elsewhere.example")], false),
        // The page has replaced every header that it can.
        (FOREIGN, &[("user-agent", "node"), ("accept-language", "*")], false),
        ("localhost", &[BROWSER, ("origin", "http://localhost")], true),
        ("192.0.2.1", &[BROWSER, ("accept-language", "en")], true),
        ("kv.example", &[], true),
        ("kv.example", &[("user-agent", "curl/8.5.0")], true),
        ("kv.example", &[powershell], true),
        ("kv.example", &[("accept-language", "*"), ("sec-fetch-mode", "cors")], true),
    ];
    for (host, headers, is_allowed) in cases {
        for method in [Method::PUT, Method::GET, Method::DELETE] {
            let mut request = client.request(method.clone(), &url).header("host", host);
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            let body = if method == Method::PUT { "1" } else { "" };

            let status = request.body(body).send().await.expect("a response").status();
            assert_eq!(status, if is_allowed { 200 } else { 403 }, "{method} {host} {headers:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_cannot_write_through_the_grpc_port() {
    // A gRPC frame with a PutRequest for the key `k` and the value `1`.
    const PUT: &[u8] = b"\0\0\0\0\x06\x0a\x01k\x12\x011";

    let node = TestNode::start().await;
    let socket = TcpStream::connect(node.grpc_url().replace("http://", "")).await;
    let socket = TokioIo::new(socket.expect("the node listens"));
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), socket).await;
    let (mut sender, connection) = handshake.expect("the port serves HTTP/2");
    tokio::spawn(connection);

    for (content_type, is_stored) in
        [("text/plain", false), ("application/grpc, text/plain", false), ("application/grpc", true)]
    {
        let request = http::Request::post(node.grpc_url() + "/kvstore.v1.KvService/Put")
            .header("origin", "https://elsewhere.example")
            .header("content-type", content_type)
            .body(Full::new(Bytes::from_static(PUT)))
            .expect("a valid request");
        let response = sender.send_request(request).await.expect("a response");
        assert_eq!(response.status(), if is_stored { 200 } else { 403 }, "{content_type}");

        let stored = node.client().await.get(get("k")).await;
        assert_eq!(stored.is_ok(), is_stored, "{content_type}");
    }
}
