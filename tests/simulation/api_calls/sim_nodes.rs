//! A simulated cluster with a router and a backup agent on each node.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvstore_backup::{Agent, BackupHandler};
use kvstore_core::types::{Key, ShardId, Value};
use kvstore_db::node::ShardRoute;
use kvstore_db::router::{Put, RemoteReadServer, Router, shard_of};
use kvstore_db::shard::Shard;
use kvstore_simulator::{Cluster, PATIENCE, Shape, shape, simulate, wait};
use tokio::time::Instant;

/// The directory of each node's checkpoints.
pub(super) const COPIES: &str = "/node/copies";

pub(super) struct Nodes {
    pub(super) cluster: Arc<Cluster>,
    pub(super) routers: Vec<Router>,
    pub(super) agents: Vec<Agent>,
}

pub(super) fn split(founders: usize, groups: u32) -> Shape {
    Shape { founders, groups, large_memtables: true, ..shape() }
}

pub(super) fn run(shape: Shape, scenario: impl AsyncFnOnce(&Nodes)) {
    simulate(0, async || {
        let cluster = Cluster::new(shape, 0);
        cluster.start_all().await.expect("the nodes start");
        wait("every shard is led", || cluster.groups().all(|it| cluster.leader(it).is_some()))
            .await;
        let (mut routers, mut agents) = (Vec::new(), Vec::new());
        for (index, running) in cluster.all_running() {
            let node = running.node;
            let shard = |route: &Arc<ShardRoute>| Shard::new(ShardId(route.id().0), route.clone());
            let router = Router::new(node.routes().iter().map(shard).collect());
            let (cell, fs) = (Arc::new(OnceLock::from(node.clone())), Arc::new(cluster.fs(index)));
            let agent = Agent::new(cell, fs, COPIES.into(), u64::MAX);
            let reads = RemoteReadServer::new(router.clone());
            node.answer_with(Arc::new(BackupHandler::new(&agent, reads)));
            routers.push(router);
            agents.push(agent);
        }
        let nodes = Nodes { cluster, routers, agents };
        Box::pin(scenario(&nodes)).await;
        nodes.cluster.end().await;
    });
}

impl Nodes {
    /// Writes to `shard` through node 0. Returns the latency.
    pub(super) async fn put(&self, shard: u32) -> Duration {
        let is_in_shard =
            |key: &String| shard_of(key.as_bytes(), self.cluster.shape.groups) == ShardId(shard);
        let key = (0..10_000).map(|number| format!("k{number}")).find(is_in_shard);
        let key = Key::new(key.expect("a key of the shard")).expect("a valid key");
        let value = Value::Json("1".into());
        let put = Put { key, value, ttl: None, if_version: None, request_id: None };
        let start = Instant::now();
        self.routers[0].put(put, start + PATIENCE).expect("is queued").await.expect("is stored");
        start.elapsed()
    }
}
