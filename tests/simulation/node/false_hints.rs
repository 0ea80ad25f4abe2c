//! Firewalls refuse connections to a leader that still runs and serves clients. The resulting crash
//! hints must cause no stale read, no early expiry and no series of elections.

use std::time::Duration;

use futures::future::join;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_simulator::access;
use kvstore_simulator::cluster::Cluster;
use kvstore_simulator::defaults::ELECTION_TIMEOUT;
use kvstore_simulator::network::NodeIndex;
use tokio::time::{Instant, sleep, timeout};

use super::failover::{run, term, voters, with_hints};
use super::scenarios::{GROUP, PATIENCE, put, wait};

/// An outage that is long enough for an election on hints, but too short for one on timeouts.
const OUTAGE: Duration = Duration::from_millis(400);

async fn wait_for_successor(cluster: &Cluster) -> NodeIndex {
    wait("another node leads", || cluster.leader(GROUP).is_some_and(|node| node != 0)).await;
    cluster.leader(GROUP).expect("a successor")
}

/// Separates the leader from a bare quorum, which then overwrites a key. Returns true if the old
/// leader still confirms a lease read of the old value, with any seed.
fn serves_stale_read(count: u32, lease_readers: &[NodeIndex]) -> bool {
    let results = with_hints(&voters(count), lease_readers, async |cluster| {
        let old_leader = cluster.running(0).expect("it is up").replica(GROUP);
        let quorum: Vec<_> = (1..=cluster.shape.founders / 2 + 1).collect();
        cluster.network.firewall(0, &quorum);
        put(cluster, wait_for_successor(cluster).await, 2).await;

        let confirmed = timeout(OUTAGE, old_leader.confirm_by_lease()).await;
        let value = old_leader.state().with_engine(|engine| access::read(engine, "k"));
        matches!((confirmed, value), (Ok(Ok(())), Ok(Some((1, _)))))
    });
    results.contains(&true)
}

#[test]
fn lease_reads_are_never_stale_whichever_nodes_enable_them() {
    for lease_readers in [&[][..], &[0], &[1], &[1, 2], &[0, 1, 2]] {
        assert!(!serves_stale_read(3, lease_readers), "{lease_readers:?}");
    }
    for lease_readers in [&[][..], &[0]] {
        assert!(!serves_stale_read(5, lease_readers), "{lease_readers:?}");
    }
}

#[test]
fn election_during_a_lease_is_caught() {
    assert!(injected_bugs::with(Bug::HintOverridesLease, || serves_stale_read(3, &[0])));
}

#[test]
fn read_from_a_waived_lease_is_caught() {
    assert!(injected_bugs::with(Bug::WaivedLeaseRead, || serves_stale_read(3, &[])));
}

#[test]
fn waiver_does_not_cover_the_lease_of_the_next_leader() {
    with_hints(&voters(3), &[1], async |cluster| {
        let leader = cluster.running(0).expect("it is up").replica(GROUP);
        leader.hand_over_to(cluster.name(1)).await.expect("it takes over");
        put(cluster, 1, 2).await;

        let old_term = term(cluster);
        cluster.network.firewall(1, &[0, 2]);
        sleep(ELECTION_TIMEOUT * 2 / 3).await;
        assert_eq!(term(cluster), old_term);
    });
}

#[test]
fn deposed_leader_acknowledges_no_write() {
    with_hints(&voters(3), &[], async |cluster| {
        cluster.network.firewall(0, &[1, 2]);
        let write = cluster.propose(0, GROUP, access::put("k", 2, 0, None), None, OUTAGE);
        let (outcome, successor) = join(write, wait_for_successor(cluster)).await;
        outcome.expect_err("the old leader has no quorum");
        put(cluster, successor, 3).await;

        cluster.network.heal();
        let read = cluster.get(0, GROUP, PATIENCE, |engine| access::read(engine, "k")).await;
        assert!(matches!(read, Ok(Some((3, _)))), "{read:?}");
    });
}

