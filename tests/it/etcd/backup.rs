//! Backups and restores in etcd mode, and restores across modes.

use std::path::Path;

use kvstore_net::proto::admin::loaded_row::Value as LoadedValue;
use kvstore_net::proto::admin::maintenance_service_client::MaintenanceServiceClient;
use kvstore_net::proto::admin::{
    BeginRestoreRequest, EndMigrationRequest, LoadEtcdRowsRequest, LoadRowsRequest, LoadedEtcdRow,
    LoadedRow, VerifyMigrationRequest,
};
use kvstore_net::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use kvstore_net::proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
};
use kvstore_net::proto::etcd::mvccpb::KeyValue;
use kvstore_storage::util::time::{Clock as _, SystemClock};
use serde_json::Value;
use tonic::Code;

use super::support::{EtcdNode, all, assert_error, delete, get, pairs, put, revision};
use crate::backup::indexes::{add_index, assert_indexed};
use crate::support::cli::{Ended, program, run};
use crate::support::node::{TestNode, eventually};

/// A negative id, which has the top bit set.
pub(super) const LEASE: i64 = -2;

/// Revisions after a restore have 13 or 14 digits.
const RESTORED: std::ops::Range<i64> = 1_000_000_000_000..100_000_000_000_000;

/// Runs a command against `node`, in `directory`.
fn cli(node: &TestNode, directory: &Path, line: &str) -> Ended {
    let mut program = program();
    program.current_dir(directory).env("KVSTORE_ENDPOINTS", node.grpc_url());
    run(program.args(line.split(' ')), b"")
}

/// Checks that a command has succeeded, with or without warnings.
#[track_caller]
fn succeeds(ended: Ended) {
    assert_eq!(ended.code, 0, "{}", ended.err);
}

