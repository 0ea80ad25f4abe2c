//! The process of a node: opens its data directory, joins its cluster, starts its components, and
//! shuts them down.

pub mod server;
#[cfg(test)]
#[path = "../../../tests/harness/ports.rs"]
mod test_ports;

use kvstore_internal_admin as admin;
use kvstore_internal_api as api;
use kvstore_internal_backup as backup;
use kvstore_internal_config as config;
use kvstore_internal_connections as connections;
use kvstore_internal_core::{access, cluster, error, telemetry, types};
use kvstore_internal_db::{node, raft, router, shard, tasks};
use kvstore_internal_monitoring as monitoring;
use kvstore_internal_net::{net, proto};
use kvstore_internal_peers as peers;
use kvstore_storage::{storage, util, wal};
