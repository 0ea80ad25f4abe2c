//! Timeouts for peer calls of variable size, which distinguish a slow link from a silent peer.
//!
//! A lane delivers in order, and every release answers an empty message immediately. When a reply is
//! overdue, the sender therefore sends an empty **marker** on the same lane. Until the marker
//! returns, the request or its reply may still be in transit, and a retry would only queue a second
//! copy behind the first.
//!
//! The wait for a marker ends if the lane stops making progress, because the transport closes a
//! connection on which no bytes arrive. It also ends if the peer does not answer on the control lane.

use std::time::Duration;

use bytes::Bytes;
use kvstore_net::peers::transport::{Failure, Lane, Transport};
use tokio::time::{sleep, timeout};

use super::types::NodeName;
use crate::injected_bugs::{self, Bug};

/// The transport's timeout for a call that [`PeerLane::reply`] supervises. It is only a last resort,
/// and lets a full lane drain at 150 kbit/s.
pub(crate) const TRANSFER_MAX: Duration = Duration::from_mins(30);

/// One lane to one peer.
pub(crate) struct PeerLane<'a> {
    pub(crate) transport: &'a dyn Transport,
    pub(crate) node: &'a NodeName,
    pub(crate) lane: Lane,
}

impl PeerLane<'_> {
    /// Waits for a `call` on this lane in rounds. A round lasts for `limit`, and then until
    /// everything that is in transit has arrived. `should_continue` gets the number of completed
    /// rounds. Only from the second round on does the peer certainly have all of `limit` to respond.
    pub(crate) async fn reply<T>(
        self,
        mut call: impl Future<Output = T> + Unpin,
        limit: Duration,
        should_continue: impl Fn(u32) -> bool,
    ) -> Result<T, Failure> {
        for round in 1.. {
            if let Ok(reply) = timeout(limit, &mut call).await {
                return Ok(reply);
            }
            if injected_bugs::is(Bug::FixedTransferTimeout) {
                break;
            }

            tokio::select! {
                biased;
                reply = &mut call => return Ok(reply),
                // Even if the marker was not sent, the request may have been delivered.
                flushed = Box::pin(self.flush(limit)) => {
                    flushed.map_err(|failure| Failure::Lost(failure.to_string()))?;
                }
            }
            if !should_continue(round) {
                break;
            }
        }
        Err(Failure::Lost(format!("node {}: no reply within {limit:?}", self.node)))
    }

    /// Waits until the lane's earlier requests, and the replies that they already have, have arrived.
    async fn flush(&self, limit: Duration) -> Result<(), Failure> {
        let marker = self.transport.call(self.node, self.lane, Bytes::new(), TRANSFER_MAX);
        let ping_until_silent = async {
            loop {
                self.transport.call(self.node, Lane::Control, Bytes::new(), limit).await?;
                sleep(limit).await;
            }
        };

        tokio::select! {
            biased;
            reply = marker => reply.map(drop),
            failure = ping_until_silent => failure,
        }
    }
}
