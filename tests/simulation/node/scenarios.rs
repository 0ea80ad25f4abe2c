//! Scripted scenarios that random runs rarely produce. Each has one fault, and runs in virtual
//! time.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::command::Outcome;
use kvstore_core::error::Reason;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::LogLimits;
use kvstore_db::raft::Leadership;
use kvstore_db::raft::message::{Envelope, Reply, Request};
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::access;
use kvstore_simulator::cluster::{Cluster, STALE_MAX, Shape};
use kvstore_simulator::defaults::ELECTION_TIMEOUT;
pub(super) use kvstore_simulator::defaults::{PATIENCE, shape, wait};
use kvstore_simulator::network::Weather;
use kvstore_simulator::run::simulate;
use kvstore_storage::engine::StorageEngine;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

pub(super) const GROUP: GroupId = GroupId(0);

pub(super) const SEEDS: u64 = 5;

pub(super) async fn put(cluster: &Cluster, node: usize, number: u64) {
    let change = access::put("k", number, 0, None);
    let outcome = cluster.propose(node, GROUP, change, None, PATIENCE).await;
    assert!(matches!(outcome, Ok(Outcome::Put { .. })), "{number} at node {node}: {outcome:?}");
}

/// Runs a scenario with a real-time limit, to catch busy loops that keep virtual time from
/// advancing.
fn ends(story: impl FnOnce() + Send + 'static) {
    let (over, ended) = std::sync::mpsc::sync_channel(1);
    let thread = std::thread::spawn(move || {
        story();
        // Ignore a send error, because the waiting thread may have timed out.
        let _ = over.send(());
    });
    match ended.recv_timeout(Duration::from_mins(1)) {
        Err(std::sync::mpsc::RecvTimeoutError::Timeout) => panic!("virtual time stands still"),
        _ => thread.join().expect("the scenario passes"),
    }
}

/// Starts a cluster that node 0 leads, and commits one write.
pub(super) async fn led_by_first(seed: u64) -> Arc<Cluster> {
    start_led_by_first(shape(), seed).await
}

/// Disables early elections, so that only Raft's timers replace a leader.
pub(super) fn use_only_timers(cluster: &Cluster) {
    cluster.each_start(|_, node| node.elections.disable_early_elections());
    for (_, running) in cluster.all_running() {
        running.node.elections.disable_early_elections();
    }
}

pub(super) async fn start_led_by_first(shape: Shape, seed: u64) -> Arc<Cluster> {
    let cluster = Cluster::new(shape, seed);
    cluster.start_all().await.expect("empty disks that work");
    wait("the first node leads", || cluster.leader(GROUP) == Some(0)).await;
    put(&cluster, 0, 1).await;
    cluster
}

/// The failover limit with the default timeouts. Like the client of `cluster::faults::failover`, the
/// writer tries the nodes in turn, with a short deadline.
#[test]
fn writes_resume_within_three_seconds_after_the_leader_is_killed() {
    const STALL_MAX: Duration = Duration::from_secs(3);
    const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(300);

    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = led_by_first(seed).await;
            cluster.crash(0, true);

            let write = async {
                for node in [1, 2].into_iter().cycle() {
                    let change = access::put("k", 2, 0, None);
                    match cluster.propose(node, GROUP, change, None, ATTEMPT_TIMEOUT).await {
                        Ok(Outcome::Put { .. }) => break,
                        _ => sleep(Duration::from_millis(5)).await,
                    }
                }
            };
            let resumed = timeout(STALL_MAX, write).await;
            assert!(resumed.is_ok(), "seed {seed}: no write succeeded within {STALL_MAX:?}");
            cluster.end().await;
        });
    }
}

/// The leader's heartbeats arrive, but the responses are lost. The leader must not prevent the
/// other nodes from electing a new leader.
#[test]
fn leader_that_receives_no_messages_is_replaced() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = led_by_first(seed).await;
            cluster.network.cut(1, 0);
            cluster.network.cut(2, 0);
            let leads = |node: usize| cluster.running(node).expect("up").replica(GROUP).is_leader();
            wait("another node leads", || leads(1) || leads(2)).await;
            put(&cluster, 1, 2).await;
            cluster.end().await;
        });
    }
}

