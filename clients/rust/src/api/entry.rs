//! A key with its value and metadata.

use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;

use super::{Error, Result, projection};
use crate::proto::v1 as pb;
use crate::proto::v1::item::Content;

/// A key with its value and metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry(pub(super) pb::Item);

impl Entry {
    /// Returns the key.
    pub fn key(&self) -> &str {
        &self.0.key
    }

    /// Returns the version, which increases with each write of the key.
    pub fn version(&self) -> u64 {
        self.0.version
    }

    /// Returns the time to live that was left when the entry was read, if the key expires.
    pub fn ttl(&self) -> Option<Duration> {
        self.0.ttl.map(|seconds| Duration::from_secs(seconds.into()))
    }

    /// Returns the id of the key's lease.
    pub fn lease(&self) -> Option<u64> {
        self.0.lease
    }

    /// Returns the JSON text byte for byte, or `None` for a raw value or a keys-only read.
    pub fn text(&self) -> Option<&str> {
        match &self.0.content {
            Some(Content::Value(text)) => Some(text),
            _ => None,
        }
    }

    /// Returns a raw value, or `None` for a JSON document or a keys-only read.
    pub fn raw(&self) -> Option<&Bytes> {
        match &self.0.content {
            Some(Content::Raw(bytes)) => Some(bytes),
            _ => None,
        }
    }

    /// Deserializes the document, or fails with [`Decode`](crate::ErrorKind::Decode).
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T> {
        match &self.0.content {
            Some(Content::Value(text)) if projection::is_mismatch::<T>(text) => Err(Error::decode(
                self.key(),
                "it is a projection from `fields`, so the type would only have defaults; rename its fields to the JSON Pointers",
            )),
            Some(Content::Value(text)) => {
                serde_json::from_str(text).map_err(|cause| Error::decode(self.key(), cause))
            }
            Some(Content::Raw(_)) => Err(Error::decode(self.key(), "it is raw bytes, not JSON")),
            None => Err(Error::decode(self.key(), "it was read with keys_only")),
        }
    }

    /// Returns the size of the key and the value in bytes.
    pub(super) fn size(&self) -> usize {
        self.key().len() + self.text().map_or(0, str::len) + self.raw().map_or(0, Bytes::len)
    }

    pub(super) fn from_get(response: pb::GetResponse) -> Self {
        let pb::GetResponse { key, content, version, ttl, lease } = response;
        let content = content.map(|content| match content {
            pb::get_response::Content::Value(text) => Content::Value(text),
            pb::get_response::Content::Raw(bytes) => Content::Raw(bytes),
        });
        Self(pb::Item { key, version, ttl, lease, content })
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
        Self(pb::Item { key: past.key, version: past.version, ttl, lease, content })
    }

    /// Returns the entry that an uncommitted put will store, with version 0.
    pub(super) fn from_put(put: pb::PutOperation) -> Self {
        let content = put.content.map(|content| match content {
            pb::put_operation::Content::Value(text) => Content::Value(text),
            pb::put_operation::Content::Raw(bytes) => Content::Raw(bytes),
        });
        Self(pb::Item { key: put.key, version: 0, ttl: put.ttl, lease: put.lease, content })
    }
}
