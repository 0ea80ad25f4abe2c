//! Tests of etcd mode's limits, leases, native writes and restores. `model.rs` tests the semantics
//! of its commands and reads.

mod commands;
mod format;
mod model;
mod replay;
mod work;

use std::sync::Arc;

use bytes::Bytes;
use kvstore_core::command::etcd::{
    Comparison, EtcdOperation, EtcdPut, EtcdRead, KeySpan, Operand, PutLease, RangeQuery,
    RangeResult,
};
use kvstore_core::command::{
    ChangeLogUpdate, Command, CopiedRow, EntryRules, LeaseCommand, Split, TtlSeconds,
    decode_outcomes, decode_proposal, encode_outcomes, encode_proposal_with,
};
use kvstore_storage::engine::memory::MemoryEnvironment;
use kvstore_storage::engine::{Direction, Durability, Environment as _, KeyRange, StorageEngine};
use kvstore_storage::util::coding::Cursor;
use kvstore_storage::util::time::Timestamp;

pub(crate) use self::commands::EtcdGenerator;
use super::index::{INDEX, INDEX_END};
use super::*;
use crate::state_machine::record::{document_key, revised_row};
use crate::state_machine::{
    ChangeLogBounds, EntryLimit, EventKind, ShardHeader, apply_entry, decode_events, read_changes,
};

/// A shard in etcd mode. Commands, reads and outcomes pass through their encodings.
struct Store {
    engine: Arc<dyn StorageEngine>,
    now: Timestamp,
    rules: EntryRules,
    /// The limit that the last entry exceeded.
    limit: Option<EntryLimit>,
}

impl Store {
    fn new() -> Self {
        let engine = MemoryEnvironment::new().open("shard").expect("opens");
        let mut store = Self {
            engine,
            now: Timestamp::from_millis(1_000_000),
            rules: EntryRules::Etcd5,
            limit: None,
        };
        store.apply([Change::Tick.into()]);
        store
    }

    fn apply(&mut self, commands: impl IntoIterator<Item = Command>) -> Vec<Outcome> {
        let commands: Vec<_> = commands.into_iter().collect();
        let proposal = encode_proposal_with(self.now, self.rules, commands.iter());
        let (stamp, commands) = decode_proposal(&proposal).expect("decodes");

        let head = ShardHeader::read(&*self.engine).expect("reads");
        let effect =
            apply_entry(&*self.engine, &head, stamp, EntryRules::of(&proposal), commands.iter())
                .expect("applies");
        self.engine.write(&effect.batch, Durability::None).expect("writes");
        self.limit = effect.limit;
        decode_outcomes(&encode_outcomes(&effect.outcomes)).expect("decodes")
    }

    fn trim(&mut self, from: Revision) {
        self.apply(
            [Change::History(ChangeLogUpdate { from, ..ChangeLogUpdate::default() }).into()],
        );
    }

    fn page(&self, query: &RangeQuery) -> Verdict<(RangeResult, Option<Key>)> {
        let mut bytes = Vec::new();
        EtcdRead::Page { query: query.clone(), is_continuation: false }.put(&mut bytes);
        let read = EtcdRead::read(&mut Cursor::new(&bytes)).expect("decodes");

        bytes.clear();
        read_etcd(&*self.engine, &read).expect("reads").put(&mut bytes);
        match EtcdOutcome::read(None, &mut Cursor::new(&bytes)).expect("decodes").result? {
            EtcdResponse::Page { result, resume } => Ok((result, resume)),
            other => panic!("{other:?}"),
        }
    }

    /// Reads a page, and counts the keys beyond its limit as the router does.
    fn counted_page(&self, query: &RangeQuery) -> Verdict<RangeResult> {
        let (mut result, resume) = self.page(query)?;
        if let (Some(key), KeySpan::Range { end, .. }) = (resume, query.span.clone()) {
            assert!(result.more, "only the limit ends a small page");
            let span = KeySpan::Range { start: key.as_bytes().to_vec(), end };
            result.count +=
                self.page(&RangeQuery { span, count_only: true, ..query.clone() })?.0.count;
        }
        Ok(result)
    }

    fn records(&self, revision: Option<Revision>) -> Verdict<Vec<Record>> {
        Ok(self.page(&RangeQuery { revision, ..RangeQuery::new(all()) })?.0.records)
    }

    fn bounds(&self) -> ChangeLogBounds {
        ChangeLogBounds::read(&*self.engine).expect("reads").expect("a change log")
    }

    fn index_rows(&self) -> usize {
        self.count_rows(&INDEX, &INDEX_END)
    }

