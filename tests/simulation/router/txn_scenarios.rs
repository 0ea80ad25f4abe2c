//! Scripted scenarios for cross-shard transactions and snapshots, with one fault each, on a virtual
//! clock.
//!
//! Random runs rarely hit these interleavings. Most scenarios also run with an injected bug, which
//! they must detect.

use futures::future::join_all;
use kvstore_core::cluster::{HistoryCatalog, HistoryPolicy};
use kvstore_core::command::{
    Commit, CommitDecision, Condition, DetailedStep, Operation, ParticipantResults, Predicate,
    Prepare, PrepareNumber, Txn, TxnId, TxnStep, TxnStepResult,
};
use kvstore_db::budget::{Budget, ClientId};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::types::GroupId;
use kvstore_db::shard::key_history::query::{
    VersionFilter, VersionQuery, VersionScope, VersionTask, VersionedKey,
};
use kvstore_json::{FieldTest, Pointer, Test};
use kvstore_simulator::{PATIENCE, Shape, Weather, simulate};
use tokio::time::{sleep, timeout};

use super::harness::{always, put_text};
use super::nodes::{Nodes, wide, within};
use super::*;

const ID: TxnId = TxnId(1);
const HOME: ShardId = ShardId(0);

/// A cross-shard transaction for which the test acts as the coordinator. The transaction stores `1`
/// under two keys.
struct Scenario {
    nodes: Nodes,
    /// The router of the node that hosts the primary shard.
    router: Router,
    /// A shard on another node.
    other: ShardId,
    at_home: Key,
    elsewhere: Key,
    not_after: Timestamp,
}

impl Scenario {
    async fn begin() -> Self {
        let shape = Shape { founders: 3, replication_factor: 1, groups: 3, ..wide() };
        let nodes = Nodes::start(shape, 0).await;
        let node = nodes.leader(HOME);
        let other = nodes.shards().find(|it| nodes.leader(*it) != node).expect("shards are spread");
        let primary = nodes.cluster.running(node).expect("up").replica(GroupId(HOME.0));
        // A new leader determines the shard's time before its first read.
        primary.confirm().await.expect("it leads");
        let now = primary.now();
        assert_ne!(now, Timestamp::BEGINNING);
        Self {
            router: nodes.router(node),
            at_home: nodes.key_in(HOME, "a"),
            elsewhere: nodes.key_in(other, "b"),
            not_after: now.saturating_add(Duration::from_secs(10)),
            nodes,
            other,
        }
    }

    async fn prepare(&self, conditions: Vec<Condition>) -> PrepareNumber {
        let part = Txn { conditions, ..always(vec![put_text(self.elsewhere.clone(), "1")]) };
        self.prepare_part(part).await
    }

    async fn prepare_part(&self, part: Txn) -> PrepareNumber {
        let prepare = Prepare { id: ID, age: 1, home: HOME, not_after: self.not_after, part };
        match step(&self.router, self.other, TxnStep::Prepare(prepare)).await {
            TxnStepResult::Prepared { vote, failed, .. } if failed.is_empty() => vote,
            other => panic!("{other:?}"),
        }
    }

    async fn commit(&self, vote: PrepareNumber) {
        let commit = Commit {
            id: ID,
            age: 1,
            not_after: self.not_after,
            fingerprint: [0; 16],
            votes: vec![(self.other, vote)],
            part: always(vec![put_text(self.at_home.clone(), "1")]),
            rest: ParticipantResults {
                lists: [vec![None], Vec::new()],
                ..ParticipantResults::default()
            },
        };
        step(&self.router, HOME, TxnStep::Commit(commit)).await;
    }

    async fn finish(&self, vote: PrepareNumber) {
        let decided = Some(CommitDecision { succeeded: true, vote, positions: Vec::new() });
        step(&self.router, self.other, TxnStep::Finish { id: ID, decided }).await;
    }

    async fn put(&self, put: Put) {
        self.router.put(put, within(PATIENCE)).expect("there is room").await.expect("stored");
    }

