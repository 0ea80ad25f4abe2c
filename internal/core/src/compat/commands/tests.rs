//! Pins the bytes that release 0.4.0 writes for each variant. The released and the working types must
//! both read and write them.

use super::*;
use crate::cluster::IndexCatalog;
use crate::command::etcd::{EtcdCommand, EtcdOutcome, EtcdResponse};
use crate::command::{
    ChangeLogUpdate, IndexCommand, LeaseBacklog, LeaseUser, Postponement, Split, TtlSeconds, Txn,
};
use crate::types::{Key, LeaseId, RequestId, Value, Version};

const STAMP: Timestamp = Timestamp::from_millis(9);

/// Asserts that `command` is encoded as `bytes`, and returns its working change.
#[track_caller]
fn assert_command(command: impl Into<Command>, bytes: &[u8]) -> working::Change {
    let commands = vec![command.into()];
    let header: &[u8] = &[1, 9, 0, 0, 0, 0, 0, 0, 0, 1];
    let proposal = Proposal::from_bytes([header, bytes].concat().into());
    assert_eq!(Proposal::encode(STAMP, commands.iter()).bytes(), proposal.bytes());
    assert_eq!(proposal.decode(), Ok((STAMP, commands)));

    let (_, mut decoded) = working::decode_proposal(&proposal).expect("a valid proposal");
    assert_eq!(working::encode_proposal(STAMP, decoded.iter()), proposal);
    decoded.remove(0).change
}

/// Asserts that `outcome` is encoded as `bytes`, and returns its working outcome.
#[track_caller]
fn assert_outcome(outcome: Outcome, bytes: &[u8]) -> working::Outcome {
    let outcomes = vec![outcome];
    let bytes = [&[1, 1], bytes].concat();
    assert_eq!(encode_outcomes(&outcomes), bytes);
    assert_eq!(decode_outcomes(&bytes), Ok(outcomes));

    let mut decoded = working::decode_outcomes(&bytes).expect("valid outcomes");
    assert_eq!(working::encode_outcomes(&decoded), bytes);
    decoded.remove(0)
}

#[test]
fn commands_keep_their_bytes() {
    let key = || Key::new("k".to_owned()).expect("a key");
    let value = || Value::Raw("v".into());
    let ttl = TtlSeconds::new(5);
    let if_version = Some(Version(6));

    let change = Change::Put { key: key(), value: value(), ttl, if_version };
    let put = Command { change, request_id: RequestId::new("r") };
    assert_command(put, &[1, 7, 1, b'r', 5, 6, 1, b'k', 2, 1, b'v']);
    assert_command(Change::Delete { key: key(), if_version }, &[2, 4, 6, 1, b'k']);

    let entries = vec![(key(), value())];
    assert_command(Change::PutMany { entries, ttl }, &[3, 2, 5, 1, 1, b'k', 2, 1, b'v']);
    let keys = vec![key()];
    assert_command(Change::DeleteMany { keys, upto: if_version }, &[9, 4, 6, 1, 1, b'k']);

    assert_command(Change::Tick, &[4, 0]);
    assert_command(Change::Split(Split::Close { attempt: 3 }), &[5, 0, 2, 3]);
    assert_command(Change::History(ChangeLogUpdate::default()), &[7, 0, 0, 0, 0]);
    assert_command(Change::Check { id: 3 }, &[10, 0, 3]);
}

#[test]
fn lease_commands_keep_their_bytes() {
    let id = LeaseId::new(7).expect("an id");
    let ttl = TtlSeconds::MIN;
    let commands: [(_, &[u8]); _] = [
        (LeaseCommand::Grant { id, ttl, owner: "o".into(), leases_max: 3 }, &[1, 7, 1, 1, b'o', 3]),
        (LeaseCommand::Renew { ids: vec![id], user: LeaseUser::Any }, &[2, 1, 7, 0]),
        (LeaseCommand::Revoke { id, user: LeaseUser::Any }, &[3, 7, 0]),
        (LeaseCommand::Expire { ids: vec![id], at: STAMP, serving_ms: 3 }, &[4, 1, 7, 9, 3]),
        (LeaseCommand::Release { ids: vec![id], is_revoked: true }, &[5, 1, 7, 1]),
        (
            LeaseCommand::Postpone(vec![Postponement { id, due: STAMP, wait_ms: 3 }]),
            &[6, 1, 7, 9, 3],
        ),
    ];

    for (command, bytes) in commands {
        assert_command(Change::Lease(command), &[&[11, 0], bytes].concat());
    }
}

#[test]
fn etcd_and_index_commands_keep_their_bytes_and_retry_rules() {
    let compact = Command::from(EtcdCommand::Compact(3));
    assert!(!compact.is_repeatable());
    assert!(matches!(assert_command(compact, &[11, 0, 7, 2, 3]), working::Change::Etcd(_)));

    let drop_all = Command::from(IndexCommand::SetCatalog(IndexCatalog::default()));
    assert!(drop_all.is_repeatable() && drop_all.is_delete());
    assert!(matches!(assert_command(drop_all, &[11, 0, 8, 1, 0, 0]), working::Change::Index(_)));
}

#[test]
fn transaction_keeps_its_entry_rules() {
    let commands = vec![Command::from(Change::Txn(Box::<Txn>::default()))];
    let proposal = Proposal::encode_with(STAMP, EntryRules::Version4, commands.iter());

    assert_eq!(proposal.rules(), EntryRules::Version4);
    assert_eq!(proposal.decode(), Ok((STAMP, commands)));
}

#[test]
fn outcomes_keep_their_bytes() {
    let id = LeaseId::new(7).expect("an id");
    let lease = |outcome| Outcome::Lease(Box::new(outcome));
    let outcomes: [(_, &[u8]); _] = [
        (Outcome::Put { version: Version(3) }, &[1, 3]),
        (Outcome::Delete { deleted: true }, &[2, 1]),
        (Outcome::put_many(2), &[3, 2]),
        (Outcome::Tick, &[4]),
        (Outcome::Mismatch { expected: Version(2), actual: Version(3) }, &[5, 2, 3]),
        (Outcome::RequestIdReused, &[6]),
        (Outcome::Split { done: true }, &[7, 1]),
        (Outcome::Closed, &[8]),
        (Outcome::Locked, &[11]),
        (Outcome::DeleteMany { done: 2, deleted: 1, upto: Version(3) }, &[12, 2, 1, 3]),
        (Outcome::Deferred, &[13]),
        (Outcome::TooLarge, &[14]),
        (Outcome::RetryTooLarge, &[15]),
        (lease(LeaseOutcome::Granted(id)), &[16, 1, 7]),
        (lease(LeaseOutcome::TooMany), &[16, 2]),
        (lease(LeaseOutcome::IdTaken), &[16, 3]),
        (lease(LeaseOutcome::NotOwner(id)), &[16, 4, 7]),
        (lease(LeaseOutcome::Renewed { ended: vec![id] }), &[16, 5, 1, 7]),
        (lease(LeaseOutcome::Progress { ended: 3, backlog: LeaseBacklog::Ready }), &[16, 6, 3, 2]),
    ];
    for (outcome, bytes) in outcomes {
        assert_outcome(outcome, bytes);
    }

    let granted = EtcdOutcome { revision: 5, result: Ok(EtcdResponse::Granted) };
    assert!(matches!(assert_outcome(granted.into(), &[16, 7, 5, 4]), working::Outcome::Etcd(_)));
}
