//! The connections of a node: its listeners with TLS and worker threads, and its outgoing HTTP
//! requests for JWT keys and trace export. `kvstore-internal-peers` has the connections to peers.

#![allow(
    clippy::new_without_default,
    reason = "most items are public only for the other internal crates"
)]

pub mod connection;
pub mod http_client;
pub mod listen;
pub mod peer_streams;
mod ports;
mod relay;
#[cfg(test)]
#[path = "../../../tests/harness/ports.rs"]
mod test_ports;
pub mod tls;
pub mod traces;
pub mod workers;

use kvstore_internal_api as api;
use kvstore_internal_config as config;
#[cfg(test)]
use kvstore_internal_core::cluster;
use kvstore_internal_core::{access, telemetry};
use kvstore_internal_db::{budget, raft, tasks};
use kvstore_internal_net::{net, proto};
use kvstore_internal_peers as peers;
use kvstore_storage::util;
