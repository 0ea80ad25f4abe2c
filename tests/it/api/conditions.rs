//! Tests version preconditions over HTTP, in headers, the query and the body. A precondition is
//! either enforced or rejected, never ignored.

use kvstore_net::proto::v1::{DeleteRequest, PutRequest};
use reqwest::{Client, Method, RequestBuilder, Response};

use crate::support::node::{TestNode, get, put, text};

/// The three REST path prefixes under which a key can be written, each with a request body that
/// stores `2`.
const PATHS: [(&str, &str); 3] = [
    ("/api/v1/kv/", r#"{"value": "2"}"#),
    ("/api/v1/keys/", r#"{"value": "2"}"#),
    ("/api/v1/json/", "2"),
];

async fn version_of(node: &TestNode, key: &str) -> Option<u64> {
    node.client().await.get(get(key)).await.ok().map(|found| found.into_inner().version)
}

/// Deletes `key` and, if `exists` is set, recreates it with the value `1`. Returns the key's
/// version, or 0 if the key is absent.
async fn reset(node: &TestNode, key: &str, exists: bool) -> u64 {
    let mut client = node.client().await;
    let request = DeleteRequest { key: key.to_owned(), ..DeleteRequest::default() };
    client.delete(request).await.expect("deleted");
    if !exists {
        return 0;
    }
    client.put(put(key, "1")).await.expect("stored").into_inner().version
}

async fn status_and_reason(response: Response) -> (u16, String) {
    let status = response.status().as_u16();
    let answer: serde_json::Value = response.json().await.unwrap_or_default();
    (status, answer["details"][0]["reason"].as_str().unwrap_or_default().to_owned())
}

fn with(request: RequestBuilder, lines: &[(&str, &str)], version: u64) -> RequestBuilder {
    lines.iter().fold(request, |request, (name, value)| {
        let value = value.replace("$V", &version.to_string());
        request.header(*name, value.replace("$W", &(version + 1).to_string()))
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_write_is_done_only_if_its_headers_allow_it() {
    let (is, not) = ("if-match", "if-none-match");
    let node = TestNode::start().await;
    let http = Client::new();
    // Each case: the headers, whether the key exists, and whether the write is applied.
    for (lines, exists, is_done) in [
        (&[(is, "\"$V\"")][..], true, true),
        (&[(is, "$V")], true, true),
        (&[(is, "\"$W\"")], true, false),
        (&[(is, "\"7\"")], false, false),
        (&[(is, "W/\"$V\"")], true, false),
        (&[(is, "\"$W\", \"$V\"")], true, true),
        (&[(is, "\"$W\""), (is, "\"$V\"")], true, true),
        (&[(is, "\"a,$V\"")], true, false),
        (&[(is, "*")], true, true),
        (&[(is, "*")], false, false),
        (&[(not, "*")], true, false),
        (&[(not, "*")], false, true),
        (&[(not, "\"$V\"")], true, false),
        (&[(not, "W/\"$V\"")], true, false),
        (&[(not, "\"$W\", \"7\"")], true, true),
        (&[(not, "\"7\"")], false, true),
        (&[(is, "\"$V\""), (not, "*")], true, false),
        // Keys have no modification date, so the RFC requires these headers to be ignored.
        (&[("if-unmodified-since", "Thu, 01 Jan 1970 00:00:00 GMT")], true, true),
        (&[("if-modified-since", "Thu, 31 Dec 2099 00:00:00 GMT")], true, true),
        (&[("if-range", "\"$W\"")], true, true),
    ] {
        for (path, body) in PATHS {
            for method in [Method::PUT, Method::DELETE] {
                let version = reset(&node, "k", exists).await;
                let name = format!("{method} {path} {lines:?}, version {version}");
                let request = http.request(method.clone(), node.url(&format!("{path}k")));
                let request = if method == Method::PUT { request.body(body) } else { request };
                let answer = with(request, lines, version).send().await.expect("an answer");
                let now = version_of(&node, "k").await.unwrap_or_default();
                if is_done {
                    assert_eq!(answer.status(), 200, "{name}");
                    assert_eq!(now > version, method == Method::PUT, "{name}");
                    assert_eq!(now == 0, method == Method::DELETE, "{name}");
                } else {
                    assert_eq!(
                        status_and_reason(answer).await,
                        (412, "VERSION_MISMATCH".to_owned()),
                        "{name}"
                    );
                    assert_eq!(now, version, "{name}");
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn version_condition_is_enforced_in_query_and_body() {
    let node = TestNode::start().await;
    let http = Client::new();
    for (path, stored) in PATHS {
        for (method, query, body, headers) in [
            (Method::DELETE, "", r#"{"ifVersion":"999"}"#, &[][..]),
            (Method::DELETE, "", r#"{"if_version":999,"requestId":null}"#, &[]),
            (Method::DELETE, "?ifVersion=999", "", &[]),
            (Method::DELETE, "?if_version=999.0", "{}", &[]),
            (Method::PUT, "?ifVersion=999", stored, &[]),
        ] {
            let version = reset(&node, "k", true).await;
            let url = node.url(&format!("{path}k{query}"));
            let request = http.request(method.clone(), url).body(body.to_owned());
            let answer = with(request, headers, version).send().await.expect("an answer");
            let name = format!("{method} {path}{query} {body}");
            assert_eq!(
                status_and_reason(answer).await,
                (409, "VERSION_MISMATCH".to_owned()),
                "{name}"
            );
            assert_eq!(version_of(&node, "k").await, Some(version), "{name}");
        }
        // The query and the header may name the same version. Two different versions never match.
        for (own, expected) in [("$V", 200), ("$W", 412)] {
            let version = reset(&node, "k", true).await;
            let own = own.replace("$V", &version.to_string());
            let own = own.replace("$W", &(version + 1).to_string());
            let request = http.delete(node.url(&format!("{path}k?ifVersion={own}")));
            let answer = with(request, &[("if-match", "\"$V\"")], version).send().await;
            assert_eq!(answer.expect("an answer").status(), expected, "{path} {own}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsupported_parameters_are_rejected() {
    let node = TestNode::start().await;
    let http = Client::new();
    let version = reset(&node, "k", true).await;
    let is_match = &[("if-match", "*")][..];
    for (method, path, body, headers, reason) in [
        (Method::DELETE, "/api/v1/kv/k", "ifVersion=999", &[][..], "INVALID_REQUEST"),
        (Method::DELETE, "/api/v1/kv/k", r#"{"ifversion":"999"}"#, &[], "UNKNOWN_FIELD"),
        (Method::DELETE, "/api/v1/json/k", r#"{"ttl":5}"#, &[], "UNKNOWN_FIELD"),
        (Method::DELETE, "/api/v1/kv/k", r#"{"key":"other"}"#, &[], "INVALID_KEY"),
        (Method::DELETE, "/api/v1/kv/k?key=other", "", &[], "INVALID_KEY"),
        (Method::DELETE, "/api/v1/kv/k?ifVersion=1", r#"{"ifVersion":2}"#, &[], "INVALID_REQUEST"),
        (Method::GET, "/api/v1/kv/k", r#"{"ifVersion":"999"}"#, &[], "UNKNOWN_FIELD"),
        (Method::GET, "/api/v1/kv/k?ttl=5", "", &[], "UNKNOWN_FIELD"),
        (Method::GET, "/api/v1/kv/stats?shard=1", "", &[], "UNKNOWN_FIELD"),
        (Method::GET, "/api/v1/ring?epoch=1", "", &[], "UNKNOWN_FIELD"),
        (Method::GET, "/api/v1/kv/range", r#"{"keys":["a"]}"#, &[], "INVALID_REQUEST"),
        (Method::PUT, "/api/v1/kv/k?ttl=5", r#"{"value":"2","ttl":6}"#, &[], "INVALID_REQUEST"),
        (Method::PUT, "/api/v1/kv/k?color=1", r#"{"value":"2"}"#, &[], "UNKNOWN_FIELD"),
        (Method::POST, "/api/v1/kv/batch?ifVersion=1", r#"{"k":"2"}"#, &[], "UNKNOWN_FIELD"),
        (Method::POST, "/api/v1/kv/batch", r#"{"k":"2"}"#, is_match, "INVALID_REQUEST"),
        (Method::POST, "/api/v1/kv/batch", r#"{"k":null}"#, &[], "INVALID_JSON"),
        (Method::PUT, "/api/v1/json/k", "2", &[("if-match", "abc")], "INVALID_VERSION"),
        (Method::PUT, "/api/v1/json/k?requestId=r", "2", is_match, "INVALID_REQUEST"),
        // Validation errors take precedence over a version mismatch.
        (Method::PUT, "/api/v1/json/k", "oops", &[("if-match", "\"999\"")], "INVALID_JSON"),
        (Method::PUT, "/api/v1/json/k", "oops", &[("if-match", "W/\"1\"")], "INVALID_JSON"),
    ] {
        let name = format!("{method} {path} {body}");
        let request = http.request(method, node.url(path)).body(body);
        let answer = with(request, headers, version).send().await.expect("an answer");
        assert_eq!(status_and_reason(answer).await, (400, reason.to_owned()), "{name}");
        assert_eq!(version_of(&node, "k").await, Some(version), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditional_reads_honor_etags() {
    let node = TestNode::start().await;
    let http = Client::new();
    let version = reset(&node, "k", true).await;
    for (path, _) in PATHS {
        for method in [Method::GET, Method::HEAD] {
            for (line, expected) in [
                (("if-none-match", "\"$V\""), 304),
                (("if-none-match", "\"$W\", W/\"$V\""), 304),
                (("if-none-match", "*"), 304),
                (("if-none-match", "\"$W\""), 200),
                (("if-none-match", "nonsense"), 200),
                (("if-match", "\"$V\""), 200),
                (("if-match", "*"), 200),
                (("if-match", "\"$W\""), 412),
                (("if-match", "W/\"$V\""), 412),
            ] {
                let request = http.request(method.clone(), node.url(&format!("{path}k")));
                let answer = with(request, &[line], version).send().await.expect("an answer");
                assert_eq!(answer.status(), expected, "{method} {path} {line:?}");
                if expected != 412 {
                    assert_eq!(answer.headers()["etag"], format!("\"{version}\"").as_str());
                }
            }
            let missing = http.request(method, node.url(&format!("{path}none")));
            let missing = missing.header("if-match", "*").send().await.expect("an answer");
            assert_eq!(missing.status(), 404, "conditions change no other refusal");
        }
    }
    // The response at `/kv/` has no `ETag` here, because it includes the remaining TTL, which
    // changes while the version does not.
    let request = PutRequest { ttl: Some(600), ..put("k", "1") };
    node.client().await.put(request).await.expect("stored");
    let answer = http.get(node.url("/api/v1/kv/k")).send().await.expect("an answer");
    assert!(!answer.headers().contains_key("etag"));
    let answer = http.get(node.url("/api/v1/json/k")).send().await.expect("an answer");
    assert!(answer.headers().contains_key("etag"));
}

/// Concurrent writers increment a counter with compare-and-swap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_under_conditions_lose_nothing() {
    const WRITERS: u32 = 8;
    const ROUNDS: u32 = 10;
    let node = TestNode::start().await;
    let created = (0..WRITERS).map(|_| {
        let request = Client::new().put(node.url("/api/v1/json/n")).body("0");
        request.header("if-none-match", "*").send()
    });
    let created = futures::future::join_all(created).await;
    let created = created
        .into_iter()
        .filter(|answer| answer.as_ref().is_ok_and(|answer| answer.status() == 200));
    assert_eq!(created.count(), 1);
    let writers = (0..WRITERS).map(|writer| {
        let url = node.url("/api/v1/json/n");
        tokio::spawn(async move {
            let http = Client::new();
            let mut done = 0;
            while done < ROUNDS {
                let read = http.get(&url).send().await.expect("an answer");
                let tag = read.headers()["etag"].to_str().expect("text").to_owned();
                let number: u32 = read.json().await.expect("a number");
                // Half of the writers also list a version that never existed, because with several
                // versions in `If-Match` the node has to read the key first.
                let tags = if writer % 2 == 0 { tag } else { format!("\"999999999\", {tag}") };
                let write = http.put(&url).header("if-match", tags).body((number + 1).to_string());
                match write.send().await.expect("an answer").status().as_u16() {
                    200 => done += 1,
                    412 => {}
                    other => panic!("{other}"),
                }
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.expect("no panic");
    }
    let found = node.client().await.get(get("n")).await.expect("there").into_inner();
    assert_eq!(text(found.content), (WRITERS * ROUNDS).to_string());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_may_send_conditions_and_read_versions() {
    let node = TestNode::with(&["kvstore.cors.origins=https://app.example"]).await;
    let preflight = Client::new()
        .request(Method::OPTIONS, node.url("/api/v1/json/k"))
        .header("origin", "https://app.example")
        .header("access-control-request-method", "PUT")
        .header("access-control-request-headers", "if-match,if-none-match");
    let allowed = preflight.send().await.expect("an answer");
    let headers = allowed.headers()["access-control-allow-headers"].to_str().expect("text");
    assert!(headers.contains("if-match") && headers.contains("if-none-match"), "{headers}");
    let read =
        Client::new().get(node.url("/api/v1/json/k")).header("origin", "https://app.example");
    let read = read.send().await.expect("an answer");
    let exposed = read.headers()["access-control-expose-headers"].to_str().expect("text");
    assert!(exposed.contains("etag"), "{exposed}");
}
