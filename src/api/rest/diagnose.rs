//! Produces precise errors for REST requests where the generated router does not. The generated
//! router sets no error reasons, accepts duplicate keys, and silently ignores a `key` in the body.
//!
//! [`before`] rejects requests that the router would wrongly accept. [`after`] finds the field on
//! which the router failed and adds an error reason. For single-key requests only `after` has a
//! noticeable cost, and it runs only for rejected requests.

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt;

use base64::Engine as _;
use http::Method;
use serde::Deserialize;
use serde::de::{Deserializer as _, IgnoredAny, MapAccess, Visitor};

use crate::api::DOCUMENT_PATH;
use crate::api::rest::fields::{self, Members, Text};
use crate::api::rest::paths;
use crate::error::{Error, Reason, Result};
use crate::proto::v1::Consistency;
use crate::types::RequestLimits;

const BATCH_PATH: &str = "/api/v1/kv/batch";

/// True if the body at `path` is a map of user keys instead of a message with fields.
pub(in crate::api) fn is_map(path: &str) -> bool {
    path == BATCH_PATH
}

/// Rejects requests that the router would misread or partly ignore.
pub(in crate::api) fn before(
    method: &Method,
    path: &str,
    query: &str,
    content: &[u8],
    limits: &RequestLimits,
) -> Result<()> {
    let takes_body = matches!(*method, Method::PUT | Method::PATCH)
        || (*method == Method::POST && paths::takes_post(path));
    if takes_body && content.is_empty() {
        return Err(Error::new(
            Reason::InvalidRequest,
            "the body is empty; it must be a JSON object",
        ));
    }
    if *method == Method::POST {
        return match path {
            BATCH_PATH => batch(content, limits),
            // Given two conflicting ranges, the router would pick one and delete its keys.
            paths::DELETE_RANGE => fields::check_no_conflict(query, content),
            _ => Ok(()),
        };
    }
    if takes_body && !query.is_empty() {
        fields::check_no_conflict(query, content)?;
    }
    // A cheap text search decides whether to parse for a `key` field. False positives are rare,
    // because quotes inside a value are escaped (\"key\").
    let names_key = query.contains("key=")
        || (takes_body && std::str::from_utf8(content).is_ok_and(|text| text.contains("\"key\"")));
    if names_key { same_key(path, query, content) } else { Ok(()) }
}

/// Builds a precise error from the generated router's error response (`refusal`). Returns `None` if
/// a key/value operation produced the response, because such errors already have a reason.
pub(in crate::api) fn after(
    refusal: &[u8],
    path: &str,
    query: &str,
    content: &[u8],
) -> Option<Error> {
    #[derive(Deserialize)]
    struct Refusal {
        code: i32,
        message: String,
        #[serde(default)]
        details: Vec<IgnoredAny>,
    }
    let refusal: Refusal = serde_json::from_slice(refusal).ok()?;
    if !refusal.details.is_empty() {
        return None;
    }
    if refusal.code != i32::from(tonic::Code::InvalidArgument) {
        return Some(Error::new(Reason::Internal, refusal.message));
    }
    let error = in_query(query)
        .or_else(|| in_body(path, content))
        .unwrap_or_else(|| fallback_error(path, content, &refusal.message));
    Some(with_position(error, &refusal.message))
}

/// Builds an error from the generated router's `message` when no more precise cause was found. If
/// the body has unknown fields, the client may have sent a plain JSON document to an endpoint that
/// expects a request message.
fn fallback_error(path: &str, content: &[u8], message: &str) -> Error {
    if !message.contains("unknown field") {
        return Error::new(Reason::InvalidRequest, message);
    }
    let is_document = !content.is_empty() && !paths::takes_post(path) && paths::is_of_keys(path);
    let pointer = format!("; send plain documents to {DOCUMENT_PATH}");
    let pointer = if is_document { pointer.as_str() } else { "" };
    Error::new(Reason::UnknownField, format!("{message}{pointer}"))
}

