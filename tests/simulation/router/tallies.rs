//! Tests that a count from an index sends numbers between nodes, and no keys.

use kvstore_json::{FieldTest, Pointer, Test};
use kvstore_simulator::{PATIENCE, simulate, wait};
use kvstore_storage::engine::Direction;

use super::index_builds::{start_build, store_ranked};
use super::nodes::{Nodes, wide, within};
use super::*;

pub(super) fn is_indexed(router: &Router) -> bool {
    let mut handles = router.shards().iter().filter_map(|it| it.read_handle(Freshness::Stale));
    handles.all(|handle| handle.indexes().is_some_and(|catalog| catalog.indexes[0].is_ready()))
}

fn count_of_ranks_below_40(may_tally: bool) -> Query {
    let rank = Pointer::parse("/rank").expect("a pointer");
    let tests = vec![FieldTest::new(rank, Test::Less, "40").expect("a test")];
    let selection = Selection { tests, is_count: true, may_tally, ..Selection::default() };

    let query = Query::new("", "", "", Direction::Forward, true).expect("a range");
    query.selecting(Some(Arc::new(selection)))
}

#[test]
fn indexed_count_on_five_nodes_has_items_only_if_tallies_are_forbidden() {
    simulate(1, async || {
        let nodes = Nodes::start(wide(), 1).await;
        store_ranked(&nodes).await;
        start_build(&nodes).await;
        wait("the build completes", || nodes.all().all(|it| is_indexed(&nodes.router(it)))).await;

        let limits = PageLimits { items: 100, bytes: 1 << 20 };
        for router in nodes.all().map(|node| nodes.router(node)) {
            for (may_tally, expected) in [(true, (40, 0)), (false, (0, 40))] {
                let query = count_of_ranks_below_40(may_tally);
                let page =
                    router.read_page(query, limits, Freshness::Linearizable, within(PATIENCE));
                let page = page.await.expect("a page");

                assert_eq!((page.counted, page.items.len()), expected);
                assert_eq!(page.resume_after, None);
            }
        }
        nodes.cluster.end().await;
    });
}
