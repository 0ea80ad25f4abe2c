//! Tests that the sources' change logs stay readable for the history time after a switch.

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::path::Path;

use bytes::Bytes;
use kvstore_core::cluster::{ClusterState, ShardLayout};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::Node;
use kvstore_db::raft::types::GroupId;
use kvstore_db::router::maintenance::maintain_change_logs;
use kvstore_db::shard::ChangeLogLimits;
use kvstore_db::state_machine::read_changes;
use kvstore_simulator::{Cluster, NodeIndex, PATIENCE, Shape, renew, shape, simulate, wait};
use kvstore_storage::util::fs::FileSystem as _;
use tokio::time::sleep;

use super::nodes::{router_of, within};
use super::*;

const HISTORY_TIME: Duration = Duration::from_secs(100);

struct Scenario {
    cluster: Arc<Cluster>,
    /// The rows of each source before its resharding.
    logs: BTreeMap<ShardId, Vec<Bytes>>,
}

impl Scenario {
    fn run(founders: usize, replication_factor: u32, script: impl AsyncFn(&mut Self)) {
        simulate(1, async || {
            let shape =
                Shape { founders, replication_factor, groups: 2, large_memtables: true, ..shape() };
            let mut scenario = Self { cluster: Cluster::new(shape, 1), logs: BTreeMap::new() };
            scenario.cluster.encryption.get_or_init(Arc::default);
            for index in 0..founders {
                scenario.start(index).await;
            }

            let has_log = |group| {
                let leader = scenario.cluster.leader(group).map(|it| scenario.node(it));
                let log = leader.and_then(|it| it.replica(group)?.state().history());
                log.is_some_and(|log| log.is_whole)
            };
            wait("the change logs start", || scenario.cluster.groups().all(has_log)).await;
            script(&mut scenario).await;
            scenario.cluster.end().await;
        });
    }

    async fn start(&self, index: NodeIndex) {
        self.cluster.start(index).await.expect("the node starts");
        let crashed = self.cluster.running(index).expect("up").crashed;
        let limits = || ChangeLogLimits { time: HISTORY_TIME, bytes: 1 << 20 };
        tokio::spawn(maintain_change_logs(self.router(index), || true, limits, crashed));
    }

    async fn cut_power(&self) {
        for index in self.running() {
            self.cluster.crash(index, false);
        }
        for index in self.cluster.present() {
            self.start(index).await;
        }
    }

    fn running(&self) -> Vec<NodeIndex> {
        self.cluster.all_running().iter().map(|(index, _)| *index).collect()
    }

    fn node(&self, index: NodeIndex) -> Arc<Node> {
        self.cluster.running(index).expect("up").node
    }

    fn router(&self, index: NodeIndex) -> Router {
        router_of(&self.node(index), self.cluster.shape.groups)
    }

    fn state(&self) -> Arc<ClusterState> {
        self.cluster.state().expect("a node has the state")
    }

    fn retained_bytes(&self) -> u64 {
        self.running()
            .into_iter()
            .map(|index| self.node(index).retired_logs.retired_log_bytes())
            .sum()
    }

    /// Writes to every source, and returns as soon as one node knows of the switch.
    async fn reshard(&mut self, shards: u32) {
        for number in 0..8 {
            let entries = vec![(key(&format!("k{number}")), json("1"))];
            let stored = self.router(0).batch_put(entries, None, None, within(PATIENCE));
            stored.expect("proposed").await.expect("stored");
        }
        for shard in self.state().current_groups().ids() {
            let group = GroupId(shard.0);
            let leader = self.node(self.cluster.leader(group).expect("a leader"));
            let engine = leader.replica(group).expect("a replica").state().engine();
            let changes = read_changes(&*engine, 1, usize::MAX).expect("reads").expect("retained");
            assert!(!changes.rows.is_empty());
            self.logs.insert(shard, changes.rows);
        }

        let names = self.state().members.keys().cloned().collect();
        let layout = ShardLayout::ungrouped(shards);
        let begin = |state: &mut ClusterState| state.begin_resharding(layout, &names);
        self.node(0).meta().change(begin).await.expect("the resharding begins");
        let deadline = within(6 * PATIENCE);
        while self.state().is_splitting() {
            assert!(Instant::now() < deadline, "the layout does not switch");
            sleep(Duration::from_millis(1)).await;
        }
    }

    async fn until_erased(&self) {
        wait("the sources are erased", || self.cluster.check_erased().is_ok()).await;
    }

