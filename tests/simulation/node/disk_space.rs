//! Scenarios for the size of an idle Raft log, and for a follower with a full disk.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kvstore_core::command::{Change, Outcome};
use kvstore_core::error::Reason;
use kvstore_core::types::Value;
use kvstore_db::node::LogLimits;
use kvstore_simulator::access;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use kvstore_simulator::seeds::sized_test;
use kvstore_storage::engine::KeyRange;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::scenarios::{GROUP, PATIENCE, led_by_first, put, shape, wait};

/// The log stays below every threshold that applies under load, so only its age shrinks it.
fn idle_log_shrinks_after_a_grace_period(cluster_sizes: &[usize]) {
    const LOG_BYTES: u64 = 512 << 10;
    let limits = LogLimits { snapshot_bytes: LOG_BYTES, log_bytes: LOG_BYTES };
    for &founders in cluster_sizes {
        simulate(1, async || {
            let cluster = Cluster::new(Shape { founders, log_keep: 10_000, limits, ..shape() }, 1);
            cluster.start_all().await.expect("empty disks that work");
            wait("the group has a leader", || cluster.leader(GROUP).is_some()).await;
            for number in 0..100 {
                let change = access::put("k", number, 2_000, None);
                cluster.propose(0, GROUP, change, None, PATIENCE).await.expect("stored");
            }
            let bytes = |node| cluster.running(node).expect("up").log.status().wal.disk_bytes;
            sleep(Duration::from_mins(2)).await;
            assert!((0..founders).all(|node| bytes(node) > 200_000), "recent entries are kept");
            sleep(Duration::from_mins(2)).await;
            wait("the log shrinks", || (0..founders).all(|node| bytes(node) <= LOG_BYTES / 8))
                .await;
            cluster.end().await;
        });
    }
}
sized_test!(idle_log_shrinks_after_a_grace_period, quick = &[1], full = &[1, 3]);

/// The follower has space neither for the puts that precede the deletes, nor for a snapshot beside
/// its old data.
#[test]
#[ignore = "long"]
fn follower_with_a_small_disk_falls_behind_and_is_rebuilt_after_deletes() {
    simulate(1, async || {
        let cluster = Cluster::new(shape(), 1);
        cluster.disk_free_min.store(800_000, Ordering::SeqCst);
        cluster.fs(2).set_capacity(2_400_000);
        cluster.start_all().await.expect("empty disks that work");
        let small = cluster.running(2).expect("up");
        let original = small.replica(GROUP).id();
        let key = |number: u32| access::key(&format!("{number:03}"));

        let mut random = StdRng::seed_from_u64(1);
        for key in (0..120).map(key) {
            let mut bytes = vec![0_u8; 20_000];
            random.fill(&mut bytes[..]);
            let put =
                Change::Put { key, value: Value::Raw(bytes.into()), ttl: None, if_version: None };
            cluster.propose(0, GROUP, put, None, PATIENCE).await.expect("a quorum has space");
            sleep(Duration::from_millis(100)).await;
        }
        sleep(Duration::from_secs(15)).await;
        assert!(small.replica(GROUP).is_blocked_by_space());
        assert_eq!(small.replica(GROUP).id(), original, "the current data would not fit either");

        for key in (40..120).map(key) {
            let delete = Change::Delete { key, if_version: None };
            cluster.propose(0, GROUP, delete, None, PATIENCE).await.expect("deleted");
        }
        let leader = cluster.running(0).expect("up").replica(GROUP);
        leader.state().engine().compact(KeyRange::ALL).expect("compacted");
        sleep(Duration::from_secs(30)).await;

        wait("the follower is healthy", || small.node.degradation().is_none()).await;
        assert_eq!(cluster.check_converged(), Ok(()));
        assert_ne!(small.replica(GROUP).id(), original);
        assert_eq!(small.replica(GROUP).state().applied(), leader.state().applied());
        assert_eq!(small.node.failure(), None);
        cluster.end().await;
    });
}

#[test]
fn full_quorum_stops_puts_but_not_deletes_or_expiry() {
    simulate(1, async || {
        let cluster = led_by_first(1).await;
        let leader = cluster.running(0).expect("up").node;
        wait("the nodes report their health", || leader.health_of(cluster.name(1)).is_some()).await;
        leader.settings().room.note_full_peer(cluster.name(2));
        put(&cluster, 1, 2).await;

        leader.settings().room.note_full_peer(cluster.name(1));
        // A follower forwards these commands in one message.
        let propose = |change| cluster.propose(1, GROUP, change, None, PATIENCE);
        let (stored, deleted, ticked) = tokio::join!(
            propose(access::put("other", 2, 0, None)),
            propose(Change::Delete { key: access::key("k"), if_version: None }),
            propose(Change::Tick),
        );
        assert_eq!(stored.expect_err("rejected").reason(), Reason::DiskFull);
        assert_eq!(deleted.expect("applied"), Outcome::Delete { deleted: true });
        ticked.expect("applied");
        // The notice expires, for example because the full node was stopped.
        sleep(Duration::from_secs(2)).await;
        put(&cluster, 1, 3).await;
        cluster.end().await;
    });
}
