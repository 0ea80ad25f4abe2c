//! Forms a new cluster: its members meet, and one of them decides.
//!
//! Every node is started with the same list of members, in any order. In rounds it shakes hands
//! with all others.
//!
//! * **The member whose name sorts first decides.** Once all others have answered in one round and
//!   wait as well, their data directories are the cluster.
//! * The others take over the answer of a node whose cluster is formed. So there is one decision,
//!   and two nodes cannot come to different ones.
//! * A cluster exists only after all its members have met once. From then on any of them may be
//!   down.
//! * A node ends if another data directory has its name, or if the lists of members differ.
//!
//! The result has to be durable before [`LocalPeer::set_formed`] tells others, because they will not
//! forget it. A node that ends earlier just begins again, even the one that decides.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::dial::{DialError, dial};
use super::handshake::{Claim, Peer, check};
use super::local::LocalPeer;
use super::rejection::{PeerRejection, Reason};
use crate::cluster::{ClusterIdentity, MembershipState, NodeName};

/// Longest wait between two rounds. The shortest is half of it.
const ROUND_WAIT: Duration = Duration::from_millis(300);

/// Meets the other members until the cluster is formed, however long that takes. Dropping the
/// future cancels it.
///
/// # Errors
///
/// The refusal of another node, if this one cannot become a member as it is set up.
pub async fn form(local: &LocalPeer) -> Result<ClusterIdentity, PeerRejection> {
    let members = match local.standing() {
        MembershipState::Forming(members) => members,
        MembershipState::Formed(formed) => return Ok(formed),
        MembershipState::Joining => {
            let message = format!("node {} joins a cluster and founds none", local.who.node);
            return Err(PeerRejection::new(Reason::NotReady, message));
        }
    };
    let mut told = String::new();
    loop {
        let round = meet(local, &members).await;
        if let Some(formed) = conclude(local, &members, &round)? {
            return Ok(formed);
        }
        let waits = waits_for(&round);
        if waits != told {
            tracing::info!("the cluster is not formed yet: {waits}");
            told = waits;
        }
        sleep(ROUND_WAIT.mul_f64(rand::random_range(0.5..=1.0))).await;
    }
}

/// The answers of the other members.
type Round = BTreeMap<NodeName, Result<Peer, DialError>>;

async fn meet(local: &LocalPeer, members: &BTreeSet<NodeName>) -> Round {
    let others = members.iter().filter(|member| **member != local.who.node);
    join_all(others.map(async |node| {
        let answer = match local.places(node).into_iter().next() {
            Some(endpoint) => dial(local, Some(node), &endpoint).await.map(|dialled| dialled.peer),
            None => Err(DialError::Unreachable("its address is not known".to_owned())),
        };
        (node.clone(), answer)
    }))
    .await
    .into_iter()
    .collect()
}

/// The cluster, if the round decides it.
fn conclude(
    local: &LocalPeer,
    members: &BTreeSet<NodeName>,
    round: &Round,
) -> Result<Option<ClusterIdentity>, PeerRejection> {
    let mut met = BTreeMap::from([(local.who.node.clone(), local.who.incarnation)]);
    let mut found: Option<(&NodeName, &ClusterIdentity)> = None;
    for (node, answer) in round {
        match answer {
            Err(DialError::Refused(refusal)) if refusal.reason.is_final() => {
                return Err(refusal.clone());
            }
            Err(_) => {}
            Ok(Peer { formed: None, incarnation, .. }) => {
                met.insert(node.clone(), *incarnation);
            }
            Ok(Peer { formed: Some(formed), .. }) => {
                check(formed, &local.who.node, local.who.incarnation, Claim::Founder)?;
                if let Some((other, first)) = found
                    && first.cluster != formed.cluster
                {
                    return Err(PeerRejection::new(
                        Reason::AnotherCluster,
                        format!(
                            "node {other} belongs to cluster {}, node {node} to cluster {}; correct kvstore.cluster.members",
                            first.cluster, formed.cluster
                        ),
                    ));
                }
                found = Some((node, formed));
            }
        }
    }
    if let Some((_, formed)) = found {
        return Ok(Some(formed.clone()));
    }
    let decides = members.first() == Some(&local.who.node);
    let all_met = met.len() == members.len();
    Ok((decides && all_met).then(|| ClusterIdentity::new(met, local.who.shards)))
}

/// The nodes that the cluster still waits for, and why.
fn waits_for(round: &Round) -> String {
    let missing: Vec<String> = round
        .iter()
        .filter_map(|(node, answer)| Some(format!("node {node}: {}", answer.as_ref().err()?)))
        .collect();
    if missing.is_empty() {
        return "all members are there; the first one by name decides".to_owned();
    }
    missing.join("; ")
}
