//! Tests the limit on the flushed memtables that snapshots keep in memory.

use kvstore_simulator::{PATIENCE, Shape, shape, simulate};

use super::nodes::{Nodes, within};
use super::pages::Asked;
use super::*;

const VALUE_BYTES: usize = 300 << 10;

#[test]
fn oldest_snapshots_end_when_flushed_memtables_exceed_the_limit() {
    simulate(0, async || {
        let shape = Shape { founders: 1, large_memtables: true, segment_bytes: 1 << 20, ..shape() };
        let nodes = Nodes::start(shape, 0).await;
        let router = nodes.router(0);
        router.snapshots().limit_snapshot_memory(5 * VALUE_BYTES);
        let value = format!("\"{}\"", "v".repeat(VALUE_BYTES));
        let mut snapshots = Vec::new();
        for number in 0..8 {
            // The memtable is still empty when the snapshot pins it.
            snapshots
                .push(router.snapshots().snapshot(within(PATIENCE)).await.expect("a snapshot").id);
            nodes.store(0, vec![(key(&format!("k{number}")), json(&value))]).await;
            router.shards()[0].engine().expect("a replica").flush().expect("is flushed");
        }
        router.snapshots().end_old_views();
        let mut errors = Vec::new();
        for id in snapshots {
            let query = Asked { keys_only: true, ..Asked::all() }.query().within(id);
            let limits = PageLimits { items: 10, bytes: usize::MAX };
            let page =
                router.read_page(query, limits, Freshness::Linearizable, within(PATIENCE)).await;
            errors.push(page.err().map(|error| error.reason()));
        }
        assert_eq!(errors[..4], [Some(Reason::SnapshotGone); 4], "{errors:?}");
        assert_eq!(errors[7], None, "{errors:?}");
        nodes.end().await;
    });
}
