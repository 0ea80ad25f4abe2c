//! Tests authors, comments, history reads and rollbacks over REST and in sessions.

use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::session_request::Operation;
use kvstore_net::proto::v1::{DeleteRequest, PutRequest, SessionRequest, put_request};
use reqwest::Method;
use serde_json::Value::Null;
use serde_json::{Value, json};
use tonic::transport::Channel;

use crate::support::greedy::{SharedNode, User};
use crate::support::indexes::RestClient;
use crate::support::node::{TestNode, eventually};

const SHARDED: [&str; 2] = ["kvstore.hash-ring.shards=4", "kvstore.hash-ring.split-at-start=true"];

/// Enables the history of `c/`, and returns the earliest time of a plan.
async fn enable(admin: &RestClient) -> String {
    let policy = async || {
        let response = admin.send("POST history/enable", &json!({"prefix": "c/"})).await;
        response.expect("a valid policy")["policy"].take()
    };
    eventually("the policy is ready", || async { policy().await["ready"] == true }).await;
    policy().await["earliestMs"].as_str().expect("a time").to_owned()
}

/// Returns the list `field` of each page.
async fn pages(client: &RestClient, path: &str, field: &str) -> Vec<Vec<Value>> {
    let mut pages = Vec::new();
    let mut token = String::new();
    while pages.is_empty() || !token.is_empty() {
        assert!(pages.len() < 100, "the pages do not end");
        let page = client.send(&format!("GET {path}&pageToken={token}"), &Null).await;
        let page = page.expect("a page");

        page["nextPageToken"].as_str().expect("a token").clone_into(&mut token);
        pages.push(page[field].as_array().expect("a list").clone());
    }
    pages
}