/// Writes a rewritten key, a binary key, a leased key and a deleted key.
pub(super) async fn populate(etcd: &EtcdNode) {
    let grant = LeaseGrantRequest { id: LEASE, ttl: 3_600 };
    LeaseClient::new(etcd.channel().await).lease_grant(grant).await.expect("a grant");

    let mut kv = etcd.kv().await;
    for request in [
        put("app/rewritten", "1"),
        put(b"app/\xff\0", b"\xfe"),
        PutRequest { lease: LEASE, ..put("lock", "holder") },
        put("app/deleted", ""),
        put("app/rewritten", r#"{"json": true}"#),
    ] {
        kv.put(request).await.expect("a put");
    }
    kv.delete_range(delete("app/deleted", "")).await.expect("a delete");
}

/// Returns all records, and the current revision.
pub(super) async fn contents(etcd: &EtcdNode) -> (Vec<KeyValue>, i64) {
    let response = etcd.kv().await.range(all()).await.expect("a range").into_inner();
    (response.kvs, revision(response.header))
}

/// Checks that `etcd` has the `expected` records of [`populate`] and, after a restore, no history,
/// and that writes and the lease continue from them. Returns the revision at which it was found.
pub(super) async fn assert_continues(etcd: &EtcdNode, expected: &[KeyValue]) -> i64 {
    let (records, current) = contents(etcd).await;
    assert_eq!(records, expected);

    let mut kv = etcd.kv().await;
    let earlier = kv.range(RangeRequest { revision: current - 1, ..all() }).await;
    if current > RESTORED.start {
        assert_error(earlier, Code::OutOfRange, "mvcc: required revision has been compacted");
    } else {
        earlier.expect("a migration keeps the history");
    }

    kv.put(put("app/rewritten", "3")).await.expect("a put");
    let written = &kv.range(get("app/rewritten")).await.expect("a get").into_inner().kvs[0];
    assert_eq!((written.create_revision, written.mod_revision), (2, current + 1));
    assert_eq!(written.version, 3);

    let mut leases = LeaseClient::new(etcd.channel().await);
    leases.lease_revoke(LeaseRevokeRequest { id: LEASE }).await.expect("the lease exists");
    assert_eq!(kv.range(get("lock")).await.expect("a get").into_inner().count, 0);

    let historical = kv.range(RangeRequest { revision: current, ..all() }).await;
    assert_eq!(historical.expect("a range").into_inner().kvs, expected);
    current
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_restore_keeps_revisions_and_needs_etcd_mode() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let cli = |node: &TestNode, line: &str| cli(node, directory.path(), line);
    let source = EtcdNode::start().await;
    populate(&source).await;
    add_index(&source.node);
    let (saved, _) = contents(&source).await;

    assert_eq!(cli(&source.node, "backup create target --name b -o json").json()["etcd"], true);
    cli(&source.node, "backup verify target --deep").done();
    let manifest = std::fs::read_to_string(directory.path().join("target/backups/b.json"));
    assert!(manifest.expect("a manifest").contains(r#""version":5"#));

    let restored = EtcdNode::start().await;
    succeeds(cli(&restored.node, "backup restore target"));
    assert_indexed(&restored.node).await;
    assert!(RESTORED.contains(&assert_continues(&restored, &saved).await));

    // A prefix restore makes ordinary writes.
    source.kv().await.delete_range(delete("app/", "app0")).await.expect("a delete");
    succeeds(cli(&source.node, "backup restore target --prefix app/"));
    let (records, _) = contents(&source).await;
    assert_eq!(pairs(&records), pairs(&saved));
    assert!(records[0].create_revision > saved[0].mod_revision && records[0].version == 1);

    let ordinary = TestNode::start().await;
    let error = cli(&ordinary, "backup restore target").failed(1);
    assert!(error.contains("--etcd") && error.contains("--all"), "{error}");
    succeeds(cli(&ordinary, "backup restore target --all"));
    assert_eq!(cli(&ordinary, "count").done().trim(), "5");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_point_keeps_revisions() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let cli = |node: &TestNode, line: &str| cli(node, directory.path(), line);
    let url = format!("kvstore.backup.url={}/target", directory.path().display());
    let source = EtcdNode::with(&[&url]).await;
    let wait_for_point = async || {
        let started = SystemClock.now().as_millis();
        eventually("a restore point is written", || async {
            // An idle cluster writes no points.
            source.kv().await.put(put("heartbeat", "1")).await.expect("a put");
            let windows = cli(&source.node, "backup list target --windows -o json").done();
            let last = windows.lines().last().and_then(|it| serde_json::from_str::<Value>(it).ok());
            last.is_some_and(|window| window["lastMs"].as_u64() > Some(started))
        })
        .await;
    };

    populate(&source).await;
    cli(&source.node, "put only-in-base 1").done();
    for key in ["large/1", "large/2"] {
        source.kv().await.put(put(key, vec![7; 100_000])).await.expect("a put");
    }
    cli(&source.node, "backup schedule --every 7d --continuous 1h --point-every 1s").done();
    wait_for_point().await;

    cli(&source.node, "delete only-in-base").done();
    source.kv().await.delete_range(delete("large/", "large0")).await.expect("a large delete");
    for request in [put("later", "1"), PutRequest { lease: LEASE, ..put("later", "2") }] {
        source.kv().await.put(request).await.expect("a put");
    }
    // A snapshot may precede its point's time, so only the second point is certain.
    wait_for_point().await;
    wait_for_point().await;

    let restored = EtcdNode::start().await;
    succeeds(cli(&restored.node, "backup restore target --at latest"));

    // The heartbeat is the only key that changed while the points were written.
    let (mut saved, _) = contents(&source).await;
    let heartbeat = restored.kv().await.range(get("heartbeat")).await.expect("a get").into_inner();
    let position = saved.iter().position(|record| record.key == "heartbeat").expect("a heartbeat");
    saved[position] = heartbeat.kvs[0].clone();
    assert!(RESTORED.contains(&assert_continues(&restored, &saved).await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_copy_keeps_revisions() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let cli = |node: &TestNode, line: &str| cli(node, directory.path(), line);
    let mut etcd =
        EtcdNode::with(&[&format!("kvstore.backup.dir={}", directory.path().display())]).await;
    populate(&etcd).await;
    let (saved, _) = contents(&etcd).await;

    cli(&etcd.node, "backup create --name copy").done();
    etcd.node.stop().await;
    std::fs::remove_dir_all(etcd.node.data()).expect("the data is removed");

    let mut restore = program();
    restore.current_dir(directory.path()).args(["backup", "restore", "copy", "--data-dir"]);
    run(restore.arg(etcd.node.data()), b"").done();

    etcd.node.open().await;
    assert!(RESTORED.contains(&assert_continues(&etcd, &saved).await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordinary_backup_is_restored_only_without_ttls_and_wide_characters() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let cli = |node: &TestNode, line: &str| cli(node, directory.path(), line);
    let ordinary = TestNode::start().await;
    let etcd = EtcdNode::start().await;
    cli(&ordinary, "put caf\u{e9} 1").done();

    for (key, options, cause) in [("z", " --ttl 1h", "has a TTL"), ("\u{100}", "", "U+00FF")] {
        cli(&ordinary, &format!("put {key} 1{options}")).done();
        cli(&ordinary, "backup create target").done();
        cli(&ordinary, &format!("delete {key}")).done();

        for line in ["backup restore target", "backup restore target --all"] {
            let error = cli(&etcd.node, line).failed(1);
            assert!(error.contains(cause), "{error}");
            assert_eq!(contents(&etcd).await, (Vec::new(), 1));
        }
    }

    cli(&ordinary, "backup create target").done();
    succeeds(cli(&etcd.node, "backup restore target"));
    let (records, current) = contents(&etcd).await;
    assert_eq!(pairs(&records), r"caf\xe9=1");
    assert_eq!((records[0].create_revision, records[0].version), (records[0].mod_revision, 1));
    assert!(RESTORED.contains(&current));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_validates_loaded_rows() {
    let etcd = EtcdNode::start().await;
    let mut admin = etcd.node.admin().await;
    let mut maintenance = MaintenanceServiceClient::new(etcd.node.channel().await);
    let begun = admin.begin_restore(BeginRestoreRequest::default()).await;
    let run = begun.expect("an empty cluster").into_inner().run;

    let value = Some(LoadedValue::Raw("v".into()));
    let row = LoadedRow { key: "k".into(), value, version: 5, lives_ms: None, lease: None };
    let load = |row: LoadedRow, create_revision, writes| {
        let mut loaded = LoadedEtcdRow::default();
        (loaded.row, loaded.create_revision, loaded.writes) = (Some(row), create_revision, writes);
        let mut request = LoadEtcdRowsRequest::default();
        (request.run, request.rows) = (run, vec![loaded]);
        request
    };

    let expiring = LoadedRow { lives_ms: Some(1_000), ..row.clone() };
    for invalid in [expiring, LoadedRow { key: "\u{100}".into(), ..row.clone() }] {
        maintenance.load_etcd_rows(load(invalid.clone(), 5, 1)).await.expect_err("an invalid row");
        let request = LoadRowsRequest { run, rows: vec![invalid], ..LoadRowsRequest::default() };
        let status = admin.load_rows(request).await.expect_err("an invalid row");
        assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
    }
    for (create_revision, writes) in [(0, 1), (6, 1), (5, 0)] {
        let status = maintenance.load_etcd_rows(load(row.clone(), create_revision, writes)).await;
        assert_eq!(status.expect_err("invalid metadata").code(), Code::InvalidArgument);
    }

    let leased = LoadedRow { lease: Some(7), ..row };
    maintenance.load_etcd_rows(load(leased, 2, 2)).await.expect("a valid row");
    for (revision, keys, expected) in
        [(5, 2, "1 keys were loaded"), (4, 1, "revision 5"), (5, 1, "lease 0000000000000007")]
    {
        let mut request = VerifyMigrationRequest::default();
        (request.run, request.revision, request.keys) = (run, revision, keys);
        let response = maintenance.verify_migration(request).await.expect("a verdict").into_inner();
        assert!(response.difference.contains(expected), "{response:?}");
    }

    let mut end = EndMigrationRequest::default();
    (end.run, end.revision) = (run, 1);
    let status = maintenance.end_migration(end).await.expect_err("revision 1 is used");
    assert!(status.message().contains("revisions never decrease"), "{status}");
}
