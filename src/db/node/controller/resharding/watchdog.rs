//! Reopens the draining or closed sources that this node leads, once their switch can no longer happen.
//!
//! The watchdog acts on a possibly stale cluster state. That is safe: if a shard was still current
//! after the counter had passed its switch number, then that switch never commits. A retired source
//! never meets this condition, and rejects a delayed `Split::Begin` because its number is not higher.

use std::sync::Arc;

use futures::future::join_all;
use kvstore_core::cluster::ClusterState;
use kvstore_core::command::Split;
use tokio::time::timeout;

use super::messages::{Request, Response};
use super::{Plan, rpc, survey, until_state};
use crate::injected_bugs::{self, Bug};
use crate::node::{Node, ShardRoute};

/// How often the watchdog checks the sources in one election timeout.
const CHECKS_PER_TIMEOUT: u32 = 2;

/// The requests that a coordinator must miss, so that one lost message does not fence its switch.
const MISSED_REQUESTS_MIN: u32 = 2;

pub(super) async fn run(node: &Node) {
    // The switch that blocked a source at the previous check. Most switches end between two checks.
    let mut suspect = None;

    loop {
        until_state(node, |state| fence(state) > 0).await;
        let version = node.meta().version();
        let Some(state) = node.meta().state() else { continue };

        let blocked = blocked_sources(node, &state);
        let fence = fence(&state);
        reopen(node, &blocked, fence).await;

        let running = blocked.iter().any(|(_, number)| *number == fence).then_some(fence);
        if running.is_some() && running == suspect {
            if injected_bugs::is(Bug::ReopenWithoutFence) {
                reopen(node, &blocked, fence + 1).await;
            } else {
                fence_if_abandoned(node, &state).await;
            }
        }
        suspect = running;

        let interval = node.settings.election_timeout / CHECKS_PER_TIMEOUT;
        let _ = timeout(interval, node.meta().changed(version)).await;
    }
}

/// Returns the number below which no switch can commit. A restore also closes shards and raises the
/// counter, so the counter applies only once a coordinator has ruled out a restore.
fn fence(state: &ClusterState) -> u64 {
    if state.is_splitting() && state.copy_attempt().is_some() {
        state.switch_number()
    } else {
        state.split_fence()
    }
}

/// Returns the draining or closed shards of the current layout that this node leads, with their numbers.
fn blocked_sources(node: &Node, state: &ClusterState) -> Vec<(Arc<ShardRoute>, u64)> {
    let replicas = survey::local_replicas(node, Some(state.current_groups()));
    let blocked = replicas.into_iter().filter_map(|(_, replica)| {
        let number = replica.state().drained_by().or_else(|| replica.state().closed_by())?;
        let route = node.route(replica.group()).filter(|_| replica.is_leader())?;
        Some((Arc::clone(route), number))
    });
    blocked.collect()
}

/// Reopens the `blocked` sources whose numbers are below `fence`.
async fn reopen(node: &Node, blocked: &[(Arc<ShardRoute>, u64)], fence: u64) {
    let mut steps = Vec::new();
    for (route, _) in blocked.iter().filter(|(_, number)| *number < fence) {
        steps.push(route.take_step(Split::Begin { attempt: fence }, node.settings.patience()));
    }

    if let Some(error) = join_all(steps).await.into_iter().find_map(Result::err) {
        tracing::warn!(%error, "cannot reopen a shard after a failed or cancelled switch; retrying");
    }
}

/// Fences the running switch, unless its coordinator confirms that it is within its deadline.
async fn fence_if_abandoned(node: &Node, state: &ClusterState) {
    let Some((plan, (_, coordinator))) = Plan::of(state).zip(state.copy_attempt()) else { return };
    let number = state.switch_number();

    let limit = node.settings.election_timeout + node.meta().route().round_trip_allowance();
    for _ in 0..MISSED_REQUESTS_MIN {
        let response = timeout(limit, rpc::call(node, coordinator, Request::Status)).await;
        if matches!(response, Ok(Some(Response::Status { switch, .. })) if switch == Some(number)) {
            return;
        }
    }

    match plan.change(node, |state| state.fence_switch(number)).await {
        Ok(_) => tracing::warn!(%coordinator, "fenced a switch whose coordinator is down or late"),
        Err(error) => tracing::debug!(%error, "cannot fence the switch"),
    }
}
