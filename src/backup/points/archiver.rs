//! The task that writes restore points while this node leads the meta group, and its status.
//!
//! The points are written on a dedicated thread, so a target that fails or hangs affects neither
//! clients nor the report of that problem.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kvstore_core::cluster::{ClusterState, ContinuousBackup, TransitionError};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::router::Router;
use kvstore_db::tasks::spawn;
use kvstore_net::proto::admin::{
    self, GetContinuousBackupRequest, GetContinuousBackupResponse, RestorableWindow, RestoreGap,
};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::format::PointName;
use super::index::{PointIndex, Window};
use super::snapshot::Reads;
use super::writer::PointWriter;
use crate::node_target::{on_thread, unusable};
use crate::target::Retries;
use crate::{Agent, BackupTarget};

/// Interval between checks of the settings and the leadership.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The shards often fail over together with the meta group, and a round would pause their first writes.
const FIRST_ROUND_DELAY: Duration = Duration::from_secs(1);

/// Restore points are late after three intervals and this long.
const LATE_SLACK: Duration = Duration::from_secs(30);

/// The delay between two requests for a base doubles from the first value up to the second, because
/// backups may keep failing, or chains may keep breaking.
const BASE_BACKOFF: [Duration; 2] = [Duration::from_secs(2), Duration::from_mins(5)];

/// How long a status request waits for a quorum, and then for the target.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// A listing of the points is reused for this many times its duration.
const LISTING_REUSE: u32 = 20;

/// Maximum number of windows in a status.
const WINDOWS_MAX: usize = 100;

/// Maximum number of manifests that a status reads concurrently.
const MANIFEST_READS_MAX: usize = 8;

/// The background task of continuous backup.
#[derive(Clone)]
pub struct Archiver {
    pub agent: Agent,
    pub router: Router,
    /// False if `kvstore.watch.history-time` is 0.
    pub has_change_log: bool,
    /// The host and data directory, which distinguish this node from a copy of it.
    pub location: String,
}

/// What a node knows about continuous backup.
#[derive(Default)]
pub(crate) struct ArchiverState {
    lacks_change_log: AtomicBool,
    /// Set while this node writes the points.
    progress: Mutex<Option<ArchiverProgress>>,
    /// The last point of this node's [`PointWriter`], which is set only after it has been stored.
    pub(super) head: Mutex<Option<PointName>>,
    /// The requests for an immediate round. The response is true if all changes are restorable.
    pub(super) flushes: Mutex<Vec<oneshot::Sender<bool>>>,
    pub(super) flush_requested: Notify,
    /// Cancelled later than the node's other tasks, so that the last writes are archived.
    pub(super) stopping: CancellationToken,
    /// Locked while the target is listed.
    listing: Arc<tokio::sync::Mutex<Option<WindowListing>>>,
}

#[derive(Clone)]
struct WindowListing {
    valid_until: Instant,
    windows: Vec<RestorableWindow>,
    gaps: Vec<RestoreGap>,
    /// The times of the restorable points, in ascending order.
    times_ms: Arc<[u64]>,
}

struct ArchiverProgress {
    /// When all changes were last known to be restorable, or when this node took over.
    covered_at: Instant,
    /// Why the last round made nothing restorable.
    problem: Option<String>,
    /// True if the only problem is that the chain has no base yet.
    awaits_base: bool,
    /// When a running copy of this cluster was last seen in the target, and its node.
    running_copy: Option<(Instant, String)>,
}

/// Spaces out the requests for a base.
struct BaseBackoff {
    requested_at: Option<Instant>,
    delay: Duration,
}

