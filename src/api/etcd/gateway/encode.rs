//! Converts a protobuf response to JSON, following the proto3 JSON mapping as etcd configures it:
//! fields have their .proto names, 64-bit integers are strings, and default values are omitted.
//!
//! The input comes from this node's own encoder, which already omits default values, and writes the
//! items of a list consecutively. No response has a packed list.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvstore_net::proto::etcd_schema::{Field, Kind, MessageType};
use prost::encoding::{WireType, decode_key, decode_varint};

/// Appends the JSON form of the message `wire` to `json`. Returns `None` if `wire` is malformed.
pub(super) fn to_json(message: MessageType, mut wire: &[u8], json: &mut String) -> Option<()> {
    let mut previous: Option<&Field> = None;
    json.push('{');

    while !wire.is_empty() {
        let (number, wire_type) = decode_key(&mut wire).ok()?;
        let field = message.fields().iter().find(|field| field.number == number)?;
        write_separator(previous, field, json);
        previous = Some(field);

        let varint = decode_varint(&mut wire).ok()?;
        match wire_type {
            WireType::Varint => write_number(field.kind, varint, json)?,
            WireType::LengthDelimited => {
                let content = wire.split_off(..usize::try_from(varint).ok()?)?;
                write_content(field.kind, content, json)?;
            }
            _ => return None,
        }
    }

    json.push_str(if previous.is_some_and(|field| field.is_list) { "]}" } else { "}" });
    Some(())
}

/// Writes the text between a value of `previous` and a value of `next`.
fn write_separator(previous: Option<&Field>, next: &Field, json: &mut String) {
    match previous {
        Some(list) if list.is_list && list.number == next.number => return json.push(','),
        Some(list) if list.is_list => json.push_str("],"),
        Some(_) => json.push(','),
        None => {}
    }

    json.push('"');
    json.push_str(next.name);
    json.push_str(if next.is_list { "\":[" } else { "\":" });
}

fn write_number(kind: Kind, value: u64, json: &mut String) -> Option<()> {
    let written = match kind {
        Kind::Bool => write!(json, "{}", value != 0),
        Kind::Int64 => write!(json, "\"{}\"", value.cast_signed()),
        Kind::Uint64 => write!(json, "\"{value}\""),
        Kind::Enum(names) => match usize::try_from(value).ok().and_then(|it| names.get(it)) {
            Some(name) => write!(json, "\"{name}\""),
            None => write!(json, "{}", value.cast_signed()),
        },
        Kind::String | Kind::Bytes | Kind::Message(_) => return None,
    };
    written.ok()
}

fn write_content(kind: Kind, content: &[u8], json: &mut String) -> Option<()> {
    match kind {
        Kind::String => json.push_str(&serde_json::to_string(str::from_utf8(content).ok()?).ok()?),
        Kind::Bytes => {
            json.push('"');
            STANDARD.encode_string(content, json);
            json.push('"');
        }
        Kind::Message(inner) => to_json(inner, content, json)?,
        Kind::Bool | Kind::Int64 | Kind::Uint64 | Kind::Enum(_) => return None,
    }
    Some(())
}
