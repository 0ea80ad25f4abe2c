//! Request validation, shared by gRPC and REST. The layers below assume that their input is valid.

use std::num::NonZeroU32;

use bytes::Bytes;
use kvstore_config as config;
use kvstore_core::cluster::NodeName;
use kvstore_core::command::TtlSeconds;
use kvstore_core::error::{Cause, Error, Reason, Result};
use kvstore_core::types::{Key, LeaseId, REQUEST_ID_BYTES_MAX, RequestId, RequestLimits, Value};
use kvstore_db::router::{Freshness, PageLimits};
use kvstore_json::{FieldTest, Patch, Pointer, Test};
use kvstore_net::proto::admin::{ReplaceNodeRequest, UpdateClusterSettingsRequest};
use kvstore_net::proto::v1::{self, Consistency, field_test, patch_operation};
use serde::de::IgnoredAny;

use crate::{DOCUMENT_PATH, json_syntax};

/// Maximum nesting depth of arrays and objects in a document. Many JSON parsers cannot read deeper
/// documents.
pub(crate) const JSON_DEPTH_MAX: usize = 128;

/// Maximum size of a JSON Pointer outside a patch.
const POINTER_BYTES_MAX: usize = 4_096;

/// Upper bound for the number of concurrent replica moves in a cluster.
const MOVES_MAX: u64 = 1_000;

/// Maximum number of characters of a key that are shown in an error message.
const SHOWN_KEY_CHARACTERS: usize = 64;

pub fn key(text: String, limits: &RequestLimits) -> Result<Key> {
    if text.is_empty() {
        let message = format!("the key is empty; it must have 1 to {} bytes", limits.key_bytes);
        return Err(Error::new(Reason::InvalidKey, message));
    }
    if text.len() > limits.key_bytes {
        return Err(Error::limit(
            "kvstore.limits.key-size",
            "the key",
            limits.key_bytes,
            text.len(),
            "bytes",
        ));
    }
    Key::new(text).map_err(|text| {
        Error::limit("kvstore.limits.key-size", "the key", limits.key_bytes, text.len(), "bytes")
    })
}

/// Validates a range bound, which is like a key but may be empty.
pub(crate) fn bound(text: &str, name: &str, limits: &RequestLimits) -> Result<()> {
    if text.len() > limits.key_bytes {
        return Err(Error::limit(
            "kvstore.limits.key-size",
            name,
            limits.key_bytes,
            text.len(),
            "bytes",
        ));
    }
    Ok(())
}

pub(crate) fn json(text: String, limits: &RequestLimits) -> Result<Value> {
    value_size(text.len(), limits)?;
    json_text(&text)?;
    Ok(Value::Json(Bytes::from(text.into_bytes())))
}

pub(crate) fn raw(bytes: Bytes, limits: &RequestLimits) -> Result<Value> {
    value_size(bytes.len(), limits)?;
    Ok(Value::Raw(bytes))
}

pub(crate) fn value_size(bytes: usize, limits: &RequestLimits) -> Result<()> {
    if bytes > limits.value_bytes {
        return Err(Error::limit(
            "kvstore.limits.value-size",
            "the value",
            limits.value_bytes,
            bytes,
            "bytes",
        ));
    }
    Ok(())
}

/// Adapts an invalid JSON error for a request to `/api/v1/json/{key}`, whose body is the value.
pub(crate) fn of_document(error: Error) -> Error {
    reword_syntax_error(error, |message| message.replacen("the value", "the document", 1))
}

/// Adds a hint to an invalid JSON error, for REST clients that meant to send a plain document.
pub(crate) fn with_rest_hint(error: Error) -> Error {
    reword_syntax_error(error, |message| {
        format!(
            "{message}; a value must be JSON text in a string; send plain documents to {DOCUMENT_PATH}"
        )
    })
}

fn reword_syntax_error(error: Error, reword: fn(&str) -> String) -> Error {
    if error.is_caused_by(Cause::ValueSyntax) {
        error.reworded(reword(error.message()))
    } else {
        error
    }
}