    async fn get(&self, key: &Key) -> Option<String> {
        self.nodes.get(self.nodes.leader(HOME), key).await.expect("it reads")
    }

    /// Makes the participant query the primary shard for the transaction's decision, and release
    /// its lock accordingly.
    async fn settle(&self) {
        self.nodes
            .router(self.nodes.leader(self.other))
            .transactions()
            .end_left_transactions()
            .await;
    }

    /// Runs `request` on a third node, which receives no response to its Commit until a second
    /// transaction has changed both keys from `1` to `2`.
    async fn with_lost_commit_response<T>(&self, request: impl AsyncFnOnce(Router) -> T) -> T {
        let store = async |value: &str| {
            let entries = self.keys().map(|key| (key, json(value))).to_vec();
            let stored = self.router.put_all(entries, None, None, within(PATIENCE));
            stored.expect("there is room").await.expect("stored");
        };
        store("1").await;
        let (home, other) = (self.nodes.leader(HOME), self.nodes.leader(self.other));
        let third = self.nodes.all().find(|it| ![home, other].contains(it)).expect("three nodes");
        let network = &self.nodes.cluster.network;
        network.cut(home, third);
        let overtake = async {
            sleep(Duration::from_secs(6)).await;
            self.settle().await;
            store("2").await;
            network.heal();
        };
        let request = Box::pin(request(self.nodes.router(third)));
        futures::future::join(request, Box::pin(overtake)).await.0
    }

    fn keys(&self) -> [Key; 2] {
        [self.at_home.clone(), self.elsewhere.clone()]
    }

    async fn is_atomic(&self) -> bool {
        self.get(&self.at_home).await == self.get(&self.elsewhere).await
    }
}

/// Checks that the scenario returns true normally, and false with `bug` injected.
fn holds_unless(bug: Bug, scenario: impl AsyncFn(&Scenario) -> bool) {
    let run = || {
        simulate(0, async || {
            let begun = Scenario::begin().await;
            let holds = scenario(&begun).await;
            begun.nodes.end().await;
            holds
        })
    };
    assert!(run(), "the scenario fails without the bug");
    assert!(!injected_bugs::with(bug, run), "{bug:?} is not caught");
}

#[test]
fn steps_that_arrive_again_change_nothing() {
    holds_unless(Bug::UncomparedVote, async |scenario| {
        let vote = scenario.prepare(Vec::new()).await;
        scenario.commit(vote).await;
        scenario.finish(vote).await;
        scenario.put(put(scenario.elsewhere.as_str(), "2")).await;
        scenario.prepare(Vec::new()).await;
        scenario.finish(vote).await;
        scenario.get(&scenario.elsewhere).await.as_deref() == Some("2")
    });
}

#[test]
fn history_includes_a_committed_transaction_that_still_holds_its_lock() {
    let scopes: [fn(&Key) -> VersionScope; 2] = [
        |key| VersionScope::Keys(vec![VersionedKey::new(1, key.clone(), Version::ABSENT)]),
        |key| VersionScope::Prefixes(vec![(1, key.as_str().to_owned())]),
    ];
    let policy = HistoryPolicy { complete_since: Some(0), ..HistoryPolicy::new(1, "".into()) };
    let catalog =
        HistoryCatalog { generation: 1, policies: vec![policy], ..HistoryCatalog::default() };
    let filter =
        VersionFilter { since: Timestamp::BEGINNING, deleted_only: false, omit_values: false };

    for scope in scopes {
        holds_unless(Bug::SkippedLocks, async |scenario| {
            let query = VersionQuery {
                scope: scope(&scenario.elsewhere),
                task: VersionTask::List(filter),
                after: None,
                items_max: 10,
                bytes_max: 1_000,
            };
            let versions = async || {
                let page =
                    scenario.router.key_history().read_versions(&query, within(PATIENCE)).await;
                page.expect("it reads").items.len()
            };

            scenario.router.catalogs().publish_catalog(&catalog, within(PATIENCE)).await;
            let vote = scenario.prepare(Vec::new()).await;
            assert_eq!(versions().await, 0);

            scenario.commit(vote).await;
            versions().await == 1
        });
    }
}

