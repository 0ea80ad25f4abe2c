//! Scenarios in which one replica's rows change under valid checksums. Copying the shard must not
//! spread the change.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::{ClusterState, ShardLayout};
use kvstore_core::types::Version;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::check::Verdict;
use kvstore_db::node::{Node, ReshardingPhase, ReshardingProgress};
use kvstore_db::raft::types::GroupId;
use kvstore_db::state_machine::record::{LAST_VERSION, document_key, document_row};
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use kvstore_simulator::{NodeIndex, access};
use kvstore_storage::engine::{Durability, WriteBatch};
use tokio::time::{Instant, sleep};

use super::scenarios::{PATIENCE, shape, wait};

/// The key that is corrupted. It sorts after the other keys, so a scan reads it last.
const KEY: &str = "victim";
const RIGHT: u64 = 1;
const WRONG: u64 = 666;

const OTHER_KEYS: u64 = 12;
const VALUE_BYTES: usize = 1_000;

struct Scenario {
    cluster: Arc<Cluster>,
    /// The shard of [`KEY`] at the start.
    source: GroupId,
    /// The first leader of `source`.
    leader: NodeIndex,
}

fn unsplit() -> Shape {
    Shape { whole: true, groups: 3, large_memtables: true, ..shape() }
}

fn two_shards() -> Shape {
    Shape { whole: false, groups: 2, ..unsplit() }
}

/// Runs `script`, and asserts that all replicas finally have the value `expected`.
fn assert_ends_with(expected: u64, shape: &Shape, script: impl AsyncFn(&Scenario)) {
    for seed in kvstore_simulator::seeds::selected(1, &[]) {
        println!("KVSTORE_SIM_SEED={seed}");
        simulate(seed, async || {
            let scenario = Scenario::start(shape.clone(), seed).await;
            script(&scenario).await;

            scenario.until_switched().await;
            sleep(Duration::from_secs(1)).await;
            let mut values = scenario.values();
            values.dedup();
            assert_eq!(values, [Some(expected)]);
            scenario.cluster.end().await;
        });
    }
}

/// Like [`wait`], for events that follow backoffs and repairs.
async fn wait_long(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_mins(2);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out until {what}");
        sleep(Duration::from_millis(2)).await;
    }
}

impl Scenario {
    async fn start(shape: Shape, seed: u64) -> Self {
        let cluster = Cluster::new(shape, seed);
        cluster.start_all().await.expect("empty disks that work");
        wait("the version is decided", || cluster.state().is_some_and(|it| it.version > 1)).await;

        let mut scenario = Self { cluster, source: GroupId(0), leader: 0 };
        scenario.put(KEY).await;
        for number in 0..OTHER_KEYS {
            scenario.put(&format!("k{number}")).await;
        }

        scenario.source = scenario.owner(KEY);
        scenario.leader = scenario.cluster.leader(scenario.source).expect("a leader");
        scenario
    }

    fn state(&self) -> Arc<ClusterState> {
        self.cluster.state().expect("a node is running")
    }

    fn node(&self, index: NodeIndex) -> Arc<Node> {
        self.cluster.running(index).expect("up").node
    }

    fn follower(&self) -> NodeIndex {
        let mut holders = self.cluster.holders(self.source).into_iter();
        holders.find(|node| *node != self.leader).expect("a follower")
    }

    fn owner(&self, key: &str) -> GroupId {
        let groups = self.state().current_groups();
        GroupId(groups.id(groups.layout.slice_of(key.as_bytes())).0)
    }

    async fn put(&self, key: &str) {
        let put = access::put(key, RIGHT, VALUE_BYTES, None);
        let stored = self.cluster.propose(self.leader, self.owner(key), put, None, PATIENCE);
        stored.await.expect("stored");
    }

    /// Returns the value of [`KEY`] on each running replica of its current shard.
    fn values(&self) -> Vec<Option<u64>> {
        let group = self.owner(KEY);
        let read = |index| {
            let engine = self.node(index).replica(group).expect("a replica").state().engine();
            access::read(&*engine, KEY).expect("reads").map(|(value, _)| value)
        };
        self.cluster.holders(group).into_iter().map(read).collect()
    }

    /// Overwrites or deletes a row of one replica, bypassing the log.
    fn alter(&self, index: NodeIndex, key: &[u8], row: Option<&[u8]>) {
        let mut batch = WriteBatch::new();
        match row {
            Some(row) => batch.put(&[key], &[row], None),
            None => batch.delete(&[key]),
        }

        let engine = self.node(index).replica(self.source).expect("a replica").state().engine();
        engine.write(&batch, Durability::None).expect("written");
        engine.flush().expect("flushed");
    }

