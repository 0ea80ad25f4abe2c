//! The bank test: transactions transfer money between accounts while leaders are killed. Every read
//! must see the same total, and each transfer must be applied once, however often it is retried.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::{Item, TxnRequest, TxnResponse, item, operation_result};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::support::cluster::{Cluster, Reach, Setup};
use crate::support::process::channel;
use crate::support::scenario::TURN;
use crate::{WAIT_TIMEOUT, seconds, seed};

const ACCOUNTS: usize = 5;

/// The initial balance of each account.
const EACH: i64 = 100;

pub(crate) fn request(transaction: Value) -> TxnRequest {
    serde_json::from_value(transaction).expect("a transaction")
}

/// Retries a transaction until a node responds. Writes carry a request id, so retries are
/// idempotent.
async fn send(
    nodes: &watch::Receiver<Vec<Reach>>,
    turn: &mut usize,
    transaction: &TxnRequest,
) -> TxnResponse {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut last = String::new();
    while Instant::now() < deadline {
        *turn += 1;
        let node = nodes.borrow()[*turn % nodes.borrow().len()].clone();
        if let Some(channel) = channel(node.grpc).await {
            match KvServiceClient::new(channel).txn(transaction.clone()).await {
                Ok(answer) => return answer.into_inner(),
                Err(status) => last = status.to_string(),
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("no node answers: {last}");
}

/// Atomically reads the balances and versions of `accounts`.
async fn read(
    nodes: &watch::Receiver<Vec<Reach>>,
    turn: &mut usize,
    accounts: &[usize],
) -> Vec<(i64, u64)> {
    let gets = accounts.iter().map(|account| json!({"get": {"key": format!("account/{account}")}}));
    let transaction = request(json!({ "operations": gets.collect::<Vec<_>>() }));
    let answer = send(nodes, turn, &transaction).await;
    let found = answer.results.into_iter().map(|result| match result.kind {
        Some(operation_result::Kind::Get(got)) => {
            let Some(Item { content: Some(item::Content::Value(text)), version, .. }) = got.item
            else {
                panic!("an account is gone")
            };
            (text.parse().expect("a number"), version)
        }
        other => panic!("{other:?} is no answer to a get"),
    });
    found.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn transfers_in_one_shard_keep_the_sum() {
    transfer(Setup::of(3).whole()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn cross_shard_transfers_keep_the_sum() {
    transfer(Setup::of(3)).await;
}

async fn transfer(setup: Setup) {
    let _turn = TURN.lock().await;
    let seed = seed();
    println!("KVSTORE_TEST_CLUSTER_SEED={seed}");
    let mut cluster = Cluster::start(&setup).await;
    let nodes = cluster.reached();
    let puts = (0..ACCOUNTS).map(
        |account| json!({"put": {"key": format!("account/{account}"), "value": EACH.to_string()}}),
    );
    let opening = request(json!({ "operations": puts.collect::<Vec<_>>(), "requestId": "open" }));
    assert!(send(&nodes, &mut 0, &opening).await.succeeded);

    let (stops, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let writers: Vec<_> = (0..4)
        .map(|writer| {
            let (nodes, stops, done) = (nodes.clone(), Arc::clone(&stops), Arc::clone(&done));
            let mut random = StdRng::seed_from_u64(seed.wrapping_add(writer));
            tokio::spawn(async move {
                let mut turn = usize::try_from(writer).expect("a few");
                while !stops.load(Ordering::Relaxed) {
                    let from = random.random_range(0..ACCOUNTS);
                    let to = (from + random.random_range(1..ACCOUNTS)) % ACCOUNTS;
                    let found = read(&nodes, &mut turn, &[from, to]).await;
                    let ((has, of_from), (gets, of_to)) = (found[0], found[1]);
                    let amount = random.random_range(1..20);
                    let (from, to) = (format!("account/{from}"), format!("account/{to}"));
                    let transfer = request(json!({
                        "conditions": [
                            {"key": from, "version": of_from.to_string()},
                            {"key": to, "version": of_to.to_string()},
                        ],
                        "operations": [
                            {"put": {"key": from, "value": (has - amount).to_string()}},
                            {"put": {"key": to, "value": (gets + amount).to_string()}},
                            {"add": {"key": "transfers", "by": "1"}},
                        ],
                        "requestId": format!("{writer}-{}", random.random::<u64>()),
                    }));
                    let is_done = send(&nodes, &mut turn, &transfer).await.succeeded;
                    done.fetch_add(is_done.into(), Ordering::Relaxed);
                }
            })
        })
        .collect();
    let reader = {
        let (nodes, stops) = (nodes.clone(), Arc::clone(&stops));
        tokio::spawn(async move {
            let all: Vec<usize> = (0..ACCOUNTS).collect();
            let (mut turn, mut reads) = (0, 0);
            while !stops.load(Ordering::Relaxed) {
                let found = read(&nodes, &mut turn, &all).await;
                let sum: i64 = found.iter().map(|(money, _)| money).sum();
                assert_eq!(sum, EACH * i64::try_from(ACCOUNTS).expect("a few"), "{found:?}");
                reads += 1;
            }
            reads
        })
    };

    let end = Instant::now() + seconds();
    let mut killed = 0;
    while Instant::now() < end {
        cluster.replace_leader(0).await;
        killed += 1;
    }
    stops.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.expect("it sees no wrong answer");
    }
    let reads = reader.await.expect("it sees no wrong sum");
    let done = done.load(Ordering::Relaxed);
    println!("{done} transfers, {reads} sums, {killed} leaders killed");
    assert!(done > 0 && reads > 0 && killed > 0);
    let count = request(json!({"operations": [{"add": {"key": "transfers", "by": "0"}}]}));
    let counted = send(&nodes, &mut 0, &count).await.results.remove(0).kind;
    let Some(operation_result::Kind::Add(counted)) = counted else { panic!("{counted:?}") };
    assert_eq!(u64::try_from(counted.sum), Ok(done), "each transfer counts once");
}