impl Archiver {
    /// Runs until [`Agent::stop_archiver`] is called.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let stopping = &self.agent.archiver().stopping;
            self.agent.archiver().lacks_change_log.store(!self.has_change_log, Ordering::Relaxed);
            tokio::join!(
                self.lead(stopping),
                stopping.run_until_cancelled(self.publish_problems())
            );
        })
    }

    /// Archives whenever this node is responsible.
    async fn lead(&self, stopping: &CancellationToken) {
        let progress = &self.agent.archiver().progress;
        while stopping.run_until_cancelled(sleep(POLL_INTERVAL)).await.is_some() {
            if self.agent.led_settings().is_none() {
                continue;
            }
            tracing::info!("this node starts writing restore points");
            let covered_at = Instant::now();
            *progress.lock() = Some(ArchiverProgress {
                covered_at,
                problem: None,
                awaits_base: false,
                running_copy: None,
            });

            let archiver = self.clone();
            let stopping = stopping.clone();
            let reads = Reads {
                agent: self.agent.clone(),
                router: self.router.clone(),
                runtime: Some(Handle::current()),
            };
            // Cancel within the thread, so that a shutdown waits until it has released the node.
            let work = move || async move {
                stopping.run_until_cancelled(Box::pin(archiver.archive(reads))).await;
                Ok(())
            };
            if let Err(error) = on_thread("archiver", work).await {
                tracing::error!(%error, "continuous backup has stopped, and will restart");
            }
            *progress.lock() = None;
            tracing::info!("this node stops writing restore points");
        }
    }

    /// Runs a round in each interval, until this node is no longer responsible.
    async fn archive(&self, reads: Reads) {
        let mut writer = None;
        let mut backoff = BaseBackoff { requested_at: None, delay: BASE_BACKOFF[0] };
        let mut last_round = None::<Instant>;
        let first_round = Instant::now() + FIRST_ROUND_DELAY;

        while let Some(settings) = self.agent.led_settings() {
            let next_round = last_round.map_or(first_round, |at| at + settings.interval());
            let wait = next_round.saturating_duration_since(Instant::now());
            let flushes = std::mem::take(&mut *self.agent.archiver().flushes.lock());
            if flushes.is_empty() && !wait.is_zero() {
                let requested = self.agent.archiver().flush_requested.notified();
                let _ = timeout(wait.min(POLL_INTERVAL), requested).await;
                continue;
            }

            let started = *last_round.insert(Instant::now());
            let result = self.round(&mut writer, &reads, settings.interval()).await;
            self.record(started, result.as_ref().map(|writer| &**writer));

            if !flushes.is_empty() {
                let is_restorable = result.is_ok_and(|writer| writer.is_restorable());
                for flush in flushes {
                    // The request may have timed out.
                    let _ = flush.send(is_restorable);
                }
            } else if result.is_ok_and(|writer| writer.needs_base())
                && let Err(error) = self.request_base(&mut backoff).await
            {
                tracing::debug!(%error, "cannot request a backup for the restore points");
            }
        }
    }

    async fn round<'w>(
        &self,
        writer: &'w mut Option<PointWriter>,
        reads: &Reads,
        interval: Duration,
    ) -> Result<&'w mut PointWriter> {
        let writer = match writer {
            Some(writer) => writer,
            unopened => {
                let target = self.agent.target_settings()?.open_for_writing(Retries::Full).await?;
                let clock = Arc::new(SystemClock);
                unopened.insert(PointWriter::new(reads.clone(), target, clock, &self.location)?)
            }
        };

        let result = match writer.begin().await {
            Ok(Some(round)) => writer.finish(&round, interval).await.map(drop),
            result => result.map(drop),
        };
        result.inspect_err(|error| writer.delay_cause = Some(error.message().to_owned()))?;
        Ok(writer)
    }

    /// Records the result of the round that began at `started`.
    fn record(&self, started: Instant, result: Result<&PointWriter, &Error>) {
        let mut progress = self.agent.archiver().progress.lock();
        let Some(progress) = progress.as_mut() else { return };
        let was_failing = progress.problem.is_some() && !progress.awaits_base;

        if let Ok(writer) = result {
            progress.running_copy.clone_from(&writer.detector.running_copy);
        }
        progress.awaits_base = result.is_ok_and(|writer| !writer.is_restorable());
        progress.problem = match result {
            Ok(writer) if writer.is_restorable() => {
                progress.covered_at = started;
                None
            }
            Ok(writer) => Some(writer.discontinuity().map_or_else(
                || "no backup has completed for the restore points".to_owned(),
                |cause| format!("a new backup is needed, because {cause}"),
            )),
            Err(error) => {
                if !was_failing {
                    tracing::warn!(%error, "cannot write a restore point; will retry");
                }
                Some(error.message().to_owned())
            }
        };
    }

    /// Starts a backup job, unless one is running or the last request was too recent.
    async fn request_base(&self, backoff: &mut BaseBackoff) -> Result<()> {
        let node = Arc::clone(self.agent.node()?);
        let is_running = node.meta().state().is_none_or(|it| it.backup_jobs().running.is_some());
        let elapsed = backoff.requested_at.map_or(Duration::MAX, |at| at.elapsed());
        if is_running || elapsed < backoff.delay {
            return Ok(());
        }

        let [first, longest] = BASE_BACKOFF;
        backoff.delay = if elapsed > 2 * longest { first } else { longest.min(2 * backoff.delay) };
        backoff.requested_at = Some(Instant::now());

        let start = |_| async move {
            let now_ms = SystemClock.now().as_millis();
            node.meta().change(|state| Ok(state.start_backup(node.name(), true, now_ms))).await
        };
        crate::source::at_node(&self.agent, start).await.map(drop)
    }

    /// Copies the lag to the cluster state when it begins or ends, so that every node can report it.
    async fn publish_problems(&self) {
        loop {
            sleep(POLL_INTERVAL).await;
            let Some(settings) = self.agent.led_settings() else { continue };
            let lag = self.agent.restore_point_lag();
            if lag.is_some() == settings.error.is_some() {
                continue;
            }

            let Ok(node) = self.agent.node() else { continue };
            let publish = |state: &mut ClusterState| {
                state.set_archiver_error(lag.as_deref());
                Ok(())
            };
            if let Err(error) = node.meta().change(publish).await {
                tracing::debug!(%error, "cannot publish the status of continuous backup");
            }
        }
    }
}

