//! The reconciliation loop of the meta group's leader: detects failed nodes, plans replica moves,
//! upgrades the cluster version and maintains the meta group's membership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::{ClusterState, NodeLifecycle, NodeName, check_zone_diversity};
use kvstore_core::error::Result;
use tokio::time::{Instant, timeout};

use super::automatic_split::AutomaticSplit;
use super::split_countdown::PostponementTimer;
use super::split_policy::SplitAnnouncer;
use crate::node::Node;
use crate::raft::health::LinkFault;
use crate::raft::replica::{Replica, TargetMembership};

/// The interval between reconciliation passes while no change is pending.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between reconciliation passes while a change is in progress.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);

/// A node may receive replicas if it has responded within this many election timeouts.
const REACHED_TIMEOUTS: u32 = 3;

/// A drained node stays a member for this many election timeouts, so that it can learn of its
/// removal, erase its data and finish pending requests.
const PARTING_TIMEOUTS: u32 = 3;

/// A node that has been unreachable for this many election timeouts is marked as absent, which
/// allows it to rejoin with an empty data directory.
const ABSENT_TIMEOUTS: u32 = 30;

/// Replica moves to a node are cancelled once it has been unreachable for this many election
/// timeouts.
const GONE_TIMEOUTS: u32 = 10;

/// The cluster version is raised automatically once all nodes have been up and supported the new
/// version for this long. Until then, any node can be rolled back to its previous release.
const UPGRADE_AFTER: Duration = Duration::from_hours(1);

/// Runs the reconciliation loop while this node leads the meta group.
pub(crate) async fn reconcile_cluster(node: Arc<Node>) {
    let mut watch = FailureDetector::default();
    let mut announcer = SplitAnnouncer::default();
    let mut postponement = PostponementTimer::new();
    loop {
        let version = node.meta().version();
        announcer.update(&node).await;

        let replica = node.meta().route().local_replica().filter(|replica| replica.is_leader());
        let mut pause = POLL_INTERVAL;
        let state = node.meta().state().inspect(|state| postponement.follow(state));
        if let (Some(replica), Some(state)) = (replica, state) {
            let pass = reconcile_once(&node, &replica, &state, &mut watch, &postponement);
            if let Err(error) = pass.await {
                tracing::debug!(%error, "cluster reconciliation failed; will retry");
            }
            if !state.is_settled() {
                pause = BUSY_INTERVAL;
            }
        } else {
            watch = FailureDetector::default();
            *node.splits.split_countdown.lock() = None;
        }

        let _ = timeout(pause, node.meta().changed(version)).await;
    }
}

/// The meta group leader's in-memory view of node liveness.
#[derive(Default)]
struct FailureDetector {
    silent: BTreeMap<NodeName, Instant>,
    /// The start of the replacement timer of each node that is unreachable and not cordoned.
    replaceable: BTreeMap<NodeName, Instant>,
    /// Drained nodes, and when each was first seen without replicas.
    parting: BTreeMap<NodeName, Instant>,
    /// Nodes that could not be declared lost, with the reason that was last logged.
    logged_reasons: BTreeMap<NodeName, String>,
    /// The newer cluster version that all nodes support, and the time since which all nodes have
    /// been up and have supported that version.
    upgrade: Option<(u32, Instant)>,
    split: AutomaticSplit,
}

impl FailureDetector {
    /// Records which nodes respond. For an unreachable node, keeps the time at which it first
    /// failed to respond.
    fn note(&mut self, state: &ClusterState, reached: &BTreeSet<NodeName>) {
        let now = Instant::now();
        self.silent.retain(|node, _| !reached.contains(node) && state.members.contains_key(node));
        for node in state.members.keys().filter(|node| !reached.contains(*node)) {
            self.silent.entry(node.clone()).or_insert(now);
        }

        self.replaceable
            .retain(|node, _| self.silent.contains_key(node) && !state.is_cordoned(node));
        for node in self.silent.keys().filter(|node| !state.is_cordoned(node)) {
            self.replaceable.entry(node.clone()).or_insert(now);
        }
    }

