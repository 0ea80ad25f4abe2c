//! Tests the stages of sources and targets, and the rows that a target rebuilds.

use kvstore_core::command::{LeaseUser, decode_proposal, encode_proposal_with};
use kvstore_core::types::SHARDS_MAX;

use super::super::leases::rows::{lease_key, members, scan_timers};
use super::*;
use crate::injected_bugs::{self, Bug};

fn document(name: &str, version: u64, lease: Option<LeaseId>) -> CopiedRow {
    let key = Bytes::copy_from_slice(&record::document_key(name.as_bytes()));
    let row = record::document_row(&value(), Version(version), lease);
    CopiedRow { key, value: Some(row.into()), lives_ms: None }
}

fn lock(id: u128, name: &str) -> Change {
    prepare(TxnId(id), Txn::of_batch(entries(&[key(name)]), None))
}

/// Returns a draining shard in which transaction 1 has locked the key `a`, which has a TTL of 9 s.
fn draining() -> Shard {
    let shard = Shard::new();
    let ttl = TtlSeconds::new(9);
    shard.apply(Change::Put { key: key("a"), value: value(), ttl, if_version: None });
    assert!(matches!(shard.apply(lock(1, "a")), Outcome::TxnStep(_)));

    assert!(!shard.reshard(Reshard::Drain { attempt: 1 }));
    assert!(shard.split(Split::Begin { attempt: 1 }));
    assert!(shard.reshard(Reshard::Drain { attempt: 1 }));
    shard
}

#[test]
fn draining_shard_rejects_only_prepares_and_closes_without_locks() {
    let shard = draining();
    assert_eq!(shard.apply(lock(2, "b")), Outcome::Draining);
    assert!(matches!(shard.apply(put(&key("b"))), Outcome::Put { .. }));
    assert!(!shard.split(Split::Close { attempt: 1 }));
    assert!(!shard.split(Split::Begin { attempt: 1 }));
    assert_eq!(shard.head().drained_by(), Some(1));

    shard.apply(finish(TxnId(1), None));
    assert!(shard.split(Split::Close { attempt: 1 }));
    assert!(shard.reshard(Reshard::Drain { attempt: 1 }));
    assert_eq!(shard.head().closed_by(), Some(1));

    let closes = || draining().split(Split::Close { attempt: 1 });
    assert!(injected_bugs::with(Bug::CloseWithPreparedTxn, closes));
}

#[test]
fn newer_begin_ends_the_drain_and_fences_its_steps() {
    let shard = draining();
    assert!(shard.split(Split::Begin { attempt: 2 }));
    assert!(!shard.reshard(Reshard::Drain { attempt: 1 }));
    assert!(!shard.split(Split::Close { attempt: 1 }));
    assert!(matches!(shard.apply(lock(2, "b")), Outcome::TxnStep(_)));
}

#[test]
fn receiving_shard_rejects_begin_from_version_5() {
    let begin = [Command::from(Change::Split(Split::Begin { attempt: 2 }))];
    for (rules, done) in [(EntryRules::Version4, true), (EntryRules::Version5, false)] {
        let proposal = encode_proposal_with(NOW, rules, begin.iter());
        let (_, commands) = decode_proposal(&proposal).expect("just encoded");
        let outcomes = Shard::receiving().apply_with(EntryRules::of(&proposal), &commands);
        assert_eq!(outcomes, [Outcome::Split { done }]);
    }
}

#[test]
fn document_that_was_copied_while_locked_gets_its_expiry_back() {
    let source = draining();
    let target = Shard::receiving();
    let rows = source.merged_rows(0, 2);
    assert_eq!(rows, [document("a", 1, None)], "neither the lock nor the intent is copied");
    assert!(target.receive(0, 0, rows));

    source.apply(finish(TxnId(1), None));
    assert!(target.receive(0, 1, source.merged_rows(0, 2)));
    for (elapsed_ms, is_live) in [(8_999, true), (9_000, false)] {
        assert!(target.split(Split::AlignClock { attempt: 1, elapsed_ms }));
        assert_eq!(target.version(&key("a")).is_some(), is_live);
    }
}

