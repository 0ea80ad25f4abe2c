//! Joins an existing cluster: asks the configured nodes (seeds), one after the other, until one
//! says that this node is a member.
//!
//! * This node decides nothing. The answer comes once the list of members with this node is durable
//!   in the cluster. A later question gets the same answer, so a node that ends in between just
//!   begins again.
//! * A node that does not fit hears so from the first seed that it reaches, and ends with that.
//! * A node whose data directory was wiped waits until the cluster has given it its name back
//!   (`cluster/state/wiped`).
//! * A member asks in the same way when its address has changed, or when it has forgotten the
//!   answer.
//!
//! The result has to be durable before [`LocalPeer::set_formed`], as with `form`.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::dial::{DialError, dial};
use super::handshake::{MEMBERS_MAX, PeerIdentity, read_member};
use super::local::{Addresses, LocalPeer};
use super::rejection::{PeerRejection, Reason};
use super::service::ADMIT_TIMEOUT;
use crate::cluster::{ClusterIdentity, MembershipState, NodeName, Release};
use crate::net::Endpoint;
use crate::proto::raft::{self, JoinRequest, JoinResponse};

/// Longest wait between two rounds. The shortest is half of it.
const ROUND_WAIT: Duration = Duration::from_millis(500);

/// Time for an answer: the longest time of the other side, and its way.
const ANSWER_TIMEOUT: Duration = ADMIT_TIMEOUT.saturating_add(Duration::from_secs(1));

/// The details that a node tells of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinInfo {
    /// Where others reach it, `host:port`.
    pub address: String,
    /// Its share of the load compared with others: 1 to 1000.
    pub weight: u16,
    /// The zone: nodes of one zone may fail together.
    pub zone: Option<String>,
    /// Its program.
    pub program: Release,
    /// Its replica of the group that keeps the list of members, if that has lost its data.
    pub lost_meta: Option<u64>,
}

/// The answer to a node that is a member now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinResult {
    /// The cluster and its members, including this node.
    pub formed: ClusterIdentity,
    /// Their addresses.
    pub addresses: Addresses,
    /// The number of this node's replica in the group that keeps the list of members.
    pub meta_replica: u64,
    /// The node that answered.
    pub via: NodeName,
}

/// Asks to be put on the list of members until a node has done so.
///
/// It asks the other members whose addresses are known, then `seeds`. A node that joins knows no
/// members yet. Dropping the future cancels it.
///
/// # Errors
///
/// The refusal of another node, if this one cannot be a member as it is set up.
pub async fn join(
    local: &LocalPeer,
    seeds: &[Endpoint],
    about: &JoinInfo,
) -> Result<JoinResult, PeerRejection> {
    let mut told = String::new();
    // True once a member knows this node's name with another data directory.
    let mut returns = false;
    loop {
        let mut waits = Vec::new();
        for endpoint in endpoints(local, seeds) {
            match ask(local, &endpoint, about, returns).await {
                Ok(joined) => {
                    local.note_waiting(None);
                    return Ok(joined);
                }
                Err(DialError::Refused(refusal)) if ends(local, &refusal) => return Err(refusal),
                Err(DialError::Refused(refusal)) if is_wiped(&refusal) => {
                    returns = true;
                    if local.note_waiting(Some(refusal.message.clone())) {
                        tracing::warn!("this node waits to get its name back: {refusal}");
                    }
                    // The others know the same.
                    waits.clear();
                    break;
                }
                Err(error) => waits.push(format!("{endpoint}: {error}")),
            }
        }
        let waits = waits.join("; ");
        if waits != told && !waits.is_empty() {
            if matches!(local.standing(), MembershipState::Formed(_)) {
                tracing::info!("no member knows yet where this one is reached now: {waits}");
            } else {
                tracing::info!("this node has not joined the cluster yet: {waits}");
            }
            told = waits;
        }
        sleep(ROUND_WAIT.mul_f64(rand::random_range(0.5..=1.0))).await;
    }
}

/// The nodes to ask, each once.
fn endpoints(local: &LocalPeer, seeds: &[Endpoint]) -> Vec<Endpoint> {
    let addresses = local.addresses();
    let others = addresses.keys().filter(|node| **node != local.who.node);
    let mut endpoints = Vec::new();
    for endpoint in others.flat_map(|node| local.places(node)).chain(seeds.iter().cloned()) {
        if !endpoints.contains(&endpoint) {
            endpoints.push(endpoint);
        }
    }
    endpoints
}

/// True if there is no use in asking again.
fn ends(local: &LocalPeer, refusal: &PeerRejection) -> bool {
    let is_member = matches!(local.standing(), MembershipState::Formed(_));
    match refusal.reason {
        // A seed that leads a member to another cluster is wrong itself.
        Reason::AnotherCluster => !is_member,
        // Another data directory has got the member's name.
        Reason::AnotherIncarnation => is_member,
        reason => reason.is_final(),
    }
}

/// True if the cluster knows this node's name with another data directory.
fn is_wiped(refusal: &PeerRejection) -> bool {
    refusal.reason == Reason::AnotherIncarnation
}

/// Calls `endpoint`, and returns true if this node answers there. `None` if no answer came in time.
pub async fn leads_here(local: &LocalPeer, endpoint: &Endpoint) -> Option<bool> {
    match dial(local, Some(&local.who.node), endpoint).await {
        Ok(_) => Some(true),
        Err(DialError::Late) => None,
        Err(DialError::Unreachable(_) | DialError::Refused(_)) => Some(false),
    }
}

/// Asks the node at `endpoint`. A node that `returns` gets its name back or nothing.
async fn ask(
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

/// Reads the answer of `via` to `who`; `None` if it is no list with `who` on it.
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
    use super::*;
    use crate::cluster::Incarnation;
    use crate::handshake::write_member;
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
