//! The encoding of a change log row, which holds the events of one command or of keys that expired
//! together. No I/O.
//!
//! | Bytes | Content |
//! |---|---|
//! | 0..8 | the shard's clock at the change, in milliseconds since 1970 |
//! | 8..16 | total bytes of all earlier change rows |
//! | slice after the tag `12` | only in a cross-shard transaction's row: its id (16), and its change log positions |
//! | rest | the events, concatenated |
//!
//! | Event | Fields |
//! |---|---|
//! | `1` put of JSON text, `2` put of raw bytes | key (slice), version (varint), TTL in milliseconds (varint, 0 for none), value (slice) |
//! | `3` deleted, `4` expired | key (slice), version (varint) |
//! | `5` leased put of JSON text, `6` of raw bytes | key (slice), version, lease (varints), value (slice) |
//! | `7` touched, which only continuous backup reads | key (slice), version (varint) |
//! | `8` written, `9` expired, both in etcd mode | key (slice), revision (varint), the new and the previous document row (slices, empty if there is none) |
//! | `10`, `11` | as `8` and `9` with only the header of the previous row, then the size of its value (varint); see `etcd/detached.rs` |
//!
//! A row with only the header makes watchers reread the shard's state, for example because the change was
//! too large to record. Fixed-width numbers are little-endian. Tags are never renumbered.

use bytes::Bytes;
use kvstore_core::command::etcd::{Record, Revision};
use kvstore_core::command::{TxnId, TxnPositions, put_votes, read_votes};
use kvstore_core::types::{Key, LeaseId, ShardId, Value, Version};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use kvstore_storage::util::time::Timestamp;

use super::record::{StoredDocument, revised_header};

const PUT_JSON: u8 = 1;
const PUT_RAW: u8 = 2;
const DELETED: u8 = 3;
const EXPIRED: u8 = 4;
const LEASED_JSON: u8 = 5;
const LEASED_RAW: u8 = 6;
const TOUCHED: u8 = 7;
const REVISED: u8 = 8;
const REVISED_BY_EXPIRY: u8 = 9;
const DETACHED: u8 = 10;
const DETACHED_BY_EXPIRY: u8 = 11;
const TXN_MARKER: u8 = 12;

/// Size in bytes of the header that precedes the events in a change log row.
pub(super) const HEADER_BYTES: usize = 16;

/// A change to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The key.
    pub key: Key,
    /// The version of the write. For an expiry, the version of the expired value.
    pub version: Version,
    /// The kind of the change, with the new value.
    pub kind: EventKind,
}

/// The kind of change to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    /// A value was stored.
    Put {
        /// The value.
        value: Value,
        /// The TTL in milliseconds from the time of the change; `None` if the value does not
        /// expire.
        lives_ms: Option<u64>,
    },
    /// The key was removed.
    Deleted,
    /// The key expired.
    Expired,
    /// A value was stored, and the key is attached to a lease.
    PutLeased {
        /// The value.
        value: Value,
        /// The lease.
        lease: LeaseId,
    },
}

/// A change to one key in etcd mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdEvent {
    pub key: Key,
    /// The new record, or `None` if the key was removed.
    pub current: Option<Record>,
    /// The replaced record, or `None` if the key was created.
    pub previous: Option<Record>,
    /// The size of the previous value if it is stored outside the change. The value in `previous` is
    /// then empty.
    pub detached_bytes: Option<usize>,
}

/// Marks a change log row as one shard's part of a cross-shard transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TxnMarker {
    pub(crate) id: TxnId,
    /// Each of these shards has exactly one row with this marker, at or after its position.
    pub(crate) positions: TxnPositions,
}

/// The fixed-size header of a change log row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) clock: Timestamp,
    pub(super) bytes_before: u64,
}

impl Header {
    pub(super) fn encode(self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(&self.clock.as_millis().to_le_bytes());
        bytes[8..].copy_from_slice(&self.bytes_before.to_le_bytes());
        bytes
    }

    pub(super) fn decode(row: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(row);
        let clock = Timestamp::from_millis(cursor.u64()?);
        Some(Self { clock, bytes_before: cursor.u64()? })
    }
}

/// Inserts a [`TxnMarker`] before the events.
pub(super) fn insert_marker(events: &mut Vec<u8>, id: TxnId, positions: &[(ShardId, u64)]) {
    let mut fields = id.0.to_be_bytes().to_vec();
    put_votes(&mut fields, positions);

    let events_bytes = events.len();
    events.push(TXN_MARKER);
    put_slice(events, &fields);
    events.rotate_left(events_bytes);
}