impl Agent {
    /// Returns the settings if continuous backup is enabled and this node leads the meta group.
    pub(super) fn led_settings(&self) -> Option<ContinuousBackup> {
        let meta = self.node().ok()?.meta();
        meta.state()?.continuous_backup().filter(|_| meta.is_led_here()).cloned()
    }

    /// Returns the anchor for a backup that this node is about to begin.
    ///
    /// The writer adopts a backup only if the anchor is on its branch. The newest point in the target
    /// may be on an abandoned one, for example while this node's clock is behind the former leader's.
    pub(crate) async fn choose_anchor(
        &self,
        target: &BackupTarget,
        now_ms: u64,
    ) -> Result<Option<PointName>> {
        let head = *self.archiver().head.lock();
        match head {
            Some(head) => Ok(Some(head)),
            None => {
                Ok(PointIndex::of_cluster(target, self.node()?.cluster()).await?.newest(now_ms))
            }
        }
    }

    /// Lists this cluster's windows. One listing runs at a time, and outlives its request.
    async fn windows(&self) -> Result<WindowListing> {
        let mut cached = Arc::clone(&self.archiver().listing).lock_owned().await;
        if let Some(listing) = cached.as_ref().filter(|it| Instant::now() < it.valid_until) {
            return Ok(listing.clone());
        }

        let settings = self.target_settings()?;
        let cluster = self.node()?.cluster();
        let list = move || async move {
            let started = Instant::now();
            let target = settings.open(Retries::Brief).await?;
            let index = PointIndex::of_cluster(&target, cluster).await?;
            let all = index.windows();
            let newest = &all[all.len().saturating_sub(WINDOWS_MAX)..];
            let gaps = describe_gaps(&target, &index, newest).await?;

            let windows = newest.iter().map(|window| RestorableWindow {
                first_ms: window.first_ms,
                last_ms: window.last_ms,
                points: window.points,
            });
            let valid_until = Instant::now() + started.elapsed() * LISTING_REUSE;
            let times_ms = index.restorable.iter().map(|point| point.time_ms).collect();
            let listing = WindowListing { valid_until, windows: windows.collect(), gaps, times_ms };
            Ok(cached.insert(listing).clone())
        };
        let listing = spawn(on_thread("restore-points", list)).await;
        listing.unwrap_or_else(|_| Err(Error::new(Reason::NotServing, "the node is stopping")))
    }

    /// Enables, changes or disables continuous backup. Calls `authorize` just before the change,
    /// because the checks can take seconds. `check` gets the states before and after the change.
    pub async fn set_continuous_backup(
        &self,
        settings: Option<admin::ContinuousBackup>,
        authorize: impl FnOnce() -> Result<()>,
        check: &(dyn Fn(&ClusterState, &ClusterState) -> Result<(), TransitionError> + Sync),
    ) -> Result<()> {
        let meta = self.node()?.meta();
        let change = |state: &mut ClusterState| {
            let Some(settings) = settings else {
                state.disable_continuous_backup();
                return Ok(());
            };
            state.enable_continuous_backup(settings.retention_seconds, settings.interval_seconds)
        };

        if settings.is_some() {
            if self.archiver().lacks_change_log.load(Ordering::Relaxed) {
                return Err(unusable(
                    "continuous backup reads the change log, but kvstore.watch.history-time is 0; remove that setting on every node",
                ));
            }
            meta.change(|state| change(&mut state.clone())).await?;
            self.check_target().await?;
        }
        authorize()?;
        meta.change(|state| {
            let before = state.clone();
            change(state)?;
            check(&before, state)
        })
        .await
    }

