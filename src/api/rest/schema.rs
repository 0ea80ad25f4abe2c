//! Finds the invalid field of a request that the generated parsers have rejected, because their
//! errors name neither the field nor its allowed values.
//!
//! The request is compared with the OpenAPI document, which is generated from `proto/`, so a new
//! field needs no change here. This module only explains a rejection, and never causes one.

use std::collections::HashSet;
use std::sync::LazyLock;

use base64::Engine as _;
use http::Method;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::api::DOCUMENT_PATH;
use crate::api::json_syntax;
use crate::api::rest::fields::{self, Members};
use crate::api::rest::{embedded, paths};
use crate::error::{Error, Reason, Result};
use crate::proto::OPENAPI;
use crate::proto::v1::TxnRequest;

/// Maximum number of characters of a name or value that an error quotes.
const SHOWN_CHARACTERS: usize = 64;

/// Describes the values of a field that holds JSON text.
const JSON_TEXT: &str = "JSON text in a string, unless a REST request has ?values=json";

static DOCUMENT: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(OPENAPI).expect("the build generates valid JSON"));

/// A JSON Schema within the OpenAPI document.
type Schema = &'static Value;

/// The fields of a message, each with its lowerCamelCase name.
pub(super) struct Message(Vec<(&'static str, Schema)>);

impl Message {
    /// Returns the request message of a route, or `None` if there is no such route.
    pub(super) fn of_route(method: &Method, path: &str) -> Option<Self> {
        let operation = operation(method, path)?;
        let body = &operation["requestBody"]["content"]["application/json"]["schema"];
        let mut message = Self::of_schema(resolve(body));
        // Headers and `values` are references without a name of their own, and are skipped.
        for parameter in operation["parameters"].as_array().into_iter().flatten() {
            message.0.extend(parameter["name"].as_str().map(|name| (name, &parameter["schema"])));
        }
        Some(message)
    }

    fn of_schema(schema: Schema) -> Self {
        let properties = schema["properties"].as_object().into_iter().flatten();
        Self(properties.map(|(name, schema)| (name.as_str(), schema)).collect())
    }

    /// True if the message has the field `name`.
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(known, _)| *known == name)
    }

    /// Looks up the field `name`. `prefix` is the message's position within the request.
    fn field(&self, prefix: &str, name: &str) -> Result<Field> {
        let path = format!("{prefix}{}", shortened(name));
        if let Some(&(name, schema)) = self.0.iter().find(|it| fields::is_same_name(it.0, name)) {
            return Ok(Field { name, path, schema: resolve(schema) });
        }
        let mut names: Vec<_> = self.0.iter().map(|(name, _)| *name).collect();
        names.sort_unstable();
        let similar = names.iter().find(|known| {
            known.eq_ignore_ascii_case(name)
                || matches!(known.strip_prefix(name), Some("s" | "es" | "Key"))
        });
        let advice = match similar {
            Some(similar) => format!("use {similar:?}"),
            None if names.is_empty() => "this request has no fields".to_owned(),
            None => format!("the fields are {}", names.join(", ")),
        };
        Err(Error::new(Reason::UnknownField, format!("unknown field {path:?}; {advice}"))
            .with("field", path))
    }

    /// Fails on the first invalid query parameter.
    pub(super) fn check_query(&self, query: &str) -> Result<()> {
        let mut seen = HashSet::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let (Some(name), Some(value)) = (paths::decode(name), paths::decode(value)) else {
                let message = format!("the parameter {pair:?} is not percent-encoded UTF-8");
                return Err(Error::new(Reason::InvalidRequest, message));
            };
            // A dotted name, such as `roles.names`, sets a field of a nested message.
            if name.split_once('.').is_some_and(|(outer, _)| self.has(outer)) {
                continue;
            }
            let mut field = self.field("", &name)?;
            if field.schema["type"] == "array" {
                field.schema = resolve(&field.schema["items"]);
            } else if !seen.insert(field.name) {
                return Err(field.duplicate());
            }
            if !field.accepts(&value) {
                return Err(field.invalid(&value, &format!("{:?}", shortened(&value))));
            }
        }
        Ok(())
    }

    /// Fails on the first invalid member of a JSON object. The recursion is bounded because no
    /// request message contains itself.
    pub(super) fn check_members(&self, prefix: &str, members: &Members<'_>) -> Result<()> {
        let mut seen = HashSet::new();
        for (name, value) in members.0.iter().filter(|(_, value)| value.get() != "null") {
            let field = self.field(prefix, name)?;
            if !seen.insert(field.name) {
                return Err(field.duplicate());
            }
            field.check_json(value)?;
        }
        if seen.contains("value") && seen.contains("raw") {
            let message =
                format!("{prefix}value and raw are both given; set only one of these fields");
            let reason =
                if prefix.is_empty() { Reason::InvalidValue } else { Reason::InvalidRequest };
            return Err(Error::new(reason, message));
        }
        Ok(())
    }
}

