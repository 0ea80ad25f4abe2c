//! The metrics history, node inspection and shard sizes, as served by a node other than their owner.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use kvstore_net::proto::admin::admin_service_client::AdminServiceClient;
use kvstore_net::proto::admin::{
    GetMetricsHistoryRequest, GetMetricsHistoryResponse, GetNodeConfigRequest, InspectNodeRequest,
    InspectNodeResponse, ListClusterSlowRequest, ListShardsRequest, MetricSeries,
};
use kvstore_net::proto::v1::{BatchPutRequest, GetRingRequest, StatsRequest};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::WAIT_TIMEOUT;
use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;

const SECRET: &str = "a-cluster-secret-that-must-stay-masked";

/// Returns a client of one node, without retries or a timeout.
fn admin(cluster: &Cluster, node: usize) -> AdminServiceClient<Channel> {
    let endpoint = Channel::from_shared(format!("http://{}", cluster.nodes[node].grpc));
    AdminServiceClient::new(endpoint.expect("a valid address").connect_lazy())
}

/// Repeats a call until its response is expected.
async fn until<T: Debug>(
    call: impl AsyncFn() -> Result<Response<T>, Status>,
    is_expected: impl Fn(&T) -> bool,
) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match call().await.map(Response::into_inner) {
            Ok(response) if is_expected(&response) => return response,
            other => assert!(Instant::now() < deadline, "unexpected: {other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await; // bounded poll
    }
}

async fn history(
    cluster: &Cluster,
    node: &str,
) -> Result<Response<GetMetricsHistoryResponse>, Status> {
    let request =
        GetMetricsHistoryRequest { node: node.into(), window_seconds: 120, max_points: 0 };
    admin(cluster, 0).get_metrics_history(request).await
}

async fn inspect(cluster: &Cluster, id: &str) -> Result<Response<InspectNodeResponse>, Status> {
    admin(cluster, 0).inspect_node(InspectNodeRequest { id: id.into() }).await
}

/// Returns the largest value in a column of the node `id`, or NaN if there is none.
fn peak(history: &GetMetricsHistoryResponse, id: &str, column: fn(&MetricSeries) -> &[f64]) -> f64 {
    let series = history.nodes.iter().filter(|it| it.id == id).filter_map(|it| it.series.as_ref());
    series.flat_map(column).copied().fold(f64::NAN, f64::max)
}

/// Tries to write to every shard through the second node.
async fn write(cluster: &Cluster) {
    let entries = (0..64).map(|key| (format!("key/{key}"), "1".to_owned())).collect();
    let _ = cluster.client(1).batch_put(BatchPutRequest { entries, ..Default::default() }).await;
}

/// Waits until the given node reports a size for every shard.
async fn assert_shard_sizes(cluster: &Cluster, node: usize) {
    let list = async || admin(cluster, node).list_shards(ListShardsRequest {}).await;
    let listed = until(list, |it| it.shards.iter().all(|it| it.keys > 0.0 && it.bytes > 0.0)).await;
    assert!(listed.shards.len() == 4 && listed.shards.iter().any(|it| it.replicas.len() == 3));
}

/// Waits until the first node serves the status, settings and slow calls of every node.
pub(crate) async fn assert_every_node_is_inspectable(cluster: &Cluster) {
    for id in cluster.nodes.iter().map(|node| &node.name) {
        let status = async || inspect(cluster, id).await;
        until(status, |it| it.status.as_ref().is_some_and(|status| status.node == *id)).await;
        let request = || GetNodeConfigRequest { id: id.clone() };
        let config = async || admin(cluster, 0).get_node_config(request()).await;
        until(config, |it| it.values.iter().any(|setting| setting.value == *id)).await;
    }
    let slow =
        async || admin(cluster, 0).list_cluster_slow(ListClusterSlowRequest::default()).await;
    until(slow, |it| it.nodes.len() == cluster.nodes.len() && it.silent.is_empty()).await;
}

