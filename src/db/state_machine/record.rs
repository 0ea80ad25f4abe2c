//! The layout of a shard's rows in its storage engine. Sizes in parentheses are in bytes.
//!
//! | Row | Key | Value |
//! |---|---|---|
//! | document | `01`, document key | kind (1), version (8), lease (8) if the kind has the flag `80`, create revision and number of writes (8 each) if it has the flag `40`, content |
//! | last version | `00 76` | version (8) |
//! | request | `00 72`, request id | outcome tag (1), outcome fields, fingerprint of the change (16), key hash (8) |
//! | split state | `00 73` | see `split.rs` |
//! | change log bounds | `00 68` | see `change_log.rs` |
//! | change | `00 68`, change number (8, big-endian) | see `events.rs` |
//! | expiry index | `00 65`, time (8, big-endian milliseconds), document key | version (8) |
//! | cross-shard transactions | `00 64`, `00 6b`, `00 6c` | see `locks.rs` |
//! | key history | `00 46` to `00 48` | see `key_history/rows.rs` |
//! | leases | `00 4c` to `00 50` | see `leases/rows.rs` |
//! | quotas | `00 51` to `00 55` | see `quotas/rows.rs` |
//! | revision index | `00 70` | see `etcd/index.rs` |
//! | detached values | `00 71` | see `etcd/detached.rs` |
//! | secondary indexes | `00 77` to `00 79` | see `indexes/rows.rs` |
//! | applied log id, membership | `00 61`, `00 6d` | Raft state, see `raft/state/rows.rs` |
//!
//! Kinds: `1` JSON text, `2` raw bytes. Outcome tags: `1` put, version (8); `2` delete, deleted
//! (1); `3` put many, count (4); `4` mismatch, expected and actual version (8 each); `5`
//! transaction, its outcome (slice); `6` delete many, keys processed and keys deleted (4 each),
//! newest version to delete (8); `7` lease grant, id (8); `8` a merged record, see `coverage.rs`;
//! `9` a slot, see `request_rows.rs`.
//! From cluster version 8, the flag `80` in the tags `3` and `5` marks a complete record. Only a
//! complete record has the documents that a transaction read; see [`RecordedOutcome::is_complete`].
//!
//! Numbers are little-endian, and tags are never renumbered. Older request rows lack the
//! fingerprint or the key hash, and the request rows of batch puts have no key hash. The engine
//! handles expiry ([`storage`](kvstore_storage::engine)). Rows with the prefix `00` are not counted as keys.

use bytes::Bytes;
use kvstore_core::cluster::key_hash;
use kvstore_core::command::etcd::{Record, RecordMeta};
use kvstore_core::command::{Change, EntryRules, LeaseOutcome, Outcome, Txn, TxnOutcome, TxnStep};
use kvstore_core::types::{Key, LeaseId, RequestId, Value, Version};
use kvstore_storage::engine::{APPEND_ONLY_PREFIX, RESERVED_PREFIX};
use kvstore_storage::util::coding::{Cursor, put_slice};
use smallvec::SmallVec;

use super::fingerprint::{FINGERPRINT_BYTES, Fingerprint};

/// First byte of document rows.
pub const DOCUMENT: u8 = 1;

/// The exclusive end of the document rows.
pub const DOCUMENTS_END: [u8; 1] = [DOCUMENT + 1];

/// The key of the row with the last assigned version.
pub const LAST_VERSION: [u8; 2] = [RESERVED_PREFIX, b'v'];

/// The key of the row with the shard's split state.
pub(super) const SPLIT: [u8; 2] = [RESERVED_PREFIX, b's'];

/// The key prefix of request rows, and the exclusive end of their range.
pub(crate) const REQUEST: [u8; 2] = [RESERVED_PREFIX, b'r'];
pub(super) const REQUESTS_END: [u8; 2] = [RESERVED_PREFIX, b'r' + 1];

/// The key of the change log's bounds, which is also the key prefix of the change rows.
pub const HISTORY: [u8; 2] = APPEND_ONLY_PREFIX;
pub(super) const CHANGES_END: [u8; 2] = [RESERVED_PREFIX, b'h' + 1];