/// Checks that `text` is a single JSON document, without building it. Safe for any input and depth.
pub(crate) fn json_text(text: &str) -> Result<()> {
    // Parsing into `IgnoredAny` does not recurse, so it is safe before the depth check. Most
    // documents skip the depth check, because they have too few brackets to exceed the limit.
    serde_json::from_str::<IgnoredAny>(text).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        let message =
            format!("the value is not JSON: {}", json_syntax::explain(&error, text.as_bytes()));
        Cause::ValueSyntax.error(message).with("line", line).with("column", column)
    })?;
    if is_too_deep(text) {
        let message = format!("the value nests deeper than {JSON_DEPTH_MAX} arrays and objects");
        return Err(Error::new(Reason::InvalidJson, message).with("max", JSON_DEPTH_MAX));
    }
    Ok(())
}

/// True if [`json_text`] accepts `bytes`. This is cheaper for other data, because it explains no
/// error.
pub(crate) fn is_json(bytes: &[u8]) -> bool {
    let first = bytes.trim_ascii_start().first();
    let may_be_json =
        matches!(first, Some(b'{' | b'[' | b'"' | b'-' | b'0'..=b'9' | b't' | b'f' | b'n'));
    let is_valid = |text| serde_json::from_str::<IgnoredAny>(text).is_ok() && !is_too_deep(text);
    may_be_json && str::from_utf8(bytes).is_ok_and(is_valid)
}

fn is_too_deep(text: &str) -> bool {
    let brackets = || text.bytes().filter(|byte| matches!(byte, b'[' | b'{')).count();
    // Each level of valid JSON takes at least two bytes.
    text.len() > 2 * JSON_DEPTH_MAX && brackets() > JSON_DEPTH_MAX && depth(text) > JSON_DEPTH_MAX
}

