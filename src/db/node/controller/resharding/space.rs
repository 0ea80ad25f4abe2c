//! Checks that every node has disk space for a resharding, during which the data is stored twice.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use kvstore_core::cluster::{ClusterState, NodeName};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use serde::{Deserialize, Serialize};

use super::estimate::{CopySize, Overhead, target_sizes};
use crate::node::controller::shard_count::SplitPlanner;
use crate::node::controller::split_prediction::{ShardSize, SplitPrediction, SurveyEffort};
use crate::node::peer_rpc::{Encoding, PeerRpc};
use crate::raft::ask::AskKind;
use crate::raft::blocking::blocking;
use crate::raft::types::GroupId;
use crate::raft::{DiskPressure, Replica};
use crate::state_machine::footprint::Footprint;

const RPC: PeerRpc<(), SpaceReport> =
    PeerRpc::new(AskKind::SplitSpace, Encoding::EMPTY, Encoding::JSON);

/// Time to wait for a response, in election timeouts.
const RESPONSE_TIMEOUTS: u32 = 2;

/// A compaction of level 0 merges about this many flushes.
const FLUSHES_PER_COMPACTION: u64 = 4;

#[derive(Default, Serialize, Deserialize)]
struct SpaceReport {
    /// The free space above the node's reserve, or 0 if the node is rejecting data.
    spare_bytes: u64,
    /// The size of a copy of the initial shard, or 0 if the node has no replica of it.
    source_bytes: u64,
    /// The size of a copy of each replica, by group id. Release 0.4.0 omits it.
    #[serde(default)]
    replica_bytes: BTreeMap<u32, u64>,
    /// The node's [`ClusterState::split_fence`] once it has erased the cancelled targets, and
    /// 0 until then.
    erased_fence: u64,
    /// The part of `spare_bytes` that a copy leaves to the clients. Releases up to 0.5.0 omit this
    /// field and the following fields.
    #[serde(default)]
    margin_bytes: u64,
    /// The rows of each local source, by group id.
    #[serde(default)]
    footprints: BTreeMap<u32, Footprint>,
    #[serde(default)]
    overhead: Option<Overhead>,
}

/// The members' reports, with `None` for a node that did not respond.
type SpaceReports = BTreeMap<NodeName, Option<SpaceReport>>;

/// The disk space that one node needs for a resharding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskNeed {
    /// The node's name.
    pub node: NodeName,
    /// The estimated peak growth of the node's disk use, or 0 if the node gets no target.
    pub needed_bytes: u64,
    /// The free space that a copy may use, or `None` if the node did not respond.
    pub available_bytes: Option<u64>,
}

impl DiskNeed {
    pub fn is_met(&self) -> bool {
        self.needed_bytes == 0 || self.available_bytes > Some(self.needed_bytes)
    }
}

impl SplitPlanner {
    /// True if a node with a target has no space for the copy.
    pub(super) async fn has_split_filled_a_disk(&self, state: &ClusterState) -> bool {
        let reports = self.space_reports(state).await;
        let needs = needs(state, &reports, Distribution::Hashed);
        needs.iter().any(|need| need.needed_bytes > 0 && need.available_bytes == Some(0))
    }

    /// Returns this node's encoded report.
    pub(in crate::node) fn respond_with_split_space(&self, payload: &[u8]) -> Option<Bytes> {
        RPC.respond(payload, |()| self.space_report())
    }

    async fn space_reports(&self, state: &ClusterState) -> SpaceReports {
        let nodes: Vec<_> = state.members.keys().cloned().collect();

        let reports = join_all(nodes.iter().map(|node| self.space_report_of(node))).await;
        nodes.into_iter().zip(reports).collect()
    }

    async fn space_report_of(&self, node: &NodeName) -> Option<SpaceReport> {
        if node == self.host.name() {
            return Some(self.space_report());
        }

        let limit = self.host.settings.election_timeout * RESPONSE_TIMEOUTS;
        RPC.call(&self.host, node, &(), limit).await.ok()
    }

