//! Wire format of the read requests that nodes forward to each other, and of the responses. This
//! module does no I/O.
//!
//! # Request
//!
//! | bytes | contents |
//! |---|---|
//! | 0 | version, `1` |
//! | 1 | kind: `1` documents, `2` page, `3` statistics, `4` changes, `5` decisions, `6` snapshot step, `7` counts, `11` index catalogs |
//! | 2 | freshness: `0` linearizable, `1` lease, `2` stale |
//! | varint | timeout in milliseconds |
//! | varint | number of shards |
//! | each shard | shard id (varint); for documents also the number of its keys (varint), each a slice |
//! | documents | maximum key and value bytes (varint) |
//! | page | the query (`pages.rs`), maximum items, maximum bytes (varints) |
//! | changes | first sequence number (varint, 0: only return the next sequence number), maximum bytes (varint) |
//! | decisions | number of transactions (varint), each an id (16) |
//! | etcd mode (kind `10`) | see `command/etcd/encoding.rs` |
//! | key history (kind `20`) | see `state_machine/etcd/key_history.rs` |
//! | detached values (kind `21`) | revision, number of keys (varints), each a slice |
//! | index statistics (kind `22`) | see `index_statistics.rs` |
//! | versions of keys (kind `24`) | see `versions.rs` |
//! | folder usage (kind `27`) | see `usage.rs` |
//! | snapshot step | see `snapshots.rs` |
//!
//! # Response
//!
//! | bytes | contents |
//! |---|---|
//! | 0 | version, `1` |
//! | 1 | kind: `0` error, `1` documents, `2` page, `3` statistics, `4` changes, `5` decisions, `6` snapshot views, `7` counts; plus 128 if the read encountered locks, and from cluster version 8 plus 64 if it has transaction indexes |
//! | error | reason, message (slices), retry delay in milliseconds (varint, 0: none), number of metadata entries (varint), each name and value (slices) |
//! | other kinds | number of unserved shards (varint), each: shard id (varint), its leader (slice, empty: unknown); the encountered locks and the transaction indexes, if any (`locks.rs`); number of results (varint), each as below |
//! | document | position of its key in the request (varint), version (varint), ttl in seconds (varint, 0: none), value |
//! | page | see `pages.rs` |
//! | index catalog (kind `11`) | its row (slice), see `state_machine/indexes/rows.rs` |
//! | index statistics (kind `22`) | see `index_statistics.rs` |
//! | folder usage (kind `27`) | see `usage.rs` |
//! | history status (kind `23`) | see `history_status.rs` |
//! | statistics | shard, last version, writes, reads, keys, bytes (varints), leader (slice, empty: none), number of replicas (varint), each a node (slice) |
//! | counts | as statistics, then whether keys and bytes are exact (1) |
//! | changes | shard, next sequence number (varint, 0: no change log), first sequence number returned (varint, 0: not retained), number of rows (varint), each a slice |
//! | decisions | see `locks.rs` |
//! | versions of keys (kind `24`) | see `versions.rs` |
//! | leases (kind `8`) | see `leases.rs` |
//! | etcd mode (kind `10`) | see `command/etcd/encoding.rs` |
//! | views, and export pages (kind `9`) | see `snapshots.rs` |
//! | value | kind (1): `0` omitted, `1` JSON text, `2` raw, plus 128 if the key has a lease; the lease (varint), if any; bytes (slice), unless omitted |
//!
//! Varints are LEB128. Only ids have a fixed width. Tags and versions are never reused. Decoding
//! rejects malformed input without panicking, and limits what it preallocates from a count.

mod history_status;
mod index_statistics;
mod leases;
mod locks;
mod messages;
mod pages;
mod quotas;
mod snapshots;
mod usage;
pub(super) mod versions;

use std::time::Duration;

use bytes::Bytes;
use kvstore_core::cluster::NodeName;
use kvstore_core::command::etcd::{EtcdOutcome, EtcdRead};
use kvstore_core::command::fields::{read_bool, read_count, read_key, read_many, read_text};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{LeaseId, ShardId, Value, Version};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

