//! Cross-shard transactions in a simulated cluster, while nodes crash, join, leave and are
//! partitioned.
//!
//! | workload | operations | invariant |
//! |---|---|---|
//! | bank | transfer money between accounts in all shards, by atomic add or read-modify-write; read all accounts in one transaction | the total never changes |
//! | flag | store a number as data and flag in one transaction or batch; read one, then the other | the second is not older than the first |
//! | snapshot | read all keys of a snapshot, each page on a random node | the total is unchanged, and keys written together are equal |
//! | register | store a value under two keys in one transaction, alongside plain puts, deletes and gets | the history of each key is linearizable |
//! | counter | increment two keys with a request id, retrying until acknowledged | each increment is applied exactly once |
//!
//! At the end no shard holds a lock, and all replicas are identical.
//!
//! `harness` describes how to run more seeds.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use kvstore_core::command::{Condition, Operation, OperationResult, Predicate, Txn, TxnOutcome};
use kvstore_core::error::Kind;
use kvstore_db::injected_bugs::Bug;
use kvstore_db::raft::state::state_hash;
use kvstore_simulator::{PATIENCE, simulate};
use kvstore_storage::engine::Direction;
use linz::{Action, Answer, Outcome as Seen};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::harness::{self, SHARED, always, choices, get, limit, put_text, random_shape, seeds};
use super::nodes::within;
use super::*;

/// Default number of seeds.
const SEEDS: u64 = 6;

const ACCOUNTS: usize = 6;

/// The initial balance of each account. `MONEY_OF_ALL` is the sum over all accounts.
const MONEY: i64 = 100;
const MONEY_OF_ALL: i64 = 600;

/// Time within which all locks must be released once faults stop.
const UNLOCKED_WITHIN: Duration = Duration::from_secs(15);

fn account(number: usize) -> Key {
    key(&format!("account-{number}"))
}

fn number(value: &Value) -> i64 {
    text(value).parse().expect("clients store numbers")
}

/// Counts the operations that completed in one simulation run.
#[derive(Default)]
struct Counts {
    /// The number of completed checks of the total balance.
    audits: AtomicU64,
    /// The number of snapshots that were read to their end.
    snapshots: AtomicU64,
    /// The number of transactions that received a response.
    done: AtomicU64,
}

type Play = harness::Play<Counts>;

impl Play {
    async fn transact(&self, random: &mut StdRng, txn: Txn) -> Result<TxnOutcome> {
        let limit = limit(random);
        let done = self.ask(random, async |router: Router| {
            router.transactions().txn(txn, None, within(limit))?.await
        });
        let done = done.await;
        self.own.done.fetch_add(done.is_ok().into(), Ordering::SeqCst);
        done
    }

    async fn work(self: Arc<Self>, client: u32, seed: u64) {
        let mut random = choices(client, seed);
        while !self.is_over() {
            match (client % 4, random.random_range(0..4)) {
                (0, 0) if random.random() => self.audit(&mut random).await,
                (0, 0) => self.read_snapshot(&mut random).await,
                (0, 1) => self.move_what_is_there(&mut random).await,
                (0, _) => self.add_and_subtract(&mut random).await,
                (1, _) => self.read_flag(&mut random).await,
                (_, 0) => self.put_pair(client, &mut random).await,
                (_, 1) => self.change(client, &mut random).await,
                _ => self.get(client, &mut random).await,
            }
            sleep(Duration::from_millis(random.random_range(1..30))).await;
        }
    }

    async fn open_accounts(&self) {
        let mut random = StdRng::seed_from_u64(0);
        for place in 0..ACCOUNTS {
            loop {
                let opened = self.ask(&mut random, async |router: Router| {
                    let account = account(place).into_string();
                    router.put(put(&account, &MONEY.to_string()), within(PATIENCE))?.await
                });
                if opened.await.is_ok() {
                    break;
                }
                sleep(Duration::from_millis(20)).await;
            }
        }
    }

    /// Reads all accounts in one transaction.
    async fn audit(&self, random: &mut StdRng) {
        let txn = always((0..ACCOUNTS).map(|place| get(account(place))).collect());
        let Ok(outcome) = self.transact(random, txn).await else { return };
        let TxnOutcome::Done { results, .. } = &outcome else {
            return self.report_violation(format!("an audit was refused: {outcome:?}"));
        };
        let sum = results.iter().map(|result| match result {
            OperationResult::Get(Some(found)) => number(&found.value),
            _ => 0,
        });
        let sum = sum.sum::<i64>();
        if sum != MONEY_OF_ALL {
            self.report_violation(format!("the accounts have {sum}: {results:?}"));
        }
        self.own.audits.fetch_add(1, Ordering::SeqCst);
    }

