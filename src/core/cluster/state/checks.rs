//! The result of each Raft group's last consistency check, stored in the cluster state. The check
//! schedule and the alarms are derived from these results, so they survive restarts and are the
//! same on every node.

use serde::{Deserialize, Serialize};

use super::{ClusterState, NodeName, UnknownFields};
use crate::types::ShardId;

/// The key of the meta group's check record. A shard's record uses the shard id as its key.
const META: u32 = u32::MAX;

/// A consistency check that did not pass is retried after 1/`RETRY_DIVISOR` of the normal check
/// interval.
const RETRY_DIVISOR: u64 = 8;

/// The summary of a consistency check's outcome that is stored in the cluster state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckOutcome {
    /// All replicas were equal and intact at this log index.
    Passed { index: u64 },
    /// Replicas differed at this log index. `diverged` lists the nodes that differed from the
    /// majority, and is empty if no majority agreed on one state.
    Mismatch { index: u64, diverged: Vec<NodeName> },
    /// The check neither passed nor found a mismatch.
    Incomplete,
}

/// The consistency check status of one Raft group. Times are milliseconds since 1970, and 0 means
/// never.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CheckRecord {
    /// The start of the last check.
    started_ms: u64,
    /// The start of the last check that passed.
    passed_ms: u64,
    /// The log index of the last check that passed or found a mismatch.
    index: u64,
    /// The nodes whose replicas differed from the majority, or an empty list if no majority agreed
    /// on one state. A mismatch sets this field, and the next successful check clears it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    diverged: Option<Vec<NodeName>>,
    /// The secondary indexes that did not match the documents. The next successful check clears
    /// this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    faulty_indexes: Vec<String>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl CheckRecord {
    fn is_due(&self, now_ms: u64, interval_ms: u64) -> bool {
        let passed = self.passed_ms == self.started_ms && self.diverged.is_none();
        let wait_ms = if passed { interval_ms } else { interval_ms / RETRY_DIVISOR };
        // Use the absolute difference, because a start time far in the future, recorded by a wrong
        // clock, would otherwise suspend the schedule.
        now_ms.abs_diff(self.started_ms) >= wait_ms
    }
}

impl ClusterState {
    /// Returns the shard number that clients see, or `None` if the shard is not serving. The
    /// unsplit shard is number 0.
    pub fn client_number(&self, id: ShardId) -> Option<ShardId> {
        self.current_groups().position(id).map(ShardId)
    }

    /// Drops the records of the groups that no longer serve.
    pub(super) fn forget_retired_checks(&mut self) {
        let current = self.current_groups();
        self.checks.retain(|group, _| *group == META || current.contains(ShardId(*group)));
    }

    /// Returns the record of `group`, or `None` if the group was retired during its check.
    fn check_record(&mut self, group: u32) -> Option<&mut CheckRecord> {
        let is_serving = group == META || self.current_groups().contains(ShardId(group));
        is_serving.then(|| self.checks.entry(group).or_default())
    }

    fn checked_groups(&self) -> impl Iterator<Item = u32> {
        std::iter::once(META).chain(self.serving().map(|(id, _)| id.0))
    }

    /// Among the Raft groups that are due for a check, returns the group whose last check is the
    /// oldest. No group is due during a resharding, because the sources are about to be replaced.
    pub fn due_check(&self, now_ms: u64, interval_ms: u64) -> Option<u32> {
        if self.is_splitting() {
            return None;
        }
        let is_due = |group: &u32| {
            self.checks.get(group).is_none_or(|record| record.is_due(now_ms, interval_ms))
        };
        let started = |group: &u32| self.checks.get(group).map(|record| record.started_ms);
        self.checked_groups().filter(is_due).min_by_key(started)
    }

    /// Picks the next [due](Self::due_check) group, records that its check starts at `now_ms`, and
    /// returns the group.
    pub fn claim_check(&mut self, now_ms: u64, interval_ms: u64) -> Option<u32> {
        let group = self.due_check(now_ms, interval_ms)?;
        self.checks.entry(group).or_default().started_ms = now_ms;
        Some(group)
    }

    /// Records the outcome of a check. A result for an older log index never overrides a newer one.
    pub fn finish_check(&mut self, group: u32, started_ms: u64, outcome: &CheckOutcome) {
        let Some(record) = self.check_record(group) else { return };
        match outcome {
            CheckOutcome::Passed { index } | CheckOutcome::Mismatch { index, .. }
                if *index < record.index =>
            {
                return;
            }
            CheckOutcome::Passed { index } => {
                (record.passed_ms, record.index, record.diverged) = (started_ms, *index, None);
                record.faulty_indexes.clear();
            }
            CheckOutcome::Mismatch { index, diverged } => {
                (record.index, record.diverged) = (*index, Some(diverged.clone()));
            }
            CheckOutcome::Incomplete => {}
        }
        record.started_ms = started_ms;
    }

