//! Tests the syntax of field tests, field lists and field expressions.

use kvstore_net::proto::v1::membership_test::Test as Membership;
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
fn membership_tests_become_pointers_and_json_operands() {
    for (text, pointer, test) in [
        (r#"tags contains "x""#, "/tags", Membership::Contains(r#""x""#.into())),
        (" a.b  contains  Köln ", "/a/b", Membership::Contains(r#""Köln""#.into())),
        (r#"/a/b contains "x=y""#, "/a/b", Membership::Contains(r#""x=y""#.into())),
        (". contains .5", "", Membership::Contains("0.5".into())),
        (r#""a in b" contains in"#, "/a in b", Membership::Contains(r#""in""#.into())),
        (r#"status in ["a", 1.0]"#, "/status", Membership::OneOf(r#"["a", 1.0]"#.into())),
        (r#"/in in["<",")"]"#, "/in", Membership::OneOf(r#"["<",")"]"#.into())),
        ("a in x, 1", "/a", Membership::OneOf(r#"["x",1]"#.into())),
        ("a contains-any x,y", "/a", Membership::ContainsAny(r#"["x","y"]"#.into())),
        ("a contains-any x", "/a", Membership::ContainsAny(r#"["x"]"#.into())),
        ("/a contains-any[1,[2]]", "/a", Membership::ContainsAny("[1,[2]]".into())),
        ("contains in []", "/contains", Membership::OneOf("[]".into())),
    ] {
        let Ok(DocumentTest::Membership(parsed)) = document_test(text) else { panic!("{text}") };
        assert_eq!((parsed.pointer.as_str(), parsed.test), (pointer, Some(test)), "{text}");
        assert!(field_test(text).expect_err(text).contains("work only in"), "{text}");
    }
}

#[test]
fn keywords_do_not_change_the_meaning_of_comparisons() {
    for (text, pointer, operand) in [
        ("in=contains", "/in", r#""contains""#),
        ("/a in b=1", "/a in b", "1"),
        ("/tags contains x=y", "/tags contains x", r#""y""#),
        (r#"a="b in [1]""#, "/a", r#""b in [1]""#),
    ] {
        let test = Some(Test::Equal(operand.to_owned()));
        let expected = DocumentTest::Field(FieldTest { pointer: pointer.to_owned(), test });
        assert_eq!(document_test(text), Ok(expected), "{text}");
    }
}

#[test]
fn malformed_membership_tests_are_rejected() {
    for text in [
        "a contains",
        "a contains x y",
        "a containsx",
        "a contains-any",
        "a contains-any x,",
        "a contains-any x y",
        "a contains-any [x,y]",
        "a CONTAINS x",
        "a in",
        "a in x",
        "a in [x]",
        "a in (1,2)",
        "a in [1] and b=2",
        "a not in [1]",
        "/a not in [1]",
        "/a=1 in [1]",
        r#""x" in tags"#,
    ] {
        assert!(document_test(text).is_err(), "{text}");
    }
}

#[test]
fn numbers_may_begin_or_end_with_the_point() {
    for (text, json) in [(".5", "0.5"), ("-.50", "-0.50"), ("+.5e3", "0.5e3"), ("5.", "5")] {
        assert_eq!(operand(text).as_deref(), Ok(json));
    }
    for word in ["007", "+49", ".", ".env", "1.2.", "inf"] {
        assert_eq!(operand(word), Ok(json!(word).to_string()));
    }
}

#[test]
fn words_of_any_script_need_no_quotes() {
    for word in ["दिल्ली", "சென்னை", "เชียงใหม่", "ལྷ་ས", "Ko\u{308}ln", "خرم\u{200c}آباد"]
    {
        let test = Some(Test::Equal(json!(word).to_string()));
        let expected = FieldTest { pointer: format!("/{word}"), test };
        assert_eq!(field_test(&format!("{word}={word}")), Ok(expected));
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
        "a=“x”",
        "a≥=1",
        "a>−1",
        "a>€5",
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

fn spelled(fields: Result<Expressions, String>) -> Vec<String> {
    fields.expect("valid syntax").iter().map(ToString::to_string).collect()
}

#[test]
fn expressions_get_the_spelling_of_the_api() {
    for (text, expected) in [
        ("a.b, -c ,-.", &["/a/b", "-/c", "-"][..]),
        ("nocase( each( a ) ) , -nocase(/b)", &["nocase(each(/a))", "-nocase(/b)"]),
        ("time,-time(a), time(each(b))", &["/time", "-time(/a)", "time(each(/b))"]),
        (r#"/-a,"-a",.-a,-"-a",-,--a"#, &["/-a", "/-a", "/-a", "-/-a", "/-", "/--a"]),
        (r#"each,nocase,each("a,)")"#, &["/each", "/nocase", "each(/a,))"]),
    ] {
        assert_eq!(spelled(expression_list(text)), expected);
    }

    assert_eq!(spelled(ordering("-/a,b")), ["-/a", "/b"]);
    assert_eq!(spelled(ordering("/a,b ")), ["/a,b "]);
    assert_eq!(spelled(ordering("")), [""]);
}

#[test]
fn malformed_expressions_get_a_hint() {
    for (texts, hint) in [
        (&["a desc", "a DESC, b", "a:desc", "+a", "a:-1", "desc(a)", "a=asc"][..], "-FIELD"),
        (&["a[]", "a.*", "a[*].b"], "each(FIELD)"),
        (&["lower(a)", "b,UPPER(a)", "a collate nocase"], "--ignore-case"),
        (&["each(nocase(a))", "nocase(-a)", "each(each(a))"], "combine modifiers"),
        (&["time(nocase(a))", "nocase(time(a))", "each(time(a))"], "combine modifiers"),
        (&["-each(a)", "-nocase(each(a))"], "cannot be descending"),
        (&["each(a", "nocase(each(a)"], "expected \")\""),
        (&["each(a,b)", "each(a).b", "each()", "a)"], "unexpected"),
    ] {
        for text in texts {
            assert!(expression_list(text).expect_err(text).contains(hint), "{text}");
            assert!(ordering(text).expect_err(text).contains(hint), "{text}");
        }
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
    fn lenient_numbers_keep_their_value(text in "[-+]?[019.e]{0,5}") {
        let converted = lenient_number(&text).map(|json| json.parse::<f64>().expect("a number"));
        assert_eq!(converted, text.parse().ok());
    }

    #[test]
    fn expressions_survive_printing(text in r"-?(nocase\(|time\(|each\(){0,2}/?[-aé/.,~0( ]{0,3}\){0,2}") {
        fuzzing::field_syntax(text.as_bytes());
    }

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
        let membership = document_test(&format!("{path} contains {leaf}"));
        let Ok(DocumentTest::Membership(membership)) = membership else { panic!("{membership:?}") };
        assert_eq!(membership.pointer, parsed.pointer);
        assert_eq!(membership.test, Some(Membership::Contains(leaf.to_string())));
        assert_eq!(
            spelled(expression_list(&format!("-{path},nocase(each({path}))"))),
            [format!("-{}", parsed.pointer), format!("nocase(each({}))", parsed.pointer)]
        );
        assert_eq!(field_list(&format!("{path}, {path}")), Ok(vec![parsed.pointer; 2]));
    }
}
