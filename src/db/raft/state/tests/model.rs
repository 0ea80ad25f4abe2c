//! Generates random log entries with their expected results, which are computed by a simple model
//! and by an in-memory replica that applies one entry at a time.

use std::collections::BTreeSet;

use kvstore_core::command::{
    self, Condition, EntryRules, FoundValue, Operation, OperationError, OperationResult, Predicate,
    Txn, TxnOutcome, encode_proposal_with,
};
use openraft::entry::RaftEntry as _;
use openraft::vote::RaftLeaderId as _;
use openraft::{EntryPayload, Membership};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::super::super::types::{LeaderId, NodeName, Payload};
use super::*;

const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const IDS: [&str; 6] = ["p", "q", "r", "s", "t", "u"];

/// Entries, and the expected results after each.
pub(super) struct History {
    pub(super) entries: Vec<Entry>,
    pub(super) outcomes: Vec<Outcomes>,
    /// The hash of the initial state, followed by the hash of the state after each entry.
    pub(super) hashes: Vec<u64>,
}

impl History {
    pub(super) async fn new(seed: u64, count: usize) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let mut model = Model::default();
        let mut now = i64::try_from(NOON).expect("fits");
        let environment: Arc<dyn Environment> = Arc::new(MemoryEnvironment::new());
        let state = open(&environment, &LogStub::new());
        let mut history =
            Self { entries: Vec::new(), outcomes: Vec::new(), hashes: vec![hash(&state)] };
        for index in 0..count {
            now += match random.random_range(0..10) {
                0 => random.random_range(-3_600_000..0),
                1 => random.random_range(590_000..610_000),
                _ => random.random_range(0..1_500),
            };
            let stamp = Timestamp::from_millis(u64::try_from(now.max(0)).expect("not negative"));
            let mut outcomes = Vec::new();
            let payload = match random.random_range(0..20) {
                _ if index == 0 => members(1),
                0 => members(random.random_range(1..5)),
                1 => EntryPayload::Blank,
                _ => {
                    model.clock = model.clock.max(stamp.as_millis());
                    let mut commands = Vec::new();
                    for _ in 0..random.random_range(1..5) {
                        let command = random_command(&mut random, &model);
                        outcomes.push(model.apply(&command));
                        commands.push(command);
                    }
                    EntryPayload::Normal(encode_proposal_with(
                        stamp,
                        EntryRules::Version8,
                        commands.iter(),
                    ))
                }
            };
            let entry = entry(index, payload);
            let applied = apply(&state, std::slice::from_ref(&entry)).await.expect("applies");
            let what = format!("seed {seed}, entry {index}");
            assert_eq!(applied, [Outcomes(outcomes, None)], "{what}");
            assert_eq!(documents(&state), model.documents(), "{what}");
            assert_eq!(state.last_version(), Version(model.last), "{what}");
            history.outcomes.extend(applied);
            history.entries.push(entry);
            history.hashes.push(hash(&state));
        }
        history
    }
}

/// An entry at `index`.
pub(super) fn entry(index: usize, payload: Payload) -> Entry {
    let leader_id = LeaderId::new(1, 1);
    Entry::new(LogId { leader_id, index: index as u64 }, payload)
}

fn members(count: u64) -> Payload {
    let voters: BTreeSet<_> = (1..=count).collect();
    let nodes: BTreeMap<_, _> =
        voters.iter().map(|&replica| (replica, NodeName(format!("n{replica}")))).collect();
    EntryPayload::Membership(Membership::new(vec![voters], nodes).expect("all have a node"))
}

fn random_command(random: &mut StdRng, model: &Model) -> Command {
    let key = *KEYS.choose(random).expect("there are some");
    let ttl = random.random_ratio(2, 5).then(|| random.random_range(1..4u32));
    let ttl = ttl.and_then(TtlSeconds::new);
    let if_version = match random.random_range(0..8) {
        0 => Some(Version::ABSENT),
        1 | 2 => Some(model.version(key)),
        3 => Some(model.version(key).next()),
        _ => None,
    };
    let value = |random: &mut StdRng| {
        let text = random.random::<u16>().to_string().into();
        if random.random() { Value::Json(text) } else { Value::Raw(text) }
    };
    let named = |key: &str| Key::new(key.to_owned()).expect("a key");
    let change = match random.random_range(0..14) {
        0..5 => Change::Put { key: named(key), value: value(random), ttl, if_version },
        5..8 => Change::Delete { key: named(key), if_version },
        8 => {
            let keys = (0..random.random_range(0..4)).map(|_| KEYS.choose(random).expect("some"));
            let keys: Vec<_> = keys.collect();
            let entries = keys.into_iter().map(|key| (named(key), value(random))).collect();
            Change::PutMany { entries, ttl, part_of: None }
        }
        9..12 => Change::Txn(Box::new(random_txn(random, model))),
        12 => {
            let keys = KEYS.into_iter().filter(|_| random.random()).map(named).collect();
            let upto = random.random::<bool>().then(|| random.random_range(0..=model.last));
            Change::DeleteMany { keys, upto: upto.map(Version) }
        }
        _ if random.random() => return Command::from(Change::Tick),
        _ => {
            let expiring = KEYS.into_iter().map(named).collect();
            let from = random.random_range(0..200);
            let change =
                Change::History(command::ChangeLogUpdate { from, expiring, is_whole: true });
            return Command::from(change);
        }
    };
    let id = random.random_ratio(2, 5).then(|| *IDS.choose(random).expect("there are some"));
    let request_id = id.and_then(RequestId::new);
    let earlier = request_id.as_ref().and_then(|id| model.requests.get(id.as_bytes()));
    let change = match earlier {
        Some(earlier) if random.random_ratio(2, 3) => earlier.change.clone(),
        _ => change,
    };
    Command { change, request_id, attribution: None }
}

