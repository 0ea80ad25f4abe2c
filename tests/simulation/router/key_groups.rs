//! Operations within one key group need only the shard of that group.

use kvstore_core::cluster::KeyGroups;
use kvstore_core::command::{
    Commit, ParticipantResults, Prepare, PrepareNumber, Txn, TxnId, TxnStep, TxnStepResult,
};
use kvstore_db::raft::types::GroupId;
use kvstore_db::shard::ChangeLogLimits;
use kvstore_simulator::{PATIENCE, Shape, simulate};
use kvstore_storage::engine::Direction;

use super::nodes::{Nodes, wide, within};
use super::txn_scenarios::step;
use super::*;

/// A cluster with a key group in [`SHARD`] whose keys all have the value `1`.
struct Fixture {
    nodes: Nodes,
    /// The router of a node that has no replica of the group's shard.
    router: Router,
    group: String,
}

/// The shard of the group. It is not shard 0, where write barriers start.
const SHARD: ShardId = ShardId(3);
const PRIMARY: ShardId = ShardId(0);
const KEYS: usize = 5;
const ID: TxnId = TxnId(1);

fn entries(group: &str, value: &str) -> Vec<(Key, Value)> {
    (0..KEYS).map(|number| (key(&format!("{group}/{number}")), json(value))).collect()
}

impl Fixture {
    async fn start() -> Self {
        let key_groups = Some(KeyGroups { delimiter: '/', segments: 2 });
        let nodes = Nodes::start(Shape { key_groups, ..wide() }, 1).await;
        let group = nodes.key_in(SHARD, "tenants").into_string();
        nodes.store(0, entries(&group, "1")).await;
        Self { router: nodes.router(nodes.node_without_replica(SHARD)), nodes, group }
    }

    fn stop_all_shards_except(&self, kept: &[ShardId]) {
        for shard in self.nodes.shards().filter(|shard| !kept.contains(shard)) {
            for node in self.nodes.cluster.holders(GroupId(shard.0)) {
                self.nodes.detach_replica(node, shard);
            }
        }
    }

    fn query(&self) -> Query {
        Query::new("", "", &format!("{}/", self.group), Direction::Forward, false).expect("a range")
    }

    /// Reads all values of `query`, in several pages.
    async fn values(&self, mut query: Query) -> Result<Vec<String>> {
        let (mut values, limits) = (Vec::new(), PageLimits { items: 2, bytes: 1_000 });
        loop {
            let page = self.router.read_page(
                query.clone(),
                limits,
                Freshness::Linearizable,
                within(PATIENCE),
            );
            let ReadPage { items, resume_after, .. } = page.await?;
            values.extend(items.iter().filter_map(|item| item.value.as_ref().map(text)));
            let Some(last) = items.last().filter(|_| resume_after.is_some()) else {
                return Ok(values);
            };
            query = query.after(last.key.as_bytes());
        }
    }

    async fn snapshot(&self) -> Snapshot {
        self.router
            .snapshots()
            .snapshot_for(&self.query(), within(PATIENCE))
            .await
            .expect("a snapshot")
    }

    async fn values_in(&self, snapshot: &Snapshot) -> Vec<String> {
        self.values(self.query().within(snapshot.id)).await.expect("the snapshot is open")
    }

