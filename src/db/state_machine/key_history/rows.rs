//! The rows of a shard's key history. None has an expiry time.
//!
//! | Row | Key | Value |
//! |---|---|---|
//! | catalog | `00 46` | see `HistoryCatalog::put` |
//! | timeline | `00 47`, policy id (8), key | see `timeline.rs` |
//! | version | `00 48`, policy id (8), key, `ff`, version (8) | operation (1), kind (1), TTL and lease (varints, 0 for none), attribution (slice), content |
//! | clock | `00 49` | see `clock.rs` |
//!
//! Kinds: `0` a removal, `1` JSON text, `2` raw bytes. Numbers in keys are big-endian. UTF-8 never
//! contains `ff`, so the versions of a key are adjacent.

use bytes::Bytes;
use kvstore_core::cluster::HistoryCatalog;
use kvstore_core::command::{Attribution, TtlSeconds};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{LeaseId, Value, Version};
use kvstore_storage::engine::{RESERVED_PREFIX, Reader};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

pub use super::timeline::{Timeline, TimelineEntry};
pub use super::touches::Touch;
use crate::state_machine::record::RowKey;

/// The key of the catalog row.
pub const CATALOG: [u8; 2] = [RESERVED_PREFIX, b'F'];
/// The key prefix of timeline rows.
pub const TIMELINE: [u8; 2] = [RESERVED_PREFIX, b'G'];
/// The key prefix of version rows.
pub const VERSION: [u8; 2] = [RESERVED_PREFIX, b'H'];
/// The exclusive end of the timeline and version rows.
pub const END: [u8; 2] = [RESERVED_PREFIX, b'I'];
/// The key of the history clock's row.
pub const CLOCK: [u8; 2] = END;

const KEY_END: u8 = 0xff;

const REMOVAL: u8 = 0;
const JSON: u8 = 1;
const RAW: u8 = 2;

/// The operation that created a version. A rollback is a put or a delete that its attribution marks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionOperation {
    /// A backfill has recorded the value.
    Existing = 1,
    Put = 2,
    Patch = 3,
    Add = 4,
    Delete = 5,
    Expire = 6,
    LeaseEnd = 7,
}

impl VersionOperation {
    pub(crate) const fn from_tag(tag: u8) -> Option<Self> {
        Some(match tag {
            1 => Self::Existing,
            2 => Self::Put,
            3 => Self::Patch,
            4 => Self::Add,
            5 => Self::Delete,
            6 => Self::Expire,
            7 => Self::LeaseEnd,
            _ => return None,
        })
    }
}

/// One change of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionRow {
    pub operation: VersionOperation,
    /// The time, the user and the comment.
    pub attribution: Attribution,
    /// The lifetime that the value had left when it was written, rounded up.
    pub ttl: Option<TtlSeconds>,
    pub lease: Option<LeaseId>,
    /// The new value, or `None` for a removal.
    pub value: Option<Value>,
}

impl VersionRow {
    pub fn encode(&self) -> Vec<u8> {
        let mut row = Vec::new();
        self.put_header(&mut row);
        row.extend_from_slice(self.content());
        row
    }

    /// Appends the bytes that precede [`Self::content`].
    pub(super) fn put_header(&self, row: &mut Vec<u8>) {
        row.push(self.operation as u8);
        row.push(match self.value {
            None => REMOVAL,
            Some(Value::Json(_)) => JSON,
            Some(Value::Raw(_)) => RAW,
        });
        put_varint(row, self.ttl.map_or(0, |ttl| ttl.get().into()));
        put_varint(row, self.lease.map_or(0, LeaseId::get));
        put_slice(row, self.attribution.as_bytes());
    }

    pub(super) fn content(&self) -> &[u8] {
        self.value.as_ref().map_or(&[], |value| &value.bytes()[..])
    }

