//! This node among its peers: its name, its cluster, and the addresses of the others. Both
//! directions share it.
//!
//! A node may move before the cluster's list follows. So each node has up to three addresses: that
//! of the list, the one that the node named lately, and that of this node's configuration. All are
//! tried. None is trusted, because the handshake proves who answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::handshake::{PeerIdentity, Secret};
use super::rejection::{PeerRejection, Reason};
use super::tls_info::TlsInfo;
use crate::cluster::{ClusterIdentity, Incarnation, MembershipState, NodeName};
use crate::net::Endpoint;
use crate::net::tls::NodeSecurity;

/// The addresses of nodes.
pub type Addresses = BTreeMap<NodeName, Endpoint>;

/// All addresses at which nodes may be reached.
#[derive(Debug, Clone, Default)]
struct KnownAddresses {
    /// Those of the cluster's list.
    listed: Arc<Addresses>,
    /// Those that the nodes named themselves.
    named: Addresses,
    /// Those of this node's configuration.
    configured: Addresses,
}

impl KnownAddresses {
    /// The addresses of `node`, the most likely first.
    fn of(&self, node: &NodeName) -> Vec<Endpoint> {
        let mut places: Vec<Endpoint> = Vec::new();
        if self.listed.contains_key(node) {
            let all = [&*self.listed, &self.named, &self.configured];
            for place in all.into_iter().filter_map(|addresses| addresses.get(node)) {
                if !places.contains(place) {
                    places.push(place.clone());
                }
            }
        }
        places
    }
}

/// This node among its peers.
#[derive(Debug)]
pub struct LocalPeer {
    pub(super) who: PeerIdentity,
    pub(super) secret: Secret,
    /// The reason for which this node lets no other one in.
    pub(super) closed: Option<String>,
    standing: watch::Sender<MembershipState>,
    places: watch::Sender<KnownAddresses>,
    /// The address at which each node answered last.
    answered: Mutex<Addresses>,
    expelled: watch::Sender<Option<Reason>>,
    /// The reason for which this node is no member yet, in the words of one.
    waits: Mutex<Option<String>>,
    /// Members whose name came with another data directory since they last answered.
    wiped: Mutex<BTreeSet<NodeName>>,
    /// Set on a node with a security directory.
    security: OnceLock<Arc<NodeSecurity>>,
}

impl LocalPeer {
    /// The node `who`. Its configuration has the addresses `addresses`. `closed` tells why it lets
    /// no other node in, if it does not.
    pub fn new(
        who: PeerIdentity,
        secret: Secret,
        standing: MembershipState,
        addresses: Addresses,
        closed: Option<String>,
    ) -> Arc<Self> {
        Arc::new(Self {
            who,
            secret,
            closed,
            standing: watch::Sender::new(standing),
            places: watch::Sender::new(KnownAddresses {
                listed: Arc::new(addresses.clone()),
                named: Addresses::new(),
                configured: addresses,
            }),
            answered: Mutex::default(),
            expelled: watch::Sender::new(None),
            waits: Mutex::default(),
            wiped: Mutex::default(),
            security: OnceLock::new(),
        })
    }

    /// Speaks TLS with other nodes from now on. To be called once, before any of them is called.
    pub fn secure_with(&self, security: Arc<NodeSecurity>) {
        let first = self.security.set(security).is_ok();
        assert!(first, "a node has one security directory");
    }

    /// The security of a node that has a directory for it.
    pub(super) fn security(&self) -> Option<&Arc<NodeSecurity>> {
        self.security.get()
    }

    /// The secrets that nodes may prove over a connection: this node proves the first. A plain
    /// connection has one of its own, so that the two may differ while a cluster changes over.
    pub(super) fn secrets(&self, secured: Option<&TlsInfo>) -> Vec<Secret> {
        match (self.security.get(), secured) {
            (Some(security), Some(secured)) => {
                let current = security.current();
                let secrets = current.secrets().iter();
                secrets.map(|text| Secret::new(text.as_str()).over(secured.key)).collect()
            }
            _ => vec![self.secret.clone()],
        }
    }

    /// Checks the certificate that `node` has shown, if this node asks for one.
    pub(super) fn check_certificate(
        &self,
        node: &NodeName,
        secured: Option<&TlsInfo>,
    ) -> Result<(), PeerRejection> {
        let asks = self.security.get().is_some_and(|it| it.expected().peer_certificates);
        secured.filter(|_| asks).map_or(Ok(()), |secured| secured.check(node))
    }

    /// The name and data directory of this node.
    pub fn who(&self) -> &PeerIdentity {
        &self.who
    }

    /// The reason for which it lets no other node in, if it does not.
    pub fn closed(&self) -> Option<&str> {
        self.closed.as_deref()
    }

    /// The state of its membership.
    pub fn standing(&self) -> MembershipState {
        self.standing.borrow().clone()
    }

    /// Sets the cluster, or its new members. From now on its members are told, and may open
    /// streams. Call it once this is durable.
    pub fn set_formed(&self, formed: ClusterIdentity) {
        self.standing.send_replace(MembershipState::Formed(formed));
    }

    /// Asks an existing cluster for admission from now on, instead of founding one.
    pub fn set_joining(&self) {
        self.standing.send_if_modified(|standing| {
            let founds = matches!(standing, MembershipState::Forming(_));
            if founds {
                *standing = MembershipState::Joining;
            }
            founds
        });
    }

    /// The reason for which this node is no member yet, in the words of one.
    pub fn waits(&self) -> Option<String> {
        self.waits.lock().clone()
    }

