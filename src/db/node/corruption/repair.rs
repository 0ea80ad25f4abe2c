//! Retires this node's corrupt replicas, but only when an intact replica can replace them.
//!
//! A corrupt replica may have the only readable copy of a block, because other replicas can have
//! corruption that no read has detected yet. A repair therefore has three steps:
//!
//! 1. The other voters hash their state and verify their checksums (`node/check`).
//! 2. Leadership moves to an intact voter, because a new replica is copied from the leader.
//! 3. The replica is retired, unless the group needs its vote for a quorum.
//!
//! One intact voter is enough, so a group with several corrupt replicas replaces them in turn.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kvstore_core::cluster::{ClusterState, TransitionError};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use tokio::time::{Instant, sleep};

use super::{CorruptReplica, RESTART_DELAY, RESTORE};
use crate::injected_bugs::{self, Bug};
use crate::node::Node;
use crate::node::check::{ReplicaReport, ReplicaStatus};
use crate::node::replicas::disk;
use crate::raft::blocking::blocking;
use crate::raft::types::{GroupId, ReplicaId};

/// Interval between repair rounds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The delay after a failed attempt doubles up to this limit, because an attempt makes the other
/// replicas read all of their data.
const BACKOFF_MAX: Duration = Duration::from_mins(10);

/// Maximum number of groups in one round. It is below a node's limit on concurrent checks.
const GROUPS_MAX: usize = 4;

/// The status message for a corrupt replica whose group needs its vote.
const AWAITS_QUORUM: &str = "the replica is kept until the other replicas form a quorum without it";

/// The delay before a group's next attempt.
struct Backoff {
    delay: Duration,
    until: Instant,
}

/// The next step for a corrupt replica.
enum Repair {
    Retire(CorruptReplica),
    /// The replica leads, so a lagging or new replica cannot get an intact snapshot.
    TransferLeadership,
}

impl Node {
    /// Repairs corrupt replicas until the task is cancelled.
    pub(in crate::node) async fn repair_corrupt_replicas(self: Arc<Self>) {
        let mut backoffs = BTreeMap::<GroupId, Backoff>::new();
        loop {
            sleep(POLL_INTERVAL).await;
            let Some(state) = self.meta.state().filter(|it| it.members.len() > 1) else { continue };

            let mut repairs = self.plan_repairs(&state);
            backoffs.retain(|group, _| repairs.contains_key(group));
            repairs
                .retain(|group, _| backoffs.get(group).is_none_or(|it| it.until <= Instant::now()));

            let mut attempts = Vec::new();
            for (group, repair) in repairs.iter().take(GROUPS_MAX) {
                attempts.push(self.repair(&state, *group, repair));
            }
            let results = join_all(attempts).await;

            for (group, result) in repairs.keys().zip(results) {
                let previous = backoffs.remove(group);
                if let Err(error) = result {
                    self.report_obstacle(*group, error.message());
                    let delay = previous.map_or(POLL_INTERVAL, |it| BACKOFF_MAX.min(it.delay * 2));
                    backoffs.insert(*group, Backoff { delay, until: Instant::now() + delay });
                }
            }
        }
    }

    /// Returns the repairs that can succeed as far as this node knows without any I/O.
    fn plan_repairs(&self, state: &ClusterState) -> BTreeMap<GroupId, Repair> {
        let mut repairs = BTreeMap::new();
        for replica in self.replicas() {
            let shard = state.shard(ShardId(replica.group().0));
            let is_replacing = shard.is_some_and(|shard| !shard.void.is_empty());
            let blocks_copy = is_replacing && self.has_known_corruption(&replica)
                || replica.state().suspicion.is_confirmed();
            if blocks_copy && replica.is_leader() {
                repairs.insert(replica.group(), Repair::TransferLeadership);
            }
        }

        let corrupt_replicas = self.corrupt_replicas.lock().clone();
        for (group, corrupt) in corrupt_replicas {
            if self.may_retire(state, group, &corrupt) {
                repairs.insert(group, Repair::Retire(corrupt));
            }
        }
        repairs
    }

    /// Returns true if the replica is not retired yet, and a quorum of other voters is reachable.
    fn may_retire(&self, state: &ClusterState, group: GroupId, corrupt: &CorruptReplica) -> bool {
        let voters: Vec<_> = if group == GroupId::META {
            if corrupt.restart_at.is_some() {
                return false;
            }
            self.replica(group).iter().flat_map(|meta| meta.voter_nodes()).collect()
        } else {
            let shard = ShardId(group.0);
            if state.replica_on(shard, self.name()) != Some(corrupt.replica) {
                return false;
            }
            if let Err(TransitionError(reason)) =
                state.clone().renew_replica(shard, corrupt.replica)
            {
                self.report_obstacle(group, &format!("{reason}: {RESTORE}"));
                return false;
            }
            state.shard(shard).iter().flat_map(|it| it.voters.values().cloned()).collect()
        };

        let others = voters.iter().filter(|node| *node != self.name());
        2 * others.filter(|node| self.settings.transport.reaches(node)).count() > voters.len()
    }

