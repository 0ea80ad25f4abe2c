//! Tests the routing, merging and encoding of request id records.

use kvstore_core::cluster::{KeyGroups, slice_of};
use kvstore_core::command::Operation;
use proptest::prelude::{any, prop_assert_eq, proptest};

use super::super::coverage::{Coverage, HashRange, WrittenRange};
use super::*;

/// Returns one key for each of `count` shards.
fn key_per_shard(count: u32) -> Vec<Key> {
    let layout = ShardLayout::ungrouped(count);
    let keys = || (0..u32::MAX).map(|number| key(&number.to_string()));
    let of = |position| keys().find(|key| layout.slice_of(key.as_bytes()) == position);
    (0..count).filter_map(of).collect()
}

/// Applies each change under the request id `id` in one of `count` shards, and merges the shards.
fn merged(count: u32, changes: impl IntoIterator<Item = (u32, Change)>) -> Shard {
    let target = Shard::receiving();
    for (position, change) in changes {
        let source = Shard::new();
        source.apply(with_id("id", change));
        assert!(target.receive(position, 0, source.merged_rows(position, count)));
    }
    target.serve(Version(100));
    target
}

#[test]
fn merged_batch_detects_a_different_write_and_waits_for_locks() {
    let keys = key_per_shard(2);
    let target = merged(2, [(0, put_many(&keys[..1]))]);
    let other_batch =
        Change::PutMany { entries: entries(&keys), ttl: Some(TtlSeconds::MIN), part_of: None };
    for other in [other_batch, put(&keys[0])] {
        assert_eq!(target.apply(with_id("id", other)), Outcome::RequestIdReused);
    }

    target.apply(prepare(TxnId(1), Txn::of_batch(entries(&keys[1..]), None)));
    assert_eq!(target.apply(with_id("id", put_many(&keys))), Outcome::Locked);
    target.apply(finish(TxnId(1), None));
    assert_eq!(target.apply(with_id("id", put_many(&keys))), Outcome::put_many(2));
    assert_eq!(target.version(&keys[0]), Some(Version(1)));
    assert!(target.version(&keys[1]).is_some());
}

#[test]
fn different_writes_under_one_id_are_in_doubt_after_a_merge() {
    let keys = key_per_shard(2);
    for second in [put(&keys[1]), put_many(&keys[1..])] {
        let changes = [put(&keys[0]), second];
        let target = merged(2, (0..).zip(changes.clone()));
        for change in changes {
            assert_eq!(target.apply(with_id("id", change)), Outcome::RetryInDoubt);
        }
    }
}

#[test]
fn record_of_an_earlier_use_of_the_id_is_replaced() {
    let keys = key_per_shard(2);
    for order in [[0, 1], [1, 0]] {
        let target = Shard::receiving();
        for position in order {
            let source = Shard::new();
            source.apply(with_id("id", put(&keys[position as usize])));
            let mut rows = source.merged_rows(position, 2);
            rows[0].lives_ms = Some(5 + 600_000 * u64::from(position));
            assert!(target.receive(position, 0, rows));
        }

        target.serve(Version(100));
        let outcome = target.apply(with_id("id", put(&keys[1])));
        assert_eq!(outcome, Outcome::Put { version: Version(1) });
    }
}

#[test]
fn too_many_ranges_are_coalesced_or_in_doubt() {
    let keys = key_per_shard(140);
    for (stride, expected) in [(1, Outcome::put_many(140)), (2, Outcome::RetryInDoubt)] {
        let target = merged(140, (0..).zip(keys.chunks(1).map(put_many)).step_by(stride));
        assert_eq!(target.apply(with_id("id", put_many(&keys))), expected);
        assert_eq!(target.head().last_version, Version(100));
    }
}

#[test]
fn batch_has_the_targets_and_weights_of_release_0_4_0() {
    let row = [&[3, 2, 0, 0, 0][..], &[7; 16]].concat();
    for (shards, expected) in
        [(1, &[(0, 21)][..]), (2, &[(1, 21)]), (3, &[(1, 21), (2, 5)]), (4, &[(2, 5), (3, 5)])]
    {
        let router = RowRouter::new(1, ShardLayout::ungrouped(2), ShardLayout::ungrouped(shards));
        let copies = router.route_request(&row).expect("valid");
        assert!(copies.iter().map(|it| (it.target, it.weight)).eq(expected.iter().copied()));
    }
}

