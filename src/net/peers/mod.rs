//! Node-to-node networking on the gRPC port: peer authentication, cluster bootstrap and joining,
//! and the transport for messages and snapshot files.
//!
//! | module | purpose |
//! |---|---|
//! | [`transport`] | send and receive traits for higher layers; the simulator implements them too |
//! | `handshake` | mutual challenge-response authentication, without I/O |
//! | `rejection` | the errors with which a node rejects a peer |
//! | `tls_info` | the channel binding and certificate names of a TLS connection |
//! | `local` | this node's identity, membership state and peer addresses |
//! | `dial`, `link`, `grpc` | the client side: [`PeerTransport`] |
//! | `sessions`, `exchange`, `service` | the server side: [`PeerService`] |
//! | `crash_detector`, `crash_hints` | early evidence that a peer's process has exited |
//! | `wire` | the wire protocol of direct lanes, which bypass HTTP/2 |
//! | `files/` | resumable file transfers |
//! | `bootstrap` | forming a new cluster: [`form()`] |
//! | `other_cluster` | evidence of another cluster at the same addresses |
//! | `secret_mismatch` | the peers whose cluster secret differs |
//! | `join` | joining an existing cluster: [`join()`] |
//! | `admit` | the server side of joining: [`AdmissionHandler`] |
//! | `batch` | batching of frames |
//! | `progress` | the progress of a file transfer |
//! | `round_trip` | round-trip time estimation |
//! | `traced` | spans for traced requests that other nodes forward |
//!
//! # Opening a stream
//!
//! 1. The sender opens one connection per node and lane (traffic class).
//! 2. It sends the **direct lane** greeting (`wire`). If the response differs, as it does from
//!    an older node or an HTTP/2 proxy, the sender opens a new connection and uses gRPC.
//! 3. The handshake authenticates both sides and yields a token that opens one stream. Messages
//!    on that stream need no further authentication.
//!
//! Messages are opaque to this crate. The Raft layer encodes the cluster, group, sender and
//! receiver in each message, and validates them again on receipt.
//!
//! # Startup
//!
//! 1. [`LocalPeer`] is created from the data directory's identity and the configuration.
//! 2. [`PeerService`] starts serving on the gRPC port.
//! 3. If the node has no cluster yet, [`form()`] bootstraps one or [`join()`] joins one. The
//!    result is persisted, and then passed to [`LocalPeer::set_formed`].
//! 4. The replicas start, using a [`PeerTransport`], [`PeerService::receive_with`] and
//!    [`PeerService::admit_with`].
//!
//! Every later change to the member list is also persisted first, and then passed to
//! [`LocalPeer::set_formed`] and [`LocalPeer::set_addresses`].

mod admit;
mod batch;
mod bootstrap;
mod crash_detector;
mod crash_hints;
mod dial;
mod exchange;
mod files;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod grpc;
mod handshake;
mod join;
mod link;
mod local;
mod other_cluster;
mod progress;
mod rejection;
mod round_trip;
mod secret_mismatch;
mod service;
mod sessions;
mod tls_info;
mod traced;
pub mod transport;
mod wire;

pub use self::admit::{AdmissionHandler, AdmissionResult};
pub use self::bootstrap::form;
pub use self::grpc::{PeerTransport, SentBytes};
pub use self::handshake::{PeerIdentity, Secret};
pub use self::join::{JoinInfo, JoinResult, join, leads_here, older_node_at};
pub use self::local::{Addresses, LocalPeer, set_plaintext_secrets};
pub use self::other_cluster::{cluster_conflict, next_survivor};
pub use self::progress::{Progress, TransferStatus};
pub use self::rejection::{PeerRejection, Reason};
pub use self::secret_mismatch::peers_with_other_secrets;
pub use self::service::{PeerServer, PeerService, serve_direct_from};
pub use self::tls_info::TlsInfo;
use self::transport::IN_FLIGHT_BYTES_MAX;
pub use self::transport::RequestHandler;
pub use self::wire::{GREETING, Io};

/// Maximum size of a message on the wire: the in-flight limit plus framing overhead.
const MESSAGE_BYTES_MAX: usize = IN_FLIGHT_BYTES_MAX + (1 << 20);

/// Maximum size of a handshake message. Each cluster member takes less than 100 bytes.
const HANDSHAKE_BYTES_MAX: usize = 128 << 10;

/// The metadata key of a stream's token.
const TOKEN_HEADER: &str = "kvstore-peer-token-bin";

#[cfg(test)]
mod tests;
