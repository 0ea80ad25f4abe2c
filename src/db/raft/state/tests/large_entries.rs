//! Tests entries that read or write far more bytes than their own size.

use kvstore_core::command::{
    CommitDecision, Condition, Operation, Predicate, Prepare, Txn, TxnId, TxnStep, TxnStepResult,
    encode_proposal,
};
use kvstore_core::types::ShardId;
use kvstore_storage::engine::VALUE_BYTES_MAX;

use super::determinism::apply_now;
use super::*;

const MIB: usize = 1 << 20;

/// A replica's state, to which the test applies log entries directly.
struct Shard {
    state: Arc<ReplicaState>,
    _environment: Arc<dyn Environment>,
}

impl Shard {
    fn on(environment: Arc<dyn Environment>) -> Self {
        Self { state: open(&environment, &LogStub::new()), _environment: environment }
    }

    fn in_memory() -> Self {
        Self::on(Arc::new(MemoryEnvironment::new()))
    }

    /// Builds one log entry from each list of commands, and applies all entries in one call.
    /// Returns the outcomes of the last entry.
    fn apply(&self, lists: &[&[Command]]) -> Vec<Outcome> {
        let stamp = Timestamp::from_millis(NOON);
        let entries = lists.iter().zip(next(&self.state)..).map(|(commands, index)| {
            entry(index, EntryPayload::Normal(encode_proposal(stamp, commands.iter())))
        });
        let outcomes = apply_now(&self.state, &entries.collect::<Vec<_>>());
        outcomes.expect("applies").pop().expect("there is an entry").0
    }

    /// Stores `count` values of `bytes` bytes with a ttl.
    fn fill(&self, count: usize, bytes: usize) {
        let text = "x".repeat(bytes);
        for number in 0..count {
            self.apply(&[&[put(key(number).as_str(), &text, 60)]]);
        }
    }
}

fn key(number: usize) -> Key {
    Key::new(format!("big/{number:03}")).expect("a key")
}

fn step(step: TxnStep) -> Command {
    Command::from(Change::txn_step(step))
}

/// Prepares a transaction with an `exists` condition on each of `keys`.
fn prepare(id: u128, keys: std::ops::Range<usize>, operations: Vec<Operation>) -> Command {
    let conditions =
        keys.map(|number| Condition { key: key(number), test: Predicate::Exists(true) });
    let part = Txn { conditions: conditions.collect(), operations, ..Txn::default() };
    let (id, home, not_after) = (TxnId(id), ShardId(0), Timestamp::NEVER);
    step(TxnStep::Prepare(Prepare { id, age: 1, home, not_after, part }))
}

fn vote_of(outcome: &Outcome) -> u64 {
    let Outcome::TxnStep(answer) = outcome else { panic!("{outcome:?}") };
    let TxnStepResult::Prepared { vote, .. } = **answer else { panic!("{answer:?}") };
    vote
}

#[test]
fn range_delete_stops_at_the_same_key_in_every_grouping() {
    let overwrite = [put(key(0).as_str(), &"y".repeat(600_000), 0)];
    let change = Change::DeleteMany { keys: (0..30).map(key).collect(), upto: None };
    let delete = [Command::from(change)];
    let [together, apart, one_entry] = [(); 3].map(|()| Shard::in_memory());
    for shard in [&together, &apart, &one_entry] {
        shard.fill(30, 600_000);
    }
    let deleted = |done| [Outcome::DeleteMany { done, deleted: done, upto: Version(31) }];
    assert_eq!(together.apply(&[&overwrite, &delete]), deleted(7));
    apart.apply(&[&overwrite]);
    assert_eq!(apart.apply(&[&delete]), deleted(7));
    assert_eq!(hash(&together.state), hash(&apart.state));
    // When the overwrite and the range delete share a log entry, the range delete removes one more
    // key before it reaches its limit on bytes read. This behavior must not change, because
    // standalone nodes have acknowledged such results, and log replay must reproduce them.
    assert_eq!(one_entry.apply(&[&[overwrite, delete].concat()])[1..], deleted(8));
}

#[test]
#[ignore = "long"]
fn entry_writes_are_bounded_and_a_decided_transaction_finishes() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let options = LsmOptions { log: false, ..LsmOptions::new(1) };
    let fs = Arc::new(kvstore_storage::util::fs::RealFileSystem);
    let shard =
        Shard::on(Arc::new(LsmEnvironment::open(fs, directory.path(), options).expect("opens")));
    shard.fill(140, MIB);
    let small = || put("small", "1", 0);

    let outcomes = shard.apply(&[&[prepare(1, 0..140, Vec::new()), small()]]);
    assert_eq!(outcomes, [Outcome::TooLarge, Outcome::Deferred]);
    assert_eq!((shard.state.has_locks(), shard.state.last_version()), (false, Version(140)));

    // The prepare step of the first transaction just fits within the write limit of an entry. Its
    // finish step exceeds the limit, because with a change log it writes the new values twice.
    shard.apply(&[&[Change::History(kvstore_core::command::ChangeLogUpdate::default()).into()]]);
    let value = Value::Raw(vec![0; MIB].into());
    let store = |number| Operation::Put { key: key(number), value: value.clone(), ttl: None };
    let first = prepare(2, 0..119, (200..208).map(store).collect());
    let outcomes = shard.apply(&[&[first, prepare(3, 119..140, Vec::new()), small()]]);
    assert_eq!(outcomes[1..], [Outcome::Deferred, Outcome::Deferred]);

    let decided = Some(CommitDecision {
        succeeded: true,
        vote: vote_of(&outcomes[0]),
        positions: Vec::new(),
    });
    let finish = || step(TxnStep::Finish { id: TxnId(2), decided: decided.clone() });
    assert_eq!(shard.apply(&[&[small(), finish()]])[1], Outcome::Deferred);
    let done = Outcome::TxnStep(Box::new(TxnStepResult::Done));
    assert_eq!(shard.apply(&[&[finish(), small()]]), [done, Outcome::Deferred]);
    assert!(!shard.state.has_locks());
    let documents = documents(&shard.state);
    let expiring = documents.values().filter(|(.., expires_at)| expires_at.is_some());
    assert_eq!((documents.len(), expiring.count()), (149, 140));
}

/// `kvstore.limits.value-size` can allow a value so large that the value plus its row header
/// exceeds the engine's row size limit.
#[test]
#[ignore = "long"]
fn value_above_the_engine_limit_is_rejected() {
    let outcomes = Shard::in_memory().apply(&[&[put("k", &"x".repeat(VALUE_BYTES_MAX), 0)]]);
    assert_eq!(outcomes, [Outcome::TooLarge]);
}
