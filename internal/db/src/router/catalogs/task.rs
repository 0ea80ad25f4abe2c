//! The background task that applies the cluster's indexes, history policies and quotas to the shards.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::{Pacer, align, bounded};
use crate::cluster::{ClusterStateQuotasExt as _, QuotaCatalog};
use crate::error::Result;
use crate::node::Node;
use crate::prelude::*;
use crate::router::key_history::maintenance::{HistoryJob, HistoryMaintenance};
use crate::router::quotas::maintenance::{QuotaJob, QuotaMaintenance};
use crate::router::{Router, indexes};
use crate::telemetry::Metrics;
use crate::types::ShardId;

/// Interval at which a leader compares its shard with the cluster's catalogs.
const TICK: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CatalogJob {
    Indexes(ShardId),
    History(HistoryJob),
    QuotaCatalog(ShardId),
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
    let index_steps = Pacer::new(indexes::STEPS_MAX, &metrics);
    let history = HistoryMaintenance::new(&router, &metrics);
    let quotas = QuotaMaintenance::new(&router, &metrics);
    let run = async |job: CatalogJob, node: Arc<Node>| -> Result<()> {
        match job {
            CatalogJob::Indexes(id) => {
                indexes::maintain_shard(router.shard_of_id(id)?, &node, &index_steps).await
            }
            CatalogJob::History(job) => history.run(job, &node).await,
            CatalogJob::QuotaCatalog(id) => {
                bounded(align::<QuotaCatalog>(router.shard_of_id(id)?, &node)).await
            }
            CatalogJob::Quotas(job) => quotas.run(job, &node).await,
        }
    };

    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    // Each job has at most one future, so that a slow shard delays no other.
    let mut running = FuturesUnordered::new();
    let mut busy = BTreeSet::new();
    loop {
        tokio::select! {
            biased;
            () = stopping.cancelled() => return,
            Some((job, result)) = running.next() => {
                if let Err(error) = result {
                    logging::debug!(?job, %error, "maintenance failed; will retry");
                }
                busy.remove(&job);
                continue;
            }
            _ = ticks.tick() => {}
        }
        let Some(node) = node() else { continue };
        let Some(state) = node.meta().state() else { continue };

        // This includes the targets of a resharding, so that their builds start early.
        let unindexed = router.live_shards().filter(|shard| shard.has_index_work(state.indexes()));
        let mut jobs: Vec<_> = unindexed.map(|shard| CatalogJob::Indexes(shard.id())).collect();
        jobs.extend(history.due_jobs(&node, &state).into_iter().map(CatalogJob::History));
        jobs.extend(
            router.misaligned_shards(state.quotas()).map(|it| CatalogJob::QuotaCatalog(it.id())),
        );
        jobs.extend(quotas.due_jobs(&node, &state).into_iter().map(CatalogJob::Quotas));

        for job in jobs.into_iter().filter(|job| busy.insert(*job)) {
            running.push(run(job, Arc::clone(&node)).map(move |result| (job, result)).boxed());
        }
    }
}
