//! Finds the background jobs of the key history. `router/catalogs` runs them.

use std::time::Duration;

use kvstore_core::cluster::{ClusterState, HistoryCatalog};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::telemetry::Metrics;
use parking_lot::Mutex;
use prometheus::IntGauge;
use tokio::time::Instant;

use super::backfills::Backfills;
use super::clocks::{self, ClockFaults};
use super::sweeps::Sweeps;
use crate::node::Node;
use crate::raft::blocking::offload;
use crate::router::Router;
use crate::router::catalogs::{Jobs, Pacer, align};
use crate::shard::Shard;
use crate::shard::key_history::maintenance::HistoryStatus;

/// Maximum number of backfill steps, and of sweep steps, that one node runs at a time.
const BACKFILL_STEPS_MAX: usize = 4;
const SWEEP_STEPS_MAX: usize = 2;

/// Interval between updates of the size metric.
const SIZE_INTERVAL: Duration = Duration::from_secs(10);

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

    /// Starts the jobs that have work to do. Performs no I/O.
    pub(in crate::router) fn start_jobs(
        &'a self,
        jobs: &mut Jobs<'a>,
        node: &'a Node,
        state: &ClusterState,
    ) {
        let catalog = state.key_history();
        for shard in self.router.catalogs().misaligned_shards(catalog) {
            self.backfills.start_missed(shard, state);
            jobs.start("align history", Some(shard), align::<HistoryCatalog>(shard, node));
        }

        // The first policy needs the time too.
        node.clock.measure_cluster_time(state.members.len());
        if catalog.is_unused() {
            return;
        }
        let now = node.clock.cluster_time();
        let may_repair_clocks = catalog.uses_clock() && node.clock.undisputed_time().is_ok();

        let mut led = Vec::new();
        for shard in self.router.shards().iter().filter(|shard| shard.open_leader().is_some()) {
            led.push(shard.id());
            if self.backfills.next(shard, state).is_some() {
                jobs.start("backfill", Some(shard), self.backfill(shard, node));
            }
            if self.sweeps.is_due(shard) {
                jobs.start("sweep", Some(shard), self.sweep(shard, node));
            }
            if may_repair_clocks
                && let Some(repair) = self.clock_faults.due_repair(shard, &catalog.times, now)
            {
                let job = clocks::repair(self.router, node, shard, repair, catalog.times.clone());
                jobs.start("repair clock", Some(shard), job);
            }
        }
        self.clock_faults.prune(&led);
        self.backfills.prune(state);
        self.sweeps.prune(state, &led);

        // One node is enough, and every layout has a first shard.
        let leads_first = self.router.shards().first().is_some_and(|it| led.contains(&it.id()));
        if leads_first && state.is_history_update_due(now.as_millis()) {
            let update = move |state: &mut ClusterState| {
                state.update_history(now.as_millis());
                Ok(())
            };
            jobs.start("update history", None, async move { node.meta().change(update).await });
        }
        if !self.backfills.unreported(state).is_empty() {
            jobs.start("report backfills", None, self.backfills.report(self.router, node));
        }

        let (generation, measured_at) = *self.measured.lock();
        if catalog.policies.is_empty() {
            self.size.set(0);
        } else if generation != catalog.generation || measured_at.elapsed() >= SIZE_INTERVAL {
            *self.measured.lock() = (catalog.generation, Instant::now());
            jobs.start("measure history", None, self.measure());
        }
    }

    async fn backfill(&self, shard: &Shard, node: &Node) -> Result<()> {
        while self.backfill_steps.run(node, self.backfills.step(shard, node)).await? {}
        Ok(())
    }

    async fn sweep(&self, shard: &Shard, node: &Node) -> Result<()> {
        while self.sweep_steps.run(node, self.sweeps.step(shard, node)).await? {}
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
