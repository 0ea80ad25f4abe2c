//! The storage engine interface: an ordered map from byte keys to byte values, durable on one node.
//!
//! Each shard stores its data in a [`StorageEngine`]. The trait is implemented by `lsm`, `sled` and
//! `memory`, which all pass the same golden scripts and model tests (`storage/tests`). An
//! [`Environment`] holds all engines of a node, which share a data directory, a lock, caches and
//! group commit.
//!
//! The module is synchronous, and independent of async runtimes, replication, protobuf and shard
//! ids, so it could be published as a separate crate. It never reads the system clock: time is
//! passed in through batches.
//!
//! # Expiry
//!
//! An entry may have an `expires_at` time. Every engine has a **clock**, a [`Timestamp`] that is
//! persisted with its batches. Only batches advance the clock ([`WriteBatch::advance_clock`]), and
//! it never goes backwards. A read hides every entry whose `expires_at` is at or before the read's
//! clock, so replicas that have applied the same batches return the same results. Engines may
//! reclaim expired entries at any time, which readers cannot observe.
//!
//! # Reserved keys
//!
//! Keys whose first byte is [`RESERVED_PREFIX`] hold the caller's metadata. They are stored and
//! scanned like any other key, but are excluded from [`EngineStatus::keys`] and
//! [`EngineStatus::bytes`].

mod batch;
mod checkpoint;
mod dump;
mod error;
mod limits;
pub mod lsm;
pub mod memory;
mod names;
mod range_size;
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
pub use self::range_size::RangeSize;
use crate::util::time::Timestamp;
use crate::wal;

/// The key prefix that is reserved for the caller's metadata. Keys that start with this byte are
/// not counted in [`EngineStatus`].
pub const RESERVED_PREFIX: u8 = 0;

/// The prefix for a log among the reserved keys. The LSM engine avoids compacting the keys that
/// extend this prefix, as long as they are written in ascending order and removed from the front
/// by range deletions. Other writes are correct too, and have the usual cost.
pub const APPEND_ONLY_PREFIX: [u8; 2] = [RESERVED_PREFIX, b'h'];

/// Maximum key length in bytes. Longer keys are rejected with [`Error::Invalid`].
pub const KEY_BYTES_MAX: usize = 8 * 1024;

/// Maximum value length in bytes. Longer values are rejected with [`Error::Invalid`].
pub const VALUE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Maximum encoded batch size in bytes. Larger batches are rejected with [`Error::Invalid`].
pub const BATCH_BYTES_MAX: usize = 128 * 1024 * 1024;

/// How durable a write is when `write` returns. Each level includes the guarantees of the lower
/// levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Durability {
    /// No durability guarantee, and no system call. The write is visible, and is in the engine's
    /// log buffer if the engine has a log. A later write with a higher durability level, even an
    /// empty batch, raises this write to that level too. If the environment has no log of its own,
    /// only a flush makes the write durable, and the caller recovers by replaying its own log.
    None,
    /// Written to the operating system. Survives a process crash, but not a power loss.
    Buffered,
    /// Synced to stable storage. Survives a power loss, as does every earlier write to this engine
    /// regardless of its level.
    Sync,
}

/// A sequence number that orders an engine's batches as they were applied. Zero means that no batch
/// has been applied yet.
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

impl Direction {
    /// True if a scan in this direction drops `key` when it [seeks](Scan::seek) to `target`.
    fn seek_drops(self, key: &[u8], target: &[u8]) -> bool {
        (key < target) == (self == Self::Forward)
    }
}

/// The keys from `start`, inclusive, to `end`, exclusive. Empty if `end` is at or before `start`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyRange<'a> {
    /// Inclusive start key. Empty for an unbounded start.
    pub start: &'a [u8],
    /// Exclusive end key, or `None` for an unbounded end.
    pub end: Option<&'a [u8]>,
}

impl<'a> KeyRange<'a> {
    /// All keys.
    pub const ALL: KeyRange<'static> = KeyRange { start: &[], end: None };

    /// Creates the range from `start`, inclusive, to `end`, exclusive.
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
    /// The expiry time, or `None` if the entry never expires. It is always later than the engine's
    /// clock at the time of the read, because reads hide expired entries.
    pub expires_at: Option<Timestamp>,
}

/// An owned copy of a value, with its expiry time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The value.
    pub value: Bytes,
    /// The expiry time, or `None` if the entry never expires. It is always later than the engine's
    /// clock at the time of the read, because reads hide expired entries.
    pub expires_at: Option<Timestamp>,
}