    /// Reads all keys of a snapshot, page by page.
    async fn read_snapshot(&self, random: &mut StdRng) {
        let limit = limit(random);
        let taken = self
            .ask(random, async |router: Router| router.snapshots().snapshot(within(limit)).await);
        let Ok(snapshot) = taken.await else { return };
        let all = Query::new("", "", "", Direction::Forward, false).expect("all keys");
        let mut query = all.within(snapshot.id);
        let limits = PageLimits { items: random.random_range(1..9), bytes: usize::MAX };
        let mut found = BTreeMap::new();
        loop {
            let page = self.ask(random, async |router: Router| {
                router
                    .read_page(query.clone(), limits, Freshness::Linearizable, within(limit))
                    .await
            });
            // Give up on errors, because a node that holds part of the snapshot may be down.
            let Ok(ReadPage { items, resume_after, .. }) = page.await else { return };
            let last = items.last().map(|item| item.key.clone());
            found.extend(items.into_iter().map(|item| (item.key.into_string(), item.value)));
            let Some(last) = last.filter(|_| resume_after.is_some()) else { break };
            query = query.after(last.as_bytes());
            sleep(Duration::from_millis(random.random_range(0..20))).await;
        }
        let number = |name: &str| found.get(name).cloned().flatten().as_ref().map_or(0, number);
        let sum = (0..ACCOUNTS).map(|place| number(account(place).as_str())).sum::<i64>();
        if sum != MONEY_OF_ALL {
            self.report_violation(format!("the accounts of a snapshot have {sum}: {found:?}"));
        }
        for [one, other] in [["data", "flag"], ["left", "right"]] {
            if number(one) != number(other) {
                self.report_violation(format!("{one} and {other} differ in a snapshot: {found:?}"));
            }
        }
        self.own.snapshots.fetch_add(1, Ordering::SeqCst);
        let ended = self.ask(random, async |router: Router| {
            router.snapshots().end_snapshot(snapshot.id, Duration::ZERO);
            Ok(())
        });
        // Ignore errors, because snapshots also expire on their own.
        let _ = ended.await;
    }

    fn two_accounts(random: &mut StdRng) -> [Key; 2] {
        let first = random.random_range(0..ACCOUNTS);
        let second = (first + random.random_range(1..ACCOUNTS)) % ACCOUNTS;
        [first, second].map(account)
    }

    async fn add_and_subtract(&self, random: &mut StdRng) {
        let ([from, to], by) = (Self::two_accounts(random), random.random_range(1..20));
        let operations =
            vec![Operation::Add { key: from, by: -by }, Operation::Add { key: to, by }];
        // A failed transfer is still atomic, so the error does not matter.
        let _ = self.transact(random, always(operations)).await;
    }

    /// Reads two accounts, and transfers money if their versions are unchanged.
    async fn move_what_is_there(&self, random: &mut StdRng) {
        let keys = Self::two_accounts(random);
        let by = random.random_range(1..20);
        let (mut conditions, mut operations) = (Vec::new(), Vec::new());
        for (key, by) in keys.into_iter().zip([-by, by]) {
            let limit = limit(random);
            let found = self.ask(random, async |router: Router| {
                router.read_key(key.as_bytes(), Freshness::Linearizable, within(limit)).await
            });
            let Ok(Some(document)) = found.await else { return };
            let sum = (number(&document.value) + by).to_string();
            conditions
                .push(Condition { key: key.clone(), test: Predicate::Version(document.version) });
            operations.push(put_text(key, &sum));
        }
        let _ = self.transact(random, Txn { conditions, ..always(operations) }).await;
    }

