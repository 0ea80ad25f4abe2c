//! Outgoing connections. All of them are opened here or in `kvstore-client`, except that `backup`
//! accesses object storage through a separate library.
//!
//! Used by `cli` (the public API client), `bench` (the load generator), `peers` (node-to-node
//! traffic) and `server` (trace export).

mod channel;
mod probe;
pub mod tls;

pub use kvstore_client::Endpoint;
pub use kvstore_client::raw::{
    BackupFile, Client, Failure, Lease, Lock, LockWatch, RollbackPlan, Scan, Watch, connect,
};

pub use self::channel::{ChannelClosed, KeepAlive, open, open_over, root};
pub use self::probe::refuses_connections;
