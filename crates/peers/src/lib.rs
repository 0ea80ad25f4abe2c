//! Connections between the nodes of a cluster, on the gRPC port. They decide who may speak to whom,
//! and carry messages and files. The layers above send through [`transport`].
//!
//! | file | what |
//! |---|---|
//! | `transport` | the traits that the layers above send and receive with; a simulated network implements them, too |
//! | `handshake` | what both sides prove, and what they conclude: pure |
//! | `rejection` | the reasons for which a node does not speak to another |
//! | `tls_info` | the facts of a TLS connection, which the proofs cover |
//! | `local` | this node: its name, its cluster, the addresses of the others |
//! | `dial`, `link`, `grpc` | the side that sends: [`PeerTransport`] |
//! | `sessions`, `exchange`, `service` | the side that is called: [`PeerService`] |
//! | `wire` | the bytes of a direct lane |
//! | `files/` | files from one node to another |
//! | `bootstrap` | the first meeting of a cluster's members: [`form()`] |
//! | `join` | a node that becomes a member of an existing cluster: [`join()`] |
//! | `admit` | the side that is asked to let it in: [`AdmissionHandler`] |
//! | `batch` | frames that travel together |
//! | `progress` | the progress of a transfer of files |
//! | `round_trip` | how far away a node is |
//! | `traced` | this node's part in traced calls of others |
//!
//! # A stream, step by step
//!
//! 1. The sender opens a connection for each node and lane.
//! 2. It greets as a **direct lane** does (`wire`). An older node, or a proxy for HTTP/2, answers
//!    otherwise. The sender then opens another connection, and speaks gRPC.
//! 3. Both sides shake hands. The handshake ends with a token, which opens one stream. From then on
//!    both sides know each other, and messages need no proof.
//!
//! Messages are opaque here (`raft/message.rs`). Each names cluster, group, sender and receiver,
//! and the receiver checks them once more.
//!
//! # Wiring
//!
//! 1. [`LocalPeer`] is made from the data directory's identity and the configuration.
//! 2. [`PeerService`] answers on the gRPC port.
//! 3. If the node belongs to no cluster yet, [`form()`] or [`join()`] finds one. The result goes to
//!    disk first, then to [`LocalPeer::set_formed`].
//! 4. The replicas start with a [`PeerTransport`], [`PeerService::receive_with`] and
//!    [`PeerService::admit_with`].
//!
//! Whenever the list of members changes, it goes to disk first, then to [`LocalPeer::set_formed`] and
//! [`LocalPeer::set_addresses`].

mod admit;
mod batch;
mod bootstrap;
mod compat;
mod dial;
mod exchange;
mod files;
mod grpc;
mod handshake;
mod join;
mod link;
mod local;
mod progress;
mod rejection;
mod round_trip;
mod service;
mod sessions;
mod tls_info;
mod traced;
pub mod transport;
mod wire;

use kvstore_core::{cluster, telemetry};
use kvstore_net::{net, proto};
use kvstore_storage::util;

pub use self::admit::{AdmissionHandler, AdmissionResult};
pub use self::bootstrap::form;
pub use self::grpc::{PeerTransport, SentBytes};
pub use self::handshake::{PeerIdentity, Secret};
pub use self::join::{JoinInfo, JoinResult, join, leads_here};
pub use self::local::{Addresses, LocalPeer};
pub use self::progress::{Progress, TransferStatus};
pub use self::rejection::{PeerRejection, Reason};
pub use self::service::{PeerServer, PeerService};
pub use self::tls_info::TlsInfo;
use self::transport::IN_FLIGHT_BYTES_MAX;
pub use self::transport::RequestHandler;
pub use self::wire::{GREETING, Io};
pub use crate::compat::root::*;

/// Largest message on the wire: the bytes that may be in flight, and what is around them.
const MESSAGE_BYTES_MAX: usize = IN_FLIGHT_BYTES_MAX + (1 << 20);

/// Largest message of a handshake. Each member of a cluster takes less than a hundred bytes.
const HANDSHAKE_BYTES_MAX: usize = 128 << 10;

/// The metadata key of a stream's token.
const TOKEN_HEADER: &str = "kvstore-peer-token-bin";

#[cfg(test)]
mod tests;
