//! Finds and paces the background jobs of the quotas. `router/catalogs` runs them.

use std::collections::BTreeMap;

use futures::FutureExt as _;
use kvstore_core::cluster::{ClusterState, QuotaCatalog};
use kvstore_core::error::Result;
use kvstore_core::telemetry::Metrics;
use kvstore_core::types::ShardId;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::coordinator::coordinate;
use super::reporter::Reporter;
use crate::node::Node;
use crate::router::Router;
use crate::router::catalogs::{Jobs, Pacer, StepResult, align};
use crate::shard::Shard;

/// Maximum number of recount steps, and of reports, that one node runs at a time.
const RECOUNT_STEPS_MAX: usize = 4;
const REPORTS_MAX: usize = 8;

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

    /// Starts the jobs that have work to do. Performs no I/O.
    pub(in crate::router) fn start_jobs(
        &'a self,
        jobs: &mut Jobs<'a>,
        node: &'a Node,
        state: &ClusterState,
    ) {
        for shard in self.router.misaligned_shards(state.quotas()) {
            jobs.start("align quotas", Some(shard), align::<QuotaCatalog>(shard, node));
        }
        if state.quotas().is_unused() {
            return;
        }

        if node.watchlist().is_some_and(|watchlist| watchlist.has_work()) {
            jobs.start("coordinate quotas", None, coordinate(self.router, node).map(Ok));
        }

        let meta_term = node.meta_term();
        let mut led = Vec::new();
        let mut reporters = self.reporters.lock();
        for shard in self.router.shards() {
            let Some(replica) = shard.open_leader() else { continue };
            led.push(shard.id());

            let reporter = reporters.entry(shard.id()).or_insert_with(|| Some(Reporter::default()));
            if reporter.as_mut().is_some_and(|reporter| reporter.poll(&replica, meta_term)) {
                jobs.start("report usage", Some(shard), self.report(shard, node));
            }
            if shard.has_recount_work() {
                jobs.start("recount", Some(shard), self.recount(shard, node));
            }
        }
        reporters.retain(|id, reporter| reporter.is_none() || led.binary_search(id).is_ok());
    }

    async fn recount(&self, shard: &Shard, node: &Node) -> Result<()> {
        while self.recount_steps.run(node, recount_step(shard)).await? {}
        Ok(())
    }

    async fn report(&self, shard: &Shard, node: &Node) -> Result<()> {
        let mut reporter =
            self.reporters.lock().insert(shard.id(), None).flatten().unwrap_or_default();
        let result = self.send_reports(shard, &mut reporter, node).await;
        self.reporters.lock().insert(shard.id(), Some(reporter));
        result
    }

    async fn send_reports(
        &self,
        shard: &Shard,
        reporter: &mut Reporter,
        node: &Node,
    ) -> Result<()> {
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
