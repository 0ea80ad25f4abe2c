//! Plans the replica moves that bring shards to their placement, and records their progress.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterState, ReplicaChange, ReplicaNumber, Replicas, Shard, SplitPreference};
use crate::cluster::NodeName;
use crate::types::ShardId;

/// Maximum number of replicas that a node receives concurrently. A limit of two would make
/// rebalancing faster, but client calls would slow down as much as rebalancing speeds up
/// (`benches/README.md`).
const ARRIVING_MAX: usize = 1;

impl ClusterState {
    /// Begins the split if the cluster has outgrown its initial shard, without a grace period, and
    /// then plans replica moves. `reached` lists the reachable nodes, and moves to the nodes in
    /// `gone` are cancelled. Returns true if the state changed.
    pub fn plan(&mut self, reached: &BTreeSet<NodeName>, gone: &BTreeSet<NodeName>) -> bool {
        let has_begun = self.split_automatically(SplitPreference::default(), reached);
        self.plan_moves(reached, gone) || has_begun
    }

    /// Starts the membership changes that move shards toward their planned placement, within the
    /// limits on concurrent moves, and cancels obsolete changes. The set `reached` lists the
    /// reachable nodes. The set `gone` lists the nodes that have been unreachable for so long that
    /// moves to them are cancelled. Returns true if the state changed.
    pub fn plan_moves(&mut self, reached: &BTreeSet<NodeName>, gone: &BTreeSet<NodeName>) -> bool {
        let mut changed = false;
        let mut arriving: BTreeMap<NodeName, usize> = BTreeMap::new();
        let mut moving = 0;
        let shards: Vec<ShardId> = self.numbered().map(|(id, _)| id).collect();
        let mut unwanted = Vec::new();
        for (id, shard) in self.numbered() {
            let Some(change) = &shard.change else { continue };
            moving += 1;
            if let Some((_, node)) = &change.add {
                *arriving.entry(node.clone()).or_default() += 1;
                if !change.cancelled && (!self.planned(id).contains(node) || gone.contains(node)) {
                    unwanted.push(id);
                }
            } else if !change.cancelled && !shard.keeps_majority(change.remove, 0, reached) {
                // This removal would leave no reachable quorum. Cancel it, so that the next change
                // can remove an unreachable replica first.
                unwanted.push(id);
            }
        }

        for id in unwanted {
            if let Some(change) = self.shard_mut(id).and_then(|shard| shard.change.as_mut()) {
                change.cancelled = true;
                changed = true;
            }
        }

        // Rebalancing waits for the switch, because it would move data that is about to be erased,
        // and moving a replica that is being copied restarts the copy.
        let repairs_only = self.is_splitting();
        let healthy = self.usable().filter(|node| reached.contains(*node)).cloned().collect();

        for id in shards {
            if moving >= self.settings.moves_max as usize {
                break;
            }
            if repairs_only && !self.needs_repair(id, &healthy) {
                continue;
            }
            let Some((add, remove)) = self.next_change(id, reached, &arriving) else { continue };
            if let Some(node) = &add {
                *arriving.entry(node.clone()).or_default() += 1;
            }
            let add = add.map(|node| (self.next_replica(), node));
            if let Some(shard) = self.shard_mut(id) {
                shard.change = Some(ReplicaChange { add, remove, cancelled: false });
            }
            moving += 1;
            changed = true;
        }
        changed
    }

    /// True if the shard lacks a replica, or has one that lost its data or is not on a node in
    /// `healthy`.
    fn needs_repair(&self, id: ShardId, healthy: &BTreeSet<NodeName>) -> bool {
        self.shard(id).is_some_and(|shard| {
            shard.voters.len() < self.planned(id).len()
                || !shard.void.is_empty()
                || shard.voters.values().any(|node| !healthy.contains(node))
        })
    }