    fn detached_rows(&self) -> usize {
        self.count_rows(&detached::row_key(0, &[]), &detached::row_key(Revision::MAX, &[]))
    }

    fn count_rows(&self, start: &[u8], end: &[u8]) -> usize {
        let mut rows =
            self.engine.scan(KeyRange::new(start, Some(end)), Direction::Forward).expect("scans");
        std::iter::from_fn(|| rows.next().expect("reads").map(drop)).count()
    }
}

fn key(text: &str) -> Key {
    Key::new(text.to_owned()).expect("a key")
}

fn all() -> KeySpan {
    KeySpan::from_etcd(&[0], &[0])
}

fn single(operation: EtcdOperation) -> Command {
    EtcdCommand::Txn { txn: EtcdTxn::of(operation), user: LeaseUser::Any }.into()
}

fn put(name: &str, value: impl Into<Bytes>, lease: u64) -> Command {
    let lease = LeaseId::new(lease).map_or(PutLease::Detach, PutLease::Attach);
    let value = Some(Value::Raw(value.into()));
    single(EtcdOperation::Put(EtcdPut { key: key(name), value, lease, returns_previous: false }))
}

fn delete_all() -> Command {
    single(EtcdOperation::Delete { span: all(), returns_previous: false })
}

fn grant(id: u64) -> Command {
    let id = LeaseId::new(id).expect("not 0");
    EtcdCommand::Grant { id, ttl: TtlSeconds::MIN, owner: String::new(), leases_max: 10 }.into()
}

#[test]
fn version_4_rejects_a_revision_whose_previous_values_do_not_fit_into_a_change() {
    let mut store = Store { rules: EntryRules::Etcd, ..Store::new() };
    let value = Bytes::from(vec![7; 1 << 20]);
    store.apply((0..25).map(|number| put(&format!("k{number}"), value.clone(), 0)));

    let entries =
        (0..25).map(|number| (key(&format!("k{number}")), Value::Raw(Bytes::new()))).collect();
    for command in [delete_all(), Change::PutMany { entries, ttl: None, part_of: None }.into()] {
        assert_eq!(store.apply([command]), [Outcome::TooLarge]);
        assert_eq!(store.limit, Some(EntryLimit::Revision));
        assert_eq!(store.bounds().revision(), 26);
        assert_eq!(store.index_rows(), 25);
    }
}

#[test]
fn small_transaction_cannot_return_unbounded_data() {
    let mut store = Store::new();
    store.apply([put("large", vec![7; 1 << 20], 0)]);

    let success = vec![EtcdOperation::Range(RangeQuery::new(all())); 128];
    let txn = EtcdTxn { success, ..EtcdTxn::default() };
    let outcome = read_etcd(&*store.engine, &EtcdRead::Txn(txn.clone())).expect("reads");
    assert_eq!(outcome.result, Err(EtcdError::TooLarge));
    assert_eq!(
        store.apply([EtcdCommand::Txn { txn, user: LeaseUser::Any }.into()]),
        [Outcome::TooLarge]
    );
    assert_eq!(store.limit, Some(EntryLimit::Response));
}

#[test]
fn page_ends_at_its_size_limit_and_names_the_next_key() {
    let mut store = Store::new();
    let value = Bytes::from(vec![7; 1 << 20]);
    store.apply((0..6).map(|number| put(&format!("k{number}"), value.clone(), 0)));

    let (page, resume) = store.page(&RangeQuery::new(all())).expect("reads");
    assert_eq!((page.records.len(), page.count, resume), (4, 4, Some(key("k4"))));
}

#[test]
fn scan_seeks_past_a_key_with_many_revisions() {
    let mut store = Store::new();
    store.apply([put("a", "first", 0), put("hot\0", "neighbour", 0)]);
    store.apply((0..200).map(|number| put("hot", number.to_string(), 0)));

    for (revision, expected) in [(None, "199"), (Some(4), "0"), (Some(104), "100")] {
        let records = store.records(revision).expect("reads");
        let values: Vec<_> = records.iter().map(|record| record.value.bytes()).collect();
        assert_eq!(values, ["first", expected, "neighbour"]);
    }
}

#[test]
fn leases_that_expire_together_get_their_own_revisions() {
    let mut store = Store::new();
    store.apply([grant(1), grant(2), put("a", "", 1), put("b", "", 1), put("c", "", 2)]);

    store.now = store.now.saturating_add(std::time::Duration::from_secs(5));
    let ids = vec![LeaseId::MIN, LeaseId::MIN.saturating_add(1)];
    store.apply([
        Change::Lease(LeaseCommand::Expire { ids, at: store.now, serving_ms: 5_000 }).into()
    ]);

    let changes = read_changes(&*store.engine, 5, usize::MAX).expect("reads").expect("retained");
    let events = changes.rows.iter().map(|row| decode_events(row).expect("decodes"));
    let events: Vec<Vec<_>> = events
        .map(|events| events.into_iter().map(|it| (it.key, it.version.0, it.kind)).collect())
        .collect();
    let expired = |name, version| (key(name), version, EventKind::Expired);
    assert_eq!(events, [vec![expired("a", 2), expired("b", 3)], vec![expired("c", 4)]]);
}