    /// Notes the reason for which this node is no member yet. Returns false if it is known.
    pub(super) fn note_waiting(&self, why: Option<String>) -> bool {
        let mut waits = self.waits.lock();
        let is_new = *waits != why;
        *waits = why;
        is_new
    }

    /// Sets the addresses of the cluster's list. Connections to other addresses are made again.
    pub fn set_addresses(&self, addresses: Addresses) {
        self.places.send_modify(|places| places.listed = Arc::new(addresses));
    }

    /// The addresses of the cluster's list.
    pub fn addresses(&self) -> Arc<Addresses> {
        Arc::clone(&self.places.borrow().listed)
    }

    /// Notes that `node`, which has proven its name, is reached at `endpoint`.
    pub fn names_itself(&self, node: &NodeName, endpoint: Endpoint) {
        self.places.send_if_modified(|places| {
            let is_known = places.of(node).contains(&endpoint);
            if !is_known {
                places.named.insert(node.clone(), endpoint);
            }
            !is_known
        });
    }

    /// True if a member has said that this node was removed while it was away. A removed node never
    /// comes back.
    pub fn is_expelled(&self) -> bool {
        self.expelled.borrow().is_some()
    }

    /// True if it was removed because another data directory has its name.
    pub fn is_replaced(&self) -> bool {
        *self.expelled.borrow() == Some(Reason::AnotherIncarnation)
    }

    /// Returns once [`Self::is_expelled`] is true.
    pub async fn expelled(&self) {
        // The sender is in `self`.
        let _ = self.expelled.subscribe().wait_for(Option::is_some).await;
    }

    /// True if the member `node` was refused because its data directory was wiped: the cluster
    /// knows another one.
    pub fn is_wiped(&self, node: &NodeName) -> bool {
        self.wiped.lock().contains(node)
    }

    /// Notes that `node` came with this data directory and does not know that it is a member. If it
    /// is one with another directory, that was wiped.
    pub(super) fn note_directory(&self, node: &NodeName, incarnation: Incarnation) {
        // Only members are noted, so they are few.
        if let MembershipState::Formed(formed) = &*self.standing.borrow()
            && formed.members.get(node).is_some_and(|known| *known != incarnation)
        {
            self.wiped.lock().insert(node.clone());
        }
    }

    /// Notes that a peer refused this node. A peer with an older list of members would let it in.
    /// So a peer that does not know this member has a newer list, without it.
    pub(super) fn heed(&self, refusal: &PeerRejection) {
        let removed = matches!(refusal.reason, Reason::NotAMember | Reason::AnotherIncarnation);
        if removed && matches!(&*self.standing.borrow(), MembershipState::Formed(_)) {
            self.expelled.send_if_modified(|expelled| {
                let is_first = expelled.is_none();
                expelled.get_or_insert(refusal.reason);
                is_first
            });
        }
    }

    /// The addresses of `node`: first that of its last answer, then the most likely.
    pub(super) fn places(&self, node: &NodeName) -> Vec<Endpoint> {
        let mut places = self.places.borrow().of(node);
        let last = self.answered.lock().get(node).cloned();
        if let Some(last) = last.and_then(|last| places.iter().position(|place| *place == last)) {
            places[..=last].rotate_right(1);
        }
        places
    }

    /// Notes that `node` has proven that it is at `endpoint`.
    pub(super) fn answered(&self, node: &NodeName, endpoint: &Endpoint) {
        self.answered.lock().insert(node.clone(), endpoint.clone());
        self.wiped.lock().remove(node);
    }

    /// Returns once `endpoint` is no address of `node`.
    pub(super) async fn left(&self, node: &NodeName, endpoint: &Endpoint) {
        let mut places = self.places.subscribe();
        // The sender is in `self`.
        let _ = places.wait_for(|now| !now.of(node).contains(endpoint)).await;
    }

    /// Returns once `node` has other addresses than `known`, in any order.
    pub(super) async fn moved(&self, node: &NodeName, known: &[Endpoint]) {
        let mut places = self.places.subscribe();
        let differ = |now: &KnownAddresses| {
            let now = now.of(node);
            now.len() != known.len() || now.iter().any(|place| !known.contains(place))
        };
        // The sender is in `self`.
        let _ = places.wait_for(differ).await;
    }

    pub(super) fn watch_standing(&self) -> watch::Receiver<MembershipState> {
        self.standing.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn last_address_that_answered_is_tried_first() {
        let place = |text: &str| -> Endpoint { text.parse().expect("an address") };
        let node = NodeName::from("n2");
        let at = |text: &str| Addresses::from([(NodeName::from("n2"), place(text))]);
        let who =
            PeerIdentity { node: "n1".into(), incarnation: Incarnation(Uuid::nil()), shards: 4 };
        let local = LocalPeer::new(
            who,
            Secret::new(""),
            MembershipState::Joining,
            at("configured:1"),
            None,
        );
        let places = |local: &LocalPeer| -> Vec<String> {
            local.places(&node).iter().map(Endpoint::to_string).collect()
        };
        assert_eq!(places(&local), ["configured:1"]);
        local.set_addresses(at("listed:1"));
        local.names_itself(&node, place("named:1"));
        assert_eq!(places(&local), ["listed:1", "named:1", "configured:1"]);
        local.answered(&node, &place("configured:1"));
        assert_eq!(places(&local), ["configured:1", "listed:1", "named:1"]);
        local.set_addresses(Addresses::new());
        assert!(places(&local).is_empty(), "it is no member any more");
    }
}
