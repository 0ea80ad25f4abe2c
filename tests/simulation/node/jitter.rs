//! Scenarios with packet loss and other faults that show only part of the time. Leaders must move if
//! another node is better, and stay otherwise. All durations are in virtual time.

use std::future::pending;
use std::time::Duration;

use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::health::LinkState;
use kvstore_db::raft::types::GroupId;
use kvstore_net::peers::transport::Lane;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::network::NodeIndex;
use kvstore_simulator::run::simulate;
use kvstore_simulator::{access, seeds};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep};

use super::scenarios::{GROUP, PATIENCE, put, shape, wait};

type Check = Result<(), String>;
type Link = (NodeIndex, NodeIndex);

const SECOND: Duration = Duration::from_secs(1);

const LEADER_LINKS: [Link; 4] = [(0, 1), (0, 2), (1, 0), (2, 0)];
const ALL_LINKS: [Link; 6] = [(0, 1), (0, 2), (1, 0), (2, 0), (1, 2), (2, 1)];

/// Starts a cluster that node 0 leads, and runs `check` beside `fault` and a writer.
fn run(
    founders: usize,
    fault: impl AsyncFn(&Cluster, &mut StdRng),
    check: impl AsyncFn(&Cluster) -> Check,
) -> Check {
    let scenario = async |seed| {
        let cluster = Cluster::new(Shape { founders, ..shape() }, seed);
        cluster.start_all().await.expect("empty disks that work");
        wait("the first node leads", || cluster.leader(GROUP) == Some(0)).await;
        sleep(SECOND * 3).await;

        let faults = async {
            fault(&cluster, &mut StdRng::seed_from_u64(seed)).await;
            pending().await
        };
        let writes = async {
            loop {
                // A fault may fail a write, which only keeps the group and the disks active here.
                let _ =
                    cluster.propose(1, GROUP, access::put("k", 1, 0, None), None, PATIENCE).await;
                sleep(SECOND / 3).await;
            }
        };
        let result: Check = tokio::select! {
            biased;
            never = faults => never,
            never = writes => never,
            result = check(&cluster) => result,
        };

        for (_, running) in cluster.all_running() {
            running.process.resume();
        }
        cluster.end().await;
        result.map_err(|why| format!("KVSTORE_SIM_SEED={seed}: {why}"))
    };

    let mut seeds = seeds::selected(1, &[]).into_iter();
    seeds.try_for_each(|seed| simulate(seed, async || Box::pin(scenario(seed)).await))
}

fn assert_fails_only_with(bug: Bug, scenario: impl Fn() -> Check) {
    assert_eq!(scenario(), Ok(()));
    assert!(injected_bugs::with(bug, scenario).is_err(), "the scenario misses {bug:?}");
}

fn lose_packets(cluster: &Cluster, links: &[Link], percent: u32) {
    for &(from, to) in links {
        cluster.network.set_packet_loss(from, to, percent);
    }
}

/// Returns the links among the first three nodes that raise the `bad_link` alarm.
fn bad_links(cluster: &Cluster) -> Vec<Link> {
    let is_bad = |&(from, to): &Link| {
        let links = cluster.running(from).expect("up").node.links();
        matches!(links[cluster.name(to)].state, LinkState::Slow | LinkState::Flapping)
    };
    ALL_LINKS.into_iter().filter(is_bad).collect()
}

fn leaders(cluster: &Cluster) -> [Option<NodeIndex>; 2] {
    [GROUP, GroupId::META].map(|group| cluster.leader(group))
}

async fn within(seconds: u32, what: &str, holds: impl Fn() -> bool) -> Check {
    for second in 0..seconds {
        if holds() {
            println!("{what} after {second} s");
            return Ok(());
        }
        sleep(SECOND).await;
    }
    Err(format!("not within {seconds} s: {what}"))
}

/// Checks that no leader moves, and that no link but the `faulty` ones is reported.
async fn check_stable(cluster: &Cluster, faulty: &[Link], seconds: u32) -> Check {
    let before = leaders(cluster);
    for second in 0..seconds {
        sleep(SECOND).await;

        let after = leaders(cluster);
        let reported = bad_links(cluster);
        if after != before || reported.iter().any(|link| !faulty.contains(link)) {
            return Err(format!(
                "after {second} s, {before:?} became {after:?}, with {reported:?}"
            ));
        }
    }
    Ok(())
}

async fn check_leaders_stay(cluster: &Cluster) -> Check {
    check_stable(cluster, &[], 60).await
}

/// Checks that the `faulty` links are reported, and that `nodes` lose their leaderships for good.
async fn check_evacuation(cluster: &Cluster, nodes: &[NodeIndex], faulty: &[Link]) -> Check {
    let is_elsewhere = |leader: Option<NodeIndex>| leader.is_some_and(|it| !nodes.contains(&it));
    let has_moved =
        || bad_links(cluster) == faulty && leaders(cluster).into_iter().all(is_elsewhere);

    within(45, "the leaders have moved", has_moved).await?;
    check_stable(cluster, faulty, 30).await
}

async fn check_leader_yields(cluster: &Cluster) -> Check {
    check_evacuation(cluster, &[0], &LEADER_LINKS).await
}

