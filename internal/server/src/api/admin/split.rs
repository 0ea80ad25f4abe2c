//! Starts the split of the initial shard at an operator's request, and estimates its progress.

use std::collections::BTreeSet;

use crate::backup::key_group_rule;
use crate::cluster::{ClusterState, NodeName, SplitRequest, TransitionError};
use crate::error::Result;
use crate::node::Node;
use crate::prelude::*;
use crate::proto::admin::{SplitClusterRequest, SplitClusterResponse};
use crate::raft::types::GroupId;

/// Validates `request` against the current cluster state and, unless it is a dry run, begins the
/// split. `reached` lists the reachable nodes.
pub(super) async fn start(
    node: &Node,
    request: SplitClusterRequest,
    reached: &BTreeSet<NodeName>,
) -> Result<SplitClusterResponse> {
    let SplitClusterRequest { shards, key_groups, dry_run } = request;
    let key_groups = key_group_rule::decode(key_groups.as_ref())?;
    let (request, own) = (SplitRequest { shards, key_groups }, node.split_policy().preference);

    // An invalid request skips the space check, and is rejected below.
    let current = node.meta().confirmed().await?;
    let mut planned = ClusterState::clone(&current);
    let is_valid =
        current.awaits_split() && planned.split_on_request(request, own, reached).is_ok();
    if is_valid {
        node.check_split_space(&planned).await?;
    }

    let changed = node.meta().change(|state: &mut ClusterState| {
        let is_checked = is_valid && state.placement.epoch == current.placement.epoch;
        if state.awaits_split() && !is_checked {
            state.clone().split_on_request(request, own, reached)?;
            let message = "the cluster changed while its disk space was being checked; retry";
            return Err(TransitionError(message.to_owned()));
        }

        let layout = if dry_run {
            state.clone().split_on_request(request, own, reached)?
        } else {
            state.split_on_request(request, own, reached)?
        };
        Ok(SplitClusterResponse {
            shards: layout.shards,
            key_groups: layout.key_groups.map(key_group_rule::encode),
            started: !state.awaits_split(),
            done: state.whole.is_none(),
        })
    });
    changed.await
}

/// Estimates how many keys a running split has copied, by extrapolating from this node's replicas
/// of the child shards.
pub(super) fn keys_copied(node: &Node) -> Option<u64> {
    let shards = node.meta().state()?.layout().shards;
    let local: Vec<_> = (0..shards).filter_map(|id| node.replica(GroupId(id))).collect();
    let keys: u64 = local.iter().map(|replica| replica.state().engine().status().keys).sum();
    keys.saturating_mul(shards.into()).checked_div(local.len() as u64)
}
