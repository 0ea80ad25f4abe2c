//! Tests of commands, applied individually and in group commits.

use kvstore_storage::engine::Durability;

use super::*;

fn stored(version: u64) -> Outcome {
    Outcome::Put { version: Version(version) }
}

#[test]
fn versions_grow_with_every_write_of_the_shard() {
    let bench = Bench::new();
    assert_eq!(bench.run(put("a", "1")), stored(1));
    assert_eq!(bench.run(put("b", "1")), stored(2));
    assert_eq!(bench.run(put("a", "2")), stored(3));
    assert_eq!(bench.run(put_many(&[("c", "1"), ("d", "1")])), Outcome::PutMany { count: 2 });
    assert_eq!((bench.version("c"), bench.version("d")), (Some(Version(4)), Some(Version(5))));
    // A delete consumes a version. A delete of a missing key and a rejected write do not.
    assert_eq!(bench.run(delete("b")), Outcome::Delete { deleted: true });
    assert_eq!(bench.run(delete("b")), Outcome::Delete { deleted: false });
    assert!(matches!(bench.run(put_if("a", "3", Version(1))), Outcome::Mismatch { .. }));
    assert_eq!(bench.run(put("b", "2")), stored(7));
    assert_eq!(bench.version("a"), Some(Version(3)));
    assert_eq!(bench.shard().status().expect("is open").last_version, Version(7));
}

#[test]
fn versions_continue_after_reopening() {
    let mut bench = Bench::new();
    bench.put("a", "1");
    bench.run(delete("a"));
    bench.reopen();
    assert_eq!(bench.run(put("a", "2")), stored(3), "even if no key has the last version");
    bench.reopen();
    assert_eq!(bench.run(put("b", "1")), stored(4));
}

#[test]
fn if_version_decides_whether_a_write_happens() {
    let bench = Bench::new();
    let mismatch = |expected, actual| Outcome::Mismatch {
        expected: Version(expected),
        actual: Version(actual),
    };
    // An expected version of 0 means that the key must be absent.
    assert_eq!(bench.run(put_if("k", "1", Version(7))), mismatch(7, 0));
    assert_eq!(bench.run(put_if("k", "1", Version::ABSENT)), stored(1));
    assert_eq!(bench.run(put_if("k", "2", Version::ABSENT)), mismatch(0, 1));
    assert_eq!(bench.run(delete_if("k", Version(2))), mismatch(2, 1));
    assert_eq!(bench.text("k").as_deref(), Some("1"), "nothing changed");
    assert_eq!(bench.run(put_if("k", "2", Version(1))), stored(2));
    assert_eq!(bench.run(delete_if("k", Version::ABSENT)), mismatch(0, 2));
    assert_eq!(bench.run(delete_if("k", Version(2))), Outcome::Delete { deleted: true });
    assert_eq!(bench.run(delete_if("k", Version(2))), mismatch(2, 0));
    assert_eq!(bench.run(delete_if("k", Version::ABSENT)), Outcome::Delete { deleted: false });
    assert_eq!(bench.run(put_if("k", "3", Version::ABSENT)), stored(4), "absent again");
    // An expired key counts as absent, judged by the timestamp of the conditional write.
    bench.run(put_for("t", "1", 5));
    bench.clock.advance(Duration::from_millis(4_999));
    assert_eq!(bench.run(put_if("t", "2", Version::ABSENT)), mismatch(0, 5));
    bench.clock.advance(Duration::from_millis(1));
    assert_eq!(bench.run(put_if("t", "2", Version::ABSENT)), stored(6));
}