/// A round trip takes a little less than the heartbeat interval. Everything works, but slowly.
#[test]
#[ignore = "long"]
fn slow_network_commits() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = led_by_first(seed).await;
            cluster.network.set_weather(Weather { delay_ms: 60..=65, lost_of_1000: 0 });
            for (node, number) in [(0, 2), (1, 3), (2, 4)] {
                put(&cluster, node, number).await;
            }
            sleep(PATIENCE).await;
            assert_eq!(cluster.leader(GROUP), Some(0), "seed {seed}: leadership stays");
            put(&cluster, 1, 5).await;
            cluster.end().await;
        });
    }
}

/// A leadership transfer takes a few messages and no timeout, even while clients write.
#[test]
#[ignore = "long"]
fn hand_over_takes_a_few_round_trips() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = led_by_first(seed).await;
            let writing = Arc::clone(&cluster);
            let writes = tokio::spawn(async move {
                let (mut longest, mut last) = (Duration::ZERO, Instant::now());
                for number in 2..500 {
                    put(&writing, 2, number).await;
                    longest = longest.max(last.elapsed());
                    last = Instant::now();
                }
                longest
            });
            sleep(Duration::from_millis(500)).await;
            let first = cluster.running(0).expect("up");
            first.node.hand_over().await;
            let longest = writes.await.expect("every write succeeds");
            assert!(
                longest < Duration::from_millis(100),
                "seed {seed}: {longest:?} without a write"
            );
            cluster.end().await;
        });
    }
}

/// During a leadership transfer, the old and the new leader may each send the other a ReadIndex
/// request. This must not deadlock.
#[test]
#[ignore = "long"]
fn reads_continue_during_leadership_transfers() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = led_by_first(seed).await;
            let reads = (0..3).map(|node| {
                let reading = Arc::clone(&cluster);
                tokio::spawn(async move {
                    let mut longest = Duration::ZERO;
                    for _ in 0..600 {
                        let begun = Instant::now();
                        let look = |engine: &dyn StorageEngine| access::read(engine, "k");
                        let found = reading.get(node, GROUP, PATIENCE, look).await;
                        assert!(
                            matches!(found, Ok(Some(_))),
                            "at node {node}: {found:?} after {:?}",
                            begun.elapsed()
                        );
                        longest = longest.max(begun.elapsed());
                        sleep(Duration::from_millis(1)).await;
                    }
                    longest
                })
            });
            let reads: Vec<_> = reads.collect();
            while !reads.iter().all(JoinHandle::is_finished) {
                if let Some(leader) = cluster.leader(GROUP) {
                    let next = cluster.name((leader + 1) % 3).clone();
                    let leader = cluster.running(leader).expect("up").replica(GROUP);
                    leader.hand_over_to(&next).await.expect("it takes over");
                }
                sleep(Duration::from_millis(20)).await;
            }
            for longest in futures::future::join_all(reads).await {
                let longest = longest.expect("every read succeeds");
                assert!(longest < ELECTION_TIMEOUT / 4, "seed {seed}: a read took {longest:?}");
            }
            cluster.end().await;
        });
    }
}

/// Leadership transfers must stay fast during a rolling restart. A freshly restarted node rejects
/// ordinary vote requests, but still votes for the target of a leadership transfer.
#[test]
fn leader_hands_over_to_restarted_nodes() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = led_by_first(seed).await;
            for node in [1, 2] {
                cluster.crash(node, true);
                cluster.start(node).await.expect("a disk that works");
                put(&cluster, 0, 2).await;
                let last = cluster.running(0).expect("up").replica(GROUP).status().last_index;
                let status = || cluster.running(node).expect("up").replica(GROUP).status();
                wait("it has caught up", || status().applied_index >= last).await;
            }
            let begun = Instant::now();
            cluster.running(0).expect("up").node.hand_over().await;
            let second = cluster.leader(GROUP).expect("a leader is elected");
            assert!(second != 0, "seed {seed}: the first has handed over");
            cluster.crash(0, true);
            put(&cluster, second, 3).await;
            // From here on, the two voters that remain have both just restarted.
            cluster.running(second).expect("up").node.hand_over().await;
            assert_eq!(cluster.leader(GROUP), Some(3 - second), "seed {seed}");
            assert!(begun.elapsed() < ELECTION_TIMEOUT / 2, "seed {seed}: {:?}", begun.elapsed());
            cluster.end().await;
        });
    }
}

