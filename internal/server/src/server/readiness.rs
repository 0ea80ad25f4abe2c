//! Derives a member's readiness and health from the state of its replicas. Used by
//! `server/cluster`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::cluster::{ClusterState, NodeName, Shard as ShardPlaces};
use crate::node::Node;
use crate::prelude::*;
use crate::raft::types::GroupId;
use crate::raft::{self, Leadership, Replica};
use crate::telemetry::{ComponentHealth, Status};
use crate::types::ShardId;

/// The message that explains why a node is not ready when all its shards are corrupt.
pub(super) const DAMAGED: &str =
    "all shards of this node are damaged; run `kvstore status` to list the corrupt files";

/// The component name of the meta group in the node's health report.
pub(super) const META: &str = "meta group";

/// Maximum number of unapplied log entries for a replica to count as ready. The limit is higher
/// than the backlog that load alone causes, and low enough that the entries are applied within a
/// second.
pub(super) const APPLY_LAG_MAX: u64 = 10_000;

/// Counts the shards on `node` by state. Each shard is exactly one of `led`, `leaderless`, `behind`
/// and `failed`. It may also be at risk (one more failure would lose its quorum), moving, or
/// quiesced (`asleep`).
pub(super) fn by_state(node: &Node) -> Vec<(&'static str, usize)> {
    let [mut led, mut leaderless, mut behind, mut failed] = [0; 4];
    let [mut at_risk, mut moving, mut asleep] = [0; 3];
    let state = node.meta().state();
    for replica in node.replicas() {
        let id = ShardId(replica.group().0);
        let place = state.as_ref().and_then(|state| state.shard(id));
        if state.is_some() && place.is_none() {
            // The shard is retired, and loses its leader while its replicas are erased.
            continue;
        }
        moving += usize::from(place.is_some_and(|place| place.change.is_some()));

        let status = replica.status();
        let count = match (status.failed.is_some(), status.leader.is_some(), lag(&status)) {
            (true, _, _) => &mut failed,
            (_, false, _) => &mut leaderless,
            (_, _, lag) if lag > APPLY_LAG_MAX => &mut behind,
            _ => &mut led,
        };
        *count += 1;
        asleep += usize::from(replica.is_asleep());
        at_risk += usize::from(status.leader.is_some() && replica.is_at_risk());
    }

    vec![
        ("led", led),
        ("leaderless", leaderless),
        ("behind", behind),
        ("failed", failed),
        ("at_risk", at_risk),
        ("moving", moving),
        ("asleep", asleep),
    ]
}

/// Explains why `node` is so degraded that it has withdrawn from service, if it has.
pub(super) fn why_degraded(node: &Node) -> Option<String> {
    let reason = node.withdrawal()?;
    Some(format!("this node is degraded, because {reason}; it serves again after a stable period"))
}

/// Returns the health of every shard on `node`, by name, and of the meta group. A withdrawn node
/// reports only the reason, because its view of the shards may be outdated.
pub(super) fn health(node: &Node, state: &ClusterState) -> ComponentHealth {
    if let Some(why) = why_degraded(node) {
        return ComponentHealth::new(Status::OutOfService).detail("reason", why);
    }

    // A target of a resharding serves no clients, so its election or backlog does not count.
    let replicas = state.serving().filter_map(|(id, _)| node.replica(GroupId(id.0)));
    let shards =
        replicas.map(|replica| (ShardId(replica.group().0).to_string(), replica_health(&replica)));
    let meta = node.replica(GroupId::META).map(|replica| replica_health(&replica));
    let meta = meta.map(|health| (META.to_owned(), health));

    let damaged = state.serving().filter(|(id, _)| node.does_without(GroupId(id.0)));
    let damaged = damaged.map(|(id, _)| {
        let health = ComponentHealth::new(Status::Down);
        (
            id.to_string(),
            health
                .detail("reason", "the replica is corrupt; run `kvstore status` to find the file"),
        )
    });
    ComponentHealth::composite(shards.chain(meta).chain(damaged).collect::<BTreeMap<_, _>>())
}

/// Counts how many shards are in each leadership state, considering only current shards in which
/// `node` votes. If there are no such shards, counts the meta group instead, which every node has. A
/// node that lost its replicas is not ready until their replacements are voters, so that a rolling
/// restart waits for that node.
pub(super) fn leader_counts(node: &Node, state: &ClusterState) -> LeaderCounts {
    let mut standing = LeaderCounts::default();
    let votes =
        |(_, shard): &(_, &ShardPlaces)| shard.voters.values().any(|voter| voter == node.name());
    for (id, shard) in state.serving().filter(votes) {
        let group = GroupId(id.0);
        if shard.renews(node.name()) {
            standing.copying += 1;
        } else if node.does_without(group) {
            standing.damaged += 1;
        } else {
            standing.add(node.replica(group).as_deref());
        }
    }

    if standing == LeaderCounts::default() {
        standing.add(node.replica(GroupId::META).as_deref());
    }
    standing
}

/// Returns the health of a group on this node.
fn replica_health(replica: &Replica) -> ComponentHealth {
    let health = shard_health(replica.status());
    match replica.lead() {
        Leadership::Missing(nodes) => health.detail("reason", no_majority(&nodes)),
        Leadership::Electing => health.detail("reason", "no leader at the moment"),
        Leadership::Led => health,
    }
}

fn no_majority<'a>(missing: impl IntoIterator<Item = &'a NodeName>) -> String {
    let missing: Vec<&str> = missing.into_iter().map(|node| node.0.as_str()).collect();
    format!("no majority: writes and reads are refused; missing: {}", missing.join(", "))
}

/// Returns the number of log entries that are not applied yet.
pub(super) const fn lag(status: &raft::Status) -> u64 {
    status.last_index.saturating_sub(status.applied_index)
}

