//! The decoder's errors, which name the invalid field and its allowed values.

use std::fmt::{self, Display};

use kvstore_core::error::{Error, Reason};
use kvstore_net::proto::routes::{Field, Kind, ROUTES, Route};

use super::{Input, find};
use crate::rest::embedded::{self, ValueForm};
use crate::rest::fields::Members;
use crate::rest::paths;
use crate::{DOCUMENT_PATH, json_syntax};

/// Maximum number of characters of a name or value that an error quotes.
const SHOWN_CHARACTERS: usize = 64;

/// Describes the values of a field that holds JSON text.
const JSON_TEXT: &str = "JSON text in a string, unless a REST request has ?values=json";

/// The position of a value as the client spelled it, such as `operations[0].add.by`.
pub(super) struct Location<'a> {
    pub(super) parent: Option<&'a Location<'a>>,
    pub(super) name: &'a str,
    pub(super) index: Option<usize>,
}

impl Display for Location<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(parent) = self.parent {
            write!(formatter, "{parent}.")?;
        }
        formatter.write_str(&shortened(self.name))?;
        self.index.map_or(Ok(()), |index| write!(formatter, "[{index}]"))
    }
}

/// Adds the line and column to an `error` that occurred before the `unread` end of the body. A
/// syntax error anywhere in the body takes precedence.
pub(super) fn in_body(error: Error, input: &Input<'_>, unread: &[u8]) -> Error {
    let body = input.body;
    let Err(syntax) = serde_json::from_slice::<Members<'_>>(body) else {
        let mut lines = body[..body.len() - unread.len()].rsplit(|byte| *byte == b'\n');
        let column = lines.next().map_or(0, <[u8]>::len);
        return error.with("line", lines.count() + 1).with("column", column);
    };

    let kind = if syntax.is_data() { "not a JSON object" } else { "not JSON" };
    let mut message = format!("the body is {kind}: {}", json_syntax::explain(&syntax, body));
    if paths::is_of_keys(input.route.prefix)
        && (input.values == ValueForm::Quoted || syntax.is_data())
    {
        message += &document_hint();
    }
    Error::new(Reason::InvalidJson, message)
        .with("line", syntax.line())
        .with("column", syntax.column())
}

pub(in crate::rest) fn undecodable(name: &str, value: &str) -> Error {
    let pair = if value.is_empty() { name.to_owned() } else { format!("{name}={value}") };
    let message = format!("the parameter {pair:?} is not percent-encoded UTF-8");
    Error::new(Reason::InvalidRequest, message)
}

/// `/a,/b` is a valid pointer, but as the value of the list parameter `name` it is probably a mistake.
pub(super) fn ambiguous_list(name: &str) -> Error {
    let message = format!(
        "the parameter {name:?} contains a comma; repeat the parameter for each field, as in {name}=/a&{name}=/b, or send the list in the body of a POST"
    );
    Error::new(Reason::InvalidRequest, message).with("field", name)
}

