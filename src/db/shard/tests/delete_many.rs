//! Tests of the bulk delete command.

use kvstore_core::command::ChangeLogUpdate;

use super::*;
use crate::state_machine::{Event, EventKind, decode_events};

fn delete_many(names: &[&str], upto: Option<Version>) -> Change {
    Change::DeleteMany { keys: names.iter().map(|name| key(name)).collect(), upto }
}

fn deleted(done: u32, deleted: u32, upto: Version) -> Outcome {
    Outcome::DeleteMany { done, deleted, upto }
}

#[test]
fn newer_values_survive_and_each_delete_has_a_version() {
    let bench = Bench::new();
    bench.run(Change::History(ChangeLogUpdate { is_whole: true, ..ChangeLogUpdate::default() }));
    let old = bench.run(put_many(&[("a", "1"), ("b", "1"), ("c", "1")]));
    assert_eq!(old, Outcome::PutMany { count: 3 });
    let first = bench.run(delete_many(&["a", "none"], None));
    assert_eq!(first, deleted(2, 1, Version(3)), "the last version before the command");
    assert_eq!((bench.put("a", "2"), bench.put("b", "2")), (Version(5), Version(6)));
    let next = bench.read_handle().next_change();
    let rest = delete_many(&["a", "b", "c", "c"], Some(Version(3)));
    assert_eq!(bench.run(rest.clone()), deleted(4, 1, Version(3)));
    assert_eq!(bench.run(rest), deleted(4, 0, Version(3)), "a repeat finds nothing");
    assert_eq!((bench.text("a"), bench.text("c")), (Some("2".to_owned()), None));
    let changes =
        bench.read_handle().changes(next, 1 << 20).expect("reads").expect("they are kept");
    let events: Vec<_> =
        changes.rows.iter().map(|row| decode_events(row).expect("events")).collect();
    let gone = Event { key: key("c"), version: Version(7), kind: EventKind::Deleted };
    assert_eq!(events, [vec![gone]], "a command that removes nothing leaves no row");
}

#[test]
fn retry_with_the_same_id_returns_the_first_outcome() {
    let mut bench = Bench::new();
    bench.put("a", "1");
    let command = with_id("x", delete_many(&["a", "b"], None));
    let first = bench.run(command.clone());
    bench.put("a", "2");
    bench.reopen();
    assert_eq!(bench.run(command), first);
    assert_eq!(bench.text("a").as_deref(), Some("2"), "it was written later");
    assert_eq!(bench.run(with_id("x", delete_many(&["a"], None))), Outcome::RequestIdReused);
}

#[test]
fn command_stops_after_some_bytes_of_values() {
    let bench = Bench::new();
    let names = ["a", "b", "c", "d", "e"];
    for name in names {
        bench.put(name, &"1".repeat(3 << 19));
    }
    assert_eq!(bench.run(delete_many(&names, None)), deleted(3, 3, Version(5)));
    assert_eq!(bench.run(delete_many(&names, None)), deleted(5, 2, Version(8)));
}

#[test]
fn expired_keys_are_not_counted() {
    let bench = Bench::new();
    bench.run(put_for("a", "1", 5));
    bench.put("b", "1");
    bench.clock.advance(Duration::from_secs(6));
    assert_eq!(bench.run(delete_many(&["a", "b"], None)), deleted(2, 1, Version(2)));
}
