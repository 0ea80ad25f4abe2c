//! Measures the write gap after a leader crashes, in virtual time and with the default timeouts.
//! `false_hints.rs` covers crash hints about a leader that is still running.

use std::ops::Range;
use std::time::Duration;

use kvstore_db::raft::types::GroupId;
use kvstore_simulator::access;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::defaults::ELECTION_TIMEOUT;
use kvstore_simulator::network::{NodeIndex, Weather};
use kvstore_simulator::run::simulate;
use kvstore_simulator::seeds::selected;
use tokio::time::{Instant, sleep};

use super::scenarios::{GROUP, PATIENCE, put, shape, wait};

/// The gap after an election on crash hints.
const FAST: Range<Duration> = Duration::ZERO..Duration::from_millis(250);

/// The gap after an election on timeouts.
const SLOW: Range<Duration> = ELECTION_TIMEOUT..Duration::from_secs(4);

/// A cluster in which every node is a voter.
pub(super) fn voters(count: u32) -> Shape {
    Shape { founders: count as usize, replication_factor: count, log_keep: 100, ..shape() }
}

/// Runs `scenario` with each seed, on a cluster with crash hints that node 0 leads.
pub(super) fn with_hints<T>(
    shape: &Shape,
    lease_readers: &[NodeIndex],
    scenario: impl AsyncFn(&Cluster) -> T,
) -> Vec<T> {
    run(shape, |cluster| cluster.enable_crash_hints(lease_readers), scenario)
}

/// Runs `scenario` with each seed, on a cluster that node 0 leads.
pub(super) fn run<T>(
    shape: &Shape,
    configure: impl Fn(&Cluster),
    scenario: impl AsyncFn(&Cluster) -> T,
) -> Vec<T> {
    let run_seed = |seed: u64| {
        println!("seed {seed}");
        simulate(seed, async || {
            let cluster = Cluster::new(shape.clone(), seed);
            configure(&cluster);
            cluster.start_all().await.expect("empty disks that work");
            wait("the first node leads", || cluster.leader(GROUP) == Some(0)).await;

            // Wait for the lease waivers, and vary the phase of the heartbeats.
            sleep(ELECTION_TIMEOUT + Duration::from_millis(seed % 10 * 37)).await;
            put(&cluster, 0, 1).await;

            let output = scenario(&cluster).await;
            cluster.end().await;
            output
        })
    };
    selected(1, &[]).into_iter().map(run_seed).collect()
}

/// Returns the highest term of `GROUP` on any running node.
pub(super) fn term(cluster: &Cluster) -> u64 {
    let nodes = cluster.all_running().into_iter();
    nodes.map(|(_, node)| node.replica(GROUP).status().term).max().expect("a running node")
}

/// Asserts how long it takes until every group accepts a write through `node`.
async fn assert_gap(cluster: &Cluster, node: NodeIndex, expected: Range<Duration>) {
    let start = Instant::now();
    for group in cluster.groups() {
        let write = || cluster.propose(node, group, access::put("gap", 2, 0, None), None, PATIENCE);
        while let Err(error) = write().await {
            assert!(start.elapsed() < PATIENCE, "{group}: {error}");
            sleep(Duration::from_millis(5)).await;
        }
    }

    let gap = start.elapsed();
    println!("write gap: {gap:?}");
    assert!(expected.contains(&gap), "the write gap is {gap:?}, expected {expected:?}");
}

/// Kills the leader, and asserts that a single election quickly replaces it. Returns the successor.
async fn kill_leader(cluster: &Cluster) -> NodeIndex {
    let old_term = term(cluster);
    cluster.crash(cluster.leader(GROUP).expect("a leader"), true);

    let (survivor, _) = cluster.all_running().pop().expect("a running node");
    assert_gap(cluster, survivor, FAST).await;
    assert_eq!(term(cluster), old_term + 1);
    cluster.leader(GROUP).expect("a successor")
}

#[test]
fn next_node_of_the_placement_replaces_a_killed_leader() {
    for count in [3, 5] {
        with_hints(&voters(count), &[], async |cluster| assert_eq!(kill_leader(cluster).await, 1));
    }
}

