//! A node that encrypts its data writes no plaintext backup, unless the operator chooses that.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use kvstore_net::proto::etcd::etcdserverpb::SnapshotRequest;
use kvstore_net::proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use tempfile::TempDir;

use crate::harness::ports::free_port;
use crate::support::cli::{program, run};
use crate::support::node::eventually;
use crate::support::process::Program;

const URL: &str = "kvstore.backup.url=target";
const ENCRYPTED: &str = "kvstore.storage.encryption.key-files=key";
const ALLOWED: &str = "kvstore.backup.allow-plaintext=true";

fn directory_with_key() -> TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let key = directory.path().join("key");
    fs::write(&key, rand::random::<[u8; 32]>()).expect("written");
    fs::set_permissions(key, fs::Permissions::from_mode(0o600)).expect("it exists");
    directory
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encrypted_node_is_backed_up_only_with_a_key_or_by_choice() {
    let directory = directory_with_key();
    let root = directory.path();
    let cli = |node: &Program, line: &str| {
        let mut command = program();
        run(
            command.current_dir(root).env("KVSTORE_ENDPOINTS", &node.grpc).args(line.split(' ')),
            b"",
        )
    };

    // The schedule predates the encryption, and has not yet made its first backup.
    fs::create_dir(root.join("target")).expect("created");
    fs::write(root.join("target/running"), "").expect("written");
    let node = Program::start(root, &[URL]);
    cli(&node, "put card 4111").done();
    cli(&node, "backup schedule --every 7d").done();
    node.stop();
    fs::remove_file(root.join("target/running")).expect("removed");

    let node = Program::start(root, &[URL, ENCRYPTED]);
    eventually("the alarm has the cause", || async {
        let status = String::from_utf8(cli(&node, "status -o json").out).expect("text");
        status.contains("backup_failed") && status.contains("kvstore.backup.allow-plaintext")
    })
    .await;
    for line in
        ["backup schedule --every 1d", "backup schedule --continuous 1h", "backup schedule --now"]
    {
        let error = cli(&node, line).failed(1);
        assert!(error.contains("kvstore.backup.key-file"), "{line}: {error}");
    }
    assert!(cli(&node, "backup create target").failed(1).contains("--allow-plaintext"));
    assert!(!root.join("target/backups").exists() && !root.join("target/tables").exists());

    cli(&node, "backup create sealed --key-file key").done();
    cli(&node, "backup create plain --allow-plaintext").done();
    let copy = cli(&node, "backup create -o json").json();
    let verify = format!("backup verify {}", copy["path"].as_str().expect("a path"));
    assert!(cli(&node, &verify).err.contains("is encrypted with key"));
    node.stop();

    for choice in [[URL, ALLOWED], ["kvstore.backup.url=sealed", "kvstore.backup.key-file=key"]] {
        let node = Program::start(root, &[ENCRYPTED, choice[0], choice[1]]);
        assert_eq!(cli(&node, "backup schedule --now").code, 0, "{choice:?}");
        node.stop();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encrypted_node_serves_an_etcd_snapshot_only_by_choice() {
    let directory = directory_with_key();
    for (choice, is_served) in [(URL, false), (ALLOWED, true)] {
        let port = free_port();
        let etcd = format!("kvstore.etcd.port={port}");
        let settings = ["kvstore.etcd.enabled=true", &etcd, ENCRYPTED, choice];
        let node = Program::start(directory.path(), &settings);

        let client = MaintenanceClient::connect(format!("http://127.0.0.1:{port}")).await;
        match client.expect("it listens").snapshot(SnapshotRequest::default()).await.map(drop) {
            Ok(()) => assert!(is_served),
            Err(status) => {
                assert!(!is_served && status.message().contains("allow-plaintext"), "{status}");
            }
        }
        node.stop();
    }
}
