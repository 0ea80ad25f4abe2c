//! Replica placement by consistent hashing with bounded loads (Karger et al., STOC 1997; Mirrokni,
//! Thorup and Zadimoghaddam, SODA 2018). Unlike in the papers, each placement is derived from the
//! previous one, to minimize data movement.
//!
//! # Contract
//!
//! [`Placement::first`] is a function of the topology and the number of shards, and
//! [`Placement::next`] is a function of the topology and the previous placement. Neither depends on
//! a clock, randomness or input order, so nodes that agree on the sequence of topologies agree on
//! the placement. Two sequences that end in the same topology may yield different placements.
//!
//! Every placement satisfies three constraints:
//!
//! * Replicas: a shard is on `replication_factor` distinct nodes, or on every eligible node if
//!   there are fewer.
//! * Zones: no zone has more replicas of a shard than necessary ([`super::members`]). With enough
//!   zones, that is at most one.
//! * Bound: no node has more replicas than its [`Load::bound`], which is 25 % (but at least one
//!   replica) above its share. A node with weight zero has no replicas.
//!
//! As far as these constraints allow, [`Placement::next`] limits movement as follows:
//!
//! * If the topology is unchanged, nothing moves.
//! * A node that joins or gains weight takes replicas up to its share. It takes them from the most
//!   loaded nodes, and prefers the shards closest to it on the ring. Nothing else moves, so with
//!   equal weights the n-th node causes at most 1/n of all replicas to move.
//! * If a node leaves or its weight drops to zero, only its replicas move. Each goes to the first
//!   node on the ring from the shard's position that is below its share. Until the next join, the
//!   loads stay within the bound but are less even than they could be.
//! * If a weight is lowered, the replicas above the new bound move.
//! * If the replication factor is lowered, nothing moves, and the most loaded nodes drop replicas.
//!
//! The first node in each shard's node list is its preferred leader. The leaders are balanced
//! optimally for the given replicas, because a leadership transfer is cheap. The order therefore
//! changes more often than the replica set.
//!
//! The three constraints take priority. Additional replicas move only if a bound or zone limit
//! could not be met otherwise:
//!
//! * when a new zone allows a better spread, or a zone disappears;
//! * when a heavy node leaves whose excess share went to the other nodes of its zone, because
//!   their bounds then fall;
//! * when all candidate nodes for a replica are at their bound. Replicas then shift along the
//!   shortest chain of nodes.
//!
//! # Differences from the papers
//!
//! Both papers compute the placement from the current members alone. As nodes join, the bound
//! shrinks and pushes replicas from one existing node to another (a constant number of moves each,
//! by Mirrokni's theorem). The papers therefore cannot guarantee that only the new node gains
//! replicas.
//!
//! Moving a replica transfers gigabytes, whereas reassigning a key in a cache costs only a cache
//! miss. We therefore start from the previous placement, which the meta group stores anyway, and
//! use the ring only to choose among the allowed nodes. This approach also fills each node exactly
//! to its fair share. The capacity between a node's share and its load bound is reserved for
//! replicas that would otherwise have to move.
//!
//! # Steps
//!
//! 1. `keep` the replicas that may stay.
//! 2. `fill` the empty slots.
//! 3. Nodes that joined or gained weight `claim` their share.
//! 4. `relieve` the nodes that are above their bound, and `fill` again.
//! 5. `leaders` orders the nodes of each shard.
//!
//! The `fill` step picks the first node on the ring whose replica count is below a threshold. The
//! threshold is first the node's share rounded down, then its share rounded up, and finally its
//! load bound. The `claim` step uses the same thresholds in reverse order.
//!
//! If all candidate nodes for a replica are at their load bound, `fill_by_chain` shifts replicas
//! along the shortest augmenting path of the corresponding flow network. Such a path always exists,
//! because giving every node exactly its fair share is a feasible flow.
//!
//! Used by `state`, which the meta group stores.

mod leaders;

use std::collections::{BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::NodeName;
use super::members::{Load, Members, Spread, Weight, Zone};
use super::ring::{Ring, shard_positions};
use crate::types::ShardId;

/// The input of a placement.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// The nodes.
    pub members: Members,
    /// `kvstore.hash-ring.replication-factor`: nodes that hold each shard.
    pub replication_factor: u32,
    /// `kvstore.hash-ring.virtual-nodes-per-node`.
    pub virtual_nodes_per_node: u32,
}

/// The sequence number of a placement, starting at 1.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Epoch(pub u64);

