//! Tests of a cluster that starts with one shard and splits it. Clients read and write through all
//! nodes, while nodes join, leave, crash and are partitioned, so that the split is interrupted at
//! every step.
//!
//! The history of the shared keys must be linearizable. Write-once keys, including those from
//! batches, must appear in every point and range read that starts after the write was acknowledged.
//!
//! `harness` describes how to run more seeds.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use kvstore_core::command::Split;
use kvstore_core::error::Kind;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::{PATIENCE, Shape, newcomer, shape, simulate, wait};
use kvstore_storage::engine::Direction;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::harness::{self, choices, limit, seeds};
use super::nodes::within;
use super::*;

/// Default number of seeds.
const SEEDS: u64 = 4;

/// Acknowledged keys that are written once, with their values.
#[derive(Default)]
pub(super) struct Kept(Mutex<BTreeMap<String, String>>);

pub(super) type Play = harness::Play<Kept>;

impl Play {
    async fn work(self: Arc<Self>, client: u32, seed: u64) {
        let mut random = choices(client, seed);
        while !self.is_over() {
            match random.random_range(0..10) {
                0 => self.keep_one(&mut random).await,
                1 => self.keep_batch(&mut random).await,
                2 => self.list(&mut random).await,
                3..6 => self.get(client, &mut random).await,
                _ => self.change(client, &mut random).await,
            }
            sleep(Duration::from_millis(random.random_range(1..40))).await;
        }
    }

    /// Stores a write-once key.
    async fn keep_one(&self, random: &mut StdRng) {
        let number = self.next.fetch_add(1, Ordering::SeqCst);
        let (name, limit) = (format!("kept-{number}"), limit(random));
        let stored = self.ask(random, async |router: Router| {
            router.put(put(&name, &number.to_string()), within(limit))?.await
        });
        if stored.await.is_ok() {
            self.own.0.lock().insert(name, number.to_string());
        }
    }

    /// Stores a batch of write-once keys, retrying a few times until it is acknowledged.
    async fn keep_batch(&self, random: &mut StdRng) {
        let number = self.next.fetch_add(1, Ordering::SeqCst);
        let names: Vec<_> = (0..4).map(|part| format!("kept-{number}-{part}")).collect();
        for _ in 0..5 {
            let limit = limit(random);
            let stored = self.ask(random, async |router: Router| {
                let entries = names.iter().map(|name| (key(name), json(&number.to_string())));
                let id = RequestId::new(&format!("batch-{number}"));
                router.batch_put(entries.collect(), None, id, within(limit))?.await
            });
            match stored.await {
                Ok(count) if count as usize == names.len() => {
                    let kept = names.into_iter().map(|name| (name, number.to_string()));
                    self.own.0.lock().extend(kept);
                    return;
                }
                Ok(count) => {
                    return self.report_violation(format!("batch {number}: {count} keys stored"));
                }
                Err(error) if error.reason() == Reason::InvalidRequestId => {
                    return self.report_violation(format!("batch {number}: {error}"));
                }
                Err(_) => {}
            }
        }
    }

    /// Checks that a range read returns every key whose write was acknowledged before the read
    /// began.
    async fn list(&self, random: &mut StdRng) {
        let expected = self.own.0.lock().clone();
        let limit = limit(random);
        let found = self.ask(random, async |router: Router| {
            let query = Query::new("", "", "kept-", Direction::Forward, false)?;
            let limits = PageLimits { items: 100_000, bytes: usize::MAX };
            router.read_page(query, limits, Freshness::Linearizable, within(limit)).await
        });
        let Ok(page) = found.await else { return };
        let value = |item: ReadItem| (item.key.into_string(), item.value.as_ref().map(text));
        let found: BTreeMap<_, _> = page.items.into_iter().map(value).collect();
        for (name, value) in expected {
            if found.get(&name) != Some(&Some(value)) {
                return self
                    .report_violation(format!("a range has {:?} of {name}", found.get(&name)));
            }
        }
    }

