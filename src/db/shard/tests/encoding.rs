//! Pins the bytes of a Put's engine batch and WAL record, so that the documented format stays
//! accurate.

use std::path::Path;

use kvstore_storage::engine::lsm::{LsmEnvironment, LsmOptions};
use kvstore_storage::engine::{Durability, Environment as _, WriteBatch};
use kvstore_storage::util::fs::FileSystem as _;
use kvstore_storage::util::fs::sim::SimFileSystem;

use super::*;
use crate::state_machine::{ShardHeader, apply_entry};

const TEXT: &str = r#"{"name": "John"}"#;

/// Returns the engine batch that a shard's first write produces.
fn batch(engine: &dyn StorageEngine) -> WriteBatch {
    let change = Change::Put {
        key: Key::new("user/1".to_owned()).expect("a key"),
        value: Value::Json(TEXT.into()),
        ttl: None,
        if_version: None,
    };
    let command = Command::from(change);
    let stamp = Timestamp::from_millis(1000);
    apply_entry(
        engine,
        &ShardHeader::default(),
        stamp,
        kvstore_core::command::EntryRules::Version4,
        [&command].into_iter(),
    )
    .expect("applies")
    .batch
}

#[test]
fn batch_and_wal_record_of_a_put_have_the_documented_bytes() {
    let fs = SimFileSystem::new(1);
    let options = LsmOptions { threads: 0, log_segment_bytes: 4096, ..LsmOptions::new(1) };
    let environment = LsmEnvironment::open(Arc::new(fs.clone()), "/lsm", options).expect("opens");
    let engine = environment.open("shard-0").expect("opens");
    let batch = batch(&*engine);
    let version = 1u64.to_le_bytes();
    let expected = [
        &1000u64.to_le_bytes()[..],
        b"\x01\x07\x19",
        b"\x01user/1",
        b"\x01",
        &version,
        TEXT.as_bytes(),
        b"\x01\x02\x08",
        b"\0v",
        &version,
    ]
    .concat();
    assert_eq!((batch.encoded(), expected.len()), (&expected[..], 56));

    engine.write(&batch, Durability::Sync).expect("writes");
    let segment = fs.open(Path::new("/lsm/wal/0000000001.wal")).expect("the first one");
    let mut record = [0; 96];
    // Skip the segment header and the segment's opening record.
    segment.read_exact_at(&mut record, 72).expect("it is there");
    let mut fields = Vec::new();
    fields.extend_from_slice(&64u32.to_le_bytes());
    fields.extend_from_slice(&1u32.to_le_bytes());
    // This field says how much of the segment was on disk when the record was appended. That depends
    // on the log's syncs, not on the encoding, so it is copied from the actual record.
    fields.extend_from_slice(&record[12..16]);
    fields.extend_from_slice(&1u64.to_le_bytes());
    fields.push(0x10);
    fields.extend_from_slice(&1u64.to_le_bytes());
    fields.extend_from_slice(batch.encoded());
    fields.resize(92, 0);
    assert_eq!(record[4..], fields);
}
