//! Multi-key reads of one shard see one point in time, and end, while that shard always lags behind
//! the commits of cross-shard transactions.

use kvstore_core::cluster::KeyGroups;
use kvstore_core::command::{
    Commit, CommitDecision, DetailedStep, ParticipantResults, Prepare, Txn, TxnId, TxnStep,
    TxnStepResult,
};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_simulator::seeds::sized_test;
use kvstore_simulator::{PATIENCE, Shape, simulate};
use kvstore_storage::engine::Direction;
use tokio::time::sleep;

use super::nodes::{Nodes, wide, within};
use super::txn_scenarios::step;
use super::*;

const PRIMARY: ShardId = ShardId(0);
const READS: usize = 8;

/// The delay of a read at another node. Several transactions commit meanwhile.
const READ_DELAY: Duration = Duration::from_millis(70);

#[derive(Debug, Clone, Copy)]
enum ReadPath {
    Batch,
    SnapshotBatch,
    Range,
    SnapshotRange,
}

/// A key group whose shard is on another node than the primary shard.
struct Fixture {
    nodes: Nodes,
    shard: ShardId,
    prefix: String,
}

impl Fixture {
    async fn start() -> Self {
        let key_groups = Some(KeyGroups { delimiter: '/', segments: 2 });
        let shape = Shape { founders: 3, replication_factor: 1, groups: 3, key_groups, ..wide() };
        let nodes = Nodes::start(shape, 0).await;
        let is_elsewhere = |shard: &ShardId| nodes.leader(*shard) != nodes.leader(PRIMARY);
        let shard = nodes.shards().find(is_elsewhere).expect("shards are spread");
        let prefix = format!("{}/", nodes.key_in(shard, "group").as_str());

        let fixture = Self { nodes, shard, prefix };
        fixture.nodes.store(0, fixture.keys().map(|key| (key, json("0"))).to_vec()).await;
        fixture.nodes.slow_down(READ_DELAY);
        fixture
    }

    fn keys(&self) -> [Key; 3] {
        ["copy", "twin0", "twin1"].map(|name| key(&format!("{}{name}", self.prefix)))
    }

    /// Commits increasing numbers to the two twins in turn, and copies each number after its commit.
    /// A transaction is finished only once the next transaction holds its lock.
    async fn write_forever(&self) {
        let node = self.nodes.leader(self.shard);
        let router = self.nodes.router(node);
        let [copy, twins @ ..] = self.keys();
        let source = self.nodes.key_in(PRIMARY, "source");
        let mut unfinished = None;

        for (number, twin) in (1..).zip(twins.iter().cycle()) {
            let id = TxnId(number);
            let entry = |key: &Key| vec![(key.clone(), json(&number.to_string()))];
            let now = router.shards()[0].route().wall_clock().expect("the node has joined");
            let not_after = now.saturating_add(Duration::from_secs(10));

            let part = Txn::of_batch(entry(twin), None);
            let prepare = Prepare { id, age: u64::MAX, home: PRIMARY, not_after, part };
            let prepared = router
                .transactions()
                .take_txn_step(self.shard, TxnStep::Prepare(prepare), within(PATIENCE))
                .await;
            if let Some(finish) = unfinished.take() {
                step(&router, self.shard, finish).await;
            }
            // The Prepare is rejected while an older transaction of the reader is waiting.
            let Ok(DetailedStep { result, .. }) = prepared.expect("a leader").try_into() else {
                sleep(Duration::from_millis(1)).await;
                continue;
            };
            let TxnStepResult::Prepared { vote, .. } = result else { panic!("{result:?}") };

            let commit = Commit {
                id,
                age: u64::MAX,
                not_after,
                fingerprint: [0; 16],
                votes: vec![(self.shard, vote)],
                part: Txn::of_batch(entry(&source), None),
                rest: ParticipantResults { lists: [vec![None], Vec::new()], ..Default::default() },
            };
            let result = step(&router, PRIMARY, TxnStep::Commit(commit)).await;
            assert!(matches!(result, TxnStepResult::Answered { committed: true, .. }));
            let decided = Some(CommitDecision { succeeded: true, vote, positions: Vec::new() });
            unfinished = Some(TxnStep::Finish { id, decided });

            self.nodes.store(node, entry(&copy)).await;
            sleep(Duration::from_millis(15)).await;
        }
    }

    async fn read(&self, router: &Router, path: ReadPath) -> Result<Vec<ReadItem>> {
        let keys = self.keys().to_vec();
        let fresh = Freshness::Linearizable;
        let deadline = within(PATIENCE);
        let query = Query::new("", "", &self.prefix, Direction::Forward, false)?;
        let query = match path {
            ReadPath::Batch => return router.read_keys(keys, 1_000, fresh, deadline).await,
            ReadPath::SnapshotBatch => {
                return router.snapshots().read_keys_atomically(keys, 1_000, deadline).await;
            }
            ReadPath::Range => query,
            ReadPath::SnapshotRange => {
                let snapshot = router.snapshots().snapshot_for(&query, deadline).await?;
                query.within(snapshot.id)
            }
        };
        let limits = PageLimits { items: 10, bytes: 1_000 };
        Ok(router.read_page(query, limits, fresh, deadline).await?.items)
    }
}

/// Returns the number of reads in which the copy is newer than both twins.
fn count_violations(path: ReadPath, is_local: bool) -> usize {
    simulate(0, async || {
        let fixture = Fixture::start().await;
        let node = fixture.nodes.leader(if is_local { fixture.shard } else { PRIMARY });
        let router = fixture.nodes.router(node);

        let reads = async {
            let mut violations = 0;
            for _ in 0..READS {
                sleep(READ_DELAY).await;
                let items = fixture.read(&router, path).await.expect("the read does not starve");
                let values = items.iter().filter_map(|item| item.value.as_ref().map(text));
                let numbers: Vec<u64> = values.map(|it| it.parse().expect("a number")).collect();
                violations += usize::from(numbers[0] > numbers[1].max(numbers[2]));
            }
            violations
        };
        let violations = tokio::select! {
            biased;
            violations = Box::pin(reads) => violations,
            () = Box::pin(fixture.write_forever()) => unreachable!("the writer never ends"),
        };

        fixture.nodes.end().await;
        violations
    })
}

fn read_that_sees_a_copy_also_sees_the_transaction_it_was_copied_from(paths: &[ReadPath]) {
    for &path in paths {
        for is_local in [true, false] {
            assert_eq!(count_violations(path, is_local), 0, "{path:?}, local: {is_local}");
        }
    }
}
sized_test!(
    read_that_sees_a_copy_also_sees_the_transaction_it_was_copied_from,
    quick = &[ReadPath::Batch],
    full = &[ReadPath::Batch, ReadPath::SnapshotBatch, ReadPath::Range, ReadPath::SnapshotRange]
);

#[test]
fn read_that_ignores_later_locks_is_detected() {
    for path in [ReadPath::Batch, ReadPath::SnapshotBatch, ReadPath::Range] {
        for is_local in [true, false] {
            let found =
                injected_bugs::with(Bug::IgnoredLaterLocks, || count_violations(path, is_local));
            assert!(found > 0, "{path:?}, local: {is_local}");
        }
    }
}
