//! The consistency checks that the coordinator runs on the sources. Scheduled checks pause during a
//! resharding, so nothing else would repair a diverged source.

use std::collections::BTreeMap;

use kvstore_core::cluster::{Capability, NodeName, VersionGate as _};
use kvstore_core::error::{Error, Reason, Result};
use tokio::time::sleep;

use super::{Plan, run_all};
use crate::injected_bugs::{self, Bug};
use crate::node::Node;
use crate::node::check::agreement::{check_agreement, until_agreement};
use crate::raft::types::GroupId;

/// Maximum number of concurrent checks. It leaves half of a node's limit to repairs and operators.
const CHECKS_MAX: usize = 4;

/// How often an inconclusive check of a copied source is tried, because a failure restarts the copy.
const TRIES_MAX: u32 = 3;

/// How an attempt establishes that a majority of each source has the copied rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verification {
    /// The copiers verify every chunk (`verification`).
    EachChunk,
    /// The coordinator checks each source after the scan.
    AfterScan,
    Unsupported,
}

impl Verification {
    /// Returns the strongest method that all nodes understand.
    pub(super) fn choose(node: &Node) -> Self {
        if injected_bugs::is(Bug::UnverifiedCopy) {
            Self::Unsupported
        } else if node.has_capability(Capability::VerifiedCopies) {
            Self::EachChunk
        } else if node.has_capability(Capability::ConsistencyChecks) {
            Self::AfterScan
        } else {
            Self::Unsupported
        }
    }

    pub(super) fn warn_if_incomplete(self) {
        let gap = match self {
            Self::EachChunk => return,
            Self::AfterScan => "only once, so corruption that arises after that check",
            Self::Unsupported => "at no point, so corruption",
        };
        tracing::warn!(
            "this resharding compares the replicas {gap} can spread from a shard's leader to all replicas; verifying every copied row needs cluster version {}, so run `kvstore cluster upgrade` before a resharding",
            Capability::VerifiedCopies.since()
        );
    }
}

/// Waits until the replicas of each source with a recorded mismatch agree, and publishes the obstacle.
pub(super) async fn resolve_mismatches(node: &Node, plan: Plan) {
    for position in mismatched_sources(node) {
        let publish = |obstacle: String| {
            tracing::warn!("the resharding waits, because {obstacle}");
            node.resharder.update_status(|status| status.progress.last_error = Some(obstacle));
        };
        until_agreement(node, GroupId(plan.sources.id(position).0), publish).await;
    }
}

/// Fails unless each source's replica on the node in `copiers` equals a majority. The copiers must have
/// finished their scans. They fail if their replicas are replaced, so a repair cannot hide a bad copy.
pub(super) async fn check_copiers(
    node: &Node,
    plan: Plan,
    copiers: &BTreeMap<u32, NodeName>,
) -> Result<()> {
    let mut checks = Vec::new();
    for (position, copier) in copiers {
        checks.push(check_copier(node, plan, *position, copier));
    }
    run_all(checks, CHECKS_MAX).await.map(drop)
}

async fn check_copier(node: &Node, plan: Plan, position: u32, copier: &NodeName) -> Result<()> {
    let group = GroupId(plan.sources.id(position).0);
    let mut tries = 0;
    loop {
        let Err(obstacle) = check_agreement(node, group, Some(copier)).await else { return Ok(()) };

        tries += 1;
        if tries == TRIES_MAX || mismatched_sources(node).contains(&position) {
            return Err(Error::new(Reason::FailedPrecondition, obstacle));
        }
        sleep(node.settings.election_timeout * tries).await;
    }
}

pub(super) fn mismatched_sources(node: &Node) -> Vec<u32> {
    let Some(state) = node.meta().state() else { return Vec::new() };
    state.mismatches().filter_map(|(shard, _)| Some(shard?.0)).collect()
}