#[test]
fn snapshot_batch_get_is_atomic_when_the_commit_response_is_lost() {
    holds_unless(Bug::RereadAfterCommit, async |scenario| {
        let read = async |router: Router| {
            router
                .snapshots()
                .read_keys_atomically(scenario.keys().to_vec(), 1_000, within(PATIENCE))
                .await
        };
        let items = scenario.with_lost_commit_response(read).await.expect("it reads");
        items[0].value == items[1].value
    });
}

#[test]
fn transaction_never_returns_values_from_after_its_commit() {
    holds_unless(Bug::RereadAfterCommit, async |scenario| {
        let get = Operation::Get { key: scenario.at_home.clone() };
        let txn = always(vec![get, put_text(scenario.elsewhere.clone(), "3")]);
        let run =
            async |router: Router| router.transactions().txn(txn, None, within(PATIENCE))?.await;
        let outcome = scenario.with_lost_commit_response(run).await;
        outcome.is_err_and(|error| error.reason() == Reason::OutcomeUnknown)
    });
}

#[test]
fn cancelled_transaction_stays_charged_until_its_attempt_ends_and_is_not_retried() {
    simulate(0, async || {
        let scenario = Scenario::begin().await;
        let vote = scenario.prepare(Vec::new()).await;
        let budget = Budget::new("memory", "bytes", 1 << 20);
        let router = scenario.router.charging(Some(&budget.account(&ClientId::IN_PROCESS)));
        let value = json(&"2".repeat(10_000));
        let entries = scenario.keys().map(|key| (key, value.clone())).to_vec();
        drop(router.put_all(entries, None, None, within(Duration::from_mins(1))));
        assert!(budget.used() > 20_000);
        sleep(Duration::from_secs(6)).await;
        assert_eq!(budget.used(), 0, "the coordinator has stopped although the key is locked");
        scenario.commit(vote).await;
        scenario.finish(vote).await;
        sleep(Duration::from_secs(1)).await;
        assert_eq!(scenario.get(&scenario.elsewhere).await.as_deref(), Some("1"));
        scenario.nodes.end().await;
    });
}

#[test]
fn commit_after_its_time_is_refused() {
    holds_unless(Bug::LateCommit, async |scenario| {
        let vote = scenario.prepare(Vec::new()).await;
        sleep(Duration::from_secs(11)).await;
        scenario.settle().await;
        scenario.commit(vote).await;
        scenario.is_atomic().await
    });
}

#[test]
#[ignore = "long"]
fn decision_is_kept_for_a_partitioned_participant() {
    holds_unless(Bug::EarlyForget, async |scenario| {
        scenario.commit(scenario.prepare(Vec::new()).await).await;
        let network = &scenario.nodes.cluster.network;
        sleep(Duration::from_secs(130)).await;
        network.isolate(scenario.nodes.leader(scenario.other));
        scenario.router.transactions().end_left_transactions().await;
        sleep(Duration::from_secs(10)).await;
        network.heal();
        scenario.settle().await;
        scenario.is_atomic().await
    });
}

#[test]
fn checked_key_outlives_its_ttl_until_the_decision() {
    holds_unless(Bug::CheckedKeyExpires, async |scenario| {
        let [lease, tick] =
            ["lease", "tick"].map(|name| scenario.nodes.key_in(scenario.other, name));
        scenario.put(Put { ttl: 1.try_into().ok(), ..put(lease.as_str(), "1") }).await;
        let exists = Condition { key: lease.clone(), test: Predicate::Exists(true) };
        let vote = scenario.prepare(vec![exists]).await;
        sleep(Duration::from_secs(2)).await;
        scenario.put(put(tick.as_str(), "1")).await;
        let before = scenario.get(&lease).await;
        scenario.commit(vote).await;
        scenario.finish(vote).await;
        before.is_some() && scenario.get(&lease).await.is_none()
    });
}