    /// Runs the final checks once the cluster is healthy.
    async fn judge(&self) -> Option<String> {
        if let Some(wrong) = self.verdict() {
            return Some(wrong);
        }
        let mut random = StdRng::seed_from_u64(0);
        let kept = self.own.0.lock().clone();
        for (name, value) in kept {
            let found = self.ask(&mut random, async |router: Router| {
                router.read_key(name.as_bytes(), Freshness::Linearizable, within(PATIENCE)).await
            });
            let found = found.await.map(|found| found.map(|document| text(&document.value)));
            if found.as_ref().ok() != Some(&Some(value)) {
                return Some(format!("{name} was stored, and reads as {found:?}"));
            }
            // Let virtual time advance, because a standalone node responds in zero virtual time and
            // `ask` limits the calls per millisecond.
            sleep(Duration::from_millis(1)).await;
        }
        None
    }
}

fn random_shape(random: &mut StdRng) -> Shape {
    let founders = random.random_range(1..=3);
    Shape {
        founders,
        spares: random.random_range(2..=3),
        replication_factor: random.random_range(1..=3),
        groups: random.random_range(2..=5),
        whole: true,
        large_memtables: random.random(),
        follower_reads: random.random_ratio(3, 4),
        ..shape()
    }
}

/// Runs one seed. Returns any violation, and whether the shard was split.
fn run(seed: u64) -> (Option<String>, bool) {
    simulate(seed, async || {
        let mut random = StdRng::seed_from_u64(seed);
        let play = Play::start(random_shape(&mut random), seed).await;
        let clients: Vec<_> =
            (0..5).map(|client| tokio::spawn(Arc::clone(&play).work(client, seed))).collect();
        let duration = Duration::from_millis(random.random_range(5_000..15_000));
        let mut wrong = play.disturb(seed, duration, clients).await;
        if wrong.is_none() {
            wrong = play.judge().await;
        }
        let was_split = play.cluster.state().is_some_and(|state| state.whole.is_none());
        play.cluster.end().await;
        (wrong, was_split)
    })
}

#[test]
#[ignore = "long"]
fn split_loses_no_write_despite_faults() {
    let (seeds, mut splits) = (seeds(SEEDS), 0);
    for seed in seeds.clone() {
        let (wrong, was_split) = run(seed);
        assert_eq!(wrong, None, "KVSTORE_SIM_FIRST={seed} KVSTORE_SIM_SEEDS=1 repeats it");
        splits += u64::from(was_split);
    }
    let tried = seeds.end - seeds.start;
    assert!(2 * splits >= tried, "{splits} of {tried} seeds have split their shard");
}

/// A cluster of three that a fourth node joins.
pub(super) async fn three_and_a_fourth(seed: u64) -> Arc<Play> {
    let shape = Shape { spares: 1, groups: 4, whole: true, large_memtables: true, ..shape() };
    let play = Play::start(shape, seed).await;
    wait("the shard is led", || play.cluster.leader(GroupId(4)).is_some()).await;
    play
}

pub(super) async fn join_fourth(play: &Play) {
    let name = play.cluster.name(3).clone();
    let first = play.cluster.running(0).expect("up");
    let meta = first.node.meta().change(|state| {
        state.admit(newcomer(&name))?;
        Ok(state.members[&name].meta)
    });
    play.cluster.joined(3, meta.await.expect("it is admitted"));
    play.cluster.start(3).await.expect("an empty disk");
}