/// Adds the line and column of a JSON parse failure to `error`, if the generated router's `message`
/// includes them.
fn with_position(error: Error, message: &str) -> Error {
    let Some((_, position)) = message.rsplit_once(" at line ") else { return error };
    let Some((line, column)) = position.split_once(" column ") else { return error };
    let column: String = column.chars().take_while(char::is_ascii_digit).collect();
    if line.bytes().all(|byte| byte.is_ascii_digit()) && !column.is_empty() {
        error.with("line", line).with("column", column)
    } else {
        error
    }
}

/// Returns an error for the first invalid query parameter.
fn in_query(query: &str) -> Option<Error> {
    let mut seen = HashSet::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let (Some(name), Some(value)) = (paths::decode(name), paths::decode(value)) else {
            let message = format!("the parameter {pair:?} is not percent-encoded UTF-8");
            return Some(Error::new(Reason::InvalidRequest, message));
        };
        if !seen.insert(name.clone()) {
            let message = format!("the parameter {name} is given more than once");
            return Some(Error::new(Reason::InvalidRequest, message).with("field", name));
        }
        if let Some(error) = wrong_text(&name, &value) {
            return Some(error);
        }
    }
    None
}

/// Returns an error for the first invalid field in the body.
fn in_body(path: &str, content: &[u8]) -> Option<Error> {
    if content.is_empty() {
        return None;
    }
    let Members(members) = match serde_json::from_slice(content) {
        Ok(members) => members,
        Err(error) => {
            let kind = if error.is_data() { "not a JSON object" } else { "not JSON" };
            let mut message = format!("the body is {kind}: {error}");
            if paths::is_of_keys(path) {
                message.push_str("; send plain documents to ");
                message.push_str(DOCUMENT_PATH);
            }
            return Some(Error::new(Reason::InvalidJson, message));
        }
    };
    let mut seen = HashSet::new();
    for (name, value) in &members {
        if !seen.insert(name.as_ref()) {
            let message = format!("the member {name:?} is given more than once");
            return Some(Error::new(Reason::InvalidRequest, message).with("field", name));
        }
        let text = value.get();
        let is_string = text.starts_with('"');
        if path == BATCH_PATH || name == "value" {
            if !is_string {
                let message = format!(
                    "{name:?} is not a string; a value must be JSON text in a string; send plain documents to {DOCUMENT_PATH}"
                );
                return Some(Error::new(Reason::InvalidJson, message).with("field", name));
            }
            continue;
        }
        let unquoted = serde_json::from_str::<String>(text).unwrap_or_else(|_| text.to_owned());
        if let Some(error) =
            wrong_text(name, &unquoted).or_else(|| wrong_string(name, is_string, &unquoted))
        {
            return Some(error);
        }
    }
    if seen.contains("value") && seen.contains("raw") {
        let message = "value and raw are both given; set only one of these fields";
        return Some(Error::new(Reason::InvalidValue, message));
    }
    None
}

/// Returns an error if `text` is not a valid number, boolean or enum value for the field `name`.
fn wrong_text(name: &str, text: &str) -> Option<Error> {
    let (reason, allowed) = match name {
        "ttl" if text.parse::<u32>().is_err() => {
            (Reason::InvalidTtl, "a whole number of seconds from 1 to 4294967295")
        }
        "limit" if text.parse::<u64>().is_err() => (Reason::InvalidLimit, "a whole number from 1"),
        "ifVersion" | "if_version" if text.parse::<u64>().is_err() => {
            (Reason::InvalidVersion, "a version, or 0 for \"only if absent\"")
        }
        "consistency"
            if Consistency::from_str_name(text).is_none() && text.parse::<i32>().is_err() =>
        {
            (
                Reason::InvalidConsistency,
                "CONSISTENCY_LINEARIZABLE, CONSISTENCY_SNAPSHOT or CONSISTENCY_STALE",
            )
        }
        "reverse" | "keysOnly" | "keys_only" | "all" if text.parse::<bool>().is_err() => {
            (Reason::InvalidRequest, "true or false")
        }
        _ => return None,
    };
    let shown: String = text.chars().take(64).collect();
    Some(
        Error::new(reason, format!("{name} is {shown:?}; it must be {allowed}"))
            .with("field", name),
    )
}

