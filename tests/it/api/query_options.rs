//! Tests `sort`, `ignore_case`, `as_time` and `index`, their page tokens, and the statistics of indexes.

use kvstore_net::proto::v1::QueryRequest;
use kvstore_net::proto::v1::query_service_client::QueryServiceClient;
use reqwest::Method;
use serde_json::{Value, json};
use tonic_types::StatusExt as _;

use super::indexes::{by_status, orders};
use crate::support::greedy::{SharedNode, User};
use crate::support::indexes::RestClient;
use crate::support::node::TestNode;

/// Queries of [`orders`], each with the token of its first page and the remaining keys, as release
/// 0.4.0 returned them.
const RELEASED_TOKENS: &str = include_str!("../../fixtures/94dbeff8-page-tokens.ndjson");

/// Returns `request` with further `fields`.
fn with(request: &Value, fields: &Value) -> Value {
    let mut request = request.clone();
    for (name, value) in fields.as_object().expect("an object") {
        request[name] = value.clone();
    }
    request
}

fn number(value: &Value) -> u64 {
    value.as_str().expect("a string").parse().expect("a number")
}

/// Stores five people, and indexes them by falling age and by name in any case.
async fn store_people(client: &RestClient) {
    let people =
        [("a", 30, "bob"), ("b", 40, "Zoe"), ("c", 30, "Cy"), ("d", 30, "BOB"), ("e", 20, "al")];
    let people =
        people.map(|(key, age, name)| (format!("p/{key}"), json!({"age": age, "name": name})));

    client.store(&people.into_iter().collect()).await;
    client
        .build(&json!({"name": "people", "prefix": "p/", "fields": ["-/age", "nocase(/name)"]}))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_index_serves_an_ordering_and_its_opposite_on_every_transport() {
    let (node, client) = orders().await;
    store_people(&client).await;
    let people = json!({"prefix": "p/", "ignoreCase": ["/name"], "limit": 2});
    assert_eq!(client.indexes().await[0]["fields"], json!(["-/age", "nocase(/name)"]));

    for (fields, expected) in [
        (json!({"sort": ["-/age", "/name"]}), "p/b p/a p/d p/c p/e"),
        (json!({"sort": ["-/age", "/name"], "reverse": true}), "p/e p/c p/d p/a p/b"),
        (json!({"sort": ["/age", "-/name"]}), "p/e p/c p/d p/a p/b"),
        (json!({"sort": ["/age", "-/name"], "reverse": true}), "p/b p/a p/d p/c p/e"),
        (json!({"filter": [{"pointer": "/name", "equal": "Bob"}]}), "p/a p/d"),
        (json!({"membership": [{"pointer": "/name", "oneOf": ["AL", "zoe"]}]}), "p/b p/e"),
    ] {
        assert_eq!(client.keys(&with(&people, &fields)).await, expected, "{fields}");
    }

    let url = "GET query?prefix=p/&sort=-/age&sort=/name&ignoreCase=/name&index=people&limit=3";
    let first = client.send(url, &Value::Null).await.expect("a page");
    let rest = json!({"sort": ["-/age", "/name"], "pageToken": first["nextPageToken"]});
    let rest: QueryRequest = serde_json::from_value(with(&people, &rest)).expect("a request");

    let page = QueryServiceClient::new(node.channel().await).query(rest).await;
    let page = page.expect("a page").into_inner();
    assert_eq!(page.items.iter().map(|it| &it.key).collect::<Vec<_>>(), ["p/c", "p/e"]);
    assert_eq!(page.query_version, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_options_are_rejected() {
    let (node, client) = orders().await;
    let mut grpc = QueryServiceClient::new(node.channel().await);
    let huge = "/".repeat(100_000);

    for (request, reason, message) in [
        (json!({"sort": ["/a"], "orderBy": ""}), "INVALID_REQUEST", "mutually exclusive"),
        (json!({"sort": ["/a", "-/a"]}), "INVALID_REQUEST", "twice"),
        (json!({"sort": ["/a", "/b", "/c", "/d", "/e"]}), "INVALID_REQUEST", "the limit is 4"),
        (json!({"sort": ["-nocase(/a)"]}), "INVALID_REQUEST", "ignore_case"),
        (json!({"sort": ["-total"]}), "INVALID_POINTER", "total"),
        (json!({"sort": [huge]}), "INVALID_POINTER", "100000 bytes"),
        (json!({"orderBy": "-/total"}), "INVALID_POINTER", "use sort"),
        (json!({"ignoreCase": ["/a"], "fields": ["/a"]}), "INVALID_REQUEST", "neither tests"),
        (json!({"ignoreCase": ["name"]}), "INVALID_POINTER", "name"),
        (json!({"ignoreCase": vec!["/a"; 37]}), "LIMIT_EXCEEDED", "36"),
        (json!({"sort": ["time(/a)"]}), "INVALID_REQUEST", "as_time"),
        (json!({"asTime": ["/a"]}), "INVALID_REQUEST", "neither tests"),
        (json!({"asTime": vec!["/a"; 37]}), "LIMIT_EXCEEDED", "36"),
        (json!({"sort": [""], "asTime": [""], "ignoreCase": [""]}), "INVALID_REQUEST", "both"),
        (json!({"membership": [{"containsAny": "1"}]}), "INVALID_JSON", "a JSON array"),
        (json!({"index": huge}), "INVALID_REQUEST", "an index name"),
        (json!({"index": "absent"}), "FAILED_PRECONDITION", "absent"),
    ] {
        assert_eq!(client.query(&request).await.expect_err(message)["reason"], reason, "{message}");

        let request: QueryRequest = serde_json::from_value(request).expect("a request");
        let status = grpc.query(request).await.expect_err(message);
        assert_eq!(status.get_details_error_info().expect("details").reason, reason);
        assert!(status.message().contains(message), "{status}");
    }

    for name in ["sort", "ignoreCase", "asTime"] {
        let error = client.send(&format!("GET query?{name}=/a,/b"), &Value::Null).await;
        assert_eq!(error.expect_err("the list is ambiguous")["metadata"]["field"], name);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_of_release_0_4_0_are_still_issued_and_accepted() {
    let (_node, client) = orders().await;
    let descending = with(&by_status(), &json!({"fields": ["/status", "-/created"]}));
    client.build(&json!({"name": "by-tag", "fields": ["each(/tags)"]})).await;

    for index in [by_status(), descending] {
        client.build(&index).await;
        for line in RELEASED_TOKENS.lines() {
            let case: Value = serde_json::from_str(line).expect("JSON");
            let first = client.query(&case["request"]).await.expect("a page");
            assert_eq!(first["nextPageToken"], case["token"], "{line}");

            for explain in [false, true] {
                let rest = json!({"pageToken": case["token"], "explain": explain});
                assert_eq!(
                    case["rest"],
                    client.keys(&with(&case["request"], &rest)).await,
                    "{line}"
                );
            }
        }
        client.send("DELETE indexes/by-status", &Value::Null).await.expect("dropped");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn longest_token_fits_only_equivalent_queries() {
    let node = TestNode::start().await;
    let client = RestClient::of(&node);
    let long = "x".repeat(300);
    let keys = ["a", "b"].map(|letter| letter.repeat(4096));
    let document = json!({"a": long, "b": long, "c": long, "d": long});
    client.store(&keys.iter().map(|key| (key.clone(), document.clone())).collect()).await;
    client.build(&json!({"name": "i", "fields": ["nocase(/a)", "-nocase(/b)", "/c", "/d"]})).await;

    let mut request =
        json!({"sort": ["/a", "-/b", "/c", "/d"], "ignoreCase": ["/a", "/b"], "limit": 1});
    request["pageToken"] = client.query(&request).await.expect("a page")["nextPageToken"].take();

    for same in [
        json!({"index": "i"}),
        json!({"ignoreCase": ["/b", "/a", "/b"]}),
        json!({"sort": ["-/a", "/b", "-/c", "-/d"], "reverse": true}),
    ] {
        assert_eq!(client.keys(&with(&request, &same)).await, keys[1], "{same}");
    }
    for other in [
        json!({"ignoreCase": ["/a"]}),
        json!({"sort": ["/a", "/b", "/c", "/d"]}),
        json!({"sort": ["-/b", "/a", "/c", "/d"]}),
        json!({"reverse": true}),
    ] {
        let error = client.query(&with(&request, &other)).await.expect_err("another query");
        assert_eq!(error["reason"], "INVALID_PAGE_TOKEN", "{other}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plans_metrics_and_the_list_report_the_use_of_an_index() {
    let (node, client) = orders().await;
    client.build(&by_status()).await;
    store_people(&client).await;
    client.send("DELETE kv/o/4", &Value::Null).await.expect("deleted");

    // The first read after a cross-shard batch is repeated, and the metrics would count both attempts.
    let keys = reqwest::get(node.url("/api/v1/kv/range?prefix=o/")).await.expect("a response");
    assert_eq!(keys.status(), 200);

    let filter = [json!({"pointer": "/status", "equal": "open"})];
    let request = json!({"prefix": "o/", "filter": filter, "sort": ["-/created"], "explain": true});
    let plan = client.query(&request).await.expect("a page")["plan"].take();
    let skipped = number(&plan["rowsSkipped"]);
    assert!(plan["entriesExamined"] == "4" && skipped > 0, "{plan}");

    let metrics = reqwest::get(node.url("/actuator/prometheus")).await.expect("a response");
    let metrics = metrics.text().await.expect("a body");
    for (name, value) in [("entries_examined", 4), ("rows_skipped", skipped)] {
        let line = format!("kvstore_query_{name}_total {value}");
        assert!(metrics.lines().any(|it| it == line), "{line} is missing");
    }

    let [used, unused] = &client.indexes().await[..] else { panic!("there are two indexes") };
    assert!(used["reads"] == "1" && number(&used["lastReadMs"]) > 0, "{used}");
    assert!(unused["reads"] == "0" && unused["lastReadMs"].is_null(), "{unused}");
    assert!(number(&used["sizeBytes"]) > 0, "{used}");

    client.send("DELETE indexes/by-status", &Value::Null).await.expect("dropped");
    client.build(&by_status()).await;
    assert_eq!(client.indexes().await[0]["reads"], "0", "a new index inherits no reads");
}

/// Returns the responses to queries of `t/acme/` that a shared index could serve.
async fn tenant_responses(user: &RestClient) -> Vec<Result<Value, Value>> {
    let mut responses = Vec::new();
    for tests in [
        json!({"filter": [{"pointer": "/n", "equal": 7}]}),
        json!({"filter": [{"pointer": "/n", "less": 8}]}),
        json!({"filter": [{"pointer": "/n", "exists": false}]}),
        json!({"membership": [{"pointer": "/n", "oneOf": [7, 8]}]}),
        json!({"membership": [{"pointer": "/tags", "contains": 7}]}),
    ] {
        for index in ["", "n", "n-m", "tags", "foreign"] {
            for is_count in [false, true] {
                let request = json!({"prefix": "t/acme/", "explain": true, "index": index, "countOnly": is_count});
                responses.push(user.query(&with(&request, &tests)).await);
            }
        }
    }
    responses
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_to_a_tenant_do_not_depend_on_other_tenants() {
    let node = SharedNode::start(&[]).await;
    let admin = RestClient::new(&node.program.http, None);
    let user = RestClient::new(&node.program.http, Some(User::Roleless.authorization()));
    node.administer(Method::PUT, "roles/acme", json!({"read": ["t/acme/"]})).await;
    node.administer(Method::PATCH, "users/roleless", json!({"roles": {"names": ["acme"]}})).await;

    admin
        .store(&(0..300).map(|n| (format!("t/acme/{n}"), json!({"n": n, "tags": [n]}))).collect())
        .await;
    admin.build(&json!({"name": "n", "prefix": "t/", "fields": ["/n"]})).await;
    admin.build(&json!({"name": "n-m", "prefix": "t/", "fields": ["/n", "/m"]})).await;
    admin.build(&json!({"name": "tags", "prefix": "t/", "fields": ["each(/tags)"]})).await;
    admin.build(&json!({"name": "own", "prefix": "t/acme/", "fields": ["/m"]})).await;
    let before = tenant_responses(&user).await;

    for tenant in ["a", "z"] {
        let document = |n| (format!("t/{tenant}/{n}"), json!({"n": 7, "tags": [7]}));
        admin.store(&(0..100).map(document).collect()).await;
        admin.store(&json!({format!("t/{tenant}/0"): {}})).await;
    }
    admin.build(&json!({"name": "foreign", "prefix": "t/z/", "fields": ["/n"]})).await;

    for (before, after) in before.into_iter().zip(tenant_responses(&user).await) {
        assert_eq!(before, after);
    }
    for index in user.indexes().await {
        let is_hidden = ["sizeBytes", "reads", "lastReadMs"].iter().all(|it| index[it].is_null());
        assert_eq!(is_hidden, index["name"] != "own", "{index}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operands_of_a_time_field_must_be_times() {
    let node = TestNode::start().await;
    let client = RestClient::of(&node);
    let time = "2026-03-01T00:00:00Z";

    for (list, test, is_valid) in [
        ("filter", json!({"less": time}), true),
        ("filter", json!({"notEqual": null}), true),
        ("filter", json!({"less": null}), false),
        ("filter", json!({"less": "2026-03-01"}), false),
        ("filter", json!({"equal": 1_772_323_200}), false),
        ("membership", json!({"containsAny": [time, null]}), true),
        ("membership", json!({"containsAny": [time, "soon"]}), false),
        ("membership", json!({"oneOf": [[time]]}), false),
        ("membership", json!({"contains": "2026-03-01T00:00:00"}), false),
    ] {
        let result = client.query(&json!({list: [test], "asTime": [""]})).await;
        let field = result.err().map(|error| error["metadata"]["field"].clone());
        assert_eq!(field, (!is_valid).then(|| json!("as_time")), "{test}");
    }
}
