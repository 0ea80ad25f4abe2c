//! Decides from the nodes' reports which shard count fits, and whether the cluster should split.
//!
//! Only two counts are considered. One shard per node gives every node a leader, which suits clients
//! that route by key. One replica per node suits forwarded and multi-key requests. The counts in
//! between load the nodes unevenly.
//!
//! Every trigger has hysteresis: once a split is proposed, lower thresholds keep it proposed, so that
//! a brief dip does not restart the countdown.

use std::time::Duration;

use kvstore_core::cluster::ClusterState;

use super::cost_model::{CostModel, Utilization, real};
use super::workload::{Reports, WorkloadReport};
use super::{AdaptivePolicy, Recommendation, SplitCause, SplitProposal, may_grow};
use crate::node::SplitPolicy;
use crate::node::request_mix::RequestMix;

/// Fewer requests in the load window say too little about the mix.
const OBSERVED_REQUESTS_MIN: u64 = 1_000;

/// A cluster with fewer recent requests is idle, unless a node is busy.
const RECENT_REQUESTS_MIN: u64 = 1_000;

/// A smaller shard is never split because of the free space, which other files must have used up.
const CROWDED_BYTES_MIN: u64 = 64 << 20;

/// The disk space of a copy, relative to its data.
const COPY_SPACE_FACTOR: f64 = 1.25;

#[derive(Clone, Copy)]
struct Thresholds {
    /// The size of a shard, relative to its limit.
    size: f64,
    utilization: f64,
    /// The capacity after the change, relative to the current capacity.
    gain: f64,
}

const TO_PROPOSE: Thresholds = Thresholds { size: 1.0, utilization: 0.7, gain: 1.25 };
const TO_KEEP: Thresholds = Thresholds { size: 0.75, utilization: 0.5, gain: 1.1 };

/// A cluster with the reports of its nodes.
pub(super) struct Assessment<'a> {
    state: &'a ClusterState,
    reports: &'a Reports,
    adaptive: AdaptivePolicy,
    model: CostModel,
}

impl<'a> Assessment<'a> {
    pub(super) fn new(
        state: &'a ClusterState,
        reports: &'a Reports,
        adaptive: AdaptivePolicy,
    ) -> Self {
        let mix = RequestMix::sum(reports.values().map(|report| &report.mix));
        let highest =
            |value: fn(&WorkloadReport) -> f64| reports.values().map(value).fold(0.0, f64::max);
        let nodes = state.usable_nodes().max(1);

        let model = CostModel {
            nodes,
            replicas: state.settings.replication_factor.clamp(1, nodes),
            shards: state.current_groups().layout.shards,
            mix: if mix.total() < OBSERVED_REQUESTS_MIN { RequestMix::default() } else { mix },
            utilization: Utilization {
                cpu: highest(|it| it.utilization.cpu),
                apply: highest(|it| it.utilization.apply),
            },
        };
        Self { state, reports, adaptive, model }
    }

    /// Returns the automatic split that the cluster needs. `previous` is the last result.
    pub(super) fn propose(
        &self,
        policy: SplitPolicy,
        previous: Option<&SplitProposal>,
    ) -> Option<SplitProposal> {
        if !may_grow(self.state) {
            return None;
        }

        let explicit_delay = self.reports.values().filter_map(|it| it.explicit_delay).max();
        let is_immediate = policy.splits_immediately(self.state);
        let delay = if is_immediate {
            Duration::ZERO
        } else {
            explicit_delay.unwrap_or(policy.grace_period)
        };
        let spreading = self.automatic_count(true, previous);
        if self.state.awaits_split() && (is_immediate || explicit_delay.is_some()) {
            return Some(SplitProposal::for_node_count(self.state, spreading, delay));
        }

        let thresholds = |cause| match previous {
            Some(previous) if previous.cause == cause => TO_KEEP,
            _ => TO_PROPOSE,
        };
        let fastest = self.automatic_count(false, previous);
        let by_size = self.size_reason(self.shard_bytes(), thresholds(SplitCause::Size));
        let by_load = self.load_reason(fastest, thresholds(SplitCause::Load));
        let (cause, shards, reason) = match (by_size, by_load) {
            (Some(reason), _) if spreading > self.model.shards => {
                (SplitCause::Size, spreading, reason)
            }
            (_, Some(reason)) if fastest > self.model.shards => (SplitCause::Load, fastest, reason),
            _ => return None,
        };

        // Keep the reason that met the higher thresholds.
        let reason = previous.filter(|it| it.cause == cause).map_or(reason, |it| it.reason.clone());
        Some(SplitProposal::new(self.state, shards, cause, reason, delay))
    }

    /// Returns the count that an operator should change to, if the change is worth a resharding.
    pub(super) fn recommend(&self) -> Option<Recommendation> {
        let CostModel { nodes, replicas, shards: current, utilization, .. } = self.model;
        let total_bytes = self.shard_bytes().saturating_mul(current.into());
        let shards = self.best_count(self.size_reason(total_bytes, TO_KEEP).is_some());

        // While every node stores every key, a split only adds to the total work.
        if shards > current && nodes == replicas {
            return None;
        }
        if current * replicas < nodes
            && let Some(reason) = self.size_reason(self.shard_bytes(), TO_PROPOSE)
        {
            let reason = format!("{reason}, while some nodes hold no data");
            return Some(Recommendation { shards, reason });
        }

        let recent_requests: u64 = self.reports.values().map(|it| it.recent_requests).sum();
        let is_idle =
            recent_requests < RECENT_REQUESTS_MIN && utilization.highest() < TO_KEEP.utilization;
        if is_idle || !self.gains(shards, TO_PROPOSE) {
            return None;
        }

        let reason = format!(
            "{}, and {} would give an estimated {:.1} times the capacity",
            self.model.main_beneficiary(shards),
            if shards == nodes { "one leader per node" } else { "at most one replica per node" },
            self.model.gain(shards)
        );
        Some(Recommendation { shards, reason })
    }

