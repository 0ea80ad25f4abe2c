//! Derives alarm inputs from the local replicas and the cluster state.

use std::collections::BTreeSet;

use kvstore_core::cluster::{ClusterState, NodeName, Release};
use kvstore_core::telemetry::alarms::AlarmSignals;
use kvstore_core::types::ShardId;
use kvstore_db::node::Node;
use kvstore_db::raft::Status;
use kvstore_db::raft::types::GroupId;

use crate::monitoring::readiness::{APPLY_LAG_MAX, META, lag};

/// Adds the shard and cluster status known to `node` to `signals`. Returns the number of shards
/// that the node leads.
pub(super) fn describe(
    signals: &mut AlarmSignals,
    node: &Node,
    state: &ClusterState,
    is_up: &dyn Fn(&NodeName) -> bool,
) -> usize {
    let statuses = node.status();
    let is_led = |status: &Status| status.leader.is_some();
    let degradation = |name: &NodeName| node.health_of(name)?.degradation;
    let describe_degraded = |name: &NodeName| Some(format!("{name} ({})", degradation(name)?));
    signals.degraded = state.members.keys().filter_map(describe_degraded).collect();

    // A degraded node may have missed elections and its own removal from groups. It has a healthy
    // majority of peers, which report the groups that really have no leader.
    let meta = node.replica(GroupId::META);
    if degradation(node.name()).is_none() {
        signals.leaderless = leaderless(&statuses, node.name(), state);
        if meta.as_ref().is_some_and(|meta| !is_led(&meta.status())) {
            signals.leaderless.push(META.to_owned());
        }
    }

    let is_impaired = |group, name: &NodeName| {
        degradation(name).is_some()
            || node.replica(group).is_some_and(|it| it.nodes_needing_snapshot().contains(name))
    };
    signals.at_risk = at_risk(state, is_up, &is_impaired);
    let voters = meta.map_or_default(|meta| meta.voters());
    let members = state.members.iter().filter(|(_, member)| voters.contains(&member.meta));
    let up: Vec<_> = members.map(|(name, _)| name).filter(|name| is_up(name)).collect();
    if is_at_risk(&up, voters.len(), &|name| is_impaired(GroupId::META, name)) {
        signals.at_risk.push(META.to_owned());
    }

    signals.behind =
        statuses.iter().flat_map(|status| behind(status, node.name(), state, is_up)).collect();
    for (shard, diverged) in state.mismatches() {
        let name = shard.map_or_else(|| META.to_owned(), |shard| shard.to_string());
        signals.diverged.extend(diverged.iter().map(|node| format!("{name} on {node}")));
        if diverged.is_empty() {
            signals.inconsistent.push(name);
        }
    }
    signals.faulty_indexes =
        state.faulty_indexes().map(|(shard, name)| format!("{name} in {shard}")).collect();

    let programs = state.members.values().map(|member| member.program.as_ref());
    let releases: BTreeSet<String> = programs.map(|it| it.map_or_default(release)).collect();
    signals.releases = releases.into_iter().collect();
    statuses.iter().filter(|status| status.leads && is_led(status)).count()
}

/// Formats a release number together with the newest cluster version that the binary supports,
/// because only that version distinguishes development builds between two releases.
fn release(program: &Release) -> String {
    format!("{} (cluster version {})", program.release, program.newest)
}

fn shard(status: &Status) -> ShardId {
    ShardId(status.group.0)
}

/// Returns the shards in which the node `own` votes and knows no leader. Other local replicas prove
/// nothing, because a replica that is joining or was removed may get no heartbeats.
fn leaderless(statuses: &[Status], own: &NodeName, state: &ClusterState) -> Vec<String> {
    let shards = statuses.iter().filter(|status| status.leader.is_none()).map(shard);
    let votes = |id: &ShardId| state.shard(*id).is_some_and(|shard| shard.votes_on(own));
    shards.filter(votes).map(|id| id.to_string()).collect()
}

/// True if a Raft group has a quorum, but would lack a healthy one after one more failure. `all` is
/// the number of voters, and `up` lists the running voters. A healthy group of two voters does not
/// count as at risk, because it could never tolerate a failure.
fn is_at_risk(up: &[&NodeName], all: usize, is_degraded: &dyn Fn(&NodeName) -> bool) -> bool {
    let quorum = all / 2 + 1;
    let healthy = up.iter().filter(|node| !is_degraded(node)).count();
    healthy < all && healthy <= quorum && quorum <= up.len()
}

/// Returns the shards that would lose their quorum if one more node failed.
fn at_risk(
    state: &ClusterState,
    is_up: &dyn Fn(&NodeName) -> bool,
    is_impaired: &dyn Fn(GroupId, &NodeName) -> bool,
) -> Vec<String> {
    let shards = state.numbered().filter(|(id, shard)| {
        let up = shard.voters.values().filter(|node| is_up(node) && shard.votes_on(node));
        is_at_risk(&up.collect::<Vec<_>>(), shard.voters.len(), &|node| {
            is_impaired(GroupId(id.0), node)
        })
    });
    shards.map(|(id, _)| id.to_string()).collect()
}

