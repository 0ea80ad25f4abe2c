//! Atomic batch reads and pages, which have each transaction entirely or not at all.
//!
//! These reads are optimistic. An attempt is valid if it passes two checks (`txn/intents.rs`):
//!
//! 1. **No transaction that locks one of its keys has committed.** A participant applies a transaction
//!    only after the commit, so its view may lack writes that the primary shard already shows. Adding
//!    the pending writes would be wrong, because the transaction may have committed after the read, and
//!    may depend on later writes.
//! 2. **Each cross-shard write to its keys was committed before the attempt began.** Such a transaction
//!    was prepared everywhere by then, so every view has its writes or its locks. A later transaction
//!    may have run entirely between two views. Each shard reports the log index of its last such write,
//!    and the router compares that with the indexes that earlier responses have shown to be committed.
//!
//! A read of one shard needs only the first check, and then sees one point in time. A read that fails
//! the checks too often uses a method that succeeds under any transaction load:
//!
//! | read | method under contention |
//! |---|---|
//! | a page | a snapshot of all shards, because transactions cannot lock a range |
//! | a cross-shard batch | a snapshot too, because the locks of many readers would delay the writers |
//! | any other batch, or if the snapshot fails | a read-only transaction, which needs only its own shards |

use std::collections::BTreeSet;
use std::time::Duration;

use kvstore_core::cluster::Capability;
use kvstore_core::command::{Operation, OperationResult, Txn, TxnOutcome};
use kvstore_core::error::{Error, Kind, Reason, Result};
use kvstore_core::types::{Key, ShardId};
use tokio::time::{Instant, sleep};

use super::Router;
use super::merge::{self, ReadItem, ReadPage};
use super::query::{PageLimits, Query};
use super::remote::{EncounteredLock, ReadRequest, ReadResult};
use super::shard_map::ShardMap;
use super::typed_read::Read;
use crate::raft::state::recent_txns::TxnIndexes;
use crate::shard::{Freshness, ReadDocument, ReadHandle, ShardReader};

/// How long a contended read waits for a snapshot, which needs all shards, before it tries another
/// method.
const SNAPSHOT_WITHIN: Duration = Duration::from_secs(1);

/// Delay before a failed snapshot or read-only transaction is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

/// The shards that have locks in a query's range, each with the position of its reader.
type LockedShards = Vec<(usize, ShardId)>;

