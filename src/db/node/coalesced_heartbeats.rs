//! Coalesced heartbeats: one message per peer node replaces the Raft heartbeats of all idle groups,
//! so that idle groups cost almost no CPU or network traffic. `raft/replica/quiescence.rs` defines
//! when a group may quiesce.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kvstore_net::peers::transport::Lane;
use tokio::time::Instant;

use super::Node;
use crate::raft::message::{Envelope, QuiescedFollower, Reply, Request};
use crate::raft::types::{GroupId, NodeName, next_heartbeat};

/// Coalesced heartbeats per election timeout. If one is lost, the next still arrives in time.
pub(super) const HEARTBEATS_PER_TIMEOUT: u32 = 3;

impl Node {
    /// Keeps the idle groups that this node leads quiesced, and wakes followers whose coalesced
    /// heartbeat is overdue.
    pub(super) async fn send_coalesced_heartbeats(self: Arc<Self>) {
        let interval = self.settings.election_timeout / HEARTBEATS_PER_TIMEOUT;
        loop {
            next_heartbeat(interval).await;
            let now = Instant::now();
            let replicas = self.replicas.load_full();
            let idle = replicas.values().filter_map(|it| Some((it, it.check_idle(now)?)));
            let idle: Vec<_> = idle.collect();

            let mut pulses = BTreeMap::<&NodeName, Vec<QuiescedFollower>>::new();
            for (leader, (last, members)) in &idle {
                for (replica, node) in members.nodes().filter(|(id, _)| **id != leader.id()) {
                    let sleeper =
                        QuiescedFollower { group: leader.group(), replica: *replica, last: *last };
                    pulses.entry(node).or_default().push(sleeper);
                }
            }

            let sent = pulses
                .into_iter()
                .map(|(node, pulse)| self.send_coalesced_heartbeat(node, pulse, interval));
            for group in join_all(sent).await.concat() {
                if let Some(leader) = replicas.get(&group) {
                    leader.wake();
                }
            }

            for (leader, _) in idle {
                leader.quiesce_as_leader(now);
            }
        }
    }

    /// Sends one coalesced heartbeat. Returns the groups whose replica on `node` did not agree to
    /// quiesce.
    async fn send_coalesced_heartbeat(
        &self,
        node: &NodeName,
        pulse: Vec<QuiescedFollower>,
        within: Duration,
    ) -> Vec<GroupId> {
        let all = pulse.iter().map(|sleeper| sleeper.group).collect();
        let envelope = Envelope::of_caller(self.settings.cluster, GroupId(0));
        let message = Request::Pulse(pulse).encode(&envelope);
        let reply = self.settings.transport.call(node, Lane::Control, message, within).await;
        match reply.ok().and_then(|reply| Reply::decode(&reply)) {
            Some(Reply::Awake(groups)) => groups,
            _ => all,
        }
    }

    /// Handles a coalesced heartbeat from another node. Responds with the groups whose local
    /// replica does not agree to quiesce.
    pub(super) fn handle_coalesced_heartbeat(
        &self,
        from: &NodeName,
        pulse: &[QuiescedFollower],
    ) -> Reply {
        let now = Instant::now();
        let replicas = self.replicas.load();
        let stays_awake = |sleeper: &&QuiescedFollower| {
            let replica = replicas.get(&sleeper.group).filter(|it| it.id() == sleeper.replica);
            !replica.is_some_and(|replica| replica.quiesce_as_follower(from, sleeper.last, now))
        };
        Reply::Awake(pulse.iter().filter(stays_awake).map(|sleeper| sleeper.group).collect())
    }
}