/// A group is idle for minutes, and then every node restarts. The group's replicated clock
/// survives, because the leader periodically logs the time while any key has a TTL.
#[test]
#[ignore = "long"]
fn idle_group_keeps_its_time_when_all_nodes_restart() {
    simulate(1, async || {
        let cluster = led_by_first(1).await;
        let lasting = access::put_for("lasting", 1, 3_600);
        cluster.propose(0, GROUP, lasting, None, PATIENCE).await.expect("a leader");
        let time = || cluster.running(0).expect("up").replica(GROUP).now();
        let stored = time();
        for _ in 0..180 {
            sleep(Duration::from_secs(1)).await;
            access::tick(&cluster, GROUP).await;
        }
        for node in 0..3 {
            cluster.crash(node, true);
        }
        for node in 0..3 {
            cluster.start(node).await.expect("a disk that works");
        }
        put(&cluster, 0, 2).await;
        let passed = time().saturating_since(stored);
        assert!(passed >= Duration::from_secs(119), "{passed:?} of three minutes");
        cluster.end().await;
    });
}

/// The preferred leader is healthy compared with its peers, but applies entries seconds after them.
#[test]
fn leadership_returns_only_once_the_preferred_leader_has_caught_up() {
    simulate(1, async || {
        let cluster = led_by_first(1).await;
        cluster.crash(0, false);
        wait("another node leads", || cluster.leader(GROUP).is_some_and(|it| it != 0)).await;
        let leader = cluster.leader(GROUP).expect("it has just been elected");
        let term = || cluster.running(leader).expect("up").replica(GROUP).vote_term();
        let term_before = term();

        cluster.start(0).await.expect("a disk that works");
        for (node, delay_ms) in [(0, 1_800), (1, 400), (2, 400)] {
            cluster.set_sync_delay_ms(node, delay_ms);
        }
        for number in 0..30 {
            put(&cluster, leader, number).await;
            assert_eq!((cluster.leader(GROUP), term()), (Some(leader), term_before), "{number}");
        }

        (0..3).for_each(|node| cluster.set_sync_delay_ms(node, 0));
        sleep(Duration::from_mins(1)).await;
        assert_eq!(cluster.leader(GROUP), Some(0));
        cluster.end().await;
    });
}

/// The leader takes several snapshots while it sends one. It must keep the entries after the one
/// that it sends, because the follower would otherwise need snapshot after snapshot.
#[test]
fn follower_catches_up_after_one_slow_snapshot_under_constant_writes() {
    let limits = LogLimits { snapshot_bytes: 1 << 10, log_bytes: 16 << 20 };
    simulate(1, async || {
        let cluster = Cluster::new(Shape { limits, ..shape() }, 1);
        cluster.start_all().await.expect("empty disks that work");
        wait("the first node leads", || cluster.leader(GROUP) == Some(0)).await;
        let status = |node| cluster.running(node).expect("up").replica(GROUP).status();
        let write = async |numbers: std::ops::Range<u64>| {
            for number in numbers {
                put(&cluster, 0, number).await;
                sleep(Duration::from_millis(50)).await;
            }
        };

        cluster.crash(2, false);
        write(0..100).await;
        cluster.network.slow_down_transfers(Duration::from_secs(5));
        cluster.start(2).await.expect("a disk that works");
        write(100..300).await;

        let (leader, follower) = (status(0), status(2));
        assert!(follower.applied_index + 5 > leader.applied_index, "{follower:?}, {leader:?}");
        let log = cluster.running(0).expect("up").log.group(GROUP);
        let is_purged = || log.purged().is_some_and(|it| it.index + 100 > leader.applied_index);
        wait("the leader purges its log again", is_purged).await;
        cluster.end().await;
    });
}

