//! Rebuilds the replicas that a full disk keeps from catching up.
//!
//! Entries apply in order, so a follower without space for a put cannot apply the deletes that
//! would free its disk. It may have no space for a snapshot beside its old data either. Once the
//! leaders' current data would fit in place of the old data, the node retires such a replica, and
//! the cluster copies it again.
//!
//! # Format
//!
//! A size request is the byte [`AskKind::ReplicaSize`] in an envelope that names the group. The
//! response is the replica's size as a varint, or empty if the node does not lead the group.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvstore_core::cluster::ClusterState;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_net::peers::transport::Lane;
use kvstore_storage::util::coding::{Cursor, put_varint};
use tokio::time::sleep;

use super::Host;
use super::check::ReplicaStatus;
use crate::node::check::runs::Checker;
use crate::raft::Replica;
use crate::raft::ask::AskKind;
use crate::raft::blocking::blocking;
use crate::raft::message::{Envelope, Reply, Request};
use crate::raft::replica::Leader;
use crate::raft::types::GroupId;

/// The entire payload of a size request.
pub(super) const SIZE_REQUEST: &[u8] = &[AskKind::ReplicaSize as u8];

/// Interval between checks. A replica must be blocked in two consecutive checks, because garbage
/// collection often frees enough space.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The delay after a failed attempt, which makes the other replicas read all of their data.
const RETRY_DELAY: Duration = Duration::from_mins(1);

/// Rebuilds the replicas that a full disk has blocked.
pub(super) struct SpaceRecovery {
    host: Arc<Host>,
    checker: Arc<Checker>,
}

impl SpaceRecovery {
    pub(super) fn new(host: &Arc<Host>, checker: &Arc<Checker>) -> Arc<Self> {
        Arc::new(Self { host: Arc::clone(host), checker: Arc::clone(checker) })
    }

    /// Rebuilds blocked replicas, one at a time, until the task is cancelled.
    pub(super) async fn recover_blocked_replicas(self: Arc<Self>) {
        let mut was_blocked = false;
        loop {
            sleep(POLL_INTERVAL).await;
            let Some(state) = self.host.meta.state() else { continue };
            let mut blocked = self.host.replicas();
            blocked.retain(|it| it.is_blocked_by_space() && it.voters().contains(&it.id()));
            if !std::mem::replace(&mut was_blocked, !blocked.is_empty()) {
                continue;
            }

            if let Some(replica) = self.choose_rebuild(blocked).await
                && let Err(error) = self.rebuild(&state, replica).await
            {
                tracing::warn!(%error, "cannot rebuild a replica that has no space to catch up");
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Returns the replica whose rebuild frees the most space, provided that rebuilding all of
    /// `blocked` would restore the reserve.
    async fn choose_rebuild(&self, blocked: Vec<Arc<Replica>>) -> Option<Arc<Replica>> {
        let mut gains = Vec::new();
        for replica in blocked {
            let current = self.size_on_leader(&replica).await?;
            gains.push((i128::from(size(&replica)) - i128::from(current), replica));
        }

        let total: i128 = gains.iter().map(|(gain, _)| gain).sum();
        let (_, replica) = gains.into_iter().max_by_key(|(gain, _)| *gain)?;
        self.host.settings.room.restores_reserve(total).then_some(replica)
    }

    async fn size_on_leader(&self, replica: &Replica) -> Option<u64> {
        let Leader::There(_, leader) = replica.leader()? else { return None };
        let settings = &self.host.settings;
        let envelope = Envelope::of_caller(settings.cluster, replica.group());
        let request = Request::Ask(Bytes::from_static(SIZE_REQUEST)).encode(&envelope);

        let reply = settings.transport.call(&leader, Lane::Callers, request, settings.patience());
        let Reply::Told(size) = Reply::decode(&reply.await.ok()?)? else { return None };
        Cursor::new(&size).varint()
    }

    /// Responds to a size request for `group`.
    pub(super) fn respond_with_size(&self, group: GroupId) -> Bytes {
        let mut response = Vec::new();
        if let Some(leader) = self.host.replica(group).filter(|replica| replica.is_leader()) {
            put_varint(&mut response, size(&leader));
        }
        response.into()
    }

    /// Retires `replica`, after verifying that all other voters are intact.
    async fn rebuild(&self, state: &ClusterState, replica: Arc<Replica>) -> Result<()> {
        let shard = ShardId(replica.group().0);
        let peers = self.checker.verify_other_voters(state, replica.group()).await?;
        if let Some(peer) = peers.iter().find(|peer| peer.status != ReplicaStatus::Ok) {
            let status = peer.status.as_str();
            let message = format!("{shard}: the replica on {} is {status}", peer.node);
            return Err(Error::new(Reason::FailedPrecondition, message));
        }

        if replica.is_blocked_by_space() {
            self.host.meta.change(|state| state.renew_replica(shard, replica.id())).await?;
            tracing::warn!(
                "{shard}: no disk space to catch up; erasing the local replica to copy it again"
            );
        }
        Ok(())
    }
}

fn size(replica: &Replica) -> u64 {
    blocking(|| replica.state().engine().status().disk_bytes)
}
