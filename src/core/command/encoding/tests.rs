//! Tests that commands and outcomes round-trip, and that invalid input is rejected.

use proptest::prelude::*;

use super::*;
use crate::command::txn::tests::{outcomes as txn_outcomes, transactions};
use crate::command::txn_step::tests::{answers, steps};
use crate::command::{
    DetailedStep, OperationViolation, Outcome, QuotaBalance, QuotaLimit, QuotaViolation, Reshard,
};
use crate::types::SHARDS_MAX;

fn keys() -> impl Strategy<Value = Key> {
    "\\PC{1,20}".prop_map(|text| Key::new(text).expect("1 to 80 bytes"))
}

fn values() -> impl Strategy<Value = Value> {
    (any::<bool>(), any::<Vec<u8>>()).prop_map(|(json, bytes)| {
        if json { Value::Json("{}".into()) } else { Value::Raw(bytes.into()) }
    })
}

fn findings() -> impl Strategy<Value = QuotaFindings> {
    let violation = || {
        let limit = prop::sample::select(vec![QuotaLimit::Bytes, QuotaLimit::Keys]);
        let fields = (any::<(String, String, u64, u64)>(), limit, 0..2_u64);
        fields.prop_map(|((quota, tenant, max, used), limit, history_bytes)| QuotaViolation {
            quota,
            tenant,
            limit,
            max,
            used,
            history_bytes,
        })
    };
    let rejected = || {
        let fields = (any::<u32>(), violation());
        prop::option::of(
            fields.prop_map(|(position, violation)| OperationViolation { position, violation }),
        )
    };
    let balances = || {
        let balance = (violation(), any::<i64>())
            .prop_map(|(violation, growth)| QuotaBalance { violation, growth });
        prop::collection::vec(balance, 0..3)
    };

    let branches = ([rejected(), rejected()], [balances(), balances()]);
    branches.prop_map(|(violations, balances)| QuotaFindings { violations, balances }).boxed()
}

fn commands() -> impl Strategy<Value = Command> {
    let ttl = || proptest::option::of(any::<TtlSeconds>());
    let version = || proptest::option::of(any::<u64>().prop_map(Version));
    let change = prop_oneof![
        (keys(), values(), ttl(), version()).prop_map(|(key, value, ttl, if_version)| {
            Change::Put { key, value, ttl, if_version }
        }),
        (keys(), version()).prop_map(|(key, if_version)| Change::Delete { key, if_version }),
        (proptest::collection::vec((keys(), values()), 0..4), ttl(), any::<Option<[u8; 16]>>())
            .prop_map(|(entries, ttl, part_of)| Change::PutMany { entries, ttl, part_of }),
        (proptest::collection::vec(keys(), 0..4), version())
            .prop_map(|(keys, upto)| Change::DeleteMany { keys, upto }),
        transactions().prop_map(|txn| Change::Txn(Box::new(txn))),
        (steps(), proptest::option::of(findings())).prop_map(|(step, violations)| {
            let violations = violations.filter(|_| matches!(step, TxnStep::Commit(_)));
            Change::TxnStep(Box::new(step), violations.map(Box::new))
        }),
    ];
    let id = proptest::option::of("[a-z]{1,64}");
    let part = || any::<Vec<u8>>().prop_map(Bytes::from);
    let row = (part(), proptest::option::of(part()), any::<Option<u64>>());
    let row = row.prop_map(|(key, value, lives_ms)| CopiedRow { key, value, lives_ms });
    let rows = proptest::collection::vec(row, 0..4);
    let step = (0..12, any::<u64>(), 0..SHARDS_MAX, any::<u64>(), rows);
    let step = step.prop_map(|(step, attempt, source, number, rows)| match step {
        0 => Change::Split(Split::Begin { attempt }),
        1 => Change::Split(Split::Close { attempt }),
        2 => Change::Split(Split::Receive { attempt }),
        3 => Change::Split(Split::Rows { attempt, number, rows }),
        4 => Change::Split(Split::AlignClock { attempt, elapsed_ms: number }),
        5 => Change::Split(Split::Serve { attempt, last_version: Version(number) }),
        6 => Change::Reshard(Reshard::Drain { attempt }),
        7 => Change::Reshard(Reshard::ContinueLog { attempt }),
        8 => Change::Reshard(Reshard::Resume { attempt, copy: number }),
        9 => Change::Reshard(Reshard::DropLeases { attempt }),
        10 => {
            let state = rows.first().map_or_default(|row| row.key.clone());
            Change::Reshard(Reshard::Checkpoint { attempt, sequence: number, state })
        }
        _ => Change::Reshard(Reshard::Rows { attempt, source, number, rows }),
    });
    prop_oneof![
        step.prop_map(Command::from),
        (change, id, any::<Option<std::num::NonZeroU64>>()).prop_map(|(change, id, number)| {
            let mut request_id = id.map(|id| RequestId::new(&id).expect("1 to 64 bytes"));
            if let (Change::Put { .. } | Change::Delete { .. }, Some(number)) = (&change, number) {
                request_id = request_id.map(|slot| slot.numbered(number));
            }
            Command { change, request_id, attribution: None }
        }),
        Just(Command::from(Change::Tick)),
        any::<u64>().prop_map(|id| Command::from(Change::Check { id })),
        (any::<u64>(), any::<bool>(), proptest::collection::vec(keys(), 0..3)).prop_map(
            |(from, is_whole, expiring)| {
                let change = Change::History(ChangeLogUpdate { from, expiring, is_whole });
                Command::from(change)
            }
        ),
    ]
}