/// One occurrence of a field in a request.
struct Field {
    name: &'static str,
    /// The position as the client spelled it, such as `operations[0].add.by`.
    path: String,
    schema: Schema,
}

impl Field {
    fn check_json(&self, value: &RawValue) -> Result<()> {
        let json = value.get();
        // Values are not quoted in errors, because they may be large or confidential.
        let invalid = || match json.as_bytes().first() {
            Some(b'{') => self.invalid("", "an object"),
            Some(b'[') => self.invalid("", "an array"),
            _ if self.name == "raw" => self.invalid("", "invalid"),
            _ if embedded::FIELDS.contains(&self.name) => self.invalid("", "not a string"),
            _ => self.invalid(json.trim_matches('"'), &shortened(json)),
        };
        let is_valid = match self.schema["type"].as_str() {
            Some("object") => {
                let members = serde_json::from_str(json).map_err(|_| invalid())?;
                if self.schema.get("properties").is_some() {
                    Message::of_schema(self.schema)
                        .check_members(&format!("{}.", self.path), &members)?;
                }
                true
            }
            Some("array") => {
                let items: Vec<&RawValue> = serde_json::from_str(json).map_err(|_| invalid())?;
                let schema = resolve(&self.schema["items"]);
                for (index, item) in items.into_iter().enumerate() {
                    let path = format!("{}[{index}]", self.path);
                    Self { name: self.name, path, schema }.check_json(item)?;
                }
                true
            }
            Some("boolean") => self.accepts(json),
            _ if json.starts_with('"') => self.accepts(&fields::unquoted(value)),
            _ => (self.bounds().is_some() || self.schema["enum"].is_array()) && self.accepts(json),
        };
        if is_valid { Ok(()) } else { Err(invalid()) }
    }

    /// Returns the inclusive bounds of an integer field.
    fn bounds(&self) -> Option<(i128, i128)> {
        match self.schema["format"].as_str()? {
            "uint32" => Some((0, u32::MAX.into())),
            "uint64" => Some((0, u64::MAX.into())),
            "int32" => Some((i32::MIN.into(), i32::MAX.into())),
            "int64" => Some((i64::MIN.into(), i64::MAX.into())),
            _ => None,
        }
    }

    /// True if the unquoted `text` is a value of this scalar field's type.
    fn accepts(&self, text: &str) -> bool {
        use base64::engine::general_purpose::{
            STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD,
        };
        if let Some((min, max)) = self.bounds() {
            !text.starts_with('+') && text.parse().is_ok_and(|it: i128| (min..=max).contains(&it))
        } else if let Some(words) = self.schema["enum"].as_array() {
            words.iter().any(|word| word == text)
                || text.parse().is_ok_and(|it: usize| it < words.len())
        } else if self.schema["format"] == "byte" {
            [STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD]
                .iter()
                .any(|alphabet| alphabet.decode(text).is_ok())
        } else {
            self.schema["type"] != "boolean" || text.parse::<bool>().is_ok()
        }
    }