    fn corrupt(&self, index: NodeIndex) {
        let row = document_row(&access::value(WRONG, VALUE_BYTES), Version(1), None);
        self.alter(index, &document_key(KEY.as_bytes()), Some(&row));
    }

    async fn begin(&self) {
        let reached = self.state().members.keys().cloned().collect();
        let begin =
            |state: &mut ClusterState| state.begin_resharding(ShardLayout::ungrouped(3), &reached);
        self.node(self.leader).meta().change(begin).await.expect("the resharding begins");
    }

    /// Begins a resharding that copies one key per second, and waits for the first key.
    async fn begin_slowly(&self) {
        for (_, running) in self.cluster.all_running() {
            running.node.set_resharding_rate(NonZeroU64::new(VALUE_BYTES as u64).expect("not 0"));
        }
        self.begin().await;
        self.reach(|it| it.copied_keys > 0).await;
    }

    async fn reach(&self, condition: impl Fn(&ReshardingProgress) -> bool) {
        wait_long("a coordinator has the expected progress", || {
            let nodes = self.cluster.all_running();
            let mut all = nodes.iter().filter_map(|(_, it)| it.node.coordinated_resharding());
            all.any(|progress| condition(&progress))
        })
        .await;
    }

    async fn until_reported(&self, text: &str) {
        self.reach(|it| it.last_error.as_ref().is_some_and(|it| it.contains(text))).await;
        wait("the alarm is raised", || self.state().mismatches().count() == 1).await;
    }

    async fn until_first_attempt_switches(&self) {
        self.reach(|it| it.phase == ReshardingPhase::Switching && it.restarts == 0).await;
    }

    async fn until_switched(&self) {
        wait_long("the layout switches", || !self.state().is_splitting()).await;
    }
}

async fn reshard_corrupt_leader(scenario: &Scenario) {
    scenario.corrupt(scenario.leader);
    scenario.begin().await;
}

#[test]
#[ignore = "long"]
fn corrupt_leader_is_reported_and_replaced_before_the_switch() {
    let older = |shape| Shape { version_max: Some(7), ..shape };
    for shape in [unsplit(), two_shards(), older(unsplit()), older(two_shards())] {
        assert_ends_with(RIGHT, &shape, async |it| {
            reshard_corrupt_leader(it).await;
            it.until_reported(&format!("{} is diverged", it.cluster.name(it.leader))).await;

            it.until_switched().await;
            assert_eq!(it.state().mismatches().count(), 0);
        });

        let spreads = || assert_ends_with(WRONG, &shape, reshard_corrupt_leader);
        injected_bugs::with(Bug::UnverifiedCopy, spreads);
    }
}

#[test]
#[ignore = "long"]
fn missing_malformed_and_surplus_rows_are_detected() {
    let valid = document_row(&access::value(WRONG, 0), Version(1), None);
    for (key, row) in [(KEY, None), (KEY, Some(&[0xff][..])), ("surplus", Some(&valid[..]))] {
        assert_ends_with(RIGHT, &unsplit(), async |it| {
            it.alter(it.leader, &document_key(key.as_bytes()), row);
            it.begin().await;
            it.until_reported("shard 0 has other rows").await;
        });
    }
}

#[test]
#[ignore = "long"]
fn lowered_version_counter_is_detected() {
    assert_ends_with(RIGHT, &unsplit(), async |it| {
        // The counter is read at startup.
        it.alter(it.leader, &LAST_VERSION, Some(&1_u64.to_le_bytes()));
        it.cluster.crash(it.leader, true);
        it.cluster.start(it.leader).await.expect("starts");
        wait_long("the node leads again", || it.cluster.leader(it.source) == Some(it.leader)).await;

        it.begin().await;
        it.until_reported("has other rows").await;
    });
}

#[test]
fn corruption_after_the_scan_is_detected() {
    let script = async |it: &Scenario| {
        it.begin().await;
        it.reach(|it| it.phase == ReshardingPhase::CatchingUp).await;
        it.put(KEY).await;
        it.corrupt(it.leader);
    };

    assert_ends_with(RIGHT, &two_shards(), script);
    injected_bugs::with(Bug::UnverifiedCopy, || assert_ends_with(WRONG, &two_shards(), script));
}