    /// Prepares a cross-shard transaction that stores `2` in `group`.
    async fn prepare(&self, group: &str) -> (PrepareNumber, Timestamp) {
        let now = self.router.shards()[0].route().wall_clock().expect("the node has joined");
        let not_after = now.saturating_add(Duration::from_secs(10));
        let part = Txn::of_batch(entries(group, "2"), None);
        let prepare = Prepare { id: ID, age: 1, home: PRIMARY, not_after, part };
        match step(&self.router, SHARD, TxnStep::Prepare(prepare)).await {
            TxnStepResult::Prepared { vote, .. } => (vote, not_after),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn group_is_available_while_all_other_shards_lack_a_quorum() {
    simulate(1, async || {
        let fixture = Fixture::start().await;
        let Fixture { router, group, .. } = &fixture;
        let leader = fixture.nodes.router(fixture.nodes.leader(SHARD));
        let limits = ChangeLogLimits { time: Duration::from_mins(10), bytes: 1 << 20 };
        leader.shards()[SHARD.0 as usize]
            .keep_history(limits, async { None })
            .await
            .expect("the log starts");
        fixture.stop_all_shards_except(&[SHARD]);
        let wider = Query::new("", "", group, Direction::Forward, false).expect("a range");
        fixture.values(wider).await.expect_err("the prefix also matches other groups");

        let batch = router.put_all(entries(group, "2"), None, None, within(PATIENCE));
        batch.expect("queued").await.expect("stored");
        let snapshot = fixture.snapshot().await;
        let txn = router.transactions().txn(
            Txn::of_batch(entries(group, "3"), None),
            None,
            within(PATIENCE),
        );
        txn.expect("queued").await.expect("committed");
        assert_eq!(fixture.values_in(&snapshot).await, ["2"; KEYS]);
        assert_eq!(fixture.values(fixture.query()).await.expect("read"), ["3"; KEYS]);
        let (start, end) = (format!("{group}/1"), format!("{group}/4"));
        let bounded = Query::new(&start, &end, "", Direction::Reverse, false).expect("a range");
        assert_eq!(fixture.values(bounded).await.expect("read"), ["3"; 3]);

        let filter =
            Arc::new(Filter::new(Vec::new(), &[format!("{group}/")], "", "").expect("a filter"));
        let token = snapshot.watch_token(router, &filter).expect("joined").expect("a change log");
        for (start, state, events) in [(Start::Token(&token), 0, KEYS), (Start::State, KEYS, 0)] {
            let watcher =
                router.watches().watch(Arc::clone(&filter), false, start, within(PATIENCE)).await;
            let first = next_message(&mut watcher.expect("started"), router, None)
                .await
                .expect("a message");
            assert_eq!(
                (first.reset, first.state.len(), first.events.len()),
                (false, state, events)
            );
        }

        // More keys than the first page of a range deletion holds.
        let many = (0..1_500).map(|number| (key(&format!("{group}/{number}")), json("4")));
        fixture.nodes.store(0, many.collect()).await;
        let deleted = router.delete_range(fixture.query(), within(PATIENCE)).await;
        assert_eq!(deleted.expect("deleted"), 1_500);
        fixture.nodes.end().await;
    });
}

#[test]
fn snapshot_needs_a_primary_shard_only_for_locks_in_its_range() {
    for is_in_range in [false, true] {
        simulate(1, async || {
            let fixture = Fixture::start().await;
            if is_in_range {
                fixture.prepare(&fixture.group).await;
                fixture.stop_all_shards_except(&[SHARD, PRIMARY]);
            } else {
                fixture.prepare(fixture.nodes.key_in(SHARD, "others").as_str()).await;
                fixture.stop_all_shards_except(&[SHARD]);
            }
            assert_eq!(fixture.values_in(&fixture.snapshot().await).await, ["1"; KEYS]);
            fixture.nodes.end().await;
        });
    }
}

#[test]
fn snapshot_includes_a_committed_transaction_that_its_shard_has_not_applied() {
    simulate(1, async || {
        let fixture = Fixture::start().await;
        let (vote, not_after) = fixture.prepare(&fixture.group).await;
        let part = Txn::of_batch(vec![(fixture.nodes.key_in(PRIMARY, "a"), json("2"))], None);
        let rest = ParticipantResults { lists: [vec![None], Vec::new()], ..Default::default() };
        let (fingerprint, votes) = ([0; 16], vec![(SHARD, vote)]);
        let commit = Commit { id: ID, age: 1, not_after, fingerprint, votes, part, rest };
        step(&fixture.router, PRIMARY, TxnStep::Commit(commit)).await;
        assert_eq!(fixture.values_in(&fixture.snapshot().await).await, ["2"; KEYS]);
        fixture.nodes.end().await;
    });
}
