//! The handshake: both sides prove who they are. Pure: messages in, messages or a [`PeerRejection`] out.
//!
//! ```text
//! caller                                            callee
//!   hello: who, to whom, cluster, 32 random bytes ->
//!                                                 <- challenge: 32 random bytes
//!   proof: HMAC(secret, "caller", hello, challenge) ->
//!                                                 <- welcome: who, cluster, members, token,
//!                                                    HMAC(secret, "callee", hello,
//!                                                         challenge, welcome)
//! ```
//!
//! * A node learns nothing, not even who is a member, before it has proven that it knows the
//!   secret.
//! * Both proofs cover random bytes of both sides, so none can be used twice. They begin with the
//!   side, so none can be sent back.
//! * Proofs are compared in constant time. Without a secret the same is done with an empty one.
//! * A node that joins, or that only knows an address, does not say whom it calls. It may ask to be
//!   put on the list of members (`admit`), and opens no stream.
//! * A node that joins under a member's name may ask as well: its data directory may have been
//!   wiped. The cluster decides if it gets the name (`cluster/state/wiped`).
//! * A member that is not on this node's list is let in if it knows a newer one, with a larger
//!   revision. So a node that was away can hear from members that joined meanwhile.
//! * Over TLS the proofs also cover the key of the channel, which only its two ends know. A relay
//!   between two connections can prove nothing to either side.
//! * Without TLS the secret keeps strangers out. It does not help against somebody who can read or
//!   change the traffic between nodes.
//!
//! # What is proven
//!
//! HMAC-SHA256 of, in this order:
//!
//! 1. `kvstore peer 2 caller` or `kvstore peer 2 callee`; over TLS with a 3.
//! 2. Of hello: version, node, incarnation, to, nonce, cluster, number of members, the members,
//!    shards, revision.
//! 3. The nonce of the challenge, and over TLS the key of the channel.
//! 4. For the callee, of welcome: node, incarnation, cluster, number of members, name and
//!    incarnation of each, token, age, revision.
//!
//! Texts and bytes are slices, numbers varints (`util/coding`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use hmac::{Hmac, Mac as _};
use sha2::Sha256;
use uuid::Uuid;

use super::rejection::{PeerRejection, Reason};
use crate::cluster::{
    ClusterIdentity, Incarnation, MembershipState, NAME_BYTES_MAX, NodeName, is_name, list,
};
use crate::proto::raft::{Challenge, Hello, Member, Proof, Welcome};
use crate::util::coding::{put_slice, put_varint};

/// Version of a handshake over a plain connection.
const PLAIN: u32 = 2;

/// Version of a handshake over TLS.
const SECURED: u32 = 3;

/// Length of nonces and tokens.
const RANDOM_BYTES: usize = 32;

/// Most members that a message may name.
pub(super) const MEMBERS_MAX: usize = 1_024;

/// The sides of a handshake, as the proofs name them: plain, and over TLS.
const CALLER: [&[u8]; 2] = [b"kvstore peer 2 caller", b"kvstore peer 3 caller"];
const CALLEE: [&[u8]; 2] = [b"kvstore peer 2 callee", b"kvstore peer 3 callee"];

/// The identity of a node. It is fixed for as long as the node runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    /// Its name.
    pub node: NodeName,
    /// Its data directory.
    pub incarnation: Incarnation,
    /// Number of shards of its cluster.
    pub shards: u32,
}

/// The secret that all nodes of a cluster share. It is shown nowhere.
#[derive(Clone)]
pub struct Secret {
    text: String,
    /// The key of the channel over which it is proven; `None` without TLS.
    channel: Option<[u8; 32]>,
}

impl Secret {
    /// The secret `text`; an empty text means that there is none.
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), channel: None }
    }

    /// The secret as it is proven over the TLS channel with the key `channel`, and nowhere else.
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
        put_varint(&mut said, hello.shards.into());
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

    /// The refusal of a node that has proven another secret.
    fn differs(&self) -> PeerRejection {
        if self.channel.is_none() {
            return secrets_differ();
        }
        let message = format!(
            "the cluster secrets differ, or something between the two nodes ends TLS; have one line of {} in kvstore.security.dir in common on all nodes, and let them reach each other directly",
            crate::net::tls::SECRET
        );
        PeerRejection::new(Reason::SecretsDiffer, message)
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.text.is_empty() { "Secret(none)" } else { "Secret(******)" })
    }
}

/// The caller's side of one handshake.
pub(super) struct ClientHandshake {
    hello: Hello,
}

/// The node that was reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) node: NodeName,
    pub(super) incarnation: Incarnation,
    /// Its cluster, once that is formed.
    pub(super) formed: Option<ClusterIdentity>,
    /// Opens one stream, or allows one call.
    pub(super) token: Bytes,
    /// How long the stream may last.
    pub(super) stream_age: Option<Duration>,
}

impl ClientHandshake {
    /// `who`, in `standing`, calls the node `to`, or whichever node answers.
    pub(super) fn new(
        who: &PeerIdentity,
        standing: &MembershipState,
        to: Option<&NodeName>,
    ) -> Self {
        let mut hello = Hello {
            version: PLAIN,
            node: who.node.0.clone(),
            incarnation: uuid_bytes(who.incarnation.0),
            to: to.map(|to| to.0.clone()).unwrap_or_default(),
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

    /// The same over TLS.
    pub(super) fn over_tls(mut self) -> Self {
        self.hello.version = SECURED;
        self
    }

    pub(super) fn hello(&self) -> Hello {
        self.hello.clone()
    }

    /// Makes the second step.
    pub(super) fn prove(
        &self,
        secret: &Secret,
        challenge: &Challenge,
    ) -> Result<Proof, PeerRejection> {
        if challenge.nonce.len() != RANDOM_BYTES {
            return Err(PeerRejection::malformed("the challenge"));
        }
        let proof = secret.caller(&self.hello, challenge).finalize().into_bytes();
        Ok(Proof { proof: Bytes::copy_from_slice(&proof) })
    }

    /// Checks the answer: the node must belong to this cluster, and be the one that was meant.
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
        })
    }
}

