//! The background task that applies the cluster's indexes, history policies and quotas to the shards.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::Semaphore;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

use super::key_history::maintenance::{HistoryJob, HistoryMaintenance};
use super::quotas::maintenance::{QuotaJob, QuotaMaintenance};
use super::{Router, indexes};
use crate::error::{Error, Reason, Result};
use crate::node::Node;
use crate::telemetry::Metrics;
use crate::types::ShardId;

/// Interval at which a leader compares its shard with the cluster's catalogs.
const TICK: Duration = Duration::from_millis(200);

/// Timeout of one step, so that a shard without a quorum does not block the others.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CatalogJob {
    Indexes(ShardId),
    History(HistoryJob),
    Quotas(QuotaJob),
}

/// Keeps the indexes, key history and quotas of the shards that this node leads in line with the
/// cluster's catalogs. `node` returns `None` until this node has joined its cluster. The work yields
/// to the requests that `metrics` counts.
pub async fn maintain_catalogs(
    router: Router,
    node: impl Fn() -> Option<Arc<Node>>,
    metrics: Arc<Metrics>,
    stopping: CancellationToken,
) {
    let index_steps = Semaphore::new(indexes::STEPS_MAX);
    let history = &HistoryMaintenance::new(&router, &metrics);
    let quotas = &QuotaMaintenance::new(&router, &metrics);
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    // Each job has at most one future, so that a slow shard delays no other.
    let mut running = FuturesUnordered::new();
    let mut busy = BTreeSet::new();
    loop {
        tokio::select! {
            biased;
            () = stopping.cancelled() => return,
            Some(job) = running.next() => {
                busy.remove(&job);
                continue;
            }
            _ = ticks.tick() => {}
        }
        let Some(node) = node() else { continue };
        let Some(state) = node.meta().state() else { continue };

        // This includes the targets of a resharding, so that their builds start early.
        for shard in router.live_shards() {
            let job = CatalogJob::Indexes(shard.id());
            if shard.has_index_work(state.indexes()) && busy.insert(job) {
                let work =
                    indexes::maintain_shard(shard, Arc::clone(&node), &metrics, &index_steps);
                running.push(work.map(move |()| job).boxed());
            }
        }

        for job in history.due_jobs(&state) {
            if busy.insert(CatalogJob::History(job)) {
                let node = Arc::clone(&node);
                let work = async move { history.run(job, &node).await };
                running.push(work.map(move |()| CatalogJob::History(job)).boxed());
            }
        }

        for job in quotas.due_jobs(&node, &state) {
            if busy.insert(CatalogJob::Quotas(job)) {
                let node = Arc::clone(&node);
                let work = async move { quotas.run(job, &node).await };
                running.push(work.map(move |()| CatalogJob::Quotas(job)).boxed());
            }
        }
    }
}

/// Fails `step` after [`STEP_TIMEOUT`].
pub(super) async fn bounded<T>(step: impl Future<Output = Result<T>>) -> Result<T> {
    let late = |_| Error::new(Reason::DeadlineExceeded, "the step timed out");
    timeout(STEP_TIMEOUT, step).await.map_err(late)?
}
