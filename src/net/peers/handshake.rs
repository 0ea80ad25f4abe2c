//! The peer handshake: mutual challenge-response authentication with HMAC-SHA256 over a shared
//! secret. This module does no I/O; each step returns the next message or a [`PeerRejection`].
//!
//! ```text
//! caller (client)                                   callee (server)
//!   hello: identity, target, cluster, nonce       ->
//!                                                 <- challenge: nonce
//!   proof: HMAC(secret, "caller", hello, challenge) ->
//!                                                 <- welcome: identity, cluster, members, token,
//!                                                    HMAC(secret, "callee", hello,
//!                                                         challenge, welcome)
//! ```
//!
//! * The server reveals nothing, not even the member list, until the client has proven that it
//!   knows the secret.
//! * Both proofs cover a 32-byte nonce from each side, which prevents replay. They start with a
//!   label for their side, which prevents reflection.
//! * Proofs are compared in constant time. If no secret is configured, an empty one is used.
//! * A client that is joining, or that only knows an address, names no target. It may request
//!   admission (`admit`), but cannot open a stream.
//! * A node may request admission under an existing member's name, because its data directory
//!   may have been wiped. The cluster decides whether it gets the name.
//! * A peer that is missing from this node's member list is accepted if it claims a higher
//!   revision of the list. This lets a node that was down catch up from members that joined in
//!   the meantime.
//! * Initial members must agree on etcd mode, and a node that requires the mode cannot join an
//!   ordinary cluster (`etcd_mode`).
//! * During a migration, a node asks for the oldest cluster version at which its peer serves. Releases
//!   before 0.8.0 do not answer, and are rejected (`LocalPeer::check_release`).
//! * Over TLS, the proofs also cover the channel binding key, which only the two endpoints
//!   know. A man in the middle therefore cannot authenticate to either side.
//! * Without TLS, the secret keeps unauthorized nodes out, but does not protect against an
//!   attacker who can read or modify the traffic between nodes.
//!
//! # Proof format
//!
//! A proof is the HMAC-SHA256 of the following, in order:
//!
//! 1. `kvstore peer 2 caller` or `kvstore peer 2 callee`, with 3 instead of 2 over TLS.
//! 2. From the hello: version, node, incarnation, to, nonce, cluster, number of members, the
//!    members, shards (with etcd mode, see `handshake/hello.rs`), revision.
//! 3. The challenge's nonce and, over TLS, the channel binding key.
//! 4. For the callee only, from the welcome: node, incarnation, cluster, number of members,
//!    each member's name and incarnation, token, age, revision.
//!
//! Strings and bytes are encoded with `put_slice` (length-prefixed), and numbers as varints.

mod etcd_mode;
mod hello;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use hmac::{Hmac, KeyInit as _, Mac as _};
use kvstore_core::cluster::{
    ClusterIdentity, Incarnation, MembershipState, NAME_BYTES_MAX, NodeName, OLDEST_VERSION,
    is_name, list,
};
use kvstore_storage::util::coding::{put_slice, put_varint};
use sha2::Sha256;
use uuid::Uuid;

use super::rejection::{PeerRejection, Reason};
use crate::proto::raft::{Challenge, Hello, Member, Proof, Welcome};

/// Version of a handshake over a plain connection.
const PLAIN: u32 = 2;

/// Version of a handshake over TLS.
const SECURED: u32 = 3;

/// Length of nonces and tokens.
const RANDOM_BYTES: usize = 32;

/// Maximum number of members in a message.
pub(super) const MEMBERS_MAX: usize = 1_024;

/// The labels that start each side's proof, for plaintext and for TLS connections.
const CALLER: [&[u8]; 2] = [b"kvstore peer 2 caller", b"kvstore peer 3 caller"];
const CALLEE: [&[u8]; 2] = [b"kvstore peer 2 callee", b"kvstore peer 3 callee"];

/// The identity of a node, which does not change while the node runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The node's name.
    pub node: NodeName,
    /// The unique id of the node's data directory.
    pub incarnation: Incarnation,
    /// The number of shards in the node's cluster.
    pub shards: u32,
}