#[test]
fn batch_that_expired_during_downtime_is_not_readable() {
    simulate(0, async || {
        let scenario = Scenario::begin().await;
        let Scenario { nodes, elsewhere, .. } = &scenario;
        let part = Txn::of_batch(vec![(elsewhere.clone(), json("1"))], 5.try_into().ok());
        scenario.commit(scenario.prepare_part(part).await).await;
        // Let the nodes save their clocks.
        sleep(Duration::from_secs(1)).await;

        nodes.all().for_each(|node| nodes.cluster.crash(node, false));
        sleep(Duration::from_secs(10)).await;
        for node in nodes.all() {
            nodes.cluster.start(node).await.expect("a disk that works");
            nodes.listen(node);
        }

        let router = nodes.router(0);
        let snapshot = router.snapshots().snapshot(within(PATIENCE)).await.expect("it is taken");
        let query = Query::new("", "", elsewhere.as_str(), engine::Direction::Forward, false);
        let query = query.expect("a range").within(snapshot.id);
        let limits = PageLimits { items: 10, bytes: 1_000 };
        let page = router.read_page(query, limits, Freshness::Linearizable, within(PATIENCE)).await;
        assert_eq!(page.expect("it reads").items.len(), 0);
        assert!(scenario.get(elsewhere).await.is_none());
        scenario.nodes.end().await;
    });
}

#[test]
fn reads_show_the_ttl_of_a_locked_key() {
    simulate(0, async || {
        let scenario = Scenario::begin().await;
        let checked = scenario.nodes.key_in(scenario.other, "checked");
        let keys = vec![scenario.elsewhere.clone(), checked.clone()];
        for key in &keys {
            scenario.put(Put { ttl: 100.try_into().ok(), ..put(key.as_str(), "0") }).await;
        }
        scenario.prepare(vec![Condition { key: checked, test: Predicate::Exists(true) }]).await;

        for router in scenario.nodes.all().map(|node| scenario.nodes.router(node)) {
            for level in [Freshness::Linearizable, Freshness::Stale] {
                let deadline = within(PATIENCE);
                let query =
                    Query::new("", "", "", engine::Direction::Forward, false).expect("a range");
                let limits = PageLimits { items: 10, bytes: 1_000 };
                let page =
                    router.read_page(query, limits, level, deadline).await.expect("it reads");
                let batch = router.read_keys(keys.clone(), 1_000, level, deadline).await;

                let items = page.items.into_iter().chain(batch.expect("it reads"));
                let mut ttls: Vec<_> = items.map(|item| item.ttl_seconds).collect();
                for key in &keys {
                    let found = router.read_key(key.as_bytes(), level, deadline).await;
                    ttls.extend(found.expect("it reads").map(|document| document.ttl_seconds));
                }
                assert_eq!(ttls, [Some(100); 6], "{level:?}");
            }
        }
        scenario.nodes.end().await;
    });
}

#[test]
fn selections_include_committed_write_intents() {
    simulate(0, async || {
        let scenario = Scenario::begin().await;
        scenario.put(put(scenario.elsewhere.as_str(), "0")).await;
        scenario.put(put(scenario.nodes.key_in(scenario.other, "b/z").as_str(), "0")).await;
        scenario.commit(scenario.prepare(Vec::new()).await).await;
        let snapshot =
            scenario.router.snapshots().snapshot(within(PATIENCE)).await.expect("it is taken");
        let is_one = FieldTest::new(Pointer::parse("").expect("a pointer"), Test::Equal, "1");
        let filter = Selection { tests: vec![is_one.expect("a test")], ..Selection::default() };
        let folders = Selection { delimiter: "/".to_owned(), ..Selection::default() };
        let limits = PageLimits { items: 10, bytes: 1_000 };
        for (selection, expected) in [(filter, scenario.keys()), (folders, ["a/", "b/"].map(key))] {
            let query = super::selections::all_keys(selection);
            for query in [query.clone().within(snapshot.id), query] {
                let page = scenario.router.read_page(
                    query,
                    limits,
                    Freshness::Linearizable,
                    within(PATIENCE),
                );
                let page = page.await.expect("it reads");
                let keys = page.items.into_iter().map(|item| item.key).chain(page.prefixes);
                assert_eq!(keys.collect::<Vec<_>>(), expected);
            }
        }
        scenario.nodes.end().await;
    });
}

