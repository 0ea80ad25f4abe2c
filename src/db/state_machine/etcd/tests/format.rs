//! Pins the stored format of etcd mode: its log entries, and the rows that they produce.

use std::fmt::Write as _;

use kvstore_core::command::encode_proposal_with;

use super::*;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures");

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
/// version and another fixture.
#[test]
fn log_entries_and_rows_match_the_fixture() {
    check_fixture("etcd-mode-1.txt", EntryRules::Etcd, commands());
}

#[test]
fn detached_values_match_the_fixture() {
    let expire = LeaseCommand::Expire {
        ids: vec![LeaseId::MIN],
        at: Timestamp::from_millis(1_005_000),
        serving_ms: 5_000,
    };
    let commands = vec![
        put("a", "short key", 0),
        put(&"b".repeat(32), "hashed key", 0),
        delete_all(),
        grant(1),
        put("c", "expires", 1),
        put("d", "", 1),
        Change::Lease(expire).into(),
    ];
    check_fixture("etcd-mode-2.txt", EntryRules::Etcd5, commands);
}

fn check_fixture(name: &str, rules: EntryRules, commands: Vec<Command>) {
    let mut store = Store { rules, ..Store::new() };
    let mut actual = String::new();
    for command in commands {
        if let Change::Lease(LeaseCommand::Expire { at, .. }) = command.change {
            store.now = at;
        }

        let entry = encode_proposal_with(store.now, rules, [&command].into_iter());
        writeln!(actual, "entry {}", entry.bytes().escape_ascii()).expect("writes");
        store.apply([command]);
    }

    let mut rows = store.engine.scan(KeyRange::ALL, Direction::Forward).expect("scans");
    while let Some(row) = rows.next().expect("reads") {
        let [key, value] = [row.key, row.value].map(<[u8]>::escape_ascii);
        writeln!(actual, "row {key} = \"{value}\"").expect("writes");
    }

    let expected =
        std::fs::read_to_string(format!("{FIXTURES}/{name}")).expect("the fixture exists");
    assert!(actual == expected, "the format differs from {name}:\n{actual}");
}