/// The nodes of each shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The placement's sequence number.
    pub epoch: Epoch,
    /// The topology from which this placement was computed.
    pub topology: Topology,
    /// The nodes of each shard, in order of leader preference.
    pub shards: Vec<Vec<NodeName>>,
}

impl Placement {
    /// Returns the placement of a new cluster.
    pub fn first(shards: u32, topology: Topology) -> Self {
        let shards = vec![Vec::new(); shards as usize];
        Self { epoch: Epoch(0), topology: Topology::default(), shards }.next(topology)
    }

    /// Returns the placement that follows this one for `topology`.
    #[must_use]
    pub fn next(&self, topology: Topology) -> Self {
        let mut plan = Plan::keep(self, &topology);
        plan.fill();
        plan.claim(&self.topology.members, &topology.members);
        plan.relieve();
        plan.fill();

        let mut shards: Vec<Vec<usize>> =
            plan.shards.iter().map(|nodes| nodes.iter().flatten().copied().collect()).collect();
        leaders::balance(&mut shards, topology.members.len());

        let names: Vec<&NodeName> = topology.members.keys().collect();
        let name = |node: &usize| names[*node].clone();
        let shards = shards.iter().map(|nodes| nodes.iter().map(name).collect()).collect();
        Self { epoch: Epoch(self.epoch.0 + 1), topology, shards }
    }

    /// Sorts each shard's nodes by the `rank` of their zones, lowest first, and balances the leaders
    /// among the nodes of the lowest rank.
    pub(super) fn order_by_zone(&mut self, rank: impl Fn(Option<&Zone>) -> u32) {
        let members = &self.topology.members;
        let names: Vec<&NodeName> = members.keys().collect();
        let index_of = |node: &NodeName| names.binary_search(&node).expect("a node is a member");
        let rank_of = |node: &NodeName| rank(members[node].zone.as_ref());

        let mut candidates: Vec<Vec<usize>> = Vec::new();
        for nodes in &mut self.shards {
            nodes.sort_by_key(rank_of);
            let best = nodes.iter().take_while(|node| rank_of(node) == rank_of(&nodes[0]));
            candidates.push(best.map(index_of).collect());
        }

        leaders::balance(&mut candidates, names.len());
        for (nodes, best) in self.shards.iter_mut().zip(candidates) {
            for (node, index) in nodes.iter_mut().zip(best) {
                node.clone_from(names[index]);
            }
        }
    }

    /// Returns the nodes of `shard`, in order of leader preference.
    pub fn nodes(&self, shard: ShardId) -> &[NodeName] {
        self.shards.get(shard.0 as usize).map_or(&[], Vec::as_slice)
    }
}

/// A placement under construction. Nodes are identified by their index in name order.
///
/// Invariant: `shards[shard]` contains a node if and only if `held[node]` contains the shard.
struct Plan {
    spread: Spread,
    ring: Ring,
    /// The position of each shard on the ring.
    places: Vec<u64>,
    /// The nodes of each shard. `None` marks a replica that has not been assigned to a node yet.
    shards: Vec<Vec<Option<usize>>>,
    /// The shards of each node.
    held: Vec<BTreeSet<usize>>,
    /// The nodes of each shard in the previous placement.
    before: Vec<Vec<usize>>,
}

/// Selects one of a node's replica counts.
type Threshold = fn(&Load) -> usize;

/// A position in a shard's node list.
#[derive(Clone, Copy)]
struct Slot {
    shard: usize,
    index: usize,
}

impl Plan {
    /// Starts a new placement that keeps the replicas of the previous placement wherever `topology`
    /// still allows them. Each missing replica leaves a gap (an empty slot) in its shard's node
    /// list.
    fn keep(previous: &Placement, topology: &Topology) -> Self {
        let Topology { members, replication_factor, virtual_nodes_per_node } = topology;
        let count = previous.shards.len();
        let names: Vec<&NodeName> = members.keys().collect();
        let stays = |name: &NodeName| {
            let node = names.binary_search(&name).ok()?;
            (members[name].weight != Weight::NONE).then_some(node)
        };
        let shards: Vec<Vec<Option<usize>>> =
            previous.shards.iter().map(|nodes| nodes.iter().map(stays).collect()).collect();
        let before: Vec<Vec<usize>> =
            shards.iter().map(|nodes| nodes.iter().flatten().copied().collect()).collect();

        let mut held = vec![BTreeSet::new(); members.len()];
        for (shard, nodes) in before.iter().enumerate() {
            for node in nodes {
                held[*node].insert(shard);
            }
        }

        let mut plan = Self {
            spread: Spread::new(members, count, *replication_factor as usize),
            ring: Ring::new(members, *virtual_nodes_per_node),
            places: shard_positions(count),
            shards,
            held,
            before,
        };
        for shard in 0..count {
            plan.trim(shard);
        }
        plan
    }

