//! A node's write-ahead log (WAL): segmented and checksummed, with group commit.
//!
//! One log interleaves the records of many **owners**, so that a single fdatasync serves all of
//! them. An owner is an engine that logs its batches (`storage/lsm`), or a Raft group that logs its
//! entries and votes (`raft`). The log only deals in bytes and positions: it depends on `util`, but
//! not on an async runtime, the engines or Raft.
//!
//! # Guarantees
//!
//! * **Order.** Records are totally ordered by [`Position`], across all owners and segments. The
//!   records that survive a crash are a prefix of that order.
//! * **Durability levels.** [`Wal::commit`] with [`Level::Buffered`] writes the record and all
//!   earlier records to the operating system, so they survive a process crash. With [`Level::Sync`]
//!   they are on stable storage. Committing to a level that has already been reached is free.
//!   Opening the log makes all replayed records durable before it returns.
//! * **Positions are never reused**, even if a crash lost their records.
//! * **A failed write or sync is fatal** ([`Error::Poisoned`]). The log then rejects appends,
//!   acknowledges no record that was not already durable, and never retries the sync. Reads still
//!   work. Only a failure to create a segment is recoverable: [`Error::DiskFull`], or [`Error::Io`]
//!   from `create` or from running out of file descriptors. Because space and descriptors are
//!   acquired per segment and in advance, [`Wal::append`] reports such a failure before anything is
//!   written.
//! * **Corruption is distinguished from a torn tail.** Every byte in use is checksummed, and each
//!   record stores how far the log had been synced when it was appended (its sync watermark). Three
//!   cases are reported as corruption, with the file and offset and without modifying any file:
//!   invalid data below a later record's sync watermark, a missing segment between two others, and
//!   a segment stored under the wrong name. Invalid data that no watermark covers is a torn tail,
//!   and is truncated.
//! * **Bounded memory.** Records are buffered up to [`Options::buffer_bytes_max`], above which
//!   `append` writes the buffer. Recovery holds one record and one read window in memory.
//!
//! # Life of a record
//!
//! `append` reserves space in the active segment under the state mutex, and copies the record into
//! the buffer without making a system call. `commit` writes the buffer, with one write for all
//! threads, and syncs it (see `commit.rs` for the protocol). A background thread preallocates the
//! next segment, which takes two syncs, before the active segment is full. A writer that outpaces
//! that thread does not wait, but grows the active segment up to [`Options::segment_bytes`]. Owners
//! [`release`](Wal::release) the records that they no longer need, and fully released segments are
//! removed, oldest first.
//!
//! In the Raft log, each group is an owner. Entries, votes, truncations and purges are separate
//! records, and the caller maintains each group's index of positions. An asynchronous append is
//! `append` followed by [`Wal::on_level`]. A vote or truncation must be durable, so it is `append`
//! followed by `commit`. A purge is a record plus a `release`, so neither truncation nor purging
//! touches other owners' data. Records that must outlive a purge (the vote and the purged log id)
//! are appended again before the release.
//!
//! # Why there is no writer thread
//!
//! A committing thread does the write itself, as the leader for all waiting threads. A dedicated
//! writer thread would add two context switches to every commit, which is negligible next to a slow
//! fdatasync, but tens of times the cost of a write to the page cache. Callbacks have no waiting
//! thread, so a background thread commits on their behalf like any other thread. Only that thread
//! runs callbacks, in order.
//!
//! # Files
//!
//! The directory contains the segments `NNNNNNNNNN.wal` (see `segment.rs` for the header and
//! `record.rs` for the records), `*.tmp` while a segment is being created, and `LOCK`.
//!
//! # Failures
//!
//! | failure | outcome |
//! |---|---|
//! | process killed | written records survive; buffered records are lost |
//! | power loss | synced records survive, followed by a prefix of the rest |
//! | crash during recovery | the next open repeats recovery with the same result, whichever writes survived |
//! | write, sync or directory sync fails | the log is poisoned; all waiting callers get the file and the cause |
//! | no space or descriptor for a segment | `append` fails without effect, and works again once the resource is available |
//! | removing a released segment fails | reported by [`Wal::maintain`] and in [`Status`], and retried |
//! | read fails | only that read fails |
//! | bit flip below a sync watermark; missing or swapped segment | the open or read fails, with the file and offset |
//! | bit flip in the last commit group before a crash | treated as a torn tail, because no watermark covers it; [`Wal::close`] writes a final watermark, so this requires a crash |
//! | newest segment missing | open fails, because the previous segment names it; if it was the only segment, the log is empty |
//! | *oldest* segments missing | looks like a normal removal; the owner must detect the gap in its own sequence numbers |
//! | a writing thread or a callback panics | the log is poisoned |
//!
//! # Threads and locks
//!
//! `wal-callbacks` commits for callbacks and runs them. `wal-files` preallocates the next segment,
//! syncs full segments while syncs are being requested, and removes released segments. With
//! [`Background::Caller`] there are no threads, and the caller runs [`Wal::drive`] and
//! [`Wal::maintain`]. The lock order is `files`, `growing`, `state`. No file I/O is done while
//! `state` is held.

