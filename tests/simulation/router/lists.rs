//! A list-append workload across shards, while nodes crash, join, leave and are partitioned.
//!
//! Transactions and plain gets must be strictly serializable (`linz::lists`). A client reads three
//! lists, and then runs a transaction that appends to one or two of them, checks that the rest are
//! unchanged, and reads a fourth.

use std::sync::atomic::Ordering;

use kvstore_core::command::{Condition, OperationResult, Predicate, TxnOutcome};
use kvstore_core::error::Kind;
use kvstore_db::injected_bugs::Bug;
use kvstore_simulator::simulate;
use linz::lists::{Lists, Read};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::harness::{self, always, choices, get, is_caught, limit, put_text, random_shape, seeds};
use super::nodes::within;
use super::*;

/// The number of lists that the workload uses at a time.
const LISTS: u64 = 8;

/// Number of transactions after which a new list replaces the oldest, to keep lists short.
const REPLACED_AFTER: u64 = 20;

type Play = harness::Play<Lists>;

fn list(value: Option<&Value>) -> Vec<u64> {
    value.map_or_else(Vec::new, |it| serde_json::from_slice(it.bytes()).expect("a list"))
}

impl Play {
    async fn read_list(&self, name: &str, random: &mut StdRng) -> Option<(Read, Version)> {
        let (begun, limit) = (self.own.begin(Vec::new()), limit(random));
        let found = self.ask(random, async |router: Router| {
            router.read_key(name.as_bytes(), Freshness::Linearizable, within(limit)).await
        });
        let found = found.await.ok()?;
        let read = (name.to_owned(), list(found.as_ref().map(|found| &found.value)));
        self.own.done(begun, vec![read.clone()]);
        Some((read, found.map_or(Version::ABSENT, |found| found.version)))
    }

    async fn append(&self, random: &mut StdRng) {
        let element = self.next.fetch_add(1, Ordering::SeqCst);
        let first = element / REPLACED_AFTER;
        let mut names: Vec<_> = (first..first + LISTS).map(|it| format!("list-{it}")).collect();
        names.shuffle(random);
        let mut txn = always(vec![get(key(&names[3]))]);
        let (mut reads, mut appends) = (Vec::new(), Vec::new());
        let written = random.random_range(1..=2);
        for name in &names[..3] {
            let Some((read, version)) = self.read_list(name, random).await else { return };
            txn.conditions.push(Condition { key: key(name), test: Predicate::Version(version) });
            if appends.len() < written {
                let longer = [&read.1[..], &[element]].concat();
                txn.operations.push(put_text(key(name), &format!("{longer:?}")));
                appends.push((name.clone(), element));
            }
            reads.push(read);
        }
        let (begun, limit) = (self.own.begin(appends), limit(random));
        let done = self.ask(random, async |router: Router| {
            router.transactions().txn(txn, None, within(limit))?.await
        });
        match done.await {
            Ok(TxnOutcome::Done { succeeded: true, results, .. }) => {
                let OperationResult::Get(found) = &results[0] else { panic!("{results:?}") };
                reads.push((names[3].clone(), list(found.as_ref().map(|found| &found.value))));
                self.own.done(begun, reads);
            }
            Err(error) if error.kind() == Kind::Unknown => {}
            _ => self.own.failed(begun),
        }
    }
}

/// Runs one seed. Returns any violation, and the number of transactions that appended.
fn run(seed: u64) -> (Option<String>, usize) {
    simulate(seed, async || {
        let play = Play::start(random_shape(&mut StdRng::seed_from_u64(seed)), seed).await;
        let clients = (0..5).map(|client| {
            let (play, mut random) = (Arc::clone(&play), choices(client, seed));
            tokio::spawn(async move {
                while !play.is_over() {
                    play.append(&mut random).await;
                    sleep(Duration::from_millis(random.random_range(1..60))).await;
                }
            })
        });
        let wrong = play.disturb(seed, Duration::from_secs(8), clients.collect()).await;
        play.cluster.end().await;
        let anomaly = play.own.check().err().map(|anomaly| format!("{anomaly:?}"));
        (anomaly.or(wrong), play.own.appended())
    })
}

#[test]
#[ignore = "long"]
fn appends_under_faults_have_no_cycle() {
    let mut appended = 0;
    for seed in seeds(3) {
        let (wrong, count) = run(seed);
        assert_eq!(wrong, None, "KVSTORE_SIM_FIRST={seed} KVSTORE_SIM_SEEDS=1 repeats it");
        appended += count;
    }
    println!("{appended} transactions have appended");
    assert!(appended > 10 * seeds(3).count(), "only {appended} transactions have appended");
}

#[test]
#[ignore = "long"]
fn get_that_skips_locks_is_caught() {
    is_caught(Bug::SkippedLocks, 0, |seed| run(seed).0);
}

#[test]
#[ignore = "long"]
fn write_that_a_leader_proposes_at_once_is_caught() {
    is_caught(Bug::TrustedLeader, 0, |seed| run(seed).0);
}