/// The callee's side of one handshake.
#[derive(Debug)]
pub(super) struct ServerHandshake {
    hello: Hello,
    challenge: Challenge,
    pub(super) node: NodeName,
    pub(super) incarnation: Incarnation,
    claims: Claims,
}

/// The caller's cluster, as the caller describes it.
#[derive(Debug)]
enum Claims {
    Forming(BTreeSet<NodeName>),
    Joining,
    Formed { cluster: Uuid, revision: u64 },
}

/// The role that a node claims in an existing cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// It founds the cluster.
    Founder,
    /// It wants to be a member.
    Candidate,
    /// It is a member, by this list of members or a later one.
    Member {
        /// The list that it knows.
        revision: u64,
    },
}

impl ServerHandshake {
    /// Reads the first step, which came over TLS if `is_secured`.
    pub(super) fn new(hello: Hello, is_secured: bool) -> Result<Self, PeerRejection> {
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
            // It would learn from no answer whom it means.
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
        let challenge = Challenge { nonce: random_bytes() };
        Ok(Self { hello, challenge, node, incarnation, claims })
    }

    pub(super) fn challenge(&self) -> Challenge {
        self.challenge.clone()
    }

    /// True if the caller has proven `secret`.
    pub(super) fn proves(&self, secret: &Secret, proof: &Proof) -> bool {
        secret.caller(&self.hello, &self.challenge).verify_slice(&proof.proof).is_ok()
    }

    /// Checks that the caller knows the secret, means this node, and may speak to it.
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

    /// Checks that the two found the same cluster.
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
                "node {} wants to form a cluster of {} with {} shards, node {} one of {} with {} shards; set the same kvstore.cluster.members and kvstore.hash-ring.shards on all nodes",
                self.node,
                list(theirs),
                self.hello.shards,
                who.node,
                list(ours),
                who.shards
            ),
        ))
    }

    /// The role that the caller claims.
    pub(super) const fn claim(&self) -> Claim {
        match self.claims {
            Claims::Forming(_) => Claim::Founder,
            Claims::Joining => Claim::Candidate,
            Claims::Formed { revision, .. } => Claim::Member { revision },
        }
    }

    /// True if the caller meant this node by name.
    pub(super) const fn is_addressed(&self) -> bool {
        !self.hello.to.is_empty()
    }

    /// Makes the last step.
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
        // 0 means no limit. No stream could have so short an age.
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
        };
        let proof = secret.callee(&self.hello, &self.challenge, &welcome).finalize();
        welcome.proof = Bytes::copy_from_slice(&proof.into_bytes());
        welcome
    }
}

/// Checks that `node`, with this data directory, may have the role that it claims, according to
/// `ours`.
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
        // This node has yet to learn the list on which it is.
        (_, Claim::Member { revision }) if revision > ours.revision => Ok(()),
        (_, Claim::Candidate) => Ok(()),
        (Some(known), Claim::Founder) => another_incarnation(format!(
            "node {node} presents incarnation {incarnation} but this cluster knows it as {known}: its data directory was wiped or replaced, with all that it has voted for. To give it its name back, run: kvstore node renew {node}"
        )),
        (Some(known), Claim::Member { .. }) => another_incarnation(format!(
            "node {node} presents incarnation {incarnation} but this cluster knows it as {known}: another data directory has got its name while this one was away, so this one is out of date"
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
        "this is node {reached}, not {meant}; correct the address of {meant} in kvstore.cluster.members"
    );
    PeerRejection::new(Reason::AnotherNode, message)
}

fn another_cluster(node: &NodeName, its: Uuid, this: &NodeName, ours: Uuid) -> PeerRejection {
    let message = format!(
        "node {node} belongs to cluster {its}, node {this} to cluster {ours}; correct kvstore.cluster.members, or kvstore.storage.data-dir of the node that is wrong here"
    );
    PeerRejection::new(Reason::AnotherCluster, message)
}

fn shards_differ(node: &NodeName, its: u32, ours: u32) -> PeerRejection {
    let message = format!(
        "node {node} asks for {its} shards, this cluster has {ours}; empty its data directory and set kvstore.hash-ring.shards: {ours}"
    );
    PeerRejection::new(Reason::ShardsDiffer, message)
}

fn not_formed(node: &NodeName) -> PeerRejection {
    let message = format!("node {node} has not formed its cluster yet");
    PeerRejection::new(Reason::NotReady, message)
}

fn joins(node: &NodeName) -> PeerRejection {
    PeerRejection::new(Reason::NotReady, format!("node {node} is about to join a cluster itself"))
}

/// The cluster of the node that answered, if it is formed. The outer `None` means that the message
/// is malformed.
#[expect(clippy::option_option, reason = "malformed, absent, there")]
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

/// Random bytes that nobody can guess.
pub(super) fn random_bytes() -> Bytes {
    Bytes::copy_from_slice(&rand::random::<[u8; RANDOM_BYTES]>())
}

#[cfg(test)]
mod tests;
