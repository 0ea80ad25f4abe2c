//! Tests which follower takes over when a leader gives up its leadership.

use std::sync::Arc;
use std::time::Duration;

use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::testing::set_apply_paused;
use kvstore_db::raft::replica::{Replica, Step, TargetMembership};
use kvstore_simulator::cluster::Cluster;
use kvstore_simulator::run::simulate;
use kvstore_simulator::seeds;
use tokio::time::{Instant, sleep};

use super::scenarios::{GROUP, led_by_first, put, shape, wait};

fn replica(cluster: &Cluster, node: usize) -> Arc<Replica> {
    cluster.running(node).expect("up").replica(GROUP)
}

/// Gives `node` ten entries that are in its log but not applied, as after a restart.
async fn build_backlog(cluster: &Cluster, node: usize) {
    set_apply_paused(&replica(cluster, node), true);
    for number in 0..10 {
        put(cluster, 0, number).await;
    }

    let is_replicated = || replica(cluster, 0).status().lag.values().all(|lag| *lag == Some(0));
    wait("both followers have the whole log", is_replicated).await;
}

/// Gives each follower a backlog in turn, and asserts that `resign` makes the other follower lead.
fn assert_backlog_is_avoided(resign: impl AsyncFn(&Cluster, usize)) {
    for (lagging, current) in [(1, 2), (2, 1)] {
        simulate(1, async || {
            let cluster = led_by_first(1).await;
            // The nodes exchange health reports, without which none counts as fit to lead.
            sleep(Duration::from_secs(3)).await;
            build_backlog(&cluster, lagging).await;

            resign(&cluster, current).await;
            wait("another node leads", || cluster.leader(GROUP).is_some_and(|it| it != 0)).await;
            assert_eq!(cluster.leader(GROUP), Some(current));

            for node in [1, 2] {
                set_apply_paused(&replica(&cluster, node), false);
            }
            put(&cluster, current, 100).await;
            cluster.end().await;
        });
    }
}

#[test]
fn stopping_leader_avoids_a_successor_with_a_backlog() {
    assert_backlog_is_avoided(async |cluster, _| replica(cluster, 0).step_down().await);
}

#[test]
fn evacuation_avoids_a_successor_with_a_backlog() {
    assert_backlog_is_avoided(async |cluster, _| cluster.set_disk_full(0, true));
}

#[test]
fn removed_leader_avoids_a_successor_with_a_backlog() {
    assert_backlog_is_avoided(async |cluster, _| {
        let leader = replica(cluster, 0);
        let mut nodes = leader.status().replicas;
        nodes.retain(|_, node| node != cluster.name(0));
        let goal = TargetMembership { voters: nodes.keys().copied().collect(), nodes };

        assert!(matches!(leader.step_towards(&goal).await, Ok(Step::HandedOver)));
    });
}

#[test]
fn shorter_backlog_wins_if_no_follower_has_caught_up() {
    assert_backlog_is_avoided(async |cluster, current| {
        build_backlog(cluster, current).await;
        replica(cluster, 0).step_down().await;
    });
}

#[test]
fn unresponsive_candidate_delays_the_choice_by_at_most_one_heartbeat() {
    simulate(1, async || {
        let cluster = led_by_first(1).await;
        let leader = replica(&cluster, 0);
        let candidates = [1, 2].map(|node| cluster.name(node).clone());

        for (unreachable, expected) in [(1, 2), (2, 1)] {
            cluster.network.cut(unreachable, 0);
            let started = Instant::now();
            let successor = leader.choose_successor(&candidates).await;

            assert_eq!(successor.as_ref(), Some(cluster.name(expected)));
            assert!(started.elapsed() <= shape().heartbeat_interval);
        }
        cluster.end().await;
    });
}

/// Returns how long writes stall if the successor has `fault` when the transfer starts.
fn stall_after_failed_transfer(seed: u64, fault: fn(&Cluster)) -> Duration {
    simulate(seed, async || {
        let cluster = led_by_first(seed).await;
        sleep(shape().heartbeat_interval).await;
        put(&cluster, 0, 2).await;
        fault(&cluster);

        let started = Instant::now();
        replica(&cluster, 0).hand_over_to(cluster.name(1)).await.expect_err("it cannot take over");
        put(&cluster, 0, 3).await;
        let stall = started.elapsed();

        cluster.end().await;
        stall
    })
}

#[test]
fn failed_transfer_is_redirected_before_an_election() {
    let crash: fn(&Cluster) = |cluster| cluster.crash(1, true);
    let partition: fn(&Cluster) = |cluster| cluster.network.isolate(1);

    for seed in seeds::selected(2, &[]) {
        for (fault, limit_ms) in [(crash, 300), (partition, 950)] {
            let stall_ms = || stall_after_failed_transfer(seed, fault).as_millis();
            let guarded = stall_ms();
            let unguarded = injected_bugs::with(Bug::AbandonedTransfer, stall_ms);

            println!("KVSTORE_SIM_SEED={seed}: {guarded} ms, and {unguarded} ms without the guard");
            assert!(guarded < limit_ms && limit_ms < unguarded);
        }
    }
}