/// The secret that all nodes of a cluster share. Its `Debug` output is masked.
#[derive(Clone)]
pub struct Secret {
    text: String,
    /// The TLS channel binding key that proofs include; `None` without TLS.
    channel: Option<[u8; 32]>,
}

impl Secret {
    /// Creates a secret from `text`. An empty string means that no secret is configured.
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), channel: None }
    }

    /// Binds the secret to a TLS connection, so that its proofs are only valid on that connection.
    pub(super) fn over(self, channel: [u8; 32]) -> Self {
        Self { channel: Some(channel), ..self }
    }

    fn mac(&self, sides: [&[u8]; 2], hello: &Hello, challenge: &Challenge) -> Hmac<Sha256> {
        let mut said = sides[usize::from(self.channel.is_some())].to_vec();
        put_varint(&mut said, hello.version.into());
        for part in [hello.node.as_bytes(), &hello.incarnation, hello.to.as_bytes(), &hello.nonce] {
            put_slice(&mut said, part);
        }
        put_slice(&mut said, &hello.cluster);
        put_varint(&mut said, hello.members.len() as u64);
        for member in &hello.members {
            put_slice(&mut said, member.as_bytes());
        }
        put_varint(&mut said, self::hello::shards_and_mode(hello).into());
        put_varint(&mut said, hello.revision);
        put_slice(&mut said, &challenge.nonce);
        if let Some(channel) = &self.channel {
            put_slice(&mut said, channel);
        }
        let mut mac = Hmac::<Sha256>::new_from_slice(self.text.as_bytes())
            .expect("a key may have any length");
        mac.update(&said);
        mac
    }

    fn caller(&self, hello: &Hello, challenge: &Challenge) -> Hmac<Sha256> {
        self.mac(CALLER, hello, challenge)
    }

    fn callee(&self, hello: &Hello, challenge: &Challenge, welcome: &Welcome) -> Hmac<Sha256> {
        let mut said = Vec::new();
        for part in [welcome.node.as_bytes(), &welcome.incarnation, &welcome.cluster] {
            put_slice(&mut said, part);
        }
        put_varint(&mut said, welcome.members.len() as u64);
        for member in &welcome.members {
            put_slice(&mut said, member.node.as_bytes());
            put_slice(&mut said, &member.incarnation);
        }
        put_slice(&mut said, &welcome.token);
        put_varint(&mut said, welcome.stream_age_ms);
        put_varint(&mut said, welcome.revision);
        let mut mac = self.mac(CALLEE, hello, challenge);
        mac.update(&said);
        mac
    }

    /// Returns the rejection for a peer whose proof does not match this secret.
    fn differs(&self) -> PeerRejection {
        if self.channel.is_none() {
            return secrets_differ();
        }
        let message = format!(
            "the cluster secrets differ, or a proxy between the two nodes terminates TLS; the file {} in kvstore.security.dir must have at least one secret (line) in common on all nodes, and nodes must connect to each other directly",
            crate::tls::SECRET
        );
        PeerRejection::new(Reason::SecretsDiffer, message)
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.text.is_empty() { "Secret(none)" } else { "Secret(******)" })
    }
}

/// The client side of a handshake.
pub(super) struct ClientHandshake {
    hello: Hello,
}

/// The authenticated server, as seen by the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) node: NodeName,
    pub(super) incarnation: Incarnation,
    /// The server's cluster, if it is formed.
    pub(super) formed: Option<ClusterIdentity>,
    /// The session token, valid for one stream or one call.
    pub(super) token: Bytes,
    /// How long the client may use a stream before it must open a new stream; `None` means no
    /// limit.
    pub(super) stream_age: Option<Duration>,
    /// The oldest cluster version at which the server's release serves. 0 before release 0.8.0, or
    /// if the client has not asked.
    pub(super) oldest_version: u32,
}

