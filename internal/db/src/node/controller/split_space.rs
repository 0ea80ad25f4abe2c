//! Checks that every node has disk space for a split, during which the data is stored twice.
//!
//! Each node responds to [`SPLIT_SPACE_REQUEST`] with a [`SpaceReport`] in JSON. Below cluster
//! version 4, peers do not know the request, so a node can check only its own disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use crate::cluster::{Capability, ClusterState, NodeName, VersionGate as _};
use crate::error::{Error, Reason, Result};
use crate::node::Node;
use crate::prelude::*;
use crate::raft::DiskPressure;
use crate::raft::ask::AskKind;
use crate::raft::blocking::blocking;
use crate::raft::types::GroupId;
use crate::storage::EngineStatus;
use crate::types::ShardId;

/// The entire content of the `Request::Ask`.
pub(in crate::node) const SPLIT_SPACE_REQUEST: &[u8] = &[AskKind::SplitSpace as u8];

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
    /// The size of a copy of the unsplit shard, or 0 if the node has no replica of it.
    source_bytes: u64,
    /// The node's [`ClusterState::split_fence`] once it has erased the cancelled child shards, and
    /// 0 until then.
    erased_fence: u64,
}

impl Node {
    /// True if a node with a child shard has no space above its reserve.
    pub(super) async fn has_split_filled_a_disk(&self, state: &ClusterState) -> bool {
        self.space_reports(state).await.iter().any(|(node, report)| {
            child_replicas(state, node) > 0 && report.as_ref().is_some_and(|it| it.spare_bytes == 0)
        })
    }

    /// Returns this node's encoded report.
    pub(in crate::node) fn respond_with_split_space(&self) -> Bytes {
        serde_json::to_vec(&self.space_report()).expect("a report is serializable").into()
    }

    /// Returns the members' reports, with `None` for a node that did not respond.
    async fn space_reports(&self, state: &ClusterState) -> BTreeMap<NodeName, Option<SpaceReport>> {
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
        let call = self.meta.route().ask(node, Bytes::from_static(SPLIT_SPACE_REQUEST), limit);
        serde_json::from_slice(&call.ok()?.await.ok()?).ok()
    }

    fn space_report(&self) -> SpaceReport {
        let disk = &self.settings.room;
        let is_full = disk.last_pressure() == DiskPressure::Full;
        let spare_bytes = if is_full { 0 } else { blocking(|| disk.spare_bytes()) };
        let Some(state) = self.meta.state() else {
            return SpaceReport { spare_bytes, ..SpaceReport::default() };
        };

        let source = self.replica(GroupId(state.unsplit_id().0));
        let has_leftovers = self
            .replicas()
            .iter()
            .any(|replica| state.is_of_cancelled_split(ShardId(replica.group().0), replica.id()));
        SpaceReport {
            spare_bytes,
            source_bytes: source.map_or(0, |source| copy_bytes(&source.state().engine().status())),
            erased_fence: if has_leftovers { 0 } else { state.split_fence() },
        }
    }
}

#[easy_ext::ext(NodeSplitSpaceExt)]
pub impl Node {
    /// Checks that the split in `planned`, a state that is not committed yet, may begin.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if a node lacks space, does not respond, or still has child shards of a
    /// cancelled split.
    async fn check_split_space(&self, planned: &ClusterState) -> Result<()> {
        let reports = self.space_reports(planned).await;
        check_erased(planned, &reports)?;
        let source_bytes = reports.values().flatten().map(|it| it.source_bytes).max().unwrap_or(0);
        let shard_bytes = source_bytes / planned.shards.len() as u64;

        let mut problems = Vec::new();
        for (node, report) in &reports {
            let children = child_replicas(planned, node);
            let needed = children * (shard_bytes + shard_bytes / HEADROOM_DIVISOR);
            match report {
                _ if children == 0 => {}
                None => problems.push(format!("node {node} does not respond")),
                Some(SpaceReport { spare_bytes, .. }) if *spare_bytes <= needed => {
                    problems
                        .push(format!("node {node} needs {needed} bytes and has {spare_bytes}"));
                }
                Some(_) => {}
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

/// Fails unless all nodes have erased the child shards of a cancelled split. The next split reuses
/// their group ids, so a surviving group could receive its rows.
fn check_erased(
    state: &ClusterState,
    reports: &BTreeMap<NodeName, Option<SpaceReport>>,
) -> Result<()> {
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

fn child_replicas(state: &ClusterState, node: &NodeName) -> u64 {
    let voters = state.shards.iter().flat_map(|shard| shard.voters.values());
    voters.filter(|voter| *voter == node).count() as u64
}

/// Estimates the size of a copy. The logical size ignores compression, and the size of the files
/// includes garbage and the change log, so the smaller one is closer.
fn copy_bytes(engine: &EngineStatus) -> u64 {
    let logical = engine.bytes + engine.keys * ROW_OVERHEAD_BYTES;
    match engine.disk_bytes {
        0 => logical,
        files => logical.min(files + engine.memory_bytes),
    }
}
