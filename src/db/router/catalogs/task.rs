//! The background task that applies the cluster's indexes, history policies and quotas to the shards.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use kvstore_core::error::Result;
use kvstore_core::telemetry::Metrics;
use kvstore_core::types::ShardId;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::Pacer;
use crate::node::Node;
use crate::router::key_history::maintenance::HistoryMaintenance;
use crate::router::quotas::maintenance::QuotaMaintenance;
use crate::router::{Router, indexes};
use crate::shard::Shard;

/// Interval at which a leader compares its shard with the cluster's catalogs.
const TICK: Duration = Duration::from_millis(200);

/// The name of a job, and its shard if it has one.
type JobId = (&'static str, Option<ShardId>);

/// The running jobs. Each has its own future, so that a slow shard delays no other.
#[derive(Default)]
pub(in crate::router) struct Jobs<'a> {
    busy: BTreeSet<JobId>,
    running: FuturesUnordered<BoxFuture<'a, (JobId, Result<()>)>>,
}

impl<'a> Jobs<'a> {
    /// Starts `job`, unless a job with this `name` is still running for `shard`.
    pub(in crate::router) fn start(
        &mut self,
        name: &'static str,
        shard: Option<&Shard>,
        job: impl Future<Output = Result<()>> + Send + 'a,
    ) {
        let id = (name, shard.map(Shard::id));
        if self.busy.insert(id) {
            self.running.push(job.map(move |result| (id, result)).boxed());
        }
    }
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
    let joined = OnceLock::new();
    let mut jobs = Jobs::default();

    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = stopping.cancelled() => return,
            Some((job, result)) = jobs.running.next() => {
                if let Err(error) = result {
                    tracing::debug!(?job, %error, "maintenance failed; will retry");
                }
                jobs.busy.remove(&job);
                continue;
            }
            _ = ticks.tick() => {}
        }
        let Some(node) = node() else { continue };
        let node: &Node = joined.get_or_init(|| node);
        let Some(state) = node.meta().state() else { continue };

        // This includes the targets of a resharding, so that their builds start early.
        for shard in router.live_shards().filter(|shard| shard.has_index_work(state.indexes())) {
            jobs.start("index", Some(shard), indexes::maintain_shard(shard, node, &index_steps));
        }
        history.start_jobs(&mut jobs, node, &state);
        quotas.start_jobs(&mut jobs, node, &state);
    }
}
