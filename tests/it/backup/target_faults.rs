//! Backups into a target that has corrupt files or rejects uploads.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;

use super::commands::files;
use crate::support::cli::{Ended, kvstore};
use crate::support::node::TestNode;

/// A node with one key, and its target with the backup `first`.
struct Fixture {
    node: TestNode,
    target: TempDir,
}

impl Fixture {
    async fn start() -> Self {
        let target = tempfile::tempdir().expect("a temporary directory");
        let url = format!("kvstore.backup.url={}", target.path().display());
        let node = TestNode::with(&["kvstore.storage.engine=lsm", &url]).await;

        let fixture = Self { node, target };
        fixture.run("put a 1").done();
        fixture.run("backup create TARGET --name first").done();
        fixture
    }

    fn run(&self, line: &str) -> Ended {
        let target = self.target.path().to_str().expect("text");
        let words = line.split(' ').map(|word| if word == "TARGET" { target } else { word });
        kvstore(&self.node, &words.collect::<Vec<_>>(), b"")
    }

    /// Flips a bit in every SSTable of the target, and returns their paths.
    fn corrupt_tables(&self) -> Vec<PathBuf> {
        let tables = files(&self.target.path().join("tables"));
        for table in &tables {
            let mut content = fs::read(table).expect("read");
            content[0] ^= 1;
            fs::write(table, content).expect("written");
        }
        tables
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_backup_does_not_reuse_a_corrupt_table() {
    for command in ["backup create TARGET", "backup schedule --now"] {
        let fixture = Fixture::start().await;
        fixture.corrupt_tables();

        let created = fixture.run(command);
        assert_eq!(created.code, 0, "{}", created.err);

        fixture.run("backup restore TARGET --prefix a --to b").done();
        assert_eq!(fixture.run("get b").done(), "1");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advice_of_verify_heals_a_target_whose_tables_the_cluster_no_longer_has() {
    let mut fixture = Fixture::start().await;
    let tables = fixture.corrupt_tables();
    fixture.node = TestNode::start().await;

    let advice = fixture.run("backup verify TARGET --deep").err;
    assert!(advice.contains("remove the corrupt files and create a new backup"), "{advice}");
    for table in tables {
        fs::remove_file(table).expect("removed");
    }
    fixture.run("backup create TARGET").done();

    let advice = fixture.run("backup verify TARGET --deep").err;
    assert!(advice.contains("backups: first") && advice.contains("backups/NAME.json"), "{advice}");
    fs::remove_file(fixture.target.path().join("backups/first.json")).expect("removed");
    fixture.run("backup verify TARGET --deep").done();
}
