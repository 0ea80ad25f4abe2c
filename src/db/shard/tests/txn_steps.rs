//! Tests of the two-phase commit steps on a single shard.

use kvstore_core::command::{
    ChangeLogUpdate, Commit, CommitDecision, Condition, EntryRules, Operation, OperationError,
    OperationResult, ParticipantResults, Predicate, Prepare, PrepareNumber, PreparedResult, Txn,
    TxnId, TxnOutcome, TxnStep, TxnStepResult,
};

use super::*;
use crate::state_machine::{EventKind, ShardHeader, apply_entry, decode_events};

const ID: TxnId = TxnId(7);
const HOME: ShardId = ShardId(0);

/// The commit deadline of the tests' transactions.
const NOT_AFTER: Timestamp = Timestamp::from_millis(NOON.as_millis() + 10_000);

fn step(step: TxnStep) -> Command {
    Change::txn_step(step).into()
}

fn exists(name: &str) -> Condition {
    Condition { key: key(name), test: Predicate::Exists(true) }
}

fn put_text(name: &str, text: &str) -> Operation {
    Operation::Put { key: key(name), value: json(text), ttl: None }
}

fn get(name: &str) -> Operation {
    Operation::Get { key: key(name) }
}

fn txn(conditions: Vec<Condition>, operations: Vec<Operation>, otherwise: Vec<Operation>) -> Txn {
    Txn { conditions, operations, otherwise, found_bytes_max: 1_000 }
}

fn finish(id: TxnId, decided: Option<CommitDecision>) -> Command {
    step(TxnStep::Finish { id, decided })
}

const fn decided(succeeded: bool, vote: PrepareNumber) -> CommitDecision {
    CommitDecision { succeeded, vote, positions: Vec::new() }
}

fn settle(id: TxnId) -> Command {
    step(TxnStep::Settle { id, not_after: NOT_AFTER })
}

fn answer(answer: TxnStepResult) -> Outcome {
    Outcome::TxnStep(Box::new(answer))
}

fn aborted() -> Outcome {
    answer(TxnStepResult::Settled { succeeded: None, votes: vec![] })
}

