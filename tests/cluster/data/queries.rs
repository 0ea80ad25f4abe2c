//! Tests queries and index statistics in a cluster in which every node must read some shard from a
//! peer, during and after a rolling upgrade.

use std::cmp::Reverse;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use kvstore_net::proto::v1::query_service_client::QueryServiceClient;
use kvstore_net::proto::v1::{
    BatchPutRequest, CreateIndexRequest, Index, ListIndexesRequest, QueryRequest, QueryResponse,
};
use serde_json::{Value, from_value, json};
use tonic::transport::Channel;

use crate::WAIT_TIMEOUT;
use crate::data::large_writes::answered;
use crate::operations::upgrade::{at_previous_version, swap_binary, upgrade_test};
use crate::support::cluster::{Cluster, Setup};
use crate::support::process::channel;
use crate::support::scenario::TURN;

const NODES: usize = 4;
const DOCUMENTS: usize = 120;

async fn connect(cluster: &Cluster, node: usize) -> QueryServiceClient<Channel> {
    QueryServiceClient::new(channel(cluster.nodes[node].grpc).await.expect("it listens"))
}

fn key(number: usize) -> String {
    format!("d/{number:03}")
}

/// Returns the keys in the order of `sort_key`, and then in key order.
fn keys_by<K: Ord>(sort_key: impl Fn(&usize) -> K) -> Vec<String> {
    let mut numbers: Vec<_> = (0..DOCUMENTS).collect();
    numbers.sort_by_key(sort_key);
    numbers.into_iter().map(key).collect()
}

/// Starts a cluster with documents and an index on their `group`.
async fn start(setup: &Setup) -> Cluster {
    let cluster = Cluster::start(setup).await;
    let entries = (0..DOCUMENTS).map(|number| {
        let name = ["a", "B", "A", "b"][number % 4];
        let at = format!("2026-03-01T00:00:00+0{}:00", number % 5);
        let document =
            json!({"group": number % 3, "name": name, "at": at, "tags": [number % 2, 2]});
        (key(number), document.to_string())
    });

    let batch = BatchPutRequest { entries: entries.collect(), ..BatchPutRequest::default() };
    cluster.client(0).batch_put(batch).await.expect("stored");
    build(&cluster, definition("group", &["/group"])).await;
    cluster
}

fn definition(name: &str, fields: &[&str]) -> CreateIndexRequest {
    from_value(json!({"name": name, "fields": fields})).expect("a request")
}

async fn build(cluster: &Cluster, request: CreateIndexRequest) {
    let client = connect(cluster, 0).await;
    let created = answered(async || client.clone().create_index(request.clone()).await).await;
    created.expect("the definition is valid");
    await_index(cluster, 0, &request.name, |index| index.ready).await;
}

