//! The monitoring of a node: alarms, Prometheus metrics, shard health and the actuator endpoints.

pub mod actuator;
pub mod build_stamp;
mod components;
pub mod metrics;
pub mod monitor;
pub mod readiness;
pub mod resource_metrics;

use kvstore_internal_admin as admin;
use kvstore_internal_api as api;
use kvstore_internal_backup as backup;
use kvstore_internal_config as config;
use kvstore_internal_connections as connections;
use kvstore_internal_core::{access, cluster, telemetry, types};
use kvstore_internal_db::{node, raft, router, tasks};
use kvstore_internal_net::proto;
use kvstore_internal_peers as peers;
use kvstore_storage::{storage, util, wal};

pub use self::components::Components;
