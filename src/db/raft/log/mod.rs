//! The Raft log: all groups of a node share one WAL, so a single fdatasync commits all pending
//! writes.
//!
//! The Raft log is also the write-ahead log of the storage engines: after a restart, writes that an
//! engine had not flushed are replayed from it. The database's durability therefore rests on the
//! guarantees below.
//!
//! Used by openraft, through the traits in `storage.rs`; by the state machine
//! ([`GroupLog::durable`], [`GroupLog::set_generation`]); and by the node, which opens, monitors
//! and closes the log.
//!
//! # Guarantees
//!
//! * **Appended entries are readable immediately.** Their callback runs once they are durable, or
//!   with an error if they never will be. A group's callbacks run in write order. After a
//!   successful callback, all earlier entries, votes and truncations of the group are durable.
//! * **Votes, truncations, engine generations and group removals are durable when the call
//!   returns.** If a crash could undo a truncation, the log could contradict an engine that had
//!   flushed the replacement entries.
//! * **The commit index** is written in the same order, but without a sync. It never exceeds the
//!   end of the log.
//! * **Purge** removes a prefix of the log, and may extend beyond the last entry. Segments are
//!   freed only after the record of the purge is durable.
//! * **No gaps.** An append that would leave a gap is rejected. Opening a log with a missing,
//!   inconsistent or unreadable record fails with the file and offset.
//! * **Bounded memory**: about 30 bytes per record, plus the entries of the last ten seconds, up to
//!   [`LogOptions::cache_bytes`]. A read by openraft returns at most [`READ_BYTES_MAX`], unless a
//!   single entry is larger.
//!
//! # Life of an entry
//!
//! 1. `append` encodes the entries into records and appends them to the WAL under the group's lock.
//!    It adds the records to the `index`, caches the entries in the `tail`, and registers the
//!    callback. Nothing is on disk yet.
//! 2. The WAL's thread syncs once for all groups and runs the callbacks.
//! 3. Replication and the state machine read from the tail cache. Lagging readers read from the
//!    WAL, one record at a time.
//! 4. openraft purges the entry once a snapshot covers it, which writes a state record. When that
//!    record is durable, the group releases the records that it no longer needs.
//! 5. A segment is deleted when no group needs it.
//!
//! An idle group pins its oldest segment, and therefore all later ones. If the group has no
//! entries, its state record is rewritten into a newer segment (`renew_idle`). If it has entries,
//! the node makes it take a snapshot and purge (`retention`).
//!
//! # Why async tasks may call this module
//!
//! No runtime thread waits for an fdatasync here, because durability is reported through callbacks.
//! The remaining waits run in [`blocking`](super::blocking), so they delay only the calling task and
//! tasks that need the same group's lock:
//!
//! * `Wal::append` copies into an in-memory buffer. When the buffer is full
//!   ([`LogOptions::buffer_bytes_max`], 16 MiB), it writes to the page cache, which takes
//!   milliseconds. It also creates a segment if the preallocation thread has fallen behind, which
//!   takes 64 MiB of writes within one fdatasync. In both cases the disk is too slow, so
//!   backpressure on the groups is appropriate.
//! * `Wal::on_level` blocks while 65,536 callbacks are pending. A group has one callback per
//!   unsynced append, and openraft merges queued appends, so reaching the limit would take that
//!   many appends within one sync. The wait ends when that sync completes.
//! * A read that misses the tail cache reads from disk.
//!
//! # Failures
//!
//! | failure | result |
//! |---|---|
//! | write or sync error | every pending callback gets the error and every later write fails, but reads still work. The node must stop |
//! | no space for a new segment | the append, vote, truncation or purge fails with `StorageFull`; a multi-record append may leave some of its entries in the log without a callback, as a crash could |
//! | read error | only that read fails |
//! | a record is corrupt, missing or out of sequence | opening the log, or the read, fails with the file and offset |
//!
//! # Files
//!
//! | topic | module |
//! |---|---|
//! | record format | `record` |
//! | mapping from entries to records | `index` |
//! | recovery of a group from its records | `replay` |
//! | cache of recent entries | `tail` |
//! | when recent entries became durable | `flushes` |
//! | write path | `group` |
//! | which entries to purge for a size limit | `retention` |
//! | read path | `read` |
//! | offline access to a stopped node's log | `closed` |
//! | openraft's storage traits | `storage` |
//!
//! Lock order: `groups`, then one group's state, then the WAL's locks. Two groups are never locked
//! at the same time.

