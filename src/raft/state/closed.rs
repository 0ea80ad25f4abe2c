//! The engines of a stopped node, with the entries that only the log has. These are applied in
//! memory.
//!
//! The next start applies the same entries on disk (`raft/replica/standalone.rs`, or openraft). This
//! module changes no file.
//!
//! Caller: the command line.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use openraft::EntryPayload;

use super::{engine_name, is_engine_of, rows};
use crate::error::{Error, Reason, Result};
use crate::raft::log::{ClosedGroup, ClosedLog};
use crate::raft::types::{Entry, GroupId, ReplicaId, StoredMembership};
use crate::state_machine::{ShardHeader, apply_entry};
use crate::storage::lsm::ClosedEngine;
use crate::storage::{Reader, WriteBatch};

/// The results of [`catch_up`] about the engines, by their names.
#[derive(Debug, Default)]
pub struct CatchUpReport {
    /// Engines without documents of this node's shards: with the cluster's state, or left over and
    /// removed by the next start.
    pub others: BTreeSet<String>,
    /// The number of log entries that an engine did not get, because this node cannot tell if they
    /// are committed.
    pub uncertain: BTreeMap<String, u64>,
}

/// An engine, and the entries that it lacks.
struct LaggingEngine<'a> {
    engine: &'a mut ClosedEngine,
    lacks: Range<u64>,
}

/// The replicas of a node, by group.
pub(super) type LocalReplicas = BTreeMap<GroupId, ReplicaId>;

/// Applies in memory the entries of `log` that `engines` lack, for the replicas in `held` or all.
pub fn catch_up(
    log: Option<&ClosedLog>,
    held: Option<&LocalReplicas>,
    engines: &mut [ClosedEngine],
) -> Result<CatchUpReport> {
    let nothing = BTreeMap::new();
    let groups = log.map_or(&nothing, ClosedLog::groups);
    let is_other = |name: &&str| match held {
        // Without the log nobody knows the present generation of an engine, and each may be it.
        Some(held) if log.is_none() => {
            is_engine_of(GroupId::META, name) || !held.keys().any(|id| is_engine_of(*id, name))
        }
        held => is_other(name, groups, held),
    };
    let others = engines.iter().map(ClosedEngine::name).filter(is_other).map(str::to_owned);
    let mut found = CatchUpReport { others: others.collect(), ..CatchUpReport::default() };
    let mut engines: BTreeMap<_, _> =
        engines.iter_mut().map(|engine| (engine.name().to_owned(), engine)).collect();
    let mut behind = BTreeMap::new();
    // The next start removes the rest of an erased replica.
    let is_here = |id: &GroupId| held.is_none_or(|held| held.contains_key(id));
    for (&id, group) in groups.iter().filter(|(id, _)| is_here(id)) {
        let name = engine_name(id, group.generation);
        let Some(engine) = engines.remove(&name) else {
            if group.generation == 0 && group.entries().is_empty() {
                continue;
            }
            return Err(damaged(id, &format!("its state is in the engine {name}, which is gone")));
        };
        let replica = held.and_then(|held| held.get(&id).copied());
        let lacks = lacks(id, replica, group, engine)?;
        let uncertain = group.entries().end.saturating_sub(lacks.end);
        if uncertain > 0 {
            found.uncertain.insert(name, uncertain);
        }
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

/// True if the engine `name` has no documents of this node's shards.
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

/// Returns the certainly committed entries that `engine` lacks.
pub(super) fn lacks(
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
            "the engine {name} lacks the entries from {next} on, and the log begins with {first}"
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

/// Returns the changes by `entry`, which follows the last entry of `engine`.
pub(super) fn batch_of(id: GroupId, engine: &dyn Reader, entry: &Entry) -> Result<WriteBatch> {
    let mut batch = WriteBatch::new();
    match &entry.payload {
        EntryPayload::Blank => {}
        EntryPayload::Normal(proposal) => {
            let malformed = |error| damaged(id, &format!("entry {} is {error}", entry.log_id));
            let (stamp, commands) = proposal.decode().map_err(malformed)?;
            batch = apply_entry(engine, ShardHeader::read(engine)?, stamp, commands.iter())?.batch;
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
