//! Reads `/actuator/prometheus` while a node works, and checks that each metric counts what its
//! name says.

use crate::cli::engine::SMALL;
use crate::harness::ports::free_address;
use crate::support::cli::{kvstore, program, run};
use crate::support::node::{TestNode, WAIT_TIMEOUT, eventually, get, put};

async fn text(node: &TestNode) -> String {
    let answer = reqwest::get(node.url("/actuator/prometheus")).await.expect("an answer");
    answer.text().await.expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn lsm_engine_exports_metrics_and_memory_engine_does_not() {
    let node = TestNode::with(&SMALL).await;
    let mut client = node.client().await;
    for number in 0..200 {
        let document = format!("\"{}\"", "x".repeat(1000));
        client.put(put(format!("k/{number}"), document)).await.expect("stored");
        client.get(get(format!("k/{number}"))).await.expect("there");
    }
    run(program().args(["flush", "--endpoint", &node.grpc_url()]), b"").done();
    let metrics = text(&node).await;
    let value = |name: &str| {
        let line = metrics.lines().find(|line| line.starts_with(name));
        let line = line.unwrap_or_else(|| panic!("{name} is missing in\n{metrics}"));
        line.rsplit(' ').next().and_then(|value| value.parse::<f64>().ok()).expect("a number")
    };
    assert!(value("kvstore_engine_flushes ") >= 2.0);
    assert!(value("kvstore_engine_flushed_bytes ") > 100_000.0);
    assert!(value("kvstore_engine_log_syncs ") > 0.0);
    // After a flush, the log still occupies disk space, because its segments have a minimum size.
    assert!(value("kvstore_disk_usage_bytes{kind=\"log\"}") >= 2.0 * 1024.0 * 1024.0);
    assert!(value("kvstore_disk_usage_bytes{kind=\"tables\"}") > 1000.0);
    for name in [
        "kvstore_engine_level_tables{level=\"0\"}",
        "kvstore_engine_level_bytes{level=\"6\"}",
        "kvstore_engine_compaction_debt_bytes ",
        "kvstore_engine_compactions{reason=\"size\"}",
        "kvstore_engine_delays{reason=\"level_zero\"}",
        "kvstore_engine_stops{reason=\"memtables\"}",
        "kvstore_engine_delayed_millis{reason=\"debt\"}",
        "kvstore_engine_write_amplification ",
        "kvstore_engine_read_amplification_max ",
        "kvstore_engine_space_amplification_estimate ",
        "kvstore_engine_lookups_filtered ",
    ] {
        assert!(value(name) >= 0.0, "{name}");
    }
    let node = TestNode::with(&["kvstore.storage.engine=memory"]).await;
    let metrics = text(&node).await;
    assert!(!metrics.contains("kvstore_engine_"), "{metrics}");
    assert!(metrics.contains("kvstore_memory_usage_bytes{kind=\"cache\"}"), "{metrics}");
}

/// The WAL metrics cover the engines' log on a standalone node, and the Raft log on a cluster
/// member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn synced_write_updates_the_wal_metrics() {
    let members = format!("kvstore.cluster.members=node1={}", free_address());
    for settings in [&[][..], &[members.as_str()]] {
        let node = TestNode::with(settings).await;
        let mut client = node.client().await;
        eventually("the node takes writes", || {
            let mut client = client.clone();
            async move { client.put(put("first", "1")).await.is_ok() }
        })
        .await;
        let before = Log::of(&node).await;
        assert!(before.syncs > 0.0, "an opening syncs as well");
        for number in 0..10 {
            client.put(put("k", number.to_string())).await.expect("stored");
        }
        let after = Log::of(&node).await;
        assert!(after.syncs >= before.syncs + 10.0, "one after the other: {settings:?}");
        assert!(after.seconds > before.seconds && after.seconds < WAIT_TIMEOUT.as_secs_f64());
        assert_eq!(after.groups, after.syncs, "every sync has a group");
        assert!(after.writes >= before.writes + 10.0, "each of them waits for its sync");
        assert!(after.alone > before.alone, "a single write is a group of one");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_updates_stage_metrics_and_appears_in_the_slow_list() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    let stages = ["queue", "log", "majority", "apply"];
    let count = |text: &str, stage: &str| -> f64 {
        let start = format!("kvstore_stage_duration_seconds_count{{stage=\"{stage}\"}} ");
        let value = text.lines().find_map(|line| line.strip_prefix(&start));
        value.and_then(|value| value.parse().ok()).expect("a number")
    };
    let before = text(&node).await;
    for number in 0..10 {
        client.put(put(format!("stage/{number}"), "1")).await.expect("stored");
    }
    let after = text(&node).await;
    for stage in stages {
        assert!(count(&after, stage) >= count(&before, stage) + 10.0, "{stage}:\n{after}");
    }
    for line in [
        "kvstore_writable 1",
        "kvstore_ready 1",
        "kvstore_shards{state=\"at_risk\"} 0",
        "kvstore_shards{state=\"moving\"} 0",
        "kvstore_raft_snapshots_total{direction=\"sent\"} 0",
        "kvstore_watchers 0",
        "kvstore_backup_failures_total 0",
    ] {
        assert!(after.lines().any(|known| known == line), "{line} is missing in\n{after}");
    }
    for name in [
        "kvstore_raft_term{shard=",
        "kvstore_raft_applied_index{shard=",
        "kvstore_raft_lag_entries{shard=",
        "kvstore_raft_is_leader{shard=",
        "kvstore_raft_leader_changes_total ",
        "kvstore_read_rounds_total ",
        "kvstore_reads_confirmed_total ",
        "kvstore_cache_lookups_total{result=\"hit\"}",
        "kvstore_disk_free_bytes ",
        "kvstore_connections{tls=\"no\"}",
        "kvstore_backup_last_success_timestamp_seconds ",
        "kvstore_backup_duration_seconds ",
        "kvstore_backup_added_bytes ",
    ] {
        assert!(after.lines().any(|line| line.starts_with(name)), "{name} is missing in\n{after}");
    }

    let listed = kvstore(&node, &["slow", "--output", "json"], b"").json();
    let calls = listed["calls"].as_array().expect("a list");
    let puts: Vec<_> = calls.iter().filter(|call| call["op"] == "put").collect();
    assert_eq!(puts.len(), 10, "{listed}");
    for put in puts {
        assert!(put["key"].as_str().is_some_and(|key| key.starts_with("stage/")), "{put}");
        let [queue, log, apply] = ["queueSeconds", "logSeconds", "applySeconds"]
            .map(|stage| put["stages"][stage].as_f64().expect("seconds"));
        let seconds = put["seconds"].as_f64().expect("seconds");
        assert!(log > 0.0 && queue + log + apply <= seconds + 0.001, "{put}");
    }
}

/// The WAL metrics, parsed and validated as a scraper would.
struct Log {
    syncs: f64,
    seconds: f64,
    groups: f64,
    writes: f64,
    /// The number of group commits that contained only one write.
    alone: f64,
}

impl Log {
    async fn of(node: &TestNode) -> Self {
        let text = text(node).await;
        let (syncs, seconds) = histogram(&text, "kvstore_wal_fsync_duration_seconds");
        let (groups, writes) = histogram(&text, "kvstore_wal_group_size");
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix("kvstore_wal_group_size_bucket{le=\"1\"} "));
        let alone = line.and_then(|value| value.parse().ok()).expect("the first bucket");
        Self { syncs, seconds, groups, writes, alone }
    }
}

/// Returns count and sum of a histogram, and checks its buckets.
fn histogram(text: &str, name: &str) -> (f64, f64) {
    let value = |line: &str| line.rsplit(' ').next().and_then(|value| value.parse().ok());
    let value = |line: &str| -> f64 { value(line).unwrap_or_else(|| panic!("no number: {line}")) };
    let of = |part: &str| {
        let start = format!("{name}_{part}");
        text.lines().filter(move |line| line.starts_with(&start)).map(value).collect::<Vec<_>>()
    };
    let (buckets, count, sum) = (of("bucket{le="), of("count "), of("sum "));
    assert_eq!(text.matches(&format!("# TYPE {name} histogram\n")).count(), 1, "{text}");
    assert!(buckets.is_sorted() && buckets.len() > 10, "{name}: {buckets:?}");
    assert_eq!((count.len(), sum.len(), buckets.last()), (1, 1, count.first()), "{name}");
    (count[0], sum[0])
}
