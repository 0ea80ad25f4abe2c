//! Converts keys, values and records between etcd's form and the stored form.

use bytes::Bytes;
use kvstore_core::access::{Caller, Keys, Permission};
use kvstore_core::command::etcd::{KeySpan, Record, etcd_key};
use kvstore_core::types::{Key, RequestLimits, Value};
use kvstore_net::proto::etcd::mvccpb::KeyValue;
use kvstore_storage::engine::KeyRange;
use tonic::Status;

use super::errors::to_status;
use crate::kv::validate;

/// Returns the key under which a put stores its value.
pub(super) fn stored_key(key: &[u8], limits: &RequestLimits) -> Result<Key, Status> {
    let text = match str::from_utf8(key) {
        Ok(text) if text.is_ascii() => text.to_owned(),
        _ => key.iter().copied().map(char::from).collect(),
    };
    validate::key(text, limits).map_err(to_status)
}

/// Checks the size of a value, and returns its stored form.
pub(super) fn stored_value(value: Bytes, limits: &RequestLimits) -> Result<Value, Status> {
    validate::value_size(value.len(), limits).map_err(to_status)?;
    Ok(etcd_value(value))
}

/// Returns the stored form of a value. JSON is marked as such, so that the native API can filter
/// and patch it. The bytes are unchanged in either case.
pub fn etcd_value(value: Bytes) -> Value {
    if validate::is_json(&value) { Value::Json(value) } else { Value::Raw(value) }
}

/// Returns the etcd key for a stored key. An ASCII key is not copied.
pub(super) fn key_bytes(key: Key) -> Bytes {
    if key.as_str().is_ascii() {
        key.into_string().into()
    } else {
        etcd_key(&key).into_owned().into()
    }
}

pub(super) fn key_value(record: Record) -> KeyValue {
    let Record { key, value: Value::Json(value) | Value::Raw(value), meta } = record;
    KeyValue {
        key: key_bytes(key),
        create_revision: meta.create_revision.cast_signed(),
        mod_revision: meta.mod_revision.cast_signed(),
        version: meta.writes.cast_signed(),
        value,
        lease: meta.lease.map_or(0, |id| id.get().cast_signed()),
    }
}

/// Returns the permission to read all keys of `span`.
pub(super) fn readable<'a>(caller: &'a Caller, span: &'a KeySpan) -> Permission<'a> {
    match span {
        KeySpan::One(key) => Permission::Read(key),
        KeySpan::Range { start, end } => {
            let granted = caller.rights().map(|rights| &rights.read);
            Permission::ReadRange(range_to_check(KeyRange::new(start, end.as_deref()), granted))
        }
    }
}

/// Returns the permission to write all keys of `span`.
pub(super) fn writable<'a>(caller: &'a Caller, span: &'a KeySpan) -> Permission<'a> {
    match span {
        KeySpan::One(key) => Permission::Write(key),
        KeySpan::Range { start, end } => {
            let granted = caller.rights().map(|rights| &rights.write);
            Permission::WriteRange(range_to_check(KeyRange::new(start, end.as_deref()), granted))
        }
    }
}

/// Removes a granted prefix from the end of `range`, if the range ends where etcd ends that prefix.
///
/// Permissions compare UTF-8. For a prefix whose last byte is `7f`, `bf` or `ff`, etcd's end follows
/// the end of the permission, although no etcd key lies between the two.
fn range_to_check<'a>(range: KeyRange<'a>, granted: Option<&'a Keys>) -> KeyRange<'a> {
    let Some(granted) = granted.filter(|granted| !granted.covers(range)) else { return range };

    let last = granted.prefixes().iter().find(|prefix| is_prefix_end(prefix, range.end));
    last.map_or(range, |prefix| KeyRange::new(range.start, Some(prefix.as_bytes())))
}

/// True if `end` is the bound that etcd's clients send for `prefix`. Both are in the stored form.
fn is_prefix_end(prefix: &str, end: Option<&[u8]>) -> bool {
    let mut stem = prefix.trim_end_matches('\u{ff}').chars();
    let Some(last) = stem.next_back() else { return end.is_none() };
    let Ok(last) = u8::try_from(last) else { return false };

    let rest = end.and_then(|end| end.strip_prefix(stem.as_str().as_bytes()));
    rest == Some(char::from(last + 1).encode_utf8(&mut [0; 2]).as_bytes())
}
