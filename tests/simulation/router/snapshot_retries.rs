//! A snapshot of one shard whose first request for a view arrives after the retry has succeeded.

use kvstore_db::injected_bugs::{self, Bug};
use kvstore_simulator::{PATIENCE, Shape, simulate};
use tokio::time::sleep;

use super::nodes::{Nodes, wide, within};
use super::pages::Asked;
use super::*;

/// Returns the number of keys in the snapshot, as read through the node that got the late request.
async fn keys_after_a_late_request() -> usize {
    let nodes = Nodes::start(Shape { groups: 1, ..wide() }, 1).await;
    let shard = ShardId(0);
    let client = nodes.node_without_replica(shard);
    nodes.store(client, vec![(key("before"), json("1"))]).await;

    let late = nodes.asked_by(client, shard)[0];
    nodes.cluster.network.set_delay(client, late, PATIENCE);
    let snapshot =
        nodes.router(client).snapshots().snapshot(within(PATIENCE)).await.expect("taken");
    nodes.store(late, vec![(key("after"), json("1"))]).await;
    sleep(PATIENCE).await;

    let query = Asked::all().query().within(snapshot.id);
    let limits = PageLimits { items: 10, bytes: usize::MAX };
    let page = nodes
        .router(late)
        .read_page(query, limits, Freshness::Linearizable, within(PATIENCE))
        .await;
    nodes.end().await;
    page.expect("the view is kept").items.len()
}

#[test]
fn late_request_adds_no_second_view() {
    let run = || simulate(1, keys_after_a_late_request);
    assert_eq!(run(), 1);
    assert_eq!(injected_bugs::with(Bug::ReusedSnapshotId, run), 2);
}