/// Returns the maximum nesting depth of valid JSON text.
fn depth(text: &str) -> usize {
    let (mut depth, mut deepest) = (0usize, 0);
    let (mut in_string, mut escaped) = (false, false);
    for byte in text.bytes() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_string => escaped = true,
            b'"' => in_string = !in_string,
            _ if in_string => {}
            b'[' | b'{' => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

pub(crate) fn pointer(text: &str) -> Result<Pointer> {
    let invalid = |why: String| {
        let shown = shown_pointer(text);
        let message = format!("{shown:?} is not a valid JSON Pointer: {why}");
        Error::new(Reason::InvalidPointer, message).with("pointer", shown)
    };
    if text.len() > POINTER_BYTES_MAX {
        let why = format!("it has {} bytes, and the limit is {POINTER_BYTES_MAX}", text.len());
        return Err(invalid(why));
    }
    Pointer::parse(text).map_err(|error| invalid(error.to_string()))
}

/// Shortens a pointer for an error, which must fit into gRPC trailers.
pub(crate) fn shown_pointer(text: &str) -> String {
    let shown = &text[..text.floor_char_boundary(128)];
    if shown == text { shown.to_owned() } else { format!("{shown}...") }
}

pub(crate) fn field_test(request: v1::FieldTest) -> Result<FieldTest> {
    let invalid = |reason, why: &str| {
        let shown = shown_pointer(&request.pointer);
        Error::new(reason, format!("the field test of {shown:?} {why}")).with("pointer", shown)
    };
    let (test, operand) = match request.test {
        Some(field_test::Test::Exists(true)) => (Test::Exists, String::new()),
        Some(field_test::Test::Exists(false)) => (Test::Missing, String::new()),
        Some(field_test::Test::Equal(text)) => (Test::Equal, text),
        Some(field_test::Test::NotEqual(text)) => (Test::NotEqual, text),
        Some(field_test::Test::Less(text)) => (Test::Less, text),
        Some(field_test::Test::LessOrEqual(text)) => (Test::LessOrEqual, text),
        Some(field_test::Test::Greater(text)) => (Test::Greater, text),
        Some(field_test::Test::GreaterOrEqual(text)) => (Test::GreaterOrEqual, text),
        None => {
            let why = "has no comparison; set one of exists, equal, not_equal, less, less_or_equal, greater, greater_or_equal";
            return Err(invalid(Reason::InvalidRequest, why));
        }
    };
    FieldTest::new(pointer(&request.pointer)?, test, &operand).map_err(|error| {
        let why = format!(
            "has an invalid operand: {error}; an operand is JSON text, so a string needs quotes"
        );
        invalid(Reason::InvalidJson, &why)
    })
}

pub(crate) fn patch(
    patch: Option<patch_operation::Patch>,
    limits: &RequestLimits,
) -> Result<Patch> {
    let (text, is_merge) = match patch {
        Some(patch_operation::Patch::Merge(text)) => (text, true),
        Some(patch_operation::Patch::JsonPatch(text)) => (text, false),
        None => {
            let message = "no patch was given; set merge (RFC 7396) or json_patch (RFC 6902)";
            return Err(Error::new(Reason::InvalidPatch, message));
        }
    };
    if text.len() > limits.value_bytes {
        let setting = "kvstore.limits.value-size";
        return Err(Error::limit(setting, "the patch", limits.value_bytes, text.len(), "bytes"));
    }
    let parsed = if is_merge { Patch::merge(&text) } else { Patch::json_patch(&text) };
    parsed.map_err(|why| {
        let cause = json_syntax::explain_at(&why, text.as_bytes(), why.offset);
        let error = Error::new(Reason::InvalidPatch, format!("the patch is malformed: {cause}"));
        match why.operation {
            Some(operation) => error.with("operation", operation),
            None => error,
        }
    })
}

pub(crate) fn lease_id(id: u64) -> Result<LeaseId> {
    LeaseId::new(id).ok_or_else(|| {
        let message = "the lease id is 0; use an id that GrantLease returned";
        Error::new(Reason::InvalidRequest, message)
    })
}

/// Returns the id at which a page of leases starts.
pub fn lease_page_token(token: &str) -> Result<LeaseId> {
    if token.is_empty() {
        return Ok(LeaseId::MIN);
    }
    token.parse().map_err(|_| {
        let message = "page_token is not from a lease listing; restart from the first page";
        Error::new(Reason::InvalidPageToken, message)
    })
}

pub(crate) fn ttl(seconds: Option<u32>) -> Result<Option<TtlSeconds>> {
    seconds
        .map(|seconds| {
            NonZeroU32::new(seconds).ok_or_else(|| {
                let message = "ttl is 0; it must be at least 1 second, or omitted for a key that does not expire";
                Error::new(Reason::InvalidTtl, message)
            })
        })
        .transpose()
}

pub(crate) fn request_id(text: Option<&str>) -> Result<Option<RequestId>> {
    text.map(|text| {
        RequestId::new(text).ok_or_else(|| {
            let message = format!(
                "request_id has {} bytes; it must have 1 to {REQUEST_ID_BYTES_MAX}",
                text.len()
            );
            Error::new(Reason::InvalidRequestId, message)
        })
    })
    .transpose()
}

pub(crate) fn freshness(consistency: i32, limits: &RequestLimits) -> Result<Freshness> {
    match Consistency::try_from(consistency) {
        // Snapshot reads are linearizable. Multi-key reads additionally check `is_snapshot`.
        Ok(Consistency::Unspecified | Consistency::Linearizable | Consistency::Snapshot) => {
            Ok(Freshness::Linearizable)
        }
        Ok(Consistency::Stale) => Ok(Freshness::Stale),
        Ok(Consistency::Lease) if limits.leases => Ok(Freshness::Lease),
        Ok(Consistency::Lease) => Err(Error::new(
            Reason::InvalidConsistency,
            "consistency LEASE is not enabled (kvstore.raft.leases); use LINEARIZABLE or STALE",
        )),
        Err(_) => Err(Error::new(
            Reason::InvalidConsistency,
            format!(
                "consistency {consistency} does not exist; use LINEARIZABLE, SNAPSHOT or STALE"
            ),
        )),
    }
}

/// True if all keys must be read from one point-in-time snapshot.
pub(crate) fn is_snapshot(consistency: i32) -> bool {
    consistency == i32::from(Consistency::Snapshot)
}

pub(crate) fn page_limits(limit: Option<u32>, limits: &RequestLimits) -> Result<PageLimits> {
    let items = match limit {
        None => limits.page_items_default,
        Some(0) => {
            let message = format!("limit is 0; it must be 1 to {}", limits.page_items);
            return Err(Error::new(Reason::InvalidLimit, message));
        }
        Some(limit) => limit as usize,
    };
    if items > limits.page_items {
        return Err(Error::limit(
            "kvstore.limits.page-items",
            "limit",
            limits.page_items,
            items,
            "items",
        ));
    }
    Ok(PageLimits { items, bytes: limits.page_bytes })
}

/// Checks a batch's entry count and size before anything is built from it.
pub(crate) fn batch_size(entries: usize, bytes: usize, limits: &RequestLimits) -> Result<()> {
    batch_entries(entries, limits.batch_entries)?;
    if bytes > limits.batch_bytes {
        return Err(Error::limit(
            "kvstore.limits.batch-size",
            "the batch",
            limits.batch_bytes,
            bytes,
            "bytes",
        ));
    }
    Ok(())
}

/// Checks a batch's entry count.
pub(crate) fn batch_entries(entries: usize, max: usize) -> Result<()> {
    if entries > max {
        return Err(Error::limit(
            "kvstore.limits.batch-entries",
            "the batch",
            max,
            entries,
            "entries",
        ));
    }
    Ok(())
}

/// Adds the key of the offending batch entry to an error.
pub(crate) fn in_entry(error: Error, key: &str) -> Error {
    let shown: String = key.chars().take(SHOWN_KEY_CHARACTERS).collect();
    error.in_part(format_args!("entry {shown:?}"), "key", &shown)
}

/// Validates the node name in the request field `field`.
pub fn node(field: &'static str, name: String) -> Result<NodeName> {
    if kvstore_core::cluster::is_name(&name) {
        return Ok(NodeName(name));
    }
    let message =
        format!("{field} is {name:?}; a node name must be 1 to 64 characters of A-Z a-z 0-9 . _ -");
    Err(Error::new(Reason::InvalidRequest, message).with("field", field))
}

/// Validates a node's advertised address.
pub fn address(address: String) -> Result<String> {
    if config::endpoint(&address) {
        return Ok(address);
    }
    let message = format!(
        "address is {address:?}; it must be host:port with a port of 1 to 65535, an IPv6 address in brackets"
    );
    Err(Error::new(Reason::InvalidRequest, message).with("field", "address"))
}

/// Validates a replacement request. Returns the leaving node and its replacement.
pub fn replacement(request: ReplaceNodeRequest) -> Result<(NodeName, NodeName)> {
    let (leaving, by) = (node("id", request.id)?, node("by", request.by)?);
    if leaving == by {
        let message = format!("node {by} cannot replace itself; set `by` to a different node");
        return Err(Error::new(Reason::InvalidRequest, message).with("field", "by"));
    }
    Ok((leaving, by))
}

/// Validates an update of the cluster-wide settings.
pub fn settings_change(
    change: UpdateClusterSettingsRequest,
) -> Result<UpdateClusterSettingsRequest> {
    let within = |field: &'static str, value: Option<u32>, max: u64| match value {
        Some(value) if !(1..=max).contains(&u64::from(value)) => {
            let message = format!("{field} is {value}; it must be 1 to {max}");
            Err(Error::new(Reason::InvalidRequest, message).with("field", field))
        }
        _ => Ok(()),
    };
    if change == UpdateClusterSettingsRequest::default() {
        let message = "no setting was given; set replication_factor, replace_after_seconds, moves_max, upgrade_by_hand, backups or leader_zones";
        return Err(Error::new(Reason::InvalidRequest, message));
    }
    within("replication_factor", change.replication_factor, config::REPLICATION_FACTOR_MAX)?;
    within("moves_max", change.moves_max, MOVES_MAX)?;
    Ok(change)
}

