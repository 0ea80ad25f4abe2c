//! A fixture for multi-node tests: a simulated cluster with a router on each node. It
//! records the read requests between nodes, and lets a test alter or delay the responses.
//!
//! Everything runs on a virtual clock, in [`simulate`](kvstore_simulator::simulate).

use bytes::Bytes;
use futures::future::BoxFuture;
use kvstore_core::cluster::NodeName;
use kvstore_db::raft::types::GroupId;
use kvstore_db::router::remote::{ReadRequest, ReadResponse, RemoteRead, decode_response};
use kvstore_net::peers::RequestHandler;
use kvstore_simulator::{Cluster, NodeIndex, PATIENCE, Shape, shape, wait};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::*;

/// A read request that a node received.
#[derive(Debug, Clone)]
pub(super) struct ReceivedRequest {
    pub(super) at: Instant,
    pub(super) node: NodeIndex,
    pub(super) shards: Vec<ShardId>,
    /// The request's timeout.
    pub(super) left: Duration,
    /// The shards that the response reported as unserved.
    pub(super) refused: Vec<ShardId>,
}

/// Alters a node's response.
type ResponseHook = Arc<dyn Fn(NodeIndex, &RemoteRead<ReadRequest>, Bytes) -> Bytes + Send + Sync>;

/// The state that all nodes share.
#[derive(Default)]
struct InterceptorState {
    heard: Mutex<Vec<ReceivedRequest>>,
    bend: Mutex<Option<ResponseHook>>,
    /// Artificial delay before each response.
    pause: Mutex<Duration>,
}

struct Interceptor {
    node: NodeIndex,
    answerer: RemoteReadServer,
    board: Arc<InterceptorState>,
}

impl RequestHandler for Interceptor {
    fn answer(&self, from: &NodeName, bytes: Bytes) -> BoxFuture<'static, Bytes> {
        let question = RemoteRead::decode(&bytes).expect("a valid request");
        let (node, board) = (self.node, Arc::clone(&self.board));
        let place = {
            let mut heard = board.heard.lock();
            heard.push(ReceivedRequest {
                at: Instant::now(),
                node,
                shards: question.shards.clone(),
                left: question.left,
                refused: Vec::new(),
            });
            heard.len() - 1
        };
        let answer = self.answerer.answer(from, bytes);
        let (pause, bend) = (*board.pause.lock(), board.bend.lock().clone());
        Box::pin(async move {
            sleep(pause).await;
            let answer = answer.await;
            if let Some(Ok(ReadResponse { missing, .. })) = decode_response(&answer)
                && let Some(heard) = board.heard.lock().get_mut(place)
            {
                heard.refused = missing.iter().map(|missing| missing.shard).collect();
            }
            bend.map_or(answer.clone(), |bend| bend(node, &question, answer))
        })
    }
}

/// A simulated cluster whose read requests between nodes are intercepted.
pub(super) struct Nodes {
    pub(super) cluster: Arc<Cluster>,
    board: Arc<InterceptorState>,
}

/// Five nodes and six shards. Each shard is on three nodes.
pub(super) fn wide() -> Shape {
    Shape { founders: 5, replication_factor: 3, groups: 6, large_memtables: true, ..shape() }
}

impl Nodes {
    /// Starts all nodes, and waits until every shard has a leader.
    pub(super) async fn start(shape: Shape, seed: u64) -> Self {
        let cluster = Cluster::new(shape, seed);
        cluster.start_all().await.expect("empty disks that work");
        let led = || cluster.groups().all(|group| cluster.leader(group).is_some());
        wait("every shard is led", led).await;
        let nodes = Self { cluster, board: Arc::default() };
        for node in 0..nodes.cluster.shape.founders {
            nodes.listen(node);
        }
        nodes
    }

    pub(super) fn listen(&self, node: NodeIndex) {
        let answerer = RemoteReadServer::new(self.router(node));
        let interceptor = Interceptor { node, answerer, board: Arc::clone(&self.board) };
        self.cluster.running(node).expect("up").node.answer_with(Arc::new(interceptor));
    }

    /// The router of a node.
    pub(super) fn router(&self, node: NodeIndex) -> Router {
        let running = self.cluster.running(node).expect("up");
        router_of(&running.node, self.cluster.shape.groups)
    }

