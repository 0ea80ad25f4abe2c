//! The way of a read to a replica: the local one, or that of a node that is asked. The layers above
//! know the questions and answers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{ActiveRoute, ShardRoute};
use crate::error::Result;
use crate::peers::transport::Failure;
use crate::raft::message::{Envelope, Rejection, Reply, Request};
use crate::raft::replica::{Leader, Replica};
use crate::raft::types::{GroupId, NodeName};
use crate::storage::StorageEngine;
use crate::telemetry::traces::{TraceContext, current};

/// Time for the first answer of a node, in election timeouts. A leader that was cut off has a
/// successor within two.
const ASK_TIMEOUTS: u32 = 2;

impl ShardRoute {
    /// Reads with the local replica, if that is alone in its group. No other node has to be asked
    /// then. The replica is not held on to, which other threads would notice.
    #[inline]
    pub fn with_replica_alone<T>(
        &self,
        read: impl FnOnce(&Replica, &dyn StorageEngine) -> T,
    ) -> Option<T> {
        let replica = self.local_replica.load();
        let replica = replica.as_deref().filter(|replica| !replica.state().is_closed())?;
        Some(read(replica, replica.engine_alone()?))
    }

    /// The local replica, if it may serve this read. `stale`: the read need not be fresh.
    pub fn reader(&self, stale: bool) -> Option<Arc<Replica>> {
        self.local_replica().filter(|replica| replica.may_read(stale))
    }

    /// The node that leads, if the local replica knows it and does not lead.
    pub fn leader_elsewhere(&self) -> Option<NodeName> {
        match self.local_replica()?.leader()? {
            Leader::There(_, node) => Some(node),
            Leader::Here => None,
        }
    }

    /// The other nodes that hold the shard, in the order in which to ask them: the leader first, if
    /// it is known. The rest begin with another node for each shard.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has met its cluster; NO_QUORUM if the local replica knows that
    /// no node can answer.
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
        Ok(holders)
    }

    /// Notes that `node` does not serve the shard; it may name the leader in `hint`.
    pub fn is_not_served_by(&self, node: &NodeName, hint: Option<NodeName>) {
        if let Ok(active) = self.active() {
            self.not_leading(active, node, hint);
        }
    }

    /// Time for a node's answer before another one is asked.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has met its cluster.
    pub fn ask_timeout(&self) -> Result<Duration> {
        Ok(self.active()?.settings.election_timeout * ASK_TIMEOUTS)
    }

    /// Asks another node, which answers from its own replicas only. The question may be about other
    /// shards as well.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has met its cluster. The future fails if there is no answer.
    pub fn ask(
        &self,
        node: &NodeName,
        question: Bytes,
        limit: Duration,
    ) -> Result<impl Future<Output = Result<Bytes, Failure>> + Send + use<>> {
        let ActiveRoute { settings, .. } = &**self.active()?;
        let envelope = Envelope::of_caller(settings.cluster, GroupId(0));
        let message = Request::Ask(question).encode(&envelope);
        let traced = TraceContext::write(current::traced().as_deref().into_iter());
        let reply = settings.transport.call_for(node, message, traced, limit);
        Ok(async move {
            match Reply::decode(&reply.await?) {
                Some(Reply::Told(answer)) => Ok(answer),
                Some(Reply::Refused(Rejection::NotHere(why))) => Err(Failure::Unreachable(why)),
                other => Err(Failure::Lost(format!("unexpected reply {other:?}"))),
            }
        })
    }
}