fn shard_health(status: raft::Status) -> ComponentHealth {
    let lag = lag(&status);
    let how = if status.failed.is_some() || status.leader.is_none() {
        Status::Down
    } else if lag > APPLY_LAG_MAX {
        Status::OutOfService
    } else {
        Status::Up
    };

    let mut health = ComponentHealth::new(how)
        .detail("role", if status.leads && status.leader.is_some() { "leader" } else { "follower" })
        .detail("term", status.term)
        .detail("lastIndex", status.last_index)
        .detail("appliedIndex", status.applied_index);
    if how == Status::OutOfService {
        health = health.detail("reason", format!("{lag} log entries are not applied yet"));
    }
    if let Some(leader) = status.leader {
        health = health.detail("leader", leader.0);
    }
    if let Some(why) = status.failed {
        health = health.detail("error", why);
    }
    health
}

/// Counts a node's Raft groups by leadership state, to decide readiness.
///
/// A node becomes ready when every group that can elect a leader has one. It stays ready while any
/// group has a leader. As a result:
///
/// * an ordinary election does not remove a node from a load balancer;
/// * a shard that no node can serve does not remove nodes that serve other shards;
/// * a partitioned node is removed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LeaderCounts {
    led: usize,
    /// The number of groups that have no leader but can reach a quorum to elect one.
    electing: usize,
    /// The number of groups whose local replica does not exist yet.
    coming: usize,
    /// The number of groups whose local replica was lost and is being rebuilt.
    copying: usize,
    /// The unreachable nodes that prevent groups from electing a leader.
    missing: BTreeSet<NodeName>,
    leaderless: usize,
    /// The number of groups whose local replica is corrupt and not running.
    damaged: usize,
}

impl LeaderCounts {
    fn add(&mut self, replica: Option<&Replica>) {
        match replica.map(Replica::lead) {
            None => self.coming += 1,
            Some(Leadership::Led) => self.led += 1,
            Some(Leadership::Electing) => self.electing += 1,
            Some(Leadership::Missing(nodes)) => {
                self.leaderless += 1;
                self.missing.extend(nodes);
            }
        }
    }

    /// Returns why the node is not ready, or `None` if it is ready. The `serves` flag records
    /// whether the node was ready at the previous call.
    pub(super) fn why_not_ready(&self, serves: &AtomicBool) -> Option<String> {
        let Self { led, electing, coming, copying, missing, leaderless, damaged } = self;
        let waiting = electing + coming;
        let all = led + copying + waiting + leaderless;
        let why = if *led == 0 && *leaderless > 0 {
            Some(no_majority(missing))
        } else if *copying > 0 && (*led == 0 || !serves.load(Ordering::Acquire)) {
            Some(format!(
                "{copying} of {all} local shards are receiving their data from other nodes"
            ))
        } else if *damaged > 0 && led + waiting == 0 {
            Some(DAMAGED.to_owned())
        } else if *led == 0 || !serves.load(Ordering::Acquire) && waiting > 0 {
            Some(format!("{waiting} of {all} local shards have no leader yet"))
        } else {
            None
        };

        serves.store(why.is_none(), Ordering::Release);
        why
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_stays_ready_for_as_long_as_a_shard_has_a_leader() {
        let serves = AtomicBool::new(false);
        let standing = |led, electing, leaderless| {
            let missing = ["n3", "n2"].into_iter().take(2 * leaderless).map(NodeName::from);
            LeaderCounts {
                led,
                electing,
                leaderless,
                missing: missing.collect(),
                ..LeaderCounts::default()
            }
        };
        let why = |led, electing, leaderless| {
            standing(led, electing, leaderless).why_not_ready(&serves).unwrap_or_default()
        };
        assert_eq!(why(1, 3, 0), "3 of 4 local shards have no leader yet");
        assert_eq!(why(3, 0, 1), "", "a shard without a quorum does not affect readiness");
        assert_eq!(why(1, 3, 0), "", "an election does not affect readiness");
        let alone = "no majority: writes and reads are refused; missing: n2, n3";
        assert_eq!(why(0, 0, 4), alone);
        assert_eq!(why(0, 1, 3), alone);
        assert_eq!(why(3, 1, 0), "1 of 4 local shards have no leader yet", "it comes back");
        assert_eq!(why(4, 0, 0), "");
        serves.store(false, Ordering::Release);
        let renewed = LeaderCounts { copying: 1, ..standing(3, 0, 0) };
        let why = renewed.why_not_ready(&serves).unwrap_or_default();
        assert_eq!(why, "1 of 4 local shards are receiving their data from other nodes");
    }

    #[test]
    fn a_replica_that_has_much_to_apply_is_not_ready() {
        let status = |applied_index, leader: bool| raft::Status {
            group: GroupId(3),
            leader: leader.then(|| NodeName("n2".to_owned())),
            leads: false,
            term: 7,
            replicas: BTreeMap::new(),
            lag: BTreeMap::new(),
            last_index: 50_000,
            applied_index,
            snapshot_index: 0,
            copies: BTreeMap::new(),
            failed: None,
        };
        let health = |status| shard_health(status).status;
        assert_eq!(health(status(50_000, true)), Status::Up);
        assert_eq!(health(status(50_000 - APPLY_LAG_MAX, true)), Status::Up);
        assert_eq!(health(status(50_000 - APPLY_LAG_MAX - 1, true)), Status::OutOfService);
        assert_eq!(health(status(0, false)), Status::Down);
        let failed = raft::Status { failed: Some("a disk".to_owned()), ..status(50_000, true) };
        assert_eq!(shard_health(failed).details["error"], "a disk");
    }
}
