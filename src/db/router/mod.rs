//! Routes each key's operation to the shard that owns it, and merges multi-shard operations.
//!
//! Keys are hash-partitioned: `xxh64(key)` selects one of several equal slices of the hash space,
//! so every node and client computes the same shard. The router is independent of protobuf, and
//! accesses storage engines directly only to flush and compact them.
//!
//! An operation is atomic and linearizable within each shard. Across shards, transactions (`txn/`)
//! make writes atomic and snapshots (`snapshot.rs`) make reads consistent. Resharding replaces all
//! shards at once, and a request that races with that switch is retried (`layouts.rs`).
//!
//! Any node accepts any operation, whichever shards it hosts. Writes go through the shard's route
//! (`node/route`). Reads are served locally or forwarded by one hop (`gather.rs`,
//! `validate_response.rs` and `remote.rs`, with `remote_server.rs` on the receiving node). Flush
//! and compaction affect only this node's replicas.
//!
//! Used by `api/`.

mod advice;
mod atomic_reads;
pub(crate) mod batch;
pub mod catalogs;
mod components;
mod cover;
pub(crate) mod delete_range;
pub(crate) mod direct_page;
mod encoded_items;
pub(crate) mod etcd;
mod feeds;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod gather;
pub(crate) mod get;
pub(crate) mod index_statistics;
pub(crate) mod indexes;
pub(crate) mod key_history;
pub(crate) mod layouts;
pub(crate) mod leases;
pub mod maintenance;
pub mod merge;
mod offload;
mod ordered;
mod page_tokens;
mod plan;
pub(crate) mod query;
mod queues;
pub(crate) mod quotas;
pub(crate) mod reads;
mod records;
pub mod remote;
pub(crate) mod remote_server;
mod request_ids;
mod responses;
pub(crate) mod retired_logs;
mod sampling;
mod select;
pub mod selection;
pub mod shard_map;
pub(crate) mod snapshot;
pub(crate) mod statistics;
mod tally;
mod totals;
pub(crate) mod txn;
pub mod typed_read;
pub(crate) mod usage;
pub mod validate_response;
pub(crate) mod watch;

use std::future::Future;

use kvstore_core::cluster::{Capability, VersionGate as _, key_hash, slice_of};
use kvstore_core::command::{Attribution, Change, Command, Outcome, TtlSeconds};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::ticket::Ticket;
use kvstore_core::types::{Key, RequestId, ShardId, Value, Version};
use kvstore_storage::engine::KeyRange;
use tokio::time::{Instant, timeout_at};

pub use self::batch::{Atomicity, Batch};
pub use self::catalogs::Catalogs;
pub use self::components::Router;
pub(crate) use self::etcd::EtcdResult;
pub use self::etcd::{Etcd, EtcdFailure, RangeReader, ReplicaHash, RevisionBounds};
pub use self::feeds::{FEED_BATCH_BYTES, FeedDefinition, FeedRead, Feeds, StoredFeed};
pub use self::get::SizedRead;
pub use self::index_statistics::IndexStatistics;
pub use self::indexes::{IndexProgress, Indexes};
pub use self::key_history::KeyHistory;
pub use self::key_history::clocks::AHEAD_MAX_MS;
pub use self::key_history::rollback::{Restoration, RollbackOutcome, RollbackStep};
pub use self::layouts::Layouts;
pub use self::leases::Leases;
pub use self::leases::shares::LeaseLimit;
pub use self::merge::{ReadItem, ReadPage};
pub use self::page_tokens::{PageTokens, TokenLayout};
pub use self::query::{PageLimits, Query};
pub use self::queues::{
    Claim, ENVELOPE_BYTES, JobId, NewJob, Offer, QUEUES_ROOT, Queues, queue_prefix,
};
pub use self::quotas::reads::{ListedTenant, TenantPage};
pub use self::records::Name;
pub use self::remote::ShardStatistics;
pub use self::remote_server::RemoteReadServer;
pub use self::select::ScanReport;
pub use self::selection::{Order, Selection};
pub use self::snapshot::etcd::{EtcdExport, EtcdExportItem};
pub use self::snapshot::held::HeldSnapshot;
pub use self::snapshot::{Snapshot, Snapshots};
pub use self::statistics::{ClusterCounts, Statistics};
pub use self::totals::{Aggregation, Group, Totals, TotalsToken};
pub use self::txn::Transactions;
pub use self::usage::UsageReports;
pub use self::watch::{
    BatchKey, ChangeBatch, EventBatch, Filter, Start, WatchId, WatchMessage, WatchOptions,
    WatchSet, WatchSetUpdate, WatchUpdate, Watcher, Watches, is_transient,
};
use crate::injected_bugs::{self, Bug};
use crate::raft::write_order::Turn;
pub use crate::shard::Freshness;
use crate::shard::Shard;
use crate::state_machine::Fingerprint;
use crate::state_machine::record::RECORDED_READS_BYTES_MAX;