proptest! {
    #[test]
    fn proposals_round_trip(
        stamp: u64, commands in proptest::collection::vec(commands(), 1..5), cut: prop::sample::Index,
    ) {
        let stamp = Timestamp::from_millis(stamp);
        let proposal = encode_proposal(stamp, commands.iter());
        prop_assert_eq!(decode_proposal(&proposal), Ok((stamp, commands)));
        let cut = proposal.bytes().slice(..cut.index(proposal.bytes().len()));
        prop_assert!(decode_proposal(&Proposal::from_bytes(cut)).is_err());
    }

    #[test]
    fn transaction_outcomes_round_trip(
        outcome in txn_outcomes(), answer in answers(), findings in findings(), time: Option<u64>,
        next_change: Option<std::num::NonZeroU64>, position: Option<u64>,
    ) {
        let time = time.map(Timestamp::from_millis);
        let positions = position.map(|it| (crate::types::ShardId(3), it)).into_iter().collect();
        let prepared = DetailedStep { result: answer.clone(), findings, time, next_change, positions };
        let outcomes = [
            Outcome::Txn(Box::new(outcome)),
            Outcome::TxnStep(Box::new(answer)),
            Outcome::DetailedStep(Box::new(prepared)),
        ];
        let bytes = encode_outcomes(&outcomes);
        prop_assert_eq!(decode_outcomes(&bytes), Ok(outcomes.to_vec()));
    }

    #[test]
    fn decoding_arbitrary_bytes_never_panics(mut bytes: Vec<u8>) {
        let _ = decode_outcomes(&bytes);
        if let Some(first) = bytes.first_mut() {
            *first = VERSION;
        }
        let _ = decode_outcomes(&bytes);
        let _ = decode_proposal(&Proposal::from_bytes(bytes.into()));
    }
}

#[test]
fn outcomes_round_trip() {
    let outcomes = [
        Outcome::Put { version: Version(300) },
        Outcome::Delete { deleted: true },
        Outcome::Deferred,
        Outcome::TooLarge,
        Outcome::ReadsLost,
        Outcome::PutMany { count: 10_000 },
        Outcome::Done,
        Outcome::Mismatch { expected: Version(1), actual: Version::ABSENT },
        Outcome::RequestIdReused,
        Outcome::Split { done: true },
        Outcome::Closed,
        Outcome::DeleteMany { done: 1_000, deleted: 999, upto: Version(300) },
        Outcome::Locked,
    ];
    let bytes = encode_outcomes(&outcomes);
    assert_eq!(decode_outcomes(&bytes), Ok(outcomes.to_vec()));
    assert!((0..bytes.len()).all(|end| decode_outcomes(&bytes[..end]).is_err()));
}

#[test]
fn resharding_has_a_fixed_encoding() {
    let rows = vec![CopiedRow { key: "k".into(), value: Some("v".into()), lives_ms: Some(9) }];
    let rows = Reshard::Rows { attempt: 3, source: 4_095, number: 7, rows };
    let proposal = |command: &[u8]| {
        let header: &[u8] = &[1, 0, 0, 0, 0, 0, 0, 0, 0, 1];
        Proposal::from_bytes([header, command].concat().into())
    };
    for (step, stored) in [
        (Reshard::Drain { attempt: 3 }, proposal(&[12, 0, 1, 3])),
        (Reshard::ContinueLog { attempt: 3 }, proposal(&[12, 0, 3, 3])),
        (
            Reshard::Checkpoint { attempt: 3, sequence: 7, state: "s".into() },
            proposal(&[12, 0, 4, 3, 7, 1, b's']),
        ),
        (Reshard::Resume { attempt: 3, copy: 2 }, proposal(&[12, 0, 5, 3, 2])),
        (Reshard::DropLeases { attempt: 3 }, proposal(&[12, 0, 6, 3])),
        (rows, proposal(&[12, 0, 2, 3, 0xff, 0x1f, 7, 1, 1, b'k', 3, 1, b'v', 9])),
    ] {
        let commands = vec![Command::from(Change::Reshard(step))];
        assert_eq!(decode_proposal(&stored), Ok((Timestamp::from_millis(0), commands)));
    }

    let source_out_of_range = proposal(&[12, 0, 2, 3, 0x80, 0x20, 7, 0]);
    assert!(decode_proposal(&source_out_of_range).is_err());

    for (outcome, tag) in [(Outcome::Draining, 17), (Outcome::RetryInDoubt, 18)] {
        let outcomes = vec![outcome];
        assert_eq!(encode_outcomes(&outcomes)[..], [1, 1, tag]);
        assert_eq!(decode_outcomes(&[1, 1, tag]), Ok(outcomes));
    }
}

#[test]
fn proposal_without_commands_is_rejected() {
    let empty = encode_proposal(Timestamp::BEGINNING, [].iter());
    assert!(decode_proposal(&empty).is_err());
}