fn random_txn(random: &mut StdRng, model: &Model) -> Txn {
    let named = |key: &str| Key::new(key.to_owned()).expect("a key");
    let mut conditions = Vec::new();
    for _ in 0..random.random_range(0..3) {
        let name = *KEYS.choose(random).expect("there are some");
        let test = match random.random_range(0..4) {
            0 => Predicate::Version(model.version(name)),
            1 => Predicate::Version(model.version(name).next()),
            2 => Predicate::Exists(random.random()),
            _ => match model.value(name) {
                Some(value) if random.random_ratio(3, 4) => Predicate::Value(value),
                _ => Predicate::Value(Value::Raw("no".into())),
            },
        };
        conditions.push(Condition { key: named(name), test });
    }
    let mut operations = || {
        let mut operations = Vec::new();
        for name in KEYS {
            let key = named(name);
            match random.random_range(0..12) {
                0 | 1 => operations.push(Operation::Get { key }),
                2 => operations.push(Operation::Delete { key }),
                3 => {
                    let (value, ttl) = (Value::Json("7".into()), TtlSeconds::new(2));
                    operations.push(Operation::Put { key, value, ttl });
                }
                4 | 5 => {
                    let by = if random.random_ratio(1, 8) { i64::MAX } else { 1 };
                    operations.push(Operation::Add { key, by });
                }
                _ => {}
            }
        }
        operations
    };
    let (operations, otherwise) = (operations(), operations());
    Txn { conditions, operations, otherwise, found_bytes_max: random.random_range(6..40) }
}

/// The write that was recorded for a request id.
struct Request {
    change: Change,
    outcome: Outcome,
    expires_at: u64,
}

/// The expected state of a replica.
#[derive(Default)]
struct Model {
    clock: u64,
    last: u64,
    documents: BTreeMap<String, Document>,
    /// Keys whose value is JSON.
    json: BTreeSet<String>,
    requests: BTreeMap<Vec<u8>, Request>,
}

impl Model {
    fn version(&self, key: &str) -> Version {
        self.documents().get(key).map_or(Version::ABSENT, |document| document.1)
    }

    /// Returns the documents that have not expired.
    fn documents(&self) -> BTreeMap<String, Document> {
        let mut live = self.documents.clone();
        live.retain(|_, (.., expires_at)| expires_at.is_none_or(|at| at.as_millis() > self.clock));
        live
    }

    fn put(&mut self, key: &Key, value: &Value, ttl: Option<TtlSeconds>) -> Version {
        self.last += 1;
        let text = String::from_utf8(value.bytes().to_vec()).expect("text");
        self.json.remove(key.as_str());
        if matches!(value, Value::Json(_)) {
            self.json.insert(key.as_str().to_owned());
        }
        let expires_at = ttl.map(|seconds| self.clock + u64::from(seconds.get()) * 1_000);
        let expires_at = expires_at.map(Timestamp::from_millis);
        self.documents.insert(key.as_str().to_owned(), (text, Version(self.last), expires_at));
        Version(self.last)
    }

    fn apply(&mut self, command: &Command) -> Outcome {
        let Some(id) = &command.request_id else { return self.change(&command.change) };
        if let Some(earlier) = self.requests.get(id.as_bytes())
            && earlier.expires_at > self.clock
        {
            let is_repeat = earlier.change == command.change;
            return if is_repeat { earlier.outcome.clone() } else { Outcome::RequestIdReused };
        }
        let outcome = self.change(&command.change);
        let request = Request {
            change: command.change.clone(),
            outcome: outcome.clone(),
            expires_at: self.clock + 600_000,
        };
        self.requests.insert(id.as_bytes().to_vec(), request);
        outcome
    }

    fn value(&self, key: &str) -> Option<Value> {
        let (text, ..) = self.documents().remove(key)?;
        let is_json = self.json.contains(key);
        Some(if is_json { Value::Json(text.into()) } else { Value::Raw(text.into()) })
    }

    fn found(&self, key: &Key) -> Option<FoundValue> {
        let (_, version, expires_at) = self.documents().remove(key.as_str())?;
        let lives_ms = expires_at.map(|at| at.as_millis() - self.clock);
        Some(FoundValue { value: self.value(key.as_str())?, version, lives_ms })
    }

