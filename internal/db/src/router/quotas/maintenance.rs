//! Finds and paces the background jobs of the quotas. `router/catalogs.rs` runs them.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::coordinator::coordinate;
use super::reporter::Reporter;
use crate::cluster::{
    Capability, ClusterState, ClusterStateQuotasExt as _, QuotaCatalog, VersionGate as _,
};
use crate::command::QuotaCommand;
use crate::error::Result;
use crate::node::Node;
use crate::prelude::*;
use crate::router::Router;
use crate::router::catalogs::bounded;
use crate::shard::Shard;
use crate::telemetry::Metrics;
use crate::types::ShardId;

/// Maximum number of recount steps, and of reports, that one node runs at a time.
const RECOUNT_STEPS_MAX: usize = 4;
const REPORTS_MAX: usize = 8;

/// A background job of the quotas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::router) enum QuotaJob {
    /// Makes the catalogs of the shard and of the cluster agree.
    Catalog(ShardId),
    Recount(ShardId),
    Report(ShardId),
    Coordinate,
}

/// The state of one node's quota jobs.
pub(in crate::router) struct QuotaMaintenance<'a> {
    router: &'a Router,
    metrics: &'a Metrics,
    recount_steps: Semaphore,
    reports: Semaphore,
    /// The reporter of each shard that this node leads, or `None` while its job runs.
    reporters: Mutex<BTreeMap<ShardId, Option<Reporter>>>,
}

impl<'a> QuotaMaintenance<'a> {
    pub(in crate::router) fn new(router: &'a Router, metrics: &'a Metrics) -> Self {
        Self {
            router,
            metrics,
            recount_steps: Semaphore::new(RECOUNT_STEPS_MAX),
            reports: Semaphore::new(REPORTS_MAX),
            reporters: Mutex::default(),
        }
    }

    /// Returns the jobs that have work to do. Performs no I/O.
    pub(in crate::router) fn due_jobs(&self, node: &Node, state: &ClusterState) -> Vec<QuotaJob> {
        let catalog = state.quotas();
        let differing =
            self.router.live_shards().filter(|it| leads_with_other_catalog(it, catalog));
        let mut jobs: Vec<_> = differing.map(|shard| QuotaJob::Catalog(shard.id())).collect();
        if catalog.is_unused() {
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
    pub(in crate::router) async fn run(&self, job: QuotaJob, node: &Node) {
        let result = match job {
            QuotaJob::Catalog(shard) => bounded(self.align_catalogs(shard, node)).await,
            QuotaJob::Recount(shard) => self.recount(shard, node).await,
            QuotaJob::Report(shard) => {
                let mut reporter =
                    self.reporters.lock().insert(shard, None).flatten().unwrap_or_default();
                let result = self.report(shard, &mut reporter, node).await;
                self.reporters.lock().insert(shard, Some(reporter));
                result
            }
            QuotaJob::Coordinate => return coordinate(self.router, node).await,
        };
        if let Err(error) = result {
            logging::debug!(?job, %error, "quota maintenance failed; will retry");
        }
    }

    async fn align_catalogs(&self, id: ShardId, node: &Node) -> Result<()> {
        let shard = self.router.shard_of_id(id)?;
        let state = node.meta().state().filter(|state| state.has_capability(Capability::Quotas));
        let Some((state, replica)) = state.zip(shard.route().local_replica()) else {
            return Ok(());
        };
        let catalog = state.quotas();

        // Usually this node's copy of the cluster state only lags, and the transition changes nothing.
        let own = replica.state().quotas();
        if let Some(own) = own.filter(|own| own.catalog.generation > catalog.generation) {
            let adopt = |state: &mut ClusterState| {
                state.adopt_quotas(&own.catalog);
                Ok(())
            };
            return node.meta().change(adopt).await;
        }

        shard.propose_command(QuotaCommand::SetCatalog(catalog.clone()).into())?.await.map(drop)
    }

    async fn recount(&self, id: ShardId, node: &Node) -> Result<()> {
        let shard = self.router.shard_of_id(id)?;
        while shard.has_recount_work() {
            let permit = self.recount_steps.acquire().await;
            let started = Instant::now();
            bounded(shard.recount_step()).await?;
            drop(permit);

            // This leaves half of the shard's time to clients.
            if node.has_active_clients(self.metrics) {
                sleep(started.elapsed()).await;
            }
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

/// True if this node leads `shard`, whose catalog differs from the cluster's `catalog`.
fn leads_with_other_catalog(shard: &Shard, catalog: &QuotaCatalog) -> bool {
    shard.route().local_replica().is_some_and(|replica| {
        let own = replica.state().quotas().map_or(0, |own| own.catalog.generation);
        own != catalog.generation && replica.is_leader()
    })
}
