//! Scenarios that check which faults restart a resharding, and how long they block the sources.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::{ClusterState, ShardGroups, ShardLayout};
use kvstore_core::command::{Change, Split};
use kvstore_core::types::Version;
use kvstore_db::node::{Node, ReshardingPhase, ReshardingProgress};
use kvstore_db::raft::types::GroupId;
use kvstore_db::state_machine::record::document_key;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use kvstore_simulator::{NodeIndex, access};
use tokio::time::{Instant, sleep};

use super::scenarios::{PATIENCE, shape, wait};

const SOURCES: [GroupId; 2] = [GroupId(0), GroupId(1)];
const KEYS: u64 = 12;
const VALUE_BYTES: usize = 1_000;

fn node(cluster: &Cluster, index: NodeIndex) -> Arc<Node> {
    cluster.running(index).expect("up").node
}

pub(super) fn state(cluster: &Cluster) -> Arc<ClusterState> {
    cluster.state().expect("a node is running")
}

pub(super) fn owner(groups: ShardGroups, key: &str) -> GroupId {
    GroupId(groups.id(groups.layout.slice_of(key.as_bytes())).0)
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("k{number}"))
}

async fn put_all(cluster: &Cluster, value: u64) {
    let (index, _) = cluster.all_running()[0];
    for key in keys() {
        let group = owner(state(cluster).current_groups(), &key);
        let put = access::put(&key, value, VALUE_BYTES, None);
        let id = format!("{key}-{value}");
        cluster.propose(index, group, put, Some(&id), PATIENCE).await.expect("stored");
    }
}

async fn two_shards() -> Arc<Cluster> {
    let cluster = Cluster::new(Shape { groups: 2, ..shape() }, 1);
    cluster.start_all().await.expect("empty disks that work");
    wait("the version is decided", || cluster.state().is_some_and(|it| it.version >= 5)).await;
    put_all(&cluster, 1).await;
    cluster
}

/// Lets each node copy one key per second.
fn throttle(cluster: &Cluster) {
    for (_, running) in cluster.all_running() {
        running.node.set_resharding_rate(NonZeroU64::new(VALUE_BYTES as u64).expect("not 0"));
    }
}

pub(super) async fn begin(cluster: &Cluster) -> ShardGroups {
    let reached = state(cluster).members.keys().cloned().collect();
    let begin =
        |state: &mut ClusterState| state.begin_resharding(ShardLayout::ungrouped(3), &reached);
    node(cluster, 0).meta().change(begin).await.expect("the resharding begins");
    state(cluster).next_groups().expect("it runs")
}

/// Waits until a coordinator's progress meets `condition`, and returns that node and its progress.
pub(super) async fn reach(
    cluster: &Cluster,
    condition: impl Fn(&ReshardingProgress) -> bool,
) -> (NodeIndex, ReshardingProgress) {
    let deadline = Instant::now() + Duration::from_mins(1);
    loop {
        for (index, running) in cluster.all_running() {
            if let Some(progress) = running.node.coordinated_resharding().filter(&condition) {
                return (index, progress);
            }
        }
        assert!(Instant::now() < deadline, "no coordinator made the expected progress");
        sleep(Duration::from_millis(1)).await;
    }
}

/// Waits for the switch, checks that all keys have `value`, and returns the final progress.
async fn finish(cluster: &Cluster, value: u64) -> ReshardingProgress {
    let (_, progress) = reach(cluster, |it| it.phase == ReshardingPhase::Switching).await;
    wait("the layout switches", || !state(cluster).is_splitting()).await;

    for key in keys() {
        let group = owner(state(cluster).current_groups(), &key);
        wait("the target has a leader", || cluster.leader(group).is_some()).await;
        let leader = node(cluster, cluster.leader(group).expect("a leader"));
        let engine = leader.replica(group).expect("a replica").state().engine();
        assert_eq!(access::read(&*engine, &key).expect("reads").map(|it| it.0), Some(value));
    }

    cluster.end().await;
    progress
}

fn is_any_source_closed(cluster: &Cluster) -> bool {
    let nodes = cluster.all_running();
    nodes.iter().any(|(_, it)| SOURCES.iter().any(|id| it.replica(*id).state().is_closed()))
}

#[test]
fn throttled_copy_survives_elections_and_reports_progress_on_every_node() {
    simulate(1, async || {
        let cluster = two_shards().await;
        throttle(&cluster);
        let targets = begin(&cluster).await;
        let started = Instant::now();
        reach(&cluster, |it| it.copied_keys > 0).await;

        for group in targets.ids().map(|id| GroupId(id.0)).chain(SOURCES) {
            let leader = node(&cluster, cluster.leader(group).expect("a leader"));
            leader.replica(group).expect("a replica").step_down().await;
        }
        for (_, running) in cluster.all_running() {
            let progress = running.node.resharding_progress().await.expect("a response");
            assert_eq!(progress.phase, ReshardingPhase::Copying);
        }

        // Rewritten keys are not throttled, so they are written only after the scan has read them.
        reach(&cluster, |it| it.copied_keys == KEYS).await;
        put_all(&cluster, 2).await;

        let progress = finish(&cluster, 2).await;
        assert_eq!((progress.restarts, progress.copied_keys, progress.total_keys), (0, KEYS, KEYS));
        assert!(started.elapsed() >= Duration::from_secs(KEYS / 2), "one key per second and node");
    });
}

