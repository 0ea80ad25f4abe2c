//! Joins an existing cluster by contacting the configured seed nodes in turn until one admits this
//! node.
//!
//! * The cluster makes the decision, and responds only once the new member list is durable.
//!   Joining is idempotent, so a node that crashes partway through simply retries.
//! * An incompatible node is rejected by the first seed that it reaches, and fails with that
//!   error.
//! * A node whose data directory was wiped waits until the cluster lets it rejoin under its old id,
//!   either through `kvstore node renew` or automatically (`kvstore.cluster.renew: auto`).
//! * An existing member sends the same request when its address has changed, or when it has
//!   lost the earlier response.
//!
//! As with `form`, the result must be durable before it is passed to [`LocalPeer::set_formed`].

use std::sync::atomic::Ordering;
use std::time::Duration;

use kvstore_core::cluster::{ClusterIdentity, MembershipState, NodeName, Release};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::dial::{DialError, dial};
use super::handshake::{MEMBERS_MAX, PeerIdentity, read_member};
use super::local::{Addresses, LocalPeer};
use super::rejection::{PeerRejection, Reason};
use super::service::ADMIT_TIMEOUT;
use crate::Endpoint;
use crate::proto::raft::{self, JoinRequest, JoinResponse};

/// Maximum delay between rounds of join requests. The actual delay is random, from 50 % to 100 % of
/// this value.
const ROUND_WAIT: Duration = Duration::from_millis(500);

/// The response timeout: the server's admission timeout plus an allowance for network delay.
const ANSWER_TIMEOUT: Duration = ADMIT_TIMEOUT.saturating_add(Duration::from_secs(1));

/// The details that a node sends about itself when it joins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinInfo {
    /// The node's advertised address, as `host:port`.
    pub address: String,
    /// The node's relative share of the load, from 1 to 1000.
    pub weight: u16,
    /// The node's failure domain.
    pub zone: Option<String>,
    /// The node's release and supported cluster versions.
    pub program: Release,
    /// The id of the node's replica in the metadata group, if that replica has lost its data.
    pub lost_meta: Option<u64>,
}

/// The result of a successful join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinResult {
    /// The cluster and its members, including this node.
    pub formed: ClusterIdentity,
    /// The members' addresses.
    pub addresses: Addresses,
    /// The id of this node's replica in the metadata group, which stores the member list.
    pub meta_replica: u64,
    /// The node that answered.
    pub via: NodeName,
}

/// Requests admission to the cluster, retrying until a node grants it.
///
/// Contacts the other members whose addresses are known (a new node knows none), and then
/// `seeds`. Dropping the future cancels the attempt.
///
/// # Errors
///
/// Returns a peer's rejection if this node cannot become a member with its current
/// configuration.
pub async fn join(
    local: &LocalPeer,
    seeds: &[Endpoint],
    about: &JoinInfo,
) -> Result<JoinResult, PeerRejection> {
    let mut told = String::new();
    // True once a member has reported that this node's name is registered with a different data
    // directory.
    let mut returns = false;
    loop {
        let mut waits = Vec::new();
        for endpoint in endpoints(local, seeds) {
            match request_join(local, &endpoint, about, returns).await {
                Ok(joined) => {
                    local.note_waiting(None);
                    return Ok(joined);
                }
                Err(DialError::Refused(refusal)) if is_permanent(local, &refusal) => {
                    return Err(refusal);
                }
                Err(DialError::Refused(refusal)) if is_wiped(&refusal) => {
                    returns = true;
                    if local.note_waiting(Some(refusal.message.clone())) {
                        tracing::warn!("waiting to rejoin under this node's old id: {refusal}");
                    }
                    // Skip the remaining nodes, because they would give the same response.
                    waits.clear();
                    break;
                }
                Err(error) => waits.push(format!("{endpoint}: {error}")),
            }
        }
        let waits = waits.join("; ");
        if waits != told && !waits.is_empty() {
            if matches!(local.standing(), MembershipState::Formed(_)) {
                tracing::info!("could not announce this node's address to any member yet: {waits}");
            } else {
                tracing::info!("this node has not joined the cluster yet: {waits}");
            }
            told = waits;
        }
        sleep(ROUND_WAIT.mul_f64(rand::random_range(0.5..=1.0))).await;
    }
}

/// Returns the addresses to contact, without duplicates.
fn endpoints(local: &LocalPeer, seeds: &[Endpoint]) -> Vec<Endpoint> {
    let addresses = local.addresses();
    let others = addresses.keys().filter(|node| **node != local.who.node);
    let mut endpoints = Vec::new();
    for endpoint in others.flat_map(|node| local.endpoints_of(node)).chain(seeds.iter().cloned()) {
        if !endpoints.contains(&endpoint) {
            endpoints.push(endpoint);
        }
    }
    endpoints
}

/// True if the rejection is permanent, so retrying is pointless.
fn is_permanent(local: &LocalPeer, refusal: &PeerRejection) -> bool {
    let is_member = matches!(local.standing(), MembershipState::Formed(_));
    match refusal.reason {
        // For an existing member, this rejection only means that one address leads to another
        // cluster, so the remaining addresses are still worth trying.
        Reason::AnotherCluster => !is_member,
        // If this node is a member, a node with another data directory has permanently taken over
        // its name. Otherwise this node was wiped, and can wait to rejoin under its old id.
        Reason::AnotherIncarnation => is_member,
        reason => reason.is_final(),
    }
}