mod callbacks;
mod commit;
mod error;
mod files;
mod full_disk;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod fuzzing;
mod owners;
mod record;
mod recovery;
mod segment;
mod state;
mod status;
mod sync;
mod tail;
#[cfg(test)]
mod tests;
mod window;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

pub use self::error::{Error, Result};
pub use self::owners::Pin;
pub use self::record::BODY_BYTES_MAX;
pub use self::recovery::{OwnerSummary, Recovery, TornTail};
pub use self::status::{BUCKETS, Counts, Histogram, Status};

use self::callbacks::Callback;
use self::state::Shared;
use crate::util::fs::{DirLock, FileSystem, Operation};

/// Identifies the engine or Raft group that a record belongs to. Callers assign the ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Owner(pub u64);

/// The type of a record. Callers may use [`Kind::FIRST`] and above.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Kind(pub u8);

impl Kind {
    /// The lowest kind that callers may use. Lower kinds are reserved for the log.
    pub const FIRST: Self = Self(16);
}

/// The location of a record in the log. Positions sort in append order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    segment: u32,
    offset: u32,
}

impl Position {
    /// A position before every record.
    pub const BEGINNING: Self = Self { segment: 0, offset: 0 };

    /// Encodes the position as an order-preserving integer, for storage.
    pub const fn as_u64(self) -> u64 {
        (self.segment as u64) << 32 | self.offset as u64
    }

    /// Decodes a position that was encoded with [`Self::as_u64`].
    #[expect(clippy::cast_possible_truncation, reason = "the two halves are cut out on purpose")]
    pub const fn from_u64(number: u64) -> Self {
        Self { segment: (number >> 32) as u32, offset: number as u32 }
    }

    /// Returns the file that the position is in, for the log in `dir`.
    pub fn file_in(self, dir: &Path) -> PathBuf {
        dir.join(segment::segment_name(self.segment))
    }

    /// Returns the number of the segment that contains this position. Segment numbers never
    /// decrease along the log.
    pub const fn segment(self) -> u32 {
        self.segment
    }

    /// Returns the byte offset of this position within its segment file.
    pub const fn offset(self) -> u64 {
        self.offset as u64
    }

    const fn new(segment: u32, offset: u32) -> Self {
        Self { segment, offset }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.segment, self.offset)
    }
}

/// The durability level of a record. Each level includes the guarantees of the lower levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// Written to the operating system. Survives a process crash, but not a power loss.
    Buffered,
    /// On stable storage.
    Sync,
}

/// A record that was read from the log, with a borrowed body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordRef<'a> {
    /// The record's position in the log.
    pub position: Position,
    /// The engine or Raft group that appended the record.
    pub owner: Owner,
    /// The record's type.
    pub kind: Kind,
    /// The record's payload.
    pub body: &'a [u8],
}

/// A record that was read from the log, with its own copy of the body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The engine or Raft group that appended the record.
    pub owner: Owner,
    /// The record's type.
    pub kind: Kind,
    /// The record's payload.
    pub body: Vec<u8>,
}

/// Selects what runs the log's background work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Background {
    /// The log starts its own threads for the background work.
    Threads,
    /// The caller runs the background work through [`Wal::drive`] and [`Wal::maintain`], for
    /// single-threaded simulations. If these are never called no data is lost, but callbacks stay
    /// pending, segments are created on demand, and no segment is removed.
    Caller,
}

/// Settings of a log.
#[derive(Debug, Clone)]
pub struct Options {
    /// Segment size, a multiple of 8 from [`SEGMENT_BYTES_MIN`] to [`SEGMENT_BYTES_MAX`]. A small
    /// log uses smaller segments, down to an eighth of this size, and a record that exceeds this
    /// size gets a segment large enough to hold it. The size may change between opens.
    pub segment_bytes: u32,
    /// Maximum size of the write buffer. A single record may exceed it, and is then the only record
    /// in the buffer.
    pub buffer_bytes_max: usize,
    /// Maximum number of pending callbacks. At the limit, [`Wal::on_level`] blocks until some have
    /// run.
    pub callbacks_max: usize,
    /// Seed for the checksum salts, which must be freshly random for each open. Anyone who knows it
    /// can craft values that recovery would mistake for records.
    pub salt_seed: u64,
    /// Selects what runs the log's background work.
    pub background: Background,
}

