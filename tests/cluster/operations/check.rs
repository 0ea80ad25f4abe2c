//! Consistency checks with real processes: replicas are altered or corrupted on purpose, and
//! `kvstore cluster check` or the scheduled background check must find them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvstore_net::proto::admin::{GetCheckRequest, StartCheckRequest};
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::{Consistency, GetRequest, PutRequest, put_request};
use kvstore_storage::engine::lsm::{LsmEnvironment, LsmOptions};
use kvstore_storage::engine::sled::{SledEnvironment, SledOptions};
use kvstore_storage::engine::{
    Direction, Durability, Environment, KeyRange, StorageEngine, WriteBatch,
};
use kvstore_storage::util::fs::RealFileSystem;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::Value;

use crate::WAIT_TIMEOUT;
use crate::support::cluster::{Cluster, Setup};
use crate::support::process::{Process, admin, channel};
use crate::support::scenario::{OPERATIONS_BETWEEN, Scene, TURN, run};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

const ENGINE: &str = "KVSTORE_STORAGE_ENGINE";

pub(super) async fn eventually(cluster: &Cluster, what: &str, holds: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !holds().await {
        assert!(Instant::now() < deadline, "not in time: {what}\n{}", cluster.tails());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Returns the value of a metric's series; `None` if the node does not respond.
pub(super) async fn metric(node: &Process, series: &str) -> Option<u64> {
    let url = format!("http://{}/actuator/prometheus", node.http);
    let text = reqwest::get(url).await.ok()?.text().await.ok()?;
    text.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
}

async fn wait_for_alarm(cluster: &Cluster, node: usize, name: &str, severity: &str) {
    let series = format!("kvstore_alarms{{name=\"{name}\",severity=\"{severity}\"}}");
    let is_raised = async || metric(&cluster.nodes[node], &series).await == Some(1);
    eventually(cluster, &series, is_raised).await;
}

/// Runs `kvstore cluster check`, and returns its JSON report. Asserts that the exit code matches
/// the report's result.
async fn check(cluster: &Cluster) -> Value {
    let mut command = cluster.command(&["cluster", "check", "--output", "json"]);
    let output = tokio::task::spawn_blocking(move || command.output()).await;
    let output = output.expect("it does not panic").expect("the program is built");
    let report: Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)));
    assert_eq!(output.status.code(), Some(i32::from(report["consistent"] != true)), "{report}");
    report
}

/// Returns `SHARD NODE RESULT` for each replica that is neither ok nor unavailable.
fn faults(report: &Value) -> Vec<String> {
    let mut faults = Vec::new();
    for group in report["groups"].as_array().expect("a list") {
        for replica in group["replicas"].as_array().expect("a list") {
            let [node, result] = ["node", "result"].map(|it| replica[it].as_str().expect("text"));
            if !["ok", "unavailable"].contains(&result) {
                faults.push(format!("{} {node} {result}", group["shard"]));
            }
        }
    }
    faults
}

/// Repeats the check while it is inconclusive, for example because a node has just restarted.
async fn conclusive_faults(cluster: &Cluster) -> Vec<String> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let report = check(cluster).await;
        if report["consistent"] == true || !faults(&report).is_empty() {
            return faults(&report);
        }
        assert!(Instant::now() < deadline, "{report}\n{}", cluster.tails());
    }
}

/// Waits until a check passes, which shows that every faulty replica was replaced.
async fn wait_for_pass(cluster: &Cluster) {
    eventually(cluster, "a check passes", async || check(cluster).await["consistent"] == true)
        .await;
}

/// Restarts a node with an extra row in the engine of `group`. All checksums stay valid.
async fn alter(cluster: &mut Cluster, node: usize, group: &str) {
    // The stored encoding of a document consists of its kind, its version and its content.
    let value: [&[u8]; 3] = [&[2], &1_u64.to_le_bytes(), &node.to_le_bytes()];
    edit(cluster, node, group, |_, batch| batch.put(&[b"\x01planted"], &value, None)).await;
}

/// Restarts a node of an unsplit cluster without its first index entry.
async fn remove_index_entry(cluster: &mut Cluster, node: usize) {
    let remove = |engine: &dyn StorageEngine, batch: &mut WriteBatch| {
        let entries = KeyRange::new(b"\0\x78", Some(b"\0\x79"));
        let mut entries = engine.scan(entries, Direction::Forward).expect("it reads");
        batch.delete(&[entries.next().expect("it reads").expect("the index has entries").key]);
    };
    edit(cluster, node, "shard-", remove).await;
}