    /// Drops replicas until the shard satisfies the zone limits and the replica count, and resizes
    /// its node list.
    fn trim(&mut self, shard: usize) {
        while let Some(zone) = self.crowded_zone(shard) {
            self.drop_fullest(shard, |plan, node| plan.spread.zones[node] == zone);
        }
        while self.shards[shard].iter().flatten().count() > self.spread.replicas {
            self.drop_fullest(shard, |_, _| true);
        }
        let nodes = &mut self.shards[shard];
        while nodes.len() > self.spread.replicas {
            let gap = nodes.iter().rposition(Option::is_none);
            nodes.remove(gap.expect("a node list longer than the replica count has an empty slot"));
        }
        nodes.resize(self.spread.replicas, None);
    }

    fn drop_fullest(&mut self, shard: usize, among: impl Fn(&Self, usize) -> bool) {
        let nodes = self.shards[shard].iter().enumerate();
        let candidates = nodes.filter_map(|(index, node)| Some((index, (*node)?)));
        let candidates = candidates.filter(|(_, node)| among(self, *node));
        let (index, _) = candidates
            .max_by_key(|(_, node)| self.excess(*node))
            .expect("a shard that exceeds a replica limit has a replica to drop");
        self.put(Slot { shard, index }, None);
    }

    /// Assigns a node to every empty slot.
    fn fill(&mut self) {
        // With no more shards than nodes, one extra replica is a large part of a node's load. A
        // first placement moves no data, so it keeps every node within its share.
        let is_exact =
            self.shards.len() <= self.held.len() && self.before.iter().all(Vec::is_empty);
        let limit: Threshold = if is_exact { |it| it.ceil } else { |it| it.bound };

        for shard in 0..self.shards.len() {
            for index in 0..self.spread.replicas {
                if self.shards[shard][index].is_none() {
                    let slot = Slot { shard, index };
                    let placed = self.fill_from_ring(slot, limit)
                        || self.fill_by_chain(slot, limit, Self::is_new)
                        || self.fill_by_chain(slot, |it| it.bound, |_, _, _| true);
                    debug_assert!(
                        placed,
                        "cannot place a replica of shard {shard}: no eligible node is below its replica limit"
                    );
                }
            }
        }
    }

    fn fill_from_ring(&mut self, slot: Slot, limit: Threshold) -> bool {
        let levels: [Threshold; 3] = [|it| it.floor, |it| it.ceil, limit];
        let found = levels.iter().find_map(|level| {
            let room = |node: &usize| self.held[*node].len() < level(&self.spread.loads[*node]);
            let mut walk = self.ring.walk(self.places[slot.shard]);
            walk.find(|node| room(node) && self.admits(slot, *node))
        });
        if found.is_some() {
            self.put(slot, found);
        }
        found.is_some()
    }

    /// Assigns a node to the unassigned replica `gap`, using an augmenting path. A full node takes
    /// the replica and passes one of its own replicas to another node, and so on until a node is
    /// below `limit`. Only replicas for which `movable` returns true are passed on.
    fn fill_by_chain(
        &mut self,
        gap: Slot,
        limit: Threshold,
        movable: impl Fn(&Self, Slot, usize) -> bool,
    ) -> bool {
        // Breadth-first search, which records for each node the replica that would move to it. The
        // shortest chain moves the least data, and its steps never conflict with each other.
        let mut coming: Vec<Option<Slot>> = vec![None; self.held.len()];
        let mut seeking = VecDeque::from([gap]);
        while let Some(slot) = seeking.pop_front() {
            for node in 0..self.held.len() {
                if coming[node].is_some() || !self.admits(slot, node) {
                    continue;
                }
                coming[node] = Some(slot);
                if self.held[node].len() < limit(&self.spread.loads[node]) {
                    self.shift(node, &coming);
                    return true;
                }
                let slots = self.held[node].iter().map(|shard| self.slot_of(*shard, node));
                seeking.extend(slots.filter(|slot| movable(self, *slot, node)));
            }
        }
        false
    }