/// Reads entries, either from the latest state ([`StorageEngine`]) or from a snapshot
/// ([`StorageEngine::view`]).
///
/// # Concurrency
///
/// All methods are thread-safe. They may read from disk, but never wait for a write or a sync.
pub trait Reader: Send + Sync {
    /// Passes the entry for `key` to `visit` without copying it. Returns false if there is no
    /// entry. `visit` is called at most once, and must be quick because it may run while a lock or
    /// pin is held.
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

    /// Like [`Self::get_with`], but for many keys, all read from the same snapshot. `visit` is
    /// called in any order with the index in `keys` of each key that has an entry. Keys may repeat.
    fn get_many(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, EntryRef<'_>)) -> Result<()>;

    /// Returns the entries in `range` in order, from a snapshot taken by this call.
    fn scan<'a>(&'a self, range: KeyRange<'_>, direction: Direction) -> Result<Box<dyn Scan + 'a>>;

    /// Returns the time used for TTL checks. Reads hide entries that have expired by this time.
    fn clock(&self) -> Timestamp;

    /// Estimates the size of `range` without reading all of it. The estimate includes unflushed
    /// writes, and may include deleted, expired and overwritten entries that are still stored.
    ///
    /// The default implementation samples the range with short scans, which takes milliseconds.
    fn approximate_size(&self, range: KeyRange<'_>) -> Result<RangeSize> {
        range_size::estimate(self, range)
    }

    /// As [`Self::approximate_size`], but for the bytes of the keys and values before compression.
    /// The default implementation suits an engine whose estimate is already uncompressed.
    fn approximate_uncompressed_size(&self, range: KeyRange<'_>) -> Result<RangeSize> {
        self.approximate_size(range)
    }

    /// True if [`Self::approximate_size`] needs no sampling, and costs only as much as a few seeks.
    fn has_size_statistics(&self) -> bool {
        false
    }
}

/// An open scan. It blocks garbage collection until it is dropped, so callers should split long
/// listings into several short scans.
pub trait Scan: Send {
    /// Returns the next entry. After the end of the scan or an error, always returns `None`.
    fn next(&mut self) -> Result<Option<EntryRef<'_>>>;

    /// Like [`Self::next`], but pauses at a deleted or expired key once this call has skipped
    /// `skips_max` rows. Every call makes progress, even with a limit of zero.
    fn step(&mut self, _skips_max: u64) -> Result<Step<'_>> {
        Ok(self.next()?.map_or(Step::End, Step::Entry))
    }

    /// Returns the number of deleted, expired and overwritten rows that the scan has stepped over.
    /// It measures work, so it depends on compaction and caches, and differs between replicas.
    fn skipped(&self) -> u64 {
        0
    }

    /// Drops the remaining keys below `key` in a forward scan, and those at or above `key` in a
    /// reverse scan. The scan keeps its snapshot, and never moves backwards. Returns false, without
    /// moving, if the engine does not support this.
    fn seek(&mut self, _key: &[u8]) -> Result<bool> {
        Ok(false)
    }
}

/// The result of [`Scan::step`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step<'a> {
    /// The next entry.
    Entry(EntryRef<'a>),
    /// The scan has passed all keys up to and including this key, which is deleted or expired. The
    /// caller may continue the scan, or start a new scan after the key.
    Paused(&'a [u8]),
    /// There are no more entries.
    End,
}

impl<'a> Step<'a> {
    /// Converts the result of a step without a limit to that of [`Scan::next`].
    #[inline]
    fn into_entry(self) -> Option<EntryRef<'a>> {
        match self {
            Self::Entry(entry) => Some(entry),
            Self::Paused(_) => unreachable!("a step without a limit does not pause"),
            Self::End => None,
        }
    }
}

