//! Tests the index rows and the limits of cluster version 5, and the upgrade to them.

use std::fmt::Write as _;

use kvstore_core::command::encode_proposal_with;
use kvstore_json::SORT_KEY_OVERFLOW;
use serde_json::json;

use super::*;

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/indexes-2.txt");

impl Shard {
    /// Returns a shard with `count` building indexes of the same `fields`.
    fn with_indexes(count: u64, fields: &[&str]) -> Self {
        let shard = Self(Self::new().0, EntryRules::Version5);
        shard.apply(IndexCommand::SetCatalog(catalog(count, fields)));
        shard
    }

    fn next_backfill(&self, keys: &[&str]) {
        self.backfill(&self.index().step_cursor().expect("building"), keys);
    }

    /// Applies `change`, and returns the numbers of entries that it puts and deletes.
    fn changed_entries(&self, change: Change) -> (usize, usize) {
        use kvstore_storage::engine::Operation::{Delete, Put};

        let batch = self.write_entry(&[change.into()]).batch;
        let puts = batch
            .operations()
            .filter(|it| matches!(it, Put { key, .. } if key.starts_with(&ENTRY)));
        let deletes = batch
            .operations()
            .filter(|it| matches!(it, Delete { key, .. } if key.starts_with(&ENTRY)));
        (puts.count(), deletes.count())
    }

    fn commit(&self, prepared: Outcome) {
        let Outcome::TxnStep(result) = prepared else { panic!("{prepared:?}") };
        let TxnStepResult::Prepared { vote, .. } = *result else { panic!("{result:?}") };
        let decided = Some(CommitDecision { succeeded: true, vote, positions: Vec::new() });
        self.apply(Change::txn_step(TxnStep::Finish { id: TxnId(1), decided }));
    }
}

fn catalog(count: u64, fields: &[&str]) -> IndexCatalog {
    let indexes = (1..=count).map(|id| (id, define("", fields, None))).collect();
    IndexCatalog { generation: count, indexes }
}

fn numbers(count: usize) -> String {
    json!((0..count).collect::<Vec<_>>()).to_string()
}

/// Returns a key for which an array of four numbers has almost the largest allowed rows.
fn long_key(number: usize) -> String {
    format!("{number:04000}")
}

