//! The replicated cluster state: the members, the planned and actual placement of every shard, and
//! the replica changes in progress. It is one document in the meta group (the Raft group for
//! cluster metadata), and every node has a copy.
//!
//! Transitions are pure functions that either produce a new state or return an error. A caller
//! reads the state from the meta group, applies a transition, and writes the result back with
//! compare-and-swap, so transitions are atomic and isolated.
//!
//! # Planned and actual state
//!
//! | field | contents | written by |
//! |---|---|---|
//! | [`ClusterState::members`] | the nodes of the cluster | the node that handles a request to admit, drain or remove a node |
//! | [`ClusterState::placement`] | the planned nodes of every shard | the same transition, because it is derived from the members |
//! | [`Shard::change`] | the shard's replica change in progress | the controller starts it, and the shard's leader completes it |
//! | [`Shard::voters`], [`Shard::learners`] | the membership that the shard's Raft group has committed | the shard's leader |
//!
//! # Invariants
//!
//! * A replica number (a replica's Raft node id) is never reused.
//! * A shard has at most one change at a time, which adds a replica, removes one, or does both. The
//!   controller starts the change. Only the shard's leader completes it, because the leader knows
//!   what its group has committed. Any controller can therefore resume a change without having to
//!   guess its progress.
//! * A leader tags each report with the log index of the membership entry. Stale reports are
//!   ignored.
//! * A node may erase a replica only once the replica is absent from a cluster state that a quorum
//!   of the meta group has confirmed.
//! * A cluster may start with a single shard that holds all keys (`unsplit`). That shard's id
//!   follows the ids of the configured shards, which have no replicas until the split.
//! * Exactly one layout serves clients. A second layout exists during a `resharding`.
//!
//! # Encoding
//!
//! The state is JSON with `format` 1, 2 while the cluster is unsplit, 3 once it has a custom shard
//! layout (`split_plan`), 4 in etcd mode (`etcd_mode`), or 5 once a `resharding` has created a new
//! generation. Unknown fields are preserved, because a node with a newer release may have written
//! them.
//!
//! Used by `node/meta` (stores the document), `node` (which replicas are local), `node/controller`
//! (plans and reports) and `api`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::members::{Member, Weight, Zone};
use super::placement::{Epoch, Placement, Topology};
use super::{
    HistoryCatalog, Incarnation, IndexCatalog, KeyGroups, NodeName, QuotaCatalog, Release,
};
use crate::types::ShardId;

mod backup_jobs;
mod backups;
mod checks;
mod continuous_backup;
mod cordons;
mod etcd_members;
mod etcd_mode;
mod indexes;
mod key_history;
mod leader_zones;
mod meta_voters;
mod moves;
mod node_memory;
mod quotas;
mod renewed;
mod resharding;
mod split_cancellation;
mod split_plan;
mod split_postponement;
mod switches;
mod transitions;
mod unsplit;
mod version;
mod wiped;
mod zone_diversity;

pub use self::backup_jobs::{BackupJob, BackupJobs, FailedBackup};
pub use self::backups::{BackupPlan, CompletedBackup, RetentionPolicy};
pub use self::checks::CheckOutcome;
use self::checks::CheckRecord;
pub use self::continuous_backup::ContinuousBackup;
pub use self::etcd_members::automatic_factor;
use self::etcd_mode::EtcdMode;
pub use self::key_history::HistoryLimits;
use self::resharding::Resharding;
use self::split_cancellation::SplitCancellation;
pub use self::split_plan::{SplitPreference, SplitRequest};
pub use self::split_postponement::SplitPostponement;
pub use self::switches::{ChangePosition, SwitchRecord};
pub use self::unsplit::UnsplitShard;
use self::wiped::Absence;
pub use self::wiped::needs_renewal;
pub use self::zone_diversity::check_zone_diversity;

/// The format version of the document.
const FORMAT: u32 = 1;

/// The format version of the cluster state while the initial shard has not been split
/// ([`ClusterState::whole`] is set). It keeps older releases from modifying the cluster state.
const FORMAT_WHOLE: u32 = 2;

/// The format version of a state with key groups, or with fewer shards than configured. It keeps
/// older releases from reading the state, because they would send keys to the wrong shards.
const FORMAT_CUSTOM_LAYOUT: u32 = 3;