/// True if the rejection says that this node's name is registered with a different incarnation
/// (data directory id).
fn is_wiped(refusal: &PeerRejection) -> bool {
    refusal.reason == Reason::AnotherIncarnation
}

/// Connects to `endpoint` and returns whether it is this node's own address, or `None` on timeout.
pub async fn leads_here(local: &LocalPeer, endpoint: &Endpoint) -> Option<bool> {
    match dial(local, Some(&local.who.node), endpoint).await {
        Ok(_) => Some(true),
        Err(DialError::Late) => None,
        Err(DialError::Unreachable(_) | DialError::Refused(_)) => Some(false),
    }
}

/// Returns the name of the member at `endpoint` if it runs a release before 0.8.0. `local` must not
/// reject such releases.
pub async fn older_node_at(local: &LocalPeer, endpoint: &Endpoint) -> Option<NodeName> {
    local.surveys_releases.store(true, Ordering::Release);
    let peer = dial(local, None, endpoint).await.ok()?.peer;
    (peer.oldest_version == 0).then_some(peer.node)
}

/// Sends a join request to `endpoint`. If the `returns` flag is set, this node asks only to rejoin
/// as an existing member, and the cluster does not add it as a new member.
async fn request_join(
    local: &LocalPeer,
    endpoint: &Endpoint,
    about: &JoinInfo,
    returns: bool,
) -> Result<JoinResult, DialError> {
    let dialled = dial(local, None, endpoint).await?;
    let request = dialled.request(JoinRequest {
        address: about.address.clone(),
        weight: about.weight.into(),
        zone: about.zone.clone().unwrap_or_default(),
        program: Some(raft::Program {
            release: about.program.release.clone(),
            oldest: about.program.oldest,
            newest: about.program.newest,
        }),
        lost_meta_replica: about.lost_meta.unwrap_or_default(),
        returns,
    });
    let (mut client, peer) = (dialled.client, dialled.peer);
    let answer = timeout(ANSWER_TIMEOUT, client.join(request)).await.map_err(|_| {
        DialError::Unreachable(format!("node {} did not answer in {ANSWER_TIMEOUT:?}", peer.node))
    })?;
    let malformed = || PeerRejection::malformed("the list of members");
    let cluster = peer.formed.ok_or_else(malformed)?.cluster;
    let joined = read(&local.who, cluster, peer.node, answer?.into_inner());
    Ok(joined.ok_or_else(malformed)?)
}

/// Parses a peer's join response. Returns `None` if the response is malformed or does not list this
/// node as a member.
fn read(
    who: &PeerIdentity,
    cluster: Uuid,
    via: NodeName,
    response: JoinResponse,
) -> Option<JoinResult> {
    let JoinResponse { members, revision, meta_replica } = response;
    if members.len() > MEMBERS_MAX {
        return None;
    }
    let mut formed = ClusterIdentity { cluster, revision, members: [].into() };
    let mut addresses = Addresses::new();
    for one in members {
        let (name, incarnation) = read_member(&one.member?)?;
        addresses.insert(name.clone(), one.address.parse().ok()?);
        formed.members.insert(name, incarnation);
    }
    (formed.members.get(&who.node) == Some(&who.incarnation)).then_some(JoinResult {
        formed,
        addresses,
        meta_replica,
        via,
    })
}

#[cfg(test)]
mod tests {
    use kvstore_core::cluster::Incarnation;

    use super::*;
    use crate::peers::handshake::write_member;
    use crate::proto::raft::{Member, MemberAddress};

    fn incarnation(number: u128) -> Incarnation {
        Incarnation(Uuid::from_u128(number))
    }

    fn one(name: &str, number: u128, address: &str) -> MemberAddress {
        let member = write_member(&name.into(), incarnation(number));
        MemberAddress { member: Some(member), address: address.to_owned() }
    }

    #[test]
    fn incomplete_list_of_members_is_refused() {
        let who = PeerIdentity { node: "n2".into(), incarnation: incarnation(2), shards: 4 };
        let read = |members| {
            let response = JoinResponse { members, revision: 5, meta_replica: 9 };
            read(&who, Uuid::nil(), "n1".into(), response)
        };
        let (first, own) = (one("n1", 1, "a:1"), one("n2", 2, "[::1]:2"));
        let joined = read(vec![first.clone(), own.clone()]).expect("a list");
        assert_eq!((joined.formed.revision, joined.meta_replica), (5, 9));
        assert_eq!(joined.addresses[&who.node].to_string(), "[::1]:2");
        let member = |node: &str, bytes: &'static [u8]| Member {
            node: node.to_owned(),
            incarnation: bytes.into(),
        };
        for members in [
            vec![],
            vec![first.clone()],
            vec![first.clone(), one("n2", 3, "a:2")],
            vec![one("n1", 1, ""), own.clone()],
            vec![MemberAddress { member: None, ..first.clone() }, own.clone()],
            vec![MemberAddress { member: Some(member("n1", b"short")), ..first }, own.clone()],
            vec![one("n 1", 1, "a:1"), own.clone()],
            vec![own; MEMBERS_MAX + 1],
        ] {
            assert_eq!(read(members.clone()), None, "{members:?}");
        }
    }
}
