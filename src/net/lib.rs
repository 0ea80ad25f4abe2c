//! The network below the client API: outgoing connections, node TLS, the generated protobuf modules,
//! and the transport between nodes.
//!
//! All outgoing connections are opened here or in `kvstore-client`, except that backups access object
//! storage through a separate library.

mod channel;
pub mod peers;
mod probe;
pub mod proto;
pub mod tls;

pub use kvstore_client::Endpoint;
pub use kvstore_client::raw::{
    BackupFile, Client, Failure, JobOutcome, Lease, Lock, LockWatch, Release, RollbackPlan, Scan,
    Watch, WorkOptions, connect,
};

pub use self::channel::{ChannelClosed, KeepAlive, open, open_over, root};
pub use self::probe::refuses_connections;
