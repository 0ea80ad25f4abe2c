//! Runs the backups to `kvstore.backup.url`, scheduled and manual, and prunes this cluster's old ones.
//!
//! The schedule, the running job and the last failure are in the replicated cluster state. The meta
//! group's leader starts a job when a backup is due, and `job` starts one on request. A job stays
//! on its node during elections. The node runs the job again after a restart, and the leader takes
//! the job over if the node is unreachable or degraded. Two attempts may then overlap and create one
//! extra backup, which is safe (`claim`).
//!
//!
//! Only a regular backup prunes, and only the backups that a schedule made. A backup that starts out of
//! turn often follows a mistake, such as a range delete, whose only remedy is in the older backups.
//!
//! If a backup runs past further scheduled times, the backups due at those times are skipped.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::{
    BackupJob, BackupPlan, ClusterState, CompletedBackup, ContinuousBackup,
};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::node::Node;
use kvstore_storage::util::time::{Clock as _, SystemClock, Timestamp};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::agent::Agent;
use super::create::{Consistency, create_from};
use super::node_target::{TargetSettings, on_thread};
use super::points::Base;
use super::prepared::list;
use super::prune::{PruneSummary, Retention, prune_cluster};
use super::source::{Source, Trigger};
use super::target::Retries;
use super::{BackupError, BackupManifest, BackupTarget, Progress as _};

/// Interval between checks of the schedule.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The delay before a failed scheduled backup is retried.
const RETRY_AFTER: Duration = Duration::from_mins(5);

/// The delay before a prune that a running backup has postponed is repeated. Waiting for the next
/// scheduled prune is not enough, because another cluster's backup may overlap every one of them.
const PRUNE_RETRY_AFTER: Duration = Duration::from_secs(45);

/// How long the node of a job must be unreachable or degraded before the leader takes over.
const TAKE_OVER_AFTER: Duration = Duration::from_secs(10);

/// The background task that runs this node's backups.
pub struct Scheduler {
    /// The node's backup agent.
    pub agent: Agent,
    /// The name of the node's storage engine.
    pub engine: String,
    /// The backup target: `kvstore.backup.url`.
    pub place: Option<String>,
    /// The encryption key file: `kvstore.backup.key-file`.
    pub key_file: Option<PathBuf>,
    /// True if backups must fail without a key file, because the node encrypts its data.
    pub requires_key: bool,
}

/// The result of an attempt. `made` and `error` are both set if only the prune failed.
struct AttemptOutcome {
    made: Option<CompletedBackup>,
    error: Option<String>,
    is_prune_postponed: bool,
}

impl AttemptOutcome {
    const fn failed(error: String) -> Self {
        Self { made: None, error: Some(error), is_prune_postponed: false }
    }
}

impl Scheduler {
    /// Runs until `stopping` is cancelled.
    pub async fn run(self, stopping: CancellationToken) {
        let target = TargetSettings {
            url: self.place.clone(),
            key_file: self.key_file.clone(),
            requires_key: self.requires_key,
            reserve: None,
        };
        self.agent.target().get_or_init(|| target);
        let scheduler = Arc::new(self);
        let (mut failed, mut unreachable) = (None::<Instant>, None);
        let mut prune_postponed = None::<Instant>;
        while stopping.run_until_cancelled(sleep(POLL_INTERVAL)).await.is_some() {
            if prune_postponed.is_some_and(|since| since.elapsed() >= PRUNE_RETRY_AFTER) {
                prune_postponed = scheduler.retry_prune(&stopping).await.then(Instant::now);
            }

            let Ok(node) = scheduler.agent.node() else { continue };
            let Some(state) = node.meta().state() else { continue };
            let is_due = node.meta().is_led_here()
                && is_due(&state)
                && failed.is_none_or(|failed| failed.elapsed() >= RETRY_AFTER);
            let claim = scheduler.claim(&state, is_due, &mut unreachable);
            let job = match stopping.run_until_cancelled(claim).await {
                Some(Ok(Some(job))) => job,
                Some(Err(error)) => {
                    tracing::debug!(%error, "cannot claim the backup job");
                    continue;
                }
                _ => continue,
            };
            if let Some(outcome) = scheduler.attempt(node, &job, &stopping).await {
                if job.scheduled {
                    failed = outcome.made.is_none().then(Instant::now);
                    prune_postponed =
                        outcome.is_prune_postponed.then(Instant::now).or(prune_postponed);
                }
                stopping.run_until_cancelled(record(node, &job, outcome)).await;
            }
            scheduler.agent.progress().begin(0);
        }
    }

