//! Tests `kvstore history`, `rollback`, `get --version` and `--comment` against a node.

use serde_json::{Value, json};

use crate::cli::documents::cli;
use crate::support::cli::kvstore;
use crate::support::node::TestNode;

pub(super) async fn node_with_history() -> TestNode {
    let node = TestNode::start().await;
    cli(&node, "history enable --prefix config/").done();
    node
}

/// Writes `config/mark`, and returns the recorded time.
pub(super) fn mark_time(node: &TestNode) -> String {
    cli(node, "put config/mark 0").done();
    column(node, "config/mark", "time")[0].as_str().expect("a time").to_owned()
}

/// Runs a write, and returns the new version.
pub(super) fn write(node: &TestNode, line: &str) -> u64 {
    cli(node, &format!("{line} -o json")).json()["version"].as_u64().expect("a version")
}

/// Returns one field of each change that `history show` lists.
pub(super) fn column(node: &TestNode, selection: &str, field: &str) -> Vec<Value> {
    let lines = cli(node, &format!("history show {selection} -o json")).done();
    let changes = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    changes.map(|change| change[field].clone()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_change_is_found_and_rolled_back() {
    let node = TestNode::start().await;
    let run = |line: &str| cli(&node, line);
    let original = "{\"pool\":\t10.0}\r\n";
    let good = write(&node, &format!("put config/app {original}"));
    assert!(run("history show config/app").failed(1).contains("FAILED_PRECONDITION"));

    let enabled = run("history enable --prefix config/ --versions 20 --keep 90d").done();
    assert_eq!(enabled, "history of \"config/\" enabled: 20 versions, 90d, ready\n");
    let bad = write(&node, r#"patch config/app {"pool":0} --comment smaller"#);

    let shown = run("history show config/app").done();
    assert!(shown.starts_with(&format!("version {bad}  20")), "{shown}");
    assert!(shown.contains("  -  patch  \"smaller\"\n"), "{shown}");
    assert!(shown.contains("  -   \"pool\": 10.0\n  +   \"pool\": 0\n"), "{shown}");

    assert_eq!(run(&format!("get config/app --version {good}")).done(), original);
    assert_eq!(run(&format!("get config/app --version {good} --pointer pool")).done(), "10.0");
    run("get config/app --version 999").failed(3);
    run("rollback config/app --to 999").failed(3);
    run("history show config/other").failed(3);

    let rollback = format!("rollback config/app --to {good}");
    assert!(run(&format!("{rollback} --if-version {good}")).failed(1).contains("VERSION_MISMATCH"));
    assert!(run(&format!("{rollback} --dry-run")).done().starts_with("would restore"));

    let report = run(&rollback).done();
    assert!(report.contains(&format!("in place of version {bad}\n")), "{report}");
    assert!(report.contains("  -   \"pool\": 0\n"), "{report}");
    assert_eq!(run("get config/app").done(), original);
    assert_eq!(column(&node, "config/app", "operation"), ["rollback", "patch", "existing"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_write_records_its_comment_and_a_prefix_is_listed_in_time_order() {
    let node = node_with_history().await;
    let first = write(&node, "put config/b {} --comment 0");
    let rollback = format!("rollback config/b --to {first}");
    let writes = [
        ("patch config/a {} --create", ""),
        ("txn --add config/c=1", ""),
        ("batch", r#"{"key":"config/a","value":1}"#),
        ("batch", r#"{"key":"config/d","raw":"AA=="}"#),
        ("batch", r#"{"key":"config/d","raw":"AQ=="} {"key":"other","value":1}"#),
        ("delete config/b", ""),
        ("delete config/a config/absent", ""),
        ("delete --prefix config/c --yes", ""),
        (&rollback, ""),
    ];
    for (number, (line, input)) in (1..).zip(writes) {
        let line = format!("{line} --comment {number}");
        kvstore(&node, &line.split(' ').collect::<Vec<_>>(), input.as_bytes()).done();
    }

    let expected: Vec<_> = (0..=writes.len()).rev().map(|number| number.to_string()).collect();
    assert_eq!(column(&node, "--prefix config/ --since 1h", "comment"), expected);
    assert_eq!(column(&node, "--deleted", "key"), ["config/c", "config/a"]);
    assert!(cli(&node, "history show --prefix config/ --limit 3").err.contains("7 older changes"));

    let time = mark_time(&node);
    assert_eq!(column(&node, &format!("--since {time}"), "key"), ["config/mark"]);
    assert!(cli(&node, "put other 1 --comment lost").failed(1).contains("FAILED_PRECONDITION"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_restarts_a_ttl_and_needs_a_ttl_after_a_lease() {
    let node = node_with_history().await;
    let run = |line: &str| cli(&node, line);
    let ttl = || run("get config/a -o json").json()["ttl"].as_u64();

    let lease = run("lease grant 1h").done();
    let expiring = write(&node, "put config/a 1 --ttl 1h");
    let leased = write(&node, &format!("put config/a 2 --lease {}", lease.trim()));
    run("delete config/a").done();
    let removal = column(&node, "config/a", "version").remove(0);
    run(&format!("get config/a --version {removal}")).failed(3);

    assert!(run(&format!("rollback config/a --to {leased}")).failed(1).contains("--ttl"));
    run(&format!("rollback config/a --to {leased} --ttl 0 --if-version 0")).done();
    assert_eq!(ttl(), None);

    run(&format!("rollback config/a --to {expiring}")).done();
    assert!(matches!(ttl(), Some(3_000..=3_600)));
    run(&format!("rollback config/a --to {expiring} --ttl 1d")).done();
    assert!(ttl() > Some(80_000));

    assert_eq!(write(&node, &format!("rollback config/a --to {removal}")), 0);
    run("get config/a").failed(3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prefix_rollback_previews_and_reports_unreachable_keys() {
    let node = node_with_history().await;
    let run = |line: &str| cli(&node, line);
    run("txn --put config/a=1 --put config/b=1 --put config/secret=1").done();
    let rollback = format!("rollback --prefix config/ --to-time {}", mark_time(&node));
    run("txn --put config/a=2 --delete config/b --put config/c=2 --put config/secret=2").done();
    let broken = run("scan").done();

    let preview = run(&format!("{rollback} --dry-run")).done();
    for part in ["restore config/a", "  - 2\n  + 1\n", "revive config/b", "delete config/c"] {
        assert!(preview.contains(part), "{preview}");
    }
    assert!(run(&format!("{rollback} -o json")).failed(2).contains("--yes"));
    assert!(
        run("rollback --prefix config/ --to-time 2999-01-01T00:00Z").failed(2).contains("future")
    );
    let too_early = ["rollback", "--prefix", "config/", "--to-time", "1d ago", "--yes"];
    assert!(kvstore(&node, &too_early, b"").failed(1).contains("FAILED_PRECONDITION"));

    run("history purge config/secret").failed(2);
    assert_eq!(run("history purge config/secret --yes").done(), "purged 1 past version\n");
    let rejected = run(&format!("{rollback} --yes"));
    assert!(rejected.code == 1 && rejected.err.contains("--skip-unreachable"), "{}", rejected.err);
    assert_eq!(run("scan").done(), broken);

    let applied =
        run(&format!("{rollback} --yes --skip-unreachable --comment undo -o json")).json();
    assert_eq!(applied["unreachableKeys"], json!(["config/secret"]));
    assert_eq!(run("range").done(), "config/a\t1\nconfig/b\t1\nconfig/mark\t0\nconfig/secret\t2\n");
    assert_eq!(column(&node, "config/c", "comment"), ["undo", ""]);

    let repeated = run(&format!("{rollback} --skip-unreachable")).done();
    assert!(repeated.contains("rolled back 0 keys"), "{repeated}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_is_changed_listed_and_disabled() {
    let node = node_with_history().await;
    let run = |line: &str| cli(&node, line);
    assert_eq!(
        run("history enable --prefix config/ --keep 36h --yes -o json").json()["created"],
        false
    );
    assert!(run("history list").done().contains("config/  20        36h   ready"));
    assert!(run("history enable --all").failed(1).contains("FAILED_PRECONDITION"));

    assert!(run("history disable --prefix config/").failed(2).contains("--yes"));
    assert_eq!(run("history disable --prefix config/ --yes -o json").json()["disabled"], true);
    assert_eq!(run("history list -o json").done(), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_text_cannot_forge_a_line_and_raw_values_return_exactly() {
    let node = node_with_history().await;
    let key = "config/\nversion";
    let value = b"\x1b[2J\nversion\xff".repeat(10_000);
    kvstore(&node, &["put", key, "-", "--raw"], &value).done();

    let shown = cli(&node, "history show --prefix config/").done();
    assert!(shown.lines().count() == 2 && shown.len() < 300 && !shown.contains('\x1b'), "{shown}");

    let version = column(&node, key, "version").remove(0);
    assert_eq!(cli(&node, &format!("get {key} --version {version}")).out, value);
}