/// An ordered map from byte keys to byte values, durable on one node.
///
/// # Contract
///
/// * [`write`](Self::write) applies a batch atomically, even across a crash. Its operations are
///   applied in order.
/// * The writes that survive a crash are a prefix of all writes: a lost write is never older than a
///   surviving one. [`Durability`] determines the minimum length of that prefix.
/// * An **empty batch** with [`Durability::Sync`] is a barrier: it only makes all earlier writes
///   durable. Because engines share syncs, it needs a new sync only if no engine in the environment
///   has started a sync since this engine's last write.
/// * A batch written with `None` or `Buffered` is visible when the call returns. Readers may see it
///   before it is durable.
/// * A read sees every batch whose `write` returned before the read began, and never sees a
///   partially applied batch.
/// * After a log write or sync fails, the engine is **poisoned**: all later writes return
///   [`Error::Poisoned`] until the environment is reopened, because the state of the page cache is
///   unknown after a failed fsync (Rebello et al., ATC '20). Reads still work. [`Error::DiskFull`]
///   does not poison the engine if it is detected *before* anything is written, and neither does a
///   failure to create a file, such as [`Error::NoHandles`].
/// * [`Error::Invalid`], [`Error::Poisoned`], [`Error::DiskFull`] and [`Error::NoHandles`] mean
///   that nothing was changed. So does any other error that leaves the engine writable, such as
///   corruption detected before anything was written. After an error that poisons the engine, the
///   batch may be visible, and may or may not survive a restart. A writer whose batch was applied
///   but whose shared sync failed therefore gets [`Error::Io`] rather than [`Error::Poisoned`].
///
/// # Concurrency
///
/// All methods are thread-safe. Writes may block on disk I/O and backpressure, so async code must
/// not call them on a runtime thread. Concurrent synced writes share syncs (group commit),
/// including across the engines of one environment.
pub trait StorageEngine: Reader + 'static {
    /// Applies `batch`, and returns its sequence number once it is visible and has reached
    /// `durability`.
    fn write(&self, batch: &WriteBatch, durability: Durability) -> Result<Seqno>;

    /// Starts an atomic write that need not fit into memory. Returns `None` if the engine does not
    /// support this. The call itself does no work.
    fn streamed_write(&self) -> Option<Box<dyn StreamedWrite + '_>> {
        None
    }

    /// True if even a `Durability::None` write may block, on disk I/O or because of a write stall.
    /// Async code can use this hint to move other tasks off the thread first. This method never
    /// blocks.
    fn may_wait(&self) -> bool;

    /// Returns a read-only snapshot of the current state. It is cheap, but blocks garbage
    /// collection until it is dropped.
    fn view(&self) -> Result<Box<dyn Reader>>;

    /// Makes all previous writes durable in the engine's own tables, so that the caller can
    /// truncate its log.
    fn flush(&self) -> Result<()>;

    /// Compacts `range` to reclaim the space of deleted, overwritten and expired entries.
    fn compact(&self, range: KeyRange<'_>) -> Result<()>;

    /// Writes a consistent, synced copy of the current state to `directory`, sharing files where
    /// possible. Returns [`Error::Invalid`] unless the directory is empty or does not exist. Use
    /// [`Environment::install`] to restore the copy.
    fn checkpoint(&self, directory: &Path) -> Result<()>;

    /// Like [`Self::checkpoint`], but invokes the `taken` callback once, as soon as the
    /// checkpoint's contents are fixed. The checkpoint contains every write made before this method
    /// was called, and none made after the callback. A caller that has paused its writes can
    /// therefore resume them in the callback, while the files are still being written.
    fn checkpoint_at(&self, directory: &Path, taken: &mut dyn FnMut()) -> Result<()> {
        self.checkpoint(directory)?;
        taken();
        Ok(())
    }

    /// Like [`Self::checkpoint_at`], but first passes the size of the data that it copies to `fits`,
    /// possibly in parts, and fails with [`Error::DiskFull`] if that returns false. Files that the
    /// checkpoint shares with the engine are not counted. The caller removes an unfinished copy.
    fn checkpoint_within(
        &self,
        directory: &Path,
        taken: &mut dyn FnMut(),
        fits: &dyn Fn(u64) -> bool,
    ) -> Result<()> {
        if !fits(self.status().bytes) {
            return Err(Error::DiskFull { path: directory.to_owned() });
        }
        self.checkpoint_at(directory, taken)
    }

    /// Returns statistics for operators. They are approximate during concurrent writes, and `keys`
    /// and `bytes` may always be approximate.
    fn status(&self) -> EngineStatus;

    /// Returns the sequence number of the newest batch that would survive a power loss.
    fn durable(&self) -> Seqno;

    /// Returns a lower bound on the time at which the next entry expires, or `None` if nothing will
    /// expire. Entries that have already expired are ignored. The caller uses the result to decide
    /// when to write a batch that advances the engine's TTL clock.
    fn next_expiry(&self) -> Option<Timestamp>;

    /// Returns the first corruption that a call or background work has detected since the engine
    /// was opened. The remaining data may still be readable.
    fn damage(&self) -> Option<Error> {
        None
    }

    /// Starts a pass over the engine's files that verifies every block checksum. Returns `None` if
    /// the engine does not support this. The call itself reads nothing.
    fn scrub(&self) -> Option<Box<dyn Scrub>> {
        None
    }
}

/// An atomic write whose parts go to the disk one at a time. The engine must receive no other write
/// meanwhile. Dropping it without a commit changes nothing. Both methods perform blocking I/O.
pub trait StreamedWrite {
    /// Adds the next operations, which stay invisible. After an error, the commit fails too.
    fn add(&mut self, part: WriteBatch) -> Result<()>;

