//! The command line of kvstore.

pub mod cli;

use kvstore_bench as bench;
use kvstore_internal_api as api;
use kvstore_internal_backup as backup;
use kvstore_internal_config as config;
use kvstore_internal_core::{access, cluster, command, error, telemetry, types};
use kvstore_internal_db::node;
use kvstore_internal_monitoring::build_stamp;
use kvstore_internal_net::{net, proto};
use kvstore_internal_server::server;
use kvstore_storage::util;
