//! Leaders that go silent without closing their connections. All durations are in virtual time.

use std::time::Duration;

use futures::future::{join, join_all};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_simulator::access;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::defaults::ELECTION_TIMEOUT;
use kvstore_simulator::network::NodeIndex;
use tokio::time::{Instant, sleep};

use super::failover::{term, voters, with_hints};
use super::scenarios::{GROUP, PATIENCE, put, wait};

fn pause(cluster: &Cluster, node: NodeIndex) {
    cluster.running(node).expect("it is up").process.pause();
}

fn resume(cluster: &Cluster, node: NodeIndex) {
    cluster.running(node).expect("it is up").process.resume();
}

/// Freezes the leader while `node` forwards far more batches than it has slots. Returns the time
/// until all writes that begin in the following election timeout are complete, or the maximum if one fails.
async fn gap_after_freeze(cluster: &Cluster, node: NodeIndex) -> Duration {
    const WRITES: u32 = 20;
    let start = Instant::now();
    pause(cluster, 0);

    let writes = (0..WRITES).map(async |number| {
        sleep(cluster.shape.election_timeout * number / WRITES).await;
        let id = format!("write-{number}");
        let change = access::put(&id, 1, 0, None);
        cluster.propose(node, GROUP, change, Some(&id), PATIENCE).await
    });
    let outcomes = join_all(writes).await;

    let gap = if outcomes.iter().all(Result::is_ok) { start.elapsed() } else { Duration::MAX };
    println!("write gap: {gap:?}");
    resume(cluster, 0);
    gap
}

#[test]
fn frozen_leader_costs_a_busy_follower_little_more_than_an_election_timeout() {
    for (timeout_ms, gap_max_ms) in [(1_000, 1_300), (400, 600)] {
        let election_timeout = Duration::from_millis(timeout_ms);
        let heartbeat_interval = Duration::from_millis(100);
        let gap_max = Duration::from_millis(gap_max_ms);

        for count in [3, 5] {
            let shape = Shape { election_timeout, heartbeat_interval, ..voters(count) };
            let gaps = || with_hints(&shape, &[], async |it| gap_after_freeze(it, 2).await);

            assert!(gaps().iter().all(|gap| (election_timeout..gap_max).contains(gap)));
            let slow_gaps = injected_bugs::with(Bug::AwaitedSilentNode, gaps);
            assert!(slow_gaps.iter().all(|gap| *gap > gap_max));
        }
    }
}

#[test]
fn node_without_a_replica_finds_the_successor_of_a_frozen_leader() {
    with_hints(&Shape { founders: 4, ..voters(3) }, &[], async |cluster| {
        assert!(!cluster.holders(GROUP).contains(&3));
        put(cluster, 3, 2).await;
        assert!(gap_after_freeze(cluster, 3).await < ELECTION_TIMEOUT * 2);
    });
}

#[test]
fn voter_that_is_silent_too_does_not_delay_the_election() {
    with_hints(&voters(5), &[], async |cluster| {
        pause(cluster, 1);
        assert!(gap_after_freeze(cluster, 2).await < ELECTION_TIMEOUT * 13 / 10);
        resume(cluster, 1);
    });
}

#[test]
fn stall_below_an_election_timeout_causes_no_election() {
    // Raft's own timers count from the last heartbeat, which is older in a quiesced group.
    for (is_quiesced, percent) in [(false, 70), (true, 60)] {
        let stall = ELECTION_TIMEOUT * percent / 100;
        with_hints(&voters(3), &[], async |cluster| {
            let follower = cluster.running(1).expect("it is up").replica(GROUP);
            let old_term = term(cluster);
            for phase_ms in (0..330).step_by(55) {
                if is_quiesced {
                    wait("the group quiesces", || follower.is_asleep()).await;
                } else {
                    put(cluster, 0, phase_ms).await;
                }

                sleep(Duration::from_millis(phase_ms)).await;
                pause(cluster, 0);
                sleep(stall).await;
                resume(cluster, 0);
                sleep(ELECTION_TIMEOUT * 2).await;
            }

            assert_eq!(term(cluster), old_term, "quiesced: {is_quiesced}");
        });
    }
}

#[test]
fn stall_of_all_nodes_causes_no_election() {
    with_hints(&voters(3), &[], async |cluster| {
        let old_term = term(cluster);
        (0..3).for_each(|node| pause(cluster, node));
        sleep(ELECTION_TIMEOUT * 14 / 10).await;

        (1..3).for_each(|node| resume(cluster, node));
        sleep(ELECTION_TIMEOUT / 20).await;
        resume(cluster, 0);
        sleep(ELECTION_TIMEOUT / 2).await;
        assert_eq!(term(cluster), old_term);
    });
}

/// Freezes node 0 for `duration` once it leads. Returns true if another node has led meanwhile.
async fn is_deposed_by_freeze(cluster: &Cluster, duration: Duration) -> bool {
    if let Some(leader) = cluster.leader(GROUP).filter(|leader| *leader != 0) {
        let replica = cluster.running(leader).expect("it is up").replica(GROUP);
        replica.hand_over_to(cluster.name(0)).await.expect("node 0 takes over");
    }
    put(cluster, 0, 1).await;

    let old_term = term(cluster);
    pause(cluster, 0);
    let deposed = async {
        sleep(ELECTION_TIMEOUT * 135 / 100).await;
        term(cluster) > old_term
    };
    let (is_deposed, ()) = join(deposed, sleep(duration)).await;

    resume(cluster, 0);
    sleep(ELECTION_TIMEOUT * 30).await;
    is_deposed
}

#[test]
fn only_a_premature_election_damps_later_silences() {
    let depositions = |duration| {
        with_hints(&voters(3), &[], async |cluster| {
            let first = is_deposed_by_freeze(cluster, duration).await;
            [first, is_deposed_by_freeze(cluster, duration).await]
        })
    };
    let short = || depositions(ELECTION_TIMEOUT * 14 / 10);

    assert!(short().iter().all(|it| *it == [true, false]));
    assert!(injected_bugs::with(Bug::RepeatedShortSilence, short).contains(&[true, true]));
    assert!(depositions(ELECTION_TIMEOUT * 3).iter().all(|it| *it == [true, true]));
}