    /// Executes the operations in order, and rolls all of them back if one fails.
    fn txn(&mut self, txn: &Txn) -> TxnOutcome {
        let holds = |Condition { key, test }: &Condition| match test {
            Predicate::Version(version) => self.version(key.as_str()) == *version,
            Predicate::Exists(exists) => self.value(key.as_str()).is_some() == *exists,
            Predicate::Value(value) => self.value(key.as_str()).as_ref() == Some(value),
            Predicate::Field(_) | Predicate::Lease(_) => unreachable!("not generated"),
        };
        let conditions = (0..).zip(&txn.conditions);
        let failed: Vec<u32> =
            conditions.filter(|(_, it)| !holds(it)).map(|(position, _)| position).collect();
        let succeeded = failed.is_empty();
        let operations = if succeeded { &txn.operations } else { &txn.otherwise };
        let (documents, json, last) = (self.documents.clone(), self.json.clone(), self.last);
        let before = Self { clock: self.clock, documents, json, last, ..Self::default() };
        let (mut results, mut found_bytes) = (Vec::new(), 0);
        for (position, operation) in (0..).zip(operations) {
            let result = match operation {
                Operation::Put { key, value, ttl } => {
                    Ok(OperationResult::Put(self.put(key, value, *ttl)))
                }
                Operation::Delete { key } => {
                    match self.change(&Change::Delete { key: key.clone(), if_version: None }) {
                        Outcome::Delete { deleted } => Ok(OperationResult::Delete(deleted)),
                        other => unreachable!("{other:?}"),
                    }
                }
                Operation::Get { key } => {
                    let found = before.found(key);
                    found_bytes += key.as_bytes().len();
                    found_bytes += found.as_ref().map_or(0, |found| found.value.bytes().len());
                    if found_bytes as u64 > txn.found_bytes_max {
                        Err(OperationError::TooLarge)
                    } else {
                        Ok(OperationResult::Get(found))
                    }
                }
                Operation::Update { .. } => unreachable!("not generated"),
                Operation::Add { key, by } => match before.value(key.as_str()) {
                    Some(Value::Raw(_)) => Err(OperationError::NoInteger),
                    value => {
                        let text = value.map_or("0".into(), |value| value.bytes().clone());
                        let text = String::from_utf8(text.to_vec()).expect("text");
                        let number: i64 = text.parse().expect("all JSON here is a number");
                        number.checked_add(*by).ok_or(OperationError::Overflow).map(|sum| {
                            let expires_at = before
                                .documents()
                                .get(key.as_str())
                                .and_then(|(.., expires_at)| *expires_at);
                            let sum_text = Value::Json(sum.to_string().into());
                            let version = self.put(key, &sum_text, None);
                            self.documents.get_mut(key.as_str()).expect("just stored").2 =
                                expires_at;
                            OperationResult::Add { sum, version }
                        })
                    }
                },
            };
            match result {
                Ok(result) => results.push(result),
                Err(why) => {
                    (self.documents, self.json, self.last) =
                        (before.documents, before.json, before.last);
                    return TxnOutcome::Refused { succeeded, operation: position, why };
                }
            }
        }
        TxnOutcome::Done { succeeded, failed, results }
    }

    fn change(&mut self, change: &Change) -> Outcome {
        match change {
            Change::Put { key, if_version: Some(expected), .. }
            | Change::Delete { key, if_version: Some(expected) }
                if *expected != self.version(key.as_str()) =>
            {
                Outcome::Mismatch { expected: *expected, actual: self.version(key.as_str()) }
            }
            Change::Put { key, value, ttl, .. } => {
                Outcome::Put { version: self.put(key, value, *ttl) }
            }
            Change::Delete { key, .. } => {
                let deleted = self.version(key.as_str()) != Version::ABSENT;
                self.last += u64::from(deleted);
                self.documents.remove(key.as_str());
                Outcome::Delete { deleted }
            }
            Change::PutMany { entries, ttl, .. } => {
                for (key, value) in entries {
                    self.put(key, value, *ttl);
                }
                Outcome::PutMany { count: u32::try_from(entries.len()).expect("few") }
            }
            Change::DeleteMany { keys, upto } => {
                let upto = upto.unwrap_or(Version(self.last));
                let is_old = |key: &&Key| (Version(1)..=upto).contains(&self.version(key.as_str()));
                let old: Vec<&Key> = keys.iter().filter(is_old).collect();
                for key in &old {
                    self.last += 1;
                    self.documents.remove(key.as_str());
                }
                let count = |keys: usize| u32::try_from(keys).expect("few");
                Outcome::DeleteMany { done: count(keys.len()), deleted: count(old.len()), upto }
            }
            Change::Txn(txn) => Outcome::Txn(Box::new(self.txn(txn))),
            Change::Tick | Change::Check { .. } | Change::History(_) => Outcome::Done,
            Change::TxnStep(..)
            | Change::Split(_)
            | Change::Reshard(_)
            | Change::Lease(_)
            | Change::Etcd(_)
            | Change::KeyHistory(_)
            | Change::Quota(_)
            | Change::Index(_) => {
                unreachable!("not generated")
            }
        }
    }
}
