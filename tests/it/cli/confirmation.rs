//! Tests the convention of the destructive commands without a terminal. `terminal` tests the questions.

use serde_json::{Value, json};

use crate::cli::documents::cli;
use crate::cli::key_history::{column, node_with_history};
use crate::support::cli::Ended;
use crate::support::node::{TestNode, eventually};

/// Runs a command that must succeed, and returns its standard error.
fn warning(node: &TestNode, line: &str) -> String {
    let Ended { code, err, .. } = cli(node, line);
    assert_eq!(code, 0, "{line}: {err}");
    err
}

fn put_versions(node: &TestNode, key: &str, versions: u32) {
    for value in 0..versions {
        cli(node, &format!("put {key} {value}")).done();
    }
}

fn policy(node: &TestNode) -> Value {
    cli(node, "history list -o json").json()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wildcard_in_a_prefix_needs_yes_and_a_pattern_records() {
    let node = TestNode::start().await;
    let run = |line: &str| cli(&node, line);
    assert!(run("history enable --prefix tenants/*/config/").failed(2).contains("pattern"));
    run("history enable --prefix tenants/*/config/ --yes").done();
    run("history disable --prefix tenants/*/config/ --yes").done();

    run("history enable --pattern tenants:*:config: --delimiter :").done();
    put_versions(&node, "tenants:acme:config:a", 3);
    assert_eq!(column(&node, "tenants:acme:config:a", "value"), [2, 1, 0]);
    assert!(run("history list").done().ends_with("  pattern\n"));

    assert!(run("history disable --prefix tenants:*:config:").failed(3).contains("no policy"));
    let disable = "history disable --pattern tenants:*:config:";
    assert!(run(disable).failed(2).contains("with 2 past versions of 1 key"));
    assert_eq!(run(&format!("{disable} --dry-run -o json")).json()["pastVersions"], 2);
    assert_eq!(run(&format!("{disable} --yes -o json")).json()["disabled"], true);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lower_limit_needs_yes_only_if_it_deletes_versions() {
    let node = node_with_history().await;
    put_versions(&node, "config/a", 5);
    let lower = "history enable --prefix config/ --versions 2";

    let preview = cli(&node, &format!("{lower} --dry-run")).done();
    assert!(preview.contains("delete 3 past versions of 1 key"), "{preview}");
    let error = cli(&node, lower).failed(2);
    assert!(error.contains("from 20 versions, 90d to 2 versions, 90d"), "{error}");
    assert_eq!(policy(&node)["versions"], 20);

    assert_eq!(warning(&node, "history enable --prefix config/ --versions 5"), "");
    let lowered = policy(&node);
    assert_eq!(json!([lowered["versions"], lowered["graceUntilMs"]]), json!([5, null]));

    cli(&node, &format!("{lower} --yes")).done();
    eventually("the limit applies", || async { column(&node, "config/a", "version").len() == 2 })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_command_does_not_end_a_grace_period_unasked() {
    let node = node_with_history().await;
    put_versions(&node, "config/a", 5);
    let delayed = json!({ "prefix": "config/", "versions": 2, "graceSeconds": 3_600 });
    let request = reqwest::Client::new().post(node.url("/api/v1/history/enable"));
    let response = request.header("content-type", "application/json").body(delayed.to_string());
    response.send().await.expect("a response").error_for_status().expect("a valid policy");

    let error = cli(&node, "history enable --prefix config/ --versions 2").failed(2);
    assert!(error.contains("delete 3 past versions"), "{error}");

    cli(&node, "history enable --prefix config/ --versions 20").done();
    assert_eq!(column(&node, "config/a", "version").len(), 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purge_of_a_folder_fails_and_names_the_prefix_option() {
    let node = TestNode::start().await;
    let run = |line: &str| cli(&node, line);
    run("history enable --prefix tenants/").done();
    put_versions(&node, "tenants/acme/secret", 2);
    put_versions(&node, "tenants/acme/secret2", 2);
    run("delete tenants/acme/secret").done();

    for key in ["tenants/acme/", "tenants/acme", "tenants/nobody/"] {
        assert!(
            run(&format!("history purge {key} --yes")).failed(3).contains("--prefix 'tenants/")
        );
    }
    assert!(run("history purge tenants/acme/sec --yes").failed(3).contains("has no history"));

    let purge = "history purge --prefix tenants/acme/";
    assert!(run(purge).failed(2).contains("--yes"));
    let preview = run(&format!("{purge} --dry-run")).done();
    assert_eq!(preview, "would delete 3 past versions of 2 keys under \"tenants/acme/\"\n");

    assert_eq!(run(&format!("{purge} --yes")).done(), "purged 3 past versions\n");
    assert_eq!(column(&node, "--prefix tenants/", "key"), ["tenants/acme/secret2"]);
    assert_eq!(run("history purge --all --yes").done(), "purged 0 past versions\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quota_that_blocks_existing_data_says_so_first() {
    let node = TestNode::start().await;
    let run = |line: &str| cli(&node, line);
    run("txn --put t/a/x/1=1 --put t/a/x/2=1 --put t/b/x/1=1 --put t/b/y/1=1 --put t/b/y/2=1")
        .done();

    let blocked = |options: &str| {
        run(&format!("quota set {options} --dry-run -o json")).json()["blockedTenants"].clone()
    };
    for (options, tenants) in [
        ("--all --max-keys 6", 0),
        ("--prefix t/b/ --max-bytes 10", 1),
        ("--pattern t/*/ --max-keys 2", 2),
        ("--pattern t/*/x/ --max-keys 2", 1),
    ] {
        assert_eq!(blocked(options), tenants, "{options}");
    }
    assert_eq!(run("quota list -o json").done(), "");

    // A tenant with its own quota is exempt from the pattern, whether the pattern exists or not.
    run("quota set --prefix t/b/ --max-keys 9").done();
    assert_eq!(blocked("--pattern t/*/ --max-keys 2"), 1);
    run("quota set --pattern t/*/ --max-keys 9").done();
    assert!(run("quota set --pattern t/*/ --max-keys 2").failed(2).contains("to \"t/a/\", which"));

    let rejected = run("quota set --all --max-keys 5").failed(2);
    for part in ["--yes", "the entire cluster", "5 keys"] {
        assert!(rejected.contains(part), "{rejected}");
    }
    run("quota set --all --max-keys 5 --yes").done();
    assert_eq!(run("quota delete --all").done(), "quota of (all keys) deleted\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn range_delete_and_backup_retention_have_previews() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let target = directory.path().display();
    let node = TestNode::with(&[&format!("kvstore.backup.url={target}")]).await;
    let run = |line: &str| cli(&node, line);

    run("txn --put a/1=1 --put a/2=1 --put b=1").done();
    assert_eq!(
        run("delete --prefix a/ --dry-run").done(),
        "would delete 2 keys that begin with \"a/\"\n"
    );
    assert_eq!(run("count").done(), "3\n");

    for name in ["first", "second", "third"] {
        run(&format!("backup create {target} --name {name}")).done();
    }
    let schedule = "backup schedule --every 7d --keep-last 1";
    assert_eq!(
        run(&format!("{schedule} --dry-run")).done(),
        "would delete no existing backups or restore points\n"
    );
    assert!(run("backup schedule").done().contains("no backups are scheduled"));

    // Retention rules state the intent, so they need no `--yes`.
    let pruned = run(&format!("backup prune {target} --keep-last 2")).done();
    assert!(pruned.contains("removed first"), "{pruned}");
    run(schedule).done();

    run("backup schedule --continuous 7d").done();
    let preview = run("backup schedule --continuous 1h --dry-run").done();
    assert!(preview.contains("between 1h and 7d"), "{preview}");
    run("backup schedule --continuous 1h").done();
}