#[test]
fn format_matches_its_fixture() {
    let partition = Some(KeyGroups { delimiter: '/', segments: 2 });
    let plain = define("t/", &["/a"], None);
    let indexes = [
        (1, Arc::clone(&plain)),
        (2, define("t/", &["/a", "-nocase(/b)"], partition)),
        (3, define("t/", &["nocase(each(/c))", "/a"], None)),
    ];
    let step =
        Backfill { id: 2, cursor: b"\xfft/".into(), keys: vec![key("t/x/1")], is_last: false };
    let commands: [Command; 4] = [
        IndexCommand::SetCatalog(IndexCatalog { generation: 3, indexes: indexes.into() }).into(),
        put("t/x/1", r#"{"a":{"k":1},"b":"Straße","c":["X","x",[2]]}"#).into(),
        put("t/x/2", &format!(r#"{{"a":7,"c":{}}}"#, numbers(129))).into(),
        IndexCommand::Backfill(step).into(),
    ];

    let mut shard = Shard::new();
    shard.apply(only(1, plain));
    shard.next_backfill(&[]);
    shard.1 = EntryRules::Version5;

    let mut actual = String::new();
    for command in commands {
        let entry =
            encode_proposal_with(Timestamp::from_millis(0), shard.1, [&command].into_iter());
        writeln!(actual, "entry {}", entry.bytes().escape_ascii()).expect("writes");
        shard.apply_all(&decode_proposal(&entry).expect("decodes").1);
    }
    for (key, value) in shard.rows() {
        writeln!(actual, "row {} = \"{}\"", key.escape_ascii(), value.escape_ascii())
            .expect("writes");
    }

    let expected = std::fs::read_to_string(FIXTURE).expect("the fixture exists");
    assert!(actual == expected, "the format differs from its fixture:\n{actual}");
}

#[test]
fn write_changes_only_the_entries_that_differ() {
    let shard = Shard::with_indexes(1, &["each()"]);
    shard.next_backfill(&[]);

    for (json, expected) in [
        ("[0,1,1.0,2]", (3, 0)),
        ("[2,1,0]", (0, 0)),
        ("[0,1,3]", (1, 1)),
        (&numbers(ELEMENTS_MAX), (ELEMENTS_MAX - 3, 0)),
        (&numbers(ELEMENTS_MAX + 1), (1, ELEMENTS_MAX)),
        (&numbers(10_000), (0, 0)),
        ("[]", (0, 1)),
        (r#"{"a":1}"#, (0, 0)),
    ] {
        assert_eq!(shard.changed_entries(put("k", json)), expected, "{json}");
        shard.assert_intact();
    }
    assert_eq!(shard.rows().len(), 1);
}

#[test]
fn array_overflows_once_its_rows_are_too_large() {
    let shard = Shard::with_indexes(1, &["each()"]);
    assert_eq!(shard.changed_entries(put(&long_key(0), &numbers(4))), (4, 0));
    assert_eq!(shard.changed_entries(put(&long_key(0), &numbers(5))), (1, 4));
    assert_eq!(shard.rows()[2].1, [SORT_KEY_OVERFLOW]);
}

#[test]
fn audit_finds_missing_and_stale_entries() {
    for bug in [Bug::MissingOverflowEntry, Bug::MissingHashedEntry, Bug::StaleElementEntry] {
        let shard = Shard::with_indexes(1, &["each()", ""]);
        shard.next_backfill(&[]);
        shard.apply(put("k", "[-1]"));

        injected_bugs::with(bug, || shard.apply(put("k", &numbers(200))));
        assert_eq!(IndexAudit::of(&*shard.0).len(), 1, "{bug:?}");
    }
}

#[test]
fn upgrade_adds_hashed_entries_while_the_index_stays_ready() {
    let create = only(1, define("", &[""], None));
    let mut shard = Shard::new();
    shard.apply(create.clone());
    shard.next_backfill(&[]);
    assert_eq!(shard.changed_entries(put("a", "{}")), (1, 0));
    assert_eq!(shard.changed_entries(put("b", "[]")), (1, 0));

    shard.1 = EntryRules::Version5;
    shard.apply(create.clone());
    assert_eq!(shard.changed_entries(put("b", "[1]")), (1, 0));
    // A delayed duplicate of the first build's step lists neither key.
    shard.backfill(b"", &[]);
    assert!(shard.index().is_ready() && !shard.index().has_hashes());

    shard.next_backfill(&["a", "b"]);
    assert_eq!(shard.rows().len(), 1 + 2 * 3);
    for rules in [EntryRules::Version4, EntryRules::Version5] {
        shard.1 = rules;
        shard.apply(create.clone());
        assert!(shard.index().has_hashes());
        shard.assert_intact();
    }
}

#[test]
fn backfill_step_is_bounded_by_the_rows_that_it_writes() {
    let shard = Shard::new();
    let keys: Vec<_> = (0..100).map(long_key).collect();
    for key in &keys {
        shard.apply(put(key, &numbers(4)));
    }

    shard.apply(only(1, define("", &["each()"], None)));
    shard.next_backfill(&keys.iter().map(String::as_str).collect::<Vec<_>>());
    assert!((50..55).contains(&shard.index().documents));
}

#[test]
fn prepare_reserves_the_actual_rows() {
    let shard = Shard::with_indexes(8, &["/a", "/b", "/c", "/d"]);
    shard.commit(shard.apply(prepare(6_000, "1")));
    assert_eq!(shard.rows().len(), 1 + 6_000 * 8 * 2);

    let shard = Shard::with_indexes(8, &["each(/a)", "/b"]);
    let json = json!({ "a": (0..28).collect::<Vec<_>>(), "b": "x".repeat(250) });
    let effect = shard.write_entry(&[prepare(1_200, &json.to_string()).into()]);
    assert_eq!(effect.limit, Some(EntryLimit::Writes));
}

#[test]
fn element_indexes_wait_for_a_very_large_transaction() {
    let shard = Shard::new();
    let create = Command::from(IndexCommand::SetCatalog(catalog(8, &["each()"])));

    let prepared = shard.apply_all(&[prepare(2_100, "1").into(), create.clone()]).remove(0);
    shard.apply(create.clone());
    assert_eq!(shard.rows(), []);

    shard.commit(prepared);
    shard.apply(create);
    assert_eq!(shard.rows().len(), 1);
}

#[test]
fn plain_writes_that_were_batched_before_an_index_existed_are_not_deferred() {
    let shard = Shard::with_indexes(8, &["each()"]);
    let puts: Vec<_> = (0..900).map(|number| put(&long_key(number), "[0,1,2,3]").into()).collect();

    let effect = shard.write_entry(&puts);
    assert!(effect.batch.size_bytes() > kvstore_storage::engine::BATCH_BYTES_MAX);
    assert!(effect.outcomes.iter().all(|outcome| matches!(outcome, Outcome::Put { .. })));
}

#[test]
fn costs_cover_the_rows_of_a_write() {
    for fields in [["each(/a)", "/b"], ["/a", "/b"]] {
        let shard = Shard::with_indexes(8, &fields);
        let own = ShardCatalog::read(&*shard.0).expect("reads").expect("a catalog");

        for letter in ["x", "y"] {
            let json = json!({ "a": (0..28).collect::<Vec<_>>(), "b": letter.repeat(250) });
            let command = Command::from(put("k", &json.to_string()));
            let written = shard.write_entry(std::slice::from_ref(&command)).batch.size_bytes();

            assert!(written <= cost::estimate(&command, &own));
            assert!(written <= cost::worst_case(&command, &own.definitions()));
            assert!((written..2 * written).contains(&cost::measure(&command, &own)));
        }
    }
}

#[test]
fn hashes_do_not_reject_a_batch_that_fits_the_released_parse_limit() {
    let shard = Shard::with_indexes(8, &["/a", "/b", "/c", "/d"]);
    let large = Value::Json(format!(r#"{{"a":{}}}"#, padded(1 << 20)).into());
    let entries = (0..5).map(|number| (key(&number.to_string()), large.clone())).collect();

    assert_eq!(
        shard.changed_entries(Change::PutMany { entries, ttl: None, part_of: None }),
        (5 * 8 * 2, 0)
    );
}
