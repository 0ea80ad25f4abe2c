//! Reads and normalizes the fields of a REST request in the query, the body, or both.
//!
//! Depending on the method, the generated router reads the query, the body or both. It ignores
//! fields in the other location, and silently picks one of two conflicting values. [`into_query`]
//! and [`check_no_conflict`] ensure that no field is lost. [`normalize_query`] and
//! [`normalize_body`] normalize valid proto3 JSON forms that the generated parsers would reject.

use std::borrow::Cow;
use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::api::rest::paths;
use crate::error::{Error, Reason, Result};

/// The names of the integer request fields, in lowerCamelCase and snake_case.
const NUMBERS: [&str; 13] = [
    "ttl",
    "lease",
    "limit",
    "ifVersion",
    "if_version",
    "version",
    "by",
    "wait",
    "rate",
    "inFlight",
    "in_flight",
    "ttlSeconds",
    "ttl_seconds",
];

/// Characters to percent-encode in a query. The decimal point of numbers is left as is.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.');

/// Maximum nesting depth that is normalized. This API's messages are shallow.
const DEPTH_MAX: usize = 8;

/// Maximum number of digits in a 64-bit integer.
const DIGITS_MAX: usize = 20;

/// The members of a JSON object, including duplicates.
pub(in crate::api) struct Members<'a>(pub(in crate::api) Vec<(Cow<'a, str>, &'a RawValue)>);

/// A string, borrowed where it needs no unescaping.
#[derive(Deserialize)]
pub(in crate::api) struct Text<'a>(#[serde(borrow)] pub(in crate::api) Cow<'a, str>);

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
pub(in crate::api) fn with_version(query: &str, version: u64) -> String {
    let separator = if query.is_empty() { "" } else { "&" };
    format!("{query}{separator}ifVersion={version}")
}

/// Rewrites `fields=/a,/b` as `fields=/a&fields=/b`. A comma separates pointers only before a slash,
/// so `/a,b` is one pointer. Encoded commas count too, because most HTTP libraries encode them.
pub(super) fn split_pointer_lists(query: &str) -> Cow<'_, str> {
    if !query.contains("fields=") {
        return query.into();
    }

    let split = |pair: &str| {
        if !pair.starts_with("fields=") {
            return pair.to_owned();
        }

        let pair = pair.replace("%2C", ",").replace("%2c", ",");
        let mut parts = pair.split(',');
        let mut pairs = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let pointer = part.trim_start_matches('+').trim_start_matches("%20");
            let is_pointer = ["/", "%2F", "%2f"].iter().any(|slash| pointer.starts_with(slash));
            pairs.extend(if is_pointer { ["&fields=", pointer] } else { ["%2C", part] });
        }
        pairs
    };
    query.split('&').map(split).collect::<Vec<_>>().join("&").into()
}

