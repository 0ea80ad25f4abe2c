//! Converts a JSON request to protobuf, following the proto3 JSON mapping as etcd configures it.
//!
//! A field has its .proto name or its lowerCamelCase name. Null values, unknown fields and unknown
//! enum names are ignored. An integer may be quoted or written as `60.0`, and base64 may use either
//! alphabet, with or without padding.
//!
//! The text is read in one pass without building a tree, so a request with many elements allocates
//! only its protobuf form. The gRPC service counts those elements before it decodes them.
//!
//! The REST decoder shares the reader and the writer, but not the schema types, because both sets of
//! types are released.

use std::fmt::Display;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::proto::etcd_schema::{Field, Kind, MessageType};
use prost::encoding::uint64;

use crate::json_syntax;
use crate::rest::decode::{Reader, decode_base64, write_bytes};
use crate::rest::fields::{Text, parse_integer};

/// Maximum nesting depth of messages, which bounds the recursion. Each transaction adds two levels.
/// The limit exceeds that of the gRPC service, so that both report most deep transactions alike.
pub(super) const DEPTH_MAX: usize = 128;

/// An error message quotes at most this many characters of a value.
const QUOTED_CHARACTERS_MAX: usize = 40;

/// Appends the protobuf form of the first JSON value in `json` to `wire`. As in etcd, an empty text
/// is an empty message, and text after the value is ignored.
///
/// # Errors
///
/// INVALID_REQUEST, in which case `wire` may hold a part of the message.
pub(super) fn to_protobuf(message: MessageType, json: &[u8], wire: &mut Vec<u8>) -> Result<()> {
    if json.trim_ascii().is_empty() {
        return Ok(());
    }

    // Checking the syntax first gives syntax errors a position.
    let mut values =
        serde_json::Deserializer::from_slice(json).into_iter::<serde::de::IgnoredAny>();
    if let Some(Err(error)) = values.next() {
        let cause = json_syntax::explain(&error, json);
        return Err(invalid(format_args!("the request is not valid JSON: {cause}")));
    }

    let mut reader = Reader { rest: json };
    if !reader.is_at("{") {
        return Err(invalid("the request must be a JSON object"));
    }
    read_message(message, 1, &mut reader, wire)
}

fn read_message(
    message: MessageType,
    depth: usize,
    reader: &mut Reader<'_>,
    wire: &mut Vec<u8>,
) -> Result<()> {
    if depth > DEPTH_MAX {
        return Err(invalid("etcdserver: too many operations in txn request"));
    }

    let fields = message.fields();
    let mut seen_fields = 0;
    let mut seen_oneofs = 0;
    reader.object(|reader, Text(name)| {
        let is_named = |field: &Field| field.name == name || field.json_name == name;
        let Some(index) = fields.iter().position(is_named) else { return reader.raw().map(drop) };
        let field = &fields[index];

        if !insert(&mut seen_fields, index) {
            return Err(invalid(format_args!("the field {} is given twice", field.name)));
        }
        if reader.take("null") {
            return Ok(());
        }
        if field.oneof.is_some_and(|oneof| !insert(&mut seen_oneofs, oneof as usize)) {
            let name = field.name;
            return Err(invalid(format_args!(
                "{name} conflicts with another field of the same object; set only one of them"
            )));
        }

        if !field.is_list {
            read_value(field, depth, reader, wire)
        } else if reader.is_at("[") {
            reader.sequence("[", "]", |reader, _| read_value(field, depth, reader, wire))
        } else {
            Err(wrong_type(field, "an array", reader.raw()?.get()))
        }
    })
}

/// Adds `index` to a bit set. Returns false if it was there already.
const fn insert(set: &mut u64, index: usize) -> bool {
    let is_new = *set & (1 << index) == 0;
    *set |= 1 << index;
    is_new
}

/// Reads a singular field, or one item of a list.
fn read_value(
    field: &Field,
    depth: usize,
    reader: &mut Reader<'_>,
    wire: &mut Vec<u8>,
) -> Result<()> {
    if let Kind::Message(inner) = field.kind
        && reader.is_at("{")
    {
        let mut content = Vec::new();
        read_message(inner, depth + 1, reader, &mut content)?;
        write_bytes(field.number, &content, wire);
        return Ok(());
    }

    let mut start = *reader;
    let written = if reader.is_at("\"") {
        write_quoted(field, &reader.string()?.0, wire)
    } else {
        write_literal(field, reader.raw()?.get(), wire)
    };
    match written {
        Some(()) => Ok(()),
        None => Err(wrong_type(field, expectation(field.kind), start.raw()?.get())),
    }
}

/// Writes the contents of a JSON string. Returns `None` if `field` cannot have that value.
fn write_quoted(field: &Field, text: &str, wire: &mut Vec<u8>) -> Option<()> {
    match field.kind {
        Kind::String => write_bytes(field.number, text.as_bytes(), wire),
        Kind::Bytes => write_bytes(field.number, &decode_base64(text)?, wire),
        Kind::Int64 | Kind::Uint64 => write_literal(field, text, wire)?,
        Kind::Enum(names) => {
            if let Some(number) = names.iter().position(|name| *name == text) {
                uint64::encode(field.number, &(number as u64), wire);
            }
        }
        Kind::Bool | Kind::Message(_) => return None,
    }
    Some(())
}

/// Writes a number or a boolean. Returns `None` if `field` cannot have that value.
fn write_literal(field: &Field, text: &str, wire: &mut Vec<u8>) -> Option<()> {
    let value = match field.kind {
        Kind::Bool => text.parse::<bool>().ok()?.into(),
        Kind::Int64 => parse_integer::<i64>(text)?.cast_unsigned(),
        Kind::Uint64 => parse_integer(text)?,
        // The service decides what an unknown number means.
        Kind::Enum(_) => i64::from(parse_integer::<i32>(text)?).cast_unsigned(),
        Kind::String | Kind::Bytes | Kind::Message(_) => return None,
    };
    uint64::encode(field.number, &value, wire);
    Some(())
}

const fn expectation(kind: Kind) -> &'static str {
    match kind {
        Kind::String => "a string",
        Kind::Bytes => "a base64 string",
        Kind::Bool => "true or false",
        Kind::Int64 => "a signed 64-bit integer",
        Kind::Uint64 => "an unsigned 64-bit integer",
        Kind::Enum(_) => "the name or number of an enum value",
        Kind::Message(_) => "an object",
    }
}

#[cold]
fn wrong_type(field: &Field, expected: &str, json: &str) -> Error {
    invalid(format_args!(
        "{} must be {expected}, but is {json:.QUOTED_CHARACTERS_MAX$}",
        field.name
    ))
}

#[cold]
fn invalid(message: impl Display) -> Error {
    Error::new(Reason::InvalidRequest, message.to_string())
}
