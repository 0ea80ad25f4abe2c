//! The state on which a cluster has agreed: its members, the planned and the present place of every
//! shard, and the change in progress for it. It is one document of the meta group. Every node has a
//! copy.
//!
//! Pure: a transition turns a state into another one, or refuses. Callers read the state from the
//! meta group first. They store the result only if no other one was stored meanwhile. So
//! transitions never see each other half done.
//!
//! # Plan and reality
//!
//! | part | says | written by |
//! |---|---|---|
//! | [`ClusterState::members`] | the nodes of the cluster | the node that is asked to admit, drain or remove another |
//! | [`ClusterState::placement`] | the planned place of every shard | the same transition: it follows from the members |
//! | [`Shard::change`] | the one step in progress for a shard | the controller begins it, the shard's leader ends it |
//! | [`Shard::voters`], [`Shard::learners`] | the present place of a shard, by a membership that its group has committed | the shard's leader |
//!
//! # Invariants
//!
//! * A replica's number is never reused.
//! * A shard has one change at a time: one replica that comes, one that goes, or both. The
//!   controller begins it. Only the shard's leader, which knows what its group has committed, ends
//!   it. So any controller may carry a change on, and none has to guess its progress.
//! * A leader numbers its reports by the index of the membership's entry. An older report changes
//!   nothing.
//! * A replica may be erased when a state that a quorum has confirmed does not name it.
//!
//! * A cluster may begin with one shard that has all keys (`unsplit`). It has the number after those
//!   of all others, which have no replicas until it is split.
//!
//! Bytes: JSON, with `format` 1, or 2 while one shard has all keys. Members of an object that this
//! program does not know stay as they are: a newer program of another node has written them. Called
//! by `node/meta` (the document), `node` (which replicas are here), `node/controller` (plans and
//! reports), `api`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::members::{Member, Weight, Zone};
use super::placement::{Epoch, Placement, Topology};
use super::{Incarnation, NodeName, Release};
use crate::types::ShardId;

mod backups;
mod checks;
mod renewed;
mod transitions;
mod unsplit;
mod version;
mod wiped;

pub use self::backups::{BackupPlan, CompletedBackup, RetentionPolicy};
#[doc(hidden)]
pub use self::checks::CheckOutcome;
use self::checks::CheckRecord;
pub use self::unsplit::UnsplitShard;
use self::wiped::Absence;

/// Version of the document.
const FORMAT: u32 = 1;

/// Version of a document with [`ClusterState::whole`], which older programs must not change.
const FORMAT_WHOLE: u32 = 2;

/// Most nodes of a cluster.
pub const NODES_MAX: usize = 1_024;

/// Most voters of the meta group. A small group is fast, and this one survives the loss of two
/// nodes.
const META_VOTERS_MAX: usize = 5;

/// Most replicas that a node receives at a time. Two would finish sooner, but slow down calls by as
/// much (`benches/README.md`).
const ARRIVING_MAX: usize = 1;

/// A replica's number, as Raft has it.
pub type ReplicaNumber = u64;

/// Replicas with their nodes.
pub type Replicas = BTreeMap<ReplicaNumber, NodeName>;

/// See the [module](self).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    format: u32,
    /// The version that all nodes speak: see `version`.
    #[serde(default = "version::first")]
    pub version: u32,
    /// The revision of the list of members: 0 for that of the founders, larger whenever a node
    /// comes or goes.
    pub revision: u64,
    /// The nodes, by name.
    pub members: BTreeMap<NodeName, NodeRecord>,
    /// The planned place of every shard.
    pub placement: Placement,
    /// The present place of every shard.
    pub shards: Vec<Shard>,
    /// The shard that has all keys, until it is split into `shards`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub whole: Option<UnsplitShard>,
    /// Settings that operators may change.
    pub settings: Settings,
    /// The backups that the cluster makes of itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupPlan>,
    /// Nodes that take the place of another one when they join: new to old.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replacements: BTreeMap<NodeName, NodeName>,
    /// The last consistency check of each group. Empty below cluster version 3.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    checks: BTreeMap<u32, CheckRecord>,
    last_replica: ReplicaNumber,
    /// See [`UnknownFields`].
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// Members of an object that this program does not know.
pub(super) type UnknownFields = serde_json::Map<String, serde_json::Value>;

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// Its data directory.
    pub incarnation: Incarnation,
    /// Its address, `host:port`.
    pub address: String,
    /// Its load compared with others. It counts only while the node holds shards.
    pub weight: Weight,
    /// The group of nodes with which it may fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<Zone>,
    /// Its part in the cluster.
    pub life: NodeLifecycle,
    /// Set while it has been silent for long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absence: Option<Absence>,
    /// The number of its replica of the meta group.
    pub meta: ReplicaNumber,
    /// Its program; `None` until it has told.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<Release>,
    /// See [`UnknownFields`].
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A node's part in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeLifecycle {
    /// The node holds shards.
    Member,
    /// The node gives its shards away, and stays a member without any.
    Draining,
    /// The node gives its shards away. It stops being a member when it has none.
    Leaving,
    /// The node was silent for too long. Its replicas are made anew elsewhere, and then it stops
    /// being a member.
    Lost,
}