    /// Repeatedly writes an increasing number to both the data key and the flag key.
    async fn raise_flag(self: Arc<Self>) {
        let mut random = StdRng::seed_from_u64(1);
        let mut next = 1;
        while !self.is_over() {
            let names = ["data", "flag"];
            let is_stored = if random.random() {
                let entries = names.map(|name| (key(name), json(&next.to_string()))).to_vec();
                let limit = limit(&mut random);
                let stored = self.ask(&mut random, async |router: Router| {
                    router.put_all(entries, None, None, within(limit))?.await
                });
                stored.await.is_ok()
            } else {
                let operations = names.map(|name| put_text(key(name), &next.to_string()));
                self.transact(&mut random, always(operations.to_vec())).await.is_ok()
            };
            // An unknown outcome is harmless, because the number never decreases.
            if is_stored {
                next += 1;
            }
            sleep(Duration::from_millis(random.random_range(1..20))).await;
        }
    }

    async fn read_flag(&self, random: &mut StdRng) {
        let mut names = ["data", "flag"];
        if random.random() {
            names.reverse();
        }
        let mut seen = [0; 2];
        for (name, seen) in names.iter().zip(&mut seen) {
            let limit = limit(random);
            let found = self.ask(random, async |router: Router| {
                router.read_key(name.as_bytes(), Freshness::Linearizable, within(limit)).await
            });
            let Ok(found) = found.await else { return };
            *seen = found.map_or(0, |document| number(&document.value));
        }
        if seen[1] < seen[0] {
            self.report_violation(format!("{names:?} read one after the other are {seen:?}"));
        }
    }

    /// Stores a value under two keys, sometimes on a condition that does not hold.
    async fn put_pair(&self, client: u32, random: &mut StdRng) {
        let value = self.next.fetch_add(1, Ordering::SeqCst);
        let first = random.random_range(0..SHARED);
        let second = (first + random.random_range(1..SHARED)) % SHARED;
        let names = [first, second].map(|number| format!("shared-{number}"));
        let action = Action::put(linz::Value(value));
        let now = self.cluster.now_ms();
        let calls: Vec<_> =
            names.iter().map(|name| self.history.call(client, name, action, now)).collect();
        let operations = names.iter().map(|name| put_text(key(name), &value.to_string()));
        let mut txn = always(operations.collect());
        if random.random_ratio(1, 4) {
            // This key never exists.
            let condition = Condition { key: key("nothing"), test: Predicate::Exists(true) };
            txn.conditions.push(condition);
        }
        let done = self.transact(random, txn).await;
        let now = self.cluster.now_ms();
        for (place, call) in calls.into_iter().enumerate() {
            let seen = match &done {
                Ok(TxnOutcome::Done { succeeded: true, results, .. }) => match results[place] {
                    OperationResult::Put(version) => {
                        Seen::Ok(Answer::Stored(linz::Version(version.0)))
                    }
                    _ => Seen::Unknown,
                },
                Err(error) if error.kind() == Kind::Unknown => Seen::Unknown,
                _ => Seen::Failed,
            };
            if let Some(call) = call {
                self.history.returns(call, seen, now);
            }
        }
    }

    /// Increments two keys in a loop, retrying each request id until it is acknowledged. Returns
    /// the number of increments.
    async fn count(self: Arc<Self>) -> i64 {
        let mut random = StdRng::seed_from_u64(2);
        let mut count = 0;
        while !self.is_over() {
            let id = RequestId::new(&format!("count-{count}"));
            let add = |name| Operation::Add { key: key(name), by: 1 };
            let txn = always(vec![add("left"), add("right")]);
            let expected = count + 1;
            loop {
                let limit = limit(&mut random);
                let done = self.ask(&mut random, async |router: Router| {
                    router.transactions().txn(txn.clone(), id.clone(), within(limit))?.await
                });
                match done.await {
                    Ok(TxnOutcome::Done { results, .. }) => {
                        let is_sum = |result: &OperationResult| matches!(result, OperationResult::Add { sum, .. } if *sum == expected);
                        if !results.iter().all(is_sum) {
                            self.report_violation(format!("{expected} was counted as {results:?}"));
                        }
                        break;
                    }
                    Ok(other) => self.report_violation(format!("a count was refused: {other:?}")),
                    Err(error) if error.reason() == Reason::InvalidRequestId => {
                        self.report_violation(format!("a retry was rejected: {error}"));
                    }
                    Err(_) => {}
                }
                if self.is_wrong() {
                    break;
                }
                sleep(Duration::from_millis(random.random_range(1..50))).await;
            }
            count += 1;
            sleep(Duration::from_millis(1)).await;
        }
        count
    }

