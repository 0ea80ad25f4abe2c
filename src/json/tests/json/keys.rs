//! Tests field expressions, case-insensitive tests, and the keys that indexes store for them.

use kvstore_json::{
    Collation, DEPTH_MAX, Field, FieldTest, MembershipTest, Pointer, SORT_KEY_BYTES_MAX,
    SORT_KEY_OVERFLOW, Test, is_exact_sort_key, sort_key_len,
};

use crate::pointer;

/// Every collation and direction of the whole document.
const FIELDS: [&str; 6] = ["", "-", "nocase()", "-nocase()", "time()", "-time()"];

fn field(text: &str) -> Field {
    Field::parse(text).expect("a field")
}

/// The empty text stands for a missing part.
fn part(text: &str) -> Option<&[u8]> {
    Some(text.as_bytes()).filter(|part| !part.is_empty())
}

fn sort_key(field: &Field, text: &str) -> Vec<u8> {
    let mut key = Vec::new();
    field.push_sort_key(part(text), &mut key);
    key
}

fn hashed_key(field: &Field, text: &str) -> Vec<u8> {
    let mut key = Vec::new();
    field.push_hashed_key(part(text), &mut key);
    key
}

/// Returns values of all types, including some on both sides of the truncation limit.
fn values() -> Vec<String> {
    let short = r#" null false true 0 -0.5 0.5 1e99 -1e99 1e-101 -1e-101 "" "a" "B" "b" "ß" "SS" "\u0000" [] [1] {}"#;
    let mut values: Vec<_> = short.split(' ').map(str::to_owned).collect();
    for length in [243, 244, 245, 246, 253, 254, 255, 400] {
        let digits = "1".repeat(length);
        values.extend([format!("-{digits}"), format!("1e-{digits}"), format!("\"{digits}\"")]);
    }
    for length in [1, 246, 247, 248, 2_000] {
        values.push(format!(r#""2026-03-01T00:00:00.{}Z""#, "1".repeat(length)));
    }
    values.push(r#""2026-03-01T01:00:00.10+01:00""#.to_owned());
    values
}

#[test]
fn expressions_have_one_spelling_and_are_not_pointers() {
    for text in ["", "/-a", "/each(a)", "-", "-/a", "each(/a))", "-nocase(/a)", "nocase(each())"] {
        assert_eq!(field(text).to_string(), text);
        assert_eq!(field(text).is_plain(), Pointer::parse(text).is_ok());
    }
    for text in ["a", "--/a", "-each(/a)", "each(nocase(/a))", "nocase(-/a)", "each(/a", "-/~"] {
        assert!(Field::parse(text).is_err(), "{text}");
    }

    for text in ["time(/a)", "-time(/a)", "time(each(/a))"] {
        assert_eq!(field(text).to_string(), text);
    }
    for text in ["time(nocase(/a))", "nocase(time(/a))", "each(time(/a))"] {
        assert!(Field::parse(text).is_err(), "{text}");
    }

    assert_eq!(field("-nocase(/a)").reversed(), field("nocase(/a)"));
    assert_eq!(field("each(/a)").reversed(), Field::each(pointer("/a")));
}

#[test]
fn stored_keys_are_pinned() {
    assert_eq!(sort_key(&field("-"), ""), b"\xfe");
    assert_eq!(sort_key(&field("nocase()"), r#""Aß""#), b"\x06btt\x00");
    assert_eq!(sort_key(&field("-nocase()"), r#""A""#), b"\xf9\x9d\xff");
    assert_eq!(SORT_KEY_OVERFLOW, 10);

    // The longest object that is inlined, and the shortest that is not.
    let [inlined, hashed] = [121, 122].map(|length| format!(r#"{{"a":"{}"}}"#, "x".repeat(length)));
    for (expression, value, digest) in [
        ("", "[]", 0xd851_a015_5b6a_2716_e0da_40a1_336c_5ff3_u128),
        (
            "",
            r#"{"b":1, "a":[25e-2,{}], "\u0062":null}"#,
            0xc2f3_270c_58db_65af_f252_712f_95cc_7073,
        ),
        ("nocase()", r#"{"A":"B"}"#, 0xe54b_ff39_77c5_ee81_72b8_e2d3_68f2_5c1f),
        ("", &inlined, 0xb4db_7224_a952_8384_b376_1b42_466d_f52f),
        ("", &hashed, 0x7a4e_5144_6714_8324_2690_c069_e601_c53d),
    ] {
        let field = field(expression);
        assert_eq!(hashed_key(&field, value), [&[9][..], &digest.to_be_bytes()].concat());
        let descending = [&[0xf6][..], &(!digest).to_be_bytes()].concat();
        assert_eq!(hashed_key(&field.reversed(), value), descending);
    }
}

#[test]
fn tests_and_keys_fold_alike() {
    // The Kelvin sign has three bytes, and folds to one.
    let [kelvins, letters] = ["\u{212a}", "k"].map(|text| format!("\"{}\"", text.repeat(400)));
    for (left, right, expected) in [
        (r#""Straße""#, r#""STRA\u0053SE""#, true),
        (r#""ΟΔΟΣ""#, r#""οδος""#, true),
        (r#""\ud801\udc00""#, r#""𐐨""#, true),
        (r#""É\ud800A""#, r#""é\uD800a""#, true),
        (r#"[{"a":"X"}]"#, r#"[{"a":"x"}]"#, true),
        (&kelvins, &letters, true),
        (r#""\ud800""#, r#""\ud801""#, false),
        (r#""é""#, r#""e\u0301""#, false),
        (r#""ı""#, r#""I""#, false),
        (r#"{"A":1}"#, r#"{"a":1}"#, false),
    ] {
        for field in FIELDS.map(field) {
            let case = field.collation();
            let equal = FieldTest::new(pointer(""), Test::Equal, right).expect("valid");
            let contains = MembershipTest::contains(pointer(""), right).expect("valid");
            let one_of = MembershipTest::one_of(pointer(""), &format!(" [{right}, 1, 1.0]"));
            let one_of = one_of.expect("valid");
            assert_eq!(one_of.operand_keys(&field).len(), 2);

            let results = [
                contains.operand_keys(&field) == [hashed_key(&field, left)],
                one_of.operand_keys(&field).contains(&hashed_key(&field, left)),
                equal.with_collation(case).matches(part(left)),
                contains.with_collation(case).matches(part(&format!("[1,{left}]"))),
                one_of.with_collation(case).matches(part(left)),
            ];
            assert_eq!(results, [expected && case == Collation::Insensitive; 5], "{field} {left}");
        }
    }
}

#[test]
fn length_of_a_key_does_not_depend_on_what_follows() {
    let mut keys = vec![vec![SORT_KEY_OVERFLOW]];
    for field in FIELDS.map(field) {
        keys.extend(values().iter().flat_map(|it| [sort_key(&field, it), hashed_key(&field, it)]));
    }

    for key in keys {
        for rest in [&[][..], &[0; 300], &[b'k'; 300], &[0xff; 300]] {
            assert_eq!(sort_key_len(&[&key, rest].concat()), Some(key.len()), "{key:?}");
        }
        assert!((0..key.len()).all(|len| sort_key_len(&key[..len]).is_none()), "{key:?}");
    }
}

#[test]
fn ranges_contain_every_match_and_no_other_exact_key() {
    let values = values();
    for field in FIELDS.map(field) {
        let keys: Vec<_> = values.iter().map(|value| sort_key(&field, value)).collect();
        let tests = (1..=8).filter_map(Test::from_code).flat_map(|test| {
            values.iter().filter_map(move |operand| FieldTest::new(pointer(""), test, operand).ok())
        });

        for test in tests.map(|test| test.with_collation(field.collation())) {
            let range = if field.is_descending() {
                test.descending_sort_key_range()
            } else {
                test.sort_key_range()
            };
            for (value, key) in values.iter().zip(&keys) {
                let matches = test.matches(part(value));
                if matches || (is_exact_sort_key(key) && test.test() != Test::NotEqual) {
                    // The greatest type byte of a following key.
                    let entry = [&key[..], &[0xfe]].concat();
                    assert_eq!(range.contains(&entry), matches, "{field} {test:?} {value}");
                }
            }
        }
    }
}

#[test]
fn hashes_cover_deep_and_long_values() {
    let key = |levels: usize, leaf: &str| {
        let text = format!("{}{leaf}{}", r#"{"b":0,"a":"#.repeat(levels), "}".repeat(levels));
        hashed_key(&field(""), &text)
    };
    let long = "1".repeat(10 * SORT_KEY_BYTES_MAX);

    assert_eq!(key(DEPTH_MAX, &long), key(DEPTH_MAX, &format!("{long}.0")));
    assert_ne!(key(DEPTH_MAX, &long), key(DEPTH_MAX, &format!("{long}.1")));
    assert_eq!(key(100_000, "1").len(), 17, "an invalid depth does not overflow the stack");
}
