//! Polls the nodes for the meta group's leader while the cluster may grow its shard count, and
//! announces the resulting proposal. Every node keeps the announcement, so that it can report the
//! pending split, and so that the next leader starts from it.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use kvstore_core::cluster::{ClusterState, Epoch, NodeName};
use tokio::time::Instant;

use super::assessment::Assessment;
use super::cost_model::real;
use super::workload::{Poll, RECENT_SAMPLES, Reports};
use super::{AdaptivePolicy, may_grow};
use crate::node::Node;

#[derive(Default)]
pub(in crate::node::controller) struct WorkloadMonitor {
    /// The placement for which the reports were collected.
    epoch: Epoch,
    /// The latest report of each node, which outlasts a failed poll.
    reports: Reports,
    polled_at: Option<Instant>,
    /// The recent sizes of the largest shard, oldest first.
    sizes: VecDeque<(Instant, u64)>,
    time_to_fit: Option<Duration>,
}

impl WorkloadMonitor {
    /// Polls the `reached` nodes if that is due, and updates the proposal on all of them.
    pub(in crate::node::controller) async fn update(
        &mut self,
        node: &Node,
        state: &ClusterState,
        reached: &BTreeSet<NodeName>,
        adaptive: AdaptivePolicy,
    ) {
        let policy = node.split_policy();
        let is_needed = state.has_version()
            && may_grow(state)
            && !state.splits_only_on_request(policy.preference);
        if !is_needed || self.epoch != state.placement.epoch {
            *self = Self { epoch: state.placement.epoch, ..Self::default() };
        }

        let is_due = self.polled_at.is_none_or(|at| at.elapsed() >= adaptive.sample_interval())
            || reached.iter().any(|node| !self.has_report_of(node));
        if !is_needed || !is_due {
            return;
        }

        let nodes: Vec<NodeName> = reached.iter().cloned().collect();
        let previous = node.announced_proposal(state);
        let reports = node.poll_workloads(nodes.clone(), Poll::Announce(previous.clone())).await;
        self.reports.extend(reports);
        self.polled_at = Some(Instant::now());
        if !state.missing_for_split(&self.reports.keys().cloned().collect()).is_empty() {
            return;
        }

        let assessment = Assessment::new(state, &self.reports, adaptive);
        let proposal = assessment.propose(policy, previous.as_ref());
        let growth = growth_rate(&mut self.sizes, assessment.shard_bytes(), adaptive);

        // An explicit grace period is never shortened.
        let may_hurry = self.reports.values().all(|report| report.explicit_delay.is_none());
        let hurried = proposal.as_ref().filter(|_| may_hurry);
        self.time_to_fit = hurried.and_then(|it| assessment.time_to_fit(it.shards, growth));

        if proposal != previous {
            node.poll_workloads(nodes, Poll::Announce(proposal)).await;
        }
    }

    pub(in crate::node::controller) fn has_report_of(&self, node: &NodeName) -> bool {
        self.reports.contains_key(node)
    }

    /// Returns for how long the proposed copy will still fit on the disks, if the data is growing.
    pub(in crate::node::controller) const fn time_to_fit(&self) -> Option<Duration> {
        self.time_to_fit
    }
}

/// Records the current size, and returns the recent growth in bytes per second.
fn growth_rate(sizes: &mut VecDeque<(Instant, u64)>, bytes: u64, adaptive: AdaptivePolicy) -> f64 {
    let interval = adaptive.sample_interval();
    sizes.retain(|(at, _)| at.elapsed() <= interval * RECENT_SAMPLES);
    sizes.push_back((Instant::now(), bytes));

    let (since, before) = sizes[0];
    real(bytes.saturating_sub(before)) / since.elapsed().max(interval).as_secs_f64()
}
