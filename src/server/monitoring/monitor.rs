//! Samples this node every [`SAMPLE_INTERVAL`] to evaluate its alarms and measure its load. The
//! observer (`admin::observe`), the health check and the metrics report the latest sample.
//! Each sample is also appended to the metrics history (`admin::inspect`).
//!
//! Sampling runs on a blocking thread, because it queries the file system.

mod alarm_events;
mod disk;
mod feeds;
mod leaderless;
mod leases;
mod links;
mod node_health;
mod progress;
mod quotas;
mod recorder;
mod resharding;
mod shards;
mod skew;
mod stalls;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvstore_api::connections::tls::Tls;
use kvstore_config::Config;
use kvstore_core::cluster::NodeName;
use kvstore_core::telemetry::alarms::{AlarmSignals, ScheduledBackups, Trend};
use kvstore_core::telemetry::registration::int_gauges;
use kvstore_core::telemetry::{
    Alarms, ComponentHealth, Counts, Handles, Health, Metrics, Observation, RecentRates, Status,
    resident_memory_bytes,
};
use kvstore_db::tasks::spawn_blocking;
use kvstore_net::proto::raft::MetricsSample;
use kvstore_storage::util::fs::Space;
use kvstore_storage::util::time::{Clock as _, SystemClock};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use self::alarm_events::AlarmEvents;
use self::leaderless::LeaderlessGroups;
use self::leases::LeaseSampler;
use self::links::BadLinks;
use self::progress::ProgressTracker;
use self::recorder::{Recorder, follower_lags};
use self::skew::SkewDetector;
use self::stalls::StallMeter;
use super::readiness::lag;
use crate::admin::Observer;
use crate::monitoring::Components;

/// The sampling interval.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// How long a starting node may know no leader without an alarm. Exceeds the usual 30 seconds of DNS
/// caching in Kubernetes.
const STARTUP_GRACE: Duration = Duration::from_secs(45);

/// Number of samples over which rates are computed. The oldest and newest are ten seconds apart.
const RATE_SAMPLES: usize = 6;

/// Adds the observations of a higher layer to the alarms' inputs.
pub type SignalSource = Box<dyn Fn(&mut AlarmSignals) + Send + Sync>;

/// The background task that samples the node and raises its alarms.
pub struct Monitor {
    components: Arc<Components>,
    metrics: Arc<Metrics>,
    tls: Option<Arc<Tls>>,
    secrets: SignalSource,
    disk_reserve: u64,
    is_open: bool,
    started: Instant,
    alarms: Alarms,
    alarm_events: AlarmEvents,
    trend: Trend,
    leaderless: LeaderlessGroups,
    progress: ProgressTracker,
    bad_links: BadLinks,
    skew: SkewDetector,
    leases: LeaseSampler,
    recorder: Recorder,
    stalls: Arc<StallMeter>,
    counts: VecDeque<(Instant, Counts)>,
}

impl Monitor {
    /// Creates a node's monitor, and registers its alarms with `health` and `metrics`.
    pub fn new(
        config: &Config,
        components: &Arc<Components>,
        tls: Option<&Arc<Tls>>,
        secrets: SignalSource,
        health: &Health,
        metrics: &Arc<Metrics>,
    ) -> Self {
        expose_alarms(&components.observer, health, metrics);
        feeds::expose(components.router.clone(), metrics);
        links::expose(Arc::clone(components), metrics);
        node_health::expose(Arc::clone(components), metrics);
        quotas::expose(Arc::clone(components), metrics);
        resharding::expose(Arc::clone(components), metrics);

        Self {
            components: Arc::clone(components),
            metrics: Arc::clone(metrics),
            tls: tls.cloned(),
            secrets,
            disk_reserve: config.storage.disk_free_min,
            is_open: !config.server.address.is_loopback()
                && !config.security.keeps_out()
                && config.cluster.secret.is_empty(),
            started: Instant::now(),
            alarms: Alarms::default(),
            alarm_events: AlarmEvents::default(),
            trend: Trend::default(),
            leaderless: LeaderlessGroups::default(),
            progress: ProgressTracker::default(),
            bad_links: BadLinks::default(),
            skew: SkewDetector::new(components.router.clone()),
            leases: LeaseSampler::new(components.router.clone()),
            recorder: Recorder::default(),
            stalls: Arc::default(),
            counts: VecDeque::new(),
        }
    }

