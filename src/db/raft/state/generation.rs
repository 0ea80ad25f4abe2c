//! One generation of a replica's state. Each installed snapshot starts a new generation with its
//! own engine.

use std::sync::Arc;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::engine::{Durability, Environment, StorageEngine, WriteBatch};
use parking_lot::Mutex;

use super::super::types::{LogId, SnapshotMeta};
use super::count::DocumentCounter;
use super::rows;
use crate::state_machine::ShardHeader;

/// A replica's storage engine, and how much of the log it has applied and flushed. Each installed
/// snapshot replaces the engine with a new one, called the next generation.
pub(super) struct Generation {
    pub(super) number: u64,
    /// The engine's name.
    pub(super) name: String,
    pub(super) engine: Arc<dyn StorageEngine>,
    /// How much of the log the engine has applied and flushed. The state machine updates the
    /// applied position after each batch that it writes, and each flush updates the flushed
    /// position.
    pub(super) progress: Mutex<Progress>,
    pub(super) counter: DocumentCounter,
}

/// How much of the log an engine has applied and flushed. Invariant: `flushed <= applied`.
pub(super) struct Progress {
    pub(super) applied: SnapshotMeta,
    pub(super) flushed: SnapshotMeta,
    pub(super) head: ShardHeader,
    /// Total size of the entries applied since the engine was opened. The next field holds the
    /// value that this total had at the last flush.
    pub(super) applied_bytes: u64,
    pub(super) flushed_bytes: u64,
}

/// Applied entries that are not known to be flushed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UnflushedEntries {
    /// Number of entries.
    pub entries: u64,
    /// Size of the entries in the log, in bytes.
    pub bytes: u64,
}

impl Generation {
    /// Opens or creates the engine `name`, and makes its contents durable.
    pub(super) fn open(environment: &dyn Environment, number: u64, name: String) -> Result<Self> {
        let engine = environment.open(&name)?;
        // Sync first, because an engine with its own WAL may have recovered a killed process's
        // writes from the page cache.
        engine.write(&WriteBatch::new(), Durability::Sync)?;

        let named = |error: Error| match error.reason() {
            Reason::Corruption => {
                Error::new(Reason::Corruption, format!("{name}: {}", error.message()))
            }
            _ => error,
        };
        let applied = rows::read(&*engine).map_err(named)?;
        let head = ShardHeader::read(&*engine).map_err(named)?;

        let flushed = applied.clone();
        let progress = Progress { applied, flushed, head, applied_bytes: 0, flushed_bytes: 0 };
        Ok(Self {
            number,
            name,
            engine,
            progress: Mutex::new(progress),
            counter: DocumentCounter::default(),
        })
    }
}

impl Progress {
    /// Records that the engine has flushed all entries that `meta` covers. `bytes` is the value
    /// that `applied_bytes` had after the last of those entries.
    pub(super) fn note_flushed(&mut self, meta: SnapshotMeta, bytes: u64) {
        debug_assert!(bytes <= self.applied_bytes, "only applied entries are flushed");

        // Concurrent flushes may return in any order.
        if meta.last_log_id > self.flushed.last_log_id {
            self.flushed = meta;
            self.flushed_bytes = bytes;
        }
    }

    pub(super) fn unflushed(&self) -> UnflushedEntries {
        let next = |log_id: Option<LogId>| log_id.map_or(0, |log_id| log_id.index + 1);
        UnflushedEntries {
            entries: next(self.applied.last_log_id) - next(self.flushed.last_log_id),
            bytes: self.applied_bytes - self.flushed_bytes,
        }
    }
}
