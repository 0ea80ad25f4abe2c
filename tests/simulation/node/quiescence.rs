//! Tests that idle groups quiesce, and wake on requests and faults. `router/quiescence.rs`
//! covers random faults.

use std::sync::Arc;
use std::time::Duration;

use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::Replica;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use tokio::time::{Instant, sleep};

use super::scenarios::{
    GROUP, PATIENCE, SEEDS, put, shape, start_led_by_first, use_only_timers, wait,
};

fn replica(cluster: &Cluster, node: usize) -> Arc<Replica> {
    cluster.running(node).expect("up").replica(GROUP)
}

fn all_sleep(cluster: &Cluster) -> bool {
    cluster.all_running().iter().all(|(_, running)| {
        cluster.groups().all(|group| running.find_replica(group).is_some_and(|it| it.is_asleep()))
    })
}

/// Runs the given scenario on a quiesced group. The time for which the group has been quiesced
/// varies with the seed.
fn while_asleep(story: impl AsyncFn(&Cluster)) {
    for seed in 0..SEEDS {
        println!("seed {seed}");
        simulate(seed, async || {
            let cluster = start_led_by_first(shape(), seed).await;
            wait("the group quiesces", || all_sleep(&cluster)).await;
            sleep(Duration::from_millis(1_300 * seed)).await;
            story(&cluster).await;
            cluster.end().await;
        });
    }
}

/// Returns true if a new leader is elected within `seconds`, without any client request.
async fn is_replaced(cluster: &Cluster, seconds: u64) -> bool {
    let before = replica(cluster, 1).status().term;
    sleep(Duration::from_secs(seconds)).await;
    let status = replica(cluster, 1).status();
    status.term > before && status.leader.is_some()
}

#[test]
#[ignore = "long"]
fn idle_traffic_does_not_grow_with_the_number_of_groups() {
    let [one, many] = [1, 12].map(|groups| {
        simulate(0, async || {
            let cluster = Cluster::new(Shape { groups, ..shape() }, 0);
            cluster.start_all().await.expect("empty disks that work");
            wait("all groups quiesce", || all_sleep(&cluster)).await;
            let before = cluster.network.traffic().delivered;
            sleep(PATIENCE).await;
            let messages = cluster.network.traffic().delivered - before;
            cluster.end().await;
            messages
        })
    });
    assert!(many < 2 * one, "{one} messages with one group, {many} with twelve");
}

#[test]
#[ignore = "long"]
fn reads_leave_a_group_quiesced_and_a_write_wakes_it_at_once() {
    while_asleep(async |cluster| {
        let term = replica(cluster, 0).status().term;
        for node in 0..3 {
            replica(cluster, node).confirm().await.expect("the read is confirmed");
            replica(cluster, node)
                .check_stale()
                .expect("coalesced heartbeats count as leader contact");
        }
        assert!(all_sleep(cluster));
        let begun = Instant::now();
        put(cluster, 1, 2).await;
        assert!(begun.elapsed() < Duration::from_millis(50), "{:?}", begun.elapsed());
        assert!(!replica(cluster, 0).is_asleep());
        wait("the group quiesces again", || all_sleep(cluster)).await;
        assert_eq!(replica(cluster, 0).status().term, term);
    });
}

#[test]
#[ignore = "long"]
fn crashed_quiesced_leader_is_replaced_without_a_request() {
    let dies = |has_early_elections: bool, expected| {
        while_asleep(async |cluster| {
            if !has_early_elections {
                use_only_timers(cluster);
            }

            cluster.crash(0, true);
            assert_eq!(is_replaced(cluster, 3).await, expected);
        });
    };
    dies(true, true);
    dies(false, true);
    injected_bugs::with(Bug::DeepSleep, || dies(false, false));
}

#[test]
#[ignore = "long"]
fn quick_restart_of_a_quiesced_leader_triggers_an_election() {
    while_asleep(async |cluster| {
        cluster.crash(0, true);
        cluster.start(0).await.expect("its disk works");
        assert!(is_replaced(cluster, 3).await);
    });
}

#[test]
#[ignore = "long"]
fn quiesced_leader_that_receives_no_messages_is_replaced() {
    while_asleep(async |cluster| {
        cluster.network.cut(1, 0);
        cluster.network.cut(2, 0);
        assert!(is_replaced(cluster, 8).await);
    });
}

#[test]
#[ignore = "long"]
fn follower_that_misses_heartbeats_does_not_depose_the_leader() {
    while_asleep(async |cluster| {
        cluster.network.cut(0, 2);
        assert!(!is_replaced(cluster, 4).await);
        wait("the leader yields to the node that all reach", || replica(cluster, 1).is_leader())
            .await;

        cluster.network.heal();
        wait("the group quiesces again", || all_sleep(cluster)).await;
    });
}

#[test]
fn quiesced_leader_transfers_leadership() {
    while_asleep(async |cluster| {
        let begun = Instant::now();
        replica(cluster, 0).hand_over_to(cluster.name(1)).await.expect("it takes over");
        put(cluster, 2, 2).await;
        assert!(begun.elapsed() < Duration::from_millis(300), "{:?}", begun.elapsed());
    });
}