    /// Samples periodically until `stopping` is cancelled.
    pub async fn run(self, stopping: CancellationToken) {
        let stalls = Arc::clone(&self.stalls);
        tokio::select! {
            () = self.sample_until(stopping) => {}
            never = stalls.run() => match never {},
        }
    }

    async fn sample_until(self, stopping: CancellationToken) {
        let mut monitor = self;
        let mut ticks = interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut running = true;
        while running {
            running = stopping.run_until_cancelled(ticks.tick()).await.is_some();
            // A disk failure can stop the node between two samples, so take a final sample to log
            // the alarm for that failure.
            if !running && !monitor.is_read_only() {
                return;
            }

            let look = move || {
                monitor.sample(Instant::now());
                monitor
            };
            monitor = match spawn_blocking(look).await {
                Ok(monitor) => monitor,
                // The panic hook has reported the panic, or the runtime is shutting down.
                Err(_) => return,
            };
        }
    }

    fn is_read_only(&self) -> bool {
        self.components.environment.failure().is_some() || self.components.log().poison.is_some()
    }

    fn sample(&mut self, now: Instant) {
        let syncs = self.components.log().counts.sync_micros.buckets;
        let pace = self.pace(Counts::new(&self.metrics, &syncs), now);
        let disk = self.components.data.as_deref().and_then(disk::usable_space);
        let (signals, leads) = self.alarm_inputs(pace, disk, now);
        let alarms = self.alarms.update(&signals, now);
        if let Some(node) = self.components.node() {
            for event in self.alarm_events.update(&alarms) {
                node.events().record(event);
            }
        }

        self.components.observer.note(Observation { alarms, pace, disk, leads });
        self.record_history(&syncs, disk);
    }

    fn record_history(&mut self, syncs: &[u64], disk: Option<Space>) {
        let ended = SystemClock.steady();
        let Some(load) = self.recorder.sample(&self.metrics, syncs, Instant::now()) else { return };
        let replicas = self.components.node().map_or_default(|node| node.status());
        let sample = MetricsSample {
            apply_lag: replicas.iter().map(lag).max().unwrap_or(0),
            followers: replicas.iter().flat_map(follower_lags).collect(),
            disk_used_bytes: self
                .components
                .data
                .as_ref()
                .map(|data| self.recorder.disk_used(data)),
            disk_free_bytes: disk.map(|disk| disk.available),
            memory_bytes: resident_memory_bytes(),
            stall_seconds: self.stalls.take().as_secs_f64(),
            ..load
        };

        let history = self.components.observer.history();
        history.set_operations(self.recorder.operations());
        history.push(ended, sample);
    }

    /// Records `counts` and returns the rates over the recent samples.
    fn pace(&mut self, counts: Counts, now: Instant) -> RecentRates {
        let first = self.counts.front();
        let pace = first.map(|(then, before)| counts.pace_since(before, now.duration_since(*then)));
        self.counts.push_back((now, counts));
        if self.counts.len() >= RATE_SAMPLES {
            self.counts.pop_front();
        }
        pace.unwrap_or_default()
    }

