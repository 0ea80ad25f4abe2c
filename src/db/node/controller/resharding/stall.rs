//! Detects a resharding that makes no net progress, and names the cause.
//!
//! Every node samples the coordinator's progress and keeps its own timer, so a stall is also reported
//! while there is no coordinator, and after it has changed.

use std::time::Duration;

use futures::future::join_all;
use kvstore_core::cluster::{ClusterState, NodeName, ShardGroups, list};
use tokio::time::{Instant, sleep};

use super::progress::{ReshardingPhase, ReshardingProgress};
use super::{Plan, survey, until_state};
use crate::injected_bugs::{self, Bug};
use crate::node::Node;
use crate::state_machine::indexes::ShardIndex;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// A resharding is stalled after this long without progress.
const STALLED_AFTER: Duration = Duration::from_mins(1);

/// Repeated work counts as progress until more attempts than this have begun since the copy last got
/// further than ever before.
const SETBACKS_MAX: u32 = 2;

/// The most bytes whose throttling extends [`STALLED_AFTER`].
const THROTTLED_BYTES_MAX: u64 = 4 << 20;

/// A resharding that makes no net progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReshardingStall {
    /// The time since this node last saw progress.
    pub duration: Duration,
    pub cause: String,
}

/// Publishes the stall of each resharding.
pub(super) async fn run(node: &Node) {
    loop {
        until_state(node, ClusterState::is_splitting).await;
        let Some(plan) = node.meta().state().and_then(|state| Plan::of(&state)) else { continue };

        tokio::select! {
            biased;
            () = until_state(node, |state| !plan.runs_in(state)) => {}
            () = sample(node, plan) => {}
        }
        *node.resharder.stall.lock() = None;
    }
}

/// Samples the progress until the future is dropped.
async fn sample(node: &Node, plan: Plan) {
    let mut tracker = ProgressTracker::default();
    let mut progressed_at = Instant::now();
    let mut limit = STALLED_AFTER;

    loop {
        sleep(SAMPLE_INTERVAL).await;
        let progress = Box::pin(node.resharding_progress()).await;
        let Some(state) = node.meta().state() else { continue };
        let attempt = state.copy_attempt().map_or_else(|| state.switch_number(), |it| it.0);

        if let Some(bytes) = progress.as_ref().and_then(|it| tracker.observe(attempt, it)) {
            // At a low rate, a copier waits for minutes after a large value.
            progressed_at = Instant::now();
            limit = STALLED_AFTER + node.resharder.time_to_move(bytes.min(THROTTLED_BYTES_MAX));
        }

        let duration = progressed_at.elapsed();
        if duration < limit {
            *node.resharder.stall.lock() = None;
            continue;
        }

        let cause = Box::pin(obstacle(node, plan, &state, progress.as_ref())).await;
        let cause = cause.unwrap_or_else(|| tracker.explain(progress.as_ref()));
        *node.resharder.stall.lock() = Some(ReshardingStall { duration, cause });
    }
}

/// Returns what the resharding waits for, if the cluster state or this node's replicas show it.
async fn obstacle(
    node: &Node,
    plan: Plan,
    state: &ClusterState,
    progress: Option<&ReshardingProgress>,
) -> Option<String> {
    let silent = silent_peers(node, state).await;
    if let Some(shard) = lost_quorum(state, plan.sources, &silent) {
        return Some(shard);
    }
    if let Some(shard) = lost_quorum(state, plan.targets, &silent) {
        return Some(format!("the new {shard}"));
    }

    match progress?.phase {
        ReshardingPhase::Preparing => {
            let shard = state.mismatches().find_map(|(shard, _)| shard)?.0;
            Some(format!("the replicas of shard {shard} differ; run `kvstore cluster check`"))
        }
        ReshardingPhase::CatchingUp => {
            let targets = survey::local_replicas(node, Some(plan.targets));
            let mut catalogs = targets.iter().filter_map(|(_, replica)| replica.state().indexes());
            let is_building = catalogs.any(|it| !it.indexes.iter().all(ShardIndex::is_backfilled));
            is_building.then(|| "the new shards are still building an index".to_owned())
        }
        _ => None,
    }
}

/// Probes the peers, because a frozen node keeps its connections.
async fn silent_peers(node: &Node, state: &ClusterState) -> Vec<NodeName> {
    let peers: Vec<_> = state.members.keys().filter(|peer| *peer != node.name()).cloned().collect();
    let responses = join_all(peers.iter().map(|peer| node.settings.responds(peer))).await;
    peers.into_iter().zip(responses).filter(|(_, responds)| !responds).map(|it| it.0).collect()
}

/// Describes the first of `groups` that has no quorum without the `silent` nodes.
fn lost_quorum(state: &ClusterState, groups: ShardGroups, silent: &[NodeName]) -> Option<String> {
    groups.ids().enumerate().find_map(|(position, id)| {
        let voters = &state.shard(id)?.voters;
        let down: Vec<_> = voters.values().filter(|voter| silent.contains(voter)).collect();
        let is_lost = !down.is_empty() && 2 * down.len() >= voters.len();
        is_lost.then(|| format!("shard {position} has no quorum without {}", list(down)))
    })
}

/// Distinguishes net progress from repeated work.
#[derive(Default)]
struct ProgressTracker {
    /// The furthest phase and key count of any attempt. The phases of a switch count as catching up.
    furthest: (ReshardingPhase, u64),
    /// The attempts that have begun since `furthest` last grew.
    setbacks: u32,
    /// The attempt number and the copied bytes of the previous sample.
    previous: Option<(u64, u64)>,
    /// The reported total when `remaining_keys` last grew. Later totals grow with the scan itself.
    expected_keys: u64,
    remaining_keys: u64,
}