/// Waits until `node` lists the index `name` as expected.
async fn await_index(
    cluster: &Cluster,
    node: usize,
    name: &str,
    is_expected: impl Fn(&Index) -> bool,
) -> Index {
    let client = connect(cluster, node).await;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let list = async || client.clone().list_indexes(ListIndexesRequest::default()).await;
        let indexes = answered(list).await.expect("a list").into_inner().indexes;
        let index = indexes.into_iter().find(|it| it.name == name).expect("the index exists");
        if is_expected(&index) {
            return index;
        }

        assert!(Instant::now() < deadline, "{index:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn query(cluster: &Cluster, node: usize, request: &Value) -> QueryResponse {
    let client = connect(cluster, node).await;
    let request: QueryRequest = from_value(request.clone()).expect("a request");
    let page = answered(async || client.clone().query(request.clone()).await).await;
    page.expect("the query is valid").into_inner()
}

/// Reads all keys, each page from the next node.
async fn keys(cluster: &Cluster, mut request: Value) -> Vec<String> {
    request["limit"] = 13.into();
    request["explain"] = true.into();

    let mut keys = Vec::new();
    for node in (0..NODES).cycle().take(DOCUMENTS) {
        let page = query(cluster, node, &request).await;
        keys.extend(page.items.into_iter().map(|item| item.key));
        if page.next_page_token.is_empty() {
            break;
        }
        request["pageToken"] = page.next_page_token.into();
    }
    keys
}

fn first_group() -> Value {
    json!([{"pointer": "/group", "equal": "0"}])
}

/// Runs queries without options on all nodes.
async fn assert_plain_queries(cluster: &Cluster) {
    let by_group = keys_by(|number| number % 3);
    assert_eq!(keys(cluster, json!({"orderBy": "/group"})).await, by_group);
    assert_eq!(keys(cluster, json!({"filter": first_group()})).await, by_group[..40]);

    let membership = json!([{"pointer": "/group", "oneOf": "[0,7]"}]);
    assert_eq!(keys(cluster, json!({"membership": membership})).await, by_group[..40]);

    let count = json!({"filter": first_group(), "countOnly": true});
    for node in 0..NODES {
        assert_eq!(query(cluster, node, &count).await.count, 40, "node {node}");
    }
}

/// Runs queries with options on all nodes.
async fn assert_queries_with_options(cluster: &Cluster) {
    build(cluster, definition("names", &["-/group", "nocase(/name)"])).await;
    let expected = keys_by(|number| (Reverse(number % 3), number % 2));

    for consistency in ["CONSISTENCY_LINEARIZABLE", "CONSISTENCY_SNAPSHOT"] {
        let sorted = json!({"sort": ["-/group", "/name"], "ignoreCase": ["/name"], "consistency": consistency});
        assert_eq!(keys(cluster, sorted).await, expected);
    }

    let count =
        json!({"filter": first_group(), "countOnly": true, "index": "group", "explain": true});
    for node in 0..NODES {
        let page = query(cluster, node, &count).await;
        let plan = page.plan.expect("a plan");
        assert_eq!((page.count, plan.entries_examined, plan.rows_examined), (40, 40, 0));
    }
}

/// Runs queries of times and array elements on all nodes.
async fn assert_queries_of_times_and_elements(cluster: &Cluster) {
    build(cluster, definition("times", &["each(/tags)", "time(/at)"])).await;
    let any = json!([{"pointer": "/tags", "containsAny": "[0,2]"}]);

    for consistency in ["CONSISTENCY_LINEARIZABLE", "CONSISTENCY_SNAPSHOT"] {
        let sorted = json!({"membership": any, "sort": ["/at"], "asTime": ["/at"], "consistency": consistency});
        assert_eq!(keys(cluster, sorted).await, keys_by(|number| Reverse(number % 5)));
    }

    let count = json!({"membership": any, "countOnly": true, "index": "times"});
    for node in 0..NODES {
        assert_eq!(query(cluster, node, &count).await.count, DOCUMENTS as u64);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn every_node_serves_query_options_and_counts_its_reads() {
    let _turn = TURN.lock().await;
    let mut cluster = start(&Setup::of(NODES)).await;
    assert_queries_with_options(&cluster).await;
    assert_queries_of_times_and_elements(&cluster).await;

    // Stale reads use the local replicas, whether or not they lead.
    let before = await_index(&cluster, 0, "group", |it| it.reads.is_some()).await.reads;
    for node in 0..NODES {
        query(&cluster, node, &json!({"sort": ["/group"], "consistency": "CONSISTENCY_STALE"}))
            .await;
    }
    let least = before.map(|reads| reads + NODES as u64 + 1);
    let after = await_index(&cluster, 0, "group", |it| it.reads >= least).await.reads;
    for node in 1..NODES {
        await_index(&cluster, node, "group", |it| it.reads == after).await;
    }

    cluster.kill_node(NODES - 1);
    let index = await_index(&cluster, 0, "group", |it| it.ready && it.size_bytes > Some(0)).await;
    assert!(index.reads.is_none() && index.last_read_ms.is_some(), "{index:?}");
}

async fn queries_agree_during_an_upgrade(older: PathBuf) {
    let _turn = TURN.lock().await;
    let mut cluster = start(&Setup { nodes: NODES, ..at_previous_version(older) }).await;

    // With one node of either release, that node's only peers run the other release.
    for node in 0..NODES {
        swap_binary(&mut cluster, node, None).await;
        assert_plain_queries(&cluster).await;
        assert_queries_with_options(&cluster).await;
    }

    cluster.kvstore_until_ok(&["cluster", "upgrade", "--now"]).await;
    assert_queries_with_options(&cluster).await;
    assert_plain_queries(&cluster).await;
}
upgrade_test!(queries_agree_during_an_upgrade);
