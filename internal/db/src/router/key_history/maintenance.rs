//! Finds and paces the background jobs of the key history. `router/catalogs.rs` runs them.

use std::time::Duration;

use parking_lot::Mutex;
use prometheus::IntGauge;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::backfills::Backfills;
use super::sweeps::{SweepStep, Sweeps};
use crate::cluster::{ClusterState, ClusterStateHistoryExt as _, HistoryCatalog};
use crate::command::KeyHistoryCommand;
use crate::error::{Error, Reason, Result};
use crate::node::Node;
use crate::prelude::*;
use crate::raft::blocking::offload;
use crate::router::Router;
use crate::router::catalogs::{STEP_TIMEOUT, bounded};
use crate::shard::Shard;
use crate::shard::key_history::maintenance::HistoryStatus;
use crate::telemetry::Metrics;
use crate::types::ShardId;

/// Maximum number of backfill steps, and of sweep steps, that one node runs at a time.
const BACKFILL_STEPS_MAX: usize = 4;
const SWEEP_STEPS_MAX: usize = 2;

/// After a step that found nothing, a sweep pauses this many times as long as the step took.
const SEARCH_PAUSE_FACTOR: u32 = 19;

/// Interval between updates of the size metric.
const SIZE_INTERVAL: Duration = Duration::from_secs(10);

/// A background job of the key history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::router) enum HistoryJob {
    /// Makes the catalogs of the shard and of the cluster agree.
    Catalog(ShardId),
    Backfill(ShardId),
    Sweep(ShardId),
    /// Records this node's finished backfills in the cluster state.
    Report,
    /// Updates the size metric.
    Measure,
}

/// The state of one node's history jobs.
pub(in crate::router) struct HistoryMaintenance<'a> {
    router: &'a Router,
    metrics: &'a Metrics,
    backfills: Backfills,
    backfill_steps: Semaphore,
    sweeps: Sweeps,
    sweep_steps: Semaphore,
    size: IntGauge,
    /// The catalog generation and the time of the last update of `size`.
    measured: Mutex<(u64, Instant)>,
}

impl<'a> HistoryMaintenance<'a> {
    pub(in crate::router) fn new(router: &'a Router, metrics: &'a Metrics) -> Self {
        let help = "Estimated size of the key history in this node's replicas";
        let size = IntGauge::new("kvstore_key_history_bytes", help).expect("the name is valid");
        // This fails only if simulated nodes share a registry.
        let _ = metrics.register(Box::new(size.clone()));

        Self {
            router,
            metrics,
            backfills: Backfills::default(),
            backfill_steps: Semaphore::new(BACKFILL_STEPS_MAX),
            sweeps: Sweeps::default(),
            sweep_steps: Semaphore::new(SWEEP_STEPS_MAX),
            size,
            measured: Mutex::new((0, Instant::now())),
        }
    }

    /// Returns the jobs that have work to do. Performs no I/O.
    pub(in crate::router) fn due_jobs(&self, state: &ClusterState) -> Vec<HistoryJob> {
        let catalog = state.key_history();
        let differing =
            self.router.live_shards().filter(|it| leads_with_other_catalog(it, catalog));
        let mut jobs: Vec<_> = differing.map(|shard| HistoryJob::Catalog(shard.id())).collect();
        if catalog.is_unused() {
            return jobs;
        }

        let mut led = Vec::new();
        for shard in self.router.shards().iter().filter(|shard| shard.open_leader().is_some()) {
            let id = shard.id();
            led.push(id);
            jobs.extend(self.backfills.next(shard, state).map(|_| HistoryJob::Backfill(id)));
            jobs.extend(self.sweeps.is_due(shard).then_some(HistoryJob::Sweep(id)));
        }
        self.backfills.prune(state);
        self.sweeps.prune(state, &led);

        if !self.backfills.unreported(state).is_empty() {
            jobs.push(HistoryJob::Report);
        }

        let (generation, measured_at) = *self.measured.lock();
        if catalog.policies.is_empty() {
            self.size.set(0);
        } else if generation != catalog.generation || measured_at.elapsed() >= SIZE_INTERVAL {
            *self.measured.lock() = (catalog.generation, Instant::now());
            jobs.push(HistoryJob::Measure);
        }
        jobs
    }

