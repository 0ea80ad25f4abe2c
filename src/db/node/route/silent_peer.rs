//! Ends the wait for a forwarded request whose node has gone silent.
//!
//! A frozen or partitioned node closes no connection, so its requests would otherwise wait for
//! several election timeouts, and forwarded writes would hold all of the route's slots meanwhile.
//! A node that still responds to pings keeps its requests, because a former leader finishes its
//! replies after a transfer, and an abandoned write without a request id has an unknown outcome.

use std::time::Duration;

use bytes::Bytes;
use kvstore_net::peers::transport::Lane;
use tokio::time::sleep;

use super::{ActiveRoute, ShardRoute, Target};
use crate::injected_bugs::{self, Bug};
use crate::raft::delivery::TRANSFER_MAX;
use crate::raft::replica::RETRY_PAUSE;
use crate::raft::types::NodeName;

/// A request pings its node this often in an election timeout.
const PINGS_PER_TIMEOUT: u32 = 4;

impl ShardRoute {
    /// Waits until `node` is silent and another node leads the shard.
    pub(crate) async fn until_replaced(&self, node: &NodeName) {
        let active = self.active().ok().filter(|_| !injected_bugs::is(Bug::AwaitedSilentNode));
        let Some(active) = active else { return std::future::pending().await };

        let interval = active.settings.election_timeout / PINGS_PER_TIMEOUT;
        if !self.has_overdue_leader() {
            sleep(interval).await;
        }
        // Boxed, because most requests end before the first ping.
        Box::pin(self.ping_until_replaced(active, node, interval)).await;
        tracing::debug!(group = %self.id, %node, "abandoning a request to a silent node");
    }

    async fn ping_until_replaced(&self, active: &ActiveRoute, node: &NodeName, interval: Duration) {
        loop {
            // A failed ping is no response, because the request may hang on another connection.
            let responds = async {
                let transport = &active.settings.transport;
                while transport.call(node, Lane::Control, Bytes::new(), TRANSFER_MAX).await.is_err()
                {
                    sleep(interval).await;
                }
            };
            let replaced = async {
                // Missing heartbeats have already shown the silence, so the ping needs no head start.
                if !self.has_overdue_leader() {
                    sleep(active.settings.election_timeout / 2 + self.round_trip_allowance()).await;
                }
                self.until_other_leader(active, node, interval).await;
            };

            tokio::select! {
                biased;
                () = responds => sleep(interval).await,
                () = replaced => return,
            }
        }
    }

    fn has_overdue_leader(&self) -> bool {
        self.local_replica.load().as_ref().is_some_and(|replica| replica.is_leader_overdue())
    }

    async fn until_other_leader(&self, active: &ActiveRoute, node: &NodeName, interval: Duration) {
        loop {
            match self.target(active) {
                Ok(Target::Here(_)) => return,
                Ok(Target::There(leader)) if leader != *node => return,
                _ => {}
            }

            // Without a replica, this node learns of an election only by asking.
            if self.local_replica.load().is_none()
                && let Some(leader) = self.find_leader(interval + self.round_trip_allowance()).await
                && leader != *node
            {
                active.leader_hint.lock().has_led(&leader);
                return;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