/// The format version of a state in etcd mode. It keeps older releases from reading the state,
/// because they would split the shard.
const FORMAT_ETCD: u32 = 4;

/// The format version of a state that has used shard ids above generation 0. It keeps older
/// releases from reading the state, because they would take positions for group ids.
const FORMAT_GENERATIONS: u32 = 5;

/// Maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 1_024;

/// Maximum number of voters in the meta group. Five voters are still fast, and tolerate two
/// failures.
const META_VOTERS_MAX: usize = 5;

/// A replica's Raft node id.
pub type ReplicaNumber = u64;

/// Maps replicas to the nodes that host them.
pub type Replicas = BTreeMap<ReplicaNumber, NodeName>;

/// The replicated cluster state: members, shard placement and cluster-wide settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    format: u32,
    /// The cluster version, which all nodes support. See the `version` module.
    #[serde(default = "version::first")]
    pub version: u32,
    /// The version with which the cluster was created. `None` if that was below version 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    initial_version: Option<u32>,
    /// The revision of the member list. It starts at 0 and increases whenever a node joins or
    /// leaves.
    pub revision: u64,
    /// The nodes, by name.
    pub members: BTreeMap<NodeName, NodeRecord>,
    /// The planned nodes of every shard.
    pub placement: Placement,
    /// The actual replicas of every shard, by position.
    pub shards: Vec<Shard>,
    /// The unsplit shard, which holds all keys until it is split into `shards`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub whole: Option<UnsplitShard>,
    /// Settings that operators may change.
    pub settings: Settings,
    /// The backup schedule and its status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupPlan>,
    /// The backup that a node is running, and the last failure.
    #[serde(default, skip_serializing_if = "BackupJobs::is_unused")]
    backup_jobs: BackupJobs,
    /// The settings of continuous backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    continuous_backup: Option<ContinuousBackup>,
    /// Pending replacements: maps a node that has yet to join to the node that it will replace.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replacements: BTreeMap<NodeName, NodeName>,
    /// The members in maintenance mode.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    cordons: BTreeSet<NodeName>,
    /// The zones for leaders, best first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    leader_zones: Vec<Zone>,
    /// The last consistency check of each group.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    checks: BTreeMap<u32, CheckRecord>,
    /// The key group rule, which is set when the shards are created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_groups: Option<KeyGroups>,
    /// The value of `kvstore.hash-ring.shards`, if it differs from the length of `shards`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    configured_shards: Option<u32>,
    /// The nodes' split settings, unless they are the defaults.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    split_preferences: BTreeMap<NodeName, SplitPreference>,
    /// The memory of the nodes that have less than the default, in bytes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    node_memory: BTreeMap<NodeName, usize>,
    /// The last cancelled split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    split_cancellation: Option<SplitCancellation>,
    /// The latest postponement of the automatic split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    split_postponement: Option<SplitPostponement>,
    /// The generations, and the running resharding.
    #[serde(default, skip_serializing_if = "Resharding::is_unused")]
    resharding: Resharding,
    /// Set if the cluster was created in etcd mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    etcd: Option<EtcdMode>,
    /// The secondary indexes.
    #[serde(default, skip_serializing_if = "IndexCatalog::is_unused")]
    indexes: IndexCatalog,
    /// The history policies.
    #[serde(default, skip_serializing_if = "HistoryCatalog::is_unused")]
    key_history: HistoryCatalog,
    /// For each policy that is not ready, the ids of the shards that have finished its backfill.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    history_backfills: BTreeMap<u64, BTreeSet<u32>>,
    /// The quotas.
    #[serde(default, skip_serializing_if = "QuotaCatalog::is_unused")]
    quotas: QuotaCatalog,
    last_replica: ReplicaNumber,
    /// See [`UnknownFields`].
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// JSON fields that this binary does not know, and preserves for newer releases.
pub(super) type UnknownFields = serde_json::Map<String, serde_json::Value>;

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// Identifies the node's data directory.
    pub incarnation: Incarnation,
    /// Its address, `host:port`.
    pub address: String,
    /// The node's relative capacity. It only applies while the node may hold shards.
    pub weight: Weight,
    /// The node's failure domain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<Zone>,
    /// The node's lifecycle state.
    pub life: NodeLifecycle,
    /// Set while the node has been unreachable for a long time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absence: Option<Absence>,
    /// The Raft node id of this node's replica in the meta group.
    pub meta: ReplicaNumber,
    /// The node's release, or `None` until the node has reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<Release>,
    /// See [`UnknownFields`].
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The lifecycle state of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeLifecycle {
    /// The node holds shards.
    Member,
    /// The node's replicas are moved to other nodes, but the node remains a member.
    Draining,
    /// The node's replicas are moved to other nodes, and then the node is removed.
    Leaving,
    /// The node was unreachable for too long. Its replicas are rebuilt on other nodes, and then the
    /// node is removed.
    Lost,
}