pub(super) use self::locks::{Decisions, EncounteredLock};
use self::locks::{
    put_decisions, put_ids, put_locks, put_txn_indexes, read_decisions, read_ids, read_locks,
    read_txn_indexes,
};
pub(crate) use self::messages::CountedShard;
pub use self::messages::{
    KeyBatch, ReadRequest, ReadResponse, ReadResult, RemoteRead, ShardChanges, ShardStatistics,
    UnservedShard,
};
use self::pages::{put_page, put_query, read_page, read_query};
pub(super) use self::snapshots::Step;
use self::snapshots::{put_exported, put_step, put_taken, read_exported, read_step, read_taken};
use super::query::PageLimits;
use crate::raft::ask::AskKind;
use crate::shard::{Freshness, ReadDocument};
use crate::state_machine::Changes;
use crate::state_machine::etcd::KeyHistoryQuery;
use crate::state_machine::indexes::ShardCatalog;

const VERSION: u8 = AskKind::Read as u8;

const ERROR: u8 = 0;
const DOCUMENTS: u8 = 1;
const PAGE: u8 = 2;
const STATISTICS: u8 = 3;
const CHANGES: u8 = 4;
const DECISIONS: u8 = 5;
const SNAPSHOT: u8 = 6;
const COUNTS: u8 = 7;
const LEASES: u8 = 8;
const EXPORTED: u8 = 9;
const ETCD: u8 = 10;
const INDEXES: u8 = 11;
const DETACHED_VALUES: u8 = 21;
const KEY_HISTORY: u8 = 20;
const INDEX_STATISTICS: u8 = 22;
const VERSIONS: u8 = 24;
const HISTORY_STATUS: u8 = 23;
const QUOTAS: u8 = 28;
const USAGE: u8 = 27;

/// Flag in the kind byte of a response that lists locks.
const WITH_LOCKS: u8 = 0x80;

/// Flag in the kind byte of a response that lists transaction indexes.
const WITH_TXN_INDEXES: u8 = 0x40;

const NO_VALUE: u8 = 0;
const JSON: u8 = 1;
const RAW: u8 = 2;

/// Flag in the kind byte of a value whose key has a lease.
const LEASED: u8 = 0x80;

/// The error metadata keys that are forwarded. Other keys are dropped.
const METADATA_KEYS: [&str; 6] = ["limit", "max", "got", "unit", "command", "index"];

