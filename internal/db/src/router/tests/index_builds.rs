//! Tests that a new leader resumes an index build from the replicated cursor.

use kvstore_json::Pointer;

use super::nodes::{Nodes, within};
use super::selections::all_keys;
use super::*;
use crate::cluster::IndexDefinition;
use crate::node::sim::{NodeIndex, PATIENCE, Shape, shape, simulate, wait};
use crate::prelude::*;
use crate::raft::types::{GroupId, spawn};
use crate::router::indexes::maintain_indexes;
use crate::router::selection::Order;
use crate::state_machine::indexes::ShardIndex;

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

/// Defines an index on `rank`, and starts each node's index maintenance.
pub(super) async fn start_build(nodes: &Nodes) {
    let definition =
        IndexDefinition::new("by-rank", "", &["/rank".to_owned()], None).expect("valid");
    let first = nodes.cluster.running(0).expect("up");
    first.node.meta().change(|state| state.create_index(&definition)).await.expect("created");

    for (index, running) in nodes.cluster.all_running() {
        let node = move || Some(Arc::clone(&running.node));
        spawn(maintain_indexes(nodes.router(index), node, running.crashed));
    }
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

#[test]
fn build_survives_the_death_of_its_leader() {
    simulate(1, async || {
        let nodes = Nodes::start(Shape { large_memtables: true, ..shape() }, 1).await;
        let expected = store_ranked(&nodes).await;
        let backfilled = |node| index_on(&nodes, node).map_or(0, |index| index.documents);
        let leader = || nodes.cluster.leader(GroupId(0));

        start_build(&nodes).await;
        wait("the build starts", || leader().is_some_and(|node| backfilled(node) > 0)).await;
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
