//! A restore of a key range, with which the console undoes a range delete.

use super::{cli, contents, warned};
use crate::support::node::TestNode;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_of_a_range_changes_only_the_keys_within_its_bounds() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let target = directory.path().display();
    let node = TestNode::start().await;
    let restore = |options: &str| cli(&node, &format!("backup restore {target} {options}"));
    let keys = || contents(&node).into_iter().map(|it| it.0).collect::<Vec<_>>();
    cli(&node, "txn --put a/1=1 --put a/2=1 --put a/3=1 --put b/1=1").done();
    cli(&node, &format!("backup create {target}")).done();
    cli(&node, "delete --all --yes").done();
    cli(&node, "txn --put a/0=1 --put a/25=1 --put a/4=1").done();

    warned(restore("--start a/2 --end a/3 --existing exact --yes"));
    assert_eq!(keys(), ["a/0", "a/2", "a/4"]);
    warned(restore("--prefix a/ --start a/3 --existing keep"));
    assert_eq!(keys(), ["a/0", "a/2", "a/3", "a/4"]);
    // The default policy finds no existing key within the bounds.
    warned(restore("--etcd-start b"));
    assert_eq!(keys(), ["a/0", "a/2", "a/3", "a/4", "b/1"]);

    for (options, cause) in [
        ("--prefix a/ --start 2", "\"a/2\""),
        ("--start=", "--start is empty"),
        ("--start b --end a", "must sort after"),
        ("--start a --to b", "--to"),
        ("--start a --all", "--all"),
        ("--start a --etcd-end b", "--etcd-end"),
    ] {
        let error = restore(options);
        assert!(error.code == 2 && error.err.contains(cause), "{options}: {}", error.err);
    }
}
