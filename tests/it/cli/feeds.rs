//! `kvstore feed` and `kvstore queue`, with the limits, alarms and metrics of feeds and queues.

use serde_json::{Value, json};

use super::documents::cli;
use crate::support::cli::kvstore;
use crate::support::node::{TestNode, eventually, put};

fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect("NDJSON")).collect()
}

fn feed(node: &TestNode) -> Value {
    cli(node, "feed list -o json").json()
}

async fn has_metric(node: &TestNode, line: &str) -> bool {
    let page = reqwest::get(node.url("/actuator/prometheus")).await.expect("a response");
    page.text().await.expect("text").lines().any(|it| it.starts_with(line))
}

async fn put_large(node: &TestNode, prefix: &str, count: usize) {
    let mut client = node.client().await;
    for number in 0..count {
        let value = json!("x".repeat(100_000)).to_string();
        client.put(put(format!("{prefix}{number}"), value)).await.expect("it is stored");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn feed_outlasts_the_watch_history_and_a_restart() {
    let mut node = TestNode::with(&["kvstore.watch.history-time=1s"]).await;
    cli(&node, "feed create f --prefix a/ --max-bytes 1MB").done();
    cli(&node, "put a/1 1").done();
    cli(&node, "delete a/1").done();

    let token = reqwest::get(node.url("/api/v1/poll")).await.expect("a response");
    let token: Value = serde_json::from_str(&token.text().await.expect("text")).expect("JSON");
    let poll = format!("/api/v1/poll?wait=0&token={}", token["token"].as_str().expect("a token"));
    put_large(&node, "other/", 200).await;

    // The restart also empties the node's buffer of recent changes, from which a poll could resume.
    node.stop().await;
    let lock = node.data().join("lsm/LOCK");
    eventually("the watch's task has released the engine", async || {
        std::fs::File::open(&lock).expect("the lock file").try_lock().is_ok()
    })
    .await;
    node.open().await;
    eventually("the watch history is trimmed", async || {
        reqwest::get(node.url(&poll)).await.expect("a response").status() == 400
    })
    .await;

    let read = lines(&cli(&node, "feed read f --limit 2").done());
    let changes: Vec<_> = read.iter().filter(|line| line["kind"] != "commit").collect();
    assert_eq!(changes.iter().map(|line| &line["kind"]).collect::<Vec<_>>(), ["put", "deleted"]);
    assert!(changes[0]["timeMs"].as_u64() > Some(1_700_000_000_000), "{read:?}");

    assert_eq!(feed(&node)["lagBytes"], 0);
    assert!(cli(&node, "feed delete f").failed(2).contains("--yes"));
    cli(&node, "feed delete f --yes").done();
    assert_eq!(cli(&node, "count --prefix .feeds/").done(), "0\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn feed_past_its_size_alarms_and_resets_its_consumer() {
    let node = TestNode::start().await;
    cli(&node, "put a/0 0").done();
    cli(&node, "feed create f --prefix  --max-bytes 1MB --state").done();
    cli(&node, "feed read f --limit 1").done();

    put_large(&node, "a/", 9).await;
    eventually("the lag is exported", || {
        has_metric(&node, r#"kvstore_feed_lag_bytes{feed="f"} 9"#)
    })
    .await;
    let doctor =
        async |text: &str| String::from_utf8_lossy(&cli(&node, "doctor").out).contains(text);
    eventually("doctor warns", || doctor("feeds near their limits: f")).await;
    assert!(doctor("the feed f lags by").await);

    put_large(&node, "a/", 12).await;
    eventually("doctor reports the loss", || doctor("feeds that have dropped changes: f")).await;
    assert!(feed(&node)["stopped"].to_string().contains("exceeded 1048576 bytes"));
    eventually("the backlog is deleted", async || {
        cli(&node, "count --prefix .feeds/chunks/").done() == "0\n"
    })
    .await;

    // The contents exceed the feed's limit, and exclude the feed's own keys.
    let read = lines(&cli(&node, "feed read f --limit 12").done());
    assert_eq!(read[0], json!({"kind": "reset"}));
    let keys: Vec<_> = read.iter().filter_map(|line| line["key"].as_str()).collect();
    assert!(keys.len() == 12 && keys.iter().all(|key| key.starts_with("a/")), "{keys:?}");
    assert_eq!(feed(&node)["stopped"], "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn feed_is_reset_after_its_time_and_after_its_changes_were_deleted() {
    let node = TestNode::start().await;
    cli(&node, "feed create f --prefix a/ --keep 1s --state").done();
    cli(&node, "put a/1 1").done();
    eventually("the feed stops", async || feed(&node)["stopped"] != "").await;
    cli(&node, "feed delete f --yes").done();

    cli(&node, "feed create f --prefix a/ --state").done();
    cli(&node, "feed read f --limit 1").done();
    cli(&node, "put a/2 2").done();
    eventually("the change is copied", async || feed(&node)["lagBytes"] != 0).await;
    cli(&node, "delete --prefix .feeds/chunks/ --yes").done();
    assert_eq!(lines(&cli(&node, "feed read f --limit 2").done())[0], json!({"kind": "reset"}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_of_many_chunks_arrives_in_one_batch() {
    let node = TestNode::start().await;
    cli(&node, "feed create f --prefix a/").done();
    let value = json!("x".repeat(900_000)).to_string();
    let puts: Vec<_> =
        (0..8).map(|it| json!({"put": {"key": format!("a/{it}"), "value": value}})).collect();
    kvstore(&node, &["txn", "-"], json!({"operations": puts}).to_string().as_bytes()).done();

    let read = lines(&cli(&node, "feed read f --limit 1").done());
    assert_eq!(read.len(), 9);
    assert!(
        read[..8]
            .iter()
            .all(|line| serde_json::to_string(&line["value"]).is_ok_and(|it| it == value))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_tenant_empties_its_queue_in_order() {
    let node = TestNode::start().await;
    let enqueues: Vec<_> = (0..5).map(|number| format!("--enqueue q={number}")).collect();
    cli(&node, &format!("txn {}", enqueues.join(" "))).done();
    cli(&node, "quota set --prefix .queues/q/ --max-bytes 10 --yes").done();
    eventually("the tenant is full", async || cli(&node, "queue add q 9 --delay 1h").code != 0)
        .await;

    assert_eq!(cli(&node, "queue work q --limit 5 -- cat").done(), "0\n1\n2\n3\n4\n");
    assert_eq!(cli(&node, "queue list q -o json").json()["claimed"], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_and_malformed_jobs_become_dead_letters() {
    let node = TestNode::start().await;
    let id = cli(&node, "queue add q 1 --max-deliveries 1").done();
    let claim = reqwest::Client::new().post(node.url("/api/v1/queues/claim"));
    let claimed = claim.body(r#"{"queue": "q", "ttl": 1}"#).send().await.expect("a response");
    assert!(claimed.text().await.expect("text").contains(id.trim()));
    cli(&node, &format!("put .queues/q/jobs/{:019}-{:032} []", 1, 2)).done();

    cli(&node, "queue add q 2 --delay 3s").done();
    assert_eq!(cli(&node, "queue work q --limit 1 -- cat").done(), "2\n");
    let dead = r#"kvstore_queue_jobs{queue="q",state="dead"} 2"#;
    eventually("the dead letters are exported", || has_metric(&node, dead)).await;
    assert!(lines(&cli(&node, "queue dead q").done()).iter().any(|line| line["id"] == id.trim()));

    assert_eq!(
        cli(&node, &format!("queue retry q {}", id.trim())).done(),
        "enqueued 1 job again\n"
    );
    assert!(cli(&node, "queue work q -- /no/such/command").failed(1).contains("cannot run"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_jobs_are_rejected_with_their_cause() {
    let node = TestNode::start().await;
    let deepest = "[".repeat(128) + &"]".repeat(128);
    let claim = format!("q/{:019}-{:032}/1", 1, 2);
    for (line, cause) in [
        ("queue add ü 1".to_owned(), "ASCII letters"),
        ("queue add q 1,\"deliveries\":9".to_owned(), "not JSON"),
        (format!("queue add q {deepest}"), "deeper than 127"),
        ("queue add q 1 --delay 367d".to_owned(), "from 0 to 31622400"),
        (format!("txn --if-absent a --finish {claim} --else-put a=1"), "may then only read"),
        (format!("txn --finish {claim} --put a=1"), "CLAIM_LOST"),
    ] {
        let error = cli(&node, &line).failed(1);
        assert!(error.contains(cause), "{line}: {error}");
    }

    let largest = json!("x".repeat((1 << 20) - (4 << 10) - 2)).to_string();
    kvstore(&node, &["queue", "add", "q", "-"], largest.as_bytes()).done();
    let too_large = kvstore(&node, &["queue", "add", "q", "-"], (largest + " ").as_bytes());
    assert!(too_large.failed(1).contains("LIMIT_EXCEEDED"));
    assert_eq!(cli(&node, "queue work q --limit 1 -- wc -c").done(), "1044481\n");
}
