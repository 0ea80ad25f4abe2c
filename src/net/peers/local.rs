//! The local node's identity, membership state and peer addresses, shared by the client and server
//! sides.
//!
//! A node may change its address before the member list is updated, so up to three addresses
//! are tried for each peer: the one on the member list, the one that the peer last announced,
//! and the one in this node's configuration. Trying a stale address is safe, because the
//! handshake authenticates the node that responds.
//!
//! A peer that is listed by host name is also tried at the IP address from which it has just
//! connected, because DNS caches keep the old address of a restarted pod for 30 seconds or more.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvstore_core::cluster::{ClusterIdentity, Incarnation, MembershipState, NodeName};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::crash_detector::CrashDetector;
use super::handshake::{PeerIdentity, Secret};
use super::other_cluster::ClusterEvidence;
use super::rejection::{PeerRejection, Reason};
use super::secret_mismatch::SecretMismatches;
use super::tls_info::TlsInfo;
use crate::Endpoint;
use crate::tls::{ClusterSecrets, NodeSecurity};

/// How long the source address of a peer's connection is tried. Later, another host may have it.
const SOURCE_LIFETIME: Duration = Duration::from_mins(2);

/// The addresses of nodes.
pub type Addresses = BTreeMap<NodeName, Endpoint>;

/// All addresses at which nodes may be reached.
#[derive(Debug, Clone, Default)]
struct KnownAddresses {
    /// Addresses from the member list.
    listed: Arc<Addresses>,
    /// Addresses that the nodes announced themselves.
    named: Addresses,
    /// Addresses from this node's configuration.
    configured: Addresses,
    /// The IP address from which each node last connected, with its listed port, and the time.
    sources: BTreeMap<NodeName, (Endpoint, Instant)>,
}

impl KnownAddresses {
    /// The addresses of `node`, the most likely first.
    fn of(&self, node: &NodeName) -> Vec<Endpoint> {
        let mut places: Vec<Endpoint> = Vec::new();
        if self.listed.contains_key(node) {
            let all = [&*self.listed, &self.named, &self.configured];
            let known = all.into_iter().filter_map(|addresses| addresses.get(node));
            for place in known.chain(self.source_of(node)) {
                if !places.contains(place) {
                    places.push(place.clone());
                }
            }
        }
        places
    }

    fn source_of(&self, node: &NodeName) -> Option<&Endpoint> {
        let (endpoint, seen) = self.sources.get(node)?;
        (seen.elapsed() < SOURCE_LIFETIME).then_some(endpoint)
    }

    /// True if a connection to `node` at `endpoint` may stay open.
    fn includes(&self, node: &NodeName, endpoint: &Endpoint) -> bool {
        let is_source = self.sources.get(node).is_some_and(|(source, _)| source == endpoint);
        is_source || self.of(node).contains(endpoint)
    }

    /// Returns the listed address of `node`, with `ip` in place of its host name if it has one.
    fn with_ip(&self, node: &NodeName, ip: IpAddr) -> Option<Endpoint> {
        let listed = self.listed.get(node).filter(|it| it.host().parse::<IpAddr>().is_err())?;
        let port = listed.to_string().rsplit_once(':')?.1.parse().ok()?;
        SocketAddr::new(ip, port).to_string().parse().ok()
    }
}

/// The local node's identity and its view of the cluster.
#[derive(Debug)]
pub struct LocalPeer {
    pub(super) who: PeerIdentity,
    /// The secrets for connections without TLS. There is at least one.
    plaintext_secrets: Mutex<Vec<Secret>>,
    /// True if peers must run release 0.8.0 or later.
    rejects_older_releases: AtomicBool,
    /// True if this node dials only to find older releases.
    pub(super) surveys_releases: AtomicBool,
    /// If set, the reason why this node does not admit joining nodes.
    pub(super) closed: Option<String>,
    /// Notified when a peer opens a stream to this node.
    pub(super) peer_connected: Notify,
    pub(super) crash_detector: Arc<CrashDetector>,
    pub(super) evidence: ClusterEvidence,
    pub(super) secret_mismatches: SecretMismatches,
    standing: watch::Sender<MembershipState>,
    places: watch::Sender<KnownAddresses>,
    /// The address at which each node was last reached.
    answered: Mutex<Addresses>,
    expelled: watch::Sender<Option<Reason>>,
    /// Why a member has not admitted this node yet, or why this node must not bootstrap a cluster.
    waits: Mutex<Option<String>>,
    /// Members that appear to have lost their data directory. A member is added when a node
    /// connects under its name with a different incarnation (data directory id). It is removed when
    /// this node next reaches the member.
    wiped: Mutex<BTreeSet<NodeName>>,
    /// The TLS configuration. It is only set if the node has a security directory.
    security: OnceLock<Arc<NodeSecurity>>,
    /// Whether this node's cluster is, or must be, in etcd mode. `None` while the node would accept
    /// either mode, or does not know its cluster's mode yet.
    etcd_mode: watch::Sender<Option<bool>>,
}

