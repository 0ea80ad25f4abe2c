//! Tests requests that are in flight, and state that is open, while the layout switches.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::{join, join_all};
use kvstore_core::cluster::ShardLayout;
use kvstore_core::command::{
    Condition, LeaseRef, LeaseUser, Operation, Predicate, Reshard, Split, TxnOutcome, Update,
};
use kvstore_db::raft::types::GroupId;
use kvstore_db::router::maintenance::{maintain_change_logs, maintain_leases};
use kvstore_db::router::typed_read::Read;
use kvstore_db::shard::ChangeLogLimits;
use kvstore_simulator::{PATIENCE, Shape, Weather, shape, simulate, wait};
use kvstore_storage::engine::Direction;
use tokio::time::{sleep, timeout};

use super::harness::{always, seeds};
use super::nodes::within;
use super::split::Play;
use super::*;

const FRESH: Freshness = Freshness::Linearizable;
const ALL: PageLimits = PageLimits { items: 1_000, bytes: 1 << 20 };

/// A cluster of three nodes that starts with three shards.
pub(super) struct Race(pub(super) Arc<Play>);

impl Race {
    pub(super) fn run(scenario: impl AsyncFn(&Self)) {
        for seed in seeds(1) {
            println!("KVSTORE_SIM_FIRST={seed} repeats this run");
            simulate(seed, async || {
                let shape = Shape { groups: 3, large_memtables: true, log_keep: 1_000, ..shape() };
                let race = Self(Play::start(shape, seed).await);
                let cluster = &race.0.cluster;
                for (node, running) in cluster.all_running() {
                    let limits =
                        || ChangeLogLimits { time: Duration::from_hours(1), bytes: 1 << 20 };
                    let crashed = running.crashed.clone();
                    tokio::spawn(maintain_leases(race.router(node), crashed.clone()));
                    tokio::spawn(maintain_change_logs(race.router(node), || true, limits, crashed));
                }

                // Virtual time, in which the cluster elects its leaders and raises its version.
                sleep(Duration::from_secs(5)).await;
                scenario(&race).await;
                cluster.end().await;
            });
        }
    }

    pub(super) fn router(&self, node: usize) -> Router {
        self.0.routers.lock()[&(node % 3)].clone()
    }

    /// Reshards, and waits until `node` has switched.
    pub(super) async fn reshard(&self, node: usize, shards: u32) {
        self.reshard_to(node, ShardLayout::ungrouped(shards)).await;
    }

    pub(super) async fn reshard_to(&self, node: usize, layout: ShardLayout) {
        let cluster = &self.0.cluster;
        let names: BTreeSet<_> = (0..3).map(|node| cluster.name(node).clone()).collect();
        let running = cluster.running(node % 3).expect("up");

        let begun = running.node.meta().change(|state| state.begin_resharding(layout, &names));
        begun.await.expect("the resharding begins");
        wait("the layout switches", || self.router(node).shard_count() == layout.shards).await;
    }

    /// Repeats `client` on every node through a merge, a split of one shard, and a change in which the
    /// slices overlap. Each call gets a unique name.
    async fn during_switches(&self, client: impl AsyncFn(Router, String)) {
        self.0.cluster.network.set_weather(Weather { delay_ms: 1..=15, lost_of_1000: 0 });
        let is_over = Cell::new(false);
        let operator = async {
            for shards in [1, 3, 2] {
                self.reshard(0, shards).await;
            }
            is_over.set(true);
        };
        let repeat = async |node: usize| {
            for round in (0..u32::MAX).take_while(|_| !is_over.get()) {
                client(self.router(node), format!("{node}-{round}/")).await;
            }
        };
        join(operator, join_all((0..3).map(repeat))).await;
    }

    pub(super) async fn store(&self, keys: &[Key]) {
        let stored = self.router(0).batch_put(entries(keys), None, None, within(PATIENCE));
        stored.expect("proposed").await.expect("stored");
    }