#[test]
fn target_takes_the_parts_of_each_source_once_and_in_order() {
    let last = SHARDS_MAX - 1;
    let part = |attempt, source, number, version| {
        let rows = vec![document("a", version, None)];
        Change::Reshard(Reshard::Rows { attempt, source, number, rows })
    };
    let steps = [
        (part(1, 0, 0, 1), true),
        (part(1, 7, 0, 2), true),
        (Change::Split(Split::Receive { attempt: 1 }), false),
        (Change::Split(Split::Receive { attempt: 2 }), true),
        (part(1, 0, 1, 3), false),
        (part(2, 0, 1, 4), false),
        (part(2, 0, 0, 5), true),
        (part(2, last, 1, 6), false),
        (part(2, last, 0, 7), true),
        (part(2, last, 1, 8), true),
        (part(2, last, 0, 7), true),
        (Change::Split(Split::Rows { attempt: 2, number: 3, rows: Vec::new() }), false),
        (Change::Split(Split::Serve { attempt: 2, last_version: Version(8) }), true),
        (part(2, last, 2, 9), false),
    ];

    for entry_size in 1..=steps.len() {
        let target = Shard::receiving();
        for entry in steps.chunks(entry_size) {
            let commands: Vec<_> = entry.iter().map(|it| Command::from(it.0.clone())).collect();
            let expected: Vec<_> = entry.iter().map(|it| Outcome::Split { done: it.1 }).collect();
            assert_eq!(target.apply_with(EntryRules::Version5, &commands), expected);
        }

        assert_eq!(target.version(&key("a")), Some(Version(8)));
        for source in [0, 7, last] {
            assert!(target.engine.get(&split::parts_key(source)).expect("reads").is_none());
        }
    }
}

#[test]
fn stages_and_part_counts_have_a_fixed_encoding() {
    let row =
        |shard: &Shard, key: &[u8]| shard.engine.get(key).expect("reads").expect("a row").value;
    let one = 1_u64.to_le_bytes();
    assert_eq!(row(&draining(), b"\0s"), [&[4][..], &one, &[0; 8]].concat());

    let target = Shard::receiving();
    assert!(target.receive(258, 0, Vec::new()));
    assert_eq!(row(&target, b"\0s"), [&[5][..], &one, &one].concat());
    assert_eq!(row(&target, &[0, b's', 0, 0, 1, 2]), one.to_vec());
}

#[test]
fn leased_keys_are_removed_in_every_order_of_arrival() {
    let id = LeaseId::MIN;
    let lease = copied_leases::restored(id, TtlSeconds::MIN, String::new(), 1_000);
    let deletion =
        CopiedRow { key: Bytes::copy_from_slice(&lease_key(id)), value: None, lives_ms: None };

    for of_home in [&[][..], &[&deletion], &[&lease], &[&lease, &deletion]] {
        for arrival in 0..=of_home.len() {
            let mut parts: Vec<_> =
                (0..).zip(of_home).map(|(number, &row)| (0, number, row.clone())).collect();
            parts.insert(arrival, (1, 0, document("a", 1, Some(id))));

            let target = Shard::receiving();
            for (source, number, row) in parts {
                assert!(target.receive(source, number, vec![row]));
            }
            target.serve(Version(1));
            assert_eq!(members(&*target.engine, id, &[], 9).expect("reads"), [key("a")]);

            let mut ids = Vec::new();
            let scanned = scan_timers(&*target.engine, NOW, |timer| {
                ids.push(timer.id);
                true
            });
            scanned.expect("reads");
            assert_eq!(ids, [id]);

            target.apply(Change::Lease(LeaseCommand::Expire { ids, at: NOW, serving_ms: 0 }));
            assert_eq!(target.version(&key("a")).is_some(), of_home == [&lease]);
            target.apply(Change::Lease(LeaseCommand::Revoke { id, user: LeaseUser::Any }));
            assert_eq!(target.version(&key("a")), None);
        }
    }
}