/// A shard as its group has it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// The voting replicas.
    pub voters: Replicas,
    /// The replicas that follow without a vote, because they are still joining.
    #[serde(default, skip_serializing_if = "Replicas::is_empty")]
    pub learners: Replicas,
    /// Replicas that lost their data. They are never made again, and leave the group.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub void: BTreeSet<ReplicaNumber>,
    /// Index of the entry with this membership; 0: as founded.
    pub as_of: u64,
    /// The change in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<ReplicaChange>,
    /// See [`UnknownFields`].
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A step from one set of replicas to another.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChange {
    /// The replica that comes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub add: Option<(ReplicaNumber, NodeName)>,
    /// The replica that goes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remove: Option<ReplicaNumber>,
    /// True if the change is not wanted. That is too late when the new replica votes already.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancelled: bool,
}

/// Settings that operators may change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Replicas of each shard, at least 1.
    pub replication_factor: u32,
    /// Tokens of a node of the usual weight.
    pub virtual_nodes_per_node: u32,
    /// Seconds of silence after which a node is replaced; 0: never.
    pub replace_after_seconds: u64,
    /// Most replicas that move at a time, in the whole cluster; at least 1.
    pub moves_max: u32,
    /// True if the version of the cluster grows only when an operator says so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub upgrade_by_hand: bool,
    /// See [`UnknownFields`].
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            replication_factor: 3,
            virtual_nodes_per_node: 150,
            replace_after_seconds: 30 * 60,
            moves_max: 4,
            upgrade_by_hand: false,
            unknown: UnknownFields::new(),
        }
    }
}

/// The refusal of a transition: a sentence that names the reason and the remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransitionError(pub String);

impl fmt::Display for TransitionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn refuse<T>(why: impl Into<String>) -> Result<T, TransitionError> {
    Err(TransitionError(why.into()))
}

/// A node that wants to be a member, or a member that announces itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoiningNode {
    /// Its name.
    pub name: NodeName,
    /// Its data directory.
    pub incarnation: Incarnation,
    /// Its address, `host:port`.
    pub address: String,
    /// Its load compared with others.
    pub weight: Weight,
    /// The group of nodes with which it may fail.
    pub zone: Option<Zone>,
    /// Its program, if that is known.
    pub program: Option<Release>,
    /// Its replica of the meta group, if that has lost its data.
    pub lost_meta: Option<ReplicaNumber>,
    /// True if it has waited to get its name back.
    pub returns: bool,
}

impl ClusterState {
    /// Returns the state of a new cluster with these nodes.
    pub fn found(founders: Vec<JoiningNode>, shards: u32, settings: Settings) -> Self {
        let mut state = Self::empty(founders, shards, settings);
        state.place();
        state.settle_all();
        state
    }

    /// Returns a state in which no shard has a place.
    fn empty(founders: Vec<JoiningNode>, shards: u32, settings: Settings) -> Self {
        let mut state = Self {
            format: FORMAT,
            version: version::UNDECIDED,
            revision: 0,
            members: BTreeMap::new(),
            placement: Placement {
                epoch: Epoch(0),
                topology: Topology::default(),
                shards: vec![Vec::new(); shards as usize],
            },
            shards: vec![Shard::default(); shards as usize],
            whole: None,
            settings,
            backups: None,
            replacements: BTreeMap::new(),
            checks: BTreeMap::new(),
            last_replica: 0,
            unknown: UnknownFields::new(),
        };
        let founders: BTreeMap<_, _> =
            founders.into_iter().map(|it| (it.name.clone(), it)).collect();
        for founder in founders.into_values() {
            state.add(founder);
        }
        state.decide_version();
        state
    }

