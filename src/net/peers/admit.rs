//! The server side of joining: handles a request to add a node to the member list, or to update a
//! member's address.
//!
//! The handshake has already authenticated the node. This module validates the details in its
//! request. [`AdmissionHandler`] decides whether to admit the node, and maintains the member
//! list.
//!
//! Used by `service`. The client side is in `join`.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use kvstore_core::cluster::{
    Incarnation, JoiningNode, MembershipState, NAME_BYTES_MAX, NodeName, Release, Weight, Zone,
    is_name,
};

use super::handshake::{MEMBERS_MAX, write_member};
use super::rejection::{PeerRejection, Reason};
use super::sessions::Session;
use crate::Endpoint;
use crate::proto::raft::{JoinRequest, JoinResponse, MemberAddress};

/// Maximum length of an address: a host name, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 253 + 6;

/// The membership after a node has been admitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmissionResult {
    /// The [`revision`](kvstore_core::cluster::ClusterIdentity::revision) of this member list. It is
    /// higher than the revision of any earlier list that did not contain the new node.
    pub revision: u64,
    /// All members, including the new node, each with its incarnation (the unique id of its data
    /// directory) and address.
    pub members: BTreeMap<NodeName, (Incarnation, String)>,
    /// The id of the new node's replica in the metadata group, which stores the member list.
    pub meta_replica: u64,
}

/// Adds nodes to the member list.
///
/// # Contract
///
/// * The joining node's name, incarnation and knowledge of the secret are authenticated, and
///   its other details are validated. A member with the same name and a different incarnation
///   may exist.
/// * The handler responds once the member list is durable in the cluster, whether it was
///   written by this node or through another. Admission is idempotent: an existing member gets
///   the same response as before, and its details are updated.
/// * [`Reason::NotAdmitted`] makes the joining node exit with the message. For other reasons
///   the node retries, here or on another node. [`Reason::AnotherIncarnation`] means that a
///   member already has its name.
/// * The handler is called on a Tokio runtime, and its future is dropped if the client
///   disconnects or the request times out. Work that it has started may still complete.
pub trait AdmissionHandler: Send + Sync + 'static {
    /// Adds `newcomer` to the member list, or returns the reason for rejecting it.
    fn admit(
        &self,
        newcomer: JoiningNode,
    ) -> BoxFuture<'static, Result<AdmissionResult, PeerRejection>>;
}

/// Validates the join `request` of the node authenticated by `session`. Fails if the request is
/// invalid, or if the local member list rules out admission.
pub(super) fn newcomer(
    session: Session,
    standing: &MembershipState,
    request: JoinRequest,
) -> Result<JoiningNode, PeerRejection> {
    session.check(standing)?;
    let refuse = |why: String| {
        let message = format!("node {} was not admitted: {why}", session.node);
        Err(PeerRejection::new(Reason::NotAdmitted, message))
    };
    if let MembershipState::Formed(ours) = standing
        && ours.members.len() >= MEMBERS_MAX
        && !ours.members.contains_key(&session.node)
    {
        return refuse(format!("the cluster has {MEMBERS_MAX} members, which is the maximum"));
    }
    let JoinRequest { address, weight, zone, program, lost_meta_replica, returns } = request;
    if address.len() > ADDRESS_BYTES_MAX {
        return refuse(format!(
            "the node's address has {} bytes, at most {ADDRESS_BYTES_MAX} are allowed; correct kvstore.node.host",
            address.len()
        ));
    }
    let address = match address.parse::<Endpoint>() {
        Ok(endpoint) => endpoint.to_string(),
        Err(why) => {
            return refuse(format!(
                "the node's address {address:?} is invalid: {why}; correct kvstore.node.host"
            ));
        }
    };
    let most = Weight::MAX.0;
    let Some(weight) = u16::try_from(weight).ok().filter(|weight| (1..=most).contains(weight))
    else {
        return refuse(format!("kvstore.node.weight is {weight}; it must be 1 to {most}"));
    };
    if !zone.is_empty() && !is_name(&zone) {
        let shown: String = zone.chars().take(NAME_BYTES_MAX).collect();
        return refuse(format!(
            "kvstore.node.zone is {shown:?}; a zone has 1 to {NAME_BYTES_MAX} characters of A-Z a-z 0-9 . _ -"
        ));
    }
    let zone = (!zone.is_empty()).then_some(Zone(zone));
    let program = program.map_or_else(Release::unknown, |program| Release {
        release: program.release,
        oldest: program.oldest,
        newest: program.newest,
    });
    if program.release.len() > NAME_BYTES_MAX || program.oldest > program.newest {
        return refuse(
            "the node's release name or range of cluster versions is invalid".to_owned(),
        );
    }
    let program = Some(program);
    let Session { node: name, incarnation, .. } = session;
    let lost_meta = (lost_meta_replica > 0).then_some(lost_meta_replica);
    let weight = Weight(weight);
    Ok(JoiningNode { name, incarnation, address, weight, zone, program, lost_meta, returns })
}

impl AdmissionResult {
    pub(super) fn into_response(self) -> JoinResponse {
        let members = self.members.into_iter().map(|(name, (incarnation, address))| {
            MemberAddress { member: Some(write_member(&name, incarnation)), address }
        });
        JoinResponse {
            members: members.collect(),
            revision: self.revision,
            meta_replica: self.meta_replica,
        }
    }
}
