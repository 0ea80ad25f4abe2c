//! Tests StartBackup and ListBackups on a standalone node.

use std::fs;

use kvstore_net::proto::admin::{
    BeginRestoreRequest, ListBackupsRequest, ListBackupsResponse, StartBackupRequest,
    StartBackupResponse,
};
use kvstore_storage::util::time::{Clock as _, SystemClock};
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
async fn failure_is_listed_until_a_backup_succeeds() {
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

/// Sets a new schedule that keeps one backup, and waits for its first backup. Returns that backup's name.
async fn schedule(node: &TestNode, options: &str) -> String {
    let earlier = list(node).await.total;
    let line = format!("backup schedule --keep-last 1 {options}");
    kvstore(node, &["backup", "schedule", "--every", "0"], b"").done();
    kvstore(node, &line.split(' ').collect::<Vec<_>>(), b"").done();

    let has_ended = || async {
        let page = list(node).await;
        page.running.is_none() && page.total > earlier
    };
    eventually("the first backup adds to the earlier ones", has_ended).await;
    list(node).await.backups.remove(0).name
}

/// Like [`schedule`], with an interval that ends a few seconds after the first backup.
async fn schedule_before_its_turn(node: &TestNode) -> String {
    let now = || SystemClock.now().as_millis() / 1_000;
    for lead in [8, 16, 24] {
        // Intervals are aligned to the epoch, so one ends at each of its multiples.
        let ends_at = |end: u64| Some((end, (60..86_400).find(|it| end.is_multiple_of(*it))?));
        let (end, every) = (now() + lead..).find_map(ends_at).expect("most times have a divisor");

        let name = schedule(node, &format!("--every {every}s")).await;
        if now() + 3 < end {
            return name;
        }
    }
    panic!("the first backup never ended within its interval");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schedule_prunes_only_its_own_backups_and_only_in_turn() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let target = directory.path().to_str().expect("text");
    let ours = TestNode::with(&[&format!("kvstore.backup.url={target}")]).await;
    let theirs = TestNode::with(&[&format!("kvstore.backup.url={target}")]).await;
    let exists = |name: &str| directory.path().join(format!("backups/{name}.json")).exists();

    let foreign = [schedule(&theirs, "--every 31d").await, schedule(&theirs, "--every 31d").await];
    kvstore(&ours, &["backup", "create", target, "--name", "by-hand"], b"").done();
    start(&ours).await.expect("started");
    let requested = finished(&ours).await.backups.remove(0).name;
    let first = schedule(&ours, "--every 31d").await;
    let second = schedule_before_its_turn(&ours).await;
    assert!(exists(&first), "the first backup of a schedule prunes nothing");

    eventually("the regular backup prunes", || async { !exists(&first) && !exists(&second) }).await;
    finished(&ours).await;
    assert!(exists("by-hand") && exists(&requested) && foreign.iter().all(|it| exists(it)));
    kvstore(&ours, &["backup", "verify", target], b"").done();

    let created = kvstore(&theirs, &["backup", "create", target, "-o", "json"], b"").json();
    let cluster = &created["cluster"].as_str().expect("an id")[..8];
    let prune = ["backup", "prune", target, "--keep-last", "1", "--cluster", cluster, "-ojson"];
    assert_eq!(kvstore(&ours, &prune, b"").json()["removed"], serde_json::json!(foreign));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enabling_continuous_backup_after_a_mistake_keeps_the_lost_keys() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let target = directory.path().to_str().expect("text");
    let node = TestNode::with(&[&format!("kvstore.backup.url={target}")]).await;
    let run = |line: &str| kvstore(&node, &line.split(' ').collect::<Vec<_>>(), b"");
    run("put lost 1").done();
    let name = schedule(&node, "--every 31d").await;

    run("delete lost").done();
    run("backup schedule --continuous 1h --point-every 1s").done();
    eventually("the points have a base", || async {
        let windows = run(&format!("backup list {target} --windows -o json")).done();
        !windows.is_empty() && list(&node).await.running.is_none()
    })
    .await;

    run(&format!("backup restore {target} --name {name} --prefix lost")).done();
    assert_eq!(run("get lost").done(), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schedule_prunes_only_expired_backups_from_a_target_that_rejects_uploads() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let url = format!("kvstore.backup.url={}", directory.path().display());
    let node = TestNode::with(&["kvstore.storage.engine=lsm", &url]).await;
    let exists = |name: &str| directory.path().join(format!("backups/{name}.json")).exists();
    kvstore(&node, &["put", "a", "1"], b"").done();
    let first = schedule(&node, "--every 31d").await;
    let second = schedule_before_its_turn(&node).await;

    // Files in place of the directories make every upload of an SSTable fail.
    let tables = directory.path().join("tables");
    fs::remove_dir_all(&tables).expect("removed");
    fs::create_dir(&tables).expect("created");
    for prefix in 0..=u8::MAX {
        fs::write(tables.join(format!("{prefix:02x}")), "").expect("written");
    }

    eventually("the expired backup is removed", || async { !exists(&first) }).await;
    assert!(exists(&second));
}