    /// Returns the drained nodes that are not removed yet because their grace period has not ended.
    /// `time` is the length of the grace period.
    fn parting(
        &mut self,
        state: &ClusterState,
        reached: &BTreeSet<NodeName>,
        time: Duration,
    ) -> Vec<NodeName> {
        self.parting.retain(|node, _| state.has_gone(node));
        for node in state.members.keys().filter(|node| state.has_gone(node)) {
            self.parting.entry(node.clone()).or_insert_with(Instant::now);
        }
        let stays = |(node, since): &(&NodeName, &Instant)| {
            // A leaving node gets its grace period even if it appears unreachable, because it may
            // well be up: a newly elected leader has not received any responses yet, and a former
            // voter no longer sends Raft responses to any leader.
            let leaves = state.members[*node].life == NodeLifecycle::Leaving;
            (leaves || reached.contains(*node)) && since.elapsed() < time
        };
        self.parting.iter().filter(stays).map(|(node, _)| node.clone()).collect()
    }

    /// Returns true if all nodes have been up and supported a newer cluster version for long
    /// enough.
    fn is_upgrade_due(&mut self, state: &ClusterState) -> bool {
        let next = state.next_version();
        let waits =
            next > state.version && self.silent.is_empty() && !state.settings.upgrade_by_hand;
        self.upgrade = match self.upgrade.take() {
            _ if !waits => None,
            Some((version, since)) if version == next => Some((version, since)),
            _ => Some((next, Instant::now())),
        };
        self.upgrade.is_some_and(|(_, since)| since.elapsed() >= UPGRADE_AFTER)
    }

    /// Returns the nodes that have been both unreachable and uncordoned for at least `least`.
    fn replaceable_for(&self, least: Duration) -> Vec<NodeName> {
        let due = self.replaceable.iter().filter(|(_, since)| since.elapsed() >= least);
        due.map(|(node, _)| node.clone()).collect()
    }

    fn silent_for(&self, least: Duration) -> BTreeSet<NodeName> {
        let long = self.silent.iter().filter(|(_, since)| since.elapsed() >= least);
        long.map(|(node, _)| node.clone()).collect()
    }
}

async fn reconcile_once(
    node: &Arc<Node>,
    replica: &Replica,
    state: &ClusterState,
    watch: &mut FailureDetector,
    postponement: &PostponementTimer,
) -> Result<()> {
    let election_timeout = node.settings().election_timeout;
    let answering = replica.answering(election_timeout * REACHED_TIMEOUTS);
    let answers = state.members.iter().filter(|(_, member)| answering.contains(&member.meta));
    let reached: BTreeSet<NodeName> = answers.map(|(name, _)| name.clone()).collect();

    // A node that only other members can reach is alive, so it is neither absent nor replaced.
    let is_alive = |name: &&NodeName| {
        reached.contains(*name)
            || node.health.health_table.link_fault(name) == Some(LinkFault::Severed)
    };
    watch.note(state, &state.members.keys().filter(is_alive).cloned().collect());

    let absent = watch.silent_for(election_timeout * ABSENT_TIMEOUTS);
    // Try each change on a copy first, so that a pass without changes proposes nothing.
    if state.clone().note_absence(&reached, &absent) {
        node.meta().change(|state| Ok(state.note_absence(&reached, &absent))).await?;
    }

    tracing::trace!(?reached, lag = ?replica.status().lag, "reconciling the cluster");
    give_up(node, state, &reached, watch).await?;
    if watch.is_upgrade_due(state) {
        let version = node.meta().change(ClusterState::upgrade).await?;
        tracing::info!("upgraded to cluster version {version}, which all nodes support");
    }

    // A degraded node may never catch up, so it neither starts to vote nor takes part in a split.
    let mut healthy = reached.clone();
    healthy.retain(|name| !node.meta().route().avoids(name));

    let gone = watch.silent_for(election_timeout * GONE_TIMEOUTS);
    let split =
        watch.split.advance(node, state, &reached, &healthy, postponement.remaining()).await;
    let plan = |state: &mut ClusterState| {
        let has_begun = split.as_ref().is_some_and(|split| split.begin(state, &reached));
        state.plan_moves(&reached, &gone) || has_begun
    };
    if plan(&mut state.clone()) {
        node.meta().change(|state| Ok(plan(state))).await?;
    }

    if !state.is_splitting() {
        postponement.checkpoint(node).await?;
    }

    let Some(membership) = replica.committed_membership() else { return replica.end_joint().await };
    let members = membership.membership();
    let voters = state.meta_voters_given(&members.voter_ids().collect(), &healthy);
    let mut nodes = state.meta_replicas();
    for node in watch.parting(state, &reached, election_timeout * PARTING_TIMEOUTS) {
        nodes.extend(state.members.get(&node).map(|member| (member.meta, node)));
    }
    let goal = TargetMembership { voters, nodes };
    replica.step_towards(&goal).await?;

    // Count the nodes of both the current and the target membership as members, because a departing
    // voter is briefly outside the group until it is added back as a learner.
    let present = members.nodes().map(|(replica, name)| (*replica, name.clone()));
    let members = present.chain(goal.nodes).collect();
    if state.clone().forget(&members) {
        node.meta().change(|state| Ok(state.forget(&members))).await?;
    }
    Ok(())
}