    /// Describes the values of this field's type.
    fn allowed(&self) -> String {
        if let Some((min, max)) = self.bounds() {
            return format!("a whole number from {min} to {max}");
        }
        if let Some(words) = self.schema["enum"].as_array() {
            // The first value of an enum means "unspecified".
            let words: Vec<_> = words.iter().skip(1).filter_map(Value::as_str).collect();
            return format!("one of {}", words.join(", "));
        }
        match self.schema["type"].as_str() {
            Some("object") => {
                let names: Vec<_> =
                    Message::of_schema(self.schema).0.iter().map(|it| it.0).collect();
                format!("an object (fields: {})", names.join(", "))
            }
            Some("array") => "an array".to_owned(),
            Some("boolean") => "true or false".to_owned(),
            _ if self.schema["format"] == "byte" => "base64 in a string".to_owned(),
            _ => "a string".to_owned(),
        }
    }

    /// Builds the error for the invalid value `text`, which the message presents as `shown`.
    fn invalid(&self, text: &str, shown: &str) -> Error {
        let (reason, allowed) = match self.name {
            "ttl" => (Reason::InvalidTtl, allowed_ttl(text)),
            "wait" => {
                (Reason::InvalidRequest, "a whole number of seconds without a unit".to_owned())
            }
            "limit" => {
                let max = self.bounds().map_or(0, |(_, max)| max);
                (Reason::InvalidLimit, format!("a whole number from 1 to {max}"))
            }
            "ifVersion" => {
                (Reason::InvalidVersion, "a version, or 0 for \"only if absent\"".to_owned())
            }
            "value" => (
                Reason::InvalidJson,
                format!("{JSON_TEXT}; send plain documents to {DOCUMENT_PATH}"),
            ),
            "merge" | "jsonPatch" => (Reason::InvalidPatch, JSON_TEXT.to_owned()),
            name if embedded::FIELDS.contains(&name) => (Reason::InvalidJson, JSON_TEXT.to_owned()),
            "pointer" => (Reason::InvalidPointer, self.allowed()),
            "consistency" => (Reason::InvalidConsistency, self.allowed()),
            "requestId" => (Reason::InvalidRequestId, self.allowed()),
            "key" => (Reason::InvalidKey, self.allowed()),
            "raw" => (Reason::InvalidValue, self.allowed()),
            _ => (Reason::InvalidRequest, self.allowed()),
        };
        let path = &self.path;
        // Clients rely on INVALID_REQUEST for a nested field of the wrong type.
        let reason = if path.contains('.') { Reason::InvalidRequest } else { reason };
        Error::new(reason, format!("{path} is {shown}; it must be {allowed}")).with("field", path)
    }

    fn duplicate(&self) -> Error {
        let message = format!("the field {} is given more than once", self.path);
        Error::new(Reason::InvalidRequest, message).with("field", &self.path)
    }
}

/// Parses a transaction as `POST /api/v1/txn` does, with the same explanation of an invalid field.
pub(crate) fn parse_txn(json: &[u8]) -> std::result::Result<TxnRequest, String> {
    let normalized = fields::normalize_body(json);
    let json = normalized.as_deref().unwrap_or(json);
    serde_json::from_slice(json).map_err(|error| {
        let message = Message::of_schema(&DOCUMENT["components"]["schemas"]["TxnRequest"]);
        let cause = match serde_json::from_slice(json) {
            Ok(members) => message.check_members("", &members).err(),
            Err(syntax) if syntax.is_syntax() => return json_syntax::explain(&syntax, json),
            Err(_) => None,
        };
        cause.map_or_else(|| error.to_string(), |cause| cause.message().to_owned())
    })
}

