//! The end of an attempt: drains and closes the sources, opens the targets, and switches the layout.
//!
//! Clients wait during these steps, so each has a deadline, which grows with the measured latencies.
//! After a timeout, the coordinator fences the switch, reopens the sources, backs off, and tries again
//! with the same copies. Only a failure after `Split::Serve` needs a new attempt, because an open
//! target accepts no rows.

use std::time::Duration;

use futures::future::{try_join, try_join3};
use kvstore_core::cluster::{ClusterState, SwitchRecord, TransitionError};
use kvstore_core::command::{Change, Command, KeyHistoryCommand, Outcome, Reshard, Split};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::Version;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::attempt::Attempt;
use super::clocks::millis;
use super::log_positions::{self, LogReports, LogStage};
use super::messages::{Goal, Stage};
use super::progress::ReshardingPhase;
use super::{FAN_OUT_MAX, run_all};
use crate::injected_bugs::{self, Bug};
use crate::raft::replica::RETRY_PAUSE;

/// The drain's deadline and the backoff grow with the failed switches, up to this number.
const FAILURES_COUNTED_MAX: u32 = 8;

/// The backoff after a failed switch is at least this multiple of the time that clients waited.
const BACKOFF_FACTOR: u32 = 4;

/// The switch of one attempt, including its retries.
pub(super) struct Switch<'a> {
    attempt: &'a Attempt<'a>,
    /// The switch number.
    number: u64,
    failures: u32,
    /// Set while a source may be draining or closed.
    blocked_since: Option<Instant>,
}

/// The result of closing the sources and copying their last rows.
pub(super) struct ClosedSources {
    last_version: Version,
    /// `None` unless all change logs are continuous.
    record: Option<SwitchRecord>,
    since: Instant,
    /// The timeout for the remaining steps.
    limit: Duration,
}

impl<'a> Switch<'a> {
    pub(super) const fn new(attempt: &'a Attempt<'a>) -> Self {
        Self { attempt, number: attempt.number, failures: 0, blocked_since: None }
    }

    /// Retries until all sources are closed, and the targets have their rows and clocks.
    pub(super) async fn close_sources(&mut self) -> Result<ClosedSources> {
        let node = self.attempt.node;
        let stage = LogStage::Receiving { attempt: self.attempt.number };
        let targets = self.attempt.plan.targets;
        let starts = Box::pin(log_positions::collect(node, targets, stage)).await?;

        loop {
            debug_assert!(self.blocked_since.is_none(), "the sources serve between two switches");
            let latency = self.prepare().await?;

            let started = Instant::now();
            self.blocked_since = Some(started);
            let error = match self.drain_and_close(latency, starts.clone()).await {
                Ok(closed) => return Ok(closed),
                Err(error) if error.reason() == Reason::DiskFull => return Err(error),
                Err(error) => error,
            };

            tracing::warn!(%error, "the switch to the next layout failed; reopening the shards");
            node.resharder.update_status(|status| {
                status.progress.phase = ReshardingPhase::CatchingUp;
                status.progress.failed_switches += 1;
                status.progress.last_error = Some(error.message().to_owned());
            });
            let blocked = started.elapsed();
            self.reopen().await?;

            self.failures = FAILURES_COUNTED_MAX.min(self.failures + 1);
            self.check_disks().await?;
            let backoff = node.settings.election_timeout * self.failures;
            sleep(backoff.max(blocked * BACKOFF_FACTOR)).await;
        }
    }

    /// Fails if switches keep failing while a disk is full. Their deadlines are too short for a step
    /// to report that itself.
    async fn check_disks(&self) -> Result<()> {
        let node = self.attempt.node;
        if self.failures > 1
            && let Some(state) = node.meta().state()
            && node.splits.has_split_filled_a_disk(&state).await
        {
            return Err(Error::new(Reason::DiskFull, "the switch fails while a disk is full"));
        }
        Ok(())
    }

    /// Waits until a switch is likely to be fast. Returns the time for one step and one round of rows.
    async fn prepare(&self) -> Result<Duration> {
        let attempt = self.attempt;
        attempt.node.resharder.enter(ReshardingPhase::CatchingUp);
        attempt.wait_for_targets().await?;

        // The first probe waits for elections, so only the second measures the latency.
        self.probe().await?;
        let report = attempt.reach(self.goal(Stage::CaughtUp)).await?;
        let started = Instant::now();
        self.probe().await?;

        let step = started.elapsed().min(attempt.node.settings.patience());
        Ok(step + Duration::from_millis(report.round_ms))
    }

    /// Repeats steps that have no effect, which shows that every group is awake and has a leader.
    async fn probe(&self) -> Result<()> {
        let attempt = self.attempt;
        let sources = attempt.step_sources(Split::Begin { attempt: self.number });
        let shards = try_join(sources, attempt.align_clocks(0));
        try_join(shards, self.change(|_| Ok(()))).await.map(drop)
    }