impl LocalPeer {
    /// Creates the local peer from this node's identity and the configured peer addresses. If the
    /// `closed` argument holds a message, joining nodes are rejected with that message.
    pub fn new(
        who: PeerIdentity,
        secret: Secret,
        standing: MembershipState,
        addresses: Addresses,
        closed: Option<String>,
    ) -> Arc<Self> {
        Arc::new(Self {
            who,
            plaintext_secrets: Mutex::new(vec![secret]),
            rejects_older_releases: AtomicBool::new(false),
            surveys_releases: AtomicBool::new(false),
            closed,
            peer_connected: Notify::new(),
            crash_detector: Arc::default(),
            evidence: ClusterEvidence::default(),
            secret_mismatches: SecretMismatches::default(),
            standing: watch::Sender::new(standing),
            places: watch::Sender::new(KnownAddresses {
                listed: Arc::new(addresses.clone()),
                named: Addresses::new(),
                configured: addresses,
                sources: BTreeMap::new(),
            }),
            answered: Mutex::default(),
            expelled: watch::Sender::new(None),
            waits: Mutex::default(),
            wiped: Mutex::default(),
            security: OnceLock::new(),
            etcd_mode: watch::Sender::new(None),
        })
    }

    /// Enables TLS for peer connections. Must be called at most once, before any peer is contacted.
    pub fn secure_with(&self, security: Arc<NodeSecurity>) {
        let first = self.security.set(security).is_ok();
        assert!(first, "secure_with must be called at most once");
    }

    /// Records whether this node's cluster is in etcd mode. Before the node is a member, this is
    /// the mode that it requires of its cluster.
    pub fn set_etcd_mode(&self, is_etcd_mode: bool) {
        self.etcd_mode.send_replace(Some(is_etcd_mode));
    }

    /// Returns once this node is known to be in etcd mode, which never happens in an ordinary
    /// cluster.
    pub async fn entered_etcd_mode(&self) {
        // The wait cannot fail, because `self` owns the watch channel's sender.
        let _ = self.etcd_mode.subscribe().wait_for(|mode| *mode == Some(true)).await;
    }

    pub(super) fn etcd_mode(&self) -> Option<bool> {
        *self.etcd_mode.borrow()
    }

    /// Returns the TLS configuration, if the node has a security directory.
    pub(super) fn security(&self) -> Option<&Arc<NodeSecurity>> {
        self.security.get()
    }

    /// Returns the cluster secrets that are accepted on a connection. As a client, this node uses
    /// the first secret. Plaintext and TLS connections have separate secrets, which may differ
    /// while a cluster migrates to TLS.
    pub(super) fn secrets(&self, secured: Option<&TlsInfo>) -> Vec<Secret> {
        match (self.security.get(), secured) {
            (Some(security), Some(secured)) => {
                let current = security.current();
                let secrets = current.secrets().iter();
                secrets.map(|text| Secret::new(text.as_str()).over(secured.key)).collect()
            }
            _ => self.plaintext_secrets.lock().clone(),
        }
    }

    /// Sets whether new connections reject releases before 0.8.0. The handshake does not distinguish
    /// 0.7.0 from the releases that cannot run cluster version 7, so a node must reject them all
    /// while a member may still run one of those.
    pub fn reject_older_releases(&self, rejects: bool) {
        self.rejects_older_releases.store(rejects, Ordering::Release);
    }

    /// True if handshakes ask for the peer's oldest cluster version. Otherwise they have the same bytes
    /// as those of release 0.7.0.
    pub(super) fn asks_version(&self) -> bool {
        self.rejects_older_releases.load(Ordering::Acquire)
            || self.surveys_releases.load(Ordering::Acquire)
    }

    /// Checks the `oldest_version` that the authenticated `node` has stated in its handshake.
    pub(super) fn check_release(
        &self,
        node: &NodeName,
        oldest_version: u32,
    ) -> Result<(), PeerRejection> {
        if oldest_version > 0 || !self.rejects_older_releases.load(Ordering::Acquire) {
            return Ok(());
        }

        let own = &self.who.node;
        let message = format!(
            "node {node} runs an older release than node {own}, and the cluster's version is too old for a rolling upgrade; stop node {node}, and start it with the release of node {own}"
        );
        Err(PeerRejection::new(Reason::NotReady, message))
    }