/// The membership of a shard's Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// The voting replicas.
    pub voters: Replicas,
    /// The non-voting replicas, which are still catching up.
    #[serde(default, skip_serializing_if = "Replicas::is_empty")]
    pub learners: Replicas,
    /// Retired replicas, which lost their data. They are never recreated, and are removed from the
    /// group.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub void: BTreeSet<ReplicaNumber>,
    /// The log index of this membership, or 0 for the initial membership.
    pub as_of: u64,
    /// The change in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<ReplicaChange>,
    /// See [`UnknownFields`].
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A membership change that adds a replica, removes one, or does both.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChange {
    /// The replica to add.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub add: Option<(ReplicaNumber, NodeName)>,
    /// The replica to remove.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remove: Option<ReplicaNumber>,
    /// True if the change should be rolled back. Has no effect once the new replica is a voter.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancelled: bool,
}

/// Settings that operators may change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Replicas of each shard, at least 1.
    pub replication_factor: u32,
    /// The number of ring tokens of a node with the default weight.
    pub virtual_nodes_per_node: u32,
    /// Seconds for which a node may be unreachable before it is replaced, or 0 for never.
    pub replace_after_seconds: u64,
    /// Maximum number of concurrent replica moves in the cluster, at least 1.
    pub moves_max: u32,
    /// True if only an operator can raise the cluster version.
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

/// The error for a rejected change to the cluster state. Its message gives the reason and the
/// remedy.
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

/// A join request from a new node, or a re-registration of an existing member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoiningNode {
    /// Its name.
    pub name: NodeName,
    /// Identifies the node's data directory.
    pub incarnation: Incarnation,
    /// Its address, `host:port`.
    pub address: String,
    /// The node's relative capacity.
    pub weight: Weight,
    /// The node's failure domain.
    pub zone: Option<Zone>,
    /// The node's release, if known.
    pub program: Option<Release>,
    /// The node's meta group replica, if that replica has lost its data.
    pub lost_meta: Option<ReplicaNumber>,
    /// True if this request is a retry by a wiped node that has been waiting for permission to
    /// rejoin under its old name.
    pub returns: bool,
}

impl ClusterState {
    /// Returns the state of a new cluster with these nodes.
    pub fn found(founders: Vec<JoiningNode>, shards: u32, settings: Settings) -> Self {
        let mut state = Self::empty(founders, shards, settings);
        state.update_placement();
        state.shards = state.create_replicas(&state.placement.clone());
        state
    }

    /// Returns a state in which no shard has replicas yet.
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
            backup_jobs: BackupJobs::default(),
            continuous_backup: None,
            replacements: BTreeMap::new(),
            cordons: BTreeSet::new(),
            leader_zones: Vec::new(),
            checks: BTreeMap::new(),
            key_groups: None,
            configured_shards: None,
            split_preferences: BTreeMap::new(),
            node_memory: BTreeMap::new(),
            split_cancellation: None,
            split_postponement: None,
            resharding: Resharding::default(),
            initial_version: None,
            etcd: None,
            indexes: IndexCatalog::default(),
            key_history: HistoryCatalog::default(),
            quotas: QuotaCatalog::default(),
            history_backfills: BTreeMap::new(),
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