/// The key prefix of the expiry index, and the exclusive end of its range.
pub(super) const EXPIRY: [u8; 2] = [RESERVED_PREFIX, b'e'];
pub(super) const EXPIRIES_END: [u8; 2] = [RESERVED_PREFIX, b'e' + 1];

const KIND_JSON: u8 = 1;
const KIND_RAW: u8 = 2;
/// A flag in the kind byte: a lease id follows the version.
const LEASED: u8 = 0x80;
/// A flag in the kind byte: the header ends with the metadata of etcd mode.
const REVISED: u8 = 0x40;
const OUTCOME_PUT: u8 = 1;
const OUTCOME_DELETE: u8 = 2;
const OUTCOME_PUT_MANY: u8 = 3;
const OUTCOME_MISMATCH: u8 = 4;
const OUTCOME_TXN: u8 = 5;
const OUTCOME_DELETE_MANY: u8 = 6;
const OUTCOME_GRANT: u8 = 7;
/// A flag in the outcome tag: the record is complete.
const COMPLETE: u8 = 0x80;

/// The largest size of a transaction's gets that its record keeps, because records stay on disk for ten
/// minutes. Changing it needs a new cluster version.
pub(crate) const RECORDED_READS_BYTES_MAX: usize = 64 << 10;

/// Size of a key hash in bytes.
const KEY_HASH_BYTES: usize = 8;

/// Maximum size of the outcome recorded for a request id, except for transactions. The largest such
/// outcome is a version mismatch.
const REQUEST_BYTES_MAX: usize = 17 + FINGERPRINT_BYTES + KEY_HASH_BYTES;

/// Size in bytes of the header (kind and version) that precedes a document's content.
pub(crate) const HEADER_BYTES: usize = 9;

/// The key of an engine row. Most keys are short enough to be stored without a heap allocation.
pub(crate) type RowKey = SmallVec<u8, 64>;

/// The key of a document's row.
#[inline]
pub fn document_key(key: &[u8]) -> RowKey {
    // Avoid `SmallVec::extend_from_slice`, which is slower because it uses the code for inserting
    // at an arbitrary position.
    let mut row = smallvec::from_elem(DOCUMENT, 1 + key.len());
    row[1..].copy_from_slice(key);
    row
}

/// Returns the key of the row that records the outcome for a request id.
pub(crate) fn request_key(id: &RequestId) -> RowKey {
    let mut row = RowKey::from(&REQUEST);
    row.extend(id.as_bytes());
    row
}

/// Encodes the header (kind and version) that precedes a document's content.
pub(crate) fn document_header(value: &Value, version: Version) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[0] = match value {
        Value::Json(_) => KIND_JSON,
        Value::Raw(_) => KIND_RAW,
    };
    header[1..].copy_from_slice(&version.0.to_le_bytes());
    header
}

/// Encodes the header of a document that is attached to `lease`.
pub(crate) fn leased_header(
    value: &Value,
    version: Version,
    lease: LeaseId,
) -> [u8; HEADER_BYTES + 8] {
    let mut header = [0; HEADER_BYTES + 8];
    header[..HEADER_BYTES].copy_from_slice(&document_header(value, version));
    header[0] |= LEASED;
    header[HEADER_BYTES..].copy_from_slice(&lease.get().to_le_bytes());
    header
}

/// Encodes the value of a document's row.
pub fn document_row(value: &Value, version: Version, lease: Option<LeaseId>) -> Vec<u8> {
    match lease {
        Some(lease) => [&leased_header(value, version, lease)[..], value.bytes()].concat(),
        None => [&document_header(value, version)[..], value.bytes()].concat(),
    }
}

/// Encodes the header of a document in etcd mode.
pub(super) fn revised_header(
    value: &Value,
    meta: &RecordMeta,
) -> SmallVec<u8, { HEADER_BYTES + 24 }> {
    let version = Version(meta.mod_revision);
    let mut header = match meta.lease {
        Some(lease) => SmallVec::from(&leased_header(value, version, lease)),
        None => SmallVec::from(&document_header(value, version)),
    };

    header[0] |= REVISED;
    header.extend(&meta.create_revision.to_le_bytes());
    header.extend(&meta.writes.to_le_bytes());
    header
}

