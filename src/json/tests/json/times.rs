//! Tests the edge cases of RFC 3339 times. The workspace's `planner::times` compares random times
//! with the `jiff` crate.

use kvstore_json::{Collation, Field, FieldTest, Test, is_time};

use crate::pointer;

fn key(content: &str) -> Vec<u8> {
    let mut key = Vec::new();
    let field = Field::parse("time()").expect("a field");
    field.push_sort_key(Some(format!("\"{content}\"").as_bytes()), &mut key);
    key
}

fn holds(left: &str, test: Test, right: &str) -> bool {
    let test = FieldTest::new(pointer(""), test, &format!("\"{right}\"")).expect("an operand");
    test.with_collation(Collation::Time).matches(Some(format!("\"{left}\"").as_bytes()))
}

#[test]
fn stored_key_is_pinned() {
    assert_eq!(key("2026-03-01T09:30:07.250+01:00"), b"\x06\xfe\x04\x7d\x13\x65\x3f\x0825\0");
}

#[test]
fn spellings_of_an_instant_are_equal_and_instants_ascend() {
    let padded = format!("2017-01-01T01:00:00.{}+01:00", "0".repeat(5_000));
    let instants: [&[&str]; 9] = [
        &["0000-01-01T00:00:00+23:59"],
        &["0000-02-29T23:00:00Z", "0000-03-01T00:00:00+01:00"],
        &["2016-12-31T23:59:59.999999999999Z"],
        &["2016-12-31T23:59:60Z", "2017-01-01T05:29:60+05:30"],
        &["2016-12-31T23:59:60.5Z"],
        &["2017-01-01t00:00:00z", "2017-01-01 00:00:00-00:00", &padded],
        &["2017-01-01T00:00:00.000000000001Z"],
        &["2017-01-01T00:00:00.1Z", r"\u0032017-01-01T00:00:00.10\u002B00:00"],
        &["9999-12-31T23:59:59-23:59"],
    ];

    let ranked =
        || instants.iter().zip(0..).flat_map(|(all, rank)| all.iter().map(move |it| (it, rank)));
    for (left, left_rank) in ranked() {
        for (right, right_rank) in ranked() {
            let order = u8::cmp(&left_rank, &right_rank);
            assert_eq!(key(left).cmp(&key(right)), order, "{left} {right}");
            assert_eq!(holds(left, Test::Less, right), order.is_lt(), "{left} {right}");
            assert_eq!(holds(left, Test::Equal, right), order.is_eq(), "{left} {right}");
        }
    }
}

#[test]
fn other_strings_sort_first_and_pass_no_bound() {
    let time = "0000-01-01T00:00:00Z";
    for text in [
        "",
        "\u{10ffff}",
        "2026-03-01",
        "2026-03-01T00:00:00",
        "2026-03-01T00:00Z",
        "2026-03-01T00:00:00.Z",
        "2026-03-01T00:00:00,5Z",
        "2026-03-01T00:00:00+01",
        "2026-03-01T00:00:00+0100",
        "2026-03-01T00:00:00+24:00",
        "2026-03-01T00:00:00Z ",
        "2026-03-01T24:00:00Z",
        "2026-03-01T23:59:60+01:00",
        "2026-03-01T23:59:61Z",
        "2026-00-01T00:00:00Z",
        "2026-03-00T00:00:00Z",
        "2100-02-29T00:00:00Z",
        "+026-03-01T00:00:00Z",
    ] {
        assert!(!is_time(format!("\"{text}\"").as_bytes()), "{text}");
        assert!(key(text) < key(time), "{text}");

        let passes =
            [Test::Less, Test::GreaterOrEqual, Test::NotEqual].map(|test| holds(text, test, time));
        assert_eq!(passes, [false, false, true], "{text}");
    }
}