/// Returns an error if a string field has an invalid value.
fn wrong_string(name: &str, is_string: bool, text: &str) -> Option<Error> {
    let (reason, expected) = match name {
        "requestId" | "request_id" if !is_string => (Reason::InvalidRequestId, "a string"),
        "key" if !is_string => (Reason::InvalidKey, "a string"),
        "raw" if !is_string || !is_base64(text) => (Reason::InvalidValue, "base64 in a string"),
        _ => return None,
    };
    Some(Error::new(reason, format!("{name} is not {expected}")).with("field", name))
}

fn is_base64(text: &str) -> bool {
    use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD};
    [STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD]
        .iter()
        .any(|alphabet| alphabet.decode(text).is_ok())
}

/// Checks a batch's entry count and detects duplicate keys, before the entries are built.
fn batch(content: &[u8], limits: &RequestLimits) -> Result<()> {
    struct Count {
        max: usize,
    }

    impl<'de> Visitor<'de> for Count {
        type Value = Result<()>;

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("a map of keys to JSON texts")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut keys: HashSet<Cow<'de, str>> = HashSet::new();
            let mut count = 0;
            let mut duplicate = None;
            while let Some(Text(key)) = map.next_key()? {
                map.next_value::<IgnoredAny>()?;
                count += 1;
                // Once the batch exceeds the entry limit, keep counting but skip the duplicate
                // check.
                if count <= self.max && duplicate.is_none() && !keys.insert(key.clone()) {
                    duplicate = Some(key);
                }
            }
            if count > self.max {
                return Ok(crate::api::kv::validate::batch_entries(count, self.max));
            }
            Ok(match duplicate {
                None => Ok(()),
                Some(key) => {
                    let shown: String = key.chars().take(64).collect();
                    let message = format!("the key {shown:?} is in the batch more than once");
                    Err(Error::new(Reason::InvalidRequest, message).with("key", shown))
                }
            })
        }
    }

    let mut deserializer = serde_json::Deserializer::from_slice(content);
    match deserializer.deserialize_map(Count { max: limits.batch_entries }) {
        Ok(checked) => checked,
        // Ignore malformed JSON here, because the generated router rejects it and `after` then
        // reports the error.
        Err(_) => Ok(()),
    }
}

