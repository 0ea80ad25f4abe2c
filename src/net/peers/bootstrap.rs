//! Bootstraps a new cluster: the initial members contact each other, and one of them decides the
//! cluster's identity.
//!
//! Every node is started with the same member list, in any order, and runs rounds of handshakes
//! with all other members.
//!
//! * **The member whose name sorts first decides.** Once all other members respond in the same
//!   round and are also bootstrapping, it forms the cluster from their incarnations.
//! * The other members adopt the result from any node whose cluster is formed. Because there is
//!   only one decision, nodes cannot disagree.
//! * Bootstrap therefore needs all initial members to be up at once. Afterwards, any of them
//!   may be down.
//! * A node fails if its name belongs to another incarnation, or if the member lists differ.
//! * Any member with evidence of an earlier cluster vetoes the decision, by rejecting the other
//!   members' handshakes (`other_cluster`).
//!
//! The result must be durable before [`LocalPeer::set_formed`] exposes it, because other nodes
//! persist it. A node that crashes earlier simply starts over, even if it is the deciding node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use kvstore_core::cluster::{ClusterIdentity, MembershipState, NodeName};
use tokio::time::{Instant, sleep, sleep_until};

use super::dial::{DialError, dial};
use super::handshake::{Claim, Peer, check};
use super::local::LocalPeer;
use super::rejection::{PeerRejection, Reason};

/// Maximum delay between rounds of handshakes. The actual delay is random, from 50 % to 100 % of
/// this value.
const ROUND_WAIT: Duration = Duration::from_millis(300);

/// How long after its start the deciding member waits for the survivors of an earlier cluster. In a
/// small cluster, each survivor reconnects every 300 ms.
const SURVIVOR_WAIT: Duration = Duration::from_millis(500);

/// Contacts the other initial members until the cluster is formed, without a timeout. Dropping the
/// future cancels the attempt.
///
/// # Errors
///
/// Returns a rejection if this node cannot become a member with its current configuration.
pub async fn form(local: &LocalPeer) -> Result<ClusterIdentity, PeerRejection> {
    let members = match local.standing() {
        MembershipState::Forming(members) => members,
        MembershipState::Formed(formed) => return Ok(formed),
        MembershipState::Joining => {
            let message =
                format!("node {} is joining a cluster, so it cannot bootstrap one", local.who.node);
            return Err(PeerRejection::new(Reason::NotReady, message));
        }
    };

    let is_decider = members.first() == Some(&local.who.node);
    let decides_from = Instant::now() + SURVIVOR_WAIT;
    let mut told = String::new();
    loop {
        let has_waited = Instant::now() >= decides_from;
        // The members of this node's own new cluster also cause a veto, so report a veto only if
        // the round after it finds no cluster to adopt.
        let veto = local.evidence.veto(&local.who.node);
        let round = handshake_round(local, &members).await;

        let decides = is_decider && has_waited && local.evidence.veto(&local.who.node).is_none();
        if let Some(outcome) = conclude(local, &members, &round, decides).transpose() {
            local.note_waiting(None);
            return outcome;
        }

        let waits = waits_for(&round);
        if let Some(veto) = veto {
            if local.note_waiting(Some(veto.clone())) {
                tracing::error!("{veto}");
            }
        } else if waits != told {
            tracing::info!("the cluster is not formed yet: {waits}");
            told = waits;
        }

        tokio::select! {
            () = sleep(ROUND_WAIT.mul_f64(rand::random_range(0.5..=1.0))) => {}
            () = sleep_until(decides_from), if is_decider && !has_waited => {}
            () = local.evidence.found.notified() => {}
        }
    }
}

/// The handshake results of one round, by member.
type Round = BTreeMap<NodeName, Result<Peer, DialError>>;

async fn handshake_round(local: &LocalPeer, members: &BTreeSet<NodeName>) -> Round {
    let others = members.iter().filter(|member| **member != local.who.node);
    join_all(others.map(async |node| {
        let answer = match local.endpoints_of(node).into_iter().next() {
            Some(endpoint) => dial(local, Some(node), &endpoint).await.map(|dialled| dialled.peer),
            None => Err(DialError::Unreachable("the peer's address is not known".to_owned())),
        };
        (node.clone(), answer)
    }))
    .await
    .into_iter()
    .collect()
}

/// Returns the cluster's identity if this round of handshakes allows this node to adopt the
/// identity from a peer or, if `decides` is set, to form the cluster.
fn conclude(
    local: &LocalPeer,
    members: &BTreeSet<NodeName>,
    round: &Round,
    decides: bool,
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
    let all_met = met.len() == members.len();
    Ok((decides && all_met).then(|| ClusterIdentity::new(met, local.who.shards)))
}

/// Describes which nodes bootstrap is still waiting for, and why.
fn waits_for(round: &Round) -> String {
    let missing: Vec<String> = round
        .iter()
        .filter_map(|(node, answer)| Some(format!("node {node}: {}", answer.as_ref().err()?)))
        .collect();
    if missing.is_empty() {
        return "all members are reachable; waiting for the member whose name sorts first to form the cluster".to_owned();
    }
    missing.join("; ")
}