/// Returns the shard that owns `key` when the hash space is divided into `shards` equal slices.
/// In a cluster with key groups, pass the group of the key.
pub fn shard_of(key: &[u8], shards: u32) -> ShardId {
    ShardId(slice_of(key_hash(key), shards))
}

/// One value to store, with its request id; see [`Change::Put`].
#[derive(Debug, Clone)]
pub struct Put {
    /// The key to store it under.
    pub key: Key,
    /// The value to store.
    pub value: Value,
    /// The time until the key expires.
    pub ttl: Option<TtlSeconds>,
    /// If set, the value is stored only if the key has this version.
    pub if_version: Option<Version>,
    /// Makes retries idempotent: a retry returns the original result.
    pub request_id: Option<RequestId>,
}

impl Router {
    /// Stores one value. Returns its version.
    ///
    /// # Errors
    ///
    /// VERSION_MISMATCH, OVERLOADED and similar errors mean that the write was not applied.
    /// OUTCOME_UNKNOWN if `deadline` passes or a disk fails.
    pub fn put(
        &self,
        put: Put,
        deadline: Instant,
    ) -> Result<impl Future<Output = Result<Version>> + use<>> {
        let id = put.request_id.clone();
        let ticket = self.propose_put(put, self.attribution.clone(), deadline, None)?;
        Ok(put_result(ticket, id, deadline))
    }

