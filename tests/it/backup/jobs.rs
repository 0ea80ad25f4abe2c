//! Tests StartBackup and ListBackups on a standalone node.

use std::fs;

use kvstore::proto::admin::{
    BeginRestoreRequest, ListBackupsRequest, ListBackupsResponse, StartBackupRequest,
    StartBackupResponse,
};
use tonic::{Code, Status};

use crate::support::cli::kvstore;
use crate::support::node::{TestNode, eventually, get, put, text};

async fn list(node: &TestNode) -> ListBackupsResponse {
    node.admin()
        .await
        .list_backups(ListBackupsRequest::default())
        .await
        .expect("a page")
        .into_inner()
}

async fn start(node: &TestNode) -> Result<StartBackupResponse, Status> {
    Ok(node.admin().await.start_backup(StartBackupRequest {}).await?.into_inner())
}

async fn finished(node: &TestNode) -> ListBackupsResponse {
    eventually("the backup ends", || async { list(node).await.running.is_none() }).await;
    list(node).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn encrypted_backup_waits_for_a_prune_survives_a_restart_and_restores() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let [target, key] =
        ["target", "key"].map(|name| directory.path().join(name).display().to_string());
    fs::write(&key, rand::random::<[u8; 32]>()).expect("written");
    let mut node = TestNode::with(&[
        &format!("kvstore.backup.url={target}"),
        &format!("kvstore.backup.key-file={key}"),
    ])
    .await;
    kvstore(&node, &["backup", "create", &target, "--key-file", &key], b"").done();
    node.client().await.put(put("a", "1")).await.expect("stored");
    let folder = fs::read_dir(&target).expect("listed").flatten().next().expect("the key's folder");
    let claims = folder.path().join("running");
    fs::write(claims.join("prune-1"), "").expect("written");

    let (first, second) = tokio::join!(start(&node), start(&node));
    let (first, second) = (first.expect("started"), second.expect("started"));
    assert_eq!(first.running, second.running);
    assert_ne!(first.already_running, second.already_running);
    eventually("the backup begins", || async {
        fs::read_dir(&claims).expect("listed").count() > 1
    })
    .await;
    node.stop().await;
    node.open().await;
    assert_eq!(list(&node).await.running, first.running);
    fs::remove_file(claims.join("prune-1")).expect("removed");

    let page = finished(&node).await;
    assert_eq!(
        (page.total, page.encrypted, &page.target, page.last_failure),
        (2, true, &target, None)
    );
    let backup = &page.backups[0];
    assert!(backup.keys > 0 && backup.bytes > 0 && backup.consistent && !backup.other_cluster);
    assert!(page.backups.iter().all(|backup| backup.scheduled == Some(false)));
    let restored = TestNode::start().await;
    kvstore(
        &restored,
        &["backup", "restore", &target, "--key-file", &key, "--name", &backup.name],
        b"",
    )
    .done();
    let found = restored.client().await.get(get("a")).await.expect("restored");
    assert_eq!(text(found.into_inner().content), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn failure_is_listed_and_only_scheduled_backups_prune() {
    let target = tempfile::tempdir().expect("a temporary directory");
    let node = TestNode::with(&[&format!("kvstore.backup.url={}", target.path().display())]).await;
    // The target passes the check, but a backup cannot write its claim file.
    fs::write(target.path().join("running"), "").expect("written");
    start(&node).await.expect("started");
    let failure = finished(&node).await.last_failure.expect("it failed");
    assert!(failure.message.contains("running") && !failure.scheduled, "{failure:?}");
    fs::remove_file(target.path().join("running")).expect("removed");
    start(&node).await.expect("started");
    assert_eq!(finished(&node).await.last_failure, None);

    kvstore(&node, &["backup", "schedule", "--every", "31d", "--keep-last", "1", "--yes"], b"")
        .done();
    eventually("a scheduled backup replaces the manual one", || async {
        let page = list(&node).await;
        page.running.is_none() && page.backups.iter().map(|it| it.scheduled).eq([Some(true)])
    })
    .await;
    start(&node).await.expect("started");
    let page = finished(&node).await;
    assert!(page.backups.iter().map(|it| it.scheduled).eq([Some(false), Some(true)]), "{page:?}");
    assert_eq!(page.schedule.expect("a schedule").keep_last, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_is_rejected_without_a_usable_target_and_during_a_restore() {
    let assert_rejected = async |node: &TestNode, cause: &str| {
        let status = start(node).await.expect_err(cause);
        assert!(
            status.code() == Code::FailedPrecondition && status.message().contains(cause),
            "{status}"
        );
    };
    let node = TestNode::start().await;
    assert_rejected(&node, "kvstore.backup.url is not set").await;
    let page = list(&node).await;
    assert!(page.target.is_empty() && page.target_error.is_empty() && page.running.is_none());
    let request = ListBackupsRequest { limit: 1_001, ..ListBackupsRequest::default() };
    let status = node.admin().await.list_backups(request).await.expect_err("too many");
    assert_eq!(status.code(), Code::InvalidArgument);

    let directory = tempfile::tempdir().expect("a temporary directory");
    let target = directory.path().join("blocked");
    let node = TestNode::with(&[&format!("kvstore.backup.url={}", target.display())]).await;
    fs::write(&target, "").expect("written");
    assert_rejected(&node, "blocked").await;
    assert!(list(&node).await.target_error.contains("blocked"));
    fs::remove_file(&target).expect("removed");
    node.admin().await.begin_restore(BeginRestoreRequest::default()).await.expect("it is empty");
    assert_rejected(&node, "being restored").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schedule_prunes_only_the_backups_of_its_own_cluster() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let target = directory.path().to_str().expect("text");
    let ours = TestNode::with(&[&format!("kvstore.backup.url={target}")]).await;
    let theirs = TestNode::start().await;
    let create = |node: &TestNode, name: &str| {
        kvstore(node, &["backup", "create", target, "--name", name, "-o", "json"], b"").json()
    };
    let exists = |name: &str| directory.path().join(format!("backups/{name}.json")).exists();
    create(&ours, "ours");
    create(&theirs, "old");
    let newest = create(&theirs, "new");

    kvstore(&ours, &["backup", "schedule", "--every", "31d", "--keep-last", "1", "--yes"], b"")
        .done();
    eventually("the schedule prunes", || async { !exists("ours") }).await;
    finished(&ours).await;
    assert!(exists("old") && exists("new"));
    kvstore(&ours, &["backup", "verify", target], b"").done();

    create(&ours, "ours");
    let cluster = &newest["cluster"].as_str().expect("an id")[..8];
    let prune =
        ["backup", "prune", target, "--keep-last", "1", "--cluster", cluster, "-y", "-ojson"];
    assert_eq!(kvstore(&ours, &prune, b"").json()["removed"], serde_json::json!(["old"]));
}
