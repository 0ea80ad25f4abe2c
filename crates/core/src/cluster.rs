//! The cluster model: its members, its identity, and the current and planned placement of its
//! shards.

#[doc(hidden)]
pub use kvstore_internal_core::cluster::{
    BackupJob, BackupJobs, CheckOutcome, ContinuousBackup, FailedBackup, INDEX_FIELDS_MAX,
    INDEXES_MAX, INDEXES_PER_KEY_MAX, IndexCatalog, IndexDefinition,
    ReleasedCapability as Capability, ShardLayout, SplitPostponement, SplitPreference,
    SplitRequest, describe_key_groups,
};
pub use kvstore_internal_core::cluster::{
    BackupPlan, ClusterIdentity, ClusterState, CompletedBackup, Epoch, Feature, Incarnation,
    JoiningNode, KeyGroups, Member, Members, MembershipState, NAME_BYTES_MAX, NODES_MAX,
    NodeLifecycle, NodeName, NodeRecord, Placement, Release, ReplicaChange, ReplicaNumber,
    Replicas, RetentionPolicy, Settings, Shard, Topology, TransitionError, UnsplitShard, Weight,
    Zone, is_name, key_hash, list, placement_hash, slice_of,
};

pub use crate::compat::cluster::*;
