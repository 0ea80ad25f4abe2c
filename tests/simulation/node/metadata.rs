//! Tests changes to the cluster state, in virtual time.

use kvstore_simulator::run::simulate;

use super::scenarios::{SEEDS, led_by_first, wait};

#[test]
fn node_reads_its_own_change_of_the_cluster_state() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = led_by_first(seed).await;
            for (index, moves_max) in [(2, 5), (1, 6), (0, 7)] {
                let node = cluster.running(index).expect("the node runs").node;
                wait("the node has the cluster state", || node.meta().state().is_some()).await;
                // With a slow disk, a follower applies the change well after the others commit it.
                cluster.set_sync_ms_max(index, 50);
                let changed = node.meta().change(|state| {
                    state.settings.moves_max = moves_max;
                    Ok(())
                });
                changed.await.expect("all nodes are up");
                let read = node.meta().state().map(|state| state.settings.moves_max);
                assert_eq!(read, Some(moves_max), "seed {seed}, node {index}");
                cluster.set_sync_ms_max(index, 1);
            }
            cluster.end().await;
        });
    }
}
