//! A temporary LSM engine, in which a restore sorts more rows than fit into memory.

use std::fmt;
use std::sync::Arc;

use kvstore_core::error::Result;
use kvstore_encryption::scratch_file_system;
use kvstore_storage::engine::lsm::{LsmEnvironment, LsmOptions};
use kvstore_storage::engine::{
    Direction, Durability, Environment, KeyRange, Reader, StorageEngine, WriteBatch,
};
use tempfile::TempDir;

use super::target::scratch;

/// The size of a memtable and of the block cache.
const BUFFER_BYTES: usize = 16 << 20;

/// Rows are written in batches of this size.
const BATCH_BYTES: usize = 256 << 10;

/// An engine whose files are deleted when it is dropped. Keys must not start with a zero byte.
pub(super) struct ScratchEngine {
    batch: WriteBatch,
    engine: Arc<dyn StorageEngine>,
    _environment: Box<dyn Environment>,
    _directory: Option<TempDir>,
}

impl ScratchEngine {
    /// Creates an empty engine in the temporary directory.
    pub(super) fn open() -> Result<Self> {
        let directory = scratch()?;
        let options = LsmOptions {
            memtable_bytes: BUFFER_BYTES,
            memtables_bytes_max: 3 * BUFFER_BYTES,
            cache_bytes: BUFFER_BYTES,
            log: false,
            disk_reserve_bytes: 0,
            ..LsmOptions::new(rand::random())
        };

        let environment =
            LsmEnvironment::open(scratch_file_system(), directory.path().join("rows"), options)?;
        Self::within(Box::new(environment), Some(directory))
    }

    /// Creates an engine without threads, for simulations.
    #[cfg(any(test, feature = "simulation"))]
    pub(super) fn in_memory() -> Result<Self> {
        Self::within(Box::new(kvstore_storage::engine::memory::MemoryEnvironment::new()), None)
    }

    fn within(environment: Box<dyn Environment>, directory: Option<TempDir>) -> Result<Self> {
        let engine = environment.open("rows")?;
        Ok(Self {
            batch: WriteBatch::new(),
            engine,
            _environment: environment,
            _directory: directory,
        })
    }

    /// Stores a row whose key and value are given in pieces. Reads see it after [`Self::commit`].
    pub(super) fn put(&mut self, key: &[&[u8]], value: &[&[u8]]) -> Result<()> {
        self.batch.put(key, value, None);
        if self.batch.size_bytes() >= BATCH_BYTES { self.commit() } else { Ok(()) }
    }

    pub(super) fn commit(&mut self) -> Result<()> {
        let batch = std::mem::replace(&mut self.batch, WriteBatch::new());
        self.engine.write(&batch, Durability::None)?;
        Ok(())
    }

    pub(super) fn reader(&self) -> &dyn Reader {
        &*self.engine
    }

    /// Visits the key and value of each row in `range`, in order.
    pub(super) fn scan(
        &self,
        range: KeyRange<'_>,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut rows = self.engine.scan(range, Direction::Forward)?;
        while let Some(row) = rows.next()? {
            visit(row.key, row.value)?;
        }
        Ok(())
    }
}

impl fmt::Debug for ScratchEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScratchEngine").finish_non_exhaustive()
    }
}