/// Returns the fields of a row's marker, which are empty if it has none, and a cursor at its first event.
fn split_row(row: &[u8]) -> Option<(&[u8], Cursor<'_>)> {
    match row.get(HEADER_BYTES..)? {
        [TXN_MARKER, rest @ ..] => {
            let mut cursor = Cursor::new(rest);
            Some((cursor.slice()?, cursor))
        }
        events => Some((&[], Cursor::new(events))),
    }
}

/// Returns the marker of a cross-shard transaction's row.
pub(crate) fn decode_marker(row: &[u8]) -> Option<TxnMarker> {
    let (id, positions) = split_row(row)?.0.split_first_chunk()?;
    let positions = read_votes(&mut Cursor::new(positions))?;
    Some(TxnMarker { id: TxnId(u128::from_be_bytes(*id)), positions })
}

/// Appends a put event.
pub(super) fn put_stored(
    events: &mut Vec<u8>,
    key: &Key,
    version: Version,
    value: &Value,
    lives_ms: Option<u64>,
) {
    events.push(match value {
        Value::Json(_) => PUT_JSON,
        Value::Raw(_) => PUT_RAW,
    });
    put_slice(events, key.as_bytes());
    put_varint(events, version.0);
    put_varint(events, lives_ms.unwrap_or(0));
    put_slice(events, value.bytes());
}

/// Appends a put event for a key that is attached to a lease.
pub(super) fn put_leased(
    events: &mut Vec<u8>,
    key: &Key,
    version: Version,
    value: &Value,
    lease: LeaseId,
) {
    events.push(match value {
        Value::Json(_) => LEASED_JSON,
        Value::Raw(_) => LEASED_RAW,
    });
    put_slice(events, key.as_bytes());
    put_varint(events, version.0);
    put_varint(events, lease.get());
    put_slice(events, value.bytes());
}

/// Appends a delete or expiry event.
pub(super) fn put_gone(events: &mut Vec<u8>, key: &[u8], version: Version, has_expired: bool) {
    events.push(if has_expired { EXPIRED } else { DELETED });
    put_slice(events, key);
    put_varint(events, version.0);
}

/// Appends the event of a touch, which changes only a key's expiry time.
pub(super) fn put_touched(events: &mut Vec<u8>, key: &Key, version: Version) {
    events.push(TOUCHED);
    put_slice(events, key.as_bytes());
    put_varint(events, version.0);
}

/// Appends an event of etcd mode.
pub(super) fn put_revised(
    events: &mut Vec<u8>,
    key: &Key,
    revision: Revision,
    current: Option<&Record>,
    previous: Option<&Record>,
    has_expired: bool,
) {
    events.push(if has_expired { REVISED_BY_EXPIRY } else { REVISED });
    put_slice(events, key.as_bytes());
    put_varint(events, revision);

    for record in [current, previous] {
        let header = record.map_or_default(|record| revised_header(&record.value, &record.meta));
        let content = record.map_or(&[][..], |record| record.value.bytes());
        put_varint(events, (header.len() + content.len()) as u64);
        events.extend_from_slice(&header);
        events.extend_from_slice(content);
    }
}

/// Removes the previous values from the events that [`put_revised`] has appended at offset `from`
/// and later, and passes each key and its previous row to `store`. A value that the same revision
/// has written stays in its event, so `store` receives each key at most once.
pub(super) fn detach_previous(
    events: &mut Vec<u8>,
    from: usize,
    mut store: impl FnMut(&[u8], &[u8]),
) -> Option<()> {
    let inline = events[from..].to_vec();
    events.truncate(from);

    let mut cursor = Cursor::new(&inline);
    while !cursor.is_empty() {
        let tag = cursor.u8()?;
        let key = cursor.slice()?;
        let revision = cursor.varint()?;
        let current = cursor.slice()?;
        let previous = cursor.slice()?;
        let superseded = StoredDocument::decode(previous).filter(|it| it.version.0 != revision);
        let detached_bytes = superseded.map(|stored| stored.content_bytes());

        events.push(match (tag, detached_bytes) {
            (REVISED, Some(_)) => DETACHED,
            (REVISED_BY_EXPIRY, Some(_)) => DETACHED_BY_EXPIRY,
            _ => tag,
        });
        put_slice(events, key);
        put_varint(events, revision);
        put_slice(events, current);
        put_slice(events, &previous[..previous.len() - detached_bytes.unwrap_or(0)]);

        if let Some(bytes) = detached_bytes {
            put_varint(events, bytes as u64);
            store(key, previous);
        }
    }
    Some(())
}

