//! Finds the background jobs of the key history. `router/catalogs` runs them.

use std::time::Duration;

use parking_lot::Mutex;
use prometheus::IntGauge;
use tokio::time::Instant;

use super::backfills::Backfills;
use super::clocks::{self, ClockFaults, ClockRepair};
use super::sweeps::Sweeps;
use crate::cluster::{ClusterState, ClusterStateHistoryExt as _, HistoryCatalog};
use crate::error::{Error, Reason, Result};
use crate::node::Node;
use crate::prelude::*;
use crate::raft::blocking::offload;
use crate::router::Router;
use crate::router::catalogs::{Pacer, STEP_TIMEOUT, align, bounded};
use crate::shard::key_history::maintenance::HistoryStatus;
use crate::telemetry::Metrics;
use crate::types::ShardId;

/// Maximum number of backfill steps, and of sweep steps, that one node runs at a time.
const BACKFILL_STEPS_MAX: usize = 4;
const SWEEP_STEPS_MAX: usize = 2;

/// Interval between updates of the size metric.
const SIZE_INTERVAL: Duration = Duration::from_secs(10);

/// A background job of the key history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::router) enum HistoryJob {
    /// Makes the catalogs of the shard and of the cluster agree.
    Catalog(ShardId),
    Backfill(ShardId),
    Sweep(ShardId),
    RepairClock(ShardId, ClockRepair),
    /// Applies the changes of the catalog that time brings.
    Update,
    /// Records this node's finished backfills in the cluster state.
    Report,
    /// Updates the size metric.
    Measure,
}

/// The state of one node's history jobs.
pub(in crate::router) struct HistoryMaintenance<'a> {
    router: &'a Router,
    clock_faults: ClockFaults,
    backfills: Backfills,
    backfill_steps: Pacer<'a>,
    sweeps: Sweeps,
    sweep_steps: Pacer<'a>,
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
            clock_faults: ClockFaults::default(),
            backfills: Backfills::default(),
            backfill_steps: Pacer::new(BACKFILL_STEPS_MAX, metrics),
            sweeps: Sweeps::default(),
            sweep_steps: Pacer::new(SWEEP_STEPS_MAX, metrics),
            size,
            measured: Mutex::new((0, Instant::now())),
        }
    }

    /// Returns the jobs that have work to do. Performs no I/O.
    pub(in crate::router) fn due_jobs(&self, node: &Node, state: &ClusterState) -> Vec<HistoryJob> {
        let catalog = state.key_history();
        let differing = self.router.misaligned_shards(catalog);
        let mut jobs: Vec<_> = differing.map(|shard| HistoryJob::Catalog(shard.id())).collect();
        if catalog.is_unused() {
            return jobs;
        }

        node.measure_cluster_time();
        let now = node.cluster_time();

        let mut led = Vec::new();
        for shard in self.router.shards().iter().filter(|shard| shard.open_leader().is_some()) {
            let id = shard.id();
            led.push(id);
            jobs.extend(self.backfills.next(shard, state).map(|_| HistoryJob::Backfill(id)));
            jobs.extend(self.sweeps.is_due(shard).then_some(HistoryJob::Sweep(id)));
            if catalog.uses_clock() {
                let repair = self.clock_faults.due_repair(shard, &catalog.times, now);
                jobs.extend(repair.map(|repair| HistoryJob::RepairClock(id, repair)));
            }
        }
        self.clock_faults.prune(&led);
        self.backfills.prune(state);
        self.sweeps.prune(state, &led);

        // One node is enough, and every layout has a first shard.
        let leads_first = self.router.shards().first().is_some_and(|it| led.contains(&it.id()));
        if leads_first && state.is_history_update_due(now.as_millis()) {
            jobs.push(HistoryJob::Update);
        }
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
    pub(in crate::router) async fn run(&self, job: HistoryJob, node: &Node) -> Result<()> {
        let Some(state) = node.meta().state() else { return Ok(()) };
        let deadline = Instant::now() + STEP_TIMEOUT;

        match job {
            HistoryJob::Catalog(id) => {
                let shard = self.router.shard_of_id(id)?;
                self.backfills.start_missed(shard, &state);
                bounded(align::<HistoryCatalog>(shard, node)).await?;
            }
            HistoryJob::Backfill(id) => {
                let shard = self.router.shard_of_id(id)?;
                while self.backfill_steps.run(node, self.backfills.step(shard, node)).await? {}
            }
            HistoryJob::Sweep(id) => {
                let shard = self.router.shard_of_id(id)?;
                while self.sweep_steps.run(node, self.sweeps.step(shard, node)).await? {}
            }
            HistoryJob::RepairClock(id, repair) => {
                let shard = self.router.shard_of_id(id)?;
                let times = &state.key_history().times;
                clocks::repair(self.router, node, shard, repair, times, deadline).await?;
            }
            HistoryJob::Update => {
                let update = |state: &mut ClusterState| {
                    state.update_history(node.cluster_time().as_millis());
                    Ok(())
                };
                node.meta().change(update).await?;
            }
            HistoryJob::Report => self.backfills.report(self.router, node, deadline).await?,
            HistoryJob::Measure => self.measure().await?,
        }
        Ok(())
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