    /// Records that the secondary indexes `names` did not match the documents at `log_index`, unless
    /// the group has a newer result.
    pub fn record_faulty_indexes(&mut self, group: u32, log_index: u64, names: &[String]) {
        let Some(record) = self.check_record(group) else { return };
        if log_index >= record.index && !names.is_empty() {
            record.index = log_index;
            record.faulty_indexes = names.to_vec();
        }
    }

    /// Returns each faulty secondary index, with the shard number that clients see.
    pub fn faulty_indexes(&self) -> impl Iterator<Item = (ShardId, &str)> {
        (0..).zip(self.serving()).flat_map(|(number, (id, _))| {
            let names = self.checks.get(&id.0).into_iter().flat_map(|it| &it.faulty_indexes);
            names.map(move |name| (ShardId(number), name.as_str()))
        })
    }

    /// Returns the groups with an unresolved mismatch. Each item has the shard number that clients
    /// see (`None` for the meta group), and the nodes that differed from the majority. The node
    /// list is empty if no majority agreed on one state.
    pub fn mismatches(&self) -> impl Iterator<Item = (Option<ShardId>, &[NodeName])> {
        self.checked_groups().filter_map(|group| {
            let diverged = self.checks.get(&group)?.diverged.as_deref()?;
            Some((self.client_number(ShardId(group)), diverged))
        })
    }

    /// Takes the start time of each Raft group's last successful consistency check, and returns the
    /// earliest of those times. Returns 0 if some group has never passed a check.
    pub fn all_checked_since_ms(&self) -> u64 {
        let passed = |group| self.checks.get(&group).map_or(0, |record| record.passed_ms);
        self.checked_groups().map(passed).min().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{SHARDS, founded};
    use super::*;

    const INTERVAL: u64 = 8_000;
    const START: u64 = 1_000_000;

    /// Returns a state in which every group has passed a check at [`START`].
    fn checked() -> ClusterState {
        let mut state = founded(&["n1", "n2", "n3"]);
        for _ in 0..=SHARDS {
            assert_eq!(state.all_checked_since_ms(), 0);
            let group = state.claim_check(START, INTERVAL).expect("a group is due");
            state.finish_check(group, START, &CheckOutcome::Passed { index: 10 });
        }
        state
    }

    #[test]
    fn each_group_is_due_once_per_interval() {
        let state = checked();
        assert_eq!(state.all_checked_since_ms(), START);
        assert_eq!(state.due_check(START + INTERVAL - 1, INTERVAL), None);
        assert_eq!(state.due_check(START + INTERVAL, INTERVAL), Some(META));
        assert_eq!(state.due_check(START - INTERVAL, INTERVAL), Some(META), "a wrong clock");
        assert_eq!(ClusterState::from_json(&state.to_json()), Ok(state));
    }

    #[test]
    fn interrupted_check_is_retried_after_the_other_groups() {
        let (mut state, now) = (checked(), START + INTERVAL);
        assert_eq!(state.claim_check(now, INTERVAL), Some(META));
        let later = now + INTERVAL / RETRY_DIVISOR;
        for shard in 0..SHARDS {
            assert_eq!(state.claim_check(later, INTERVAL), Some(shard));
        }
        assert_eq!(state.claim_check(later, INTERVAL), Some(META));
        assert_eq!(state.claim_check(later, INTERVAL), None);
    }

    #[test]
    fn only_a_later_pass_clears_a_mismatch() {
        let mut state = checked();
        let diverged = vec![NodeName::from("n2")];
        let mismatch = CheckOutcome::Mismatch { index: 20, diverged: diverged.clone() };
        state.finish_check(3, START + 1, &mismatch);
        for outcome in [CheckOutcome::Incomplete, CheckOutcome::Passed { index: 19 }] {
            state.finish_check(3, START + 2, &outcome);
            let found: Vec<_> = state.mismatches().collect();
            assert_eq!(found, [(Some(ShardId(3)), diverged.as_slice())]);
        }
        assert_eq!(state.due_check(START + 2 + INTERVAL / RETRY_DIVISOR, INTERVAL), Some(3));
        state.finish_check(3, START + 3, &CheckOutcome::Passed { index: 21 });
        assert_eq!(state.mismatches().count(), 0);
    }

    #[test]
    fn only_a_later_pass_clears_a_faulty_index() {
        let mut state = checked();
        let names = ["by-status".to_owned()];
        state.record_faulty_indexes(3, 9, &names);
        assert_eq!(state.faulty_indexes().count(), 0, "a newer check has passed");

        state.record_faulty_indexes(3, 20, &names);
        state.record_faulty_indexes(3, 21, &[]);
        for outcome in [CheckOutcome::Incomplete, CheckOutcome::Passed { index: 19 }] {
            state.finish_check(3, START + 1, &outcome);
            assert_eq!(state.faulty_indexes().collect::<Vec<_>>(), [(ShardId(3), "by-status")]);
        }
        assert_eq!(ClusterState::from_json(&state.to_json()).as_ref(), Ok(&state));

        state.finish_check(3, START + 2, &CheckOutcome::Passed { index: 22 });
        assert_eq!(state.faulty_indexes().count(), 0);
    }
}
