//! Disaster recovery: rebuilds a cluster that has permanently lost its quorum from the data
//! directories of the surviving nodes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use kvstore_net::Client;
use kvstore_net::proto::v1::{PutRequest, put_request};
use kvstore_storage::util::time::{Clock as _, SystemClock};

use crate::WAIT_TIMEOUT;
use crate::backup::under_load::until_done;
use crate::harness::program;
use crate::operations::readiness::{get, put};
use crate::support::cluster::{Cluster, Setup};
use crate::support::operator::POLL_INTERVAL;
use crate::support::scenario::TURN;

const SHARDS: u32 = 8;

const KEYS: u32 = 50;

const CREATE_INDEX: [&str; 7] =
    ["index", "create", "by-rank", "--prefix", "kept/", "--fields", "rank"];

fn key(number: u32) -> String {
    format!("kept/{number}")
}

/// The content of all files below a directory.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("a name").path();
        if path.is_dir() {
            files.extend(self::files(&path));
        } else {
            files.insert(path.clone(), std::fs::read(&path).expect("a file"));
        }
    }
    files
}

fn recovery(from: &[PathBuf], to: &Path, more: &[&str]) -> Command {
    let mut command = program();
    command.args(["cluster", "recover", "--data-dir"]).arg(to).args(from).args(more);
    command.current_dir(to.parent().expect("it is in a directory"));
    command
}

