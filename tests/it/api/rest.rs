//! Tests REST compatibility with clients and tools: generated messages, Windows text encodings,
//! charsets, `Expect`, HEAD, and the API descriptions.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use reqwest::{Client, Method};
use serde_json::{Value, json};

use crate::support::node::{TestNode, WAIT_TIMEOUT, assert_ttl, get, put, text};

async fn stored(node: &TestNode, key: &str) -> (String, Option<u32>) {
    let found = node.client().await.get(get(key)).await.expect("stored").into_inner();
    (text(found.content), found.ttl)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fields_that_are_null_are_absent() {
    let node = TestNode::start().await;
    let http = Client::new();
    let all = r#""key":null,"ttl":null,"ifVersion":null,"requestId":null"#;
    for (body, expected) in [
        (r#"{"value":"1","raw":null}"#.to_owned(), "\"value\":\"1\""),
        (r#"{"raw":null,"value":"1"}"#.to_owned(), "\"value\":\"1\""),
        (r#"{"raw":"aGk=","ifVersion":null,"value":null}"#.to_owned(), "\"raw\":\"aGk=\""),
        (format!(r#"{{{all},"value":"null","raw":null}}"#), "\"value\":\"null\""),
    ] {
        let answer = http.put(node.url("/api/v1/kv/k")).body(body.clone()).send().await;
        assert_eq!(answer.expect("an answer").status(), 200, "{body}");
        let found = reqwest::get(node.url("/api/v1/kv/k")).await.expect("an answer");
        let found = found.text().await.expect("a body");
        assert!(found.contains(expected) && !found.contains("ttl"), "{body}: {found}");
    }
    for (body, count) in
        [(r#"{"keys":null,"consistency":null}"#, 0), (r#"{"keys":["k"],"consistency":null}"#, 1)]
    {
        let answer = http.post(node.url("/api/v1/kv/batch-get")).body(body).send().await;
        let answer: Value = answer.expect("an answer").json().await.expect("JSON");
        assert_eq!(answer["items"].as_array().map(Vec::len), Some(count), "{body}: {answer}");
    }
    let answer = http.put(node.url("/api/v1/kv/k")).body(r#"{"value":null}"#).send().await;
    let answer: Value = answer.expect("an answer").json().await.expect("JSON");
    assert_eq!(answer["details"][0]["reason"], "INVALID_VALUE", "{answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whole_numbers_are_read_in_every_form_of_json() {
    let node = TestNode::start().await;
    let http = Client::new();
    for number in ["60", "60.0", "6e1", "\"60\"", "\"6E+1\"", "600.0e-1"] {
        let started = std::time::Instant::now();
        let body = format!(r#"{{"value":"1","ttl":{number}}}"#);
        let answer = http.put(node.url("/api/v1/kv/k")).body(body).send().await;
        assert_eq!(answer.expect("an answer").status(), 200, "{number}");
        let (_, ttl) = stored(&node, "k").await;
        assert_ttl(ttl.map(u64::from), 60, started);
    }
    for path in ["/api/v1/json/q?ttl=60.0", "/api/v1/kv/q?ttl=6e1"] {
        let body = if path.contains("json") { "1" } else { r#"{"value":"1"}"# };
        let answer = http.put(node.url(path)).body(body).send().await.expect("an answer");
        assert_eq!(answer.status(), 200, "{path}");
        assert!(stored(&node, "q").await.1.is_some(), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn windows_text_encodings_are_decoded() {
    let node = TestNode::start().await;
    let http = Client::new();
    let document = "{\r\n  \"name\": \"K\u{f6}ln \u{1f600}\"\r\n}\r\n";
    let message = json!({"value": document}).to_string();
    let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    };
    for (path, text) in [("/api/v1/json/w", document), ("/api/v1/kv/w", message.as_str())] {
        for (name, body) in [
            ("UTF-8 with a mark", [&b"\xef\xbb\xbf"[..], text.as_bytes()].concat()),
            ("UTF-16 LE", [b"\xff\xfe".to_vec(), utf16(text, u16::to_le_bytes)].concat()),
            ("UTF-16 BE", [b"\xfe\xff".to_vec(), utf16(text, u16::to_be_bytes)].concat()),
        ] {
            let answer = http.put(node.url(path)).body(body).send().await.expect("an answer");
            assert_eq!(answer.status(), 200, "{path}, {name}");
            assert_eq!(stored(&node, "w").await.0, document, "{path}, {name}");
        }
        let latin = b"\"\xf6\"".to_vec();
        if path.contains("json") {
            let refused = http.put(node.url(path)).body(latin.clone()).send().await;
            let refused = refused.expect("an answer").text().await.expect("a body");
            assert!(refused.contains("line 1, column 2: the text is not valid UTF-8"), "{refused}");
            let declared = http.put(node.url(path)).body(latin);
            let declared = declared.header("content-type", "application/json; charset=ISO-8859-1");
            assert_eq!(declared.send().await.expect("an answer").status(), 200);
            assert_eq!(stored(&node, "w").await.0, "\"\u{f6}\"");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_json_error_does_not_suggest_the_same_path() {
    let node = TestNode::start().await;
    let answer = Client::new().put(node.url("/api/v1/json/k")).body("{oops").send().await;
    let answer: Value = answer.expect("an answer").json().await.expect("JSON");
    let message = answer["message"].as_str().expect("a message");
    assert!(message.starts_with("the document is not JSON: key must be a string"), "{message}");
    assert!(!message.contains("/api/v1/json"), "{message}");
    assert_eq!(answer["details"][0]["metadata"]["column"], "2", "{answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_named_like_an_endpoint_is_written_only_below_keys() {
    let node = TestNode::start().await;
    let http = Client::new();
    let send = async |method: Method, path: String| {
        let body = if method == Method::PUT { r#"{"value":"1"}"# } else { "" };
        http.request(method, node.url(&path)).body(body).send().await.expect("a response")
    };

    for word in ["range", "scan", "stats", "batch", "batch-get"] {
        let canonical = format!("/api/v1/keys/{word}");
        assert_eq!(send(Method::PUT, canonical.clone()).await.status(), 200);

        let encoded = format!("%{:02x}{}", word.as_bytes()[0], &word[1..]);
        for spelling in [word, &encoded] {
            let path = format!("/api/v1/kv/{spelling}");
            for method in [Method::PUT, Method::DELETE] {
                let response = send(method.clone(), path.clone()).await;
                assert_eq!(response.status(), 400, "{method} {path}");
                let error = response.text().await.expect("a body");
                assert!(error.contains("INVALID_KEY") && error.contains(&canonical), "{error}");
            }

            let patch = send(Method::PATCH, path).await;
            let allowed = patch.headers()["allow"].to_str().expect("ASCII");
            assert!(!allowed.contains("PUT") && !allowed.contains("DELETE"), "{allowed}");
        }

        assert_eq!(stored(&node, word).await.0, "1");
        let read = send(Method::GET, format!("/api/v1/kv/{word}")).await;
        assert_eq!(read.headers().contains_key("link"), word.starts_with("batch"), "{word}");
    }

    for key in ["ranges", "scan/1", "Scan", "%2573can"] {
        assert_eq!(send(Method::PUT, format!("/api/v1/kv/{key}")).await.status(), 200, "{key}");
    }
}

/// Sends the raw `request`, and returns everything received until the connection closes.
fn raw(node: &TestNode, request: &str) -> String {
    let address = node.url("").trim_start_matches("http://").to_owned();
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
    stream.write_all(request.as_bytes()).expect("a write");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("the connection ends by itself");
    answer
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejection_before_the_body_sends_connection_close() {
    let node = TestNode::start().await;
    for (line, status) in [
        ("PUT /api/v2/x", "404"),
        ("PUT /api/v1/kv/", "400"),
        ("PUT /api/v1/json/%zz", "400"),
        ("PUT /actuator/health", "405"),
        ("POST /actuator/nothing", "404"),
    ] {
        let head = "host: x\r\nexpect: 100-continue\r\ncontent-length: 2000000\r\n\r\n";
        let answer =
            tokio::task::block_in_place(|| raw(&node, &format!("{line} HTTP/1.1\r\n{head}")));
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{line}: {answer}");
        assert!(answer.contains("connection: close\r\n"), "{line}: {answer}");
    }
    // For an accepted request the node sends `100 Continue` and keeps the connection open.
    let request = "PUT /api/v1/json/k HTTP/1.1\r\nhost: x\r\nexpect: 100-continue\r\ncontent-length: 1\r\n\r\n1\
                   GET /api/v1/json/k HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    let answer = tokio::task::block_in_place(|| raw(&node, request));
    assert!(answer.starts_with("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n"), "{answer}");
    assert!(answer.ends_with("\r\n\r\n1"), "{answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overload_is_reported_before_100_continue() {
    const EXPECT: &str = "host: x\r\nexpect: 100-continue\r\ncontent-length: 9\r\n";
    let node = TestNode::with(&["kvstore.limits.in-flight-requests=1"]).await;
    let address = node.url("").trim_start_matches("http://").to_owned();
    let mut only = TcpStream::connect(address).expect("it listens");
    let request = format!("PUT /api/v1/json/slow HTTP/1.1\r\n{EXPECT}\r\n");
    only.write_all(request.as_bytes()).expect("it is open");
    // `100 Continue` shows that the request is in flight.
    only.read_exact(&mut [0; 25]).expect("100 Continue");
    for (line, refusal) in [
        ("PUT /api/v1/json/k HTTP/1.1", "HTTP/1.1 429 "),
        (
            "POST /kvstore.v1.KvService/Put HTTP/1.1\r\ncontent-type: application/grpc-web",
            "grpc-status: 8\r\n",
        ),
    ] {
        let answer = tokio::task::block_in_place(|| raw(&node, &format!("{line}\r\n{EXPECT}\r\n")));
        assert!(answer.contains(refusal) && !answer.contains("100 Continue"), "{answer}");
        assert!(answer.contains("connection: close\r\n"), "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn head_returns_the_content_length_of_get() {
    let node = TestNode::start().await;
    node.client().await.put(put("k", "[1, 2]")).await.expect("stored");
    let head = |path: &'static str| {
        let line = format!("HEAD {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        tokio::task::block_in_place(|| raw(&node, &line))
    };
    assert!(head("/api/v1/json/k").contains("content-length: 6\r\n"));
    let stream = head("/api/v1/kv/scan");
    assert!(stream.starts_with("HTTP/1.1 200") && !stream.contains("content-length"), "{stream}");
    assert!(head("/api/v1/kv/none").starts_with("HTTP/1.1 404"));
    let unchanged =
        "GET /api/v1/json/k HTTP/1.1\r\nhost: x\r\nif-none-match: *\r\nconnection: close\r\n\r\n";
    let unchanged = tokio::task::block_in_place(|| raw(&node, unchanged));
    assert!(
        unchanged.starts_with("HTTP/1.1 304") && !unchanged.contains("content-length"),
        "{unchanged}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counts_are_whole_numbers() {
    let node = TestNode::start().await;
    node.client().await.put(put("k", "1")).await.expect("stored");
    let stats = reqwest::get(node.url("/api/v1/kv/stats")).await.expect("an answer");
    let stats = stats.text().await.expect("a body");
    assert!(stats.starts_with(r#"{"keys":1,"bytes":"#), "{stats}");
    let stats: Value = serde_json::from_str(&stats).expect("JSON");
    assert!(
        stats["bytes"].is_u64()
            && stats["shards"][0]["version"].is_u64()
            && stats["operations"]["put"].is_u64(),
        "{stats}"
    );
    for path in ["/actuator/health", "/actuator/info"] {
        let answer = reqwest::get(node.url(path)).await.expect("an answer").text().await;
        let answer = answer.expect("a body");
        assert!(!answer.contains(".0,") && !answer.contains(".0}"), "{path}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_errors_are_not_counted_as_server_errors() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    client.put(put("k", "oops")).await.expect_err("not JSON");
    client.get(get("none")).await.expect_err("missing");
    let answer = Client::new().delete(node.url("/api/v1/kv/k?ifVersion=9")).send().await;
    assert_eq!(answer.expect("an answer").status(), 409);
    let metrics = reqwest::get(node.url("/actuator/prometheus")).await.expect("an answer");
    let metrics = metrics.text().await.expect("a body");
    for (op, outcome, count) in [
        ("put", "invalid", 1),
        ("put", "error", 0),
        ("get", "ok", 1),
        ("get", "error", 0),
        ("delete", "ok", 1),
        ("delete", "error", 0),
    ] {
        let line = format!("kvstore_operations_total{{op=\"{op}\",outcome=\"{outcome}\"}} {count}");
        assert!(metrics.lines().any(|known| known == line), "{line} is missing in\n{metrics}");
    }
    assert!(metrics.contains("# TYPE kvstore_storage_log_syncs_total counter"), "{metrics}");
    assert!(metrics.contains("# TYPE kvstore_engine_log_syncs gauge"), "{metrics}");
}

/// Tools use reflection to decode and display error details.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reflection_knows_the_details_of_errors() {
    use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
    use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
    use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
    use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};

    let node = TestNode::start().await;
    let mut client = ServerReflectionClient::new(node.channel().await);
    for name in ["ErrorInfo", "RetryInfo", "BadRequest", "Help", "Status"] {
        let message_request =
            Some(MessageRequest::FileContainingSymbol(format!("google.rpc.{name}")));
        let request = ServerReflectionRequest { host: String::new(), message_request };
        let answers = client.server_reflection_info(tokio_stream::once(request)).await;
        let answer = answers.expect("it answers").into_inner().message().await.expect("it answers");
        let Some(ServerReflectionResponse { message_response: Some(response), .. }) = answer else {
            panic!("{answer:?}")
        };
        assert!(
            matches!(response, MessageResponse::FileDescriptorResponse(_)),
            "{name}: {response:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_description_names_servers_tags_and_operations() {
    let node = TestNode::start().await;
    let document = reqwest::get(node.url("/openapi.json")).await.expect("an answer");
    let document: Value = document.json().await.expect("JSON");
    assert_eq!(document["servers"][0]["url"], "http://127.0.0.1:8080");
    let tags: Vec<&Value> =
        document["tags"].as_array().expect("tags").iter().map(|tag| &tag["name"]).collect();
    for (method, path, id) in [
        ("put", "/api/v1/kv/{key}", "putKey"),
        ("get", "/api/v1/keys/{key}", "getAnyKey"),
        ("put", "/api/v1/json/{key}", "putDocument"),
        ("get", "/actuator/health", "getHealth"),
    ] {
        assert_eq!(document["paths"][path][method]["operationId"], id);
    }
    let paths = document["paths"].as_object().expect("paths");
    for (path, operation) in paths.iter().flat_map(|(path, methods)| {
        methods.as_object().into_iter().flatten().map(move |(_, operation)| (path, operation))
    }) {
        assert!(tags.contains(&&operation["tags"][0]), "{path}");
    }
    // Every documented path without parameters is served.
    for path in paths.keys().filter(|path| !path.contains('{')) {
        let request = Client::new().request(Method::GET, node.url(path));
        let status = request.timeout(WAIT_TIMEOUT).send().await.expect(path).status();
        // A GET of a POST-only path may be interpreted as a key lookup.
        let expected = match path.as_str() {
            // These reads need a key or a prefix.
            "/api/v1/history"
            | "/api/v1/history/at"
            | "/api/v1/history/count"
            | "/api/v1/history/version"
            | "/api/v1/history/rollback-plan" => 400,
            path if paths[path].get("get").is_some() => 200,
            path if path.starts_with("/api/v1/kv/") => 404,
            _ => 405,
        };
        assert_eq!(status.as_u16(), expected, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_reports_the_build_stamp() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = crate::support::process::Program::start(directory.path(), &[]);
    let response = reqwest::get(format!("{}/actuator/info", node.http)).await.expect("a response");
    let info: serde_json::Value = response.json().await.expect("JSON");

    assert_eq!(info["rust"]["target"], env!("BUILD_TARGET"));
    assert_eq!(info["git"]["commit"]["id"].as_str().unwrap_or("unknown"), env!("BUILD_GIT_COMMIT"));
}
