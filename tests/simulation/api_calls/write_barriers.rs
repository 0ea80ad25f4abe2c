//! Tests the write barriers of snapshots and backups together, in simulated clusters: how long and
//! how often writes pause, and that every snapshot and backup still completes.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{join, join_all, join3};
use kvstore_core::cluster::Zone;
use kvstore_core::error::{Reason, Result};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::{Admission, PAUSE_MAX, ShardRoute, pause_writes};
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::{PATIENCE, Shape, Weather, wait};
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::sim_nodes::{Nodes, run, split};

/// A bound for Put latency that is far below the timeout of a barrier.
const PUT_MAX: Duration = Duration::from_millis(100);

/// The measured effect of write barriers on a shard's clients.
#[derive(Debug)]
struct Impact {
    slowest_put: Duration,
    /// The largest share of time for which any shard was paused.
    paused: f64,
}

impl Nodes {
    fn leader_route(&self, shard: u32) -> Arc<ShardRoute> {
        let leader = self.cluster.leader(GroupId(shard)).expect("the shard has a leader");
        Arc::clone(self.cluster.running(leader).expect("the leader is up").route(GroupId(shard)))
    }

    /// Pauses a shard's writes and never resumes them, like a coordinator that has crashed.
    async fn abandon_barrier(&self, shard: u32, id: u128, admission: Admission) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        pause_writes(&[self.leader_route(shard)], Uuid::from_u128(id), admission, deadline).await
    }

    /// Takes a snapshot and releases it. Returns the time needed to take the snapshot.
    async fn snapshot(&self, node: usize) -> Duration {
        let (router, begun) = (&self.routers[node], Instant::now());
        let snapshot =
            Box::pin(router.snapshots().snapshot(begun + PATIENCE)).await.expect("a snapshot");
        router.snapshots().end_snapshot(snapshot.id, Duration::ZERO);
        begun.elapsed()
    }

    async fn backup(&self, node: usize) -> Duration {
        let (agent, begun) = (&self.agents[node], Instant::now());
        let cut = Box::pin(agent.cut()).await.expect("a backup");
        assert!(cut.consistent);
        let elapsed = begun.elapsed();
        agent.end(cut.run, cut.nodes()).await;
        elapsed
    }

    /// Runs `work` while clients write to the first and the last shard.
    async fn measure<T>(&self, work: impl Future<Output = T>) -> (T, Impact) {
        let groups = self.cluster.shape.groups;
        let routes: Vec<_> = (0..groups).map(|shard| self.leader_route(shard)).collect();
        let done = OnceLock::new();
        let work = async {
            let result = Box::pin(work).await;
            done.get_or_init(|| ());
            result
        };
        let writers = [0, groups - 1].map(async |shard| {
            let mut slowest = Duration::ZERO;
            while done.get().is_none() {
                slowest = slowest.max(self.put(shard).await);
                sleep(Duration::from_millis(10)).await;
            }
            slowest
        });
        let sampler = async {
            let (mut samples, mut paused) = (0_u32, vec![0_u32; routes.len()]);
            while done.get().is_none() {
                samples += 1;
                for (count, route) in paused.iter_mut().zip(&routes) {
                    *count += u32::from(route.barrier().is_paused());
                }
                sleep(Duration::from_millis(1)).await;
            }
            f64::from(paused.into_iter().max().unwrap_or(0)) / f64::from(samples.max(1))
        };
        let (result, slowest, paused) = join3(work, join_all(writers), sampler).await;
        (result, Impact { slowest_put: slowest.into_iter().max().unwrap_or_default(), paused })
    }

    /// Takes snapshots back to back for `duration`, with two clients on each node. Returns the
    /// slowest snapshot's latency.
    async fn stream_snapshots(&self, duration: Duration) -> Duration {
        let end = Instant::now() + duration;
        let clients = (0..2 * self.routers.len()).map(async |client| {
            let mut slowest = Duration::ZERO;
            while Instant::now() < end {
                slowest = slowest.max(self.snapshot(client / 2).await);
            }
            slowest
        });
        join_all(clients).await.into_iter().max().unwrap_or_default()
    }
}

#[test]
fn simultaneous_snapshots_and_backups_do_not_block_each_other() {
    for shape in [split(1, 4), split(3, 16), split(5, 6)] {
        run(shape, async |nodes| {
            let all = 0..nodes.routers.len();
            let snapshots = join_all(all.clone().map(|node| nodes.snapshot(node)));
            let both = join(snapshots, nodes.backup(all.end - 1));
            let ((snapshots, backup), impact) = nodes.measure(both).await;
            assert!(impact.slowest_put < PUT_MAX, "{impact:?}");
            let slowest = snapshots.into_iter().fold(backup, Duration::max);
            assert!(slowest < PAUSE_MAX / 2, "{} nodes: {slowest:?}", all.end);
        });
    }
}

