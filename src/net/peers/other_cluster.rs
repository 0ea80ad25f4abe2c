//! Detects another cluster that uses this node's address, or the address of one of its peers.
//!
//! If all initial members lose their data, only the nodes that joined later remember the cluster.
//! These survivors keep reconnecting, and their handshakes contain the cluster id in every release.
//!
//! * A bootstrapping node that receives such a handshake takes part in no new cluster until it is
//!   restarted. This evidence does not expire, because a recovery begins by stopping the survivors.
//! * A member reports the contact. The server decides whether it stops serving too
//!   ([`next_survivor`]), because a forgotten node must not stop the cluster that replaced its own.
//!
//! An incoming handshake counts only if it is authenticated like a member's.

use std::sync::OnceLock;
use std::time::Duration;

use kvstore_core::cluster::{MembershipState, NodeName};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use uuid::Uuid;

use super::local::LocalPeer;
use crate::Endpoint;

/// How long a member reports a contact. A survivor needs up to 10 s to try all addresses of a peer.
const CONTACT_TTL: Duration = Duration::from_secs(15);

/// A node's evidence of other clusters.
#[derive(Debug, Default)]
pub(super) struct ClusterEvidence {
    /// The first member of any cluster that connected during the bootstrap, and its cluster id.
    survivor: OnceLock<(NodeName, Uuid)>,
    /// Notified when `survivor` is set.
    pub(super) found: Notify,
    /// The time and a description of this member's latest contact with another cluster.
    contact: Mutex<Option<(Instant, String)>>,
    /// The latest member of another cluster that addressed this member by name, and its cluster id.
    claimant: Mutex<Option<(NodeName, Uuid)>>,
    /// Notified when `claimant` is set.
    claimed: Notify,
}

impl ClusterEvidence {
    /// Records a handshake from the authenticated `node`, which is a member of `cluster`.
    /// `is_addressed` is true if the handshake names this node, and false if it is meant for any.
    pub(super) fn record_caller(
        &self,
        standing: &MembershipState,
        node: &NodeName,
        cluster: Uuid,
        is_addressed: bool,
    ) {
        match standing {
            MembershipState::Forming(_) => {
                if self.survivor.set((node.clone(), cluster)).is_ok() {
                    self.found.notify_one();
                }
            }
            MembershipState::Formed(ours) if ours.cluster != cluster => {
                self.record_contact(format!(
                    "node {node} of an earlier cluster, {cluster}, expects one of its members at this node's address"
                ));
                if is_addressed {
                    *self.claimant.lock() = Some((node.clone(), cluster));
                    self.claimed.notify_one();
                }
            }
            MembershipState::Formed(_) | MembershipState::Joining => {}
        }
    }

    /// Records that the node at `endpoint` rejected this node as a member of another cluster.
    pub(super) fn record_rejection(&self, endpoint: &Endpoint) {
        self.record_contact(format!("another cluster has taken over the peer address {endpoint}"));
    }

    fn record_contact(&self, description: String) {
        *self.contact.lock() = Some((Instant::now(), description));
    }

    fn recent_contact(&self, now: Instant) -> Option<String> {
        let (time, description) = self.contact.lock().clone()?;
        (now < time + CONTACT_TTL).then_some(description)
    }

    /// Returns why the bootstrapping node `own` must not create a cluster.
    fn veto_reason(&self, own: &NodeName) -> Option<String> {
        let (node, cluster) = self.survivor.get()?;
        Some(format!(
            "node {own} has no data, but will not bootstrap a new cluster, because node {node} expects a member of cluster {cluster} at its address"
        ))
    }

    /// Like [`Self::veto_reason`], with the remedies.
    pub(super) fn veto(&self, own: &NodeName) -> Option<String> {
        let reason = self.veto_reason(own)?;
        Some(format!(
            "{reason}. \
             If that cluster has permanently lost its quorum, stop all nodes and run kvstore cluster recover on the surviving data directories. \
             To join the old or the recovered cluster, set kvstore.cluster.join to the address of a member. \
             To create an empty cluster instead, stop all nodes of the old one, and then restart the initial members"
        ))
    }
}

/// Waits until an authenticated member of another cluster expects this member, by name, in that
/// cluster. Returns the caller and its cluster id. Cancel-safe, and meant for a single task.
pub async fn next_survivor(local: &LocalPeer) -> (NodeName, Uuid) {
    loop {
        if let Some(survivor) = local.evidence.claimant.lock().take() {
            return survivor;
        }
        local.evidence.claimed.notified().await;
    }
}

/// Describes the node's conflict with another cluster, if it has one.
pub fn cluster_conflict(local: &LocalPeer) -> Option<String> {
    match local.standing() {
        // `form` publishes the veto once it has ruled out that the other cluster is this node's own.
        MembershipState::Forming(_) => {
            local.waits().and(local.evidence.veto_reason(&local.who.node))
        }
        MembershipState::Joining => None,
        MembershipState::Formed(_) => {
            let contact = local.evidence.recent_contact(Instant::now())?;
            Some(format!("{contact}: clients may reach two clusters with different data"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contact_expires() {
        let evidence = ClusterEvidence::default();
        let before = Instant::now();
        evidence.record_rejection(&"n1:9090".parse().expect("an address"));

        assert!(evidence.recent_contact(before + CONTACT_TTL / 2).is_some());
        assert_eq!(evidence.recent_contact(Instant::now() + CONTACT_TTL), None);
    }
}
