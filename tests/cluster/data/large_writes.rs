//! A small request that makes a shard write a huge batch must not stop the cluster.

use std::time::{Duration, Instant};

use futures::future::join_all;
use kvstore_db::router::shard_of;
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::{PutRequest, TxnRequest, put_request};
use serde_json::json;
use tonic::transport::Channel;

use crate::WAIT_TIMEOUT;
use crate::data::transfers::request;
use crate::operations::upgrade;
use crate::support::client::why;
use crate::support::cluster::{Cluster, Setup};
use crate::support::process::Process;
use crate::support::scenario::TURN;

/// Number of 1 MB values in the participant shard. Together they exceed the amount of data that
/// applying one log entry may write.
const VALUES: usize = 140;

/// The number of times that the large request is sent. `ADDS` is the number of increments that are
/// sent concurrently with it.
const ROUNDS: usize = 3;
const ADDS: usize = 200;

fn keys_in(shard: u32) -> impl Iterator<Item = String> {
    let keys = (0..).map(|number| format!("big/{number}"));
    keys.filter(move |key| shard_of(key.as_bytes(), 2).0 == shard)
}

/// Returns a small cross-shard transaction with an existence condition on each of `keys`. The keys
/// are in the participant shard, which has to rewrite their values to prepare the transaction.
fn check_exists(keys: &[String]) -> TxnRequest {
    let conditions: Vec<_> = keys.iter().map(|key| json!({"key": key, "exists": true})).collect();
    let get = json!({"get": {"key": keys_in(0).next()}});
    request(json!({"conditions": conditions, "operations": [get]}))
}

async fn connect(cluster: &Cluster) -> KvServiceClient<Channel> {
    KvServiceClient::connect(format!("http://{}", cluster.nodes[0].grpc)).await.expect("it listens")
}

/// Retries a request across leader changes. Returns the response, or the reason for its rejection.
pub(crate) async fn answered<T>(
    call: impl AsyncFn() -> Result<T, tonic::Status>,
) -> Result<T, String> {
    let deadline = Instant::now() + 4 * WAIT_TIMEOUT;
    loop {
        match call().await {
            Err(status) if status.code() == tonic::Code::InvalidArgument => {
                return Err(why(&status));
            }
            Err(status) => {
                assert!(status.code() != tonic::Code::Internal, "{status}");
                assert!(Instant::now() < deadline, "{status}");
            }
            Ok(response) => return Ok(response),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// If `KVSTORE_TEST_RELEASE_0_2` is set, the large request is first sent to nodes of release
/// 0.2.0, and makes those nodes exit. The current binary then has to replay their logs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn transaction_that_would_write_too_much_is_rejected() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(3).shards(2);
    let earlier = upgrade::release_0_2().unwrap_or_else(|| setup.program.clone());
    let mut cluster = Cluster::start(&Setup { program: earlier.clone(), ..setup.clone() }).await;
    let keys: Vec<_> = keys_in(1).take(VALUES).collect();
    let client = connect(&cluster).await;
    for key in &keys {
        let content = Some(put_request::Content::Raw(vec![7; 1_000_000].into()));
        let put =
            PutRequest { key: key.clone(), content, ttl: Some(3_600), ..PutRequest::default() };
        answered(async || client.clone().put(put.clone()).await).await.expect("stored");
    }
    if earlier != setup.program {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !cluster.nodes.iter().any(|node| node.has_logged("at most 134217728")) {
            assert!(Instant::now() < deadline, "no node of the earlier release has stopped");
            let mut client = client.clone();
            let sent = client.txn(check_exists(&keys));
            drop(tokio::time::timeout(Duration::from_secs(2), sent).await);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        cluster.kill_all();
        for node in &mut cluster.nodes {
            node.program.clone_from(&setup.program);
        }
        cluster.heal().await;
    }

    let client = connect(&cluster).await;
    let check = async |keys| answered(async || client.clone().txn(check_exists(keys)).await).await;
    // Increments that share a log entry with the large request are deferred to a later entry.
    let counter = keys_in(1).nth(VALUES).expect("the keys do not end");
    let add = async |id: String| {
        let add = json!({"add": {"key": counter, "by": 1}});
        let txn = request(json!({"operations": [add], "requestId": id}));
        answered(async || client.clone().txn(txn.clone()).await).await.expect("it is added");
    };
    for round in 0..ROUNDS {
        let adds = join_all((0..ADDS).map(|number| add(format!("add-{round}-{number}"))));
        let (checked, _) = tokio::join!(check(&keys), adds);
        assert_eq!(checked.expect_err("it is too large"), "LIMIT_EXCEEDED");
    }
    let sum = json!({"key": counter, "value": (ROUNDS * ADDS).to_string()});
    let compare = request(json!({"conditions": [sum]}));
    let compared = answered(async || client.clone().txn(compare.clone()).await).await;
    assert!(compared.expect("it is valid").into_inner().succeeded, "each increment counts once");
    for part in keys.chunks(VALUES / 10) {
        assert!(check(part).await.expect("it fits").into_inner().succeeded, "a key is missing");
    }
    assert!(!cluster.nodes.iter_mut().any(Process::has_ended), "{}", cluster.tails());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn leader_and_followers_name_the_exceeded_limit() {
    let _turn = TURN.lock().await;
    let cluster = Cluster::start(&Setup::of(3).shards(2)).await;
    let client = connect(&cluster).await;
    let content = Some(put_request::Content::Value(json!("x".repeat(1_000_000)).to_string()));
    let put = PutRequest { key: "large".to_owned(), content, ..PutRequest::default() };
    answered(async || client.clone().put(put.clone()).await).await.expect("stored");

    let condition = json!({"key": "large", "field": {"pointer": "/a", "exists": false}});
    let delete = json!({"delete": {"key": "large"}});
    let txn = request(json!({"conditions": vec![condition; 40], "operations": [delete]}));
    for node in &cluster.nodes {
        let address = format!("http://{}", node.grpc);
        let mut client = KvServiceClient::connect(address).await.expect("it listens");

        // A new cluster may still be electing leaders or raising its version.
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let status = client.txn(txn.clone()).await.expect_err("it tests 40 MB");
            if status.message().contains("limit of 33554432 bytes of documents updated or tested") {
                break;
            }
            assert!(Instant::now() < deadline, "{status}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}
