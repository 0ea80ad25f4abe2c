//! Decides which node coordinates a resharding, and repeats or gives up failed attempts.
//!
//! The leader of the first source starts an attempt, unless the cluster state names another
//! coordinator that still responds. Safety does not depend on this choice, because each attempt
//! fences off the earlier attempts.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::{Capability, ClusterState, VersionGate as _};
use kvstore_core::error::{Error, Reason, Result};
use tokio::time::{Instant, sleep, timeout};

use super::attempt::Attempt;
use super::checkpoint::CopyCounts;
use super::messages::{Request, Response};
use super::progress::{CoordinatorStatus, ReshardingPhase, ReshardingProgress};
use super::survey::Survey;
use super::{Plan, resumption, rpc, until_state};
use crate::node::Node;
use crate::raft::replica::Replica;

/// Bounds on the backoff between two attempts, which doubles until the copy advances.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The coordinator gives up after this many attempts have failed on a full disk. One failure is not
/// enough, because a disk may be full only briefly.
const FULL_DISK_FAILURES_MAX: u32 = 2;

/// Coordinates each resharding for which this node is responsible.
pub(super) async fn run(node: &Node) {
    loop {
        until_state(node, ClusterState::is_splitting).await;
        let Some(plan) = node.meta().state().and_then(|state| Plan::of(&state)) else { continue };

        let mut coordinator = Coordinator {
            node,
            plan,
            history: ReshardingProgress::default(),
            last_claim: None,
            backoff: Duration::ZERO,
            full_disk_failures: 0,
        };
        while let Some(state) = node.meta().state().filter(|state| plan.runs_in(state)) {
            if coordinator.is_responsible(&state).await {
                coordinator.attempt(&state).await;
            } else {
                coordinator.backoff = Duration::ZERO;
                coordinator.pause(node.settings.election_timeout / 4).await;
            }
        }
    }
}

pub(super) fn first_source(node: &Node, plan: Plan) -> Option<Arc<Replica>> {
    node.routes_of(plan.sources).first()?.local_replica()
}

pub(super) fn leads_first_source(node: &Node, plan: Plan) -> bool {
    first_source(node, plan).is_some_and(|replica| replica.is_leader())
}

/// This node's attempts at one resharding.
struct Coordinator<'a> {
    node: &'a Node,
    plan: Plan,
    /// The last known progress, whose failures the next attempt continues to report.
    history: ReshardingProgress,
    /// The latest attempt whose failure `history` includes.
    last_claim: Option<u64>,
    backoff: Duration,
    full_disk_failures: u32,
}

