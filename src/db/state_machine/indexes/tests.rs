//! Tests the stored format of indexes, and the limits on their work. The determinism test audits the
//! rows after random commands of every kind.

mod version_5;

use kvstore_core::cluster::{IndexDefinition, KeyGroups};
use kvstore_core::command::{
    Change, Command, CommitDecision, EntryRules, Operation, Outcome, Prepare, Txn, TxnId, TxnStep,
    TxnStepResult, decode_proposal, encode_proposal,
};
use kvstore_core::types::{Key, ShardId, Value};
use kvstore_storage::engine::memory::MemoryEnvironment;
use kvstore_storage::engine::{Direction, Durability, Environment as _, KeyRange, StorageEngine};

use super::audit::IndexAudit;
use super::*;
use crate::state_machine::{EntryEffect, EntryLimit, ShardHeader, apply_entry};

struct Shard(Arc<dyn StorageEngine>, EntryRules);

impl Shard {
    fn new() -> Self {
        Self(MemoryEnvironment::new().open("shard").expect("succeeds"), EntryRules::Version4)
    }

    fn apply_all(&self, commands: &[Command]) -> Vec<Outcome> {
        self.write_entry(commands).outcomes
    }

    fn write_entry(&self, commands: &[Command]) -> EntryEffect {
        let head = ShardHeader::read(&*self.0).expect("succeeds");
        let now = Timestamp::from_millis(1_000);
        let effect = apply_entry(&*self.0, &head, now, self.1, commands.iter());
        let effect = effect.expect("succeeds");
        self.0.write(&effect.batch, Durability::None).expect("succeeds");
        effect
    }

    fn apply(&self, command: impl Into<Command>) -> Outcome {
        self.apply_all(&[command.into()]).remove(0)
    }

    /// Creates the maximum number of indexes over all keys, each with the maximum number of fields.
    fn create_largest_indexes(&self) {
        let all = (1..=8).map(|id| (id, define("", &["/a", "/b", "/c", "/d"], None)));
        self.apply(IndexCommand::SetCatalog(IndexCatalog {
            generation: 8,
            indexes: all.collect(),
        }));
    }

    fn index(&self) -> ShardIndex {
        ShardCatalog::read(&*self.0).expect("succeeds").expect("succeeds").indexes.remove(0)
    }

    fn backfill(&self, cursor: &[u8], keys: &[&str]) {
        let keys = keys.iter().map(|name| key(name)).collect();
        let step = Backfill { id: self.index().id, cursor: cursor.to_vec(), keys, is_last: true };
        self.apply(IndexCommand::Backfill(step));
    }

    fn rows(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let range = KeyRange::new(&rows::CATALOG, Some(&END));
        let mut scan = self.0.scan(range, Direction::Forward).expect("succeeds");
        std::iter::from_fn(|| {
            scan.next().expect("succeeds").map(|row| (row.key.into(), row.value.into()))
        })
        .collect()
    }

    fn assert_intact(&self) {
        assert_eq!(IndexAudit::of(&*self.0), []);
    }
}

fn define(prefix: &str, fields: &[&str], partition: Option<KeyGroups>) -> Arc<IndexDefinition> {
    let fields: Vec<_> = fields.iter().map(ToString::to_string).collect();
    Arc::new(IndexDefinition::new("i", prefix, &fields, partition).expect("succeeds"))
}

fn only(id: u64, definition: Arc<IndexDefinition>) -> IndexCommand {
    IndexCommand::SetCatalog(IndexCatalog { generation: id, indexes: [(id, definition)].into() })
}

fn key(name: &str) -> Key {
    Key::new(name.to_owned()).expect("succeeds")
}

fn put(name: &str, json: &str) -> Change {
    let value = Value::Json(json.to_owned().into());
    Change::Put { key: key(name), value, ttl: None, if_version: None }
}

