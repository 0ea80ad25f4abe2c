//! The storage engine seam: an ordered map from byte keys to byte values, durable on one node.
//!
//! A shard stands on a [`StorageEngine`]. `lsm`, `sled` and `memory` implement it, and pass the
//! same scripts and model tests (`storage/tests`). An [`Environment`] holds all engines of a node:
//! one data directory, one lock, shared caches and one group commit.
//!
//! Invariants: synchronous; knows no async runtime, no replication, no protobuf, no shard id. It
//! never asks for the time, which comes in batches. Could be published alone.
//!
//! # Expiry
//!
//! An entry may carry `expires_at`. Every engine has a **clock**, a [`Timestamp`] that is durable
//! with its batches. Only batches move it ([`WriteBatch::advance_clock`]), never backwards. A read
//! hides every entry whose `expires_at` is at or before the clock of the read. So all replicas that
//! applied the same batches answer alike. Engines reclaim hidden entries by themselves, at any
//! time; that is never visible.
//!
//! # Reserved keys
//!
//! Keys whose first byte is [`RESERVED_PREFIX`] are the caller's bookkeeping: stored and scanned
//! like all others, but left out of [`EngineStatus::keys`] and [`EngineStatus::bytes`].

mod batch;
mod checkpoint;
mod dump;
mod error;
mod limits;
pub mod lsm;
pub mod memory;
mod names;
pub mod sled;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

pub use self::batch::{Operation, WriteBatch};
pub use self::checkpoint::{Checkpoint, CheckpointFile, check_table, checkpoint_files};
pub use self::error::{Error, Result};
use crate::util::time::Timestamp;
use crate::wal;

/// First byte of the keys that are not counted in [`EngineStatus`].
pub const RESERVED_PREFIX: u8 = 0;

/// Longest key an engine must take, in bytes. Longer ones are [`Error::Invalid`].
pub const KEY_BYTES_MAX: usize = 8 * 1024;

/// Longest value an engine must take, in bytes. Longer ones are [`Error::Invalid`].
pub const VALUE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Largest batch an engine must take, in bytes of its encoding. Larger ones are [`Error::Invalid`].
pub const BATCH_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The safety of a write when `write` returns. Later levels include earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Durability {
    /// No promise yet. The write is visible, and in the buffer of the engine's log if it keeps one.
    /// A later write or barrier of a higher level covers it. Costs no system call. In an
    /// environment without a log of its own, only a flush makes it durable. The caller then replays
    /// from its own log.
    None,
    /// Handed to the operating system: survives a killed process, not a power loss.
    Buffered,
    /// On stable storage: survives a power loss. So does every earlier write of this engine,
    /// whatever its level was.
    Sync,
}

/// Numbers the batches of one engine, in the order in which they took effect. Zero is before the
/// first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Seqno(pub u64);

/// The order of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Smallest key first.
    Forward,
    /// Largest key first.
    Reverse,
}

/// The keys from `start`, inclusive, to `end`, exclusive. Empty if `end` is at or before `start`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyRange<'a> {
    /// First key in the range; empty for the first key of all.
    pub start: &'a [u8],
    /// First key beyond it; `None` includes the last key of all.
    pub end: Option<&'a [u8]>,
}

impl<'a> KeyRange<'a> {
    /// All keys.
    pub const ALL: KeyRange<'static> = KeyRange { start: &[], end: None };

    /// The keys from `start` to before `end`.
    pub const fn new(start: &'a [u8], end: Option<&'a [u8]>) -> Self {
        Self { start, end }
    }

    /// True if `key` lies in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= self.start && self.end.is_none_or(|end| key < end)
    }

    /// True if no key lies in the range.
    pub fn is_empty(&self) -> bool {
        self.end.is_some_and(|end| end <= self.start)
    }
}

/// One entry, borrowed from the engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryRef<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// The time when it expires; `None`: never. Always after the clock of the read.
    pub expires_at: Option<Timestamp>,
}

/// One value with its expiry, owned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The value.
    pub value: Bytes,
    /// The time when it expires; `None`: never. Always after the clock of the read.
    pub expires_at: Option<Timestamp>,
}