impl RemoteRead<&ReadRequest> {
    /// Encodes the request.
    pub fn encode(&self) -> Bytes {
        let mut buffer = Vec::with_capacity(64);
        let kind = match self.request {
            ReadRequest::Documents(_) => DOCUMENTS,
            ReadRequest::Page { .. } => PAGE,
            ReadRequest::Figures => STATISTICS,
            ReadRequest::Counts => COUNTS,
            ReadRequest::Changes { .. } => CHANGES,
            ReadRequest::Decisions(_) => DECISIONS,
            ReadRequest::Leases(_) => LEASES,
            ReadRequest::Versions(_) => VERSIONS,
            ReadRequest::Etcd(_) => ETCD,
            ReadRequest::DetachedValues { .. } => DETACHED_VALUES,
            ReadRequest::KeyHistory(_) => KEY_HISTORY,
            ReadRequest::HistoryStatus => HISTORY_STATUS,
            ReadRequest::Quotas(_) => QUOTAS,
            ReadRequest::Indexes => INDEXES,
            ReadRequest::Usage(_) => USAGE,
            ReadRequest::IndexStatistics(_) => INDEX_STATISTICS,
            ReadRequest::Snapshot { .. } => SNAPSHOT,
        };
        let freshness = match self.freshness {
            Freshness::Linearizable => 0,
            Freshness::Lease => 1,
            Freshness::Stale => 2,
        };
        buffer.extend_from_slice(&[VERSION, kind, freshness]);
        put_varint(&mut buffer, u64::try_from(self.left.as_millis()).unwrap_or(u64::MAX));

        // A read of documents lists each shard with its keys.
        if kind != DOCUMENTS {
            put_shards(&mut buffer, &self.shards);
        }
        match self.request {
            ReadRequest::Documents(wanted) => put_wanted(&mut buffer, wanted, &self.shards),
            ReadRequest::Page { query, limits } => {
                put_query(&mut buffer, query);
                put_count(&mut buffer, limits.items);
                put_count(&mut buffer, limits.bytes);
            }
            ReadRequest::Figures
            | ReadRequest::Counts
            | ReadRequest::Indexes
            | ReadRequest::HistoryStatus => {}
            ReadRequest::Changes { from, bytes_max } => {
                put_varint(&mut buffer, from.unwrap_or(0));
                put_count(&mut buffer, *bytes_max);
            }
            ReadRequest::Usage(query) => usage::put_query(&mut buffer, query),
            ReadRequest::IndexStatistics(ids) => index_statistics::put_numbers(&mut buffer, ids),
            ReadRequest::Leases(query) => leases::put_query(&mut buffer, query),
            ReadRequest::Quotas(query) => quotas::put_query(&mut buffer, query),
            ReadRequest::Versions(query) => versions::put_query(&mut buffer, query),
            ReadRequest::Etcd(read) => read.put(&mut buffer),
            ReadRequest::KeyHistory(query) => query.put(&mut buffer),
            ReadRequest::DetachedValues { revision, keys } => {
                put_varint(&mut buffer, *revision);
                put_count(&mut buffer, keys.len());
                for key in keys {
                    put_slice(&mut buffer, key.as_bytes());
                }
            }
            ReadRequest::Decisions(ids) => put_ids(&mut buffer, ids),
            ReadRequest::Snapshot { id, step } => put_step(&mut buffer, *id, step, &self.shards),
        }

        buffer.into()
    }
}

impl RemoteRead<ReadRequest> {
    /// Decodes a request. Returns `None` if it is malformed or has another format version.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(bytes);
        if cursor.u8()? != VERSION {
            return None;
        }

        let kind = cursor.u8()?;
        let freshness = match cursor.u8()? {
            0 => Freshness::Linearizable,
            1 => Freshness::Lease,
            2 => Freshness::Stale,
            _ => return None,
        };
        let left = Duration::from_millis(cursor.varint()?);

        let (request, shards) = match kind {
            DOCUMENTS => {
                let wanted = read_wanted(&mut cursor)?;
                let shards = wanted.positions.iter().map(|(shard, _)| *shard).collect();
                (ReadRequest::Documents(wanted), shards)
            }
            PAGE => {
                let shards = read_shards(&mut cursor)?;
                let query = read_query(&mut cursor)?;
                let limits =
                    PageLimits { items: read_count(&mut cursor)?, bytes: read_count(&mut cursor)? };
                (ReadRequest::Page { query, limits }, shards)
            }
            STATISTICS => (ReadRequest::Figures, read_shards(&mut cursor)?),
            COUNTS => (ReadRequest::Counts, read_shards(&mut cursor)?),
            HISTORY_STATUS => (ReadRequest::HistoryStatus, read_shards(&mut cursor)?),
            INDEXES => (ReadRequest::Indexes, read_shards(&mut cursor)?),
            USAGE => {
                let shards = read_shards(&mut cursor)?;
                (ReadRequest::Usage(usage::read_query(&mut cursor)?), shards)
            }
            INDEX_STATISTICS => {
                let shards = read_shards(&mut cursor)?;
                (ReadRequest::IndexStatistics(index_statistics::read_numbers(&mut cursor)?), shards)
            }
            CHANGES => {
                let shards = read_shards(&mut cursor)?;
                let from = Some(cursor.varint()?).filter(|from| *from > 0);
                let bytes_max = read_count(&mut cursor)?;
                (ReadRequest::Changes { from, bytes_max }, shards)
            }
            LEASES => {
                let shards = read_shards(&mut cursor)?;
                (ReadRequest::Leases(leases::read_query(&mut cursor)?), shards)
            }
            ETCD => {
                let shards = read_shards(&mut cursor)?;
                (ReadRequest::Etcd(EtcdRead::read(&mut cursor)?), shards)
            }
            VERSIONS => {
                let shards = read_shards(&mut cursor)?;
                (ReadRequest::Versions(versions::read_query(&mut cursor)?), shards)
            }
            QUOTAS => {
                let shards = read_shards(&mut cursor)?;
                (ReadRequest::Quotas(quotas::read_query(&mut cursor)?), shards)
            }
            KEY_HISTORY => {
                let shards = read_shards(&mut cursor)?;
                (ReadRequest::KeyHistory(KeyHistoryQuery::read(&mut cursor)?), shards)
            }
            DETACHED_VALUES => {
                let shards = read_shards(&mut cursor)?;
                let revision = cursor.varint()?;
                let keys = read_many(&mut cursor, read_key)?;
                (ReadRequest::DetachedValues { revision, keys }, shards)
            }
            DECISIONS => {
                let shards = read_shards(&mut cursor)?;
                (ReadRequest::Decisions(read_ids(&mut cursor)?), shards)
            }
            SNAPSHOT => {
                let shards = read_shards(&mut cursor)?;
                let (id, step) = read_step(&mut cursor)?;
                (ReadRequest::Snapshot { id, step }, shards)
            }
            _ => return None,
        };

