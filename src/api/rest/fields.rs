//! The syntax of request fields, which both the RPC routes and the document routes use.

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt;

use kvstore_core::error::{Error, Reason, Result};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::kv::selection;
use crate::rest::paths;

/// Characters to percent-encode in a query. The decimal point of numbers is left as is.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.');

/// Maximum number of digits in a 64-bit integer.
const DIGITS_MAX: usize = 20;

/// The members of a JSON object, including duplicates.
pub(crate) struct Members<'a>(pub(crate) Vec<(Cow<'a, str>, &'a RawValue)>);

/// A string, borrowed where it needs no unescaping.
#[derive(Deserialize)]
pub(crate) struct Text<'a>(#[serde(borrow)] pub(crate) Cow<'a, str>);

impl<'de: 'a, 'a> Deserialize<'de> for Members<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Collect;

        impl<'de> Visitor<'de> for Collect {
            type Value = Members<'de>;

            fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut members = Vec::new();
                while let Some((Text(name), value)) = map.next_entry()? {
                    members.push((name, value));
                }
                Ok(Members(members))
            }
        }

        deserializer.deserialize_map(Collect)
    }
}

/// Appends the required version of a write to the query.
pub(crate) fn with_version(query: &str, version: u64) -> String {
    let separator = if query.is_empty() { "" } else { "&" };
    format!("{query}{separator}ifVersion={version}")
}

/// Splits `/a,/b` into two pointers. A comma separates pointers only before a slash, so `/a,b` is one
/// pointer.
pub(super) fn split_pointers(value: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    for (comma, _) in value.match_indices(',') {
        let rest = value[comma + 1..].trim_start_matches(' ');
        if rest.starts_with('/') {
            parts.push(&value[start..comma]);
            start = value.len() - rest.len();
        }
    }
    parts.push(&value[start..]);
    parts
}

/// Returns the pointers of a projection such as `fields=/a,/b`.
///
/// A list is also a valid pointer itself, here into the member `a,`. It is selected too, if it fits
/// beside a filter of up to `filter_bytes`. Results omit the pointers that a document lacks.
pub(super) fn split_pointer_lists(values: &[String], filter_bytes: usize) -> Vec<String> {
    let mut pointers = Vec::new();
    let mut lists = Vec::new();
    // Two pointers into the member `a,` both yield `/a`, which must not count as an overlap.
    let mut seen: HashSet<&str> = values.iter().map(String::as_str).collect();
    for value in values {
        let mut parts = split_pointers(value);
        if parts.len() > 1 {
            parts.retain(|part| seen.insert(*part));
            lists.push(value);
        }
        pointers.extend(parts.into_iter().map(str::to_owned));
    }

    for list in lists {
        pointers.push(list.clone());
        if !selection::are_valid_fields(&pointers, filter_bytes) {
            pointers.pop();
        }
    }
    pointers
}

/// Merges the fields in the body into the query, for GET and DELETE.
///
/// # Errors
///
/// INVALID_REQUEST if the body is not a JSON object of strings, numbers and booleans.
pub(crate) fn into_query<'a>(query: &'a str, content: &[u8]) -> Result<Cow<'a, str>> {
    if content.trim_ascii().is_empty() {
        return Ok(query.into());
    }
    let members = match serde_json::from_slice::<Option<Members<'_>>>(content) {
        Ok(members) => members.map_or_default(|Members(members)| members),
        Err(error) => {
            let message = format!(
                "this method takes its fields as parameters of the query, or as a JSON object in the body: {error}"
            );
            return Err(Error::new(Reason::InvalidRequest, message));
        }
    };
    let mut whole = query.to_owned();
    for (name, value) in members {
        let text = value.get();
        if text == "null" {
            continue;
        }
        if text.starts_with(['{', '[']) {
            let lists = ["filter", "membership", "fields", "sort", "ignoreCase", "asTime"];
            let advice = if lists.iter().any(|list| is_same_name(&name, list)) {
                "; to send a list, use POST with /api/v1/range, scan, count, query, aggregate, watch or poll"
            } else {
                ""
            };
            let message = format!(
                "{name:?} in the body must be a string, number or boolean for this method{advice}"
            );
            return Err(Error::new(Reason::InvalidRequest, message).with("field", name));
        }
        if !whole.is_empty() {
            whole.push('&');
        }
        whole.extend(utf8_percent_encode(&name, ENCODED));
        whole.push('=');
        whole.extend(utf8_percent_encode(&unquoted(value), ENCODED));
    }
    Ok(whole.into())
}

/// The value of the field `name`, which is lowerCamelCase, in the query or in the body.
pub(crate) fn find(name: &str, query: &str, content: &[u8]) -> Option<String> {
    let in_query = parameters(query).find(|(other, _)| is_same_name(other, name));
    if let Some((_, value)) = in_query {
        return Some(value.into_owned());
    }
    let Members(members) = serde_json::from_slice(content).ok()?;
    let (_, value) =
        members.iter().find(|(other, value)| is_same_name(other, name) && value.get() != "null")?;
    Some(unquoted(value))
}

/// Returns the full name of the value `text` of an enum field, which may be in any letter case and
/// omit the prefix. For example, `stale` in the field `consistency` is `CONSISTENCY_STALE`.
pub(crate) fn enum_name(field: &str, text: &str) -> String {
    let prefix = format!("{}_", field.to_ascii_uppercase());
    let name = text.to_ascii_uppercase();
    if name.starts_with(&prefix) { name } else { prefix + &name }
}