#[test]
fn commands_of_one_group_see_each_other() {
    let bench = Bench::new();
    bench.put("old", "0");
    bench.files.hold();
    let first = bench.propose(put("x", "parks the committer"));
    bench.files.wait_for_sync();
    let id = |change| with_id("id", change);
    let commands = [
        (put_if("k", "1", Version::ABSENT).into(), stored(3)),
        (put_if("k", "2", Version(3)).into(), stored(4)),
        (
            put_if("k", "3", Version(3)).into(),
            Outcome::Mismatch { expected: Version(3), actual: Version(4) },
        ),
        (delete_if("old", Version(1)).into(), Outcome::Delete { deleted: true }),
        (delete("old").into(), Outcome::Delete { deleted: false }),
        (put_if("old", "1", Version::ABSENT).into(), stored(6)),
        (id(put("k", "4")), stored(7)),
        (put("k", "5").into(), stored(8)),
        (id(put("k", "4")), stored(7)),
        (id(delete("k")), Outcome::RequestIdReused),
        (put_many(&[("m", "1"), ("m", "2"), ("n", "1")]).into(), Outcome::PutMany { count: 3 }),
        (put_if("m", "3", Version(10)).into(), stored(12)),
    ];
    let tickets: Vec<_> =
        commands.iter().map(|(command, _): &(Command, _)| bench.propose(command.clone())).collect();
    let syncs = bench.files.syncs();
    bench.files.release();
    wait(first).expect("is applied");
    for (ticket, (command, outcome)) in tickets.into_iter().zip(commands) {
        assert_eq!(wait(ticket).expect("is applied"), outcome, "{command:?}");
    }
    assert_eq!(bench.files.syncs(), syncs + 2, "one group commit after the first");
    let texts = ["k", "old", "m", "n"].map(|key| bench.text(key).expect("is there"));
    assert_eq!(texts, ["5", "1", "3", "1"]);
}

#[test]
fn retry_returns_the_first_outcome_and_changes_nothing() {
    let mut bench = Bench::new();
    bench.put("b", "1");
    let commands = [
        with_id("put", put("a", "1")),
        with_id("delete", delete("b")),
        with_id("delete nothing", delete("none")),
        with_id("many", put_many(&[("c", "1"), ("d", "1")])),
    ];
    let first = commands.clone().map(|command| bench.run(command));
    for change in [put("a", "2"), put("b", "2"), put("c", "2"), put("none", "2")] {
        bench.run(change);
    }
    let last = bench.shard().status().expect("is open").last_version;
    for round in ["at once", "after the shard was opened again"] {
        let repeats = commands.clone().map(|command| bench.run(command));
        assert_eq!(repeats, first, "{round}");
        let texts = ["a", "b", "c", "d", "none"].map(|key| bench.text(key).expect("is there"));
        assert_eq!(texts, ["2", "2", "2", "1", "2"], "{round}");
        assert_eq!(bench.shard().status().expect("is open").last_version, last, "{round}");
        bench.reopen();
    }
}

#[test]
fn repeated_write_succeeds_again_although_its_condition_fails() {
    let bench = Bench::new();
    let create = || with_id("create", put_if("k", "1", Version::ABSENT));
    assert_eq!(bench.run(create()), stored(1));
    assert_eq!(bench.run(create()), stored(1));
    let remove = || with_id("remove", delete_if("k", Version(1)));
    assert_eq!(bench.run(remove()), Outcome::Delete { deleted: true });
    assert_eq!(bench.run(remove()), Outcome::Delete { deleted: true });
}

#[test]
fn repeated_write_is_refused_again_although_its_condition_holds() {
    let bench = Bench::new();
    let command = || with_id("id", put_if("k", "2", Version(1)));
    let refused = Outcome::Mismatch { expected: Version(1), actual: Version::ABSENT };
    assert_eq!(bench.run(command()), refused);
    bench.put("k", "1");
    assert_eq!(bench.run(command()), refused);
    assert_eq!(bench.text("k").as_deref(), Some("1"));
}

