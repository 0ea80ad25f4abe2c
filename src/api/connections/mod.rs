//! The connections of a node: its listeners with TLS and worker threads, and its outgoing HTTP
//! requests for JWT keys and trace export. `kvstore_net::peers` has the connections to peers.

#![allow(clippy::new_without_default, reason = "most items are public only for the crates above")]

pub mod connection;
pub mod http_client;
pub mod listen;
pub mod peer_streams;
mod ports;
pub(crate) mod relay;
#[cfg(test)]
#[path = "../../../tests/harness/ports.rs"]
mod test_ports;
pub mod tls;
pub mod traces;
pub mod workers;
