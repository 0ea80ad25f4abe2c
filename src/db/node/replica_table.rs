//! The durable table of this node's replicas, with tombstones for erased replicas.
//!
//! A voter that has lost its Raft state must not vote again under the same replica id. With an
//! empty log it could help an outdated candidate win an election, and committed entries would be
//! lost. The node therefore records a replica before creating any part of it, and writes a
//! tombstone before erasing any part of it. It never again creates a replica of that group with the
//! same or a smaller id. Ids only increase, so one tombstone per group is enough.
//!
//! A generation of shards never returns after a switch or a cancellation. Two numbers therefore replace
//! the tombstones of all such generations, and the table does not grow with each resharding.
//!
//! A wiped data directory has no tombstones. However, the node receives a new meta group replica
//! when it rejoins, and that replica's id is larger than all of the node's earlier replica ids. All
//! smaller ids therefore count as erased too.
//!
//! | Durable step | After a crash |
//! |---|---|
//! | [`ReplicaTable::hold`] | the replica is opened, empty if nothing was created yet |
//! | its log and engine exist | the replica is opened |
//! | [`ReplicaTable::erase`] | the replica is not opened, and its remaining files are removed at startup |
//! | [`ReplicaTable::lose`] | the replica is not opened, because its log is lost. It is erased once the cluster has agreed to replace it |
//!
//! # On-disk format
//!
//! `replicas.json` (`util/fs/sealed`) is an object with `magic` (`kvstore-replicas`) and `version`;
//! `held`, `erased` and `lost`, which map group ids to replica ids; and `since`, the id of the
//! first replica of the meta group. `lost` is absent in version 1. A table with `lost` has version
//! 2, because older releases would otherwise open a lost replica. A table with `generations`
//! ([`RetiredGenerations`]) has version 3.
//!
//! Used by `node/replicas.rs`, `node/corruption.rs` and `node/takeover.rs`.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvstore_core::types::ShardId;
use kvstore_storage::util::fs::{FileSystem, inspect_sealed, read_sealed, write_sealed};
use serde::{Deserialize, Serialize};

use crate::injected_bugs::{self, Bug};
use crate::raft::types::{GroupId, ReplicaId};

/// The table's file in the data directory.
pub const FILE: &str = "replicas.json";
const MAGIC: &str = "kvstore-replicas";
const VERSION: u32 = 1;

/// The file format version that is written if the table lists replicas that have lost their logs.
const VERSION_LOST: u32 = 2;

/// The file format version that is written once whole generations count as erased.
const VERSION_GENERATIONS: u32 = 3;

/// Maximum file size. Each group needs a few dozen bytes.
const FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    magic: String,
    version: u32,
    held: BTreeMap<u32, ReplicaId>,
    erased: BTreeMap<u32, ReplicaId>,
    #[serde(default)]
    since: ReplicaId,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    lost: BTreeMap<u32, ReplicaId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    generations: Option<RetiredGenerations>,
}

/// All generations up to `last` are retired or cancelled, except possibly `current`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct RetiredGenerations {
    current: u32,
    last: u32,
}

impl RetiredGenerations {
    fn contains(self, group: GroupId) -> bool {
        let generation = ShardId(group.0).generation();
        group != GroupId::META && generation <= self.last && generation != self.current
    }
}

impl Record {
    /// Parses the contents of the replica table's file. An error describes the corruption.
    fn read(text: &[u8]) -> Result<Self, String> {
        let record: Self = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        if record.magic == MAGIC && (VERSION..=VERSION_GENERATIONS).contains(&record.version) {
            return Ok(record);
        }
        let version = record.version;
        Err(format!(
            "unsupported format version {version}; this release reads versions {VERSION} to {VERSION_GENERATIONS}"
        ))
    }
}