#[test]
fn snapshot_shows_a_locked_key_whose_ttl_is_over() {
    holds_unless(Bug::LockedKeyExpiresInSnapshot, async |scenario| {
        let lease = scenario.nodes.key_in(scenario.other, "lease");
        scenario.put(Put { ttl: 1.try_into().ok(), ..put(lease.as_str(), "1") }).await;
        scenario
            .prepare(vec![Condition { key: lease.clone(), test: Predicate::Exists(true) }])
            .await;
        sleep(Duration::from_secs(2)).await;
        let snapshot =
            scenario.router.snapshots().snapshot(within(PATIENCE)).await.expect("it is taken");
        let query = Query::new("", "", "lease", engine::Direction::Forward, true).expect("a range");
        let (query, limits) = (query.within(snapshot.id), PageLimits { items: 10, bytes: 1_000 });
        let page =
            scenario.router.read_page(query, limits, Freshness::Linearizable, within(PATIENCE));
        let items = page.await.expect("it reads").items;
        assert!(scenario.get(&lease).await.is_some(), "the lock keeps the key");
        items.len() == 1
    });
}

/// The snapshot captures the primary shard immediately, and the participant shard one network delay
/// later.
#[test]
fn snapshot_is_causally_consistent() {
    holds_unless(Bug::NoWriteBarrier, async |scenario| {
        scenario.nodes.cluster.network.set_weather(Weather { delay_ms: 40..=40, lost_of_1000: 0 });
        let there = scenario.nodes.router(scenario.nodes.leader(scenario.other));
        let writes = async {
            for number in (1..=60).map(|number| number.to_string()) {
                scenario.put(put(scenario.at_home.as_str(), &number)).await;
                let second = there.put(put(scenario.elsewhere.as_str(), &number), within(PATIENCE));
                second.expect("there is room").await.expect("stored");
                sleep(Duration::from_millis(3)).await;
            }
        };
        let taken = async {
            sleep(Duration::from_millis(20)).await;
            scenario.router.snapshots().snapshot(within(PATIENCE)).await.expect("taken")
        };
        let ((), snapshot) = futures::future::join(Box::pin(writes), Box::pin(taken)).await;
        let all = Query::new("", "", "", engine::Direction::Forward, false).expect("all keys");
        let (query, limits) = (all.within(snapshot.id), PageLimits { items: 2, bytes: 1 << 10 });
        let page = scenario
            .router
            .read_page(query, limits, Freshness::Linearizable, within(PATIENCE))
            .await;
        let items = page.expect("it is kept").items;
        let number = |key: &Key| {
            let value = items.iter().find(|item| item.key == *key).and_then(|it| it.value.as_ref());
            value.map_or(0, |value| text(value).parse::<u32>().expect("a number"))
        };
        number(&scenario.elsewhere) <= number(&scenario.at_home)
    });
}

/// The transaction must commit even on a very slow network. Each attempt holds its locks for longer
/// than a leader waits before it treats a transaction's first attempt as orphaned.
#[test]
fn transaction_on_a_slow_network_commits() {
    commits_with_delays(400..=400);
}

/// Network delays vary widely, so some shards release the locks of a transaction attempt long
/// before other shards do.
#[test]
fn transaction_on_an_uneven_network_commits() {
    commits_with_delays(100..=500);
}

