//! Typed reads: each kind of read request has its own response type.
//!
//! [`ReadRequest`] and [`ReadResult`] are the messages of the peer protocol, which has one request
//! and one response for all reads. Callers build a [`Read`] instead, and never match on either.

use std::sync::Arc;

use kvstore_core::command::TxnId;
use kvstore_core::command::etcd::{EtcdOutcome, EtcdRead};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, ShardId};
use uuid::Uuid;

use super::merge::ReadPage;
use super::query::{PageLimits, Query};
use super::remote::{
    CountedShard, Decisions, KeyBatch, ReadRequest, ReadResult, ShardChanges, ShardStatistics, Step,
};
use crate::shard::export::{ExportPage, ExportRequest};
use crate::shard::key_history::maintenance::HistoryStatus;
use crate::shard::key_history::query::{VersionPage, VersionQuery};
use crate::shard::leases::{LeaseQuery, LeaseReport};
use crate::shard::tenant_reads::{QuotaQuery, QuotaReading};
use crate::shard::usage::{UsageQuery, UsageReport};
use crate::shard::{ReadDocument, ViewInfo};
use crate::state_machine::etcd::KeyHistoryQuery;
use crate::state_machine::indexes::ShardCatalog;
use crate::state_machine::locks::Verdict;

/// A read request with a typed response: each node that serves a part of the read returns a `T`.
pub struct Read<T> {
    request: Arc<ReadRequest>,
    unpack: fn(ReadResult) -> Option<T>,
}

/// Builds a [`Read`] whose responses are the contents of one variant of [`ReadResult`].
macro_rules! read {
    ($request:expr => $variant:ident) => {
        Read {
            request: Arc::new($request),
            unpack: |result| match result {
                ReadResult::$variant(response) => Some(response),
                _ => None,
            },
        }
    };
}

impl<T> Read<T> {
    pub fn request(&self) -> Arc<ReadRequest> {
        Arc::clone(&self.request)
    }

    /// Converts one node's result to `T`. Responses from peers have already been validated, so a
    /// result of another kind is a bug on this node.
    pub(super) fn response(&self, result: ReadResult) -> Result<T> {
        let wrong_kind =
            || Error::new(Reason::Internal, "a read returned the wrong kind of result");
        (self.unpack)(result).ok_or_else(wrong_kind)
    }
}

impl Read<Vec<(usize, ReadDocument)>> {
    /// Reads documents. Each is returned with the position of its key.
    pub(super) fn documents(wanted: KeyBatch) -> Self {
        read!(ReadRequest::Documents(wanted) => Documents)
    }

    /// Returns the same read in the snapshot `id`.
    pub(super) fn within(&self, id: Uuid) -> Self {
        let ReadRequest::Documents(wanted) = &*self.request else {
            unreachable!("the read is not in a snapshot yet");
        };
        read!(ReadRequest::Snapshot { id, step: Step::Documents(wanted.clone()) } => Documents)
    }

    /// Returns the requested keys.
    pub(super) fn into_keys(self) -> Vec<Key> {
        match Arc::unwrap_or_clone(self.request) {
            ReadRequest::Documents(wanted) => wanted.keys,
            _ => unreachable!("the read is not in a snapshot"),
        }
    }
}

impl Read<ReadPage> {
    pub fn page(query: Query, limits: PageLimits) -> Self {
        read!(ReadRequest::Page { query, limits } => Page)
    }

    pub(super) fn snapshot_page(id: Uuid, query: Query, limits: PageLimits) -> Self {
        read!(ReadRequest::Snapshot { id, step: Step::Page { query, limits } } => Page)
    }
}

impl Read<Vec<ShardStatistics>> {
    pub(super) fn statistics() -> Self {
        read!(ReadRequest::Figures => Figures)
    }
}

impl Read<Vec<CountedShard>> {
    pub(super) fn counts() -> Self {
        read!(ReadRequest::Counts => Counts)
    }
}

impl Read<Vec<ShardChanges>> {
    /// Reads change logs starting at sequence number `from`. With `None`, returns only each log's
    /// next sequence number.
    pub(super) fn changes(from: Option<u64>, bytes_max: usize) -> Self {
        read!(ReadRequest::Changes { from, bytes_max } => Changes)
    }
}

impl Read<VersionPage> {
    pub(super) fn versions(query: VersionQuery) -> Self {
        read!(ReadRequest::Versions(query) => Versions)
    }
}

impl Read<UsageReport> {
    pub(super) fn usage(query: UsageQuery) -> Self {
        read!(ReadRequest::Usage(query) => Usage)
    }
}

impl Read<LeaseReport> {
    pub(super) fn leases(query: LeaseQuery) -> Self {
        read!(ReadRequest::Leases(query) => Leases)
    }
}

impl Read<Vec<EtcdOutcome>> {
    pub(super) fn etcd(read: EtcdRead) -> Self {
        read!(ReadRequest::Etcd(read) => Etcd)
    }

    pub(super) fn detached_values(revision: u64, keys: Vec<Key>) -> Self {
        read!(ReadRequest::DetachedValues { revision, keys } => Etcd)
    }

    pub(super) fn key_history(query: KeyHistoryQuery) -> Self {
        read!(ReadRequest::KeyHistory(query) => Etcd)
    }
}

impl Read<Vec<ShardCatalog>> {
    pub(super) fn index_catalogs() -> Self {
        read!(ReadRequest::Indexes => Indexes)
    }
}

impl Read<Vec<HistoryStatus>> {
    pub(super) fn history_statuses() -> Self {
        read!(ReadRequest::HistoryStatus => HistoryStatus)
    }
}

impl Read<QuotaReading> {
    pub(super) fn quotas(query: QuotaQuery) -> Self {
        read!(ReadRequest::Quotas(query) => Quotas)
    }
}

impl Read<Vec<Decisions>> {
    /// Reads which of the transactions `ids` their primary shard has committed.
    pub(super) fn decisions(ids: Vec<TxnId>) -> Self {
        read!(ReadRequest::Decisions(ids) => Decisions)
    }

    /// Like [`Self::decisions`], as of the snapshot `id`.
    pub(super) fn snapshot_decisions(id: Uuid, ids: Vec<TxnId>) -> Self {
        read!(ReadRequest::Snapshot { id, step: Step::Decisions(ids) } => Decisions)
    }
}

impl Read<Vec<(ShardId, ViewInfo)>> {
    /// Pauses the writes of each shard for the snapshot `id`. The response is an empty list.
    pub(super) fn pause_writes(id: Uuid) -> Self {
        read!(ReadRequest::Snapshot { id, step: Step::Hold } => Taken)
    }

    /// Takes a point-in-time view of each shard for the snapshot `id`. `held` is true if the
    /// shard's writes were paused for that snapshot.
    pub(super) fn take_views(id: Uuid, held: bool) -> Self {
        read!(ReadRequest::Snapshot { id, step: Step::Take { held } } => Taken)
    }

    /// Applies the `committed` transactions to the snapshot `id`. The response is an empty list.
    pub(super) fn resolve_intents(id: Uuid, committed: Vec<(TxnId, Verdict)>) -> Self {
        read!(ReadRequest::Snapshot { id, step: Step::Decide(committed) } => Taken)
    }
}

impl Read<Vec<ExportPage>> {
    pub(super) fn export(id: Uuid, request: ExportRequest) -> Self {
        read!(ReadRequest::Snapshot { id, step: Step::Export(request) } => Exported)
    }
}