impl ClientHandshake {
    /// Starts a handshake, given the local node's identity and membership state. The `to` argument
    /// is the node name that the server must have, or `None` to accept any node.
    pub(super) fn new(
        who: &PeerIdentity,
        standing: &MembershipState,
        to: Option<&NodeName>,
    ) -> Self {
        let mut hello = Hello {
            version: PLAIN,
            node: who.node.0.clone(),
            incarnation: uuid_bytes(who.incarnation.0),
            to: to.map_or_default(|to| to.0.clone()),
            nonce: random_bytes(),
            shards: who.shards,
            ..Hello::default()
        };
        match standing {
            MembershipState::Forming(members) => {
                hello.members = members.iter().map(|member| member.0.clone()).collect();
            }
            MembershipState::Joining => {}
            MembershipState::Formed(formed) => {
                hello.cluster = uuid_bytes(formed.cluster);
                hello.revision = formed.revision;
            }
        }
        Self { hello }
    }

    /// Switches to the handshake version for TLS connections.
    pub(super) fn over_tls(mut self) -> Self {
        self.hello.version = SECURED;
        self
    }

    /// Sets whether the server must state its oldest cluster version.
    pub(super) fn asking_version(mut self, asks: bool) -> Self {
        self.hello.asks_version = asks;
        self
    }

    pub(super) fn hello(&self) -> Hello {
        self::hello::outgoing(self.hello.clone())
    }

    /// Computes the client's proof for `challenge`.
    pub(super) fn prove(
        &self,
        secret: &Secret,
        challenge: &Challenge,
    ) -> Result<Proof, PeerRejection> {
        if challenge.nonce.len() != RANDOM_BYTES {
            return Err(PeerRejection::malformed("the challenge"));
        }
        let proof = secret.caller(&self.hello, challenge).finalize().into_bytes();
        let oldest_version = if challenge.asks_version { OLDEST_VERSION } else { 0 };
        Ok(Proof { proof: Bytes::copy_from_slice(&proof), oldest_version })
    }

    /// Verifies the welcome, which is the server's last handshake message: the server must know the
    /// secret, be the intended node, and belong to this cluster.
    pub(super) fn check(
        &self,
        secret: &Secret,
        standing: &MembershipState,
        challenge: &Challenge,
        welcome: &Welcome,
    ) -> Result<Peer, PeerRejection> {
        let mac = secret.callee(&self.hello, challenge, welcome);
        mac.verify_slice(&welcome.proof).map_err(|_| secret.differs())?;
        let malformed = || PeerRejection::malformed("the welcome");
        let node = read_name(&welcome.node).ok_or_else(malformed)?;
        if !self.hello.to.is_empty() && welcome.node != self.hello.to {
            return Err(another_node(&node, &NodeName(self.hello.to.clone())));
        }
        let incarnation = Incarnation(read_uuid(&welcome.incarnation).ok_or_else(malformed)?);
        let formed = read_formed(welcome).ok_or_else(malformed)?;
        match (standing, &formed) {
            (MembershipState::Forming(_), _) | (MembershipState::Joining, Some(_)) => {}
            (MembershipState::Joining | MembershipState::Formed(_), None) => {
                return Err(not_formed(&node));
            }
            (MembershipState::Formed(ours), Some(theirs)) => {
                if theirs.cluster != ours.cluster {
                    let this = NodeName(self.hello.node.clone());
                    return Err(another_cluster(&node, theirs.cluster, &this, ours.cluster));
                }
                check(ours, &node, incarnation, Claim::Member { revision: theirs.revision })?;
            }
        }
        let stream_age = Some(Duration::from_millis(welcome.stream_age_ms));
        Ok(Peer {
            node,
            incarnation,
            formed,
            token: welcome.token.clone(),
            stream_age: stream_age.filter(|age| !age.is_zero()),
            oldest_version: welcome.oldest_version,
        })
    }
}

/// The server side of a handshake.
#[derive(Debug)]
pub(super) struct ServerHandshake {
    hello: Hello,
    challenge: Challenge,
    pub(super) node: NodeName,
    pub(super) incarnation: Incarnation,
    claims: Claims,
}

