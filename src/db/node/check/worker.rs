//! A replica's side of a consistency check: waits for the check's log entry, hashes the state as of
//! that entry, and scrubs the engine's files (verifies their checksums).
//!
//! One task runs all jobs of a node. It reads in steps of about 1 MiB under `raft::blocking`, so
//! the Raft runtime keeps its worker threads, and a simulation needs no real thread. Between steps
//! it sleeps to keep the node's rate, and abandons a job whose coordinator has stopped polling or
//! whose replica was erased. Stopping the node cancels the task between two steps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use kvstore_net::proto::raft::check_response::Outcome;
use kvstore_net::proto::raft::{CheckProgress, CheckResult, StateDigest};
use kvstore_storage::engine;
use kvstore_storage::util::caching::without_caching;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use super::Depth;
use crate::node::Node;
use crate::raft::Replica;
use crate::raft::blocking::blocking;
use crate::raft::state::StateHasher;
use crate::raft::types::{GroupId, ReplicaId};
use crate::state_machine::indexes::audit::IndexFault;

/// Maximum number of concurrent checks on a node. Each may hold an engine view.
const JOBS_MAX: usize = 8;

/// A replica abandons a check if the coordinator has not polled it for this many election timeouts.
const LEASE_TIMEOUTS: u32 = 30;

/// The read rate limit in bytes per second that applies until the server sets `kvstore.check.rate`.
const RATE_DEFAULT: u64 = 32 << 20;

/// Minimum sleep between two read steps, so that the task yields however high the rate limit is.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// A node's running consistency check jobs, and the limit on their read rate.
pub(super) struct Worker {
    jobs: Mutex<BTreeMap<u64, JobStatus>>,
    sender: mpsc::Sender<Job>,
    receiver: Mutex<Option<mpsc::Receiver<Job>>>,
    /// The read rate limit in bytes per second, shared by all jobs.
    rate: AtomicU64,
    /// The rate limiter's state: the earliest time at which another step may start without
    /// exceeding `rate`.
    next_step: Mutex<Option<Instant>>,
    /// The corruption that the last scrub of each replica found.
    corruption: Mutex<BTreeMap<GroupId, (ReplicaId, String)>>,
}

/// The state of a consistency check job, which the coordinator polls.
struct JobStatus {
    lease_end: Instant,
    progress: CheckProgress,
    outcome: Option<Outcome>,
    /// The result of the index audit, once the state is hashed.
    index_faults: Vec<IndexFault>,
}

/// The hashing and checksum verification that one replica performs for one consistency check.
struct Job {
    id: u64,
    group: GroupId,
    replica: ReplicaId,
    depth: Depth,
    hasher: oneshot::Receiver<engine::Result<StateHasher>>,
}

/// The reason why a job did not finish.
enum JobError {
    Corrupt(String),
    Aborted(String),
}

impl From<engine::Error> for JobError {
    fn from(error: engine::Error) -> Self {
        let detail = error.to_string();
        if error.is_data_loss() { Self::Corrupt(detail) } else { Self::Aborted(detail) }
    }
}

impl Default for Worker {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(JOBS_MAX);
        Self {
            jobs: Mutex::default(),
            sender,
            receiver: Mutex::new(Some(receiver)),
            rate: AtomicU64::new(RATE_DEFAULT),
            next_step: Mutex::default(),
            corruption: Mutex::default(),
        }
    }
}

impl Worker {
    /// Forgets a job. If the job still runs, it ends before its next step.
    pub(super) fn release(&self, id: u64) {
        self.jobs.lock().remove(&id);
    }

    /// Returns the faulty indexes that a job has found.
    pub(super) fn index_faults(&self, id: u64) -> Vec<IndexFault> {
        self.jobs.lock().get(&id).map_or_default(|job| job.index_faults.clone())
    }