/// Encodes the value of a document's row in etcd mode.
pub fn revised_row(value: &Value, meta: &RecordMeta) -> Vec<u8> {
    [&revised_header(value, meta)[..], value.bytes()].concat()
}

/// A document in its stored encoding, borrowed from the engine.
#[derive(Debug, Clone, Copy)]
pub struct StoredDocument<'a> {
    pub version: Version,
    pub lease: Option<LeaseId>,
    /// The create revision and the number of writes, in etcd mode.
    revised: Option<(u64, u64)>,
    json: bool,
    content: &'a [u8],
}

impl<'a> StoredDocument<'a> {
    /// Decodes a document row. Returns `None` if it is malformed.
    pub fn decode(value: &'a [u8]) -> Option<Self> {
        let mut cursor = Cursor::new(value);
        let kind = cursor.u8()?;
        let json = match kind & !(LEASED | REVISED) {
            KIND_JSON => true,
            KIND_RAW => false,
            _ => return None,
        };

        let version = Version(cursor.u64()?);
        let lease = if kind & LEASED == 0 { None } else { Some(LeaseId::new(cursor.u64()?)?) };
        let revised = if kind & REVISED == 0 { None } else { Some((cursor.u64()?, cursor.u64()?)) };
        Some(Self { version, lease, revised, json, content: cursor.rest() })
    }

    /// Returns the metadata of etcd mode. An ordinary row counts as created by its last write.
    pub fn meta(&self) -> RecordMeta {
        let (create_revision, writes) = self.revised.unwrap_or((self.version.0, 1));
        RecordMeta { create_revision, mod_revision: self.version.0, writes, lease: self.lease }
    }

    /// Returns a copy of the document as the record of `key` in etcd mode.
    pub(super) fn record(&self, key: &Key) -> Record {
        Record { key: key.clone(), value: self.value(), meta: self.meta() }
    }

    /// Returns the document's value without a copy. The row must be a part of `buffer`.
    pub(super) fn shared_value(&self, buffer: &Bytes) -> Value {
        let content = buffer.slice_ref(self.content);
        if self.json { Value::Json(content) } else { Value::Raw(content) }
    }

    /// Returns the size of the document's content in bytes.
    pub(crate) const fn content_bytes(&self) -> usize {
        self.content.len()
    }

    /// Returns the JSON text without a copy, or `None` for a raw value.
    pub(crate) fn json_text(&self) -> Option<&'a [u8]> {
        self.json.then_some(self.content)
    }

    /// Returns the JSON text or the raw value.
    pub(crate) const fn content(&self) -> &'a [u8] {
        self.content
    }

    /// Returns a copy of the document's value.
    #[inline]
    pub fn value(&self) -> Value {
        let content = Bytes::copy_from_slice(self.content);
        if self.json { Value::Json(content) } else { Value::Raw(content) }
    }
}

/// A decoded row of a shard's engine, for offline inspection tools.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoredRow<'a> {
    /// A document.
    Document {
        /// The key.
        key: &'a str,
        /// The document's value.
        value: Value,
        /// The version of the write that stored the document.
        version: Version,
    },
    /// An internal metadata row.
    Bookkeeping,
}

impl<'a> StoredRow<'a> {
    /// Decodes a row. Returns `None` if it is malformed.
    pub fn read(key: &'a [u8], value: &[u8]) -> Option<Self> {
        match key.split_first()? {
            (&RESERVED_PREFIX, _) => Some(Self::Bookkeeping),
            (&DOCUMENT, key) => {
                let stored = StoredDocument::decode(value)?;
                let value = stored.value();
                let version = stored.version;
                Some(Self::Document { key: std::str::from_utf8(key).ok()?, value, version })
            }
            _ => None,
        }
    }
}

