//! Tests the arithmetic, the groups and the tokens of aggregations.

use proptest::prelude::*;

use super::decimal::{Decimal, RangeError};
use super::fuzzing::{aggregation, check, check_parts};
use super::*;

fn add(totals: &mut Totals<'_>, document: &str) -> Result<()> {
    let mut extract = Vec::new();
    totals.aggregation.extract(b"k", Some(document.as_bytes()), &mut extract)?;
    totals.add_extract(&extract)
}

/// Totals `documents`, and passes the totals through a token after each of them.
fn total<'a>(aggregation: &'a Aggregation, documents: &[String]) -> Totals<'a> {
    let mut totals = Totals::new(aggregation);
    for document in documents {
        add(&mut totals, document).expect("a document within the limits");
        let token = TotalsToken::encode("position", &totals);
        totals = TotalsToken::split(&token).and_then(|it| it.totals(aggregation)).expect("a token");
    }
    totals
}

/// Returns the sum, the minimum, the maximum and the average of space-separated `numbers`.
fn results(numbers: &str) -> [String; 4] {
    let documents: Vec<_> =
        numbers.split_whitespace().map(|it| format!(r#"{{"n":{it}}}"#)).collect();
    let summary = total(&aggregation(), &documents).groups[0].summaries().remove(0);
    [summary.sum, summary.min, summary.max, summary.average].map(Option::unwrap_or_default)
}

#[test]
fn results_are_exact_plain_decimals() {
    for (numbers, expected) in [
        ("0.1 0.2", ["0.3", "0.1", "0.2", "0.15"]),
        ("19.90 0.10 null \"7\"", ["20", "0.1", "19.9", "10"]),
        ("-0 0e999 -1.5E+2 25e-4", ["-149.9975", "-150", "0.0025", "-37.499375"]),
        ("1 1 0", ["2", "0", "1", "0.6666666666666666666666666666666667"]),
        ("true", ["0", "", "", ""]),
    ] {
        assert_eq!(results(numbers), expected, "{numbers}");
    }

    let nines = "9".repeat(99);
    assert_eq!(results("1e99 -1e-100")[0], format!("{nines}.{nines}9"));
    assert_eq!(results("1e-100 -1e99")[0], format!("-{nines}.{nines}9"));
}

#[test]
fn average_rounds_half_to_even() {
    let start = "1".repeat(33);
    for (end, expected) in [("2.5", "2"), ("3.5", "4"), ("2.5001", "3"), ("3.4999", "3")] {
        assert_eq!(results(&format!("-{start}{end}"))[3], format!("-{start}{expected}"));
    }
}

#[test]
fn numbers_have_bounded_digits_and_exponents() {
    let error = |text: &str| Decimal::parse(text.as_bytes()).err();

    assert_eq!(error(&format!("{}.{}", "9".repeat(38), "0".repeat(500))), None);
    assert_eq!(error(&"9".repeat(39)), Some(RangeError::Digits(39)));
    assert_eq!(error("1e100"), Some(RangeError::Places(101)));
    assert_eq!(error("1.5e-100"), Some(RangeError::Places(101)));
    assert!(error("10e99999999999999999999").is_some());
    assert!(error("0.01e-99999999999999999999").is_some());
}

#[test]
fn equal_values_share_a_group_and_groups_are_sorted() {
    let long = |end: char| format!("\"{}{end}\"", "z".repeat(300));
    let values = format!(
        r#"{{"a":1,"b":2}} "B" 10 9.0 "\u0062" 9 null {{"b":2,"a":1.0}} {} {}"#,
        long('a'),
        long('b')
    );
    let mut documents: Vec<_> = values.split(' ').map(|it| format!(r#"{{"g":{it}}}"#)).collect();
    documents.push("{}".to_owned());

    let aggregation = aggregation();
    let totals = total(&aggregation, &documents);
    let show = |group: &Group| format!("{:.4}={}", group.value().unwrap_or("-"), group.count());
    let groups: Vec<_> = totals.sorted_groups().into_iter().map(show).collect();
    assert_eq!(groups.join(" "), r#"-=1 null=1 9.0=2 10=1 "B"=2 "zzz=1 "zzz=1 {"a"=2"#);
}

#[test]
fn groups_have_a_bounded_number_and_size() {
    let field = Field::parse("").expect("a field");

    for (fields, width, expected) in [(0, 5, 10_000), (8, 5, 2_500), (0, 1022, 1024), (0, 1023, 0)]
    {
        let aggregation = Aggregation::new(Some(field.clone()), vec![field.clone(); fields]);
        let mut totals = Totals::new(&aggregation);
        let error =
            (0..=GROUPS_MAX).find_map(|it| add(&mut totals, &format!("\"{it:width$}\"")).err());

        assert_eq!(error.map(|it| it.reason()), Some(Reason::LimitExceeded));
        assert_eq!(totals.groups.len(), expected);
    }
}

#[test]
fn token_belongs_to_its_position_and_has_bounded_counts() {
    let aggregation = aggregation();
    let mut totals = total(&aggregation, &["{}".to_owned()]);
    let token = TotalsToken::encode("a", &totals);
    totals.groups[0].count = u64::MAX;
    let forged = TotalsToken::encode("a", &totals);

    for text in ["a", "a.", &token[1..], &format!("b{token}"), &token[..token.len() - 1], &forged] {
        let error = TotalsToken::split(text).and_then(|it| it.totals(&aggregation)).err();
        assert_eq!(error.map(|it| it.reason()), Some(Reason::InvalidPageToken), "{text}");
    }
}

/// Generates documents with repeated and escaped names.
fn documents() -> impl Strategy<Value = String> {
    (0..100_u8).prop_map(|number| number.to_string()).prop_recursive(3, 24, 4, |inner| {
        let names = prop::sample::select(vec!["a", "b", "0", "\\u0061"]);
        let member =
            (names, inner.clone()).prop_map(|(name, value)| format!("\"{name}\": {value}"));
        prop_oneof![
            1 => prop::collection::vec(inner, 0..3).prop_map(|it| format!("[{}]", it.join(" ,"))),
            3 => prop::collection::vec(member, 0..5).prop_map(|it| format!("{{{}}}", it.join(","))),
        ]
    })
}

proptest! {
    #[test]
    fn terms_of_any_magnitude_cancel_exactly(
        terms in prop::collection::vec((any::<i128>(), -100..=62_i32), 1..8),
        cents in prop::collection::vec(any::<i32>(), 1..5),
    ) {
        let signed = |sign: i128| terms.iter().map(move |(it, exponent)| format!("{}e{exponent}", it / 2 * sign));
        let small = cents.iter().map(|it| format!("{it}e-2"));
        let numbers: Vec<_> = signed(1).chain(small).chain(signed(-1)).collect();
        let [sum, min, max, _] = results(&numbers.join(" "));

        let expected: i64 = cents.iter().copied().map(i64::from).sum();
        prop_assert_eq!(&sum, &results(&format!("{expected}e-2"))[0]);

        let float = |text: &String| text.parse::<f64>().expect("a number");
        prop_assert!(numbers.iter().all(|it| (float(&min)..=float(&max)).contains(&float(it))));
    }

    #[test]
    fn one_pass_finds_the_same_parts_as_a_pass_per_pointer(document in documents()) {
        check_parts(document.as_bytes());
    }

    #[test]
    fn changed_totals_are_rejected_or_yield_valid_json(
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4),
    ) {
        let document = |n: &str| format!(r#"{{"g":["x"],"n":{n},"t":"2026-01-01T00:00:00Z"}}"#);
        let mut encoded = total(&aggregation(), &["9e99", "-1e-100", "5"].map(document)).encode();
        for (position, byte) in changes {
            *position.get_mut(&mut encoded) = byte;
        }
        check(&encoded);
    }
}
