//! Chooses a shard count that fits the cluster's size, data and requests.
//!
//! | Topic | Module |
//! |---|---|
//! | each node's measurements | `workload` |
//! | the capacity of a shard count | `cost_model` |
//! | the triggers and the recommendation | `assessment` |
//! | polling by the meta group's leader | `monitor` |
//!
//! The result is a [`SplitProposal`], which `automatic_split` counts down to. A proposal never
//! lowers the count.

mod assessment;
mod cost_model;
mod monitor;
#[cfg(test)]
mod tests;
mod workload;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvstore_core::cluster::{
    ClusterState, NodeLifecycle, NodeName, ShardLayout, SplitPreference, SplitRequest,
    TransitionError, Weight,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use self::assessment::Assessment;
pub(super) use self::monitor::WorkloadMonitor;
pub use self::workload::CpuMeter;
pub(in crate::node) use self::workload::Workload;
use self::workload::{Poll, Reports};
use super::{PublishedCountdown, SplitPolicy};
use crate::node::Host;
use crate::node::health::HealthMonitor;
use crate::node::request_mix::RequestMix;

const SAMPLES_PER_WINDOW: u32 = 60;

/// A node's settings for splitting by size and load.
#[derive(Debug, Clone, Copy)]
pub struct AdaptivePolicy {
    /// True if more nodes than replicas are enough for the first split.
    pub has_explicit_trigger: bool,
    /// True if the configured count is that of the first split, and the limit of automatic growth.
    pub has_explicit_count: bool,
    /// A larger shard calls for a split.
    pub shard_bytes_max: u64,
    /// The time over which the load and the requests are averaged.
    pub load_window: Duration,
}

impl Default for AdaptivePolicy {
    fn default() -> Self {
        Self {
            has_explicit_trigger: false,
            has_explicit_count: false,
            shard_bytes_max: 8 << 30,
            load_window: Duration::from_mins(10),
        }
    }
}

impl AdaptivePolicy {
    fn sample_interval(self) -> Duration {
        self.load_window / SAMPLES_PER_WINDOW
    }
}

/// A shard count that would suit the cluster clearly better than the current count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recommendation {
    pub shards: u32,
    pub reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum SplitCause {
    NodeCount,
    Size,
    Load,
}

/// An automatic split that the cluster needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SplitProposal {
    /// The first group of the layout, and the number of nodes, for which the proposal is valid.
    first_source: u32,
    nodes: u32,
    shards: u32,
    pub(super) cause: SplitCause,
    pub(super) reason: String,
    /// The length of the countdown.
    pub(super) delay: Duration,
}

impl SplitProposal {
    pub(super) fn new(
        state: &ClusterState,
        shards: u32,
        cause: SplitCause,
        reason: String,
        delay: Duration,
    ) -> Self {
        let first_source = state.current_groups().first;
        Self { first_source, nodes: state.usable_nodes(), shards, cause, reason, delay }
    }

    pub(super) fn for_node_count(state: &ClusterState, shards: u32, delay: Duration) -> Self {
        let reason = "the cluster has more nodes than replicas".to_owned();
        Self::new(state, shards, SplitCause::NodeCount, reason, delay)
    }

    /// Returns the next layout, or why the cluster may not split automatically.
    pub(super) fn layout(
        &self,
        state: &ClusterState,
        own: SplitPreference,
    ) -> Result<ShardLayout, TransitionError> {
        state.automatic_layout(own)?;
        state.requested_layout(SplitRequest { shards: Some(self.shards), key_groups: None }, own)
    }

    pub(super) fn applies_to(&self, state: &ClusterState) -> bool {
        may_grow(state)
            && self.first_source == state.current_groups().first
            && self.nodes == state.usable_nodes()
    }
}

/// True if the cluster has enough nodes for an automatic split. After the first split, that takes
/// half as many nodes again as when the count was chosen, so an operator's choice is not overruled.
fn may_grow(state: &ClusterState) -> bool {
    let current = state.current_groups();
    if current.is_initial() {
        return state.has_outgrown_one_shard();
    }

    // Without a record, assume the most nodes that the count can use.
    let shards = current.layout.shards;
    let replicas = state.settings.replication_factor;
    let chosen_for = state.nodes_at_resharding().unwrap_or(shards * replicas);
    let nodes = state.usable_nodes();
    !state.is_splitting() && nodes > replicas.max(shards) && 2 * nodes >= 3 * chosen_for
}

/// Decides when the cluster should change its shard count, and whether the result would fit.
pub struct SplitPlanner {
    pub(super) host: Arc<Host>,
    pub(super) health: Arc<HealthMonitor>,
    pub(super) split_policy: OnceLock<SplitPolicy>,
    pub(super) workload: Workload,
    /// The countdown of the automatic split, while this node leads the meta group.
    pub(super) split_countdown: Mutex<Option<PublishedCountdown>>,
    /// Allows one prediction of the shard sizes at a time.
    pub(super) split_predictions: Arc<Semaphore>,
}

