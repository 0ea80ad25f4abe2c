//! The Raft log: all groups of a node in one wal, with one fdatasync for all waiting writes.
//!
//! The Raft log is the write-ahead log of the engines. A restart replays writes from here that an
//! engine has not flushed. So the promises of this file are those of the database.
//!
//! Callers: openraft, through the traits in `storage.rs`; the state machine ([`GroupLog::durable`],
//! [`GroupLog::set_generation`]); the node, which opens, watches and closes.
//!
//! # Promises
//!
//! * **Appended entries can be read at once.** Their callback is called once they are on stable
//!   storage, or with the error if they never will be. Callbacks of a group are called in the order
//!   of its writes. After a successful one, every earlier entry, vote and truncation of the group
//!   is durable.
//! * **Votes, truncations, the generation of the engine and the removal of a group are durable when
//!   the call returns.** A truncation that a crash could undo would contradict an engine that has
//!   flushed the new entries.
//! * **The committed index** is written without a sync, in the same order. It never claims more
//!   than the log has.
//! * **Purge** removes earlier entries, and may go beyond the last one. It frees the segments once
//!   a record of the purge is on stable storage.
//! * **No hole.** An append that would leave a hole is refused. Opening also refuses a log with a
//!   missing, contradicting or unreadable record, and names file and offset.
//! * **Bounded memory**: some 30 bytes for each record, and the entries of the last ten seconds, up
//!   to [`LogOptions::cache_bytes`]. Reads of openraft return at most [`READ_BYTES_MAX`] at once,
//!   except for a single larger entry.
//!
//! # Life of an entry
//!
//! 1. `append` encodes the entries into records, and appends these to the wal under the group's
//!    lock. It notes in the `index` which record has which entry, keeps the entries in the `tail`,
//!    and registers the callback. Nothing is on disk yet.
//! 2. The wal's thread syncs for all groups at once and calls back.
//! 3. Followers and the state machine read from the tail. Readers that lag read from the wal,
//!    record by record.
//! 4. openraft purges the entry when a snapshot covers it. A state record notes the purge. Once
//!    that is durable, the group releases the records before it.
//! 5. A segment is removed when no group needs it.
//!
//! An idle group keeps its oldest segment, and with it all later ones. If it has no entries, its
//! state is written again into a newer segment (`renew_idle`). If it has entries,
//! [`LogStore::laggard`] names it, and the node makes it take a snapshot and purge.
//!
//! # Why an async task may call this
//!
//! No thread of the runtime waits here for an fdatasync: callbacks tell when writes are durable.
//! Some short waits remain:
//!
//! * `Wal::append` copies into a buffer in memory. When that buffer is full
//!   ([`LogOptions::buffer_bytes_max`], 16 MiB), it writes to the page cache, which takes
//!   milliseconds. It also makes a segment if the thread that makes them ahead has fallen behind.
//!   That takes 64 MiB of writes within one fdatasync. Both mean that the disk is too slow, and
//!   then the groups should wait.
//! * `Wal::on_level` waits while 65,536 callbacks wait. A group has one for each unsynced append,
//!   and openraft joins queued appends. It would take that many appends within one sync, and the
//!   end of that sync ends the wait.
//! * A read that misses the tail reads the disk, under [`blocking`](super::blocking).
//!
//! # Failures
//!
//! | what fails | what happens |
//! |---|---|
//! | write or sync | every callback that waits gets the error, every later write fails; reads go on. The node is to stop |
//! | no room for a segment | the append, vote, truncation or purge fails with `StorageFull`; an append of several records may have left some of its entries, without a callback, as a crash could |
//! | a read | that read fails |
//! | a record is damaged, missing or does not follow | opening, or the read, is refused with file and offset |
//!
//! # Files
//!
//! | what | where |
//! |---|---|
//! | bytes of the records | `record` |
//! | which record has which entry | `index` |
//! | a group rebuilt from its records | `replay` |
//! | the newest entries in memory | `tail` |
//! | when the newest entries were on disk | `flushes` |
//! | writing | `group` |
//! | reading | `read` |
//! | the log of a node that does not run | `closed` |
//! | openraft's traits | `storage` |
//!
//! Lock order: `groups`, then the state of one group, then the wal's. No two groups are locked at
//! once.

mod closed;
mod flushes;
mod group;
mod index;
mod read;
mod record;
mod replay;
mod storage;
mod tail;
#[cfg(test)]
pub(super) mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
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
use crate::command::Change;
use crate::injected_bugs::{self, Bug};
use crate::util::fs::FileSystem;
use crate::wal::{self, Background, Level, Owner, Position, RecordRef, Wal};