/// An event that borrows from its row.
struct EncodedEvent<'a> {
    tag: u8,
    key: &'a str,
    version: Version,
    /// The TTL or the lease of a put, and otherwise 0.
    lifetime: u64,
    value: &'a [u8],
    /// The new and the previous document of an event in etcd mode.
    documents: [Option<StoredDocument<'a>>; 2],
    detached_bytes: Option<usize>,
}

impl<'a> EncodedEvent<'a> {
    fn read(cursor: &mut Cursor<'a>) -> Option<Self> {
        let (tag, is_detached) = match cursor.u8()? {
            DETACHED => (REVISED, true),
            DETACHED_BY_EXPIRY => (REVISED_BY_EXPIRY, true),
            tag => (tag, false),
        };
        let key = std::str::from_utf8(cursor.slice()?).ok()?;
        let version = Version(cursor.varint()?);

        let mut event = Self {
            tag,
            key,
            version,
            lifetime: 0,
            value: &[],
            documents: [None; 2],
            detached_bytes: None,
        };
        match tag {
            PUT_JSON | PUT_RAW | LEASED_JSON | LEASED_RAW => {
                event.lifetime = cursor.varint()?;
                event.value = cursor.slice()?;
            }
            DELETED | EXPIRED | TOUCHED => {}
            REVISED | REVISED_BY_EXPIRY => {
                for document in &mut event.documents {
                    let row = cursor.slice()?;
                    *document =
                        if row.is_empty() { None } else { Some(StoredDocument::decode(row)?) };
                }
            }
            _ => return None,
        }

        if is_detached {
            event.detached_bytes = Some(u32::try_from(cursor.varint()?).ok()? as usize);
        }
        Some(event)
    }
}

/// Returns the shard's clock at the change in `row`.
pub(crate) fn change_time(row: &[u8]) -> Option<Timestamp> {
    Header::decode(row).map(|header| header.clock)
}

/// True if a change row has no events, so that its readers must reread the shard's state.
pub(crate) const fn is_resync_marker(row: &[u8]) -> bool {
    row.len() == HEADER_BYTES
}

/// Returns the key of each event of a change row, including touches. Returns `None` if the row is
/// malformed.
pub(crate) fn changed_keys(row: &[u8]) -> Option<Vec<&str>> {
    let (_, mut cursor) = split_row(row)?;
    let mut keys = Vec::new();
    while !cursor.is_empty() {
        keys.push(EncodedEvent::read(&mut cursor)?.key);
    }
    Some(keys)
}

/// Returns the keys of the expiry events of a change row.
pub(super) fn expired_keys(row: &[u8]) -> impl Iterator<Item = &str> {
    let mut parts = split_row(row);
    let events = std::iter::from_fn(move || EncodedEvent::read(&mut parts.as_mut()?.1));
    events.filter(|event| event.tag == EXPIRED).map(|event| event.key)
}

/// What trimming needs of an event in etcd mode.
pub(super) struct EventSummary<'a> {
    pub(super) key: &'a str,
    /// The revision of the record that the event replaces.
    pub(super) superseded: Option<Revision>,
    pub(super) is_delete: bool,
    pub(super) is_detached: bool,
}

/// As [`decode_revision`], but with a fraction of the memory.
pub(super) fn summarize_revision(row: &[u8]) -> Option<Vec<EventSummary<'_>>> {
    let mut cursor = Cursor::new(row.get(HEADER_BYTES..)?);
    let mut events = Vec::new();

    while !cursor.is_empty() {
        let event = EncodedEvent::read(&mut cursor)
            .filter(|event| matches!(event.tag, REVISED | REVISED_BY_EXPIRY))?;
        let [current, previous] = event.documents;
        events.push(EventSummary {
            key: event.key,
            superseded: previous.map(|stored| stored.meta().mod_revision),
            is_delete: current.is_none(),
            is_detached: event.detached_bytes.is_some(),
        });
    }
    Some(events)
}