    /// Updates the rate limiter after a read step that began at time `started` and read `bytes`
    /// bytes. Returns the earliest time for the job's next step.
    fn reserve(&self, started: Instant, bytes: u64) -> Instant {
        let micros = bytes.saturating_mul(1_000_000) / self.rate.load(Ordering::Relaxed);
        let mut next_step = self.next_step.lock();
        let from = next_step.map_or(started, |next| next.max(started));
        *next_step.insert(from + Duration::from_micros(micros))
    }
}

impl Node {
    /// Returns the corruption that scrubs have found in this node's current replicas.
    pub(in crate::node) fn scrub_findings(&self) -> Vec<(GroupId, String)> {
        let mut corruption = self.checks.worker.corruption.lock();
        corruption.retain(|group, (replica, _)| self.replica_with_id(*group, *replica).is_ok());
        corruption.iter().map(|(group, (_, detail))| (*group, detail.clone())).collect()
    }

    /// Returns the running replica of `group` if it has this id.
    pub(in crate::node) fn replica_with_id(
        &self,
        group: GroupId,
        id: ReplicaId,
    ) -> Result<Arc<Replica>, String> {
        let replica = self.replica(group).filter(|replica| replica.id() == id);
        replica.ok_or_else(|| format!("replica {id} is not on this node; it may be moving"))
    }

    fn lease_end(&self) -> Instant {
        Instant::now() + self.settings.election_timeout * LEASE_TIMEOUTS
    }