    /// Claims the job that this node has to run now, if there is one. `unreachable` tracks since when
    /// the node of a job has not responded.
    async fn claim(
        &self,
        state: &ClusterState,
        may_start: bool,
        unreachable: &mut Option<(BackupJob, Instant)>,
    ) -> Result<Option<BackupJob>> {
        let node = self.agent.node()?;
        let (meta, name, earlier) = (node.meta(), node.name(), unreachable.take());
        let Some(job) = &state.backup_jobs().running else {
            let start = |state: &mut ClusterState| {
                if state.backup_jobs().running.is_some() || !is_due(state) {
                    return Ok(None);
                }
                let job = state.start_backup(name, true, SystemClock.now().as_millis());
                Ok(state.claim_backup(&job, name))
            };
            return if may_start { meta.change(start).await } else { Ok(None) };
        };

        if job.node != *name {
            let is_degraded = meta.route().avoids(&job.node) && !meta.route().avoids(name);
            if !meta.is_led_here() || !is_degraded && self.agent.progress_of(job).await.is_ok() {
                return Ok(None);
            }

            let since =
                earlier.filter(|(other, _)| other == job).map_or_else(Instant::now, |it| it.1);
            *unreachable = Some((job.clone(), since));
            if since.elapsed() < TAKE_OVER_AFTER {
                return Ok(None);
            }
            tracing::warn!(node = %job.node, "taking over the backup of an unreachable or degraded node");
        }

        meta.change(|state| Ok(state.claim_backup(job, name))).await
    }

    /// Runs one attempt. Returns `None` if the node is stopping or another node took the job over.
    async fn attempt(
        self: &Arc<Self>,
        node: &Arc<Node>,
        job: &BackupJob,
        stopping: &CancellationToken,
    ) -> Option<AttemptOutcome> {
        if let Some(error) = job.exhausted() {
            return Some(AttemptOutcome::failed(error));
        }

        let (scheduler, node) = (Arc::clone(self), Arc::clone(node));
        let (job, stopping) = (job.clone(), stopping.clone());
        // Cancel within the thread, so that a shutdown waits until the thread has released the node.
        let work = move || async move {
            Ok(tokio::select! {
                biased;
                () = stopping.cancelled() => None,
                () = superseded(&node, &job) => None,
                outcome = Box::pin(scheduler.create_and_prune(job.scheduled)) => {
                    Some(outcome.unwrap_or_else(|error| AttemptOutcome::failed(error.to_string())))
                }
            })
        };

        let outcome = on_thread("backup", work).await;
        outcome.unwrap_or_else(|error| Some(AttemptOutcome::failed(error.to_string())))
    }

    /// Creates a backup, and prunes old backups after a regular one. A failed prune is reported,
    /// but the backup still counts as successful and is not retried early.
    async fn create_and_prune(&self, scheduled: bool) -> Result<AttemptOutcome, BackupError> {
        let begun = SystemClock.now();
        let target = self.agent.target_settings()?.open_for_writing(Retries::Full).await?;
        let trigger = if scheduled { self.trigger(&target, begun).await? } else { Trigger::Manual };
        let prunes = trigger == Trigger::Regular;

        let mut created = Box::pin(self.create(&target, trigger, begun)).await;
        if prunes && let Err(BackupError::Here(error)) = &created {
            match self.free_space(&target, error).await {
                Ok(true) => {
                    tracing::warn!(%error, "retrying the scheduled backup after pruning its target");
                    created = Box::pin(self.create(&target, trigger, SystemClock.now())).await;
                }
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, "cannot prune after a failed backup"),
            }
        }
        let added_bytes = created?;

