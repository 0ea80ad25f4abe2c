//! One replica of a Raft group, which logs, replicates, commits and applies commands.

pub use kvstore_internal_db::raft::{
    Budget, CommitterRuntime, Committers, DiskSpace, Leadership, Replica, Settings, Status,
    clock_is_due,
};

pub use crate::compat::raft::*;

/// Fuzz targets for the decoders of Raft messages and log entries.
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod fuzzing {
    pub use kvstore_internal_db::raft::fuzzing::{
        health_report, outcomes, proposal, raft_reply, raft_request,
    };
}

/// The Raft log: all groups of a node share one WAL, so a single fdatasync commits all pending
/// writes.
pub mod log {
    pub use kvstore_internal_db::raft::log::{
        ClosedLog, GroupLog, GroupLogStatus, LogOptions, LogStatus, LogStore, READ_BYTES_MAX,
    };
}

/// Wire format of the requests and replies between replicas.
pub mod message {
    pub use kvstore_internal_db::compat::commands::Reply;
    pub use kvstore_internal_db::raft::message::{Envelope, QuiescedFollower, Rejection, Request};

    pub use crate::compat::raft_message::*;
}

/// A replica's applied state: the storage engine that receives a group's committed entries, and
/// its progress.
pub mod state {
    pub use kvstore_internal_db::raft::state::{
        CatchUpReport, ReceivedSnapshot, ReplicaState, SnapshotBuilder, SnapshotData, StateLog,
        StateMachine, StoredReplica, StoredReplicas, UnflushedEntries, catch_up, state_hash,
    };

    pub use crate::compat::raft_state::*;
}

/// The openraft type configuration, short aliases for its generic types, and the async runtime
/// adapter.
pub mod types {
    pub use kvstore_internal_db::compat::commands::Outcomes;
    pub use kvstore_internal_db::raft::types::{
        AppendReply, AppendRequest, Entry, GroupId, LeaderId, LogId, Membership, NodeName, Payload,
        Random, ReplicaId, Runtime, Snapshot, SnapshotMeta, StoredMembership, TransferRequest,
        TypeConfig, Vote, VoteReply, VoteRequest, next_heartbeat, random_id, seeded,
    };
}
