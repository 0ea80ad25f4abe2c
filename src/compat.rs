//! Deprecated aliases for public items that were renamed after a release, so that programs written
//! against that release keep compiling. Each public module re-exports its aliases from here.
//!
//! Enums, traits and tuple structs are re-exported under their old names, because a type alias would
//! not cover their variants, implementations and constructors. rustc cannot warn about those uses.

pub(crate) mod api {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ObserveHandler`")]
    pub type Answering<R> = crate::api::ObserveHandler<R>;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ClusterFuture`")]
    pub type Asked<T> = crate::api::ClusterFuture<T>;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `UserMutation`")]
    pub type ChangeUsers = crate::api::UserMutation;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `AuthLayer`")]
    pub type GateLayer = crate::api::AuthLayer;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ConnectionDraining`")]
    pub use crate::api::ConnectionDraining as Leaving;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `NodeContext`")]
    pub type Node = crate::api::NodeContext;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ClusterAdmin`")]
    pub use crate::api::ClusterAdmin as Operate;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `PeerNodes`")]
    pub use crate::api::PeerNodes as Others;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `UserChangeResult`")]
    pub type UsersChanged = crate::api::UserChangeResult;
}

pub(crate) mod backup {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `BackupSummary`")]
    pub type Added = crate::backup::BackupSummary;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `BackupHandler`")]
    pub type Answering<R> = crate::backup::BackupHandler<R>;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `VerifyReport`")]
    pub type Checked = crate::backup::VerifyReport;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ConsistentCut`")]
    pub type Cut = crate::backup::ConsistentCut;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `CorruptFile`")]
    pub type Damage = crate::backup::CorruptFile;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ConflictPolicy`")]
    pub use crate::backup::ConflictPolicy as Existing;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `BackupListing`")]
    pub type Found = crate::backup::BackupListing;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `BackupManifest`")]
    pub type Listed = crate::backup::BackupManifest;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `RestoreProgress`")]
    pub type Loading = crate::backup::RestoreProgress;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `PrefixRestore`")]
    pub type Part = crate::backup::PrefixRestore;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `BackupTarget`")]
    pub type Place = crate::backup::BackupTarget;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `VerifiedBackup`")]
    pub type Prepared = crate::backup::VerifiedBackup;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `PruneSummary`")]
    pub type Pruned = crate::backup::PruneSummary;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `RestoreSummary`")]
    pub type Restored = crate::backup::RestoreSummary;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ShardCheckpoint`")]
    pub type TakenShard = crate::backup::ShardCheckpoint;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `BackupError`")]
    pub use crate::backup::BackupError as Trouble;
}

pub(crate) mod backup_copy {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `CopySummary`")]
    pub type Made = crate::backup::copy::CopySummary;
}

pub(crate) mod node {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `WriteBarrier`")]
    pub type Held = crate::node::WriteBarrier;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `SurvivingNode`")]
    pub type Left = crate::node::SurvivingNode;
}

pub(crate) mod raft {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `Leadership`")]
    pub use crate::raft::Leadership as Lead;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `DiskSpace`")]
    pub type Room = crate::raft::DiskSpace;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `CommitterRuntime`")]
    pub use crate::raft::CommitterRuntime as Runs;
}

pub(crate) mod raft_message {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `Rejection`")]
    pub use crate::raft::message::Rejection as Refusal;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `QuiescedFollower`")]
    pub type Sleeper = crate::raft::message::QuiescedFollower;
}

pub(crate) mod raft_state {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `CatchUpReport`")]
    pub type CaughtUp = crate::raft::state::CatchUpReport;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ReceivedSnapshot`")]
    pub type Received = crate::raft::state::ReceivedSnapshot;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `StoredReplica`")]
    pub type Remaining = crate::raft::state::StoredReplica;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `StoredReplicas`")]
    pub type Remains = crate::raft::state::StoredReplicas;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `UnflushedEntries`")]
    pub type Unflushed = crate::raft::state::UnflushedEntries;
}

pub(crate) mod router {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `RemoteReadServer`")]
    pub type Answerer = crate::router::RemoteReadServer;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ShardStatistics`")]
    pub type Figures = crate::router::ShardStatistics;
}

pub(crate) mod server {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `SurvivingCluster`")]
    pub type Left = crate::server::SurvivingCluster;
}

pub(crate) mod shard {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ChangeLogLimits`")]
    pub type HistoryLimits = crate::shard::ChangeLogLimits;
}

pub(crate) mod state_machine {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ChangeLogBounds`")]
    pub type Marks = crate::state_machine::ChangeLogBounds;
}

/// The state machine module of release 0.1.0.
#[doc(hidden)]
#[deprecated(since = "0.3.0", note = "renamed to `state_machine`")]
pub mod machine {
    pub use crate::state_machine::StoredRow;
}