        cursor.is_empty().then_some(Self { request, shards, freshness, left })
    }
}

/// Encodes a response.
pub fn encode_response(answer: &Result<ReadResponse>) -> Bytes {
    let mut buffer = Vec::with_capacity(answer.as_ref().map_or(0, |it| estimate_bytes(&it.result)));
    buffer.push(VERSION);
    match answer {
        Err(error) => {
            buffer.push(ERROR);
            put_error(&mut buffer, error);
        }
        Ok(ReadResponse { result, missing, locks, txn_indexes }) => {
            let kind = match result {
                ReadResult::Documents(_) => DOCUMENTS,
                ReadResult::Page(_) => PAGE,
                ReadResult::Figures(_) => STATISTICS,
                ReadResult::Counts(_) => COUNTS,
                ReadResult::Changes(_) => CHANGES,
                ReadResult::Decisions(_) => DECISIONS,
                ReadResult::Leases(_) => LEASES,
                ReadResult::Versions(_) => VERSIONS,
                ReadResult::Etcd(_) => ETCD,
                ReadResult::HistoryStatus(_) => HISTORY_STATUS,
                ReadResult::Quotas(_) => QUOTAS,
                ReadResult::Indexes(_) => INDEXES,
                ReadResult::Usage(_) => USAGE,
                ReadResult::IndexStatistics(_) => INDEX_STATISTICS,
                ReadResult::Taken(_) => SNAPSHOT,
                ReadResult::Exported(_) => EXPORTED,
            };
            let kind = if txn_indexes.is_empty() { kind } else { kind | WITH_TXN_INDEXES };
            buffer.push(if locks.is_empty() { kind } else { kind | WITH_LOCKS });

            put_count(&mut buffer, missing.len());
            for UnservedShard { shard, leader } in missing {
                put_varint(&mut buffer, shard.0.into());
                put_node(&mut buffer, leader.as_ref());
            }
            if !locks.is_empty() {
                put_locks(&mut buffer, locks);
            }
            if !txn_indexes.is_empty() {
                put_txn_indexes(&mut buffer, txn_indexes);
            }
            put_result(&mut buffer, result);
        }
    }
    buffer.into()
}

/// Estimates the size of a response, so that its buffer is usually allocated once.
fn estimate_bytes(result: &ReadResult) -> usize {
    const FRAMING_BYTES: usize = 24;
    let framed = |value: Option<&Value>| FRAMING_BYTES + value.map_or(0, |it| it.bytes().len());
    let contents: usize = match result {
        ReadResult::Documents(all) => all.iter().map(|(_, it)| framed(Some(&it.value))).sum(),
        ReadResult::Page(page) => {
            page.items.iter().map(|it| it.key.as_bytes().len() + framed(it.value.as_ref())).sum()
        }
        _ => 0,
    };
    FRAMING_BYTES + contents
}