/// Describes the valid TTLs to a client that sent the invalid TTL `text`.
pub(super) fn allowed_ttl(text: &str) -> String {
    format!("a whole number of seconds from 1 to {}{}", u32::MAX, timestamp_hint(text))
}

/// Returns a suffix for the error about the invalid duration `text`. The suffix is empty unless
/// `text` looks like a Unix time between the years 2001 and 2286.
pub(crate) fn timestamp_hint(text: &str) -> String {
    let whole = text.split('.').next().and_then(|digits| digits.parse::<u64>().ok());
    let unit = match whole.and_then(u64::checked_ilog10) {
        Some(12) => "milliseconds",
        Some(15) => "microseconds",
        Some(18) => "nanoseconds",
        _ => return String::new(),
    };
    format!("; this looks like a Unix time in {unit}, so give the seconds from now instead")
}

/// Returns the description of a route, or `None` if there is no such route.
fn operation(method: &Method, path: &str) -> Option<&'static Value> {
    let method = method.as_str().to_ascii_lowercase();
    let routes = DOCUMENT["paths"].as_object()?;
    let templated = routes.iter().filter(|(template, _)| matches_template(path, template));
    // A literal route, such as `/api/v1/kv/range`, takes precedence over `/api/v1/kv/{key}`.
    let mut routes = routes.get(path).into_iter().chain(templated.map(|(_, route)| route));
    routes.find_map(|route| route.get(&method))
}

/// Returns whether a route has the query parameter `name`, or `None` if there is no such route.
pub(super) fn has_parameter(method: &Method, path: &str, name: &str) -> Option<bool> {
    let mut parameters = operation(method, path)?["parameters"].as_array().into_iter().flatten();
    Some(parameters.any(|parameter| resolve(parameter)["name"] == name))
}

/// Follows the reference in `schema`, if it has one.
fn resolve(schema: Schema) -> Schema {
    let target = schema["$ref"].as_str().and_then(|target| target.strip_prefix('#'));
    target.and_then(|target| DOCUMENT.pointer(target)).unwrap_or(schema)
}

fn matches_template(path: &str, template: &str) -> bool {
    let mut segments = path.split('/');
    template
        .split('/')
        .all(|part| segments.next().is_some_and(|segment| segment == part || part.starts_with('{')))
        && segments.next().is_none()
}

fn shortened(text: &str) -> String {
    text.chars().take(SHOWN_CHARACTERS).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The generated parser is the oracle: a field is blamed exactly if that parser fails.
        #[test]
        fn diagnosis_agrees_with_the_generated_parser(
            template in prop::sample::select(vec![
                r#"{"operations":[{"add":{"by":@}}]}"#,
                r#"{"otherwise":[{"put":{"ttl":@}}]}"#,
                r#"{"conditions":[{"version":@}]}"#,
                r#"{"conditions":[{"exists":@}]}"#,
                r#"{"conditions":[{"value":@}]}"#,
                r#"{"conditions":[@]}"#,
                r#"{"operations":@}"#,
                r#"{"request_id":@}"#,
            ]),
            value in r#"-?[1-9][0-9]{0,21}(\.5)?|"-?[1-9][0-9]{0,21}s?"|true|"true"|\[1?\]|\{\}"#,
        ) {
            let json = template.replace('@', &value);
            let message = Message::of_route(&Method::POST, "/api/v1/txn").expect("a route");
            let checked = message.check_members("", &serde_json::from_str(&json).expect("JSON"));
            prop_assert_eq!(checked.is_ok(), serde_json::from_str::<TxnRequest>(&json).is_ok(), "{}", json);
        }

        #[test]
        fn arbitrary_input_does_not_panic(text: String) {
            let message = Message::of_route(&Method::GET, paths::POLL).expect("a route");
            let _ = (message.check_query(&text), message.check_query(&format!("wait={text}")));
            let _ = (parse_txn(text.as_bytes()), Message::of_route(&Method::GET, &text));
        }
    }
}
