//! Counts down to a proposed split on the meta group's leader.
//!
//! A join looks the same whether the cluster grows or a machine is being replaced, and a split
//! copies all data. The leader therefore waits for a grace period, in which the operator can remove
//! the old node or postpone the split. The period starts again when the members change, another
//! leader is elected, or an operator removes a postponement.
//!
//! While a node is unhealthy or a replica moves, the countdown of a split for size or load only
//! pauses, because an overloaded cluster might never be undisturbed for the entire period.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::{ClusterState, Epoch, NodeName, SplitPreference, list};
use tokio::time::Instant;

use super::shard_count::{SplitCause, SplitProposal, WorkloadMonitor};
use super::split_countdown::Countdown;
use crate::node::Node;

const SPACE_LOG_INTERVAL: Duration = Duration::from_mins(10);

/// A failed space check is repeated after this multiple of its duration, because it may survey the keys.
const SPACE_CHECK_PAUSE_FACTOR: u32 = 20;

#[derive(Default)]
pub(super) struct AutomaticSplit {
    monitor: WorkloadMonitor,
    timer: SplitTimer,
    space_logged_at: Option<Instant>,
    /// Why the last space check failed, and when to repeat it.
    space_obstacle: Option<(String, Instant)>,
}

/// A split whose countdown has ended.
pub(super) struct DueSplit {
    proposal: SplitProposal,
    preference: SplitPreference,
    epoch: Epoch,
    postponement_request: u64,
}

impl DueSplit {
    /// Begins the split, unless the members, the layout, the settings or the postponement have changed
    /// since the countdown ended. Returns true if the state changed.
    pub(super) fn begin(&self, state: &mut ClusterState, reached: &BTreeSet<NodeName>) -> bool {
        state.placement.epoch == self.epoch
            && state.split_postponement().request == self.postponement_request
            && self.proposal.applies_to(state)
            && self
                .proposal
                .layout(state, self.preference)
                .is_ok_and(|layout| state.begin_resharding(layout, reached) == Ok(true))
    }
}

impl AutomaticSplit {
    /// Advances and publishes the countdown. Returns the split if it should begin now.
    pub(super) async fn advance(
        &mut self,
        node: &Arc<Node>,
        state: &ClusterState,
        reached: &BTreeSet<NodeName>,
        healthy: &BTreeSet<NodeName>,
        postponed_for: Duration,
    ) -> Option<DueSplit> {
        let policy = node.splits.split_policy();
        let mut ready = healthy.clone();
        if let Some(adaptive) = policy.adaptive {
            self.monitor.update(node, state, reached, adaptive).await;
            // Without a node's report, the proposal might ignore the node's settings.
            ready.retain(|node| self.monitor.has_report_of(node));
        }

        let proposal = node.splits.split_proposal(state);
        let Some(proposal) = proposal.filter(|it| it.layout(state, policy.preference).is_ok())
        else {
            self.timer = SplitTimer::default();
            node.splits.publish_countdown(
                state,
                Countdown::Waiting("the countdown has not started yet".to_owned()),
            );
            return None;
        };

        let mut countdown =
            self.timer.countdown(&proposal, state, &ready, self.monitor.time_to_fit());
        if let Countdown::Running(remaining) = &mut countdown {
            *remaining = postponed_for.max(*remaining);
        }

        let split = DueSplit {
            proposal,
            preference: policy.preference,
            epoch: state.placement.epoch,
            postponement_request: state.split_postponement().request,
        };
        if countdown == Countdown::Running(Duration::ZERO) {
            let mut planned = state.clone();
            if split.begin(&mut planned, reached)
                && let Some(obstacle) = self.check_space(node, &planned).await
            {
                self.log_obstacle(&obstacle);
                countdown = Countdown::Waiting(obstacle);
            }
        }

        let is_due = countdown == Countdown::Running(Duration::ZERO);
        node.splits.publish_countdown(state, countdown);
        is_due.then_some(split)
    }

    /// Returns why the disks do not allow the split in `planned`.
    async fn check_space(&mut self, node: &Arc<Node>, planned: &ClusterState) -> Option<String> {
        let started = Instant::now();
        self.space_obstacle.take_if(|(_, due)| *due <= started);

        if self.space_obstacle.is_none() {
            let error = node.splits.check_split_space(planned).await.err()?;
            let due = started + started.elapsed() * SPACE_CHECK_PAUSE_FACTOR;
            self.space_obstacle = Some((error.message().to_owned(), due));
        }
        self.space_obstacle.as_ref().map(|(obstacle, _)| obstacle.clone())
    }

    fn log_obstacle(&mut self, message: &str) {
        if self.space_logged_at.is_none_or(|at| at.elapsed() >= SPACE_LOG_INTERVAL) {
            self.space_logged_at = Some(Instant::now());
            tracing::warn!("postponing the automatic split: {message}");
        }
    }
}

