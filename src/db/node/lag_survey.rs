//! Finds the voters that lag behind their groups, for `node cordon` and `doctor`.
//!
//! A count of entries does not show how long writes would wait for a voter, because entries vary in
//! size. The survey therefore reads the applied index of every voter, and gives each voter [`GRACE`]
//! to reach the highest. It uses the request of a leadership transfer, which needs no leader, does
//! not wake a quiesced group, and is answered by release 0.5.0.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use kvstore_core::cluster::Replicas;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::Node;
use crate::raft::message::Envelope;
use crate::raft::replica::clock_sync::request_applied_index;
use crate::raft::types::{GroupId, NodeName, ReplicaId};

/// How long a voter has to apply what another voter has applied.
pub const GRACE: Duration = Duration::from_secs(1);

/// The pause before the voters that are behind are queried again.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a nearby voter has to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Limits the concurrent surveys of a node, because their requests share a lane with heartbeats.
const SURVEYS_MAX: usize = 4;

/// Runs the surveys of one node.
pub struct LagSurveyor {
    slots: Semaphore,
}

impl Default for LagSurveyor {
    fn default() -> Self {
        Self { slots: Semaphore::new(SURVEYS_MAX) }
    }
}

impl LagSurveyor {
    /// Returns the group and node of each voter that lags or does not respond.
    pub async fn survey(&self, node: &Node) -> BTreeSet<(GroupId, NodeName)> {
        let _slot = self.slots.acquire().await.expect("the semaphore is never closed");
        let groups = voters_by_group(node).into_iter();
        let surveys = groups.map(|(group, voters)| async move {
            (group, lagging_voters(node, group, voters).await)
        });
        let surveys = join_all(surveys).await;

        // Ignore the replicas that a move or a resharding has removed in the meantime.
        let current = voters_by_group(node);
        let mut lagging = BTreeSet::new();
        for (group, mut voters) in surveys {
            voters.retain(|id, _| current.get(&group).is_some_and(|it| it.contains_key(id)));
            lagging.extend(voters.into_values().map(|host| (group, host)));
        }
        lagging
    }
}

/// Returns the voters of the meta group, and of the shards that serve clients.
fn voters_by_group(node: &Node) -> BTreeMap<GroupId, Replicas> {
    let mut groups = BTreeMap::new();
    if let Some(state) = node.meta().state() {
        groups.extend(state.serving().map(|(id, shard)| (GroupId(id.0), shard.voters.clone())));
    }
    if let Some(meta) = node.replica(GroupId::META) {
        let voters = meta.voters().into_iter().filter_map(|id| Some((id, meta.node_of(id)?)));
        groups.insert(GroupId::META, voters.collect());
    }

    // A sole voter has no other replica to lag behind.
    groups.retain(|_, voters| voters.len() > 1);
    groups
}

async fn lagging_voters(node: &Node, group: GroupId, voters: Replicas) -> Replicas {
    let deadline = Instant::now() + GRACE;
    let is_reachable =
        |host: &NodeName| host == node.name() || node.settings.transport.reaches(host);
    let mut applied = BTreeMap::new();
    let mut target = 0;
    let mut lagging = voters.clone();

    loop {
        let is_last_round = Instant::now() >= deadline;
        let mut requests = Vec::new();
        for (&id, host) in &lagging {
            if is_reachable(host) {
                requests
                    .push(async move { Some((id, applied_index(node, group, id, host).await?)) });
            }
        }
        for (id, index) in join_all(requests).await.into_iter().flatten() {
            // Only a voter's first response raises the target, so that writes cannot keep moving it.
            // In the last round, the other voters would have no time left to reach it.
            if applied.insert(id, index).is_none() && !is_last_round {
                target = index.max(target);
            }
        }

        lagging.clone_from(&voters);
        lagging.retain(|id, _| applied.get(id).is_none_or(|index| *index < target));
        if is_last_round || !lagging.values().any(is_reachable) {
            return lagging;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn applied_index(node: &Node, group: GroupId, id: ReplicaId, host: &NodeName) -> Option<u64> {
    if host == node.name() {
        return node.replica(group).filter(|it| it.id() == id).map(|it| it.applied_index());
    }

    // Half of the allowance, because the survey may wait for two requests in sequence.
    let limit = RESPONSE_TIMEOUT + node.round_trip_allowance(host) / 2;
    let envelope = Envelope { to: id, ..Envelope::of_caller(node.cluster(), group) };
    timeout(limit, request_applied_index(&node.settings, &envelope, host)).await.ok()?
}
