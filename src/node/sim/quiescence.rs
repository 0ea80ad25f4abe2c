//! Idle groups sleep, and wake for calls and faults. `router/tests/idle.rs` has random faults.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, Shape};
use super::run::simulate;
use super::scenarios::{GROUP, PATIENCE, SEEDS, led_by_first, put, shape, wait};
use crate::injected_bugs::{self, Bug};
use crate::raft::Replica;

fn replica(cluster: &Cluster, node: usize) -> Arc<Replica> {
    cluster.running(node).expect("up").replica(GROUP)
}

fn all_sleep(cluster: &Cluster) -> bool {
    cluster.all_running().iter().all(|(_, running)| {
        cluster.groups().all(|group| running.find_replica(group).is_some_and(|it| it.is_asleep()))
    })
}

/// Tells `story` of a group that has slept for a different time in each seed.
fn while_asleep(story: impl AsyncFn(&Cluster)) {
    for seed in 0..SEEDS {
        println!("seed {seed}");
        simulate(seed, async || {
            let cluster = led_by_first(seed).await;
            wait("the group sleeps", || all_sleep(&cluster)).await;
            sleep(Duration::from_millis(1_300 * seed)).await;
            story(&cluster).await;
            cluster.end().await;
        });
    }
}

/// True if a later leader is elected within `seconds`, without any call.
async fn is_replaced(cluster: &Cluster, seconds: u64) -> bool {
    let before = replica(cluster, 1).status().term;
    sleep(Duration::from_secs(seconds)).await;
    let status = replica(cluster, 1).status();
    status.term > before && status.leader.is_some()
}

#[test]
#[ignore = "long"]
fn messages_at_rest_do_not_grow_with_the_groups() {
    let [one, many] = [1, 12].map(|groups| {
        simulate(0, async || {
            let cluster = Cluster::new(Shape { groups, ..shape() }, 0);
            cluster.start_all().await.expect("empty disks that work");
            wait("all groups sleep", || all_sleep(&cluster)).await;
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
fn reads_let_a_group_sleep_and_a_write_wakes_it_at_once() {
    while_asleep(async |cluster| {
        let term = replica(cluster, 0).status().term;
        for node in 0..3 {
            replica(cluster, node).confirm().await.expect("logs confirm it");
            replica(cluster, node).check_stale().expect("pulses count as heartbeats");
        }
        assert!(all_sleep(cluster));
        let begun = Instant::now();
        put(cluster, 1, 2).await;
        assert!(begun.elapsed() < Duration::from_millis(50), "{:?}", begun.elapsed());
        assert!(!replica(cluster, 0).is_asleep());
        wait("the group sleeps again", || all_sleep(cluster)).await;
        assert_eq!(replica(cluster, 0).status().term, term);
    });
}

#[test]
#[ignore = "long"]
fn leader_that_dies_asleep_is_replaced_without_a_call() {
    let dies = |expected| {
        while_asleep(async |cluster| {
            cluster.crash(0, true);
            assert_eq!(is_replaced(cluster, 3).await, expected);
        });
    };
    dies(true);
    injected_bugs::with(Bug::DeepSleep, || dies(false));
}

#[test]
#[ignore = "long"]
fn leader_that_restarts_at_once_is_missed() {
    while_asleep(async |cluster| {
        cluster.crash(0, true);
        cluster.start(0).await.expect("its disk works");
        assert!(is_replaced(cluster, 3).await);
    });
}

#[test]
#[ignore = "long"]
fn sleeping_leader_that_hears_nobody_is_replaced() {
    while_asleep(async |cluster| {
        cluster.network.cut(1, 0);
        cluster.network.cut(2, 0);
        assert!(is_replaced(cluster, 8).await);
    });
}

#[test]
#[ignore = "long"]
fn follower_that_misses_pulses_deposes_nobody() {
    while_asleep(async |cluster| {
        cluster.network.cut(0, 2);
        assert!(!is_replaced(cluster, 10).await);
        cluster.network.heal();
        wait("the group sleeps again", || all_sleep(cluster)).await;
    });
}

#[test]
fn sleeping_leader_hands_over() {
    while_asleep(async |cluster| {
        let begun = Instant::now();
        replica(cluster, 0).hand_over_to(cluster.name(1)).await.expect("it takes over");
        put(cluster, 2, 2).await;
        assert!(begun.elapsed() < Duration::from_millis(300), "{:?}", begun.elapsed());
    });
}