/// The membership state that the client claims.
#[derive(Debug)]
enum Claims {
    Forming(BTreeSet<NodeName>),
    Joining,
    Formed { cluster: Uuid, revision: u64 },
}

/// The role that a node claims in an existing cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// An initial member that is still bootstrapping.
    Founder,
    /// A node that wants to join.
    Candidate,
    /// A node that claims to be on the member list, either in the given revision of the list or in
    /// a later revision.
    Member {
        /// The revision of the member list that the node has.
        revision: u64,
    },
}

impl ServerHandshake {
    /// Validates the client's hello. `is_secured` is true if it arrived over TLS.
    pub(super) fn new(hello: Hello, is_secured: bool) -> Result<Self, PeerRejection> {
        let hello = self::hello::incoming(hello);
        let malformed = || PeerRejection::malformed("the hello");
        let version = if is_secured { SECURED } else { PLAIN };
        if hello.version != version || hello.nonce.len() != RANDOM_BYTES {
            return Err(malformed());
        }
        let mut names = hello.members.iter().chain([&hello.to]);
        if hello.members.len() > MEMBERS_MAX || names.any(|name| name.len() > NAME_BYTES_MAX) {
            return Err(malformed());
        }
        drop(names);
        let node = read_name(&hello.node).ok_or_else(malformed)?;
        let incarnation = Incarnation(read_uuid(&hello.incarnation).ok_or_else(malformed)?);
        let claims = if !hello.cluster.is_empty() {
            let cluster = read_uuid(&hello.cluster).ok_or_else(malformed)?;
            Claims::Formed { cluster, revision: hello.revision }
        } else if hello.members.is_empty() {
            // A joining node knows only the addresses of the members, so its hello does not contain
            // the server's node name.
            if !hello.to.is_empty() {
                return Err(malformed());
            }
            Claims::Joining
        } else {
            let members: BTreeSet<_> = hello.members.iter().cloned().map(NodeName).collect();
            if !members.contains(&node) || hello.to.is_empty() {
                return Err(malformed());
            }
            Claims::Forming(members)
        };
        let challenge = Challenge { nonce: random_bytes(), asks_version: false };
        Ok(Self { hello, challenge, node, incarnation, claims })
    }

    pub(super) fn challenge(&self) -> Challenge {
        self.challenge.clone()
    }

    /// True if `proof` shows that the client knows `secret`.
    pub(super) fn proves(&self, secret: &Secret, proof: &Proof) -> bool {
        secret.caller(&self.hello, &self.challenge).verify_slice(&proof.proof).is_ok()
    }

    /// Checks that the client knows the secret, intended to reach this node, and is authorized to
    /// connect.
    pub(super) fn check(
        &self,
        secret: &Secret,
        who: &PeerIdentity,
        standing: &MembershipState,
        proof: &Proof,
    ) -> Result<(), PeerRejection> {
        if !self.proves(secret, proof) {
            return Err(secret.differs());
        }
        if !self.hello.to.is_empty() && self.hello.to != who.node.0 {
            return Err(another_node(&who.node, &NodeName(self.hello.to.clone())));
        }
        let ours = match (standing, &self.claims) {
            (MembershipState::Formed(ours), _) => ours,
            (MembershipState::Forming(ours), Claims::Forming(theirs)) => {
                return self.check_founders(who, ours, theirs);
            }
            (MembershipState::Forming(_), _) => return Err(not_formed(&who.node)),
            (MembershipState::Joining, _) => return Err(joins(&who.node)),
        };
        match self.claims {
            Claims::Formed { cluster, .. } if cluster != ours.cluster => {
                return Err(another_cluster(&self.node, cluster, &who.node, ours.cluster));
            }
            Claims::Joining if self.hello.shards != who.shards => {
                return Err(shards_differ(&self.node, self.hello.shards, who.shards));
            }
            _ => {}
        }
        check(ours, &self.node, self.incarnation, self.claim())
    }

