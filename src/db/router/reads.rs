//! Batch and range reads. Local replicas serve a read if the requested freshness allows it. Otherwise
//! `gather.rs` forwards the read to other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::try_join_all;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, ShardId};
use kvstore_storage::engine::KeyRange;
use kvstore_storage::util::blocking::without_disk;
use tokio::time::{Instant, timeout_at};

use super::Router;
use super::atomic_reads::{locks_of_page, range_readers};
use super::gather::is_unreadable;
use super::key_history::reads::local_versions;
use super::merge::{self, ReadItem, ReadPage};
use super::offload::{blocking, from_disk};
use super::query::{PageLimits, Query};
use super::quotas::reads::local_reading;
use super::remote::{
    EncounteredLock, KeyBatch, ReadRequest, ReadResponse, ReadResult, ShardChanges, Step,
    UnservedShard,
};
use super::selection::Selection;
use super::shard_map::ShardMap;
use super::txn::decisions_of;
use super::typed_read::Read;
use crate::shard::key_history::query::VersionPage;
use crate::shard::leases::{LeaseQuery, LeaseReport};
use crate::shard::tenant_reads::QuotaReading;
use crate::shard::usage::UsageReport;
use crate::shard::{Freshness, ReadDocument, ReadHandle, Shard};

/// Reads of up to this many documents or changes run inline instead of on the blocking thread pool,
/// unless they need the disk.
pub(super) const SHORT_MAX: usize = 16;