    /// Returns the count for an operator's first split, unless the settings specify one.
    pub(super) fn first_count(&self) -> Option<u32> {
        let best = self.best_count(true);
        let shards = if best > 1 { best } else { self.model.nodes.max(2) };
        self.explicit_count().is_none().then_some(shards)
    }

    /// Returns the size of the largest shard.
    pub(super) fn shard_bytes(&self) -> u64 {
        self.reports.values().map(|report| report.shard_bytes).max().unwrap_or(0)
    }

    /// Returns for how long a copy with `shards` shards will still fit, if each current shard keeps
    /// growing at this rate. `None` if the shards do not grow, or if it is too late already.
    pub(super) fn time_to_fit(&self, shards: u32, bytes_per_second: f64) -> Option<Duration> {
        // The space on the fullest node, per byte of a current shard.
        let current = self.model.shards;
        let stored = f64::from(self.model.replicas_per_node(current));
        let copied = COPY_SPACE_FACTOR * f64::from(self.model.replicas_per_node(shards) * current)
            / f64::from(shards);

        let spare_bytes = self.storage_reports().map(|report| report.spare_bytes).min()?;
        let slack = real(spare_bytes) - copied * real(self.shard_bytes());
        Duration::try_from_secs_f64(slack / (bytes_per_second * (stored + copied))).ok()
    }

    /// Returns the better of the two counts, which is one shard per node without observations.
    fn best_count(&self, needs_all_nodes: bool) -> u32 {
        let CostModel { nodes, replicas, .. } = self.model;
        let few = nodes / replicas;
        let is_allowed = !needs_all_nodes || nodes.is_multiple_of(replicas);
        if is_allowed && self.model.gain(few) > self.model.gain(nodes) { few } else { nodes }
    }

    /// As [`Self::best_count`], but respects the settings, and keeps an announced count that is
    /// nearly as good.
    fn automatic_count(&self, needs_all_nodes: bool, previous: Option<&SplitProposal>) -> u32 {
        let best = self.best_count(needs_all_nodes);
        let is_good_enough = |shards: &u32| {
            (!needs_all_nodes || shards * self.model.replicas >= self.model.nodes)
                && *shards <= self.model.nodes
                && self.model.gain(*shards) * TO_KEEP.gain >= self.model.gain(best)
        };
        let shards = previous.map(|it| it.shards).filter(is_good_enough).unwrap_or(best);

        match self.explicit_count() {
            Some(configured) if self.state.awaits_split() => configured,
            Some(configured) => shards.min(configured),
            None => shards,
        }
    }

    fn explicit_count(&self) -> Option<u32> {
        self.reports.values().any(|it| it.has_explicit_count).then(|| self.state.unsplit_id().0)
    }

    /// True if the observed requests would gain enough from `shards` shards. Transactions never do
    /// from the split of a single shard, because their latency rises even if the capacity does.
    fn gains(&self, shards: u32, thresholds: Thresholds) -> bool {
        let starts_two_phase_commit = self.model.shards == 1 && self.model.is_mostly_transactions();
        !starts_two_phase_commit && self.model.gain(shards) >= thresholds.gain
    }

    /// Explains why a shard of `bytes` is too large, if it is.
    fn size_reason(&self, bytes: u64, thresholds: Thresholds) -> Option<String> {
        let exceeds = |limit: u64| real(bytes) > thresholds.size * real(limit);
        let limit = if exceeds(self.adaptive.shard_bytes_max) {
            format!("{} GiB", self.adaptive.shard_bytes_max >> 30)
        } else if self.storage_reports().filter_map(|it| it.volume_bytes).any(|it| exceeds(it / 4))
        {
            "a quarter of the smallest volume".to_owned()
        } else if self
            .storage_reports()
            .any(|it| exceeds(CROWDED_BYTES_MIN.max(it.spare_bytes / 2)))
        {
            "half of a node's free disk space".to_owned()
        } else {
            return None;
        };
        Some(format!("a shard has grown beyond {limit}"))
    }

    /// Explains why the load calls for `shards` shards, if it does.
    fn load_reason(&self, shards: u32, thresholds: Thresholds) -> Option<String> {
        let loads = self.reports.iter().map(|(node, report)| (node, report.utilization.highest()));
        let (node, load) = loads.max_by(|a, b| a.1.total_cmp(&b.1))?;

        (load > thresholds.utilization && self.gains(shards, thresholds)).then(|| {
            format!(
                "node {node} has been over {:.0} % busy, and the observed requests would gain from more shards",
                100.0 * thresholds.utilization
            )
        })
    }

    /// Returns the reports of the nodes that may hold shards.
    fn storage_reports(&self) -> impl Iterator<Item = &WorkloadReport> {
        let members = self.state.placement.topology.members.iter();
        members
            .filter(|(_, member)| member.weight.0 > 0)
            .filter_map(|(node, _)| self.reports.get(node))
    }
}
