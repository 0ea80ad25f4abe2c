//! The replicas in the files of a stopped node, for a cluster that has lost its majority for good.
//!
//! Without a majority nobody can tell which of the last entries were committed. So a replica is
//! taken with all entries that it has. Of several replicas the one with the latest log is the best:
//! the same rule by which a group elects its leader.
//!
//! No file of the stopped node changes.
//!
//! Caller: `node/recovery`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::closed::{apply, batch_of, lacks};
use super::version_floor::{raise, version_floor};
use super::{engine_name, rows};
use crate::error::{Error, Reason, Result};
use crate::raft::log::ClosedLog;
use crate::raft::types::{GroupId, LogId, ReplicaId};
use crate::state_machine::last_version;
use crate::storage::lsm::{ClosedEngine, Inspection};
use crate::storage::{self, Durability, Environment};
use crate::util::fs::FileSystem;
use crate::util::time::{Clock as _, SystemClock};

/// See the [module](self).
pub struct StoredReplicas {
    inspection: Inspection,
    log: ClosedLog,
    held: BTreeMap<GroupId, ReplicaId>,
    engines: BTreeMap<String, ClosedEngine>,
    /// Engines that cannot be opened, each with its damage. Their replicas count as lost.
    damaged: BTreeMap<String, String>,
}

/// The data of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredReplica {
    last: LogId,
    /// Entries at the end that may never have been acknowledged.
    pub uncertain: u64,
}

impl StoredReplica {
    /// True if its log is later, or it is the same and less of it is uncertain.
    pub fn is_better_than(&self, other: &Self) -> bool {
        (self.last, other.uncertain) > (other.last, self.uncertain)
    }
}

impl StoredReplicas {
    /// Locks the files of a node: engines in `engines`, the log in `log`, and the replicas `held`.
    /// Blocks.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION while a process has them open; CORRUPTION with the damaged file.
    pub fn open(
        fs: &Arc<dyn FileSystem>,
        engines: PathBuf,
        log: PathBuf,
        held: BTreeMap<GroupId, ReplicaId>,
    ) -> Result<Self> {
        let inspection =
            Inspection::open(Arc::clone(fs), engines).map_err(|error| match error {
                storage::Error::Locked { .. } => {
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

    /// The damage of each engine that cannot be opened.
    pub fn damaged(&self) -> impl Iterator<Item = &String> {
        self.damaged.values()
    }

    /// Returns the replica of `id`; `None` if the node has none, or one without data.
    ///
    /// # Errors
    ///
    /// CORRUPTION if log and engine do not fit together.
    pub fn find(&self, id: GroupId) -> Result<Option<StoredReplica>> {
        let Some(engine) = self.engine(id)? else { return Ok(None) };
        let applied = rows::read(engine)?.last_log_id;
        let Some(group) = self.log.groups().get(&id) else {
            return Ok(applied.map(|last| StoredReplica { last, uncertain: 0 }));
        };
        let certain = lacks(id, self.held.get(&id).copied(), group, engine)?;
        let uncertain = group.entries().end.saturating_sub(certain.end);
        let last = group.last_log_id().max(applied);
        Ok(last.map(|last| StoredReplica { last, uncertain }))
    }

    /// Returns the state of `id` in memory, with all entries; `None` as [`Self::find`].
    ///
    /// # Errors
    ///
    /// As [`Self::find`].
    pub fn take(&mut self, id: GroupId) -> Result<Option<ClosedEngine>> {
        let Some(name) = self.engine(id)?.map(|engine| engine.name().to_owned()) else {
            return Ok(None);
        };
        let Some(mut engine) = self.engines.remove(&name) else { return Ok(None) };
        let wanted = BTreeMap::from([(id, next(&engine)?..u64::MAX)]);
        self.log.read(&wanted, |id, entries| apply(id, &mut engine, entries))?;
        Ok(Some(engine))
    }

    /// Puts the replica of `id` with all its entries into `environment`, as the engine with which
    /// the group begins. `scratch` is a directory that does not exist.
    ///
    /// # Errors
    ///
    /// Those of the engines.
    pub fn copy(&self, id: GroupId, environment: &dyn Environment, scratch: &Path) -> Result<()> {
        let Some(engine) = self.engine(id)? else {
            return Err(Error::new(Reason::Internal, format!("{id} is not there")));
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
        // Clients may still use the versions of lost writes in conditions. The first start raises
        // the floor again, unless it runs an earlier release.
        raise(&*engine, version_floor(last_version(&*engine)?, SystemClock.now()))?;
        Ok(engine.flush()?)
    }

    /// The present engine of a replica that the node has.
    fn engine(&self, id: GroupId) -> Result<Option<&ClosedEngine>> {
        if !self.held.contains_key(&id) {
            return Ok(None);
        }
        let generation = self.log.groups().get(&id).map_or(0, |group| group.generation);
        let name = engine_name(id, generation);
        let engine = self.engines.get(&name);
        if engine.is_none() && generation > 0 && !self.damaged.contains_key(&name) {
            let message = format!("{id}: its state is in the engine {name}, which is gone");
            return Err(Error::new(Reason::Corruption, message));
        }
        Ok(engine)
    }
}

/// Returns the index of the first entry that `engine` lacks.
fn next(engine: &dyn crate::storage::Reader) -> Result<u64> {
    Ok(rows::read(engine)?.last_log_id.map_or(0, |last| last.index + 1))
}