/// Parses an integer in any JSON notation. Returns `None` if it has a fraction or is out of range.
pub(crate) fn parse_integer<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.parse().ok().or_else(|| {
        let (sign, magnitude) = text.split_at(usize::from(text.starts_with('-')));
        format!("{sign}{}", normalize_integer(magnitude)?).parse().ok()
    })
}

/// Normalizes a non-negative integer to plain digits: `60` for `60.0`, `6e1` and `600e-1`. Returns
/// `None` for anything else.
fn normalize_integer(text: &str) -> Option<String> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (before, after) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(before) || !is_digits(after) {
        return None;
    }
    let digits = format!("{before}{after}");
    let exponent = i64::from(exponent.parse::<i32>().ok()?);
    let point = i64::try_from(before.len()).ok()?.checked_add(exponent)?;
    let is_zero = |digits: &str| digits.bytes().all(|digit| digit == b'0');
    if is_zero(&digits) {
        return Some("0".to_owned());
    }
    let point = usize::try_from(point).ok()?;
    let (digits, fraction) = digits.split_at(point.min(digits.len()));
    let significant = digits.trim_start_matches('0');
    let zeros = point - digits.len();
    if !is_zero(fraction) || significant.is_empty() || significant.len() + zeros > DIGITS_MAX {
        return None;
    }
    Some(format!("{significant}{}", "0".repeat(zeros)))
}

/// Returns the names and values of a query, still percent-encoded.
pub(super) fn pairs(query: &str) -> impl Iterator<Item = (&str, &str)> {
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

/// Returns the decoded query parameters. Skips malformed ones, which the query parser rejects
/// later.
pub(crate) fn parameters(query: &str) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    pairs(query).filter_map(|(name, value)| paths::decode(name).zip(paths::decode(value)))
}

/// Returns the contents of a string, or the raw JSON of any other value.
pub(super) fn unquoted(value: &RawValue) -> String {
    serde_json::from_str::<String>(value.get()).unwrap_or_else(|_| value.get().to_owned())
}

/// True if `left` and `right` name the same field, in `lowerCamelCase` or `snake_case`.
pub(crate) fn is_same_name(left: &str, right: &str) -> bool {
    left == right || lower_camel(left) == lower_camel(right)
}

fn lower_camel(name: &str) -> String {
    let mut is_first = false;
    let letters = name.chars().filter_map(|letter| {
        if letter == '_' {
            is_first = true;
            return None;
        }
        let is_first = std::mem::take(&mut is_first);
        Some(if is_first { letter.to_ascii_uppercase() } else { letter })
    });
    letters.collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn body_of_a_bodyless_method_is_merged_into_the_query() {
        let merged = |query, body: &str| into_query(query, body.as_bytes()).map(Cow::into_owned);
        for (query, body, expected) in [
            ("a=1", "", "a=1"),
            ("a=1", " \r\n", "a=1"),
            ("a=1", "null", "a=1"),
            ("", "{}", ""),
            ("", r#"{"ifVersion":"9","b":null}"#, "ifVersion=9"),
            ("a=1", r#"{"key":"a/b&c","limit":5.0}"#, "a=1&key=a%2Fb%26c&limit=5.0"),
        ] {
            assert_eq!(merged(query, body).expect("legal"), expected);
        }
        for body in ["ifVersion=9", "[]", "1", r#"{"keys":["a"]}"#] {
            assert_eq!(merged("", body).expect_err(body).reason(), Reason::InvalidRequest);
        }
    }

    #[test]
    fn pointer_list_also_selects_itself_within_the_limits() {
        let split = |values: &str, filter_bytes| {
            let values: Vec<_> = values.split('&').map(str::to_owned).collect();
            split_pointer_lists(&values, filter_bytes)
        };
        assert_eq!(split("/a,b", 0), ["/a,b"]);
        assert_eq!(split("/a, /b", 0), ["/a", "/b", "/a, /b"]);
        assert_eq!(split("/a,/b&/a,/c", 0), ["/a", "/b", "/c", "/a,/b", "/a,/c"]);
        assert_eq!(split("/a,/b&/a,", 0), ["/a", "/b", "/a,"], "it would overlap");
        assert_eq!(split("/a,/b", (16 << 10) - 4), ["/a", "/b"]);

        let most: Vec<_> = (0..32).map(|number| format!("/{number}")).collect();
        assert_eq!(split(&most.join(","), 0), most);
    }

    proptest! {
        #[test]
        fn integers_are_recognized_in_every_notation(number: u64, shift in 0_usize..30, zeros in 1_usize..4) {
            let digits = number.to_string();
            let scaled = format!("{digits}{}.{}e-{shift}", "0".repeat(shift), "0".repeat(zeros));
            prop_assert_eq!(normalize_integer(&scaled), Some(digits.clone()));
            let padded = format!("{}{digits}", "0".repeat(shift));
            let (before, after) = padded.split_at(padded.len() - shift.min(padded.len() - 1));
            let small = format!("{before}.{after}0e{}", after.len());
            prop_assert_eq!(normalize_integer(&small), Some(digits));
        }

        #[test]
        fn a_fraction_is_never_rounded(before in 0_u32..1_000_000, after in 1_u32..1_000) {
            let number = format!("{before}.{after:03}");
            prop_assert_eq!(normalize_integer(&number), None);
        }

        #[test]
        fn arbitrary_input_does_not_panic(query: String, content: String) {
            let _ = into_query(&query, content.as_bytes());
            let _ = split_pointer_lists(&[query], 0);
            let _ = parse_integer::<i64>(&content);
        }
    }
}
