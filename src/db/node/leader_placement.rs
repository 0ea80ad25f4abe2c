//! Decides which node leads each group, and transfers this node's leaderships accordingly.
//!
//! * **Evacuation.** A node that is degraded, full, badly connected or cordoned transfers all its
//!   leaderships at once, including the meta group's. It keeps a group only if no other voter is a
//!   better leader.
//! * **Balancing.** Any other node transfers one shard at a time to the shard's preferred leader,
//!   provided that the preferred leader is fit to lead, has a stable link and has caught up. A new
//!   leader serves no request until it has applied its whole log. Otherwise, and for the meta
//!   group, the node looks for such a voter in a better leader zone than its own.

use std::collections::BTreeMap;
use std::mem::replace;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::ClusterState;
use kvstore_core::types::ShardId;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::Node;
use super::leader_transfer::transfer;
use crate::raft::Replica;
use crate::raft::types::{GroupId, NodeName, next_heartbeat, spawn};

/// Interval between two checks of this node's leaderships.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// How long a node leads a group before it transfers leadership to the group's preferred leader.
/// The delay lets a preferred leader that has just restarted catch up first.
const MOVE_AFTER: Duration = Duration::from_secs(5);

/// How long an evacuation waits for the writes in flight, which is long on a narrow link.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// How well a node is suited to lead, from best to worst. Evacuation moves a leadership only to a
/// strictly better node, so two unsuitable nodes do not pass it back and forth. The names are part
/// of the peer protocol (`failover/messages.rs`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Fitness {
    Fit,
    Cordoned,
    /// The node is mildly degraded, or has slow or flapping links.
    Slow,
    /// This many live nodes cannot reach the node, so their clients could not use its groups.
    Partitioned(u64),
    /// The node is severely degraded.
    Stalled,
    /// The node is full or down, so it can accept no puts at all.
    Unable,
}

/// A local leader of a group that prefers another node.
struct MisplacedLeader {
    /// When this was noticed, or when the last transfer was attempted.
    since: Instant,
    /// The leader's applied index at the last poll, which its successor must have reached.
    applied_index: u64,
}

impl Node {
    /// Transfers all leaderships away while this node is not fit to lead.
    pub(super) async fn evacuate_leaders(self: Arc<Self>) {
        let mut transfers = BTreeMap::<GroupId, JoinHandle<()>>::new();
        let mut unfit_polls = 0_u32;
        loop {
            next_heartbeat(POLL_INTERVAL).await;
            transfers.retain(|_, transfer| !transfer.is_finished());
            let Some(state) = self.meta.state() else { continue };
            let own = self.fitness(&state, self.name());
            unfit_polls = if own == Fitness::Fit { 0 } else { unfit_polls.saturating_add(1) };
            // Wait for one exchange of reports, in case the other disks have just filled too.
            if unfit_polls < 2 && self.degradation().is_none() {
                continue;
            }

            for (group, replica) in self.replicas.load().iter() {
                if !replica.is_leader() || transfers.contains_key(group) {
                    continue;
                }
                let candidates = self.fitter_voters(&state, replica, own);
                if candidates.is_empty() {
                    continue;
                }

                // Each transfer has its own task, because a hung disk may block some of them.
                let replica = Arc::clone(replica);
                let node = Arc::clone(&self);
                let task = spawn(async move {
                    let evacuation = node.evacuate(&replica, &candidates);
                    node.stopping.run_until_cancelled(evacuation).await;
                });
                transfers.insert(*group, task);
            }
        }
    }

    /// Transfers one group to one of `candidates`.
    async fn evacuate(&self, replica: &Replica, candidates: &[NodeName]) {
        let Some(successor) = replica.choose_successor(candidates).await else { return };

        let orderly = async {
            if !self.drain_and_transfer(replica, &successor, candidates, DRAIN_TIMEOUT).await {
                // Let the group serve for a while before its writes are paused again.
                sleep(self.settings.election_timeout * 2).await;
            }
        };
        // A stalled or full node may never complete the writes that it has in flight.
        let can_drain =
            |state: Arc<ClusterState>| self.fitness(&state, self.name()) < Fitness::Stalled;
        let stalls = async {
            while self.meta.state().is_some_and(can_drain) {
                sleep(POLL_INTERVAL).await;
            }
        };

        tokio::select! {
            biased;
            () = stalls => transfer(replica, &successor).await,
            () = orderly => {}
        }
    }

