//! kvstore is a distributed, persistent key/value store for JSON documents: hash-sharded multi-Raft
//! over a shared write-ahead log and LSM engines, with gRPC and REST APIs.
//!
//! # Modules for users
//!
//! | module | use it to |
//! |---|---|
//! | [`proto`] | call the gRPC API with the generated messages and clients |
//! | [`net`] | connect to a cluster with TLS, failover and retries |
//! | [`server`], [`config`] | run a node inside another program |
//! | [`storage`], [`wal`], [`util`] | embed a storage engine or the write-ahead log |
//!
//! # Internal modules
//!
//! The other modules are the server's layers. Items that a release has made public keep compiling,
//! but they are not designed for use outside this workspace, and new internals are private or
//! hidden. ARCHITECTURE.md follows a write through these layers, from the outside in:
//!
//! | module | purpose |
//! |---|---|
//! | `api` | gRPC and REST |
//! | `access` | authentication and authorization |
//! | `router` | routes keys to shards, and coordinates cross-shard reads and transactions |
//! | `shard` | proposals and reads of one shard |
//! | `node` | this node's replicas, and the routes to shard leaders |
//! | `raft` | one replica with its log and state; `peers` connects it to the other replicas |
//! | `state_machine` | applies commands to a storage engine |

mod build_stamp;
mod compat;

/// gRPC and REST.
pub mod api {
    pub use crate::compat::api::*;
    pub use kvstore_internal_server::api::*;
}

/// Backups.
pub mod backup {
    pub use crate::compat::backup::*;
    pub use kvstore_internal_server::backup::*;
    /// Node copies.
    pub mod copy {
        pub use crate::compat::backup_copy::*;
        pub use kvstore_internal_server::backup::copy::*;
    }
}

/// The command line.
pub mod cli {
    pub use kvstore_internal_cli::cli::*;
}

/// A node.
pub mod node {
    pub use crate::compat::node::*;
    pub use kvstore_internal_db::node::*;
}

/// Raft.
pub mod raft {
    pub use crate::compat::raft::*;
    pub use kvstore_internal_db::raft::*;
    /// Messages.
    pub mod message {
        pub use crate::compat::raft_message::*;
        pub use kvstore_internal_db::raft::message::*;
    }

    /// Replica state.
    pub mod state {
        pub use crate::compat::raft_state::*;
        pub use kvstore_internal_db::raft::state::*;
    }
}

/// The router.
pub mod router {
    pub use crate::compat::router::*;
    pub use kvstore_internal_db::router::*;
}

/// The server.
pub mod server {
    pub use crate::compat::server::*;
    pub use kvstore_internal_server::server::*;
}

/// Shards.
pub mod shard {
    pub use crate::compat::shard::*;
    pub use kvstore_internal_db::shard::*;
}

/// The state machine.
pub mod state_machine {
    pub use crate::compat::state_machine::*;
    pub use kvstore_internal_db::state_machine::*;
}

pub use kvstore_bench as bench;
pub use kvstore_config as config;
pub use kvstore_core::{access, cluster, command, error, telemetry, ticket, types};
pub use kvstore_net::{net, proto};
pub use kvstore_peers as peers;
pub use kvstore_storage::{storage, util, wal};

#[doc(hidden)]
#[expect(deprecated, reason = "this is the deprecated path itself")]
pub use self::compat::machine;