    /// Returns new shards with their initial replicas according to `placement`.
    fn create_replicas(&mut self, placement: &Placement) -> Vec<Shard> {
        let create = |nodes: &Vec<NodeName>| {
            let voters = nodes.iter().map(|node| (self.next_replica(), node.clone())).collect();
            Shard { voters, ..Shard::default() }
        };
        placement.shards.iter().map(create).collect()
    }

    /// Selects the oldest format that can represent the state.
    fn update_format(&mut self) {
        self.format = if self.resharding.last_generation > 0 {
            FORMAT_GENERATIONS
        } else if self.is_etcd_mode() {
            FORMAT_ETCD
        } else if self.key_groups.is_some() || self.configured_shards.is_some() {
            FORMAT_CUSTOM_LAYOUT
        } else if self.whole.is_some() {
            FORMAT_WHOLE
        } else {
            FORMAT
        };
    }

    /// Parses a state from JSON.
    ///
    /// # Errors
    ///
    /// Returns a message if the JSON is invalid or its format version is unsupported.
    pub fn from_json(text: &[u8]) -> Result<Self, String> {
        let state: Self = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        if (FORMAT..=FORMAT_GENERATIONS).contains(&state.format) {
            Ok(state)
        } else {
            Err(format!(
                "the cluster state has format {}, but this binary supports {FORMAT} to {FORMAT_GENERATIONS}",
                state.format
            ))
        }
    }

