//! Selects one layout in the files of stopped nodes, for disaster recovery and offline tools.
//!
//! Around a resharding, the files hold both the sources and the targets. The stored cluster state
//! does not settle which of them have the data, because a node's replica of the meta group may be
//! ahead of or behind its shard replicas. Mixing layouts would duplicate keys and revive deleted ones.

use std::collections::BTreeSet;

use kvstore_core::cluster::{ClusterState, ShardGroups};
use kvstore_core::error::Result;
use kvstore_core::types::{ShardId, Version};
use kvstore_storage::engine::Reader;
use kvstore_storage::engine::lsm::ClosedEngine;

use super::meta::documents;
use crate::raft::state::{CatchUpReport, is_engine_of};
use crate::raft::types::GroupId;
use crate::state_machine::ShardHeader;

/// How far a replica has come in a resharding or a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The replica has applied neither a write nor a step of a copy.
    Blank,
    Receiving,
    Open,
    Closed,
}

/// The facts about a replica that show whether its layout has the newest data.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaProgress {
    stage: Stage,
    /// The number of the last copy or switch in which the replica took part.
    attempt: u64,
    last_version: Version,
}

impl ReplicaProgress {
    /// Reads the progress from a replica's rows.
    ///
    /// # Errors
    ///
    /// Engine read errors.
    pub fn read(engine: &dyn Reader) -> Result<Self> {
        let header = ShardHeader::read(engine)?;
        let stage = match header.copying() {
            None if header.last_version == Version::ABSENT => Stage::Blank,
            Some(copy) if copy.parts.is_some() => Stage::Receiving,
            _ if header.closed_by().is_some() => Stage::Closed,
            _ => Stage::Open,
        };
        let attempt = header.copying().map_or(0, |copy| copy.attempt);
        Ok(Self { stage, attempt, last_version: header.last_version })
    }

    /// True if the replica of `shard` is known to lack rows that were copied into the shard. Only a
    /// shard of generation 0 can begin to serve without a copy.
    pub fn lacks_rows(self, shard: ShardId) -> bool {
        self.stage == Stage::Receiving || (self.stage == Stage::Blank && shard.generation() > 0)
    }

    const fn is_complete(self) -> bool {
        matches!(self.stage, Stage::Open | Stage::Closed)
    }
}

/// A layout, and the best replica of each of its surviving shards.
struct Candidate {
    groups: ShardGroups,
    replicas: Vec<ReplicaProgress>,
}

impl Candidate {
    fn complete(&self) -> impl Iterator<Item = &ReplicaProgress> {
        self.replicas.iter().filter(|replica| replica.is_complete())
    }

    /// True if the complete replicas cover more of the hash space than those of `other`.
    fn covers_more_than(&self, other: &Self) -> bool {
        self.complete().count() * other.groups.layout.shards as usize
            > other.complete().count() * self.groups.layout.shards as usize
    }

    /// True if these targets have opened, and nothing shows that their switch was abandoned.
    fn supersedes(&self, sources: &Self, state: &ClusterState) -> bool {
        let Some(attempt) = self.complete().map(|it| it.attempt).min() else { return false };
        let last_version = self.complete().map(|it| it.last_version).max();

        let is_newer = |source: &ReplicaProgress| {
            (source.stage == Stage::Open && source.attempt > attempt)
                || Some(source.last_version) > last_version
        };
        let latest = state.copy_attempt().map_or_else(|| state.split_fence(), |(number, _)| number);
        attempt >= latest && !sources.replicas.iter().any(is_newer)
    }
}

/// Returns the layout to recover. `recorded` is the newest layout that a node has recorded as
/// current outside the meta group, and `progress` describes a shard's best surviving replica.
pub(super) fn choose(
    state: &ClusterState,
    recorded: Option<ShardGroups>,
    mut progress: impl FnMut(ShardId) -> Option<ReplicaProgress>,
) -> ShardGroups {
    let mut candidate = |groups: ShardGroups| Candidate {
        groups,
        replicas: groups.ids().filter_map(&mut progress).collect(),
    };

    let stored = state.current_groups();
    let later = recorded.filter(|it| stored.is_initial() || it.generation() > stored.generation());
    let (previous, next) = match later {
        Some(_) => (Some(stored), None),
        None => (state.previous_groups(), state.next_groups()),
    };
    let current = candidate(later.unwrap_or(stored));

    // The lost nodes may have committed the switch.
    if let Some(next) = next.map(&mut candidate)
        && !current.covers_more_than(&next)
        && (next.covers_more_than(&current) || next.supersedes(&current, state))
    {
        return next.groups;
    }

    // The survivors may have learned of the switch before they received all rows. A lost shard is
    // no reason to go back, because the sources lack every write since the switch.
    let is_behind =
        current.replicas.is_empty() || current.complete().count() < current.replicas.len();
    let previous = previous.filter(|_| is_behind).map(candidate);
    previous.filter(|it| it.covers_more_than(&current)).map_or(current.groups, |it| it.groups)
}

