//! Converts keys, values and records between etcd's form and the stored form.

use bytes::Bytes;
use tonic::Status;

use super::errors::to_status;
use crate::access::Permission;
use crate::api::kv::validate;
use crate::command::etcd::{KeySpan, Record, etcd_key};
use crate::proto::etcd::mvccpb::KeyValue;
use crate::storage::KeyRange;
use crate::types::{Key, RequestLimits, Value};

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
pub(super) fn readable(span: &KeySpan) -> Permission<'_> {
    match span {
        KeySpan::One(key) => Permission::Read(key),
        KeySpan::Range { start, end } => {
            Permission::ReadRange(KeyRange::new(start, end.as_deref()))
        }
    }
}

/// Returns the permission to write all keys of `span`.
pub(super) fn writable(span: &KeySpan) -> Permission<'_> {
    match span {
        KeySpan::One(key) => Permission::Write(key),
        KeySpan::Range { start, end } => {
            Permission::WriteRange(KeyRange::new(start, end.as_deref()))
        }
    }
}