/// Rejects a key in the query or body that differs from the key in the path.
fn same_key(path: &str, query: &str, content: &[u8]) -> Result<()> {
    let Some(named) = fields::find("key", query, content) else { return Ok(()) };
    if path.rsplit('/').next().and_then(paths::decode).as_deref() == Some(named.as_str()) {
        return Ok(());
    }
    let message =
        "the key in the request differs from the key in the path; give the key only in the path";
    Err(Error::new(Reason::InvalidKey, message).with("field", "key"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn why(path: &str, query: &str, content: &str) -> Error {
        let refusal =
            br#"{"code":3,"message":"invalid type: map, expected a string at line 1 column 10"}"#;
        after(refusal, path, query, content.as_bytes()).expect("it has no reason yet")
    }

    #[test]
    fn the_field_that_is_wrong_is_named() {
        let put = "/api/v1/kv/k";
        for (query, body, reason) in [
            ("", r#"{"value": {"a": 1}}"#, Reason::InvalidJson),
            ("", r#"{"value": "1", "ttl": 1.5}"#, Reason::InvalidTtl),
            ("", r#"{"value": "1", "ttl": "x"}"#, Reason::InvalidTtl),
            ("", r#"{"value": "1", "if_version": -1}"#, Reason::InvalidVersion),
            ("", r#"{"value": "1", "requestId": 5}"#, Reason::InvalidRequestId),
            ("", r#"{"raw": "***"}"#, Reason::InvalidValue),
            ("", r#"{"value": "1", "value": "2"}"#, Reason::InvalidRequest),
            ("", r#"{"value": "1", "raw": "AA=="}"#, Reason::InvalidValue),
            ("", "{\"value\": ", Reason::InvalidJson),
            ("", "[]", Reason::InvalidJson),
            ("limit=many", "", Reason::InvalidLimit),
            ("limit=1&limit=2", "", Reason::InvalidRequest),
            ("consistency=SOMETIMES", "", Reason::InvalidConsistency),
            ("prefix=%zz", "", Reason::InvalidRequest),
        ] {
            assert_eq!(why(put, query, body).reason(), reason, "{query} {body}");
        }
        let error = why(put, "", r#"{"value": {"a": 1}}"#);
        assert!(error.message().contains(DOCUMENT_PATH));
        assert!(error.metadata().contains(&("column", "10".to_owned())), "{error:?}");
    }

    #[test]
    fn plain_document_error_points_to_the_document_path() {
        let refusal = br#"{"code":3,"message":"unknown field `name` at line 1 column 7"}"#;
        let why = |path, body: &str| after(refusal, path, "", body.as_bytes()).expect("no reason");
        let error = why("/api/v1/kv/k", r#"{"name": "Ada"}"#);
        assert_eq!(error.reason(), Reason::UnknownField);
        assert!(error.message().ends_with(DOCUMENT_PATH), "{error:?}");
        assert!(error.metadata().contains(&("column", "7".to_owned())), "{error:?}");
        for (path, body) in [("/api/v1/kv/k", ""), ("/api/v1/kv/batch-get", r#"{"name": 1}"#)] {
            assert!(!why(path, body).message().contains(DOCUMENT_PATH), "{path} {body}");
        }
    }

    #[test]
    fn operation_errors_are_left_unchanged() {
        let refusal = br#"{"code":5,"message":"m","details":[{"reason":"KEY_NOT_FOUND"}]}"#;
        assert!(after(refusal, "/api/v1/kv/k", "", b"").is_none());
    }

    #[test]
    fn batch_with_duplicate_or_too_many_keys_is_rejected() {
        let limits = RequestLimits { batch_entries: 2, ..RequestLimits::default() };
        let check = |body: &str| before(&Method::POST, BATCH_PATH, "", body.as_bytes(), &limits);
        assert!(check(r#"{"a": "1", "b": "2"}"#).is_ok());
        assert_eq!(
            check(r#"{"a": "1", "\u0061": "2"}"#).expect_err("duplicate").reason(),
            Reason::InvalidRequest
        );
        assert_eq!(
            check(r#"{"a":"1","b":"2","c":"3"}"#).expect_err("three").reason(),
            Reason::LimitExceeded
        );
        assert_eq!(check("").expect_err("empty").reason(), Reason::InvalidRequest);
    }

    #[test]
    fn the_key_in_a_body_must_be_that_of_the_path() {
        let check = |body: &str| {
            before(&Method::PUT, "/api/v1/kv/a%2Fb", "", body.as_bytes(), &RequestLimits::default())
        };
        assert!(check(r#"{"key": "a/b", "value": "1"}"#).is_ok());
        assert!(check(r#"{"key": "a", "value": "1"}"#).is_err());
        assert!(check(r#"{"value": "{\"key\": 1}"}"#).is_ok());
        assert!(check(r#"{"value": "1", "key": null}"#).is_ok());
        let read =
            |query| before(&Method::GET, "/api/v1/kv/a%2Fb", query, b"", &RequestLimits::default());
        assert!(read("key=a/b&consistency=STALE").is_ok());
        assert!(read("key=a").is_err());
    }
}
