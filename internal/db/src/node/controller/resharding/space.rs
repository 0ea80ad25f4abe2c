//! Checks that every node has disk space for a resharding, during which the data is stored twice.
//!
//! Below cluster version 4, peers do not know the request, so a node can check only its own disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use crate::cluster::{Capability, ClusterState, NodeName, VersionGate as _};
use crate::error::{Error, Reason, Result};
use crate::node::Node;
use crate::node::peer_rpc::{Encoding, PeerRpc};
use crate::prelude::*;
use crate::raft::DiskPressure;
use crate::raft::ask::AskKind;
use crate::raft::blocking::blocking;
use crate::storage::EngineStatus;
use crate::types::ShardId;

const RPC: PeerRpc<(), SpaceReport> =
    PeerRpc::new(AskKind::SplitSpace, Encoding::EMPTY, Encoding::JSON);

/// Time to wait for a response, in election timeouts.
const RESPONSE_TIMEOUTS: u32 = 2;

/// The size of a row in a table, beyond its key and value.
const ROW_OVERHEAD_BYTES: u64 = 16;

/// The Raft log and compactions need another 1/`HEADROOM_DIVISOR` of the copied data.
const HEADROOM_DIVISOR: u64 = 4;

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
}

/// The members' reports, with `None` for a node that did not respond.
type SpaceReports = BTreeMap<NodeName, Option<SpaceReport>>;

/// The disk space that one node needs for a resharding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskNeed {
    /// The node's name.
    pub node: NodeName,
    /// The estimated size of the node's replicas of the targets, including headroom.
    pub needed_bytes: u64,
    /// The free space above the node's reserve, or `None` if the node did not respond.
    pub available_bytes: Option<u64>,
}

impl Node {
    /// True if a node with a target has no space above its reserve.
    pub(super) async fn has_split_filled_a_disk(&self, state: &ClusterState) -> bool {
        let reports = self.space_reports(state).await;
        needed_bytes(state, &reports).keys().any(|node| spare_bytes(&reports, node) == Some(0))
    }

    /// Returns this node's encoded report.
    pub(in crate::node) fn respond_with_split_space(&self, payload: &[u8]) -> Option<Bytes> {
        RPC.respond(payload, |()| self.space_report())
    }

    async fn space_reports(&self, state: &ClusterState) -> SpaceReports {
        let asks_peers = state.has_capability(Capability::SplitCancellation);
        let nodes: Vec<_> = state
            .members
            .keys()
            .filter(|node| asks_peers || *node == self.name())
            .cloned()
            .collect();

        let reports = join_all(nodes.iter().map(|node| self.space_report_of(node))).await;
        nodes.into_iter().zip(reports).collect()
    }

    async fn space_report_of(&self, node: &NodeName) -> Option<SpaceReport> {
        if node == self.name() {
            return Some(self.space_report());
        }

        let limit = self.settings.election_timeout * RESPONSE_TIMEOUTS;
        RPC.call(self, node, &(), limit).await.ok()
    }

    fn space_report(&self) -> SpaceReport {
        let disk = &self.settings.room;
        let is_full = disk.last_pressure() == DiskPressure::Full;
        let spare_bytes = if is_full { 0 } else { blocking(|| disk.spare_bytes()) };
        let Some(state) = self.meta.state() else {
            return SpaceReport { spare_bytes, ..SpaceReport::default() };
        };

        let replicas = self.replicas();
        let replica_bytes: BTreeMap<_, _> = replicas
            .iter()
            .map(|replica| (replica.group().0, copy_bytes(&replica.state().engine().status())))
            .collect();
        let has_leftovers = replicas
            .iter()
            .any(|replica| state.is_of_cancelled_split(ShardId(replica.group().0), replica.id()));

        SpaceReport {
            spare_bytes,
            source_bytes: replica_bytes.get(&state.unsplit_id().0).copied().unwrap_or(0),
            replica_bytes,
            erased_fence: if has_leftovers { 0 } else { state.split_fence() },
        }
    }
}

#[easy_ext::ext(NodeSplitSpaceExt)]
pub impl Node {
    /// Returns what each member needs for the resharding in `planned`, a state that is not committed
    /// yet.
    async fn disk_needs(&self, planned: &ClusterState) -> Vec<DiskNeed> {
        let reports = self.space_reports(planned).await;
        let needed = needed_bytes(planned, &reports);

        let need = |node: &NodeName| DiskNeed {
            node: node.clone(),
            needed_bytes: needed.get(node).copied().unwrap_or(0),
            available_bytes: spare_bytes(&reports, node),
        };
        reports.keys().map(need).collect()
    }