/// Merges the fields in the body into the query, for methods whose body the router ignores.
///
/// # Errors
///
/// INVALID_REQUEST if the body is not a JSON object of strings, numbers and booleans.
pub(in crate::api) fn into_query<'a>(query: &'a str, content: &[u8]) -> Result<Cow<'a, str>> {
    if content.trim_ascii().is_empty() {
        return Ok(query.into());
    }
    let members = match serde_json::from_slice::<Option<Members<'_>>>(content) {
        Ok(members) => members.map(|Members(members)| members).unwrap_or_default(),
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
            let advice = if name == "filter" || name == "fields" {
                "; to send a list, use POST with /api/v1/range, scan, count, watch or poll"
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

/// Rejects a field that has different values in the query and the body.
pub(in crate::api) fn check_no_conflict(query: &str, content: &[u8]) -> Result<()> {
    // A body that is not an object is rejected later, by the body parser.
    let Ok(Members(members)) = serde_json::from_slice(content) else { return Ok(()) };
    for (name, value) in parameters(query) {
        let same = |member: &&(Cow<'_, str>, &RawValue)| {
            member.1.get() != "null" && is_same_name(&member.0, &name)
        };
        let Some((_, other)) = members.iter().find(same) else { continue };
        if unquoted(other) != value {
            let message = format!("{name} has one value in the query and another in the body");
            return Err(Error::new(Reason::InvalidRequest, message).with("field", name));
        }
    }
    Ok(())
}

/// The value of the field `name`, which is lowerCamelCase, in the query or in the body.
pub(in crate::api) fn find(name: &str, query: &str, content: &[u8]) -> Option<String> {
    let in_query = parameters(query).find(|(other, _)| is_same_name(other, name));
    if let Some((_, value)) = in_query {
        return Some(value.into_owned());
    }
    let Members(members) = serde_json::from_slice(content).ok()?;
    let (_, value) =
        members.iter().find(|(other, value)| is_same_name(other, name) && value.get() != "null")?;
    Some(unquoted(value))
}

/// Normalizes the integers in a query to plain digits. Returns `None` if nothing changes.
pub(in crate::api) fn normalize_query(query: &str) -> Option<String> {
    let pairs = query.split('&').map(|pair| match pair.split_once('=') {
        Some((name, value)) if NUMBERS.contains(&name) => {
            format!("{name}={}", normalize_integer(value).as_deref().unwrap_or(value))
        }
        _ => pair.to_owned(),
    });
    Some(pairs.collect::<Vec<_>>().join("&")).filter(|plain| plain != query)
}

/// Normalizes a message by removing null members and writing integers as plain digits. Returns
/// `None` if nothing changes.
///
/// proto3 JSON allows null for an absent field, and `60.0` or `6e1` for 60. Do not pass a map of
/// user keys, because null is an error there.
pub(in crate::api) fn normalize_body(content: &[u8]) -> Option<Vec<u8>> {
    let mut plain = JsonWriter { written: Vec::with_capacity(content.len()), is_changed: false };
    plain.write(serde_json::from_slice(content).ok()?, false, 0);
    plain.is_changed.then_some(plain.written)
}

/// Writes normalized JSON.
struct JsonWriter {
    written: Vec<u8>,
    /// True if a member was removed or a number was rewritten.
    is_changed: bool,
}

impl JsonWriter {
    /// Writes `value`. If `is_number` is set, a quoted value is also treated as an integer.
    fn write(&mut self, value: &RawValue, is_number: bool, depth: usize) {
        let text = value.get();
        let first = text.as_bytes().first().filter(|_| depth < DEPTH_MAX);
        if first == Some(&b'{')
            && let Ok(Members(members)) = serde_json::from_str(text)
        {
            let present = members.iter().filter(|(_, value)| value.get() != "null");
            let mut separator = &b"{"[..];
            let mut count = 0;
            for (name, value) in present {
                self.written.extend_from_slice(separator);
                separator = b",";
                self.written.extend(serde_json::to_vec(name).expect("a string is JSON"));
                self.written.push(b':');
                self.write(value, NUMBERS.contains(&name.as_ref()), depth + 1);
                count += 1;
            }
            self.written.extend_from_slice(if count == 0 { b"{}" } else { b"}" });
            self.is_changed |= count < members.len();
        } else if first == Some(&b'[')
            && let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(text)
        {
            self.written.push(b'[');
            for (number, item) in items.into_iter().enumerate() {
                if number > 0 {
                    self.written.push(b',');
                }
                self.write(item, false, depth + 1);
            }
            self.written.push(b']');
        } else {
            let is_quoted = text.starts_with('"');
            let digits = if is_quoted {
                is_number.then(|| normalize_signed(&unquoted(value))).flatten()
            } else {
                normalize_signed(text)
            };
            self.is_changed |=
                digits.as_deref().is_some_and(|digits| digits != text.trim_matches('"'));
            self.written.extend_from_slice(digits.as_deref().unwrap_or(text).as_bytes());
        }
    }
}

/// Like [`normalize_integer`], but also accepts a negative integer.
fn normalize_signed(text: &str) -> Option<String> {
    let Some(magnitude) = text.strip_prefix('-') else { return normalize_integer(text) };
    normalize_integer(magnitude).filter(|digits| digits != "0").map(|digits| format!("-{digits}"))
}

/// Normalizes a non-negative integer to plain digits: `60` for `60.0`, `6e1` and `600e-1`. Returns
/// `None` for anything else.
pub(in crate::api) fn normalize_integer(text: &str) -> Option<String> {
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

/// Strips the `.0` from integral numbers in `json`, because counts are declared as protobuf
/// doubles.
pub(in crate::api) fn strip_zero_fractions(json: &[u8]) -> Vec<u8> {
    let mut written = Vec::with_capacity(json.len());
    let (mut in_string, mut is_escaped) = (false, false);
    let mut rest = json;
    while let Some((&byte, after)) = rest.split_first() {
        if !in_string
            && rest.starts_with(b".0")
            && !rest.get(2).is_some_and(u8::is_ascii_alphanumeric)
        {
            rest = &rest[2..];
            continue;
        }
        if byte == b'"' && !is_escaped {
            in_string = !in_string;
        }
        is_escaped = byte == b'\\' && !is_escaped;
        written.push(byte);
        rest = after;
    }
    written
}

/// Returns the decoded query parameters. Skips malformed ones, which the query parser rejects
/// later.
pub(super) fn parameters(query: &str) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    query.split('&').filter(|pair| !pair.is_empty()).filter_map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        paths::decode(name).zip(paths::decode(value))
    })
}