#[test]
#[ignore = "long"]
fn stream_of_snapshots_pauses_writes_for_a_tenth_of_the_time_and_starves_nobody() {
    run(split(3, 6), async |nodes| {
        let backup = async {
            sleep(Duration::from_secs(1)).await;
            nodes.backup(1).await
        };
        let both = join(nodes.stream_snapshots(Duration::from_secs(3)), backup);
        let ((snapshot, backup), impact) = nodes.measure(both).await;

        assert!(impact.slowest_put < PUT_MAX, "{impact:?}");
        assert!((0.05..0.13).contains(&impact.paused), "{impact:?}");
        assert!(snapshot.max(backup) < PAUSE_MAX, "{snapshot:?} {backup:?}");
    });
}

/// On a slow network, each snapshot pauses writes for a long time. The rate limit on these pauses
/// then delays the next snapshot for longer than the peer request timeout.
#[test]
#[ignore = "long"]
fn snapshots_on_a_slow_network_take_turns_within_the_limit() {
    run(Shape { election_timeout: PAUSE_MAX, ..split(3, 3) }, async |nodes| {
        nodes.cluster.network.set_weather(Weather { delay_ms: 35..=35, lost_of_1000: 0 });
        let stream = nodes.stream_snapshots(Duration::from_secs(10));
        let (snapshot, impact) = nodes.measure(stream).await;
        assert!(impact.paused < 0.3, "{impact:?}");
        assert!(snapshot < 7 * PAUSE_MAX, "{snapshot:?}");
    });
}

#[test]
fn abandoned_barrier_expires_and_delays_snapshots_only_briefly() {
    run(split(3, 3), async |nodes| {
        nodes.abandon_barrier(0, 1, Admission::Wait).await.expect("is raised");
        sleep(PAUSE_MAX / 2).await;
        nodes.abandon_barrier(0, 2, Admission::Reject).await.expect("is joined");
        let put = nodes.put(0).await;
        assert!(put < PAUSE_MAX / 2 + PUT_MAX, "the second holder prolonged the pause: {put:?}");
        let route = nodes.leader_route(0);
        assert!(!route.barrier().release(Uuid::from_u128(2)), "writes have resumed");
        nodes.abandon_barrier(0, 1, Admission::Reject).await.expect_err("is a late duplicate");
        let snapshot = nodes.snapshot(1).await;
        assert!(snapshot < PAUSE_MAX + PUT_MAX, "{snapshot:?}");
    });
}

#[test]
fn barrier_lasts_until_its_last_holder_releases_it() {
    run(split(3, 2), async |nodes| {
        for id in [1, 2] {
            nodes.abandon_barrier(1, id, Admission::Reject).await.expect("is raised");
        }
        let route = nodes.leader_route(1);
        assert!(route.barrier().release(Uuid::from_u128(1)));
        timeout(PUT_MAX, nodes.put(1)).await.expect_err("writes are still paused");
        assert!(route.barrier().release(Uuid::from_u128(2)));
        assert!(nodes.put(1).await < PUT_MAX);
    });
}

#[test]
fn released_request_leaves_the_queue_at_the_gate() {
    run(split(1, 2), async |nodes| {
        nodes.abandon_barrier(0, 1, Admission::Wait).await.expect("is raised");
        sleep(PAUSE_MAX).await;
        let release = async { nodes.leader_route(0).barrier().release(Uuid::from_u128(2)) };
        let (paused, _) = join(nodes.abandon_barrier(0, 2, Admission::Wait), release).await;
        paused.expect_err("was cancelled");
        assert!(!nodes.leader_route(0).barrier().is_paused());
    });
}

