//! A node's copies of retired logs, one engine each.
//!
//! The bounds row is written last, so an engine without that row is an interrupted copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kvstore_core::cluster::ChangePosition;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_storage::engine::{Durability, Environment, KeyRange, StorageEngine};
use parking_lot::Mutex;

use crate::injected_bugs::{self, Bug};
use crate::state_machine::ChangeLogBounds;
use crate::state_machine::log_copy::{bounds_batch, end_position, engine_name, shard_of_engine};

/// A complete and durable copy.
#[derive(Clone)]
pub(super) struct LogCopy {
    pub(super) engine: Arc<dyn StorageEngine>,
    pub(super) end: ChangePosition,
    bytes: u64,
}

impl LogCopy {
    /// Returns `None` for an interrupted copy.
    fn read(engine: Arc<dyn StorageEngine>) -> Result<Option<Self>> {
        let Some(end) = end_position(&*engine)? else { return Ok(None) };
        let bytes = match engine.status().disk_bytes {
            0 => engine.approximate_size(KeyRange::ALL)?.bytes,
            bytes => bytes,
        };
        Ok(Some(Self { engine, end, bytes }))
    }
}

/// All local copies. Only the keeper's task creates and removes engines.
pub(super) struct LogCopies {
    environment: Arc<dyn Environment>,
    complete: Mutex<BTreeMap<ShardId, LogCopy>>,
    /// The shards whose engines are incomplete or discarded, and may still exist.
    leftovers: Mutex<BTreeSet<ShardId>>,
}

impl LogCopies {
    pub(super) fn new(environment: Arc<dyn Environment>) -> Self {
        Self { environment, complete: Mutex::default(), leftovers: Mutex::default() }
    }

    /// Opens the complete copies, and removes all others. Performs blocking I/O.
    pub(super) fn open_all(&self) -> Result<()> {
        for name in self.environment.list()? {
            let Some(shard) = shard_of_engine(&name) else { continue };
            match self.environment.open(&name).map_err(Error::from).and_then(LogCopy::read) {
                Ok(Some(copy)) => drop(self.complete.lock().insert(shard, copy)),
                Ok(None) => self.discard(shard),
                Err(error) if error.reason() == Reason::Corruption => {
                    tracing::warn!(%shard, %error, "removing a corrupt retired change log");
                    self.discard(shard);
                }
                Err(error) => return Err(error),
            }
        }

        self.remove_leftovers();
        Ok(())
    }

    pub(super) fn get(&self, shard: ShardId) -> Option<LogCopy> {
        self.complete.lock().get(&shard).cloned()
    }

    /// Returns the final position of each copy.
    pub(super) fn ends(&self) -> Vec<(ShardId, ChangePosition)> {
        self.complete.lock().iter().map(|(shard, copy)| (*shard, copy.end)).collect()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.complete.lock().values().map(|copy| copy.bytes).sum()
    }

    pub(super) fn has_leftovers(&self) -> bool {
        !self.leftovers.lock().is_empty()
    }

    /// Creates an empty engine for the log of `shard`. Performs blocking I/O.
    pub(super) fn create(&self, shard: ShardId) -> Result<Arc<dyn StorageEngine>> {
        self.discard(shard);
        self.environment.remove(&engine_name(shard))?;
        Ok(self.environment.open(&engine_name(shard))?)
    }

    /// Makes the rows in `engine` a complete copy. Performs blocking I/O.
    pub(super) fn seal(
        &self,
        shard: ShardId,
        engine: Arc<dyn StorageEngine>,
        bounds: ChangeLogBounds,
    ) -> Result<()> {
        engine.write(&bounds_batch(bounds), Durability::None)?;
        if !injected_bugs::is(Bug::UnflushedLogCopy) {
            engine.flush()?;
        }

        let copy = LogCopy::read(engine)?.expect("the bounds were just written");
        self.leftovers.lock().remove(&shard);
        self.complete.lock().insert(shard, copy);
        Ok(())
    }

    /// Stops serving the copy of `shard`, and schedules its removal. May block to close the engine.
    pub(super) fn discard(&self, shard: ShardId) {
        let copy = self.complete.lock().remove(&shard);
        drop(copy);
        self.leftovers.lock().insert(shard);
    }

    /// Removes the discarded engines, unless a read still uses them. Performs blocking I/O.
    pub(super) fn remove_leftovers(&self) {
        self.leftovers.lock().retain(|it| self.environment.remove(&engine_name(*it)).is_err());
    }
}
