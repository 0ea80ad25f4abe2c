//! Tests that an index build resumes after an election, and pauses only for clients.

use kvstore_core::cluster::IndexDefinition;
use kvstore_core::operations::Rpc;
use kvstore_core::telemetry::{self, Metrics};
use kvstore_db::raft::types::{GroupId, spawn};
use kvstore_db::router::catalogs::maintain_catalogs;
use kvstore_db::router::selection::Order;
use kvstore_db::state_machine::indexes::ShardIndex;
use kvstore_json::Pointer;
use kvstore_simulator::{NodeIndex, PATIENCE, Shape, shape, simulate, wait};

use super::nodes::{Nodes, within};
use super::selections::all_keys;
use super::*;

/// Enough for 20 backfill steps in a unit test.
const DOCUMENTS: u64 = 60;

/// Stores the documents, and returns their keys in the order of the field `rank`.
pub(super) async fn store_ranked(nodes: &Nodes) -> Vec<Key> {
    let keys: Vec<_> =
        (0..DOCUMENTS).map(|rank| key(&format!("d/{}", rank * 7 % DOCUMENTS))).collect();
    let documents = (0..DOCUMENTS).map(|rank| json(&format!(r#"{{"rank":{rank}}}"#)));
    nodes.store(0, keys.iter().cloned().zip(documents).collect()).await;
    keys
}

/// Defines an index on `rank`, and starts each node's index maintenance. Returns the nodes' metrics.
pub(super) async fn start_build(nodes: &Nodes) -> Arc<Metrics> {
    let definition =
        IndexDefinition::new("by-rank", "", &["/rank".to_owned()], None).expect("valid");
    let first = nodes.cluster.running(0).expect("up");
    first.node.meta().change(|state| state.create_index(&definition)).await.expect("created");

    let metrics = Arc::default();
    for (index, running) in nodes.cluster.all_running() {
        let node = move || Some(Arc::clone(&running.node));
        spawn(maintain_catalogs(nodes.router(index), node, Arc::clone(&metrics), running.crashed));
    }
    metrics
}

fn index_on(nodes: &Nodes, node: NodeIndex) -> Option<ShardIndex> {
    let replica = nodes.cluster.running(node)?.replica(GroupId(0));
    replica.state().indexes()?.indexes.first().cloned()
}

async fn read_by_rank(router: &Router) -> Vec<Key> {
    let order = Order { fields: vec![Pointer::parse("/rank").expect("a pointer").into()] };
    let query = all_keys(Selection { order: Some(order), ..Selection::default() });
    let limits = PageLimits { items: 100, bytes: 1 << 20 };

    let page = router.read_page(query, limits, Freshness::Linearizable, within(PATIENCE)).await;
    page.expect("the index is ready").items.into_iter().map(|item| item.key).collect()
}

/// Waits until the leader has backfilled this many documents. Polls more often than steps commit.
async fn until_backfilled(nodes: &Nodes, documents: u64) {
    let deadline = within(PATIENCE);
    let index = || index_on(nodes, nodes.cluster.leader(GroupId(0))?);
    while index().is_none_or(|index| index.documents < documents) {
        assert!(Instant::now() < deadline, "the build reaches {documents} documents");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Returns the simulated time of a build during which `request` runs every 10 ms.
async fn build_time(request: impl AsyncFn(&Nodes, &Metrics)) -> Duration {
    let nodes = Nodes::start(Shape { large_memtables: true, ..shape() }, 1).await;
    store_ranked(&nodes).await;

    // Let the writes above expire as activity.
    let leader = nodes.cluster.running(nodes.leader(ShardId(0))).expect("up");
    let unused = Metrics::default();
    wait("the leader is idle", || !leader.node.has_active_clients(&unused)).await;
    drop(leader);

    let metrics = start_build(&nodes).await;
    until_backfilled(&nodes, 1).await;
    let started = Instant::now();
    let client = async {
        loop {
            request(&nodes, &metrics).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        biased;
        () = until_backfilled(&nodes, DOCUMENTS) => {}
        () = client => {}
    }

    let time = started.elapsed();
    nodes.cluster.end().await;
    time
}

#[test]
fn build_pauses_only_for_clients() {
    simulate(1, async || {
        let record = |metrics: &Metrics, rpc| {
            metrics.operation(rpc).record(telemetry::Outcome::Ok, Duration::ZERO);
        };
        let read_at_follower = async |nodes: &Nodes, _: &Metrics| {
            let follower = nodes.all().find(|node| *node != nodes.leader(ShardId(0)));
            nodes.get(follower.expect("three nodes"), &key("d/0")).await.expect("reads");
        };

        let idle = Box::pin(build_time(async |_, it| record(it, Rpc::ListIndexes))).await;
        let local = Box::pin(build_time(async |_, it| record(it, Rpc::Get))).await;
        let remote = Box::pin(build_time(read_at_follower)).await;

        assert!(local > idle * 3 / 2, "{local:?} with local clients, {idle:?} without");
        assert!(remote > idle * 3 / 2, "{remote:?} with a follower's clients, {idle:?} without");
    });
}

#[test]
fn build_survives_the_death_of_its_leader() {
    simulate(1, async || {
        let nodes = Nodes::start(Shape { large_memtables: true, ..shape() }, 1).await;
        let expected = store_ranked(&nodes).await;
        let backfilled = |node| index_on(&nodes, node).map_or(0, |index| index.documents);
        let leader = || nodes.cluster.leader(GroupId(0));

        start_build(&nodes).await;
        until_backfilled(&nodes, 9).await;
        let killed = leader().expect("the shard has a leader");
        assert!(backfilled(killed) < DOCUMENTS / 2, "most of the build is left to the next leader");
        nodes.cluster.crash(killed, true);

        for node in nodes.all().filter(|node| *node != killed) {
            let is_ready = || index_on(&nodes, node).is_some_and(|index| index.is_ready());
            wait("the build completes", is_ready).await;
            assert_eq!(backfilled(node), DOCUMENTS, "each document is backfilled once");
            assert_eq!(read_by_rank(&nodes.router(node)).await, expected);
        }
        nodes.cluster.end().await;
    });
}