    /// Reads a whole log, and retries while it is unavailable.
    async fn read(&self, index: NodeIndex, shard: ShardId) -> Option<Vec<Bytes>> {
        let deadline = within(2 * PATIENCE);
        loop {
            match self.router(index).read_retired_log(shard, 1, usize::MAX, deadline).await {
                Ok(changes) => return changes.map(|changes| changes.rows),
                Err(error) => assert!(Instant::now() < deadline, "a log is lost: {error}"),
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn assert_readable(&self) {
        for index in self.running() {
            for (shard, rows) in &self.logs {
                assert_eq!(self.read(index, *shard).await.as_ref(), Some(rows), "a log is lost");
            }
        }
    }

    async fn assert_gone(&self) {
        wait("the copies are removed", || self.retained_bytes() == 0).await;
        self.until_erased().await;
        for (shard, rows) in &self.logs {
            assert_eq!(self.read(0, *shard).await, None);

            let end = rows.len() as u64 + 1;
            let rest = self.router(0).read_retired_log(*shard, end, 1, within(PATIENCE)).await;
            assert!(rest.expect("reads").is_some_and(|rest| rest.rows.is_empty()));
        }
    }

    /// Merges the shards of a cluster without replication. Returns a node that then has only a log.
    async fn merge_away(&mut self) -> (NodeIndex, ShardId) {
        let holders = [0, 1].map(|id| (self.cluster.holders(GroupId(id))[0], ShardId(id)));
        self.reshard(1).await;
        self.until_erased().await;
        let unused = holders.into_iter().find(|(index, _)| self.node(*index).replicas().is_empty());
        unused.expect("the sources were on two nodes")
    }
}

#[test]
fn logs_expire_after_the_history_time_despite_restarts_and_wrong_clocks() {
    for nodes in [1, 3] {
        Scenario::run(nodes, 2, async |scenario| {
            scenario.reshard(1).await;
            scenario.until_erased().await;
            for offset_ms in [100_000_000, -100_000_000] {
                sleep(HISTORY_TIME * 9 / 20).await;
                (0..nodes).for_each(|index| scenario.cluster.clock(index).turn(offset_ms));
                scenario.cut_power().await;
                scenario.assert_readable().await;
            }
            assert!(scenario.retained_bytes() > 0);

            sleep(HISTORY_TIME * 4 / 10).await;
            scenario.assert_gone().await;
        });
    }
}

#[test]
fn logs_survive_power_losses_at_the_switch_and_after_the_erasure() {
    Scenario::run(3, 3, async |scenario| {
        (0..3).for_each(|index| scenario.node(index).retired_logs.stall_retired_logs());
        scenario.reshard(1).await;
        for _ in 0..2 {
            scenario.cut_power().await;
            scenario.assert_readable().await;
            scenario.until_erased().await;
        }
    });
}

#[test]
fn node_that_missed_two_switches_fetches_the_logs() {
    Scenario::run(3, 3, async |scenario| {
        scenario.cluster.crash(2, false);
        sleep(PATIENCE / 2).await;
        scenario.reshard(1).await;
        scenario.reshard(2).await;
        scenario.until_erased().await;

        scenario.start(2).await;
        scenario.assert_readable().await;
        scenario.until_erased().await;
        scenario.cluster.network.isolate(2);
        scenario.assert_readable().await;
    });
}

#[test]
fn wiped_node_fetches_the_logs() {
    Scenario::run(3, 3, async |scenario| {
        scenario.reshard(1).await;
        scenario.cluster.wipe(2);
        sleep(4 * PATIENCE).await;

        let newcomer = scenario.cluster.newcomer(2);
        let meta = scenario.node(0).meta().change(|state| renew(state, &newcomer)).await;
        scenario.cluster.joined(2, meta.expect("the node rejoins"));
        scenario.start(2).await;
        sleep(PATIENCE).await;

        scenario.cluster.network.isolate(2);
        scenario.assert_readable().await;
    });
}

#[test]
fn corrupt_copies_are_fetched_again() {
    Scenario::run(3, 3, async |scenario| {
        scenario.reshard(1).await;
        scenario.until_erased().await;
        scenario.cluster.crash(2, true);

        // The two copies are the newest engines.
        let fs = scenario.cluster.fs(2);
        let root = Path::new("/node/data");
        let mut engines = fs.list(root).expect("a disk that works");
        engines.retain(|name| name.starts_with("engine-"));
        for engine in &engines[engines.len() - 2..] {
            fs.corrupt(&root.join(engine).join("CURRENT"), 0, 1).expect("the file exists");
        }

        scenario.cluster.network.isolate(2);
        scenario.start(2).await;
        assert_eq!(scenario.node(2).retired_logs.retired_log_bytes(), 0);

        scenario.cluster.network.heal();
        scenario.assert_readable().await;
        wait("the copies are back", || scenario.node(2).retired_logs.retired_log_bytes() > 0).await;
    });
}

#[test]
fn log_is_readable_over_a_narrow_link() {
    Scenario::run(3, 1, async |scenario| {
        for number in 0..8 {
            let value = json(&format!("{:?}", "x".repeat(100_000)));
            let entries = vec![(key(&format!("k{number}")), value)];
            let stored = scenario.router(0).batch_put(entries, None, None, within(PATIENCE));
            stored.expect("proposed").await.expect("stored");
        }
        let (holder, shard) = scenario.merge_away().await;

        // The transfer takes five seconds, which is many election timeouts.
        let bytes: usize = scenario.logs[&shard].iter().map(Bytes::len).sum();
        scenario.cluster.network.set_bandwidth(holder, Some(bytes as u64 / 5));

        let rows = scenario.read((holder + 1) % 3, shard).await;
        assert!(rows.as_ref() == scenario.logs.get(&shard), "a log is lost");
    });
}

#[test]
fn source_is_kept_until_its_log_is_copied() {
    Scenario::run(3, 3, async |scenario| {
        (0..3).for_each(|index| scenario.node(index).retired_logs.stall_retired_logs());
        scenario.reshard(1).await;
        sleep(PATIENCE / 2).await;

        scenario.cut_power().await;
        scenario.assert_readable().await;
        scenario.until_erased().await;
    });
}

#[test]
fn log_of_a_stopped_holder_is_unavailable_but_not_gone() {
    Scenario::run(3, 1, async |scenario| {
        let (holder, shard) = scenario.merge_away().await;
        scenario.cluster.crash(holder, true);
        sleep(PATIENCE).await;

        let router = scenario.router((holder + 1) % 3);
        let read = router.read_retired_log(shard, 1, 1, within(PATIENCE)).await;
        assert_eq!(read.map_err(|it| it.reason()), Err(Reason::NoQuorum), "a log is lost");

        scenario.start(holder).await;
        scenario.assert_readable().await;
    });
}

#[test]
fn removed_node_hands_over_its_logs() {
    Scenario::run(3, 1, async |scenario| {
        let (holder, _) = scenario.merge_away().await;
        let name = scenario.cluster.name(holder);
        let successor =
            scenario.cluster.holders(GroupId(scenario.state().current_groups().first))[0];
        scenario.cluster.crash(successor, true);
        sleep(PATIENCE / 2).await;

        scenario
            .node(holder)
            .meta()
            .change(|state| state.remove(name))
            .await
            .expect("a spare node");
        sleep(PATIENCE / 2).await;
        assert!(scenario.state().is_log_holder(name), "a log is lost with {name}");

        scenario.start(successor).await;
        wait("the node may stop", || scenario.state().has_gone(name)).await;
        scenario.cluster.crash(holder, true);
        scenario.assert_readable().await;
    });
}

#[test]
fn logs_yield_to_low_disk_space() {
    Scenario::run(1, 1, async |scenario| {
        scenario.reshard(1).await;
        scenario.until_erased().await;
        scenario.assert_readable().await;

        // One and a half times the reserve.
        scenario.cluster.fs(0).set_capacity(3 << 29);
        scenario.assert_gone().await;
    });
}

#[test]
fn injected_bugs_lose_a_log() {
    let cases: [(Bug, fn()); 5] = [
        (Bug::FixedTransferTimeout, log_is_readable_over_a_narrow_link),
        (Bug::UnflushedLogCopy, logs_survive_power_losses_at_the_switch_and_after_the_erasure),
        (Bug::UnreachableLogIsGone, log_of_a_stopped_holder_is_unavailable_but_not_gone),
        (Bug::LeaveWithoutLogHandover, removed_node_hands_over_its_logs),
        (Bug::EraseBeforeLogCopy, source_is_kept_until_its_log_is_copied),
    ];
    for (bug, test) in cases {
        let panic = catch_unwind(|| injected_bugs::with(bug, test)).err();
        let message = panic.and_then(|panic| panic.downcast::<String>().ok());
        assert!(message.is_some_and(|it| it.contains("a log is lost")), "{bug:?} was not found");
    }
}
