//! The side that is asked to put a node on the list of members. The node may be new, or a member
//! with a new address.
//!
//! The handshake has proven the name of the node. This module checks what the node says of itself.
//! [`AdmissionHandler`] decides if the cluster takes it, and keeps the list of members.
//!
//! Callers: `service`. The side that asks is `join`.

use std::collections::BTreeMap;

use futures::future::BoxFuture;

use super::handshake::{MEMBERS_MAX, write_member};
use super::rejection::{PeerRejection, Reason};
use super::sessions::Session;
use crate::cluster::{
    Incarnation, JoiningNode, MembershipState, NAME_BYTES_MAX, NodeName, Release, Weight, Zone,
    is_name,
};
use crate::net::Endpoint;
use crate::proto::raft::{JoinRequest, JoinResponse, MemberAddress};

/// Longest address: a host name, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 253 + 6;

/// The cluster with a newcomer in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmissionResult {
    /// The number of this list of members: see [`revision`](crate::cluster::Formed::revision). It
    /// is larger than that of the last list without the newcomer.
    pub revision: u64,
    /// All members, including the newcomer, and their addresses.
    pub members: BTreeMap<NodeName, (Incarnation, String)>,
    /// The number of the newcomer's replica in the group that keeps the list.
    pub meta_replica: u64,
}

/// Puts nodes on the list of members.
///
/// # Contract
///
/// * The newcomer has proven its name, its incarnation and that it knows the secret. What it says
///   of itself is within its limits. A member may have its name with another incarnation.
/// * It answers once the list is durable in the cluster, here or through another node. A newcomer
///   that is a member already gets the same answer as before; its other details are updated.
/// * [`Reason::NotAdmitted`] ends the node that asks with the sentence. After other reasons it asks
///   again, here or elsewhere. [`Reason::AnotherIncarnation`] means that a member has its name.
/// * It is called on a runtime, and dropped when the caller leaves or time is up. Work that it has
///   begun may still be finished.
pub trait AdmissionHandler: Send + Sync + 'static {
    /// Puts `newcomer` on the list, or says why not.
    fn admit(
        &self,
        newcomer: JoiningNode,
    ) -> BoxFuture<'static, Result<AdmissionResult, PeerRejection>>;
}

/// The node behind `session`, which describes itself in `request`. Fails if it may not be a member,
/// as far as this node knows.
pub(super) fn newcomer(
    session: Session,
    standing: &MembershipState,
    request: JoinRequest,
) -> Result<JoiningNode, PeerRejection> {
    session.check(standing)?;
    let refuse = |why: String| {
        let message = format!("node {} is not taken in: {why}", session.node);
        Err(PeerRejection::new(Reason::NotAdmitted, message))
    };
    if let MembershipState::Formed(ours) = standing
        && ours.members.len() >= MEMBERS_MAX
        && !ours.members.contains_key(&session.node)
    {
        return refuse(format!("the cluster has {MEMBERS_MAX} members, as many as it can have"));
    }
    let JoinRequest { address, weight, zone, program, lost_meta_replica, returns } = request;
    if address.len() > ADDRESS_BYTES_MAX {
        return refuse(format!(
            "its address has {} bytes, at most {ADDRESS_BYTES_MAX} are allowed; correct kvstore.node.host",
            address.len()
        ));
    }
    let address = match address.parse::<Endpoint>() {
        Ok(endpoint) => endpoint.to_string(),
        Err(why) => {
            return refuse(format!("its address is {address:?}, {why}; correct kvstore.node.host"));
        }
    };
    let most = Weight::MAX.0;
    let Some(weight) = u16::try_from(weight).ok().filter(|weight| (1..=most).contains(weight))
    else {
        return refuse(format!("kvstore.node.weight is {weight}, 1 to {most} are allowed"));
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
        return refuse("its program names no release and no range of cluster versions".to_owned());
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