/// A shard's leader must limit write pauses even if snapshot coordinators misbehave. Here they
/// bypass the rate limit that shard 0 enforces, as release 0.2.0 does, and never release their
/// write barriers.
#[test]
fn leader_limits_pauses_whatever_coordinators_do() {
    run(split(1, 2), async |nodes| {
        let flood = async {
            for id in 0..1_000 {
                if let Err(error) = nodes.abandon_barrier(1, id, Admission::Reject).await {
                    assert!(matches!(error.reason(), Reason::Overloaded | Reason::NoQuorum));
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        let ((), impact) = nodes.measure(flood).await;
        assert!(impact.paused < 0.25, "{impact:?}");
        assert!(impact.slowest_put < 2 * PAUSE_MAX, "{impact:?}");
        nodes.backup(0).await;
        nodes.snapshot(0).await;
    });
}

#[test]
fn unreachable_leader_costs_one_timeout_and_snapshots_resume_promptly() {
    run(Shape { replication_factor: 1, ..split(3, 3) }, async |nodes| {
        let leaders = (0..3).filter_map(|shard| nodes.cluster.leader(GroupId(shard)));
        let other = leaders.max().filter(|leader| *leader != 0).expect("shards are spread");
        nodes.cluster.network.isolate(other);
        let failing =
            Box::pin(nodes.routers[0].snapshots().snapshot(Instant::now() + 8 * PAUSE_MAX));
        let puts = async {
            sleep(PAUSE_MAX + PUT_MAX).await;
            for _ in 0..30 {
                assert!(nodes.put(0).await < PUT_MAX, "a retry paused writes again");
                sleep(PUT_MAX).await;
            }
        };
        join(failing, puts).await.0.expect_err("a shard is unreachable");
        nodes.cluster.network.heal();
        let snapshot = nodes.snapshot(0).await;
        assert!(snapshot < PUT_MAX, "{snapshot:?}");
    });
}

/// Returns by how much snapshots and backups at `coordinator` delay a put, in round trips of 150 ms.
async fn stall_in_round_trips(nodes: &Nodes, coordinator: usize) -> f64 {
    const ROUND_TRIP: Duration = Duration::from_millis(150);
    for (first, second) in [(0, 1), (0, 2), (1, 2)] {
        nodes.cluster.network.set_distance(first, second, ROUND_TRIP / 2);
    }
    sleep(Duration::from_secs(3)).await;
    let ((), undisturbed) = nodes.measure(sleep(Duration::from_secs(1))).await;

    let cuts = async {
        for phase_ms in (0..300).step_by(30) {
            sleep(Duration::from_millis(2_000 + phase_ms)).await;
            assert!(nodes.snapshot(coordinator).await < 8 * ROUND_TRIP, "it needed a retry");
            sleep(Duration::from_secs(2)).await;
            assert!(nodes.backup(coordinator).await < 8 * ROUND_TRIP, "it needed a retry");
        }
    };
    let ((), impact) = nodes.measure(cuts).await;

    let stall = impact.slowest_put.saturating_sub(undisturbed.slowest_put);
    println!("the stall is {stall:?}");
    stall.div_duration_f64(ROUND_TRIP)
}

/// The gate is paused one round trip before the other shards.
#[test]
fn distant_coordinator_pauses_no_shard_for_more_than_two_round_trips() {
    run(split(3, 3), async |nodes| assert!(stall_in_round_trips(nodes, 1).await < 2.2));
}

#[test]
fn coordinator_in_the_leaders_zone_does_not_stall_writes() {
    run(Shape { zones: &["a", "b", "c"], ..split(3, 3) }, async |nodes| {
        let cluster = &nodes.cluster;
        let coordinator = cluster.nodes_in("a")[0];
        let node = cluster.running(0).expect("it is up").node;
        let change = node.meta().change(|state| state.set_leader_zones(vec![Zone("a".into())]));
        change.await.expect("a known zone");
        let has_moved = || cluster.groups().all(|it| cluster.leader(it) == Some(coordinator));
        wait("the leaders move", has_moved).await;

        assert!(stall_in_round_trips(nodes, coordinator).await < 0.2);
    });
}

#[test]
fn deposed_leaders_take_no_snapshot_and_no_backup() {
    let assert_success = |expected: bool| {
        run(split(3, 2), async |nodes| {
            for shard in 0..2 {
                let route = nodes.leader_route(shard);
                route.move_leader(nodes.cluster.name(0)).await.expect("node 0 takes over");
                nodes.put(shard).await;
            }

            nodes.cluster.network.isolate(0);
            let snapshot =
                Box::pin(nodes.routers[0].snapshots().snapshot(Instant::now() + PAUSE_MAX));
            assert_eq!(snapshot.await.is_ok(), expected);
            let cut = timeout(6 * PAUSE_MAX, Box::pin(nodes.agents[0].cut())).await;
            assert_eq!(cut.is_ok_and(|cut| cut.is_ok()), expected);
        });
    };

    assert_success(false);
    injected_bugs::with(Bug::UnconfirmedCut, || assert_success(true));
}