#[test]
fn power_loss_is_detected_by_timeouts() {
    with_hints(&voters(3), &[], async |cluster| {
        cluster.crash(0, false);
        assert_gap(cluster, 2, SLOW).await;
    });
}

#[test]
fn leader_with_lease_reads_is_replaced_once_its_lease_has_expired() {
    with_hints(&voters(3), &[0, 1, 2], async |cluster| {
        cluster.crash(0, true);
        assert_gap(cluster, 2, ELECTION_TIMEOUT * 2 / 3..ELECTION_TIMEOUT + FAST.end).await;
    });
}

#[test]
fn quiesced_groups_fail_over_without_a_request() {
    for count in [3, 5] {
        with_hints(&Shape { groups: count + 1, ..voters(count) }, &[], async |cluster| {
            let nodes = cluster.all_running();
            let is_quiesced = |group| nodes.iter().all(|(_, node)| node.replica(group).is_asleep());
            wait("all groups quiesce", || cluster.groups().all(is_quiesced)).await;

            cluster.crash(0, true);
            sleep(FAST.end).await;
            assert!(cluster.groups().all(|group| cluster.leader(group).is_some()));
            assert_gap(cluster, 2, FAST).await;
        });
    }
}

#[test]
fn meta_group_fails_over() {
    with_hints(&voters(3), &[], async |cluster| {
        cluster.crash(cluster.leader(GroupId::META).expect("a leader"), true);
        sleep(FAST.end).await;
        assert!(cluster.leader(GroupId::META).is_some());
    });
}

#[test]
fn lagging_preferred_candidate_is_skipped() {
    for count in [3, 5] {
        with_hints(&voters(count), &[], async |cluster| {
            cluster.network.cut(0, 1);
            put(cluster, 0, 7).await;
            sleep(Duration::from_millis(20)).await;

            cluster.network.heal();
            assert_eq!(kill_leader(cluster).await, 2);
            let read = cluster.get(1, GROUP, PATIENCE, |engine| access::read(engine, "k")).await;
            assert!(matches!(read, Ok(Some((7, _)))), "{read:?}");
        });
    }
}

#[test]
fn preferred_candidate_that_is_down_or_frozen_is_skipped() {
    with_hints(&voters(5), &[], async |cluster| {
        cluster.crash(1, true);
        assert_ne!(kill_leader(cluster).await, 1);
    });
    with_hints(&voters(5), &[], async |cluster| {
        cluster.running(1).expect("it is up").process.pause();
        cluster.crash(0, true);
        assert_gap(cluster, 2, FAST.start..FAST.end * 2).await;
    });
}

#[test]
fn cordoned_preferred_candidate_is_skipped() {
    with_hints(&voters(3), &[], async |cluster| {
        let node = cluster.running(0).expect("it is up").node;
        let cordon = node.meta().change(|state| state.cordon(cluster.name(1), &[1, 2, 3]));
        cordon.await.expect("other voters remain");
        sleep(ELECTION_TIMEOUT).await;

        assert_eq!(kill_leader(cluster).await, 2);
    });
}

/// Each kill comes while the previous victim still withholds its vote after the restart.
#[test]
fn repeated_kills_all_fail_over_quickly() {
    with_hints(&voters(3), &[], async |cluster| {
        let mut leader = 0;
        for _ in 0..5 {
            let successor = kill_leader(cluster).await;
            cluster.start(leader).await.expect("its disk works");
            sleep(ELECTION_TIMEOUT * 4 / 5).await;
            leader = successor;
        }
    });
}

#[test]
fn leader_that_is_killed_under_load_fails_over_on_long_links() {
    for count in [3, 5] {
        with_hints(&voters(count), &[], async |cluster| {
            cluster.network.set_weather(Weather { delay_ms: 1..=20, lost_of_1000: 0 });
            for number in 0..30 {
                // The short timeout leaves the write in flight, so the followers' logs differ.
                let change = access::put("k", number, 0, None);
                let _ = cluster.propose(0, GROUP, change, None, Duration::from_millis(3)).await;
            }

            cluster.crash(0, true);
            assert_gap(cluster, 2, FAST.start..FAST.end * 2).await;
        });
    }
}