/// Decodes a response without copying values. Returns `None` if it is malformed or has another
/// format version.
pub fn decode_response(bytes: &Bytes) -> Option<Result<ReadResponse>> {
    let mut cursor = Cursor::new(bytes);
    if cursor.u8()? != VERSION {
        return None;
    }

    let answer = match cursor.u8()? {
        ERROR => Err(read_error(&mut cursor)?),
        kind => {
            let missing = read_many(&mut cursor, |cursor| {
                Some(UnservedShard { shard: read_shard(cursor)?, leader: node(read_text(cursor)?) })
            })?;
            let has_locks = kind & WITH_LOCKS != 0;
            let locks = if has_locks { read_locks(&mut cursor)? } else { Vec::new() };
            let has_indexes = kind & WITH_TXN_INDEXES != 0;
            let txn_indexes = if has_indexes { read_txn_indexes(&mut cursor)? } else { Vec::new() };
            let result = read_result(kind & !(WITH_LOCKS | WITH_TXN_INDEXES), bytes, &mut cursor)?;
            Ok(ReadResponse { result, missing, locks, txn_indexes })
        }
    };
    cursor.is_empty().then_some(answer)
}

fn put_result(buffer: &mut Vec<u8>, result: &ReadResult) {
    match result {
        ReadResult::Documents(documents) => {
            put_count(buffer, documents.len());
            for (position, ReadDocument { value, version, ttl_seconds, lease }) in documents {
                put_count(buffer, *position);
                put_varint(buffer, version.0);
                put_varint(buffer, ttl_seconds.unwrap_or(0).into());
                put_value(buffer, Some(value), *lease);
            }
        }
        ReadResult::Page(page) => put_page(buffer, page),
        ReadResult::Figures(figures) => {
            put_count(buffer, figures.len());
            for figures in figures {
                put_statistics(buffer, figures);
            }
        }
        ReadResult::Counts(counts) => {
            put_count(buffer, counts.len());
            for CountedShard { statistics, is_exact } in counts {
                put_statistics(buffer, statistics);
                buffer.push((*is_exact).into());
            }
        }
        ReadResult::Changes(changes) => {
            put_count(buffer, changes.len());
            for ShardChanges { shard, next, changes } in changes {
                put_varint(buffer, shard.0.into());
                put_varint(buffer, *next);
                put_varint(buffer, changes.as_ref().map_or(0, |changes| changes.from));
                let rows = changes.as_ref().map_or(&[][..], |changes| &changes.rows);
                put_count(buffer, rows.len());
                for row in rows {
                    put_slice(buffer, row);
                }
            }
        }
        ReadResult::Leases(report) => leases::put_report(buffer, report),
        ReadResult::Versions(page) => versions::put_page(buffer, page),
        ReadResult::Etcd(outcomes) => {
            put_count(buffer, outcomes.len());
            for outcome in outcomes {
                outcome.put(buffer);
            }
        }
        ReadResult::HistoryStatus(statuses) => history_status::put_all(buffer, statuses),
        ReadResult::Quotas(reading) => quotas::put_reading(buffer, reading),
        ReadResult::Indexes(catalogs) => {
            put_count(buffer, catalogs.len());
            for catalog in catalogs {
                put_slice(buffer, &catalog.encode());
            }
        }
        ReadResult::Usage(report) => usage::put_report(buffer, report),
        ReadResult::IndexStatistics(report) => index_statistics::put_report(buffer, report),
        ReadResult::Decisions(decisions) => put_decisions(buffer, decisions),
        ReadResult::Taken(taken) => put_taken(buffer, taken),
        ReadResult::Exported(pages) => put_exported(buffer, pages),
    }
}