    /// Returns the settings of continuous backup and, unless `settings_only`, the restorable windows.
    pub async fn continuous_backup(
        &self,
        request: GetContinuousBackupRequest,
    ) -> Result<GetContinuousBackupResponse> {
        let meta = self.node()?.meta();
        // Catch up, so that a client sees the change that it has just made through another node.
        let _ = timeout(STATUS_TIMEOUT, meta.confirmed()).await;
        let state =
            meta.state().ok_or_else(|| Error::new(Reason::NotServing, "the node is starting"))?;

        let mut response = GetContinuousBackupResponse::default();
        if let Some(current) = state.continuous_backup() {
            let settings = response.settings.insert(admin::ContinuousBackup::default());
            settings.retention_seconds = current.retention_seconds;
            settings.interval_seconds = current.interval_seconds;
            response.archiver_error = current.error.clone().unwrap_or_default();
        }
        if request.settings_only || self.target_settings()?.url.is_none() {
            return Ok(response);
        }

        match timeout(STATUS_TIMEOUT, self.windows()).await {
            Ok(Ok(listing)) => {
                let before = listing.times_ms.iter().rfind(|time_ms| **time_ms < request.before_ms);
                response.point_before_ms = before.copied().unwrap_or_default();
                response.windows = listing.windows;
                response.gaps = listing.gaps;
            }
            Ok(Err(error)) => error.message().clone_into(&mut response.target_error),
            Err(_) => {
                "the restore points are still being listed".clone_into(&mut response.target_error);
            }
        }
        Ok(response)
    }

    /// Returns the time since all changes were last restorable, if this node writes the points.
    pub fn restore_point_age(&self) -> Option<Duration> {
        self.led_settings()?;
        Some(self.archiver().progress.lock().as_ref()?.covered_at.elapsed())
    }

    /// Describes the problem if this node writes the restore points, and they are late.
    pub fn restore_point_lag(&self) -> Option<String> {
        let settings = self.led_settings()?;
        let has_job = self.node().ok()?.meta().state()?.backup_jobs().running.is_some();
        let progress = self.archiver().progress.lock();
        let progress = progress.as_ref()?;

        // A backup of a large cluster takes long, and has alarms of its own.
        let is_excused = progress.awaits_base && has_job;
        let is_late = progress.covered_at.elapsed() > 3 * settings.interval() + LATE_SLACK;
        let problem = progress.problem.as_deref().unwrap_or("the target or the export is slow");
        (is_late && !is_excused).then(|| format!("recent changes cannot be restored: {problem}"))
    }

    /// Describes the copy of this cluster that has recently written to the same target, if any.
    pub fn running_copy(&self) -> Option<String> {
        let settings = self.led_settings()?;
        let (seen_at, origin) = self.archiver().progress.lock().as_ref()?.running_copy.clone()?;

        let is_recent = seen_at.elapsed() <= 3 * settings.interval() + LATE_SLACK;
        is_recent.then(|| format!("{origin} has this cluster's id but other data, and writes restore points to the same target"))
    }

    /// Ends [`Archiver::run`].
    pub fn stop_archiver(&self) {
        self.archiver().stopping.cancel();
    }
}

/// Returns the gaps between `windows`, which may overlap after a clock was set back.
async fn describe_gaps(
    target: &BackupTarget,
    index: &PointIndex,
    windows: &[Window],
) -> Result<Vec<RestoreGap>> {
    let mut covered_ms = None;
    let mut gaps = Vec::new();
    for window in windows {
        if let Some(from_ms) = covered_ms.filter(|covered_ms| *covered_ms < window.first_ms) {
            gaps.push(async move {
                let gap = RestoreGap {
                    from_ms,
                    until_ms: window.first_ms,
                    cause: index.gap_cause(target, *window).await?.unwrap_or_default(),
                };
                Ok(gap)
            });
        }
        covered_ms = covered_ms.max(Some(window.last_ms));
    }
    stream::iter(gaps).buffered(MANIFEST_READS_MAX).try_collect().await
}