impl Router {
    /// As [`Self::read_keys`], using the shard map `slices`. If the read fails, the keys remain in
    /// `unread`, so that the caller can retry.
    pub(super) async fn batch_get_by(
        &self,
        slices: ShardMap,
        unread: &mut Vec<Key>,
        bytes_max: usize,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Vec<ReadItem>> {
        let mut positions: BTreeMap<ShardId, Vec<usize>> = BTreeMap::new();
        for (position, key) in unread.iter().enumerate() {
            positions.entry(slices.shard_of(key.as_bytes())).or_default().push(position);
        }
        let shards = (slices, positions.keys().copied().collect());
        let has_several_keys = unread.len() > 1;

        let keys = std::mem::take(unread);
        let positions = positions.into_iter().collect();
        let request = Read::documents(KeyBatch { keys, positions, bytes_max });
        let result = if has_several_keys {
            self.atomic_documents(&request, shards, freshness, deadline).await
        } else {
            self.transactions()
                .gather_resolved(&request, &shards, freshness, deadline)
                .await
                .map(Some)
        };
        *unread = request.into_keys();
        let keys = unread;
        let Some(result) = result? else {
            return Box::pin(self.read_keys_in_txn(keys.clone(), bytes_max, deadline)).await;
        };

        let mut found: Vec<Option<ReadDocument>> = vec![None; keys.len()];
        let mut bytes = 0;
        for (position, document) in result.into_iter().flatten() {
            bytes += keys[position].as_bytes().len() + document.value.bytes().len();
            check_bytes(bytes, bytes_max)?;
            found[position] = Some(document);
        }

        let items = keys
            .drain(..)
            .zip(found)
            .filter_map(|(key, document)| Some(ReadItem::new(key, document?)));
        Ok(items.collect())
    }

    /// As [`Self::read_page`], but the page may be overcounted.
    pub(super) async fn merged_page(
        &self,
        query: Query,
        limits: PageLimits,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ReadPage> {
        if let Some(id) = query.snapshot() {
            return Box::pin(self.snapshots().page_of_snapshot(id, query, limits, deadline)).await;
        }

        loop {
            let slices = self.slices();
            let direct = self.direct_page(slices, &query, limits, freshness, deadline).await;
            let page = match direct.transpose() {
                Some(page) => page,
                // Boxed, so that the fast path does not pay for this large future.
                None => {
                    Box::pin(self.atomic_page(slices, &query, limits, freshness, deadline)).await
                }
            };
            if !self.raced_with_switch(slices, &page) {
                return page;
            }
        }
    }

    /// As [`Self::read_page`], restricted to the given shards, and linearizable only per key.
    pub(super) async fn page_of(
        &self,
        shards: (ShardMap, BTreeSet<ShardId>),
        query: Query,
        limits: PageLimits,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ReadPage> {
        let direction = query.direction();
        let joined = merge::join_limits(&query, limits);
        let request = Read::page(query, limits);
        let pages =
            self.transactions().gather_resolved(&request, &shards, freshness, deadline).await?;
        Ok(merge::join(pages, direction, joined))
    }

    /// Runs the read barrier of all `handles`. Returns the shards that another node must serve.
    async fn prepare_local(
        &self,
        handles: &[(ShardId, ReadHandle)],
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Vec<ShardId>> {
        if let [only] = handles {
            return Ok(self.prepare_one(only, freshness, deadline).await?.into_iter().collect());
        }

        let mut confirmed = Vec::new();
        if freshness == Freshness::Linearizable {
            let handles: Vec<_> = handles.iter().map(|(_, handle)| handle).collect();
            confirmed =
                timeout_at(deadline, Shard::prepare_all(&handles)).await.unwrap_or_default();
        }

        let mut remaining = Vec::new();
        for (position, handle) in handles.iter().enumerate() {
            if confirmed.get(position) != Some(&true) {
                remaining.push(self.prepare_one(handle, freshness, deadline));
            }
        }
        Ok(try_join_all(remaining).await?.into_iter().flatten().collect())
    }

    /// As [`Self::prepare_local`], for one shard.
    async fn prepare_one(
        &self,
        (id, handle): &(ShardId, ReadHandle),
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Option<ShardId>> {
        match prepared(self.shard_of_id(*id)?, handle, freshness, deadline).await {
            Err(error) if error.reason() == Reason::NotServing => Ok(Some(*id)),
            other => other.map(|()| None),
        }
    }

    async fn read_counts(
        &self,
        request: &Arc<ReadRequest>,
        handles: &[(ShardId, ReadHandle)],
        deadline: Instant,
    ) -> Result<ReadResult> {
        let confirmed = self.statistics().refresh_counts(handles, deadline).await;
        let (mut result, _) = self.read_handles(request, handles).await?;
        if let ReadResult::Counts(counts) = &mut result {
            for (count, is_confirmed) in counts.iter_mut().zip(confirmed) {
                count.is_exact &= is_confirmed;
            }
        }
        Ok(result)
    }

    async fn read_handles(
        &self,
        request: &Arc<ReadRequest>,
        handles: &[(ShardId, ReadHandle)],
    ) -> Result<(ReadResult, Vec<EncounteredLock>)> {
        if handles.is_empty() {
            return Ok((self.result_without_shards(request), Vec::new()));
        }
        if matches!(**request, ReadRequest::Snapshot { .. }) {
            // Taking a view releases a write barrier, so it cannot be repeated on another thread.
            return self.read_now(request, handles);
        }

        let is_short = request.is_short(handles.iter().map(|(_, handle)| handle.next_change()));
        let inline = without_disk(|| match &**request {
            ReadRequest::Page { query, limits } => self.read_short_page(query, *limits, handles),
            _ if is_short => self.read_now(request, handles).map(Some),
            _ => Ok(None),
        });
        let only_needs_disk = is_short && inline.is_none();
        if let Some(result) = inline.unwrap_or(Ok(None))? {
            return Ok(result);
        }

        let parses =
            matches!(&**request, ReadRequest::Page { query, .. } if query.parses_documents());
        let is_cpu_bound = parses || matches!(**request, ReadRequest::Usage(_));
        let router = self.clone();
        let request = Arc::clone(request);
        let handles = handles.to_vec();
        let read = move || router.read_now(&request, &handles);
        if only_needs_disk { from_disk(read).await } else { blocking(is_cpu_bound, read).await }
    }

    /// Reads from the local storage engines, blocking the calling thread. Also returns the locks of
    /// the transactions that may change the result.
    fn read_now(
        &self,
        request: &ReadRequest,
        handles: &[(ShardId, ReadHandle)],
    ) -> Result<(ReadResult, Vec<EncounteredLock>)> {
        let mut locks = Vec::new();
        let result = match request {
            ReadRequest::Documents(wanted) => {
                let documents = read_documents(wanted, handles, &mut locks)?;
                self.count_reads(handles).map(|()| ReadResult::Documents(documents))
            }
            ReadRequest::Page { query, limits } => {
                let (readers, locked) = range_readers(query, handles)?;
                let page = merge::page(&readers, query, *limits)?;
                locks = locks_of_page(query, &page, &readers, locked)?;
                self.count_reads(handles).map(|()| self.page_result(page, query))
            }
            ReadRequest::Figures => {
                let figures = handles
                    .iter()
                    .map(|(id, it)| Ok(self.statistics().statistics_of(*id, it)?.statistics));
                figures.collect::<Result<_>>().map(ReadResult::Figures)
            }
            ReadRequest::Counts => {
                let counts =
                    handles.iter().map(|(id, handle)| self.statistics().statistics_of(*id, handle));
                counts.collect::<Result<_>>().map(ReadResult::Counts)
            }
            ReadRequest::Changes { from, bytes_max } => {
                let changes = handles.iter().map(|(id, handle)| {
                    let changes = match from {
                        Some(from) => handle.changes(*from, *bytes_max)?,
                        None => None,
                    };
                    Ok(ShardChanges { shard: *id, next: handle.next_change(), changes })
                });
                changes.collect::<Result<_>>().map(ReadResult::Changes)
            }
            ReadRequest::Leases(query) => {
                let mut report = LeaseReport::default();
                for (id, handle) in handles {
                    if matches!(query, LeaseQuery::Keys(_)) {
                        locks.extend(EncounteredLock::all(*id, handle.locks_in(KeyRange::ALL)?));
                    }
                    report = report.merge(handle.read_leases(query)?);
                }
                Ok(ReadResult::Leases(report))
            }
            ReadRequest::Versions(query) => {
                let page = local_versions(query, handles, &mut locks)?;
                self.count_reads(handles).map(|()| ReadResult::Versions(page))
            }
            ReadRequest::Etcd(read) => {
                let outcomes = handles
                    .iter()
                    .map(|(id, handle)| self.shard_of_id(*id)?.read_etcd(handle, read));
                outcomes.collect::<Result<_>>().map(ReadResult::Etcd)
            }
            ReadRequest::KeyHistory(query) => {
                let outcomes = handles
                    .iter()
                    .map(|(id, handle)| self.shard_of_id(*id)?.read_key_history(handle, query));
                outcomes.collect::<Result<_>>().map(ReadResult::Etcd)
            }
            ReadRequest::DetachedValues { revision, keys } => {
                let outcomes = handles.iter().map(|(_, it)| it.detached_values(*revision, keys));
                outcomes.collect::<Result<_>>().map(ReadResult::Etcd)
            }
            ReadRequest::Quotas(query) => local_reading(query, handles).map(ReadResult::Quotas),
            ReadRequest::HistoryStatus => {
                let statuses = handles.iter().map(|(_, handle)| handle.history_status());
                statuses.collect::<Result<_>>().map(ReadResult::HistoryStatus)
            }
            ReadRequest::Usage(query) => query.run(handles).map(ReadResult::Usage),
            ReadRequest::Indexes => {
                let catalogs = handles.iter().map(|(_, it)| it.indexes().unwrap_or_default());
                Ok(ReadResult::Indexes(catalogs.map(Arc::unwrap_or_clone).collect()))
            }
            ReadRequest::IndexStatistics(ids) => {
                self.indexes().local_index_report(ids, handles).map(ReadResult::IndexStatistics)
            }
            ReadRequest::Decisions(ids) => {
                let told = handles.iter().map(|(id, handle)| decisions_of(*id, handle, ids));
                told.collect::<Result<_>>().map(ReadResult::Decisions)
            }
            ReadRequest::Snapshot { id, .. } => {
                self.snapshots().take_local_views(*id, handles).map(ReadResult::Taken)
            }
        };

        Ok((result?, locks))
    }

    /// Tries to read a small or indexed page on this thread, because that typically costs less than
    /// handing it to another thread. Returns `None` if the read takes more work.
    fn read_short_page(
        &self,
        query: &Query,
        limits: PageLimits,
        handles: &[(ShardId, ReadHandle)],
    ) -> Result<Option<(ReadResult, Vec<EncounteredLock>)>> {
        let may_use_indexes = query.selection().is_some_and(Selection::may_use_index)
            && handles.iter().all(|(_, handle)| handle.indexes().is_some());
        if !may_use_indexes && !merge::is_short(query, limits) {
            return Ok(None);
        }

        let (readers, locked) = range_readers(query, handles)?;
        let Some(page) = merge::short_page(&readers, query, limits)? else {
            return Ok(None);
        };

        let locks = locks_of_page(query, &page, &readers, locked)?;
        self.count_reads(handles)?;
        Ok(Some((self.page_result(page, query), locks)))
    }

    fn count_reads(&self, handles: &[(ShardId, ReadHandle)]) -> Result<()> {
        handles.iter().try_for_each(|(id, _)| self.shard_of_id(*id).map(Shard::count_read))
    }

    /// Counts the report of a local page in the metrics, and removes it unless `query` asks for it.
    pub(super) fn page_result(&self, mut page: ReadPage, query: &Query) -> ReadResult {
        if let Some(report) = &page.report
            && let Some(settings) = self.base_route().node_settings()
        {
            let metrics = &settings.metrics.indexes;
            metrics.count_page(report.scanned_shards == 0, report.rows_examined);
            metrics.count_overhead(report.entries_examined, report.rows_skipped);
            self.indexes().count_index_reads(&report.index_ids, settings.clock.now());
        }

        page.report.take_if(|_| query.selection().is_none_or(|selection| !selection.explain));
        ReadResult::Page(page)
    }

    /// Returns the result of a node that serves none of the requested shards.
    fn result_without_shards(&self, request: &ReadRequest) -> ReadResult {
        match request {
            ReadRequest::Documents(_) => ReadResult::Documents(Vec::new()),
            ReadRequest::Page { .. } => ReadResult::Page(ReadPage::default()),
            ReadRequest::Figures => ReadResult::Figures(Vec::new()),
            ReadRequest::Counts => ReadResult::Counts(Vec::new()),
            ReadRequest::Changes { .. } => ReadResult::Changes(Vec::new()),
            ReadRequest::Leases(_) => ReadResult::Leases(LeaseReport::default()),
            ReadRequest::Versions(_) => ReadResult::Versions(VersionPage::default()),
            ReadRequest::Etcd(_)
            | ReadRequest::DetachedValues { .. }
            | ReadRequest::KeyHistory(_) => ReadResult::Etcd(Vec::new()),
            ReadRequest::HistoryStatus => ReadResult::HistoryStatus(Vec::new()),
            ReadRequest::Quotas(_) => ReadResult::Quotas(QuotaReading::default()),
            ReadRequest::Usage(_) => ReadResult::Usage(UsageReport::default()),
            ReadRequest::Indexes => ReadResult::Indexes(Vec::new()),
            ReadRequest::IndexStatistics(ids) => {
                ReadResult::IndexStatistics(self.indexes().index_uses(ids))
            }
            ReadRequest::Decisions(_) => ReadResult::Decisions(Vec::new()),
            ReadRequest::Snapshot { .. } => ReadResult::Taken(Vec::new()),
        }
    }

    fn holds(&self, id: ShardId, handle: &ReadHandle) -> bool {
        self.shard_of_id(id).is_ok_and(|shard| shard.holds(handle))
    }

    pub(super) fn missing(&self, shard: ShardId) -> UnservedShard {
        let route = self.shard_of_id(shard).ok().map(Shard::route);
        UnservedShard { shard, leader: route.and_then(|route| route.leader_elsewhere()) }
    }

    /// Returns the documents under `keys` in request order, omitting missing keys. Unless the read
    /// is stale, it is atomic (`atomic_reads.rs`).
    ///
    /// # Errors
    ///
    /// As [`Router::read_key`]; LIMIT_EXCEEDED if the keys and values exceed `bytes_max` bytes.
    pub async fn read_keys(
        &self,
        mut keys: Vec<Key>,
        bytes_max: usize,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Vec<ReadItem>> {
        self.sample_read(keys.iter().map(Key::as_bytes));
        loop {
            let slices = self.slices();
            let found = self.batch_get_by(slices, &mut keys, bytes_max, freshness, deadline).await;
            if !self.raced_with_switch(slices, &found) {
                return found;
            }
        }
    }

    /// Returns one page of `query`, in order. The page may be smaller than `limits` even if more
    /// items follow. Unless the read is stale, it is atomic (`atomic_reads.rs`).
    ///
    /// # Errors
    ///
    /// As [`Router::read_key`]; SNAPSHOT_GONE if the query's snapshot has expired.
    pub async fn read_page(
        &self,
        query: Query,
        limits: PageLimits,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ReadPage> {
        self.sample_range(&query);
        if query.may_tally() {
            return Box::pin(self.tallied_page(query, limits, freshness, deadline)).await;
        }
        self.merged_page(query, limits, freshness, deadline).await
    }

    /// As [`Self::read_page`], but linearizable only per key, which is cheaper under contention.
    pub async fn read_page_per_key(
        &self,
        query: &Query,
        limits: PageLimits,
        deadline: Instant,
    ) -> Result<ReadPage> {
        let read = |slices: ShardMap| {
            let shards = (slices, slices.shards_in([query.range()]));
            self.page_of(shards, query.clone(), limits, Freshness::Linearizable, deadline)
        };
        self.across_switches(read).await
    }

    /// Reads `shards` from local replicas. The response lists the shards that this node does not
    /// serve.
    ///
    /// # Errors
    ///
    /// As `read_key`.
    pub async fn read_local(
        &self,
        request: &Arc<ReadRequest>,
        shards: &[ShardId],
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ReadResponse> {
        if let ReadRequest::Snapshot { id, step } = &**request
            && *step != (Step::Take { held: false })
        {
            return Box::pin(self.snapshots().snapshot_step(*id, step, shards, deadline)).await;
        }

        let mut handles = Vec::with_capacity(shards.len());
        let mut missing = Vec::new();
        for id in shards {
            let handle = self.shard_of_id(*id).ok().and_then(|shard| shard.read_handle(freshness));
            match handle.filter(|_| self.snapshots().may_serve(request, *id)) {
                Some(handle) => handles.push((*id, handle)),
                None => missing.push(self.missing(*id)),
            }
        }

        // Statistics are served even without a quorum.
        if !request.is_statistics() {
            for id in self.prepare_local(&handles, freshness, deadline).await? {
                handles.retain(|(other, _)| *other != id);
                missing.push(self.missing(id));
            }
        }

        if let ReadRequest::Changes { from: Some(from), .. } = **request {
            // Long-poll for half of the remaining time, leaving the rest for the response.
            let until = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
            for (_, handle) in &handles {
                if timeout_at(until, handle.changed(from)).await.is_err() {
                    // Report "no changes yet" only if the replica is in contact with a quorum.
                    handle.check_majority()?;
                }
            }
        }

        let read = async {
            if matches!(**request, ReadRequest::Counts) {
                let counts = Box::pin(self.read_counts(request, &handles, deadline)).await?;
                return Ok((counts, Vec::new(), Vec::new()));
            }
            let (result, locks) = self.read_handles(request, &handles).await?;
            if freshness == Freshness::Stale {
                return Ok((result, Vec::new(), Vec::new()));
            }
            let txn_indexes = self.txn_indexes(request, &result, &handles);
            Ok::<_, Error>((result, locks, txn_indexes))
        };
        let read = read.await;

        // If a replica was closed or replaced during the read, the caller must read elsewhere.
        let was_closed = handles.iter().any(|(_, handle)| handle.check_open(freshness).is_err());
        let (result, locks, txn_indexes) = match read {
            read if was_closed
                || read.is_err() && handles.iter().any(|(id, it)| !self.holds(*id, it)) =>
            {
                missing.extend(handles.iter().map(|(id, _)| self.missing(*id)));
                (self.result_without_shards(request), Vec::new(), Vec::new())
            }
            Err(error) => {
                // Log the error here, because the caller discards it if the read succeeds on
                // another replica.
                if is_unreadable(&error) {
                    tracing::error!(%error, "cannot read the local replica's data");
                }
                return Err(error);
            }
            Ok(read) => read,
        };
        Ok(ReadResponse { result, missing, locks, txn_indexes })
    }
}

impl ReadRequest {
    /// True if the request reads no documents, and any replica may serve it.
    pub(super) const fn is_statistics(&self) -> bool {
        matches!(
            self,
            Self::Figures
                | Self::Counts
                | Self::Indexes
                | Self::IndexStatistics(_)
                | Self::HistoryStatus
        )
    }

    /// True if running the read inline is cheaper than handing it to another thread. `next_changes`
    /// yields the next change log sequence number of each shard.
    fn is_short(&self, mut next_changes: impl Iterator<Item = u64>) -> bool {
        match self {
            Self::Documents(wanted) => wanted.keys.len() <= SHORT_MAX,
            Self::Page { query, limits } => merge::is_short(query, *limits),
            Self::Leases(LeaseQuery::Find(ids) | LeaseQuery::Unreleased(ids)) => {
                ids.len() <= SHORT_MAX
            }
            Self::Figures
            | Self::Counts
            | Self::IndexStatistics(_)
            | Self::HistoryStatus
            | Self::Leases(_)
            | Self::Usage(_)
            | Self::Quotas(_)
            | Self::Versions(_)
            | Self::KeyHistory(_)
            | Self::DetachedValues { .. } => false,
            Self::Etcd(read) => !read.may_scan(),
            // A watcher that is catching up reads old changes, which may be on disk.
            Self::Changes { from: Some(from), .. } => {
                next_changes.all(|next| next.saturating_sub(*from) <= SHORT_MAX as u64)
            }
            // These requests are cheap: catalogs and recent commit decisions are in memory, and
            // the other requests read no data.
            Self::Changes { .. } | Self::Decisions(_) | Self::Indexes | Self::Snapshot { .. } => {
                true
            }
        }
    }
}

fn read_documents(
    wanted: &KeyBatch,
    handles: &[(ShardId, ReadHandle)],
    locks: &mut Vec<EncounteredLock>,
) -> Result<Vec<(usize, ReadDocument)>> {
    let mut found = Vec::new();
    let mut bytes = 0;
    for (id, handle) in handles {
        let positions = wanted.positions_in(&[*id]);
        let keys: Vec<&[u8]> =
            positions.iter().map(|&position| wanted.keys[position].as_bytes()).collect();

        let of_shard = handle.read_keys(&keys, &mut |index, document| {
            bytes += keys[index].len() + document.value.bytes().len();
            check_bytes(bytes, wanted.bytes_max)?;
            found.push((positions[index], document));
            Ok(())
        })?;
        locks.extend(EncounteredLock::all(*id, of_shard));
    }
    Ok(found)
}

/// True if a failed local read should be retried on another node, because the local replica was
/// removed, no longer serves reads, or cannot read its data.
pub(super) fn should_try_elsewhere(shard: &Shard, handle: &ReadHandle, error: &Error) -> bool {
    error.reason() == Reason::NotServing || is_unreadable(error) || !shard.holds(handle)
}

pub(super) fn check_bytes(bytes: usize, bytes_max: usize) -> Result<()> {
    if bytes <= bytes_max {
        return Ok(());
    }
    Err(Error::limit("kvstore.limits.page-size", "the answer", bytes_max, bytes, "bytes"))
}

/// Waits until the replica of `shard` can serve a read with `freshness` (the read barrier).
pub(super) async fn prepared(
    shard: &Shard,
    handle: &ReadHandle,
    freshness: Freshness,
    deadline: Instant,
) -> Result<()> {
    if shard.is_prepared(handle, freshness)? {
        return Ok(());
    }
    timeout_at(deadline, shard.prepare(handle, freshness)).await.unwrap_or_else(|_| {
        let message = "the deadline passed while the read waited for a quorum of its shard";
        Err(Error::new(Reason::NoQuorum, message))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_changes_are_read_inline() {
        let is_short =
            |from| ReadRequest::Changes { from, bytes_max: 1 << 20 }.is_short([1_000].into_iter());
        assert_eq!([None, Some(999), Some(1_001)].map(is_short), [true; 3]);
        assert!(!is_short(Some(900)));
    }
}
