//! Guarantees that hold across every kind of restore: versions are never reused, retried writes are
//! applied once, and files of other programs are never removed.

use std::fs;
use std::path::Path;

use kvstore_net::proto::admin::loaded_row::Value as LoadedValue;
use kvstore_net::proto::admin::{
    BeginRestoreRequest, EndRestoreRequest, LoadRowsRequest, LoadedRow,
};
use kvstore_net::proto::v1::{
    AddOperation, GrantLeaseRequest, Operation, PutRequest, RevokeLeaseRequest, TxnRequest,
    TxnResponse, operation,
};

use super::indexes::{add_index, assert_adopted};
use crate::support::cli::{Ended, kvstore, program, run};
use crate::support::node::{TestNode, get, put, reason, text};

/// Enough keys for a cross-shard transaction.
const COUNTERS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

fn path_text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// Starts a node with `shards` shards that writes its single-node backups into `copies`.
async fn start(shards: u32, copies: &Path) -> TestNode {
    let count = format!("kvstore.hash-ring.shards={}", if shards == 1 { 16 } else { shards });
    let split = format!("kvstore.hash-ring.split-at-start={}", shards > 1);
    TestNode::with(&[&count, &split, &format!("kvstore.backup.dir={}", copies.display())]).await
}

async fn put_version(node: &TestNode, key: &str) -> u64 {
    node.client().await.put(put(key, "0")).await.expect("stored").into_inner().version
}

/// Writes `key`, checks that the new version is larger than `newest`, and stores the new version in
/// `newest`.
async fn assert_version_grows(node: &TestNode, key: &str, newest: &mut u64) {
    let version = put_version(node, key).await;
    assert!((*newest + 1..1 << 53).contains(&version), "version {version} follows {newest}");
    let stale = PutRequest { if_version: Some(*newest), ..put(key, "1") };
    let rejected = node.client().await.put(stale).await.expect_err("the condition is stale");
    assert_eq!(reason(&rejected), "VERSION_MISMATCH");
    *newest = version;
}

async fn add(node: &TestNode, keys: &[&str], id: &str) -> TxnResponse {
    let add = |key: &&str| Operation {
        kind: Some(operation::Kind::Add(AddOperation {
            key: (*key).to_owned(),
            by: 1,
            ..Default::default()
        })),
    };
    let operations = keys.iter().map(add).collect();
    let txn = TxnRequest { operations, request_id: Some(id.to_owned()), ..TxnRequest::default() };
    node.client().await.txn(txn).await.expect("applied").into_inner()
}

async fn value(node: &TestNode, key: &str) -> String {
    text(node.client().await.get(get(key)).await.expect("found").into_inner().content)
}