    async fn repair(&self, state: &ClusterState, group: GroupId, repair: &Repair) -> Result<()> {
        let shard = ShardId(group.0);
        if let Repair::Retire(corrupt) = repair
            && injected_bugs::is(Bug::UnverifiedSource)
        {
            return self.meta.change(|state| state.renew_replica(shard, corrupt.replica)).await;
        }

        let peers = self.verify_other_voters(state, group).await?;
        let source = self.lead_from_intact_replica(group, &peers).await?;
        let Repair::Retire(corrupt) = repair else { return Ok(()) };
        if group == GroupId::META {
            return self.retire_meta(corrupt.replica, &peers);
        }

        let running: BTreeSet<_> =
            peers.iter().filter(|peer| peer.is_running).map(|peer| peer.replica).collect();
        let retire = |state: &mut ClusterState| {
            // Check against the latest state, because other nodes retire replicas concurrently.
            let Some(current) = state.shard(shard) else { return Ok(()) };
            let votes =
                |id: &ReplicaId| current.voters.contains_key(id) && !current.void.contains(id);
            let remaining = running.iter().filter(|id| votes(id)).count();
            if !votes(&source) || corrupt.runs && 2 * remaining <= current.voters.len() {
                return Err(TransitionError(AWAITS_QUORUM.to_owned()));
            }
            state.renew_replica(shard, corrupt.replica)
        };
        self.meta.change(retire).await?;

        tracing::info!("{shard}: the cluster will create a new replica on this node");
        Ok(())
    }

    /// Makes one of the intact `peers` the leader, and returns that replica.
    async fn lead_from_intact_replica(
        &self,
        group: GroupId,
        peers: &[ReplicaReport],
    ) -> Result<ReplicaId> {
        let route = self.route(group).expect("every local replica has a route");
        let leader = route.holders()?.into_iter().next();
        let mut intact: Vec<_> = peers.iter().filter(|it| it.status == ReplicaStatus::Ok).collect();
        intact.sort_by_key(|peer| Some(&peer.node) != leader.as_ref());

        let mut failure = no_intact_replica(peers);
        for peer in intact {
            match route.move_leader(&peer.node).await {
                Ok(()) => return Ok(peer.replica),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Durably marks this node's replica of the meta group as lost. The node cannot run without
    /// that group, so it exits, and on its next start asks the other nodes for a new replica.
    fn retire_meta(&self, own: ReplicaId, peers: &[ReplicaReport]) -> Result<()> {
        // No transaction orders these decisions, so corrupt replicas leave in the order of their
        // ids: a replica does not count on the vote of a corrupt replica that may leave before it.
        let stays = |peer: &&ReplicaReport| {
            peer.status == ReplicaStatus::Ok || peer.is_running && peer.replica > own
        };
        let voters = self.replica(GroupId::META).map_or_default(|meta| meta.voters());
        if 2 * peers.iter().filter(stays).count() <= voters.len() {
            return Err(Error::new(Reason::NoQuorum, AWAITS_QUORUM));
        }

        blocking(|| self.table.lock().lose([GroupId::META])).map_err(disk)?;
        if let Some(corrupt) = self.corrupt_replicas.lock().get_mut(&GroupId::META) {
            corrupt.restart_at = Some(Instant::now() + RESTART_DELAY);
        }
        Ok(())
    }

    /// Records why a replica is kept for `kvstore status`, and logs each new reason.
    fn report_obstacle(&self, group: GroupId, reason: &str) {
        if let Some(corrupt) = self.corrupt_replicas.lock().get_mut(&group)
            && corrupt.refused.as_deref() != Some(reason)
        {
            tracing::error!("{group} cannot be replaced: {reason}");
            corrupt.refused = Some(reason.to_owned());
        }
    }
}

fn no_intact_replica(peers: &[ReplicaReport]) -> Error {
    let statuses: Vec<_> =
        peers.iter().map(|peer| format!("{} is {}", peer.node, peer.status.as_str())).collect();
    let message = format!(
        "the replica is kept, because no other replica is known to be intact ({}); if this persists, {RESTORE}",
        statuses.join(", ")
    );
    Error::new(Reason::FailedPrecondition, message)
}