/// Settings of a log.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// Size of a segment of the wal, in bytes.
    pub segment_bytes: u32,
    /// Most bytes that wait to be written.
    pub buffer_bytes_max: usize,
    /// Most bytes of entries in memory, of all groups together.
    pub cache_bytes: usize,
    /// The threads that sync: those of the wal, or the caller of [`LogStore::drive`] and
    /// [`LogStore::maintain`].
    pub background: Background,
    /// Random, and different at each opening: see [`wal::Options::salt_seed`].
    pub salt_seed: u64,
}

impl LogOptions {
    /// Returns the defaults: segments of 64 MiB, a buffer of 16 MiB, 64 MiB of entries, own
    /// threads.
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

/// The log of all groups of a node. See the [module](self).
#[derive(Debug)]
pub struct LogStore {
    shared: Arc<Shared>,
}

struct Shared {
    wal: Wal,
    options: LogOptions,
    groups: RwLock<BTreeMap<GroupId, Arc<Group>>>,
    /// Bytes of the tails of all groups.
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
    /// Bytes of entries in memory.
    pub cached_bytes: usize,
    /// Groups with records in the log.
    pub groups: Vec<GroupLogStatus>,
    /// The state of the wal: bytes on disk, counters, and the reason if it refuses writes.
    pub wal: wal::Status,
}

/// The state of one group's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupLogStatus {
    /// The group.
    pub group: GroupId,
    /// Index of the first entry, or of the next if there is none.
    pub first: u64,
    /// Index of the next entry.
    pub end: u64,
    /// Bytes of the records with entries that were not purged.
    pub bytes: u64,
    /// Number of segments begun since the oldest record that the group needs.
    pub segments_held: u32,
}

impl LogStore {
    /// Opens the log in `dir`, or makes an empty one. Reads all of it once. Blocks.
    ///
    /// # Errors
    ///
    /// Errors of files, with the system's kind; `WouldBlock` when another process has the log;
    /// `InvalidData` for damage, with file and offset; `InvalidInput` for a log of a later version.
    pub fn open(fs: Arc<dyn FileSystem>, dir: PathBuf, options: LogOptions) -> io::Result<Self> {
        let mut replays = BTreeMap::<GroupId, Replay>::new();
        let visit = |record: RecordRef<'_>| replay(&dir, &mut replays, record, |_, _| ());
        let (wal, _) = Wal::open(fs, dir.clone(), options.wal(), visit).map_err(io_error)?;
        let mut groups = BTreeMap::new();
        for (id, mut replay) in replays {
            let at = replay.last.unwrap_or_default();
            let index = replay.finish().map_err(|detail| damage(&dir, at, id, &detail));
            let index = index.map_err(io_error)?;
            let Replay { hard, state_at, last, .. } = replay;
            let state = GroupState { hard, index, state_at, last, ..GroupState::default() };
            match state.needed() {
                Some(needed) => wal.release(Owner(id.0.into()), needed),
                None => wal.release_all(Owner(id.0.into())),
            }
            groups.insert(id, Group::new(id, state));
        }
        let (groups, cached_bytes) = (RwLock::new(groups), AtomicUsize::new(0));
        Ok(Self { shared: Arc::new(Shared { wal, options, groups, cached_bytes }) })
    }

    /// Returns the groups with records in the log.
    pub fn groups(&self) -> Vec<GroupId> {
        let groups = self.shared.groups.read();
        let found = groups.values().filter(|group| group.state.lock().needed().is_some());
        found.map(|group| group.id).collect()
    }

    /// Returns the log of `group`, which is pristine if there was none.
    pub fn group(&self, group: GroupId) -> GroupLog {
        let mut groups = self.shared.groups.write();
        let fresh = || Group::new(group, GroupState::default());
        let group = Arc::clone(groups.entry(group).or_insert_with(fresh));
        GroupLog { shared: Arc::clone(&self.shared), group }
    }

    /// True if the log of any shard contains a command that may have written data. A node proposes
    /// clock ticks, change log maintenance and consistency checks by itself, so those do not count.
    /// An entry that cannot be read counts as a write. Purged entries are in the engines.
    pub fn has_commands(&self) -> bool {
        let is_write = |entry: io::Result<Entry>| {
            let Ok(entry) = entry else { return true };
            let EntryPayload::Normal(proposal) = entry.payload else { return false };
            let Ok((_, commands)) = proposal.decode() else { return true };
            commands.iter().any(|command| {
                !matches!(command.change, Change::Tick | Change::History(_) | Change::Check { .. })
            })
        };
        self.groups().into_iter().filter(|group| *group != GroupId::META).any(|group| {
            let log = self.group(group);
            let first = log.group.state.lock().index.range().start;
            log.entries(first).any(is_write)
        })
    }

    /// Makes all writes durable. Blocks.
    ///
    /// # Errors
    ///
    /// Those of the disk. They are final.
    pub fn sync(&self) -> io::Result<()> {
        self.shared.wal.barrier(Level::Sync).map_err(io_error)
    }

