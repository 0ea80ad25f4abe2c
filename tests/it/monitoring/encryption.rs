//! Tests what `status`, `doctor` and `config` report about encryption at rest.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::WAIT_TIMEOUT;
use crate::harness::ports::free_port;
use crate::support::cli::{Ended, program, run};
use crate::support::process::Program;

const OLD_KEY: &str = "kvstore.storage.encryption.key-files=old";
const BOTH_KEYS: &str = "kvstore.storage.encryption.key-files=new,old";

fn write_key(path: &Path, seed: u64, mode: u32) {
    fs::write(path, StdRng::seed_from_u64(seed).random::<[u8; 32]>()).expect("written");
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("it exists");
}

fn directory_with_keys() -> TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    write_key(&directory.path().join("old"), 1, 0o600);
    write_key(&directory.path().join("new"), 2, 0o600);
    directory
}

fn cli(node: &Program, root: &Path, args: &[&str]) -> Ended {
    run(program().args(args).env("KVSTORE_ENDPOINTS", &node.grpc).current_dir(root), b"")
}

/// Waits for a line of `status` that contains both `key` and `verdict`.
fn wait_for_status(node: &Program, root: &Path, key: &str, verdict: &str) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let status = cli(node, root, &["status"]).done();
        if status.lines().any(|line| line.contains(key) && line.contains(verdict)) {
            return;
        }
        assert!(Instant::now() < deadline, "no line has {key:?} and {verdict:?}:\n{status}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Returns the names of the findings about encryption.
fn findings(node: &Program, root: &Path, setting: &str) -> Vec<String> {
    let ended = cli(node, root, &["doctor", "-o", "json", "--set", setting]);
    let report: Value = serde_json::from_slice(&ended.out).expect("JSON");

    let findings = report["findings"].as_array().expect("a list");
    let names = findings.iter().map(|finding| finding["name"].as_str().expect("a name").to_owned());
    names.filter(|name| name.starts_with("plaintext_") || name.starts_with("key_")).collect()
}

#[test]
fn doctor_reports_what_stays_unprotected_once_a_node_encrypts() {
    let directory = directory_with_keys();
    let root = directory.path();
    let target = format!("kvstore.backup.url={}", root.join("target").display());

    let node = Program::start(root, &[&target]);
    cli(&node, root, &["put", "a", "1"]).done();
    cli(&node, root, &["backup", "create"]).done();
    assert!(!cli(&node, root, &["status"]).done().contains("encryption"));
    assert_eq!(cli(&node, root, &["status", "-o", "json"]).json().get("encryption"), None);
    assert_eq!(findings(&node, root, &target), [""; 0]);
    node.stop();

    let node = Program::start(root, &[&target, OLD_KEY]);
    wait_for_status(&node, root, "plaintext", "in use by node copies");
    let exposed = ["plaintext_copies", "plaintext_backups", "plaintext_connections"];
    assert_eq!(findings(&node, root, OLD_KEY), exposed);

    let misplaced = "kvstore.storage.encryption.key-files=plaintext,data/key,missing";
    write_key(&root.join("data/key"), 3, 0o644);
    assert_eq!(
        findings(&node, root, misplaced)[3..],
        ["key_mode", "key_in_data", "key_unreadable"]
    );
}

#[test]
fn key_is_removable_only_if_no_node_needs_it_and_none_is_silent() {
    let directory = directory_with_keys();
    let root = directory.path();
    let start = |id: &str, settings: &[&str]| {
        let name = format!("kvstore.node.id={id}");
        let data = format!("kvstore.storage.data-dir={id}");
        let port = format!("kvstore.grpc.port={}", free_port());
        let own = ["kvstore.node.host=127.0.0.1", &name, &data, &port];
        Program::start(root, &[&own, settings].concat())
    };

    let first = start("n1", &[BOTH_KEYS]);
    wait_for_status(&first, root, "old)", "0 B of data; can be removed");

    let join = format!("kvstore.cluster.join={}", first.grpc.trim_start_matches("http://"));
    let second = start("n2", &[OLD_KEY, &join]);
    wait_for_status(&first, root, "old)", "active on n2");

    second.signal(Signal::STOP);
    wait_for_status(&first, root, "old)", "keep it until all nodes respond");

    let state = cli(&first, root, &["status", "-o", "json"]).json()["encryption"].take();
    assert_eq!(state["keys"][0]["nodes"], json!(["n1"]));
    assert_eq!(state["keys"][1]["state"], "unknown");
    assert_eq!(state["silent"][0]["node"], "n2");
}

#[test]
fn interrupted_copy_is_removed_or_reported() {
    let directory = directory_with_keys();
    let root = directory.path();
    let node = Program::start(root, &[]);
    cli(&node, root, &["put", "a", "1"]).done();
    for name in ["own", "edited"] {
        cli(&node, root, &["backup", "create", "--name", name]).done();
    }
    node.stop();

    // This is what a kill before the final rename leaves. The node never deletes a foreign file.
    let leftovers = ["own", "edited"].map(|name| {
        let leftover = root.join(format!("backups/.{name}.unfinished"));
        fs::rename(root.join("backups").join(name), &leftover).expect("renamed");
        leftover
    });
    fs::write(leftovers[1].join("notes"), "").expect("written");

    let node = Program::start(root, &[OLD_KEY]);
    assert_eq!(leftovers.map(|it| it.exists()), [false, true]);
    wait_for_status(&node, root, "plaintext", "in use by node copies");
}

#[test]
fn key_that_is_not_random_is_reported() {
    let directory = directory_with_keys();
    let root = directory.path();
    fs::write(root.join("old"), [0; 32]).expect("written");

    let node = Program::start(root, &[OLD_KEY]);
    assert!(node.log().contains("old repeats a few byte values"), "{}", node.log());
    wait_for_status(&node, root, "alarm", "should be 32 random bytes");
}

/// The chart checks new settings with this command before it restarts a pod.
#[test]
fn config_rejects_a_missing_key_file() {
    let directory = directory_with_keys();
    let config =
        || run(program().args(["config", "--set", BOTH_KEYS]).current_dir(&directory), b"");
    config().done();

    fs::remove_file(directory.path().join("old")).expect("removed");
    let ended = config();
    assert!(ended.code != 0 && ended.err.contains("key-files"), "{}", ended.err);
}
