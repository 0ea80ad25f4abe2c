//! A copy of a volume writes restore points to the target of the original.

use std::fs;
use std::process::Command;

use super::{Archived, cli, contents, warned};
use crate::support::node::{TestNode, eventually};

/// Restarts the original, and returns a stopped copy of it.
async fn copy_of(archived: &mut Archived) -> TestNode {
    let mut copy = TestNode::start().await;
    copy.stop().await;
    let path = archived.directory.path().display();
    copy.set(&format!("kvstore.backup.url={path}/target"));
    copy.set(&format!("kvstore.backup.key-file={path}/key"));

    archived.node.stop().await;
    fs::remove_dir_all(copy.data()).expect("removed");
    let copied = Command::new("cp").arg("-a").args([archived.node.data(), copy.data()]).status();
    assert!(copied.expect("cp runs").success());
    archived.node.open().await;
    copy
}

/// Returns the option that the error offers for the history of `node`.
fn history_option(archived: &Archived, node: &TestNode) -> Option<String> {
    let error = archived.backup(node, "restore", "--newest --all --existing keep --dry-run").err;
    let line = error.lines().find(|line| line.contains(node.data().to_str().expect("text")))?;
    Some(line.strip_prefix("kvstore:")?.split_once("until")?.0.to_owned())
}

/// Waits until the history of `node` has its key `last`, and restores that history.
async fn assert_restorable(archived: &Archived, node: &TestNode, last: &str) {
    let probe = TestNode::start().await;
    eventually("the history has the last write", || async {
        let Some(history) = history_option(archived, node) else { return false };
        archived.backup(&probe, "restore", &format!("--at latest {history} --prefix {last}"));
        cli(&probe, &format!("get {last}")).code == 0
    })
    .await;

    let history = history_option(archived, node).expect("listed");
    let empty = TestNode::start().await;
    warned(archived.backup(&empty, "restore", &format!("--newest {history}")));
    assert_eq!(contents(&empty), contents(node));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_copy_raises_an_alarm_and_a_restore_asks_for_the_history() {
    let mut archived = Archived::start().await;
    let common = archived.point().await;
    let mut copy = copy_of(&mut archived).await;
    copy.open().await;

    // Both have the same number of changes, so only the checksums differ.
    cli(&archived.node, "put original/1 1").done();
    cli(&copy, "put copy/1 1").done();
    eventually("the original raises the alarm", || async {
        let status = cli(&archived.node, "status -o json").out;
        String::from_utf8_lossy(&status).contains("backup_target_shared")
    })
    .await;
    assert_restorable(&archived, &archived.node, "original/1").await;

    // The original keeps its history, although the copy has the newest point at its restart.
    let history = history_option(&archived, &archived.node);
    archived.node.stop().await;
    cli(&copy, "put copy/2 1").done();
    assert_restorable(&archived, &copy, "copy/2").await;
    archived.node.open().await;
    cli(&archived.node, "put original/2 1").done();
    assert_restorable(&archived, &archived.node, "original/2").await;
    assert_eq!(history_option(&archived, &archived.node), history);

    let empty = TestNode::start().await;
    for options in ["--newest", "--at latest", "--newest --history 0"] {
        let error = archived.backup(&empty, "restore", options).err;
        assert_eq!(error.matches("  --history ").count(), 2, "{options}: {error}");
    }
    assert!(contents(&empty).is_empty());
    assert!(warned(archived.backup(&empty, "list", "")).1.contains("--history"));
    warned(archived.backup(&empty, "restore", &format!("--at {common}")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_state_of_a_volume_does_not_hide_the_lost_writes() {
    let mut archived = Archived::start().await;
    let mut older = copy_of(&mut archived).await;
    cli(&archived.node, "put lost 1").done();
    archived.point().await;
    archived.node.stop().await;

    older.open().await;
    cli(&older, "put later 1").done();
    assert_restorable(&archived, &older, "later").await;

    let mut client = super::MaintenanceServiceClient::new(older.channel().await);
    let status = client.get_continuous_backup(super::GetContinuousBackupRequest::default()).await;
    let gaps = status.expect("a status").into_inner().gaps;
    assert!(gaps.iter().any(|gap| gap.cause.contains("that this cluster lacks")), "{gaps:?}");
}