    fn space_report(&self) -> SpaceReport {
        let disk = &self.host.settings.room;
        let is_full = disk.last_pressure() == DiskPressure::Full;
        let spare_bytes = if is_full { 0 } else { blocking(|| disk.spare_bytes()) };
        let Some(state) = self.host.meta.state() else {
            return SpaceReport { spare_bytes, ..SpaceReport::default() };
        };

        let replicas = self.host.replicas();
        let sources =
            state.current_groups().ids().filter_map(|id| self.host.replica(GroupId(id.0)));
        let footprints: BTreeMap<_, _> = sources.map(|it| (it.group().0, footprint(&it))).collect();
        let replica_bytes: BTreeMap<_, _> =
            footprints.iter().map(|(id, rows)| (*id, rows.data_bytes())).collect();
        let has_leftovers = replicas
            .iter()
            .any(|replica| state.is_of_cancelled_split(ShardId(replica.group().0), replica.id()));

        SpaceReport {
            spare_bytes,
            source_bytes: replica_bytes.get(&state.unsplit_id().0).copied().unwrap_or(0),
            replica_bytes,
            erased_fence: if has_leftovers { 0 } else { state.split_fence() },
            margin_bytes: blocking(|| disk.copy_margin()),
            overhead: Some(self.overhead(footprints.values().map(|it| it.change_log).sum())),
            footprints,
        }
    }

    fn overhead(&self, change_log_bytes: u64) -> Overhead {
        Overhead {
            log_bytes: self.host.log.disk_bytes(),
            log_bytes_max: self.host.limits.log_bytes,
            segment_bytes: self.host.log.segment_bytes(),
            unflushed_bytes: self.host.environment.unflushed_bytes(),
            compaction_bytes: self
                .host
                .limits
                .snapshot_bytes
                .saturating_mul(FLUSHES_PER_COMPACTION),
            change_log_bytes,
        }
    }

    /// Returns what each member needs for the resharding in `planned`, a state that is not committed
    /// yet, and the result of [`Self::check_split_space`] for those needs.
    pub async fn disk_needs(
        &self,
        planned: &ClusterState,
        prediction: &SplitPrediction,
    ) -> (Vec<DiskNeed>, Result<()>) {
        let distribution = match prediction.layout.key_groups {
            Some(_) => Distribution::Predicted(&prediction.shards),
            None => Distribution::Hashed,
        };

        let reports = self.space_reports(planned).await;
        let needs = needs(planned, &reports, distribution);
        let outcome = check_erased(planned, &reports).and_then(|()| check_needs(&needs));
        (needs, outcome)
    }

    /// Checks that the resharding in `planned` may begin. With key groups, this surveys the keys for up
    /// to a few seconds, unless every node has space for all data.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if a node lacks space, does not respond, or still has the targets of a
    /// cancelled split whose ids would be reused. The errors of a survey.
    pub async fn check_split_space(self: &Arc<Self>, planned: &ClusterState) -> Result<()> {
        let reports = self.space_reports(planned).await;
        check_erased(planned, &reports)?;

        let layout = planned.next_groups().map(|targets| targets.layout);
        let Some(layout) = layout.filter(|layout| layout.key_groups.is_some()) else {
            return check_needs(&needs(planned, &reports, Distribution::Hashed));
        };

        // No distribution helps a node that is full or does not respond.
        let worst = needs(planned, &reports, Distribution::AllOnEachNode);
        if worst.iter().all(|need| need.is_met() || need.available_bytes.unwrap_or(0) == 0) {
            return check_needs(&worst);
        }

        let prediction = Box::pin(self.predict(planned, layout, SurveyEffort::Brief)).await?;
        check_needs(&needs(planned, &reports, Distribution::Predicted(&prediction.shards)))
    }

    /// Queries the space that remains for the tables of a copy.
    pub fn space_for_copied_tables(&self) -> u64 {
        let disk = &self.host.settings.room;
        self.overhead(0).space_for_tables(disk.spare_bytes().saturating_sub(disk.copy_margin()))
    }
}

fn check_needs(needs: &[DiskNeed]) -> Result<()> {
    let describe =
        |DiskNeed { node, needed_bytes, available_bytes }: &DiskNeed| match available_bytes {
            Some(bytes) => format!("node {node} needs {needed_bytes} bytes and has {bytes}"),
            None => format!("node {node} does not respond"),
        };
    let problems: Vec<_> = needs.iter().filter(|need| !need.is_met()).map(describe).collect();
    if problems.is_empty() {
        return Ok(());
    }

    let message = format!(
        "a split copies all data, and needs free disk space on every node, above kvstore.storage.disk-free-min and a margin for the clients that is usually as large, but {}; delete keys, enlarge the volumes or add nodes",
        problems.join(", ")
    );
    Err(Error::new(Reason::FailedPrecondition, message))
}