async fn reason(client: &RestClient, request: &str, body: &Value) -> Value {
    client.send(request, body).await.expect_err(request)["reason"].take()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_rest_write_records_the_authenticated_user() {
    let node = SharedNode::start(&[]).await;
    let anonymous = RestClient::new(&node.program.http, None);
    let good = RestClient::new(&node.program.http, Some(User::Good.authorization()));
    enable(&anonymous).await;

    for (request, body) in [
        ("PUT json/c/1?comment=a+b%2B", json!(1)),
        ("DELETE json/c/1?comment=a+b%2B", Null),
        ("PUT kv/c/1", json!({"value": "1", "comment": "a b+"})),
        ("DELETE kv/c/1?comment=a+b%2B", Null),
        ("PUT keys/c/1?comment=a+b%2B", json!({"value": "1"})),
        ("DELETE keys/c/1", json!({"comment": "a b+"})),
        ("POST kv/batch?comment=a+b%2B", json!({"c/1": "1"})),
        ("POST delete-range", json!({"prefix": "c/", "comment": "a b+"})),
        ("POST txn?comment=a+b%2B", json!({"operations": [{"add": {"key": "c/1", "by": 1}}]})),
        ("POST patch", json!({"key": "c/1", "merge": "{}", "comment": "a b+"})),
    ] {
        good.send(request, &body).await.expect(request);
    }
    let patch = reqwest::Client::new()
        .patch(format!("{}/api/v1/json/c/1?comment=a+b%2B", node.program.http))
        .header("authorization", User::Good.authorization())
        .header("content-type", "application/merge-patch+json")
        .header("if-match", "*")
        .header("x-forwarded-user", "greedy");
    assert_eq!(patch.body(r#"{"a":1}"#).send().await.expect("a response").status(), 200);

    assert_eq!(reason(&good, "PUT json/c/1?user=greedy", &json!(1)).await, "UNKNOWN_FIELD");
    let forged = json!({"value": "1", "user": "greedy"});
    assert_eq!(reason(&good, "PUT kv/c/1", &forged).await, "UNKNOWN_FIELD");
    anonymous.send("PUT json/c/1", &json!(2)).await.expect("stored");

    let versions = pages(&good, "history?key=c/1&values=json&limit=5", "versions").await.concat();
    assert_eq!(versions.len(), 12);
    assert_eq!(versions[0]["user"], "");
    for version in &versions[1..] {
        assert_eq!([&version["user"], &version["comment"]], ["good", "a b+"]);
    }

    let patched = versions[1]["version"].as_str().expect("a version");
    let get = format!("GET history/version?key=c/1&version={patched}&values=json");
    assert_eq!(
        good.send(&get, &Null).await.expect("retained")["version"]["value"],
        json!({"a": 1})
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_keeps_the_order_of_writes_with_and_without_comments() {
    let node = SharedNode::start(&[]).await;
    let admin = RestClient::new(&node.program.http, None);
    enable(&admin).await;

    let put = |value: &str, comment: Option<&str>| {
        let content = Some(put_request::Content::Value(value.into()));
        let comment = comment.map(str::to_owned);
        Operation::Put(PutRequest { key: "c/1".into(), content, comment, ..Default::default() })
    };
    let delete = |comment: Option<&str>| {
        let comment = comment.map(str::to_owned);
        Operation::Delete(DeleteRequest { key: "c/1".into(), comment, ..Default::default() })
    };
    let operations = [put("1", None), delete(Some("a")), put("2", Some("b")), delete(None)];
    let requests = operations.map(|operation| SessionRequest { id: 0, operation: Some(operation) });

    let channel = Channel::from_shared(node.program.grpc.clone()).expect("a URL").connect_lazy();
    let mut client = KvServiceClient::with_interceptor(channel, User::Good);
    let mut responses = client.session(tokio_stream::iter(requests)).await.expect("a session");
    while responses.get_mut().message().await.expect("a response").is_some() {}

    let versions = pages(&admin, "history?key=c/1", "versions").await.concat();
    let recorded: Value = versions.iter().map(|it| json!([it["value"], it["comment"]])).collect();
    assert_eq!(recorded, json!([[null, ""], ["2", "b"], [null, "a"], ["1", ""]]));
    assert!(versions.iter().all(|version| version["user"] == "good"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_follows_the_read_permission() {
    let node = SharedNode::start(&[]).await;
    let admin = RestClient::new(&node.program.http, None);
    let user = RestClient::new(&node.program.http, Some(User::Good.authorization()));
    node.administer(Method::PUT, "roles/all", json!({"read": ["c/b"], "write": ["c/"]})).await;
    let time = enable(&admin).await;
    user.store(&json!({"c/a": 1, "c/b1": 1, "c/b2": 1, "c/c": 1})).await;

    let readable = pages(&user, "history?prefix=c/b&limit=1", "versions").await;
    assert_eq!(readable.iter().map(|page| &page[0]["key"]).collect::<Vec<_>>(), ["c/b1", "c/b2"]);

    for (request, body) in [
        ("GET history?prefix=c/", Null),
        ("GET history?key=c/a", Null),
        ("GET history/version?key=c/a&version=1", Null),
        (&format!("GET history/rollback-plan?prefix=c/&timeMs={time}"), Null),
        (
            "POST history/rollback",
            json!({"steps": [{"key": "c/a", "toVersion": 0, "ifVersion": 1}]}),
        ),
        // These errors must not reveal that the key has no policy.
        ("GET history?key=x", Null),
        ("PUT json/x?comment=why", json!(1)),
    ] {
        assert_eq!(reason(&user, request, &body).await, "NOT_ALLOWED", "{request}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_values_bound_pages_plans_and_rollbacks() {
    let node = TestNode::with(&SHARDED).await;
    let client = RestClient::of(&node);
    let store = async |letter: &str| {
        let value = json!(letter.repeat(1_000_000));
        for number in 0..9 {
            client.send(&format!("PUT json/c/{number}"), &value).await.expect("stored");
        }
    };
    store("a").await;
    let time = enable(&client).await;
    for letter in ["b", "c", "d"] {
        store(letter).await;
    }

    let sizes = |pages: &[Vec<Value>]| pages.iter().map(Vec::len).collect::<Vec<_>>();
    assert_eq!(sizes(&pages(&client, "history?key=c/0", "versions").await), [2, 2]);
    let without_values = pages(&client, "history?prefix=c/&omitValues=true", "versions").await;
    assert_eq!(sizes(&without_values), [34, 2], "a page reads about 32 MiB");

    let path = format!("history/rollback-plan?prefix=c/&timeMs={time}");
    let plan = pages(&client, &path, "steps").await;
    assert_eq!(sizes(&plan), [8, 1]);
    let at_once = json!({"steps": plan.concat()});
    assert_eq!(reason(&client, "POST history/rollback", &at_once).await, "LIMIT_EXCEEDED");

    for steps in plan {
        client.send("POST history/rollback", &json!({"steps": steps})).await.expect("it fits");
    }
    assert!(pages(&client, &path, "steps").await.concat().is_empty());
}
