//! Pins the encoding, the outcome and the stored row of each update and of the field and lease
//! conditions. Later releases replay these commands, so cases may be added but never changed.

use kvstore_core::command::{LeaseRef, LeaseUser, Operation, Predicate, Txn, Update};

use super::updates::{
    LEASE, Shard, add, command, equals, json, json_patch, key, merge, only, testing, touch, txn,
};
use super::*;
use crate::state_machine::read_changes;

/// Checks the bytes of a transaction, of its outcome, and of the key's row afterwards.
#[track_caller]
fn check(shard: &Shard, txn: Txn, encoded: &[u8], outcome: &[u8], row: &[u8]) {
    assert_eq!(txn.encode(), encoded, "the command");
    let Outcome::Txn(actual) = shard.apply(&[command(txn)]).remove(0) else { panic!("rejected") };
    let mut bytes = Vec::new();
    actual.put(&mut bytes);
    assert_eq!(bytes, outcome, "{actual:?}");
    let stored = shard.state.with_engine(|engine| engine.get(b"\x01k")).expect("reads");
    assert_eq!(stored.map_or_default(|stored| stored.value), row);
}

#[track_caller]
fn check_update(shard: &Shard, update: Update, encoded: &[u8], outcome: &[u8], row: &[u8]) {
    let encoded = [b"\x64\0\x01\x05\x01k\0", encoded, b"\0"].concat();
    check(shard, txn(update), &encoded, outcome, row);
}

#[test]
fn document_updates_never_change() {
    let shard = &Shard::new();
    check_update(shard, touch(5), b"\x01\x05", b"\0\x01\0\x03", b"");
    let row = b"\x01\x01\0\0\0\0\0\0\0{\"a\":1.0}";
    let encoded = b"\x04\x09{\"a\":1.0}\x01\x40";
    check_update(shard, merge(r#"{"a":1.0}"#, true), encoded, b"\x01\0\x01\x06\x01", row);
    check_update(shard, touch(5), b"\x01\x05", b"\x01\0\x01\x07\x01", row);
    let encoded = b"\0\x01\x01k\x04\x02/a\x03\x011\0\0";
    check(shard, testing(equals("/a", "1"), 1), encoded, b"\x01\0\0", row);

    let row = b"\x01\x02\0\0\0\0\0\0\0{\"a\":1.0,\"n\":1}";
    let encoded = b"\x06\x01\0\0\0\0\0\0\0\x07\x01\x02/n\x40";
    check_update(shard, add(Some("/n"), 7), encoded, b"\x01\0\x01\x05\x01\0\0\0\0\0\0\0\x02", row);

    let row = b"\x01\x03\0\0\0\0\0\0\0{\"n\":1}";
    let remove = r#"[{"op":"remove","path":"/a"}]"#;
    let encoded = [b"\x05\x1d", remove.as_bytes(), b"\0\x40"].concat();
    check_update(shard, json_patch(remove), &encoded, b"\x01\0\x01\x06\x03", row);
    check_update(shard, json_patch(remove), &encoded, b"\0\x01\0\x08\0\x01", row);
    let (if_version, update) = (Some(Version(2)), touch(0).into());
    let stale = only(Operation::Update { key: key(), if_version, update });
    check(shard, stale, b"\x64\0\x01\x05\x01k\x01\x02\x01\0\0", b"\0\x01\0\x07\x02\x03", row);

    let row = b"\x02\x04\0\0\0\0\0\0\0x";
    let replace = Update::Replace { value: Value::Raw("x".into()) };
    check_update(shard, replace, b"\x02\x02\x01x", b"\x01\0\x01\x01\x04", row);
    check_update(shard, json_patch(remove), &encoded, b"\0\x01\0\x04", row);
}

#[test]
fn replacements_of_a_missing_key_never_change() {
    let shard = &Shard::new();
    let creating = Update::Replace { value: json("1") };
    let strict = Update::ReplaceExisting { value: json("1") };
    assert_eq!(txn(strict.clone()).fingerprint_input(), txn(creating.clone()).fingerprint_input());

    check_update(shard, strict.clone(), b"\x07\x01\x011", b"\0\x01\0\x03", b"");
    let row = b"\x01\x01\0\0\0\0\0\0\x001";
    check_update(shard, creating, b"\x02\x01\x011", b"\x01\0\x01\x01\x01", row);
    let row = b"\x01\x02\0\0\0\0\0\0\x001";
    check_update(shard, strict, b"\x07\x01\x011", b"\x01\0\x01\x01\x02", row);
}

#[test]
fn leased_puts_never_change() {
    let shard = &Shard::new();
    let leased = |id, user: &str| {
        let lease = LeaseRef::new(id, LeaseUser::Named(user.to_owned()));
        Update::PutLeased { value: json("1"), lease }
    };
    let unknown = leased(LEASE.saturating_add(1), "ada");
    check_update(shard, unknown, b"\x03\x01\x011\x0a\x01\x03ada\0", b"\0\x01\0\x05", b"");
    let encoded = b"\x03\x01\x011\x09\x01\x03bob\0";
    check_update(shard, leased(LEASE, "bob"), encoded, b"\0\x01\0\x06", b"");
    let row = b"\x81\x01\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\x001";
    let encoded = b"\x03\x01\x011\x09\x01\x03ada\0";
    check_update(shard, leased(LEASE, "ada"), encoded, b"\x01\0\x01\x01\x01", row);
    let input = txn(leased(LEASE, "ada")).fingerprint_input();
    assert_eq!(input, b"\0\0\x01\x05\x01k\0\x03\x01\x011\x09\0");

    check(shard, testing(Predicate::Lease(LEASE), 1), b"\0\x01\x01k\x05\x09\0\0", b"\x01\0\0", row);
    let get = only(Operation::Get { key: key() });
    check(shard, get, b"\x64\0\x01\x03\x01k\0", b"\x01\0\x01\x08\x09\x01\0\x01\x011", row);
    let changes = shard.state.with_engine(|engine| read_changes(engine, 1, 1)).expect("reads");
    assert_eq!(&changes.expect("retained").rows[0][16..], b"\x05\x01k\x01\x09\x011");
}