    /// Runs `job` until it has no more work, or until a step fails.
    pub(in crate::router) async fn run(&self, job: HistoryJob, node: &Node) {
        let result = match job {
            HistoryJob::Catalog(shard) => bounded(self.align_catalogs(shard, node)).await,
            HistoryJob::Backfill(shard) => self.backfill(shard, node).await,
            HistoryJob::Sweep(shard) => self.sweep(shard, node).await,
            HistoryJob::Report => self.backfills.report(node).await,
            HistoryJob::Measure => self.measure().await,
        };
        if let Err(error) = result {
            logging::debug!(?job, %error, "history maintenance failed; will retry");
        }
    }

    async fn align_catalogs(&self, id: ShardId, node: &Node) -> Result<()> {
        let shard = self.router.shard_of_id(id)?;
        let state = node.meta().state().filter(|state| state.check_key_history().is_ok());
        let Some((state, replica)) = state.zip(shard.route().local_replica()) else {
            return Ok(());
        };
        let own = replica.state().key_history().unwrap_or_default();
        let catalog = state.key_history();

        // Usually this node's copy of the cluster state only lags, and the transition changes nothing.
        if own.generation > catalog.generation {
            let adopt = |state: &mut ClusterState| {
                state.adopt_history(&own);
                Ok(())
            };
            return node.meta().change(adopt).await;
        }

        // A serving shard lacks a ready policy if it was recovered from an outdated replica.
        if shard.open_leader().is_some() {
            let missing = catalog.policies.iter().filter(|policy| own.get(policy.id).is_none());
            for policy in missing.filter(|policy| policy.is_ready()) {
                self.backfills.start(id, policy.id);
            }
        }

        let command = KeyHistoryCommand::SetCatalog(catalog.clone());
        shard.propose_command(command.into())?.await.map(drop)
    }

    async fn backfill(&self, id: ShardId, node: &Node) -> Result<()> {
        let shard = self.router.shard_of_id(id)?;
        loop {
            let permit = self.backfill_steps.acquire().await;
            let started = Instant::now();
            if !bounded(self.backfills.step(shard, node)).await? {
                return Ok(());
            }

            drop(permit);
            self.yield_to_clients(node, started).await;
        }
    }

    async fn sweep(&self, id: ShardId, node: &Node) -> Result<()> {
        let shard = self.router.shard_of_id(id)?;
        loop {
            // The permit includes the pause, so the rate does not grow with the number of shards.
            let _permit = self.sweep_steps.acquire().await;
            let started = Instant::now();

            match bounded(self.sweeps.step(shard, node)).await? {
                SweepStep::NotDue => return Ok(()),
                SweepStep::Trimmed => self.yield_to_clients(node, started).await,
                SweepStep::OnlyRead => {
                    sleep(STEP_TIMEOUT.min(started.elapsed() * SEARCH_PAUSE_FACTOR)).await;
                }
            }
        }
    }

    /// Pauses for as long as the step took, which leaves half of the shard's time to clients.
    async fn yield_to_clients(&self, node: &Node, step_started: Instant) {
        if node.has_active_clients(self.metrics) {
            sleep(step_started.elapsed()).await;
        }
    }

    async fn measure(&self) -> Result<()> {
        let replicas: Vec<_> =
            self.router.live_shards().filter_map(|it| it.route().local_replica()).collect();
        let total = move || -> Result<u64> {
            replicas.iter().map(|it| Ok(HistoryStatus::of(it)?.sizes.iter().sum::<u64>())).sum()
        };

        let bytes = offload(total).await;
        let bytes = bytes.map_err(|error| Error::new(Reason::Internal, error.to_string()))??;
        self.size.set(bytes.try_into().unwrap_or(i64::MAX));
        Ok(())
    }
}

/// True if this node leads `shard`, whose catalog differs from the cluster's `catalog`.
fn leads_with_other_catalog(shard: &Shard, catalog: &HistoryCatalog) -> bool {
    shard.route().local_replica().is_some_and(|replica| {
        let own = replica.state().key_history();
        let agrees = own.map_or(catalog.is_unused(), |own| *own == *catalog);
        !agrees && replica.is_leader()
    })
}
