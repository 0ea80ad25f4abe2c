//! A drill on five secured nodes: under transfers and a crash of the archiving leader, a prefix is
//! deleted by mistake, its time is found in the events, and the prefix is restored.

use std::sync::Arc;
use std::time::Duration;

use kvstore_net::Client;
use kvstore_net::proto::admin::ListShardsRequest;
use kvstore_storage::util::time::{Clock as _, SystemClock};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use super::site::{Site, until};
use crate::harness::report_time;
use crate::support::process::Process;
use crate::support::scenario::TURN;

const ACCOUNTS: u64 = 650;
const BALANCE: i64 = 100;
const INTERVAL: Duration = Duration::from_secs(2);

/// The acknowledgement time of each transfer.
pub(super) type Transfers = Arc<Mutex<Vec<u64>>>;

fn now_ms() -> u64 {
    SystemClock.now().as_millis()
}

fn account(number: u64) -> String {
    format!("bank/account/{:03}", number % ACCOUNTS)
}

/// Moves money between accounts, and counts each transfer in the same transaction.
pub(super) async fn transfer(client: Client, transfers: Transfers) {
    loop {
        let number = transfers.lock().len() as u64;
        let add = |key: String, by: i64| json!({ "add": { "key": key, "by": by } });
        let operations = [
            add(account(7 * number), -3),
            add(account(7 * number + 1), 3),
            add("bank/count".to_owned(), 1),
        ];
        let request =
            json!({ "operations": operations, "requestId": format!("transfer-{number}") });

        if client.txn(serde_json::from_value(request).expect("a transaction")).await.is_ok() {
            transfers.lock().push(now_ms());
        }
    }
}

pub(super) fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// Waits until a restorable point is newer than this call, and returns its time.
pub(super) async fn next_point(site: &Site) -> u64 {
    let newest = || {
        let windows = json_lines(&site.run("admin", "backup list scheduled --windows -o json"));
        windows.iter().filter_map(|window| window["lastMs"].as_u64()).max().unwrap_or(0)
    };
    let started = now_ms();
    until("a restore point is written", async || newest() > started).await;
    newest()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn deleted_prefix_is_restored_to_the_time_of_its_event() {
    let _turn = TURN.lock().await;
    let mut site = Site::new();
    site.start().await;
    let admin = site.client("admin", 0);
    until("the initial shard is split", async || {
        admin.list_shards(ListShardsRequest {}).await.is_ok_and(|it| it.shards.len() == 8)
    })
    .await;
    site.run("admin", "role set app --read bank/ --write bank/");
    site.run("admin", "user set app --role app");
    site.run("admin", "token create app --out security/app");
    site.run("admin", "backup schedule --every 7d --continuous 1h --point-every 2s");
    next_point(&site).await;

    // The accounts are created after the base, so only the restore points have them.
    let put = |number| json!({ "put": { "key": account(number), "value": BALANCE.to_string() } });
    for numbers in (0..ACCOUNTS).collect::<Vec<_>>().chunks(50) {
        let puts = json!({ "operations": numbers.iter().copied().map(put).collect::<Vec<_>>() });
        admin.txn(serde_json::from_value(puts).expect("a transaction")).await.expect("stored");
    }
    let transfers = Transfers::default();
    let load =
        AbortOnDropHandle::new(tokio::spawn(transfer(site.client("app", 0), transfers.clone())));
    next_point(&site).await;

    let is_archiver =
        |log: String| log.rfind("starts writing restore") > log.rfind("stops writing restore");
    until("a node archives", async || site.nodes.iter().any(|it| is_archiver(it.log_text()))).await;
    site.nodes
        .iter_mut()
        .filter(|node| is_archiver(node.log_text()))
        .take(1)
        .for_each(Process::kill);
    next_point(&site).await;
    // The snapshot of any later point begins after this point's time.
    let covered_ms = next_point(&site).await;
    next_point(&site).await;
    site.run("app", "delete --prefix bank/ --yes");
    next_point(&site).await;
    load.abort();

    let deletes = || json_lines(&site.run("admin", "events --kind range_delete -o json")).remove(0);
    until("the delete is listed", async || deletes()["events"][0].is_object()).await;
    let event = &deletes()["events"][0];
    assert_eq!((&event["user"], &event["details"]["prefix"]), (&json!("app"), &json!("bank/")));

    let time = event["time"].as_str().expect("a time");
    let restore = format!(
        "backup restore scheduled --at {time} --prefix bank/ --existing exact --yes -o json"
    );
    let report = json_lines(&site.run("admin", &restore)).remove(0);

    let balances = json_lines(&site.run("app", "scan --prefix bank/account/"));
    let total: i64 = balances.iter().map(|it| it["value"].as_i64().expect("a number")).sum();
    assert_eq!((balances.len() as u64, total), (ACCOUNTS, 650 * BALANCE));

    let restored: usize = site.run("app", "get bank/count").trim().parse().expect("a number");
    let covered = transfers.lock().iter().filter(|at| **at < covered_ms).count();
    assert!(covered > 0 && restored >= covered, "{restored} of {covered} transfers");

    let deleted_ms = event["timeMs"].as_u64().expect("a time");
    let lost = Duration::from_millis(deleted_ms - report["pointMs"].as_u64().expect("a time"));
    report_time("the writes that the restore lost", lost, INTERVAL + INTERVAL / 10);
    site.run("admin", "backup verify scheduled --deep");
}
