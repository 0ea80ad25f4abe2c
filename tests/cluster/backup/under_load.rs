//! Backs up and restores clusters under load, while nodes and commands are killed.
//!
//! `KVSTORE_TEST_CLUSTER_ROUNDS=20` makes 200 backups.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kvstore_db::router::shard_of;
use kvstore_net::Client;
use kvstore_net::proto::v1::{PutRequest, put_request};
use serde_json::Value;
use tokio_util::task::AbortOnDropHandle;

use crate::membership::renewal::{QUICK, renew};
use crate::operations::upgrade::{at_previous_version, swap_binary, upgrade_test};
use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;
use crate::watch::mirror::read;
use crate::{WAIT_TIMEOUT, rounds};

/// Writes 1, 2, 3 and so on. Each put waits until the previous put is acknowledged.
struct Writer {
    acknowledged: Arc<AtomicU64>,
    _task: AbortOnDropHandle<()>,
}

impl Writer {
    /// Starts the writer, which stores each number `n` under every key in `keys(n)`, in that order.
    fn start(client: Client, keys: impl Fn(u64) -> Vec<String> + Send + 'static) -> Self {
        let acknowledged = Arc::<AtomicU64>::default();
        let last = Arc::clone(&acknowledged);
        let task = tokio::spawn(async move {
            for number in 1_u64..=u64::MAX {
                for key in keys(number) {
                    let content = Some(put_request::Content::Value(number.to_string()));
                    let request_id = Some(format!("{key}={number}"));
                    let put = PutRequest { key, content, request_id, ..PutRequest::default() };
                    while client.put(put.clone()).await.is_err() {}
                }
                last.store(number, Ordering::SeqCst);
            }
        });
        Self { acknowledged, _task: AbortOnDropHandle::new(task) }
    }

    /// Waits until one more number is acknowledged, and returns that number.
    async fn wait_for_progress(&self) -> u64 {
        let before = self.acknowledged.load(Ordering::SeqCst);
        let next = async {
            while self.acknowledged.load(Ordering::SeqCst) == before {
                tokio::time::sleep(Duration::from_millis(2)).await; // bounded poll
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, next).await.expect("writes make progress");
        before + 1
    }
}

/// Reruns a command and kills it after an increasing delay, until a run exits before the kill.
/// Returns the stderr of that run if it failed.
pub(crate) async fn until_done(command: impl Fn() -> Command) -> Result<(), String> {
    let (mut lives, mut kills) = (Duration::from_millis(1), 0);
    loop {
        let mut command = command();
        let mut child =
            command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("built");
        tokio::time::sleep(lives).await;
        child.kill().expect("it is ours");
        let ended = child.wait_with_output().expect("it is ours");
        if let Some(code) = ended.status.code() {
            println!("{command:?} was killed {kills} times");
            assert!(kills > 0, "no kill came in time");
            return if code == 0 {
                Ok(())
            } else {
                Err(String::from_utf8_lossy(&ended.stderr).into())
            };
        }
        assert!(lives < WAIT_TIMEOUT, "{command:?} does not end");
        (lives, kills) = (lives * 5 / 4, kills + 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn backups_preserve_write_order_while_leaders_are_killed() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3)).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let place = directory.path().to_str().expect("text");
    let key_in = |shard: u32, writer: u32| {
        let mut keys = (0..).map(|number| format!("pair/{writer}/{number}"));
        keys.find(|key| shard_of(key.as_bytes(), 4).0 == shard % 4).expect("there is one")
    };
    let pairs = [0, 1, 2, 3].map(|writer| [key_in(writer, writer), key_in(writer + 1, writer)]);
    let writers =
        pairs.clone().map(|pair| Writer::start(cluster.client(0), move |_| pair.to_vec()));
    for cycle in 0..10 * u32::try_from(rounds()).expect("a few") {
        let acknowledged =
            futures::future::join_all(writers.iter().map(Writer::wait_for_progress)).await;
        let name = cycle.to_string();
        let create = ["backup", "create", place, "--name", &name, "-o", "json"];
        let child = cluster.command(&create).stdout(Stdio::piped()).spawn().expect("built");
        if cycle % 10 == 5 {
            tokio::time::sleep(Duration::from_millis(cycle.into())).await;
            cluster.replace_leader(cycle / 10 % 4).await;
        }
        let made = child.wait_with_output().expect("it is ours");
        let made =
            if made.status.success() { made.stdout } else { cluster.done(&create).await.into() };
        let made: Value = serde_json::from_slice(&made).expect("JSON");
        let restore = ["backup", "restore", place, "--name", &name, "--prefix", "pair/"];
        cluster
            .done(
                &[&restore[..], &["--to", "seen/pair/", "--existing", "replace", "--yes"]].concat(),
            )
            .await;
        let (stored, _) = read(&cluster.client(0)).await;
        for (pair, acknowledged) in pairs.iter().zip(acknowledged) {
            let seen =
                |key: &String| stored[&format!("seen/{key}")].1.parse::<u64>().expect("a number");
            let [a, b] = pair.each_ref().map(seen);
            assert!(b >= acknowledged, "backup {name} has {b}, and lacks {acknowledged}");
            assert!(a == b || a == b + 1, "{a}, {b} in {made}");
        }
        assert!(cycle >= 5 || !cluster.nodes.iter().any(|node| node.has_logged("not removed")));
        assert_eq!(made["consistent"], true, "{made}");
    }
}

/// Under load, a three-node cluster is upgraded, loses one node's data directory, is backed up, and
/// is then destroyed.
async fn destroyed_cluster_is_restored_into_clusters_of_other_sizes(older: PathBuf) {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&at_previous_version(older).shards(16).with(&QUICK)).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let place = directory.path().to_str().expect("text");
    let writer = Writer::start(cluster.client(0), |number| vec![format!("{number:09}")]);
    for node in 0..3 {
        writer.wait_for_progress().await;
        swap_binary(&mut cluster, node, None).await;
    }
    cluster.kvstore_until_ok(&["cluster", "upgrade", "--now"]).await;
    cluster.kill_node(1);
    cluster.nodes[1].wipe();
    cluster.start_node(1);
    renew(&mut cluster, 1).await;
    let acknowledged = usize::try_from(writer.wait_for_progress().await).expect("a few");
    until_done(|| cluster.command(&["backup", "create", place])).await.expect("it ends well");
    cluster.done(&["backup", "verify", place, "--deep"]).await;
    drop(writer);
    let (stored, _) = read(&cluster.client(0)).await;
    drop(cluster);