    /// Returns `count` keys of the current shard at `position`.
    pub(super) fn keys_in(&self, position: usize, prefix: &str, count: usize) -> Vec<Key> {
        let slices = self.router(0).slices();
        let keys = (0..).map(|number| key(&format!("{prefix}{number}")));
        keys.filter(|key| slices.position(key.as_bytes()) == position).take(count).collect()
    }

    async fn step(&self, position: usize, change: Change) {
        let ticket = self.router(0).shards()[position].propose_command(change.into());
        assert_eq!(
            ticket.expect("proposed").await.expect("applied"),
            Outcome::Split { done: true }
        );
    }
}

pub(super) fn keys(prefix: &str, count: usize) -> Vec<Key> {
    (0..count).map(|number| key(&format!("{prefix}{number}"))).collect()
}

fn entries(keys: &[Key]) -> Vec<(Key, Value)> {
    keys.iter().map(|key| (key.clone(), json("1"))).collect()
}

fn range(prefix: &str) -> Query {
    Query::new("", "", prefix, Direction::Forward, false).expect("a range")
}

async fn list(router: &Router, prefix: &str) -> Vec<ReadItem> {
    router.read_page(range(prefix), ALL, FRESH, within(PATIENCE)).await.expect("reads").items
}

/// Creates `keys` in one transaction, whose condition fails if it is applied twice.
async fn create(router: &Router, keys: &[Key], id: Option<RequestId>) -> Result<TxnOutcome> {
    let put = |key| Operation::Put { key, value: json("1"), ttl: None };
    let mut txn = always(keys.iter().cloned().map(put).collect());
    txn.conditions.push(Condition { key: keys[0].clone(), test: Predicate::Exists(false) });
    router.transactions().txn(txn, id, within(Duration::from_mins(1)))?.await
}

#[track_caller]
fn assert_done(outcome: &Result<TxnOutcome>) {
    assert!(matches!(outcome, Ok(TxnOutcome::Done { succeeded: true, .. })), "{outcome:?}");
}

#[test]
fn reads_see_every_key_and_no_error() {
    Race::run(async |race| {
        race.store(&keys("k", 8)).await;
        race.during_switches(async |router, _| {
            let deadline = within(PATIENCE);
            let stale = router.read_page(range("k"), ALL, Freshness::Stale, deadline);
            let (one, atomic, page, stale, snapshot, counts) = tokio::join!(
                router.read_key(b"k0", FRESH, deadline),
                router.snapshots().read_keys_atomically(keys("k", 8), 1 << 20, deadline),
                list(&router, "k"),
                async {
                    // The local replicas may not have applied the first write yet.
                    sleep(Duration::from_millis(200)).await;
                    stale.await
                },
                router.snapshots().snapshot(deadline),
                router.statistics().counts(),
            );

            assert!(one.expect("reads").is_some());
            assert_eq!(
                [atomic.expect("reads").len(), page.len(), stale.expect("reads").items.len()],
                [8; 3]
            );
            router.snapshots().end_snapshot(snapshot.expect("taken").id, Duration::ZERO);
            assert_eq!(counts.expect("counted").shards[0].statistics.shard, ShardId(0));
        })
        .await;
    });
}

#[test]
fn writes_apply_once_and_see_no_error() {
    Race::run(async |race| {
        race.during_switches(async |router, name| {
            let batch = async |kind: &str, atomicity| {
                let entries = entries(&keys(&format!("{name}{kind}"), 4));
                let batch = Batch { entries, ttl: None, request_id: None };
                router.put_batch(batch, atomicity, within(PATIENCE))?.await
            };
            let created = keys(&name, 4);
            let (txn, atomic, per_shard) = tokio::join!(
                create(&router, &created, None),
                batch("atomic", Atomicity::Required),
                batch("per-shard", Atomicity::PerShard),
            );

            assert_done(&txn);
            assert_eq!([atomic.expect("stored"), per_shard.expect("stored")], [4; 2]);
            assert_eq!(list(&router, &name).await.len(), 12);
        })
        .await;
    });
}

