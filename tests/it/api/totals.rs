//! Tests `Aggregate` and `kvstore aggregate` on a node with several shards.

use serde_json::{Value, json};

use super::indexes::{by_status, orders};
use crate::support::cli::kvstore;
use crate::support::indexes::RestClient;
use crate::support::node::TestNode;

async fn aggregate(client: &RestClient, request: &Value) -> Result<Value, Value> {
    client.send("POST aggregate?values=json", request).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn totals_are_the_same_with_every_plan_and_interface() {
    let (node, client) = orders().await;
    client.store(&json!({"o/x": {"status": "open", "created": "soon"}, "o/y": 7})).await;
    let created = json!({"pointer": "/created", "count": "5", "skipped": "1", "sum": "25", "min": "1", "max": "9", "average": "5"});

    let url = "GET aggregate?prefix=o/&fields=/created&groupBy=/status";
    let all = client.send(url, &Value::Null).await.expect("totals");
    assert_eq!(all["groups"][0].get("value"), None);
    assert_eq!(all["groups"][1], json!({"value": "\"open\"", "count": "6", "fields": [created]}));

    let two = client.send("GET aggregate?fields=/a,/b", &Value::Null).await.expect("totals");
    assert_eq!(two["groups"][0]["fields"].as_array().map(Vec::len), Some(2));

    client.build(&by_status()).await;
    let filter = [json!({"pointer": "/status", "equal": "open"})];
    let mut request = json!({"prefix": "o/", "filter": filter, "explain": true});
    let count = aggregate(&client, &request).await.expect("a count");
    assert_eq!(count["groups"], json!([{"count": "6", "fields": []}]));
    assert_eq!(count["plan"]["rowsExamined"], "0");

    request["fields"] = json!(["/created"]);
    let open = aggregate(&client, &request).await.expect("totals");
    assert_eq!(open["groups"], json!([{"count": "6", "fields": [created]}]));
    assert_eq!(open["plan"]["indexes"], json!(["by-status"]));

    let line = "aggregate o/ --fields created --group-by status --where status=open -o json";
    let printed = kvstore(&node, &line.split(' ').collect::<Vec<_>>(), b"").json();
    let created = json!({"pointer": "/created", "count": 5, "skipped": 1, "sum": 25, "min": 1, "max": 9, "average": 5});
    assert_eq!(printed, json!({"value": "open", "count": 6, "fields": [created]}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn index_with_all_fields_gives_the_same_totals_from_few_documents() {
    let (node, client) = orders().await;
    let long = |end: char| format!("\"{}{end}\"", "x".repeat(300));
    let groups = [
        "1.0",
        "1",
        r#""\u0041""#,
        r#""a""#,
        r#""A""#,
        "null",
        "[1]",
        "[2]",
        &long('a'),
        &long('b'),
    ];
    let numbers = ["-0.025", "1.50", "12e3", "0", r#""7""#, "[3]", "-1e-30"];

    let mut stub = node.client().await;
    for position in 0..350 {
        // The first document of a group in key order does not have its first entry.
        let group = if position < 100 { groups[position % 10] } else { groups[position % 6] };
        let document = format!(
            r#"{{"s":{},"g":{group},"n":{}}}"#,
            position % 7 / 6,
            numbers[position / 2 % 7]
        );
        stub.put(crate::support::node::put(format!("c/{position:03}"), document))
            .await
            .expect("stored");
    }

    let filter = [json!({"pointer": "/s", "equal": 0})];
    let request = json!({"prefix": "c/", "filter": filter, "fields": ["/n"], "explain": true});
    let mut requests = [request.clone(), request.clone(), request];
    requests[1]["groupBy"] = json!("/g");
    requests[2] = requests[1].clone();
    requests[2]["ignoreCase"] = json!(["/g"]);

    let mut scanned = Vec::new();
    for request in &requests {
        scanned.push(aggregate(&client, request).await.expect("totals")["groups"].take());
    }

    // Each index with the most documents that each request may read. A folded field loses the case.
    for (fields, documents_max) in [
        (["/s", "/g", "/n"], [0, 100, 100]),
        (["/s", "-/n", "-/g"], [0, 100, 100]),
        (["/s", "nocase(/g)", "-/n"], [0, 700, 100]),
    ] {
        client.build(&json!({"name": "covering", "prefix": "c/", "fields": fields})).await;
        for ((request, expected), documents_max) in requests.iter().zip(&scanned).zip(documents_max)
        {
            let totals = aggregate(&client, request).await.expect("totals");
            assert_eq!(totals["groups"], *expected, "{fields:?} {request}");

            let documents: u64 =
                totals["plan"]["rowsExamined"].as_str().expect("a count").parse().expect("digits");
            assert!(documents <= documents_max, "{fields:?} {request} read {documents} documents");
        }
        client.send("DELETE indexes/covering", &Value::Null).await.expect("dropped");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_carries_the_totals_of_its_own_request_and_snapshot() {
    let node = TestNode::start().await;
    let client = RestClient::of(&node);
    client.store(&json!({"a": {"n": 0.1}, "c": {"n": 0.2}})).await;

    // A document counts once for each test, so each of these ends one of a call's ten pages.
    let filter = vec![json!({"pointer": "/n", "exists": true}); 32];
    for number in 0..10 {
        let large = format!("\"{}\"", "x".repeat(1_030_000));
        let put = crate::support::node::put(format!("b{number}"), large);
        node.client().await.put(put).await.expect("stored");
    }

    let mut request =
        json!({"filter": filter, "fields": ["/n"], "consistency": "CONSISTENCY_SNAPSHOT"});
    let mut response = aggregate(&client, &request).await.expect("a token");
    assert_eq!(response["groups"], json!([]));
    client.store(&json!({"a": {"n": 5}, "c": {"n": 5}})).await;

    while response["nextPageToken"] != "" {
        request["pageToken"] = response["nextPageToken"].take();
        response = aggregate(&client, &request).await.expect("a page");
    }
    assert_eq!(response["groups"][0]["fields"][0]["sum"], "0.3");

    request["fields"] = json!(["/m"]);
    let error = aggregate(&client, &request).await.expect_err("another field");
    assert_eq!(error["reason"], "INVALID_PAGE_TOKEN");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_and_oversized_aggregations_are_rejected() {
    let node = TestNode::start().await;
    let client = RestClient::of(&node);
    let document = |id: usize| (id.to_string(), json!({"id": id, "huge": 1e200}));
    client.store(&(0..600).map(document).collect()).await;
    let long: Vec<_> = (0..8).map(|number| format!("/{number:1000}")).collect();

    for (request, reason, limit) in [
        (json!({"fields": ["/a", "/a"]}), "INVALID_REQUEST", None),
        (json!({"fields": ["/a"], "ignoreCase": ["/a"]}), "INVALID_REQUEST", None),
        (json!({"asTime": ["/a"]}), "INVALID_REQUEST", None),
        (json!({"groupBy": "a"}), "INVALID_POINTER", None),
        (json!({"pageToken": "a.b"}), "INVALID_PAGE_TOKEN", None),
        (json!({"fields": ["/id"], "index": "absent"}), "FAILED_PRECONDITION", None),
        (json!({"fields": vec!["/a"; 9]}), "LIMIT_EXCEEDED", Some("terms of a query")),
        (json!({"fields": ["/huge"]}), "LIMIT_EXCEEDED", Some("values of an aggregation")),
        (
            json!({"fields": long, "groupBy": "/id"}),
            "LIMIT_EXCEEDED",
            Some("kvstore.limits.page-size"),
        ),
    ] {
        let error = aggregate(&client, &request).await.expect_err(reason);
        assert_eq!(error["reason"], reason, "{request}");
        assert_eq!(error["metadata"]["limit"].as_str(), limit, "{request}");
    }

    let error = kvstore(&node, &["aggregate", "--order-by", "id"], b"").failed(2);
    assert!(error.contains("--order-by"), "{error}");
}