fn commits_with_delays(delay_ms: std::ops::RangeInclusive<u64>) {
    simulate(0, async || {
        let shape = Shape { election_timeout: Duration::from_secs(4), ..wide() };
        let nodes = Nodes::start(shape, 0).await;
        nodes.cluster.network.set_weather(Weather { delay_ms, lost_of_1000: 0 });
        let leaders = nodes.all().map(async |node| {
            // A new router would treat each pass as the first one after an election.
            let router = nodes.router(node);
            loop {
                router.transactions().end_left_transactions().await;
                sleep(Duration::from_millis(50)).await;
            }
        });
        let entries = nodes.shards().map(|shard| (nodes.key_in(shard, "k"), json("1"))).collect();
        let router = nodes.router(nodes.node_without_replica(HOME));
        let stored = router.put_all(entries, None, None, within(Duration::from_secs(30)));
        tokio::select! {
            biased;
            stored = stored.expect("there is room") => assert_eq!(stored.expect("stored"), 6),
            _ = join_all(leaders) => {}
        }
        nodes.end().await;
    });
}

#[test]
fn cancelled_snapshot_lifts_its_write_barrier() {
    simulate(0, async || {
        let nodes = Nodes::start(wide(), 0).await;
        nodes.one_each("k").await;
        nodes.cluster.network.set_weather(Weather { delay_ms: 5..=5, lost_of_1000: 0 });
        for stays_ms in [1, 6, 11, 16] {
            let router = nodes.router(0);
            let taken = timeout(
                Duration::from_millis(stays_ms),
                router.snapshots().snapshot(within(PATIENCE)),
            );
            taken.await.expect_err("the caller leaves first");
            let left = Instant::now();
            nodes.one_each("k").await;
            assert!(
                left.elapsed() < Duration::from_millis(200),
                "{stays_ms}: {:?}",
                left.elapsed()
            );
        }
        nodes.end().await;
    });
}

/// Applies a two-phase commit step to a shard through `router`.
pub(super) async fn step(router: &Router, shard: ShardId, step: TxnStep) -> TxnStepResult {
    let command = Command::from(Change::txn_step(step));
    let ticket = router.shards()[shard.0 as usize].propose_command(command).expect("there is room");
    let outcome = wait(ticket, within(PATIENCE)).await.expect("the step is applied");
    DetailedStep::try_from(outcome).expect("the step is accepted").result
}

/// A node that does not lead the shard sends several writes to a locked key, and also writes to
/// unlocked keys.
#[test]
fn forwarded_writes_wait_for_a_lock_in_their_order() {
    for (seed, held) in (0..).zip([10, 50, 150, 400]) {
        simulate(seed, async || {
            let nodes = Nodes::start(wide(), seed).await;
            let shard = ShardId(1);
            let (locked, free) = (nodes.key_in(shard, "locked"), nodes.key_in(shard, "free"));
            let router = nodes.router(nodes.node_without_replica(shard));
            let (id, home) = (TxnId(1), ShardId(0));
            let not_after = Timestamp::from_millis(u64::MAX / 2);
            let part = always(vec![put_text(locked.clone(), "0")]);
            let prepare = Prepare { id, age: 1, home, not_after, part };
            let prepared = step(&router, shard, TxnStep::Prepare(prepare)).await;
            assert!(matches!(prepared, TxnStepResult::Prepared { .. }), "{prepared:?}");
            let stored = (1..=5).map(|number: u32| {
                let put = put(locked.as_str(), &number.to_string());
                router.put(put, within(PATIENCE)).expect("there is room")
            });
            let stored = tokio::spawn(join_all(stored.collect::<Vec<_>>()));
            sleep(Duration::from_millis(held)).await;
            let begun = Instant::now();
            let other = router.put(put(free.as_str(), "1"), within(PATIENCE));
            other.expect("there is room").await.expect("it is free");
            assert!(begun.elapsed() < Duration::from_millis(200), "{:?}", begun.elapsed());
            assert!(!stored.is_finished(), "the key is locked");
            step(&router, shard, TxnStep::Finish { id, decided: None }).await;
            for stored in stored.await.expect("no panic") {
                stored.expect("the lock has gone");
            }
            let found = nodes.get(0, &locked).await.expect("reads");
            assert_eq!(found.as_deref(), Some("5"), "seed {seed}");
            nodes.end().await;
        });
    }
}
