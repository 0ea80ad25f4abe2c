//! The errors for common mistakes name their cause, over REST and on the command line.

use serde_json::Value;

use crate::support::cli::{kvstore, program, run};
use crate::support::node::TestNode;

/// Requests as `METHOD PATH BODY`, each with the start of `REASON: message`.
const REQUESTS: &[(&str, &str)] = &[
    (
        r#"POST txn {"operations":[{"add":{"key":"a","by":1.5}}]}"#,
        "INVALID_REQUEST: operations[0].add.by is 1.5; it must be a whole number",
    ),
    (
        r#"POST txn {"otherwise":[{},{"put":{"value":{}}}]}"#,
        "INVALID_REQUEST: otherwise[1].put.value is an object; it must be JSON text",
    ),
    (
        r#"POST txn {"conditions":[{"exists":true,"version":1}]}"#,
        "INVALID_REQUEST: version conflicts with another field",
    ),
    (r#"POST kv/batch-get {"keys":"a"}"#, r#"INVALID_REQUEST: keys is "a"; it must be an array"#),
    (
        r#"PATCH access/users/ada {"roles":["a"]}"#,
        "INVALID_REQUEST: roles is an array; it must be an object (fields: names)",
    ),
    (
        "GET poll?keys=a&keys=b&wait=5s",
        r#"INVALID_REQUEST: wait is "5s"; it must be a whole number of seconds"#,
    ),
    (
        "GET kv/range?filter=a",
        "INVALID_REQUEST: a query string cannot carry a filter; send POST /api/v1/range ",
    ),
    ("GET watch?filter.pointer=/a", "INVALID_REQUEST: a query string cannot carry a filter"),
    (
        r#"POST count {"filter":[{"less":1}]}"#,
        "INVALID_REQUEST: filter[0].less is not a string; it must be JSON text",
    ),
    (r#"POST patch {"key":"a","merge":{}}"#, "INVALID_PATCH: merge is an object"),
    (r#"POST touch?key=b {"key":"a"}"#, "INVALID_REQUEST: key has one value in the query"),
    ("GET leases/x", "INVALID_REQUEST: the lease id in the path is invalid"),
    ("DELETE leases/1?id=2", "INVALID_REQUEST: the id in the request differs"),
    ("PUT json/a?keepTtl=1 1", "INVALID_REQUEST: keepTtl is"),
    ("DELETE kv/a?values=json", "UNKNOWN_FIELD: this call has no documents"),
    ("GET kv/stats?values=json", "UNKNOWN_FIELD: this call has no documents"),
    ("GET json/a?values=json", "UNKNOWN_FIELD: there is no parameter"),
    ("GET kv/a?values=xml", "INVALID_REQUEST: the parameter values must"),
    (r#"PUT kv/a?values=json {"value":01}"#, "INVALID_JSON: the body is not JSON"),
    ("GET watch?key=a", r#"UNKNOWN_FIELD: unknown field "key"; use "keys""#),
    ("GET watch?prefix=a", r#"UNKNOWN_FIELD: unknown field "prefix"; use "prefixes""#),
    ("GET watch?state=1", r#"INVALID_REQUEST: state is "1"; it must be true or false"#),
    ("GET kv/range?key=a", r#"UNKNOWN_FIELD: unknown field "key"; the fields are"#),
    ("GET kv/range?limit=99999999999", "INVALID_LIMIT: limit is"),
    (r#"PUT keys/range {"key":"a","value":"1"}"#, "INVALID_KEY: the key in the request differs"),
];

/// Sends `request`, and returns `REASON: message` for an error and the body otherwise.
async fn send(node: &TestNode, request: &str) -> String {
    let mut parts = request.split(' ');
    let mut next = || parts.next().unwrap_or_default().to_owned();
    let (method, url) =
        (next().parse().expect("a method"), node.url(&format!("/api/v1/{}", next())));
    let response = reqwest::Client::new().request(method, url).body(next()).send().await;
    let body: Value = response.expect("a response").json().await.expect("JSON");
    match (body["details"][0]["reason"].as_str(), body["message"].as_str()) {
        (Some(reason), Some(message)) => format!("{reason}: {message}"),
        _ => body.to_string(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rest_errors_name_the_field_and_its_allowed_values() {
    let node = TestNode::start().await;
    for (request, expected) in REQUESTS {
        let error = send(&node, request).await;
        assert!(error.starts_with(expected), "{request}: {error}");
    }
    for request in [
        r#"PUT kv/a {"value":"1","ttl":1798345000000}"#,
        "PUT json/a?ttl=1798345000000 1",
        r#"POST kv/batch?ttl=1798345000000 {"a":"1"}"#,
        r#"POST txn {"operations":[{"put":{"key":"a","value":"1","ttl":"1798345000000"}}]}"#,
    ] {
        let error = send(&node, request).await;
        let reason = if request.contains("txn") { "INVALID_REQUEST" } else { "INVALID_TTL" };
        assert!(
            error.starts_with(reason) && error.contains("Unix time in milliseconds"),
            "{request}: {error}"
        );
    }
    let added = send(&node, r#"POST txn {"operations":[{"add":{"key":"n","by":-2.0}}]}"#).await;
    assert!(added.contains(r#""sum":"-2""#), "{added}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_line_errors_name_their_cause() {
    let node = TestNode::start().await;
    kvstore(&node, &["put", "echoed", "-"], b"1\n").done();
    kvstore(&node, &["put", "spaced", "[1, 2]"], b"").done();
    let https = format!("get a --endpoint {}", node.grpc_url().replace("http:", "https:"));
    let directory = tempfile::tempdir().expect("a temporary directory");
    run(program().args(["cert", "create", "n1=localhost"]).current_dir(&directory), b"").done();
    let https = format!("{https} --security {}/security/admin", directory.path().display());
    for (line, code, cause) in [
        ("txn --if-value echoed=1 --put a=1", 1, "has a trailing newline"),
        ("txn --if-value spaced=[1,2] --put a=1", 1, "differs only in white space"),
        ("txn --if-value echoed=2 --put a=1", 1, "does not hold\n"),
        ("txn --add a=1.5", 2, "is not a whole number"),
        ("txn -", 1, "operations[0].add.by is 1.5"),
        ("put a 1 --ttl 1798345000000", 2, "Unix time in milliseconds"),
        ("get user/ --prefix", 2, "kvstore range --prefix"),
        ("del user/ --prefix", 2, "write the prefix after the option"),
        (https.as_str(), 1, "use an http:// address, or enable TLS there\n"),
    ] {
        let words: Vec<_> = line.split(' ').collect();
        let ended = kvstore(&node, &words, br#"{"operations":[{"add":{"key":"a","by":1.5}}]}"#);
        assert!(ended.code == code && ended.err.contains(cause), "{line}: {}", ended.err);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoint_before_the_command_overrides_the_environment() {
    let (node, other) = (TestNode::start().await, TestNode::start().await);
    kvstore(&node, &["put", "k", "7"], b"").done();
    assert_eq!(kvstore(&other, &["--endpoint", &node.grpc_url(), "get", "k"], b"").done(), "7");
}