    /// Gives every shard its first replicas, where the placement has them.
    fn settle_all(&mut self) {
        for shard in 0..self.shards.len() {
            for node in self.placement.shards[shard].clone() {
                let replica = self.next_replica();
                self.shards[shard].voters.insert(replica, node);
            }
        }
    }

    /// Reads a state.
    ///
    /// # Errors
    ///
    /// A sentence that names the fault.
    pub fn from_json(text: &[u8]) -> Result<Self, String> {
        let state: Self = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        if (FORMAT..=FORMAT_WHOLE).contains(&state.format) {
            Ok(state)
        } else {
            Err(format!(
                "the cluster's state has format {}, this program reads {FORMAT} to {FORMAT_WHOLE}",
                state.format
            ))
        }
    }

    /// Returns the bytes that [`Self::from_json`] reads.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("names, numbers and lists are JSON")
    }

    /// Returns the first voters of the meta group in a cluster of `founders`.
    pub fn first_meta_voters<'a>(founders: impl IntoIterator<Item = &'a NodeName>) -> Replicas {
        let names: BTreeSet<&NodeName> = founders.into_iter().collect();
        let count = voters_of(names.len());
        (1..).zip(names.into_iter().cloned()).take(count).collect()
    }

    /// Returns the number of the meta group's replica on `node`, one of `founders`.
    pub fn first_meta_replica<'a>(
        founders: impl IntoIterator<Item = &'a NodeName>,
        node: &NodeName,
    ) -> Option<ReplicaNumber> {
        let names: BTreeSet<&NodeName> = founders.into_iter().collect();
        (1..).zip(names).find(|(_, name)| *name == node).map(|(number, _)| number)
    }

    /// Returns all shards with their numbers, the one with all keys included.
    pub fn numbered(&self) -> impl Iterator<Item = (ShardId, &Shard)> {
        let whole = self.whole.iter().map(|whole| &whole.shard);
        (0..).map(ShardId).zip(self.shards.iter().chain(whole))
    }

    /// Returns the shards that clients use, with their numbers.
    pub fn serving(&self) -> impl Iterator<Item = (ShardId, &Shard)> {
        let first = if self.whole.is_some() { self.shards.len() } else { 0 };
        self.numbered().skip(first)
    }

    /// Returns the shard, if there is one with this number.
    pub fn shard(&self, id: ShardId) -> Option<&Shard> {
        let number = id.0 as usize;
        let whole = || self.whole.as_ref().filter(|_| number == self.shards.len());
        self.shards.get(number).or_else(|| Some(&whole()?.shard))
    }

    /// Returns the planned nodes of a shard, in the order in which they should lead it.
    pub fn planned(&self, id: ShardId) -> &[NodeName] {
        match &self.whole {
            Some(whole) if id.0 as usize == self.shards.len() => whole.placement.nodes(ShardId(0)),
            Some(whole) if !whole.is_splitting => &[],
            _ => self.placement.nodes(id),
        }
    }

    fn shard_mut(&mut self, id: ShardId) -> Option<&mut Shard> {
        let number = id.0 as usize;
        if number == self.shards.len() {
            return self.whole.as_mut().map(|whole| &mut whole.shard);
        }
        self.shards.get_mut(number)
    }

    fn next_replica(&mut self) -> ReplicaNumber {
        self.last_replica += 1;
        self.last_replica
    }

    fn add(&mut self, newcomer: JoiningNode) {
        let JoiningNode { name, incarnation, address, weight, zone, program, .. } = newcomer;
        let node = NodeRecord {
            incarnation,
            address,
            weight,
            zone,
            life: NodeLifecycle::Member,
            absence: None,
            meta: self.next_replica(),
            program,
            unknown: UnknownFields::new(),
        };
        self.members.insert(name, node);
    }

    /// Derives the placement from the members and settings.
    fn place(&mut self) {
        let member = |node: &NodeRecord| Member {
            weight: if node.life == NodeLifecycle::Member { node.weight } else { Weight::NONE },
            zone: node.zone.clone(),
        };
        let topology = Topology {
            members: self.members.iter().map(|(name, node)| (name.clone(), member(node))).collect(),
            replication_factor: self.settings.replication_factor,
            virtual_nodes_per_node: self.settings.virtual_nodes_per_node,
        };
        if topology != self.placement.topology {
            if let Some(whole) = &mut self.whole {
                whole.placement = whole.placement.next(topology.clone());
            }
            self.placement = self.placement.next(topology);
        }
    }

    /// Returns the nodes that may hold shards.
    fn usable(&self) -> impl Iterator<Item = &NodeName> {
        let holds = |(_, node): &(&NodeName, &NodeRecord)| {
            node.life == NodeLifecycle::Member && node.weight != Weight::NONE
        };
        self.members.iter().filter(holds).map(|(name, _)| name)
    }

    /// Begins the changes that the placement needs and that may begin, and cancels changes that are
    /// not wanted. `reached` has the nodes that are up. `gone` has those that were silent for so
    /// long that nothing should wait for them. True if anything changed.
    pub fn plan(&mut self, reached: &BTreeSet<NodeName>, gone: &BTreeSet<NodeName>) -> bool {
        let mut changed = self.begin_split(reached);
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
                // The next change removes an unreachable replica first.
                unwanted.push(id);
            }
        }
        for id in unwanted {
            if let Some(change) = self.shard_mut(id).and_then(|shard| shard.change.as_mut()) {
                change.cancelled = true;
                changed = true;
            }
        }
        for id in shards {
            if moving >= self.settings.moves_max as usize {
                break;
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

    /// Returns the next change of a shard that has none, if it is not in its planned place.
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
        // Remove replicas without data first, then those on unreachable nodes.
        let is_extra =
            |(replica, node): &(&_, &NodeName)| is_void(replica) || !wanted.contains(node);
        let mut extra: Vec<_> = shard.voters.iter().filter(is_extra).collect();
        extra
            .sort_by_key(|(replica, node)| (!is_void(replica), reached.contains(*node), **replica));
        let may_come = |node: &&NodeName| {
            reached.contains(*node) && arriving.get(*node).copied().unwrap_or(0) < ARRIVING_MAX
        };
        let (add, remove) = if missing.is_empty() {
            // Remove only the surplus.
            let (replica, _) = extra.first()?;
            (None, Some(**replica))
        } else {
            let full = shard.voters.len() >= wanted.len();
            let remove = extra.first().filter(|_| full).map(|(replica, _)| **replica);
            (Some(missing.into_iter().find(may_come)?.clone()), remove)
        };
        shard.keeps_majority(remove, usize::from(add.is_some()), reached).then_some((add, remove))
    }

    /// Takes a report of the leader of `shard`: the membership that its group has committed at
    /// index `as_of`. Ends a change that is over. True if anything changed.
    pub fn report(
        &mut self,
        shard: ShardId,
        as_of: u64,
        voters: &Replicas,
        learners: &Replicas,
    ) -> bool {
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
        shard.forget_void();
        *shard != before
    }

    /// Returns the replicas that should vote in the meta group, when `now` vote.
    pub fn meta_voters(&self, now: &BTreeSet<ReplicaNumber>) -> BTreeSet<ReplicaNumber> {
        let stays = |life| matches!(life, NodeLifecycle::Member | NodeLifecycle::Draining);
        let mut candidates: Vec<(&NodeName, &NodeRecord)> =
            self.members.iter().filter(|(_, node)| stays(node.life)).collect();
        let count = voters_of(candidates.len());
        // Present voters stay. Of the others, those that will stay longest come first.
        candidates.sort_by_key(|(name, node)| {
            (!now.contains(&node.meta), node.life != NodeLifecycle::Member, (*name).clone())
        });
        let mut chosen: Vec<&NodeRecord> = Vec::new();
        for only_new_zones in [true, false] {
            for (_, node) in &candidates {
                let is_chosen = chosen.iter().any(|other| other.meta == node.meta);
                let in_zone = node.zone.is_some() && chosen.iter().any(|it| it.zone == node.zone);
                let votes = now.contains(&node.meta);
                if chosen.len() < count && !is_chosen && (votes || !only_new_zones || !in_zone) {
                    chosen.push(node);
                }
            }
        }
        chosen.into_iter().map(|node| node.meta).collect()
    }

    /// Returns the meta group's replicas: one on every member. A node that leaves keeps its replica
    /// until it has given its shards away.
    pub fn meta_replicas(&self) -> Replicas {
        let stays = |(name, _): &(&NodeName, &NodeRecord)| !self.has_gone(name);
        self.members.iter().filter(stays).map(|(name, node)| (node.meta, name.clone())).collect()
    }

    /// True if a node that leaves, or is lost, has no shards.
    pub fn has_gone(&self, name: &NodeName) -> bool {
        let leaves =
            |node: &NodeRecord| matches!(node.life, NodeLifecycle::Leaving | NodeLifecycle::Lost);
        self.members.get(name).is_some_and(leaves)
            && !self.numbered().any(|(_, shard)| shard.names(name))
    }

    /// Removes nodes that have gone and have no replica in the meta group, whose replicas are
    /// `meta`. True if there was any.
    pub fn forget(&mut self, meta: &Replicas) -> bool {
        let gone: Vec<NodeName> = self
            .members
            .iter()
            .filter(|(name, node)| self.has_gone(name) && !meta.contains_key(&node.meta))
            .map(|(name, _)| name.clone())
            .collect();
        for name in &gone {
            self.revision += 1;
            self.members.remove(name);
            self.replacements.retain(|_, old| old != name);
        }
        self.place();
        !gone.is_empty()
    }

    /// Returns the node that should lead a shard: the first voter of its placement.
    pub fn preferred_leader(&self, shard: ShardId) -> Option<&NodeName> {
        let place = self.shard(shard)?;
        let voters: Vec<_> =
            place.whole_voters().filter_map(|replica| place.voters.get(&replica)).collect();
        self.planned(shard).iter().find(|node| voters.contains(node))
    }

    /// Returns the replica of `shard` that is on `node` or comes to it.
    pub fn replica_on(&self, shard: ShardId, node: &NodeName) -> Option<ReplicaNumber> {
        let shard = self.shard(shard)?;
        shard.replicas().find(|(_, name)| *name == node).map(|(replica, _)| replica)
    }

    /// True if every shard is in its planned place, no node is leaving, and no shard is being
    /// split.
    pub fn is_settled(&self) -> bool {
        let leaves =
            |node: &NodeRecord| matches!(node.life, NodeLifecycle::Leaving | NodeLifecycle::Lost);
        let at_home = |(id, shard): (ShardId, &Shard)| {
            let here: BTreeSet<_> = shard.voters.values().collect();
            let planned = self.planned(id).iter().collect();
            let is_whole = shard.void.is_empty() && shard.learners.is_empty();
            shard.change.is_none() && is_whole && here == planned
        };
        !self.is_splitting() && !self.members.values().any(leaves) && self.numbered().all(at_home)
    }
}

