//! Decides whether a member is ready. Every probe reports this decision.
//!
//! Rolling restarts wait for readiness, so a node becomes ready only when its groups can rely on its
//! voters for a quorum. Load balancers use readiness too, so a serving node stays ready through
//! elections, new replicas and the lag that load causes, which can affect all nodes at once.
//!
//! Replication never depends on readiness, so nodes that start together do not wait for each other.

use std::collections::BTreeSet;
use std::sync::Arc;

use kvstore_core::cluster::{ClusterState, NodeName, Shard as ShardPlaces};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::Node;
use kvstore_db::raft::types::GroupId;
use kvstore_db::raft::{CatchUp, Leadership, Replica};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The message that explains why a node is not ready when all its shards are corrupt.
pub const DAMAGED: &str =
    "all shards of this node are damaged; run `kvstore status` to list the corrupt files";

/// The message for a node that is waiting for a restore to complete.
const RESTORING: &str = "a backup is being restored into this cluster";

/// How long a starting node waits for the leaders of groups that serve no clients, in election
/// timeouts. The wait is limited, because the shards work without the meta group.
const AUXILIARY_LEADER_TIMEOUTS: u32 = 8;

/// The readiness of one node.
#[derive(Default)]
pub struct Readiness(Mutex<History>);

/// The results of earlier checks.
#[derive(Default, Clone, Copy)]
struct History {
    first_check: Option<Instant>,
    first_ready: Option<Instant>,
    is_serving: bool,
    is_withdrawn: bool,
    is_receiving_data: bool,
}

impl Readiness {
    /// Returns why `node` is not ready, or `None` if it is. The node becomes ready only if this is
    /// called repeatedly, because a call starts the checks whose results later calls use.
    pub fn why_not_ready(&self, node: &Node, state: &ClusterState) -> Option<String> {
        // Work on a copy, so that a check that waits for a hung disk does not block the next check.
        let mut history = *self.0.lock();
        let why = history.check(node, state);
        history.is_serving = why.is_none();
        history.first_ready = history.first_ready.or_else(|| history.is_serving.then(Instant::now));
        *self.0.lock() = history;
        why
    }

    /// Returns true if any check has found the node ready.
    pub fn has_been_ready(&self) -> bool {
        self.0.lock().first_ready.is_some()
    }

    /// Returns true if a replica was receiving or applying missing data at the last check.
    pub fn is_receiving_data(&self) -> bool {
        self.0.lock().is_receiving_data
    }
}

impl History {
    fn check(&mut self, node: &Node, state: &ClusterState) -> Option<String> {
        self.is_receiving_data = false;
        if let Some(why) = why_degraded(node) {
            self.is_withdrawn = true;
            return Some(why);
        }

        let replicas = needed_replicas(node, state);
        let was_withdrawn = std::mem::take(&mut self.is_withdrawn);
        for replica in &replicas {
            if was_withdrawn {
                replica.repeat_catch_up();
            } else if self.is_serving {
                replica.skip_first_catch_up();
            }
        }

        let leader_wait = node.settings().election_timeout * AUXILIARY_LEADER_TIMEOUTS;
        let is_starting = self.first_check.get_or_insert_with(Instant::now).elapsed() < leader_wait;
        // Count the leaders first, so that the backlog covers every group that counts as led.
        let leaders = leader_counts(node, state);
        let backlog = Backlog::of(&replicas, is_starting && !self.is_serving);
        if node.current_routes().iter().any(|route| route.is_restoring()) {
            return Some(RESTORING.to_owned());
        }

        let has_meta_leader =
            || node.replica(GroupId::META).is_some_and(|meta| meta.lead() == Leadership::Led);
        self.is_receiving_data =
            backlog.example.is_some() || leaders.copying > 0 && has_meta_leader();
        leaders.why_not_ready(self.is_serving).or_else(|| backlog.why_not_ready(self.is_serving))
    }
}

/// Returns the node's voters, including those of a resharding's targets. The meta group's replica
/// counts even as a learner, because an outdated cluster state could omit voters.
fn needed_replicas(node: &Node, state: &ClusterState) -> Vec<Arc<Replica>> {
    let shards = state.numbered().filter(|(_, shard)| shard.votes_on(node.name()));
    let groups = shards.map(|(id, _)| GroupId(id.0)).chain([GroupId::META]);
    groups.filter_map(|group| node.replica(group)).collect()
}

/// Counts the replicas that have caught up. A group without a quorum has no leader to catch up with,
/// and does not count.
#[derive(Default)]
struct Backlog {
    done: usize,
    pending: usize,
    is_prolonged: bool,
    /// The progress of one replica that is known to be behind.
    example: Option<String>,
}

