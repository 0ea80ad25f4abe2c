//! Connections to other processes. No other module of this crate opens any.
//! Only `backup` reaches buckets, by a library of its own.
//!
//! Callers: `cli` (a client of the public API), `bench` (load), `peers` (the nodes of a cluster),
//! `server` (a collector of traces).

mod channel;
mod client;
mod endpoint;
pub mod tls;

pub use self::channel::{ChannelClosed, KeepAlive, open, open_over, root};
pub use self::client::{BackupFile, Client, Failure, Scan, Watch};
pub use self::endpoint::{Endpoint, connect};
pub use crate::compat::net::*;
