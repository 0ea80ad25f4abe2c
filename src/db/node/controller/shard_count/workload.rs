//! Measures a node's load, requests and shard sizes, and collects these reports from all nodes.
//!
//! The measurements are only in memory, so a restarted node counts as having been idle.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kvstore_core::cluster::NodeName;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::cost_model::Utilization;
use super::{SAMPLES_PER_WINDOW, SplitPlanner, SplitProposal};
use crate::node::controller::resharding::space::footprint;
use crate::node::peer_rpc::{Encoding, PeerRpc};
use crate::node::request_mix::{RequestMix, RequestSampler};
use crate::raft::ask::AskKind;
use crate::raft::blocking::blocking;

const RPC: PeerRpc<Poll, WorkloadReport> =
    PeerRpc::new(AskKind::Workload, Encoding::JSON, Encoding::JSON).on_control_lane();
use crate::raft::replica::Replica;
use crate::raft::types::GroupId;

/// The samples that count as recent, by default those of the last minute.
pub(super) const RECENT_SAMPLES: u32 = SAMPLES_PER_WINDOW / 10;

/// Returns the CPU time of the process so far, divided by the number of cores that it may use.
pub type CpuMeter = Box<dyn Fn() -> Duration + Send + Sync>;

pub(super) type Reports = BTreeMap<NodeName, WorkloadReport>;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Poll {
    Report,
    /// The meta group's leader also announces the split that it is counting down to, if any.
    Announce(Option<SplitProposal>),
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct WorkloadReport {
    /// The requests in the load window.
    pub(super) mix: RequestMix,
    pub(super) recent_requests: u64,
    /// The mean over the load window, or 0 if the node holds no replica.
    pub(super) utilization: Utilization,
    /// The size of the node's largest replica.
    pub(super) shard_bytes: u64,
    pub(super) volume_bytes: Option<u64>,
    /// The free space that the tables of a copy may use.
    pub(super) spare_bytes: u64,
    /// The node's grace period, if its settings ask for a split on the node count alone.
    pub(super) explicit_delay: Option<Duration>,
    pub(super) has_explicit_count: bool,
}

/// A node's measurements.
#[derive(Default)]
pub(in crate::node) struct Workload {
    pub(super) cpu_meter: OnceLock<CpuMeter>,
    /// The load window, newest first.
    samples: Mutex<VecDeque<Sample>>,
    /// The latest announcement of the meta group's leader.
    pub(super) proposal: Mutex<Option<SplitProposal>>,
}

struct Sample {
    mix: RequestMix,
    utilization: Utilization,
}

impl SplitPlanner {
    /// Keeps the load window up to date.
    pub(in crate::node) async fn measure_workload(self: Arc<Self>) {
        let Some(policy) = self.split_policy().adaptive else {
            return std::future::pending().await;
        };
        let cpu_time = || self.workload.cpu_meter.get().map_or(Duration::ZERO, |meter| meter());

        loop {
            let start = Instant::now();
            let cpu_before = cpu_time();
            sleep(policy.sample_interval()).await;

            let share = |busy: Duration| busy.div_duration_f64(start.elapsed()).min(1.0);
            let replicas = self.serving_replicas();
            let apply = replicas.iter().map(|replica| replica.state().take_apply_time()).max();
            let utilization = apply.map_or_else(Utilization::default, |apply| Utilization {
                cpu: share(cpu_time().saturating_sub(cpu_before)),
                apply: share(apply),
            });

            let mut samples = self.workload.samples.lock();
            samples.push_front(Sample { mix: self.request_sampler().take(), utilization });
            samples.truncate(SAMPLES_PER_WINDOW as usize);
        }
    }

    /// Returns this node's encoded report, or `None` if the request is malformed.
    pub(in crate::node) fn respond_with_workload(&self, payload: &[u8]) -> Option<Bytes> {
        RPC.respond(payload, |poll| self.handle_poll(&poll))
    }

    /// Returns the reports of those `nodes` that respond within an election timeout.
    pub(super) async fn poll_workloads(&self, nodes: Vec<NodeName>, poll: Poll) -> Reports {
        let reports = join_all(nodes.iter().map(|node| self.poll_workload(node, &poll))).await;
        nodes.into_iter().zip(reports).filter_map(|(node, report)| Some((node, report?))).collect()
    }

    async fn poll_workload(&self, node: &NodeName, poll: &Poll) -> Option<WorkloadReport> {
        if node == self.host.name() {
            return Some(self.handle_poll(poll));
        }

        let limit = self.host.settings.election_timeout + self.health.round_trip_allowance(node);
        RPC.call(&self.host, node, poll, limit).await.ok()
    }

    fn handle_poll(&self, poll: &Poll) -> WorkloadReport {
        if let Poll::Announce(proposal) = poll {
            self.workload.proposal.lock().clone_from(proposal);
        }

        let policy = self.split_policy();
        let has_explicit_trigger = policy.adaptive.is_none_or(|it| it.has_explicit_trigger);
        let replicas = self.serving_replicas();
        let sizes = replicas.iter().map(|replica| footprint(replica).data_bytes());
        let shard_bytes = sizes.max().unwrap_or(0);
        let volume = blocking(|| self.host.settings.fs.space(&self.host.directory));
        let spare_bytes = blocking(|| self.space_for_copied_tables());

        let samples = self.workload.samples.lock();
        let unfinished = self.request_sampler().peek();
        let mixes = || std::iter::once(&unfinished).chain(samples.iter().map(|it| &it.mix));
        let mean = |value: fn(&Sample) -> f64| {
            samples.iter().map(value).sum::<f64>() / f64::from(SAMPLES_PER_WINDOW)
        };
        WorkloadReport {
            mix: RequestMix::sum(mixes()),
            recent_requests: RequestMix::sum(mixes().take(1 + RECENT_SAMPLES as usize)).total(),
            utilization: Utilization {
                cpu: mean(|it| it.utilization.cpu),
                apply: mean(|it| it.utilization.apply),
            },
            shard_bytes,
            volume_bytes: volume.ok().map(|space| space.total).filter(|total| *total > 0),
            spare_bytes,
            explicit_delay: has_explicit_trigger.then_some(policy.grace_period),
            has_explicit_count: policy.adaptive.is_none_or(|it| it.has_explicit_count),
        }
    }

    pub(super) fn request_sampler(&self) -> &RequestSampler {
        self.host.routes()[0].request_sampler()
    }

    fn serving_replicas(&self) -> Vec<Arc<Replica>> {
        let Some(state) = self.host.meta.state() else { return Vec::new() };
        state.current_groups().ids().filter_map(|id| self.host.replica(GroupId(id.0))).collect()
    }
}
