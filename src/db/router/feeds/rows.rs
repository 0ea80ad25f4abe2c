//! The keys of a feed, and their formats. No I/O.
//!
//! | Key below `.feeds/` | Value | Writer |
//! |---|---|---|
//! | `catalog` | The names of all feeds, as a JSON array | Administrators |
//! | `spools/NAME` | A [`Spool`] | The spooler |
//! | `chunks/NAME/OFFSET` | A [`Chunk`]. The offset has 20 digits, and the next chunk starts where this one ends. | The spooler |
//! | `positions/NAME` | A [`Position`] | The consumer |
//! | `holders/NAME` | `true`, attached to the consumer's lease | The consumer |

use std::sync::Arc;

use bytes::Bytes;
use kvstore_core::command::Operation;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{FEEDS_ROOT, Key, LeaseId, Value, Version};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::router::records::{key, query};
use crate::router::{Filter, Name, Query, ReadItem};

pub(super) const CATALOG: &str = ".feeds/catalog";

/// Offsets start from the time, at this many per millisecond, which no spooler can write.
const OFFSETS_PER_MILLI: u64 = 1_000_000;

const CHUNK_FORMAT: u8 = 1;

/// What an administrator has chosen for a feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FeedDefinition {
    pub prefix: String,
    /// Seconds for which an unacknowledged change is kept.
    pub keep: u32,
    pub max_bytes: u64,
    /// True if the current contents follow each reset.
    pub state: bool,
    /// The user who may consume the feed, or empty.
    pub user: String,
}

impl FeedDefinition {
    /// Returns the feed's keys. They exclude those of all feeds, or a spooler would copy its own writes.
    pub(super) fn filter(&self) -> Arc<Filter> {
        Arc::new(Filter::of_prefix_except(&self.prefix, FEEDS_ROOT))
    }
}

/// A feed's definition and the extent of its chunks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Spool {
    pub(super) definition: FeedDefinition,
    /// The id of the cluster that has written the spool. A restored cluster has another.
    pub(super) cluster: String,
    /// The offset of the first change since the last reset.
    pub(super) start: u64,
    pub(super) end: u64,
    /// The watch token after the last appended change.
    pub(super) token: String,
    /// When the spooler last stored its progress, in milliseconds since 1970.
    pub(super) updated_at: u64,
    /// The offset from which a copy is complete, once the consumer has read the contents.
    pub(super) settled: Option<u64>,
    /// Why changes were dropped, until a consumer restarts the feed.
    pub(super) stopped: Option<String>,
}

/// What a consumer has acknowledged. A later position is greater.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) offset: u64,
    pub(super) phase: Phase,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Phase {
    /// Reading the current contents after this key.
    Contents(String),
    /// Reading the changes that were made while the contents were read.
    Settling,
    #[default]
    Changes,
}

/// The keys of a feed at one point in time, except for its chunks.
#[derive(Debug, Clone)]
pub struct StoredFeed {
    pub(super) name: Name,
    pub(super) spool: Spool,
    pub(super) spool_version: Version,
    pub(super) position: Position,
    pub(super) position_version: Version,
    pub(super) holder: Option<LeaseId>,
}

impl StoredFeed {
    pub(super) fn keys(name: &Name) -> [Key; 3] {
        [spool_key(name), position_key(name), holder_key(name)]
    }

    /// Finds the keys of the feed `name` among `items`. Returns `None` if the feed does not exist.
    pub(super) fn decode(name: &Name, items: &[ReadItem]) -> Result<Option<Self>> {
        let [spool, position, holder] =
            Self::keys(name).map(|key| items.iter().find(|item| item.key == key));
        let Some(spool) = spool else { return Ok(None) };

        Ok(Some(Self {
            name: name.clone(),
            spool: decode(spool)?,
            spool_version: spool.version,
            position: position.map(decode).transpose()?.unwrap_or_default(),
            position_version: position.map_or(Version::ABSENT, |item| item.version),
            holder: holder.and_then(|item| item.lease),
        }))
    }

    pub const fn definition(&self) -> &FeedDefinition {
        &self.spool.definition
    }

    /// Returns the offset of the first chunk that the consumer still needs.
    pub(super) fn first_unacknowledged(&self) -> u64 {
        self.position.offset.max(self.spool.start)
    }

