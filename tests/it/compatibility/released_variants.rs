//! Tests the directories and backups of earlier releases that default settings do not write.
//!
//! `make_variants` and `make_cluster_backups` in `tests/fixtures/make` created the fixtures.

use std::path::Path;

use super::released_data::{Node, contents, scanned, start_members, unpacked};
use crate::harness::ports::free_port;
use crate::support::cli::{program, run};

/// The first release with these variants, 0.4.0, and the last release.
const RELEASES: [&str; 2] = ["94dbeff8", "f680c77a"];

#[tokio::test]
async fn sled_and_etcd_mode_nodes_open_intact() {
    for release in RELEASES {
        let directory = unpacked(&format!("{release}-variants.tar.gz"));
        for (name, setting) in
            [("sled", "kvstore.storage.engine=sled"), ("etcd", "kvstore.etcd.port=0")]
        {
            let settings = [format!("kvstore.node.id={name}"), setting.to_owned()];
            let mut node = Node::start(&directory.path().join(name), free_port(), &settings);

            let expected = scanned(&directory.path().join(format!("{name}.ndjson")));
            assert_eq!(node.documents().await, expected, "{release}: {name}");
        }
    }
}

#[tokio::test]
#[ignore = "long"]
async fn unfinished_split_completes_with_all_documents() {
    for release in RELEASES {
        let directory = unpacked(&format!("{release}-variants.tar.gz"));
        let expected = scanned(&directory.path().join("split.ndjson"));
        let mut nodes = start_members(directory.path());
        assert_eq!(nodes[0].documents().await, expected, "{release}");

        nodes[0].wait_for_shards(2, 3).await;
        for node in &mut nodes {
            assert_eq!(node.documents().await, expected, "{release}");
        }
    }
}

/// Restores the backup target `target` into a new node, and compares that node with the file `scan`.
async fn assert_restores(directory: &Path, target: &str, scan: &str, settings: &[String]) {
    let data = tempfile::tempdir().expect("a temporary directory");
    let mut node = Node::start(data.path(), free_port(), settings);
    assert!(node.documents().await.is_empty());

    let mut restore = program();
    restore.args(["backup", "restore", target, "--endpoint", &node.url()]);
    let ended = run(restore.current_dir(directory), b"");
    assert_eq!(ended.code, 0, "{target}: {}", ended.err);

    let expected = contents(scanned(&directory.join(scan)));
    assert_eq!(contents(node.documents().await), expected, "{target}");
}

/// In `points`, the base backup predates the documents.
#[tokio::test]
async fn cluster_backup_and_restore_points_restore_intact() {
    for release in RELEASES {
        println!("release {release}");
        let directory = unpacked(&format!("{release}-variants.tar.gz"));
        for target in ["full", "points"] {
            assert_restores(directory.path(), target, "source.ndjson", &[]).await;
        }
    }
}

/// Covers cluster backups 2 (plain, without leases), 3 (plain), 5 (etcd mode) and 6 (resharded).
#[tokio::test]
async fn cluster_backups_of_every_kind_of_node_restore_intact() {
    let all = ["plain", "etcd", "resharded"].as_slice();
    for (release, targets) in [("1ecc62f", &all[..1]), ("103adcfc", all), ("f680c77a", all)] {
        println!("release {release}");
        let directory = unpacked(&format!("{release}-cluster-backups.tar.gz"));
        for &target in targets {
            let settings = match target {
                "etcd" => vec!["kvstore.etcd.enabled=true".into(), "kvstore.etcd.port=0".into()],
                _ => Vec::new(),
            };
            assert_restores(directory.path(), target, &format!("{target}.ndjson"), &settings).await;
        }
    }
}