    /// Checks the certificate that `node` presented, if peer certificates are required.
    pub(super) fn check_certificate(
        &self,
        node: &NodeName,
        secured: Option<&TlsInfo>,
    ) -> Result<(), PeerRejection> {
        let asks = self.security.get().is_some_and(|it| it.expected().peer_certificates);
        secured.filter(|_| asks).map_or(Ok(()), |secured| secured.check(node))
    }

    /// Returns this node's identity.
    pub fn who(&self) -> &PeerIdentity {
        &self.who
    }

    /// Returns the reason why this node does not admit joining nodes, if any.
    pub fn closed(&self) -> Option<&str> {
        self.closed.as_deref()
    }

    /// Returns this node's membership state.
    pub fn standing(&self) -> MembershipState {
        self.standing.borrow().clone()
    }

    /// Sets the cluster identity and member list. From then on, this node sends both in handshakes,
    /// and accepts streams from the members. Call this only after both are durable.
    pub fn set_formed(&self, formed: ClusterIdentity) {
        self.standing.send_replace(MembershipState::Formed(formed));
    }

    /// Switches from bootstrapping a new cluster to joining an existing one.
    pub fn set_joining(&self) {
        // Unlike an initial member, a joining node can inherit etcd mode.
        self.etcd_mode.send_modify(|mode| *mode = mode.filter(|is_etcd_mode| *is_etcd_mode));
        self.standing.send_if_modified(|standing| {
            let founds = matches!(standing, MembershipState::Forming(_));
            if founds {
                *standing = MembershipState::Joining;
            }
            founds
        });
    }

    /// Returns why a member has not admitted this node yet, or why this node must not bootstrap a
    /// cluster.
    pub fn waits(&self) -> Option<String> {
        self.waits.lock().clone()
    }

    /// Records why this node has not been admitted yet. Returns false if the reason is unchanged.
    pub(super) fn note_waiting(&self, why: Option<String>) -> bool {
        let mut waits = self.waits.lock();
        let is_new = *waits != why;
        *waits = why;
        is_new
    }

    /// Sets the addresses from the member list. Connections to outdated addresses are
    /// reestablished.
    pub fn set_addresses(&self, addresses: Addresses) {
        self.crash_detector.retain(|node| addresses.contains_key(node));
        self.places.send_modify(|places| {
            places.sources.retain(|node, _| addresses.contains_key(node));
            places.listed = Arc::new(addresses);
        });
    }

    /// Returns the addresses from the member list.
    pub fn addresses(&self) -> Arc<Addresses> {
        Arc::clone(&self.places.borrow().listed)
    }

    /// Records the address that the authenticated `node` announced for itself.
    pub fn names_itself(&self, node: &NodeName, endpoint: Endpoint) {
        self.places.send_if_modified(|places| {
            let is_known = places.of(node).contains(&endpoint);
            if !is_known {
                places.named.insert(node.clone(), endpoint);
            }
            !is_known
        });
    }

    /// Records that the authenticated member `node` has connected from `ip`.
    pub(super) fn record_source(&self, node: &NodeName, ip: IpAddr) {
        // A loopback address belongs to a local proxy, or to a peer whose address cannot change.
        let ip = ip.to_canonical();
        if ip.is_loopback() {
            return;
        }

        self.places.send_if_modified(|places| {
            let Some(endpoint) = places.with_ip(node, ip) else { return false };
            let is_new = !places.of(node).contains(&endpoint);
            places.sources.insert(node.clone(), (endpoint, Instant::now()));
            is_new
        });
    }

    /// True if a member reported that this node has been removed from the cluster. Removal is
    /// permanent.
    pub fn is_expelled(&self) -> bool {
        self.expelled.borrow().is_some()
    }

    /// True if this node was removed because a node with another data directory took over its name.
    pub fn is_replaced(&self) -> bool {
        *self.expelled.borrow() == Some(Reason::AnotherIncarnation)
    }

    /// Returns once [`Self::is_expelled`] is true.
    pub async fn expelled(&self) {
        // The wait cannot fail, because `self` owns the watch channel's sender.
        let _ = self.expelled.subscribe().wait_for(Option::is_some).await;
    }

    /// True if the member `node` has connected with a different incarnation than the cluster has on
    /// record, which means that its data directory was wiped.
    pub fn is_wiped(&self, node: &NodeName) -> bool {
        self.wiped.lock().contains(node)
    }

