//! Tests secondary indexes and ordered queries on a node with several shards.

use kvstore_net::proto::v1::query_service_client::QueryServiceClient;
use kvstore_net::proto::v1::{
    CreateIndexRequest, DropIndexRequest, ListIndexesRequest, QueryRequest, QueryResponse,
};
use reqwest::Method;
use serde_json::{Map, Value, json};
use tonic::Code;
use tonic_types::StatusExt as _;

use super::rest_documents::grpc_web_at;
use crate::support::greedy::{SharedNode, User};
use crate::support::indexes::RestClient;
use crate::support::node::{TestNode, eventually};

const SHARDED: [&str; 2] = ["kvstore.hash-ring.shards=4", "kvstore.hash-ring.split-at-start=true"];

/// Starts a node with the keys `o/0` to `o/9`. `created` falls as the key rises, and the documents
/// with an even key are open.
pub(super) async fn orders() -> (TestNode, RestClient) {
    let node = TestNode::with(&SHARDED).await;
    let client = RestClient::of(&node);

    let order = |number: usize| {
        let status = ["open", "paid"][number % 2];
        (
            format!("o/{number}"),
            json!({"status": status, "created": 9 - number, "tags": [number % 3]}),
        )
    };
    client.store(&Value::Object((0..10).map(order).collect())).await;
    (node, client)
}

pub(super) fn by_status() -> Value {
    json!({"name": "by-status", "prefix": "o/", "fields": ["/status", "/created"]})
}