impl Router {
    /// Reads a page from the shards of `slices`, wherever they are.
    pub(super) async fn atomic_page(
        &self,
        slices: ShardMap,
        query: &Query,
        limits: PageLimits,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ReadPage> {
        let shards = (slices, slices.shards_in([query.range()]));
        let read = Read::page(query.clone(), limits);
        loop {
            if let Some(pages) =
                self.transactions().gather_atomically(&read, &shards, freshness, deadline).await?
            {
                return Ok(merge::join(
                    pages,
                    query.direction(),
                    merge::join_limits(query, limits),
                ));
            }

            let take_by = deadline.min(Instant::now() + SNAPSHOT_WITHIN);
            let page =
                self.snapshots().page_of_new_snapshot(query.clone(), limits, take_by, deadline);
            let error = match Box::pin(page).await {
                Ok(page) => return Ok(page),
                Err(error) if error.reason() == Reason::SnapshotGone => {
                    Error::new(Reason::NotServing, "the replica that served the read was lost")
                }
                Err(error) => error,
            };

            let is_transient = matches!(error.kind(), Kind::Unavailable | Kind::Overloaded);
            if !is_transient || Instant::now() + RETRY_PAUSE >= deadline {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Reads a batch without taking locks. Returns `None` if the read needs a transaction.
    pub(super) async fn atomic_documents(
        &self,
        read: &Read<Vec<(usize, ReadDocument)>>,
        shards: (ShardMap, BTreeSet<ShardId>),
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Option<Vec<Vec<(usize, ReadDocument)>>>> {
        let found =
            self.transactions().gather_atomically(read, &shards, freshness, deadline).await?;
        if found.is_some() || shards.1.len() == 1 {
            return Ok(found);
        }

        // Leave half of the time for the transaction.
        let now = Instant::now();
        let until = now + deadline.saturating_duration_since(now) / 2;
        let take_by = until.min(now + SNAPSHOT_WITHIN);
        let found = self.snapshots().documents_of_new_snapshot(read, shards, take_by, until);
        match Box::pin(found).await {
            Err(error) if error.reason() == Reason::LimitExceeded => Err(error),
            found => Ok(found.ok()),
        }
    }

    /// Returns the last cross-shard writes to the keys that `result` depends on, once `handles` have read it.
    pub(super) fn txn_indexes(
        &self,
        request: &ReadRequest,
        result: &ReadResult,
        handles: &[(ShardId, ReadHandle)],
    ) -> Vec<(ShardId, TxnIndexes)> {
        if self.slices().count == 1 || !self.has_capability(Capability::AtomicReads) {
            return Vec::new();
        }

        let shards = handles.iter().map(|(id, it)| (*id, &it.replica().state().recent_txns));
        match (request, result) {
            (ReadRequest::Documents(wanted), _) => shards
                .map(|(id, recent)| {
                    let positions = wanted.positions_in(&[id]).into_iter();
                    (id, recent.of_keys(positions.map(|it| wanted.keys[it].as_bytes())))
                })
                .collect(),
            (ReadRequest::Page { query, .. }, ReadResult::Page(page)) => {
                let examined = query.examined(page.resume_after.as_ref());
                shards.map(|(id, recent)| (id, recent.of_range(examined.range()))).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Reads `keys`, which may be in any shards, with a read-only transaction.
    pub(super) async fn read_keys_in_txn(
        &self,
        keys: Vec<Key>,
        bytes_max: usize,
        deadline: Instant,
    ) -> Result<Vec<ReadItem>> {
        let operations = keys.iter().map(|key| Operation::Get { key: key.clone() }).collect();
        let txn = Txn { operations, found_bytes_max: bytes_max as u64, ..Txn::default() };
        let TxnOutcome::Done { results, .. } = self.read_only_txn(&txn, deadline).await? else {
            let message =
                format!("the answer has more than {bytes_max} bytes (kvstore.limits.page-size)");
            return Err(Error::new(Reason::LimitExceeded, message).with("max", bytes_max));
        };

        let items = keys.into_iter().zip(results).filter_map(|(key, result)| match result {
            OperationResult::Get(found) => Some(ReadItem::found(key, found?, None)),
            OperationResult::GetLeased(found, lease) => {
                Some(ReadItem::found(key, found, Some(lease)))
            }
            _ => None,
        });
        Ok(items.collect())
    }

    /// Runs a read-only transaction. Retries after an unknown outcome, which is safe because the
    /// transaction changes nothing.
    async fn read_only_txn(&self, txn: &Txn, deadline: Instant) -> Result<TxnOutcome> {
        loop {
            match self.transactions().coordinate_txn(txn.clone(), deadline).await {
                Err(error) if error.kind() == Kind::Unknown => {
                    if Instant::now() + RETRY_PAUSE >= deadline {
                        return Err(Error::new(Reason::DeadlineExceeded, error.message()));
                    }
                    sleep(RETRY_PAUSE).await;
                }
                outcome => return outcome,
            }
        }
    }
}

/// Returns a reader for each shard, and the shards that have locks in the query's range.
pub(super) fn range_readers(
    query: &Query,
    handles: &[(ShardId, ReadHandle)],
) -> Result<(Vec<ShardReader>, LockedShards)> {
    let mut readers = Vec::with_capacity(handles.len());
    let mut locked = Vec::new();
    for (position, (id, handle)) in handles.iter().enumerate() {
        let (reader, is_locked) = handle.range_reader(query.range())?;
        readers.push(reader);
        if is_locked {
            locked.push((position, *id));
        }
    }
    Ok((readers, locked))
}

/// Returns the locks that can affect `page`. Those in the rest of the range must not delay it.
pub(super) fn locks_of_page(
    query: &Query,
    page: &ReadPage,
    readers: &[ShardReader],
    locked: LockedShards,
) -> Result<Vec<EncounteredLock>> {
    let mut locks = Vec::new();
    for (position, shard) in locked {
        let examined = query.examined(page.resume_after.as_ref());
        locks.extend(EncounteredLock::all(shard, readers[position].locks_in(examined.range())?));
    }
    Ok(locks)
}