#[test]
fn late_release_spares_a_lease_that_reuses_the_id() {
    let mut store = Store::new();
    let id = LeaseId::MIN;
    store.apply([
        grant(1),
        EtcdCommand::Revoke { id, user: LeaseUser::Any }.into(),
        grant(1),
        put("k", "", 1),
    ]);

    store.apply([Change::Lease(LeaseCommand::Release { ids: vec![id], is_revoked: true }).into()]);
    assert_eq!(store.records(None).expect("reads").len(), 1);
}

#[test]
fn native_writes_get_revisions_unless_etcd_cannot_express_them() {
    let mut store = Store::new();
    let value = Value::Json("1".into());
    let native = |name, ttl| {
        Command::from(Change::Put { key: key(name), value: value.clone(), ttl, if_version: None })
    };
    let rejected = |error| Outcome::from(EtcdOutcome { revision: 3, result: Err(error) });

    let entries = vec![(key("a"), value.clone()), (key("é"), value.clone())];
    let batch = Change::PutMany { entries, ttl: None, part_of: None }.into();
    let outcomes =
        store.apply([native("a", None), batch, native("b", TtlSeconds::new(1)), native("€", None)]);
    let expected = [
        Outcome::Put { version: Version(2) },
        Outcome::PutMany { count: 2 },
        rejected(EtcdError::TtlUnsupported),
        rejected(EtcdError::KeyUnsupported),
    ];
    assert_eq!(outcomes, expected);

    let records = store.records(None).expect("reads");
    let metas: Vec<_> = records
        .iter()
        .map(|it| (it.meta.create_revision, it.meta.mod_revision, it.meta.writes))
        .collect();
    assert_eq!(metas, [(2, 3, 2), (3, 3, 1)]);
}

#[test]
fn restore_keeps_metadata_and_compacts_earlier_revisions() {
    let mut store = Store::new();
    store.apply([put("a", "", 0), put("b", "", 0), delete_all(), put("old", "", 0)]);
    assert_eq!(store.detached_rows(), 2);

    let record = |mod_revision| Record {
        key: key("k"),
        value: Value::Raw("v".into()),
        meta: RecordMeta { create_revision: 5, mod_revision, writes: 3, lease: None },
    };
    let rows = |number, record: Record| {
        let key = Bytes::copy_from_slice(&document_key(record.key.as_bytes()));
        let value = Some(revised_row(&record.value, &record.meta).into());
        Split::Rows { attempt: 1, number, rows: vec![CopiedRow { key, value, lives_ms: None }] }
    };
    let serve = Split::Serve { attempt: 1, last_version: Version(50) };
    for step in [Split::Receive { attempt: 1 }, rows(0, record(20)), rows(1, record(30)), serve] {
        assert_eq!(store.apply([Change::Split(step).into()]), [Outcome::Split { done: true }]);
    }
    assert_eq!((store.index_rows(), store.detached_rows()), (1, 0));

    store.apply([put("k", "new", 0)]);
    assert_eq!(store.records(Some(49)), Err(EtcdError::Compacted));
    assert_eq!(store.records(Some(50)), Ok(vec![record(30)]));
    assert_eq!(
        store.records(None).expect("reads")[0].meta,
        RecordMeta { writes: 4, ..record(51).meta }
    );
}

#[test]
fn shard_with_data_never_enters_the_mode() {
    let engine = MemoryEnvironment::new().open("shard").expect("opens");
    let mut store =
        Store { engine, now: Timestamp::from_millis(1), rules: EntryRules::Etcd5, limit: None };
    let native = Command::from(Change::Put {
        key: key("k"),
        value: Value::Raw(Bytes::new()),
        ttl: None,
        if_version: None,
    });
    let effect = apply_entry(
        &*store.engine,
        &ShardHeader::default(),
        store.now,
        EntryRules::Version4,
        [native].iter(),
    );
    store.engine.write(&effect.expect("applies").batch, Durability::None).expect("writes");

    let rejected = EtcdOutcome { revision: 0, result: Err(EtcdError::NotInEtcdMode) };
    assert_eq!(store.apply([put("k", "", 0)]), [rejected.into()]);
}
