//! Converts the router's results to API messages. Rust's orphan rule keeps these conversions out of
//! the API layer.

use std::string::FromUtf8Error;

use kvstore_core::types::{LeaseId, Value};
use kvstore_net::proto::v1::{self, ScanResponse, item, scan_response};

use super::{ReadItem, ShardStatistics};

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
