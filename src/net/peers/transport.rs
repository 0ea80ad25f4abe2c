//! The traits for sending messages to other nodes and receiving theirs. Simulation tests implement
//! them with a simulated network.
//!
//! Replicas send through a [`Transport`], and a [`Receiver`] handles incoming messages.
//! Messages are opaque bytes, encoded by the Raft layer, and are addressed by node name. The
//! transport resolves addresses and authenticates both sides.
//!
//! # Contract
//!
//! * Messages on one [`Lane`] to one node reach [`Receiver::receive`] in call order, unless one
//!   of them fails. Each message's future is polled before the next message's future is
//!   created. Replies may arrive in any order.
//! * Delivery is at most once. A lost message results in an error, but a message may also have
//!   been delivered although the sender got an error.
//! * [`Failure::Unreachable`] means that the message was definitely not delivered.
//!   [`Failure::Lost`] means that the outcome is unknown.
//! * At most [`IN_FLIGHT_BYTES_MAX`] bytes per node and lane can be awaiting replies. Beyond
//!   that, `call` waits for capacity, up to its timeout.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kvstore_core::cluster::NodeName;

pub use crate::peers::crash_hints::CrashHints;
use crate::peers::progress::Progress;

/// Maximum total size of the requests awaiting replies, per node and lane (traffic class).
pub const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;

/// An independent ordered channel to a peer. Separate lanes avoid head-of-line blocking between
/// traffic classes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Lane {
    /// Raft log entries.
    Entries,
    /// Heartbeats, votes, reads and leadership transfers. These are small and latency-sensitive,
    /// because a delay can cause an election.
    Control,
    /// Client requests forwarded to another node.
    Callers,
}

/// Why a call got no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The node is unreachable or rejected this node. The message was definitely not delivered.
    #[error("{0}")]
    Unreachable(String),
    /// The connection broke or the call timed out. The message may have been delivered.
    #[error("{0}")]
    Lost(String),
}

/// Sends messages to other nodes. May be called from any thread at any time.
pub trait Transport: Send + Sync + 'static {
    /// Sends `message` to `node` and waits up to `timeout` for the reply. Messages on a lane are
    /// sent in call order, regardless of when their futures are polled.
    fn call(
        &self,
        node: &NodeName,
        lane: Lane,
        message: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failure>>;

    /// Like [`Self::call`], for forwarding client requests. `traced` holds the trace contexts of
    /// the traced requests, so that the remote node can add its spans
    /// ([`traces`](kvstore_core::telemetry::traces)).
    fn call_for(
        &self,
        node: &NodeName,
        message: Bytes,
        _traced: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        self.call(node, Lane::Callers, message, timeout)
    }

    /// False if the last attempt to connect to `node` failed. This is cheap, and may start a new
    /// attempt.
    fn reaches(&self, _node: &NodeName) -> bool {
        true
    }

    /// Returns the peers whose process appears to have exited. The transport keeps the set current,
    /// even while no calls are made.
    fn crash_hints(&self) -> CrashHints {
        CrashHints::default()
    }

    /// Returns how many milliseconds the wall clock of each connected peer is ahead of this node's.
    fn clock_offsets_ms(&self) -> Vec<i64> {
        Vec::new()
    }

    /// Returns the total size of the calls to `node` that were answered, including their replies.
    fn delivered_bytes(&self, _node: &NodeName) -> u64 {
        0
    }

    /// Sends `header` and the files in `directory`, which must have no subdirectories, and waits
    /// for the receiver's reply.
    ///
    /// Resumes an earlier attempt with the same header if the receiver still has its files.
    /// `progress` counts the bytes. Dropping the future cancels the transfer.
    fn send_files(
        &self,
        node: &NodeName,
        header: Bytes,
        directory: PathBuf,
        progress: Arc<Progress>,
    ) -> BoxFuture<'static, Result<Bytes, Failure>>;
}

/// Handles requests from other nodes. The transport treats the requests and responses as opaque
/// bytes.
pub trait RequestHandler: Send + Sync + 'static {
    /// Handles a request from the authenticated node `from`. The handler must not send requests to
    /// other nodes, because a request may travel only one hop.
    fn answer(&self, from: &NodeName, question: Bytes) -> BoxFuture<'static, Bytes>;
}

/// Handles messages and files from other nodes. The sender `from` is always authenticated.
pub trait Receiver: Send + Sync + 'static {
    /// Handles a message and returns the bytes of the reply.
    fn receive(&self, from: &NodeName, message: Bytes) -> BoxFuture<'static, Bytes>;

    /// Returns the staging directory for the files announced by `header`, or `Err` with a reply
    /// that rejects them. The directory may contain files from an earlier attempt. Only one
    /// transfer per header runs at a time.
    fn staging(&self, from: &NodeName, header: &Bytes) -> Result<PathBuf, Bytes>;

    /// Checks that the staging directory has space for files of the given total size, before any of
    /// them is sent. Returns `Err` with a reply that rejects them.
    fn admit_files(&self, _header: &Bytes, _directory: &Path, _bytes: u64) -> Result<(), Bytes> {
        Ok(())
    }

    /// Handles a completed transfer, whose files in `directory` are verified and synced, and
    /// returns the encoded reply. The receiver is responsible for removing the directory.
    fn received_files(
        &self,
        from: &NodeName,
        header: Bytes,
        directory: PathBuf,
    ) -> BoxFuture<'static, Bytes>;
}
