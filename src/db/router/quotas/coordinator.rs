//! Sums the counters of the queued tenants, and sets or clears their marks.
//!
//! If a shard is unavailable or lacks the catalog, the sum is a lower bound. It can then mark a tenant,
//! but never clears a mark. A shard applies marks only if none have changed since it was read, and it
//! reports every changed mark, so the late command of a former coordinator is ignored or corrected.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use kvstore_core::cluster::Quota;
use kvstore_core::command::{QuotaCommand, QuotaMark};
use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use tokio::time::{Instant, sleep, timeout_at};

use crate::node::Node;
use crate::node::events::{Event, EventKind};
use crate::node::quotas::{Fullness, ReachedLimits, Verdict, is_notable};
use crate::router::shard_map::ShardMap;
use crate::router::typed_read::Read;
use crate::router::{Freshness, Router};
use crate::shard::tenant_reads::{QuotaQuery, QuotaReading};
use crate::state_machine::quotas::rows::TenantRow;

/// Timeout for reading all shards, and for marking them.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for a further shard after the latest response. The backlog waits longer, so that
/// a slow shard cannot keep a tenant marked.
const STRAGGLER_WAIT: Duration = Duration::from_millis(400);
const BACKLOG_STRAGGLER_WAIT: Duration = Duration::from_secs(2);

/// Delay before incomplete sums are repeated.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// The longest pause between two batches of the backlog, which also delays the changed tenants.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// One shard's rows of a batch of tenants, and the marks that it must change.
struct ShardBatch {
    id: ShardId,
    reading: QuotaReading,
    marks: Vec<(String, Option<QuotaMark>)>,
}

/// Sums the queued tenants until the backlog is empty.
pub(super) async fn coordinate(router: &Router, node: &Node) {
    loop {
        let started = Instant::now();
        run_round(router, node).await;
        if !node.watchlist().is_some_and(|list| list.has_backlog()) {
            return;
        }

        // This leaves part of the shards' time to clients.
        sleep(started.elapsed().min(PAUSE_MAX)).await;
    }
}

/// Sums all changed tenants, and one batch of the backlog.
async fn run_round(router: &Router, node: &Node) {
    let changed = node.watchlist().map_or_default(|mut list| list.take_changed());
    for tenants in changed {
        reconcile(router, node, &tenants, STRAGGLER_WAIT).await;
    }

    let backlog = node.watchlist().and_then(|mut list| list.take_backlog());
    if let Some(tenants) = backlog {
        reconcile(router, node, &tenants, BACKLOG_STRAGGLER_WAIT).await;
    }
}

async fn reconcile(router: &Router, node: &Node, tenants: &[String], straggler_wait: Duration) {
    let straggler_wait = straggler_wait + router.base_route().round_trip_allowance();
    let slices = router.slices();
    let mut shards = read_shards(router, slices, tenants, straggler_wait).await;

    let Some(state) = node.meta().state() else { return };
    let catalog = state.quotas();
    // This node's catalog must not judge the rows of a later one.
    shards.retain(|shard| shard.reading.statuses[0].generation <= catalog.generation);
    let is_complete = shards.len() == slices.count as usize
        && shards.iter().all(|shard| shard.reading.statuses[0].generation == catalog.generation);

    let mut events = Vec::new();
    if let Some(mut watchlist) = node.watchlist() {
        for (position, tenant) in tenants.iter().enumerate() {
            let quota = catalog.quota_of(tenant.as_bytes());
            let was_marked = shards.iter().any(|it| it.reading.rows[position].mark.is_some());
            let verdict = judge(&mut shards, position, quota, slices.count, is_complete);

            if watchlist.record(tenant, verdict) && !was_marked {
                let event = Event::new(EventKind::Quota, "a tenant has reached its quota");
                events.push(event.with("change", "reached").with_restricted("tenant", tenant));
            }
        }
        if !is_complete {
            watchlist.recheck_within(RETRY_DELAY);
        }
    }
    for event in events {
        node.events().record(event);
    }

    // Only nodes with history clocks can decode the history's share.
    if !state.key_history().uses_clock() {
        let marks = shards.iter_mut().flat_map(|shard| &mut shard.marks);
        marks.filter_map(|(_, mark)| mark.as_mut()).for_each(|mark| mark.history_bytes = 0);
    }

    shards.retain(|shard| !shard.marks.is_empty());
    let proposals = shards.into_iter().map(|shard| propose_marks(router, shard).boxed()).collect();
    without_stragglers(proposals, straggler_wait).await;
}

