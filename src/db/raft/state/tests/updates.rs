//! Tests touches, patches and the other updates in the state machine, both as single-shard
//! transactions and as write intents.

use kvstore_core::command::{
    ChangeLogUpdate, CommitDecision, Condition, LeaseCommand, LeaseRef, LeaseUser, Operation,
    OperationError, OperationResult, Predicate, Prepare, Txn, TxnId, TxnOutcome, TxnStep,
    TxnStepResult, Update, encode_proposal,
};
use kvstore_core::types::{LeaseId, ShardId};
use kvstore_json::{FieldTest, Patch, Pointer, Test};

use super::determinism::apply_now;
use super::*;
use crate::state_machine::{EventKind, decode_events, read_changes};

const MIB: usize = 1 << 20;
pub(super) const LEASE: LeaseId = LeaseId::new(9).expect("not 0");

/// A replica with a change log and the lease [`LEASE`], which belongs to `ada`.
pub(super) struct Shard {
    pub(super) state: Arc<ReplicaState>,
    /// The time of the next entry, in milliseconds since the start.
    now: u64,
    next_change: u64,
    _environment: Arc<dyn Environment>,
}

impl Shard {
    pub(super) fn new() -> Self {
        let environment: Arc<dyn Environment> = Arc::new(MemoryEnvironment::new());
        let state = open(&environment, &LogStub::new());
        let shard = Self { state, now: 0, next_change: 1, _environment: environment };
        let (ttl, owner) = (TtlSeconds::MIN, "ada".to_owned());
        let grant = Change::Lease(LeaseCommand::Grant { id: LEASE, ttl, owner, leases_max: 1 });
        shard.apply(&[Change::History(ChangeLogUpdate::default()).into(), grant.into()]);
        shard
    }

    pub(super) fn apply(&self, commands: &[Command]) -> Vec<Outcome> {
        let proposal = encode_proposal(Timestamp::from_millis(NOON + self.now), commands.iter());
        let entry = entry(next(&self.state), EntryPayload::Normal(proposal));
        apply_now(&self.state, &[entry]).expect("applies").remove(0).0
    }

    /// Prepares a transaction, and returns the command that commits it.
    fn prepare(&self, part: Txn) -> Command {
        let (id, home, not_after) = (TxnId(1), ShardId(0), Timestamp::NEVER);
        let outcomes =
            self.apply(&[step(TxnStep::Prepare(Prepare { id, age: 1, home, not_after, part }))]);
        let Outcome::TxnStep(result) = &outcomes[0] else { panic!("{outcomes:?}") };
        let TxnStepResult::Prepared { vote, .. } = **result else { panic!("{result:?}") };
        step(TxnStep::Finish {
            id,
            decided: Some(CommitDecision { succeeded: true, vote, positions: Vec::new() }),
        })
    }

    fn write(&self, txn: Txn, as_intent: bool) {
        self.apply(&[if as_intent { self.prepare(txn) } else { command(txn) }]);
    }

    fn revoke(&self) {
        let revoke = LeaseCommand::Revoke { id: LEASE, user: LeaseUser::Any };
        self.apply(&[Change::Lease(revoke).into()]);
    }

    /// Advances the time, and returns the new events of the key `k`.
    fn events_at(&mut self, now: u64) -> Vec<EventKind> {
        self.now = now;
        self.apply(&[Change::Tick.into()]);
        let changes = self.state.with_engine(|it| read_changes(it, self.next_change, usize::MAX));
        let rows = changes.expect("reads").expect("retained").rows;
        self.next_change += rows.len() as u64;
        let events = rows.iter().flat_map(|row| decode_events(row).expect("events"));
        events.filter(|event| event.key == key()).map(|event| event.kind).collect()
    }

    fn document(&self) -> Option<Document> {
        documents(&self.state).remove("k")
    }
}

pub(super) fn key() -> Key {
    Key::new("k".to_owned()).expect("a key")
}

pub(super) fn json(text: &'static str) -> Value {
    Value::Json(text.into())
}

fn step(step: TxnStep) -> Command {
    Change::txn_step(step).into()
}

pub(super) fn command(txn: Txn) -> Command {
    Change::Txn(Box::new(txn)).into()
}

pub(super) fn only(operation: Operation) -> Txn {
    Txn { operations: vec![operation], found_bytes_max: 100, ..Txn::default() }
}

pub(super) fn txn(update: Update) -> Txn {
    only(Operation::Update { key: key(), if_version: None, update: Box::new(update) })
}