#[test]
#[ignore = "long"]
fn copier_is_verified_after_it_has_lost_the_leadership() {
    assert_ends_with(RIGHT, &unsplit(), async |it| {
        it.corrupt(it.leader);
        it.begin_slowly().await;

        it.node(it.leader).replica(it.source).expect("a replica").step_down().await;
        let has_moved = || it.cluster.leader(it.source).is_some_and(|node| node != it.leader);
        wait("a successor leads", has_moved).await;
        it.until_reported("has other rows").await;
    });
}

#[test]
#[ignore = "long"]
fn corrupt_or_stopped_follower_does_not_restart_the_copy() {
    assert_ends_with(RIGHT, &unsplit(), async |it| {
        it.corrupt(it.follower());
        it.begin().await;
        it.until_first_attempt_switches().await;
    });

    for version_max in [None, Some(7)] {
        assert_ends_with(RIGHT, &Shape { version_max, ..unsplit() }, async |it| {
            it.begin_slowly().await;
            it.cluster.crash(it.follower(), true);
            it.until_first_attempt_switches().await;
        });
    }
}

#[test]
#[ignore = "long"]
fn tie_waits_for_the_stopped_node_while_clients_are_served() {
    assert_ends_with(RIGHT, &unsplit(), async |it| {
        let stopped = it.follower();
        it.corrupt(it.leader);
        it.begin_slowly().await;
        it.cluster.crash(stopped, true);

        it.until_reported("start any node that is down").await;
        it.put("served").await;
        assert!(it.state().is_splitting() && it.values().contains(&Some(RIGHT)));

        it.cluster.start(stopped).await.expect("starts");
    });
}

#[test]
fn known_mismatch_is_resolved_before_anything_is_copied() {
    assert_ends_with(RIGHT, &unsplit(), async |it| {
        let stopped = it.follower();
        it.corrupt(it.leader);
        it.cluster.crash(stopped, true);
        wait("the meta group has a leader", || it.cluster.leader(GroupId::META).is_some()).await;
        assert_eq!(
            it.node(it.leader).checker.check_group(it.source).await.verdict,
            Verdict::NoMajority
        );
        it.cluster.start(stopped).await.expect("starts");

        it.begin().await;
        it.until_reported("is diverged").await;
        it.until_first_attempt_switches().await;
    });
}

#[test]
fn only_replica_is_its_own_majority() {
    for version_max in [None, Some(7)] {
        assert_ends_with(RIGHT, &Shape { founders: 1, version_max, ..two_shards() }, async |it| {
            it.begin().await;
            it.until_first_attempt_switches().await;
        });
    }
}

#[test]
fn move_does_not_replace_a_healthy_replica_with_a_copy_of_a_corrupt_leader() {
    let shape = Shape { founders: 4, groups: 1, ..two_shards() };
    let script = async |it: &Scenario| {
        // A voter that lags would catch up from the leader's snapshot, regardless of the move.
        let leader = it.node(it.leader).replica(it.source).expect("a replica");
        let is_replicated = || leader.status().lag.values().all(|lag| *lag == Some(0));
        wait("all voters have the log", is_replicated).await;
        drop(leader);

        it.corrupt(it.leader);
        let leaving = it.cluster.name(it.follower());
        let node = it.node(it.leader);
        node.meta().change(|state| state.remove(leaving)).await.expect("three nodes remain");
        wait_long("the replica has moved", || it.cluster.check_converged().is_ok()).await;

        // A check makes the state of the majority the only one.
        node.checker.check_group(it.source).await;
        let are_equal = || matches!(it.values()[..], [a, b, c] if a == b && b == c);
        wait_long("the replicas are equal", are_equal).await;
    };

    assert_ends_with(RIGHT, &shape, script);
    injected_bugs::with(Bug::UncheckedMove, || assert_ends_with(WRONG, &shape, script));
}

#[test]
#[ignore = "long"]
fn move_ends_despite_a_stopped_voter_and_a_low_check_rate() {
    assert_ends_with(RIGHT, &Shape { founders: 5, groups: 1, ..two_shards() }, async |it| {
        for (_, running) in it.cluster.all_running() {
            running.node.checker.set_check_rate(1);
        }
        let leaving = it.follower();
        let mut holders = it.cluster.holders(it.source).into_iter();
        let stopped = holders.find(|node| ![it.leader, leaving].contains(node)).expect("a voter");

        let node = it.node(it.leader);
        let name = it.cluster.name(leaving);
        node.meta().change(|state| state.remove(name)).await.expect("four nodes remain");
        it.cluster.crash(stopped, true);

        let has_moved = || !it.cluster.holders(it.source).contains(&leaving);
        wait_long("the replica has moved", has_moved).await;
    });
}
