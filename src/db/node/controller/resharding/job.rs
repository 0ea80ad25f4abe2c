//! Runs one node's copiers for one attempt, within limits that they share.
//!
//! A job ends if a copier fails, if the cluster state supersedes its attempt, or if the coordinator
//! stops it or no longer polls it.

use std::num::NonZeroU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::util::time::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::clocks::{FastestClock, SourceOrigin, millis};
use super::messages::{Assignment, CopyReport, Goal, ResumableCopy};
use super::{Plan, copier, rpc, run_all, superseded, until_state};
use crate::node::{Node, ShardRoute};
use crate::raft::state::changes::TrackingBudget;
use crate::raft::types::random_id;

/// Maximum number of sources that a node scans at a time.
const SCANS_MAX: usize = 2;

/// Maximum number of chunks of changed rows that a node has in flight.
const CHUNKS_MAX: usize = 16;

/// A job ends after this many election timeouts without a request. One silent node delays the
/// coordinator's polls of all nodes.
const ORPHAN_TIMEOUTS: u32 = 2 * rpc::SILENCE_TIMEOUTS;

/// Holds a node's latest job, also after its end, so that no attempt starts twice.
#[derive(Default)]
pub(super) struct JobSlot {
    process: OnceLock<String>,
    latest: Mutex<Option<Arc<Job>>>,
    started: Notify,
}

impl JobSlot {
    /// Returns an id that changes when the node restarts.
    pub(super) fn process(&self) -> &str {
        self.process.get_or_init(random_id)
    }

    /// Returns the job of `attempt`, and records that its coordinator is alive.
    pub(super) fn find(&self, attempt: u64) -> Result<Arc<Job>> {
        let job = self.latest.lock().clone().filter(|job| job.attempt == attempt);
        let job = job.ok_or_else(restarted)?;
        *job.requested_at.lock() = Instant::now();
        Ok(job)
    }

    pub(super) fn stop(&self, attempt: u64) {
        if let Ok(job) = self.find(attempt) {
            job.stopped.cancel();
        }
    }
}

/// The state that a node's copiers share with each other and with the request handlers.
pub(super) struct Job {
    pub(super) plan: Plan,
    pub(super) attempt: u64,
    pub(super) sources: Vec<Source>,
    pub(super) verifies_chunks: bool,
    pub(super) copy: Option<ResumableCopy>,
    pub(super) scans: Semaphore,
    pub(super) chunks: Semaphore,
    pub(super) tracking: Arc<TrackingBudget>,
    /// This node's estimate, which keeps running if the coordinator's polls are late.
    pub(super) fastest_clock: Mutex<FastestClock>,
    /// An upper bound on the fastest clock, as of the start of the job.
    initial_clock: FastestClock,
    pub(super) rate: Option<NonZeroU64>,
    /// The time by which the rate allows all bytes that were scanned so far.
    throttled_until: Mutex<Instant>,
    goal: Mutex<Goal>,
    pub(super) goal_raised: Notify,
    /// Notified when a copier reaches a goal, and when the job ends.
    pub(super) progressed: Notify,
    election_timeout: Duration,
    requested_at: Mutex<Instant>,
    stopped: CancellationToken,
    end: OnceLock<Error>,
}

/// A source that this node copies.
pub(super) struct Source {
    pub(super) position: u32,
    pub(super) route: Arc<ShardRoute>,
    pub(super) origin: Option<Mutex<SourceOrigin>>,
    pub(super) report: Mutex<CopyReport>,
}

/// Starts the job of `attempt`, unless it has started before.
pub(super) async fn start(node: &Node, attempt: u64, assignment: Assignment) -> Result<()> {
    let slot = &node.resharder.jobs;
    if assignment.process != slot.process() {
        return Err(restarted());
    }

    // This node may not have applied the claim yet.
    let claimed = until_state(node, |state| state.switch_number() >= attempt);
    timeout(node.settings.patience(), claimed)
        .await
        .map_err(|_| Error::new(Reason::NotServing, "its replica of the meta group lags behind"))?;

    // Lock before reading the state, so that a job never replaces the job of a later state.
    let mut latest = slot.latest.lock();
    let state = node.meta().state().ok_or_else(superseded)?;
    let claim = state.copy_attempt().map_or_else(|| state.switch_number(), |(number, _)| number);
    let plan = Plan::of(&state).filter(|_| claim == attempt).ok_or_else(superseded)?;

    if latest.as_ref().is_some_and(|job| job.plan == plan && job.attempt >= attempt) {
        return Ok(());
    }
    if let Some(previous) = latest.replace(Arc::new(Job::new(node, plan, attempt, assignment)?)) {
        previous.stopped.cancel();
    }
    slot.started.notify_one();
    Ok(())
}

/// Runs the node's jobs, one after the other.
pub(super) async fn run(node: &Node) {
    let slot = &node.resharder.jobs;
    loop {
        slot.started.notified().await;
        let latest = slot.latest.lock().clone();

        if let Some(job) = latest.filter(|job| job.end.get().is_none()) {
            let error = job.run(node).await;
            tracing::debug!(attempt = job.attempt, %error, "the copiers have stopped");
            job.end.get_or_init(|| error);
            job.progressed.notify_waiters();
        }
    }
}

