//! Tests that large deletes succeed, and that the work of a read is proportional to its result.

use super::*;
use crate::state_machine::work::CHARGED;

/// Returns the bytes that `run` charges to work budgets.
fn charged(run: impl FnOnce()) -> usize {
    let before = CHARGED.get();
    run();
    CHARGED.get() - before
}

fn with_large_values(count: usize) -> Store {
    let mut store = Store::new();
    let value = Bytes::from(vec![7; 1 << 20]);
    for number in 0..count {
        store.apply([put(&format!("k{number:03}"), value.clone(), 0)]);
    }
    store
}

/// Returns a store with five keys, between which `holders` keys were created and deleted.
fn with_past_holders(holders: usize) -> Store {
    let mut store = Store::new();
    store.apply((0..holders).map(|number| put(&format!("{}/{number}", number % 5), "", 0)));
    store.apply([delete_all()]);
    store.apply((0..5).map(|number| put(&number.to_string(), "value", 0)));
    store
}

#[test]
fn large_delete_is_one_revision_whose_values_stay_readable_until_it_is_trimmed() {
    let mut store = with_large_values(25);
    let records = store.records(None).expect("reads");
    store.apply([delete_all()]);
    assert_eq!(store.bounds().revision(), 27);
    assert_eq!(store.records(None), Ok(Vec::new()));
    assert!(store.records(Some(26)).expect("reads") == records);

    let fits = store.bounds().keeps(&*store.engine, 27, Timestamp::BEGINNING, 25 << 20);
    assert!(!fits.expect("reads"), "detached values count toward the size of the history");

    let keys: Vec<_> = records.iter().map(|record| record.key.clone()).collect();
    let read = |store: &Store, at| read_detached(&*store.engine, at, &keys).expect("reads").result;
    assert_eq!(read(&store, 28), Err(EtcdError::FutureRevision));

    store.apply([put("later", "", 0), EtcdCommand::Compact(28).into()]);
    let Ok(EtcdResponse::Page { result, .. }) = read(&store, 27) else { panic!("no page") };
    assert!(result.records == records[..3]);

    while store.bounds().first < 28 {
        store.trim(28);
    }
    assert_eq!(read(&store, 27), Err(EtcdError::Compacted));
    assert_eq!((store.index_rows(), store.detached_rows()), (1, 0));
}

#[test]
fn delete_that_does_not_fit_into_a_batch_changes_nothing() {
    let mut store = with_large_values(129);

    assert_eq!(store.apply([delete_all()]), [Outcome::TooLarge]);
    assert_eq!(store.limit, Some(EntryLimit::Writes));
    assert_eq!(store.bounds().revision(), 130);
    assert_eq!((store.index_rows(), store.detached_rows()), (129, 0));
}

#[test]
fn delete_costs_the_same_however_often_its_keys_were_written() {
    let work = |writes: usize| {
        let mut store = Store::new();
        store.apply((0..20 * writes).map(|number| put(&(number % 20).to_string(), "value", 0)));
        charged(|| drop(store.apply([delete_all()])))
    };
    assert!(work(1) >= 20 * 64, "each deleted key is charged");
    assert_eq!(work(30), work(1));
}

#[test]
fn reads_of_recent_revisions_cost_the_same_however_many_keys_were_deleted() {
    let stores = [200, 2_000].map(with_past_holders);
    for (count_only, age) in [(false, 0), (true, 0), (false, 2), (true, 2)] {
        let [few, many] = stores.each_ref().map(|store| {
            let revision = Some(store.bounds().revision() - age);
            let query = RangeQuery { revision, count_only, ..RangeQuery::new(all()) };
            charged(|| assert_eq!(store.page(&query).expect("reads").0.count, 5 - age))
        });
        assert!(few > 0, "the read is charged");
        assert_eq!(few, many, "count only: {count_only}, age {age}");
    }
}

/// Replicas of release 0.4.0 must defer and reject the same commands.
#[test]
fn version_4_charges_for_every_index_row() {
    let mut store = Store { rules: EntryRules::Etcd, ..with_past_holders(200) };
    let count = EtcdOperation::Range(RangeQuery { count_only: true, ..RangeQuery::new(all()) });
    assert_eq!(charged(|| drop(store.apply([single(count)]))), (2 * 200 + 5) * 64);
}

#[test]
fn count_reads_at_most_one_large_value() {
    let store = with_large_values(5);
    let query = RangeQuery { count_only: true, ..RangeQuery::new(all()) };
    assert!(charged(|| drop(store.page(&query))) < 2 << 20);
}

#[test]
fn historical_list_reads_interleaved_changes_once() {
    for rules in [EntryRules::Etcd, EntryRules::Etcd5] {
        let mut store = Store { rules, ..Store::new() };
        store.apply((1..=4).map(grant));
        store.apply((0..400).map(|it| put(&format!("{it:03}"), format!("{it:2000}"), 1 + it % 4)));
        let records = store.records(None).expect("reads");

        let ids = (1..=4).filter_map(LeaseId::new);
        store.apply(ids.map(|id| EtcdCommand::Revoke { id, user: LeaseUser::Any }.into()));

        let work = charged(|| assert!(store.records(Some(401)).expect("reads") == records));
        assert!(work < 4 * 400 * 2_000, "{work} bytes with {rules:?}");
    }
}
