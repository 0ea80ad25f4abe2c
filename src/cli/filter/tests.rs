//! Tests the syntax of field tests and field lists.

use kvstore_storage::fuzzing::seeds::{run_mutations, run_seeds};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::*;

#[test]
fn tests_become_pointers_and_json_operands() {
    for (text, pointer, test) in [
        ("age>=18", "/age", Test::GreaterOrEqual("18".into())),
        (" a.b == Köln ", "/a/b", Test::Equal("\"Köln\"".into())),
        (".tags.0!=null", "/tags/0", Test::NotEqual("null".into())),
        ("/a.b/c~1d < -1.50", "/a.b/c~1d", Test::Less("-1.50".into())),
        ("day<=2026-01-31", "/day", Test::LessOrEqual("\"2026-01-31\"".into())),
        (".>9007199254740993", "", Test::Greater("9007199254740993".into())),
        (r#""a=b"="c>d""#, "/a=b", Test::Equal(r#""c>d""#.into())),
        ("exists(email)", "/email", Test::Exists(true)),
        ("!exists( /a/b )", "/a/b", Test::Exists(false)),
    ] {
        let expected = FieldTest { pointer: pointer.to_owned(), test: Some(test) };
        assert_eq!(field_test(text), Ok(expected), "{text}");
    }
}

#[test]
fn syntax_of_other_languages_is_rejected() {
    for text in [
        "",
        "age",
        "age=",
        "=1",
        "a=>1",
        "a<>1",
        "a=1 and b=2",
        "a=1,b=2",
        "a='x'",
        "a=x*",
        "a=~x",
        "a[0]=1",
        "$.a=1",
        "a..b=1",
        "/a~=1",
        "a={",
        "exists(a",
        "exists()",
    ] {
        assert!(field_test(text).is_err(), "{text}");
    }
    for text in ["", "a,", ",a", "a b", "a.*", "a=1"] {
        assert!(field_list(text).is_err(), "{text}");
    }
}

#[test]
fn seeds_and_their_mutations_are_parsed_safely() {
    run_seeds(&[("field_syntax", fuzzing::field_syntax)]);
    run_mutations(&[("field_syntax", fuzzing::field_syntax)]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn quoted_names_select_any_member(
        names in prop::collection::vec(r#"[a01é~/.,=<!) "\\]{0,5}"#, 1..4),
        leaf in ".{0,8}",
    ) {
        let leaf = Value::from(leaf);
        let document = names.iter().rfold(leaf.clone(), |inner, name| json!({ name: inner }));
        let path = names.iter().map(|name| json!(name).to_string()).collect::<Vec<_>>().join(".");
        let parsed = field_test(&format!("{path}={leaf}")).expect("a valid test");
        assert_eq!(document.pointer(&parsed.pointer), Some(&leaf));
        assert_eq!(parsed.test, Some(Test::Equal(leaf.to_string())));
        assert_eq!(field_list(&format!("{path}, {path}")), Ok(vec![parsed.pointer; 2]));
    }
}