    pub(super) fn all(&self) -> std::ops::Range<NodeIndex> {
        0..self.cluster.shape.founders
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.cluster.shape.groups).map(ShardId)
    }

    /// The first node that has no replica of `shard`.
    pub(super) fn node_without_replica(&self, shard: ShardId) -> NodeIndex {
        let holders = self.cluster.holders(GroupId(shard.0));
        self.all().find(|node| !holders.contains(node)).expect("not all nodes hold a shard")
    }

    pub(super) fn leader(&self, shard: ShardId) -> NodeIndex {
        self.cluster.leader(GroupId(shard.0)).expect("the shard has a leader")
    }

    /// The nodes that hold `shard`, in the order in which `node` asks them.
    pub(super) fn asked_by(&self, node: NodeIndex, shard: ShardId) -> Vec<NodeIndex> {
        let running = self.cluster.running(node).expect("up");
        let holders = running.route(GroupId(shard.0)).holders().expect("the node has joined");
        let order: Vec<_> = holders.iter().map(|name| self.index(name)).collect();
        let each: std::collections::BTreeSet<_> = order.iter().collect();
        assert_eq!(each.len(), order.len(), "no node is listed twice: {order:?}");
        order
    }

    pub(super) fn index(&self, name: &NodeName) -> NodeIndex {
        self.all().find(|node| self.cluster.name(*node) == name).expect("one of the nodes")
    }

    pub(super) fn detach_replica(&self, node: NodeIndex, shard: ShardId) {
        self.cluster.detach_replica(node, GroupId(shard.0));
    }

    pub(super) fn attach_replica(&self, node: NodeIndex, shard: ShardId) {
        self.cluster.attach_replica(node, GroupId(shard.0));
    }

    /// The first key of the form `name/number` that falls into `shard`.
    pub(super) fn key_in(&self, shard: ShardId, name: &str) -> Key {
        let mut keys = (0..).map(|number| key(&format!("{name}/{number}")));
        let count = self.cluster.shape.groups;
        keys.find(|key| shard_of(key.as_bytes(), count) == shard).expect("there is one")
    }

    /// Stores one document in each shard. Returns their keys.
    pub(super) async fn one_each(&self, name: &str) -> Vec<Key> {
        let keys: Vec<_> = self.shards().map(|shard| self.key_in(shard, name)).collect();
        let entries: Vec<_> = keys.iter().map(|key| (key.clone(), json(key.as_str()))).collect();
        self.store(0, entries).await;
        keys
    }

    /// Stores documents through a node.
    pub(super) async fn store(&self, node: NodeIndex, entries: Vec<(Key, Value)>) {
        let count = entries.len();
        let stored = self.router(node).batch_put(entries, None, None, within(PATIENCE));
        let stored = stored.expect("there is room").await.expect("stored");
        assert_eq!(stored as usize, count);
    }

    /// Returns the value that a linearizable read at a node finds, as text.
    pub(super) async fn get(&self, node: NodeIndex, key: &Key) -> Result<Option<String>> {
        self.get_within(node, key, Freshness::Linearizable, PATIENCE).await
    }

    pub(super) async fn get_within(
        &self,
        node: NodeIndex,
        key: &Key,
        freshness: Freshness,
        limit: Duration,
    ) -> Result<Option<String>> {
        let found = self.router(node).read_key(key.as_bytes(), freshness, within(limit)).await;
        Ok(found?.map(|document| text(&document.value)))
    }

    /// Returns all items that a linearizable read of many keys at a node finds.
    pub(super) async fn get_all(&self, node: NodeIndex, keys: &[Key]) -> Result<Vec<ReadItem>> {
        let (freshness, deadline) = (Freshness::Linearizable, within(PATIENCE));
        self.router(node).read_keys(keys.to_vec(), usize::MAX, freshness, deadline).await
    }

    /// Takes the requests that nodes received since the last call.
    pub(super) fn take_requests(&self) -> Vec<ReceivedRequest> {
        std::mem::take(&mut *self.board.heard.lock())
    }

    /// Takes the requests received since the last call, and returns their receivers in order.
    pub(super) fn take_receivers(&self) -> Vec<NodeIndex> {
        self.take_requests().iter().map(|heard| heard.node).collect()
    }

    /// Passes all later responses through the given function, which may alter them.
    pub(super) fn alter_responses(
        &self,
        bend: impl Fn(NodeIndex, &RemoteRead<ReadRequest>, Bytes) -> Bytes + Send + Sync + 'static,
    ) {
        *self.board.bend.lock() = Some(Arc::new(bend));
    }

    /// Delays each later response by `pause`.
    pub(super) fn slow_down(&self, pause: Duration) {
        *self.board.pause.lock() = pause;
    }

    /// Transfers the leadership of `shard` to `node`.
    pub(super) async fn move_leader(&self, shard: ShardId, node: NodeIndex) {
        let group = GroupId(shard.0);
        let leader = self.cluster.running(self.leader(shard)).expect("up");
        leader.route(group).move_leader(self.cluster.name(node)).await.expect("it takes over");
        wait("it leads", || self.cluster.leader(group) == Some(node)).await;
    }

    pub(super) async fn end(self) {
        self.cluster.end().await;
    }
}

/// Builds a router over the routes of `node`. `slices` is the number of regular shards. An extra
/// route, if any, belongs to the shard that owns all keys before a split.
pub(super) fn router_of(node: &kvstore_db::node::Node, slices: u32) -> Router {
    let shard = |route: &Arc<kvstore_db::node::ShardRoute>| {
        Shard::new(ShardId(route.id().0), Arc::clone(route))
    };
    Router::with_slices(node.routes().iter().map(shard).collect(), slices)
}

pub(super) fn within(limit: Duration) -> Instant {
    Instant::now() + limit
}