    /// Fails with a reason if a shard holds a lock, or its replicas differ.
    fn settled(&self) -> std::result::Result<(), String> {
        for group in self.cluster.groups() {
            let mut states = BTreeMap::new();
            for node in self.cluster.holders(group) {
                let running = self.cluster.running(node).ok_or("a node is down")?;
                let state = Arc::clone(running.replica(group).state());
                if state.has_locks() {
                    return Err(format!("{group} holds locks on node {node}"));
                }
                let hash = state.with_engine(state_hash).map_err(|error| error.to_string())?;
                let applied = state.applied().map(|applied| applied.index);
                states.insert(node, (applied, hash));
            }
            let first = states.values().next().copied();
            if states.values().any(|state| Some(*state) != first) {
                return Err(format!("{group}: replicas differ: {states:?}"));
            }
        }
        Ok(())
    }

    /// Runs the final checks once the cluster is healthy.
    async fn judge(&self, counted: i64) -> Option<String> {
        let deadline = Instant::now() + UNLOCKED_WITHIN;
        while let Err(how) = self.settled() {
            if Instant::now() > deadline {
                return Some(how);
            }
            sleep(Duration::from_millis(20)).await;
        }
        let mut random = StdRng::seed_from_u64(3);
        let audits = self.own.audits.load(Ordering::SeqCst);
        while self.own.audits.load(Ordering::SeqCst) == audits && !self.is_wrong() {
            self.audit(&mut random).await;
            sleep(Duration::from_millis(1)).await;
        }
        for name in ["left", "right"] {
            let found = self.ask(&mut random, async |router: Router| {
                router.read_key(name.as_bytes(), Freshness::Linearizable, within(PATIENCE)).await
            });
            let found = found.await.map(|found| found.map_or(0, |it| number(&it.value)));
            if found.as_ref().ok() != Some(&counted) {
                return Some(format!("{name} was raised {counted} times, and is {found:?}"));
            }
        }
        self.verdict()
    }
}

/// Runs one seed. Returns any violation, the count of completed transactions, and the count of
/// completed snapshots.
fn run(seed: u64) -> (Option<String>, u64, u64) {
    simulate(seed, async || {
        let mut random = StdRng::seed_from_u64(seed);
        let play = Play::start(random_shape(&mut random), seed).await;
        play.open_accounts().await;
        let counting = tokio::spawn(Arc::clone(&play).count());
        let mut clients: Vec<_> =
            (0..7).map(|client| tokio::spawn(Arc::clone(&play).work(client, seed))).collect();
        clients.push(tokio::spawn(Arc::clone(&play).raise_flag()));
        let duration = Duration::from_millis(random.random_range(5_000..15_000));
        let mut wrong = play.disturb(seed, duration, clients).await;
        let counted = counting.await.expect("it does not panic");
        if wrong.is_none() {
            wrong = play.judge(counted).await;
        }
        play.cluster.end().await;
        let own = &play.own;
        (wrong, own.done.load(Ordering::SeqCst), own.snapshots.load(Ordering::SeqCst))
    })
}

#[test]
#[ignore = "long"]
fn transactions_stay_atomic_despite_faults() {
    let (seeds, mut done, mut snapshots) = (seeds(SEEDS), 0, 0);
    for seed in seeds.clone() {
        let (wrong, answered, read) = run(seed);
        assert_eq!(wrong, None, "KVSTORE_SIM_FIRST={seed} KVSTORE_SIM_SEEDS=1 repeats it");
        done += answered;
        snapshots += read;
    }
    let tried = seeds.end - seeds.start;
    let counts = format!("{done} transactions and {snapshots} snapshots in {tried} seeds");
    println!("{counts}");
    assert!(done > 50 * tried && snapshots > 3 * tried, "{counts}");
}

fn is_caught(bug: Bug, known: u64) {
    harness::is_caught(bug, known, |seed| run(seed).0);
}

#[test]
fn read_that_skips_locks_is_caught() {
    is_caught(Bug::SkippedLocks, 1);
}

#[test]
#[ignore = "long"]
fn lock_that_expires_without_a_decision_is_caught() {
    is_caught(Bug::ExpiredLocks, 0);
}

#[test]
#[ignore = "long"]
fn abort_in_doubt_is_caught() {
    is_caught(Bug::BlindAbort, 6);
}

#[test]
#[ignore = "long"]
fn snapshot_that_uses_later_decisions_is_caught() {
    is_caught(Bug::PresentDecisions, 1);
}
