//! One version in the history of a key.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use serde::Deserialize;

use super::{Error, HistoryOperation, Result};
use crate::proto::v1 as pb;
use crate::proto::v1::key_version::Content;

/// One change of a key, and the value that it left.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyVersion(pub(super) pb::KeyVersion);

impl KeyVersion {
    /// Returns the key.
    pub fn key(&self) -> &str {
        &self.0.key
    }

    /// Returns the version, which orders the key's changes. A removal has a version too.
    pub fn version(&self) -> u64 {
        self.0.version
    }

    /// Returns the operation that made the change.
    pub fn operation(&self) -> HistoryOperation {
        self.0.operation()
    }

    /// Returns true if the change removed the key.
    pub fn is_deleted(&self) -> bool {
        self.0.deleted
    }

    /// Returns the time of the change. All changes of a transaction have one time, which is not
    /// before that of any version that the transaction read or replaced.
    pub fn time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.0.time_ms)
    }

    /// Returns the authenticated user, which is empty without authentication and after expiry.
    pub fn user(&self) -> &str {
        &self.0.user
    }

    /// Returns the write's comment, which is empty if there was none.
    pub fn comment(&self) -> &str {
        &self.0.comment
    }

    /// Returns the TTL that the value had when it was written.
    pub fn ttl(&self) -> Option<Duration> {
        self.0.ttl.map(|seconds| Duration::from_secs(seconds.into()))
    }

    /// Returns the TTL that the last touch gave the value, in place of [`Self::ttl`] and
    /// [`Self::lease`]. Zero means that the value became permanent, and `None` that it was not touched.
    pub fn touched_ttl(&self) -> Option<Duration> {
        self.0.touched_ttl.map(|seconds| Duration::from_secs(seconds.into()))
    }

    /// Returns the id of the lease to which the value was attached.
    pub fn lease(&self) -> Option<u64> {
        self.0.lease
    }

    /// Returns the version before this one, if the history has it.
    pub fn previous_version(&self) -> Option<u64> {
        self.0.previous_version
    }

    /// Returns the version that a rollback of one key has restored.
    pub fn restored_version(&self) -> Option<u64> {
        self.0.restored_version
    }

    /// Returns true for the oldest retained version, if earlier versions were trimmed or purged.
    pub fn is_truncated(&self) -> bool {
        self.0.truncated
    }

    /// Returns the JSON text byte for byte, or `None` for a removal and a raw or omitted value.
    pub fn text(&self) -> Option<&str> {
        match &self.0.content {
            Some(Content::Value(text)) => Some(text),
            _ => None,
        }
    }

    /// Returns a raw value, or `None` for a removal, a JSON document and an omitted value.
    pub fn raw(&self) -> Option<&Bytes> {
        match &self.0.content {
            Some(Content::Raw(bytes)) => Some(bytes),
            _ => None,
        }
    }

    /// Deserializes the document, or fails with [`Decode`](crate::ErrorKind::Decode).
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T> {
        match &self.0.content {
            Some(Content::Value(text)) => {
                serde_json::from_str(text).map_err(|cause| Error::decode(self.key(), cause))
            }
            Some(Content::Raw(_)) => Err(Error::decode(self.key(), "it is raw bytes, not JSON")),
            None if self.0.deleted => {
                Err(Error::decode(self.key(), "this version removed the key"))
            }
            None => Err(Error::decode(self.key(), "it was read with omit_values")),
        }
    }
}