/// Smallest size of a segment.
pub const SEGMENT_BYTES_MIN: u32 = 1 << 10;

/// Largest size of a segment.
pub const SEGMENT_BYTES_MAX: u32 = 1 << 30;

impl Options {
    /// Returns the default options: 64 MiB segments, a 16 MiB write buffer, at most 65,536 pending
    /// callbacks, and background work on the log's own threads.
    pub const fn new(salt_seed: u64) -> Self {
        Self {
            segment_bytes: 64 << 20,
            buffer_bytes_max: 16 << 20,
            callbacks_max: 1 << 16,
            salt_seed,
            background: Background::Threads,
        }
    }

    fn check(&self) -> Result<()> {
        let Self { segment_bytes, buffer_bytes_max, callbacks_max, .. } = self;
        let legal = (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(segment_bytes)
            && segment_bytes.is_multiple_of(record::ALIGNMENT);
        if !legal {
            return Err(Error::Invalid(format!(
                "invalid segment size of {segment_bytes} bytes: must be a multiple of {} from {SEGMENT_BYTES_MIN} to {SEGMENT_BYTES_MAX}",
                record::ALIGNMENT
            )));
        }
        if *buffer_bytes_max == 0 || *callbacks_max == 0 {
            return Err(Error::Invalid("buffer and callback limits must be above 0".to_owned()));
        }
        Ok(())
    }
}

/// The write-ahead log. The module documentation describes its guarantees.
///
/// # Concurrency
///
/// All methods are thread-safe. `append`, `commit`, `on_level` and `read` may block on disk I/O.
#[derive(Debug)]
pub struct Wal {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    _lock: DirLock,
}

impl Wal {
    /// Opens the log in `dir`, or creates an empty log. Replays every record to `visit` in order,
    /// truncates a torn tail, and makes the replayed records durable. An error from `visit` aborts
    /// the open without changing anything on disk. If corruption is found, the valid records before
    /// it may already have been visited.
    ///
    /// Afterwards, each owner's records are retained until the owner [releases](Self::release)
    /// them.
    ///
    /// # Errors
    ///
    /// Returns errors from `visit`, [`Error::Corruption`], [`Error::Io`] and [`Error::Locked`].
    /// Returns [`Error::Invalid`] for invalid options or a newer format. A full disk does not fail
    /// the open, but is reported by the next append.
    pub fn open<E: From<Error>>(
        fs: Arc<dyn FileSystem>,
        dir: impl Into<PathBuf>,
        options: Options,
        visit: impl FnMut(RecordRef<'_>) -> Result<(), E>,
    ) -> Result<(Self, Recovery), E> {
        options.check()?;
        let dir = dir.into();
        let lock = files::lock(&*fs, &dir)?;
        let (shared, recovery) = recovery::recover(fs, dir, options, visit)?;
        if let Some(TornTail { file, offset, reason }) = &recovery.torn {
            tracing::warn!(
                file = %file.display(),
                offset,
                "dropped a torn record at the end of the write-ahead log, which is normal after a power failure: {reason}"
            );
        }

        let shared = Arc::new(shared);
        let threads = match shared.options.background {
            Background::Threads => callbacks::spawn(&shared).map_err(|error| {
                shared.stop();
                Error::io(Operation::Other("thread startup"), &shared.dir, error)
            })?,
            Background::Caller => Vec::new(),
        };
        Ok((Self { shared, threads, _lock: lock }, recovery))
    }

    /// Replays the log in `dir` to `visit` and checks its tail like [`open`](Self::open), but
    /// read-only: a torn tail is only reported. No process may have the log open.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`open`](Self::open).
    pub fn inspect<E: From<Error>>(
        fs: &dyn FileSystem,
        dir: &Path,
        visit: impl FnMut(RecordRef<'_>) -> Result<(), E>,
    ) -> Result<Recovery, E> {
        recovery::inspect(fs, dir, visit)
    }

    /// Appends a record whose body is the concatenation of `parts`. The record is only buffered, so
    /// a crash may lose it. Concurrent appends are ordered arbitrarily, and never interleave.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] for a reserved kind or a body larger than [`BODY_BYTES_MAX`],
    /// [`Error::DiskFull`] or [`Error::Io`] if the next segment cannot be created, or
    /// [`Error::Poisoned`]. In all cases, no record is appended.
    pub fn append(&self, owner: Owner, kind: Kind, parts: &[&[u8]]) -> Result<Position> {
        self.shared.append(owner, kind, parts)
    }

    /// Blocks until the record at `position` and all earlier records have reached `level`.
    ///
    /// # Errors
    ///
    /// [`Error::Poisoned`] if the records can no longer reach `level`, in which case it is unknown
    /// whether they survive. [`Error::Invalid`] if `position` is at or beyond the end of the log.
    pub fn commit(&self, position: Position, level: Level) -> Result<()> {
        self.shared.commit(position, level)
    }

    /// Returns once everything appended before the call has reached `level`.
    pub fn barrier(&self, level: Level) -> Result<()> {
        self.shared.barrier(level)
    }

    /// Calls `callback` once the record at `position` has reached `level`, or with an error if it
    /// never will.
    ///
    /// Callbacks run one at a time on the log's thread. Pending callbacks run in position order,
    /// with ties in registration order, so an owner that registers in order is called in order.
    /// Callbacks must be quick, and may call into the log. Except on the log's thread, this method
    /// blocks while [`Options::callbacks_max`] callbacks are pending.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if `position` is at or beyond the end of the log. The callback is then
    /// dropped.
    pub fn on_level(
        &self,
        position: Position,
        level: Level,
        callback: impl FnOnce(Result<()>) + Send + 'static,
    ) -> Result<()> {
        self.on_level_deferred(position, level, callback)?;
        self.start_deferred();
        Ok(())
    }

    /// As [`Self::on_level`], but the commit may not start until [`Self::start_deferred`] is called.
    /// This lets several owners add their records to one sync.
    pub fn on_level_deferred(
        &self,
        position: Position,
        level: Level,
        callback: impl FnOnce(Result<()>) + Send + 'static,
    ) -> Result<()> {
        let callback: Callback = Box::new(callback);
        self.shared.add_callback(position, level, callback)
    }

    /// Starts to commit the records of all deferred callbacks.
    pub fn start_deferred(&self) {
        self.shared.callbacks_due.notify_one();
    }

    /// Returns the end of the log. The next record gets this position, unless it does not fit into
    /// the active segment. All records with a smaller position have been appended.
    pub fn end(&self) -> Position {
        self.shared.state.lock().end
    }

    /// Returns the first position that has not reached the durability level `level`.
    pub fn reached(&self, level: Level) -> Position {
        self.shared.state.lock().reached(level)
    }

    /// Reads and verifies the record at `position`. If the record is still buffered, it is written
    /// first.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the position is not in the log, or has been removed.
    /// [`Error::Corruption`] if the record is corrupt or no record starts there. [`Error::Io`] if
    /// the read fails. [`Error::Poisoned`] if the record could not be written.
    pub fn read(&self, position: Position) -> Result<Record> {
        self.shared.read(position)
    }

    /// Marks the records of `owner` before `position` as no longer needed. The release point never
    /// moves backwards. Released segments are removed later, in the background.
    pub fn release(&self, owner: Owner, position: Position) {
        self.shared.release(owner, position);
    }

    /// Releases all records that `owner` has appended so far.
    pub fn release_all(&self, owner: Owner) {
        self.shared.release_all(owner);
    }

    /// Writes or syncs the log as far as the first pending callback requires, and then runs all
    /// callbacks whose records have reached their level. Returns false if no callbacks were
    /// pending. This is the work of the `wal-callbacks` thread.
    pub fn drive(&self) -> bool {
        self.shared.drive()
    }

    /// Preallocates the next segment, syncs full segments if a sync was requested recently, and
    /// removes released segments. This is the work of the `wal-files` thread.
    ///
    /// # Errors
    ///
    /// [`Error::DiskFull`] or [`Error::Io`] if the next segment cannot be created, after the other
    /// work is done, or [`Error::Io`] if a removal failed. The next call retries both.
    /// [`Error::Poisoned`] if the log is poisoned.
    pub fn maintain(&self) -> Result<()> {
        self.shared.maintain()
    }

    /// Returns the log's statistics.
    pub fn status(&self) -> Status {
        self.shared.status()
    }

    /// Returns the directory of the log.
    pub fn dir(&self) -> &Path {
        &self.shared.dir
    }

    /// Makes everything durable, runs the pending callbacks, and writes a final marker which shows
    /// recovery that the last records were synced. Dropping the log without `close` does not sync,
    /// and fails the pending callbacks whose level has not been reached.
    pub fn close(mut self) -> Result<()> {
        let closed = self.shared.close();
        self.stop();
        closed
    }

    fn stop(&mut self) {
        self.shared.stop();
        for thread in self.threads.drain(..) {
            // A callback may drop the last handle to the log. This code then runs on the callback
            // thread, which cannot join itself and exits once the callback returns.
            if thread.thread().id() != std::thread::current().id() {
                // A panic has already been reported by the panic hook, and has poisoned the log.
                let _ = thread.join();
            }
        }
        self.shared.complete_remaining_callbacks();
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.stop();
    }
}
