//! Switch records, which link the change logs of a resharding's sources to those of its targets.
//!
//! A record outlives the sources' **retired logs**, because a reader that is already at their ends
//! needs only the positions. Every release that can open the cluster knows the records, so
//! they have no state format of their own.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{ClusterState, NodeLifecycle, NodeName, TransitionError, UnknownFields, refuse};
use crate::cluster::ShardGroups;
use crate::types::{SHARDS_MAX, ShardId};

/// Maximum number of records in the cluster state.
const RECORDS_MAX: usize = 8;

/// Maximum number of positions in all records, which is two switches between the largest layouts.
const POSITIONS_MAX: usize = 4 * SHARDS_MAX as usize;

/// A position between two rows of a change log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u32)", into = "(u64, u32)")]
pub struct ChangePosition {
    /// The sequence number of the next change.
    pub next: u64,
    /// The CRC-32C of the row `next - 1`, or 0 if there is no such row.
    pub checksum: u32,
}

impl From<(u64, u32)> for ChangePosition {
    fn from((next, checksum): (u64, u32)) -> Self {
        Self { next, checksum }
    }
}

impl From<ChangePosition> for (u64, u32) {
    fn from(position: ChangePosition) -> Self {
        (position.next, position.checksum)
    }
}

/// One switch. Every earlier event precedes one of `ends`, and every later event follows one of
/// `starts`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchRecord {
    /// The layout before the switch.
    pub sources: ShardGroups,
    /// The layout after the switch.
    pub targets: ShardGroups,
    /// The final position of each source.
    pub ends: Vec<ChangePosition>,
    /// The first position of each target.
    pub starts: Vec<ChangePosition>,
    /// The clock of each source when it closed, in milliseconds.
    pub end_clocks_ms: Vec<u64>,
    /// The corresponding time on each target's clock. It is an upper bound, so converting an expiry
    /// time with the two clocks never shortens a TTL.
    pub start_clocks_ms: Vec<u64>,
    /// A lower bound on the age of the retired logs, or `None` once they have expired. Unlike a
    /// deadline, an age does not depend on any node's wall clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_seconds: Option<u64>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl SwitchRecord {
    /// Returns the record of a new switch, with all clocks at 0.
    ///
    /// # Panics
    ///
    /// Unless each shard has exactly one position.
    pub fn new(
        sources: ShardGroups,
        targets: ShardGroups,
        ends: Vec<ChangePosition>,
        starts: Vec<ChangePosition>,
    ) -> Self {
        assert_eq!(ends.len(), sources.ids().len(), "each source has a final position");
        assert_eq!(starts.len(), targets.ids().len(), "each target has a first position");
        Self {
            sources,
            targets,
            end_clocks_ms: vec![0; ends.len()],
            start_clocks_ms: vec![0; starts.len()],
            ends,
            starts,
            age_seconds: Some(0),
            unknown: UnknownFields::new(),
        }
    }

    /// Returns the final position of `shard`, if it is a source.
    pub fn end_of(&self, shard: ShardId) -> Option<ChangePosition> {
        self.ends.get(self.sources.position(shard)? as usize).copied()
    }
}

/// The part of the cluster state that describes past switches.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SwitchHistory {
    /// Consecutive switches, of which the last has created the current layout.
    records: Vec<SwitchRecord>,
    /// The nodes that may store retired logs.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    holders: BTreeSet<NodeName>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl SwitchHistory {
    pub(super) const fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    fn push(&mut self, record: SwitchRecord) {
        self.records.push(record);
        while self.records.len() > RECORDS_MAX || self.positions() > POSITIONS_MAX {
            self.records.remove(0);
        }
    }

    fn positions(&self) -> usize {
        self.records.iter().map(|record| record.ends.len() + record.starts.len()).sum()
    }

    fn retained(&self) -> impl Iterator<Item = &SwitchRecord> {
        self.records.iter().filter(|record| record.age_seconds.is_some())
    }
}

/// The methods of `ClusterState` for switch records and retired logs.
impl ClusterState {
    /// As [`ClusterState::end_split`], but appends `record` instead of discarding all records.
    ///
    /// # Errors
    ///
    /// Also fails if `record` describes other layouts.
    pub fn switch_with_record(
        &mut self,
        number: u64,
        record: SwitchRecord,
    ) -> Result<(), TransitionError> {
        if record.sources != self.current_groups() || Some(record.targets) != self.next_groups() {
            return refuse("the switch belongs to another resharding");
        }

        let mut history = self.resharding.switches.clone();
        let replicas = self.serving().flat_map(|(_, shard)| shard.replicas());
        history.holders.extend(replicas.map(|(_, node)| node.clone()));
        history.push(record);

        self.end_split(number)?;
        self.resharding.switches = history;
        Ok(())
    }

    /// Returns the latest switches, oldest first. Each starts from the targets of the previous one.
    pub fn switches(&self) -> &[SwitchRecord] {
        &self.resharding.switches.records
    }

    /// Returns the switches from the layout whose first group id is `first` to the current layout,
    /// or `None` if one of them has no record.
    pub fn switches_since(&self, first: u32) -> Option<&[SwitchRecord]> {
        if first == self.current_groups().first {
            return Some(&[]);
        }
        let index = self.switches().iter().position(|record| record.sources.first == first)?;
        Some(&self.switches()[index..])
    }