    /// Called when `node` connects without claiming to be a member. If the member list has a
    /// different incarnation for that name, marks the member as wiped (it has lost its data
    /// directory).
    pub(super) fn note_incarnation(&self, node: &NodeName, incarnation: Incarnation) {
        // Record only the names of members, so that the set of wiped nodes cannot grow without
        // bound.
        if let MembershipState::Formed(formed) = &*self.standing.borrow()
            && formed.members.get(node).is_some_and(|known| *known != incarnation)
        {
            self.wiped.lock().insert(node.clone());
        }
    }

    /// Handles a rejection from a peer. If the peer does not recognize this node as a member, marks
    /// this node as removed from the cluster. The rejection cannot be caused by an outdated member
    /// list on the peer, because a peer accepts any node that has a newer list.
    pub(super) fn handle_rejection(&self, refusal: &PeerRejection) {
        let removed = matches!(refusal.reason, Reason::NotAMember | Reason::AnotherIncarnation);
        if removed && matches!(&*self.standing.borrow(), MembershipState::Formed(_)) {
            self.expelled.send_if_modified(|expelled| {
                let is_first = expelled.is_none();
                expelled.get_or_insert(refusal.reason);
                is_first
            });
        }
    }

    /// Returns the addresses of `node` in the order to try them, starting with the last one that
    /// worked.
    pub(super) fn endpoints_of(&self, node: &NodeName) -> Vec<Endpoint> {
        let mut places = self.places.borrow().of(node);
        let last = self.answered.lock().get(node).cloned();
        if let Some(last) = last.and_then(|last| places.iter().position(|place| *place == last)) {
            places[..=last].rotate_right(1);
        }
        places
    }

    /// Returns the address from which `node` has recently connected.
    pub(super) fn source_of(&self, node: &NodeName) -> Option<Endpoint> {
        self.places.borrow().source_of(node).cloned()
    }

    /// Records a successful handshake with `node` at `endpoint`.
    pub(super) fn answered(&self, node: &NodeName, endpoint: &Endpoint) {
        self.answered.lock().insert(node.clone(), endpoint.clone());
        self.wiped.lock().remove(node);
    }

    /// Waits until `endpoint` is no longer an address of `node`.
    pub(super) async fn wait_for_address_removal(&self, node: &NodeName, endpoint: &Endpoint) {
        let mut places = self.places.subscribe();
        // The wait cannot fail, because `self` owns the watch channel's sender.
        let _ = places.wait_for(|now| !now.includes(node, endpoint)).await;
    }

    /// Waits until the addresses of `node` differ from `known`, ignoring order.
    pub(super) async fn wait_for_address_change(&self, node: &NodeName, known: &[Endpoint]) {
        let mut places = self.places.subscribe();
        let differ = |now: &KnownAddresses| {
            let now = now.of(node);
            now.len() != known.len() || now.iter().any(|place| !known.contains(place))
        };
        // The wait cannot fail, because `self` owns the watch channel's sender.
        let _ = places.wait_for(differ).await;
    }

    pub(super) fn watch_membership(&self) -> watch::Receiver<MembershipState> {
        self.standing.subscribe()
    }
}

/// Replaces the secrets for new connections without TLS. The node authenticates with the first.
pub fn set_plaintext_secrets(local: &LocalPeer, secrets: &ClusterSecrets) {
    assert!(!secrets.accepted.is_empty(), "a node needs a secret to authenticate with");
    *local.plaintext_secrets.lock() = secrets.accepted.iter().map(Secret::new).collect();
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn source_address_replaces_a_host_name_for_a_limited_time() {
        let node = NodeName::from("n2");
        for (listed, source, expected) in [
            ("pod:9090", "::ffff:192.0.2.7", Some("192.0.2.7:9090")),
            ("pod:9090", "2001:db8::7", Some("[2001:db8::7]:9090")),
            ("pod:9090", "127.0.0.6", None),
            ("192.0.2.1:9090", "192.0.2.7", None),
        ] {
            let incarnation = Incarnation(Uuid::nil());
            let who = PeerIdentity { node: "n1".into(), incarnation, shards: 4 };
            let addresses = Addresses::from([(node.clone(), listed.parse().expect("an address"))]);
            let local =
                LocalPeer::new(who, Secret::new(""), MembershipState::Joining, addresses, None);

            local.record_source(&node, source.parse().expect("an IP address"));
            let endpoints = local.endpoints_of(&node);
            assert_eq!(endpoints.get(1).map(Endpoint::to_string).as_deref(), expected);

            tokio::time::advance(SOURCE_LIFETIME).await;
            assert_eq!(local.endpoints_of(&node), endpoints[..1]);
            assert!(endpoints.iter().all(|open| local.places.borrow().includes(&node, open)));
        }
    }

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
            local.endpoints_of(&node).iter().map(Endpoint::to_string).collect()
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
