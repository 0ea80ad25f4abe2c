//! Secondary indexes in backups and restores.

use kvstore_net::proto::v1::query_service_client::QueryServiceClient;
use kvstore_net::proto::v1::{Index, ListIndexesRequest};
use serde_json::{Value, json};

use super::commands::SPLIT;
use crate::support::cli::{Ended, kvstore, program, run};
use crate::support::node::{TestNode, eventually};

const CREATE: &str = "index create by-rank --prefix ranked/ --fields rank";

/// The keys that [`add_index`] stores, ordered by their rank.
const RANKED: [&str; 3] = ["ranked/c", "ranked/a", "ranked/b"];

fn cli(node: &TestNode, line: &str) -> Ended {
    kvstore(node, &line.split(' ').collect::<Vec<_>>(), b"")
}

/// Runs a command that must succeed, and that may report its progress.
#[track_caller]
pub(super) fn succeed(node: &TestNode, line: &str) {
    let ended = cli(node, line);
    assert_eq!(ended.code, 0, "{line}: {}", ended.err);
}

async fn list(node: &TestNode) -> Vec<Index> {
    let mut client = QueryServiceClient::new(node.channel().await);
    client.list_indexes(ListIndexesRequest::default()).await.expect("a list").into_inner().indexes
}

/// Stores three documents, and creates an index of them.
pub(crate) fn add_index(node: &TestNode) {
    for (rank, key) in RANKED.into_iter().enumerate() {
        succeed(node, &format!("put {key} {}", json!({ "rank": rank })));
    }
    succeed(node, CREATE);
}

/// Checks that the index of [`add_index`] is the only one, is ready, and matches the documents.
pub(crate) async fn assert_indexed(node: &TestNode) {
    let indexes = list(node).await;
    let states: Vec<_> = indexes.iter().map(|index| (index.name.as_str(), index.ready)).collect();
    assert_eq!(states, [("by-rank", true)]);

    let lines = cli(node, "scan ranked/ --order-by rank").done();
    let key = |line| serde_json::from_str::<Value>(line).expect("JSON")["key"].clone();
    assert_eq!(lines.lines().map(key).collect::<Vec<_>>(), RANKED);
    succeed(node, "cluster check");
}

/// Like [`assert_indexed`], for a new cluster that has yet to adopt the indexes of its shards.
pub(crate) async fn assert_adopted(node: &TestNode) {
    eventually("the index is adopted", || async { list(node).await.iter().any(|it| it.ready) })
        .await;
    assert_indexed(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_restore_recreates_the_indexes_that_the_cluster_accepts() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let target = directory.path().display();
    let mut source = TestNode::start().await;
    add_index(&source);
    succeed(
        &source,
        "index create by-tenant --prefix t: --fields a,nocase(each(/b/0)),-c --segments 2 --delimiter :",
    );
    succeed(&source, &format!("backup create {target} --name b"));
    succeed(&source, &format!("backup verify {target} --deep"));
    let restore = format!("backup restore {target}");

    // Release 0.3.0 reads this version, and restores the documents.
    let manifest = std::fs::read_to_string(directory.path().join("backups/b.json"));
    assert!(manifest.expect("a manifest").contains(r#""version":2"#));

    let split = TestNode::with(&SPLIT).await;
    let plan = cli(&split, &format!("{restore} --dry-run")).done();
    assert_eq!(plan, "b: would restore 3 keys, 2 indexes\n");
    assert_eq!(list(&split).await, []);
    assert_eq!(cli(&split, &restore).done(), "b: restored 3 keys, 2 indexes\n");

    let definition = |it: Index| (it.name, it.prefix, it.fields, it.segments, it.delimiter);
    let definitions = async |node| list(node).await.into_iter().map(definition).collect::<Vec<_>>();
    assert_eq!(definitions(&split).await, definitions(&source).await);
    succeed(&split, "index drop by-tenant");
    assert_indexed(&split).await;

    // A rejected restore creates no index, and a prefix restore maintains the existing one.
    assert!(cli(&split, &restore).failed(1).contains("holds keys"));
    succeed(&split, "delete ranked/a");
    succeed(&split, &format!("{restore} --all --existing keep"));
    assert_indexed(&split).await;

    let conflicting = TestNode::start().await;
    succeed(&conflicting, "index create by-rank --prefix ranked/ --fields other");
    let Ended { code, out, err } = cli(&conflicting, &format!("{restore} -o json"));
    assert_eq!(code, 0, "{err}");
    assert!(err.contains("not restored: index by-rank") && err.contains(CREATE), "{err}");

    let report: Value = serde_json::from_slice(&out).expect("JSON");
    assert_eq!(report["indexes"], 1);
    assert_eq!(report["leftOut"], json!(["indexes"]));
    assert_eq!(cli(&conflicting, "count").done().trim(), "3");
    succeed(&conflicting, "cluster check");
    assert_eq!(list(&conflicting).await[0].fields, ["/other"]);

    source.stop().await;
    let dump = run(program().args(["engine", "dump"]).arg(source.data()), b"").done();
    assert_eq!(dump.lines().count(), RANKED.len(), "{dump}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_keeps_the_pattern_of_an_index() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let target = directory.path().display();
    let source = TestNode::start().await;
    succeed(&source, r#"put t:a:o:1 {"at":"2027-01-01T09:00:00Z"}"#);
    succeed(&source, r#"put t:a:o:2 {"at":"2027-01-01T10:00:00+02:00"}"#);
    succeed(&source, "index create i --pattern t:*:o: --delimiter : --fields time(at)");
    succeed(&source, &format!("backup create {target}"));
    let restore = format!("backup restore {target}");

    let split = TestNode::with(&SPLIT).await;
    succeed(&split, &restore);
    assert_eq!(list(&split).await[0].pattern, "t:*:o:");
    assert_eq!(cli(&split, "ls t:a:o: --order-by at --as-time at").done(), "t:a:o:2\nt:a:o:1\n");
    succeed(&split, "cluster check");
}
