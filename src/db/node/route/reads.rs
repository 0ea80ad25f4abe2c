//! Routes a read to the local replica or to another node. Forwarded requests and responses are
//! opaque bytes here, because higher layers define their format.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvstore_core::error::Result;
use kvstore_core::telemetry::traces::{TraceContext, current};
use kvstore_net::peers::transport::{Failure, Lane};
use kvstore_storage::engine::StorageEngine;

use super::{ActiveRoute, ShardRoute};
use crate::injected_bugs::{self, Bug};
use crate::raft::delivery::PeerLane;
use crate::raft::health::LinkFault;
use crate::raft::message::{Envelope, Rejection, Reply, Request};
use crate::raft::replica::{Leader, Replica, Settings};
use crate::raft::types::{GroupId, NodeName};

/// How long the first attempt of a forwarded read waits for a response, in election timeouts. A
/// partitioned leader is replaced within two election timeouts.
const ASK_TIMEOUTS: u32 = 2;

/// How often a long wait for a node checks whether the node has become degraded.
const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl ShardRoute {
    /// True if this node has recently had many concurrent reads, on any shards.
    pub(crate) fn has_many_reads(&self) -> bool {
        self.read_scheduler.get().is_some_and(|scheduler| scheduler.is_busy())
    }

    /// The settings of this node, once it has joined its cluster.
    pub(crate) fn node_settings(&self) -> Option<&Settings> {
        Some(&self.active.get()?.settings)
    }

    /// Fast path: reads from the local replica if it is standalone, which needs no other node. The
    /// replica's `Arc` is not cloned, to avoid contention on its reference count.
    #[inline]
    pub fn with_replica_alone<T>(
        &self,
        read: impl FnOnce(&Replica, &dyn StorageEngine) -> T,
    ) -> Option<T> {
        let replica = self.local_replica.load();
        let replica = replica.as_deref().filter(|replica| !replica.state().is_closed())?;
        Some(read(replica, replica.standalone_engine()?))
    }

    /// Returns the local replica, if it may serve this read. `stale` means that the read need not
    /// be linearizable.
    pub fn reader(&self, stale: bool) -> Option<Arc<Replica>> {
        self.local_replica().filter(|replica| replica.may_read(stale))
    }

    /// Returns the leader's node, if the local replica is a follower that knows its leader.
    pub fn leader_elsewhere(&self) -> Option<NodeName> {
        match self.local_replica()?.leader()? {
            Leader::There(_, node) => Some(node),
            Leader::Here => None,
        }
    }

    /// Returns the other nodes that host the shard, in the order in which to try them. The leader
    /// comes first, if known, and degraded nodes come last. The rest are rotated by shard id to spread
    /// the load.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has joined its cluster; NO_QUORUM if the local replica has
    /// detected that there is no quorum.
    pub fn holders(&self) -> Result<Vec<NodeName>> {
        let active = self.active()?;
        self.check_majority()?;

        let mut holders = self.others(active);
        if !holders.is_empty() {
            let first = self.id.0 as usize % holders.len();
            holders.rotate_left(first);
        }

        let believed = self.leader_elsewhere();
        let leader = active.leader_hint.lock().leader(believed.as_ref());
        if let Some(leader) = leader {
            holders.retain(|node| *node != leader);
            holders.insert(0, leader);
        }

        holders.sort_by_cached_key(|node| (self.avoids(node), self.has_link_fault(node)));
        Ok(holders)
    }

    /// Returns true if the link to the peer `node` is slow or severed.
    pub(crate) fn has_link_fault(&self, node: &NodeName) -> bool {
        self.health.get().is_some_and(|table| table.link_fault(node).is_some())
    }

    /// Records that `node` does not serve the shard. `hint` is the leader that it named, if any.
    pub fn is_not_served_by(&self, node: &NodeName, hint: Option<NodeName>) {
        if let Ok(active) = self.active() {
            self.not_leading(active, node, hint);
        }
    }

    /// Returns how long to wait for a node's response before trying another node.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has joined its cluster.
    pub fn ask_timeout(&self) -> Result<Duration> {
        Ok(self.active()?.settings.election_timeout * ASK_TIMEOUTS)
    }

    /// Sends a request to `node`, which responds from its own replicas only. The request may cover
    /// other shards as well.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has joined its cluster. The future fails if there is no
    /// response.
    pub fn ask(
        &self,
        node: &NodeName,
        question: Bytes,
        limit: Duration,
    ) -> Result<impl Future<Output = Result<Bytes, Failure>> + Send + use<>> {
        let ActiveRoute { settings, .. } = &**self.active()?;
        let (message, traced) = encode_ask(settings, question);
        let reply = settings.transport.call_for(node, message, traced, limit);
        Ok(async move { decode_reply(&reply.await?) })
    }

    /// Returns the lane that carries the requests of [`Self::ask`] to `node`.
    pub(crate) fn lane_to<'a>(&'a self, node: &'a NodeName) -> Result<PeerLane<'a>> {
        Ok(PeerLane { transport: &*self.active()?.settings.transport, node, lane: Lane::Callers })
    }

    /// Returns the time to add to the timeout of a request to the most distant peer.
    pub(crate) fn round_trip_allowance(&self) -> Duration {
        self.health.get().map_or(Duration::ZERO, |table| table.round_trip_allowance())
    }

    /// Like [`Self::ask`], but shares a socket write with this node's other reads. Not for long
    /// polls, because the response times determine the interval between rounds.
    pub(crate) async fn ask_batched(
        &self,
        node: &NodeName,
        request: Bytes,
        limit: Duration,
    ) -> Result<Result<Bytes, Failure>> {
        let scheduler = self.read_scheduler.get();
        let _counted = scheduler.map(|it| it.count_read());
        let Some(scheduler) = scheduler.filter(|it| it.is_enabled() || it.is_busy()) else {
            return Ok(self.ask(node, request, limit)?.await);
        };

        let (message, traced) = encode_ask(&self.active()?.settings, request);
        let reply = scheduler.forward(node, message, traced, limit).await;
        Ok(reply.and_then(|reply| decode_reply(&reply)))
    }

    /// Returns true if `node`, which may be this node, is degraded or behind a severed link, and
    /// should therefore get only the work that no other node can do.
    pub fn avoids(&self, node: &NodeName) -> bool {
        let Some(table) = self.health.get() else { return false };
        let is_impaired = if self.node_settings().is_some_and(|settings| settings.node == *node) {
            table.degradation().is_some()
        } else {
            table.is_peer_degraded(node) || table.link_fault(node) == Some(LinkFault::Severed)
        };
        is_impaired && !injected_bugs::is(Bug::DegradedNodeInUse)
    }

    /// Waits until [`Self::avoids`] is true for `node`.
    pub async fn until_avoided(&self, node: &NodeName) {
        while !self.avoids(node) {
            tokio::time::sleep(HEALTH_POLL_INTERVAL).await;
        }
    }

    /// Like [`ShardRoute::ask`], for a small response that `node` has in memory. Uses the control lane,
    /// which is already connected and has no backlog of client requests.
    pub fn ask_control(
        &self,
        node: &NodeName,
        request: Bytes,
        limit: Duration,
    ) -> Result<impl Future<Output = Result<Bytes, Failure>> + Send + use<>> {
        let ActiveRoute { settings, .. } = &**self.active()?;
        let (message, _) = encode_ask(settings, request);
        let reply = settings.transport.call(node, Lane::Control, message, limit);
        Ok(async move { decode_reply(&reply.await?) })
    }
}

/// Returns the message for `request`, and the current trace context.
fn encode_ask(settings: &Settings, request: Bytes) -> (Bytes, Bytes) {
    let message = Request::Ask(request).encode(&Envelope::of_caller(settings.cluster, GroupId(0)));
    (message, TraceContext::write(current::traced().as_deref().into_iter()))
}

fn decode_reply(reply: &Bytes) -> Result<Bytes, Failure> {
    match Reply::decode(reply) {
        Some(Reply::Told(answer)) => Ok(answer),
        Some(Reply::Refused(Rejection::NotHere(why))) => Err(Failure::Unreachable(why)),
        other => Err(Failure::Lost(format!("unexpected reply {other:?}"))),
    }
}
