//! Tests `DeleteRange` over gRPC and REST, on a node with several shards.

use kvstore_net::proto::v1::{DeleteRangeRequest, RangeRequest};

use super::*;

fn range(start: &str, end: &str, prefix: &str) -> DeleteRangeRequest {
    let (start_key, end_key) = (start.to_owned(), end.to_owned());
    DeleteRangeRequest {
        start_key,
        end_key,
        prefix: Some(prefix.to_owned()),
        all: false,
        comment: None,
    }
}

async fn with_keys(names: impl IntoIterator<Item = String>) -> Bench {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    for name in names {
        bench.kv().put(put(&name)).await.expect("stored");
    }
    bench
}

async fn keys(bench: &Bench) -> Vec<String> {
    let page = bench.kv().range(RangeRequest::default()).await.expect("reads").into_inner();
    page.items.into_iter().map(|item| item.key).collect()
}

/// Posts a delete-range request. Returns the status and the body.
async fn post(bench: &Bench, query: &str, body: &str) -> (StatusCode, Value) {
    let request = Request::post(format!("/api/v1/delete-range{query}"));
    let request = request.body(Body::from(body.to_owned())).expect("a request");
    let (head, body) = bench.http.clone().oneshot(request).await.expect("an answer").into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await.expect("a body");
    (head.status, serde_json::from_slice(&body).expect("JSON"))
}

#[tokio::test]
async fn deletes_exactly_the_keys_in_the_range() {
    let names = ["a", "b/1", "b/2", "b/3", "c"].map(str::to_owned);
    let bench = with_keys(names).await;
    let deleted = async |range: DeleteRangeRequest| {
        bench.kv().delete_range(range).await.expect("done").into_inner()
    };
    assert_eq!(deleted(range("b/2", "b/3", "")).await.deleted, 1);
    assert_eq!(deleted(range("", "b/2", "b/")).await.deleted, 1);
    assert_eq!(deleted(range("b/4", "", "b/")).await.deleted, 0);
    assert_eq!(keys(&bench).await, ["a", "b/3", "c"]);
    let (status, answer) = post(&bench, "", r#"{"prefix": "b/"}"#).await;
    assert_eq!((status, &answer["deleted"]), (StatusCode::OK, &"1".into()), "{answer}");
    let (status, answer) = post(&bench, "", r#"{"startKey": "b", "all": true}"#).await;
    assert_eq!((status, &answer["deleted"]), (StatusCode::OK, &"1".into()), "{answer}");
    let (_, answer) = post(&bench, "", r#"{"all": true}"#).await;
    assert_eq!((&answer["deleted"], keys(&bench).await.len()), (&"1".into(), 0), "{answer}");
}

#[tokio::test]
async fn request_that_may_be_a_mistake_removes_nothing() {
    let bench = with_keys(["a", "b"].map(str::to_owned)).await;
    for (query, body, expected) in [
        ("", "{}", "INVALID_REQUEST"),
        ("", r#"{"prefix": ""}"#, "INVALID_REQUEST"),
        ("", r#"{"startKey": "", "endKey": "", "all": false}"#, "INVALID_REQUEST"),
        ("", r#"{"startKey": "b", "endKey": "a"}"#, "INVALID_RANGE"),
        ("", r#"{"all": "yes"}"#, "INVALID_REQUEST"),
        ("", r#"{"prefx": "a", "all": true}"#, "UNKNOWN_FIELD"),
        ("?prefix=a", r#"{"prefix": "b"}"#, "INVALID_REQUEST"),
        ("?prefx=a", r#"{"all": true}"#, "UNKNOWN_FIELD"),
        ("?prefix=a", "", "INVALID_REQUEST"),
    ] {
        let (status, answer) = post(&bench, query, body).await;
        assert_eq!(status, StatusCode::BAD_REQUEST, "{query} {body}: {answer}");
        assert_eq!(answer["details"][0]["reason"], expected, "{query} {body}: {answer}");
    }
    let refused = bench.kv().delete_range(range("", "", "")).await.expect_err("no bound is set");
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(refused.message().contains("or set all to confirm"), "{}", refused.message());
    let (status, headers, _) = bench.rest(Method::GET, "/api/v1/delete-range", None).await;
    assert_eq!(
        (status, &headers["allow"]),
        (StatusCode::METHOD_NOT_ALLOWED, &"POST".parse().expect("ASCII"))
    );
    assert_eq!(keys(&bench).await, ["a", "b"]);
}