/// Returns the query for open orders by creation time, with further `fields`.
fn open_orders(fields: &Value) -> Value {
    let filter = [json!({"pointer": "/status", "equal": "open"})];
    let mut request = json!({"prefix": "o/", "filter": filter, "orderBy": "/created"});
    for (name, value) in fields.as_object().expect("an object") {
        request[name] = value.clone();
    }
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_types_are_ordered_and_paged_in_both_directions() {
    let node = TestNode::with(&SHARDED).await;
    let client = RestClient::of(&node);

    // The keys are in the expected order, and ascend only where the values are ties.
    let long = |last: &str| json!("x".repeat(300) + last);
    let values = [
        ("x", json!(null)),
        ("w", json!(false)),
        ("v", json!(true)),
        ("u", json!(-1.5)),
        ("s", json!(1.0)),
        ("t", json!(1)),
        ("r", json!(9_007_199_254_740_992_u64)),
        ("q", json!(9_007_199_254_740_993_u64)),
        ("p", json!("")),
        ("o", json!("a")),
        ("m", long("b")),
        ("n", long("a")),
        ("k", json!([2])),
        ("l", json!([1])),
        ("i", json!({"b": 1})),
        ("j", json!({})),
    ];
    let documents = values.iter().map(|(key, value)| ((*key).to_owned(), json!({"v": value})));
    let (early, late): (Map<_, _>, Map<_, _>) = documents.partition(|(key, _)| key.as_str() < "p");

    client.store(&early.into()).await;
    client.send("PUT kv/y", &json!({"raw": "AA=="})).await.expect("stored");
    client.build(&json!({"name": "by-v", "fields": ["/v"]})).await;
    client.store(&late.into()).await;
    client.store(&json!({"z": {}})).await;

    let mut expected: Vec<_> = ["y", "z"].into_iter().chain(values.map(|(key, _)| key)).collect();
    for reverse in [false, true] {
        for (limit, consistency) in [(1, "LINEARIZABLE"), (5, "SNAPSHOT"), (100, "STALE")] {
            let consistency = format!("CONSISTENCY_{consistency}");
            let request = json!({"orderBy": "/v", "reverse": reverse, "limit": limit, "consistency": consistency});
            assert_eq!(client.keys(&request).await, expected.join(" "), "{request}");
        }
        expected.reverse();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bounds_and_membership_narrow_an_ordered_query() {
    let (_node, client) = orders().await;
    client.build(&by_status()).await;
    let bounded = |lower: &str, upper: &str| {
        let filter = json!([
            {"pointer": "/status", "equal": "open"},
            {"pointer": "/created", lower: 3},
            {"pointer": "/created", upper: 7},
        ]);
        json!({"filter": filter, "explain": true})
    };

    for (fields, expected) in [
        (json!({"limit": 2}), "o/8 o/6 o/4 o/2 o/0"),
        (bounded("greaterOrEqual", "lessOrEqual"), "o/6 o/4 o/2"),
        (bounded("greater", "less"), "o/4"),
        (json!({"startKey": "o/2", "endKey": "o/8", "limit": 1}), "o/6 o/4 o/2"),
        (json!({"membership": [{"pointer": "/tags", "contains": 0}]}), "o/6 o/0"),
        (json!({"membership": [{"pointer": "/created", "oneOf": [1, 2, 9]}]}), "o/8 o/0"),
    ] {
        assert_eq!(client.keys(&open_orders(&fields)).await, expected, "{fields}");
    }

    let mut count = open_orders(&bounded("greaterOrEqual", "lessOrEqual"));
    count["countOnly"] = true.into();
    let page = client.query(&count).await.expect("a count");
    let plan = json!({
        "indexes": ["by-status"], "shardsRead": 4, "shardsScanned": 0, "scanReason": "",
        "rowsExamined": "0", "entriesExamined": "3", "rowsSkipped": "0", "advice": "",
    });
    assert_eq!(
        page,
        json!({"items": [], "nextPageToken": "", "count": "3", "plan": plan, "queryVersion": 3})
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordered_token_survives_a_rebuild_but_fits_no_other_query() {
    let (_node, client) = orders().await;
    client.build(&by_status()).await;
    let first = client.query(&open_orders(&json!({"limit": 2}))).await.expect("a page");
    let token = &first["nextPageToken"];

    for mut other in [
        json!({"reverse": true}),
        json!({"orderBy": null}),
        json!({"orderBy": "/status"}),
        json!({"filter": [{"pointer": "/status", "equal": "paid"}]}),
    ] {
        other["pageToken"] = token.clone();
        let error = client.query(&open_orders(&other)).await.expect_err("another query");
        assert_eq!(error["reason"], "INVALID_PAGE_TOKEN", "{other}");
    }

    client.send("DELETE indexes/by-status", &Value::Null).await.expect("dropped");
    client.build(&by_status()).await;
    let rest = open_orders(&json!({"pageToken": token, "explain": true}));
    assert_eq!(client.keys(&rest).await, "o/4 o/2 o/0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_and_conflicting_definitions_change_nothing() {
    let (node, client) = orders().await;
    client.build(&by_status()).await;
    let definitions = async || {
        let mut indexes = client.indexes().await;
        for index in indexes.iter_mut().filter_map(Value::as_object_mut) {
            index.retain(|name, _| name != "sizeBytes" && name != "reads");
        }
        indexes
    };
    let before = definitions().await;

    for (name, value, reason) in [
        ("name", json!(""), "INVALID_REQUEST"),
        ("name", json!("a b"), "INVALID_REQUEST"),
        ("fields", json!([]), "INVALID_REQUEST"),
        ("fields", json!(["status"]), "INVALID_REQUEST"),
        ("fields", json!(["/a", "/a"]), "INVALID_REQUEST"),
        ("fields", json!(["/a", "/b", "/c", "/d", "/e"]), "INVALID_REQUEST"),
        ("fields", json!(["-each(/a)"]), "INVALID_REQUEST"),
        ("fields", json!(["each(/a)", "each(/b)"]), "INVALID_REQUEST"),
        ("segments", json!(17), "INVALID_REQUEST"),
        ("delimiter", json!(":"), "INVALID_REQUEST"),
        ("prefix", json!("p/"), "FAILED_PRECONDITION"),
    ] {
        let mut definition = by_status();
        definition[name] = value;
        let error = client.send("POST indexes", &definition).await.expect_err("it is rejected");
        assert_eq!(error["reason"], reason, "{definition}");
    }

    for (request, body, field) in [
        ("POST indexes?fields=/a,/b", json!({"name": "x"}), "fields"),
        ("GET query?membership=1", Value::Null, "membership"),
    ] {
        let error = client.send(request, &body).await.expect_err("the field needs a body");
        assert_eq!(error["metadata"]["field"], field);
    }

    let conditional = reqwest::Client::new().delete(node.url("/api/v1/indexes/by-status"));
    let response = conditional.header("if-match", "\"1\"").send().await.expect("a response");
    assert_eq!(response.status(), 400, "an index has no version");

    // An error that quotes all of a huge name would not fit into gRPC's trailers.
    let huge = CreateIndexRequest {
        name: "x".repeat(100_000),
        fields: vec![String::new()],
        ..Default::default()
    };
    let result = QueryServiceClient::new(node.channel().await).create_index(huge).await;
    assert_eq!(result.expect_err("the name is too long").code(), Code::InvalidArgument);

    let repeated = client.send("POST indexes", &by_status()).await.expect("it is idempotent");
    assert_eq!((&repeated["created"], &repeated["index"]), (&json!(false), &before[0]));
    assert_eq!(definitions().await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_see_and_order_only_what_they_can_read() {
    let node = SharedNode::start(&[]).await;
    let admin = RestClient::new(&node.program.http, None);
    let user = RestClient::new(&node.program.http, Some(User::Roleless.authorization()));
    node.administer(Method::PUT, "roles/acme", json!({"read": ["t/acme/"]})).await;
    node.administer(Method::PATCH, "users/roleless", json!({"roles": {"names": ["acme"]}})).await;

    let documents = json!({"t/acme/1": {"n": 2}, "t/acme/2": {"n": 1}, "t/other/1": {"n": 0}});
    admin.store(&documents).await;
    admin.build(&json!({"name": "all", "prefix": "t/", "fields": ["/n"]})).await;
    admin.build(&json!({"name": "other", "prefix": "t/other/", "fields": ["/m"]})).await;
    admin.build(&json!({"name": "acme", "prefix": "t/acme/", "fields": ["/m"]})).await;

    let counts = async |client: &RestClient| -> Value {
        let indexes = client.indexes().await;
        indexes.iter().map(|it| json!([it["name"], it["documentsBackfilled"]])).collect()
    };
    assert_eq!(counts(&admin).await, json!([["acme", "2"], ["all", "3"], ["other", "1"]]));
    assert_eq!(counts(&user).await, json!([["acme", "2"], ["all", "0"]]));

    // An unordered query reads only its own range of the shared index.
    let filter = [json!({"pointer": "/n", "equal": 0})];
    let lookup = json!({"prefix": "t/acme/", "filter": filter, "explain": true});
    let plan = &user.query(&lookup).await.expect("a page")["plan"];
    assert_eq!((&plan["indexes"], &plan["rowsExamined"]), (&json!(["all"]), &json!("0")));

    let ordered = json!({"prefix": "t/acme/", "orderBy": "/n", "limit": 1});
    assert_eq!(admin.keys(&ordered).await, "t/acme/2 t/acme/1");
    assert_eq!(user.query(&ordered).await.expect_err("a shared index")["reason"], "NOT_ALLOWED");

    let partitioned = json!({"name": "tenants", "prefix": "t/", "fields": ["/n"], "segments": 2});
    admin.build(&partitioned).await;
    assert_eq!(user.keys(&ordered).await, "t/acme/2 t/acme/1");

    admin.send("DELETE indexes/all", &Value::Null).await.expect("dropped");
    let across = admin.query(&json!({"prefix": "t/", "orderBy": "/n"})).await;
    assert_eq!(across.expect_err("two partitions")["reason"], "FAILED_PRECONDITION");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_transport_serves_the_life_of_an_index() {
    let node = TestNode::start().await;
    let rest = RestClient::of(&node);
    let mut grpc = QueryServiceClient::new(node.channel().await);
    rest.store(&json!({"n/a": 3, "n/b": 1, "n/c": 2})).await;

    // The empty pointer orders by the whole document.
    let request = QueryRequest {
        prefix: "n/".to_owned(),
        order_by: Some(String::new()),
        ..Default::default()
    };
    let url = "GET query?prefix=n/&orderBy=&keysOnly=true";

    let status = grpc.query(request.clone()).await.expect_err("there is no index");
    let command = &status.get_details_error_info().expect("details").metadata["command"];
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert!(command.starts_with("kvstore index create "), "{command}");
    let error = rest.send(url, &Value::Null).await.expect_err("there is no index");
    assert_eq!(error["metadata"]["command"], json!(command));

    let create = CreateIndexRequest {
        name: "whole".to_owned(),
        fields: vec![String::new()],
        ..Default::default()
    };
    assert!(grpc.create_index(create).await.expect("a valid index").into_inner().created);
    eventually("the index is ready", || async {
        let listed = grpc.clone().list_indexes(ListIndexesRequest::default()).await;
        listed.expect("a list").into_inner().indexes[0].ready
    })
    .await;

    let page = grpc.query(request.clone()).await.expect("a page").into_inner();
    assert_eq!(page.items.iter().map(|it| &it.key).collect::<Vec<_>>(), ["n/b", "n/c", "n/a"]);
    let web: QueryResponse = grpc_web_at(&node, "QueryService/Query", request.clone()).await;
    assert_eq!(web, page);
    assert_eq!(rest.send(url, &Value::Null).await.expect("a page")["items"][0]["key"], "n/b");

    let remove = DropIndexRequest { name: "whole".to_owned() };
    assert!(grpc.drop_index(remove).await.expect("it exists").into_inner().dropped);
    assert_eq!(
        rest.send("DELETE indexes/whole", &Value::Null).await,
        Ok(json!({"dropped": false}))
    );
    assert_eq!(grpc.query(request).await.expect_err("no index").code(), Code::FailedPrecondition);

    let metrics = reqwest::get(node.url("/actuator/prometheus")).await.expect("a response");
    let metrics = metrics.text().await.expect("a body");
    for line in [
        r#"kvstore_operations_total{op="query",outcome="ok"} 3"#,
        r#"kvstore_operations_total{op="create_index",outcome="ok"} 1"#,
        r#"kvstore_operations_total{op="drop_index",outcome="ok"} 2"#,
        r#"kvstore_query_pages_total{source="index"} 3"#,
        r#"kvstore_query_rows_examined_total{source="index"} 9"#,
        "kvstore_index_backfilled_documents_total 3",
    ] {
        assert!(metrics.lines().any(|it| it == line), "{line} is missing");
    }
}