fn read_result(kind: u8, bytes: &Bytes, cursor: &mut Cursor<'_>) -> Option<ReadResult> {
    Some(match kind {
        DOCUMENTS => ReadResult::Documents(read_many(cursor, |cursor| {
            let position = read_count(cursor)?;
            let (version, seconds) = read_version(cursor)?;
            let (value, lease) = read_value(bytes, cursor)?;
            Some((
                position,
                ReadDocument { value: value?, version, ttl_seconds: ttl(seconds), lease },
            ))
        })?),
        PAGE => ReadResult::Page(read_page(bytes, cursor)?),
        STATISTICS => ReadResult::Figures(read_many(cursor, read_statistics)?),
        COUNTS => ReadResult::Counts(read_many(cursor, |cursor| {
            Some(CountedShard {
                statistics: read_statistics(cursor)?,
                is_exact: read_bool(cursor)?,
            })
        })?),
        CHANGES => ReadResult::Changes(read_many(cursor, |cursor| {
            let shard = read_shard(cursor)?;
            let next = cursor.varint()?;
            let from = cursor.varint()?;
            let rows = read_many(cursor, |cursor| Some(bytes.slice_ref(cursor.slice()?)))?;
            let changes = if from > 0 {
                Some(Changes { from, rows })
            } else {
                rows.is_empty().then_some(None)?
            };
            Some(ShardChanges { shard, next, changes })
        })?),
        LEASES => ReadResult::Leases(leases::read_report(cursor)?),
        VERSIONS => ReadResult::Versions(versions::read_page(bytes, cursor)?),
        ETCD => {
            ReadResult::Etcd(read_many(cursor, |cursor| EtcdOutcome::read(Some(bytes), cursor))?)
        }
        HISTORY_STATUS => ReadResult::HistoryStatus(read_many(cursor, history_status::read)?),
        QUOTAS => ReadResult::Quotas(quotas::read_reading(cursor)?),
        INDEXES => ReadResult::Indexes(read_many(cursor, |it| ShardCatalog::decode(it.slice()?))?),
        USAGE => ReadResult::Usage(usage::read_report(cursor)?),
        INDEX_STATISTICS => ReadResult::IndexStatistics(index_statistics::read_report(cursor)?),
        DECISIONS => ReadResult::Decisions(read_decisions(cursor)?),
        SNAPSHOT => ReadResult::Taken(read_taken(cursor)?),
        EXPORTED => ReadResult::Exported(read_exported(bytes, cursor)?),
        _ => return None,
    })
}

fn put_statistics(buffer: &mut Vec<u8>, statistics: &ShardStatistics) {
    put_varint(buffer, statistics.shard.0.into());
    put_varint(buffer, statistics.last_version.0);
    for number in [statistics.writes, statistics.reads, statistics.keys, statistics.bytes] {
        put_varint(buffer, number);
    }
    put_node(buffer, statistics.leader.as_ref());
    put_count(buffer, statistics.replicas.len());
    for node in &statistics.replicas {
        put_node(buffer, Some(node));
    }
}

fn read_statistics(cursor: &mut Cursor<'_>) -> Option<ShardStatistics> {
    Some(ShardStatistics {
        shard: read_shard(cursor)?,
        last_version: Version(cursor.varint()?),
        writes: cursor.varint()?,
        reads: cursor.varint()?,
        keys: cursor.varint()?,
        bytes: cursor.varint()?,
        leader: node(read_text(cursor)?),
        replicas: read_many(cursor, |cursor| node(read_text(cursor)?))?,
    })
}

fn put_error(buffer: &mut Vec<u8>, error: &Error) {
    put_slice(buffer, error.reason().as_str().as_bytes());
    put_slice(buffer, error.message().as_bytes());
    let millis = error.retry_after().map_or(0, |after| after.as_millis());
    put_varint(buffer, u64::try_from(millis).unwrap_or(u64::MAX));
    put_count(buffer, error.metadata().len());
    for (name, value) in error.metadata() {
        put_slice(buffer, name.as_bytes());
        put_slice(buffer, value.as_bytes());
    }
}