pub(super) fn testing(test: Predicate, count: usize) -> Txn {
    Txn { conditions: vec![Condition { key: key(), test }; count], ..Txn::default() }
}

pub(super) fn touch(seconds: u32) -> Update {
    Update::Touch { ttl: TtlSeconds::new(seconds) }
}

pub(super) fn merge(text: &str, create: bool) -> Update {
    Update::Patch { patch: Patch::merge(text).expect("a patch").into(), create, bytes_max: 64 }
}

pub(super) fn json_patch(text: &str) -> Update {
    let patch = Patch::json_patch(text).expect("a patch").into();
    Update::Patch { patch, create: false, bytes_max: 64 }
}

pub(super) fn add(pointer: Option<&str>, seconds: u32) -> Update {
    let pointer = pointer.map(|text| Pointer::parse(text).expect("a pointer"));
    Update::Add { by: 1, pointer, ttl: TtlSeconds::new(seconds), bytes_max: 64 }
}

pub(super) fn add_fields(pointers: &[&str]) -> Update {
    let adds = pointers.iter().map(|text| (Pointer::parse(text).expect("a pointer"), 1)).collect();
    Update::AddFields { adds, ttl: None, bytes_max: 64 }
}

pub(super) fn equals(pointer: &str, operand: &str) -> Predicate {
    let pointer = Pointer::parse(pointer).expect("a pointer");
    Predicate::Field(FieldTest::new(pointer, Test::Equal, operand).expect("a test").into())
}

fn leased(is_verified: bool) -> Update {
    let lease = LeaseRef { id: LEASE, user: LeaseUser::Any, is_verified };
    Update::PutLeased { value: json("1"), lease }
}

/// Transactions that change the value 1 to 2, and keep the key's lifetime.
fn edits() -> [Txn; 5] {
    [
        txn(Update::Replace { value: json("2") }),
        txn(Update::ReplaceExisting { value: json("2") }),
        txn(merge("2", false)),
        txn(add(None, 60)),
        only(Operation::Add { key: key(), by: 1 }),
    ]
}

#[test]
fn touched_key_keeps_its_version_and_expires_once_at_the_new_time() {
    for as_intent in [false, true] {
        for ttls in [&[9][..], &[2], &[5], &[9, 5], &[0, 7]] {
            let mut shard = Shard::new();
            shard.apply(&[put("k", "1", 5)]);
            shard.events_at(0);
            for ttl in ttls {
                shard.write(txn(touch(*ttl)), as_intent);
            }
            let end = 1_000 * u64::from(ttls[ttls.len() - 1]);
            assert_eq!(shard.events_at(end - 1), []);
            assert_eq!(shard.document().expect("live").1, Version(1));
            assert_eq!(shard.events_at(end), [EventKind::Expired], "{ttls:?}");
            assert_eq!((shard.document(), shard.events_at(60_000)), (None, vec![]));
        }
    }
}

#[test]
fn late_or_aborted_touch_intent_expires_the_key_once() {
    for commits in [false, true] {
        let mut shard = Shard::new();
        shard.apply(&[put("k", "1", 1)]);
        let commit = shard.prepare(txn(touch(2)));
        assert_eq!(shard.events_at(3_000).len(), 1, "only the put");
        let abort = step(TxnStep::Finish { id: TxnId(1), decided: None });
        shard.apply(&[if commits { commit } else { abort }]);
        assert_eq!(shard.events_at(3_001), [EventKind::Expired]);
    }
}

#[test]
fn edits_keep_the_expiry_or_the_lease() {
    for as_intent in [false, true] {
        for edit in edits() {
            let mut shard = Shard::new();
            shard.apply(&[put("k", "1", 5)]);
            shard.events_at(1_000);
            shard.write(edit.clone(), as_intent);
            let stored = EventKind::Put { value: json("2"), lives_ms: Some(4_000) };
            assert_eq!(shard.events_at(5_000), [stored, EventKind::Expired]);

            shard.write(txn(leased(false)), as_intent);
            shard.write(testing(Predicate::Exists(true), 1), as_intent);
            shard.write(edit, as_intent);
            shard.revoke();
            let stored = |text| EventKind::PutLeased { value: json(text), lease: LEASE };
            assert_eq!(shard.events_at(5_000), [stored("1"), stored("2"), EventKind::Deleted]);
        }
    }
}