mod closed;
mod flushes;
pub(crate) mod group;
mod index;
mod read;
mod record;
mod replay;
mod retention;
mod storage;
mod tail;
#[cfg(test)]
pub(super) mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::{fmt, io};

use bytes::Bytes;
use kvstore_core::command::{Change, decode_proposal};
use kvstore_storage::util::fs::FileSystem;
use kvstore_storage::wal::{self, Background, Level, Owner, Position, RecordRef, Wal};
use openraft::EntryPayload;
use parking_lot::RwLock;

pub(in crate::raft) use self::closed::ClosedGroup;
pub use self::closed::ClosedLog;
pub use self::group::GroupLog;
use self::group::{Group, GroupState};
pub use self::read::READ_BYTES_MAX;
use self::record::{Record, decode, is_known};
use self::replay::Replay;
use super::types::{Entry, GroupId};
use crate::injected_bugs::{self, Bug};

/// Settings of a log.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// Size of a WAL segment in bytes.
    pub segment_bytes: u32,
    /// Maximum size of the write buffer in bytes.
    pub buffer_bytes_max: usize,
    /// Maximum size of the entry cache in bytes, across all groups.
    pub cache_bytes: usize,
    /// Selects whether background work runs on the WAL's threads, or in calls to
    /// [`LogStore::drive`] and [`LogStore::maintain`].
    pub background: Background,
    /// A random seed that must differ each time the log is opened: see [`wal::Options::salt_seed`].
    pub salt_seed: u64,
}

impl LogOptions {
    /// Returns the defaults: 64 MiB segments, a 16 MiB write buffer, a 64 MiB entry cache, and
    /// background threads.
    pub const fn new(salt_seed: u64) -> Self {
        let wal::Options { segment_bytes, buffer_bytes_max, background, .. } =
            wal::Options::new(salt_seed);
        Self { segment_bytes, buffer_bytes_max, cache_bytes: 64 << 20, background, salt_seed }
    }

    const fn wal(&self) -> wal::Options {
        wal::Options {
            segment_bytes: self.segment_bytes,
            buffer_bytes_max: self.buffer_bytes_max,
            background: self.background,
            ..wal::Options::new(self.salt_seed)
        }
    }
}

/// The Raft logs of all groups on a node, stored in one shared WAL.
#[derive(Debug)]
pub struct LogStore {
    shared: Arc<Shared>,
}

struct Shared {
    wal: Wal,
    options: LogOptions,
    groups: RwLock<BTreeMap<GroupId, Arc<Group>>>,
    /// Total size of all groups' tail caches in bytes.
    cached_bytes: AtomicUsize,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("dir", &self.wal.dir()).finish_non_exhaustive()
    }
}

/// The state of the log, for operators.
#[derive(Debug, Clone)]
pub struct LogStatus {
    /// Size of the cached entries in bytes.
    pub cached_bytes: usize,
    /// Groups with records in the log.
    pub groups: Vec<GroupLogStatus>,
    /// The state of the WAL: size on disk, counters, and the error if it is rejecting writes.
    pub wal: wal::Status,
}

/// The state of one group's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupLogStatus {
    /// The group.
    pub group: GroupId,
    /// Index of the first entry. For an empty log, the index of the next entry to be appended.
    pub first: u64,
    /// Index of the next entry.
    pub end: u64,
    /// Total size in bytes of the WAL records that hold the group's unpurged entries.
    pub bytes: u64,
    /// Number of segments created since the oldest record that the group still needs.
    pub segments_held: u32,
}

