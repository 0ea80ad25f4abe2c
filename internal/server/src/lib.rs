//! The server of kvstore: backups, the gRPC, REST and etcd APIs, and the process of a node.
//!
//! This crate is internal and has no stable API. Use the `kvstore` crate instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]

pub mod api;
pub mod backup;
pub mod build_stamp;
mod compat;
pub mod server;
#[cfg(test)]
#[path = "../../../crates/storage/src/storage/lsm/testing.rs"]
mod test_allocator;
#[cfg(test)]
#[path = "../../../tests/harness/ports.rs"]
mod test_ports;

use kvstore_internal_config as config;
use kvstore_internal_core::{access, cluster, command, error, telemetry, ticket, types};
use kvstore_internal_db::{
    budget, injected_bugs, node, prelude, raft, router, shard, state_machine, tasks,
};
use kvstore_internal_net::{net, proto};
use kvstore_internal_peers as peers;
#[cfg(test)]
use kvstore_internal_simulator as sim;
use kvstore_storage::{storage, util, wal};

#[cfg(test)]
inventory::submit!(kvstore_internal_db::test_mode::UnitTests);
