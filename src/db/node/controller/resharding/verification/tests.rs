//! Tests of the comparison without a cluster. `node::divergence` in `tests/simulation` has the scenarios.

use kvstore_storage::engine::memory::MemoryEnvironment;
use kvstore_storage::engine::{Durability, Environment as _, WriteBatch};
use proptest::collection::btree_map;
use proptest::prelude::*;

use super::messages::check_round_trip;
use super::witness::{PAGE_ROWS_MAX, compare};
use super::*;
use crate::state_machine::record::DOCUMENT;
use crate::state_machine::row_kinds::{copied_prefixes, is_copied};

const WITNESS_CLOCK_MS: u64 = 10;

/// The value and the expiry time of each key.
type Rows = BTreeMap<Vec<u8>, (u8, Option<u64>)>;

/// Returns the hashes of the differing keys, and the number of pages.
fn compare_all(own: &Rows, witnessed: &Rows, by_key: bool) -> (BTreeSet<u64>, usize) {
    let engine = MemoryEnvironment::new().open("a").expect("opens");
    let mut batch = WriteBatch::new();
    batch.advance_clock(Timestamp::from_millis(WITNESS_CLOCK_MS));
    for (key, (value, expiry)) in witnessed {
        batch.put(&[key], &[&[*value]], expiry.map(Timestamp::from_millis));
    }
    engine.write(&batch, Durability::None).expect("writes");

    let mut reads = ReadSet::default();
    for key in copied_keys(own, witnessed) {
        if by_key {
            reads.select_key(key.clone().into());
        }
        if let Some((value, expiry)) = own.get(&key) {
            reads.add_row(key.into(), &[*value], expiry.map(Timestamp::from_millis));
        }
    }

    let mut request = CompareRequest { selection: reads.selection.clone(), ..Default::default() };
    let mut differences = BTreeSet::new();
    let mut pages = 0;
    loop {
        request.sum = RowDigest::sum(reads.rows_from(&request.selection.start).map(|it| it.1));
        let page = compare(&*engine, &request).expect("reads");
        assert!(
            check_round_trip(&RPC.encode_request(&request))
                && check_round_trip(&page.encode_to_vec())
        );

        pages += 1;
        differences.extend(reads.differences(&request.selection.start, &page));
        let Some(next) = page.next else { return (differences, pages) };
        request.selection.start = next;
    }
}

fn copied_keys(own: &Rows, witnessed: &Rows) -> BTreeSet<Vec<u8>> {
    own.keys().chain(witnessed.keys()).filter(|key| is_copied(key)).cloned().collect()
}

fn rows() -> impl Strategy<Value = Rows> {
    let uncopied: [&[u8]; 2] = [b"\x00M", b"\x00x"];
    let prefixes = copied_prefixes().chain(uncopied).collect::<Vec<_>>();
    let key = (proptest::sample::select(prefixes), 0..2_u8);
    let key = key.prop_map(|(prefix, last)| [prefix, &[last]].concat());
    let expiry = proptest::option::of(WITNESS_CLOCK_MS..WITNESS_CLOCK_MS + 3);
    btree_map(key, (0..2_u8, expiry), 0..6)
}

proptest! {
    #[test]
    fn exactly_the_differing_live_rows_are_found(own in rows(), other in rows(), by_key: bool) {
        let live = |rows: &Rows, key: &[u8]| {
            rows.get(key).copied().filter(|(_, at)| at.is_none_or(|at| at > WITNESS_CLOCK_MS))
        };
        let mut keys = copied_keys(&own, &other);
        keys.retain(|key| live(&own, key) != live(&other, key));

        let expected = keys.iter().map(|key| RowDigest::hash_key(key)).collect();
        prop_assert_eq!(compare_all(&own, &other, by_key), (expected, 1));
    }
}

#[test]
fn large_selection_is_compared_in_pages() {
    assert!(copied_prefixes().is_sorted(), "pages resume in key order");

    let key = |number: usize| [&[DOCUMENT][..], &number.to_be_bytes()].concat();
    let witnessed: Rows = (0..PAGE_ROWS_MAX + 2).map(|number| (key(number), (0, None))).collect();
    let mut own = witnessed.clone();
    own.remove(&key(PAGE_ROWS_MAX));

    for by_key in [false, true] {
        let missing = BTreeSet::from([RowDigest::hash_key(&key(PAGE_ROWS_MAX))]);
        assert_eq!(compare_all(&own, &witnessed, by_key), (missing, 2));
    }
}