impl LogStore {
    /// Opens the log in `dir`, or creates an empty one. Blocks while it replays the entire log.
    ///
    /// # Errors
    ///
    /// I/O errors keep the operating system's error kind. `WouldBlock` if another process has the
    /// log open; `InvalidData` for corruption, with the file and offset; `InvalidInput` if a newer
    /// release wrote the log.
    pub fn open(fs: Arc<dyn FileSystem>, dir: PathBuf, options: LogOptions) -> io::Result<Self> {
        // Install the hook for blocking disk I/O here, because every node opens its log before any
        // task reads or writes storage.
        super::blocking::install_storage_scheduler();

        let mut replays = BTreeMap::<GroupId, Replay>::new();
        let visit = |record: RecordRef<'_>| replay(&dir, &mut replays, record, |_, _| ());
        let (wal, _) = Wal::open(fs, dir.clone(), options.wal(), visit).map_err(io_error)?;

        let mut groups = BTreeMap::new();
        for (id, mut replay) in replays {
            let at = replay.last.unwrap_or_default();
            let index = replay.finish().map_err(|detail| corruption_error(&dir, at, id, &detail));
            let index = index.map_err(io_error)?;
            let Replay { hard, state_at, last, .. } = replay;
            let state = GroupState { hard, index, state_at, last, ..GroupState::default() };

            match state.needed() {
                Some(needed) => wal.release(Owner(id.0.into()), needed),
                None => wal.release_all(Owner(id.0.into())),
            }
            groups.insert(id, Group::new(id, state));
        }

        let groups = RwLock::new(groups);
        let cached_bytes = AtomicUsize::new(0);
        Ok(Self { shared: Arc::new(Shared { wal, options, groups, cached_bytes }) })
    }

    /// Returns the groups with records in the log.
    pub fn groups(&self) -> Vec<GroupId> {
        let groups = self.shared.groups.read();
        let found = groups.values().filter(|group| group.lock().needed().is_some());
        found.map(|group| group.id).collect()
    }

    /// Returns the log of `group`, creating an empty one if necessary.
    pub fn group(&self, group: GroupId) -> GroupLog {
        let mut groups = self.shared.groups.write();
        let fresh = || Group::new(group, GroupState::default());
        let group = Arc::clone(groups.entry(group).or_insert_with(fresh));
        GroupLog { shared: Arc::clone(&self.shared), group }
    }

    /// Returns true if the log of any shard contains a command that may have written data. Clock
    /// ticks, change log maintenance and consistency checks do not count, because a node proposes
    /// them without any client request. An unreadable entry counts as a write. Purged entries are
    /// not considered, because their effects are already in the engines.
    pub fn has_commands(&self) -> bool {
        let is_write = |entry: io::Result<Entry>| {
            let Ok(entry) = entry else { return true };
            let EntryPayload::Normal(proposal) = entry.payload else { return false };
            let Ok((_, commands)) = decode_proposal(&proposal) else { return true };
            commands.iter().any(|command| {
                !matches!(command.change, Change::Tick | Change::History(_) | Change::Check { .. })
            })
        };

        self.groups().into_iter().filter(|group| *group != GroupId::META).any(|group| {
            let log = self.group(group);
            let first = log.group.lock().index.range().start;
            log.entries(first).any(is_write)
        })
    }

    /// Blocks until all writes are durable.
    ///
    /// # Errors
    ///
    /// Disk errors, which are permanent.
    pub fn sync(&self) -> io::Result<()> {
        self.shared.wal.barrier(Level::Sync).map_err(io_error)
    }

    /// Durably removes a group from the log, after its replica was removed from this node. Existing
    /// handles reject further writes. A new replica of the group may later start with an empty log.
    pub async fn forget(&self, group: GroupId) -> io::Result<()> {
        let log = self.group(group);
        log.forget().await?;
        self.shared.groups.write().retain(|_, found| !Arc::ptr_eq(found, &log.group));
        Ok(())
    }

    /// Returns the Raft group that keeps the oldest WAL segment from being deleted. That group
    /// should take a snapshot and purge its log. Returns `None` if the WAL is no larger than
    /// `bytes_max`, or if a purge could not free a segment.
    pub fn laggard(&self, bytes_max: u64) -> Option<GroupId> {
        let wal = self.shared.wal.status();
        if wal.disk_bytes <= bytes_max {
            return None;
        }

        let groups = self.shared.groups.read();
        let oldest = groups.values().filter_map(|group| {
            let oldest = group.lock().index.oldest()?;
            (oldest.segment() < wal.end.segment()).then_some((oldest, group.id))
        });
        Some(oldest.min()?.1)
    }

    /// Evicts old entries from the tail caches. Called about once a second.
    pub fn trim(&self) {
        for group in self.shared.groups.read().values() {
            let mut state = group.lock();
            state.tail.tick();
            self.shared.count_tail(group, &state);
        }
    }

