//! Tests that the history, quotas and pattern index of earlier releases are intact in an encrypted
//! data directory and in every kind of backup.
//!
//! `fill_features` in `tests/fixtures/make` lists the writes.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::released_data::unpacked;
use crate::harness::WAIT_TIMEOUT;
use crate::support::cli::{Ended, program, run};
use crate::support::process::Program;

/// The fixtures of releases 0.6.0 and 0.7.0.
const ARCHIVES: [&str; 2] = ["8a983eeb-features.tar.gz", "f680c77a-features.tar.gz"];

/// The settings of the fixture's node. Paths are relative to the unpacked archive.
const SETTINGS: [&str; 4] = [
    "kvstore.node.id=alone",
    "kvstore.hash-ring.shards=2",
    "kvstore.storage.data-dir=alone",
    "kvstore.storage.encryption.key-files=data.key",
];

fn kvstore(node: &Program, line: &str) -> Ended {
    run(program().args(line.split(' ')).env("KVSTORE_ENDPOINTS", &node.grpc), b"")
}

/// Runs a command that must succeed in `directory`, and ignores its warnings.
fn succeed_in(directory: &Path, line: &str) {
    let ended = run(program().args(line.split(' ')).current_dir(directory), b"");
    assert_eq!(ended.code, 0, "{line}: {}", ended.err);
}

/// Waits until a command lists `expected`, which has an array of `fields` for each row. A restored
/// node loads its policies and counts its tenants in the background.
fn wait_for_rows(node: &Program, line: &str, fields: &[&str], expected: &Value) {
    let select = |row: &str| -> Value {
        let object: Value = serde_json::from_str(row).expect("JSON");
        fields.iter().map(|field| object[*field].clone()).collect()
    };

    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let ended = kvstore(node, &format!("{line} -o json"));
        let actual: Value = String::from_utf8_lossy(&ended.out).lines().map(select).collect();
        if actual == *expected {
            return;
        }

        assert!(Instant::now() < deadline, "{line}: {actual}, expected {expected}; {}", ended.err);
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn assert_history(node: &Program) {
    let policies = json!([["config/", 9, 630_720_000, true]]);
    wait_for_rows(node, "history list", &["prefix", "versions", "keepSeconds", "ready"], &policies);

    let fields = ["version", "operation", "value", "comment", "restoredVersion"];
    let versions = json!([
        [11, "rollback", 10, "", 1],
        [10, "delete", null, "remove", null],
        [9, "put", 0, "shrink", null],
        [1, "existing", 10, "", null],
    ]);
    wait_for_rows(node, "history show config/pool", &fields, &versions);
}

fn assert_index(node: &Program) {
    let indexes = json!([["tenants/*/", ["time(/at)"], true]]);
    wait_for_rows(node, "index list", &["pattern", "fields", "ready"], &indexes);

    let keys = kvstore(node, "ls tenants/a/ --order-by at --as-time at --index times").done();
    assert_eq!(keys, "tenants/a/2\ntenants/a/1\n");
}

fn assert_quota(node: &Program) {
    let quotas = json!([["tenants/*/", 2, 1_048_576, true]]);
    wait_for_rows(node, "quota list", &["pattern", "maxKeys", "maxBytes", "ready"], &quotas);

    let fields = ["prefix", "keys", "bytes", "indexBytes", "full"];
    let tenants = json!([["tenants/a/", 2, 298, 208, true], ["tenants/b/", 1, 100, 88, false]]);
    wait_for_rows(node, "quota tenants", &fields, &tenants);

    let total = json!({"prefix": "tenants/", "keys": 3, "bytes": 102, "estimated": false});
    wait_for_rows(node, "usage tenants/", &["total"], &json!([[total]]));
}

fn assert_intact(node: &Program) {
    assert_history(node);
    assert_index(node);
    assert_quota(node);
}

/// Covers `identity.json` 6 and encrypted file 1. The node was killed with unflushed rows.
#[test]
fn encrypted_node_opens_intact_and_enforces_its_quota() {
    for directory in ARCHIVES.map(unpacked) {
        for _ in 0..2 {
            let node = Program::start(directory.path(), &SETTINGS);
            assert_intact(&node);

            let error = kvstore(&node, "put tenants/a/3 1").failed(1);
            assert!(error.contains("limit of 2 keys"), "{error}");
        }
    }
}

#[test]
fn only_the_times_after_the_upgrade_are_consistent() {
    let directory = unpacked(ARCHIVES[0]);
    let node = Program::start(directory.path(), &SETTINGS);
    assert_history(&node);
    let earliest = kvstore(&node, "history list").done();
    let earliest = earliest.split_whitespace().find(|it| it.ends_with('Z')).expect("a time");
    assert_eq!(kvstore(&node, "cluster upgrade --now").code, 0);

    let deadline = Instant::now() + WAIT_TIMEOUT;
    let read_now = || {
        let mut command = program();
        command.args(["get", "config/pool", "--at", "1s ago"]).env("KVSTORE_ENDPOINTS", &node.grpc);
        run(&mut command, b"")
    };
    while read_now().code != 0 {
        assert!(Instant::now() < deadline, "{}", read_now().err);
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(read_now().done(), "10");
    assert_history(&node);

    let error = kvstore(&node, &format!("get config/pool --at {earliest}")).failed(1);
    assert!(error.contains("the earliest possible time"), "{error}");
    let plan = kvstore(&node, &format!("rollback --prefix config/ --to-time {earliest} --dry-run"));
    assert!(plan.code == 0 && plan.err.contains("approximate"), "{}", plan.err);
}

#[test]
fn encrypted_node_copy_restores_intact() {
    for directory in ARCHIVES.map(unpacked) {
        std::fs::remove_dir_all(directory.path().join("alone")).expect("removed");

        let restore = format!("backup restore backups/copy --set {}", SETTINGS.join(" --set "));
        succeed_in(directory.path(), &restore);
        assert_intact(&Program::start(directory.path(), &SETTINGS));
    }
}

/// Covers cluster backups 7 and 8.
#[test]
fn cluster_backup_restores_intact() {
    for directory in ARCHIVES.map(unpacked) {
        succeed_in(directory.path(), "backup verify full --deep");

        let node = Program::start(directory.path(), &[]);
        succeed_in(directory.path(), &format!("backup restore full --endpoint {}", node.grpc));
        assert_intact(&node);
    }
}

/// The base backup predates a resharding and the policies, so the restore reads points of formats
/// 1 to 4.
#[test]
fn latest_restore_point_restores_intact() {
    for directory in ARCHIVES.map(unpacked) {
        succeed_in(directory.path(), "backup verify points --deep");

        let node = Program::start(directory.path(), &[]);
        let restore = format!("backup restore points --at latest --endpoint {}", node.grpc);
        succeed_in(directory.path(), &restore);
        assert_intact(&node);
    }
}