        let pruned =
            if prunes { self.prune(&target, false).await } else { Ok(PruneSummary::default()) };
        let took = SystemClock.now().saturating_since(begun);
        let made = CompletedBackup {
            begun_ms: begun.as_millis(),
            took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
            added_bytes,
        };
        let is_prune_postponed = pruned.as_ref().is_ok_and(|pruned| pruned.postponed);
        let error = pruned.err().map(|error| format!("old backups were not removed: {error}"));
        Ok(AttemptOutcome { made: Some(made), error, is_prune_postponed })
    }

    /// Decides whether a scheduled backup that begins `now` is a regular one.
    async fn trigger(&self, target: &BackupTarget, now: Timestamp) -> Result<Trigger> {
        let node = self.agent.node()?;
        let Some(state) = node.meta().state() else { return Ok(Trigger::OutOfTurn) };
        let Some(plan) = &state.backups else { return Ok(Trigger::OutOfTurn) };

        let is_regular = if retention(&state).has_rules() {
            let backups = list(target).await?.into_iter().filter_map(|it| it.contents.ok());
            let own: Vec<_> = backups.filter(|it| it.cluster == node.cluster()).collect();
            is_regular(plan, &own, now.as_millis())
        } else {
            // Nothing is pruned, so avoid reading an ever longer list of manifests.
            plan.is_due(now.as_millis())
        };
        Ok(if is_regular { Trigger::Regular } else { Trigger::OutOfTurn })
    }

    /// Creates a backup, and offers it as a base for restore points. Returns the uploaded bytes.
    async fn create(
        &self,
        target: &BackupTarget,
        trigger: Trigger,
        begun: Timestamp,
    ) -> Result<u64, BackupError> {
        let agent = &self.agent;
        let node = agent.node()?;
        let is_continuous = node.meta().state().is_some_and(|it| it.continuous_backup().is_some());
        let anchor = if is_continuous {
            agent.choose_anchor(target, begun.as_millis()).await?
        } else {
            None
        };

        let source = Source::Node { agent, engine: &self.engine, trigger, anchor };
        let added =
            create_from(&source, target, None, Consistency::Required, agent.progress()).await?;
        tracing::info!(
            name = added.name,
            keys = added.contents.keys(),
            new_bytes = added.new_bytes,
            "created a {} backup",
            kind(trigger != Trigger::Manual)
        );
        if let Some(anchor) = anchor {
            let record = |state: &mut ClusterState| {
                state.record_base(&added.name);
                Ok(())
            };
            node.meta().change(record).await?;
            Base { name: added.name.clone(), anchor }.publish(target, node.cluster()).await?;
        }

        Ok(added.new_bytes)
    }

    /// Prunes the target if a backup's `error` may mean that the target is full. Returns true if
    /// anything was removed. The retention policy applies as usual.
    ///
    /// Other failures cause no prune, because it would remove the uploads that a retry can reuse.
    async fn free_space(&self, target: &BackupTarget, error: &Error) -> Result<bool> {
        if error.reason() != Reason::DiskFull {
            // Object stores have no common status for an exceeded quota, so any error that names
            // the target counts, provided that a backup has expired.
            let is_from_target = error.message().contains(&target.show(""));
            if !is_from_target || self.prune(target, true).await?.removed.is_empty() {
                return Ok(false);
            }
        }

        let pruned = self.prune(target, false).await?;
        Ok(pruned.files > 0 || !pruned.removed.is_empty())
    }

    /// Applies the schedule's retention policy to this cluster's scheduled backups and restore points.
    async fn prune(&self, target: &BackupTarget, dry_run: bool) -> Result<PruneSummary> {
        let node = self.agent.node()?;
        let Some(state) = node.meta().state() else { return Ok(PruneSummary::default()) };
        let retention = retention(&state);
        if !retention.has_rules() {
            return Ok(PruneSummary::default());
        }

        Ok(prune_cluster(target, Some(node.cluster()), retention, dry_run).await?.summary)
    }

    /// Repeats a postponed prune. Returns true if it was postponed again.
    async fn retry_prune(self: &Arc<Self>, stopping: &CancellationToken) -> bool {
        let scheduler = Arc::clone(self);
        let stopping = stopping.clone();
        let work = move || async move {
            let prune = async {
                let target = scheduler.agent.target_settings()?.open(Retries::Full).await?;
                scheduler.prune(&target, false).await.map(|pruned| pruned.postponed)
            };
            stopping.run_until_cancelled(Box::pin(prune)).await.unwrap_or(Ok(false))
        };

        on_thread("backup", work).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot remove unreferenced backup files; the next scheduled backup will retry");
            false
        })
    }
}

