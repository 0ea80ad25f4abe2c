//! Finds and paces the background jobs of the quotas. `router/catalogs` runs them.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::coordinator::coordinate;
use super::reporter::Reporter;
use crate::cluster::{ClusterState, ClusterStateQuotasExt as _};
use crate::error::Result;
use crate::node::Node;
use crate::prelude::*;
use crate::router::Router;
use crate::router::catalogs::{Pacer, StepResult};
use crate::shard::Shard;
use crate::telemetry::Metrics;
use crate::types::ShardId;

/// Maximum number of recount steps, and of reports, that one node runs at a time.
const RECOUNT_STEPS_MAX: usize = 4;
const REPORTS_MAX: usize = 8;

/// A background job of the quotas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::router) enum QuotaJob {
    Recount(ShardId),
    Report(ShardId),
    Coordinate,
}

/// The state of one node's quota jobs.
pub(in crate::router) struct QuotaMaintenance<'a> {
    router: &'a Router,
    recount_steps: Pacer<'a>,
    reports: Semaphore,
    /// The reporter of each shard that this node leads, or `None` while its job runs.
    reporters: Mutex<BTreeMap<ShardId, Option<Reporter>>>,
}

impl<'a> QuotaMaintenance<'a> {
    pub(in crate::router) fn new(router: &'a Router, metrics: &'a Metrics) -> Self {
        Self {
            router,
            recount_steps: Pacer::new(RECOUNT_STEPS_MAX, metrics),
            reports: Semaphore::new(REPORTS_MAX),
            reporters: Mutex::default(),
        }
    }

    /// Returns the jobs that have work to do. Performs no I/O.
    pub(in crate::router) fn due_jobs(&self, node: &Node, state: &ClusterState) -> Vec<QuotaJob> {
        let mut jobs = Vec::new();
        if state.quotas().is_unused() {
            return jobs;
        }

        if node.watchlist().is_some_and(|watchlist| watchlist.has_work()) {
            jobs.push(QuotaJob::Coordinate);
        }

        let meta_term = node.meta_term();
        let mut led = Vec::new();
        let mut reporters = self.reporters.lock();
        for shard in self.router.shards() {
            let Some(replica) = shard.open_leader() else { continue };
            let id = shard.id();
            led.push(id);

            let reporter = reporters.entry(id).or_insert_with(|| Some(Reporter::default()));
            if reporter.as_mut().is_some_and(|reporter| reporter.poll(&replica, meta_term)) {
                jobs.push(QuotaJob::Report(id));
            }
            jobs.extend(shard.has_recount_work().then_some(QuotaJob::Recount(id)));
        }
        reporters.retain(|id, reporter| reporter.is_none() || led.binary_search(id).is_ok());
        jobs
    }

    /// Runs `job` until it has no more work, or until a step fails.
    pub(in crate::router) async fn run(&self, job: QuotaJob, node: &Node) -> Result<()> {
        match job {
            QuotaJob::Recount(id) => {
                let shard = self.router.shard_of_id(id)?;
                while self.recount_steps.run(node, recount_step(shard)).await? {}
            }
            QuotaJob::Report(shard) => {
                let mut reporter =
                    self.reporters.lock().insert(shard, None).flatten().unwrap_or_default();
                let result = self.report(shard, &mut reporter, node).await;
                self.reporters.lock().insert(shard, Some(reporter));
                result?;
            }
            QuotaJob::Coordinate => coordinate(self.router, node).await,
        }
        Ok(())
    }

    async fn report(&self, id: ShardId, reporter: &mut Reporter, node: &Node) -> Result<()> {
        let shard = self.router.shard_of_id(id)?;
        while let Some(replica) = shard.open_leader() {
            let _permit = self.reports.acquire().await;
            let started = Instant::now();
            if !reporter.poll(&replica, node.meta_term())
                || !reporter.send(node, &replica, self.router.slices().count).await?
            {
                break;
            }

            // The permit includes the pause, so the scan rate does not grow with the number of shards.
            sleep(started.elapsed() * 3).await;
        }
        Ok(())
    }
}

async fn recount_step(shard: &Shard) -> Result<StepResult> {
    if !shard.has_recount_work() {
        return Ok(StepResult::Idle);
    }
    shard.recount_step().await.map(|()| StepResult::Advanced)
}
