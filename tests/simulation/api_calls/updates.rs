//! Tests Touch, Patch and the related transaction operations, on a node with several shards.

use serde_json::json;

use super::*;

const PUT: &str = "kv";

async fn post(bench: &Bench, path: &str, body: Value) -> Value {
    let request = match body["key"].as_str() {
        Some(key) if path == PUT => Request::put(format!("/api/v1/kv/{key}")),
        _ => Request::post(format!("/api/v1/{path}")),
    };
    let request = request.body(Body::from(body.to_string())).expect("a request");
    let body = bench.http.clone().oneshot(request).await.expect("a response").into_body();
    let body = axum::body::to_bytes(body, usize::MAX).await.expect("a body");
    serde_json::from_slice(&body).expect("JSON")
}

async fn read(bench: &Bench, key: &str) -> Value {
    let response = post(bench, "txn", json!({"operations": [{"get": {"key": key}}]})).await;
    response["results"][0]["get"]["item"].clone()
}

#[tokio::test]
async fn unary_updates_keep_what_they_do_not_change() {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    let created = post(&bench, "patch", json!({"key": "k", "merge": "{}", "create": true})).await;
    assert_eq!(post(&bench, "touch", json!({"key": "k", "ttl": 900})).await, created);
    post(&bench, PUT, json!({"key": "k", "value": r#"{"z": 1e999, "a": 1}"#, "keepTtl": true}))
        .await;
    let patch = json!({"key": "k", "merge": r#"{"a":2}"#, "requestId": "once"});
    assert_eq!(post(&bench, "patch", patch.clone()).await, post(&bench, "patch", patch).await);
    let item = read(&bench, "k").await;
    assert_eq!(item["value"], r#"{"z": 1e999, "a": 2}"#);
    assert!(item["ttl"].is_number(), "{item}");
    post(&bench, "touch", json!({"key": "k", "ifVersion": item["version"]})).await;
    assert!(read(&bench, "k").await["ttl"].is_null());
}

#[tokio::test]
async fn errors_name_the_operation_and_the_pointer_and_change_nothing() {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    post(&bench, PUT, json!({"key": "k", "value": r#"{"a":"x"}"#})).await;
    post(&bench, PUT, json!({"key": "raw", "raw": "AA=="})).await;
    let before = read(&bench, "k").await;
    let twice = r#"[{"op":"remove","path":"/a"},{"op":"remove","path":"/a"}]"#;
    let large = format!(r#"{{"b":"{}"}}"#, "x".repeat((1 << 20) - 8));
    let add = |at: &str| json!({"operations": [{"add": {"key": "k", "by": 1, "pointer": at}}]});
    let test = |field: Value| json!({"conditions": [{"key": "k", "field": field}]});
    let put = |name: &str, lease: u64| json!({"key": "k", "value": "1", name: 1, "lease": lease});
    for (path, body, reason, text) in [
        ("touch", json!({"key": "none"}), "KEY_NOT_FOUND", "does not exist"),
        ("touch", json!({"key": "k", "ttl": 0}), "INVALID_TTL", "ttl is 0"),
        ("touch", json!({"key": "k", "ifVersion": 77}), "VERSION_MISMATCH", "77 was required"),
        ("patch", json!({"key": "none", "merge": "{}"}), "KEY_NOT_FOUND", "does not exist"),
        ("patch", json!({"key": "raw", "merge": "{}"}), "INVALID_VALUE", "raw bytes"),
        ("patch", json!({"key": "k"}), "INVALID_PATCH", "no patch"),
        ("patch", json!({"key": "k", "jsonPatch": "[{}]"}), "INVALID_PATCH", "operation 0"),
        ("patch", json!({"key": "k", "jsonPatch": twice}), "PATCH_FAILED", "1 (remove \"/a\")"),
        ("patch", json!({"key": "k", "merge": large}), "LIMIT_EXCEEDED", "the result"),
        (PUT, put("ttl", 5), "INVALID_REQUEST", "at most one"),
        (PUT, put("ifVersion", 0), "INVALID_REQUEST", "lease id is 0"),
        (PUT, put("ifVersion", 5), "LEASE_NOT_FOUND", "lease 5"),
        (
            PUT,
            json!({"key": "none", "value": "1", "ifExists": true}),
            "KEY_NOT_FOUND",
            "does not exist",
        ),
        ("txn", add("a"), "INVALID_POINTER", "operations[0]: \"a\""),
        ("txn", add("/a"), "INVALID_VALUE", "operations[0]: cannot add to \"/a\""),
        ("txn", add("/b/c"), "FIELD_NOT_FOUND", "/b/c"),
        ("txn", test(json!({"pointer": "/a"})), "INVALID_REQUEST", "conditions[0]"),
        ("txn", test(json!({"pointer": "/a", "equal": "x"})), "INVALID_JSON", "/a"),
    ] {
        let error = post(&bench, path, body).await;
        assert_eq!(error["details"][0]["reason"], reason, "{error}");
        assert!(error["message"].as_str().expect("a message").contains(text), "{error}");
    }
    assert_eq!(read(&bench, "k").await, before);
}

#[tokio::test]
async fn cross_shard_updates_are_atomic() {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    let lease = post(&bench, "leases", json!({"ttl": 900})).await["id"].clone();
    let keys: Vec<_> = (0..12).map(|number| format!("k{number}")).collect();
    let each = |item: &dyn Fn(&str) -> Value| keys.iter().map(|key| item(key)).collect::<Value>();
    let puts = each(&|key| json!({"put": {"key": key, "value": "{}", "lease": lease}}));
    let adds = each(&|key| json!({"add": {"key": key, "by": 1, "pointer": "/n", "ttl": 5}}));
    let attached = each(&|key| json!({"key": key, "lease": lease}));
    for txn in [json!({"operations": puts}), json!({"conditions": attached, "operations": adds})] {
        let response = post(&bench, "txn", txn).await;
        assert_eq!(response["succeeded"], true, "{response}");
    }
    for (position, failing) in keys.iter().enumerate() {
        let patches = each(&|key| {
            let patch = json!([{"op": "remove", "path": if key == failing { "/x" } else { "/n" }}]);
            json!({"patch": {"key": key, "jsonPatch": patch.to_string()}})
        });
        let error = post(&bench, "txn", json!({"operations": patches})).await;
        assert!(error.to_string().contains(&format!("operations[{position}]")), "{error}");
        assert_eq!(error["details"][0]["metadata"]["pointer"], "/x");
    }
    let tests = each(&|key| json!({"key": key, "field": {"pointer": "/n", "equal": "1.0"}}));
    let gets = each(&|key| json!({"get": {"key": key}}));
    let response = post(&bench, "txn", json!({"conditions": tests, "operations": gets})).await;
    for position in 0..keys.len() {
        assert_eq!(response["results"][position]["get"]["item"]["lease"], lease, "{response}");
    }
}
