//! Compares key patterns with a model that splits keys into segments.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

fn pattern(text: &str) -> KeyPattern {
    KeyPattern::from_stored(text).expect("valid")
}

fn model_scope(pattern: &KeyPattern, key: &str) -> Option<String> {
    let end = pattern.delimiter();
    let mut segments = key.split_inclusive(end);
    let matched = pattern.as_str().split_inclusive(end).map(|wanted| {
        segments.next().filter(|it| *it == wanted || wanted.starts_with('*') && it.ends_with(end))
    });
    matched.collect()
}

#[test]
fn invalid_patterns_name_the_cause() {
    for (text, delimiter, cause) in [
        ("", "", "no wildcard"),
        ("a/b/", "", "no wildcard"),
        ("a/*", "", "must end with"),
        ("a:*:", "", "must end with"),
        ("a/t*/", "", "whole segment"),
        ("a/**/", "", "whole segment"),
        ("**", "*", "other than"),
        ("*§", "§", "ASCII punctuation"),
        ("*/".repeat(17).as_str(), "", "16 segments, not 17"),
        ("*/".repeat(513).as_str(), "", "1024 bytes, not 1026"),
    ] {
        let error = KeyPattern::new(text, delimiter).expect_err("rejected");
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn patterns_with_different_delimiters_can_overlap() {
    assert!(pattern("a/*/b/").overlaps(&pattern("*:c:")));
    assert!(!pattern("a/*/").overlaps(&pattern("a:*:")));
    assert!(!pattern("a:b/*/").overlaps(&pattern("*:c:")));
}

#[test]
fn exponential_search_stops_at_its_budget() {
    let slashes = "*/".repeat(15);
    let texts = ["*:".repeat(16), format!("{slashes}a/"), format!("{slashes}b/")];
    let patterns = texts.map(|text| pattern(&text));
    assert_eq!(find_overlap(&patterns.each_ref().map(Matcher::from), 2), Overlap::Undecided);
}

proptest! {
    #[test]
    fn accepted_patterns_round_trip(text in r"([aü*]{0,2}[/:]?){0,4}") {
        if let Ok(pattern) = KeyPattern::from_stored(&text) {
            let mut encoded = Vec::new();
            pattern.put(&mut encoded);
            prop_assert_eq!(KeyPattern::read(&mut Cursor::new(&encoded)), Some(pattern));
        }
    }

    #[test]
    fn scope_matches_the_model(text in r"(ü?/)?\*/([ü*]?/){0,2}", key in r"([üü*]{0,2}/){0,5}ü?") {
        let pattern = pattern(&text);
        let expected = model_scope(&pattern, &key);
        prop_assert_eq!(pattern.scope(key.as_bytes()), expected.as_ref().map(String::as_bytes));

        let is_long = key.matches('/').count() >= usize::from(pattern.segments());
        prop_assert!(!is_long || pattern.overlaps_prefix(key.as_bytes()) == expected.is_some());
    }

    #[test]
    fn search_finds_the_most_covered_key(texts in vec(r"([ab*]/){0,3}\*/", 1..10)) {
        let patterns: Vec<_> = texts.iter().map(|text| pattern(text)).collect();
        let keys = (0..8_usize).map(|it| [0, 1, 2, 3].map(|bit| ["a/", "b/"][(it >> bit) & 1]).concat());
        let covering = |key: String| patterns.iter().filter_map(|it| model_scope(it, &key)).count();
        let most = keys.filter(|key| model_scope(&patterns[0], key).is_some()).map(covering).max();
        let most = most.expect("a key matches");

        let matchers: Vec<_> = patterns.iter().map(Matcher::from).collect();
        prop_assert_eq!(find_overlap(&matchers, most), Overlap::WithinLimit);
        prop_assert!(matches!(find_overlap(&matchers, most - 1), Overlap::Exceeded(_)));
    }
}