impl Bench {
    /// Prepares a sub-transaction. Returns the sequence number that the shard assigned to the
    /// Prepare, the failed conditions, and the results of both branches.
    fn prepare(&self, id: TxnId, part: Txn) -> (PrepareNumber, Vec<u32>, [Vec<PreparedResult>; 2]) {
        let prepare = Prepare { id, age: 1, home: HOME, not_after: NOT_AFTER, part };
        match self.run(step(TxnStep::Prepare(prepare))) {
            Outcome::TxnStep(answer) => match *answer {
                TxnStepResult::Prepared { vote, failed, lists } => (vote, failed, lists),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }

    fn has_locks(&self) -> bool {
        !self
            .read_handle()
            .locks_in(kvstore_storage::engine::KeyRange::ALL)
            .expect("reads")
            .is_empty()
    }
}

/// Builds the Commit step for the primary shard of a transaction with one participant. The step
/// writes the value `text` to the key `name`.
fn commit(id: TxnId, name: &str, text: &str) -> Commit {
    Commit {
        id,
        age: 1,
        not_after: NOT_AFTER,
        fingerprint: [3; 16],
        votes: vec![(ShardId(4), 9)],
        part: txn(vec![exists(name)], vec![put_text(name, text)], vec![get(name)]),
        rest: ParticipantResults {
            conditions: vec![1],
            failed: vec![],
            room: [1_000; 2],
            lists: [
                vec![Some(Ok(OperationResult::Delete(true))), None],
                vec![None, Some(Ok(OperationResult::Get(None)))],
            ],
            has_reads: false,
            positions: Vec::new(),
        },
    }
}

fn committed(outcome: TxnOutcome) -> Outcome {
    answer(TxnStepResult::Answered { committed: true, outcome })
}

fn done(version: u64) -> TxnOutcome {
    let results = vec![OperationResult::Delete(true), OperationResult::Put(Version(version))];
    TxnOutcome::Done { succeeded: true, failed: vec![], results }
}

#[test]
fn prepared_writes_appear_only_with_the_decision() {
    for (decision, expected) in [
        (None, [Some("1"), Some("2"), None]),
        (Some(true), [Some("3"), None, None]),
        (Some(false), [Some("1"), Some("2"), Some("4")]),
    ] {
        let mut bench = Bench::new();
        bench.put("a", "1");
        bench.put("b", "2");
        let operations = vec![put_text("a", "3"), Operation::Delete { key: key("b") }, get("a")];
        let part = txn(vec![exists("a"), exists("c")], operations, vec![put_text("c", "4")]);
        let (vote, failed, [operations, otherwise]) = bench.prepare(ID, part);
        assert_eq!((vote, failed), (3, vec![1]));
        let first = [Ok(OperationResult::Put(Version(4))), Ok(OperationResult::Delete(true))];
        assert_eq!(operations[..2], first);
        let Ok(OperationResult::Get(Some(found))) = &operations[2] else { panic!("it is there") };
        assert_eq!(found.version, Version(1), "a get sees nothing of the transaction");
        assert_eq!(otherwise, [Ok(OperationResult::Put(Version(6)))]);
        bench.reopen();
        let texts = |bench: &Bench| ["a", "b", "c"].map(|name| bench.text(name));
        let before = [Some("1"), Some("2"), None].map(|text| text.map(str::to_owned));
        assert!(bench.has_locks());
        assert_eq!(texts(&bench), before, "nothing is decided");
        for _ in 0..2 {
            let decided = decision.map(|succeeded| decided(succeeded, vote));
            assert_eq!(bench.run(finish(ID, decided)), answer(TxnStepResult::Done));
            assert_eq!(texts(&bench), expected.map(|text| text.map(str::to_owned)));
        }
        assert!(!bench.has_locks());
        assert_eq!(bench.put("a", "5"), Version(7), "versions continue");
    }
}

#[test]
fn decision_with_a_different_prepare_number_drops_the_writes() {
    let bench = Bench::new();
    let (vote, ..) = bench.prepare(ID, txn(vec![], vec![put_text("a", "1")], vec![]));
    bench.run(finish(ID, Some(decided(true, vote + 1))));
    assert_eq!((bench.text("a"), bench.has_locks()), (None, false));
}

#[test]
fn writes_wait_for_a_lock_in_their_order() {
    let bench = Bench::new();
    let (vote, ..) = bench.prepare(ID, txn(vec![exists("b")], vec![put_text("a", "1")], vec![]));
    let waiting = [
        bench.propose(put("a", "2")),
        bench.propose(delete("b")),
        bench.propose(put_many(&[("a", "3"), ("c", "3")])),
        bench.propose(with_id("x", put("a", "4"))),
    ];
    bench.put("d", "1");
    assert_eq!((bench.text("a"), bench.text("c")), (None, None));
    let left = bench.propose(put("a", "5"));
    drop(left);
    bench.run(finish(ID, Some(decided(true, vote))));
    for ticket in waiting {
        assert_ne!(wait(ticket).expect("is applied"), Outcome::Locked);
    }
    assert_eq!(bench.text("a").as_deref(), Some("4"));
    assert_eq!(bench.text("c").as_deref(), Some("3"));
}

#[test]
fn transaction_waits_for_younger_ones_only() {
    let bench = Bench::new();
    let part = || txn(vec![], vec![put_text("a", "1")], vec![]);
    let prepare = |id, age| {
        let (id, home, not_after) = (TxnId(id), HOME, NOT_AFTER);
        step(TxnStep::Prepare(Prepare { id, age, home, not_after, part: part() }))
    };
    assert_ne!(bench.run(prepare(1, 5)), Outcome::Locked);
    assert_eq!(bench.run(prepare(2, 6)), Outcome::Locked, "it is younger");
    let older = bench.propose(prepare(3, 4));
    assert_eq!(bench.run(prepare(4, 5)), Outcome::Locked, "an older one waits");
    bench.run(finish(TxnId(1), None));
    assert!(matches!(wait(older).expect("is applied"), Outcome::TxnStep(_)));
    bench.run(finish(TxnId(3), None));
    assert!(!bench.has_locks());
}

#[test]
fn locked_key_expires_when_it_is_free_again() {
    for (returns_after, is_written) in [(1, false), (6, false), (6, true)] {
        let bench = Bench::new();
        bench
            .run(Change::History(ChangeLogUpdate { is_whole: true, ..ChangeLogUpdate::default() }));
        bench.run(put_for("a", "1", 5));
        let operations = if is_written { vec![put_text("a", "2")] } else { vec![] };
        let (vote, ..) = bench.prepare(ID, txn(vec![exists("a")], operations, vec![]));
        bench.clock.advance(Duration::from_secs(returns_after));
        bench.run(Change::Tick);
        assert_eq!(bench.text("a").as_deref(), Some("1"), "a transaction relies on it");
        let next = bench.read_handle().next_change();
        bench.run(finish(ID, Some(decided(true, vote))));
        let is_there = is_written || returns_after < 5;
        assert_eq!(bench.text("a").is_some(), is_there);
        bench.clock.advance(Duration::from_secs(10));
        bench.run(Change::Tick);
        assert_eq!(bench.text("a").is_some(), is_written);
        let changes = bench.read_handle().changes(next, 1 << 20).expect("reads").expect("kept");
        let events: Vec<_> =
            changes.rows.iter().flat_map(|row| decode_events(row).expect("events")).collect();
        assert_eq!(events.len(), 1, "{events:?}");
        assert_eq!(events[0].kind == EventKind::Expired, !is_written);
    }
}

#[test]
fn expired_intent_is_never_readable_from_version_4_but_reaches_watchers() {
    for is_version_4 in [false, true] {
        let bench = Bench::new();
        bench.read_handle().0.state().set_rules_version(if is_version_4 { 4 } else { 3 });
        bench
            .run(Change::History(ChangeLogUpdate { is_whole: true, ..ChangeLogUpdate::default() }));
        bench.put("a", "1");
        let next = bench.read_handle().next_change();

        let put = Operation::Put { key: key("a"), value: json("2"), ttl: Some(seconds(5)) };
        let (vote, ..) = bench.prepare(ID, txn(vec![], vec![put], vec![]));
        bench.clock.advance(Duration::from_secs(6));
        bench.run(finish(ID, Some(decided(true, vote))));
        assert_eq!(bench.text("a").is_none(), is_version_4);

        bench.clock.advance(Duration::from_secs(1));
        bench.run(Change::Tick);
        let changes = bench.read_handle().changes(next, 1 << 20).expect("reads").expect("kept");
        let events = changes.rows.iter().flat_map(|row| decode_events(row).expect("events"));
        let put = EventKind::Put { value: json("2"), lives_ms: Some(1) };
        assert_eq!(events.map(|event| event.kind).collect::<Vec<_>>(), [put, EventKind::Expired]);
    }
}

#[test]
fn retried_transaction_does_not_read_a_locked_key_from_version_4() {
    let single_shard = Change::Txn(Box::new(txn(vec![], vec![get("a")], vec![])));
    let cross_shard = |id| step(TxnStep::Commit(commit(TxnId(id), "a", "1"))).change;
    for (first, retry) in [(single_shard.clone(), single_shard), (cross_shard(1), cross_shard(2))] {
        let part = txn(vec![], vec![put_text("a", "2")], vec![]);
        let prepare = Prepare { id: ID, age: 1, home: HOME, not_after: NOT_AFTER, part };
        // The leader's wait queue cannot see a lock that is taken in the same entry.
        let entry = [with_id("id", first), step(TxnStep::Prepare(prepare)), with_id("id", retry)];

        let bench = Bench::new();
        let engine = bench.shard().engine().expect("a replica");
        for rules in [EntryRules::Version3, EntryRules::Version4] {
            let head = ShardHeader::read(&*engine).expect("reads");
            let effect = apply_entry(&*engine, &head, NOON, rules, entry.iter()).expect("applies");
            assert_eq!(effect.outcomes[2] == Outcome::Locked, rules == EntryRules::Version4);
        }
    }
}

#[test]
fn first_entry_about_a_transaction_decides_it() {
    let bench = Bench::new();
    bench.put("a", "1");
    assert_eq!(bench.run(settle(ID)), aborted());
    let late = step(TxnStep::Commit(commit(ID, "a", "2")));
    assert_eq!(bench.run(late), answer(TxnStepResult::Over));
    assert_eq!(bench.text("a").as_deref(), Some("1"));

    let (id, commit) = (TxnId(8), commit(TxnId(8), "a", "2"));
    for _ in 0..2 {
        let step = step(TxnStep::Commit(commit.clone()));
        assert_eq!(bench.run(step), committed(done(2)), "it is applied once");
    }
    let votes = commit.votes.clone();
    let expected = answer(TxnStepResult::Settled { succeeded: Some(true), votes });
    assert_eq!(bench.run(settle(id)), expected);
    assert_eq!(bench.version("a"), Some(Version(2)));

    // The commit record is retained for as long as a duplicate commit could be accepted.
    bench.run(step(TxnStep::Forget { ids: vec![id, ID] }));
    assert_eq!(bench.run(settle(id)), expected);
    bench.clock.advance(Duration::from_millis(10_001));
    assert_eq!(bench.run(settle(id)), aborted());
    assert!(matches!(
        bench.run(step(TxnStep::Commit(commit))),
        Outcome::TxnStep(answer) if matches!(*answer, TxnStepResult::Late { .. })
    ));
    assert_eq!(bench.version("a"), Some(Version(2)));
}

#[test]
fn primary_rejects_commit_outside_its_time_window() {
    let bench = Bench::new();
    bench.put("a", "1");
    for not_after in [NOON.as_millis() - 1, NOON.as_millis() + 60_001] {
        let not_after = Timestamp::from_millis(not_after);
        let commit = Commit { not_after, ..commit(ID, "a", "2") };
        let late = answer(TxnStepResult::Late { clock: NOON });
        assert_eq!(bench.run(step(TxnStep::Commit(commit))), late);
    }
    assert_eq!(bench.version("a"), Some(Version(1)));
}

#[test]
fn retry_of_a_request_id_must_also_arrive_within_its_time_window() {
    let bench = Bench::new();
    let with_id = |id| Command {
        request_id: Some(kvstore_core::types::RequestId::new("once").expect("an id")),
        ..step(TxnStep::Commit(commit(id, "a", "2")))
    };
    bench.run(with_id(ID));
    bench.clock.advance(Duration::from_millis(10_001));
    assert!(matches!(
        bench.run(with_id(TxnId(8))),
        Outcome::TxnStep(answer) if matches!(*answer, TxnStepResult::Late { .. })
    ));
}

#[test]
fn primary_picks_the_branch_by_the_conditions_of_all_shards() {
    let bench = Bench::new();
    let missing = bench.run(step(TxnStep::Commit(commit(ID, "a", "2"))));
    let get = || OperationResult::Get(None);
    let otherwise =
        |failed| TxnOutcome::Done { succeeded: false, failed, results: vec![get(), get()] };
    assert_eq!(missing, committed(otherwise(vec![1])));
    let mut elsewhere = commit(TxnId(8), "a", "2");
    elsewhere.rest.failed = vec![2, 0];
    let failed = bench.run(step(TxnStep::Commit(elsewhere)));
    assert_eq!(failed, committed(otherwise(vec![0, 1, 2])));

    bench.put("a", "1");
    let mut impossible = commit(TxnId(9), "a", "2");
    impossible.rest.lists[0][0] = Some(Err(OperationError::Overflow));
    let (succeeded, operation, why) = (true, 0, OperationError::Overflow);
    let outcome = TxnOutcome::Refused { succeeded, operation, why };
    let refused = answer(TxnStepResult::Answered { committed: false, outcome });
    assert_eq!(bench.run(step(TxnStep::Commit(impossible))), refused);
    assert_eq!(bench.text("a").as_deref(), Some("1"), "nothing is half done");
}

#[test]
fn retried_transaction_returns_its_first_outcome() {
    let bench = Bench::new();
    bench.put("a", "1");
    let request = |id, fingerprint| {
        let commit = Commit { fingerprint: [fingerprint; 16], ..commit(TxnId(id), "a", "2") };
        with_id("x", Change::txn_step(TxnStep::Commit(commit)))
    };
    assert_eq!(bench.run(request(1, 3)), committed(done(2)));
    let repeated = answer(TxnStepResult::Answered { committed: false, outcome: done(2) });
    assert_eq!(bench.run(request(2, 3)), repeated);
    assert_eq!(bench.run(request(3, 4)), Outcome::RequestIdReused);
    assert_eq!(bench.version("a"), Some(Version(2)));
}
