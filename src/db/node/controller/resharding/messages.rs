//! The peer messages of resharding.
//!
//! Every request is idempotent, and may arrive late.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::checkpoint::CheckpointSummary;
use super::log_positions::{LogReport, LogStage};
use super::progress::ReshardingProgress;
use crate::node::peer_rpc::{Encoding, PeerRpc};
use crate::raft::ask::AskKind;

pub(super) const RPC: PeerRpc<Request, Response> =
    PeerRpc::new(AskKind::Resharding, Encoding::JSON, Encoding::JSON).on_control_lane();

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Request {
    /// Lists the sources that the node leads, if its current layout starts at the group `first`.
    Sources {
        first: u32,
        is_linearizable: bool,
        /// The attempt whose targets report their clocks too.
        #[serde(default)]
        targets_of: Option<u64>,
    },
    /// Reports on the node's replicas of the targets, after waiting for them if `catch_up` is set.
    Targets { attempt: u64, catch_up: bool },
    /// Starts the node's copiers.
    Start { attempt: u64, assignment: Assignment },
    /// Reports on the copiers, and passes on the largest elapsed time of any shard (`clocks`).
    Poll { attempt: u64, elapsed_ms: u64 },
    /// Reports on the copiers once they have reached `goal`, or after an election timeout.
    Reach { attempt: u64, goal: Goal },
    /// Reports on the change logs of the replicas that reach `stage`.
    Logs { stage: LogStage, only_leaders: bool },
    /// Stops the copiers.
    Stop { attempt: u64 },
    /// Returns the coordinator's status.
    Status,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Response {
    Sources {
        process: String,
        led: Vec<SourceReport>,
        /// The time since the origin of each target that the node leads, by position.
        #[serde(default)]
        targets_elapsed_ms: BTreeMap<u32, u64>,
    },
    Targets(TargetsReport),
    Copiers(CopyReport),
    /// The shards by position. A shard without a continuous change log has no report.
    Logs(Vec<(u32, Option<LogReport>)>),
    /// `switch` is the number of the running switch, until its deadline.
    Status {
        progress: ReshardingProgress,
        switch: Option<u64>,
    },
    Done,
    Failed {
        message: String,
        is_disk_full: bool,
    },
}

/// The sources that one node copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Assignment {
    /// The node's process, so that a restarted node does not start the copiers again.
    pub(super) process: String,
    /// The origin of each source by position, in milliseconds. `None` only with an injected bug.
    pub(super) origins: BTreeMap<u32, Option<u64>>,
    /// The node's [`SourceReport::steady_ms`] when it sampled the origins.
    #[serde(default)]
    pub(super) steady_ms: u64,
    /// True if the copiers must verify each chunk.
    #[serde(default)]
    pub(super) verifies_chunks: bool,
    /// Set if the copiers store checkpoints. They resume the copy if an earlier attempt began it.
    #[serde(default)]
    pub(super) copy: Option<ResumableCopy>,
    /// The lower and upper bound on the fastest clock at `steady_ms`. Both are 0 for a new copy.
    #[serde(default)]
    pub(super) elapsed_ms: [u64; 2],
}

/// A copy that can outlive its attempt, which needs cluster version 8 and change logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ResumableCopy {
    /// The attempt that began the copy.
    pub(super) number: u64,
    /// How far apart the sources' origins were sampled.
    pub(super) origin_spread: Duration,
}

/// Whether a source's change log records all changes of its documents.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum LogCoverage {
    #[default]
    Absent,
    /// The leader is still adding expiries or touches.
    Partial,
    Complete,
}

/// A stage that all copiers must reach. Goals only increase within an attempt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Goal {
    /// The switch number, or 0 before the first switch.
    pub(super) switch: u64,
    pub(super) stage: Stage,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Stage {
    /// Every row was copied once.
    #[default]
    Scanned,
    /// Few changed rows remain.
    CaughtUp,
    /// The source is draining, and holds no prepared transaction.
    Drained,
    /// The source is closed, and the targets have all its rows.
    Closed,
}

/// A source, as its leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SourceReport {
    pub(super) position: u32,
    /// The number of the last step that the source applied.
    pub(super) newest: u64,
    pub(super) is_receiving: bool,
    pub(super) now_ms: u64,
    /// The node's monotonic clock at `now_ms`.
    #[serde(default)]
    pub(super) steady_ms: u64,
    #[serde(default)]
    pub(super) log: LogCoverage,
    #[serde(default)]
    pub(super) checkpoint: Option<CheckpointSummary>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TargetsReport {
    /// The largest time since a target's origin.
    pub(super) elapsed_ms: u64,
    pub(super) is_lagging: bool,
    pub(super) is_building_index: bool,
}

/// The progress of one or more copiers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CopyReport {
    pub(super) reached: Option<Goal>,
    pub(super) copied_keys: u64,
    pub(super) total_keys: u64,
    pub(super) copied_bytes: u64,
    /// How long a copy of the changed rows may take.
    pub(super) round_ms: u64,
    /// The time since the sampled origin.
    pub(super) elapsed_ms: u64,
    /// The time from the adjusted origin until the source closed.
    pub(super) closed_ms: u64,
    /// The last version of the closed source.
    pub(super) last_version: u64,
}

impl CopyReport {
    pub(super) fn merge(reports: impl IntoIterator<Item = Self>) -> Self {
        let merged = reports.into_iter().reduce(|left, right| Self {
            reached: left.reached.min(right.reached),
            copied_keys: left.copied_keys.saturating_add(right.copied_keys),
            total_keys: left.total_keys.saturating_add(right.total_keys),
            copied_bytes: left.copied_bytes.saturating_add(right.copied_bytes),
            round_ms: left.round_ms.max(right.round_ms),
            elapsed_ms: left.elapsed_ms.max(right.elapsed_ms),
            closed_ms: left.closed_ms.max(right.closed_ms),
            last_version: left.last_version.max(right.last_version),
        });
        merged.unwrap_or_default()
    }
}

/// Asserts that `data` round-trips if it is a request or a response. Returns false if it is neither.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn check_round_trip(data: &[u8]) -> bool {
    RPC.check_round_trip(data) || super::verification::messages::check_round_trip(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_report_has_the_lowest_goal_and_the_highest_version_and_time() {
        let report = |switch, stage, last_version, closed_ms| CopyReport {
            reached: Some(Goal { switch, stage }),
            last_version,
            closed_ms,
            ..CopyReport::default()
        };
        let reports = [report(2, Stage::CaughtUp, 9, 1), report(1, Stage::Closed, 3, 7)];

        assert_eq!(CopyReport::merge(reports), report(1, Stage::Closed, 9, 7));
        assert_eq!(CopyReport::merge([reports[0], CopyReport::default()]).reached, None);
    }
}