#[test]
fn ttl_is_preserved_if_a_source_loses_time_in_an_election() {
    simulate(1, async || {
        let cluster = two_shards().await;
        let leader = |group| {
            cluster.running(cluster.leader(group).expect("a leader")).expect("up").replica(group)
        };
        throttle(&cluster);
        let targets = begin(&cluster).await;
        reach(&cluster, |it| it.copied_keys > 0).await;

        // The successor continues from a timestamp that it applied late.
        let source = owner(state(&cluster).current_groups(), "brief");
        let copier = cluster.leader(source).expect("a leader");
        let clock = leader(source).now();
        let started = Instant::now();
        for follower in (0..3).filter(|index| *index != copier) {
            cluster.network.set_delay(copier, follower, Duration::from_millis(100));
        }
        cluster.propose(copier, source, Change::Tick, None, PATIENCE).await.expect("applied");
        leader(source).step_down().await;
        wait("a successor leads", || cluster.leader(source).is_some_and(|it| it != copier)).await;
        cluster.network.heal();

        let expiry = Instant::now() + Duration::from_mins(1);
        let put = access::put_for("brief", 1, 60);
        cluster.propose(copier, source, put, Some("brief"), PATIENCE).await.expect("stored");
        let lost = started.elapsed().saturating_sub(leader(source).now().saturating_since(clock));
        assert!(lost >= Duration::from_millis(100), "the source lost only {lost:?}");

        reach(&cluster, |it| it.phase == ReshardingPhase::Switching).await;
        let target = leader(owner(targets, "brief"));
        let row = target.state().engine().get(&document_key(b"brief")).expect("reads");
        let left = row.and_then(|it| it.expires_at).expect("a TTL").saturating_since(target.now());
        assert_eq!(expiry.saturating_duration_since(Instant::now() + left), Duration::ZERO);
        cluster.end().await;
    });
}

#[test]
fn switch_that_times_out_reopens_the_sources_and_keeps_the_copies() {
    simulate(1, async || {
        let cluster = two_shards().await;
        let targets = begin(&cluster).await;
        reach(&cluster, |it| it.phase == ReshardingPhase::Draining).await;

        cluster.network.stall(GroupId(targets.first));
        put_all(&cluster, 2).await;
        reach(&cluster, |it| it.failed_switches > 0).await;
        cluster.network.heal();

        let progress = finish(&cluster, 2).await;
        assert_eq!((progress.restarts, progress.failed_switches), (0, 1));
    });
}

#[test]
fn closed_sources_reopen_soon_after_any_node_crashes() {
    for victim in 0..3 {
        simulate(1, async || {
            let cluster = two_shards().await;
            let targets = begin(&cluster).await;
            reach(&cluster, |it| it.phase == ReshardingPhase::Draining).await;
            cluster.network.stall(GroupId(targets.first));
            wait("a source closes", || is_any_source_closed(&cluster)).await;

            cluster.crash(victim, true);
            let crashed = Instant::now();
            wait("the sources reopen", || !is_any_source_closed(&cluster)).await;
            let blocked = crashed.elapsed();
            assert!(blocked < cluster.shape.election_timeout * 6, "node {victim}: {blocked:?}");

            put_all(&cluster, 2).await;
            cluster.network.heal();
            finish(&cluster, 2).await;
        });
    }
}

#[test]
fn resharding_waits_for_a_restore_into_any_source() {
    simulate(1, async || {
        let cluster = two_shards().await;
        let node = node(&cluster, 0);
        let route = node.route(SOURCES[1]).expect("a route");
        let attempt = node.meta().change(|state| state.claim_copy(0)).await.expect("claimed");
        route.take_step(Split::Receive { attempt }, PATIENCE).await.expect("accepted");

        let targets = begin(&cluster).await;
        reach(&cluster, |it| it.last_error.as_ref().is_some_and(|it| it.contains("restore"))).await;
        assert_eq!(state(&cluster).copy_attempt(), None);

        cluster.network.stall(GroupId(targets.first));
        let serve = Split::Serve { attempt, last_version: Version::ABSENT };
        route.take_step(serve, PATIENCE).await.expect("the restore was not fenced");
        put_all(&cluster, 2).await;
        cluster.network.heal();
        finish(&cluster, 2).await;
    });
}

#[test]
fn target_elects_another_leader_if_its_first_leader_replicated_nothing() {
    simulate(1, async || {
        let cluster = two_shards().await;
        let meta_leader = cluster.leader(GroupId::META).expect("a leader");
        let first = (meta_leader + 1) % 3;
        let others = [meta_leader, (meta_leader + 2) % 3];

        // The other nodes must have their replicas by the time that they are asked to vote.
        for other in others {
            cluster.network.set_delay(first, other, cluster.shape.election_timeout / 2);
        }
        let targets = begin(&cluster).await;
        let target =
            targets.ids().find(|id| state(&cluster).planned(*id)[0] == *cluster.name(first));
        let target = GroupId(target.expect("each node leads a target").0);
        cluster.network.stall(target);

        let has_only_voted = |index: &NodeIndex| {
            let replica = node(&cluster, *index).replica(target);
            replica.is_some_and(|it| it.is_new() && it.vote_term() > 0)
        };
        wait("the other replicas vote", || others.iter().all(has_only_voted)).await;
        cluster.crash(first, false);
        cluster.network.heal();

        finish(&cluster, 1).await;
    });
}