/// Without faults, no call fails during a split. Versions, TTLs and request ids carry over.
#[test]
#[ignore = "long"]
fn split_is_unnoticed_by_callers() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let play = three_and_a_fourth(seed).await;
            let router = play.routers.lock()[&1].clone();
            let id = |name: &str| RequestId::new(name);
            let repeated = |id| Put { request_id: id, ..put("repeated", "1") };
            let first = router.put(repeated(id("a")), within(PATIENCE)).expect("room").await;
            let first = first.expect("stored");
            let batch = || (0..8).map(|number| (key(&format!("b{number}")), json("1"))).collect();
            let stored = router.batch_put(batch(), None, id("b"), within(PATIENCE));
            assert_eq!(stored.expect("room").await.expect("stored"), 8);
            let ttl = TtlSeconds::new(100);
            let expiring = Put { ttl, ..put("expiring", "1") };
            router.put(expiring, within(PATIENCE)).expect("room").await.expect("stored");

            let writing = tokio::spawn({
                let play = Arc::clone(&play);
                async move {
                    let mut number = 0;
                    while play.cluster.state().is_none_or(|state| state.whole.is_some()) {
                        let node = number % 3;
                        let router = play.routers.lock()[&node].clone();
                        let name = format!("k{number}");
                        let begun = Instant::now();
                        let stored = router.put(put(&name, "1"), within(PATIENCE));
                        stored.expect("room").await.expect("stored");
                        let found = router.read_key(
                            name.as_bytes(),
                            Freshness::Linearizable,
                            within(PATIENCE),
                        );
                        assert!(found.await.expect("reads").is_some(), "{name}");
                        assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
                        number += 1;
                        sleep(Duration::from_millis(1)).await;
                    }
                    number
                }
            });
            join_fourth(&play).await;
            wait("the shard is split", || play.cluster.check_converged().is_ok()).await;
            assert!(writing.await.expect("no call fails") > 10);

            let router = play.routers.lock()[&3].clone();
            wait("the new node has applied the split", || router.shard_count() == 4).await;
            let again = router.put(repeated(id("a")), within(PATIENCE)).expect("room").await;
            assert_eq!(again.expect("a retry"), first);
            let stored = router.batch_put(batch(), None, id("b"), within(PATIENCE));
            assert_eq!(stored.expect("room").await.expect("a retry"), 8);
            let found =
                router.read_key(b"expiring", Freshness::Linearizable, within(PATIENCE)).await;
            let left = found.expect("reads").and_then(|it| it.ttl_seconds).expect("it expires");
            assert!((80..=100).contains(&left), "{left} s are left");
            let version = router.put(put("b0", "2"), within(PATIENCE)).expect("room").await;
            assert!(version.expect("stored") > first, "versions grow");
            play.cluster.end().await;
        });
    }
}

/// Closes the only shard, as the last phase of a split does, and reopens it. Returns the number of
/// linearizable reads served in between. It must be 0, because the child shards could already have
/// newer writes.
fn answered_while_closed(seed: u64) -> usize {
    const MOMENT: Duration = Duration::from_millis(300);
    simulate(seed, async || {
        let play = three_and_a_fourth(seed).await;
        let routers = play.routers.lock().clone();
        let router = &routers[&0];
        router.put(put("k", "1"), within(PATIENCE)).expect("room").await.expect("stored");
        let step = async |step: Split| {
            let command = Command::from(Change::Split(step));
            let ticket = router.shards()[0].propose_command(command).expect("room");
            assert_eq!(ticket.await.expect("it is answered"), Outcome::Split { done: true });
        };
        step(Split::Begin { attempt: 1 }).await;
        step(Split::Close { attempt: 1 }).await;
        let mut answered = 0;
        for router in routers.values() {
            let fresh = Freshness::Linearizable;
            let all = Query::new("", "", "", Direction::Forward, false).expect("a range");
            let limits = PageLimits { items: 10, bytes: 1_000 };
            let (one, many, page) = (
                router.read_key(b"k", fresh, within(MOMENT)).await,
                router.read_keys(vec![key("k")], 1_000, fresh, within(MOMENT)).await,
                router.read_page(all, limits, fresh, within(MOMENT)).await,
            );
            answered +=
                [one.is_ok(), many.is_ok(), page.is_ok()].map(usize::from).iter().sum::<usize>();
            let stale = router.read_key(b"k", Freshness::Stale, within(MOMENT)).await;
            assert!(stale.expect("it may be old").is_some());
        }
        let waiting = router.put(put("k", "2"), within(PATIENCE)).expect("room");
        let refused = routers[&1].put(put("k", "3"), within(MOMENT)).expect("room").await;
        // A node that forwards the write may time out before it learns of the rejection.
        let kind = refused.expect_err("the shard is closed").kind();
        assert!(matches!(kind, Kind::Unavailable | Kind::Unknown), "{kind:?}");
        step(Split::Begin { attempt: 2 }).await;
        waiting.await.expect("it has waited");
        let found = routers[&2].read_key(b"k", Freshness::Linearizable, within(PATIENCE)).await;
        assert_eq!(found.expect("reads").map(|document| text(&document.value)), Some("2".into()));
        play.cluster.end().await;
        answered
    })
}

#[test]
fn closed_shard_answers_no_fresh_read() {
    assert_eq!(answered_while_closed(1), 0);
    assert!(injected_bugs::with(Bug::ReadClosed, || answered_while_closed(1)) > 0);
}

#[test]
#[ignore = "long"]
fn changes_that_are_not_copied_again_are_caught() {
    let lost = |seed: &u64| injected_bugs::with(Bug::CopyOnce, || run(*seed)).0.is_some();
    assert!((0..30).any(|seed| lost(&seed)));
}
