//! Starts a resharding at an operator's request, and reports its progress.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kvstore_backup::key_group_rule;
use kvstore_core::cluster::{ClusterState, NodeName, ShardLayout, SplitRequest, TransitionError};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::node::{Node, ReshardingPhase};
use kvstore_db::raft::types::GroupId;
use kvstore_net::proto::admin::{Resharding, SplitClusterRequest, SplitClusterResponse};
use tokio::time::timeout;

use crate::middleware::admin_call::describe_change;

/// How long to wait for the coordinator's progress. The calls that report it are polled, and must
/// respond while the coordinator is frozen.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);

/// The highest share that is reported while an unknown number of rows remains to be copied.
const UNFINISHED_SHARE_MAX: f64 = 0.99;

/// Validates `request` against the current cluster state and, unless it is a dry run, begins the
/// resharding. `reached` lists the reachable nodes.
pub(super) async fn start(
    node: &Arc<Node>,
    request: SplitClusterRequest,
    reached: &BTreeSet<NodeName>,
) -> Result<SplitClusterResponse> {
    let SplitClusterRequest { shards, key_groups, dry_run } = request;
    let key_groups = key_group_rule::decode(key_groups.as_ref())?;
    let preference = node.splits.split_policy().preference;

    // A node with an outdated state must not choose a count for a cluster that is already split.
    let checked = node.meta().confirmed().await?;
    let mut request = SplitRequest { shards, key_groups };
    if checked.awaits_split() {
        request = node.splits.complete_split_request(request).await;
    }

    let layout = checked.requested_layout(request, preference).map_err(rejected)?;
    let mut planned = ClusterState::clone(&checked);
    if !planned.begin_resharding(layout, reached).map_err(rejected)? {
        return Ok(response(&checked, layout));
    }
    node.splits.check_split_space(&planned).await?;
    if dry_run {
        return Ok(response(&checked, layout));
    }

    let begun = node.meta().change(|state: &mut ClusterState| {
        // A cancellation raises the switch number, so a delayed request cannot undo it.
        let is_checked = state.placement.epoch == checked.placement.epoch
            && state.switch_number() == checked.switch_number()
            && state.requested_layout(request, preference)? == layout;
        if state.begin_resharding(layout, reached)? && !is_checked {
            let message = "the cluster changed while its disk space was being checked; retry";
            return Err(TransitionError(message.to_owned()));
        }
        Ok(response(state, layout))
    });
    let begun = begun.await?;

    describe_change(format!("layout {} -> {layout}", checked.current_groups().layout));
    Ok(begun)
}

/// Converts the error of a transition that was tried on a copy of the state.
pub fn rejected(TransitionError(why): TransitionError) -> Error {
    Error::new(Reason::FailedPrecondition, why)
}

/// Reports how far `state` has advanced towards `layout`.
fn response(state: &ClusterState, layout: ShardLayout) -> SplitClusterResponse {
    let next = state.next_groups();
    let started = next.unwrap_or_else(|| state.current_groups()).layout == layout;
    SplitClusterResponse {
        shards: layout.shards,
        key_groups: layout.key_groups.map(key_group_rule::encode),
        started,
        done: started && next.is_none(),
    }
}

/// Describes the resharding that runs in `state`. Sends at most one request, to its coordinator.
#[expect(clippy::cast_precision_loss, reason = "an approximate fraction for display")]
pub async fn describe(node: &Node, state: &ClusterState) -> Option<Resharding> {
    let layout = state.next_groups()?.layout;
    let mut resharding = Resharding {
        shards: layout.shards,
        key_groups: layout.key_groups.map(key_group_rule::encode),
        ..Default::default()
    };
    if let Some(stall) = node.resharding_stall() {
        resharding.stalled_seconds = stall.duration.as_secs();
        resharding.stall_cause = stall.cause;
    }

    let Ok(Some(progress)) = timeout(PROGRESS_TIMEOUT, node.resharding_progress()).await else {
        return Some(resharding);
    };
    let copied = progress.copied_keys as f64 / progress.total_keys.max(1) as f64;
    let (phase, share) = match progress.phase {
        ReshardingPhase::Preparing => ("preparing", copied.min(UNFINISHED_SHARE_MAX)),
        ReshardingPhase::Copying => ("copying", copied.min(UNFINISHED_SHARE_MAX)),
        ReshardingPhase::CatchingUp => ("catching up", UNFINISHED_SHARE_MAX),
        ReshardingPhase::Draining => ("waiting for transactions", UNFINISHED_SHARE_MAX),
        ReshardingPhase::Closing | ReshardingPhase::Switching => ("switching", 1.0),
    };

    phase.clone_into(&mut resharding.phase);
    resharding.progress = Some(share);
    resharding.detail = progress.last_error.unwrap_or_default();
    Some(resharding)
}

/// Estimates how many keys are copied, by extrapolating from this node's replicas of the targets.
pub(super) fn keys_copied(node: &Node) -> Option<u64> {
    let targets = node.meta().state()?.next_groups()?;
    let local: Vec<_> = targets.ids().filter_map(|id| node.replica(GroupId(id.0))).collect();
    let keys: u64 = local.iter().map(|replica| replica.state().engine().status().keys).sum();
    keys.saturating_mul(targets.layout.shards.into()).checked_div(local.len() as u64)
}