/// Measures the grace period.
#[derive(Default)]
struct SplitTimer {
    /// The placement for which the period runs.
    epoch: Epoch,
    elapsed: Duration,
    /// When `elapsed` was updated, or `None` while the timer is stopped.
    updated_at: Option<Instant>,
    /// The number of the last postponement request that the timer has seen.
    postponement_request: u64,
}

impl SplitTimer {
    /// Returns the rest of the grace period, or why the period is not running. `time_to_fit` is how
    /// long a copy of the growing data will still fit on the disks.
    fn countdown(
        &mut self,
        proposal: &SplitProposal,
        state: &ClusterState,
        ready: &BTreeSet<NodeName>,
        time_to_fit: Option<Duration>,
    ) -> Countdown {
        let delay = proposal.delay;
        let missing = state.missing_for_split(ready);
        let is_running = missing.is_empty() && (delay.is_zero() || state.is_settled());

        let postponement = state.split_postponement();
        let restarts = self.epoch != state.placement.epoch
            || (postponement.request != self.postponement_request && postponement.seconds == 0)
            || (!is_running && proposal.cause == SplitCause::NodeCount);
        if restarts {
            *self = Self { epoch: state.placement.epoch, ..Self::default() };
        }
        self.postponement_request = postponement.request;
        self.elapsed += self.updated_at.map_or(Duration::ZERO, |at| at.elapsed());
        self.updated_at = is_running.then(Instant::now);

        if is_running {
            // Wait for at most half of the time in which the copy fits, and leave the rest for copying.
            let limit =
                time_to_fit.map_or(delay, |left| delay.min(left.saturating_add(self.elapsed) / 2));
            return Countdown::Running(limit.saturating_sub(self.elapsed));
        }

        let verb = if self.elapsed.is_zero() { "starts" } else { "resumes" };
        let condition = if missing.is_empty() {
            "no replicas are moving and no node is leaving".to_owned()
        } else {
            format!("all nodes are healthy; waiting for {}", list(missing))
        };
        Countdown::Waiting(format!("the countdown of {delay:?} {verb} once {condition}"))
    }
}

#[cfg(test)]
mod tests {
    use kvstore_core::cluster::Settings;
    use tokio::time::advance;

    use super::*;
    use crate::node::testing::newcomer;

    const GRACE: Duration = Duration::from_mins(30);
    const DUE: Countdown = Countdown::Running(Duration::ZERO);

    fn four_nodes(cause: SplitCause) -> (SplitProposal, ClusterState, BTreeSet<NodeName>) {
        let names: BTreeSet<_> = ["n1", "n2", "n3", "n4"].map(NodeName::from).into();
        let founders = names.iter().map(newcomer).collect();
        let state = ClusterState::found_whole(founders, 4, Settings::default());
        (SplitProposal::new(&state, 4, cause, String::new(), GRACE), state, names)
    }

    #[tokio::test(start_paused = true)]
    async fn split_is_due_after_an_undisturbed_grace_period() {
        let (proposal, state, all) = four_nodes(SplitCause::NodeCount);
        let mut timer = SplitTimer::default();
        let mut replaced = state.clone();
        replaced.remove(&"n1".into()).expect("three are left");
        let mut changed = state.clone();
        changed.placement.epoch.0 += 1;
        let three = all.iter().skip(1).cloned().collect();

        for (disturbed, ready) in [(&state, &three), (&replaced, &all), (&changed, &all)] {
            assert_eq!(timer.countdown(&proposal, &state, &all, None), Countdown::Running(GRACE));
            advance(GRACE).await;
            assert_eq!(timer.countdown(&proposal, &state, &all, None), DUE);
            assert_ne!(timer.countdown(&proposal, disturbed, ready, None), DUE);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unhealthy_node_only_pauses_the_countdown_of_a_busy_cluster() {
        let (proposal, state, all) = four_nodes(SplitCause::Load);
        let mut timer = SplitTimer::default();
        timer.countdown(&proposal, &state, &all, None);
        advance(GRACE / 2).await;

        let paused = timer.countdown(&proposal, &state, &BTreeSet::new(), None);
        assert!(matches!(paused, Countdown::Waiting(_)));
        advance(GRACE).await;
        assert_eq!(timer.countdown(&proposal, &state, &all, None), Countdown::Running(GRACE / 2));
    }

    #[tokio::test(start_paused = true)]
    async fn removing_a_postponement_restarts_the_grace_period_but_its_expiry_does_not() {
        let (proposal, mut state, all) = four_nodes(SplitCause::NodeCount);
        let mut timer = SplitTimer::default();
        state.postpone_split(7_200).expect("allowed");
        assert_eq!(timer.countdown(&proposal, &state, &all, None), Countdown::Running(GRACE));
        advance(GRACE).await;

        let mut expired = state.clone();
        expired.shorten_split_postponement(state.split_postponement(), 0);
        assert_eq!(timer.countdown(&proposal, &expired, &all, None), DUE);

        state.postpone_split(0).expect("allowed");
        assert_eq!(timer.countdown(&proposal, &state, &all, None), Countdown::Running(GRACE));
    }
}
