//! Starts backup jobs on request, and reports their status.
//!
//! A request only records the job in the cluster state, and `schedule` runs it. The job therefore
//! outlives the request, and every node reports the same job.

use std::time::Duration;

use kvstore_core::cluster::{BackupJob, ClusterState};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::proto::admin::{
    BackupFailure, ListBackupsResponse, RunningBackup, StartBackupResponse,
};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::Progress;
use super::agent::Agent;
use super::catalog::{CatalogPage, PageQuery, read_page};
use super::node_target::{unusable, without_credentials};
use super::rpc::BackupRequest;

/// How long a listing waits for a quorum before it uses the node's copy of the cluster state.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// The bytes that an attempt has copied, and has to copy in total.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct CopiedBytes {
    done: u64,
    total: u64,
}

/// The progress of the job that this node is running.
#[derive(Default)]
pub(super) struct JobProgress(Mutex<CopiedBytes>);

impl JobProgress {
    pub(super) fn get(&self) -> CopiedBytes {
        *self.0.lock()
    }
}

impl Progress for JobProgress {
    fn begin(&self, total: u64) {
        *self.0.lock() = CopiedBytes { done: 0, total };
    }

    fn advance(&self, done: u64) {
        self.0.lock().done += done;
    }
}

impl Agent {
    /// Requests the progress of `job` from its node.
    pub(super) async fn progress_of(&self, job: &BackupJob) -> Result<CopiedBytes> {
        self.ask_for(&job.node, BackupRequest::Progress).await
    }

    async fn describe_job(&self, job: &BackupJob) -> RunningBackup {
        let copied = self.progress_of(job).await.unwrap_or_default();
        RunningBackup {
            node: job.node.0.clone(),
            started_seconds: seconds(job.started_ms),
            scheduled: job.scheduled,
            done_bytes: copied.done,
            total_bytes: copied.total,
        }
    }

    /// Starts a manual backup on this node, or returns the running backup. Calls `authorize` just
    /// before the change, because the checks can take seconds.
    pub async fn start_job(
        &self,
        authorize: impl FnOnce() -> Result<()>,
    ) -> Result<StartBackupResponse> {
        let node = self.node()?;
        let running = |state: &mut ClusterState| Ok(state.backup_jobs().running.clone());
        let (already_running, job) = if let Some(job) = node.meta().change(running).await? {
            (true, job)
        } else {
            let (checked, is_restoring) = tokio::join!(self.check_target(), self.is_restoring());
            checked?;
            if is_restoring {
                return Err(unusable(
                    "the cluster is being restored; start the backup when the restore is complete",
                ));
            }

            authorize()?;
            let now_ms = SystemClock.now().as_millis();
            let start = |state: &mut ClusterState| {
                Ok((running(state)?.is_some(), state.start_backup(node.name(), false, now_ms)))
            };
            node.meta().change(start).await?
        };
        Ok(StartBackupResponse { running: Some(self.describe_job(&job).await), already_running })
    }

    /// Returns a page of the backups in this node's target and the status of the jobs, without the
    /// schedule.
    pub async fn list_backups(&self, limit: usize, token: String) -> Result<ListBackupsResponse> {
        let (node, settings) = (self.node()?, self.target_settings()?);
        // Catch up, so that a client sees the job that it has just started through another node.
        let _ = timeout(CONFIRM_TIMEOUT, node.meta().confirmed()).await;
        // Read the state before the target, so that the backup of a job that has ended is listed.
        let state = node.meta().state();
        let state = state.ok_or_else(|| Error::new(Reason::NotServing, "the node is starting"))?;
        let jobs = state.backup_jobs();

        let mut response = ListBackupsResponse {
            node: node.name().0.clone(),
            last_failure: last_failure(&state),
            ..ListBackupsResponse::default()
        };
        if let Some(job) = &jobs.running {
            response.running = Some(self.describe_job(job).await);
        }

        let Some(url) = &settings.url else { return Ok(response) };
        response.target = without_credentials(url);
        response.encrypted = settings.key_file.is_some();

        let query =
            PageQuery { settings, cluster: node.cluster(), jobs_ended: jobs.ended, limit, token };
        Ok(match read_page(self.catalog(), query).await {
            Ok(CatalogPage { backups, next_token, total }) => {
                ListBackupsResponse { backups, next_page_token: next_token, total, ..response }
            }
            Err(error) => {
                ListBackupsResponse { target_error: error.message().to_owned(), ..response }
            }
        })
    }
}

fn last_failure(state: &ClusterState) -> Option<BackupFailure> {
    let jobs = state.backup_jobs();
    if jobs.ended == 0 {
        // Cluster versions below 3 recorded failures only in the schedule.
        let message = state.backups.as_ref()?.trouble.clone()?;
        return Some(BackupFailure { message, scheduled: true, ..BackupFailure::default() });
    }
    jobs.failure.as_ref().map(|failure| BackupFailure {
        message: failure.message.clone(),
        failed_seconds: seconds(failure.failed_ms),
        scheduled: failure.job.scheduled,
        node: failure.job.node.0.clone(),
    })
}

pub(super) const fn seconds(millis: u64) -> f64 {
    Duration::from_millis(millis).as_secs_f64()
}