#[test]
fn reused_request_id_is_rejected_and_changes_nothing() {
    let bench = Bench::new();
    let raw =
        Change::Put { key: key("k"), value: Value::Raw("1".into()), ttl: None, if_version: None };
    let writes = [
        put("k", "1"),
        put("other", "1"),
        put("k", "2"),
        raw,
        put_for("k", "1", 60),
        put_for("k", "1", 61),
        put_if("k", "1", Version(99_999)),
        put_if("k", "1", Version(99_998)),
        delete("k"),
        delete("other"),
        delete_if("k", Version(99_999)),
        put_many(&[("k", "1")]),
        put_many(&[("k", "1"), ("l", "1")]),
        put_many(&[("k", "2"), ("l", "1")]),
    ];
    for (number, first) in writes.iter().enumerate() {
        for (other, second) in writes.iter().enumerate() {
            let id = format!("{number} {other}");
            let answer = bench.run(with_id(&id, first.clone()));
            for name in ["k", "l", "other"] {
                bench.put(name, "before");
            }
            let last = bench.shard().status().expect("is open").last_version;
            let outcome = bench.run(with_id(&id, second.clone()));
            let expected = if number == other { answer } else { Outcome::RequestIdReused };
            assert_eq!(outcome, expected, "{first:?}, then {second:?}");
            let texts = ["k", "l", "other"].map(|name| bench.text(name).expect("is there"));
            assert_eq!(texts, ["before"; 3], "{first:?}, then {second:?}");
            assert_eq!(bench.shard().status().expect("is open").last_version, last);
        }
    }
}

#[test]
fn repeated_batch_may_come_in_another_order() {
    let bench = Bench::new();
    let stored = Outcome::PutMany { count: 3 };
    let entries = [("a", "1"), ("b", "2"), ("c", "3")];
    assert_eq!(bench.run(with_id("id", put_many(&entries))), stored);
    let [a, b, c] = entries;
    assert_eq!(bench.run(with_id("id", put_many(&[c, a, b]))), stored);
    assert_eq!(bench.version("c"), Some(Version(3)), "it was not written again");
}

#[test]
fn request_row_without_a_fingerprint_matches_any_write_of_its_kind() {
    let bench = Bench::new();
    bench.put("k", "1");
    // Request id records in the format of older releases, which has no write fingerprint. One
    // records a put that returned version 7, and the other a mismatch between versions 5 and 6.
    let rows: [(&str, &[u8]); 2] = [
        ("put", b"\x01\x07\0\0\0\0\0\0\0"),
        ("mismatch", b"\x04\x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0"),
    ];
    let mut batch = engine::WriteBatch::new();
    for (id, row) in rows {
        let id = RequestId::new(id).expect("an id");
        batch.put(&[&record::request_key(&id)], &[row], None);
    }
    let engine = bench.shard().engine().expect("is open");
    engine.write(&batch, Durability::None).expect("writes");
    assert_eq!(bench.run(with_id("put", put("any", "2"))), stored(7));
    assert_eq!(bench.run(with_id("put", delete("any"))), Outcome::RequestIdReused);
    let mismatch = Outcome::Mismatch { expected: Version(5), actual: Version(6) };
    assert_eq!(bench.run(with_id("mismatch", put("any", "2"))), mismatch);
    assert_eq!(bench.run(with_id("mismatch", delete("any"))), mismatch);
    assert_eq!(bench.run(with_id("mismatch", put_many(&[]))), Outcome::RequestIdReused);
    assert_eq!(bench.text("any"), None);
}

#[test]
fn request_id_is_kept_for_ten_minutes_by_the_clock_of_the_shard() {
    let mut bench = Bench::new();
    let command = || with_id("id", put("k", "1"));
    assert_eq!(bench.run(command()), stored(1));
    bench.clock.advance(REQUEST_ID_KEPT.saturating_sub(Duration::from_millis(1)));
    assert_eq!(bench.run(command()), stored(1), "a retry does not extend the retention");
    bench.reopen();
    assert_eq!(bench.run(command()), stored(1));
    bench.clock.advance(Duration::from_millis(1));
    assert_eq!(bench.run(command()), stored(2), "an expired request id is a new request");
    assert_eq!(bench.run(command()), stored(2));
}

