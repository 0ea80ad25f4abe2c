//! Tests the parts of `QueryService` that need no index: membership, plans, validation and limits.
//! `tests/it/api/indexes.rs` tests ordering, because only a real node builds indexes.

use kvstore_net::proto::v1::query_service_client::QueryServiceClient;
use kvstore_net::proto::v1::{QueryRequest, QueryResponse, item};
use serde_json::json;
use tonic_types::StatusExt as _;

use super::*;

const DOCUMENTS: [(&str, &str); 5] = [
    ("o/1", r#"{"status": "open", "tags": ["a", 1.0]}"#),
    ("o/2", r#"{"status": "paid", "tags": [["a"], {"x": 1}]}"#),
    ("o/3", r#"{"status": "void", "tags": "a"}"#),
    ("o/4", r#"{"status": null, "tags": ["b", "a"]}"#),
    ("o/5", "{}"),
];

async fn orders() -> Bench {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    for (key, text) in DOCUMENTS {
        let content = Some(put_request::Content::Value(text.to_owned()));
        bench.kv().put(PutRequest { content, ..put(key) }).await.expect("stored");
    }
    bench
}

async fn query(bench: &Bench, request: &Value) -> Result<QueryResponse, tonic::Status> {
    let request: QueryRequest = serde_json::from_value(request.clone()).expect("a request");
    let response = QueryServiceClient::new(bench.grpc.clone()).query(request).await;
    response.map(tonic::Response::into_inner)
}

fn keys(response: &QueryResponse) -> String {
    response.items.iter().map(|item| item.key.as_str()).collect::<Vec<_>>().join(" ")
}

async fn reason(bench: &Bench, request: &Value) -> String {
    let status = query(bench, request).await.expect_err("the request is invalid");
    status.get_details_error_info().expect("the error has details").reason
}

#[tokio::test]
async fn plain_query_pages_in_key_order_with_or_without_a_plan() {
    let bench = orders().await;

    let first = query(&bench, &json!({"limit": 3})).await.expect("a page");
    assert_eq!((keys(&first).as_str(), first.count, first.plan), ("o/1 o/2 o/3", 3, None));
    let rest = query(&bench, &json!({"pageToken": first.next_page_token})).await.expect("a page");
    assert_eq!((keys(&rest).as_str(), rest.next_page_token.as_str()), ("o/4 o/5", ""));

    let explained =
        query(&bench, &json!({"explain": true, "reverse": true})).await.expect("a page");
    assert_eq!(keys(&explained), "o/5 o/4 o/3 o/2 o/1");
    let plan = explained.plan.expect("a plan");
    assert_eq!((plan.shards_read, plan.shards_scanned, plan.rows_examined), (SHARDS, SHARDS, 5));
    assert!(plan.indexes.is_empty() && !plan.scan_reason.is_empty(), "{plan:?}");
}

#[tokio::test]
async fn membership_selects_and_counts_documents() {
    let bench = orders().await;
    let contains = |operand: &str| json!({"pointer": "/tags", "contains": operand});
    let one_of = |operand: &str| json!({"pointer": "/status", "oneOf": operand});

    for (membership, expected) in [
        (vec![contains(r#""a""#)], "o/1 o/4"),
        (vec![contains("1")], "o/1"),
        (vec![contains(r#"{"x":1}"#)], "o/2"),
        (vec![one_of(r#"["open", "paid"]"#)], "o/1 o/2"),
        (vec![one_of("[null]")], "o/4"),
        (vec![one_of("[]")], ""),
        (vec![one_of(r#"["open", "paid"]"#), contains(r#""a""#)], "o/1"),
    ] {
        let page = query(&bench, &json!({"membership": membership})).await.expect("a page");
        assert_eq!(keys(&page), expected, "{membership:?}");

        let count = json!({"membership": membership, "countOnly": true});
        let count = query(&bench, &count).await.expect("a count");
        assert_eq!((count.count, count.items.len()), (page.count, 0), "{membership:?}");
    }

    let projected = json!({"membership": [contains("1")], "fields": ["/status"]});
    let page = query(&bench, &projected).await.expect("a page");
    let expected = item::Content::Value(r#"{"/status":"open"}"#.to_owned());
    assert_eq!(page.items[0].content, Some(expected));
}

#[tokio::test]
async fn page_token_belongs_to_its_membership_tests() {
    let bench = orders().await;
    let request = |test: &str, token: &str| {
        let membership = [json!({"pointer": "/status", test: r#"["open", "paid"]"#})];
        json!({"membership": membership, "limit": 1, "pageToken": token})
    };

    let token = query(&bench, &request("oneOf", "")).await.expect("a page").next_page_token;
    assert_eq!(keys(&query(&bench, &request("oneOf", &token)).await.expect("a page")), "o/2");
    for other in [request("contains", &token), json!({"pageToken": token})] {
        assert_eq!(reason(&bench, &other).await, "INVALID_PAGE_TOKEN", "{other}");
    }
}

#[tokio::test]
async fn invalid_queries_are_rejected() {
    let bench = orders().await;

    for (request, expected) in [
        (json!({"countOnly": true, "limit": 1}), "INVALID_REQUEST"),
        (json!({"countOnly": true, "keysOnly": true}), "INVALID_REQUEST"),
        (json!({"countOnly": true, "fields": ["/a"]}), "INVALID_REQUEST"),
        (json!({"keysOnly": true, "fields": ["/a"]}), "INVALID_REQUEST"),
        (json!({"limit": 0}), "INVALID_LIMIT"),
        (json!({"startKey": "b", "endKey": "a"}), "INVALID_RANGE"),
        (json!({"orderBy": "status"}), "INVALID_POINTER"),
        (json!({"membership": [{"pointer": "tags", "contains": "1"}]}), "INVALID_POINTER"),
        (json!({"membership": [{"pointer": "/tags"}]}), "INVALID_REQUEST"),
        (json!({"membership": [{"contains": "open"}]}), "INVALID_JSON"),
        (json!({"membership": [{"oneOf": "1"}]}), "INVALID_JSON"),
        (json!({"pageToken": "x"}), "INVALID_PAGE_TOKEN"),
    ] {
        assert_eq!(reason(&bench, &request).await, expected, "{request}");
    }
}

#[tokio::test]
async fn limits_include_membership_and_order() {
    let bench = orders().await;

    let tests = |count| {
        let filter = vec![json!({"exists": true}); 16];
        json!({"filter": filter, "membership": vec![json!({"contains": "1"}); count]})
    };
    query(&bench, &tests(16)).await.expect("32 tests are allowed");
    assert_eq!(reason(&bench, &tests(17)).await, "LIMIT_EXCEEDED");

    let operand = format!("\"{}\"", "x".repeat((16 << 10) - 2));
    let mut largest = json!({"membership": [{"contains": operand}]});
    query(&bench, &largest).await.expect("16 KiB are allowed");
    largest["orderBy"] = "/".into();
    assert_eq!(reason(&bench, &largest).await, "LIMIT_EXCEEDED");
}

#[tokio::test]
async fn empty_range_reveals_nothing_about_indexes() {
    let bench = orders().await;

    let request = json!({"startKey": "x", "endKey": "x", "orderBy": "/n", "explain": true});
    let page = query(&bench, &request).await.expect("no index is needed");
    assert_eq!((page.count, page.plan.map(|plan| plan.shards_read)), (0, Some(0)));
}

#[tokio::test]
async fn case_can_be_ignored_and_every_response_has_the_query_version() {
    let bench = orders().await;
    let filter = [json!({"pointer": "/status", "equal": "\"OPEN\""})];
    let folded = json!({"filter": filter, "ignoreCase": ["/status"]});

    assert_eq!(query(&bench, &json!({})).await.expect("a page").query_version, 3);
    assert_eq!(keys(&query(&bench, &folded).await.expect("a page")), "o/1");
}

#[tokio::test]
async fn times_and_contains_any_are_accepted() {
    let bench = orders().await;
    let timed = json!({"filter": [{"pointer": "/at", "exists": true}], "asTime": ["/at"]});
    let any = json!({"membership": [{"pointer": "/tags", "containsAny": "[1]"}]});

    for request in [timed, any] {
        query(&bench, &request).await.expect("a page");
    }
}