impl Coordinator<'_> {
    /// True if this node should start an attempt.
    async fn is_responsible(&mut self, state: &ClusterState) -> bool {
        let Self { node, plan, .. } = *self;
        if !leads_first_source(node, plan) {
            return false;
        }
        let Some((number, coordinator)) = state.copy_attempt() else { return true };

        let settings = &node.settings;
        let is_down = coordinator != node.name() && !settings.transport.reaches(coordinator);
        let limit = if is_down && node.has_capability(Capability::ResumableCopies) {
            settings.election_timeout * resumption::DISCONNECTED_TIMEOUTS
        } else {
            settings.patience()
        };

        let response = rpc::call_with_retries(node, coordinator, Request::Status);
        let response = timeout(limit, response).await;
        if let Ok(Ok(Response::Status { progress, .. })) = response {
            self.history = progress;
            return false;
        }

        if self.last_claim.replace(number) != Some(number) {
            self.history.last_error = Some(format!("node {coordinator} stopped coordinating"));
        }
        leads_first_source(node, plan)
            && node.meta().state().is_some_and(|state| plan.runs_attempt(number, &state))
    }

    /// Runs one attempt. If it fails, backs off or gives up.
    async fn attempt(&mut self, state: &ClusterState) {
        let Self { node, plan, .. } = *self;

        // A successor reports nothing until it has read the checkpoints, or progress would regress.
        if state.copy_attempt().is_none() || !self.backoff.is_zero() {
            self.reset_status();
        }

        match Box::pin(self.claim_and_run()).await {
            // A degraded node may apply its own change late.
            Ok(()) => until_state(node, |state| !plan.runs_in(state)).await,
            Err(error) => {
                tracing::info!(%error, "a resharding attempt failed");
                self.history.last_error = Some(error.message().to_owned());
                self.reset_status();

                tokio::select! {
                    biased;
                    () = until_state(node, |state| !plan.runs_in(state)) => {}
                    () = Box::pin(self.back_off(&error, state)) => {}
                }
            }
        }
        *node.resharder.status.lock() = None;
    }

    async fn claim_and_run(&mut self) -> Result<()> {
        let Self { node, plan, .. } = *self;
        let survey = Survey::confirmed(node, plan).await?;
        let found = resumption::find_copy(node, plan, &survey);

        let CopyCounts { copied_keys, total_keys, copied_bytes } =
            found.as_ref().map_or_default(|(_, counts)| *counts);
        self.history.copied_keys = copied_keys;
        self.history.total_keys = total_keys;
        self.history.copied_bytes = copied_bytes;
        self.reset_status();

        let attempt = Box::pin(Attempt::claim(node, plan, &survey)).await?;
        match (&found, self.last_claim.replace(attempt.number)) {
            (Ok(_), _) => {
                tracing::info!(copied_keys, total_keys, "resuming the copy");
                self.history.resumptions += 1;
            }
            (Err(cause), Some(_)) => self.note_restart(cause),
            (Err(_), None) => self.log_start(),
        }
        self.reset_status();

        let result = Box::pin(attempt.run(found.as_ref().ok().map(|(copy, _)| *copy))).await;
        self.history = node.coordinated_resharding().unwrap_or_default();
        if found.is_ok() && self.history.copied_keys > copied_keys {
            self.backoff = Duration::ZERO;
        }
        result
    }

    fn note_restart(&mut self, cause: &str) {
        let message = format!("the copy starts again, because {cause}");
        tracing::warn!("{message}");
        self.log_start();

        self.history.restarts += 1;
        self.history.last_error = Some(match &self.history.last_error {
            Some(failure) => format!("{failure}; {message}"),
            None => message,
        });
    }

    fn log_start(&self) {
        let layout = self.plan.targets.layout;
        let effects = layout.split_effects().join("; ");
        match self.plan.sources.layout.shards {
            1 => tracing::info!("splitting the only shard into {layout}: {effects}"),
            count => tracing::info!("resharding {count} shards into {layout}: {effects}"),
        }
    }

    /// Publishes the progress and the failures of the earlier attempts.
    fn reset_status(&self) {
        let progress =
            ReshardingProgress { phase: ReshardingPhase::Preparing, ..self.history.clone() };
        *self.node.resharder.status.lock() = Some(CoordinatorStatus { progress, switch: None });
    }

    async fn back_off(&mut self, error: &Error, state: &ClusterState) {
        if error.reason() == Reason::DiskFull
            || (!self.blocks_clients() && self.node.splits.has_split_filled_a_disk(state).await)
        {
            self.full_disk_failures += 1;
            if self.full_disk_failures >= FULL_DISK_FAILURES_MAX
                && let Err(error) = self.give_up().await
            {
                tracing::warn!(%error, "cannot give up the resharding yet");
            }
        }

        self.backoff = (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.wait_while_open(self.backoff, || leads_first_source(self.node, self.plan)).await;
    }

    /// Frees the space of the copies, and stops filling the disks.
    async fn give_up(&self) -> Result<()> {
        let Self { node, plan, .. } = *self;
        tracing::error!(
            "cancelling the split because a disk is full; free disk space, then run `kvstore cluster split`"
        );
        let cancel = |state: &mut ClusterState| state.cancel_split("a disk was full");
        plan.change(node, cancel).await.map(drop)
    }

    /// True if the source is closed until the next attempt, because no watchdog acts without a claim.
    fn blocks_clients(&self) -> bool {
        self.node.meta().state().is_some_and(|state| state.copy_attempt().is_none())
            && first_source(self.node, self.plan).is_some_and(|it| it.state().closed_by().is_some())
    }

    /// Waits for up to `limit` while `condition` holds, unless that would block clients.
    async fn wait_while_open(&self, limit: Duration, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + limit;
        loop {
            sleep(self.node.settings.heartbeat_interval).await;
            if Instant::now() >= deadline || !condition() || self.blocks_clients() {
                return;
            }
        }
    }

    /// Waits for `duration`, or until the resharding has ended.
    async fn pause(&self, duration: Duration) {
        let _ = timeout(duration, until_state(self.node, |state| !self.plan.runs_in(state))).await;
    }
}
