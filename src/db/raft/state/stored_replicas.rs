//! Reads the replicas in a stopped node's files, for disaster recovery after a permanent loss of
//! quorum.
//!
//! Without a quorum it is unknown which of the last entries were committed, so a replica is
//! recovered with all of its entries. Among several replicas, the one with the most up-to-date log
//! is chosen, which is the same rule as in a Raft election.
//!
//! The stopped node's files are not modified.
//!
//! Used by `node/recovery`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::engine::lsm::{ClosedEngine, Inspection};
use kvstore_storage::engine::{self, Durability, Environment};
use kvstore_storage::util::fs::FileSystem;
use kvstore_storage::util::time::{Clock as _, SystemClock};

use super::closed::{apply, batch_of, missing_entries};
use super::version_floor::{floor_of, raise};
use super::{engine_name, rows};
use crate::raft::log::ClosedLog;
use crate::raft::types::{GroupId, LogId, ReplicaId};

/// Read-only access to the log and engines of a stopped node.
pub struct StoredReplicas {
    inspection: Inspection,
    log: ClosedLog,
    held: BTreeMap<GroupId, ReplicaId>,
    engines: BTreeMap<String, ClosedEngine>,
    /// Engines that cannot be opened, each with its corruption error. Their replicas count as lost.
    damaged: BTreeMap<String, String>,
}

/// Describes how up to date one stored replica is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredReplica {
    last: LogId,
    /// Number of trailing entries that are not known to be committed.
    pub uncertain: u64,
}

impl StoredReplica {
    /// Returns true if this replica's log is more up to date than the log of `other`. If both end
    /// at the same entry, the replica that knows more entries to be committed is better.
    pub fn is_better_than(&self, other: &Self) -> bool {
        (self.last, other.uncertain) > (other.last, self.uncertain)
    }
}

impl StoredReplicas {
    /// Locks and opens a node's `engines` and `log` directories. `held` lists the node's replicas.
    /// Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if a process has the files open; CORRUPTION, naming the corrupt file.
    pub fn open(
        fs: &Arc<dyn FileSystem>,
        engines: PathBuf,
        log: PathBuf,
        held: BTreeMap<GroupId, ReplicaId>,
    ) -> Result<Self> {
        let inspection =
            Inspection::open(Arc::clone(fs), engines).map_err(|error| match error {
                engine::Error::Locked { .. } => {
                    Error::new(Reason::FailedPrecondition, format!("{error}; stop all nodes first"))
                }
                other => other.into(),
            })?;
        let log = ClosedLog::open(Arc::clone(fs), log)?;

        let (engines, damaged) = inspection.engines_left()?;
        let engines = engines.into_iter().map(|it| (it.name().to_owned(), it)).collect();
        let damaged = damaged.into_iter().map(|(name, why)| (name, why.to_string())).collect();
        Ok(Self { inspection, log, held, engines, damaged })
    }

    /// Returns the corruption error of each engine that cannot be opened.
    pub fn damaged(&self) -> impl Iterator<Item = &String> {
        self.damaged.values()
    }

    /// Returns the node's replica of group `id`, or `None` if there is none or it has no data.
    ///
    /// # Errors
    ///
    /// CORRUPTION if the log and the engine are inconsistent.
    pub fn find(&self, id: GroupId) -> Result<Option<StoredReplica>> {
        let Some(engine) = self.engine(id)? else { return Ok(None) };
        let applied = rows::read(engine)?.last_log_id;
        let Some(group) = self.log.groups().get(&id) else {
            return Ok(applied.map(|last| StoredReplica { last, uncertain: 0 }));
        };

        let certain = missing_entries(id, self.held.get(&id).copied(), group, engine)?;
        let uncertain = group.entries().end.saturating_sub(certain.end);
        let last = group.last_log_id().max(applied);
        Ok(last.map(|last| StoredReplica { last, uncertain }))
    }

    /// Returns the state of group `id` with all log entries applied in memory, or `None` if the
    /// node has no engine for it.
    ///
    /// # Errors
    ///
    /// See [`Self::find`].
    pub fn take(&mut self, id: GroupId) -> Result<Option<ClosedEngine>> {
        let Some(name) = self.engine(id)?.map(|engine| engine.name().to_owned()) else {
            return Ok(None);
        };
        let Some(mut engine) = self.engines.remove(&name) else { return Ok(None) };

        let wanted = BTreeMap::from([(id, next(&engine)?..u64::MAX)]);
        self.log.read(&wanted, |id, entries| apply(id, &mut engine, entries))?;
        Ok(Some(engine))
    }

    /// Like [`Self::take`], but keeps the engine for [`Self::copy`]. Afterwards, [`Self::find`] no
    /// longer counts the group's uncertain entries.
    pub(crate) fn replay(&mut self, id: GroupId) -> Result<Option<&ClosedEngine>> {
        let Some(engine) = self.take(id)? else { return Ok(None) };
        Ok(Some(self.engines.entry(engine.name().to_owned()).or_insert(engine)))
    }

    /// Copies the replica of group `id`, with all log entries applied, into `environment`, where it
    /// becomes the group's initial storage engine (generation 0). The directory `scratch` must not
    /// exist.
    ///
    /// # Errors
    ///
    /// Engine errors.
    pub fn copy(&self, id: GroupId, environment: &dyn Environment, scratch: &Path) -> Result<()> {
        let Some(engine) = self.engine(id)? else {
            return Err(Error::new(Reason::Internal, format!("this node has no replica of {id}")));
        };

        let name = engine_name(id, 0);
        self.inspection.checkpoint(engine.name(), scratch)?;
        environment.install(&name, scratch)?;
        let engine = environment.open(&name)?;

        let wanted = BTreeMap::from([(id, next(&*engine)?..u64::MAX)]);
        self.log.read(&wanted, |id, entries| {
            for entry in entries {
                engine.write(&batch_of(id, &*engine, entry)?, Durability::None)?;
            }
            Ok(())
        })?;

        // Advance the key version counter, because clients may still hold versions of lost writes
        // and use them in conditional writes. This release advances the counter again when the node
        // first starts, but older releases do not.
        raise(&*engine, floor_of(&*engine, SystemClock.now())?)?;
        Ok(engine.flush()?)
    }

    /// Returns the current engine of the node's replica of group `id`.
    fn engine(&self, id: GroupId) -> Result<Option<&ClosedEngine>> {
        if !self.held.contains_key(&id) {
            return Ok(None);
        }

        let generation = self.log.groups().get(&id).map_or(0, |group| group.generation);
        let name = engine_name(id, generation);
        let engine = self.engines.get(&name);
        if engine.is_none() && generation > 0 && !self.damaged.contains_key(&name) {
            let message = format!("{id}: its storage engine {name} is missing");
            return Err(Error::new(Reason::Corruption, message));
        }
        Ok(engine)
    }
}

/// Returns the index of the first entry that `engine` lacks.
fn next(engine: &dyn kvstore_storage::engine::Reader) -> Result<u64> {
    Ok(rows::read(engine)?.last_log_id.map_or(0, |last| last.index + 1))
}