    /// Deletes one key. Returns true if it existed.
    ///
    /// # Errors
    ///
    /// As [`Self::put`].
    pub fn delete(
        &self,
        key: Key,
        if_version: Option<Version>,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<impl Future<Output = Result<bool>> + use<>> {
        let id = request_id.clone();
        let attribution = self.attribution.clone();
        let ticket = self.propose_delete(key, if_version, request_id, attribution, None)?;
        Ok(delete_result(ticket, id, deadline))
    }

    /// Reclaims the space of deleted and expired keys in all local shards. If `only` is set,
    /// compacts just the shard at that position in [`Self::shards`]. Returns the number of
    /// compacted shards. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if the shard does not exist or is not on this node, or an engine error.
    pub fn compact(&self, only: Option<ShardId>) -> Result<u32> {
        loop {
            let slices = self.slices();
            let compacted = self.compact_current(only);
            if !self.is_outdated(slices) {
                return compacted;
            }
        }
    }

    fn compact_current(&self, only: Option<ShardId>) -> Result<u32> {
        let mut compacted = 0;
        for shard in self.chosen(only)?.iter().filter(|shard| shard.is_here()) {
            shard.engine()?.compact(KeyRange::ALL)?;
            compacted += 1;
        }
        match only {
            Some(ShardId(position)) if compacted == 0 => {
                let message = format!(
                    "shard-{position} is not on this node; send the request to a node that hosts it"
                );
                Err(Error::new(Reason::FailedPrecondition, message))
            }
            _ => Ok(compacted),
        }
    }

    /// Flushes the memtables of all local shards to SSTables. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// An engine error. The other shards are still flushed.
    pub fn flush(&self) -> Result<()> {
        let flush = |shard: &Shard| match shard.engine().and_then(|engine| Ok(engine.flush()?)) {
            // A retired shard is erased, possibly during the flush.
            Err(_) if shard.route().was_split() => Ok(()),
            flushed => flushed,
        };
        let flushed: Vec<_> = self.live_shards().filter(|it| it.is_here()).map(flush).collect();
        flushed.into_iter().collect()
    }

    /// Builds a command with this router's attribution.
    fn command(&self, change: Change, request_id: Option<RequestId>) -> Command {
        Command { change, request_id, attribution: self.attribution.clone() }
    }

    /// True if this node knows that all nodes understand `capability`.
    pub fn has_capability(&self, capability: Capability) -> bool {
        self.base_route().node_settings().is_some_and(|it| it.has_capability(capability))
    }

    /// Records the request id `id`. Fails if this node has seen it with a different write, or if the
    /// request may be older than the shards' memory of request ids.
    fn claim_id(&self, id: Option<&RequestId>, write: impl FnOnce() -> Fingerprint) -> Result<()> {
        match id {
            Some(_) if self.base_route().has_just_resumed() => {
                let message = "the node has just resumed after a suspension of several minutes; the request was not applied; try another node";
                Err(Error::new(Reason::NotServing, message))
            }
            // A library generates sequenced ids, and does not reuse them by mistake.
            Some(id) if id.number().is_none() && !self.request_ids.claim(id, write()) => {
                Err(rejection_error(Outcome::RequestIdReused, Some(id)))
            }
            _ => Ok(()),
        }
    }

    fn chosen(&self, only: Option<ShardId>) -> Result<&[Shard]> {
        let shards = self.shards();
        let Some(id) = only else { return Ok(shards) };
        let position = id.0 as usize;
        shards.get(position..=position).ok_or_else(|| {
            let message = format!(
                "there is no shard-{position}; this cluster has {} shards, numbered from 0",
                shards.len()
            );
            Error::new(Reason::FailedPrecondition, message)
        })
    }

    /// The number of shards that currently own keys.
    pub fn shard_count(&self) -> u32 {
        self.slices().count
    }

    /// Like [`Router::put`], but the caller waits for the ticket and enforces `deadline`. A caller
    /// that pipelines the writes of a key orders them with `turn`.
    pub fn propose_put(
        &self,
        put: Put,
        attribution: Option<Attribution>,
        deadline: Instant,
        turn: Option<Turn>,
    ) -> Result<Ticket> {
        let Put { key, value, ttl, if_version, request_id } = put;
        let shard = self.shard(key.as_bytes());
        self.sample_write([&key]);
        let change = Change::Put { key, value, ttl, if_version };

        self.claim_id(request_id.as_ref(), || Fingerprint::of(&change))?;
        let command = Command { change, request_id, attribution };
        shard.route().propose_in_turn(command, Some(deadline), turn)
    }

    /// Like [`Router::delete`], but the caller waits for the ticket.
    pub fn propose_delete(
        &self,
        key: Key,
        if_version: Option<Version>,
        request_id: Option<RequestId>,
        attribution: Option<Attribution>,
        turn: Option<Turn>,
    ) -> Result<Ticket> {
        let shard = self.shard(key.as_bytes());
        self.sample_write([&key]);
        let change = Change::Delete { key, if_version };

        self.claim_id(request_id.as_ref(), || Fingerprint::of(&change))?;
        shard.route().propose_in_turn(Command { change, request_id, attribution }, None, turn)
    }
}

/// Waits for a command's outcome until the deadline.
pub async fn wait(mut ticket: Ticket, deadline: Instant) -> Result<Outcome> {
    match timeout_at(deadline, &mut ticket).await {
        Ok(answer) => answer,
        Err(_) if injected_bugs::is(Bug::TimeoutAsRejection) => {
            Err(Error::new(Reason::NoLeader, "the write was not applied"))
        }
        Err(_) => Err(ticket.give_up()),
    }
}

/// Waits for a put with request id `id`, and returns the key's new version.
pub async fn put_result(
    ticket: Ticket,
    id: Option<RequestId>,
    deadline: Instant,
) -> Result<Version> {
    match wait(ticket, deadline).await? {
        Outcome::Put { version } => Ok(version),
        other => Err(rejection_error(other, id.as_ref())),
    }
}

/// Waits for a delete with request id `id`, and returns true if the key existed.
pub async fn delete_result(
    ticket: Ticket,
    id: Option<RequestId>,
    deadline: Instant,
) -> Result<bool> {
    match wait(ticket, deadline).await? {
        Outcome::Delete { deleted } => Ok(deleted),
        other => Err(rejection_error(other, id.as_ref())),
    }
}

/// Converts the outcome of a rejected command with request id `id` into an error.
pub fn rejection_error(outcome: Outcome, id: Option<&RequestId>) -> Error {
    match outcome {
        Outcome::Mismatch { expected, actual } => {
            let message = match (expected, actual) {
                (Version::ABSENT, _) => {
                    format!("the key exists with version {actual}, not absent as required")
                }
                (_, Version::ABSENT) => {
                    format!("the key does not exist, version {expected} was required")
                }
                _ => format!("the key has version {actual}, {expected} was required"),
            };
            Error::new(Reason::VersionMismatch, message)
                .with("expected", expected)
                .with("actual", actual)
        }
        Outcome::RequestIdReused if let Some(number) = id.and_then(RequestId::number) => {
            let message = format!(
                "the slot of the request id has a later write than number {number}, or a different one; use the slot's next number for each write"
            );
            Error::new(Reason::InvalidRequestId, message)
        }
        Outcome::RequestIdReused => {
            let id = id.map_or_default(RequestId::as_str);
            let message = format!(
                "the request id {id:?} was used for a different write in the last 10 minutes; use a unique id for each write"
            );
            Error::new(Reason::InvalidRequestId, message)
        }
        Outcome::RetryInDoubt => {
            let id = id.map_or_default(RequestId::as_str);
            let message = format!(
                "the request id {id:?} was used before the shards were merged, and that write may or may not be this one; read the keys, or repeat the write with a new id"
            );
            Error::new(Reason::OutcomeUnknown, message)
        }
        Outcome::ReadsLost => {
            let message = format!(
                "the transaction was applied, but the documents that it read cannot be returned again; a shard keeps them only under a request id, up to {RECORDED_READS_BYTES_MAX} bytes and from cluster version 8; do not resend the transaction with another id"
            );
            Error::new(Reason::OutcomeUnknown, message)
        }
        Outcome::Etcd(ref etcd) if let Err(error) = etcd.result => {
            Error::new(Reason::FailedPrecondition, error.to_string())
        }
        other => {
            Error::new(Reason::Internal, format!("unexpected outcome from the shard: {other:?}"))
        }
    }
}