/// If only a body can carry the field `name`, returns a description and an example of the field.
pub(super) fn body_example(route: &Route, name: &str) -> Option<(&'static str, &'static str)> {
    let example = match name {
        "filter" => ("a filter", r#"{"pointer": "/age", "greater": "17"}"#),
        "membership" => ("a membership test", r#"{"pointer": "/sizes", "contains": "42"}"#),
        // In a query string, `/a,/b` means both two pointers and one, but an index needs one meaning.
        "fields" if route.rpc == "CreateIndex" => ("the fields of an index", r#""/status""#),
        _ => return None,
    };
    find(route.fields, name).map(|_| example)
}

pub(super) fn unknown_parameter(route: &Route, name: &str) -> Error {
    let outer = name.split(['.', '[']).next().unwrap_or_default();
    if let Some((what, example)) = body_example(route, outer) {
        let posted = ROUTES.iter().find(|it| it.rpc == route.rpc && it.method == "POST");
        let message = format!(
            r#"a query string cannot carry {what}; send POST {} with a body such as {{"{outer}": [{example}]}}"#,
            posted.unwrap_or(route).prefix
        );
        return Error::new(Reason::InvalidRequest, message).with("field", outer);
    }

    let fields = route.fields.iter();
    let fields =
        fields.filter(|it| route.body == "*" || !matches!(it.kind, Kind::Message(_) | Kind::Map));
    unknown(&sorted_names(fields), &Location { parent: None, name, index: None }, "")
}

pub(super) fn unknown_member(route: &Route, fields: &[Field], at: &Location<'_>) -> Error {
    // The client may have sent a plain JSON document instead of a request message.
    let hint = find(route.fields, "value").map(|_| document_hint());
    unknown(&sorted_names(fields), at, &hint.unwrap_or_default())
}

fn unknown(names: &[&str], at: &Location<'_>, hint: &str) -> Error {
    let similar = names.iter().find(|known| {
        known.eq_ignore_ascii_case(at.name)
            || matches!(known.strip_prefix(at.name), Some("s" | "es" | "Key"))
    });
    let advice = match similar {
        Some(similar) => format!("use {similar:?}"),
        None if names.is_empty() => "this request has no fields".to_owned(),
        None => format!("the fields are {}", names.join(", ")),
    };
    let message = format!("unknown field {:?}; {advice}{hint}", at.to_string());
    Error::new(Reason::UnknownField, message).with("field", at)
}

pub(super) fn duplicate(at: &dyn Display) -> Error {
    let message = format!("the field {at} is given more than once");
    Error::new(Reason::InvalidRequest, message).with("field", at)
}

pub(super) fn duplicate_key(key: &str) -> Error {
    let key = shortened(key);
    let message = format!("the key {key:?} is in the batch more than once");
    Error::new(Reason::InvalidRequest, message).with("key", key)
}

pub(super) fn unquoted_entry(key: &str) -> Error {
    let message = format!(
        "{key:?} is not a string; a value must be JSON text in a string, unless the query has values=json"
    );
    Error::new(Reason::InvalidJson, message + &document_hint()).with("field", key)
}

pub(super) fn value_and_raw(parent: Option<&Location<'_>>) -> Error {
    let value = Location { parent, name: "value", index: None };
    let reason = if parent.is_none() { Reason::InvalidValue } else { Reason::InvalidRequest };
    Error::new(reason, format!("{value} and raw are both given; set only one of these fields"))
}

pub(super) fn invalid_parameter(field: &Field, name: &str, text: &str) -> Error {
    let (reason, allowed) = expectation(field, text);
    let message = format!("{name} is {:?}; it must be {allowed}", shortened(text));
    Error::new(reason, message).with("field", name)
}

pub(super) fn invalid_member(field: &Field, at: &Location<'_>, json: &str) -> Error {
    // Stored values are not quoted, because they may be confidential.
    let shown = match json.as_bytes().first() {
        Some(b'{') => "an object",
        Some(b'[') => "an array",
        _ if field.name == "raw" => "invalid",
        _ if embedded::FIELDS.contains(&field.name) => "not a string",
        _ => &shortened(json),
    };

    let (reason, allowed) = expectation(field, json.trim_matches('"'));
    let allowed = if field.is_list && at.index.is_none() { "an array" } else { &allowed };
    // Clients rely on INVALID_REQUEST for a nested field of the wrong type.
    let reason = if at.parent.is_some() { Reason::InvalidRequest } else { reason };
    Error::new(reason, format!("{at} is {shown}; it must be {allowed}")).with("field", at)
}

/// Returns the error reason for the invalid value `text`, and describes the valid values.
fn expectation(field: &Field, text: &str) -> (Reason, String) {
    let reason = match field.name {
        "ttl" => Reason::InvalidTtl,
        "limit" => Reason::InvalidLimit,
        "ifVersion" => Reason::InvalidVersion,
        "pointer" => Reason::InvalidPointer,
        "consistency" => Reason::InvalidConsistency,
        "requestId" => Reason::InvalidRequestId,
        "key" => Reason::InvalidKey,
        "raw" => Reason::InvalidValue,
        "value" => Reason::InvalidJson,
        "merge" | "jsonPatch" => Reason::InvalidPatch,
        _ => Reason::InvalidRequest,
    };

    let allowed = match (field.name, field.kind) {
        ("ttl", _) => allowed_ttl(text),
        ("wait", _) => "a whole number of seconds without a unit".to_owned(),
        ("ifVersion", _) => "a version, or 0 for \"only if absent\"".to_owned(),
        ("value", _) => JSON_TEXT.to_owned() + &document_hint(),
        (name, _) if embedded::FIELDS.contains(&name) => JSON_TEXT.to_owned(),
        ("limit", Kind::Unsigned(max)) => format!("a whole number from 1 to {max}"),
        (_, Kind::Unsigned(max)) => format!("a whole number from 0 to {max}"),
        (_, Kind::Signed) => format!("a whole number from {} to {}", i64::MIN, i64::MAX),
        // The first value of an enum means "unspecified".
        (_, Kind::Enum(names)) => format!("one of {}", names[1..].join(", ")),
        (_, Kind::Message(inner)) => {
            format!("an object (fields: {})", sorted_names(inner).join(", "))
        }
        (_, Kind::Map) => "an object".to_owned(),
        (_, Kind::Bool) => "true or false".to_owned(),
        (_, Kind::Bytes) => "base64 in a string".to_owned(),
        (_, Kind::String) => "a string".to_owned(),
    };
    (reason, allowed)
}

fn sorted_names<'a>(fields: impl IntoIterator<Item = &'a Field>) -> Vec<&'static str> {
    let mut names: Vec<_> = fields.into_iter().map(|field| field.name).collect();
    names.sort_unstable();
    names
}

fn document_hint() -> String {
    format!("; send plain documents to {DOCUMENT_PATH}")
}

fn shortened(text: &str) -> String {
    text.chars().take(SHOWN_CHARACTERS).collect()
}

/// Describes the valid TTLs to a client that sent the invalid TTL `text`.
pub(in crate::rest) fn allowed_ttl(text: &str) -> String {
    format!("a whole number of seconds from 1 to {}{}", u32::MAX, timestamp_hint(text))
}

/// Returns a suffix for the error about the invalid duration `text`. The suffix is empty unless
/// `text` looks like a Unix time between the years 2001 and 2286.
pub fn timestamp_hint(text: &str) -> String {
    let whole = text.split('.').next().and_then(|digits| digits.parse::<u64>().ok());
    let unit = match whole.and_then(u64::checked_ilog10) {
        Some(12) => "milliseconds",
        Some(15) => "microseconds",
        Some(18) => "nanoseconds",
        _ => return String::new(),
    };
    format!("; this looks like a Unix time in {unit}, so give the seconds from now instead")
}