#[test]
fn leader_that_loses_packets_yields_until_it_is_repaired() {
    let check = async |cluster: &Cluster| {
        within(20, "another node leads", || cluster.leader(GROUP).is_some_and(|it| it != 0))
            .await?;
        check_leader_yields(cluster).await?;
        let started = Instant::now();
        for number in 0..20 {
            put(cluster, 1, number).await;
        }
        assert!(started.elapsed() < SECOND, "20 puts took {:?}", started.elapsed());

        cluster.network.heal();
        within(100, "node 0 leads again", || cluster.leader(GROUP) == Some(0)).await
    };

    assert_fails_only_with(Bug::IgnoredJitter, || {
        run(3, async |cluster, _| lose_packets(cluster, &LEADER_LINKS[..2], 20), check)
    });
}

#[test]
#[ignore = "long"]
fn leader_of_five_nodes_that_loses_packets_in_both_directions_yields() {
    let links: Vec<_> = (1..5).flat_map(|peer| [(0, peer), (peer, 0)]).collect();
    let result = run(5, async |cluster, _| lose_packets(cluster, &links, 20), check_leader_yields);
    assert_eq!(result, Ok(()));
}

#[test]
#[ignore = "long"]
fn leaders_leave_both_ends_of_a_lossy_link() {
    let link = [(0, 1), (1, 0)];
    assert_fails_only_with(Bug::IgnoredJitter, || {
        run(
            3,
            async |cluster, _| lose_packets(cluster, &link, 10),
            async |cluster| check_evacuation(cluster, &[0, 1], &link).await,
        )
    });
}

#[test]
#[ignore = "long"]
fn leader_whose_links_are_slow_part_of_the_time_yields() {
    let fault = async |cluster: &Cluster, _: &mut StdRng| loop {
        for (from, to) in LEADER_LINKS {
            cluster.network.set_delay(from, to, Duration::from_millis(150));
        }
        sleep(SECOND).await;
        cluster.network.heal();
        sleep(SECOND * 2).await;
    };
    assert_fails_only_with(Bug::IgnoredJitter, || run(3, fault, check_leader_yields));
}

#[test]
#[ignore = "long"]
fn leaders_stay_when_all_links_lose_packets() {
    for percent in [3, 10] {
        let result = run(
            3,
            async |cluster, _| lose_packets(cluster, &ALL_LINKS, percent),
            check_leaders_stay,
        );
        assert_eq!(result, Ok(()), "{percent} %");
    }
}

#[test]
#[ignore = "long"]
fn leader_stays_when_its_bursts_saturate_one_of_equal_links() {
    let fault = async |cluster: &Cluster, _: &mut StdRng| {
        cluster.network.set_queue_delay(Duration::from_millis(200));
        (0..3).for_each(|node| cluster.network.set_bandwidth(node, Some(5_000_000)));
        let leader = cluster.running(0).expect("up").node;
        let chunk = bytes::Bytes::from(vec![0; 25_000]);

        loop {
            // Each follower gets its full bandwidth, so a queue forms only at the leader.
            let mut calls = Vec::new();
            for _ in 0..80 {
                for to in [1, 2].map(|node| cluster.name(node)) {
                    calls.push(leader.settings().transport.call(
                        to,
                        Lane::Entries,
                        chunk.clone(),
                        PATIENCE,
                    ));
                }
                sleep(Duration::from_millis(5)).await;
            }

            futures::future::try_join_all(calls).await.expect("the peers respond");
            sleep(SECOND * 2).await;
        }
    };
    assert_fails_only_with(Bug::SelfInflictedJitter, || run(3, fault, check_leaders_stay));
}

#[test]
fn leaders_stay_when_all_disks_are_jittery() {
    let fault = async |cluster: &Cluster, random: &mut StdRng| loop {
        for node in 0..3 {
            cluster.set_sync_delay_ms(node, *[0, 0, 150, 400].choose(random).expect("a delay"));
        }
        sleep(SECOND).await;
    };
    assert_fails_only_with(Bug::HastyDegradation, || run(3, fault, check_leaders_stay));
}

/// Takes the CPU from `node` for `pause_ms` at a time, and lets it run briefly in between.
async fn starve(cluster: &Cluster, node: NodeIndex, pause_ms: u64, random: &mut StdRng) {
    let process = cluster.running(node).expect("up").process;
    for _ in 0..10 {
        process.pause();
        sleep(Duration::from_millis(pause_ms)).await;
        process.resume();
        sleep(Duration::from_millis(random.random_range(1..10))).await;
    }
}

#[test]
#[ignore = "long"]
fn leaders_stay_when_all_nodes_compete_for_a_cpu() {
    let fault = async |cluster: &Cluster, random: &mut StdRng| {
        for node in (0..3).cycle() {
            starve(cluster, node, 240, random).await;
        }
    };
    assert_fails_only_with(Bug::HastyDegradation, || run(3, fault, check_leaders_stay));
}

#[test]
#[ignore = "long"]
fn busy_leader_does_not_blame_its_network() {
    let fault = async |cluster: &Cluster, random: &mut StdRng| loop {
        starve(cluster, 0, 95, random).await;
    };
    assert_fails_only_with(Bug::SelfInflictedJitter, || run(3, fault, check_leaders_stay));
}
