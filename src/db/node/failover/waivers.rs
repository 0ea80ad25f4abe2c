//! Exchanges lease waivers (`raft/replica/failover.rs`) while the leaders are alive.
//!
//! A follower cannot infer a waiver from its own settings, because its leader may allow lease reads.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use kvstore_core::cluster::ClusterState;

use super::EarlyElections;
use super::messages::{GroupTerm, WAIVE, WaiverResponse};
use crate::raft::types::{NodeName, next_heartbeat};

impl EarlyElections {
    /// Lets this node's leaders waive their leases, so that a failover need not wait for them. Lease
    /// reads then use ReadIndex. Must be called before the node receives messages or starts its tasks.
    pub fn disable_lease_reads(&self) {
        self.failover.enable_waivers();
    }

    /// Requests a waiver from each leader once per term, unless this node allows lease reads. The
    /// same request, possibly without terms, fetches the uptime of a peer that has returned.
    pub(in crate::node) async fn collect_lease_waivers(self: Arc<Self>) {
        let can_fail_over = |state: &Arc<ClusterState>| state.members.len() > 1;
        loop {
            let version = self.host.meta.version();
            let Some(state) = self.host.meta.state().filter(can_fail_over) else {
                self.host.meta.changed(version).await;
                continue;
            };

            let mut requests = self.missing_waivers();
            for peer in self.failover.suspicions.lock().awaiting_uptime() {
                requests.entry(peer.clone()).or_default();
            }
            requests.retain(|peer, _| {
                peer != self.host.name()
                    && state.members.contains_key(peer)
                    && self.host.settings.transport.reaches(peer)
            });

            join_all(requests.iter().map(|(peer, terms)| self.request_waivers(peer, terms))).await;
            next_heartbeat(self.host.settings.heartbeat_interval).await;
        }
    }

    /// Returns the terms whose leaders have not responded yet, by node.
    fn missing_waivers(&self) -> BTreeMap<NodeName, Vec<GroupTerm>> {
        let mut missing = BTreeMap::<NodeName, Vec<GroupTerm>>::new();
        if !self.failover.waives_leases() {
            return missing;
        }

        for (group, replica) in self.host.replicas.load().iter() {
            if let Some(leader) = replica.followed_leader()
                && replica.waiver_response(leader).is_none()
                && let Some(node) = replica.node_of(leader.node_id)
            {
                missing.entry(node).or_default().push(GroupTerm::new(*group, leader));
            }
        }
        missing
    }

    async fn request_waivers(&self, peer: &NodeName, terms: &[GroupTerm]) {
        let timeout = self.host.settings.election_timeout;
        let response = WAIVE.call(&self.host, peer, &terms.to_vec(), timeout).await;
        let Ok(WaiverResponse { waived, uptime }) = response else { return };

        self.failover.suspicions.lock().record_uptime(peer, uptime);
        for (term, is_waived) in terms.iter().zip(waived) {
            if let Some(replica) = self.host.replica(term.group()) {
                replica.record_waiver_response(term.leader(), is_waived);
            }
        }
    }

    /// Waives the requested leases, unless this node allows lease reads.
    pub(in crate::node) fn respond_with_waivers(&self, payload: &[u8]) -> Option<Bytes> {
        let waive = |term: &GroupTerm| {
            self.failover.waives_leases()
                && self.host.replica(term.group()).is_some_and(|it| it.waive_lease(term.leader()))
        };
        WAIVE.respond(payload, |terms| WaiverResponse {
            waived: terms.iter().map(waive).collect(),
            uptime: self.failover.started.elapsed(),
        })
    }
}
