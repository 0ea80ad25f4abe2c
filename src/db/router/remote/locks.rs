//! Wire format of cross-shard transaction state in read responses: encountered locks, recent
//! writes and commit decisions.
//!
//! | item | bytes |
//! |---|---|
//! | lock | shard, primary shard (varints), id (16), prepare number, commit deadline (varints) |
//! | transaction indexes of a shard | shard, the log index for the read's keys, that for all keys (varints) |
//! | decisions of a shard | shard, its clock before and after the lookup (varints), number of committed transactions (varint), each: id (16), verdict, prepare numbers |
//! | verdict | flags (1): bit 0 succeeded, and from cluster version 7 bit 1 if the history time follows (varint) |

use kvstore_core::command::{PrepareNumber, PrepareNumbers, TxnId, put_votes, read_votes};
use kvstore_core::types::ShardId;
use kvstore_storage::util::coding::{Cursor, put_varint};
use kvstore_storage::util::time::Timestamp;

use super::{read_many, read_shard};
use crate::raft::state::recent_txns::TxnIndexes;
use crate::state_machine::locks::{Lock, Verdict};

/// A lock whose transaction may have changed the result of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EncounteredLock {
    /// The shard that holds the lock.
    pub(in crate::router) shard: ShardId,
    /// The primary shard, which records the decision.
    pub(in crate::router) home: ShardId,
    pub(in crate::router) id: TxnId,
    pub(in crate::router) vote: PrepareNumber,
    /// The transaction cannot commit after this time on the primary shard's clock.
    pub(in crate::router) not_after: Timestamp,
}

impl EncounteredLock {
    /// Converts the `locks` that a read found in `shard`.
    pub(in crate::router) fn all(shard: ShardId, locks: Vec<Lock>) -> impl Iterator<Item = Self> {
        locks.into_iter().map(move |Lock { home, id, vote, not_after, .. }| Self {
            shard,
            home,
            id,
            vote,
            not_after,
        })
    }
}

/// A primary shard's decisions on the requested transactions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decisions {
    pub(in crate::router) shard: ShardId,
    /// The time on the primary shard's clock before and after the decisions were looked up.
    pub(in crate::router) clocks: [Timestamp; 2],
    /// The committed transactions, each with the sequence number of each participant's Prepare.
    pub(in crate::router) committed: Vec<(TxnId, Verdict, PrepareNumbers)>,
}

pub(super) fn put_locks(buffer: &mut Vec<u8>, locks: &[EncounteredLock]) {
    put_varint(buffer, locks.len() as u64);
    for EncounteredLock { shard, home, id, vote, not_after } in locks {
        put_varint(buffer, shard.0.into());
        put_varint(buffer, home.0.into());
        put_id(buffer, *id);
        put_varint(buffer, *vote);
        put_varint(buffer, not_after.as_millis());
    }
}

pub(super) fn read_locks(cursor: &mut Cursor<'_>) -> Option<Vec<EncounteredLock>> {
    read_many(cursor, |cursor| {
        Some(EncounteredLock {
            shard: read_shard(cursor)?,
            home: read_shard(cursor)?,
            id: read_id(cursor)?,
            vote: cursor.varint()?,
            not_after: Timestamp::from_millis(cursor.varint()?),
        })
    })
}

pub(super) fn put_txn_indexes(buffer: &mut Vec<u8>, indexes: &[(ShardId, TxnIndexes)]) {
    put_varint(buffer, indexes.len() as u64);
    for (shard, TxnIndexes { of_read, of_shard }) in indexes {
        put_varint(buffer, shard.0.into());
        put_varint(buffer, *of_read);
        put_varint(buffer, *of_shard);
    }
}

pub(super) fn read_txn_indexes(cursor: &mut Cursor<'_>) -> Option<Vec<(ShardId, TxnIndexes)>> {
    read_many(cursor, |cursor| {
        let shard = read_shard(cursor)?;
        Some((shard, TxnIndexes { of_read: cursor.varint()?, of_shard: cursor.varint()? }))
    })
}

pub(super) fn put_decisions(buffer: &mut Vec<u8>, decisions: &[Decisions]) {
    put_varint(buffer, decisions.len() as u64);
    for Decisions { shard, clocks, committed } in decisions {
        put_varint(buffer, shard.0.into());
        for clock in clocks {
            put_varint(buffer, clock.as_millis());
        }
        put_varint(buffer, committed.len() as u64);
        for (id, verdict, votes) in committed {
            put_id(buffer, *id);
            put_verdict(buffer, *verdict);
            put_votes(buffer, votes);
        }
    }
}

pub(super) fn read_decisions(cursor: &mut Cursor<'_>) -> Option<Vec<Decisions>> {
    read_many(cursor, |cursor| {
        Some(Decisions {
            shard: read_shard(cursor)?,
            clocks: [cursor.varint()?, cursor.varint()?].map(Timestamp::from_millis),
            committed: read_many(cursor, |cursor| {
                Some((read_id(cursor)?, read_verdict(cursor)?, read_votes(cursor)?))
            })?,
        })
    })
}

pub(super) fn put_verdict(buffer: &mut Vec<u8>, Verdict { succeeded, time }: Verdict) {
    buffer.push(u8::from(succeeded) | (u8::from(time.is_some()) << 1));
    if let Some(time) = time {
        put_varint(buffer, time.as_millis());
    }
}

pub(super) fn read_verdict(cursor: &mut Cursor<'_>) -> Option<Verdict> {
    let flags = cursor.u8().filter(|flags| *flags < 4)?;
    let time = if flags & 2 == 0 { None } else { Some(Timestamp::from_millis(cursor.varint()?)) };
    Some(Verdict { succeeded: flags & 1 == 1, time })
}

pub(super) fn put_ids(buffer: &mut Vec<u8>, ids: &[TxnId]) {
    put_varint(buffer, ids.len() as u64);
    for id in ids {
        put_id(buffer, *id);
    }
}

pub(super) fn read_ids(cursor: &mut Cursor<'_>) -> Option<Vec<TxnId>> {
    read_many(cursor, read_id)
}

pub(super) fn put_id(buffer: &mut Vec<u8>, id: TxnId) {
    buffer.extend_from_slice(&id.0.to_be_bytes());
}

pub(super) fn read_id(cursor: &mut Cursor<'_>) -> Option<TxnId> {
    Some(TxnId(u128::from_be_bytes(cursor.bytes(16)?.try_into().ok()?)))
}
