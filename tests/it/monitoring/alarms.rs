//! Tests that the CLI shows a node's alarms until they clear.

use serde_json::Value;

use crate::support::cli::kvstore;
use crate::support::node::{TestNode, eventually};

/// Returns the names of the findings of `doctor`, and its exit code.
fn found(node: &TestNode) -> (Vec<String>, i32) {
    let ended = kvstore(node, &["doctor", "--output", "json"], b"");
    assert_eq!(ended.err, "");
    let object: Value = serde_json::from_slice(&ended.out).expect("one object");
    assert_eq!(object["nodes"], 1);
    let findings = object["findings"].as_array().expect("a list").iter();
    let name = |finding: &Value| finding["name"].as_str().expect("text").to_owned();
    (findings.map(name).collect(), ended.code)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn doctor_status_and_top_show_an_alarm_until_it_is_over() {
    let node = TestNode::start().await;
    let has = async |is_damaged: bool| {
        eventually("the node looks at its files", || async {
            let (names, code) = found(&node);
            assert_eq!(code, i32::from(!names.is_empty()), "{names:?}");
            names.iter().any(|name| name == "damaged") == is_damaged
        })
        .await;
    };
    has(false).await;
    // Trigger an alarm by creating a file with the suffix that a node gives to quarantined corrupt
    // files.
    let aside = node.data().join("raft.damaged");
    std::fs::write(&aside, "").expect("writable");
    has(true).await;
    let told = kvstore(&node, &["doctor"], b"");
    let told = String::from_utf8(told.out).expect("text");
    assert!(told.contains("warn  node1: corrupt files: "), "{told}");
    let status = kvstore(&node, &["status"], b"").done();
    assert!(status.lines().any(|line| line.starts_with("alarm ")), "{status}");
    let top = kvstore(&node, &["top"], b"").done();
    assert!(top.starts_with("NODE ") && top.contains("\nnode1 "), "{top}");
    assert!(top.contains("warn  node1: corrupt files: "), "{top}");
    std::fs::remove_file(&aside).expect("it is there");
    has(false).await;
}
