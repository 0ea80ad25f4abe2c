//! Batch reads and pages that involve only one shard, and therefore see one point in time.
//!
//! One state of a shard is not always a point in time, because the shard applies a cross-shard
//! transaction only after the commit. Suppose that a transaction increments `source` on its primary
//! shard and `twin` here, and that a client then copies `source` to `copy`, also here. Until the
//! decision arrives, this shard has the new `copy` and the old `twin`.
//!
//! Adding the pending write to the result would be wrong too, because the transaction may have
//! committed after the read, and may depend on later writes. These reads are optimistic instead:
//! they repeat until no transaction that locks their keys has committed (`txn/intents.rs`). A read
//! that loses this race too often uses a method that succeeds under any transaction load:
//!
//! | read | method under contention |
//! |---|---|
//! | a batch | a read-only transaction, which wait-die protects from starvation |
//! | a page | a snapshot of all shards, because transactions cannot lock a range |

use std::collections::BTreeSet;
use std::time::Duration;

use kvstore_core::command::{Operation, OperationResult, Txn, TxnOutcome};
use kvstore_core::error::{Error, Kind, Reason, Result};
use kvstore_core::types::{Key, ShardId};
use tokio::time::{Instant, sleep};

use super::Router;
use super::merge::{self, ReadItem, ReadPage};
use super::query::{PageLimits, Query};
use super::shard_map::ShardMap;
use super::typed_read::Read;
use crate::shard::Freshness;

/// How long a contended page waits for a snapshot, which needs all shards, before it returns to
/// optimistic reads.
const SNAPSHOT_WITHIN: Duration = Duration::from_secs(1);

/// Delay before a failed snapshot or read-only transaction is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

impl Router {
    /// As [`Self::page_of`], for a single shard and at one point in time.
    pub(super) async fn page_at_one_time(
        &self,
        shard: (ShardMap, BTreeSet<ShardId>),
        query: &Query,
        limits: PageLimits,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ReadPage> {
        let read = Read::page(query.clone(), limits);
        loop {
            if let Some(pages) =
                self.transactions().gather_at_one_time(&read, &shard, freshness, deadline).await?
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
