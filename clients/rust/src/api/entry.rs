//! A key with its value and metadata.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Deserialize;

use super::json_text::find_inexact_number;
use super::read_type::ReadType;
use super::{Error, Result, projection};
use crate::proto::v1 as pb;
use crate::proto::v1::item::Content;

/// A key with its value and metadata.
#[derive(Clone)]
pub struct Entry {
    pub(super) item: pb::Item,
    /// Clones share it, so that a transaction learns the types with which its entry was read. The latest
    /// is last.
    read_types: Arc<Mutex<Vec<ReadType>>>,
}

impl fmt::Debug for Entry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Entry").field(&self.item).finish()
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.item == other.item
    }
}

impl Eq for Entry {}

impl Entry {
    /// Returns the key.
    pub fn key(&self) -> &str {
        &self.item.key
    }

    /// Returns the version, which increases with each write of the key.
    pub fn version(&self) -> u64 {
        self.item.version
    }

    /// Returns the time to live that was left when the entry was read, if the key expires.
    pub fn ttl(&self) -> Option<Duration> {
        self.item.ttl.map(|seconds| Duration::from_secs(seconds.into()))
    }

    /// Returns the id of the key's lease.
    pub fn lease(&self) -> Option<u64> {
        self.item.lease
    }

    /// Returns the JSON text byte for byte, or `None` for a raw value or a keys-only read.
    pub fn text(&self) -> Option<&str> {
        match &self.item.content {
            Some(Content::Value(text)) => Some(text),
            _ => None,
        }
    }

    /// Returns a raw value, or `None` for a JSON document or a keys-only read.
    pub fn raw(&self) -> Option<&Bytes> {
        match &self.item.content {
            Some(Content::Raw(bytes)) => Some(bytes),
            _ => None,
        }
    }

    /// Deserializes the document, or fails with [`Decode`](crate::ErrorKind::Decode).
    ///
    /// Unknown members are ignored. A put with [`if_unchanged`](crate::builders::Put::if_unchanged), or
    /// in the transaction that has read this entry, keeps them. A read into `serde_json::Value` fails if
    /// it would round a number.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T> {
        match &self.item.content {
            Some(Content::Value(text)) if projection::is_mismatch::<T>(text) => Err(Error::decode(
                self.key(),
                "it is a projection from `fields`, so the type would only have defaults; rename its fields to the JSON Pointers",
            )),
            Some(Content::Value(text)) => self.decode(text),
            Some(Content::Raw(_)) => Err(Error::decode(self.key(), "it is raw bytes, not JSON")),
            None => Err(Error::decode(self.key(), "it was read with keys_only")),
        }
    }

    fn decode<'a, T: Deserialize<'a>>(&self, text: &'a str) -> Result<T> {
        let read_type = ReadType::of::<T>();
        if read_type.is_untyped()
            && let Some(number) = find_inexact_number(text)
        {
            let problem = format_args!(
                "serde_json::Value would round {number:.40}; read a type of your own, or enable serde_json's feature arbitrary_precision"
            );
            return Err(Error::decode(self.key(), problem));
        }

        let value = serde_json::from_str(text).map_err(|cause| Error::decode(self.key(), cause))?;
        let mut read_types = self.read_types.lock();
        read_types.retain(|earlier| earlier.name != read_type.name);
        read_types.push(read_type);
        Ok(value)
    }

    /// Returns the type of the read from which a value of the type `written` most likely comes. An entry
    /// may also have been read as other types, for example for a log or by other users of a cache.
    pub(super) fn read_type(&self, written: &str) -> Option<ReadType> {
        let read_types = self.read_types.lock();
        read_types.iter().copied().max_by_key(|it| (it.is_written_as(written), !it.is_untyped()))
    }

    /// Makes the typed reads of `earlier`, an earlier state of the same key, count for this entry.
    pub(super) fn succeeding(self, earlier: &Self) -> Self {
        Self { read_types: Arc::clone(&earlier.read_types), ..self }
    }

    /// Returns the size of the key and the value in bytes.
    pub(super) fn size(&self) -> usize {
        self.key().len() + self.text().map_or(0, str::len) + self.raw().map_or(0, Bytes::len)
    }

    pub(super) fn new(item: pb::Item) -> Self {
        Self { item, read_types: Arc::default() }
    }

    pub(super) fn from_get(response: pb::GetResponse) -> Self {
        let pb::GetResponse { key, content, version, ttl, lease } = response;
        let content = content.map(|content| match content {
            pb::get_response::Content::Value(text) => Content::Value(text),
            pb::get_response::Content::Raw(bytes) => Content::Raw(bytes),
        });
        Self::new(pb::Item { key, version, ttl, lease, content })
    }

    /// Returns the entry of a past version, with the lifetime that its last touch gave it.
    pub(super) fn from_version(past: pb::KeyVersion) -> Self {
        let (ttl, lease) = match past.touched_ttl {
            Some(ttl) => ((ttl > 0).then_some(ttl), None),
            None => (past.ttl, past.lease),
        };
        let content = past.content.map(|content| match content {
            pb::key_version::Content::Value(text) => Content::Value(text),
            pb::key_version::Content::Raw(bytes) => Content::Raw(bytes),
        });
        Self::new(pb::Item { key: past.key, version: past.version, ttl, lease, content })
    }

    /// Returns the entry that an uncommitted put will store, with version 0.
    pub(super) fn from_put(put: pb::PutOperation) -> Self {
        let content = put.content.map(|content| match content {
            pb::put_operation::Content::Value(text) => Content::Value(text),
            pb::put_operation::Content::Raw(bytes) => Content::Raw(bytes),
        });
        Self::new(pb::Item { key: put.key, version: 0, ttl: put.ttl, lease: put.lease, content })
    }
}
