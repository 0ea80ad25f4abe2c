//! Routing scenarios: a node's replicas are attached and detached while its clients write, and no
//! write fails.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kvstore_core::command::{Command, Outcome, encode_proposal};
use kvstore_core::types::Version;
use kvstore_db::raft::message::{Envelope, Rejection, Reply, Request};
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::access;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use kvstore_storage::util::time::Timestamp;
use tokio::time::{Instant, sleep};

use super::scenarios::{GROUP, PATIENCE, SEEDS, led_by_first, put, shape, wait};

/// The number of puts in a scenario.
const PUTS: u64 = 300;

/// Starts many puts of different keys at `node`, one per millisecond. Returns their versions, and
/// panics if a put fails.
async fn put_many(cluster: &Arc<Cluster>, node: usize, with_ids: bool) -> Vec<Version> {
    let put = |number: u64| {
        let cluster = Arc::clone(cluster);
        async move {
            sleep(Duration::from_millis(number)).await;
            let change = access::put(&format!("key-{number}"), number, 0, None);
            let id = format!("id-{number}");
            let id = with_ids.then_some(id.as_str());
            match cluster.propose(node, GROUP, change, id, PATIENCE).await {
                Ok(Outcome::Put { version }) => version,
                other => panic!("put {number}: {other:?}"),
            }
        }
    };
    join_all((0..PUTS).map(put)).await
}

/// Checks that each put was applied once: a shard's versions have no gaps.
fn check_versions(versions: &[Version], before: u64) {
    let versions: BTreeSet<_> = versions.iter().map(|version| version.0).collect();
    assert!(versions.into_iter().eq(before + 1..=before + PUTS), "each was applied once");
}

async fn applied(cluster: &Cluster, node: usize) -> u64 {
    let look = |_: &dyn kvstore_storage::engine::StorageEngine| Ok(());
    cluster.get(node, GROUP, PATIENCE, look).await.expect("it reads");
    cluster.running(node).expect("up").replica(GROUP).state().last_version().0
}

/// A node without a replica takes writes, wherever the leader is, even after the leader has moved
/// or crashed.
#[test]
fn node_without_a_replica_finds_the_leader() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = led_by_first(seed).await;
            cluster.detach_replica(2, GROUP);
            put(&cluster, 2, 2).await;
            let second = cluster.name(1).clone();
            cluster.running(2).expect("up").route(GROUP).move_leader(&second).await.expect("moves");
            let asked = Instant::now();
            put(&cluster, 2, 3).await;
            assert!(
                asked.elapsed() < Duration::from_millis(100),
                "seed {seed}: the old leader's hint is followed at once"
            );
            cluster.crash(0, true);
            cluster.start(0).await.expect("a disk that works");
            wait("the leader is unchanged", || cluster.leader(GROUP) == Some(1)).await;
            put(&cluster, 2, 4).await;
            cluster.running(1).expect("up").node.hand_over().await;
            cluster.crash(1, true);
            // Reattach node 2's replica, because the group has no quorum without it now that node 1
            // is down. Writes wait until the quorum is restored.
            cluster.attach_replica(2, GROUP);
            put(&cluster, 2, 5).await;
            cluster.end().await;
        });
    }
}

/// A replica is detached and reattached every few milliseconds, while writes without request ids
/// are queued. No write fails or is applied twice.
#[test]
fn writes_succeed_while_a_replica_comes_and_goes() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = led_by_first(seed).await;
            let before = applied(&cluster, 0).await;
            let writing = tokio::spawn({
                let cluster = Arc::clone(&cluster);
                async move { put_many(&cluster, 2, false).await }
            });
            while !writing.is_finished() {
                cluster.detach_replica(2, GROUP);
                sleep(Duration::from_millis(7)).await;
                cluster.attach_replica(2, GROUP);
                sleep(Duration::from_millis(5)).await;
            }
            check_versions(&writing.await.expect("all are answered"), before);
            cluster.end().await;
        });
    }
}

/// A replica moves to another node, and so does the leader, while writes are queued.
#[test]
fn writes_follow_replica_and_leader_to_other_nodes() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = led_by_first(seed).await;
            let before = applied(&cluster, 0).await;
            cluster.detach_replica(1, GROUP);
            let writing = tokio::spawn({
                let cluster = Arc::clone(&cluster);
                async move { put_many(&cluster, 2, false).await }
            });
            sleep(Duration::from_millis(50)).await;
            cluster.attach_replica(1, GROUP);
            cluster.detach_replica(2, GROUP);
            sleep(Duration::from_millis(50)).await;
            let first = cluster.running(0).expect("up");
            let caught_up = || {
                let second = cluster.running(1).expect("up").replica(GROUP).id();
                let lag = first.replica(GROUP).status().lag;
                lag.get(&second).copied().flatten().is_some_and(|lag| lag < 10)
            };
            wait("the replica has caught up", caught_up).await;
            first.replica(GROUP).hand_over_to(cluster.name(1)).await.expect("it takes over");
            check_versions(&writing.await.expect("all are answered"), before);
            assert_eq!(cluster.leader(GROUP), Some(1));
            cluster.end().await;
        });
    }
}

