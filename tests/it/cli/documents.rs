//! Tests the CLI's patches, TTL updates, queries and leases against a node.

use serde_json::json;

use crate::cli::lock::Running;
use crate::support::cli::{Ended, kvstore};
use crate::support::node::TestNode;

/// Runs a command line whose arguments contain no spaces.
pub(crate) fn cli(node: &TestNode, line: &str) -> Ended {
    kvstore(node, &line.split(' ').collect::<Vec<_>>(), b"")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn patch_detects_its_kind_and_reads_windows_files() {
    let node = TestNode::start().await;
    let run = |line: &str| cli(&node, line);
    run("patch k {}").failed(3);
    run(r#"patch k {"a":{"n":1.50},"tags":[]} --create"#).done();
    let saved = "\u{feff}\r\n[{\"op\":\"add\",\"path\":\"/tags/-\",\"value\":\"é\"}]\r\n";
    kvstore(&node, &["patch", "k", "-"], saved.as_bytes()).done();
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let utf16: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(&file, utf16).expect("writable");
    kvstore(&node, &["patch", "k", &format!("@{}", file.path().display())], b"").done();
    for (patch, error) in [
        (r#"{"op":"remove","path":"/a"}"#, "enclose it in [ ]"),
        (r#"[{"op":"remove","path":"/b"}]"#, "PATCH_FAILED"),
        ("null", "--merge"),
        ("-", "is empty"),
        ("{} --json-patch", "INVALID_PATCH"),
        ("{} --if-version 999", "VERSION_MISMATCH"),
    ] {
        let message = run(&format!("patch k {patch}")).failed(1);
        assert!(message.contains(error), "{patch}: {message}");
    }
    assert_eq!(run("get k --pointer a.n").done(), "1.50");
    assert_eq!(run("get k --pointer /tags").json(), json!(["é", "é"]));
    assert!(run("get k --pointer /b").failed(3).contains("FIELD_NOT_FOUND"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ttl_is_set_kept_and_removed() {
    let node = TestNode::start().await;
    let run = |line: &str| cli(&node, line);
    for line in ["touch k --ttl 1h", "put k 1 --keep-ttl", "txn --put k=1 --keep-ttl"] {
        assert!(run(line).failed(3).contains("KEY_NOT_FOUND"), "{line}");
    }
    assert_eq!(run("touch k").code, 2);
    for (line, hours) in [
        ("txn --add k=1 --add-ttl 1h", Some(1)),
        ("txn --add k=1 --add-ttl 9h", Some(1)),
        ("touch k --ttl 2h", Some(2)),
        ("put k 5 --keep-ttl", Some(2)),
        ("txn --put k=6 --keep-ttl", Some(2)),
        ("touch k --persist", None),
        ("txn --touch k=3h", Some(3)),
        ("txn --touch k=never", None),
    ] {
        run(line).done();
        let ttl = run("get k -o json").json()["ttl"].as_u64();
        assert_eq!(ttl.map(|seconds| seconds.div_ceil(3600)), hours, "{line}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn txn_tests_and_changes_fields() {
    let node = TestNode::start().await;
    let run = |line: &str| cli(&node, line);
    run(r#"txn --merge k={"stock":1} --create"#).done();
    let buy = r#"txn --if-field k=stock>0 --add-field k=stock=-1 --else-json-patch k=[{"op":"add","path":"/out","value":1}]"#;
    assert_eq!(run(buy).done(), "k\t0\n");
    assert_eq!(run(buy).code, 1);
    let request = json!({
        "conditions": [{ "key": "k", "field": { "pointer": "/out", "exists": true } }],
        "operations": [{ "patch": { "key": "k", "merge": "{\"stock\":5}" } }],
    });
    kvstore(&node, &["txn", "-"], request.to_string().as_bytes()).done();
    assert_eq!(run("get k").json(), json!({ "stock": 5, "out": 1 }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_filter_project_count_and_list_folders() {
    let node = TestNode::start().await;
    let run = |line: &str| cli(&node, line).done();
    run(
        r#"txn --put u/a={"age":17} --put u/b/1=1 --put u/b/2=2 --put u/c={"age":18,"at":{"city":"Rome"}}"#,
    );
    for command in ["range", "scan"] {
        let found = run(&format!("{command} u/ --where age>=18 --fields at.city,/age -o text"));
        assert_eq!(found, "u/c\t{\"/at/city\":\"Rome\",\"/age\":18}\n");
    }
    assert_eq!(run("count u/"), "4\n");
    assert_eq!(run("count u/ --where age>1 --where !exists(at) -o json"), "{\"count\":1}\n");
    assert_eq!(run("range u/ --delimiter / --keys-only"), "u/a\nu/b/\nu/c\n");
    assert_eq!(run("range u/ --delimiter / --keys-only --reverse"), "u/c\nu/b/\nu/a\n");
    assert!(run("range u/ --delimiter / -o json").contains(r#""prefixes":["u/b/"]"#));

    let mut watch =
        Running::start(&node, "watch --state --where age>=18 --fields age -o text", &[]);
    assert_eq!(watch.line(), "put\tu/c\t{\"/age\":18}");
    run(r#"patch u/c {"age":1}"#);
    assert_eq!(watch.line(), "unmatched\tu/c");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_is_granted_inspected_and_revoked() {
    let node = TestNode::start().await;
    let id = cli(&node, "lease grant 1h").done().trim().to_owned();
    let run = |line: &str| cli(&node, &line.replace("ID", &id));
    run("put a 1 --lease ID").done();
    run("txn --if-lease a=ID --put b=2 --lease ID").done();
    assert_eq!(run("get a -o json").json()["lease"], id);
    assert_eq!(run("lease show ID -o json").json()["keys"], json!(["a", "b"]));
    assert_eq!(run("lease list -o json").json()["id"], id);
    assert_eq!(run("lease renew ID").done(), "renewed\n");
    assert_eq!(run("lease revoke ID").done(), "revoked\n");
    assert_eq!(run("count").done(), "0\n");
    for line in ["lease renew ID", "lease show ID", "lease keep-alive ID", "put a 1 --lease ID"] {
        assert!(run(line).failed(3).contains("LEASE_NOT_FOUND"), "{line}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_are_revoked_by_owner() {
    let node = TestNode::start().await;
    let run = |line: &str| cli(&node, line);
    let id = run("lease grant 1h").done();
    run(&format!("put a 1 --lease {}", id.trim())).done();
    run("lease grant 1h").done();

    assert_eq!(run("lease revoke").code, 2);
    assert_eq!(run("lease revoke --dry-run").code, 2);
    assert_eq!(run("lease revoke 7 --dry-run").code, 2);
    run("user set ada").done();
    assert_eq!(run("lease revoke --owner ada").done(), "revoked 0 leases\n");
    assert_eq!(run("lease revoke --no-owner --dry-run").done(), "would revoke 2 leases\n");
    assert_eq!(run("count").done(), "1\n");

    assert!(run("lease revoke --no-owner").failed(2).contains("revoke 2 leases without an owner"));
    assert_eq!(run("lease revoke --no-owner --yes").done(), "revoked 2 leases\n");
    assert_eq!(run("lease revoke --no-owner -o json").json()["leases"], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn import_never_makes_a_leased_key_permanent() {
    let node = TestNode::start().await;
    let run = |line: &str| cli(&node, line);
    run(&format!("put a 1 --lease {}", run("lease grant 1h").done().trim())).done();
    run("put b 2").done();
    for export in [run("scan").out, run("range -o json").out] {
        run("delete a b").done();
        let rejected = kvstore(&node, &["batch"], &export);
        assert!(rejected.code == 1 && rejected.err.contains("--lease-ttl"), "{}", rejected.err);
        assert_eq!(kvstore(&node, &["batch", "--skip-invalid"], &export).code, 0);
        assert_eq!(run("ls").done(), "b\n");
        kvstore(&node, &["batch", "--lease-ttl", "1h"], &export).done();
        assert!(run("get a -o json").json()["ttl"].is_u64());
        assert!(run("get b -o json").json()["ttl"].is_null());
    }
}