#[test]
fn key_expires_by_the_stamp_of_later_writes() {
    let bench = Bench::new();
    bench.run(put_for("t", "1", 2));
    bench.run(Change::PutMany {
        entries: vec![(key("m"), json("1"))],
        ttl: Some(seconds(2)),
        part_of: None,
    });
    bench.clock.advance(Duration::from_millis(1_999));
    bench.put("x", "1");
    assert!(bench.text("t").is_some() && bench.text("m").is_some());
    bench.clock.advance(Duration::from_millis(1));
    bench.put("x", "2");
    assert_eq!((bench.text("t"), bench.text("m")), (None, None));
    assert_eq!(bench.shard().status().expect("is open").engine.keys, 1);
}

#[test]
fn tick_expires_a_key_without_any_write() {
    let bench = Bench::new();
    assert!(bench.shard().propose_tick().expect("tick succeeds").is_none(), "nothing can expire");
    bench.run(put_for("t", "1", 1));
    assert!(bench.shard().propose_tick().expect("tick succeeds").is_none(), "not yet");
    bench.clock.advance(Duration::from_millis(999));
    assert!(bench.shard().propose_tick().expect("tick succeeds").is_none(), "not yet");
    bench.clock.advance(Duration::from_millis(1));
    let ticket = bench.shard().propose_tick().expect("tick succeeds").expect("a tick is due");
    assert_eq!(wait(ticket).expect("is applied"), Outcome::Done);
    assert_eq!(bench.text("t"), None);
    assert!(bench.shard().propose_tick().expect("tick succeeds").is_none(), "it is done");
    assert_eq!(bench.run(put("t", "2")), stored(2), "a tick takes no version");
}

/// Returns the milliseconds until `key` expires. Polls every 10 ms, for at most a minute.
fn life_of(bench: &Bench, key: &str) -> u64 {
    for passed in (0..60_000).step_by(10) {
        if let Some(tick) = bench.shard().propose_tick().expect("tick succeeds") {
            wait(tick).expect("is applied");
        }
        if bench.text(key).is_none() {
            return passed;
        }
        bench.clock.advance(Duration::from_millis(10));
    }
    panic!("{key} lives for more than a minute");
}

const HOUR: Duration = Duration::from_hours(1);

/// Returns two incorrect wall clock times: one an hour behind, and one an hour ahead.
fn wrong_clocks(bench: &Bench) -> [Timestamp; 2] {
    let now = bench.clock.now();
    [Timestamp::from_millis(now.as_millis() - 3_600_000), now.saturating_add(HOUR)]
}

#[test]
fn key_lives_for_its_ttl_when_the_wall_clock_is_set() {
    for direction in 0..2 {
        let bench = Bench::new();
        bench.run(put_for("before", "1", 10));
        bench.clock.set(wrong_clocks(&bench)[direction]);
        bench.run(put_for("after", "1", 2));
        assert_eq!(life_of(&bench, "after"), 2_000, "{direction}");
        assert_eq!(life_of(&bench, "before"), 8_000, "{direction}");
        // Request ids expire by the shard's replicated clock, as keys do.
        assert_eq!(bench.run(with_id("id", put("k", "1"))), stored(3));
        bench.clock.set(wrong_clocks(&bench)[direction]);
        assert_eq!(bench.run(with_id("id", put("k", "1"))), stored(3), "{direction}");
    }
}

#[test]
fn restart_with_a_wrong_wall_clock_changes_no_ttl() {
    for direction in 0..2 {
        let mut bench = Bench::new();
        bench.run(put_for("before", "1", 10));
        bench.clock.set(wrong_clocks(&bench)[direction]);
        bench.reopen();
        bench.run(put_for("after", "1", 2));
        assert_eq!(life_of(&bench, "after"), 2_000, "{direction}");
        assert_eq!(life_of(&bench, "before"), 8_000, "{direction}");
    }
}