/// Runs a recovery to its end. Returns its output, or its error.
pub(crate) fn recover(from: &[PathBuf], to: &Path, more: &[&str]) -> Result<String, String> {
    let output = recovery(from, to, more).output().expect("the program is built");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Waits until the first node has adopted the index, and checks that it covers `keys` documents.
async fn assert_indexed(cluster: &Cluster, keys: u32) {
    let endpoint = format!("http://{}", cluster.nodes[0].grpc);
    let run = async |line: &str| {
        let words: Vec<_> = line.split(' ').chain(["--endpoint", &endpoint]).collect();
        cluster.kvstore(&words).await
    };

    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !run("index list -o json").await.is_ok_and(|list| list.contains(r#""ready":true"#)) {
        assert!(Instant::now() < deadline, "{:?}\n{}", run("index list").await, cluster.tails());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let found = run("scan kept/ --order-by rank").await.expect("the index is ready");
    assert_eq!(found.lines().count(), keys as usize);
    run("cluster check").await.expect("the index matches the documents");
}

/// Two of four nodes are lost, so most shards lose their quorum. Neither survivor has all shards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn cluster_is_recovered_from_two_of_four_nodes_and_accepts_joins() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(4).shards(SHARDS)).await;
    for number in 0..KEYS {
        put(cluster.nodes[0].grpc, &key(number)).await.expect("all nodes are there");
    }
    cluster.kvstore(&CREATE_INDEX).await.expect("it is built");
    // Stopping the nodes in turn lets the last writes reach all replicas.
    for node in 0..4 {
        cluster.stop_node(node).await;
    }
    let left = [0, 1].map(|node| cluster.nodes[node].path("data"));
    let to = cluster.nodes[0].path("recovered");
    let before = left.each_ref().map(|directory| files(directory));

    let refused = recover(&left, &to, &[]).expect_err("nobody has confirmed it");
    assert!(refused.contains("run this again with --accept-loss"), "{refused}");
    let refused = recover(&left, &left[0], &["--accept-loss"]).expect_err("it is in use");
    assert!(refused.contains("is not empty"), "{refused}");
    assert!(!to.exists() && before == left.each_ref().map(|directory| files(directory)));

    let killed = until_done(|| recovery(&left, &to, &["--accept-loss"])).await;
    // A killed run may already have completed the recovery. The final run then fails because the
    // target directory is not empty.
    assert!(killed.as_ref().err().is_none_or(|why| why.contains("is not empty")), "{killed:?}");
    assert!(before == left.each_ref().map(|directory| files(directory)), "they stay as they were");

    // A corrupt replica is skipped without affecting the other replicas.
    let copy = cluster.nodes[0].path("damaged");
    let manifests =
        before[1].keys().filter(|path| path.extension().is_some_and(|it| it == "manifest"));
    let victim = manifests.max().expect("it has shards");
    for (path, content) in &before[1] {
        let to = copy.join(path.strip_prefix(&left[1]).expect("it is below"));
        std::fs::create_dir_all(to.parent().expect("a directory")).expect("writable");
        let flip = |byte: &u8| byte ^ u8::from(path == victim);
        std::fs::write(to, content.iter().map(flip).collect::<Vec<_>>()).expect("writable");
    }
    let other = cluster.nodes[0].path("other");
    let told = recover(&[left[0].clone(), copy], &other, &["--accept-loss"]).expect("the rest");
    assert!(told.contains("n1 and n2 are left; n3 and n4 are lost"), "{told}");
    assert!(told.contains("skipped a corrupt replica") && told.contains(".manifest"), "{told}");

    // The first node starts from the recovered directory, and the second node joins it.
    std::fs::rename(&left[0], cluster.nodes[0].path("old")).expect("one file system");
    std::fs::rename(&to, &left[0]).expect("one file system");
    cluster.nodes[1].wipe();
    cluster.nodes[0].set("KVSTORE_CLUSTER_MEMBERS", "");
    cluster.nodes[1].set("KVSTORE_CLUSTER_MEMBERS", "");
    let seed = cluster.nodes[0].grpc.to_string();
    cluster.nodes[1].set("KVSTORE_CLUSTER_JOIN", &seed);
    cluster.start_node(0);
    cluster.nodes[0].ready().await;
    for number in 0..KEYS {
        get(cluster.nodes[0].grpc, &key(number)).await.expect("it was acknowledged");
    }
    assert_indexed(&cluster, KEYS).await;
    cluster.start_node(1);
    // A lost node returns, and is rejected because the recovered cluster has a new identity.
    cluster.start_node(2);
    cluster.settles(&["n1", "n2"]).await;
    put(cluster.nodes[1].grpc, "new").await.expect("both are there");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !cluster.nodes.iter().any(|node| node.has_logged("node n3 belongs to cluster")) {
        assert!(Instant::now() < deadline, "{}", cluster.tails());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    get(cluster.nodes[2].grpc, &key(0)).await.expect_err("it has no majority");
}

async fn put_version(client: Client, key: String) -> u64 {
    let content = Some(put_request::Content::Value("1".to_owned()));
    client.put(PutRequest { key, content, ..PutRequest::default() }).await.expect("stored").version
}

/// One node of three is left, with one replica per shard, so most shards are lost entirely.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn repeated_recovery_reuses_no_version_even_in_lost_shards() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(3).shards(SHARDS).with(&[("KVSTORE_HASHRING_REPLICATIONFACTOR", "1")]);
    let mut cluster = Cluster::start(&setup).await;
    let mut newest = Vec::new();
    for number in 0..KEYS {
        newest.push(put_version(cluster.client(0), key(number)).await);
    }
    cluster.kvstore(&CREATE_INDEX).await.expect("it is built");
    for node in 0..3 {
        cluster.stop_node(node).await;
    }
    let (data, left) = (cluster.nodes[0].path("data"), [cluster.nodes[0].path("left")]);
    std::fs::rename(&data, &left[0]).expect("one file system");
    cluster.nodes[0].set("KVSTORE_CLUSTER_MEMBERS", "");
    for _ in 0..2 {
        let report = recover(&left, &data, &["--accept-loss"]).expect("recovered");
        assert!(report.contains("lost with all their keys"), "{report}");
        cluster.start_node(0);
        cluster.nodes[0].ready().await;
        for (number, newest) in (0..).zip(&mut newest) {
            let version = put_version(cluster.client(0), key(number)).await;
            assert!(version > *newest, "{}: version {version} follows {newest}", key(number));
            *newest = version;
        }
        // The shards that were lost get the index from those that survived.
        assert_indexed(&cluster, KEYS).await;
        cluster.stop_node(0).await;
        std::fs::remove_dir_all(&data).expect("removable");
    }
}

pub(super) async fn run(cluster: &Cluster, line: &str) -> String {
    let words: Vec<_> = line.split(' ').collect();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match cluster.kvstore(&words).await {
            Ok(output) => return output,
            Err(why) => assert!(Instant::now() < deadline, "{line}: {why}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until `target` has a restorable point with all writes so far, and returns its cluster id.
pub(super) async fn wait_for_point(cluster: &Cluster, target: &str) -> String {
    let mut id = String::new();
    // A snapshot may precede its point's time, so only the second point is certain.
    for _ in 0..2 {
        let started = SystemClock.now().as_millis();
        let cluster_if_newer = |line: &str| {
            let window: serde_json::Value = serde_json::from_str(line).expect("JSON");
            let id = window["cluster"].as_str().map(str::to_owned);
            id.filter(|_| window["lastMs"].as_u64() > Some(started))
        };

        let deadline = Instant::now() + 2 * WAIT_TIMEOUT;
        loop {
            run(cluster, "put heartbeat 1").await;
            let windows =
                cluster.kvstore(&["backup", "list", target, "--windows", "-o", "json"]).await;
            if let Some(found) = windows.iter().flat_map(|it| it.lines()).find_map(cluster_if_newer)
            {
                id = found;
                break;
            }
            assert!(Instant::now() < deadline, "{windows:?}\n{}", cluster.tails());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    id
}

/// Follows "A majority lost its data" in `docs/clusters.md`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn documented_recovery_keeps_the_settings_and_resumes_backups() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(3).whole().with(&[("KVSTORE_BACKUP_URL", "../target")]);
    let mut cluster = Cluster::start(&setup).await;
    let target = cluster.nodes[0].path("../target");
    let target = target.to_str().expect("text");
    for line in [
        "cluster split --postpone 30d",
        "cluster settings --replace-after 7h --moves 9 --upgrade-by-hand true",
        &CREATE_INDEX.join(" "),
        "put kept/before 1",
        "node cordon n3",
        "backup schedule --every 7d --keep-last 5 --continuous 1h --point-every 1s",
    ] {
        run(&cluster, line).await;
    }
    let old_id = wait_for_point(&cluster, target).await;
    let settings = run(&cluster, "cluster settings").await;
    let schedule = run(&cluster, "backup schedule").await;
    cluster.kill_all();

    let left = [cluster.nodes[0].path("data")];
    let new = cluster.nodes[0].path("new");
    recover(&left, &new, &[]).expect_err("it only reports");
    let report = recover(&left, &new, &["--accept-loss"]).expect("recovered");

    cluster.nodes[0].wipe();
    std::fs::rename(&new, &left[0]).expect("one file system");
    cluster.nodes[0].set("KVSTORE_CLUSTER_MEMBERS", "");
    cluster.start_node(0);
    cluster.nodes[0].ready().await;
    assert_eq!(run(&cluster, "backup schedule").await, schedule);
    assert_eq!(run(&cluster, "cluster settings").await, settings);
    for expected in
        ["\nkept: a backup every", "\nkept: the postponement", "`kvstore node cordon n3`"]
    {
        assert!(report.contains(expected), "{report}");
    }

    // A restart does not apply the recovered settings again.
    let changed = run(&cluster, "cluster settings --moves 2").await;
    wait_for_point(&cluster, target).await;
    cluster.stop_node(0).await;
    cluster.start_node(0);
    cluster.nodes[0].ready().await;
    assert_eq!(run(&cluster, "cluster settings").await, changed);

    let seed = cluster.nodes[0].grpc.to_string();
    for node in 1..3 {
        cluster.nodes[node].wipe();
        cluster.nodes[node].set("KVSTORE_CLUSTER_MEMBERS", "");
        cluster.nodes[node].set("KVSTORE_CLUSTER_JOIN", &seed);
        cluster.start_node(node);
    }
    cluster.ready().await;
    run(&cluster, "node cordon n3").await;
    run(&cluster, "put kept/after 2").await;
    let new_id = wait_for_point(&cluster, target).await;

    let prune = report.split('`').find(|it| it.contains("backup prune")).expect("a command");
    assert!(include_str!("../../../docs/clusters.md").contains(prune), "{prune}");
    let prune = prune.replace("OLD_ID", &old_id).replace("TARGET", target);
    cluster.done(&prune.split(' ').skip(1).collect::<Vec<_>>()).await;
    let windows = run(&cluster, &format!("backup list {target} --windows -o json")).await;
    assert!(!windows.contains(&old_id), "{windows}");
    cluster.kill_all();

    let restored = Cluster::start(&Setup::of(1)).await;
    restored.done(&["backup", "restore", target, "--at", "latest", "--cluster", &new_id]).await;
    assert_indexed(&restored, 2).await;
}
