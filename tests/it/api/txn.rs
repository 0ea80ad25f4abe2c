//! Transactions over REST, gRPC and the command line.

use kvstore_net::proto::v1::{TxnRequest, operation_result};
use reqwest::Client;
use serde_json::{Value, json};

use crate::support::cli::kvstore;
use crate::support::node::{TestNode, get, put, reason, text};

async fn post(node: &TestNode, transaction: &Value) -> (u16, Value) {
    let request = Client::new().post(node.url("/api/v1/txn")).body(transaction.to_string());
    let answer = request.send().await.expect("an answer");
    (answer.status().as_u16(), answer.json().await.expect("JSON"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_caller_gets_a_lock_and_others_see_who_has_it() {
    let node = TestNode::start().await;
    let lock = |by: &str| {
        json!({
            "conditions": [{"key": "lock", "exists": false}],
            "operations": [{"put": {"key": "lock", "value": json!(by).to_string(), "ttl": 30}}],
            "otherwise": [{"get": {"key": "lock"}}, {"get": {"key": "none"}}],
        })
    };
    let (status, won) = post(&node, &lock("ada")).await;
    assert_eq!((status, &won["succeeded"]), (200, &json!(true)), "{won}");
    let (status, lost) = post(&node, &lock("bob")).await;
    assert_eq!((status, &lost["succeeded"]), (200, &json!(false)), "{lost}");
    assert_eq!(lost["failedConditions"], json!([0]));
    assert_eq!(lost["results"][0]["get"]["item"]["value"], "\"ada\"");
    assert!(lost["results"][0]["get"]["item"]["ttl"].as_u64() <= Some(30), "{lost}");
    assert_eq!(lost["results"][1]["get"]["item"], Value::Null);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn impossible_operation_leaves_all_keys_as_they_were() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    for (key, value) in [("text", "\"x\""), ("most", &i64::MAX.to_string()), ("a", "1")] {
        client.put(put(key, value)).await.expect("stored");
    }
    for (operation, expected, why) in [
        (json!({"add": {"key": "text", "by": 1}}), "INVALID_VALUE", "not a 64-bit JSON integer"),
        (json!({"add": {"key": "most", "by": 1}}), "INVALID_VALUE", "does not fit"),
        (json!({"put": {"key": "a", "value": "3"}}), "INVALID_REQUEST", "writes this key twice"),
        (json!({"put": {"key": "b", "value": "x"}}), "INVALID_JSON", "operations[1]"),
        (json!({"put": {"key": "b"}}), "INVALID_VALUE", "no value was given"),
        (json!({"get": {"key": ""}}), "INVALID_KEY", "the key is empty"),
        (json!({}), "INVALID_REQUEST", "the operation is empty"),
    ] {
        let first = json!({"put": {"key": "a", "value": "2"}});
        let (status, answer) = post(&node, &json!({"operations": [first, operation]})).await;
        assert_eq!(status, 400, "{answer}");
        assert_eq!(answer["details"][0]["reason"], expected, "{answer}");
        assert!(answer["message"].as_str().expect("a text").contains(why), "{answer}");
        let found = client.get(get("a")).await.expect("stored").into_inner();
        assert_eq!(text(found.content), "1");
    }
    let (status, answer) = post(&node, &json!({"conditions": [{"key": "a"}]})).await;
    assert_eq!((status, &answer["details"][0]["reason"]), (400, &json!("INVALID_REQUEST")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_with_the_same_id_is_applied_once() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    let count = |by: i64| -> TxnRequest {
        let add = json!({"add": {"key": "visits", "by": by}});
        serde_json::from_value(json!({"operations": [add], "requestId": "r"})).expect("it is one")
    };
    let mut versions = Vec::new();
    for _ in 0..2 {
        let answer = client.txn(count(5)).await.expect("done").into_inner().results.remove(0);
        let Some(operation_result::Kind::Add(added)) = answer.kind else { panic!("{answer:?}") };
        assert_eq!(added.sum, 5);
        versions.push(added.version);
    }
    assert_eq!(versions[0], versions[1]);
    let refusal = client.txn(count(6)).await.expect_err("another transaction");
    assert_eq!(reason(&refusal), "INVALID_REQUEST_ID");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_of_a_read_only_transaction_reads_again() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    let large = json!("x".repeat(100_000)).to_string();

    for (id, first) in [("small", "1"), ("large", &large)] {
        let read = json!({"operations": [{"get": {"key": "a"}}], "requestId": id});
        for value in [first, "2"] {
            client.put(put("a", value)).await.expect("stored");
            let (status, answer) = post(&node, &read).await;
            assert_eq!(status, 200, "{answer}");
            assert_eq!(answer["results"][0]["get"]["item"]["value"], value);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cross_shard_transaction_is_atomic() {
    let node =
        TestNode::with(&["kvstore.hash-ring.shards=8", "kvstore.hash-ring.split-at-start=true"])
            .await;
    let keys: Vec<_> = (0..40).map(|n| format!("k{n}")).collect();
    let puts: Vec<_> = keys.iter().map(|key| json!({"put": {"key": key, "value": "1"}})).collect();
    let absent: Vec<_> = keys.iter().map(|key| json!({"key": key, "exists": false})).collect();
    let (status, answer) = post(&node, &json!({"conditions": absent, "operations": puts})).await;
    assert_eq!((status, &answer["succeeded"]), (200, &json!(true)), "{answer}");
    let twice = json!({"key": "k7", "value": "2"});
    let deletes: Vec<_> = keys.iter().map(|key| json!({"delete": {"key": key}})).collect();
    let (status, answer) =
        post(&node, &json!({"conditions": [twice], "operations": deletes})).await;
    assert_eq!((status, &answer["succeeded"]), (200, &json!(false)), "{answer}");
    let adds = keys.iter().map(|key| json!({"add": {"key": key, "by": 1}}));
    let (status, answer) = post(&node, &json!({"operations": adds.collect::<Vec<_>>()})).await;
    assert_eq!(status, 200, "{answer}");
    let sums = answer["results"].as_array().expect("a list").iter();
    assert!(sums.map(|result| &result["add"]["sum"]).all(|sum| *sum == "2"), "{answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exit_code_reports_whether_conditions_hold() {
    let node = TestNode::start().await;
    let args =
        ["txn", "--if-absent", "lock", "--put", "lock={\"by\": \"me\"}", "--else-get", "lock"];
    let won = kvstore(&node, &args, b"");
    assert_eq!((won.code, &won.out[..]), (0, &b"lock\tversion 1\n"[..]), "{}", won.err);
    let lost = kvstore(&node, &args, b"");
    assert_eq!((lost.code, &lost.out[..]), (1, &b"lock\t{\"by\": \"me\"}\n"[..]), "{}", lost.err);
    assert!(lost.err.contains("the condition on key \"lock\" does not hold"), "{}", lost.err);
    let text = br#"{"operations": [{"add": {"key": "n", "by": 2}}, {"delete": {"key": "none"}}]}"#;
    let done = kvstore(&node, &["txn", "-"], text);
    assert_eq!((done.code, &done.out[..]), (0, &b"n\t2\nnone\twas absent\n"[..]), "{}", done.err);
    assert_eq!(kvstore(&node, &["txn"], b"").code, 2, "it does nothing");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_of_adds_to_one_document_name_the_position_in_the_request() {
    let node = TestNode::start().await;
    node.client().await.put(put("a", r#"{"n":1,"s":"x"}"#)).await.expect("stored");
    let add = |pointer: &str| json!({"add": {"key": "a", "by": 1, "pointer": pointer}});
    let get = json!({"get": {"key": "a"}});
    let patch = json!({"patch": {"key": "missing", "merge": "{}"}});

    for (operations, why) in [
        (vec![add("/n"), get, add("/m"), add("/s")], r#"operations[3]: cannot add to "/s""#),
        (vec![add("/n"), add("/m"), patch], "operations[2]: the key does not exist"),
        (vec![add("/n"), add("")], "operations[1]: the transaction's operation list writes"),
        (vec![add("/n"); 101], "at most 100"),
    ] {
        let (_, answer) = post(&node, &json!({"operations": operations})).await;
        assert!(answer["message"].as_str().is_some_and(|it| it.contains(why)), "{answer}");
    }

    let (_, answer) = post(&node, &json!({"operations": vec![add("/n"); 100]})).await;
    assert_eq!(answer["results"][99]["add"]["sum"], "101", "{answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_version_7_gets_no_command_that_its_nodes_cannot_decode() {
    let node = TestNode::with(&["kvstore.cluster.version-max=7"]).await;
    node.client().await.put(put("a", r#""2026-03-01T00:00:00.5Z""#)).await.expect("stored");

    let later = json!({"key": "a", "field": {"greater": r#""2026-03-01T00:00:00Z""#}});
    let (_, answer) = post(&node, &json!({"conditions": [later]})).await;
    assert_eq!(answer["failedConditions"], json!([0]), "times compare as text: {answer}");

    let adds = ["/m", "/n"].map(|it| json!({"add": {"key": "b", "by": 1, "pointer": it}}));
    let (_, answer) = post(&node, &json!({"operations": adds})).await;
    assert_eq!(answer["details"][0]["reason"], "FAILED_PRECONDITION", "{answer}");
}
