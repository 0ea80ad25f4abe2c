//! Exact results. Logs replay these edits, so an expectation here must never change.

use kvstore_json::{Cause, FieldTest, Limits, Patch, Pointer, Test, add, project, select};

use crate::{LIMITS, holds, json_patch, merge, op, patch, pointer};

#[test]
fn rfc_6901_examples() {
    let document = br#"{"foo": ["bar", "baz"], "": 0, "a/b": 1, "c%d": 2, "e^f": 3, "g|h": 4,
        "i\\j": 5, "k\"l": 6, " ": 7, "m~n": 8, "~1": 9}"#;
    let part = |text| select(document, &pointer(text));
    assert_eq!(part(""), Some(&document[..]));
    assert_eq!(part("/foo"), Some(&br#"["bar", "baz"]"#[..]));
    assert_eq!(part("/foo/0"), Some(&br#""bar""#[..]));
    let paths = ["/", "/a~1b", "/c%d", "/e^f", "/g|h", "/i\\j", "/k\"l", "/ ", "/m~0n", "/~01"];
    for (digit, path) in (b'0'..).zip(paths) {
        assert_eq!(part(path), Some(&[digit][..]), "{path}");
    }
    for path in ["/foo/2", "/foo/-", "/foo/01", "/foo/+1", "/foo/", "/foo/0/0", "/fo"] {
        assert_eq!(part(path), None, "{path}");
    }
    for path in ["foo", "/~", "/~2", "/~~0"] {
        assert!(Pointer::parse(path).is_err(), "{path}");
    }
}

#[test]
fn backslash_in_a_pointer_does_not_match_an_escape() {
    let document = br#"{"a\\n": 1, "a\n": 2, "a\u0062": 3}"#;
    let part = |text| select(document, &pointer(text));
    assert_eq!(part("/a\\n"), Some(&b"1"[..]));
    assert_eq!(part("/a\n"), Some(&b"2"[..]));
    assert_eq!(part("/ab"), Some(&b"3"[..]));
    assert_eq!(part("/a\\u0062"), None);
}

/// Checks rows of the form `document | patch | result`.
fn check_merges(table: &str) {
    for row in table.lines() {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        assert_eq!(merge(cells[0], cells[1]).as_deref(), Ok(cells[2]), "{row}");
    }
}

#[test]
fn rfc_7396_examples() {
    check_merges(
        r#"{"a":"b"} | {"a":"c"} | {"a":"c"}
        {"a":"b"} | {"b":"c"} | {"a":"b","b":"c"}
        {"a":"b"} | {"a":null} | {}
        {"a":"b","b":"c"} | {"a":null} | {"b":"c"}
        {"a":["b"]} | {"a":"c"} | {"a":"c"}
        {"a":"c"} | {"a":["b"]} | {"a":["b"]}
        {"a":{"b":"c"}} | {"a":{"b":"d","c":null}} | {"a":{"b":"d"}}
        {"a":[{"b":"c"}]} | {"a":[1]} | {"a":[1]}
        ["a","b"] | ["c","d"] | ["c","d"]
        {"a":"b"} | ["c"] | ["c"]
        {"a":"foo"} | null | null
        {"a":"foo"} | "bar" | "bar"
        {"e":null} | {"a":1} | {"e":null,"a":1}
        [1,2] | {"a":"b","c":null} | {"a":"b"}
        {} | {"a":{"bb":{"ccc":null}}} | {"a":{"bb":{}}}"#,
    );
}

#[test]
fn merges_preserve_text_and_use_the_last_duplicate() {
    check_merges(
        r#"{ "z" : 1.0E+999 , "\u0061" : 2 } | {"a": 3.10} | { "z" : 1.0E+999 , "\u0061" : 3.10 }
        { "a": 1, "b": 2 } | {"a":null} | { "b": 2 }
        { "a": 1, "b": 2 } | {"b":null} | { "a": 1 }
        { "a": 1 } | {"z": { "x": 1 }, "b": 2} | { "a": 1,"z":{ "x": 1 },"b":2 }
        {"a":1,"b":2,"a":3} | {"a":4} | {"a":1,"b":2,"a":4}
        {"a":1,"b":2,"a":3} | {"a":null} | {"b":2}
        {"a":1} | {"a":null,"a":2} | {"a":2}
        {"\ud800":1,"\ud801":2} | {"\uD800":3} | {"\ud800":3,"\ud801":2}"#,
    );
}

#[test]
fn operations_preserve_text() {
    for (operation, expected) in [
        (op("add", "/a/0", "0"), r#" { "a": [ 0,1.0, 2e0 ], "b": 3 } "#),
        (op("add", "/a/1", "0"), r#" { "a": [ 1.0,0, 2e0 ], "b": 3 } "#),
        (op("add", "/a/-", "[ ]"), r#" { "a": [ 1.0, 2e0,[ ] ], "b": 3 } "#),
        (op("add", r#"/\"\n"#, "0"), r#" { "a": [ 1.0, 2e0 ], "b": 3,"\"\u000a":0 } "#),
        (op("remove", "/a/0", ""), r#" { "a": [ 2e0 ], "b": 3 } "#),
        (op("move", "/b", "/a/1"), r#" { "a": [ 1.0 ], "b": 2e0 } "#),
        (op("move", "/a", "/a"), r#" { "a": [ 1.0, 2e0 ], "b": 3 } "#),
        (op("copy", "", "/a"), " [ 1.0, 2e0 ] "),
        (op("test", "/a", "[1,2]"), r#" { "a": [ 1.0, 2e0 ], "b": 3 } "#),
    ] {
        let document = r#" { "a": [ 1.0, 2e0 ], "b": 3 } "#;
        assert_eq!(patch(document, &[operation]).as_deref(), Ok(expected));
    }
}

#[test]
fn errors_name_the_operation_and_the_pointer() {
    for (name, path, argument, cause, at) in [
        ("replace", "/x", "1", Cause::PathNotFound, "/x"),
        ("copy", "/y", "/x", Cause::FromNotFound, "/x"),
        ("move", "/x/y", "/a", Cause::PathNotFound, "/x/y"),
        ("test", "/a", "2", Cause::TestFailed, "/a"),
    ] {
        let patch = json_patch(&[op("add", "/a", "1"), op(name, path, argument)]);
        let error = patch.apply(b"{}", LIMITS).expect_err("it does not apply");
        assert_eq!((error.operation, error.cause), (1, cause));
        assert_eq!(patch.locate(error), Some((name, at.to_owned())));
    }
    for malformed in [
        "1",
        r#"{"op":"add","path":"/a"}"#,
        r#"{"op":"add","path":"/a","value":1,"op":"remove"}"#,
        &op("append", "/a", "1"),
        &op("add", "a", "1"),
        &op("remove", "", ""),
        &op("move", "/a/b", "/a"),
    ] {
        let parsed = Patch::json_patch(&format!("[{},{malformed}]", op("move", "/ab", "/a")));
        assert_eq!(parsed.expect_err(malformed).operation, Some(1));
    }
}

#[test]
fn codes_round_trip() {
    assert!((0..=255).filter_map(Cause::from_code).map(Cause::code).eq(1..=8));
    assert!((0..=255).filter_map(Test::from_code).map(Test::code).eq(1..=8));
}

#[test]
fn numbers_and_strings_compare_exactly() {
    let numbers = "-1e99999999999999999999 < -10 < -1.01 < -1 -1.0 < -1e-400 < 0 -0 0.0e9
        < 1e-100000000000000000000 0.1e-99999999999999999999 < 0.05 5E-2 < 0.5 < 1 10e-1 0.01e+02
        < 9007199254740992 < 9007199254740993 < 1e18446744073709551616 10e18446744073709551615
        < 1e99999999999999999997 0.001e100000000000000000000";
    let strings = r#""" < "\u0000" < "\b" "\u0008" < "\t" < "\n" < "\f" < "\r" < "/" "\/" < "a" < "ab"
        < "é" "\u00E9" < "\ud800" < "\udc00" < "\uffff" < "😀" "\ud83d\ude00""#;
    for ascending in [numbers, strings] {
        let groups = ascending.split('<').enumerate();
        let values =
            groups.flat_map(|(rank, equal)| equal.split_whitespace().map(move |v| (rank, v)));
        for (a, left) in values.clone() {
            for (b, right) in values.clone() {
                for (test, expected) in [
                    (Test::Equal, a == b),
                    (Test::NotEqual, a != b),
                    (Test::Less, a < b),
                    (Test::LessOrEqual, a <= b),
                    (Test::Greater, a > b),
                    (Test::GreaterOrEqual, a >= b),
                ] {
                    assert_eq!(holds(left, test, right), expected, "{left} {test:?} {right}");
                }
            }
        }
    }
}

#[test]
fn other_values_have_equality_but_no_order() {
    assert!(holds(r#"{"a":0,"b":[1.0],"a":null}"#, Test::Equal, r#" {"b":[1], "a":null} "#));
    for (left, right) in
        [("[[],1]", "[[1]]"), ("[]", "{}"), ("1", r#""1""#), (r#"{"a":1}"#, r#"{"b":1}"#)]
    {
        assert!(holds(left, Test::NotEqual, right));
        assert!(!holds(left, Test::Less, right) && !holds(left, Test::Greater, right));
    }
    assert!(!holds("true", Test::LessOrEqual, "true"));
}

#[test]
fn missing_parts_pass_only_the_missing_test() {
    for test in (1..=8).filter_map(Test::from_code) {
        let operand = if matches!(test, Test::Exists | Test::Missing) { "" } else { "null" };
        let field = FieldTest::new(pointer("/a"), test, operand).expect("a test");
        assert_eq!(field.matches(None), test == Test::Missing);
        assert_eq!(field.matches(Some(b"{}")), test == Test::Missing);
        assert_eq!(
            field.matches(Some(br#"{"a":null}"#)),
            matches!(test, Test::Exists | Test::Equal)
        );
    }
}

#[test]
fn projections_omit_missing_and_repeated_parts() {
    let fields = ["/x", "/b/0", "/\"", "/b/0"].map(pointer);
    let (document, expected) = (br#"{"\"": 1.0, "b": [{ }]}"#, br#"{"/b/0":{ },"/\"":1.0}"#);
    assert_eq!(project(document, &fields, expected.len()), Ok(expected.to_vec()));
    assert_eq!(project(document, &fields, expected.len() - 1), Err(Cause::TooLarge));
}

#[test]
fn add_changes_only_integers() {
    for (document, path, expected) in [
        (" 1 ", "", Ok((" 3 ", 3))),
        ("[1.0, -7 ]", "/1", Ok(("[1.0, -5 ]", -5))),
        ("{}", "/a", Ok((r#"{"a":2}"#, 2))),
        ("{}", "/a/b", Err(Cause::PathNotFound)),
        ("[]", "/0", Err(Cause::PathNotFound)),
        ("[1.0]", "/0", Err(Cause::NotInteger)),
        ("9223372036854775806", "", Err(Cause::Overflow)),
        ("9999999999", "", Err(Cause::TooLarge)),
    ] {
        let actual = add(document.as_bytes(), &pointer(path), 2, Limits { document_bytes: 10 });
        assert_eq!(actual, expected.map(|(text, sum)| (text.into(), sum)), "{document}");
    }
}