impl ProgressTracker {
    /// If the sample shows progress, returns the bytes that were copied since the previous sample.
    fn observe(&mut self, attempt: u64, progress: &ReshardingProgress) -> Option<u64> {
        let previous = self.previous.replace((attempt, progress.copied_bytes));
        let (previous_attempt, previous_bytes) = previous.unwrap_or((attempt, 0));
        let bytes = progress.copied_bytes.saturating_sub(previous_bytes);
        if attempt != previous_attempt {
            self.setbacks += 1;
            if injected_bugs::is(Bug::RetryCountsAsProgress) {
                return Some(0);
            }
        }

        let remaining_keys = progress.total_keys.saturating_sub(progress.copied_keys);
        if remaining_keys > self.remaining_keys || self.expected_keys == 0 {
            self.expected_keys = progress.total_keys;
        }
        self.remaining_keys = remaining_keys;
        if self.is_outpaced(progress) {
            return None;
        }

        let is_scanning = progress.phase == ReshardingPhase::Copying;
        let keys = if is_scanning { progress.copied_keys } else { 0 };
        let position = (progress.phase.min(ReshardingPhase::CatchingUp), keys);
        if position > self.furthest {
            self.furthest = position;
            self.setbacks = 0;
            return Some(bytes);
        }

        // The key count stands still while leases and request ids are scanned.
        let has_rows_left = is_scanning && (keys == 0 || keys < progress.total_keys);
        (has_rows_left && bytes > 0 && self.setbacks <= SETBACKS_MAX).then_some(bytes)
    }

    /// True if the scan has found half as many keys again as expected, and still has not ended.
    fn is_outpaced(&self, progress: &ReshardingProgress) -> bool {
        progress.phase == ReshardingPhase::Copying
            && progress.copied_keys > self.expected_keys + self.expected_keys / 2
    }

    /// Derives the cause of a stall from the coordinator's reports.
    fn explain(&self, progress: Option<&ReshardingProgress>) -> String {
        let Some(progress) = progress else {
            return "no coordinator responds; check the leader of shard 0".to_owned();
        };

        let summary = match progress.phase {
            _ if self.setbacks > SETBACKS_MAX => "the copy keeps being interrupted",
            _ if self.is_outpaced(progress) => {
                return "new keys outpace the copy; raise kvstore.cluster.move-rate".to_owned();
            }
            ReshardingPhase::Preparing => "the copy cannot start",
            ReshardingPhase::Copying if progress.copied_keys < progress.total_keys => {
                "the copied rows are not being stored or verified"
            }
            ReshardingPhase::Copying => "the last rows are still being copied or verified",
            _ if progress.failed_switches > 0 => "the switch keeps failing",
            _ => return "writes outpace the copy, or the new shards lag behind".to_owned(),
        };
        match &progress.last_error {
            Some(error) => format!("{summary} (last failure: {error})"),
            None => summary.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copying(copied_keys: u64, copied_bytes: u64) -> ReshardingProgress {
        ReshardingProgress {
            phase: ReshardingPhase::Copying,
            copied_keys,
            copied_bytes,
            total_keys: copied_keys.max(100),
            ..ReshardingProgress::default()
        }
    }

    #[test]
    fn repeated_work_stops_counting_as_progress() {
        let mut tracker = ProgressTracker::default();
        assert_eq!(tracker.observe(1, &copying(60, 600)), Some(600));
        assert_eq!(tracker.observe(1, &copying(60, 600)), None);
        assert_eq!(tracker.observe(1, &copying(60, 700)), Some(100), "request ids");

        for (attempt, counts) in [(2, true), (3, true), (4, false), (5, false)] {
            assert_eq!(tracker.observe(attempt, &copying(0, 0)), None);
            assert_eq!(tracker.observe(attempt, &copying(50, 500)).is_some(), counts);
        }
        assert_eq!(tracker.explain(Some(&copying(50, 500))), "the copy keeps being interrupted");
        assert!(tracker.observe(5, &copying(61, 610)).is_some());
    }

    #[test]
    fn scan_that_chases_new_keys_is_not_progress() {
        let mut tracker = ProgressTracker::default();
        assert!(tracker.observe(1, &copying(120, 1)).is_some(), "the total is an estimate");
        assert_eq!(tracker.observe(1, &copying(200, 2)), None);
        assert!(tracker.explain(Some(&copying(200, 2))).starts_with("new keys outpace"));
    }

    #[test]
    fn changed_rows_and_failed_switches_are_not_progress() {
        let mut tracker = ProgressTracker::default();
        let mut progress = copying(100, 1_000);
        progress.phase = ReshardingPhase::CatchingUp;
        assert!(tracker.observe(1, &progress).is_some());

        progress.copied_bytes += 1_000;
        assert_eq!(tracker.observe(1, &progress), None);
        assert!(tracker.explain(Some(&progress)).starts_with("writes outpace the copy"));

        progress.phase = ReshardingPhase::Closing;
        progress.failed_switches = 3;
        progress.last_error = Some("why".to_owned());
        assert_eq!(tracker.observe(1, &progress), None);
        assert_eq!(
            tracker.explain(Some(&progress)),
            "the switch keeps failing (last failure: why)"
        );
    }
}
