//! Backups of clusters with a corrupt SSTable, an unusable target, or nodes of the last release.

use std::path::{Path, PathBuf};
use std::time::Instant;

use kvstore_net::proto::admin::FlushRequest;
use kvstore_net::proto::v1::{PutRequest, put_request};
use serde_json::Value;

use crate::WAIT_TIMEOUT;
use crate::operations::upgrade::{at_previous_version, swap_binary, upgrade_test};
use crate::support::cluster::{Cluster, Setup};
use crate::support::operator::POLL_INTERVAL;
use crate::support::scenario::TURN;
use crate::watch::mirror::read;

/// Without a change log, the middle of a large SSTable holds only documents, which no background
/// task reads.
const NO_HISTORY: [(&str, &str); 1] = [("KVSTORE_WATCH_HISTORYTIME", "0s")];

/// Stores incompressible documents of about 4 KB.
pub(crate) async fn fill(cluster: &Cluster) {
    let client = cluster.client(0);
    let puts = (0..120).map(|number| {
        let value: Value = (0..400).map(|_| rand::random::<u32>()).collect();
        let content = Some(put_request::Content::Value(value.to_string()));
        client.put(PutRequest { key: format!("k/{number}"), content, ..PutRequest::default() })
    });
    futures::future::try_join_all(puts).await.expect("stored");
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Flips a bit in the middle of every SSTable with documents, while the node runs. Only a
/// verification of the files finds the corruption.
async fn corrupt_tables(cluster: &Cluster, node: usize) {
    use std::os::unix::fs::FileExt as _;
    cluster.client(node).flush(FlushRequest {}).await.expect("flushed");

    // Load the intact blocks into the node's block cache. Otherwise the backup's key count reads
    // the corrupt block, and the engine may report it before the backup has verified the file.
    read(&cluster.client(node)).await;

    let files = entries(&cluster.nodes[node].path("data/lsm")).flat_map(|engine| entries(&engine));
    let mut flipped = 0;
    for path in files.filter(|path| path.extension().is_some_and(|it| it == "sst")) {
        let bytes = std::fs::read(&path).unwrap_or_default();
        if bytes.len() > 30_000 {
            let file = std::fs::File::options().write(true).open(path).expect("writable");
            let middle = bytes.len() / 2;
            file.write_all_at(&[bytes[middle] ^ 1], middle as u64).expect("written");
            flipped += 1;
        }
    }
    assert!(flipped > 0, "no SSTable was found");
}

/// Returns the errors and warnings in a node's log, which may be too old to appear in its tail.
fn logged_problems(cluster: &Cluster, node: usize) -> String {
    let log = cluster.nodes[node].log_text();
    let problems = log.lines().filter(|line| line.contains(" ERROR ") || line.contains(" WARN "));
    format!("{} logged:\n{}", cluster.nodes[node].name, problems.collect::<Vec<_>>().join("\n"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn backup_uses_another_replica_and_the_corrupt_one_is_replaced() {
    let _turn = TURN.lock().await;
    for setup in [Setup::of(3).whole(), Setup::of(5)] {
        let cluster = Cluster::start(&setup.clone().with(&NO_HISTORY)).await;
        let directory = tempfile::tempdir().expect("a temporary directory");
        let target = directory.path().to_str().expect("text");
        fill(&cluster).await;
        let (stored, _) = read(&cluster.client(0)).await;
        // A backup reads a single shard from the node that it contacts, and several from leaders.
        let node = if setup.whole { 0 } else { cluster.leader_of(0).await.expect("it is led") };
        corrupt_tables(&cluster, node).await;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            cluster.done(&["backup", "create", target]).await;
            if cluster.nodes[node].has_logged("a backup found corruption") {
                break;
            }
            assert!(
                Instant::now() < deadline,
                "no backup reads the corrupt replica; {}",
                logged_problems(&cluster, node)
            );
            // The leadership moved before the backup.
            let _ =
                cluster.kvstore(&["shard", "move-leader", "0", &cluster.nodes[node].name]).await;
        }
        let (data, deadline) =
            (cluster.nodes[node].path("data/lsm"), Instant::now() + WAIT_TIMEOUT);
        while !entries(&data).any(|path| path.extension().is_some_and(|it| it == "damaged")) {
            assert!(
                Instant::now() < deadline,
                "the replica is not replaced; {}",
                logged_problems(&cluster, node)
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        cluster.all_settle().await;
        drop(cluster);
        let restored = Cluster::start(&Setup::of(1)).await;
        restored.done(&["backup", "restore", target]).await;
        assert!(read(&restored.client(0)).await.0 == stored, "the restored keys differ");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn backup_of_the_only_replica_reports_its_corruption() {
    let cluster = Cluster::start(&Setup::of(1).whole().with(&NO_HISTORY)).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    fill(&cluster).await;
    corrupt_tables(&cluster, 0).await;
    let create = ["backup", "create", directory.path().to_str().expect("text")];
    let error = cluster.kvstore(&create).await.expect_err("no replica is intact");
    assert!(error.contains("no other replica") && !error.contains("restarting"), "{error}");
    let status = cluster.done(&["status"]).await;
    assert!(status.contains("a backup found corruption"), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn schedule_is_rejected_if_the_nodes_do_not_share_the_target() {
    let _turn = TURN.lock().await;
    // Each node resolves the relative path in its own working directory.
    let cluster = Cluster::start(&Setup::of(4).with(&[("KVSTORE_BACKUP_URL", "target")])).await;
    let error =
        cluster.kvstore(&["backup", "schedule", "--every", "1h"]).await.expect_err("unshared");
    assert!(error.contains("is not shared by all nodes"), "{error}");
    assert_eq!(cluster.done(&["backup", "schedule"]).await, "no backups are scheduled");
    let status = crate::backup::jobs::start(&cluster.nodes[1]).await.expect_err("unshared");
    assert!(status.message().contains("is not shared by all nodes"), "{status}");
    assert_eq!(cluster.nodes.iter().flat_map(|node| entries(&node.path("target"))).count(), 0);
}

async fn backup_is_consistent_during_a_rolling_upgrade_of_five_nodes(older: PathBuf) {
    let _turn = TURN.lock().await;
    let mut cluster =
        Cluster::start(&Setup { nodes: 5, ..at_previous_version(older).shards(8) }).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    swap_binary(&mut cluster, 0, None).await;
    cluster.done(&["backup", "create", directory.path().to_str().expect("text")]).await;
}
upgrade_test!(backup_is_consistent_during_a_rolling_upgrade_of_five_nodes);