impl Job {
    fn new(node: &Node, plan: Plan, attempt: u64, assignment: Assignment) -> Result<Self> {
        let routes = node.routes_of(plan.sources);
        let age_ms = millis(node.settings.clock.steady()).saturating_sub(assignment.steady_ms);
        let source = |(position, origin): (u32, Option<u64>)| {
            let route = Arc::clone(routes.get(position as usize)?);
            let origin = origin.map(Timestamp::from_millis);
            let origin = origin.map(|sampled| Mutex::new(SourceOrigin::new(sampled)));
            Some(Source { position, route, origin, report: Mutex::default() })
        };
        let sources: Option<Vec<_>> = assignment.origins.into_iter().map(source).collect();
        let [earliest, latest] =
            assignment.elapsed_ms.map(|it| FastestClock::starting_at(it.saturating_add(age_ms)));

        Ok(Self {
            plan,
            attempt,
            sources: sources.ok_or_else(superseded)?,
            verifies_chunks: assignment.verifies_chunks,
            copy: assignment.copy,
            scans: Semaphore::new(SCANS_MAX),
            chunks: Semaphore::new(CHUNKS_MAX),
            tracking: Arc::default(),
            fastest_clock: Mutex::new(earliest),
            initial_clock: latest,
            rate: node.resharder.rate.get().copied(),
            throttled_until: Mutex::new(Instant::now()),
            goal: Mutex::default(),
            goal_raised: Notify::new(),
            progressed: Notify::new(),
            election_timeout: node.settings.election_timeout,
            requested_at: Mutex::new(Instant::now()),
            stopped: CancellationToken::new(),
            end: OnceLock::new(),
        })
    }

    /// Runs the copiers, and returns why they stopped.
    async fn run(&self, node: &Node) -> Error {
        let copiers = self.sources.iter().map(|source| copier::run(node, self, source)).collect();
        let fenced = until_state(node, |state| !self.plan.runs_attempt(self.attempt, state));

        tokio::select! {
            biased;
            () = self.stopped.cancelled() => superseded(),
            () = fenced => superseded(),
            () = self.until_orphaned() => {
                Error::new(Reason::NotServing, "the copy stopped because the coordinator was silent")
            }
            Err(error) = run_all(copiers, usize::MAX) => error,
        }
    }

    async fn until_orphaned(&self) {
        let deadline = || *self.requested_at.lock() + self.election_timeout * ORPHAN_TIMEOUTS;
        while Instant::now() < deadline() {
            sleep_until(deadline()).await;
        }
    }

    pub(super) fn goal(&self) -> Goal {
        *self.goal.lock()
    }

    /// Returns the elapsed time to which the copiers match their origins.
    pub(super) fn assumed_elapsed_ms(&self) -> u64 {
        self.fastest_clock.lock().elapsed_ms().max(self.initial_clock.elapsed_ms())
    }

    /// Charges a chunk whose scan began at `started`, and returns when the next scan may begin.
    pub(super) fn throttle(&self, bytes: usize, started: Instant) -> Instant {
        let Some(rate) = self.rate.filter(|_| bytes > 0) else { return started };

        let mut until = self.throttled_until.lock();
        *until = started.max(*until) + Duration::from_micros(bytes as u64 * 1_000_000 / rate);
        *until
    }

    /// Records the `fastest_ms` that have elapsed on any shard, and reports.
    pub(super) fn poll(&self, fastest_ms: u64) -> Result<CopyReport> {
        self.fastest_clock.lock().observe(fastest_ms);

        for source in &self.sources {
            if let (Some(origin), Some(replica)) = (&source.origin, source.route.local_replica()) {
                let elapsed_ms = origin.lock().elapsed_ms(replica.now());
                self.fastest_clock.lock().observe(elapsed_ms);
                source.report.lock().elapsed_ms = elapsed_ms;
            }
        }
        self.report()
    }

    /// Raises the goal, and reports once all copiers have reached it, or after an election timeout.
    pub(super) async fn reach(&self, goal: Goal) -> Result<CopyReport> {
        self.raise_goal(goal);

        let deadline = Instant::now() + self.election_timeout;
        loop {
            let progressed = self.progressed.notified();
            let report = self.report()?;
            if report.reached >= Some(goal) || timeout_at(deadline, progressed).await.is_err() {
                return Ok(report);
            }
        }
    }

    fn raise_goal(&self, goal: Goal) {
        let mut current = self.goal.lock();
        if goal > *current {
            *current = goal;
            self.goal_raised.notify_waiters();
        }
    }

    fn report(&self) -> Result<CopyReport> {
        match self.end.get() {
            Some(error) => Err(error.clone()),
            None => Ok(CopyReport::merge(self.sources.iter().map(|source| *source.report.lock()))),
        }
    }
}

fn restarted() -> Error {
    Error::new(Reason::FailedPrecondition, "it has restarted, or has begun a later attempt")
}