#[test]
fn touch_detaches_the_key_from_its_lease() {
    for as_intent in [false, true] {
        let shard = Shard::new();
        shard.write(txn(leased(false)), false);
        shard.write(txn(touch(0)), as_intent);
        shard.revoke();
        assert_eq!(shard.document(), Some(("1".to_owned(), Version(1), None)));
    }
}

#[test]
fn intent_is_applied_and_then_removed_if_its_lease_has_ended() {
    let mut shard = Shard::new();
    let commit = shard.prepare(txn(leased(false)));
    shard.revoke();
    shard.apply(&[commit]);
    shard.revoke();
    let stored = EventKind::PutLeased { value: json("1"), lease: LEASE };
    assert_eq!(shard.events_at(0), [stored, EventKind::Deleted]);
}

#[test]
fn expiry_that_is_kept_during_a_backlog_still_fires() {
    for edit in edits() {
        let mut shard = Shard::new();
        let backlog: Vec<_> = (0..2_000).map(|number| put(&format!("{number}"), "1", 1)).collect();
        shard.apply(&backlog);
        shard.apply(&[put("k", "1", 2)]);
        shard.events_at(0);
        shard.now = 3_000;
        shard.write(edit, false);
        let stored = EventKind::Put { value: json("2"), lives_ms: Some(1) };
        assert_eq!(shard.events_at(3_000), [stored, EventKind::Expired]);
    }
}

#[test]
fn retry_is_recognized_despite_other_limits_or_an_ended_lease() {
    let shard = Shard::new();
    let send = |id, txn| shard.apply(&[Command { request_id: RequestId::new(id), ..command(txn) }]);
    let first = send("a", txn(add(None, 0)));
    let retry = txn(Update::Add { by: 1, pointer: None, ttl: None, bytes_max: 7 });
    assert_eq!(send("a", Txn { found_bytes_max: 7, ..retry }), first);
    assert_eq!(send("a", txn(add(None, 1))), [Outcome::RequestIdReused]);

    let first = send("b", txn(leased(true)));
    shard.revoke();
    assert_eq!(send("b", txn(leased(false))), first);
    let why = OperationError::LeaseNotFound;
    let rejected = TxnOutcome::Refused { succeeded: true, operation: 0, why };
    assert_eq!(send("d", txn(leased(false))), [Outcome::Txn(rejected.into())]);
}

#[test]
fn bytes_that_an_entry_scans_are_bounded() {
    let shard = Shard::new();
    shard.apply(&[put("k", &format!("\"{}\"", "x".repeat(MIB - 2)), 0)]);
    for test in [equals("/a", "1"), Predicate::Lease(LEASE)] {
        let tests = |count| command(testing(test.clone(), count));
        assert_eq!(shard.apply(&[tests(10_000), tests(1)]), [Outcome::TooLarge, Outcome::Deferred]);
        let plain = || put("other", "1", 0);
        let outcomes = shard.apply(&[plain(), tests(33), plain()]);
        assert!(matches!(outcomes[1..], [Outcome::TooLarge, Outcome::Put { .. }]));
        let outcomes = shard.apply(&[tests(32), tests(1), plain()]);
        assert!(matches!(outcomes[1..], [Outcome::Deferred, Outcome::Put { .. }]));
        let outcomes = shard.apply(&[tests(1), tests(32)]);
        assert!(matches!(outcomes[..], [Outcome::Txn(_), Outcome::Deferred]));
        assert!(matches!(shard.apply(&[tests(32)])[..], [Outcome::Txn(_)]));
    }
    for update in [json_patch(r#"[{"op": "remove", "path": "/a"}]"#), touch(5)] {
        let outcomes = shard.apply(&vec![command(txn(update)); 1_000]);
        let applied = outcomes.iter().filter(|it| **it != Outcome::Deferred).count();
        assert!((8..=32).contains(&applied), "{applied}");
    }
}

#[test]
#[ignore = "long"]
fn one_patch_of_the_largest_value_fits_into_an_entry() {
    let shard = Shard::new();
    shard.apply(&[put("k", &format!(r#"{{"a":"{}"}}"#, "x".repeat(64 * MIB - 100)), 0)]);
    let patch = Patch::merge(r#"{"b":1}"#).expect("a patch").into();
    let patch = command(txn(Update::Patch { patch, create: false, bytes_max: 64 * MIB }));
    let results = vec![OperationResult::Patch(Version(2))];
    let done = TxnOutcome::Done { succeeded: true, failed: Vec::new(), results };
    assert_eq!(
        shard.apply(&[patch.clone(), patch]),
        [Outcome::Txn(done.into()), Outcome::Deferred]
    );
}