    /// Decodes a row, whose buffer the result shares. Returns `None` if it is malformed.
    pub fn decode(row: &Bytes) -> Option<Self> {
        let mut cursor = Cursor::new(row);
        let operation = VersionOperation::from_tag(cursor.u8()?)?;
        let kind = cursor.u8()?;
        let ttl = TtlSeconds::new(cursor.varint()?.try_into().ok()?);
        let lease = LeaseId::new(cursor.varint()?);
        let attribution = Attribution::decode(row.slice_ref(cursor.slice()?))?;

        let content = row.slice_ref(cursor.rest());
        let value = match kind {
            REMOVAL if content.is_empty() => None,
            JSON => Some(Value::Json(content)),
            RAW => Some(Value::Raw(content)),
            _ => return None,
        };
        Some(Self { operation, attribution, ttl, lease, value })
    }
}

/// The parts of the key of a timeline row or a version row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryRowKey<'a> {
    /// The policy.
    pub id: u64,
    /// The document's key.
    pub key: &'a [u8],
    /// `None` for a timeline row.
    pub version: Option<Version>,
}

impl<'a> HistoryRowKey<'a> {
    /// Returns `None` for any other row.
    pub fn decode(row_key: &'a [u8]) -> Option<Self> {
        let (kind, rest) = row_key.split_first_chunk::<2>()?;
        let (id, rest) = rest.split_first_chunk()?;
        let id = u64::from_be_bytes(*id);

        match *kind {
            TIMELINE => Some(Self { id, key: rest, version: None }),
            VERSION => {
                let (key, version) = rest.split_last_chunk()?;
                let version = Some(Version(u64::from_be_bytes(*version)));
                Some(Self { id, key: key.strip_suffix(&[KEY_END])?, version })
            }
            _ => None,
        }
    }

    pub fn encode(&self) -> RowKey {
        match self.version {
            Some(version) => version_key(self.id, self.key, version),
            None => timeline_key(self.id, self.key),
        }
    }
}

/// Returns the prefix of a policy's rows. `kind` is [`TIMELINE`] or [`VERSION`].
pub fn row_prefix(kind: [u8; 2], id: u64) -> [u8; 10] {
    let mut prefix = [0; 10];
    prefix[..2].copy_from_slice(&kind);
    prefix[2..].copy_from_slice(&id.to_be_bytes());
    prefix
}

pub fn timeline_key(id: u64, key: &[u8]) -> RowKey {
    concat([&row_prefix(TIMELINE, id), key])
}

pub fn version_key(id: u64, key: &[u8], version: Version) -> RowKey {
    concat([&row_prefix(VERSION, id), key, &[KEY_END], &version.0.to_be_bytes()])
}

fn concat<const N: usize>(parts: [&[u8]; N]) -> RowKey {
    let mut row_key = RowKey::with_capacity(parts.iter().map(|part| part.len()).sum());
    for part in parts {
        row_key.extend(part);
    }
    row_key
}

/// Decodes the catalog row. Returns `None` if it is malformed.
pub fn decode_catalog(row: &[u8]) -> Option<HistoryCatalog> {
    let mut cursor = Cursor::new(row);
    HistoryCatalog::read(&mut cursor).filter(|_| cursor.is_empty())
}

/// Reads the shard's catalog. Returns `None` if the shard never had one.
///
/// # Errors
///
/// Engine read errors; CORRUPTION if the row is malformed.
pub fn read_catalog(engine: &dyn Reader) -> Result<Option<HistoryCatalog>> {
    let row = engine.get(&CATALOG)?;
    row.map(|row| decode_catalog(&row.value).ok_or_else(malformed)).transpose()
}

/// Reads the timeline of `key`, which is empty if the key has no history.
///
/// # Errors
///
/// As [`read_catalog`].
pub fn read_timeline(engine: &dyn Reader, id: u64, key: &[u8]) -> Result<Timeline> {
    let mut found = Some(Timeline::default());
    engine.get_with(&timeline_key(id, key), &mut |row| found = Timeline::decode(row.value))?;
    found.ok_or_else(malformed)
}

/// Reads one version of `key`.
///
/// # Errors
///
/// As [`read_catalog`].
pub fn read_version(
    engine: &dyn Reader,
    id: u64,
    key: &[u8],
    version: Version,
) -> Result<Option<VersionRow>> {
    let row = engine.get(&version_key(id, key, version))?;
    row.map(|row| VersionRow::decode(&row.value).ok_or_else(malformed)).transpose()
}

pub fn malformed() -> Error {
    Error::new(Reason::Corruption, "a record of the key history is malformed or missing")
}
