//! A cluster as values: its members, its identity, and the present and planned places of its
//! shards. Pure: no I/O and no clock. The same input gives the same answer on every node.
//!
//! # A cluster's identity
//!
//! The identity is a UUID of version 8. It has the first 16 bytes of SHA-256 over
//!
//! * `kvstore cluster 1`;
//! * the number of shards (4 bytes);
//! * for each founder, in the order of names: its name (length as a varint, bytes) and its
//!   incarnation (16 bytes).
//!
//! So it names exactly these data directories. A directory that was wiped belongs to no cluster.
//! Nodes that join later adopt the identity.
//!
//! # The newest list of members
//!
//! Every change of the list of members gives it a larger number, its **revision**. A node that was
//! away, or has just joined, may meet a node with another list. The list with the larger revision
//! is right, and the other node has yet to learn it.
//!
//! `state` holds the facts on which a cluster agrees, and their changes. `placement` chooses the
//! nodes of each shard, with `members` (weights, zones, shares) and `ring`.
//!
//! Callers: `peers` (which nodes may speak to this one), `node` (which replicas are here), `server`
//! (the identity of a data directory).

mod features;
mod members;
mod placement;
mod ring;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

pub use self::features::{Feature, Release};
pub use self::members::{Member, Members, Weight, Zone};
pub use self::placement::{Epoch, Placement, Topology};
pub use self::ring::{key_hash, slice_of};
#[doc(hidden)]
pub use self::state::CheckOutcome;
pub use self::state::{
    BackupPlan, ClusterState, CompletedBackup, JoiningNode, NODES_MAX, NodeLifecycle, NodeRecord,
    ReplicaChange, ReplicaNumber, Replicas, RetentionPolicy, Settings, Shard, TransitionError,
    UnsplitShard,
};
pub use crate::compat::cluster::*;
use crate::util::coding::put_slice;

/// Longest name of a node or a zone.
pub const NAME_BYTES_MAX: usize = 64;

/// True if `text` can name a node or a zone: 1 to 64 characters of `A-Z a-z 0-9 . _ -`.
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

/// Identifies a data directory of a node. Random, and made when the directory is first used. A
/// directory that was wiped and filled again has another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation(pub Uuid);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An existing cluster: all its founders have met.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterIdentity {
    /// Distinguishes the cluster from every other one.
    pub cluster: Uuid,
    /// The revision of the list of members: 0 for that of the founders, larger after every change.
    pub revision: u64,
    /// Its members with their data directories.
    pub members: BTreeMap<NodeName, Incarnation>,
}

/// The relation of a node to its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipState {
    /// The node waits until all of these, itself among them, have met.
    Forming(BTreeSet<NodeName>),
    /// The node asks an existing cluster for admission.
    Joining,
    /// The node belongs to a cluster for good.
    Formed(ClusterIdentity),
}

impl ClusterIdentity {
    /// Returns the cluster that `members` found, with `shards` shards.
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

/// Joins names for sentences: `n1, n2 and n3`.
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
    fn a_cluster_is_named_by_its_members_directories_and_shards() {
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
    fn names_are_listed_as_one_says_them() {
        let names: Vec<NodeName> = ["n1", "n2", "n3"].into_iter().map(NodeName::from).collect();
        assert_eq!(list(&names), "n1, n2 and n3");
        assert_eq!(list(&names[..2]), "n1 and n2");
        assert_eq!(list(&names[..1]), "n1");
    }
}
