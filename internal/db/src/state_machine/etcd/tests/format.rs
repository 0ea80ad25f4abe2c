//! Pins the stored format of etcd mode: its log entries, and the rows that they produce.

use std::fmt::Write as _;

use super::*;
use crate::command::encode_proposal_with;

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/etcd-mode-1.txt");

/// Returns a command of each kind, including a key that is not ASCII and a key that is overwritten.
fn commands() -> Vec<Command> {
    let comparison = Comparison {
        span: KeySpan::One(key("a")),
        operand: Operand::ModRevision(3),
        expected: std::cmp::Ordering::Equal,
        is_negated: false,
    };
    let txn = EtcdTxn {
        comparisons: vec![comparison],
        success: vec![EtcdOperation::Delete {
            span: KeySpan::One(key("a")),
            returns_previous: true,
        }],
        failure: vec![EtcdOperation::Range(RangeQuery::new(all()))],
    };

    vec![
        put("a", "first", 0),
        put("a", "second", 0),
        grant(7),
        grant(8),
        put("\u{ff}", "leased", 7),
        put("b", "revoked", 8),
        EtcdCommand::Txn { txn, user: LeaseUser::Any }.into(),
        EtcdCommand::Revoke { id: LeaseId::new(8).expect("not 0"), user: LeaseUser::Any }.into(),
        EtcdCommand::Compact(3).into(),
    ]
}

/// A difference makes stored data unreadable or lets replicas diverge, so it needs a new cluster
/// version and a second fixture.
#[test]
fn log_entries_and_rows_match_the_fixture() {
    let mut store = Store::new();
    let mut actual = String::new();
    for command in commands() {
        let entry = encode_proposal_with(store.now, EntryRules::Etcd, [&command].into_iter());
        writeln!(actual, "entry {}", entry.bytes().escape_ascii()).expect("writes");
        store.apply([command]);
    }

    let mut rows = store.engine.scan(KeyRange::ALL, Direction::Forward).expect("scans");
    while let Some(row) = rows.next().expect("reads") {
        let [key, value] = [row.key, row.value].map(<[u8]>::escape_ascii);
        writeln!(actual, "row {key} = \"{value}\"").expect("writes");
    }

    let expected = std::fs::read_to_string(FIXTURE).expect("the fixture exists");
    assert!(actual == expected, "the format differs from {FIXTURE}:\n{actual}");
}
