//! Sends messages to other nodes and receives theirs. Simulations replace this with a network of
//! their own.
//!
//! Replicas send through a [`Transport`]. A [`Receiver`] takes what arrives at a node. Both use
//! bytes (`raft/message.rs`) and names of nodes. A transport finds the address of a node, and both
//! sides prove who they are. It does not look into messages.
//!
//! # Contract
//!
//! * Messages of one [`Lane`] to one node reach [`Receiver::receive`] in the order of the calls,
//!   unless one of them fails. The future of each message is polled before the next one's is made.
//!   Replies may come in any order.
//! * A lost message ends in an error. A message may arrive although the sender got an error. It is
//!   never delivered twice.
//! * [`Failure::Unreachable`] means that the message certainly did not arrive. [`Failure::Lost`]
//!   means that nobody knows.
//! * At most [`IN_FLIGHT_BYTES_MAX`] to one node on one lane wait for their reply. Above that
//!   `call` waits, within its timeout.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::cluster::NodeName;
pub use crate::compat::transport::*;
use crate::progress::Progress;

/// Most bytes of requests to one node on one lane that wait for their reply.
pub const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;

/// Messages of one lane do not wait for those of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Lane {
    /// Entries of the log.
    Entries,
    /// Heartbeats, votes, reads, transfers. They are small, and a late one causes an election.
    Control,
    /// Requests of another node's callers.
    Callers,
}

/// The reason for which there is no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The node cannot be reached, or refuses this one: certainly not delivered.
    #[error("{0}")]
    Unreachable(String),
    /// The connection broke or time was up before the reply came: may have been delivered.
    #[error("{0}")]
    Lost(String),
}

/// Sends to other nodes. Can be called from any thread at any time.
pub trait Transport: Send + Sync + 'static {
    /// Sends `message` to `node` and waits at most `timeout` for the reply. Messages of a lane keep
    /// the order of the calls, whenever their futures are polled.
    fn call(
        &self,
        node: &NodeName,
        lane: Lane,
        message: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failure>>;

    /// As [`Self::call`], for callers of this node. `traced` names those of their calls that are
    /// traced, so that the other node can add its part ([`traces`](crate::telemetry::traces)).
    fn call_for(
        &self,
        node: &NodeName,
        message: Bytes,
        _traced: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        self.call(node, Lane::Callers, message, timeout)
    }

    /// False if the last attempt to reach `node` has failed. The call is cheap, and may begin an
    /// attempt.
    fn reaches(&self, _node: &NodeName) -> bool {
        true
    }

    /// Sends `header`, then the files in `directory`, which is flat, and waits for the receiver's
    /// reply.
    ///
    /// It goes on where an earlier attempt with the same header stopped, if the receiver still has
    /// its files. `progress` counts the bytes. Dropping the future ends the transfer.
    fn send_files(
        &self,
        node: &NodeName,
        header: Bytes,
        directory: PathBuf,
        progress: Arc<Progress>,
    ) -> BoxFuture<'static, Result<Bytes, Failure>>;
}

/// Answers questions of other nodes. Only the layers above understand them.
pub trait RequestHandler: Send + Sync + 'static {
    /// Answers `from`, whose name is proven. It must not ask another node: a question goes one hop.
    fn answer(&self, from: &NodeName, question: Bytes) -> BoxFuture<'static, Bytes>;
}

/// Takes the messages and files of other nodes. The name `from` is proven.
pub trait Receiver: Send + Sync + 'static {
    /// Handles a message and returns the bytes of the reply.
    fn receive(&self, from: &NodeName, message: Bytes) -> BoxFuture<'static, Bytes>;

    /// The directory for the files that `header` announces; `Err` is the reply that refuses them.
    /// It may hold files of an earlier attempt. Each header has one transfer at a time.
    fn staging(&self, from: &NodeName, header: &Bytes) -> Result<PathBuf, Bytes>;

    /// Takes the files of `header` in `directory`, which are checked and synced. Returns the bytes
    /// of the reply. The receiver removes the directory.
    fn received_files(
        &self,
        from: &NodeName,
        header: Bytes,
        directory: PathBuf,
    ) -> BoxFuture<'static, Bytes>;
}
