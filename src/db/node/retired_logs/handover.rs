//! Keeps enough copies of each retired log while nodes are drained, removed or wiped.
//!
//! If a log has too few copies, the planned nodes of the current shard at the same point of the hash
//! space fetch it. A leaving holder stays a member until the meta group's leader releases it.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use kvstore_core::cluster::{ChangePosition, ClusterState, NodeLifecycle, NodeName};
use kvstore_core::types::ShardId;
use tokio::time::Instant;

use super::Passes;
use super::messages::{INVENTORY, Inventory};
use super::reads::peer_timeout;
use crate::injected_bugs::{self, Bug};
use crate::node::Node;

/// A leaving holder is released after this many election timeouts, even if no node took its logs.
const HANDOVER_TIMEOUTS: u32 = 300;

/// A leaving holder is released once it has not responded for this many election timeouts.
const SILENCE_TIMEOUTS: u32 = 30;

impl Node {
    /// Responds to an encoded request for the [`Inventory`].
    pub(in crate::node) fn respond_with_log_inventory(&self, payload: &[u8]) -> Option<Bytes> {
        INVENTORY.respond(payload, |()| local_inventory(self))
    }
}

fn local_inventory(node: &Node) -> Inventory {
    let replicas = node.replicas().iter().map(|replica| replica.group().0).collect();
    let copies = node.retired_logs.copies.ends().iter().map(|(shard, _)| shard.0).collect();
    Inventory { copies, replicas }
}

/// The inventories of all holders.
struct Census<'a> {
    state: &'a ClusterState,
    /// `None` for a holder that did not respond.
    inventories: BTreeMap<&'a NodeName, Option<Inventory>>,
}

impl<'a> Census<'a> {
    async fn take(node: &Node, state: &'a ClusterState) -> Self {
        let mut calls = Vec::new();
        for peer in state.members.keys().filter(|name| state.is_log_holder(name)) {
            calls.push(async move {
                if peer == node.name() {
                    return (peer, Some(local_inventory(node)));
                }
                (peer, INVENTORY.call(node, peer, &(), peer_timeout(node)).await.ok())
            });
        }
        Self { state, inventories: join_all(calls).await.into_iter().collect() }
    }

    /// Returns the inventories of the holders that are neither drained nor removed.
    fn staying(&self) -> impl Iterator<Item = Option<&Inventory>> {
        let stays = |name: &NodeName| self.state.members[name].life == NodeLifecycle::Member;
        self.inventories.iter().filter(move |it| stays(it.0)).map(|it| it.1.as_ref())
    }

    /// True if the log of `shard` needs more copies, and some holder can supply it. A silent holder
    /// is assumed to have a copy while a majority remains, so that a restart causes no transfers.
    fn needs_copies(&self, shard: ShardId) -> bool {
        let wanted = successors(self.state, shard).len();
        let copies = self.staying().flatten().filter(|it| it.has_copy_or_replica(shard)).count();
        let silent = self.staying().filter(Option::is_none).count();

        let exists = self.inventories.values().flatten().any(|it| it.has_copy_or_replica(shard));
        exists && (copies + silent < wanted || copies <= wanted / 2)
    }

    /// True if every log that `holder` may have has a majority of its copies on staying nodes.
    fn is_redundant(&self, holder: &NodeName) -> bool {
        let own = self.inventories[holder].as_ref();
        self.state.retired_logs().into_iter().all(|(shard, _)| {
            let copies = self.staying().flatten().filter(|it| it.has_copy(shard)).count();
            copies > successors(self.state, shard).len() / 2
                || own.is_some_and(|own| !own.has_copy_or_replica(shard))
        })
    }
}

/// Returns the nodes that replace the lost copies of the log of `shard`.
fn successors(state: &ClusterState, shard: ShardId) -> &[NodeName] {
    let current = state.current_groups();
    let position = state.switches().iter().find_map(|record| {
        let sources = record.sources;
        Some(sources.position(shard)? * current.layout.shards / sources.layout.shards)
    });
    state.planned(current.id(position.expect("a retired log has a switch record")))
}

/// Returns the logs that this node must fetch, because they have too few copies.
pub(super) async fn logs_to_adopt(
    node: &Node,
    state: &ClusterState,
) -> Vec<(ShardId, ChangePosition)> {
    let mut logs = state.retired_logs();
    logs.retain(|(shard, _)| {
        successors(state, *shard).contains(node.name()) && node.retired_logs.lacks(*shard)
    });

    if !logs.is_empty() {
        let census = Census::take(node, state).await;
        logs.retain(|(shard, _)| census.needs_copies(*shard));
    }
    logs
}

/// The timers of a leaving holder.
struct Departure {
    started: Instant,
    responded: Instant,
}

/// Releases the leaving holders while this node leads the meta group, until the task is cancelled.
pub(super) async fn release_holders(node: &Node) {
    let election_timeout = node.settings.election_timeout;
    let mut departures = BTreeMap::<NodeName, Departure>::new();
    let mut passes = Passes::default();
    let mut leaving = Vec::<NodeName>::new();
    loop {
        let state = passes.next(node, !leaving.is_empty()).await;
        leaving = state.members.keys().filter(|name| is_leaving(&state, name)).cloned().collect();
        if leaving.is_empty() || !node.meta.is_led_here() {
            departures.clear();
            continue;
        }

        let census = Census::take(node, &state).await;
        let now = Instant::now();
        departures.retain(|name, _| leaving.contains(name));
        for name in &leaving {
            let new = Departure { started: now, responded: now };
            let departure = departures.entry(name.clone()).or_insert(new);
            if census.inventories[name].is_some() {
                departure.responded = now;
            }

            if census.is_redundant(name) || injected_bugs::is(Bug::LeaveWithoutLogHandover) {
                release(node, &state, name).await;
            } else if now - departure.started >= election_timeout * HANDOVER_TIMEOUTS
                || now - departure.responded >= election_timeout * SILENCE_TIMEOUTS
            {
                tracing::warn!(node = %name, "a leaving node could not hand over its retired change logs");
                release(node, &state, name).await;
            }
        }
    }
}

fn is_leaving(state: &ClusterState, name: &NodeName) -> bool {
    state.is_log_holder(name) && state.members[name].life == NodeLifecycle::Leaving
}

/// Releases `holder`, unless a switch or a change of the members has outdated the state `counted`.
async fn release(node: &Node, counted: &ClusterState, holder: &NodeName) {
    let release = |state: &mut ClusterState| {
        if state.placement.epoch == counted.placement.epoch {
            state.release_log_holder(holder);
        }
        Ok(())
    };
    if let Err(error) = node.meta.change(release).await {
        tracing::debug!(%error, "failed to release a holder of retired change logs; will retry");
    }
}
