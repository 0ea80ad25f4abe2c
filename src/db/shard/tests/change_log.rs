//! Tests of a shard's change log.

use kvstore_core::command::ChangeLogUpdate;

use super::*;
use crate::shard::ChangeLogLimits;
use crate::state_machine::{Event, EventKind, decode_events};

const LIMITS: ChangeLogLimits = ChangeLogLimits { time: Duration::from_mins(10), bytes: 1 << 20 };

fn begin() -> Change {
    Change::History(ChangeLogUpdate { is_whole: true, ..ChangeLogUpdate::default() })
}

/// Returns the changes starting at number `from`, each with its events as text.
fn changes(bench: &Bench, from: u64) -> Option<Vec<String>> {
    let changes = bench.read_handle().changes(from, 1 << 20).expect("reads")?;
    let describe = |Event { key, version, kind }: Event| match kind {
        EventKind::Put { value, lives_ms } => {
            let value = String::from_utf8_lossy(value.bytes()).into_owned();
            let lives = lives_ms.map_or_default(|lives| format!(" for {lives}"));
            format!("{}={value}{lives} @{version}", key.as_str())
        }
        EventKind::PutLeased { .. } => unreachable!("these tests use no leases"),
        EventKind::Deleted => format!("{} deleted @{version}", key.as_str()),
        EventKind::Expired => format!("{} expired @{version}", key.as_str()),
    };
    let describe = |row: &Bytes| {
        let events = decode_events(row).expect("events").into_iter().map(describe);
        events.collect::<Vec<_>>().join(", ")
    };
    Some(changes.rows.iter().map(describe).collect())
}

#[test]
fn every_change_leaves_one_row_with_its_events() {
    let mut bench = Bench::new();
    bench.put("before", "0");
    assert_eq!((bench.read_handle().next_change(), changes(&bench, 1)), (0, None));
    bench.run(begin());
    assert_eq!(changes(&bench, 1), Some(vec![]));
    bench.put("a", "1");
    bench.run(put_if("a", "2", Version(7)));
    bench.run(delete("none"));
    bench.run(with_id("x", put_for("b", "2", 5)));
    bench.run(with_id("x", put_for("b", "2", 5)));
    bench.run(put_many(&[("c", "3"), ("a", "4")]));
    bench.run(delete("c"));
    let expected = ["a=1 @2", "b=2 for 5000 @3", "c=3 @4, a=4 @5", "c deleted @6"];
    assert_eq!(changes(&bench, 1).expect("all are kept"), expected);
    bench.reopen();
    assert_eq!(changes(&bench, 3).expect("they are kept"), expected[2..]);
    assert_eq!((changes(&bench, 5), changes(&bench, 6)), (Some(vec![]), None));
}

#[test]
fn keys_that_expire_leave_events_unless_replaced() {
    let bench = Bench::new();
    bench.run(put_for("old", "0", 4));
    bench.run(Change::History(ChangeLogUpdate::default()));
    assert_eq!(bench.read_handle().next_change(), 0, "the old key could expire without an event");
    wait(bench.shard().keep_history(LIMITS, async { None })).expect("backfills the expiry index");
    for name in ["a", "b", "c", "d"] {
        bench.run(put_for(name, "1", 5));
    }
    bench.run(put_for("b", "2", 9));
    bench.run(put("c", "2"));
    bench.run(delete("d"));
    let next = bench.read_handle().next_change();
    bench.clock.advance(Duration::from_millis(4_500));
    bench.run(Change::Tick);
    bench.clock.advance(Duration::from_secs(1));
    bench.run(put("a", "3"));
    let expected = ["old expired @1", "a expired @2", "a=3 @9"];
    assert_eq!(changes(&bench, next).expect("they are kept"), expected);
    bench.clock.advance(Duration::from_secs(4));
    bench.run(Change::Tick);
    assert_eq!(changes(&bench, next + 3).expect("it is kept"), ["b expired @6"]);
}

#[test]
fn keys_that_expire_together_take_several_entries() {
    let bench = Bench::new();
    bench.run(begin());
    for batch in 0..5 {
        let entries = (0..1_000).map(|number| (key(&format!("{batch}/{number}")), json("1")));
        let change =
            Change::PutMany { entries: entries.collect(), ttl: Some(seconds(5)), part_of: None };
        bench.run(change);
        bench.clock.advance(Duration::from_millis(1));
    }
    let next = bench.read_handle().next_change();
    bench.clock.advance(Duration::from_secs(6));
    let (mut ticks, mut expired) = (0, 0);
    while expired < 5_000 {
        assert!(ticks < 5, "{expired} have expired");
        bench.run(Change::Tick);
        ticks += 1;
        let rows = changes(&bench, next).expect("they are kept");
        expired = rows.iter().map(|row| row.matches("expired").count()).sum();
        assert_eq!(bench.text("4/7").is_some(), expired < 5_000, "hidden exactly with its event");
    }
    assert_eq!(ticks, 3, "2,000 at a time");
}

#[test]
fn feed_keeps_its_changes_up_to_four_times_the_size_limit() {
    let bench = Bench::new();
    let limits = ChangeLogLimits { bytes: 1_000, ..LIMITS };
    let keep = || wait(bench.shard().keep_history(limits, async { Some(3) })).expect("is done");
    let put = |count| (0..count).for_each(|_| _ = bench.put("a", &"3".repeat(100)));
    keep();
    keep();

    put(20);
    bench.clock.advance(Duration::from_hours(1));
    keep();
    assert!(changes(&bench, 2).is_none() && changes(&bench, 3).is_some());

    put(20);
    keep();
    assert!(changes(&bench, 3).is_none() && changes(&bench, 15).is_some());
}

#[test]
fn change_log_is_trimmed_by_age_and_by_size() {
    let bench = Bench::new();
    let keep = |limits| wait(bench.shard().keep_history(limits, async { None })).expect("is done");
    keep(LIMITS);
    keep(LIMITS);
    bench.put("a", "0");
    bench.put("a", "1");
    bench.clock.advance(Duration::from_mins(11));
    bench.put("a", "2");
    keep(LIMITS);
    assert!(changes(&bench, 1).is_some(), "the change is within the slack");
    bench.clock.advance(Duration::from_mins(1));
    keep(LIMITS);
    assert_eq!((changes(&bench, 1), changes(&bench, 2).map(|rows| rows.len())), (None, Some(2)));
    for _ in 0..20 {
        bench.put("a", &"3".repeat(100));
    }
    keep(ChangeLogLimits { bytes: 1_000, ..LIMITS });
    let next = bench.read_handle().next_change();
    assert_eq!(changes(&bench, next - 9), None);
    let kept = changes(&bench, next - 5).expect("the newest are kept");
    assert_eq!(kept.len(), 5);
    bench.clock.advance(Duration::from_hours(1));
    keep(LIMITS);
    assert_eq!(changes(&bench, next), Some(vec![]), "a quiet watcher stays at the end");
    assert!(changes(&bench, next - 1).is_some(), "the last change verifies tokens");
    assert_eq!(changes(&bench, next - 2), None);
}
