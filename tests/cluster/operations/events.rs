//! Follows a growing cluster through the CLI: its events, and the countdown, postponement and
//! prediction of its split.

use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::harness::ports::free_address;
use crate::support::cluster::{Cluster, Setup};
use crate::support::operator::{POLL_INTERVAL, SETTLES_WITHIN};
use crate::support::scenario::TURN;

const POSTPONE: &str = "kvstore cluster split --postpone";

pub(super) fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Repeats `command` at `node` until its JSON output satisfies `holds`.
pub(super) async fn until(
    cluster: &Cluster,
    node: usize,
    command: &str,
    holds: impl Fn(&Value) -> bool,
) -> Value {
    let command = format!("{command} -o json --endpoint http://{}", cluster.nodes[node].grpc);
    let deadline = Instant::now() + SETTLES_WITHIN;
    loop {
        let output = cluster.kvstore(&words(&command)).await;
        let object = output.as_ref().ok().and_then(|text| serde_json::from_str(text).ok());
        if let Some(object) = object.filter(&holds) {
            return object;
        }
        assert!(Instant::now() < deadline, "{command}: {output:?}");
        sleep(POLL_INTERVAL).await;
    }
}

async fn until_listed(cluster: &Cluster, node: usize, text: &str) {
    let has_text = |event: &Value| event["text"].as_str().is_some_and(|it| it.contains(text));
    let is_listed =
        |list: &Value| list["events"].as_array().is_some_and(|it| it.iter().any(has_text));
    until(cluster, node, "events --limit 1000", is_listed).await;
}

async fn until_countdown_exceeds(cluster: &Cluster, node: usize, seconds: f64) -> Value {
    let exceeds = |it: &Value| it["pendingSplit"]["remainingSeconds"].as_f64() > Some(seconds);
    until(cluster, node, "status", exceeds).await["pendingSplit"].take()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn operator_sees_the_split_coming_and_what_happened_before() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(3).whole().with(&[("KVSTORE_HASHRING_SPLIT", "auto")]);
    let mut cluster = Cluster::start(&setup).await;
    for number in 0..40 {
        let group = if number < 36 { "big" } else { "old" };
        cluster.kvstore_until_ok(&["put", &format!("{group}/{number}"), "1"]).await;
    }
    assert_eq!(until(&cluster, 0, "status", |_| true).await["pendingSplit"], Value::Null);

    cluster.join().await;
    cluster.all_settle().await;
    for node in 0..4 {
        let split = until_countdown_exceeds(&cluster, node, 1_000.0).await;
        assert!(split["shards"] == 4 && split["postponed"] == false, "{split}");
    }
    for command in ["status", "doctor", "node list"] {
        let output = cluster.command(&words(command)).output().expect("the program is built");
        let text = if command == "node list" { output.stderr } else { output.stdout };
        assert!(String::from_utf8_lossy(&text).contains(POSTPONE), "{command}");
    }

    for node in 0..4 {
        let dry_run = "cluster split --key-group-segments 1 --dry-run";
        let predicted =
            until(&cluster, node, dry_run, |it| it["prediction"]["exact"] == true).await;
        let warning = predicted["prediction"]["warning"].as_str().expect("a text");
        assert!(warning.contains("% of the keys"), "{predicted}");
    }

    cluster.is_refused(&words("cluster split --postpone 367d"), "366 days").await;
    cluster.kvstore_until_ok(&words("cluster split --postpone 24h")).await;
    let leader = cluster.meta_leader().await;
    let survivor = (leader + 1) % 4;
    until(&cluster, leader, "delete --prefix old/ --yes", |_| true).await;
    until_listed(&cluster, survivor, r#"deleted 4 keys: prefix "old/""#).await;

    cluster.kill_node(leader);
    for text in ["deleted 4 keys", "node n4 joined", "postponed by 24h", "the meta group (term"] {
        until_listed(&cluster, survivor, text).await;
    }
    until_listed(&cluster, survivor, "at_risk was raised").await;

    cluster.start_node(leader);
    cluster.all_settle().await;
    assert_eq!(until_countdown_exceeds(&cluster, leader, 80_000.0).await["postponed"], true);

    cluster.kvstore_until_ok(&words("cluster split --yes")).await;
    until_listed(&cluster, leader, "the cluster was split into 4 shards").await;
    until(&cluster, leader, "status", |status| status["pendingSplit"].is_null()).await;
    cluster.kvstore_until_ok(&words("cluster split --postpone 1h")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn commands_that_schedule_the_split_say_so() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(3).whole().with(&[("KVSTORE_HASHRING_SPLITAFTER", "30m")]);
    let cluster = Cluster::start(&setup).await;
    // This succeeds once the new cluster has decided its version.
    cluster.kvstore_until_ok(&["cluster", "split", "--postpone", "0"]).await;

    let unused = free_address();
    for (line, is_announced) in [
        ("cluster settings --replication-factor 3", false),
        (format!("node add n4 {unused}").as_str(), true),
        ("cluster settings --replication-factor 2", true),
        ("cluster split --postpone 0", true),
        ("node drain n3", false),
        (format!("node add n3 {}", cluster.nodes[2].grpc).as_str(), true),
    ] {
        let arguments: Vec<_> = line.split(' ').collect();
        let output = cluster.command(&arguments).output().expect("the program is built");
        let notice = String::from_utf8_lossy(&output.stderr);
        println!("{line}: {notice}");
        assert!(output.status.success());
        assert_eq!(notice.contains("kvstore cluster split --postpone 24h"), is_announced);
    }
}