fn damaged(path: &Path, detail: &dyn std::fmt::Display) -> io::Error {
    let what = format!("{} is corrupt: {detail}", path.display());
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Adds the file's path to a read error that indicates corruption.
fn read_error(path: &Path, error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::InvalidData { damaged(path, &error) } else { error }
}

/// Returns the replicas in the table in `directory`, by group, without modifying any file. Returns
/// `None` if there is no replica of the meta group, which means that the node was never a member
/// and none of its data belongs to a cluster.
///
/// # Errors
///
/// `InvalidData` with the file's path for a corrupt table; otherwise I/O errors.
pub fn held(
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
) -> io::Result<Option<BTreeMap<GroupId, ReplicaId>>> {
    let path = directory.join(FILE);
    let text =
        inspect_sealed(&*fs, &path, FILE_BYTES_MAX).map_err(|error| read_error(&path, error))?;
    let Some(text) = text else { return Ok(None) };
    let record = Record::read(&text).map_err(|detail| damaged(&path, &detail))?;
    let held: BTreeMap<_, _> = record.held.into_iter().map(|(id, it)| (GroupId(id), it)).collect();
    Ok(held.contains_key(&GroupId::META).then_some(held))
}

/// The durable record of which replicas this node has, has erased or has lost.
pub(super) struct ReplicaTable {
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
    record: Record,
}

impl ReplicaTable {
    /// Reads the table in `directory`. The table is empty if there is no file.
    ///
    /// # Errors
    ///
    /// `InvalidData` with the file's path for a corrupt table; otherwise I/O errors.
    pub(super) fn open(fs: Arc<dyn FileSystem>, directory: PathBuf) -> io::Result<Self> {
        let path = directory.join(FILE);
        let read = read_sealed(&*fs, &directory, FILE, FILE_BYTES_MAX);
        let record = match read.map_err(|error| read_error(&path, error))? {
            None => Record { magic: MAGIC.to_owned(), version: VERSION, ..Record::default() },
            Some(text) => Record::read(&text).map_err(|detail| damaged(&path, &detail))?,
        };
        Ok(Self { fs, directory, record })
    }

    /// The replicas of this node, by group.
    pub(super) fn held(&self) -> BTreeMap<GroupId, ReplicaId> {
        self.record.held.iter().map(|(group, replica)| (GroupId(*group), *replica)).collect()
    }

    /// The replica of `group` on this node.
    pub(super) fn replica(&self, group: GroupId) -> Option<ReplicaId> {
        self.record.held.get(&group.0).copied()
    }

    /// Returns true if the table records `replica` as erased, or if the replica's id was assigned
    /// before this data directory joined the cluster.
    pub(super) fn was_erased(&self, group: GroupId, replica: ReplicaId) -> bool {
        if injected_bugs::is(Bug::NoTombstone) {
            return false;
        }
        replica < self.record.since
            || self.record.generations.is_some_and(|retired| retired.contains(group))
            || self.record.erased.get(&group.0).is_some_and(|last| replica <= *last)
    }

    /// Durably records that `replica` of `group` is on this node. The group must have no other
    /// local replica, and `replica` must not have been erased.
    ///
    /// # Errors
    ///
    /// I/O errors, which leave the table unchanged.
    pub(super) fn hold(&mut self, group: GroupId, replica: ReplicaId) -> io::Result<()> {
        assert!(!self.was_erased(group, replica), "{group}: replica {replica} was erased");
        assert!(
            self.replica(group).is_none_or(|held| held == replica),
            "this node already has a different replica of {group}"
        );
        let mut record = self.record.clone();
        if group == GroupId::META && !record.erased.contains_key(&group.0) {
            record.since = replica;
        }
        record.held.insert(group.0, replica);
        self.store(record)
    }

    /// True if the replica of `group` on this node has lost its log, and must not run.
    pub(super) fn is_lost(&self, group: GroupId) -> bool {
        self.record.lost.contains_key(&group.0)
    }

    /// Durably records that the replicas of `groups` have lost their logs. They must never run
    /// again.
    ///
    /// # Errors
    ///
    /// I/O errors, which leave the table unchanged.
    pub(super) fn lose(&mut self, groups: impl IntoIterator<Item = GroupId>) -> io::Result<()> {
        let mut record = self.record.clone();
        for group in groups {
            if let Some(replica) = record.held.get(&group.0) {
                record.lost.insert(group.0, *replica);
            }
        }
        self.store(record)
    }

    /// Durably replaces the local replica of `group` with `replica`, and tombstones the old
    /// replica.
    ///
    /// # Errors
    ///
    /// I/O errors, which leave the table unchanged.
    pub(super) fn exchange(&mut self, group: GroupId, replica: ReplicaId) -> io::Result<()> {
        let mut record = self.record.clone();
        if let Some(old) = record.held.insert(group.0, replica) {
            record.erased.insert(group.0, old);
        }
        record.lost.remove(&group.0);
        self.store(record)
    }

    /// Durably records the local replica of `group` as erased, so that its id is never used again.
    ///
    /// # Errors
    ///
    /// I/O errors, after which the replica is still recorded as present.
    pub(super) fn erase(&mut self, group: GroupId) -> io::Result<()> {
        let mut record = self.record.clone();
        if let Some(replica) = record.held.remove(&group.0) {
            record.erased.insert(group.0, replica);
            record.lost.remove(&group.0);
        }
        self.store(record)
    }

    /// Durably records that no replica of an earlier or cancelled generation may be created again.
    /// `current` and `next` are the generations of a cluster state that was confirmed after the last
    /// call of [`Self::hold`].
    ///
    /// # Errors
    ///
    /// I/O errors, which leave the table unchanged.
    pub(super) fn retire_generations(&mut self, current: u32, next: Option<u32>) -> io::Result<()> {
        let known = self.record.generations.unwrap_or_default();
        let shards = self.record.held.keys().filter(|id| **id != GroupId::META.0);
        let held = shards.map(|id| ShardId(*id).generation()).filter(|it| Some(*it) != next);
        let last = held.fold(current.max(known.last), u32::max);

        let mut record = self.record.clone();
        let current = current.max(known.current);
        record.generations = (last > 0).then_some(RetiredGenerations { current, last });
        self.store(record)
    }

    fn store(&mut self, mut record: Record) -> io::Result<()> {
        record.version = if record.lost.is_empty() { VERSION } else { VERSION_LOST };
        if let Some(retired) = record.generations {
            record.version = VERSION_GENERATIONS;
            record.erased.retain(|group, _| !retired.contains(GroupId(*group)));
        }

        if record != self.record {
            let text = serde_json::to_vec(&record)?;
            write_sealed(&*self.fs, &self.directory, FILE, text)?;
            self.record = record;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kvstore_storage::util::fs::sim::SimFileSystem;

    use super::*;

    fn open(fs: &SimFileSystem) -> io::Result<ReplicaTable> {
        ReplicaTable::open(Arc::new(fs.clone()), "/table".into())
    }

    fn world() -> SimFileSystem {
        let fs = SimFileSystem::new(7);
        fs.create_dir_all("/table".as_ref()).expect("a directory");
        fs
    }

    #[test]
    fn held_and_erased_replicas_survive_a_power_cut() {
        let fs = world();
        let (first, second) = (GroupId(3), GroupId(u32::MAX));
        let mut table = open(&fs).expect("table opens");
        table.hold(first, 12).expect("write succeeds");
        table.hold(second, 1).expect("write succeeds");
        let fs = fs.restart(1);
        let mut table = open(&fs).expect("table reopens");
        assert_eq!(table.held(), BTreeMap::from([(first, 12), (second, 1)]));
        table.erase(first).expect("write succeeds");
        let fs = fs.restart(2);
        let mut table = open(&fs).expect("table reopens");
        assert_eq!(table.held(), BTreeMap::from([(second, 1)]));
        assert!(table.was_erased(first, 12) && table.was_erased(first, 7));
        assert!(!table.was_erased(first, 13) && !table.was_erased(second, 1));
        table.hold(first, 13).expect("a higher id is allowed");
        assert_eq!(open(&fs).expect("table reopens").replica(first), Some(13));
    }

    #[test]
    fn replica_ids_from_before_the_join_count_as_erased() {
        let fs = world();
        let mut table = open(&fs).expect("table opens");
        table.hold(GroupId::META, 40).expect("write succeeds");
        table.hold(GroupId(3), 41).expect("write succeeds");
        // Replacing the meta group's replica must not change `since`, the id below which all
        // replicas count as erased.
        table.erase(GroupId::META).expect("write succeeds");
        table.hold(GroupId::META, 50).expect("write succeeds");
        let table = open(&fs.restart(1)).expect("table reopens");
        assert!(table.was_erased(GroupId(4), 39) && table.was_erased(GroupId::META, 40));
        assert!(!table.was_erased(GroupId(4), 42));
    }

    #[test]
    fn retired_generations_need_no_tombstones() {
        let fs = world();
        let mut table = open(&fs).expect("table opens");
        let group =
            |generation: u32| GroupId(generation * kvstore_core::types::GENERATION_STRIDE + 2);
        table.hold(GroupId::META, 1).expect("write succeeds");
        table.hold(group(0), 2).expect("write succeeds");
        table.retire_generations(0, None).expect("write succeeds");
        assert_eq!(table.record.version, VERSION, "older releases can still read the table");

        // Two of three reshardings are cancelled.
        let mut current = 0;
        for next in 1..=8_u32 {
            table.hold(group(next), u64::from(next) + 2).expect("write succeeds");
            table.retire_generations(current, Some(next)).expect("write succeeds");
            assert!(!table.was_erased(group(next), 99));

            let is_switched = next.is_multiple_of(3);
            let retired = if is_switched { std::mem::replace(&mut current, next) } else { next };
            table.retire_generations(current, None).expect("write succeeds");
            table.erase(group(retired)).expect("write succeeds");
        }

        let table = open(&fs.restart(1)).expect("table reopens");
        let usable: Vec<_> = (0..=9).filter(|it| !table.was_erased(group(*it), 99)).collect();
        assert_eq!(usable, [6, 9]);

        let fixture =
            br#"{"magic":"kvstore-replicas","version":3,"held":{"60002":8,"4294967295":1},
            "erased":{},"since":1,"generations":{"current":6,"last":8}}"#;
        assert_eq!(Record::read(fixture), Ok(table.record));
    }

    #[test]
    fn lost_replica_stays_lost_until_it_is_erased() {
        let fs = world();
        let mut table = open(&fs).expect("table opens");
        table.hold(GroupId(1), 4).expect("write succeeds");
        table.hold(GroupId(2), 5).expect("write succeeds");
        table.lose([GroupId(1), GroupId(7)]).expect("write succeeds");
        let fs = fs.restart(1);
        let mut table = open(&fs).expect("table reopens");
        assert!(table.is_lost(GroupId(1)) && !table.is_lost(GroupId(2)));
        assert!(!table.is_lost(GroupId(7)), "it was not here");
        assert_eq!((table.held().len(), table.record.version), (2, VERSION_LOST));
        table.erase(GroupId(1)).expect("write succeeds");
        table.hold(GroupId(1), 9).expect("a higher id is allowed");
        assert!(!table.is_lost(GroupId(1)) && table.record.version == VERSION);
    }

    #[test]
    fn corrupt_table_is_read_from_its_mirror() {
        let fs = world();
        open(&fs).expect("table opens").hold(GroupId(3), 5).expect("write succeeds");
        let path = std::path::Path::new("/table").join(FILE);
        fs.corrupt(&path, 20, 1).expect("it is there");
        assert!(
            held(Arc::new(fs.clone()), "/table".into()).is_err(),
            "inspection does not repair the file"
        );
        assert_eq!(open(&fs).expect("the mirror is intact").replica(GroupId(3)), Some(5));
    }

    #[test]
    fn corruption_of_any_byte_is_detected() {
        let fs = world();
        open(&fs).expect("table opens").hold(GroupId(0), 5).expect("write succeeds");
        let copy = format!("{FILE}.copy");
        kvstore_storage::util::fs::replace_file(&fs, "/table".as_ref(), &copy, b"")
            .expect("write succeeds");
        let path = std::path::Path::new("/table").join(FILE);
        let whole =
            kvstore_storage::util::fs::read_file(&fs, &path, 1 << 20).expect("it was written");
        for position in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[position] ^= 1;
            kvstore_storage::util::fs::replace_file(&fs, "/table".as_ref(), FILE, &damaged)
                .expect("write succeeds");
            let error = open(&fs).map(|_| ()).expect_err("damaged");
            assert!(error.to_string().contains(FILE), "byte {position}: {error}");
        }
    }
}