#[test]
fn downtime_is_not_counted_without_a_saved_clock() {
    let mut bench = Bench::new();
    bench.run(put_for("k", "1", 10));
    bench.clock.advance(Duration::from_secs(4));
    bench.put("x", "1");
    bench.shard = None;
    bench.clock.advance(HOUR);
    bench.reopen();
    assert_eq!(life_of(&bench, "k"), 6_000);
}

#[test]
fn restart_sets_an_idle_shards_clock_back_by_at_most_a_minute() {
    let mut bench = Bench::new();
    bench.run(put_for("k", "1", 3_600));
    for _ in 0..3_570 {
        if let Some(tick) = bench.shard().propose_tick().expect("tick succeeds") {
            wait(tick).expect("is applied");
        }
        bench.clock.advance(Duration::from_secs(1));
    }
    bench.reopen();
    bench.clock.advance(Duration::from_secs(30));
    assert!(bench.text("k").is_some());
    assert!(life_of(&bench, "k") <= 60_000);
    assert!(
        bench.shard().propose_tick().expect("tick succeeds").is_none(),
        "nothing else can expire"
    );
}

#[test]
fn clock_far_ahead_does_not_wrap() {
    let bench = Bench::new();
    bench.clock.advance(Duration::from_millis(u64::MAX - 5 - NOON.as_millis()));
    bench.run(put_for("t", "1", u32::MAX));
    bench.run(with_id("id", put("k", "1")));
    assert!(bench.text("t").is_some());
    bench.clock.advance(Duration::from_secs(1));
    bench.put("x", "1");
    assert_eq!(bench.text("t"), None, "at the end of time everything with a time expires");
    assert!(bench.text("k").is_some());
    assert!(bench.shard().propose_tick().expect("tick succeeds").is_none());
}

#[test]
fn get_reports_the_remaining_ttl_and_put_without_ttl_clears_it() {
    let bench = Bench::new();
    let ttl = |key: &str| {
        bench
            .shard()
            .read_key(&bench.read_handle(), key.as_bytes())
            .expect("reads")
            .expect("is there")
            .ttl_seconds
    };
    bench.run(put_for("k", "1", 10));
    assert_eq!(ttl("k"), Some(10));
    bench.clock.advance(Duration::from_millis(1));
    assert_eq!(ttl("k"), Some(10), "rounded up");
    bench.clock.advance(Duration::from_millis(9_998));
    assert_eq!(ttl("k"), Some(1));
    bench.clock.advance(Duration::from_secs(5));
    assert_eq!(ttl("k"), Some(1), "at least 1 until the shard's clock expires the key");
    bench.run(put("k", "2"));
    assert_eq!(ttl("k"), None);
    bench.clock.advance(Duration::from_secs(20));
    bench.put("x", "1");
    assert_eq!(bench.text("k").as_deref(), Some("2"));
}

#[test]
fn json_and_raw_values_round_trip_byte_for_byte() {
    let mut bench = Bench::new();
    let values =
        [json(" {\"a\" : 1.0}\n"), Value::Raw(vec![0, 0xff, 1].into()), Value::Raw(Bytes::new())];
    for (number, value) in values.iter().enumerate() {
        let key = key(&number.to_string());
        bench.run(Change::Put { key, value: value.clone(), ttl: None, if_version: None });
    }
    bench.reopen();
    for (number, value) in values.iter().enumerate() {
        let found = bench
            .shard()
            .read_key(&bench.read_handle(), number.to_string().as_bytes())
            .expect("reads");
        assert_eq!(found.expect("is there").value, *value);
    }
}