/// Stores two documents, creates an index of them, and waits until all replicas have it.
async fn add_index(cluster: &Cluster) {
    for key in ["user/a", "user/b"] {
        cluster.kvstore(&["put", key, r#"{"age": 7}"#]).await.expect("it is stored");
    }
    let create = ["index", "create", "by-age", "--prefix", "user/", "--fields", "age"];
    cluster.kvstore(&create).await.expect("it is built");
    assert_eq!(conclusive_faults(cluster).await, [""; 0]);
}

/// Checks that the index of [`add_index`] lacks an entry, and that the recommended commands repair it.
async fn find_and_rebuild_index(cluster: &Cluster) {
    let report = check(cluster).await;
    let group = &report["groups"][1];
    assert!(group["shard"] == 0 && group["result"] == "index_mismatch", "{report}");
    assert_eq!(faults(&report), [""; 0], "no replica is to blame");

    let detail = group["detail"].as_str().expect("text");
    assert!(detail.contains("index by-age") && detail.contains("4 rows, found 3"), "{detail}");
    wait_for_alarm(cluster, 0, "index_mismatch", "page").await;

    for command in detail.split('`').filter_map(|part| part.strip_prefix("kvstore ")) {
        cluster.kvstore(&command.split(' ').collect::<Vec<_>>()).await.expect("it rebuilds");
    }
    assert_eq!(conclusive_faults(cluster).await, [""; 0]);
    let found = cluster.kvstore(&["scan", "user/", "--order-by", "age"]).await;
    assert_eq!(found.expect("the index is ready").lines().count(), 2);
}

/// Stops a node, writes the batch that `fill` prepares to the engine of `group`, and starts the node.
async fn edit(
    cluster: &mut Cluster,
    node: usize,
    group: &str,
    fill: impl FnOnce(&dyn StorageEngine, &mut WriteBatch),
) {
    cluster.stop_node(node).await;
    let [lsm, sled] = ["data/lsm", "data/sled"].map(|it| cluster.nodes[node].path(it));
    let environment: Box<dyn Environment> = if sled.exists() {
        Box::new(SledEnvironment::open(sled, SledOptions::default()).expect("it opens"))
    } else {
        let options = LsmOptions { log: false, ..LsmOptions::new(rand::random()) };
        Box::new(LsmEnvironment::open(Arc::new(RealFileSystem), lsm, options).expect("it opens"))
    };
    let names = environment.list().expect("it lists");
    let name = names.iter().find(|name| name.starts_with(group)).expect("the engine exists");
    let engine = environment.open(name).expect("it opens");
    let mut batch = WriteBatch::new();
    fill(&*engine, &mut batch);
    engine.write(&batch, Durability::None).expect("it writes");
    engine.flush().expect("it flushes");
    drop((engine, environment));
    cluster.start_node(node);
    cluster.ready().await;
}

/// Stores `count` incompressible values of 100 kB, and flushes them into tables on every node.
async fn fill(cluster: &Cluster, count: usize) {
    let channel = channel(cluster.nodes[0].grpc).await.expect("it listens");
    let (mut client, mut random) = (KvServiceClient::new(channel), SmallRng::seed_from_u64(1));
    for number in 0..count {
        let mut value = vec![0; 100_000];
        random.fill_bytes(&mut value);
        let content = Some(put_request::Content::Raw(value.into()));
        let request = PutRequest { key: format!("key/{number}"), content, ..PutRequest::default() };
        client.put(request).await.expect("it is stored");
    }
    // A check that passes shows that every node has applied the writes.
    wait_for_pass(cluster).await;
    for node in &cluster.nodes {
        let endpoint = format!("http://{}", node.grpc);
        cluster.kvstore(&["flush", "--endpoint", &endpoint]).await.expect("it flushes");
    }
}

/// Returns the paths in a node's `lsm` directory and in its subdirectories.
fn lsm_paths(node: &Process) -> Vec<PathBuf> {
    let list = |directory| {
        std::fs::read_dir(directory).into_iter().flatten().map(|it| it.expect("an entry").path())
    };
    list(node.path("data/lsm")).flat_map(|path| list(path.clone()).chain([path])).collect()
}

fn has_set_aside(node: &Process, group: &str) -> bool {
    let name = |path: &PathBuf| path.file_name().expect("a name").to_string_lossy().into_owned();
    lsm_paths(node).iter().map(name).any(|it| it.starts_with(group) && it.ends_with(".damaged"))
}

/// Overwrites all values, then flips a bit in a document of a running node's older SSTable. Reads
/// never touch the corrupt block, because newer values shadow it. Returns the SSTable's path.
async fn corrupt_shadowed_block(cluster: &Cluster, node: usize) -> PathBuf {
    use std::os::unix::fs::FileExt as _;
    fill(cluster, 5).await;
    let size = |path: &PathBuf| path.metadata().expect("it exists").len();
    let mut tables = lsm_paths(&cluster.nodes[node]);
    tables.retain(|path| path.extension().is_some_and(|it| it == "sst"));
    let table = tables.into_iter().max_by_key(size).expect("a table");

    // Cache the documents' blocks, so that hashing passes and only the scrub finds the corruption.
    let mut client = KvServiceClient::new(channel(cluster.nodes[node].grpc).await.expect("up"));
    for number in 0..5 {
        let consistency = Consistency::Stale.into();
        let get = GetRequest { key: format!("key/{number}"), consistency, ..Default::default() };
        client.get(get).await.expect("it exists");
    }
    fill(cluster, 5).await;

    // The first half of the table holds the change log.
    let file = std::fs::File::options().read(true).write(true).open(&table).expect("it opens");
    let (mut byte, offset) = ([0], size(&table) * 3 / 4);
    file.read_exact_at(&mut byte, offset).expect("it reads");
    file.write_all_at(&[byte[0] ^ 1], offset).expect("it writes");
    table
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn altered_replica_is_found_and_replaced_under_load() {
    run("altered replica", Setup::of(3).shards(2), async |scene: &mut Scene<'_>| {
        // Alter a follower first, then the leader. The first node in a shard's target placement is
        // its preferred leader, and the last node is a follower.
        for position in [2, 0] {
            let cluster = &mut *scene.cluster;
            let name =
                cluster.seen().await.expect("it responds").shards[0].target[position].clone();
            let victim = cluster.position(&name).expect("a node of this cluster");
            alter(cluster, victim, "shard-0").await;
            let cluster = &*cluster;
            let has_role = async || (cluster.leader_of(0).await == Some(victim)) == (position == 0);
            eventually(cluster, "the node has its role again", has_role).await;

            assert_eq!(conclusive_faults(cluster).await, [format!("0 {name} diverged")]);
            wait_for_alarm(cluster, (victim + 1) % 3, "diverged", "warn").await;
            let node = &cluster.nodes[victim];
            assert_eq!(metric(node, "kvstore_check_replacements_total").await, Some(1));
            eventually(cluster, "the files are set aside", async || has_set_aside(node, "shard-0"))
                .await;
            cluster.settles(&NODES).await;
            assert_eq!(conclusive_faults(cluster).await, [""; 0]);
            let endpoint = format!("http://{}", node.grpc);
            let read = ["get", "planted", "--consistency", "stale", "--endpoint", &endpoint];
            let error = cluster.kvstore(&read).await.expect_err("the row is gone");
            assert!(error.contains("KEY_NOT_FOUND"), "{error}");
            scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
        }
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn schedule_repairs_a_sled_replica() {
    let _turn = TURN.lock().await;
    let settings =
        [(ENGINE, "sled"), ("KVSTORE_CHECK_INTERVAL", "4s"), ("KVSTORE_CHECK_STARTDELAY", "0s")];
    let mut cluster = Cluster::start(&Setup::of(3).whole().with(&settings)).await;
    alter(&mut cluster, 1, "shard-").await;
    let node = &cluster.nodes[1];
    let replaced = async || metric(node, "kvstore_check_replacements_total").await == Some(1);
    eventually(&cluster, "the schedule finds the replica", replaced).await;
    let last_pass = async || metric(node, "kvstore_check_last_success_timestamp_seconds").await;
    let now = std::time::UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs();
    eventually(&cluster, "a later check passes", async || last_pass().await > Some(now)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn three_different_replicas_raise_the_alarm_and_stay() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3).whole()).await;
    alter(&mut cluster, 0, "shard-").await;
    alter(&mut cluster, 1, "shard-").await;
    let disputed = NODES.map(|node| format!("0 {node} disputed"));
    let all_disputed = async || faults(&check(&cluster).await) == disputed;
    eventually(&cluster, "all replicas are disputed", all_disputed).await;
    for (index, node) in cluster.nodes.iter().enumerate() {
        wait_for_alarm(&cluster, index, "inconsistent", "page").await;
        assert_eq!(metric(node, "kvstore_check_replacements_total").await, Some(0));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn altered_index_is_replaced_on_one_replica_and_reported_on_all() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3).whole()).await;
    add_index(&cluster).await;

    remove_index_entry(&mut cluster, 2).await;
    assert_eq!(conclusive_faults(&cluster).await, ["0 n3 diverged"]);
    wait_for_pass(&cluster).await;

    for node in 0..3 {
        remove_index_entry(&mut cluster, node).await;
    }
    find_and_rebuild_index(&cluster).await;
    let series = r#"kvstore_alarms{name="index_mismatch",severity="page"}"#;
    let is_cleared = async || metric(&cluster.nodes[0], series).await == Some(0);
    eventually(&cluster, "the alarm clears", is_cleared).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn altered_meta_replica_is_replaced_by_a_restart() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3).whole()).await;
    // The first node also coordinates the check.
    alter(&mut cluster, 0, "meta").await;
    assert_eq!(conclusive_faults(&cluster).await, ["null n1 diverged"]);
    assert_eq!(cluster.nodes[0].ended().await.code(), Some(5));
    cluster.heal().await;
    assert!(has_set_aside(&cluster.nodes[0], "meta"));
    wait_for_pass(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn corruption_in_a_shadowed_block_is_found() {
    let _turn = TURN.lock().await;
    for nodes in [1, 3] {
        let cluster = Cluster::start(&Setup::of(nodes).whole()).await;
        let table = corrupt_shadowed_block(&cluster, 0).await;
        let report = check(&cluster).await;
        assert_eq!(faults(&report), ["0 n1 corrupt"]);
        let replica = &report["groups"][1]["replicas"][0];
        let name = table.file_name().expect("a name").to_string_lossy();
        assert!(replica["detail"].as_str().expect("text").contains(&*name), "{replica}");
        assert_eq!(replica["replacing"], nodes > 1);
        wait_for_alarm(&cluster, 0, "damaged", "warn").await;
        if nodes > 1 {
            wait_for_pass(&cluster).await;
        }
        assert_eq!(has_set_aside(&cluster.nodes[0], "shard-"), nodes > 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn slow_check_outlasts_the_deadline_and_does_not_delay_a_stop() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3).whole()).await;
    fill(&cluster, 10).await;
    cluster.stop_node(2).await;
    cluster.nodes[2].set("KVSTORE_CHECK_RATE", "1MB");
    cluster.heal().await;
    wait_for_pass(&cluster).await;
    let started = Instant::now();
    let text = cluster.kvstore(&["cluster", "check", "--timeout", "2s"]).await.expect("it passes");
    assert!(started.elapsed() > Duration::from_secs(2), "the rate limit has no effect");
    assert!(text.ends_with("all replicas are consistent"), "{text}");

    let read_bytes = async || metric(&cluster.nodes[2], "kvstore_check_read_bytes_total").await;
    let before = read_bytes().await;
    let mut first = admin(cluster.nodes[0].grpc).await.expect("it listens");
    let run = first.start_check(StartCheckRequest { shard: Some(0) }).await.expect("it starts");
    eventually(&cluster, "the node hashes", async || read_bytes().await > before).await;
    assert_eq!(cluster.stop_node(2).await.code(), Some(0));

    // A node other than the coordinator serves the report too.
    let run = run.into_inner();
    let report = async || {
        let mut second = admin(cluster.nodes[1].grpc).await.expect("it listens");
        let request = GetCheckRequest { node: run.node.clone(), id: run.id, offset: 0 };
        second.get_check(request).await.expect("the run is known").into_inner()
    };
    eventually(&cluster, "the check ends", async || report().await.done).await;
    assert_eq!(report().await.groups[0].result, "inconclusive");
    let error = cluster.kvstore(&["cluster", "check"]).await.expect_err("a node is down");
    assert!(error.contains("inconclusive for 2 groups"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_passes_with_every_engine_unless_its_index_is_altered() {
    let _turn = TURN.lock().await;
    for engine in ["lsm", "sled", "memory"] {
        let mut cluster = Cluster::start(&Setup::of(1).whole().with(&[(ENGINE, engine)])).await;
        cluster.kvstore(&["put", "key", "1"]).await.expect("it is stored");
        let report = check(&cluster).await;
        assert_eq!(report["consistent"], true, "{report}");
        let replica = &report["groups"][1]["replicas"][0];
        assert_eq!(replica["keys"], 1, "{report}");
        assert_eq!(replica["verifiedBytes"].is_null(), engine != "lsm", "{report}");
        let error = cluster.kvstore(&["cluster", "check", "--shard", "1"]).await;
        assert!(error.is_err_and(|error| error.contains("there is no shard-1")));

        add_index(&cluster).await;
        if engine == "lsm" {
            remove_index_entry(&mut cluster, 0).await;
            find_and_rebuild_index(&cluster).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_does_not_fill_the_block_cache() {
    let _turn = TURN.lock().await;
    let cluster = Cluster::start(&Setup::of(1).whole().with(&[(ENGINE, "lsm")])).await;
    fill(&cluster, 20).await;
    wait_for_pass(&cluster).await;

    let cached = metric(&cluster.nodes[0], r#"kvstore_memory_usage_bytes{kind="cache"}"#).await;
    assert!(cached.is_some_and(|bytes| bytes < 1_500_000), "{cached:?} bytes of 4 MB are cached");
}
