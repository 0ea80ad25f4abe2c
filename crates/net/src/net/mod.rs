//! Outgoing connections. All of them are opened here, except that `backup` accesses object storage
//! through a separate library.
//!
//! Used by `cli` (the public API client), `bench` (the load generator), `peers` (node-to-node
//! traffic) and `server` (trace export).

mod channel;
mod client;
mod endpoint;
pub mod tls;

pub use self::channel::{ChannelClosed, KeepAlive, open, open_over, root};
pub use self::client::{BackupFile, Client, Failure, Lease, Lock, LockWatch, Scan, Watch};
pub use self::endpoint::{Endpoint, connect};
pub use crate::compat::net::*;