#[test]
fn key_expires_on_time_although_the_successor_has_a_wrong_clock() {
    with_hints(&voters(3), &[], async |cluster| {
        let ttl = Duration::from_secs(2);
        let sent = Instant::now();
        let write = cluster.propose(0, GROUP, access::put_for("ttl", 1, 2), None, PATIENCE);
        write.await.expect("it is stored");

        cluster.clock(1).turn(3_600_000);
        cluster.clock(2).turn(3_600_000);
        cluster.network.firewall(0, &[1, 2]);
        let successor = wait_for_successor(cluster).await;
        assert!(sent.elapsed() < OUTAGE, "the hints start the election");

        let read = || cluster.get(successor, GROUP, PATIENCE, |engine| access::read(engine, "ttl"));
        while read().await.expect("a quorum").is_some() {
            assert!(sent.elapsed() < ttl + OUTAGE, "the key expires late");
            sleep(Duration::from_millis(20)).await;
            access::tick(cluster, GROUP).await;
        }
        assert!(sent.elapsed() >= ttl, "the key expired after {:?}", sent.elapsed());
    });
}

/// Repeatedly causes a short `outage`, and returns the number of elections.
async fn flap(cluster: &Cluster, times: u32, outage: impl Fn(&Cluster)) -> u64 {
    let old_term = term(cluster);
    for _ in 0..times {
        put(cluster, cluster.leader(GROUP).unwrap_or(0), 2).await;
        outage(cluster);
        sleep(OUTAGE).await;
        cluster.network.heal();
        sleep(ELECTION_TIMEOUT).await;
    }
    term(cluster) - old_term
}

/// Returns the number of elections after one outage between the leader and `peers`.
fn elections_after_outage(count: u32, peers: &[NodeIndex]) -> u64 {
    let outage = |cluster: &Cluster| cluster.network.firewall(0, peers);
    with_hints(&voters(count), &[], async |cluster| flap(cluster, 1, outage).await).iter().sum()
}

#[test]
fn hints_of_a_minority_cause_no_election() {
    for (count, peers) in [(3, &[1][..]), (3, &[2]), (5, &[1, 2])] {
        assert_eq!(elections_after_outage(count, peers), 0, "{peers:?} of {count}");
    }
}

#[test]
fn election_on_the_hint_of_one_voter_is_caught() {
    assert!(injected_bugs::with(Bug::HintWithoutQuorum, || elections_after_outage(3, &[1])) > 0);
}

#[test]
fn busy_leader_that_only_refuses_incoming_connections_is_not_deposed() {
    with_hints(&voters(3), &[], async |cluster| {
        let old_term = term(cluster);
        cluster.network.refuse(1, 0);
        cluster.network.refuse(2, 0);

        let start = Instant::now();
        while start.elapsed() < OUTAGE {
            put(cluster, 0, 2).await;
        }
        assert_eq!(term(cluster), old_term);
    });
}

/// Node health may move the leadership away from a flapping link, with or without hints.
#[test]
fn flapping_link_causes_no_more_elections_than_without_hints() {
    let outage = |cluster: &Cluster| cluster.network.firewall(0, &[1]);
    let scenario = async |cluster: &Cluster| flap(cluster, 8, outage).await;

    let without = run(&voters(3), |_| {}, scenario);
    let with = with_hints(&voters(3), &[], scenario);
    println!("elections: {with:?} with hints, {without:?} without");
    assert!(with.iter().max() <= without.iter().max());
}

/// Interrupts all links of node 0 three times, and moves the leadership back in between. Returns the
/// number of times that the node is deposed.
async fn depositions_of_a_flapping_leader(cluster: &Cluster) -> u64 {
    let mut depositions = 0;
    for _ in 0..3 {
        depositions += flap(cluster, 1, |cluster| cluster.network.firewall(0, &[1, 2])).await;

        let leader =
            cluster.leader(GROUP).and_then(|node| cluster.running(node)).expect("a leader");
        leader.route(GROUP).move_leader(cluster.name(0)).await.expect("it takes over");
        sleep(ELECTION_TIMEOUT).await;
    }
    depositions
}

/// To the followers, the first outage of all links looks exactly like a crash.
#[test]
fn leader_whose_links_all_flap_is_deposed_only_once() {
    let depositions = with_hints(&voters(3), &[], depositions_of_a_flapping_leader);
    assert!(depositions.iter().all(|count| *count == 1), "{depositions:?}");
}

#[test]
fn missing_rate_limit_is_caught() {
    let scenario = || with_hints(&voters(3), &[], depositions_of_a_flapping_leader);
    let depositions = injected_bugs::with(Bug::RepeatedFalseHint, scenario);
    assert!(depositions.iter().any(|count| *count > 1), "{depositions:?}");
}
