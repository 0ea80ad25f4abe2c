//! Tests that a transaction may free a full tenant, and that no sequence of them makes it grow.

use kvstore_core::cluster::history_time::in_epoch;
use kvstore_core::command::{
    Attribution, AttributionFields, Commit, DetailedStep, KeyHistoryCommand, Operation,
    ParticipantResults, decode_outcomes, encode_outcomes,
};

use super::quotas::{ANY, delete, keep_history, set};
use super::*;
use crate::state_machine::quotas::testing::audit;

/// Returns a transaction that stores a value of the given size under each key, or deletes the key.
fn writes(sizes: &[(&str, Option<usize>)]) -> Txn {
    let operations = sizes.iter().map(|&(name, bytes)| match bytes {
        Some(bytes) => {
            Operation::Put { key: key(name), value: Value::Raw(vec![0; bytes].into()), ttl: None }
        }
        None => Operation::Delete { key: key(name) },
    });
    Txn { operations: operations.collect(), ..Txn::default() }
}

fn txn(sizes: &[(&str, Option<usize>)]) -> Command {
    Change::Txn(Box::new(writes(sizes))).into()
}

fn rollback(sizes: &[(&str, Option<usize>)]) -> Command {
    let fields = AttributionFields { is_rollback: true, ..AttributionFields::at(NOW) };
    Command { attribution: Some(Attribution::new(fields)), ..txn(sizes) }
}

impl Shard {
    fn outcome(&self, command: Command) -> Outcome {
        let outcome = self.apply_with(EntryRules::Version7, &[command]).remove(0);
        assert_eq!(audit(&*self.engine), Ok(()));
        assert_eq!(
            decode_outcomes(&encode_outcomes(std::slice::from_ref(&outcome))),
            Ok(vec![outcome.clone()])
        );
        outcome
    }

    fn accepts_at_version_8(&self, command: Command) -> bool {
        let outcome = self.apply_with(EntryRules::Version8, &[command]).remove(0);
        assert_eq!(audit(&*self.engine), Ok(()));
        !matches!(outcome, Outcome::OverQuota(_))
    }

    fn accepts(&self, command: Command) -> bool {
        !matches!(self.outcome(command), Outcome::OverQuota(_))
    }
}

#[test]
fn transaction_is_accepted_unless_it_raises_the_count_of_a_full_tenant() {
    let shard = Shard::with_quota(ANY, 2);
    for name in ["a/1", "a/2", "b/1", "b/2"] {
        shard.apply(set(name, "1"));
    }

    let rename = txn(&[("a/3", Some(1)), ("a/1", None)]);
    assert_eq!(shard.verdicts(std::slice::from_ref(&rename)), "-", "cluster version 6");
    assert!(!shard.accepts(txn(&[("a/3", Some(1)), ("b/1", None)])), "another tenant");
    assert!(!shard.accepts(txn(&[("a/3", Some(1)), ("a/missing", None)])));
    assert!(!shard.accepts(txn(&[("a/3", Some(1)), ("a/4", Some(1)), ("a/1", None)])));
    assert!(shard.accepts(rename));
    assert_eq!(shard.usage().keys, 2);
}

#[test]
fn delete_in_one_shard_pays_for_a_put_in_another() {
    let [participant, primary] = ["a/1", "a/2"].map(|name| {
        let shard = Shard::with_quota(ANY, 1);
        shard.apply(set(name, "1"));
        shard
    });
    let prepared = participant.outcome(prepare(TxnId(1), writes(&[("a/3", Some(1))])).into());
    let DetailedStep { findings, .. } = prepared.try_into().expect("is prepared");

    let commit = |id, deleted| {
        let commit = Commit {
            id: TxnId(id),
            age: 1,
            not_after: NOW,
            fingerprint: [7; 16],
            votes: Vec::new(),
            part: writes(&[(deleted, None)]),
            rest: ParticipantResults { lists: [vec![None], Vec::new()], ..Default::default() },
        };
        Change::TxnStep(Box::new(TxnStep::Commit(commit)), Some(Box::new(findings.clone()))).into()
    };
    assert!(!primary.accepts(commit(1, "a/missing")));
    assert!(primary.accepts(commit(2, "a/2")));
}