/// Marks a node as lost if it has been unreachable for too long, and clears the mark if the node
/// responds again.
async fn give_up(
    node: &Node,
    state: &ClusterState,
    reached: &BTreeSet<NodeName>,
    watch: &mut FailureDetector,
) -> Result<()> {
    let is_lost = |name: &&NodeName| {
        state.members.get(*name).is_some_and(|it| it.life == NodeLifecycle::Lost)
    };
    for name in reached.iter().filter(is_lost) {
        tracing::info!("node {name} is reachable again");
        node.meta().change(|state| state.restore(name)).await?;
    }

    let patience = Duration::from_secs(state.settings.replace_after_seconds);
    if patience.is_zero() {
        return Ok(());
    }

    for name in watch.replaceable_for(patience) {
        let replace = |state: &mut ClusterState| {
            check_zone_diversity(state, &name, reached)?;
            state.give_up(&name)
        };
        match replace(&mut state.clone()) {
            Ok(()) if is_lost(&&name) => {}
            Ok(()) => {
                tracing::warn!(
                    "node {name} was unreachable for {patience:?}: rebuilding its replicas on other nodes"
                );
                node.meta().change(replace).await?;
            }
            Err(refused) => {
                let before = watch.logged_reasons.insert(name.clone(), refused.0.clone());
                if before.as_ref() != Some(&refused.0) {
                    tracing::warn!(
                        "node {name} was unreachable for {patience:?}, but is not replaced: {refused}"
                    );
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kvstore_core::cluster::Settings;

    use super::*;
    use crate::node::testing::newcomer;

    #[tokio::test(start_paused = true)]
    async fn replacement_timer_restarts_when_a_node_is_uncordoned() {
        let names: [NodeName; 3] = ["n1", "n2", "n3"].map(Into::into);
        let founders = names.iter().map(newcomer).collect();
        let mut state = ClusterState::found(founders, 1, Settings::default());
        let reached = names[1..].iter().cloned().collect();
        let timeout = Duration::from_mins(30);
        let mut detector = FailureDetector::default();
        detector.note(&state, &reached);

        state.cordon(&names[0], &[1, 2, 3]).expect("other nodes can lead");
        tokio::time::advance(timeout).await;
        detector.note(&state, &reached);
        assert!(detector.replaceable_for(timeout).is_empty());

        state.uncordon(&names[0]).expect("a member");
        detector.note(&state, &reached);
        assert!(detector.replaceable_for(timeout).is_empty());

        tokio::time::advance(timeout).await;
        assert_eq!(detector.replaceable_for(timeout), names[..1]);
    }

    #[tokio::test(start_paused = true)]
    async fn new_leader_grants_a_leaving_node_its_grace_period() {
        let names: [NodeName; 4] = ["n1", "n2", "n3", "n4"].map(Into::into);
        let founders = names.iter().map(newcomer).collect();
        let mut state = ClusterState::found(founders, 1, Settings::default());
        state.remove(&names[0]).expect("three are left");
        state.shards.clear();
        let (mut watch, time) = (FailureDetector::default(), Duration::from_secs(3));
        assert_eq!(watch.parting(&state, &BTreeSet::new(), time), names[..1]);
        tokio::time::advance(time).await;
        assert!(watch.parting(&state, &BTreeSet::new(), time).is_empty());
    }
}