#[test]
fn leases_stay_live_until_they_are_revoked() {
    Race::run(async |race| {
        race.during_switches(async |router, name| {
            let deadline = within(PATIENCE);
            let user = LeaseUser::Any;
            let ttl = TtlSeconds::new(60).expect("positive");
            let id = router
                .leases()
                .grant_lease(ttl, "", LeaseLimit::DEFAULT, None, deadline)
                .await
                .expect("granted");

            let update =
                Update::PutLeased { value: json("1"), lease: LeaseRef::new(id, user.clone()) };
            let put =
                |key| Operation::Update { key, if_version: None, update: Box::new(update.clone()) };
            let txn = always(keys(&name, 4).into_iter().map(put).collect());
            assert_done(&router.transactions().txn(txn, None, deadline).expect("proposed").await);

            assert!(
                router
                    .leases()
                    .renew_leases(&[id], &user, deadline)
                    .await
                    .expect("renews")
                    .is_empty()
            );
            assert_eq!(
                router.leases().list_leases(id, &user, 1, deadline).await.expect("lists")[0].id,
                id
            );
            assert_eq!(
                router.leases().lease_keys(id, deadline).await.expect("reads").keys.len(),
                4
            );

            assert!(router.leases().revoke_lease(id, &user, deadline).await.expect("revokes"));
            assert_eq!(list(&router, &name).await, []);
        })
        .await;
    });
}

#[test]
fn interrupted_per_shard_batch_stores_only_the_rest() {
    for request_id in [None, RequestId::new("batch")] {
        Race::run(async |race| {
            // This node neither coordinates the resharding nor copies shard 1.
            let leaders = [0, 1].map(|group| race.0.cluster.leader(GroupId(group)));
            let node = (0..3).find(|node| !leaders.contains(&Some(*node))).expect("a third node");
            let router = race.router(node);
            let early = race.keys_in(0, "early", 2);
            let late = race.keys_in(1, "late", 2);

            let client = async {
                let route = router.shards()[1].route();
                while route.next_groups().is_none() {
                    sleep(Duration::from_millis(1)).await;
                }
                let _paused = route.pause().await;

                let all = entries(&[early.clone(), late.clone()].concat());
                let stored = router.batch_put(all, None, request_id.clone(), within(PATIENCE));
                let overwritten = router.put(put(early[0].as_str(), "2"), within(PATIENCE));
                overwritten.expect("proposed").await.expect("stored");
                assert_eq!(router.shard_count(), 3, "the first part precedes the switch");
                assert_eq!(stored.expect("proposed").await.expect("stored"), 4);
            };
            join(race.reshard(0, 1), client).await;

            let found = router.read_key(early[0].as_bytes(), FRESH, within(PATIENCE)).await;
            assert_eq!(found.expect("reads").expect("exists").value, json("2"));
            assert_eq!(list(&router, "").await.len(), 4);
        });
    }
}

#[test]
fn draining_participant_aborts_and_the_transaction_retries() {
    Race::run(async |race| {
        let router = race.router(0);
        let keys: Vec<_> = (0..3).flat_map(|position| race.keys_in(position, "k", 1)).collect();
        race.step(2, Change::Split(Split::Begin { attempt: 1 })).await;
        race.step(2, Change::Reshard(Reshard::Drain { attempt: 1 })).await;

        let operator = async {
            let retries = &router.base_route().metrics().expect("joined").txn_retries;
            wait("the transaction retries", || retries.get() >= 10).await;

            let deleted =
                router.delete(keys[1].clone(), None, None, within(Duration::from_millis(400)));
            assert!(!deleted.expect("proposed").await.expect("the other participant is unlocked"));
            race.step(2, Change::Split(Split::Begin { attempt: 2 })).await;
        };
        assert_done(&join(create(&router, &keys, None), operator).await.0);
    });
}

