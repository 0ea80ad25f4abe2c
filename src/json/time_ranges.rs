//! Finds the parts that pass a test with an [inferred time](FieldTest::inferring_time) in an index.
//!
//! An index on `time(FIELD)` has them in two ranges: the times, and the other strings. An index on
//! the plain field sorts times by their local date, so its range includes up to two more days on each
//! side. That keeps the queries working whose ordering needs the plain index.

use std::ops::Range;

use crate::canonical::END;
use crate::sort_key::STRINGS;
use crate::string::unquote;
use crate::time::{TIME, Time};
use crate::{Collation, Field, FieldTest, Test, is_exact_sort_key};

impl FieldTest {
    /// Returns disjoint, ascending ranges that contain the key in `field` of every part that passes.
    /// Returns `None` unless the test has an inferred time and an order that bounds the field.
    pub fn inferred_time_ranges(&self, field: &Field) -> Option<Vec<Range<Vec<u8>>>> {
        if !self.has_inferred_time() {
            return None;
        }

        let range_of = |test: &Self| {
            if field.is_descending() {
                test.descending_sort_key_range()
            } else {
                test.sort_key_range()
            }
        };
        let text_range = |test: Test, operand: &str| {
            range_of(&Self::new(self.pointer().clone(), test, operand).expect("a JSON string"))
        };

        let mut ranges = match (field.collation(), self.test()) {
            (Collation::Insensitive, _) | (_, Test::NotEqual) | (Collation::Time, Test::Equal) => {
                return None;
            }
            (Collation::Time, test) => {
                let other_strings = if field.is_descending() {
                    vec![!STRINGS, !TIME + 1]..vec![!STRINGS + 1]
                } else {
                    vec![STRINGS]..vec![STRINGS, TIME]
                };
                vec![range_of(self), intersect(text_range(test, self.operand()), other_strings)]
            }
            (Collation::Sensitive, test) => {
                let operand = unquote(self.operand().as_bytes().trim_ascii());
                let dates = Time::parse(&operand).expect("the operand is a time").local_dates();
                let later = text_range(Test::GreaterOrEqual, &format!("\"{}\"", dates.start));
                let earlier = text_range(Test::Less, &format!("\"{}\"", dates.end));
                vec![match test {
                    Test::Less | Test::LessOrEqual => earlier,
                    Test::Greater | Test::GreaterOrEqual => later,
                    _ => intersect(earlier, later),
                }]
            }
        };

        ranges.retain(|range| !range.is_empty());
        ranges.sort_unstable_by(|one, other| one.start.cmp(&other.start));
        Some(ranges)
    }

    /// False if `key`, the sort key of a case-sensitive field, has a string that fails this test with
    /// an inferred time. That saves reading the documents of the additional days.
    pub fn may_pass_text_key(&self, key: &[u8]) -> bool {
        let mask = if key.first() == Some(&!STRINGS) { 0xff } else { 0 };
        if key.first() != Some(&(STRINGS ^ mask)) || !is_exact_sort_key(key) {
            return true;
        }

        let content = key[1..].iter().map(|byte| byte ^ mask).take_while(|&byte| byte != END);
        let content: Vec<u8> = content.map(|byte| byte - 1).collect();
        Time::parse(&content).is_none()
            || self.matches_part(&[&b"\""[..], &content, b"\""].concat())
    }
}

fn intersect(one: Range<Vec<u8>>, other: Range<Vec<u8>>) -> Range<Vec<u8>> {
    one.start.max(other.start)..one.end.min(other.end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Pointer;

    /// Times at the limits of the offsets, months and the calendar, and other values near them.
    const PARTS: [&str; 20] = [
        r#""0000-01-01T00:00:00+23:59""#,
        r#""0000-01-01T00:00:00Z""#,
        r#""2024-02-28T00:01:00-23:59""#,
        r#""2024-02-28T23:59:00-23:59""#,
        r#""2024-02-29T00:00:00Z""#,
        r#""2024-02-29 00:00:00.000z""#,
        r#""2024-02-29T00:00:00.5Z""#,
        r#""2024-02-29T23:58:00Z""#,
        r#""2024-02-29T23:59:00+23:59""#,
        r#""2024-03-01T23:57:00+23:59""#,
        r#""2024-12-31T23:59:60Z""#,
        r#""2025-01-01T00:30:00+01:00""#,
        r#""9999-12-31T23:59:59Z""#,
        r#""9999-12-31T23:59:59-23:59""#,
        r#""2024-02-29""#,
        r#""2024-02-29T00:00:01""#,
        r#""""#,
        r#""never""#,
        "1709164800",
        "null",
    ];

    fn inferred(test: Test, operand: &str) -> FieldTest {
        FieldTest::new(Pointer::parse("").expect("valid"), test, operand)
            .expect("valid")
            .inferring_time()
    }

    #[test]
    fn times_compare_as_instants_and_other_strings_as_text() {
        let later = inferred(Test::Greater, PARTS[4]);
        let passing = (0..PARTS.len()).filter(|&at| later.matches(Some(PARTS[at].as_bytes())));
        assert_eq!(passing.collect::<Vec<_>>(), [3, 6, 7, 9, 10, 11, 12, 13, 15, 17]);

        let decoded = FieldTest::from_code(later.pointer().clone(), later.code(), PARTS[4]);
        assert_eq!(decoded.as_ref(), Some(&later));
        assert_eq!(FieldTest::from_code(later.pointer().clone(), later.code(), "1"), None);
    }

    #[test]
    fn ranges_contain_every_passing_part() {
        let kinds =
            [Test::Less, Test::LessOrEqual, Test::Greater, Test::GreaterOrEqual, Test::Equal];
        let tests = PARTS[..14].iter().flat_map(|operand| kinds.map(|it| inferred(it, operand)));

        for test in tests {
            for field in ["", "-", "time()", "-time()"].map(|it| Field::parse(it).expect("valid")) {
                let Some(ranges) = test.inferred_time_ranges(&field) else { continue };
                for part in PARTS.map(str::as_bytes) {
                    let mut key = Vec::new();
                    field.push_sort_key(Some(part), &mut key);

                    let passes = test.matches(Some(part));
                    let mut is_found = ranges.iter().any(|range| range.contains(&key));
                    if field.collation() == Collation::Sensitive {
                        is_found &= test.may_pass_text_key(&key);
                    }

                    let is_exact = field.collation() == Collation::Time || crate::is_time(part);
                    let case = (&field, &test, String::from_utf8_lossy(part));
                    assert!(is_found == passes || is_found && !is_exact, "{case:?}");
                }
            }
        }
    }
}
