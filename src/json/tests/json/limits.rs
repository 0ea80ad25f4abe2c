//! The largest inputs. With a quadratic algorithm, these tests would run for many minutes.

use kvstore_json::{Cause, DEPTH_MAX, Limits, OPERATIONS_MAX, Patch, Test, select};

use crate::{LIMITS, holds, json_patch, merge, op, patch, pointer};

fn nested(levels: usize, value: &str) -> String {
    format!("{}{value}{}", r#"{"a":"#.repeat(levels), "}".repeat(levels))
}

fn object(names: impl Iterator<Item = usize>, value: &str) -> String {
    format!(
        "{{{}}}",
        names.map(|name| format!(r#""{name}":{value}"#)).collect::<Vec<_>>().join(",")
    )
}

fn zeros(count: usize) -> String {
    format!("[{}0]", "0,".repeat(count - 1))
}

fn longest_patch(operation: impl Fn(usize) -> String) -> Vec<String> {
    (0..OPERATIONS_MAX).map(operation).collect()
}

#[test]
fn depth_is_limited() {
    let (deepest, path) = (nested(DEPTH_MAX, "1"), "/a".repeat(DEPTH_MAX));
    assert!(holds(&deepest, Test::Equal, &nested(DEPTH_MAX, "1.0")));
    assert_eq!(merge(&nested(DEPTH_MAX, "2"), &deepest).as_ref(), Ok(&deepest));
    assert_eq!(patch("1", &[op("add", "", &deepest)]).as_ref(), Ok(&deepest));
    assert_eq!(patch(&deepest, &[op("add", &path, "2")]), Ok(nested(DEPTH_MAX, "2")));
    assert_eq!(select(deepest.as_bytes(), &pointer(&format!("{path}/a/a"))), None);
    for operation in [
        op("add", &path, "[]"),
        op("replace", &path, "[]"),
        op("copy", "/b", ""),
        op("move", "/b/c", "/a"),
    ] {
        assert_eq!(patch(&deepest, &[op("add", "/b", "{}"), operation]), Err(Cause::TooDeep));
    }
    let too_deep = nested(DEPTH_MAX + 1, "1");
    assert!(Patch::merge(&too_deep).is_err());
    assert!(Patch::json_patch(&format!("[{}]", op("add", "", &too_deep))).is_err());
}

#[test]
fn excessive_depth_does_not_overflow_the_stack() {
    let (document, path) = (nested(100_000, "1"), "/a".repeat(100_000));
    for request in [&document, &path, &format!("[{}]", op("copy", &path, &path)), "{}"] {
        crate::differential::check(format!("{document}|{request}").as_bytes());
    }
}

#[test]
fn size_is_checked_after_each_operation() {
    let mut doubling = vec![op("copy", "/-", ""); 40];
    doubling.push(op("replace", "", "1"));
    assert_eq!(patch("[]", &doubling), Err(Cause::TooLarge));
    let shrinking = json_patch(&vec![op("remove", "/0", ""); 2]);
    assert_eq!(shrinking.apply(b"[1,2,3]", Limits { document_bytes: 3 }), Ok(b"[3]".to_vec()));
}

#[test]
fn operation_count_is_limited() {
    let operations = vec![op("add", "", "1"); OPERATIONS_MAX + 1];
    assert!(Patch::json_patch(&format!("[{}]", operations.join(","))).is_err());
}

#[test]
fn a_thousand_edits_of_a_large_document_stay_within_the_work_limit() {
    let moves = |prefix: &str| {
        longest_patch(|n| {
            op("move", &format!("{prefix}/{}", n * 7), &format!("{prefix}/{}", n * 89))
        })
    };
    assert!(patch(&zeros(500_000), &moves("")) == Ok(zeros(500_000)));
    assert!(patch(&object(0..90_000, "0"), &moves("")).is_ok());
    assert!(patch(&nested(100, &zeros(500_000)), &moves(&"/a".repeat(100))).is_ok());
    let renames = longest_patch(|n| op("move", &format!("/{}", n + 1), &format!("/{n}")));
    assert!(patch(&object(0..1, &zeros(500_000)), &renames).is_ok());
}

#[test]
fn repeated_work_on_large_values_fails_at_a_fixed_operation() {
    let document = format!(r#"{{"a":[{}],"b":{{}}}}"#, " ".repeat(500_000));
    let moves = [op("move", "/b/a", "/a"), op("move", "/a", "/b/a")];
    for (operations, failing) in [
        (longest_patch(|_| op("copy", "/b", "/a")), 66),
        (longest_patch(|_| op("test", "/a", "[]")), 7),
        (longest_patch(|n| moves[n % 2].clone()), 132),
    ] {
        let (result, work) = json_patch(&operations).apply_metered(document.as_bytes(), LIMITS);
        assert_eq!(
            result.err().map(|e| (e.operation, e.cause)),
            Some((failing, Cause::TooMuchWork))
        );
        assert!((32 << 20..40 << 20).contains(&work), "{work}");
    }
}

#[test]
fn wide_objects_and_long_exponents_are_not_quadratic() {
    let (wide, reversed) = (object(0..60_000, "0"), object((0..60_000).rev(), "0"));
    assert!(holds(&wide, Test::Equal, &reversed));
    assert!(merge(&wide, &reversed).as_ref() == Ok(&wide));
    assert!(merge("{}", &wide).as_ref() == Ok(&wide));
    assert!(merge(&wide, &object(0..60_000, "null")).as_deref() == Ok("{}"));
    assert!(merge(&object(std::iter::repeat_n(0, 50_000), "{}"), &object(0..1, &wide)).is_ok());
    let (nines, zeros) = ("9".repeat(500_000), "0".repeat(500_000));
    assert!(holds(&format!("10e{nines}"), Test::Equal, &format!("1e1{zeros}")));
}