    /// Returns the bytes that [`Self::from_json`] reads.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("the state is serializable as JSON")
    }

    /// Returns the meta group's initial voters, given the initial members `founders`.
    pub fn first_meta_voters<'a>(founders: impl IntoIterator<Item = &'a NodeName>) -> Replicas {
        let names: BTreeSet<&NodeName> = founders.into_iter().collect();
        let count = voters_of(names.len(), META_VOTERS_MAX);
        (1..).zip(names.into_iter().cloned()).take(count).collect()
    }

    /// Returns the Raft node id of `node` in the meta group. `node` is one of `founders`, the
    /// cluster's initial members.
    pub fn first_meta_replica<'a>(
        founders: impl IntoIterator<Item = &'a NodeName>,
        node: &NodeName,
    ) -> Option<ReplicaNumber> {
        let names: BTreeSet<&NodeName> = founders.into_iter().collect();
        (1..).zip(names).find(|(_, name)| *name == node).map(|(number, _)| number)
    }

    /// Returns all shards with their ids, including the unsplit shard and the next layout.
    pub fn numbered(&self) -> impl Iterator<Item = (ShardId, &Shard)> {
        let whole = self.whole.iter().map(|whole| (self.unsplit_id(), &whole.shard));
        let next = self.resharding.next.iter().flat_map(|it| it.groups().ids().zip(&it.shards));
        self.listed_groups().ids().zip(&self.shards).chain(whole).chain(next)
    }

    /// Returns the shards that serve clients, with their ids.
    pub fn serving(&self) -> impl Iterator<Item = (ShardId, &Shard)> {
        let shards = match &self.whole {
            Some(whole) => std::slice::from_ref(&whole.shard),
            None => self.shards.as_slice(),
        };
        self.current_groups().ids().zip(shards)
    }

    /// Returns the shard, if there is one with this id.
    pub fn shard(&self, id: ShardId) -> Option<&Shard> {
        if id == self.unsplit_id() {
            return self.whole.as_ref().map(|whole| &whole.shard);
        }
        if let Some(position) = self.listed_groups().position(id) {
            return self.shards.get(position as usize);
        }
        let next = self.resharding.next.as_ref()?;
        next.shards.get(next.groups().position(id)? as usize)
    }

    /// Returns the planned nodes of a shard, in order of leader preference.
    pub fn planned(&self, id: ShardId) -> &[NodeName] {
        let (groups, placement) = match (&self.whole, &self.resharding.next) {
            (_, Some(next)) if next.groups().contains(id) => (next.groups(), &next.placement),
            (Some(whole), _) if id == self.unsplit_id() || !whole.is_splitting => {
                (self.current_groups(), &whole.placement)
            }
            _ => (self.listed_groups(), &self.placement),
        };
        groups.position(id).map_or(&[], |position| placement.nodes(ShardId(position)))
    }

    fn shard_mut(&mut self, id: ShardId) -> Option<&mut Shard> {
        if id == self.unsplit_id() {
            return self.whole.as_mut().map(|whole| &mut whole.shard);
        }
        if let Some(position) = self.listed_groups().position(id) {
            return self.shards.get_mut(position as usize);
        }
        let next = self.resharding.next.as_mut()?;
        let position = next.groups().position(id)?;
        next.shards.get_mut(position as usize)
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
    fn update_placement(&mut self) {
        if self.has_automatic_factor() {
            self.settings.replication_factor = automatic_factor(self.usable().count());
        }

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
            self.place_on(&topology);
        }
    }

    /// Returns the nodes that may hold shards.
    fn usable(&self) -> impl Iterator<Item = &NodeName> {
        let holds = |(_, node): &(&NodeName, &NodeRecord)| {
            node.life == NodeLifecycle::Member && node.weight != Weight::NONE
        };
        self.members.iter().filter(holds).map(|(name, _)| name)
    }

    /// Returns the meta group's replicas, one on every member. A leaving node keeps its replica
    /// until all its shard replicas have moved.
    pub fn meta_replicas(&self) -> Replicas {
        let stays = |(name, _): &(&NodeName, &NodeRecord)| !self.has_gone(name);
        self.members.iter().filter(stays).map(|(name, node)| (node.meta, name.clone())).collect()
    }

    /// True if the node is leaving or lost, and no longer holds any shard or retired change log.
    pub fn has_gone(&self, name: &NodeName) -> bool {
        let leaves =
            |node: &NodeRecord| matches!(node.life, NodeLifecycle::Leaving | NodeLifecycle::Lost);
        self.members.get(name).is_some_and(leaves)
            && !self.numbered().any(|(_, shard)| shard.names(name))
            && !self.is_log_holder(name)
    }

    /// Removes departed nodes from the member list once they no longer have a replica in the meta
    /// group. `meta` lists that group's current replicas. Returns true if any node was removed.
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
            self.cordons.remove(name);
            self.release_log_holder(name);
            self.split_preferences.remove(name);
            self.node_memory.remove(name);
            if let Some(etcd) = &mut self.etcd {
                etcd.urls.remove(name);
            }
            self.replacements.retain(|_, old| old != name);
        }
        self.update_placement();
        !gone.is_empty()
    }

    /// Returns the node that should lead a shard: the first node in the shard's planned placement
    /// that is a voter.
    pub fn preferred_leader(&self, shard: ShardId) -> Option<&NodeName> {
        let place = self.shard(shard)?;
        let voters: Vec<_> =
            place.intact_voters().filter_map(|replica| place.voters.get(&replica)).collect();
        self.planned(shard).iter().find(|node| voters.contains(node))
    }

    /// Returns the replica of `shard` that is on `node` or is being added to it.
    pub fn replica_on(&self, shard: ShardId, node: &NodeName) -> Option<ReplicaNumber> {
        let shard = self.shard(shard)?;
        shard.replicas().find(|(_, name)| *name == node).map(|(replica, _)| replica)
    }

    /// True if every shard matches its planned placement, no node is leaving, and no split is in
    /// progress.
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

/// Returns the largest odd number of voters for a cluster of `nodes` nodes, up to `max`.
fn voters_of(nodes: usize, max: usize) -> usize {
    let most = nodes.min(max);
    if most.is_multiple_of(2) { most.saturating_sub(1) } else { most }
}

impl Shard {
    /// Returns the current replicas and the replica being added, excluding retired replicas.
    pub fn replicas(&self) -> impl Iterator<Item = (ReplicaNumber, &NodeName)> {
        self.all_replicas().filter(|(replica, _)| !self.void.contains(replica))
    }

    /// Returns the current replicas and the replica being added, including retired replicas.
    fn all_replicas(&self) -> impl Iterator<Item = (ReplicaNumber, &NodeName)> {
        let comes = self.change.iter().filter_map(|change| change.add.as_ref());
        let here = self.voters.iter().chain(&self.learners).map(|(replica, node)| (*replica, node));
        here.chain(comes.map(|(replica, node)| (*replica, node)))
    }

    fn names(&self, node: &NodeName) -> bool {
        self.all_replicas().any(|(_, other)| other == node)
    }
}

#[cfg(test)]
mod tests;
