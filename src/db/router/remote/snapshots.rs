//! Wire format of the snapshot protocol's steps (`router/snapshot.rs`).
//!
//! | item | bytes |
//! |---|---|
//! | step | id (16), tag (1), and its fields: `1` write barrier; `2` take, held (1); `3` decisions, ids as in `locks.rs`; `4` decide, number of transactions (varint), each: id (16), verdict as in `locks.rs`; `5` page, as in a page request; `6` end, milliseconds (varint); `7` export, the request as JSON (slice); from cluster version 8, `8` documents, as in a request for documents |
//! | export page | its outcome as JSON, its rows (slices) |
//! | view | shard, next sequence number (varint, 0: no change log), number of prepared transactions (varint), each: id (16), primary shard, prepare number (varints) |

use bytes::Bytes;
use kvstore_core::command::TxnId;
use kvstore_core::types::ShardId;
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use uuid::Uuid;

use super::locks::{put_id, put_ids, put_verdict, read_id, read_ids, read_verdict};
use super::{
    KeyBatch, put_count, put_query, put_wanted, read_bool, read_count, read_many, read_query,
    read_shard, read_wanted,
};
use crate::router::query::{PageLimits, Query};
use crate::shard::ViewInfo;
use crate::shard::export::{ExportPage, ExportRequest};
use crate::state_machine::locks::Verdict;

const HOLD: u8 = 1;
const TAKE: u8 = 2;
const DECISIONS: u8 = 3;
const DECIDE: u8 = 4;
const PAGE: u8 = 5;
const END: u8 = 6;
const EXPORT: u8 = 7;
const DOCUMENTS: u8 = 8;

/// One step of the protocol that takes, reads and releases a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Raises a write barrier on the shards that the node leads.
    Hold,
    /// Takes a point-in-time view of each shard. If `held` is true, writes were paused for the
    /// snapshot, and the write barrier must still be in place.
    Take { held: bool },
    /// Returns which of these transactions are committed in the primary shard's view.
    Decisions(Vec<TxnId>),
    /// Applies these committed transactions to the snapshot's views.
    Decide(Vec<(TxnId, Verdict)>),
    /// Reads a page from the views.
    Page { query: Query, limits: PageLimits },
    /// Reads the documents under some keys from the views.
    Documents(KeyBatch),
    /// Releases the views once they have been idle for this many milliseconds.
    End { after_ms: u64 },
    /// Exports a page of changes from each view.
    Export(ExportRequest),
}

pub(super) fn put_step(buffer: &mut Vec<u8>, id: Uuid, step: &Step, shards: &[ShardId]) {
    buffer.extend_from_slice(id.as_bytes());
    match step {
        Step::Hold => buffer.push(HOLD),
        Step::Take { held } => buffer.extend_from_slice(&[TAKE, (*held).into()]),
        Step::Decisions(ids) => {
            buffer.push(DECISIONS);
            put_ids(buffer, ids);
        }
        Step::Decide(committed) => {
            buffer.push(DECIDE);
            put_count(buffer, committed.len());
            for (id, verdict) in committed {
                put_id(buffer, *id);
                put_verdict(buffer, *verdict);
            }
        }
        Step::Page { query, limits } => {
            buffer.push(PAGE);
            put_query(buffer, query);
            put_count(buffer, limits.items);
            put_count(buffer, limits.bytes);
        }
        Step::Documents(wanted) => {
            buffer.push(DOCUMENTS);
            put_wanted(buffer, wanted, shards);
        }
        Step::End { after_ms } => {
            buffer.push(END);
            put_varint(buffer, *after_ms);
        }
        Step::Export(request) => {
            buffer.push(EXPORT);
            put_json(buffer, request);
        }
    }
}

pub(super) fn read_step(cursor: &mut Cursor<'_>) -> Option<(Uuid, Step)> {
    let id = Uuid::from_slice(cursor.bytes(16)?).ok()?;
    let step = match cursor.u8()? {
        HOLD => Step::Hold,
        TAKE => Step::Take { held: read_bool(cursor)? },
        DECISIONS => Step::Decisions(read_ids(cursor)?),
        DECIDE => Step::Decide(read_many(cursor, |cursor| {
            Some((read_id(cursor)?, read_verdict(cursor)?))
        })?),
        PAGE => {
            let query = read_query(cursor)?;
            let limits = PageLimits { items: read_count(cursor)?, bytes: read_count(cursor)? };
            Step::Page { query, limits }
        }
        DOCUMENTS => Step::Documents(read_wanted(cursor)?),
        END => Step::End { after_ms: cursor.varint()? },
        EXPORT => Step::Export(serde_json::from_slice(cursor.slice()?).ok()?),
        _ => return None,
    };
    Some((id, step))
}

pub(super) fn put_taken(buffer: &mut Vec<u8>, taken: &[(ShardId, ViewInfo)]) {
    put_count(buffer, taken.len());
    for (shard, ViewInfo { next_change, held }) in taken {
        put_varint(buffer, shard.0.into());
        put_varint(buffer, *next_change);
        put_count(buffer, held.len());
        for (id, home, vote) in held {
            put_id(buffer, *id);
            put_varint(buffer, home.0.into());
            put_varint(buffer, *vote);
        }
    }
}

pub(super) fn read_taken(cursor: &mut Cursor<'_>) -> Option<Vec<(ShardId, ViewInfo)>> {
    read_many(cursor, |cursor| {
        let shard = read_shard(cursor)?;
        let next_change = cursor.varint()?;
        let held = read_many(cursor, |cursor| {
            Some((read_id(cursor)?, read_shard(cursor)?, cursor.varint()?))
        })?;
        Some((shard, ViewInfo { next_change, held }))
    })
}

pub(super) fn put_exported(buffer: &mut Vec<u8>, pages: &[ExportPage]) {
    put_count(buffer, pages.len());
    for ExportPage { rows, outcome } in pages {
        put_json(buffer, outcome);
        put_slice(buffer, rows);
    }
}

/// `cursor` must point into `bytes`, which the pages share.
pub(super) fn read_exported(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Option<Vec<ExportPage>> {
    read_many(cursor, |cursor| {
        let outcome = serde_json::from_slice(cursor.slice()?).ok()?;
        Some(ExportPage { rows: bytes.slice_ref(cursor.slice()?), outcome })
    })
}

fn put_json(buffer: &mut Vec<u8>, value: &impl serde::Serialize) {
    put_slice(buffer, &serde_json::to_vec(value).expect("strings and numbers serialize to JSON"));
}