#[test]
fn undo_works_at_the_byte_limit_and_cannot_be_repeated() {
    let shard = Shard::with_quota(2_000, ANY);
    shard.apply(keep_history());
    assert!(shard.accepts(txn(&[("a/1", Some(700))])));
    assert!(shard.accepts(txn(&[("a/1", Some(800))])));

    assert!(!shard.accepts(txn(&[("a/1", Some(700))])), "its version outweighs the saving");
    assert!(shard.accepts(rollback(&[("a/1", Some(700))])));
    assert!(!shard.accepts(rollback(&[("a/1", Some(800))])));
    assert!(!shard.accepts(rollback(&[("a/1", Some(700))])), "it would push out old versions");

    assert!(shard.accepts(delete("a/1")));
    assert!(!shard.accepts(rollback(&[("a/1", Some(700))])));
}

/// Returns a shard whose tenant is slightly above its limit, because of the history of `a/1`.
fn full_of_history() -> Shard {
    let shard = Shard::with_quota(2_000, ANY);
    shard.apply(keep_history());
    assert!(shard.accepts(txn(&[("a/1", Some(1_000))])));
    shard
}

#[test]
fn full_tenant_may_shrink_a_value_from_version_8() {
    let put = |bytes: usize| {
        let value = Value::Raw(vec![0; bytes].into());
        Command::from(Change::Put { key: key("a/1"), value, ttl: None, if_version: None })
    };
    for write in [put as fn(usize) -> Command, |bytes| txn(&[("a/1", Some(bytes))])] {
        let shard = full_of_history();
        assert!(!shard.accepts(write(999)), "cluster version 7");
        assert!(!shard.accepts_at_version_8(write(1_000)));
        assert!(shard.accepts_at_version_8(write(999)));
        assert!(!shard.accepts_at_version_8(write(1_000)));
    }
}

#[test]
fn shrinking_pays_for_no_other_write_while_the_history_grows() {
    let shard = full_of_history();
    assert!(!shard.accepts_at_version_8(txn(&[("a/1", Some(600)), ("a/2", Some(1))])));
    assert!(shard.accepts_at_version_8(txn(&[("a/1", Some(100)), ("a/2", Some(1))])));
}

#[test]
fn small_steps_end_at_twice_the_limit_and_halving_stays_possible() {
    let shard = full_of_history();
    let accepts = |bytes: &usize| shard.accepts_at_version_8(txn(&[("a/1", Some(*bytes))]));

    let accepted: Vec<_> = (0..1_000).rev().filter(accepts).collect();
    assert_eq!(accepted, [999, 998, 499, 249, 124, 62, 31, 15, 7, 3, 1, 0]);
}

#[test]
fn transaction_is_judged_by_its_sum_at_version_8() {
    let shard = Shard::with_quota(ANY, 1);
    shard.apply(set("a/1", "1"));
    assert!(shard.accepts_at_version_8(txn(&[("a/2", Some(1)), ("a/1", None)])));
}

#[test]
fn rejection_names_the_history_and_a_purge_frees_the_tenant() {
    let shard = Shard::with_quota(1_000, ANY);
    shard.apply(keep_history());
    shard.apply(KeyHistoryCommand::AdvanceClock(in_epoch(1, NOW)));
    assert!(shard.accepts(txn(&[("a/1", Some(1_000))])));
    assert!(shard.accepts(delete("a/1")));

    let Outcome::OverQuota(violation) = shard.outcome(set("a/2", "1")) else { panic!("accepted") };
    assert_eq!(violation.history_bytes, shard.usage().bytes);

    let purge =
        KeyHistoryCommand::PurgeKeys { keys: vec![key("a/1")], removed_by: in_epoch(1, NOW) };
    assert_eq!(shard.outcome(purge.into()), Outcome::PurgedKeys { done: 1, count: 1 });
    assert_eq!(shard.usage().bytes, 0);
}