    /// Moves replicas along the augmenting path that ends at `node`, working backwards to the
    /// unassigned replica. Each node `n` on the path takes over the replica slot `coming[n]`.
    fn shift(&mut self, node: usize, coming: &[Option<Slot>]) {
        let mut next = Some(node);
        while let Some((node, slot)) = next.and_then(|node| Some((node, coming[node]?))) {
            next = self.put(slot, Some(node));
        }
    }

    /// Moves replicas to each node that joined or gained weight, up to that node's fair share. The
    /// replicas come from nodes that hold more than their own share.
    fn claim(&mut self, before: &Members, now: &Members) {
        for (node, (name, member)) in now.iter().enumerate() {
            let gained = before.get(name).is_none_or(|it| it.weight < member.weight);
            if gained && self.held[node].len() < self.spread.loads[node].floor {
                let distances = self.ring.distances(&self.places, node);
                let mut shards: Vec<usize> = (0..self.shards.len()).collect();
                shards.sort_by_key(|shard| distances[*shard]);
                let levels: [Threshold; 3] = [|it| it.bound, |it| it.ceil, |it| it.floor];
                for level in levels {
                    self.claim_above(level, node, &shards);
                }
            }
        }
    }

    fn claim_above(&mut self, level: Threshold, node: usize, shards: &[usize]) {
        for shard in shards {
            if self.held[node].len() >= self.spread.loads[node].floor {
                return;
            }
            let gives = |(index, giver): (usize, &Option<usize>)| {
                let (slot, giver) = (Slot { shard: *shard, index }, (*giver)?);
                let above = self.held[giver].len() > level(&self.spread.loads[giver]);
                (above && self.admits(slot, node)).then_some((slot, giver))
            };
            let givers = self.shards[*shard].iter().enumerate().filter_map(gives);
            if let Some((slot, _)) = givers.max_by_key(|(_, giver)| self.excess(*giver)) {
                self.put(slot, Some(node));
            }
        }
    }

    /// Unassigns the excess replicas of every node that is above its load bound.
    fn relieve(&mut self) {
        for node in 0..self.held.len() {
            let excess = self.held[node].len().saturating_sub(self.spread.loads[node].bound);
            let shards: Vec<usize> = self.held[node].iter().copied().take(excess).collect();
            for shard in shards {
                self.put(self.slot_of(shard, node), None);
            }
        }
    }

    /// Puts `node` into the slot, and returns the node that was there before.
    fn put(&mut self, slot: Slot, node: Option<usize>) -> Option<usize> {
        let previous = std::mem::replace(&mut self.shards[slot.shard][slot.index], node);
        if let Some(previous) = previous {
            self.held[previous].remove(&slot.shard);
        }
        if let Some(node) = node {
            self.held[node].insert(slot.shard);
        }
        previous
    }

    /// True if `node` could replace the slot's current node, ignoring its load.
    fn admits(&self, slot: Slot, node: usize) -> bool {
        let zone = self.spread.zones[node];
        let leaves = self.shards[slot.shard][slot.index];
        let leaving = usize::from(leaves.is_some_and(|it| self.spread.zones[it] == zone));
        self.spread.loads[node].bound > 0
            && !self.held[node].contains(&slot.shard)
            && self.in_zone(slot.shard, zone) - leaving < self.spread.zone_limits[zone]
    }

    fn in_zone(&self, shard: usize, zone: usize) -> usize {
        let nodes = self.shards[shard].iter().flatten();
        nodes.filter(|node| self.spread.zones[**node] == zone).count()
    }

    fn crowded_zone(&self, shard: usize) -> Option<usize> {
        let mut zones = self.shards[shard].iter().flatten().map(|node| self.spread.zones[*node]);
        zones.find(|zone| self.in_zone(shard, *zone) > self.spread.zone_limits[*zone])
    }

    fn slot_of(&self, shard: usize, node: usize) -> Slot {
        let index = self.shards[shard].iter().position(|it| *it == Some(node));
        Slot { shard, index: index.expect("the node holds the shard") }
    }

    fn is_new(&self, slot: Slot, node: usize) -> bool {
        !self.before[slot.shard].contains(&node)
    }

    /// Returns a sort key that ranks nodes by overload. The first element is the number of replicas
    /// above the node's maximum. The second, which breaks ties, is the node's replica count minus
    /// its rounded-down fair share.
    fn excess(&self, node: usize) -> (usize, isize) {
        let (count, load) = (self.held[node].len(), &self.spread.loads[node]);
        (count.saturating_sub(load.bound), count.cast_signed() - load.floor.cast_signed())
    }
}

#[cfg(test)]
mod tests;
