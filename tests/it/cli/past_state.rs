//! Tests that `--at` and `rollback --prefix` give a state that existed, with its lifetimes.

use std::collections::BTreeSet;

use futures::future::join_all;
use kvstore_net::proto::v1::operation::Kind;
use kvstore_net::proto::v1::{AddOperation, Operation, TxnRequest};

use crate::cli::documents::cli;
use crate::cli::key_history::{column, mark_time, node_with_history, write};
use crate::support::node::TestNode;

const ACCOUNTS: usize = 8;
const WRITERS: usize = 6;
const TRANSFERS_PER_WRITER: usize = 40;

/// The number of recorded times that are read, of which every fourth is also rolled back to.
const TIMES_CHECKED: usize = 40;

async fn transfer_money(node: &TestNode, writer: usize) {
    let add = |account: usize, by| {
        let key = format!("bank/{}", account % ACCOUNTS);
        Operation { kind: Some(Kind::Add(AddOperation { key, by, ..AddOperation::default() })) }
    };

    let mut client = node.client().await;
    for number in 0..TRANSFERS_PER_WRITER {
        let from = writer + number * 3;
        let operations = vec![add(from, -40), add(from + 1 + number % (ACCOUNTS - 1), 40)];
        client.txn(TxnRequest { operations, ..TxnRequest::default() }).await.expect("committed");
    }
}

fn total(listing: &str) -> i64 {
    let balance = |line: &str| line.split_once('\t')?.1.parse::<i64>().ok();
    listing.lines().map(|line| balance(line).expect("a balance")).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_recorded_time_keeps_the_total_of_cross_shard_transfers() {
    let node =
        TestNode::with(&["kvstore.hash-ring.shards=4", "kvstore.hash-ring.split-at-start=true"])
            .await;
    let run = |line: &str| cli(&node, line).done();
    run("history enable --prefix bank/ --versions 250");
    let puts: Vec<_> = (0..ACCOUNTS).map(|account| format!("--put bank/{account}=100")).collect();
    run(&format!("txn {}", puts.join(" ")));
    join_all((0..WRITERS).map(|writer| transfer_money(&node, writer))).await;

    let times = column(&node, "--prefix bank/ --no-values --limit 1000", "time");
    let times: BTreeSet<_> = times.iter().map(|time| time.as_str().expect("a time")).collect();
    let mut states = BTreeSet::new();
    for (index, time) in times.iter().step_by(times.len().div_ceil(TIMES_CHECKED)).enumerate() {
        let past = run(&format!("range bank/ --at {time}"));
        assert_eq!(total(&past), 800, "at {time}:\n{past}");

        if index % 4 == 0 {
            run(&format!("rollback --prefix bank/ --to-time {time} --yes -o json"));
            assert_eq!(run("range bank/"), past, "at {time}");
        }
        states.insert(past);
    }
    assert!(states.len() > 1, "the times have different states");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn get_range_scan_and_ls_read_a_past_time() {
    let node = node_with_history().await;
    let run = |line: &str| cli(&node, line);
    run(r#"txn --put config/a={"x":1} --put config/b=2"#).done();
    let time = mark_time(&node);
    let at = |line: &str| run(&format!("{line} --at {time}"));
    let exported = at("scan config/").done();
    assert_eq!(exported, run("scan config/").done());
    run("txn --put config/a=3 --delete config/b --put config/c=4").done();

    assert_eq!(at("scan config/").done(), exported);
    assert_eq!(at("get config/a --pointer x").done(), "1");
    at("get config/c").failed(3);
    assert_eq!(at("ls config/ --limit 2").done(), "config/a\nconfig/b\n");
    assert_eq!(at("range --start config/b --end config/m").done(), "config/b\t2\n");
    assert!(at("range").failed(1).contains("FAILED_PRECONDITION"));

    let first = at("range config/ --limit 2");
    let options = first.err.trim().strip_prefix("kvstore: more follow: ").expect("a second page");
    assert_eq!(run(&format!("range config/ {options}")).done(), "config/mark\t0\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_restores_the_lifetime_that_a_touch_gave() {
    let node = node_with_history().await;
    let run = |line: &str| cli(&node, line);
    let ttl = |key: &str| run(&format!("get {key} -o json")).json()["ttl"].as_u64();

    let persisted = write(&node, "put config/a 1 --ttl 5m");
    run("touch config/a --persist").done();
    run("put config/b 1 --ttl 1h").done();
    let time = mark_time(&node);
    assert!(run(&format!("get config/a --at {time} -o json")).json()["ttl"].is_null());

    run("put config/a 2 --ttl 1d").done();
    run("touch config/b --persist").done();
    assert!(run("history show config/a").done().contains("ttl 5m  touched: permanent"));

    let plan = run(&format!("rollback --prefix config/ --to-time {time} --yes")).done();
    for part in [", permanent)", "restore config/b (the lifetime of version", ", ttl 1h)"] {
        assert!(plan.contains(part), "{plan}");
    }
    assert_eq!(ttl("config/a"), None);
    assert!(matches!(ttl("config/b"), Some(3_000..=3_600)));

    run("put config/a 3 --ttl 1d").done();
    let report = run(&format!("rollback config/a --to {persisted} -o json")).json();
    assert!(report["ttl"].is_null() && ttl("config/a").is_none(), "{report}");
}