fn padded(bytes: usize) -> String {
    format!(r#"{{"padding":"{}"}}"#, "x".repeat(bytes))
}

fn prepare(count: usize, json: &str) -> Change {
    let value = Value::Json(json.to_owned().into());
    let put =
        |number| Operation::Put { key: key(&format!("{number}")), value: value.clone(), ttl: None };
    let part = Txn { operations: (0..count).map(put).collect(), ..Txn::default() };
    let not_after = Timestamp::NEVER;
    let prepare = Prepare { id: TxnId(1), age: 1, home: ShardId(0), not_after, part };
    Change::txn_step(TxnStep::Prepare(prepare))
}

#[test]
fn stored_format_is_pinned() {
    let partition = Some(KeyGroups { delimiter: '/', segments: 2 });
    let create = Command::from(only(7, define("t/", &["/a", "/b"], partition)));
    let step = Backfill { id: 7, cursor: b"t/".into(), keys: vec![key("t/x/k")], is_last: false };
    let commands =
        [create, put("t/x/k", r#"{"b":"z"}"#).into(), IndexCommand::Backfill(step).into()];

    let entry = encode_proposal(Timestamp::from_millis(0), commands.iter());
    let encoded: [&[u8]; 4] = [
        b"\x01\0\0\0\0\0\0\0\0\x03",
        b"\x0b\0\x08\x01\x07\x01\x07\x01i\x02t/\x02\x02/a\x02/b\x02/",
        b"\x01\0\x05t/x/k\x01\x09{\"b\":\"z\"}",
        b"\x0b\0\x08\x02\x07\x02t/\0\x01\x05t/x/k",
    ];
    assert_eq!(entry.bytes()[..], encoded.concat());
    assert_eq!(decode_proposal(&entry).expect("succeeds").1, commands);

    let shard = Shard::new();
    shard.apply_all(&commands);
    let rows: [(&[u8], &[u8]); 3] = [
        (b"\0w", b"\x07\x01\x07\x01i\x02t/\x02\x02/a\x02/b\x02/\x01\x01\x06t/x/k\0"),
        (b"\0x\0\0\0\0\0\0\0\x07x/\x01\x06{\0k", b"\x03"),
        (b"\0y\0\0\0\0\0\0\0\x07x/k", b"\x01\x06{\0"),
    ];
    assert_eq!(shard.rows(), rows.map(|(key, value)| (key.to_vec(), value.to_vec())));
}

#[test]
fn backfill_stops_at_its_byte_limit_and_ignores_outdated_steps() {
    let shard = Shard::new();
    for name in ["a", "b", "c"] {
        shard.apply(put(name, &padded(BACKFILL_BYTES_MAX / 2)));
    }
    shard.apply(only(1, define("", &["/n"], None)));

    for _ in 0..2 {
        shard.backfill(b"", &["a", "b", "c"]);
        assert_eq!((shard.index().cursor, shard.index().documents), (Some(b"b\0".into()), 2));
    }

    shard.backfill(b"b\0", &["c"]);
    assert!(shard.index().is_ready());
    shard.assert_intact();
}

#[test]
fn older_catalog_is_ignored_and_a_drop_removes_all_rows() {
    let shard = Shard::new();
    shard.apply(only(2, define("", &["/n"], None)));
    shard.apply(put("a", "{}"));

    shard.apply(only(1, define("", &["/m"], None)));
    assert_eq!((shard.index().id, shard.rows().len()), (2, 3));

    shard.apply(IndexCommand::SetCatalog(IndexCatalog { generation: 3, ..Default::default() }));
    assert_eq!(shard.rows().len(), 1);
}

#[test]
fn write_that_needs_too_much_index_work_changes_nothing() {
    let shard = Shard::new();
    shard.create_largest_indexes();

    let large = Value::Json(padded(1 << 20).into());
    let parses_much = (0..9).map(|number| (key(&format!("{number}")), large.clone())).collect();
    let long_key = |number| (key(&format!("{number:04096}")), Value::Json("1".into()));
    let writes_much = (0..2_100).map(long_key).collect();

    for (entries, limit) in [(parses_much, EntryLimit::Indexing), (writes_much, EntryLimit::Writes)]
    {
        let effect =
            shard.write_entry(&[Change::PutMany { entries, ttl: None, part_of: None }.into()]);
        assert_eq!(effect.outcomes, [Outcome::TooLarge]);
        assert_eq!(effect.limit, Some(limit));
    }
    assert_eq!(shard.apply(prepare(9, &padded(1 << 20))), Outcome::TooLarge);
    assert_eq!(shard.apply(prepare(6_000, "1")), Outcome::TooLarge);
    assert_eq!(shard.rows().len(), 1);
}

#[test]
fn prepared_transaction_is_indexed_even_beyond_the_limits() {
    let shard = Shard::new();
    let Outcome::TxnStep(result) = shard.apply(prepare(10, &padded(1 << 20))) else { panic!() };
    let TxnStepResult::Prepared { vote, .. } = *result else { panic!("{result:?}") };
    shard.create_largest_indexes();

    let decided = Some(CommitDecision { succeeded: true, vote, positions: Vec::new() });
    let finish = Change::txn_step(TxnStep::Finish { id: TxnId(1), decided });
    assert_eq!(shard.apply(finish), Outcome::TxnStep(Box::new(TxnStepResult::Done)));
    assert_eq!(shard.rows().len(), 1 + 10 * 8 * 2);
}

#[test]
fn largest_batch_of_plain_writes_is_not_deferred() {
    let shard = Shard::new();
    shard.create_largest_indexes();

    for letter in ["x", "y"] {
        let field = letter.repeat(260);
        let json = format!(r#"{{"a":"{field}","b":"{field}","c":"{field}","d":"{field}"}}"#);
        let mut bytes = 0;
        let puts = (0..).map(|number| Command::from(put(&format!("{number:0900}"), &json)));
        let batch = puts.take_while(|command| {
            bytes += cost::worst_case(command, &IndexCatalog::default());
            bytes <= cost::BATCHED_BYTES_MAX
        });

        let outcomes = shard.apply_all(&batch.collect::<Vec<_>>());
        assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Put { .. })));
    }
}