/// Checks that JSON text stays within the depth limit as a member of another document.
pub(super) fn embeddable(text: &str) -> Result<()> {
    if is_too_deep(&format!("[{text}]")) {
        let message =
            format!("the value nests deeper than {} arrays and objects", JSON_DEPTH_MAX - 1);
        return Err(Error::new(Reason::InvalidJson, message).with("max", JSON_DEPTH_MAX - 1));
    }
    Ok(())
}

/// Checks that the number in `field` is `allowed`.
pub(super) fn number<T: PartialOrd + std::fmt::Display>(
    field: &'static str,
    value: T,
    allowed: std::ops::RangeInclusive<T>,
) -> Result<T> {
    if allowed.contains(&value) {
        return Ok(value);
    }
    let message =
        format!("{field} is {value}; it must be from {} to {}", allowed.start(), allowed.end());
    Err(Error::new(Reason::InvalidRequest, message).with("field", field))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_json_is_refused_with_line_and_column() {
        let error = json_text("{\"a\": 1,\n oops}").expect_err("not JSON");
        assert_eq!(error.reason(), Reason::InvalidJson);
        assert_eq!(error.metadata()[0], ("line", "2".to_owned()));
        assert!(with_rest_hint(error.clone()).message().contains(DOCUMENT_PATH));
        let error = of_document(error);
        assert!(error.message().starts_with("the document is not JSON: key must be a string"));
        assert!(!error.message().contains(DOCUMENT_PATH));
        assert_eq!(error.metadata()[0], ("line", "2".to_owned()));
    }

    #[test]
    fn rest_hint_depends_on_the_cause_and_not_on_the_message() {
        let hinted = |key: &str, text: &str| {
            with_rest_hint(in_entry(json_text(text).expect_err("invalid"), key))
        };

        let syntax = hinted("k", "oops");
        assert!(syntax.message().starts_with("entry \"k\": the value is not JSON: "), "{syntax}");
        assert!(syntax.message().contains(DOCUMENT_PATH), "{syntax}");

        let deep = "[".repeat(JSON_DEPTH_MAX + 1) + &"]".repeat(JSON_DEPTH_MAX + 1);
        assert!(!hinted("the value is not JSON", &deep).message().contains(DOCUMENT_PATH));
    }

    #[test]
    fn deep_documents_are_refused_without_recursion() {
        let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        assert!(json_text(&nested(JSON_DEPTH_MAX)).is_ok());
        assert!(json_text(&nested(JSON_DEPTH_MAX + 1)).is_err());
        assert!(json_text(&nested(1_000_000)).is_err());
        let brackets_in_text = format!("\"\\\"{}\"", "[".repeat(1_000));
        assert!(json_text(&brackets_in_text).is_ok());
        let flat = format!("[{}[]]", "[],".repeat(1_000));
        assert!(json_text(&flat).is_ok());
    }

    #[test]
    fn limit_errors_name_their_setting() {
        let limits = RequestLimits { key_bytes: 3, ..RequestLimits::default() };
        let error = key("four".to_owned(), &limits).expect_err("too long");
        assert_eq!(error.reason(), Reason::LimitExceeded);
        assert!(error.message().contains("kvstore.limits.key-size"), "{error}");
        assert_eq!(key(String::new(), &limits).expect_err("empty").reason(), Reason::InvalidKey);
    }

    #[test]
    fn a_page_has_1_to_10_000_items() {
        let limits = RequestLimits::default();
        assert_eq!(page_limits(None, &limits).expect("default").items, 1_000);
        assert_eq!(page_limits(Some(0), &limits).expect_err("none").reason(), Reason::InvalidLimit);
        assert!(page_limits(Some(10_000), &limits).is_ok());
        assert_eq!(
            page_limits(Some(10_001), &limits).expect_err("more").reason(),
            Reason::LimitExceeded
        );
    }
}
