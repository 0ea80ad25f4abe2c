//! The tests that run whole nodes in one process, mostly in the deterministic simulator.
//!
//! They have their own crate so that they compile without optimization, but can link optimized
//! libraries.

#![cfg(test)]

mod api_calls;
mod everything;
mod node;
mod router;

use kvstore_internal_admin as admin;
use kvstore_internal_api as api;
use kvstore_internal_backup as backup;
use kvstore_internal_config as config;
use kvstore_internal_core::{access, cluster, command, error, telemetry, types};
use kvstore_internal_db as db;
use kvstore_internal_db::{budget, injected_bugs, raft, shard, state_machine};
use kvstore_internal_net::proto;
use kvstore_internal_peers as peers;
use kvstore_internal_simulator as sim;
use kvstore_storage::{storage, util, wal};