fn restore_copy(copy: &Path, data: &Path, shards: u32) -> Ended {
    let shards = format!("kvstore.hash-ring.shards={shards}");
    let restore = ["backup", "restore", path_text(copy), "--data-dir", path_text(data)];
    run(program().args(restore).args(["--set", &shards]), b"")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_copy_keeps_request_ids_and_reuses_no_version() {
    let copies = tempfile::tempdir().expect("a temporary directory");
    let mut node = start(4, copies.path()).await;
    let first = add(&node, &["hits"], "once").await;
    kvstore(&node, &["backup", "create", "--name", "copy"], b"").done();
    // Write keys after the backup. Most of them belong to shards that are empty in the backup.
    let mut newest = Vec::new();
    for key in COUNTERS {
        newest.push(put_version(&node, key).await);
    }
    for _ in 0..2 {
        node.stop().await;
        fs::remove_dir_all(node.data()).expect("removable");
        restore_copy(&copies.path().join("copy"), &node.data(), 4).done();
        node.open().await;
        for (key, newest) in COUNTERS.into_iter().zip(&mut newest) {
            assert_version_grows(&node, key, newest).await;
        }
        assert_eq!(add(&node, &["hits"], "once").await, first);
        assert_eq!(value(&node, "hits").await, "1");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_copy_keeps_leases_and_indexes() {
    let copies = tempfile::tempdir().expect("a temporary directory");
    let mut node = start(4, copies.path()).await;
    let grant = GrantLeaseRequest { ttl: 3_600, request_id: None };
    let id = node.client().await.grant_lease(grant).await.expect("granted").into_inner().id;
    for key in COUNTERS {
        node.client()
            .await
            .put(PutRequest { lease: Some(id), ..put(key, "1") })
            .await
            .expect("stored");
    }
    add_index(&node);
    kvstore(&node, &["backup", "create", "--name", "copy"], b"").done();
    node.stop().await;
    fs::remove_dir_all(node.data()).expect("removable");

    let copy = copies.path().join("copy");

    restore_copy(&copy, &node.data(), 4).done();
    node.open().await;
    assert_adopted(&node).await;
    let mut client = node.client().await;
    assert_eq!(client.get(get("a")).await.expect("found").into_inner().lease, Some(id));
    assert!(
        client.revoke_lease(RevokeLeaseRequest { id }).await.expect("done").into_inner().revoked
    );
    for key in COUNTERS {
        assert_eq!(reason(&client.get(get(key)).await.expect_err("deleted")), "KEY_NOT_FOUND");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_kind_of_restore_reuses_a_version() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let place = path_text(root.path());
    let mut node = TestNode::start().await;
    put_version(&node, "k").await;
    // The second backup is of a restored cluster.
    for name in ["first", "second"] {
        kvstore(&node, &["backup", "create", place, "--name", name], b"").done();
        let mut newest = put_version(&node, "k").await;
        for options in [&[][..], &[], &["--give-up"], &["--prefix", "k"]] {
            node.stop().await;
            node = TestNode::start().await;
            let restore = [&["backup", "restore", place, "--name", name], options].concat();
            kvstore(&node, &restore, b"").done();
            assert_version_grows(&node, "k", &mut newest).await;
        }
    }
}

/// The steps that `docs/operations.md` gives for salvaging a node that has no backup.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restoring_an_empty_backup_raises_the_versions() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let node = TestNode::start().await;
    kvstore(&node, &["backup", "create", path_text(root.path())], b"").done();
    let restored = kvstore(&node, &["backup", "restore", path_text(root.path())], b"");
    assert!(
        restored.code == 0 && restored.err.contains("the backup has no keys"),
        "{}",
        restored.err
    );
    assert_version_grows(&node, "k", &mut 1_000_000_000_000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prefix_restore_warns_if_the_versions_are_behind() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let place = path_text(root.path());
    let (source, target) = (TestNode::start().await, TestNode::start().await);
    for node in [&source, &source, &target] {
        put_version(node, "k").await;
    }
    kvstore(&source, &["backup", "create", place], b"").done();
    let restore = ["backup", "restore", place, "--prefix", "k", "--existing", "replace"];
    let restored = kvstore(&target, &restore, b"");
    assert!(
        restored.code == 0 && restored.err.contains("lower than those in the backup"),
        "{}",
        restored.err
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_are_applied_once_after_a_restore() {
    for (from, targets) in [(1, [1, 4]), (4, [1, 3]), (3, [3, 8])] {
        let root = tempfile::tempdir().expect("a temporary directory");
        let place = path_text(root.path());
        let write = async |node: &TestNode| {
            let put = PutRequest { request_id: Some("put".to_owned()), ..put("k", "1") };
            let put = node.client().await.put(put).await.expect("stored").into_inner();
            (put, add(node, &["hits"], "one key").await, add(node, &COUNTERS, "many keys").await)
        };
        let source = start(from, root.path()).await;
        let first = write(&source).await;
        put_version(&source, "k").await;
        kvstore(&source, &["backup", "create", place], b"").done();
        for to in targets {
            let target = start(to, root.path()).await;
            kvstore(&target, &["backup", "restore", place], b"").done();
            assert_eq!(write(&target).await, first, "from {from} shards to {to}");
            assert_eq!(value(&target, "k").await, "0", "from {from} shards to {to}");
            for key in COUNTERS.into_iter().chain(["hits"]) {
                assert_eq!(value(&target, key).await, "1", "{key} from {from} shards to {to}");
            }
        }
    }
}

/// Resumes a restore that an earlier release began. Earlier releases send the same chunks of
/// documents under the same backup fingerprint, but no request ids, so the resumed restore must
/// still load the request ids.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resumed_restore_of_an_earlier_release_gets_the_request_ids() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let place = path_text(root.path());
    let source = TestNode::start().await;
    let first = add(&source, &["hits"], "once").await;
    kvstore(&source, &["backup", "create", place, "--name", "one"], b"").done();

    let target = TestNode::start().await;
    let mut admin = target.admin().await;
    let manifest = fs::read(root.path().join("backups/one.json")).expect("readable");
    let begin = BeginRestoreRequest {
        fingerprint: crc32c::crc32c(&manifest).wrapping_add(1),
        ..Default::default()
    };
    let run = admin.begin_restore(begin).await.expect("it is empty").into_inner().run;
    // Load a value that differs from the backup, to show that the resumed restore does not send
    // this chunk again.
    let marker = Some(LoadedValue::Json("41".into()));
    let rows =
        vec![LoadedRow { key: "hits".into(), value: marker, version: 1, ..LoadedRow::default() }];
    admin
        .load_rows(LoadRowsRequest { run, slice: 0, number: 0, rows, leases: Vec::new() })
        .await
        .expect("stored");
    let overflow = EndRestoreRequest { run, last_version: u64::MAX, give_up: false };
    assert_eq!(
        reason(&admin.end_restore(overflow).await.expect_err("too large")),
        "INVALID_REQUEST"
    );

    // Earlier releases paused TTLs, and a restore that counts them starts over.
    kvstore(&target, &["backup", "restore", place, "--pause-ttls"], b"").done();
    assert_eq!(add(&target, &["hits"], "once").await, first);
    assert_eq!(value(&target, "hits").await, "41");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overlapping_starts_of_one_restore_share_an_attempt() {
    let target = TestNode::start().await;
    let admin = target.admin().await;
    let begin = async |_| {
        let request = BeginRestoreRequest { fingerprint: 7, supports_key_groups: true };
        admin.clone().begin_restore(request).await.expect("it is empty").into_inner().run
    };

    let runs = futures::future::join_all((0..4).map(begin)).await;
    assert_eq!(runs, [runs[0]; 4]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prune_removes_leftovers_of_every_engine_and_nothing_else() {
    for engine in ["lsm", "sled", "memory"] {
        let root = tempfile::tempdir().expect("a temporary directory");
        let (place, backups) = (path_text(root.path()), root.path().join("backups"));
        let dump = backups.join("postgres/dump.sql");
        fs::create_dir_all(backups.join("postgres")).expect("writable");
        fs::write(&dump, "create table").expect("writable");
        let node = TestNode::with(&[&format!("kvstore.storage.engine={engine}")]).await;
        for name in ["interrupted", "complete"] {
            put_version(&node, name).await;
            kvstore(&node, &["backup", "create", place, "--name", name], b"").done();
        }
        fs::remove_file(backups.join("interrupted.json")).expect("removable");
        kvstore(&node, &["backup", "prune", place, "--keep-last", "5"], b"").done();
        assert!(dump.exists() && !backups.join("interrupted").exists(), "{engine}");
        kvstore(&node, &["backup", "verify", place, "--deep"], b"").done();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_keeps_a_foreign_directory_called_recovery() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let node = start(1, root.path()).await;
    kvstore(&node, &["backup", "create", "--name", "copy"], b"").done();
    let (data, codes) = (root.path().join("srv"), root.path().join("srv/recovery/codes"));
    fs::create_dir_all(&codes).expect("writable");
    let rejected = restore_copy(&root.path().join("copy"), &data, 16).failed(1);
    assert!(rejected.contains("is not empty") && codes.exists(), "{rejected}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_keeps_foreign_files_below_snapshots() {
    for engine in ["lsm", "memory"] {
        let mut node = TestNode::with(&[&format!("kvstore.storage.engine={engine}")]).await;
        node.stop().await;
        let directory = node.data().join("snapshots/backup");
        fs::create_dir_all(&directory).expect("writable");
        fs::write(directory.join("monday.tar"), "archive").expect("writable");
        node.open().await;
        assert!(directory.join("monday.tar").exists(), "{engine}");
    }
}