    /// Checks that two bootstrapping nodes agree on the members and the shard count.
    fn check_founders(
        &self,
        who: &PeerIdentity,
        ours: &BTreeSet<NodeName>,
        theirs: &BTreeSet<NodeName>,
    ) -> Result<(), PeerRejection> {
        if theirs == ours && self.hello.shards == who.shards {
            return Ok(());
        }
        Err(PeerRejection::new(
            Reason::MembersDiffer,
            format!(
                "node {} wants to form a cluster of {} with {} shards, but node {} wants a cluster of {} with {} shards; set the same kvstore.cluster.members and kvstore.hash-ring.shards on all nodes",
                self.node,
                list(theirs),
                self.hello.shards,
                who.node,
                list(ours),
                who.shards
            ),
        ))
    }

    /// Returns the role that the client claims.
    pub(super) const fn claim(&self) -> Claim {
        match self.claims {
            Claims::Forming(_) => Claim::Founder,
            Claims::Joining => Claim::Candidate,
            Claims::Formed { revision, .. } => Claim::Member { revision },
        }
    }

    /// Returns the client's cluster, if the client expects the node `own` to be a member of it.
    pub(super) fn expected_cluster(&self, own: &NodeName) -> Option<Uuid> {
        let Claims::Formed { cluster, .. } = self.claims else { return None };
        (!self.is_addressed() || self.hello.to == own.0).then_some(cluster)
    }

    /// True if the client's hello contains the name of the node that it intended to reach.
    pub(super) const fn is_addressed(&self) -> bool {
        !self.hello.to.is_empty()
    }

    /// Builds the welcome, the last message of the handshake, including the server's proof.
    pub(super) fn welcome(
        &self,
        secret: &Secret,
        who: &PeerIdentity,
        standing: &MembershipState,
        token: Bytes,
        stream_age: Option<Duration>,
    ) -> Welcome {
        let (cluster, members, revision) = match standing {
            MembershipState::Forming(_) | MembershipState::Joining => (Bytes::new(), Vec::new(), 0),
            MembershipState::Formed(formed) => {
                let members = formed.members.iter();
                let members = members.map(|(name, it)| write_member(name, *it)).collect();
                (uuid_bytes(formed.cluster), members, formed.revision)
            }
        };
        // On the wire, a maximum stream age of 0 means "unlimited", so round a limit below 1 ms up
        // to 1 ms.
        let age = stream_age.map_or(0, |age| u64::try_from(age.as_millis()).unwrap_or(0).max(1));
        let mut welcome = Welcome {
            node: who.node.0.clone(),
            incarnation: uuid_bytes(who.incarnation.0),
            cluster,
            members,
            token,
            stream_age_ms: age,
            proof: Bytes::new(),
            revision,
            oldest_version: if self.hello.asks_version { OLDEST_VERSION } else { 0 },
        };
        let proof = secret.callee(&self.hello, &self.challenge, &welcome).finalize();
        welcome.proof = Bytes::copy_from_slice(&proof.into_bytes());
        welcome
    }
}

/// Checks a peer's claimed role and incarnation (data directory id) against this node's member
/// list.
pub(super) fn check(
    ours: &ClusterIdentity,
    node: &NodeName,
    incarnation: Incarnation,
    claim: Claim,
) -> Result<(), PeerRejection> {
    let members = || list(ours.members.keys());
    let not_a_member = |message| Err(PeerRejection::new(Reason::NotAMember, message));
    let another_incarnation =
        |message| Err(PeerRejection::new(Reason::AnotherIncarnation, message));
    match (ours.members.get(node), claim) {
        (Some(known), _) if *known == incarnation => Ok(()),
        // The peer has a newer member list than this node, so accept its claim.
        (_, Claim::Member { revision }) if revision > ours.revision => Ok(()),
        (_, Claim::Candidate) => Ok(()),
        (Some(known), Claim::Founder) => another_incarnation(format!(
            "node {node} presents incarnation {incarnation} but this cluster knows it as {known}: its data directory was wiped or replaced, so its Raft votes are lost. To let it rejoin under its old id, run: kvstore node renew {node}"
        )),
        (Some(known), Claim::Member { .. }) => another_incarnation(format!(
            "node {node} presents incarnation {incarnation} but this cluster knows it as {known}: it was replaced by a node with another data directory while it was down, so its data is out of date"
        )),
        (None, Claim::Founder) => not_a_member(format!(
            "node {node} is not a member of this cluster (members: {}); empty its data directory and start it with kvstore.cluster.join to add it",
            members()
        )),
        (None, Claim::Member { .. }) => not_a_member(format!(
            "node {node} was removed from this cluster, or never joined it (members: {}); empty its data directory and start it with kvstore.cluster.join under a new name",
            members()
        )),
    }
}