    async fn drain_and_close(
        &self,
        latency: Duration,
        starts: LogReports,
    ) -> Result<ClosedSources> {
        let attempt = self.attempt;
        let settings = &attempt.node.settings;

        if !attempt.plan.has_one_source() {
            let step = Change::Reshard(Reshard::Drain { attempt: self.number });
            let steps = attempt.commit_to_all(attempt.plan.sources, step);
            let drain = try_join(steps, attempt.reach(self.goal(Stage::Drained)));
            let limit = settings.election_timeout / 2 * (1 + self.failures) + 2 * latency;
            self.run_phase(ReshardingPhase::Draining, limit, Box::pin(drain)).await?;
        }

        let since = Instant::now();
        let spread = attempt.origin_spread.unwrap_or_default();
        let close = async {
            let steps = attempt.step_sources(Split::Close { attempt: self.number });
            let copied = attempt.reach(self.goal(Stage::Closed));
            let stage = LogStage::Closed { switch: self.number };
            let ends = log_positions::collect(attempt.node, attempt.plan.sources, stage);
            let ((), report, ends) = try_join3(steps, copied, ends).await?;

            let wait = spread + attempt.time_until(report.closed_ms);
            if !wait.is_zero() {
                sleep(wait).await;
            }
            try_join(attempt.align_clocks(report.closed_ms), attempt.send_catalog()).await?;

            let elapsed_ms = attempt.elapsed_ms().max(report.closed_ms);
            let record = log_positions::switch_record(attempt.plan, ends, starts, elapsed_ms);
            Ok((Version(report.last_version), record))
        };

        let limit = settings.election_timeout * (2 + self.failures) + 2 * latency + spread;
        let (last_version, record) =
            self.run_phase(ReshardingPhase::Closing, limit, Box::pin(close)).await?;
        Ok(ClosedSources { last_version, record, since, limit: settings.patience() + 2 * latency })
    }

    /// Opens the targets, and switches the layout.
    pub(super) async fn commit(&self, closed: ClosedSources) -> Result<()> {
        assert!(self.blocked_since.is_some(), "the targets open only while the sources are closed");

        let ClosedSources { last_version, record, since, limit } = closed;
        let attempt = self.attempt;
        let commit = async {
            Box::pin(self.pass_on_history_time()).await?;
            attempt.step_targets(Split::Serve { attempt: attempt.number, last_version }).await?;
            let switch = |state: &mut ClusterState| match &record {
                Some(record) => state.switch_with_record(self.number, record.clone()),
                None => state.end_split(self.number),
            };
            self.change(switch).await
        };
        let result = self.run_phase(ReshardingPhase::Switching, limit, Box::pin(commit)).await;

        // A change whose outcome was unknown may have been committed.
        let current = attempt.node.meta().state().map(|state| state.current_groups());
        if current != Some(attempt.plan.targets) {
            result?;
        }

        let drain_ms = self.blocked_since.map_or(0, |blocked| millis(since - blocked));
        tracing::info!(pause_ms = millis(since.elapsed()), drain_ms, "switched to the next layout");
        Ok(())
    }

    /// Raises the targets' history clocks beyond the times that reads have closed in the sources. This
    /// node's own time would not do, because a read may have come from a node whose clock is ahead.
    async fn pass_on_history_time(&self) -> Result<()> {
        let Attempt { node, plan, .. } = *self.attempt;
        let Some(Command { change: mut report, .. }) = node.clock.history_time_report() else {
            return Ok(());
        };

        let sources = node.routes_of(plan.sources);
        let patience = node.settings.patience();
        let reports = sources.iter().map(|it| it.persistent_outcome(report.clone(), patience, 0));
        let clocks = run_all(reports.collect(), FAN_OUT_MAX).await?;

        let clocks = clocks.into_iter().filter_map(|outcome| match outcome {
            Outcome::HistoryTime(time) => Some(time),
            _ => None,
        });
        if let Some(latest) = clocks.max().filter(|_| !injected_bugs::is(Bug::LostClosedTime)) {
            report = Command::from(KeyHistoryCommand::AdvanceClock(latest)).change;
        }
        self.attempt.commit_to_all(plan.targets, report).await
    }

    /// Tries to reopen the sources after the attempt has failed. The watchdogs or the next attempt
    /// reopen any source that stays closed.
    pub(super) async fn abandon(&mut self) {
        if self.blocked_since.is_some() {
            let _ = timeout(self.attempt.node.settings.election_timeout, self.reopen()).await;
        }
    }

    async fn reopen(&mut self) -> Result<()> {
        self.attempt.node.resharder.update_status(|status| status.switch = None);

        let failed = self.number;
        self.number = self.change(|state| state.fence_switch(failed)).await?;
        assert!(self.number > failed, "a fence raises the switch number");

        self.attempt.step_sources(Split::Begin { attempt: self.number }).await?;
        self.blocked_since = None;
        Ok(())
    }

    /// Runs `work` within `limit`. The watchdogs leave the sources blocked for that long.
    async fn run_phase<T>(
        &self,
        phase: ReshardingPhase,
        limit: Duration,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let deadline = Instant::now() + limit;
        self.attempt.node.resharder.update_status(|status| {
            status.progress.phase = phase;
            status.switch = Some((self.number, deadline));
        });

        timeout_at(deadline, work).await.unwrap_or_else(|_| {
            let what = match phase {
                ReshardingPhase::Draining => "finishing the cross-shard transactions",
                ReshardingPhase::Closing => "copying the last rows",
                _ => "opening the new shards",
            };
            Err(Error::new(Reason::NoQuorum, format!("{what} took over {} ms", millis(limit))))
        })
    }

    /// Changes the cluster state unless another attempt was claimed, whose number this switch must
    /// not adopt. Retries while the meta group is unavailable.
    async fn change<T>(
        &self,
        transition: impl Fn(&mut ClusterState) -> Result<T, TransitionError>,
    ) -> Result<T> {
        let Attempt { node, plan, number, .. } = *self.attempt;
        let checked = |state: &mut ClusterState| {
            if state.copy_attempt() != Some((number, node.name())) {
                return Err(TransitionError("a later attempt has begun".to_owned()));
            }
            transition(state)
        };

        let deadline = Instant::now() + 4 * node.settings.patience();
        loop {
            match Box::pin(plan.change(node, checked)).await {
                Err(error)
                    if error.reason() != Reason::FailedPrecondition
                        && Instant::now() < deadline => {}
                result => return result,
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    const fn goal(&self, stage: Stage) -> Goal {
        Goal { switch: self.number, stage }
    }
}