/// The leader stops with entries in flight. Their outcome is unknown, but they can be retried
/// because each has a request id.
#[test]
fn writes_with_request_ids_survive_the_loss_of_their_leader() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = led_by_first(seed).await;
            let before = applied(&cluster, 0).await;
            let writing = tokio::spawn({
                let cluster = Arc::clone(&cluster);
                async move { put_many(&cluster, 0, true).await }
            });
            sleep(Duration::from_millis(20 + seed)).await;
            let first = cluster.running(0).expect("up");
            first.replica(GROUP).stop().await;
            cluster.detach_replica(0, GROUP);
            check_versions(&writing.await.expect("all are answered"), before);
            cluster.end().await;
        });
    }
}

/// Two of five nodes have no replica of the shard. While searching for the leader, one of these two
/// nodes contacts the other first.
#[test]
fn other_node_without_a_replica_is_skipped() {
    simulate(1, async || {
        let group = GroupId(1);
        let cluster =
            Cluster::new(Shape { founders: 5, replication_factor: 5, groups: 2, ..shape() }, 1);
        cluster.start_all().await.expect("empty disks that work");
        wait("the second node leads", || cluster.leader(group) == Some(1)).await;
        cluster.detach_replica(0, group);
        cluster.detach_replica(4, group);
        let refused = pass_on(&cluster, 0, group).await;
        assert!(matches!(refused, Reply::Refused(Rejection::NotHere(_))), "{refused:?}");
        let asked = Instant::now();
        let change = access::put("k", 1, 0, None);
        let stored = cluster.propose(4, group, change, None, PATIENCE).await;
        assert!(matches!(stored, Ok(Outcome::Put { .. })), "{stored:?}");
        assert!(asked.elapsed() < Duration::from_millis(100), "{:?}", asked.elapsed());
        cluster.end().await;
    });
}

/// The reply of a node to a forwarded put.
async fn pass_on(cluster: &Cluster, to: usize, group: GroupId) -> Reply {
    let change = access::put("passed-on", 1, 0, None);
    let command = Command::from(change);
    let proposal = encode_proposal(Timestamp::from_millis(0), std::iter::once(&command));
    let envelope = Envelope::of_caller(uuid::Uuid::from_u128(7), group);
    let running = cluster.running(to).expect("up");
    running.route(group).handle(&envelope, Request::Propose(proposal)).await
}

/// A follower rejects a forwarded write with a leader hint, instead of forwarding it again.
#[test]
fn forwarded_write_is_not_forwarded_again() {
    simulate(1, async || {
        let cluster = led_by_first(1).await;
        let before = (applied(&cluster, 0).await, cluster.network.traffic().forwarded);
        let reply = pass_on(&cluster, 1, GROUP).await;
        let leader = Some(cluster.name(0).clone());
        assert_eq!(reply, Reply::Refused(Rejection::NotLeader(leader)));
        // A partitioned leader that learns of its successor rejects the writes that were forwarded
        // to it earlier.
        cluster.network.isolate(0);
        let reply = tokio::spawn({
            let cluster = Arc::clone(&cluster);
            async move { pass_on(&cluster, 0, GROUP).await }
        });
        wait("another one leads", || cluster.leader(GROUP).is_some_and(|node| node != 0)).await;
        cluster.network.heal();
        let reply = reply.await.expect("no panic");
        assert!(matches!(reply, Reply::Refused(_)), "{reply:?}");
        sleep(PATIENCE).await;
        let after = (applied(&cluster, 0).await, cluster.network.traffic().forwarded);
        assert_eq!(after, before, "the write was neither applied nor forwarded");
        cluster.end().await;
    });
}

/// All nodes that host the shard are down. The client gets an error that says that the write was
/// not applied.
#[test]
fn write_without_any_replica_is_refused() {
    simulate(1, async || {
        let cluster = led_by_first(1).await;
        cluster.detach_replica(2, GROUP);
        cluster.crash(0, true);
        cluster.crash(1, true);
        let change = access::put("k", 2, 0, None);
        let begun = Instant::now();
        let error = cluster.propose(2, GROUP, change, None, PATIENCE).await;
        let error = error.expect_err("no replica is up");
        assert_eq!(error.reason(), kvstore_core::error::Reason::NoLeader, "{error}");
        assert!(begun.elapsed() < PATIENCE, "the queue's retry timeout fires first");
        cluster.end().await;
    });
}