/// The outcome of a write with a request id, stored in a request row for idempotent retries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecordedOutcome {
    pub(crate) outcome: Outcome,
    /// The fingerprint of the write. `None` in rows written by older releases, and in the row of a
    /// batch put that a split has copied.
    pub(crate) fingerprint: Option<Fingerprint>,
    /// The hash of the written key, which a resharding uses to choose the target for this row.
    /// `None` for a batch put, and in rows written by older releases.
    pub(crate) key_hash: Option<u64>,
    /// For a transaction, true if `outcome` has the documents that the gets returned. For a batch put,
    /// true if `fingerprint` is that of the entire batch, even if this shard stored only a part.
    pub(crate) is_complete: bool,
}

impl RecordedOutcome {
    /// Creates a record stating that `change` resulted in `outcome`, in an entry with `rules`.
    pub(crate) fn new(outcome: Outcome, change: &Change, rules: EntryRules) -> Self {
        let key_hash = match change {
            Change::Put { key, .. } | Change::Delete { key, .. } => Some(key_hash(key.as_bytes())),
            Change::PutMany { .. }
            | Change::DeleteMany { .. }
            | Change::Txn(_)
            | Change::TxnStep(..)
            | Change::Lease(_)
            | Change::Etcd(_)
            | Change::Index(_)
            | Change::KeyHistory(_)
            | Change::Quota(_)
            | Change::Tick
            | Change::Check { .. }
            | Change::Split(_)
            | Change::Reshard(_)
            | Change::History(_) => None,
        };
        let is_complete = is_complete(&outcome, change, rules);
        Self { outcome, fingerprint: Some(Fingerprint::of(change)), key_hash, is_complete }
    }

    /// Returns true if `change` is a retry of the write whose outcome this record stores. If the
    /// record has no fingerprint, only the kind of write is compared.
    pub(crate) fn is_of(&self, change: &Change) -> bool {
        let Some(fingerprint) = self.fingerprint else { return same_kind(change, &self.outcome) };
        match (change, &self.outcome) {
            // The batch put first ran as a cross-shard transaction, and a resharding or restore has
            // since put all of its keys into one shard.
            (Change::PutMany { entries, ttl, .. }, Outcome::Txn(_)) => {
                fingerprint == Fingerprint::of_txn(&Txn::of_batch(entries.clone(), *ttl))
            }
            // The first attempt may precede cluster version 8, and have only the part's fingerprint.
            (Change::PutMany { entries, ttl, part_of: Some(batch) }, _) => {
                fingerprint.bytes() == *batch || fingerprint == Fingerprint::of_many(entries, *ttl)
            }
            _ => fingerprint == Fingerprint::of(change),
        }
    }

    /// True if a transaction has run gets, whose documents the record lacks.
    pub(super) fn has_lost_reads(&self) -> bool {
        !self.is_complete && matches!(&self.outcome, Outcome::Txn(it) if it.found_bytes().is_some())
    }

    /// Returns true if the row is the incomplete record of a batch put that became a cross-shard
    /// batch in a resharding.
    pub(crate) const fn is_of_split_batch(&self) -> bool {
        self.fingerprint.is_none() && matches!(self.outcome, Outcome::PutMany { .. })
    }

