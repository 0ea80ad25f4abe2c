//! Scenarios in which one group could keep the shared log from shrinking.

use std::time::Duration;

use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::LogLimits;
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::access;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use tokio::time::sleep;

use super::scenarios::{GROUP, PATIENCE, led_by_first, put, shape, wait};

/// The oldest entries of the shared log belong to an idle group. Once the log is too large, they
/// are purged even though the group has fewer than the `log_keep` entries that it normally retains.
#[test]
#[ignore = "long"]
fn idle_group_does_not_block_log_compaction() {
    const LOG_BYTES: u64 = 64 << 10;
    let limits = LogLimits { snapshot_bytes: 8 << 10, log_bytes: LOG_BYTES };
    let shape = Shape { groups: 2, log_keep: 50, limits, ..shape() };
    simulate(1, async || {
        let cluster = Cluster::new(shape, 1);
        cluster.start_all().await.expect("empty disks that work");
        let busy = GroupId(1);
        wait("both groups have a leader", || {
            [GROUP, busy].iter().all(|id| cluster.leader(*id).is_some())
        })
        .await;
        for number in 0..10 {
            put(&cluster, 0, number).await;
        }
        for number in 0..2_000 {
            let change = access::put("k", number, 100, None);
            let outcome = cluster.propose(1, busy, change, None, PATIENCE).await;
            assert!(outcome.is_ok(), "{number}: {outcome:?}");
        }
        let bytes = |node: usize| cluster.running(node).expect("up").log.status().wal.disk_bytes;
        // Allow for the active segment, one preallocated segment, and the entries since the last
        // check.
        let most = LOG_BYTES + (32 << 10);
        wait("the log is compacted on all nodes", || (0..3).all(|node| bytes(node) <= most)).await;
        cluster.end().await;
    });
}

/// Returns true if a leader that steps down completes the purge that it had to postpone.
async fn completes_postponed_purge() -> bool {
    let cluster = led_by_first(1).await;
    let replica = cluster.running(0).expect("up").replica(GROUP);

    // The entry stays in flight to the last node, which postpones its purge.
    cluster.network.set_delay(0, 2, Duration::from_millis(800));
    put(&cluster, 0, 2).await;
    let index = replica.applied_index();
    replica.snapshot().await;
    wait("the snapshot is taken", || replica.status().snapshot_index >= index).await;
    replica.purge(0).await;

    replica.hand_over_to(cluster.name(1)).await.expect("the successor takes over");
    assert!(replica.purged_index() < Some(index), "the purge was postponed");
    wait("the successor's entry is applied", || replica.applied_index() > index).await;
    // The preferred leader would otherwise lead again, and resume the purge.
    cluster.network.isolate(0);

    replica.purge(0).await;
    sleep(Duration::from_secs(1)).await;
    let is_purged = replica.purged_index() >= Some(index);
    cluster.end().await;
    is_purged
}

#[test]
fn purge_that_a_leader_postponed_completes_after_it_steps_down() {
    let completes = || simulate(1, completes_postponed_purge);
    assert!(completes());
    assert!(!injected_bugs::with(Bug::AbandonedPurge, completes));
}
