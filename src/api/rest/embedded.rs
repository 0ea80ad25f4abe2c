//! The `values=json` parameter, which embeds documents in messages as plain JSON, and the
//! `rawText=true` parameter, which returns raw values as text instead of base64.
//!
//! The decoder reads embedded documents directly. Responses are serialized with JSON text in strings,
//! which this module unquotes. Neither direction builds a tree, so a document keeps its numbers,
//! escapes, member order and duplicate names, at any depth.

use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::as_text;
use kvstore_net::proto::routes::Route;
use serde::Deserialize as _;
use serde_json::value::RawValue;

use crate::rest::fields::{self, Text};

/// The fields that hold JSON text, in lowerCamelCase and snake_case. No message that has documents
/// uses these names for anything else.
pub(super) const FIELDS: [&str; 18] = [
    "value",
    "merge",
    "jsonPatch",
    "json_patch",
    "equal",
    "notEqual",
    "not_equal",
    "less",
    "lessOrEqual",
    "less_or_equal",
    "greater",
    "greaterOrEqual",
    "greater_or_equal",
    "contains",
    "containsAny",
    "contains_any",
    "oneOf",
    "one_of",
];

/// The form of the documents in a call's messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ValueForm {
    /// JSON text in a string, as in the proto3 JSON mapping.
    #[default]
    Quoted,
    /// Plain JSON.
    Embedded,
}

/// The form of the documents and the raw values in a response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ResponseForm {
    pub(super) values: ValueForm,
    has_raw_text: bool,
}

/// The handling of line breaks between the tokens of an embedded document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LineBreaks {
    Keep,
    /// Each becomes a space, because NDJSON and server-sent events have one message per line.
    Replace,
}

impl ResponseForm {
    /// Converts a serialized response or stream frame to this form.
    pub(super) fn response(self, json: Vec<u8>, breaks: LineBreaks) -> Vec<u8> {
        let json = if self.has_raw_text { with_raw_text(&json) } else { json };
        self.values.response(json, breaks)
    }
}

impl ValueForm {
    /// The result is never longer than `json`.
    fn response(self, json: Vec<u8>, breaks: LineBreaks) -> Vec<u8> {
        if self == Self::Quoted {
            return json;
        }
        replace_documents(&json, false, json.len(), |quoted, output| {
            let Text(text) = serde_json::from_str(quoted).expect("documents are strings");
            let flatten = |byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte };
            match breaks {
                LineBreaks::Keep => output.extend_from_slice(text.as_bytes()),
                LineBreaks::Replace => output.extend(text.bytes().map(flatten)),
            }
        })
    }
}

/// Returns `query` without `values` and `rawText`, and the form that they select. Returns `None` if it
/// has neither parameter.
///
/// # Errors
///
/// UNKNOWN_FIELD if the route has no documents. INVALID_REQUEST for a repeated or invalid parameter.
pub(super) fn take_parameters(
    route: &Route,
    query: &str,
) -> Result<Option<(String, ResponseForm)>> {
    if !["values", "rawText", "raw_text"].iter().any(|name| query.contains(name)) {
        return Ok(None);
    }

    let mut pairs: Vec<_> = query.split('&').collect();
    let mut take = |name: &'static str, allowed: &[&'static str]| {
        let is_own = |pair: &mut &str| {
            fields::is_same_name(name, pair.split('=').next().unwrap_or_default())
        };
        let own: Vec<_> = pairs.extract_if(.., is_own).collect();
        let [pair, repeated @ ..] = &own[..] else { return Ok(None) };

        let value =
            allowed.iter().find(|it| fields::parameters(pair).any(|(_, value)| value == **it));
        let (reason, message) = if !route.has_documents {
            (
                Reason::UnknownField,
                format!("this call has no documents; remove the parameter {name}"),
            )
        } else if value.is_some() && repeated.is_empty() {
            return Ok(value.copied());
        } else {
            (
                Reason::InvalidRequest,
                format!("the parameter {name} must be given once, as {name}={}", allowed[0]),
            )
        };
        Err(Error::new(reason, message).with("field", name))
    };

    let values = take("values", &["json"])?.map_or(ValueForm::Quoted, |_| ValueForm::Embedded);
    let has_raw_text = take("rawText", &["true", "false"])? == Some("true");
    Ok(Some((pairs.join("&"), ResponseForm { values, has_raw_text })))
}

/// Replaces each member `raw` whose bytes are text with a member `rawText`. The documents in `json`
/// must still be quoted, so that their own members are not mistaken for fields.
fn with_raw_text(json: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(json.len());
    let mut rest = json;
    while let Some(string) = find_string(rest) {
        let (copied, after) = rest.split_at(string.end);
        output.extend_from_slice(copied);
        rest = after;
        if &copied[string.start..] != br#""raw""# || !rest.starts_with(b":\"") {
            continue;
        }

        let value = find_string(rest).expect("a serialized string is closed");
        let bytes = BASE64.decode(&rest[value.start + 1..value.end - 1]).expect("bytes are base64");
        if let Some(text) = as_text(&bytes) {
            output.truncate(output.len() - string.len());
            output.extend_from_slice(br#""rawText":"#);
            serde_json::to_writer(&mut output, text).expect("a vector accepts all writes");
            rest = &rest[value.end..];
        }
    }

    output.extend_from_slice(rest);
    output.shrink_to_fit();
    output
}