/// The coordinator's node also misses a whole layout.
#[test]
fn unanswered_commit_is_unknown_after_its_primary_retires() {
    Race::run(async |race| {
        let cluster = &race.0.cluster;
        let primary = cluster.leader(GroupId(0)).expect("a leader");
        let coordinator = (primary + 1) % 3;
        let participant = if cluster.leader(GroupId(1)) == Some(primary) { 2 } else { 1 };
        let keys = [race.keys_in(0, "k", 1), race.keys_in(participant, "k", 1)].concat();
        let router = race.router(coordinator);
        let id = RequestId::new("txn");

        cluster.network.cut(primary, coordinator);
        let operator = async {
            wait("the primary commits", || race.router(primary).shards()[0].has_unfinished()).await;
            cluster.network.isolate(coordinator);
            sleep(Duration::from_secs(3)).await;
            race.reshard(primary, 2).await;
            race.reshard(primary, 1).await;
            cluster.network.heal();
        };
        let (first, ()) = join(create(&router, &keys, id.clone()), operator).await;
        assert_eq!(first.expect_err("no response").reason(), Reason::OutcomeUnknown);

        assert_done(&create(&router, &keys, id).await);
        assert_eq!(list(&router, "k").await.len(), 2);
    });
}

#[test]
fn range_deletion_keeps_the_version_bound_of_each_source() {
    Race::run(async |race| {
        let router = race.router(0);
        // Later writes to the other sources stay below this source's bound.
        race.store(&race.keys_in(1, "other", 100)).await;
        // Each source has more keys than one command deletes.
        for batch in 0..6 {
            race.store(&keys(&format!("d/old{batch}/"), 600)).await;
        }

        let progress = Arc::<AtomicU64>::default();
        let deadline = within(Duration::from_mins(1));
        let mut deletion = pin!(router.delete_range_with(range("d/"), &progress, deadline));
        while progress.load(Ordering::Relaxed) < 3_000 {
            assert!(timeout(Duration::from_millis(1), &mut deletion).await.is_err());
        }

        race.store(&keys("d/before", 9)).await;
        race.reshard(0, 2).await;
        race.store(&keys("d/after", 9)).await;
        assert!(!list(&router, "d/old").await.is_empty(), "the switch interrupts the deletion");

        assert_eq!(deletion.await.expect("deleted"), 3_600);
        assert_eq!(list(&router, "d/").await.len(), 18);
    });
}

#[test]
fn open_snapshots_and_stalled_watches_do_not_keep_retired_engines() {
    Race::run(async |race| {
        let router = race.router(0);
        race.store(&keys("k", 8)).await;
        let filter = Arc::new(Filter::new(Vec::new(), &[], "", "").expect("a filter"));
        let _stalled = router
            .watches()
            .watch(filter, false, Start::Now, within(PATIENCE))
            .await
            .expect("starts");
        let snapshot = router.snapshots().snapshot(within(PATIENCE)).await.expect("taken");
        let engine = |shard: &Shard| Arc::downgrade(&shard.engine().expect("a local replica"));
        let engines: Vec<_> = router.shards().iter().map(engine).collect();

        race.reshard(0, 2).await;
        let page = router
            .snapshots()
            .page_of_snapshot(snapshot.id, range("k"), ALL, within(PATIENCE))
            .await;
        assert_eq!(page.expect_err("the snapshot has ended").reason(), Reason::SnapshotGone);
        wait("the engines are freed", || engines.iter().all(|it| it.strong_count() == 0)).await;

        router.flush().expect("flushes");
        assert_eq!(router.compact(Some(ShardId(1))).expect("compacts"), 1);
        assert_eq!(
            router.compact(Some(ShardId(2))).expect_err("merged").reason(),
            Reason::FailedPrecondition
        );
    });
}

#[tokio::test]
async fn shards_of_an_unknown_layout_are_reported_as_unserved() {
    let bench = Bench::new(1);
    let shards = [ShardId(10_000), ShardId(u32::MAX)];
    let request = Read::page(range(""), ALL).request();

    let response = bench.router.read_local(&request, &shards, FRESH, deadline()).await;
    assert_eq!(response.expect("the peer tries another node").missing.len(), 2);
}