/// The staleness limit also applies to a partitioned leader that has not noticed the partition.
/// Stale reads resume once the partition heals.
#[test]
fn stale_reads_end_without_a_leader() {
    simulate(1, async || {
        let cluster = led_by_first(1).await;
        let allowed =
            |node: usize| cluster.running(node).expect("up").replica(GROUP).check_stale().is_ok();
        sleep(STALE_MAX * 2).await;
        assert!((0..3).all(allowed), "every node has recent contact with a leader or a quorum");
        cluster.network.isolate(0);
        sleep(STALE_MAX / 2).await;
        assert!(allowed(0), "not that long yet");
        sleep(STALE_MAX).await;
        assert!(!allowed(0) && allowed(1) && allowed(2));
        cluster.network.heal();
        wait("it learns of the new leader", || allowed(0)).await;
        cluster.end().await;
    });
}

/// Partitions a leader from one follower. The other follower acknowledges the leader, restarts, and
/// then receives a vote request from the first follower.
///
/// Returns the time of the last successful lease read, and the time at which the new leader had
/// committed an entry.
async fn restart_the_follower_that_answered(seed: u64) -> (Instant, Instant) {
    let cluster = led_by_first(seed).await;
    cluster.network.isolate(1);
    // Wait long enough that the isolated node campaigns as soon as it is reconnected.
    sleep(ELECTION_TIMEOUT * 3).await;
    cluster.crash(2, true);
    cluster.start(2).await.expect("a disk that works");
    cluster.network.heal();
    cluster.network.isolate(0);
    let old = cluster.running(0).expect("it is up");
    let deadline = Instant::now() + PATIENCE;
    let mut last_read = None;
    let mut replaced_at = None;
    while replaced_at.is_none_or(|at: Instant| at.elapsed() < ELECTION_TIMEOUT * 3) {
        assert!(Instant::now() < deadline, "seed {seed}: no new leader is elected");
        // No peer responds, so a read that is confirmed within 1 ms must have used the leader's
        // lease.
        let read = timeout(Duration::from_millis(1), old.replica(GROUP).confirm_by_lease()).await;
        if read.is_ok_and(|read| read.is_ok()) {
            last_read = Some(Instant::now());
        }
        if replaced_at.is_none() && [1, 2].iter().any(|node| serves(&cluster, *node)) {
            replaced_at = Some(Instant::now());
        }
        sleep(Duration::from_millis(1)).await;
    }
    cluster.end().await;
    let last_read = last_read.expect("the lease holds for a while");
    (last_read, replaced_at.expect("the loop ends with it"))
}

/// True if the node leads and has applied its first entry, so that it answers clients.
fn serves(cluster: &Cluster, node: usize) -> bool {
    let running = cluster.running(node).expect("it is up");
    let group = running.replica(GROUP);
    let term = group.metrics().current_term;
    let applied = group.state().applied();
    group.is_leader() && applied.is_some_and(|log_id| log_id.committed_leader_id().term == term)
}

#[test]
fn deposed_leader_is_confirmed_by_no_voter() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = led_by_first(seed).await;
            let vote = cluster.running(0).expect("it is up").replica(GROUP).metrics().vote;
            let confirmed = async |node: usize| {
                let replica = cluster.running(node).expect("it is up").replica(GROUP);
                let envelope = Envelope::of_caller(uuid::Uuid::nil(), GROUP);
                replica.handle_request(&envelope, Request::Confirm(vote)).await
            };
            for node in [1, 2] {
                assert_eq!(confirmed(node).await, Reply::Confirmed(true), "seed {seed}");
            }
            cluster.network.isolate(0);
            wait("another node leads", || [1, 2].iter().any(|node| serves(&cluster, *node))).await;
            for node in [1, 2] {
                assert_eq!(confirmed(node).await, Reply::Confirmed(false), "seed {seed}");
            }
            cluster.end().await;
        });
    }
}

/// A follower that acknowledged the leader just before restarting must not vote for another
/// candidate while the leader's lease is valid.
#[test]
#[ignore = "long"]
fn lease_read_fails_after_a_new_leader_has_committed() {
    for seed in 0..SEEDS {
        let (last_read, replaced_at) =
            simulate(seed, async || restart_the_follower_that_answered(seed).await);
        assert!(last_read < replaced_at, "seed {seed}: read {:?} after", last_read - replaced_at);
    }
}