    let mut counts = Vec::new();
    for (nodes, shards) in [(1, 4), (5, 64)] {
        let cluster = Cluster::start(&Setup::of(nodes).shards(shards)).await;
        if let Err(why) = until_done(|| cluster.command(&["backup", "restore", place])).await {
            // A killed run had already completed the restore, so the final run was rejected because
            // the cluster is not empty.
            assert!(why.contains("holds keys"), "{why}");
        }
        let (restored, _) = read(&cluster.client(0)).await;
        assert!(restored.len() >= acknowledged, "{} of {acknowledged}", restored.len());
        // A consistent backup contains a prefix of the writes, with their original versions.
        assert!(restored.iter().eq(stored.iter().take(restored.len())), "{nodes} nodes differ");
        counts.push(restored.len());
    }
    println!(
        "{acknowledged} keys before the backup, {} after it, {counts:?} restored",
        stored.len()
    );
    assert_eq!(counts[0], counts[1]);
}
upgrade_test!(destroyed_cluster_is_restored_into_clusters_of_other_sizes);

/// Restores into nodes of an earlier release.
async fn restore_into_the_last_release_keeps_request_ids_and_reuses_no_version(older: PathBuf) {
    let _turn = TURN.lock().await;
    let setup = Setup { program: older, ..Setup::of(1) };
    let directory = tempfile::tempdir().expect("a temporary directory");
    let place = directory.path().to_str().expect("text");
    let add = ["txn", "--add", "hits=1", "--request-id", "once"];
    let source = Cluster::start(&setup).await;
    source.done(&add).await;
    source.done(&["backup", "create", place]).await;
    drop(source);
    let mut newest = 0;
    for _ in 0..2 {
        let target = Cluster::start(&setup).await;
        let restored = target.command(&["backup", "restore", place]).output().expect("it runs");
        let warnings = String::from_utf8_lossy(&restored.stderr);
        assert!(restored.status.success(), "{warnings}");
        target.done(&add).await;
        assert_eq!(target.done(&["get", "hits"]).await, "1", "{warnings}");
        let stored = target.done(&["put", "k", "1", "-o", "json"]).await;
        let stored: Value = serde_json::from_str(&stored).expect("JSON");
        let version = stored["version"].as_u64().expect("a version");
        assert!(version > newest, "version {version} follows {newest}");
        newest = version;
    }
}
upgrade_test!(restore_into_the_last_release_keeps_request_ids_and_reuses_no_version);