impl SplitPlanner {
    pub(in crate::node) fn new(host: &Arc<Host>, health: &Arc<HealthMonitor>) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            health: Arc::clone(health),
            split_policy: OnceLock::new(),
            workload: Workload::default(),
            split_countdown: Mutex::default(),
            split_predictions: Arc::new(Semaphore::new(1)),
        })
    }

    /// Sets the node's split settings. Must be called at most once, before the node's tasks start.
    pub fn set_split_policy(&self, policy: SplitPolicy) {
        assert!(self.split_policy.set(policy).is_ok(), "the split policy is already set");
    }

    /// The node's split settings.
    pub fn split_policy(&self) -> SplitPolicy {
        self.split_policy.get().copied().unwrap_or_default()
    }

    /// Returns the automatic split that the cluster needs, as far as this node knows.
    pub(super) fn split_proposal(&self, state: &ClusterState) -> Option<SplitProposal> {
        let policy = self.split_policy();
        if state.splits_only_on_request(policy.preference) {
            return None;
        }
        self.announced_proposal(state).or_else(|| policy.proposal_for_node_count(state))
    }

    fn announced_proposal(&self, state: &ClusterState) -> Option<SplitProposal> {
        self.workload.proposal.lock().clone().filter(|it| it.applies_to(state))
    }

    /// Drops an outdated proposal, and samples requests with the rule that a split would use.
    pub(super) fn follow_layout(&self, state: &ClusterState) {
        let own = self.split_policy().preference;
        let is_outdated =
            |it: &mut SplitProposal| !it.applies_to(state) || state.splits_only_on_request(own);
        self.workload.proposal.lock().take_if(is_outdated);

        let request = SplitRequest { shards: Some(state.layout().shards.max(2)), key_groups: None };
        let layout = state.choose_layout(request, own).unwrap_or_else(|_| state.layout());
        self.request_sampler().set_key_groups(layout.key_groups);
    }

    async fn poll_members(&self, state: &ClusterState) -> Reports {
        self.poll_workloads(state.members.keys().cloned().collect(), Poll::Report).await
    }

    /// Sets the source of the node's CPU load. Must be called at most once, before the tasks start.
    pub fn set_cpu_meter(&self, meter: CpuMeter) {
        assert!(self.workload.cpu_meter.set(meter).is_ok(), "the CPU meter is already set");
    }

    /// Chooses the count of an operator's first split, unless the request or the settings have one.
    pub async fn complete_split_request(&self, request: SplitRequest) -> SplitRequest {
        let is_open = |state: &ClusterState| request.shards.is_none() && state.awaits_split();
        let Some(state) = self.host.meta.state().filter(|state| is_open(state)) else {
            return request;
        };
        let adaptive = self.split_policy().adaptive;
        let Some(adaptive) = adaptive.filter(|_| state.has_version()) else { return request };

        // Requests that were classified by another rule say nothing about the requested layout.
        let mut reports = self.poll_members(&state).await;
        if request.key_groups.is_some() && request.key_groups != self.request_sampler().key_groups()
        {
            for report in reports.values_mut() {
                report.mix = RequestMix::default();
            }
        }
        SplitRequest {
            shards: Assessment::new(&state, &reports, adaptive).first_count(),
            ..request
        }
    }

    /// Polls all nodes, and returns a clearly better shard count if there is one. Returns `None` if a
    /// node does not respond, because the other nodes' requests are not representative.
    pub async fn shard_recommendation(&self) -> Option<Recommendation> {
        let state = self.host.meta.state()?;
        let adaptive = self.split_policy().adaptive?;
        if !state.has_version() || state.is_splitting() || state.is_etcd_mode() {
            return None;
        }

        let reports = self.poll_members(&state).await;
        if !state.missing_for_split(&reports.keys().cloned().collect()).is_empty() {
            return None;
        }
        Assessment::new(&state, &reports, adaptive).recommend()
    }

    /// Explains why the member `name` holds no replica. `None` if it holds one or is being drained.
    pub fn why_no_replica(&self, name: &NodeName) -> Option<String> {
        let state = self.host.meta.state()?;
        let member = state.members.get(name).filter(|it| it.life == NodeLifecycle::Member)?;
        if state.numbered().any(|(id, _)| state.replica_on(id, name).is_some()) {
            return None;
        }

        if member.weight == Weight::NONE {
            return Some("its weight is 0".to_owned());
        }
        if state.numbered().any(|(id, _)| state.planned(id).contains(name)) {
            return Some("its replicas have not moved to it yet".to_owned());
        }

        let nodes = state.usable_nodes();
        let shards = state.current_groups().layout.shards;
        let replicas = shards * state.settings.replication_factor;
        let cause = match shards {
            _ if replicas >= nodes => {
                return Some("the weights and zones leave it no share".to_owned());
            }
            1 => format!("the cluster's single shard needs only {replicas} of the {nodes} nodes"),
            _ => format!("the cluster's {shards} shards need only {replicas} of the {nodes} nodes"),
        };

        let is_manual = state.splits_only_on_request(self.split_policy().preference);
        let remedy = if state.is_etcd_mode() {
            "; to store the data on more nodes, raise `kvstore cluster settings --replication-factor`"
        } else if state.is_splitting() {
            ""
        } else if !state.awaits_split() {
            &format!("; to spread the data now, run `kvstore cluster split --shards {nodes}`")
        } else if is_manual || self.split_proposal(&state).is_some() {
            "; to spread the data now, run `kvstore cluster split`"
        } else {
            ", and neither its size nor the load calls for a split; to spread the data now, run `kvstore cluster split`"
        };
        Some(cause + remedy)
    }
}