    /// Makes all parts visible and durable. The errors are those of [`StorageEngine::write`].
    fn commit(self: Box<Self>) -> Result<()>;
}

/// An incremental checksum verification of the files that an engine had when the pass started.
///
/// It bypasses the block cache, and includes blocks that hold only overwritten or deleted entries.
/// The engine stays open until the pass is dropped.
pub trait Scrub: Send {
    /// Verifies about 1 MiB of further blocks. Returns the number of bytes verified, or `None` when
    /// the pass is complete. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// [`Error::Corruption`] names the file and offset. It is not recorded in
    /// [`StorageEngine::damage`], because no read has failed: the caller decides how to react.
    fn step(&mut self) -> Result<Option<u64>>;
}

/// Statistics for one engine.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct EngineStatus {
    /// Number of visible entries, excluding reserved keys.
    pub keys: u64,
    /// Total key and value bytes of the visible entries, excluding reserved keys.
    pub bytes: u64,
    /// Bytes of files that belong to this engine alone.
    pub disk_bytes: u64,
    /// Bytes of main memory that belong to this engine alone.
    pub memory_bytes: u64,
    /// True if the engine accepts writes, false once a failed write or sync has poisoned it.
    pub writable: bool,
    /// Additional statistics by name, with the unit as part of the name. Not a stable interface.
    pub figures: BTreeMap<&'static str, f64>,
}

/// All engines of one node. They share a directory, which is locked against other processes, as
/// well as caches, budgets and group commit.
///
/// # Contract
///
/// * Names are 1 to 64 characters of `[a-z0-9-]`.
/// * Opening an engine that does not exist durably creates it. An engine can only be open once:
///   `open` returns [`Error::Invalid`] while the name is in use.
/// * An engine stays open, and its name in use, until its last handle or view is dropped. Closing
///   does not make writes any more durable, so call [`StorageEngine::flush`] or write a barrier
///   first.
/// * `remove` and `install` are crash-atomic: they leave the old engine, the new engine, or no
///   engine.
/// * If each engine has its own files, corruption in one engine does not affect the others. Only
///   `open` of the corrupt engine returns [`Error::Corruption`], until that engine is removed,
///   quarantined (`set_aside`) or replaced.
pub trait Environment: Send + Sync + 'static {
    /// Returns the kind of the engines: `lsm`, `sled` or `memory`.
    fn kind(&self) -> &'static str;

    /// Opens the engine `name`, or creates it.
    fn open(&self, name: &str) -> Result<Arc<dyn StorageEngine>>;

    /// Deletes the engine `name`, which must not be open. Succeeds if the engine does not exist.
    fn remove(&self, name: &str) -> Result<()>;

    /// Removes the engine `name`, which must not be open, and quarantines its files for inspection.
    /// Returns their location, or `None` if engines have no files of their own, in which case the
    /// engine is deleted. Only the most recent few quarantined engines are kept.
    fn set_aside(&self, name: &str) -> Result<Option<PathBuf>> {
        self.remove(name).map(|()| None)
    }

    /// Returns the names of all engines, sorted.
    fn list(&self) -> Result<Vec<String>>;

    /// Replaces the engine `name`, which must not be open, with a checkpoint that
    /// [`StorageEngine::checkpoint`] wrote for an engine of the same kind. The checkpoint is
    /// verified first, and is not modified.
    fn install(&self, name: &str, checkpoint: &Path) -> Result<()>;

    /// Starts background work that rewrites the files of which at least `garbage_percent` is
    /// deleted, overwritten or expired data. Does nothing if the engines manage space differently.
    fn reclaim_space(&self, _garbage_percent: u8) {}

    /// Returns the size of the writes that are only in memory so far, and will need disk space.
    fn unflushed_bytes(&self) -> u64 {
        0
    }

    /// Returns statistics for all engines and their shared resources.
    fn status(&self) -> EnvironmentStatus;

    /// Returns the reason why an engine rejects writes until the environment is reopened, or `None`
    /// if all engines are writable. This call is cheap.
    fn failure(&self) -> Option<String> {
        (!self.status().writable).then(|| "a write or sync failed".to_owned())
    }
}

/// Statistics for an environment.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct EnvironmentStatus {
    /// Total size of the environment's files.
    pub disk_bytes: u64,
    /// Memory used by caches, memtables and indexes.
    pub memory_bytes: u64,
    /// True if every engine accepts writes.
    pub writable: bool,
    /// Counters of the engines' shared log, or `None` if there is no log or it keeps no counters.
    pub log: Option<wal::Counts>,
    /// Additional statistics by name, with the unit as part of the name. Not a stable interface.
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