/// Reads entries, either the newest ([`StorageEngine`]) or those of one moment
/// ([`StorageEngine::view`]).
///
/// # Concurrency
///
/// Any thread may call anything at any time. Calls may read from disk; none waits for a write or a
/// sync.
pub trait Reader: Send + Sync {
    /// Hands the entry under `key` to `visit` without copying it. Returns false if there is none.
    /// `visit` is called at most once, and must be short: it may run under a lock or a pin.
    fn get_with(&self, key: &[u8], visit: &mut dyn FnMut(EntryRef<'_>)) -> Result<bool>;

    /// Returns a copy of the entry under `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Entry>> {
        let mut found = None;
        self.get_with(key, &mut |entry| {
            found = Some(Entry {
                value: Bytes::copy_from_slice(entry.value),
                expires_at: entry.expires_at,
            });
        })?;
        Ok(found)
    }

    /// Does the same as [`Self::get_with`] for many keys. `visit` gets the position in `keys` of
    /// each key that has an entry, in any order. Keys may repeat. All keys are read at one moment.
    fn get_many(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, EntryRef<'_>)) -> Result<()>;

    /// Returns the entries of `range` in order, all at the moment of the call.
    fn scan<'a>(&'a self, range: KeyRange<'_>, direction: Direction) -> Result<Box<dyn Scan + 'a>>;

    /// Returns the clock at which reads happen.
    fn clock(&self) -> Timestamp;
}

/// A running scan. It holds back garbage collection until it is dropped, so it should be short:
/// callers cut long listings into many scans.
pub trait Scan: Send {
    /// Returns the next entry, or `None` at the end and ever after. An error ends the scan: it
    /// returns `None` from then on.
    fn next(&mut self) -> Result<Option<EntryRef<'_>>>;
}

/// An ordered map from byte keys to byte values, durable on one node.
///
/// # Contract
///
/// * [`write`](Self::write) applies the whole batch or nothing, also across a crash; its operations
///   apply in their order.
/// * The writes that survive a crash are a prefix of all: a lost write is never older than one that
///   survived. [`Durability`] tells how long the prefix is at least.
/// * An **empty batch** with [`Durability::Sync`] is a barrier: it makes every earlier write
///   durable and does nothing else. It costs a sync only if none has begun since this engine's last
///   write, for any engine of the environment.
/// * A batch written with `None` or `Buffered` is visible when the call returns; readers may see it
///   before it is durable.
/// * A read sees every batch whose `write` returned before the read began. It sees no part of a
///   batch that has not taken effect.
/// * After a failed write or sync of the log the engine is **poisoned**: every later write is
///   [`Error::Poisoned`] until the environment is opened again. The reason is that the content of
///   the page cache after a failed sync is unknown (Rebello et al., ATC '20). Reads go on.
///   [`Error::DiskFull`] found *before* anything was written does not poison. Nor does a file that
///   cannot be made, of which [`Error::NoHandles`] is one cause.
/// * [`Error::Invalid`], [`Error::Poisoned`], [`Error::DiskFull`] and [`Error::NoHandles`] change
///   nothing. Nor does any other error that leaves the engine writable, such as damage that was met
///   before anything was written. After an error that poisons, the batch may be visible, and may or
///   may not survive. So a writer whose batch is applied, but whose shared sync fails, gets
///   [`Error::Io`], not [`Error::Poisoned`].
///
/// # Concurrency
///
/// Any thread may call anything. Writes may block on disk and on back-pressure, so async code must
/// not call them from a runtime thread. Concurrent synced writes share syncs, also over engines of
/// one environment.
pub trait StorageEngine: Reader + 'static {
    /// Applies `batch`. Returns its number once it is visible and as safe as `durability` says.
    fn write(&self, batch: &WriteBatch, durability: Durability) -> Result<Seqno>;

    /// True if a write without durability may have to wait: for the disk, or because the engine is
    /// behind. This is a hint for async code, which can then move other tasks out of the way first.
    /// The call itself never waits.
    fn may_wait(&self) -> bool;

    /// Freezes the present state for reading. Cheap; holds back garbage collection until dropped.
    fn view(&self) -> Result<Box<dyn Reader>>;

    /// Makes everything written so far durable in the engine's own tables, so that the caller can
    /// cut its own log.
    fn flush(&self) -> Result<()>;

    /// Rewrites the entries of `range` so that deleted, overwritten and expired ones give their
    /// space back.
    fn compact(&self, range: KeyRange<'_>) -> Result<()>;

    /// Writes a consistent, synced copy of the present state into `directory`, sharing files where
    /// it can. The directory must be empty or not exist, else the error is [`Error::Invalid`].
    /// [`Environment::install`] reads the copy.
    fn checkpoint(&self, directory: &Path) -> Result<()>;

    /// Does the same as [`Self::checkpoint`], and calls `taken` once as soon as no later write can
    /// get into the copy. The copy has every write from before the call. So a caller that holds its
    /// writes back can let them go on at `taken`, while the files are still being written.
    fn checkpoint_at(&self, directory: &Path, taken: &mut dyn FnMut()) -> Result<()> {
        self.checkpoint(directory)?;
        taken();
        Ok(())
    }

    /// Sizes and counts for operators. Approximate while writes go on; `keys` and `bytes` may be
    /// approximate at all times.
    fn status(&self) -> EngineStatus;

    /// Returns the newest batch that would survive a power loss.
    fn durable(&self) -> Seqno;

    /// Returns a time after the clock, and not after the next expiry. Returns `None` if nothing
    /// will expire. It tells the caller when moving the clock is worth a batch.
    fn next_expiry(&self) -> Option<Timestamp>;

    /// Returns the first damage that a call or the engine's own work has met since the opening. The
    /// rest of the data may still be read.
    fn damage(&self) -> Option<Error> {
        None
    }

    /// Starts a pass over the engine's files that verifies every block checksum. Returns `None` if
    /// the engine does not support this. The call itself reads nothing.
    fn scrub(&self) -> Option<Box<dyn Scrub>> {
        None
    }
}

/// An incremental checksum verification of the files that an engine had when the pass started.
///
/// It bypasses the block cache, and includes blocks that hold only overwritten or deleted entries.
/// The engine stays open until the pass is dropped.
pub trait Scrub: Send {
    /// Verifies the next blocks, about 1 MiB of them. Returns the number of bytes verified, or
    /// `None` when the pass is complete. Blocks on disk reads.
    ///
    /// # Errors
    ///
    /// [`Error::Corruption`] names the file and offset. It is not recorded in
    /// [`StorageEngine::damage`], because no read has failed: the caller decides how to react.
    fn step(&mut self) -> Result<Option<u64>>;
}

/// Sizes and counts of one engine.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct EngineStatus {
    /// Entries that reads can see, without reserved keys.
    pub keys: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// Bytes of files that belong to this engine alone.
    pub disk_bytes: u64,
    /// Bytes of main memory that belong to this engine alone.
    pub memory_bytes: u64,
    /// True if writes are taken; false once poisoned.
    pub writable: bool,
    /// More figures, by name; units are in the names. Not a contract.
    pub figures: BTreeMap<&'static str, f64>,
}

/// All engines of one node: one directory, locked against a second process; shared caches, budgets
/// and group commit.
///
/// # Contract
///
/// * Names are 1 to 64 characters of `[a-z0-9-]`.
/// * Opening an engine that does not exist creates it, durably. One engine is open at most once: a
///   second `open` of a name that is still in use is [`Error::Invalid`].
/// * An engine is open, and its name in use, as long as a handle or a view of it lives. Dropping
///   the last one closes it. Writes stay as safe as they were, and nothing more is promised: call
///   [`StorageEngine::flush`] or write a barrier first.
/// * `remove` and `install` are atomic across a crash: afterwards there is the old engine, the new
///   one, or none.
/// * Damage of one engine's files does not hinder the others, where each has its own: only `open`
///   of that engine is [`Error::Corruption`], until it is removed, set aside or replaced.
pub trait Environment: Send + Sync + 'static {
    /// Returns the kind of the engines: `lsm`, `sled` or `memory`.
    fn kind(&self) -> &'static str;