    /// Encodes the request row's value. Returns `None` for outcomes that are not recorded.
    ///
    /// A failed condition is recorded too, because an earlier attempt of the same request may still
    /// be in flight and must not be applied after the client has received a failure.
    pub(crate) fn encode(&self) -> Option<SmallVec<u8, REQUEST_BYTES_MAX>> {
        let mut row = SmallVec::new();
        match &self.outcome {
            Outcome::Put { version } => {
                row.push(OUTCOME_PUT);
                row.extend(&version.0.to_le_bytes());
            }
            Outcome::Delete { deleted } => {
                row.extend(&[OUTCOME_DELETE, u8::from(*deleted)]);
            }
            Outcome::PutMany { count } => {
                row.push(OUTCOME_PUT_MANY);
                row.extend(&count.to_le_bytes());
            }
            Outcome::Mismatch { expected, actual } => {
                row.push(OUTCOME_MISMATCH);
                row.extend(&expected.0.to_le_bytes());
                row.extend(&actual.0.to_le_bytes());
            }
            Outcome::DeleteMany { done, deleted, upto } => {
                row.push(OUTCOME_DELETE_MANY);
                row.extend(&done.to_le_bytes());
                row.extend(&deleted.to_le_bytes());
                row.extend(&upto.0.to_le_bytes());
            }
            Outcome::Txn(outcome) => {
                let mut bytes = Vec::new();
                if self.is_complete {
                    outcome.put(&mut bytes);
                } else {
                    outcome.as_ref().clone().without_found().put(&mut bytes);
                }
                let mut tagged = vec![OUTCOME_TXN];
                put_slice(&mut tagged, &bytes);
                row.extend(&tagged);
            }
            Outcome::Lease(outcome) => {
                let LeaseOutcome::Granted(id) = **outcome else { return None };
                row.push(OUTCOME_GRANT);
                row.extend(&id.get().to_le_bytes());
            }
            Outcome::RequestIdReused
            | Outcome::Done
            | Outcome::Etcd(_)
            | Outcome::Split { .. }
            | Outcome::Closed
            | Outcome::TxnStep(_)
            | Outcome::Deferred
            | Outcome::TooLarge
            | Outcome::ReadsLost
            | Outcome::RetryInDoubt
            | Outcome::Draining
            | Outcome::Reconciled { .. }
            | Outcome::Purged { .. }
            | Outcome::PurgedKeys { .. }
            | Outcome::HistoryTime(_)
            | Outcome::OverQuota(_)
            | Outcome::DetailedStep(_)
            | Outcome::Locked => return None,
        }

        if self.is_complete {
            row[0] |= COMPLETE;
        }
        if let Some(Fingerprint(bytes)) = &self.fingerprint {
            row.extend(bytes);
            if let Some(hash) = self.key_hash {
                row.extend(&hash.to_le_bytes());
            }
        }
        Some(row)
    }

    /// Decodes a request row. Returns `None` if it is malformed.
    pub(crate) fn decode(row: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(row);
        let tag = cursor.u8()?;
        let is_complete = tag & COMPLETE != 0;
        let outcome = match tag & !COMPLETE {
            OUTCOME_PUT_MANY => Outcome::PutMany { count: cursor.u32()? },
            OUTCOME_TXN => {
                let mut outcome = Cursor::new(cursor.slice()?);
                let read = TxnOutcome::read(&mut outcome)?;
                Outcome::Txn(outcome.is_empty().then(|| Box::new(read))?)
            }
            _ if is_complete => return None,
            OUTCOME_PUT => Outcome::Put { version: Version(cursor.u64()?) },
            OUTCOME_DELETE => Outcome::Delete { deleted: cursor.u8()? != 0 },
            OUTCOME_MISMATCH => Outcome::Mismatch {
                expected: Version(cursor.u64()?),
                actual: Version(cursor.u64()?),
            },
            OUTCOME_DELETE_MANY => Outcome::DeleteMany {
                done: cursor.u32()?,
                deleted: cursor.u32()?,
                upto: Version(cursor.u64()?),
            },
            OUTCOME_GRANT => {
                Outcome::Lease(Box::new(LeaseOutcome::Granted(LeaseId::new(cursor.u64()?)?)))
            }
            _ => return None,
        };

        let rest = cursor.rest();
        let (fingerprint, key_hash) = match rest.split_first_chunk::<FINGERPRINT_BYTES>() {
            None if rest.is_empty() => (None, None),
            None => return None,
            Some((bytes, [])) => (Some(Fingerprint(*bytes)), None),
            Some((bytes, hash)) => {
                (Some(Fingerprint(*bytes)), Some(u64::from_le_bytes(hash.try_into().ok()?)))
            }
        };
        let record = Self { outcome, fingerprint, key_hash, is_complete };
        (fingerprint.is_some() || !is_complete).then_some(record)
    }
}