    /// Removes a group from the log, durably, because its replica was removed from this node.
    /// Existing handles refuse to write. The group may begin anew with another replica.
    pub async fn forget(&self, group: GroupId) -> io::Result<()> {
        let log = self.group(group);
        log.forget().await?;
        self.shared.groups.write().retain(|_, found| !Arc::ptr_eq(found, &log.group));
        Ok(())
    }

    /// Returns the group that holds back the removal of most segments, if the log is larger than
    /// `bytes_max` and a removal would help. That group should take a snapshot and purge.
    pub fn laggard(&self, bytes_max: u64) -> Option<GroupId> {
        let wal = self.shared.wal.status();
        if wal.disk_bytes <= bytes_max {
            return None;
        }
        let groups = self.shared.groups.read();
        let oldest = groups.values().filter_map(|group| {
            let oldest = group.state.lock().index.oldest()?;
            (oldest.segment() < wal.end.segment()).then_some((oldest, group.id))
        });
        Some(oldest.min()?.1)
    }

    /// Drops entries in memory that came some calls ago. Called about once a second.
    pub fn trim(&self) {
        for group in self.shared.groups.read().values() {
            let mut state = group.state.lock();
            state.tail.look();
            self.shared.count_tail(group, &state);
        }
    }

    /// Returns the present figures of the log.
    pub fn status(&self) -> LogStatus {
        let wal = self.shared.wal.status();
        let status = |group: &Arc<Group>| {
            let state = group.state.lock();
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

    /// Returns the reason why the log refuses writes.
    pub fn failure(&self) -> Option<String> {
        self.shared.wal.status().poison.map(|poison| poison.to_string())
    }

    /// Syncs if a caller waits for it, and calls the callbacks. True if there were any. With
    /// [`Background::Caller`] the owner must call this.
    pub fn drive(&self) -> bool {
        self.shared.wal.drive()
    }

    /// Makes segments ahead and removes those without use. With [`Background::Caller`] the owner
    /// must call this.
    pub fn maintain(&self) -> io::Result<()> {
        self.shared.wal.maintain().map_err(io_error)
    }

    /// Makes everything durable. The last handle also marks the end of the log, so that the next
    /// opening finds damage to it. It then frees the directory.
    pub fn close(self) -> io::Result<()> {
        match Arc::try_unwrap(self.shared) {
            Ok(shared) => shared.wal.close(),
            Err(shared) => shared.wal.barrier(Level::Sync),
        }
        .map_err(io_error)
    }
}

/// The level that this log calls durable.
fn durable_level() -> Level {
    if injected_bugs::is(Bug::SkippedSync) { Level::Buffered } else { Level::Sync }
}

/// Replays a record of the log in `dir`, after `look` has seen it.
fn replay(
    dir: &Path,
    groups: &mut BTreeMap<GroupId, Replay>,
    record: RecordRef<'_>,
    look: impl FnOnce(GroupId, &Record),
) -> wal::Result<()> {
    let RecordRef { position, owner, kind, body } = record;
    if !is_known(kind) {
        let (file, offset) = (position.file_in(dir), position.offset());
        return Err(wal::Error::Invalid(format!(
            "{} has a record of kind {} at offset {offset}, which this program does not know: a later version wrote it",
            file.display(),
            kind.0
        )));
    }
    let Ok(id) = u32::try_from(owner.0).map(GroupId) else {
        let detail = format!("a record of owner {}, which is no group", owner.0);
        return Err(wal::Error::Corruption {
            file: position.file_in(dir),
            offset: position.offset(),
            detail,
        });
    };
    let taken = decode(kind, &Bytes::copy_from_slice(body))
        .inspect(|record| look(id, record))
        .and_then(|record| groups.entry(id).or_default().take(position, record, body.len() as u64));
    taken.map_err(|detail| damage(dir, position, id, &detail))
}

/// The error for a damaged record of `group` at `position`.
fn damage(dir: &Path, position: Position, group: GroupId, detail: &str) -> wal::Error {
    wal::Error::Corruption {
        file: position.file_in(dir),
        offset: position.offset(),
        detail: format!("{group}: {detail}"),
    }
}

/// Converts an error for openraft, and keeps its source.
fn io_error(error: wal::Error) -> io::Error {
    let kind = match &error {
        wal::Error::Corruption { .. } => io::ErrorKind::InvalidData,
        wal::Error::Io { source, .. } => source.kind(),
        // After the first error, even a full disk, nothing more is written.
        wal::Error::Poisoned { .. } => io::ErrorKind::Other,
        wal::Error::DiskFull { .. } => io::ErrorKind::StorageFull,
        wal::Error::Invalid(_) => io::ErrorKind::InvalidInput,
        wal::Error::Locked { .. } => io::ErrorKind::WouldBlock,
    };
    io::Error::new(kind, error)
}