/// Returns how many of `nodes` nodes vote in the meta group: an odd number.
fn voters_of(nodes: usize) -> usize {
    let most = nodes.min(META_VOTERS_MAX);
    if most.is_multiple_of(2) { most.saturating_sub(1) } else { most }
}

impl Shard {
    /// Returns all present replicas, and the one that comes, without those that are void.
    pub fn replicas(&self) -> impl Iterator<Item = (ReplicaNumber, &NodeName)> {
        self.all_replicas().filter(|(replica, _)| !self.void.contains(replica))
    }

    /// Returns all replicas of the group, and the one that comes.
    fn all_replicas(&self) -> impl Iterator<Item = (ReplicaNumber, &NodeName)> {
        let comes = self.change.iter().filter_map(|change| change.add.as_ref());
        let here = self.voters.iter().chain(&self.learners).map(|(replica, node)| (*replica, node));
        here.chain(comes.map(|(replica, node)| (*replica, node)))
    }

    /// True if a majority of the voters is up after `remove` has left and `added` replicas have
    /// joined. Without that majority a membership change cannot commit.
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

    fn names(&self, node: &NodeName) -> bool {
        self.all_replicas().any(|(_, other)| other == node)
    }
}

impl ReplicaChange {
    /// True if nothing of the change is left to do, or to undo, in a group with these replicas.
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

#[cfg(test)]
mod tests;
