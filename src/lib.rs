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

pub mod api;
pub mod backup;
mod build_stamp;
pub mod cli;
mod compat;
pub mod node;
pub mod raft;
pub mod router;
pub mod server;
pub mod shard;
pub mod state_machine;

pub use kvstore_bench as bench;
pub use kvstore_config as config;
pub use kvstore_core::{access, cluster, command, error, telemetry, ticket, types};
pub use kvstore_net::{net, proto};
pub use kvstore_peers as peers;
pub use kvstore_storage::{storage, util, wal};

#[doc(hidden)]
#[expect(deprecated, reason = "this is the deprecated path itself")]
pub use self::compat::machine;