fn retention(state: &ClusterState) -> Retention {
    Retention {
        backups: state.backups.as_ref().map_or_default(|plan| plan.keep),
        points: state.continuous_backup().map(ContinuousBackup::retention),
        is_schedule: true,
    }
}

fn is_due(state: &ClusterState) -> bool {
    state.backups.as_ref().is_some_and(|plan| plan.is_due(SystemClock.now().as_millis()))
}

/// True if a backup at `now_ms` is due because `plan` has reached its next interval, and not because
/// the plan or its interval is new. `backups` are the cluster's, oldest first.
fn is_regular(plan: &BackupPlan, backups: &[BackupManifest], now_ms: u64) -> bool {
    // Skip a backup of this interval, which an interrupted attempt of this job may have left.
    let interval = |time_ms: u64| time_ms / (u64::from(plan.every_seconds.max(1)) * 1_000);
    let is_earlier = |it: &&BackupManifest| interval(it.made_ms) < interval(now_ms);
    let previous = backups.iter().filter(is_earlier).rfind(|it| it.scheduled == Some(true));

    let schedule = previous.and_then(|it| it.settings.as_ref()?.schedule());
    let has_same_interval = schedule.is_some_and(|it| it.every_seconds == plan.every_seconds);
    plan.made().is_some() && plan.is_due(now_ms) && has_same_interval
}

const fn kind(scheduled: bool) -> &'static str {
    if scheduled { "scheduled" } else { "manual" }
}

/// Waits until another node has taken `job` over.
async fn superseded(node: &Node, job: &BackupJob) {
    while !node.meta().state().is_some_and(|state| state.backup_jobs().supersedes(job)) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Records the result of a backup in the cluster state. Retries until there is a quorum,
/// because the job would otherwise run again.
async fn record(node: &Node, job: &BackupJob, outcome: AttemptOutcome) {
    let AttemptOutcome { made, error, .. } = outcome;
    if let Some(error) = &error {
        tracing::error!("the {} backup failed: {error}", kind(job.scheduled));
    }
    let now_ms = SystemClock.now().as_millis();
    let end = |state: &mut ClusterState| {
        state.end_backup(job, made, error.as_deref(), now_ms);
        Ok(())
    };
    let Err(failure) = node.meta().change(end).await else { return };
    tracing::warn!(error = %failure, "cannot record the backup result in the cluster state");
    while node.meta().change(end).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use kvstore_net::proto::admin::{BackupSchedule, ClusterSettings};
    use uuid::Uuid;

    use super::*;

    const HOUR: u32 = 3_600;
    const HOUR_MS: u64 = 3_600_000;

    fn scheduled(made_ms: u64, every_seconds: u32) -> BackupManifest {
        let source = (Uuid::nil(), "lsm".to_owned());
        let mut manifest = BackupManifest::new(source, made_ms, true, None, Vec::new());
        let backups = Some(BackupSchedule { every_seconds, ..BackupSchedule::default() });
        manifest.settings = Some(ClusterSettings { backups, ..ClusterSettings::default() }.into());
        manifest.scheduled = Some(true);
        manifest
    }

    #[test]
    fn only_the_next_interval_of_an_unchanged_schedule_is_regular() {
        let plan = |made_ms| BackupPlan { every_seconds: HOUR, made_ms, ..BackupPlan::default() };
        let hourly = [scheduled(HOUR_MS, HOUR)];
        assert!(is_regular(&plan(HOUR_MS), &hourly, 2 * HOUR_MS));
        assert!(is_regular(&plan(HOUR_MS), &hourly, 9 * HOUR_MS + 5), "a late one");

        assert!(!is_regular(&plan(2 * HOUR_MS), &hourly, 2 * HOUR_MS + 5), "a base for points");
        assert!(!is_regular(&plan(0), &hourly, 2 * HOUR_MS), "a new schedule");

        let changed = [scheduled(HOUR_MS, 24 * HOUR), scheduled(2 * HOUR_MS, HOUR)];
        assert!(!is_regular(&plan(HOUR_MS), &changed, 2 * HOUR_MS + 5), "a new interval");
        assert!(is_regular(&plan(2 * HOUR_MS), &changed, 3 * HOUR_MS));
    }
}
