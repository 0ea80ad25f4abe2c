//! The backup that a node is running, as a lock in the cluster state.
//!
//! A cluster has at most one job, whether scheduled or manual. A node claims the job before each
//! attempt. The job's id and attempt number are a fencing token: a node that was replaced cannot
//! record a result.

use serde::{Deserialize, Serialize};

use super::{ClusterState, CompletedBackup, NodeName, UnknownFields};

/// Maximum attempts of a job, so that a backup that crashes its node is not retried forever.
const ATTEMPTS_MAX: u32 = 3;

/// Maximum length of a stored error, in characters.
const MESSAGE_MAX: usize = 2_000;

/// The status of the backups that the nodes run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupJobs {
    /// The number of jobs that have ended, which is also the id of the running or next job.
    pub ended: u64,
    /// The job that has not ended yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<BackupJob>,
    /// The failure of the job that ended last, if it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<FailedBackup>,
    /// The backup that a job last offered to continuous backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_base: Option<String>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// A backup to `kvstore.backup.url`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupJob {
    id: u64,
    /// How often the job has been claimed.
    attempts: u32,
    /// The node that runs the job.
    pub node: NodeName,
    /// The time of the request, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// True if the schedule started the job.
    pub scheduled: bool,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// A job that ended with an error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedBackup {
    /// The job.
    pub job: BackupJob,
    /// The time of the failure, in milliseconds since the Unix epoch.
    pub failed_ms: u64,
    /// The error.
    pub message: String,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl BackupJobs {
    pub(super) fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    /// True if `job` has ended or was claimed again. False in a state that is older than `job`.
    pub fn supersedes(&self, job: &BackupJob) -> bool {
        let attempts = self.running.as_ref().map_or(0, |running| running.attempts);
        (self.ended, attempts) > (job.id, job.attempts)
    }
}

impl BackupJob {
    /// Returns the error with which the job must end if it has no attempts left.
    pub fn exhausted(&self) -> Option<String> {
        (self.attempts > ATTEMPTS_MAX).then(|| {
            format!("the backup was interrupted {ATTEMPTS_MAX} times, because its node stopped or was unreachable")
        })
    }
}

impl ClusterState {
    /// Returns the status of the backups that the nodes run.
    pub const fn backup_jobs(&self) -> &BackupJobs {
        &self.backup_jobs
    }

    /// Assigns a new job to `node`, unless a job is running. Returns the running job.
    pub fn start_backup(&mut self, node: &NodeName, scheduled: bool, now_ms: u64) -> BackupJob {
        let jobs = &mut self.backup_jobs;
        let job = BackupJob {
            id: jobs.ended,
            attempts: 0,
            node: node.clone(),
            started_ms: now_ms,
            scheduled,
            unknown: UnknownFields::new(),
        };
        jobs.running.get_or_insert(job).clone()
    }

    /// Begins the next attempt of `job` on `node`. Returns `None` if `job` is superseded.
    pub fn claim_backup(&mut self, job: &BackupJob, node: &NodeName) -> Option<BackupJob> {
        let running = self.backup_jobs.running.as_mut().filter(|running| **running == *job)?;
        running.attempts += 1;
        running.node = node.clone();
        Some(running.clone())
    }

    /// Ends `job`, unless it is superseded. Only a scheduled job affects the schedule and its alarms.
    pub fn end_backup(
        &mut self,
        job: &BackupJob,
        made: Option<CompletedBackup>,
        error: Option<&str>,
        now_ms: u64,
    ) {
        let jobs = &mut self.backup_jobs;
        if jobs.running.take_if(|running| *running == *job).is_none() {
            return;
        }
        let error = error.map(|error| error.chars().take(MESSAGE_MAX).collect::<String>());
        jobs.ended += 1;
        jobs.failure = error.clone().map(|message| FailedBackup {
            job: job.clone(),
            failed_ms: now_ms,
            message,
            unknown: UnknownFields::new(),
        });
        if job.scheduled {
            self.note_backup(made, error);
        }
    }
}

/// Distinguishes this cluster's backups from those of a copy of the cluster.
impl ClusterState {
    /// Returns the only backup that new restore points may adopt, if one is recorded.
    pub fn last_base(&self) -> Option<&str> {
        self.backup_jobs.last_base.as_deref()
    }

    /// Records the backup `name`.
    pub fn record_base(&mut self, name: &str) {
        self.backup_jobs.last_base = Some(name.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::super::RetentionPolicy;
    use super::super::tests::founded;
    use super::*;

    #[test]
    fn only_the_latest_claim_can_end_a_job() {
        let mut state = founded(&["n1", "n2"]);
        assert!(!String::from_utf8_lossy(&state.to_json()).contains("backup_jobs"));
        let [n1, n2] = ["n1", "n2"].map(|name| NodeName(name.to_owned()));
        let job = state.start_backup(&n1, false, 1);
        assert_eq!(state.start_backup(&n2, true, 2), job);
        let stale = state.clone();
        let first = state.claim_backup(&job, &n1).expect("unclaimed");
        assert_eq!(state.claim_backup(&job, &n2), None);
        assert!(!stale.backup_jobs.supersedes(&first) && !state.backup_jobs.supersedes(&first));
        let second = state.claim_backup(&first, &n2).expect("taken over");
        assert!(state.backup_jobs.supersedes(&first));
        state.end_backup(&first, None, Some("late"), 3);
        assert_eq!(state.backup_jobs.running.as_ref(), Some(&second));
        state.end_backup(&second, None, Some("full"), 4);
        assert!(state.backup_jobs.supersedes(&second));
        let mut next = state.start_backup(&n1, false, 5);
        assert_eq!(ClusterState::from_json(&state.to_json()).expect("valid"), state);
        for attempt in 1..=ATTEMPTS_MAX + 1 {
            next = state.claim_backup(&next, &n1).expect("current");
            assert_eq!(next.exhausted().is_some(), attempt > ATTEMPTS_MAX);
        }
    }

    #[test]
    fn only_scheduled_failures_count_and_a_retried_result_counts_once() {
        let mut state = founded(&["n1"]);
        state.schedule_backups(60, RetentionPolicy::default()).expect("in range");
        for scheduled in [false, true] {
            let job = state.start_backup(&NodeName("n1".to_owned()), scheduled, 1);
            state.end_backup(&job, None, Some("full"), 2);
            state.end_backup(&job, None, Some("full"), 3);
            assert_eq!(state.backups.as_ref().expect("a plan").failures, u64::from(scheduled));
        }
    }
}
