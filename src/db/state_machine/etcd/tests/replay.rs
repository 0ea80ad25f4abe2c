//! Tests of the history that a migration replays.

use super::super::replay::{ReplayedWrite, replay_rows, staged_revisions};
use super::*;

/// Returns the record of a key that every revision from 10 writes.
fn record(revision: Revision) -> Record {
    let meta = RecordMeta {
        create_revision: 10,
        mod_revision: revision,
        writes: revision - 9,
        lease: None,
    };
    Record { key: key("k"), value: Value::Raw("v".into()), meta }
}

fn step(store: &mut Store, step: Split) -> bool {
    store.apply([Change::Split(step).into()]) == [Outcome::Split { done: true }]
}

fn send(store: &mut Store, rows: Vec<CopiedRow>) -> bool {
    let copying = ShardHeader::read(&*store.engine).expect("reads").copying().expect("an attempt");
    let number = copying.parts.expect("the shard receives");
    step(store, Split::Rows { attempt: copying.attempt, number, rows })
}

fn replay(store: &mut Store, revisions: &[Revision], bytes: u64) -> Option<(Revision, Revision)> {
    let writes: Vec<_> = revisions.iter().map(|it| ReplayedWrite::Put(record(*it))).collect();
    assert!(send(store, replay_rows(&writes, bytes)));
    staged_revisions(&*store.engine).expect("reads")
}

#[test]
fn history_is_hidden_until_the_shard_opens_and_can_start_over() {
    let mut store = Store::new();
    for attempt in 1..=2 {
        assert!(step(&mut store, Split::Receive { attempt }));
        assert_eq!(replay(&mut store, &[10, 11], u64::MAX), Some((9, 11)));
        assert_eq!(replay(&mut store, &[12, 14], u64::MAX), Some((9, 12)), "a gap ends the part");

        let changes = read_changes(&*store.engine, 2, usize::MAX).expect("reads");
        assert_eq!((store.bounds().revision(), changes.expect("the end").rows.len()), (1, 0));
    }

    assert!(step(&mut store, Split::Serve { attempt: 2, last_version: Version(12) }));
    assert_eq!(staged_revisions(&*store.engine).expect("reads"), None);
    assert_eq!(store.records(Some(8)), Err(EtcdError::Compacted));
    for revision in 10..=12 {
        assert_eq!(store.records(Some(revision)), Ok(vec![record(revision)]));
    }
}

#[test]
fn documents_are_copied_only_after_the_history_is_discarded() {
    let mut store = Store::new();
    assert!(step(&mut store, Split::Receive { attempt: 1 }));
    assert_eq!(replay(&mut store, &[11], u64::MAX), None, "the previous write is missing");
    assert_eq!(replay(&mut store, &[10, 11, 12], u64::MAX), Some((9, 12)));

    let key = Bytes::copy_from_slice(&document_key(b"k"));
    let deletion = vec![CopiedRow { key, value: None, lives_ms: None }];
    assert!(!send(&mut store, deletion.clone()));
    assert!(!step(&mut store, Split::Begin { attempt: 2 }));

    assert_eq!(replay(&mut store, &[13], 0), Some((12, 13)));
    assert_eq!(replay(&mut store, &[], 0), None);
    assert!(send(&mut store, deletion));
    assert_eq!(store.index_rows(), 0);
}

#[test]
fn second_restore_cannot_open_a_partly_loaded_shard_from_version_5() {
    for (rules, opens) in [(EntryRules::Etcd, true), (EntryRules::Etcd5, false)] {
        let mut store = Store { rules, ..Store::new() };
        assert!(step(&mut store, Split::Receive { attempt: 1 }));

        let Record { value, meta, .. } = record(10);
        let key = Bytes::copy_from_slice(&document_key(b"k"));
        let value = Some(revised_row(&value, &meta).into());
        assert!(send(&mut store, vec![CopiedRow { key, value, lives_ms: None }]));

        assert_eq!(step(&mut store, Split::Begin { attempt: 2 }), opens, "{rules:?}");
        let serve = Split::Serve { attempt: 1, last_version: Version(10) };
        assert_eq!(step(&mut store, serve), !opens, "{rules:?}");
    }
}

#[test]
fn format_of_a_replay_is_stable() {
    let rows = replay_rows(&[ReplayedWrite::Delete(key("k"), 7)], 258);
    let rows: Vec<_> = rows.iter().map(|row| (&row.key[..], row.value.as_deref())).collect();

    let events = [&[0; 16][..], b"\x08\x01k\x07\0\0"].concat();
    let expected = [
        (&b"\0h\0\0\0\0\0\0\0\0"[..], Some(&b"\x02\x01\0\0\0\0\0\0"[..])),
        (&b"\0h\0\0\0\0\0\0\0\x07"[..], Some(&events[..])),
    ];
    assert_eq!(rows, expected);
}