/// Computes [`RecordedOutcome::is_complete`]. A command of cluster version 8 proves that version even if
/// the leader has not learned it yet.
fn is_complete(outcome: &Outcome, change: &Change, rules: EntryRules) -> bool {
    let fits =
        |txn: &TxnOutcome| txn.found_bytes().is_some_and(|it| it <= RECORDED_READS_BYTES_MAX);
    match (change, outcome) {
        (Change::PutMany { part_of, .. }, Outcome::PutMany { .. }) => {
            part_of.is_some() || rules.has_complete_records()
        }
        (Change::Txn(_), Outcome::Txn(txn)) => rules.has_complete_records() && fits(txn),
        (Change::TxnStep(step, _), Outcome::Txn(txn)) => {
            matches!(&**step, TxnStep::Commit(commit) if commit.rest.has_reads) && fits(txn)
        }
        _ => false,
    }
}

/// Returns true if `outcome` is a possible outcome of `change`.
fn same_kind(change: &Change, outcome: &Outcome) -> bool {
    matches!(
        (change, outcome),
        (Change::Put { .. }, Outcome::Put { .. })
            | (Change::Delete { .. }, Outcome::Delete { .. })
            | (Change::PutMany { .. }, Outcome::PutMany { .. })
            | (Change::Put { .. } | Change::Delete { .. }, Outcome::Mismatch { .. })
    )
}

#[cfg(test)]
mod tests {
    use kvstore_core::command::OperationResult;
    use kvstore_core::types::Key;

    use super::*;

    #[test]
    fn json_and_raw_documents_round_trip() {
        for value in [Value::Json("{}".into()), Value::Raw(Bytes::new())] {
            let header = document_header(&value, Version(7));
            let row = [&header[..], value.bytes()].concat();
            let stored = StoredDocument::decode(&row).expect("just encoded");
            assert_eq!((stored.version, stored.value()), (Version(7), value.clone()));
            let (key, version) = (document_key(b"k"), Version(7));
            let expected = StoredRow::Document { key: "k", value, version };
            assert_eq!(StoredRow::read(&key, &row), Some(expected));
        }
        assert!(StoredDocument::decode(&[9; 20]).is_none());
        assert_eq!(StoredRow::read(&LAST_VERSION, &[]), Some(StoredRow::Bookkeeping));
        assert!(StoredRow::read(b"other", &[]).is_none() && StoredRow::read(b"", &[]).is_none());
        assert!(StoredDocument::decode(&[KIND_JSON; 8]).is_none());
    }

    #[test]
    fn request_rows_round_trip_in_old_and_new_formats() {
        let change =
            Change::Delete { key: Key::new("k".to_owned()).expect("a key"), if_version: None };
        for outcome in [
            Outcome::Put { version: Version(300) },
            Outcome::Delete { deleted: true },
            Outcome::PutMany { count: 10_000 },
            Outcome::Mismatch { expected: Version(7), actual: Version::ABSENT },
            Outcome::DeleteMany { done: 1_000, deleted: 999, upto: Version(300) },
            Outcome::Txn(Box::new(TxnOutcome::Done {
                succeeded: true,
                failed: vec![],
                results: vec![OperationResult::Put(Version(8)), OperationResult::Get(None)],
            })),
        ] {
            let answered = RecordedOutcome::new(outcome, &change, EntryRules::Version7);
            let row = answered.encode().expect("leaves a row");
            let of_batch = RecordedOutcome { key_hash: None, ..answered.clone() };
            let older = RecordedOutcome { fingerprint: None, ..of_batch.clone() };
            let kept = [
                (row.len(), answered),
                (row.len() - KEY_HASH_BYTES, of_batch),
                (row.len() - KEY_HASH_BYTES - FINGERPRINT_BYTES, older),
            ];
            for (end, answered) in &kept {
                assert_eq!(answered.encode().expect("leaves a row")[..], row[..*end]);
            }
            for cut in 0..=row.len() {
                let expected = kept.iter().find(|(end, _)| *end == cut).map(|(_, it)| it.clone());
                assert_eq!(RecordedOutcome::decode(&row[..cut]), expected, "{cut}");
            }
            assert_eq!(RecordedOutcome::decode(&[&row[..], b"0"].concat()), None);
        }
        let tick = RecordedOutcome::new(Outcome::Done, &Change::Tick, EntryRules::Version8);
        assert_eq!(tick.encode(), None);
    }
}
