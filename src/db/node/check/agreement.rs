//! Runs consistency checks for operations that erase replicas, and so must not act on a diverged one.

use std::time::Duration;

use kvstore_core::types::ShardId;
use tokio::time::{Instant, sleep};

use super::{GroupReport, ReplicaReport, Verdict};
use crate::node::Node;
use crate::raft::types::GroupId;

/// The pause between two checks doubles up to this many election timeouts.
const BACKOFF_TIMEOUTS_MAX: u32 = 30;

/// A long check is followed by an equally long pause, up to this limit, because it reads all data.
const PAUSE_MAX: Duration = Duration::from_mins(10);

/// Succeeds if no hashes of `group` differ, and a majority of the voters has a hash. A fault
/// leads to a full check, which raises the alarm and starts the repair. An error names the obstacle
/// and the remedy.
async fn check_agreement(node: &Node, group: GroupId) -> Result<(), String> {
    let mut report = Box::pin(node.checker.compare_voters(group)).await;
    if matches!(report.verdict, Verdict::Diverged | Verdict::NoMajority | Verdict::Corrupt) {
        report = Box::pin(node.checker.check_group(group)).await;
    }

    let hashed = report.replicas.iter().filter(|replica| replica.digest.is_some());
    let has_quorum = 2 * hashed.count() > report.replicas.len();

    let (problem, remedy) = match report.verdict {
        Verdict::Diverged => ("differ", "the diverged replica is replaced automatically"),
        Verdict::NoMajority => (
            "differ, and no state has a majority",
            "start any node that is down, or see docs/operations.md, Consistency checks",
        ),
        _ if has_quorum => return Ok(()),
        _ => (
            "cannot be compared",
            "start any node that is down, and run `kvstore cluster check` for the details",
        ),
    };

    let id = ShardId(group.0);
    let number = node.meta().state().and_then(|state| state.client_number(id));
    let shard = number.unwrap_or(id).public_number();
    Err(format!("the replicas of shard {shard} {problem} ({}); {remedy}", statuses(&report)))
}

/// Repeats [`check_agreement`] until it succeeds, and passes each error to `on_obstacle`.
pub(in crate::node) async fn until_agreement(
    node: &Node,
    group: GroupId,
    on_obstacle: impl Fn(String),
) {
    let election_timeout = node.settings.election_timeout;
    let mut backoff = election_timeout;
    loop {
        let started = Instant::now();
        let Err(obstacle) = check_agreement(node, group).await else { return };
        on_obstacle(obstacle);

        sleep(started.elapsed().min(PAUSE_MAX).max(backoff)).await;
        backoff = (backoff * 2).min(election_timeout * BACKOFF_TIMEOUTS_MAX);
    }
}

fn statuses(report: &GroupReport) -> String {
    if report.replicas.is_empty() {
        return report.detail.clone();
    }

    let describe = |it: &ReplicaReport| format!("{} is {}", it.node, it.status.as_str());
    report.replicas.iter().map(describe).collect::<Vec<_>>().join(", ")
}