fn read_error(cursor: &mut Cursor<'_>) -> Option<Error> {
    // A reason that only later releases know is treated as INTERNAL.
    let reason = Reason::from_name(read_text(cursor)?).unwrap_or(Reason::Internal);
    let message = read_text(cursor)?;
    let retry_after = cursor.varint()?;
    let mut error = if reason == Reason::Overloaded && retry_after > 0 {
        Error::overloaded(message, Duration::from_millis(retry_after))
    } else {
        Error::new(reason, message)
    };

    for _ in 0..cursor.varint()? {
        let name = read_text(cursor)?;
        let value = read_text(cursor)?;
        if let Some(name) = METADATA_KEYS.iter().find(|known| **known == name) {
            error = error.with(name, value);
        }
    }
    Some(error)
}

/// Encodes those keys of `wanted` that are in `shards`.
fn put_wanted(buffer: &mut Vec<u8>, wanted: &KeyBatch, shards: &[ShardId]) {
    let asked = || wanted.positions.iter().filter(|(shard, _)| shards.contains(shard));
    put_count(buffer, asked().count());
    for (shard, positions) in asked() {
        put_varint(buffer, shard.0.into());
        put_count(buffer, positions.len());
        for position in positions {
            put_slice(buffer, wanted.keys[*position].as_bytes());
        }
    }
    put_count(buffer, wanted.bytes_max);
}

fn read_wanted(cursor: &mut Cursor<'_>) -> Option<KeyBatch> {
    let mut keys = Vec::new();
    let positions = read_many(cursor, |cursor| {
        let shard = read_shard(cursor)?;
        let first = keys.len();
        for _ in 0..cursor.varint()? {
            keys.push(read_key(cursor)?);
        }
        Some((shard, (first..keys.len()).collect()))
    })?;
    Some(KeyBatch { keys, positions, bytes_max: read_count(cursor)? })
}

fn put_value(buffer: &mut Vec<u8>, value: Option<&Value>, lease: Option<LeaseId>) {
    let kind = match value {
        None => NO_VALUE,
        Some(Value::Json(_)) => JSON,
        Some(Value::Raw(_)) => RAW,
    };
    if let Some(lease) = lease {
        buffer.push(kind | LEASED);
        put_varint(buffer, lease.get());
    } else {
        buffer.push(kind);
    }
    if let Some(value) = value {
        put_slice(buffer, value.bytes());
    }
}

fn read_value(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Option<(Option<Value>, Option<LeaseId>)> {
    let kind = cursor.u8()?;
    let lease = if kind & LEASED == 0 { None } else { Some(LeaseId::new(cursor.varint()?)?) };
    let value = match kind & !LEASED {
        NO_VALUE => None,
        JSON => Some(Value::Json(bytes.slice_ref(cursor.slice()?))),
        RAW => Some(Value::Raw(bytes.slice_ref(cursor.slice()?))),
        _ => return None,
    };
    Some((value, lease))
}

fn put_count(buffer: &mut Vec<u8>, count: usize) {
    put_varint(buffer, count as u64);
}

fn put_shards(buffer: &mut Vec<u8>, shards: &[ShardId]) {
    put_count(buffer, shards.len());
    for shard in shards {
        put_varint(buffer, shard.0.into());
    }
}

fn read_shards(cursor: &mut Cursor<'_>) -> Option<Vec<ShardId>> {
    read_many(cursor, read_shard)
}

fn read_shard(cursor: &mut Cursor<'_>) -> Option<ShardId> {
    Some(ShardId(u32::try_from(cursor.varint()?).ok()?))
}

/// Decodes a key's version, followed by its TTL in seconds.
fn read_version(cursor: &mut Cursor<'_>) -> Option<(Version, u32)> {
    Some((Version(cursor.varint()?), u32::try_from(cursor.varint()?).ok()?))
}

fn ttl(seconds: u32) -> Option<u32> {
    (seconds > 0).then_some(seconds)
}

fn put_node(buffer: &mut Vec<u8>, node: Option<&NodeName>) {
    put_slice(buffer, node.map_or("", |node| node.0.as_str()).as_bytes());
}

/// Parses a node name. An empty string means no node.
fn node(name: &str) -> Option<NodeName> {
    (!name.is_empty()).then(|| NodeName(name.to_owned()))
}

#[cfg(test)]
mod tests;
