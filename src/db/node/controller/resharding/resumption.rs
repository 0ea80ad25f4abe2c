//! The coordinator's side of resuming the copy of an earlier attempt. `copier/replay` is the copier's.
//!
//! Either all sources resume or none, because a target cannot discard the rows of only one source.

use futures::future::pending;
use kvstore_core::cluster::{Capability, VersionGate as _};
use kvstore_core::command::{Change, Reshard, Split};
use kvstore_core::error::{Error, Reason, Result};
use tokio::time::{Instant, sleep};

use super::attempt::Attempt;
use super::checkpoint::{Checkpoint, CopyCounts, Obstacle};
use super::messages::{LogCoverage, ResumableCopy};
use super::survey::Survey;
use super::{FAN_OUT_MAX, Plan, run_all, source_checks, superseded};
use crate::injected_bugs::{self, Bug};
use crate::node::{Node, ShardRoute};

/// A resumable copy moves away from a node that is disconnected for this many election timeouts.
pub(super) const DISCONNECTED_TIMEOUTS: u32 = 2;

/// Bounds the steps that remove one target's leases. The next attempt would remove the rest.
const LEASE_STEPS_MAX: u32 = 1_000;

/// Returns the copy that the sources can resume and its progress, or why there is none.
pub(super) fn find_copy(
    node: &Node,
    plan: Plan,
    survey: &Survey,
) -> Result<(ResumableCopy, CopyCounts), String> {
    if !node.has_capability(Capability::ResumableCopies) {
        let version = Capability::ResumableCopies.since();
        return Err(format!("resuming needs cluster version {version}"));
    }

    // The sources keep the checkpoints of a cancelled resharding.
    let copies = survey.reports().filter_map(|report| Some(report.checkpoint?.copy));
    let latest = copies.filter(|copy| copy.number > plan.split_fence).max_by_key(|it| it.number);
    let mismatched = source_checks::mismatched_sources(node);

    let mut sum = CopyCounts::default();
    for report in survey.reports() {
        let checked = match report.checkpoint.filter(|it| Some(it.copy) == latest) {
            _ if mismatched.contains(&report.position) => Err(Obstacle::Mismatch),
            _ if report.log == LogCoverage::Absent => Err(Obstacle::NoChangeLog),
            None => Err(Obstacle::NoCheckpoint),
            Some(checkpoint) => checkpoint.obstacle.map_or(Ok(checkpoint.counts), Err),
        };
        let counts = checked.map_err(|obstacle| format!("shard {} {obstacle}", report.position))?;

        sum.copied_keys = sum.copied_keys.saturating_add(counts.copied_keys);
        sum.total_keys = sum.total_keys.saturating_add(counts.total_keys);
        sum.copied_bytes = sum.copied_bytes.saturating_add(counts.copied_bytes);
    }
    Ok((latest.expect("every source has a checkpoint"), sum))
}

/// Makes the next attempt start again, and returns the error that ends `attempt`.
pub(super) async fn abandon_copy(
    node: &Node,
    source: &ShardRoute,
    attempt: u64,
    copy: ResumableCopy,
    obstacle: Obstacle,
) -> Error {
    let step = Checkpoint::abandoned(copy, obstacle).to_step(attempt, u64::MAX);
    let stored = source.commit_persistently(step, node.settings.patience(), 0).await;

    let message = format!("the copy cannot resume, because a shard {obstacle}");
    stored.err().unwrap_or_else(|| Error::new(Reason::FailedPrecondition, message))
}

impl Attempt<'_> {
    /// Reopens the sources, and fences off the earlier copiers while the targets keep their rows.
    pub(super) async fn take_over(&self, copy: ResumableCopy) -> Result<()> {
        let Self { node, plan, number: attempt, .. } = *self;
        self.step_sources(Split::Begin { attempt }).await?;

        if let Err(error) = self.resume_targets(copy).await {
            // A target also rejects the step after a later claim, which must still be able to resume.
            if error.reason() != Reason::FailedPrecondition
                || !plan.runs_attempt(attempt, &*node.meta().confirmed().await?)
            {
                return Err(error);
            }

            let sources = node.routes_of(plan.sources);
            let first = sources.first().ok_or_else(superseded)?;
            return Err(abandon_copy(node, first, attempt, copy, Obstacle::ChangedTarget).await);
        }

        if !injected_bugs::is(Bug::ResumeKeepsLeases) {
            let targets = node.routes_of(plan.targets);
            run_all(targets.iter().map(|it| self.drop_leases(it)).collect(), FAN_OUT_MAX).await?;
        }
        self.send_catalog().await
    }

    pub(super) async fn resume_targets(&self, copy: ResumableCopy) -> Result<()> {
        let step = Reshard::Resume { attempt: self.number, copy: copy.number };
        self.commit_to_all(self.plan.targets, Change::Reshard(step)).await
    }

    /// Removes a target's leases, because no change log shows which of them have ended.
    async fn drop_leases(&self, target: &ShardRoute) -> Result<()> {
        for _ in 0..LEASE_STEPS_MAX {
            let step = Change::Reshard(Reshard::DropLeases { attempt: self.number });
            match target.commit_persistently(step, self.node.settings.patience(), 0).await {
                Err(error) if error.reason() == Reason::FailedPrecondition => {}
                result => return result,
            }
        }
        Err(superseded())
    }

    /// Resolves soon after a copier's node has stopped, if resuming is cheaper than waiting for it.
    pub(super) async fn until_copier_disconnects(&self) -> Error {
        if self.copy.is_none() {
            return pending().await;
        }

        let settings = &self.node.settings;
        let mut connected_at = Instant::now();
        loop {
            sleep(settings.heartbeat_interval).await;
            let mut peers = self.copier_nodes.iter().filter(|peer| *peer != self.node.name());
            let Some(peer) = peers.find(|peer| !settings.transport.reaches(peer)) else {
                connected_at = Instant::now();
                continue;
            };

            if connected_at.elapsed() >= settings.election_timeout * DISCONNECTED_TIMEOUTS {
                return Error::new(Reason::NoQuorum, format!("node {peer} is down"));
            }
        }
    }
}