/// During a leadership transfer, the old leader rejects commands until a successor is elected,
/// although it still considers itself the leader.
#[test]
fn writes_wait_while_leadership_goes_to_an_isolated_node() {
    ends(|| {
        for seed in 0..SEEDS {
            simulate(seed, async || {
                let cluster = led_by_first(seed).await;
                cluster.network.isolate(1);
                let old = cluster.running(0).expect("it is up");
                let name = cluster.name(1).clone();
                let moving = tokio::spawn(async move {
                    // The transfer fails, because the target is isolated.
                    let _ = old.replica(GROUP).hand_over_to(&name).await;
                });
                put(&cluster, 0, 2).await;
                moving.await.expect("no panic");
                cluster.end().await;
            });
        }
    });
}

/// Node 1 votes for node 2, then loses power while node 2 is isolated. Node 1 must not vote for
/// another leader in the same term, because that leader's entries would be overwritten.
///
/// Returns whether the acknowledged write is readable at the end, or `None` if the seed does not
/// elect node 2.
async fn restart_the_follower_that_voted(seed: u64) -> Option<bool> {
    let cluster = start_led_by_first(shape(), seed).await;
    // An early election would always choose node 1.
    use_only_timers(&cluster);
    cluster.set_sync_ms_max(1, 2_000);
    sleep(Duration::from_millis(10)).await;
    cluster.crash(0, true);
    let leads = |node: usize| {
        let running = cluster.running(node);
        running.is_some_and(|running| running.replica(GROUP).is_leader())
    };
    let deadline = Instant::now() + PATIENCE;
    while !leads(2) {
        if leads(1) || Instant::now() > deadline {
            // This seed does not produce the scenario.
            cluster.end().await;
            return None;
        }
        sleep(Duration::from_millis(1)).await;
    }
    cluster.network.isolate(2);
    cluster.crash(1, false);
    cluster.set_sync_ms_max(1, 3);
    for node in [0, 1] {
        cluster.start(node).await.expect("a disk that works");
    }
    wait("another node leads", || leads(0) || leads(1)).await;
    put(&cluster, 0, 2).await;
    cluster.network.heal();
    // Node 2 may still consider itself the leader, so give the group time to agree on one leader.
    sleep(PATIENCE).await;
    let look = |engine: &dyn StorageEngine| access::read(engine, "k");
    let found = cluster.get(0, GROUP, PATIENCE, look).await;
    cluster.end().await;
    Some(found.is_ok_and(|found| found.is_some_and(|(number, _)| number == 2)))
}

#[test]
#[ignore = "long"]
fn vote_survives_a_power_cut() {
    let told = |seed| simulate(seed, async || restart_the_follower_that_voted(seed).await);
    // About one seed in thirty elects node 2.
    let there: Vec<_> = (0..SEEDS * 60).filter_map(told).take(3).collect();
    assert!(!there.is_empty() && there.iter().all(|there| *there), "{there:?}");
}

#[test]
#[ignore = "long"]
fn volatile_vote_is_caught() {
    let told = |seed| {
        let story = || simulate(seed, async || restart_the_follower_that_voted(seed).await);
        injected_bugs::with(Bug::UnsyncedVote, story)
    };
    assert!((0..SEEDS * 4).filter_map(told).any(|there| !there));
}

#[test]
fn node_without_a_quorum_rejects_requests_without_waiting() {
    simulate(1, async || {
        let cluster = Cluster::new(shape(), 1);
        cluster.start_all().await.expect("empty disks that work");
        put(&cluster, 0, 1).await;
        cluster.network.report_crashes();
        cluster.crash(1, true);
        cluster.crash(2, true);
        let replica = cluster.running(0).expect("up").replica(GROUP);
        wait("the node misses its quorum", || matches!(replica.lead(), Leadership::Missing(_)))
            .await;

        let started = Instant::now();
        let write = cluster.propose(0, GROUP, access::put("k", 2, 0, None), None, PATIENCE).await;
        let read = cluster.get(0, GROUP, PATIENCE, |_| Ok(())).await;

        assert_eq!(write.expect_err("no quorum").reason(), Reason::NoQuorum);
        assert_eq!(read.expect_err("no quorum").reason(), Reason::NoQuorum);
        assert!(started.elapsed() < ELECTION_TIMEOUT, "{:?}", started.elapsed());
        cluster.end().await;
    });
}