#[test]
fn reads_never_return_internal_rows() {
    let bench = Bench::new();
    for name in ["a", "b", "\u{0}", "\u{10ffff}"] {
        bench.run(with_id(name, put(name, name)));
    }
    let scanned = |range: KeyRange<'_>, direction| {
        let reader = bench.shard().reader(&bench.read_handle());
        let mut scan = reader.scan(range, direction).expect("scans");
        let mut keys = Vec::new();
        while let Some(document) = scan.next().expect("reads") {
            assert_eq!(document.value_bytes(), document.key.len());
            assert_eq!(document.value().bytes(), document.key);
            keys.push(String::from_utf8(document.key.to_vec()).expect("text"));
        }
        keys
    };
    assert_eq!(scanned(KeyRange::ALL, Direction::Forward), ["\0", "a", "b", "\u{10ffff}"]);
    assert_eq!(scanned(KeyRange::ALL, Direction::Reverse), ["\u{10ffff}", "b", "a", "\0"]);
    assert_eq!(scanned(KeyRange::new(b"a", Some(b"b")), Direction::Forward), ["a"]);
    assert_eq!(scanned(KeyRange::new(b"b", None), Direction::Reverse), ["\u{10ffff}", "b"]);
    assert_eq!(bench.shard().status().expect("is open").engine.keys, 4);
    // Internal rows cannot be reached through document keys.
    for name in [&b"v"[..], b"\0v", b"\0ra", b"ra"] {
        assert_eq!(bench.shard().read_key(&bench.read_handle(), name).expect("reads"), None);
    }
    let mut found = Vec::new();
    let visit = &mut |position, document: ReadDocument| {
        found.push((position, document.version));
        Ok(())
    };
    bench
        .shard()
        .read_keys(&bench.read_handle(), &[b"b", b"none", b"a", b"b"], visit)
        .expect("reads");
    found.sort();
    assert_eq!(found, [(0, Version(2)), (2, Version(1)), (3, Version(2))]);
}

#[test]
fn visitor_error_ends_get_many() {
    let bench = Bench::new();
    bench.run(put_many(&[("a", "1"), ("b", "1"), ("c", "1")]));
    let mut visited = 0;
    let visit = &mut |_, _| {
        visited += 1;
        Err(Error::new(Reason::LimitExceeded, "enough"))
    };
    let error = bench
        .shard()
        .read_keys(&bench.read_handle(), &[b"a", b"b", b"c"], visit)
        .expect_err("was refused");
    assert_eq!((error.reason(), visited), (Reason::LimitExceeded, 1));
}

#[test]
fn malformed_rows_report_corruption_without_affecting_other_rows() {
    let bench = Bench::new();
    bench.put("a", "1");
    bench.put("b", "1");
    bench.run(with_id("id", put("c", "1")));
    let engine = bench.shard().engine().expect("is open");
    let mut batch = engine::WriteBatch::new();
    batch.put(&[&record::document_key(b"a")], &[b"\x09 no document"], None);
    batch.put(&[&record::request_key(&RequestId::new("id").expect("an id"))], &[b"\x09"], None);
    engine.write(&batch, Durability::None).expect("writes");
    let corrupt = |error: Error| assert_eq!(error.reason(), Reason::Corruption, "{error}");
    corrupt(bench.shard().read_key(&bench.read_handle(), b"a").expect_err("corrupt"));
    corrupt(
        bench
            .shard()
            .read_keys(&bench.read_handle(), &[b"b", b"a"], &mut |_, _| Ok(()))
            .expect_err("corrupt"),
    );
    corrupt(
        bench
            .shard()
            .reader(&bench.read_handle())
            .scan(KeyRange::ALL, Direction::Forward)
            .expect("scans")
            .next()
            .err()
            .expect("corrupt"),
    );
    corrupt(wait(bench.propose(put_if("a", "2", Version(1)))).expect_err("corrupt"));
    corrupt(wait(bench.propose(with_id("id", put("c", "1")))).expect_err("corrupt"));
    assert_eq!(bench.text("b").as_deref(), Some("1"));
    assert_eq!(bench.run(put("a", "2")), stored(4), "a blind write repairs the row");
    assert_eq!(bench.text("a").as_deref(), Some("2"));

    batch.clear();
    batch.put(&[&record::LAST_VERSION], &[b"short"], None);
    engine.write(&batch, Durability::None).expect("writes");
    let error = crate::state_machine::last_version(&*engine).expect_err("it is unknown");
    assert_eq!(error.reason(), Reason::Corruption);
}