    /// Opens the engine `name`, or creates it.
    fn open(&self, name: &str) -> Result<Arc<dyn StorageEngine>>;

    /// Erases the engine `name`, which must not be open. It is no error if there is none.
    fn remove(&self, name: &str) -> Result<()>;

    /// Forgets the engine `name`, which must not be open, and keeps its files for those who want to
    /// look at them. Returns where they are; `None` if engines have no files of their own, and it
    /// was erased. Only the newest few are kept.
    fn set_aside(&self, name: &str) -> Result<Option<PathBuf>> {
        self.remove(name).map(|()| None)
    }

    /// Returns the names of all engines, sorted.
    fn list(&self) -> Result<Vec<String>>;

    /// Replaces the engine `name`, which must not be open, by a copy. [`StorageEngine::checkpoint`]
    /// of an engine of the same kind must have made it. The copy is checked first and stays
    /// unchanged.
    fn install(&self, name: &str, checkpoint: &Path) -> Result<()>;

    /// Returns the sizes of everything that all engines share and hold together.
    fn status(&self) -> EnvironmentStatus;

    /// Returns why an engine takes no writes until the environment is opened again; `None` if all
    /// take them. Cheap.
    fn failure(&self) -> Option<String> {
        (!self.status().writable).then(|| "a write or sync failed".to_owned())
    }
}

/// Sizes of an environment.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct EnvironmentStatus {
    /// Bytes of all its files.
    pub disk_bytes: u64,
    /// Bytes of main memory it holds: caches, memtables, indexes.
    pub memory_bytes: u64,
    /// True if every engine takes writes.
    pub writable: bool,
    /// Counts of the engines' log; `None` if there is none, or it keeps no counts.
    pub log: Option<wal::Counts>,
    /// More figures, by name; units are in the names. Not a contract.
    pub figures: BTreeMap<&'static str, f64>,
}

/// Checks that `name` may name an engine: 1 to 64 characters of `[a-z0-9-]`.
pub fn check_name(name: &str) -> Result<()> {
    let legal = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if (1..=64).contains(&name.len()) && name.bytes().all(legal) {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "engine name {name:?}: allowed are 1 to 64 characters of [a-z0-9-]"
    )))
}