/// Returns a request body without its embedded documents. If `is_map`, every member is a document.
pub(super) fn without_documents(body: &[u8], is_map: bool) -> Vec<u8> {
    replace_documents(body, is_map, 0, |_, _| {})
}

/// Copies `json`, but lets `write` produce the value of each member that holds a document.
fn replace_documents(
    json: &[u8],
    is_map: bool,
    capacity: usize,
    write: impl Fn(&str, &mut Vec<u8>),
) -> Vec<u8> {
    let mut output = Vec::with_capacity(capacity);
    let mut rest = json;
    while let Some((start, document)) = find_document(rest, is_map) {
        output.extend_from_slice(&rest[..start]);
        write(document, &mut output);
        rest = &rest[start + document.len()..];
    }
    output.extend_from_slice(rest);
    // Memory accounting counts the length of the result.
    output.shrink_to_fit();
    output
}

/// Returns the offset and the text of the first member value in `json` that holds a document.
fn find_document(json: &[u8], is_map: bool) -> Option<(usize, &str)> {
    let mut rest = json;
    loop {
        let string = find_string(rest)?;
        let name = &rest[string.clone()];
        rest = &rest[string.end..];
        let Some(value) = rest.trim_ascii_start().strip_prefix(b":") else { continue };
        if is_map || serde_json::from_slice(name).is_ok_and(|Text(name)| FIELDS.contains(&&*name)) {
            let value = value.trim_ascii_start();
            let raw = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_slice(value));
            return Some((json.len() - value.len(), raw.ok()?.get()));
        }
    }
}

/// Returns the position of the first string in `json`, including its quotes.
fn find_string(json: &[u8]) -> Option<Range<usize>> {
    let start = json.iter().position(|byte| *byte == b'"')?;
    let mut at = start + 1;
    loop {
        match json.get(at)? {
            b'"' => return Some(start..at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use kvstore_net::proto::v1::TxnRequest;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::rest::fuzzing::decode;

    /// Generates documents whose members are named like message fields.
    fn documents() -> impl Strategy<Value = String> {
        let leaf =
            r#"null|-0|[1-9][0-9]{0,30}(\.0e999)?|"(\\ud800|\\"|\\\\|\\n|value|[:,é}]){0,5}""#;
        leaf.prop_recursive(4, 16, 2, |inner| {
            (inner.clone(), "[ \t\r\n]{0,2}", inner).prop_map(|(first, space, second)| {
                format!(r#"{{"value"{space}:{first},"value":[{second}{space}]}}"#)
            })
        })
    }

    proptest! {
        #[test]
        fn only_raw_members_that_hold_text_are_replaced(text in r#"(raw|[":\\é\n]){0,8}"#) {
            let raw = BASE64.encode(&text);
            let lookalike = json!({"raw": raw}).to_string();
            let items = |first| json!([first, {"key": "raw", "raw": "AP8="}, {"key": text, "value": lookalike}]);

            let replaced = with_raw_text(items(json!({"key": "raw", "raw": raw})).to_string().as_bytes());
            let replaced: serde_json::Value = serde_json::from_slice(&replaced).expect("JSON");
            prop_assert_eq!(replaced, items(json!({"key": "raw", "rawText": text})));
        }

        #[test]
        fn documents_keep_their_bytes_in_both_directions(document in documents(), key in r#"(value|[":\\]){1,4}"#) {
            let body = format!(
                r#"{{"conditions":[{{"key":{},"value":{document}}},{{"key":"","field":{{"pointer":"","less":{document}}}}}],"operations":[],"otherwise":[]}}"#,
                json!(key)
            );
            let sent = body.replace(r#""less":"#, r#""l\u0065ss" : "#);
            let request: TxnRequest = decode("POST", "/api/v1/txn", "values=json", sent.as_bytes()).expect("valid");
            let expected = json!([{"key": key, "value": document}, {"key": "", "field": {"pointer": "", "less": document}}]);
            prop_assert_eq!(json!(request.conditions), expected);

            let quoted = serde_json::to_vec(&request).expect("JSON");
            let line = ValueForm::Embedded.response(quoted.clone(), LineBreaks::Replace);
            prop_assert_eq!(line, body.replace(['\r', '\n'], " ").into_bytes());
            prop_assert_eq!(ValueForm::Embedded.response(quoted, LineBreaks::Keep), body.into_bytes());
        }
    }
}