    /// Transfers the groups that this node leads to their preferred leaders.
    pub(super) async fn balance_leaders(self: Arc<Self>) {
        let mut misplaced = BTreeMap::<GroupId, MisplacedLeader>::new();
        loop {
            next_heartbeat(POLL_INTERVAL * 3).await;
            let Some(state) = self.meta.state() else { continue };

            misplaced.retain(|group, _| self.replica(*group).is_some());
            for replica in self.replicas.load_full().values() {
                let group = replica.group();
                let successors = self.preferred_successors(&state, replica);
                if successors.is_empty() {
                    misplaced.remove(&group);
                    continue;
                }

                // A lagging or rebuilt replica is copied from the leader, which may have been chosen
                // because the preferred leader is corrupt.
                let is_rebuilding =
                    state.shard(ShardId(group.0)).is_some_and(|it| !it.void.is_empty());
                if is_rebuilding || replica.is_sending_snapshot() {
                    continue;
                }

                let new = || MisplacedLeader { since: Instant::now(), applied_index: 0 };
                let leader = misplaced.entry(group).or_insert_with(new);
                let applied_earlier = replace(&mut leader.applied_index, replica.applied_index());
                if leader.since.elapsed() < MOVE_AFTER {
                    continue;
                }

                for successor in &successors {
                    if self.fitness(&state, successor) == Fitness::Fit
                        && self.has_stable_link(successor)
                        && replica.applied_index_on(successor).await >= Some(applied_earlier)
                    {
                        self.transfer_if_prompt(replica, successor).await;
                        leader.since = Instant::now();
                        break;
                    }
                }
            }
        }
    }

    /// Returns the nodes that should lead instead of `replica`, best first: the preferred leader,
    /// and then the voters in better leader zones. Empty unless `replica` leads.
    fn preferred_successors(&self, state: &ClusterState, replica: &Replica) -> Vec<NodeName> {
        let preferred = state.preferred_leader(ShardId(replica.group().0));
        if !replica.is_leader() || preferred == Some(self.name()) {
            return Vec::new();
        }

        let own_rank = state.zone_rank(self.name());
        let is_better =
            |node: &NodeName| state.zone_rank(node) < own_rank && Some(node) != preferred;
        let mut better: Vec<_> = replica.voter_nodes().into_iter().filter(is_better).collect();
        better.sort_by_key(|node| placement_position(state, replica.group(), node));
        preferred.cloned().into_iter().chain(better).collect()
    }

    pub(super) fn fitness(&self, state: &ClusterState, node: &NodeName) -> Fitness {
        let if_healthy = if state.is_cordoned(node) { Fitness::Cordoned } else { Fitness::Fit };
        let Some(own) = self.health.own() else { return if_healthy };
        let Some(health) = self.health_of(node) else { return Fitness::Unable };
        let Some(network) = self.connectivity_of(node) else { return Fitness::Unable };

        // A report shows a full disk for a moment longer, which is no reason to evacuate.
        if health.sample.is_disk_full && (node != self.name() || self.settings.room.is_full()) {
            return Fitness::Unable;
        }

        // The direct comparison matters while too few nodes are up for any to count as degraded.
        let is_slow = health.degradation.is_some() || health.sample.is_worse_than(&own.sample);
        if health.is_withdrawn || is_slow && health.sample.is_stalled() {
            Fitness::Stalled
        } else if network.severed_links > 0 {
            Fitness::Partitioned(network.severed_links)
        } else if is_slow || network.is_slow || network.has_poor_link {
            Fitness::Slow
        } else {
            if_healthy
        }
    }

    /// Returns the voters of the best fitness, if they are fitter than this node. They are in the order
    /// of the shard's placement, which spreads the leaderships over the remaining nodes.
    fn fitter_voters(
        &self,
        state: &ClusterState,
        replica: &Replica,
        own: Fitness,
    ) -> Vec<NodeName> {
        let rank = |node: NodeName| {
            let position = placement_position(state, replica.group(), &node);
            (self.fitness(state, &node), position, node)
        };

        let mut ranked: Vec<_> = replica.transfer_candidates().into_iter().map(rank).collect();
        ranked.sort();

        let best = ranked.first().map_or(own, |(fitness, ..)| *fitness);
        ranked.retain(|(fitness, ..)| *fitness == best && *fitness < own);
        ranked.into_iter().map(|(.., node)| node).collect()
    }
}

/// Returns the position of `node` in the placement of `group`, or `u32::MAX` if it has none. The
/// meta group has no placement, so its nodes have the positions of their leader zones.
pub(super) fn placement_position(state: &ClusterState, group: GroupId, node: &NodeName) -> u32 {
    if group == GroupId::META {
        return state.zone_rank(node);
    }

    let placement = state.planned(ShardId(group.0));
    (0..).zip(placement).find(|(_, it)| *it == node).map_or(u32::MAX, |(position, _)| position)
}
