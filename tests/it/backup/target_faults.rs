//! Backups with corrupt files, and a target that rejects uploads.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::commands::files;
use crate::support::cli::{Ended, kvstore, program, run};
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
        corrupt_tables(&self.target.path().join("tables"))
    }
}

/// Flips a bit in every SSTable below `directory` in place, and returns their paths.
fn corrupt_tables(directory: &Path) -> Vec<PathBuf> {
    let mut tables = files(directory);
    tables.retain(|file| file.extension().is_some_and(|it| it == "sst"));
    assert!(!tables.is_empty(), "{} has tables", directory.display());

    for table in &tables {
        let mut content = fs::read(table).expect("read");
        content[0] ^= 1;
        fs::write(table, content).expect("written");
    }
    tables
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_reads_the_contents_by_default() {
    let fixture = Fixture::start().await;
    fixture.corrupt_tables();

    for command in ["backup verify TARGET", "backup verify TARGET --deep"] {
        let verified = fixture.run(command);
        assert!(verified.code == 1 && verified.err.contains("CORRUPTION"), "{}", verified.err);
    }
    assert!(fixture.run("backup verify TARGET --quick").done().contains("files are present"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manifest_of_a_later_release_is_not_corrupt() {
    let fixture = Fixture::start().await;
    let json = r#"{"version":1000}"#;
    let manifest = format!("{json}\n{:08x}\n", crc32c::crc32c(json.as_bytes()));
    fs::write(fixture.target.path().join("backups/later.json"), manifest).expect("written");

    let verified = fixture.run("backup verify TARGET");
    assert!(verified.code == 1 && verified.err.contains("unsupported format"), "{}", verified.err);
    assert!(!verified.err.to_lowercase().contains("corrupt"), "{}", verified.err);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_manifest_makes_the_operator_choose_older_data() {
    let fixture = Fixture::start().await;
    fixture.run("backup create TARGET --name second").done();
    fs::write(fixture.target.path().join("backups/second.json"), "corrupt").expect("written");

    let error = fixture.run("backup restore TARGET --newest --prefix a --to b").failed(1);
    assert!(error.contains("CORRUPTION") && error.contains("--name"), "{error}");
    fixture.run("backup restore TARGET --name first --prefix a --to b").done();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_copy_shares_no_table_with_its_source_or_a_restored_node() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let setting = format!("kvstore.backup.dir={}", root.path().display());
    let mut node = TestNode::with(&["kvstore.storage.engine=lsm", &setting]).await;
    kvstore(&node, &["put", "a", "1"], b"").done();
    kvstore(&node, &["backup", "create", "--name", "copy"], b"").done();
    node.stop().await;
    let offline = |line: &str| run(program().current_dir(root.path()).args(line.split(' ')), b"");

    corrupt_tables(&node.data());
    offline("backup verify copy").done();

    offline("backup restore copy --set kvstore.storage.data-dir=restored").done();
    corrupt_tables(&root.path().join("restored"));
    offline("backup verify copy").done();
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