/// Decodes the events of a change row, in order, without copying the values. Touches are omitted.
/// Returns `None` if the row is malformed.
pub fn decode_events(row: &Bytes) -> Option<Vec<Event>> {
    let (_, mut cursor) = split_row(row)?;
    let mut events = Vec::new();

    while !cursor.is_empty() {
        let EncodedEvent { tag, key, mut version, lifetime, value, documents, .. } =
            EncodedEvent::read(&mut cursor)?;
        let value = || match tag {
            PUT_JSON | LEASED_JSON => Value::Json(row.slice_ref(value)),
            _ => Value::Raw(row.slice_ref(value)),
        };

        let kind = match tag {
            PUT_JSON | PUT_RAW => {
                EventKind::Put { value: value(), lives_ms: (lifetime > 0).then_some(lifetime) }
            }
            LEASED_JSON | LEASED_RAW => {
                EventKind::PutLeased { value: value(), lease: LeaseId::new(lifetime)? }
            }
            DELETED => EventKind::Deleted,
            EXPIRED => EventKind::Expired,
            REVISED => documents[0].map_or(EventKind::Deleted, |current| {
                let value = current.shared_value(row);
                match current.lease {
                    Some(lease) => EventKind::PutLeased { value, lease },
                    None => EventKind::Put { value, lives_ms: None },
                }
            }),
            REVISED_BY_EXPIRY => {
                version = documents[1]?.version;
                EventKind::Expired
            }
            _ => continue,
        };
        events.push(Event { key: Key::new(key.to_owned()).ok()?, version, kind });
    }

    Some(events)
}

/// Decodes the events of a change row of etcd mode, in order, without copying the values. Returns
/// `None` if the row is malformed.
pub fn decode_revision(row: &Bytes) -> Option<Vec<EtcdEvent>> {
    let mut cursor = Cursor::new(row.get(HEADER_BYTES..)?);
    let mut events = Vec::new();

    while !cursor.is_empty() {
        let event = EncodedEvent::read(&mut cursor)
            .filter(|event| matches!(event.tag, REVISED | REVISED_BY_EXPIRY))?;
        let key = Key::new(event.key.to_owned()).ok()?;
        let [current, previous] = event.documents.map(|stored| {
            stored.map(|stored| Record {
                key: key.clone(),
                value: stored.shared_value(row),
                meta: stored.meta(),
            })
        });
        events.push(EtcdEvent { key, current, previous, detached_bytes: event.detached_bytes });
    }

    Some(events)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_round_trip_and_truncated_events_are_rejected() {
        let key = |text: &str| Key::new(text.to_owned()).expect("a key");
        let header = Header { clock: Timestamp::from_millis(7), bytes_before: 300 };
        let mut row = header.encode().to_vec();
        let put = |row: &mut Vec<u8>, value: &Value, lives| {
            put_stored(row, &key("a"), Version(300), value, lives);
        };
        put(&mut row, &Value::Json("{}".into()), None);
        let first = row.len();
        put(&mut row, &Value::Raw(Bytes::new()), Some(5_000));
        put_gone(&mut row, b"b", Version(8), false);
        put_touched(&mut row, &key("t"), Version(2));
        put_gone(&mut row, b"c", Version(9), true);
        assert_eq!(changed_keys(&row), Some(vec!["a", "a", "b", "t", "c"]));
        assert_eq!(Header::decode(&row), Some(header));
        let event = |name, version, kind| Event { key: key(name), version: Version(version), kind };
        let stored = |value, lives_ms| EventKind::Put { value, lives_ms };
        let expected = [
            event("a", 300, stored(Value::Json("{}".into()), None)),
            event("a", 300, stored(Value::Raw(Bytes::new()), Some(5_000))),
            event("b", 8, EventKind::Deleted),
            event("c", 9, EventKind::Expired),
        ];
        let row = Bytes::from(row);
        assert_eq!(decode_events(&row), Some(expected.to_vec()));
        for end in HEADER_BYTES + 1..first {
            assert_eq!(decode_events(&row.slice(..end)), None, "{end}");
        }
        assert_eq!(decode_events(&row.slice(..HEADER_BYTES)), Some(Vec::new()));
    }

    #[test]
    fn marker_does_not_change_the_events() {
        let marker =
            TxnMarker { id: TxnId(7), positions: vec![(ShardId(1), 300), (ShardId(2), 4)] };
        let row = |events: &[u8]| Bytes::from([&[0; HEADER_BYTES], events].concat());
        let mut plain = Vec::new();
        put_gone(&mut plain, b"a", Version(8), true);
        let mut marked = plain.clone();
        insert_marker(&mut marked, marker.id, &marker.positions);

        let fields = [&7u128.to_be_bytes()[..], &[2, 1, 0xac, 2, 2, 4]].concat();
        assert_eq!(marked, [&[12, 22], &fields[..], &plain].concat());
        assert_eq!(decode_marker(&row(&marked)), Some(marker));
        assert_eq!(decode_marker(&row(&plain)), None);
        assert_eq!(decode_events(&row(&marked)), decode_events(&row(&plain)));
        assert_eq!(changed_keys(&row(&marked)), Some(vec!["a"]));
        assert_eq!(expired_keys(&row(&marked)).collect::<Vec<_>>(), ["a"]);
        assert_eq!(decode_events(&row(&marked[..10])), None);
    }
}