fn secrets_differ() -> PeerRejection {
    let message = "the cluster secrets differ; set the same kvstore.cluster.secret on all nodes";
    PeerRejection::new(Reason::SecretsDiffer, message)
}

fn another_node(reached: &NodeName, meant: &NodeName) -> PeerRejection {
    let message = format!(
        "the address belongs to node {reached}, not {meant}; correct the address of {meant} in kvstore.cluster.members"
    );
    PeerRejection::new(Reason::AnotherNode, message)
}

fn another_cluster(node: &NodeName, its: Uuid, this: &NodeName, ours: Uuid) -> PeerRejection {
    let message = format!(
        "node {node} belongs to cluster {its}, node {this} to cluster {ours}; correct kvstore.cluster.members, or kvstore.storage.data-dir of the misconfigured node"
    );
    PeerRejection::new(Reason::AnotherCluster, message)
}

fn shards_differ(node: &NodeName, its: u32, ours: u32) -> PeerRejection {
    let message = format!(
        "node {node} is configured for {its} shards, but this cluster has {ours}; empty its data directory and set kvstore.hash-ring.shards: {ours}"
    );
    PeerRejection::new(Reason::ShardsDiffer, message)
}

fn not_formed(node: &NodeName) -> PeerRejection {
    let message = format!("node {node} has not formed its cluster yet");
    PeerRejection::new(Reason::NotReady, message)
}

fn joins(node: &NodeName) -> PeerRejection {
    PeerRejection::new(Reason::NotReady, format!("node {node} has not joined a cluster itself yet"))
}

/// Parses the server's cluster from a welcome. Returns `Some(None)` if the cluster is not formed,
/// and `None` if the message is malformed.
#[expect(clippy::option_option, reason = "distinguishes malformed, absent and present")]
fn read_formed(welcome: &Welcome) -> Option<Option<ClusterIdentity>> {
    if welcome.cluster.is_empty() {
        return welcome.members.is_empty().then_some(None);
    }
    let members = welcome.members.iter().map(read_member).collect::<Option<BTreeMap<_, _>>>()?;
    let cluster = read_uuid(&welcome.cluster)?;
    Some(Some(ClusterIdentity { cluster, revision: welcome.revision, members }))
}

/// Reads a member; `None` if the message is malformed.
pub(super) fn read_member(member: &Member) -> Option<(NodeName, Incarnation)> {
    Some((read_name(&member.node)?, Incarnation(read_uuid(&member.incarnation)?)))
}

/// Writes a member for [`read_member`].
pub(super) fn write_member(name: &NodeName, incarnation: Incarnation) -> Member {
    Member { node: name.0.clone(), incarnation: uuid_bytes(incarnation.0) }
}

fn read_name(text: &str) -> Option<NodeName> {
    is_name(text).then(|| NodeName(text.to_owned()))
}

fn read_uuid(bytes: &[u8]) -> Option<Uuid> {
    Uuid::from_slice(bytes).ok()
}

fn uuid_bytes(uuid: Uuid) -> Bytes {
    Bytes::copy_from_slice(uuid.as_bytes())
}

/// Returns cryptographically secure random bytes for a nonce or token.
pub(super) fn random_bytes() -> Bytes {
    Bytes::copy_from_slice(&rand::random::<[u8; RANDOM_BYTES]>())
}

#[cfg(test)]
mod tests;
