//! Node-to-node networking on the gRPC port: peer authentication, cluster bootstrap and
//! joining, and the transport for messages and snapshot files.
//!
//! This facade exports the released items of `kvstore-internal-peers`. Programs use it through the
//! `kvstore` crate.

mod compat;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod fuzzing;
pub mod transport;

pub use kvstore_internal_peers::{
    Addresses, AdmissionHandler, AdmissionResult, GREETING, Io, JoinInfo, JoinResult, LocalPeer,
    PeerIdentity, PeerRejection, PeerServer, PeerService, PeerTransport, Progress, Reason,
    RequestHandler, Secret, SentBytes, TlsInfo, TransferStatus, form, join, leads_here,
};

pub use crate::compat::root::*;
