//! Tests the directories and backups of earlier releases that default settings do not write.
//!
//! `make_variants` in `tests/fixtures/make` created the fixtures.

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

/// In `points`, the base backup predates the documents.
#[tokio::test]
async fn cluster_backup_and_restore_points_restore_intact() {
    for release in RELEASES {
        let directory = unpacked(&format!("{release}-variants.tar.gz"));
        let expected = contents(scanned(&directory.path().join("source.ndjson")));

        for target in ["full", "points"] {
            let data = tempfile::tempdir().expect("a temporary directory");
            let mut node = Node::start(data.path(), free_port(), &[]);
            assert!(node.documents().await.is_empty());

            let mut restore = program();
            restore.args(["backup", "restore", target, "--endpoint", &node.url()]);
            let ended = run(restore.current_dir(directory.path()), b"");
            assert_eq!(ended.code, 0, "{release}: {}", ended.err);
            assert_eq!(contents(node.documents().await), expected, "{release}: {target}");
        }
    }
}
