//! Field encodings that commands and peer messages share. Readers return `None` for malformed input.

use bytes::Bytes;
use kvstore_storage::util::coding::{Cursor, put_slice};

use crate::types::{Key, Value};

/// Maximum number of items to allocate before they are decoded.
const PREALLOCATED_MAX: usize = 16;

const JSON: u8 = 1;
const RAW: u8 = 2;

/// Reads a byte that must be 0 or 1.
pub fn read_bool(cursor: &mut Cursor<'_>) -> Option<bool> {
    match cursor.u8()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

/// Reads a slice that must be UTF-8.
pub fn read_text<'a>(cursor: &mut Cursor<'a>) -> Option<&'a str> {
    std::str::from_utf8(cursor.slice()?).ok()
}

/// Reads a slice that must be a valid key.
pub fn read_key(cursor: &mut Cursor<'_>) -> Option<Key> {
    Key::new(read_text(cursor)?.to_owned()).ok()
}

/// Reads a varint that must fit into `usize`.
pub fn read_count(cursor: &mut Cursor<'_>) -> Option<usize> {
    usize::try_from(cursor.varint()?).ok()
}

/// Reads a count, followed by that many items.
pub fn read_many<T>(
    cursor: &mut Cursor<'_>,
    mut read: impl FnMut(&mut Cursor<'_>) -> Option<T>,
) -> Option<Vec<T>> {
    let count = read_count(cursor)?;
    let mut all = Vec::with_capacity(count.min(PREALLOCATED_MAX));
    for _ in 0..count {
        all.push(read(cursor)?);
    }
    Some(all)
}

pub(super) fn put_value(buffer: &mut Vec<u8>, value: &Value) {
    buffer.push(match value {
        Value::Json(_) => JSON,
        Value::Raw(_) => RAW,
    });
    put_slice(buffer, value.bytes());
}

pub(super) fn read_value(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Option<Value> {
    let kind = cursor.u8()?;
    value(kind, bytes.slice_ref(cursor.slice()?))
}

pub(super) fn value(kind: u8, content: Bytes) -> Option<Value> {
    match kind {
        JSON => Some(Value::Json(content)),
        RAW => Some(Value::Raw(content)),
        _ => None,
    }
}
