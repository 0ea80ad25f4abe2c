//! An index must survive the split of its shard, and a rolling upgrade.

use std::time::{Duration, Instant};

use kvstore_net::proto::v1::query_service_client::QueryServiceClient;
use kvstore_net::proto::v1::{
    BatchPutRequest, CreateIndexRequest, FieldTest, ListIndexesRequest, QueryRequest, field_test,
};
use tonic::transport::Channel;

use crate::WAIT_TIMEOUT;
use crate::data::large_writes::answered;
use crate::operations::migration::{start_at_version_4, start_with_current_binary};
use crate::support::cluster::{Cluster, Setup};
use crate::support::process::channel;
use crate::support::scenario::TURN;

/// A prime that divides no document count, so that ranks are a permutation of the keys.
const STRIDE: usize = 7_919;

async fn connect(cluster: &Cluster, node: usize) -> QueryServiceClient<Channel> {
    QueryServiceClient::new(channel(cluster.nodes[node].grpc).await.expect("it listens"))
}

/// Stores `count` documents, and returns their keys in the order of the field `rank`.
async fn store(cluster: &Cluster, count: usize) -> Vec<String> {
    let keys: Vec<_> = (0..count).map(|rank| format!("d/{}", rank * STRIDE % count)).collect();
    let documents = keys.iter().enumerate();
    let entries = documents.map(|(rank, key)| (key.clone(), format!(r#"{{"rank":{rank}}}"#)));

    let batch = BatchPutRequest { entries: entries.collect(), ..BatchPutRequest::default() };
    cluster.client(0).batch_put(batch).await.expect("stored");
    keys
}

async fn create(client: &QueryServiceClient<Channel>) {
    let request = CreateIndexRequest {
        name: "by-rank".into(),
        fields: vec!["/rank".to_owned()],
        ..Default::default()
    };

    let created = answered(async || client.clone().create_index(request.clone()).await).await;
    created.expect("the definition is valid");
}

/// Waits until the index is ready on `shards` shards.
async fn await_build(client: &QueryServiceClient<Channel>, shards: u32) {
    let deadline = Instant::now() + 2 * WAIT_TIMEOUT;
    loop {
        let list = async || client.clone().list_indexes(ListIndexesRequest::default()).await;
        let index = answered(list).await.expect("a list").into_inner().indexes.remove(0);
        if index.ready && index.shards == shards {
            return;
        }

        assert!(Instant::now() < deadline, "{index:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Reads the keys in rank order, from `token` to the end or up to `pages` pages of 200. Returns them
/// with the next token.
async fn read(
    client: &QueryServiceClient<Channel>,
    token: String,
    pages: usize,
) -> (Vec<String>, String) {
    let mut request = QueryRequest {
        order_by: Some("/rank".to_owned()),
        limit: Some(200),
        page_token: token,
        ..Default::default()
    };

    let mut keys = Vec::new();
    for _ in 0..pages {
        let page = answered(async || client.clone().query(request.clone()).await).await;
        let page = page.expect("the query is valid").into_inner();
        keys.extend(page.items.into_iter().map(|item| item.key));
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    (keys, request.page_token)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn ordered_query_continues_on_every_node_after_the_split() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(4).whole().with(&[("KVSTORE_HASHRING_SPLIT", "manual")]);
    let mut cluster = Cluster::start(&setup).await;
    let expected = store(&cluster, 500).await;
    let client = connect(&cluster, 0).await;

    create(&client).await;
    await_build(&client, 1).await;
    let (first, token) = read(&client, String::new(), 1).await;
    assert_eq!(first, expected[..200]);

    cluster.all_settle().await;
    cluster.kvstore_until_ok(&["cluster", "split", "--yes"]).await;
    cluster.shards = 4;
    cluster.all_settle().await;

    // With three replicas on four nodes, each node must read some shard from a peer.
    for node in 0..4 {
        let client = connect(&cluster, node).await;
        await_build(&client, 4).await;
        assert_eq!(read(&client, token.clone(), 100).await.0, expected[200..], "node {node}");
    }
}

/// Stores 100 documents whose field `rank` is an object, starting with the number `first`.
async fn store_objects(cluster: &Cluster, first: usize) {
    let entry = |id| (format!("d/{id}"), format!(r#"{{"rank":{{"id":{id}}}}}"#));
    let batch = BatchPutRequest {
        entries: (first..first + 100).map(entry).collect(),
        ..BatchPutRequest::default()
    };
    cluster.client(0).batch_put(batch).await.expect("stored");
}

/// Looks up one of those objects, and returns the number of examined documents.
async fn look_up_object(client: &QueryServiceClient<Channel>) -> u64 {
    let test = Some(field_test::Test::Equal(r#"{"id":7}"#.into()));
    let request = QueryRequest {
        filter: vec![FieldTest { pointer: "/rank".to_owned(), test }],
        explain: true,
        ..Default::default()
    };

    let page = answered(async || client.clone().query(request.clone()).await).await;
    let page = page.expect("the query is valid").into_inner();
    assert_eq!(page.items.iter().map(|item| &item.key).collect::<Vec<_>>(), ["d/7"]);
    page.plan.expect("a plan").rows_examined
}

mod index_gains_hashed_entries_after_a_migration {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "long"]
    async fn with_earlier_release() {
        let _turn = TURN.lock().await;
        let mut cluster = start_at_version_4().await;
        cluster.kvstore_until_ok(&["index", "create", "by-rank", "--fields", "rank"]).await;
        store_objects(&cluster, 0).await;
        assert!(look_up_object(&connect(&cluster, 0).await).await >= 100);

        cluster.kill_all();
        (0..3).for_each(|node| start_with_current_binary(&mut cluster, node));
        cluster.ready().await;
        store_objects(&cluster, 100).await;

        let client = connect(&cluster, 0).await;
        let deadline = Instant::now() + 2 * WAIT_TIMEOUT;
        while look_up_object(&client).await > 1 {
            assert_eq!(read(&client, String::new(), 100).await.0.len(), 200);
            assert!(Instant::now() < deadline, "the index has no hashed entries");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        create(&client).await;
        cluster.kvstore_until_ok(&["cluster", "check"]).await;
    }
}
