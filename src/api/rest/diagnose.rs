//! Produces precise errors for REST requests where the generated router does not. The generated
//! router sets no error reasons, accepts duplicate keys, and silently ignores a `key` in the body.
//!
//! [`before`] rejects requests that the router would wrongly accept. [`after`] finds the field on
//! which the router failed and adds an error reason. For single-key requests only `after` has a
//! noticeable cost, and it runs only for rejected requests.

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt;

use http::Method;
use serde::Deserialize;
use serde::de::{Deserializer as _, IgnoredAny, MapAccess, Visitor};

use crate::api::DOCUMENT_PATH;
use crate::api::json_syntax;
use crate::api::rest::fields::{self, Members, Text};
use crate::api::rest::paths;
use crate::api::rest::schema::Message;
use crate::error::{Error, Reason, Result};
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
    check_no_filter(path, query)?;
    if let Some(id) = paths::lease_id(path) {
        return check_lease_id(id, query);
    }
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
            // Clients of these paths may rely on the query overriding the body.
            paths::BATCH_GET | paths::TXN | paths::POLL => Ok(()),
            // Given two conflicting keys or ranges, the router would silently pick one.
            _ if takes_body && !query.is_empty() => fields::check_no_conflict(query, content),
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
    if names_key { same_key(method, path, query, content) } else { Ok(()) }
}

/// Rejects a `filter` in the query, in any of the usual notations for nested parameters.
fn check_no_filter(path: &str, query: &str) -> Result<()> {
    let Some(posted) = paths::for_filter(path) else { return Ok(()) };
    if !fields::parameters(query).any(|(name, _)| name.split(['.', '[']).next() == Some("filter")) {
        return Ok(());
    }
    let message = format!(
        r#"a query string cannot carry a filter; send POST {posted} with a body such as {{"filter": [{{"pointer": "/age", "greater": "17"}}]}}"#
    );
    Err(Error::new(Reason::InvalidRequest, message).with("field", "filter"))
}

/// Rejects a malformed lease `id` in the path, and a different id in the query.
fn check_lease_id(id: &str, query: &str) -> Result<()> {
    let message = if id.parse::<u64>().is_err() {
        "the lease id in the path is invalid; it must be the decimal number that the grant returned"
    } else if fields::parameters(query).any(|(name, other)| name == "id" && other != id) {
        "the id in the request differs from the id in the path; give the id only in the path"
    } else {
        return Ok(());
    };
    Err(Error::new(Reason::InvalidRequest, message).with("field", "id"))
}

/// Builds a precise error from the generated router's error response (`refusal`). Returns `None` if
/// a key/value operation produced the response, because such errors already have a reason.
pub(in crate::api) fn after(
    refusal: &[u8],
    method: &Method,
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
    let error = Message::of_route(method, path)
        .and_then(|request| {
            request.check_query(query).err().or_else(|| in_body(&request, path, content))
        })
        .unwrap_or_else(|| fallback_error(&refusal.message));
    Some(with_position(error, &refusal.message))
}

/// Builds an error from the generated router's `message` when every field is valid by itself.
fn fallback_error(message: &str) -> Error {
    if message.contains("unknown field") {
        return Error::new(Reason::UnknownField, message);
    }
    // The generated parser reports the second member of a `oneof` as a duplicate.
    let second = message.split_once("duplicate field `").and_then(|(_, rest)| rest.split_once('`'));
    let Some((name, _)) = second else { return Error::new(Reason::InvalidRequest, message) };
    let message =
        format!("{name} conflicts with another field of the same object; set only one of them");
    Error::new(Reason::InvalidRequest, message).with("field", name)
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

/// Returns an error for the first invalid field in the body.
fn in_body(request: &Message, path: &str, content: &[u8]) -> Option<Error> {
    if content.is_empty() {
        return None;
    }
    let members: Members<'_> = match serde_json::from_slice(content) {
        Ok(members) => members,
        Err(error) => {
            let kind = if error.is_data() { "not a JSON object" } else { "not JSON" };
            let mut message =
                format!("the body is {kind}: {}", json_syntax::explain(&error, content));
            if paths::is_of_keys(path) {
                message.push_str("; send plain documents to ");
                message.push_str(DOCUMENT_PATH);
            }
            return Some(Error::new(Reason::InvalidJson, message));
        }
    };
    if is_map(path) {
        let (name, _) = members.0.iter().find(|(_, value)| !value.get().starts_with('"'))?;
        let message = format!(
            "{name:?} is not a string; a value must be JSON text in a string, unless the query has values=json; send plain documents to {DOCUMENT_PATH}"
        );
        return Some(Error::new(Reason::InvalidJson, message).with("field", name));
    }
    let error = request.check_members("", &members).err()?;
    if error.reason() != Reason::UnknownField || !request.has("value") {
        return Some(error);
    }
    // The client may have sent a plain JSON document instead of a request message.
    let message = format!("{}; send plain documents to {DOCUMENT_PATH}", error.message());
    let hinted = Error::new(Reason::UnknownField, message);
    Some(error.metadata().iter().fold(hinted, |hinted, (name, value)| hinted.with(name, value)))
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
fn same_key(method: &Method, path: &str, query: &str, content: &[u8]) -> Result<()> {
    let Some(named) = fields::find("key", query, content) else { return Ok(()) };
    if path.rsplit('/').next().and_then(paths::decode).as_deref() == Some(named.as_str()) {
        return Ok(());
    }
    // If the path has no key, the generated router rejects `key` as an unknown field.
    if !Message::of_route(method, path).is_some_and(|request| request.has("key")) {
        return Ok(());
    }
    let message =
        "the key in the request differs from the key in the path; give the key only in the path";
    Err(Error::new(Reason::InvalidKey, message).with("field", "key"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the method with which a client would send `content` to `path`.
    fn method(path: &str, content: &str) -> Method {
        match content {
            "" => Method::GET,
            _ if paths::takes_post(path) => Method::POST,
            _ => Method::PUT,
        }
    }

    fn why(path: &str, query: &str, content: &str) -> Error {
        let refusal =
            br#"{"code":3,"message":"invalid type: map, expected a string at line 1 column 10"}"#;
        after(refusal, &method(path, content), path, query, content.as_bytes())
            .expect("it has no reason yet")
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
            let path = if body.is_empty() { "/api/v1/kv/range" } else { put };
            assert_eq!(why(path, query, body).reason(), reason, "{query} {body}");
        }
        let error = why(put, "", r#"{"value": {"a": 1}}"#);
        assert!(error.message().contains(DOCUMENT_PATH));
        assert!(error.metadata().contains(&("column", "10".to_owned())), "{error:?}");
    }

    #[test]
    fn plain_document_error_points_to_the_document_path() {
        let refusal = br#"{"code":3,"message":"unknown field `name` at line 1 column 7"}"#;
        let why = |path, body: &str| {
            after(refusal, &method(path, body), path, "", body.as_bytes()).expect("no reason")
        };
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
        assert!(after(refusal, &Method::GET, "/api/v1/kv/k", "", b"").is_none());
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