/// Waits until the first node has the history of all nodes.
pub(crate) async fn assert_all_nodes(cluster: &Cluster) {
    until(
        async || history(cluster, "").await,
        |it| cluster.nodes.iter().all(|node| peak(it, &node.name, |it| &it.disk_used_bytes) > 0.0),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standalone_node_does_not_count_monitoring_as_load() {
    let _turn = TURN.lock().await;
    let cluster = &Cluster::start(&Setup::of(1).whole()).await;
    let id = &cluster.nodes[0].name;
    let poll = async || {
        cluster.client(0).stats(StatsRequest::default()).await.expect("served");
        cluster.client(0).get_ring(GetRingRequest::default()).await.expect("served");
        history(cluster, id).await
    };
    let idle = until(poll, |it| peak(it, id, |it| &it.disk_free_bytes) > 0.0).await;
    assert_eq!((peak(&idle, id, |it| &it.reads), peak(&idle, id, |it| &it.writes)), (0.0, 0.0));
    assert_eq!(inspect(cluster, "").await.expect("served").get_ref().operations, []);
    let slow = admin(cluster, 0).list_cluster_slow(ListClusterSlowRequest::default()).await;
    assert_eq!(slow.expect("served").get_ref().nodes[0].calls, []);
    assert_eq!(inspect(cluster, "other").await.expect_err("unknown").code(), Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn any_node_reports_on_all_nodes_despite_a_pause_and_without_a_quorum() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(5).shards(4).with(&[("KVSTORE_CLUSTER_SECRET", SECRET)]);
    let mut cluster = Cluster::start(&setup).await;
    let (busy, paused) = (&cluster.nodes[1].name.clone(), &cluster.nodes[4].name.clone());
    let write_and_read = async |node: &str| {
        write(&cluster).await;
        history(&cluster, node).await
    };
    until(async || write_and_read("").await, |it| peak(it, busy, |it| &it.writes) > 0.0).await;
    assert_all_nodes(&cluster).await;
    for node in 0..5 {
        assert_shard_sizes(&cluster, node).await;
    }

    cluster.nodes[4].pause();
    for selected in ["", paused] {
        let lags = |it: &_| peak(it, paused, |it| &it.lag_entries) > 10.0;
        let history = until(async || write_and_read(selected).await, lags).await;
        assert!(history.silent.iter().any(|node| node.id == *paused), "{history:?}");
        assert!(peak(&history, paused, |it| &it.writes).is_nan());
    }
    assert_eq!(inspect(&cluster, paused).await.expect_err("paused").code(), Code::Unavailable);
    assert_shard_sizes(&cluster, 0).await;
    cluster.nodes[4].resume();
    assert_all_nodes(&cluster).await;

    for node in [2, 3, 4, 0] {
        cluster.kill_node(node);
    }
    cluster.start_node(0);
    let node = until(async || inspect(&cluster, busy).await, |_| true).await;
    assert_eq!(node.status.expect("set").node, *busy);
    assert!(node.operations.iter().any(|it| it.op == "batch_put" && it.total > 0.0));
    until(async || history(&cluster, "").await, |it| it.silent.len() == 3).await;

    let config = async || {
        admin(&cluster, 0).get_node_config(GetNodeConfigRequest { id: busy.clone() }).await
    };
    let values = until(config, |_| true).await.values;
    let value = |key: &str| &values.iter().find(|it| it.key == key).expect(key).value;
    assert_eq!(value("kvstore.node.id"), busy);
    assert_eq!(value("kvstore.cluster.secret"), "******");

    let slow =
        async || admin(&cluster, 0).list_cluster_slow(ListClusterSlowRequest::default()).await;
    let slow = until(slow, |it| it.silent.len() == 3).await;
    assert!(
        slow.nodes[1].node == *busy && slow.nodes[1].calls[0].key.starts_with("key/"),
        "{slow:?}"
    );
}
