//! The cluster model: its members, its identity, and the current and planned placement of its
//! shards. The module does no I/O and reads no clock, so every node computes the same results.
//!
//! # Cluster identity
//!
//! The identity is a version 8 UUID made from the first 16 bytes of the SHA-256 of:
//!
//! * `kvstore cluster 1`;
//! * the number of shards (4 bytes);
//! * for each initial member, ordered by name: its name (varint length, then the bytes) and its
//!   incarnation (16 bytes).
//!
//! The cluster identity is thus tied to the data directories of the initial members, and a wiped
//! directory belongs to no cluster. Nodes that join later adopt the identity.
//!
//! # Membership revisions
//!
//! Every change to the member list increases its **revision**. A node that was down or has just
//! joined may connect to a peer with a different list. The list with the higher revision is
//! authoritative, and the other node has yet to receive it.
//!
//! `state` defines the replicated cluster state and its transitions. `placement` chooses the nodes
//! of each shard, using `members` (weights, zones and shares) and `ring`.
//!
//! Used by `peers` (which nodes may connect), `node` (which replicas are local) and `server` (the
//! identity of a data directory).

mod features;
pub mod history_time;
mod indexes;
mod key_groups;
mod key_history;
mod key_pattern;
mod key_scope;
mod layout;
mod members;
mod placement;
mod quotas;
mod ring;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kvstore_storage::util::coding::put_slice;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

pub use self::features::{Capability, OLDEST_VERSION, Release, VersionGate};
pub use self::indexes::{
    INDEX_FIELDS_MAX, INDEXES_MAX, INDEXES_PER_KEY_MAX, IndexCatalog, IndexDefinition, IndexLimit,
};
pub use self::key_groups::{KeyGroups, placement_hash};
pub use self::key_history::{HISTORY_POLICIES_MAX, HistoryCatalog, HistoryPolicy, PendingLimits};
pub use self::key_pattern::KeyPattern;
pub use self::key_scope::KeyScope;
pub use self::layout::{ShardGroups, ShardLayout, describe_key_groups};
pub use self::members::{Member, Members, Weight, Zone};
pub use self::placement::{Epoch, Placement, Topology};
pub use self::quotas::{QUOTAS_MAX, Quota, QuotaCatalog, TENANTS_PER_KEY_MAX};
pub use self::ring::{key_hash, slice_of};
pub use self::state::{
    BackupJob, BackupJobs, BackupPlan, ChangePosition, CheckOutcome, ClusterState, CompletedBackup,
    ContinuousBackup, FailedBackup, HistoryLimits, JoiningNode, NODES_MAX, NodeLifecycle,
    NodeRecord, ReplicaChange, ReplicaNumber, Replicas, RetentionPolicy, Settings, Shard,
    SplitPostponement, SplitPreference, SplitRequest, SwitchRecord, TransitionError, UnsplitShard,
    automatic_factor, check_zone_diversity, needs_renewal,
};

/// Longest name of a node or a zone.
pub const NAME_BYTES_MAX: usize = 64;

/// True if `text` is a valid node or zone name: 1 to 64 characters of `A-Z a-z 0-9 . _ -`.
pub fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// The name of a node (`kvstore.node.id`). Its address is stored elsewhere.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeName(pub String);

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<&str> for NodeName {
    fn from(name: &str) -> Self {
        Self(name.to_owned())
    }
}

/// A random id of a node's data directory, generated on first use. A wiped directory gets a new
/// incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation(pub Uuid);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The identity and members of a cluster that has completed bootstrap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterIdentity {
    /// Distinguishes the cluster from every other one.
    pub cluster: Uuid,
    /// The revision of the member list. It starts at 0 and increases with every change.
    pub revision: u64,
    /// The members, with the incarnations of their data directories.
    pub members: BTreeMap<NodeName, Incarnation>,
}

/// A node's membership state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipState {
    /// The node is bootstrapping, and waits until all these initial members, including itself, have
    /// connected.
    Forming(BTreeSet<NodeName>),
    /// The node is requesting to join an existing cluster.
    Joining,
    /// The node permanently belongs to a cluster.
    Formed(ClusterIdentity),
}

impl ClusterIdentity {
    /// Derives the identity of a new cluster from its initial `members` and its number of `shards`.
    pub fn new(members: BTreeMap<NodeName, Incarnation>, shards: u32) -> Self {
        let mut bytes = b"kvstore cluster 1".to_vec();
        bytes.extend_from_slice(&shards.to_le_bytes());
        for (name, incarnation) in &members {
            put_slice(&mut bytes, name.0.as_bytes());
            bytes.extend_from_slice(incarnation.0.as_bytes());
        }
        let digest = Sha256::digest(&bytes);
        let (head, _) = digest.split_first_chunk().expect("a digest has 32 bytes");
        let cluster = uuid::Builder::from_custom_bytes(*head).into_uuid();
        Self { cluster, revision: 0, members }
    }
}

/// Formats names for messages, for example `n1, n2 and n3`.
pub fn list<'a>(names: impl IntoIterator<Item = &'a NodeName>) -> String {
    let names: Vec<&str> = names.into_iter().map(|name| name.0.as_str()).collect();
    match names.split_last() {
        Some((last, rest)) if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
        _ => names.concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(list: &[(&str, u128)]) -> BTreeMap<NodeName, Incarnation> {
        list.iter()
            .map(|(name, number)| (NodeName::from(*name), Incarnation(Uuid::from_u128(*number))))
            .collect()
    }

    #[test]
    fn cluster_id_depends_on_members_incarnations_and_shard_count() {
        let formed = ClusterIdentity::new(members(&[("n1", 1), ("n2", 2), ("n3", 3)]), 16);
        assert_eq!(formed, ClusterIdentity::new(members(&[("n3", 3), ("n1", 1), ("n2", 2)]), 16));
        // The identity must stay the same on disk and between nodes of different versions.
        assert_eq!(formed.cluster.to_string(), "35bfcca3-0e86-8179-bf42-58eeb4f22f6a");
        for (other, shards) in [
            (members(&[("n1", 1), ("n2", 2), ("n3", 3)]), 8),
            (members(&[("n1", 1), ("n2", 2), ("n3", 4)]), 16),
            (members(&[("n1", 1), ("n2", 2), ("n4", 3)]), 16),
            (members(&[("n1", 1), ("n2", 2)]), 16),
        ] {
            assert_ne!(
                ClusterIdentity::new(other.clone(), shards).cluster,
                formed.cluster,
                "{other:?}"
            );
        }
    }

    #[test]
    fn names_are_joined_with_commas_and_a_final_and() {
        let names: Vec<NodeName> = ["n1", "n2", "n3"].into_iter().map(NodeName::from).collect();
        assert_eq!(list(&names), "n1, n2 and n3");
        assert_eq!(list(&names[..2]), "n1 and n2");
        assert_eq!(list(&names[..1]), "n1");
    }
}