    /// Returns the inputs for alarm evaluation, and the number of shards that the node leads.
    fn alarm_inputs(
        &mut self,
        pace: RecentRates,
        disk: Option<Space>,
        now: Instant,
    ) -> (AlarmSignals, usize) {
        let reserve = self.disk_reserve;
        let backups = self.components.backups().map(|backups| ScheduledBackups {
            every: Duration::from_secs(backups.every_seconds.into()),
            made: backups.made(),
            trouble: backups.trouble,
        });
        let offsets = self.components.clock_offsets().into_iter();

        let mut signals = AlarmSignals {
            now: SystemClock.now(),
            is_read_only: self.is_read_only(),
            disk,
            disk_reserve: reserve,
            disk_full_in: disk.and_then(|disk| self.trend.note(now, disk.available, reserve)),
            sync_p99: pace.sync_p99,
            backups,
            clock_offsets: offsets.map(|(node, seconds)| (node.0, seconds)).collect(),
            handles: Handles::now(),
            is_open: self.is_open,
            skew: self.skew.sample(now),
            leases: self.leases.sample(now),
            restore_points: self.components.agent.restore_point_lag(),
            other_history: self.components.agent.running_copy(),
            other_cluster: self.components.conflict(),
            secret_mismatches: self.components.secret_mismatches(),
            ..AlarmSignals::default()
        };
        if let Some(tls) = &self.tls {
            tls.describe(&mut signals);
        }
        (self.secrets)(&mut signals);
        feeds::describe(&self.components.router, &mut signals);

        let Some(node) = self.components.node() else { return (signals, 0) };
        signals.damaged = node.corruption.damage();
        signals.disk_rejects_writes = node.settings().room.rejects_writes();
        let Some(state) = node.meta().state().filter(|state| !state.has_gone(node.name())) else {
            return (signals, 0);
        };

        signals.resharding_stall = node.resharding_stall().map(|stall| stall.cause);

        let tenants = node.tenants.tenant_counts();
        signals.filling_tenants = tenants.filling;
        signals.full_tenants = tenants.full;

        let is_up = |name: &NodeName| self.components.is_up(name);
        let leads = shards::describe(&mut signals, node, &state, &is_up);

        // The leaders may not have resolved a restarted node's new address yet. The majority that
        // this node reaches reports the groups that really have no leader.
        let is_starting = now < self.started + STARTUP_GRACE && !self.components.has_been_ready();
        let reached = state.members.keys().filter(|name| is_up(name)).count();
        if is_starting && 2 * reached > state.members.len() {
            signals.leaderless.clear();
        }
        self.leaderless.retain_persistent(&mut signals.leaderless, now);

        let is_severed = |peer: &NodeName| node.health.is_severed_from(peer);
        signals.bad_links = self.bad_links.sample(&node.health.links(), is_severed, now);

        let peers = state.members.keys().filter(|name| *name != node.name() && is_up(name));
        let delivered = peers.map(|peer| (peer.clone(), self.components.delivered_bytes(peer)));
        self.progress.sample(&mut signals, node, delivered.collect(), now);
        (signals, leads)
    }
}

/// Exposes the alarms in the health check and the metrics. Alarms do not affect the health status,
/// because a load balancer would then remove every node for a cluster-wide alarm. The health check
/// needs no authentication, so it shows only alarm names and severities.
fn expose_alarms(observer: &Observer, health: &Health, metrics: &Metrics) {
    let shown = observer.clone();
    health.register(
        "alarms",
        Box::new(move || {
            let observed = shown.newest();
            let up = ComponentHealth::new(Status::Up);
            observed
                .alarms
                .iter()
                .fold(up, |health, alarm| health.detail(alarm.name, alarm.severity.as_str()))
        }),
    );

    let help = "1 while an alarm is raised, otherwise 0, by name and severity";
    let gauges = int_gauges(metrics, "kvstore_alarms", help, &["name", "severity"]);
    let observer = observer.clone();
    metrics.on_scrape(Box::new(move || {
        let observed = observer.newest();
        for (name, severity) in Alarms::names() {
            let is_raised = observed.alarms.iter().any(|alarm| alarm.name == name);
            gauges.with_label_values(&[name, severity.as_str()]).set(is_raised.into());
        }
    }));
}