/// Returns the contents of a string, or the raw JSON of any other value.
pub(super) fn unquoted(value: &RawValue) -> String {
    serde_json::from_str::<String>(value.get()).unwrap_or_else(|_| value.get().to_owned())
}

/// True if `left` and `right` name the same field, in `lowerCamelCase` or `snake_case`.
pub(in crate::api) fn is_same_name(left: &str, right: &str) -> bool {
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

    fn plainly(content: &str) -> Option<String> {
        let body = normalize_body(content.as_bytes())?;
        Some(String::from_utf8(body).expect("it was text before"))
    }

    #[test]
    fn null_members_are_left_out_at_every_depth() {
        for (sent, expected) in [
            (r#"{"value": "1", "raw": null}"#, r#"{"value":"1"}"#),
            (r#"{"raw":null,"ttl":null}"#, "{}"),
            (r#"{"a":{"b":null,"c":[{"d":null}]}}"#, r#"{"a":{"c":[{}]}}"#),
            (r#"{"value":"null","raw":null}"#, r#"{"value":"null"}"#),
        ] {
            assert_eq!(plainly(sent).as_deref(), Some(expected));
        }
        assert_eq!(plainly(r#"{ "keys": [null] }"#), None);
        assert_eq!(plainly(r#"{"value":null"#), None, "not JSON stays as it is");
    }

    #[test]
    fn duplicate_members_are_preserved() {
        let sent = r#"{"value":"1","raw":null,"value":"2"}"#;
        assert_eq!(plainly(sent).as_deref(), Some(r#"{"value":"1","value":"2"}"#));
    }

    #[test]
    fn only_numbers_lose_their_fraction() {
        let sent = r#"{"ttl":6e1,"if_version":"7.0","requestId":"7.0"}"#;
        let expected = r#"{"ttl":60,"if_version":7,"requestId":"7.0"}"#;
        assert_eq!(plainly(sent).as_deref(), Some(expected));
        let query = "ttl=60&startKey=1.0";
        assert_eq!(normalize_query("ttl=60.0&startKey=1.0").as_deref(), Some(query));
        assert_eq!(normalize_query(query), None);
    }

    #[test]
    fn deep_json_is_read_without_recursion() {
        let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
        assert_eq!(plainly(&deep), None);
    }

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
    fn two_values_for_one_field_are_refused() {
        let agrees = |query, body: &str| check_no_conflict(query, body.as_bytes()).is_ok();
        assert!(agrees("ttl=5", r#"{"value":"1"}"#));
        assert!(agrees("ttl=5", r#"{"ttl":5}"#));
        assert!(agrees("ttl=5", r#"{"ttl":null}"#));
        assert!(!agrees("ttl=5", r#"{"ttl":6}"#));
        assert!(!agrees("if_version=5", r#"{"ifVersion":"6"}"#));
    }

    #[test]
    fn counts_have_no_fraction() {
        let sent = br#"{"keys":4.0,"node":"n1.0 \"2.0,","up":1.05,"ops":{"get":10.0},"x":[0.0]}"#;
        let expected = br#"{"keys":4,"node":"n1.0 \"2.0,","up":1.05,"ops":{"get":10},"x":[0]}"#;
        assert_eq!(strip_zero_fractions(sent), expected);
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
            let _ = (normalize_query(&query), normalize_body(content.as_bytes()));
            let _ = into_query(&query, content.as_bytes());
            let _ = check_no_conflict(&query, content.as_bytes());
            let _ = normalize_integer(&content);
        }
    }
}