/// Sums the rows at `position`, and adds the marks that must change to `shards`.
fn judge(
    shards: &mut [ShardBatch],
    position: usize,
    quota: Option<&Quota>,
    shard_count: u32,
    is_complete: bool,
) -> Verdict {
    let rows: Vec<_> = shards.iter().map(|shard| &shard.reading.rows[position]).collect();
    let used = total(&rows, is_complete);
    let mut verdict = Verdict {
        fullness: quota.map_or(Fullness::Low, |quota| Fullness::of(quota, used)),
        is_notable: quota.is_some() && !is_complete
            || rows.iter().any(|row| is_notable(row, quota, shard_count)),
        changes_marks: false,
    };

    // A single shard enforces the exact usage, which a mark would only delay.
    let wanted = (verdict.fullness == Fullness::Full && shard_count > 1).then_some(used);
    let effect = |mark: QuotaMark| quota.map(|quota| ReachedLimits::of(quota, mark));
    for shard in shards {
        let row = &shard.reading.rows[position];
        if row.mark.map(effect) != wanted.map(effect) {
            shard.marks.push((row.tenant.clone(), wanted));
            verdict.changes_marks = true;
        }
    }
    verdict
}

/// Sums a tenant's rows. An incomplete sum is raised to the marks, which have the last known usage.
fn total(rows: &[&TenantRow], is_complete: bool) -> QuotaMark {
    let mut used = QuotaMark::default();
    for row in rows {
        used.keys = used.keys.saturating_add(row.usage.keys);
        used.bytes = used.bytes.saturating_add(row.usage.bytes);
        used.history_bytes = used.history_bytes.saturating_add(row.usage.history_bytes);
    }

    for mark in rows.iter().filter_map(|row| row.mark).filter(|_| !is_complete) {
        used.keys = used.keys.max(mark.keys);
        used.bytes = used.bytes.max(mark.bytes);
    }
    used
}

/// Reads each shard separately, because one unavailable shard fails a read of several.
async fn read_shards(
    router: &Router,
    slices: ShardMap,
    tenants: &[String],
    straggler_wait: Duration,
) -> Vec<ShardBatch> {
    let read = &Read::quotas(QuotaQuery::Tenants(tenants.to_vec()));
    let deadline = Instant::now() + TIMEOUT;
    let read_shard = |id: ShardId| -> BoxFuture<'_, Result<Option<ShardBatch>>> {
        Box::pin(async move {
            let found =
                router.gather(read, (slices, [id].into()), Freshness::Linearizable, deadline);
            let reading = found.await?.into_complete()?.pop();

            // A shard without a catalog has no rows.
            let reading =
                reading.filter(|it| it.statuses.len() == 1 && it.rows.len() == tenants.len());
            Ok(reading.map(|reading| ShardBatch { id, reading, marks: Vec::new() }))
        })
    };

    let reads = slices.shards().map(read_shard).collect();
    without_stragglers(reads, straggler_wait).await.into_iter().flatten().collect()
}

async fn propose_marks(router: &Router, shard: ShardBatch) -> Result<()> {
    let sequence = shard.reading.statuses[0].mark_sequence;
    let command = QuotaCommand::Mark { sequence, marks: shard.marks };
    router.shard_of_id(shard.id)?.propose_command(command.into())?.await.map(drop)
}

/// Returns the successful results. Stops once no call has succeeded for `wait` after an earlier
/// success, or after [`TIMEOUT`].
async fn without_stragglers<T>(
    mut calls: FuturesUnordered<BoxFuture<'_, Result<T>>>,
    wait: Duration,
) -> Vec<T> {
    let deadline = Instant::now() + TIMEOUT;
    let mut until = deadline;
    let mut results = Vec::new();

    while let Ok(Some(result)) = timeout_at(until, calls.next()).await {
        match result {
            Ok(result) => {
                results.push(result);
                until = deadline.min(Instant::now() + wait);
            }
            Err(error) => tracing::debug!(%error, "a shard is unavailable for quotas; will retry"),
        }
    }
    results
}