    /// Starts a job that waits for the log entry of check `id`.
    pub(super) fn prepare_check(
        &self,
        id: u64,
        group: GroupId,
        replica: ReplicaId,
        depth: Depth,
    ) -> Result<Outcome, String> {
        if let Some(corruption) = self.open_failure(group, replica) {
            return Ok(Outcome::Finished(CheckResult { corruption, ..CheckResult::default() }));
        }
        let local = self.replica_with_id(group, replica)?;

        let worker = &self.checks.worker;
        let now = Instant::now();
        let mut jobs = worker.jobs.lock();
        jobs.retain(|_, job| job.lease_end > now);
        let busy = || format!("the node already runs {JOBS_MAX} checks; try again later");
        if jobs.len() >= JOBS_MAX {
            return Err(busy());
        }

        let job = Job { id, group, replica, depth, hasher: local.state().hasher_at_check(id) };
        worker.sender.try_send(job).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => busy(),
            mpsc::error::TrySendError::Closed(_) => "the node is stopping".to_owned(),
        })?;

        let progress = CheckProgress::default();
        let lease_end = self.lease_end();
        jobs.insert(id, JobStatus { lease_end, progress, outcome: None, index_faults: Vec::new() });
        Ok(Outcome::Progress(progress))
    }

    /// Returns the progress or the outcome of a job, and renews its lease.
    pub(super) fn poll_check(&self, id: u64) -> Result<Outcome, String> {
        let mut jobs = self.checks.worker.jobs.lock();
        let job = jobs
            .get_mut(&id)
            .ok_or("the node has restarted or has abandoned the consistency check")?;
        job.lease_end = self.lease_end();
        Ok(job.outcome.clone().unwrap_or(Outcome::Progress(job.progress)))
    }

    /// Runs this node's jobs until the task is cancelled.
    pub(in crate::node) async fn run_check_jobs(self: Arc<Self>) {
        let Some(mut receiver) = self.checks.worker.receiver.lock().take() else { return };
        let jobs = futures::stream::poll_fn(move |context| receiver.poll_recv(context));
        // Allow more than `JOBS_MAX` concurrent futures, because a cancelled job keeps running
        // until its next read step.
        jobs.for_each_concurrent(4 * JOBS_MAX, |job| self.run_job(job)).await;
    }

    async fn run_job(&self, mut job: Job) {
        let worker = &self.checks.worker;
        let mut result = CheckResult::default();
        let outcome = match self.hash_and_scrub(&mut job, &mut result).await {
            Ok(()) if job.depth == Depth::HashOnly => Outcome::Finished(result),
            Ok(()) => {
                worker.corruption.lock().remove(&job.group);
                Outcome::Finished(result)
            }
            Err(JobError::Corrupt(corruption)) => {
                tracing::error!(group = %job.group, "consistency check found {corruption}");
                worker.corruption.lock().insert(job.group, (job.replica, corruption.clone()));
                Outcome::Finished(CheckResult { corruption, ..result })
            }
            Err(JobError::Aborted(reason)) => Outcome::Error(reason),
        };

        if let Some(status) = worker.jobs.lock().get_mut(&job.id) {
            status.outcome = Some(outcome);
        }
    }

    async fn hash_and_scrub(
        &self,
        job: &mut Job,
        result: &mut CheckResult,
    ) -> Result<(), JobError> {
        let mut hasher = loop {
            match timeout(self.settings.election_timeout, &mut job.hasher).await {
                Ok(Ok(hasher)) => break hasher?,
                Ok(Err(_)) => return Err(JobError::Aborted("the replica has stopped".to_owned())),
                Err(_) => self.ensure_wanted(job)?,
            }
        };
        self.run_steps(job, || without_caching(|| hasher.step())).await?;
        if let Some(status) = self.checks.worker.jobs.lock().get_mut(&job.id) {
            status.index_faults = hasher.index_faults();
        }
        result.digest =
            Some(StateDigest { index: hasher.index(), keys: hasher.keys(), hash: hasher.finish() });
        if job.depth == Depth::HashOnly {
            return Ok(());
        }

        let replica = self.replica_with_id(job.group, job.replica).map_err(JobError::Aborted)?;
        let scrub = replica.state().engine().scrub();
        drop(replica);
        if let Some(mut scrub) = scrub {
            result.verified_bytes = Some(self.run_steps(job, || scrub.step()).await?);
        }
        Ok(())
    }

    /// Calls `step` repeatedly, within the node's rate limit, until it returns `None`. Returns the
    /// total bytes that the steps read.
    async fn run_steps(
        &self,
        job: &Job,
        mut step: impl FnMut() -> engine::Result<Option<u64>>,
    ) -> Result<u64, JobError> {
        let worker = &self.checks.worker;
        let mut total = 0;
        loop {
            self.ensure_wanted(job)?;
            let started = Instant::now();
            let Some(bytes) = blocking(&mut step)? else { return Ok(total) };
            total += bytes;
            if let Some(status) = worker.jobs.lock().get_mut(&job.id) {
                status.progress.steps += 1;
            }

            match job.depth {
                Depth::Full => self.pace_check(started, bytes).await,
                Depth::HashOnly => {
                    self.finish_step(bytes, started + self.resharder.time_to_move(bytes)).await;
                }
            }
        }
    }

    /// Sleeps after a step that began at `started` and read `bytes`, to keep the node's check rate.
    pub(in crate::node) async fn pace_check(&self, started: Instant, bytes: u64) {
        self.finish_step(bytes, self.checks.worker.reserve(started, bytes)).await;
    }

    async fn finish_step(&self, bytes: u64, next_step: Instant) {
        self.settings.metrics.checks.read_bytes.inc_by(bytes);
        sleep_until(next_step.max(Instant::now() + PAUSE_MIN)).await;
    }

    /// Fails if the job was released, its lease has expired, or its replica was erased. The job of
    /// an erased replica must end, because its engine snapshot would prevent the removal of the
    /// replica's engine.
    fn ensure_wanted(&self, job: &Job) -> Result<(), JobError> {
        self.replica_with_id(job.group, job.replica).map_err(JobError::Aborted)?;
        let jobs = self.checks.worker.jobs.lock();
        if jobs.get(&job.id).is_some_and(|status| status.lease_end > Instant::now()) {
            return Ok(());
        }
        Err(JobError::Aborted(
            "the consistency check's coordinator stopped polling for the result".to_owned(),
        ))
    }

    /// Limits the bytes per second that this node reads for all checks together.
    pub fn set_check_rate(&self, bytes_per_second: u64) {
        self.checks.worker.rate.store(bytes_per_second.max(1), Ordering::Relaxed);
    }
}