    /// Returns the node to add and the replica to remove next, if the shard has no change in
    /// progress and differs from its planned placement.
    fn next_change(
        &self,
        id: ShardId,
        reached: &BTreeSet<NodeName>,
        arriving: &BTreeMap<NodeName, usize>,
    ) -> Option<(Option<NodeName>, Option<ReplicaNumber>)> {
        let (shard, wanted) = (self.shard(id)?, self.planned(id));
        if shard.change.is_some() || !shard.learners.is_empty() {
            return None;
        }

        let is_void = |replica: &ReplicaNumber| shard.void.contains(replica);
        let is_here = |node: &NodeName| {
            shard.voters.iter().any(|(replica, other)| other == node && !is_void(replica))
        };
        let missing: Vec<_> = wanted.iter().filter(|node| !is_here(node)).collect();

        // Remove retired replicas (which lost their data) first, then replicas on unreachable
        // nodes.
        let is_extra =
            |(replica, node): &(&_, &NodeName)| is_void(replica) || !wanted.contains(node);
        let mut extra: Vec<_> = shard.voters.iter().filter(is_extra).collect();
        extra
            .sort_by_key(|(replica, node)| (!is_void(replica), reached.contains(*node), **replica));

        let may_come = |node: &&NodeName| {
            reached.contains(*node) && arriving.get(*node).copied().unwrap_or(0) < ARRIVING_MAX
        };
        let (add, remove) = if missing.is_empty() {
            // Every node in the shard's planned placement already has a replica, so the change only
            // removes a surplus replica.
            let (replica, _) = extra.first()?;
            (None, Some(**replica))
        } else {
            let full = shard.voters.len() >= wanted.len();
            let remove = extra.first().filter(|_| full).map(|(replica, _)| **replica);
            (Some(missing.into_iter().find(may_come)?.clone()), remove)
        };
        shard.keeps_majority(remove, usize::from(add.is_some()), reached).then_some((add, remove))
    }

    /// Applies a report from the leader of `shard`: the membership that its group committed at log
    /// index `as_of`. Clears the shard's change if it is complete. Returns true if the state
    /// changed.
    pub fn report(
        &mut self,
        shard: ShardId,
        as_of: u64,
        voters: &Replicas,
        learners: &Replicas,
    ) -> bool {
        if voters.keys().any(|replica| self.is_of_cancelled_split(shard, *replica)) {
            return false;
        }
        let Some(shard) = self.shard_mut(shard) else { return false };
        if as_of < shard.as_of {
            return false;
        }

        let before = shard.clone();
        shard.as_of = as_of;
        shard.voters.clone_from(voters);
        shard.learners.clone_from(learners);

        let over = shard.change.as_ref().is_some_and(|change| change.is_over(voters, learners));
        if over {
            shard.change = None;
        }
        shard.prune_retired();
        *shard != before
    }
}

impl Shard {
    /// True if a majority of the voters would be up after a membership change, which cannot commit
    /// otherwise. `remove` is the replica that the change removes, and `added` is the number of
    /// replicas that it adds.
    fn keeps_majority(
        &self,
        remove: Option<ReplicaNumber>,
        added: usize,
        reached: &BTreeSet<NodeName>,
    ) -> bool {
        let stay = self.voters.iter().filter(|(replica, _)| remove != Some(**replica));
        let is_up = |(replica, node): &(&_, &NodeName)| {
            reached.contains(*node) && !self.void.contains(replica)
        };
        2 * (stay.clone().filter(is_up).count() + added) > stay.count() + added
    }
}

impl ReplicaChange {
    /// True if the change is complete, or fully rolled back, in a group with these replicas.
    fn is_over(&self, voters: &Replicas, learners: &Replicas) -> bool {
        let there = |replica: ReplicaNumber| {
            voters.contains_key(&replica) || learners.contains_key(&replica)
        };
        let came = self.add.as_ref().is_none_or(|(replica, _)| voters.contains_key(replica));
        let went = self.remove.is_none_or(|replica| !there(replica));
        let undone =
            self.cancelled && self.add.as_ref().is_none_or(|(replica, _)| !there(*replica));
        (came && went) || undone
    }
}