#[test]
fn retry_returns_the_original_documents_or_an_error() {
    use EntryRules::{Etcd5, Etcd8, Version7, Version8};

    let job = key("job");
    for (rules, bytes, is_kept) in [
        (Version8, 64 << 10, true),
        (Version8, (64 << 10) + 1, false),
        (Etcd8, 1, true),
        (Version7, 1, false),
        (Etcd5, 1, false),
    ] {
        let shard = Shard { rules, ..Shard::new() };
        let value = Value::Raw(vec![0; bytes].into());
        shard.apply(Change::Put { key: job.clone(), value, ttl: None, if_version: None });

        let operations =
            vec![Operation::Get { key: job.clone() }, Operation::Delete { key: job.clone() }];
        let txn = Txn { operations, found_bytes_max: 1 << 20, ..Txn::default() };
        let take = with_id("id", Change::Txn(Box::new(txn)));

        // The first retry finds the record in its own entry, and the second in the engine.
        let mut outcomes = shard.apply_with(rules, &[take.clone(), take.clone()]);
        outcomes.push(shard.apply(take));
        assert!(matches!(&outcomes[0], Outcome::Txn(first) if first.found_bytes() == Some(bytes)));
        let expected = if is_kept { &outcomes[0] } else { &Outcome::ReadsLost };
        assert!(outcomes[1..].iter().all(|it| it == expected), "{rules:?}, {bytes} bytes");
    }
}

#[test]
fn complete_records_have_a_fixed_encoding() {
    let batch = [&[0x83, 2, 0, 0, 0][..], &[7; 16]].concat();
    let router = RowRouter::new(1, ShardLayout::ungrouped(2), ShardLayout::ungrouped(3));
    let [merged, divided] = &router.route_request(&batch).expect("valid")[..] else { panic!() };

    assert_eq!(divided.value, batch);
    assert_eq!(merged.value[24..], [&[2][..], &[7; 16]].concat());
    assert!(request_rows::needs_version_8(&batch) && request_rows::needs_version_8(&merged.value));
    assert!(!request_rows::needs_version_8(&STORED_COVERAGE));
}

const STORED_COVERAGE: [u8; 60] = [
    8, 3, 0, 0, 0, 1, // The header.
    1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, // A range of whole keys.
    4, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 2, 47, 1, // A range of key groups.
    7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, // Its fingerprint.
];

#[test]
fn coverage_has_a_fixed_encoding() {
    let key_groups = Some(KeyGroups { delimiter: '/', segments: 2 });
    let ranges = vec![
        WrittenRange {
            hashes: HashRange { first: 1, last: 2, key_groups: None },
            fingerprint: None,
            is_complete: false,
        },
        WrittenRange {
            hashes: HashRange { first: 4, last: 5, key_groups },
            fingerprint: Some(Fingerprint([7; 16])),
            is_complete: false,
        },
    ];
    let coverage = Coverage { ranges, largest_part: 3, is_incomplete: true };
    assert_eq!(coverage.encode(), STORED_COVERAGE);
    assert_eq!(Coverage::decode(&STORED_COVERAGE), Some(coverage));
}

proptest! {
    #[test]
    fn accepted_coverage_round_trips(at in 0..60_usize, byte in any::<u8>()) {
        let mut row = STORED_COVERAGE;
        row[at] = byte;
        for end in 0..=row.len() {
            if let Some(coverage) = Coverage::decode(&row[..end]) {
                prop_assert_eq!(coverage.encode(), &row[..end]);
            }
        }
    }

    #[test]
    fn hash_range_has_exactly_the_hashes_of_its_shard(shards in 1..=4_096_u32, hash in any::<u64>()) {
        let position = slice_of(hash, shards);
        let range = HashRange::of_shard(position, ShardLayout::ungrouped(shards));
        prop_assert_eq!(slice_of(range.first, shards), position);
        prop_assert_eq!(slice_of(range.last, shards), position);
        prop_assert_eq!(slice_of(range.last.wrapping_add(1), shards), (position + 1) % shards);
    }
}