impl Backlog {
    fn of(replicas: &[Arc<Replica>], awaits_elections: bool) -> Self {
        let mut backlog = Self::default();
        for replica in replicas {
            match (replica.lead(), replica.check_catch_up()) {
                (Leadership::Missing(_), _) => {}
                (Leadership::Electing, _) => backlog.pending += usize::from(awaits_elections),
                (Leadership::Led, CatchUp::Done) => backlog.done += 1,
                (Leadership::Led, CatchUp::Unknown) => backlog.pending += 1,
                (Leadership::Led, CatchUp::Behind { target, is_prolonged }) => {
                    backlog.pending += 1;
                    backlog.is_prolonged |= is_prolonged;
                    backlog.example.get_or_insert_with(|| {
                        let applied = replica.applied_index();
                        format!(
                            "; {} has applied {applied} of at least {target} entries",
                            replica.group()
                        )
                    });
                }
            }
        }
        backlog
    }

    /// A serving node stays ready, unless all its replicas were out of contact, as in a frozen
    /// process, or one was and has not caught up soon afterwards.
    fn why_not_ready(&self, serves: bool) -> Option<String> {
        let Self { done, pending, is_prolonged, example } = self;
        let stays_ready = serves && *done > 0 && !is_prolonged;
        if *pending == 0 || stays_ready || injected_bugs::is(Bug::ReadyBeforeCatchUp) {
            return None;
        }

        Some(format!(
            "{pending} of {} local replicas are catching up with their leaders{}; keep the other nodes running",
            done + pending,
            example.as_deref().unwrap_or_default()
        ))
    }
}

/// Explains why `node` is so degraded that it has withdrawn from service, if it has.
pub fn why_degraded(node: &Node) -> Option<String> {
    let reason = node.withdrawal()?;
    Some(format!("this node is degraded, because {reason}; it serves again after a stable period"))
}

/// Describes a group that has no quorum without the `missing` nodes.
pub fn no_majority<'a>(missing: impl IntoIterator<Item = &'a NodeName>) -> String {
    let missing: Vec<&str> = missing.into_iter().map(|node| node.0.as_str()).collect();
    format!("no majority: writes and reads are refused; missing: {}", missing.join(", "))
}

/// Counts how many shards are in each leadership state, considering only current shards in which
/// `node` votes. If there are no such shards, counts the meta group instead, which every node has. A
/// node that lost its replicas is not ready until their replacements are voters, so that a rolling
/// restart waits for that node.
fn leader_counts(node: &Node, state: &ClusterState) -> LeaderCounts {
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

/// Counts a node's Raft groups by leadership state, to decide readiness.
///
/// A node becomes ready when every group that can elect a leader has one. It stays ready while any
/// group has a leader. As a result:
///
/// * an ordinary election does not remove a node from a load balancer;
/// * a shard that no node can serve does not remove nodes that serve other shards;
/// * a partitioned node is removed.
#[derive(Debug, Default, PartialEq, Eq)]
struct LeaderCounts {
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

    /// Returns why the node is not ready, or `None` if it is ready. `serves` is true if
    /// the node was ready at the previous call.
    fn why_not_ready(&self, serves: bool) -> Option<String> {
        let Self { led, electing, coming, copying, missing, leaderless, damaged } = self;
        let waiting = electing + coming;
        let all = led + copying + waiting + leaderless;
        if *led == 0 && *leaderless > 0 {
            Some(no_majority(missing))
        } else if *copying > 0 && (*led == 0 || !serves) {
            Some(format!(
                "{copying} of {all} local shards are receiving their data from other nodes"
            ))
        } else if *damaged > 0 && led + waiting == 0 {
            Some(DAMAGED.to_owned())
        } else if *led == 0 || !serves && waiting > 0 {
            Some(format!("{waiting} of {all} local shards have no leader yet"))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_node_stays_ready_for_as_long_as_a_shard_has_a_leader() {
        let serves = Cell::new(false);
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
            let why = standing(led, electing, leaderless).why_not_ready(serves.get());
            serves.set(why.is_none());
            why.unwrap_or_default()
        };
        assert_eq!(why(1, 3, 0), "3 of 4 local shards have no leader yet");
        assert_eq!(why(3, 0, 1), "", "a shard without a quorum does not affect readiness");
        assert_eq!(why(1, 3, 0), "", "an election does not affect readiness");
        let alone = "no majority: writes and reads are refused; missing: n2, n3";
        assert_eq!(why(0, 0, 4), alone);
        assert_eq!(why(0, 1, 3), alone);
        assert_eq!(why(3, 1, 0), "1 of 4 local shards have no leader yet", "it comes back");
        assert_eq!(why(4, 0, 0), "");
        let renewed = LeaderCounts { copying: 1, ..standing(3, 0, 0) };
        let why = renewed.why_not_ready(false).unwrap_or_default();
        assert_eq!(why, "1 of 4 local shards are receiving their data from other nodes");
    }

    #[test]
    fn serving_node_tolerates_only_a_brief_backlog_of_some_replicas() {
        let is_ready = |done, is_prolonged, serves| {
            Backlog { done, pending: 1, is_prolonged, example: None }
                .why_not_ready(serves)
                .is_none()
        };

        assert!(is_ready(3, false, true));
        assert!(!is_ready(3, false, false), "the node is starting");
        assert!(!is_ready(3, true, true), "the replica needs a long transfer");
        assert!(!is_ready(0, false, true), "the whole node was absent");
    }
}