/// Returns the names of a stopped node's shard engines that belong to a layout which does not serve
/// clients. Unreadable engines are not included, so that the caller reports their corruption.
pub fn engines_of_other_layouts(
    engines: &[ClosedEngine],
    report: &CatchUpReport,
) -> BTreeSet<String> {
    let metas = engines.iter().filter(|engine| is_engine_of(GroupId::META, engine.name()));
    let states = metas.filter_map(|engine| documents(engine).ok()?.0);
    let current = states.max_by_key(|state| state.placement.epoch).map(|it| it.current_groups());
    let Some(current) = current else { return BTreeSet::new() };

    let (serving, others): (Vec<_>, Vec<_>) = engines
        .iter()
        .filter(|engine| !report.others.contains(engine.name()))
        .partition(|engine| current.ids().any(|id| is_engine_of(GroupId(id.0), engine.name())));

    // If the sources are already erased, the stored state may lack the switch.
    let is_skipped = |engine: &&ClosedEngine| {
        ReplicaProgress::read(*engine)
            .is_ok_and(|progress| !serving.is_empty() || progress.stage != Stage::Open)
    };
    others.into_iter().filter(is_skipped).map(|engine| engine.name().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use kvstore_core::cluster::{Incarnation, JoiningNode, Release, Settings, ShardLayout, Weight};

    use super::Stage::{Blank, Closed, Open, Receiving};
    use super::*;

    const SOURCES: ShardGroups = ShardGroups::of_generation(0, ShardLayout::ungrouped(3));
    const TARGETS: ShardGroups = ShardGroups::of_generation(1, ShardLayout::ungrouped(2));
    const ATTEMPT: u64 = 2;

    fn resharding() -> ClusterState {
        let node = JoiningNode {
            name: "n1".into(),
            incarnation: Incarnation(uuid::Uuid::nil()),
            address: String::new(),
            weight: Weight::USUAL,
            zone: None,
            program: Some(Release::this(None)),
            lost_meta: None,
            returns: false,
        };
        let mut state = ClusterState::found(vec![node], 3, Settings::default());
        state.begin_resharding(TARGETS.layout, &["n1".into()].into()).expect("a valid layout");
        assert_eq!(state.claim_attempt(&"n1".into(), 0), Ok(ATTEMPT));
        state
    }

    /// The replicas of the first shards of each layout, of which the sources have `source_number`.
    fn survivors(
        sources: &[Stage],
        source_number: u64,
        targets: &[Stage],
    ) -> impl Fn(ShardId) -> Option<ReplicaProgress> {
        move |id| {
            let (stages, attempt) =
                if id.generation() == 0 { (sources, source_number) } else { (targets, ATTEMPT) };
            let stage = *stages.get(id.position() as usize)?;
            Some(ReplicaProgress { stage, attempt, last_version: Version(9) })
        }
    }

    #[test]
    fn targets_are_chosen_if_the_state_may_lack_the_switch() {
        let mut state = resharding();
        let cases: [(&[Stage], u64, &[Stage], ShardGroups); 7] = [
            (&[Open; 3], ATTEMPT, &[Blank, Receiving], SOURCES),
            (&[Closed; 3], ATTEMPT, &[Open, Receiving], SOURCES),
            (&[Closed; 3], ATTEMPT, &[Open], SOURCES),
            (&[Closed, Closed, Open], ATTEMPT + 1, &[Open; 2], SOURCES),
            (&[Closed; 3], ATTEMPT + 1, &[Open; 2], TARGETS),
            (&[Closed, Closed, Open], ATTEMPT, &[Open; 2], TARGETS),
            (&[], ATTEMPT, &[Open], TARGETS),
        ];
        for case @ (sources, number, targets, expected) in cases {
            let chosen = choose(&state, None, survivors(sources, number, targets));
            assert_eq!(chosen, expected, "{case:?}");
        }

        state.claim_attempt(&"n1".into(), 0).expect("a resharding runs");
        let both = survivors(&[Closed; 3], ATTEMPT + 1, &[Open; 2]);
        assert_eq!(choose(&state, None, &both), SOURCES, "the copy is of an earlier attempt");
        assert_eq!(choose(&state, Some(TARGETS), &both), TARGETS, "a node has seen the switch");
    }

    #[test]
    fn sources_are_chosen_after_the_switch_only_if_the_targets_lag() {
        let mut state = resharding();
        state.end_split(ATTEMPT).expect("the latest attempt");

        let cases: [(&[Stage], &[Stage], ShardGroups); 5] = [
            (&[Closed; 3], &[Open; 2], TARGETS),
            (&[Open; 3], &[Open], TARGETS),
            (&[Closed], &[Open, Receiving], TARGETS),
            (&[Closed; 3], &[Open, Receiving], SOURCES),
            (&[Closed], &[], SOURCES),
        ];
        for case @ (sources, targets, expected) in cases {
            let chosen = choose(&state, Some(SOURCES), survivors(sources, ATTEMPT, targets));
            assert_eq!(chosen, expected, "{case:?}");
        }
    }
}
