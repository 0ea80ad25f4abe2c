//! Converts the router's results to API messages. Rust's orphan rule keeps these conversions out of
//! the API layer.

use std::string::FromUtf8Error;

use kvstore_core::types::{LeaseId, Value};
use kvstore_net::proto::v1::{self, ScanResponse, item, scan_response};

use super::{ReadItem, ShardStatistics};
use crate::state_machine::{Event, EventKind};

/// Converts stored JSON text to a string, replacing invalid UTF-8 with U+FFFD.
fn lossy_text(text: bytes::Bytes) -> String {
    let damaged = |error: FromUtf8Error| String::from_utf8_lossy(error.as_bytes()).into_owned();
    String::from_utf8(text.into()).unwrap_or_else(damaged)
}

impl From<ReadItem> for v1::Item {
    fn from(item: ReadItem) -> Self {
        let content = item.value.map(|value| match value {
            Value::Json(text) => item::Content::Value(lossy_text(text)),
            Value::Raw(bytes) => item::Content::Raw(bytes),
        });
        Self {
            key: item.key.into_string(),
            version: item.version.0,
            ttl: item.ttl_seconds,
            lease: item.lease.map(LeaseId::get),
            content,
        }
    }
}

impl From<ReadItem> for ScanResponse {
    fn from(item: ReadItem) -> Self {
        let v1::Item { key, version, ttl, lease, content } = item.into();
        let content = content.map(|content| match content {
            item::Content::Value(text) => scan_response::Content::Value(text),
            item::Content::Raw(bytes) => scan_response::Content::Raw(bytes),
        });
        Self { key, version, ttl, lease, content }
    }
}

#[expect(clippy::cast_precision_loss, reason = "the API documents precision up to 2^53")]
impl From<ShardStatistics> for v1::ShardStats {
    fn from(figures: ShardStatistics) -> Self {
        Self {
            shard: figures.shard.0,
            keys: figures.keys as f64,
            bytes: figures.bytes as f64,
            version: figures.last_version.0 as f64,
            writes: figures.writes as f64,
            reads: figures.reads as f64,
            exact: false,
        }
    }
}

impl Event {
    /// Converts a change into the form in which clients receive it.
    pub fn into_item(self) -> (v1::EventKind, ReadItem) {
        let Self { key, version, kind } = self;
        let item = ReadItem { key, value: None, version, ttl_seconds: None, lease: None };
        let seconds = |millis: u64| u32::try_from(millis.div_ceil(1_000)).unwrap_or(u32::MAX);

        match kind {
            EventKind::Put { value, lives_ms } => {
                let ttl_seconds = lives_ms.map(seconds);
                (v1::EventKind::Put, ReadItem { value: Some(value), ttl_seconds, ..item })
            }
            EventKind::PutLeased { value, lease } => {
                (v1::EventKind::Put, ReadItem { value: Some(value), lease: Some(lease), ..item })
            }
            EventKind::Deleted => (v1::EventKind::Deleted, item),
            EventKind::Expired => (v1::EventKind::Expired, item),
        }
    }
}
