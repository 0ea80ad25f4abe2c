//! Tests that the reads of many groups share ReadIndex messages, for any number of replicas.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use kvstore_db::raft::confirm_all;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::network::Weather;
use kvstore_simulator::run::simulate;
use tokio::time::{Instant, sleep};

use super::scenarios::{PATIENCE, shape};

const GROUPS: u32 = 40;

/// Starts a cluster in which every node hosts every group, and waits until it is idle.
async fn at_rest(nodes: u8) -> Arc<Cluster> {
    let (founders, replication_factor) = (nodes.into(), nodes.into());
    let cluster =
        Cluster::new(Shape { founders, replication_factor, groups: GROUPS, ..shape() }, 0);
    cluster.start_all().await.expect("empty disks that work");
    sleep(PATIENCE).await;
    cluster
}

/// Runs one batched ReadIndex barrier on node 0 for all groups. If `spared` names a node, the
/// groups that this node leads are left out.
async fn confirm(cluster: &Cluster, spared: Option<usize>) -> Vec<bool> {
    let running = cluster.running(0).expect("up");
    let groups = cluster.groups().filter(|group| cluster.leader(*group) != spared);
    let replicas: Vec<_> = groups.map(|group| running.replica(group)).collect();
    assert!(replicas.len() > GROUPS as usize / 2);
    confirm_all(&replicas).await
}

#[test]
#[ignore = "long"]
fn read_of_all_groups_costs_a_message_for_a_pair_of_nodes() {
    for (nodes, most) in [(3, 2), (5, 4 + 4 * 3), (7, 6 + 6 * 5)] {
        simulate(0, async || {
            let cluster = at_rest(nodes).await;
            // Use the lowest message count of several reads, because the count for some reads also
            // includes unrelated heartbeats.
            let mut fewest = u64::MAX;
            for _ in 0..10 {
                let before = cluster.network.traffic().delivered;
                assert!(!confirm(&cluster, None).await.contains(&false));
                fewest = fewest.min(cluster.network.traffic().delivered - before);
            }
            assert!(fewest <= most, "{fewest} messages among {nodes} nodes");
            cluster.end().await;
        });
    }
}

#[test]
#[ignore = "long"]
fn one_unreachable_voter_of_five_does_not_delay_reads() {
    simulate(0, async || {
        let cluster = at_rest(5).await;
        cluster.network.isolate(1);
        let begun = Instant::now();
        assert!(!confirm(&cluster, Some(1)).await.contains(&false));
        assert!(begun.elapsed().as_millis() < 20, "{:?}", begun.elapsed());
        cluster.end().await;
    });
}

#[test]
#[ignore = "long"]
fn two_of_five_voters_cannot_confirm_a_read() {
    simulate(0, async || {
        let cluster = at_rest(5).await;
        (2..5).for_each(|node| cluster.network.isolate(node));
        assert!(!confirm(&cluster, None).await.contains(&true));
        cluster.end().await;
    });
}

#[test]
fn concurrent_gets_and_ranges_share_one_message_per_peer() {
    simulate(0, async || {
        let cluster = at_rest(3).await;
        let running = cluster.running(0).expect("up");
        let replicas: Vec<_> = cluster.groups().map(|group| running.replica(group)).collect();
        let mut fewest = u64::MAX;
        for _ in 0..10 {
            let before = cluster.network.traffic().delivered;
            let gets = join_all(replicas.iter().map(|replica| replica.confirm()));
            let (gets, ranges) =
                join(gets, join_all((0..10).map(|_| confirm_all(&replicas)))).await;
            assert!(gets.iter().all(Result::is_ok) && !ranges.concat().contains(&false));
            fewest = fewest.min(cluster.network.traffic().delivered - before);
        }
        assert_eq!(fewest, 2);
        cluster.end().await;
    });
}

#[test]
fn silent_peer_delays_only_the_groups_that_it_leads() {
    simulate(0, async || {
        let cluster = at_rest(3).await;
        // Requests arrive, but their replies are lost.
        cluster.network.cut(1, 0);
        let independent = async {
            for _ in 0..20 {
                let begun = Instant::now();
                assert!(!confirm(&cluster, Some(1)).await.contains(&false));
                assert!(begun.elapsed().as_millis() < 20, "{:?}", begun.elapsed());
            }
        };
        let (all, ()) = join(confirm(&cluster, None), independent).await;
        let expected: Vec<_> = cluster.groups().map(|it| cluster.leader(it) != Some(1)).collect();
        assert_eq!(all, expected);
        cluster.end().await;
    });
}

#[test]
fn reads_on_slow_links_take_one_round_trip() {
    simulate(0, async || {
        let cluster = at_rest(3).await;
        cluster.network.set_weather(Weather { delay_ms: 60..=60, lost_of_1000: 0 });
        // The first read measures the links.
        confirm(&cluster, None).await;
        sleep(Duration::from_millis(500)).await;
        let begun = Instant::now();
        assert!(!confirm(&cluster, None).await.contains(&false));
        assert!(begun.elapsed().as_millis() < 130, "{:?}", begun.elapsed());
        cluster.end().await;
    });
}