    /// Returns the log's current statistics.
    pub fn status(&self) -> LogStatus {
        let wal = self.shared.wal.status();
        let status = |group: &Arc<Group>| {
            let state = group.lock();
            Some(GroupLogStatus {
                group: group.id,
                first: state.index.first(),
                end: state.index.end(),
                bytes: state.index.bytes(),
                segments_held: wal.end.segment().saturating_sub(state.needed()?.segment()),
            })
        };

        let groups = self.shared.groups.read().values().filter_map(status).collect();
        let cached_bytes = self.shared.cached_bytes.load(std::sync::atomic::Ordering::Relaxed);
        LogStatus { cached_bytes, groups, wal }
    }

    /// Returns the error that is making the log reject writes, if any.
    pub fn failure(&self) -> Option<String> {
        self.shared.wal.status().poison.map(|poison| poison.to_string())
    }

    /// Performs any pending sync and runs its callbacks. Returns true if there were callbacks. With
    /// [`Background::Caller`] there are no background threads, so the log's owner must call this.
    pub fn drive(&self) -> bool {
        self.shared.wal.drive()
    }

    /// Preallocates WAL segments and deletes unused segments. With [`Background::Caller`] there are
    /// no background threads, so the log's owner must call this function.
    pub fn maintain(&self) -> io::Result<()> {
        self.shared.wal.maintain().map_err(io_error)
    }

    /// Syncs all writes. If this is the last handle, it also marks the end of the log, so that the
    /// next open can detect a corrupt tail, and unlocks the directory.
    pub fn close(self) -> io::Result<()> {
        match Arc::try_unwrap(self.shared) {
            Ok(shared) => shared.wal.close(),
            Err(shared) => shared.wal.barrier(Level::Sync),
        }
        .map_err(io_error)
    }
}

/// Returns the WAL durability level that a record must reach before Raft treats it as persisted.
fn durable_level() -> Level {
    if injected_bugs::is(Bug::SkippedSync) { Level::Buffered } else { Level::Sync }
}

/// Decodes a record of the log in `dir`, passes it to `inspect`, and replays it.
fn replay(
    dir: &Path,
    groups: &mut BTreeMap<GroupId, Replay>,
    record: RecordRef<'_>,
    inspect: impl FnOnce(GroupId, &Record),
) -> wal::Result<()> {
    let RecordRef { position, owner, kind, body } = record;
    if !is_known(kind) {
        let file = position.file_in(dir);
        let offset = position.offset();
        return Err(wal::Error::Invalid(format!(
            "{} has a record of kind {} at offset {offset}, which this release does not support: a newer release wrote it",
            file.display(),
            kind.0
        )));
    }

    let Ok(id) = u32::try_from(owner.0).map(GroupId) else {
        let detail = format!(
            "a log record belongs to Raft group {}, which is not a valid group id",
            owner.0
        );
        return Err(wal::Error::Corruption {
            file: position.file_in(dir),
            offset: position.offset(),
            detail,
        });
    };

    let taken = decode(kind, &Bytes::copy_from_slice(body))
        .inspect(|record| inspect(id, record))
        .and_then(|record| groups.entry(id).or_default().take(position, record, body.len() as u64));
    taken.map_err(|detail| corruption_error(dir, position, id, &detail))
}

/// Builds the error for a corrupt record of `group` at `position`.
fn corruption_error(dir: &Path, position: Position, group: GroupId, detail: &str) -> wal::Error {
    wal::Error::Corruption {
        file: position.file_in(dir),
        offset: position.offset(),
        detail: format!("{group}: {detail}"),
    }
}

/// Converts a WAL error to the `io::Error` that openraft expects, keeping it as the source.
fn io_error(error: wal::Error) -> io::Error {
    let kind = match &error {
        wal::Error::Corruption { .. } => io::ErrorKind::InvalidData,
        wal::Error::Io { source, .. } => source.kind(),
        // The WAL rejects all writes after its first error, even if that was a full disk.
        wal::Error::Poisoned { .. } => io::ErrorKind::Other,
        wal::Error::DiskFull { .. } => io::ErrorKind::StorageFull,
        wal::Error::Invalid(_) => io::ErrorKind::InvalidInput,
        wal::Error::Locked { .. } => io::ErrorKind::WouldBlock,
    };
    io::Error::new(kind, error)
}