/// Fails unless all nodes have erased the targets of a cancelled split, if the next split reuses
/// their group ids, because a surviving group could receive its rows.
fn check_erased(state: &ClusterState, reports: &SpaceReports) -> Result<()> {
    if state.next_groups().is_none_or(|targets| targets.generation() > 0) {
        return Ok(());
    }

    for (node, report) in reports {
        if report.as_ref().map_or(0, |report| report.erased_fence) < state.split_fence() {
            let message = format!(
                "node {node} has not confirmed that it erased its copies from the cancelled split; retry in a moment, and start or remove the node if it is down"
            );
            return Err(Error::new(Reason::FailedPrecondition, message));
        }
    }
    Ok(())
}

/// How the keys are assumed to be divided among the targets.
#[derive(Clone, Copy)]
enum Distribution<'a> {
    Hashed,
    Predicted(&'a [ShardSize]),
    /// An upper bound for any distribution.
    AllOnEachNode,
}

/// Returns the needs of the nodes in `reports`.
fn needs(state: &ClusterState, reports: &SpaceReports, keys: Distribution<'_>) -> Vec<DiskNeed> {
    let copies = copies_by_node(state, reports, keys);
    // A node of an earlier release is assumed to resemble the others.
    let typical = reports.values().flatten().find_map(|it| it.overhead).unwrap_or_default();

    let need = |(node, report): (&NodeName, &Option<SpaceReport>)| {
        let report = report.as_ref();
        let overhead = report.and_then(|it| it.overhead).unwrap_or(typical);
        DiskNeed {
            node: node.clone(),
            needed_bytes: copies.get(node).map_or(0, |copy| overhead.needed_bytes(*copy)),
            available_bytes: report.map(|it| it.spare_bytes.saturating_sub(it.margin_bytes)),
        }
    };
    reports.iter().map(need).collect()
}

/// Returns the total size of each node's targets.
fn copies_by_node<'a>(
    state: &'a ClusterState,
    reports: &SpaceReports,
    keys: Distribution<'_>,
) -> BTreeMap<&'a NodeName, CopySize> {
    let mut copies = BTreeMap::<_, CopySize>::new();
    let Some(targets) = state.next_groups() else { return copies };

    let sources = state.current_groups();
    let largest_replica = |id: ShardId| {
        let replicas = reports.values().flatten().filter_map(|report| {
            let initial = sources.is_initial().then_some(report.source_bytes);
            let bytes = report.replica_bytes.get(&id.0).copied().or(initial);
            report.footprints.get(&id.0).copied().or_else(|| bytes.map(Footprint::of_documents))
        });
        replicas.max_by_key(|rows| rows.data_bytes() + rows.requests).unwrap_or_default()
    };
    let footprints: Vec<_> = sources.ids().map(largest_replica).collect();

    let predicted = if let Distribution::Predicted(shards) = keys { Some(shards) } else { None };
    let sizes = target_sizes(&footprints, sources.layout, targets.layout, predicted);
    let total = sizes.iter().copied().fold(CopySize::default(), CopySize::plus);

    for (id, size) in targets.ids().zip(sizes) {
        for node in state.shard(id).into_iter().flat_map(|shard| shard.voters.values()) {
            let copy = copies.entry(node).or_default();
            *copy =
                if matches!(keys, Distribution::AllOnEachNode) { total } else { copy.plus(size) };
        }
    }
    copies
}

/// Measures the rows of `replica`. If they are unreadable, everything that the engine holds counts.
pub(in crate::node) fn footprint(replica: &Replica) -> Footprint {
    let engine = replica.state().engine();
    blocking(|| Footprint::measure(&*engine)).unwrap_or_else(|_| {
        let status = engine.status();
        Footprint::of_documents(status.bytes.max(status.disk_bytes + status.memory_bytes))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_of_release_0_4_0_is_readable() {
        let released = r#"{"spare_bytes":1,"source_bytes":2,"erased_fence":3}"#;
        let report: SpaceReport = serde_json::from_str(released).expect("a valid report");
        assert_eq!(report.source_bytes, 2);
    }
}