/// Returns the lagging replicas of a shard: the replica on this node (`own`) and, if this node is
/// the leader, its followers. Learners and nodes that are down are excluded.
fn behind(
    status: &Status,
    own: &NodeName,
    state: &ClusterState,
    is_up: &dyn Fn(&NodeName) -> bool,
) -> Vec<String> {
    let id = shard(status);
    let voters = state.shard(id).map(|shard| &shard.voters);
    let followers = status.lag.iter().filter(|(_, lag)| lag.is_some_and(|lag| lag > APPLY_LAG_MAX));
    let nodes = followers.filter_map(|(replica, _)| voters?.get(replica));
    let here = (lag(status) > APPLY_LAG_MAX).then_some(own);
    nodes.filter(|node| is_up(node)).chain(here).map(|node| format!("{id} on {node}")).collect()
}

#[cfg(test)]
mod tests {
    use kvstore_core::cluster::{Incarnation, JoiningNode, Settings, Weight};
    use uuid::Uuid;

    use super::*;

    fn founded(nodes: u32, replication_factor: u32) -> ClusterState {
        let founder = |number: u32| JoiningNode {
            name: NodeName(format!("n{number}")),
            incarnation: Incarnation(Uuid::from_u128(number.into())),
            address: format!("n{number}:9090"),
            weight: Weight::USUAL,
            zone: None,
            program: None,
            lost_meta: None,
            returns: false,
        };
        let settings = Settings { replication_factor, ..Settings::default() };
        ClusterState::found((1..=nodes).map(founder).collect(), 2, settings)
    }

    #[test]
    fn shard_is_at_risk_if_its_majority_has_no_spare_node() {
        let at_risk = |nodes, replicas, down: &[&str]| {
            let is_up = |node: &NodeName| !down.contains(&node.0.as_str());
            at_risk(&founded(nodes, replicas), &is_up, &|_, _| false).len()
        };
        assert_eq!(at_risk(1, 3, &[]), 0, "it never tolerated a failure");
        assert_eq!(at_risk(2, 2, &[]), 0, "it never tolerated a failure");
        assert_eq!(at_risk(3, 3, &[]), 0);
        assert_eq!(at_risk(3, 3, &["n2"]), 2);
        assert_eq!(at_risk(3, 3, &["n2", "n3"]), 0, "it has no leader, which is another alarm");
        assert_eq!((at_risk(5, 5, &["n2"]), at_risk(5, 5, &["n2", "n3"])), (0, 2));
    }

    #[test]
    fn degraded_node_is_no_spare() {
        let is_degraded = |_, node: &NodeName| node.0 == "n2";
        assert_eq!(at_risk(&founded(3, 3), &|_| true, &is_degraded).len(), 2);
        assert_eq!(at_risk(&founded(3, 3), &|node| node.0 != "n3", &is_degraded).len(), 2);
        assert_eq!(at_risk(&founded(5, 5), &|_| true, &is_degraded).len(), 0);
    }

    #[test]
    fn voter_that_needs_a_snapshot_puts_only_its_shard_at_risk() {
        let needs_snapshot = |group, node: &NodeName| group == GroupId(1) && node.0 == "n2";
        assert_eq!(at_risk(&founded(3, 3), &|_| true, &needs_snapshot), ["shard-1"]);
    }

    #[test]
    fn replica_that_a_drain_removed_reports_no_missing_leader() {
        let mut state = founded(3, 3);
        let own = NodeName::from("n2");
        state.shards[0].voters.retain(|_, node| *node != own);

        let statuses = [0, 1].map(|id| Status { group: GroupId(id), ..Status::default() });
        assert_eq!(leaderless(&statuses, &own, &state), ["shard-1"]);
    }

    #[test]
    fn lagging_voters_are_reported() {
        let state = founded(3, 3);
        let voters: Vec<_> = state.shards[1].voters.iter().collect();
        let much = Some(APPLY_LAG_MAX + 1);
        let lag = [(*voters[0].0, much), (*voters[1].0, Some(7)), (*voters[2].0, None), (99, much)];
        let leader = Status { group: GroupId(1), lag: lag.into(), ..Status::default() };
        let own = NodeName::from("n9");
        let late = format!("shard-1 on {}", voters[0].1);
        assert_eq!(behind(&leader, &own, &state, &|_| true), [late]);
        assert_eq!(behind(&leader, &own, &state, &|_| false), [""; 0], "it is down");
        let last_index = APPLY_LAG_MAX + 1;
        let slow = Status { group: GroupId(1), last_index, ..Status::default() };
        assert_eq!(behind(&slow, &own, &state, &|_| true), ["shard-1 on n9"]);
    }
}
