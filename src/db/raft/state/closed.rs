//! Replays a stopped node's unflushed log entries onto its engines in memory, for offline tools.
//!
//! No file is modified. The next start applies the same entries on disk
//! (`raft/replica/standalone.rs`, or openraft).
//!
//! Used by the command line.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use kvstore_core::command::{EntryRules, decode_proposal};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::engine::lsm::ClosedEngine;
use kvstore_storage::engine::{Reader, WriteBatch};
use openraft::EntryPayload;

use super::{engine_name, is_engine_of, rows};
use crate::raft::log::{ClosedGroup, ClosedLog};
use crate::raft::types::{Entry, GroupId, ReplicaId, StoredMembership};
use crate::state_machine::{ShardHeader, apply_entry};

/// The findings of [`catch_up`], by engine name.
#[derive(Debug, Default)]
pub struct CatchUpReport {
    /// Engines that hold no documents of this node's shards: the meta group's engine, and obsolete
    /// engines that the next start will remove.
    pub others: BTreeSet<String>,
    /// For each engine, the number of log entries that were not applied because this node does not
    /// know whether they are committed.
    pub uncertain: BTreeMap<String, u64>,
}

impl CatchUpReport {
    /// Records the entries of `group` that follow the `committed` ones.
    pub(super) fn note_uncertain(
        &mut self,
        name: String,
        group: &ClosedGroup,
        committed: &Range<u64>,
    ) {
        let uncertain = group.entries().end.saturating_sub(committed.end);
        if uncertain > 0 {
            self.uncertain.insert(name, uncertain);
        }
    }
}

/// An engine, and the committed log entries that it has not applied.
struct LaggingEngine<'a> {
    engine: &'a mut ClosedEngine,
    lacks: Range<u64>,
}

/// The replicas of a node, by group.
pub(super) type LocalReplicas = BTreeMap<GroupId, ReplicaId>;

/// Brings `engines` up to date by applying the missing committed entries from `log` in memory.
/// `held` lists the replicas to process. If it is `None`, all Raft groups are processed.
pub fn catch_up(
    log: Option<&ClosedLog>,
    held: Option<&LocalReplicas>,
    engines: &mut [ClosedEngine],
) -> Result<CatchUpReport> {
    let nothing = BTreeMap::new();
    let groups = log.map_or(&nothing, ClosedLog::groups);
    let mut found = classify(log, held, engines);

    let mut engines: BTreeMap<_, _> =
        engines.iter_mut().map(|engine| (engine.name().to_owned(), engine)).collect();
    let mut behind = BTreeMap::new();
    // Skip the leftovers of removed replicas, which the next start deletes.
    let is_here = |id: &GroupId| held.is_none_or(|held| held.contains_key(id));
    for (&id, group) in groups.iter().filter(|(id, _)| is_here(id)) {
        let name = engine_name(id, group.generation);
        let Some(engine) = engines.remove(&name) else {
            if group.generation == 0 && group.entries().is_empty() {
                continue;
            }
            return Err(damaged(id, &format!("its storage engine {name} is missing")));
        };

        let replica = held.and_then(|held| held.get(&id).copied());
        let lacks = missing_entries(id, replica, group, engine)?;
        found.note_uncertain(name, group, &lacks);
        behind.insert(id, LaggingEngine { engine, lacks });
    }

    if let Some(log) = log {
        let wanted =
            behind.iter().map(|(&id, LaggingEngine { lacks, .. })| (id, lacks.clone())).collect();
        log.read(&wanted, |id, entries| {
            let Some(LaggingEngine { engine, .. }) = behind.get_mut(&id) else { return Ok(()) };
            apply(id, engine, entries)
        })?;
    }
    Ok(found)
}

/// Returns a report that lists the engines which hold no documents of this node's shards.
pub(super) fn classify(
    log: Option<&ClosedLog>,
    held: Option<&LocalReplicas>,
    engines: &[ClosedEngine],
) -> CatchUpReport {
    let nothing = BTreeMap::new();
    let groups = log.map_or(&nothing, ClosedLog::groups);
    let is_other = |name: &&str| match held {
        // A group can have several engines after installing a snapshot, and only the log records
        // which engine is current. Without the log, treat all of the group's engines as current.
        Some(held) if log.is_none() => {
            is_engine_of(GroupId::META, name) || !held.keys().any(|id| is_engine_of(*id, name))
        }
        held => is_other(name, groups, held),
    };

    let others = engines.iter().map(ClosedEngine::name).filter(is_other).map(str::to_owned);
    CatchUpReport { others: others.collect(), ..CatchUpReport::default() }
}

/// Returns true if the engine `name` holds no documents of this node's shards.
pub(super) fn is_other(
    name: &str,
    groups: &BTreeMap<GroupId, ClosedGroup>,
    held: Option<&LocalReplicas>,
) -> bool {
    if is_engine_of(GroupId::META, name) {
        return true;
    }

    let known: Vec<GroupId> = held
        .map_or_else(|| groups.keys().copied().collect(), |held| held.keys().copied().collect());
    match known.into_iter().find(|id| is_engine_of(*id, name)) {
        Some(id) => name != engine_name(id, groups.get(&id).map_or(0, |group| group.generation)),
        None => held.is_some(),
    }
}

/// Returns the range of entries that are known to be committed and are missing from `engine`.
pub(super) fn missing_entries(
    id: GroupId,
    replica: Option<ReplicaId>,
    group: &ClosedGroup,
    engine: &ClosedEngine,
) -> Result<Range<u64>> {
    let applied = rows::read(engine)?;
    let next = applied.last_log_id.map_or(0, |last| last.index + 1);
    let first = group.entries().start;
    if first > next {
        let name = engine.name();
        let detail = format!(
            "storage engine {name} must resume from entry {next}, but the Raft log starts at entry {first}"
        );
        return Err(damaged(id, &detail));
    }

    let end = group.certain_end(replica, next, applied.last_membership.membership());
    Ok(next..end.max(next))
}

/// Applies `entries`, which follow the last entry of `engine`.
pub(super) fn apply(id: GroupId, engine: &mut ClosedEngine, entries: &[Entry]) -> Result<()> {
    for entry in entries {
        let batch = batch_of(id, engine, entry)?;
        engine.write(&batch);
    }
    Ok(())
}

/// Returns the write batch for `entry`, which must follow the last entry of `engine`.
pub(super) fn batch_of(id: GroupId, engine: &dyn Reader, entry: &Entry) -> Result<WriteBatch> {
    let mut batch = WriteBatch::new();
    match &entry.payload {
        EntryPayload::Blank => {}
        EntryPayload::Normal(proposal) => {
            let malformed = |error| damaged(id, &format!("log entry {}: {error}", entry.log_id));
            let (stamp, commands) = decode_proposal(proposal).map_err(malformed)?;
            let head = ShardHeader::read(engine)?;
            batch =
                apply_entry(engine, &head, stamp, EntryRules::of(proposal), commands.iter())?.batch;
        }
        EntryPayload::Membership(members) => {
            let membership = StoredMembership::new(Some(entry.log_id), members.clone());
            rows::put_members(&mut batch, &membership);
        }
    }

    rows::put_applied(&mut batch, &entry.log_id);
    Ok(batch)
}

fn damaged(id: GroupId, detail: &str) -> Error {
    Error::new(Reason::Corruption, format!("{id}: {detail}"))
}