    /// Returns the shard and the final position of each unexpired retired log, oldest first.
    pub fn retired_logs(&self) -> Vec<(ShardId, ChangePosition)> {
        let records = self.resharding.switches.retained();
        records.flat_map(|record| record.sources.ids().zip(record.ends.iter().copied())).collect()
    }

    /// Returns the final position of `shard`, if it has an unexpired retired log.
    pub fn retired_log(&self, shard: ShardId) -> Option<ChangePosition> {
        self.resharding.switches.retained().find_map(|record| record.end_of(shard))
    }

    /// Advances the age of the retired logs of `sources`. `None` expires them permanently.
    pub fn age_retired_logs(&mut self, sources: ShardGroups, age_seconds: Option<u64>) {
        let history = &mut self.resharding.switches;
        if let Some(record) = history.records.iter_mut().find(|record| record.sources == sources) {
            record.age_seconds = record.age_seconds.zip(age_seconds).map(|(old, new)| old.max(new));
        }
        if history.retained().next().is_none() {
            history.holders.clear();
        }
    }

    /// True if `node` may store retired logs. Such a node does not finish leaving the cluster.
    pub fn is_log_holder(&self, node: &NodeName) -> bool {
        self.resharding.switches.holders.contains(node)
            && self.members.get(node).is_some_and(|member| member.life != NodeLifecycle::Lost)
    }

    /// Records that `node` is about to store a retired log.
    ///
    /// # Errors
    ///
    /// Fails if the node is being drained or removed, or if all retired logs have expired.
    pub fn add_log_holder(&mut self, node: &NodeName) -> Result<(), TransitionError> {
        let stays = self.members.get(node).is_some_and(|it| it.life == NodeLifecycle::Member);
        if !stays || self.resharding.switches.retained().next().is_none() {
            return refuse(format!("node {node} no longer needs any retired change log"));
        }
        self.resharding.switches.holders.insert(node.clone());
        Ok(())
    }

    /// Records that the cluster no longer needs the retired logs on `node`.
    pub fn release_log_holder(&mut self, node: &NodeName) {
        self.resharding.switches.holders.remove(node);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{advance_changes, all, founded};
    use super::*;
    use crate::cluster::ShardLayout;

    const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];

    fn record(sources: ShardGroups, targets: ShardGroups) -> SwitchRecord {
        let position = ChangePosition { next: u32::MAX.into(), checksum: u32::MAX };
        let positions = |groups: ShardGroups| vec![position; groups.ids().len()];
        let mut record =
            SwitchRecord::new(sources, targets, positions(sources), positions(targets));
        record.end_clocks_ms.fill(1 << 41);
        record.start_clocks_ms.fill(1 << 41);
        record
    }

    fn begin(state: &mut ClusterState, shards: u32) -> u64 {
        let reached = all(state);
        state.begin_resharding(ShardLayout::ungrouped(shards), &reached).expect("a valid layout");
        state.claim_split().expect("a resharding runs")
    }

    /// Returns the sources.
    fn reshard(state: &mut ClusterState, shards: u32) -> ShardGroups {
        let number = begin(state, shards);
        let sources = state.current_groups();
        let record = record(sources, state.next_groups().expect("a resharding runs"));
        state.switch_with_record(number, record).expect("the latest attempt");
        sources
    }

    #[test]
    fn latest_records_form_a_chain_until_a_switch_has_none() {
        let mut state = founded(&NODES);
        let sources: Vec<_> = (1..=9).map(|shards| reshard(&mut state, shards)).collect();

        let length = |groups: ShardGroups| state.switches_since(groups.first).map(<[_]>::len);
        let lengths = [sources[0], sources[1], sources[8], state.current_groups()].map(length);
        assert_eq!(lengths, [None, Some(8), Some(1), Some(0)]);

        let number = begin(&mut state, 1);
        state.end_split(number).expect("the latest attempt");
        assert_eq!(state.resharding.switches, SwitchHistory::default());
    }

    #[test]
    fn records_of_the_largest_layouts_stay_below_640_kb() {
        let groups = ShardGroups::of_generation(1, ShardLayout::ungrouped(SHARDS_MAX));
        let mut history = SwitchHistory::default();
        for _ in 0..RECORDS_MAX {
            history.push(record(groups, groups));
        }

        assert_eq!(history.records.len(), 2);
        assert!(serde_json::to_vec(&history).expect("serializable").len() < 640_000);
    }

    #[test]
    fn holder_leaves_once_the_logs_expire_and_expiry_is_permanent() {
        let mut state = founded(&NODES);
        let sources = reshard(&mut state, 1);
        let node = NodeName::from("n2");
        state.members.get_mut(&node).expect("a member").life = NodeLifecycle::Leaving;
        state.update_placement();
        state.plan_moves(&all(&state), &BTreeSet::new());
        advance_changes(&mut state);
        assert!(!state.has_gone(&node));

        state.age_retired_logs(sources, None);
        state.age_retired_logs(sources, Some(1));
        assert!(state.has_gone(&node) && state.retired_logs().is_empty());
        assert_eq!(state.switches().len(), 1);
    }

    #[test]
    fn stored_records_are_readable() {
        let text = include_str!("resharding/switches.json").replace('\n', "");
        let mut state = founded(&NODES);
        state.resharding = serde_json::from_str(&text).expect("valid");

        assert_eq!(
            state.retired_logs(),
            [(ShardId(0), (7, 8).into()), (ShardId(1), (3, 6).into())]
        );
        assert!(state.is_log_holder(&"n2".into()));
        assert_eq!(serde_json::to_string(&state.resharding).expect("serializable"), text);
    }
}