    /// Checks that the resharding in `planned` may begin.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if a node lacks space, does not respond, or still has the targets of a
    /// cancelled split whose ids would be reused.
    async fn check_split_space(&self, planned: &ClusterState) -> Result<()> {
        let reports = self.space_reports(planned).await;
        if planned.next_groups().is_some_and(|targets| targets.generation() == 0) {
            check_erased(planned, &reports)?;
        }

        let mut problems = Vec::new();
        for (node, needed) in needed_bytes(planned, &reports) {
            match reports.get(node) {
                Some(None) => problems.push(format!("node {node} does not respond")),
                Some(Some(SpaceReport { spare_bytes, .. })) if *spare_bytes <= needed => {
                    problems
                        .push(format!("node {node} needs {needed} bytes and has {spare_bytes}"));
                }
                _ => {}
            }
        }
        if problems.is_empty() {
            return Ok(());
        }

        let message = format!(
            "a split copies all data, and needs free disk space above kvstore.storage.disk-free-min on every node, but {}; delete keys, enlarge the volumes or add nodes",
            problems.join(", ")
        );
        Err(Error::new(Reason::FailedPrecondition, message))
    }
}

/// Fails unless all nodes have erased the targets of a cancelled split. The next split reuses
/// their group ids, so a surviving group could receive its rows.
fn check_erased(state: &ClusterState, reports: &SpaceReports) -> Result<()> {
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

fn spare_bytes(reports: &SpaceReports, node: &NodeName) -> Option<u64> {
    Some(reports.get(node)?.as_ref()?.spare_bytes)
}

/// Returns the space that each node with a target needs.
fn needed_bytes<'a>(
    state: &'a ClusterState,
    reports: &SpaceReports,
) -> BTreeMap<&'a NodeName, u64> {
    let mut needed = BTreeMap::new();
    let Some(targets) = state.next_groups() else { return needed };

    let sources = state.current_groups();
    let size_of = |id: ShardId| {
        let sizes = reports.values().flatten().filter_map(|report| {
            let initial = sources.is_initial().then_some(report.source_bytes);
            report.replica_bytes.get(&id.0).copied().or(initial)
        });
        sizes.max().unwrap_or(0)
    };
    let source_bytes: Vec<_> = sources.ids().map(size_of).collect();

    let target_bytes = redistribute(&source_bytes, targets.layout.shards as usize);
    for (id, bytes) in targets.ids().zip(target_bytes) {
        for node in state.shard(id).into_iter().flat_map(|shard| shard.voters.values()) {
            *needed.entry(node).or_default() += bytes + bytes / HEADROOM_DIVISOR;
        }
    }
    needed
}

/// Divides the bytes of each source among `count` targets, by the overlap of their hash slices.
fn redistribute(sources: &[u64], count: usize) -> Vec<u64> {
    // In these units, a source is `count` wide, and a target is `width` wide.
    let width = sources.len();
    let mut targets = vec![0; count];

    for (position, bytes) in sources.iter().enumerate() {
        let mut start = position * count;
        let end = start + count;
        while start < end {
            let overlap = (width - start % width).min(end - start);
            targets[start / width] += bytes.saturating_mul(overlap as u64) / count as u64;
            start += overlap;
        }
    }
    targets
}

/// Estimates the size of a copy. The logical size ignores compression, and the size of the files
/// includes garbage and the change log, so the smaller one is closer.
pub(in crate::node) fn copy_bytes(engine: &EngineStatus) -> u64 {
    let logical = engine.bytes + engine.keys * ROW_OVERHEAD_BYTES;
    match engine.disk_bytes {
        0 => logical,
        files => logical.min(files + engine.memory_bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_get_the_bytes_of_the_sources_that_they_overlap() {
        assert_eq!(redistribute(&[900], 3), [300, 300, 300]);
        assert_eq!(redistribute(&[900, 30], 3), [600, 310, 20]);
        assert_eq!(redistribute(&[600, 310, 20], 2), [755, 175]);
        assert_eq!(redistribute(&[755, 175], 1), [930]);
    }

    #[test]
    fn report_of_release_0_4_0_is_readable() {
        let released = r#"{"spare_bytes":1,"source_bytes":2,"erased_fence":3}"#;
        let report: SpaceReport = serde_json::from_str(released).expect("a valid report");
        assert_eq!(report.source_bytes, 2);
    }
}
