//! kvstore: a distributed, persistent key/value store for JSON documents, gRPC first.
//!
//! The layers, from the outside in:
//!
//! | module | job |
//! |---|---|
//! | `api` | gRPC and REST |
//! | `access` | decides who may do what |
//! | `router` | finds the shard of a key |
//! | `shard` | one slice of the keys |
//! | `node` | this node's replicas, and the way to the one that leads |
//! | `raft` | one replica: its log and its state; `peers` connects it with the others |
//! | `state_machine` | turns commands into rows |
//! | `storage` | engines, in a crate of their own |
//!
//! ARCHITECTURE.md follows a Put and a Get through them.

pub mod api;
pub mod backup;
pub mod cli;
mod compat;
mod injected_bugs;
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
