//! Takes JSON text apart without converting its values, so that numbers keep their digits.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;

/// A member of an object. Its texts are slices of the object's text.
pub(super) struct Member<'a> {
    pub(super) name: Cow<'a, str>,
    pub(super) quoted_name: &'a str,
    pub(super) value: &'a str,
}

/// The sign, the significant digits and the exponent of a number.
pub(super) type Decimal = (bool, String, i128);

/// Returns the members of an object in their order, or `None` for another value.
pub(super) fn members(json: &str) -> Option<Vec<Member<'_>>> {
    struct Members;

    impl<'de> Visitor<'de> for Members {
        type Value = Vec<Member<'de>>;

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut members = Vec::with_capacity(8);
            while let Some((name, value)) = map.next_entry::<&RawValue, &RawValue>()? {
                let quoted_name = name.get();
                members.push(Member {
                    name: unquote(quoted_name),
                    quoted_name,
                    value: value.get(),
                });
            }
            Ok(members)
        }
    }

    json.starts_with('{')
        .then(|| serde_json::Deserializer::from_str(json).deserialize_map(Members).ok())?
}

/// Returns the elements of an array, or `None` for another value.
pub(super) fn elements(json: &str) -> Option<Vec<&str>> {
    let elements: Vec<&RawValue> =
        json.starts_with('[').then(|| serde_json::from_str(json).ok())??;
    Some(elements.into_iter().map(RawValue::get).collect())
}

/// Matches the start of `other` with `json`, omitting the members whose values start at `offsets`. Returns
/// the rest of both texts after the last such member, or `None` if they differ or have white space there.
pub(super) fn strip_members<'a, 'b>(
    json: &'a str,
    offsets: impl Iterator<Item = usize>,
    mut other: &'b str,
) -> Option<(&'a str, &'b str)> {
    let mut at = 0;
    let mut is_first = false;
    for offset in offsets {
        let (before, _name) = json.get(at..offset)?.strip_suffix("\":")?.rsplit_once('"')?;
        is_first = before.ends_with('{') || is_first && before.is_empty();
        other = other.strip_prefix(if is_first { before } else { before.strip_suffix(',')? })?;

        let mut values =
            serde_json::Deserializer::from_str(&json[offset..]).into_iter::<&RawValue>();
        at = offset + values.next()?.ok()?.get().len();
        at += usize::from(is_first && json[at..].starts_with(','));
    }
    Some((&json[at..], other))
}

/// Returns the content of a string. One with an unpaired surrogate keeps its escapes.
pub(super) fn unquote(string: &str) -> Cow<'_, str> {
    let content = &string[1..string.len() - 1];
    let unescaped = content.contains('\\').then(|| serde_json::from_str(string).ok()).flatten();
    unescaped.map_or(Cow::Borrowed(content), Cow::Owned)
}

/// True for the values that serializers commonly omit.
pub(super) fn is_empty(json: &str) -> bool {
    json == "null" || json.starts_with(['[', '{']) && json[1..].trim_ascii_start().len() == 1
}

pub(super) fn is_number(json: &str) -> bool {
    json.starts_with(|it: char| it == '-' || it.is_ascii_digit())
}

/// Returns all numbers of a document, at any depth.
pub(super) fn numbers(json: &str) -> impl Iterator<Item = &str> {
    let bytes = json.as_bytes();
    let mut at = 0;
    std::iter::from_fn(move || {
        loop {
            let start = at;
            at += 1;
            match bytes.get(start)? {
                b'"' => {
                    while *bytes.get(at)? != b'"' {
                        at += 1 + usize::from(bytes[at] == b'\\');
                    }
                    at += 1;
                }
                b'-' | b'0'..=b'9' => {
                    let is_part =
                        |byte: &&u8| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-');
                    at += bytes[at..].iter().take_while(is_part).count();
                    return Some(&json[start..at]);
                }
                _ => {}
            }
        }
    })
}

/// Returns the exact value of a number, or `None` for another value.
pub(super) fn decimal(json: &str) -> Option<Decimal> {
    if !is_number(json) {
        return None;
    }

    let magnitude = json.strip_prefix('-').unwrap_or(json);
    let (mantissa, exponent) = magnitude.split_once(['e', 'E']).unwrap_or((magnitude, "0"));
    let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{integer}{fraction}");
    let significant = digits.trim_matches('0');
    if significant.is_empty() {
        return Some((false, String::new(), 0));
    }

    let leading_zeros = digits.len() - digits.trim_start_matches('0').len();
    let exponent =
        i128::from(exponent.parse::<i64>().ok()?) + integer.len() as i128 - leading_zeros as i128;
    Some((json.starts_with('-'), significant.to_owned(), exponent))
}

/// Returns the first number of a document that `serde_json::Value` would change.
pub(super) fn find_inexact_number(json: &str) -> Option<&str> {
    // A 64-bit float holds any 15 digits, unless an exponent takes them out of its range.
    let is_long = |number: &&str| number.len() > 15 || number.contains(['e', 'E']);
    numbers(json).filter(is_long).find(|&number| {
        let held = number.parse::<serde_json::Number>().map(|it| it.to_string());
        !held.is_ok_and(|held| held == number || decimal(&held) == decimal(number))
    })
}

/// Returns the step of a JSON Pointer to the member or element `name`.
pub(super) fn pointer_step(name: &str) -> String {
    format!("/{}", name.replace('~', "~0").replace('/', "~1"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_stripped_at_any_position() {
        for (json, other) in [
            (r#"{"x":7,"y":7,"a":1,"z":7,"b":{"x":7},"y":7,"z":7}"#, r#"{"a":1,"b":{}}"#),
            (r#"[{"x":7},{"a":1,"x":7}]"#, r#"[{},{"a":1}]"#),
        ] {
            let changed = other.replace('1', "2");
            let rests = |other| strip_members(json, json.match_indices('7').map(|it| it.0), other);
            assert!(rests(other).is_some_and(|(json, other)| json == other), "{json}");
            assert_eq!(rests(&changed), None);
        }
    }

    #[test]
    fn only_numbers_outside_strings_can_be_inexact() {
        let exact = r#"{"0.12345678901234567890\"\\": [18446744073709551615, 1.50E+2, true, 0.30000000000000004]}"#;
        assert_eq!(numbers(exact).count(), 3);
        assert_eq!(find_inexact_number(exact), None);

        for number in ["18446744073709551617", "0.10000000000000001", "-1e-400"] {
            assert_eq!(find_inexact_number(&format!("[1,{number}]")), Some(number));
        }
    }
}