    pub(super) fn lag_bytes(&self) -> u64 {
        self.spool.end.saturating_sub(self.first_unacknowledged())
    }
}

/// A piece of the spool. The pieces of a **group** together are the `changes` of an encoded
/// `ReadFeedResponse`, and have only whole transactions.
///
/// | Bytes | Content |
/// |---|---|
/// | 0 | The format, `1` |
/// | 1 | `1` for the last chunk of a group, otherwise `0` |
/// | 2..10 | When the chunk was written, in milliseconds since 1970 (little-endian) |
/// | rest | The payload |
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Chunk<'a> {
    pub(super) ends_group: bool,
    pub(super) written_at: u64,
    pub(super) payload: &'a [u8],
}

impl<'a> Chunk<'a> {
    pub(super) fn encode(&self) -> Bytes {
        let flags = [CHUNK_FORMAT, self.ends_group.into()];
        [&flags[..], &self.written_at.to_le_bytes(), self.payload].concat().into()
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let [CHUNK_FORMAT, ends_group @ (0 | 1), rest @ ..] = bytes else { return None };
        let (time, payload) = rest.split_first_chunk()?;
        Some(Self { ends_group: *ends_group == 1, written_at: u64::from_le_bytes(*time), payload })
    }
}

/// Returns an offset after all that any feed has used before `now_ms`.
pub(super) const fn fresh_offset(now_ms: u64) -> u64 {
    now_ms * OFFSETS_PER_MILLI
}

pub(super) fn spool_key(name: &Name) -> Key {
    key(format!("{FEEDS_ROOT}spools/{name}"))
}

pub(super) fn position_key(name: &Name) -> Key {
    key(format!("{FEEDS_ROOT}positions/{name}"))
}

pub(super) fn holder_key(name: &Name) -> Key {
    key(format!("{FEEDS_ROOT}holders/{name}"))
}

pub(super) fn chunk_key(name: &Name, offset: u64) -> Key {
    key(format!("{FEEDS_ROOT}chunks/{name}/{offset:020}"))
}

pub(super) fn chunks_between(name: &Name, start: u64, end: u64, keys_only: bool) -> Query {
    query("", chunk_key(name, start).as_str(), Some(chunk_key(name, end).as_str()), keys_only)
}

pub(super) fn put(key: Key, document: &impl Serialize) -> Operation {
    let text = serde_json::to_vec(document).expect("a feed's documents are serializable");
    Operation::Put { key, value: Value::Json(text.into()), ttl: None }
}

pub(super) fn decode<T: DeserializeOwned>(item: &ReadItem) -> Result<T> {
    let bytes = item.value.as_ref().map_or(&[][..], |value| value.bytes());
    serde_json::from_slice(bytes).map_err(|_| {
        let key = item.key.as_str();
        let message = format!("the key {key:?} of a feed was overwritten; delete that key");
        Error::new(Reason::FailedPrecondition, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_keep_their_formats() {
        let spool = r#"{"definition":{"prefix":"a/","keep":60,"maxBytes":1048576,"state":true,"user":""},"cluster":"c","start":1,"end":2,"token":"t","updatedAt":3,"settled":2,"stopped":null}"#;
        let decoded: Spool = serde_json::from_str(spool).expect("valid");
        assert_eq!(serde_json::to_string(&decoded).expect("valid"), spool);

        let positions = r#"[{"offset":1,"phase":{"contents":"a"}},{"offset":1,"phase":{"contents":"b"}},{"offset":1,"phase":"settling"},{"offset":1,"phase":"changes"}]"#;
        let decoded: Vec<Position> = serde_json::from_str(positions).expect("valid");
        assert!(decoded.is_sorted());
        assert_eq!(serde_json::to_string(&decoded).expect("valid"), positions);

        let stored = [1, 1, 7, 0, 0, 0, 0, 0, 0, 0, b'x'];
        let chunk = Chunk { ends_group: true, written_at: 7, payload: b"x" };
        assert_eq!(chunk.encode(), &stored[..]);
        assert_eq!(Chunk::decode(&stored), Some(chunk));
        assert!((0..10).all(|end| Chunk::decode(&stored[..end]).is_none()));
        assert!(CATALOG.starts_with(FEEDS_ROOT));
    }
}
