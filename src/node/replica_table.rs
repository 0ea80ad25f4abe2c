//! The table of replicas that this node has, and of those that it must never have again.
//!
//! A voter that lost its promises must not vote again under its number. With an empty log it could
//! help an outdated leader to a majority, and committed entries would be lost. So the node notes a
//! replica before it makes any part of it. Before it erases any part, it notes the number as
//! erased. The node never makes a replica of that group with this number or a smaller one again.
//! Numbers only grow, so one number for each group is enough.
//!
//! A data directory that was wiped has no such notes. But all numbers of its node from before are
//! smaller than that of its first replica of the meta group, which it got when it was admitted.
//! Those are none of its replicas either.
//!
//! | durable step | after a crash then |
//! |---|---|
//! | [`ReplicaTable::hold`] | the replica is opened, empty if nothing was made yet |
//! | its log and engine exist | the replica is opened |
//! | [`ReplicaTable::erase`] | the rest of it is removed at the start, and it is not opened |
//! | [`ReplicaTable::lose`] | it is not opened: its log is lost. It is erased once the cluster has agreed to replace it |
//!
//! # On disk
//!
//! `replicas.json` (`util/fs/sealed`): an object with `magic` (`kvstore-replicas`), `version`,
//! `held`, `erased` and `lost`, which map a group's number to a replica's, and `since`: the first
//! replica of the meta group. `lost` is absent in version 1. A table with it has version 2, because
//! older programs would open such a replica.
//!
//! Callers: `node/replicas.rs`, `node/corruption.rs`, `node/takeover.rs`.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::injected_bugs::{self, Bug};
use crate::raft::types::{GroupId, ReplicaId};
use crate::util::fs::{FileSystem, inspect_sealed, read_sealed, write_sealed};

/// The table's file in the data directory.
pub const FILE: &str = "replicas.json";
const MAGIC: &str = "kvstore-replicas";
const VERSION: u32 = 1;

/// Version of a table with lost replicas.
const VERSION_LOST: u32 = 2;

/// Largest size of the file: some tens of bytes for each group.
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
}

impl Record {
    /// Reads a record; an error describes the damage.
    fn read(text: &[u8]) -> Result<Self, String> {
        let record: Self = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        if record.magic == MAGIC && (VERSION..=VERSION_LOST).contains(&record.version) {
            return Ok(record);
        }
        let version = record.version;
        Err(format!("version {version}, this program reads {VERSION} to {VERSION_LOST}"))
    }
}

fn damaged(path: &Path, detail: &dyn std::fmt::Display) -> io::Error {
    let what = format!("{} is damaged: {detail}", path.display());
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Returns the error of a read, which names the file if that is damaged.
fn unread(path: &Path, error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::InvalidData { damaged(path, &error) } else { error }
}

/// The replicas that the table in `directory` names, by group; `None` if there is no replica of the
/// meta group among them. Then the node never was a member, and all that it has is its own. Changes
/// nothing.
///
/// # Errors
///
/// `InvalidData` for a damaged table, with its file; the disk's otherwise.
pub fn held(
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
) -> io::Result<Option<BTreeMap<GroupId, ReplicaId>>> {
    let path = directory.join(FILE);
    let text = inspect_sealed(&*fs, &path, FILE_BYTES_MAX).map_err(|error| unread(&path, error))?;
    let Some(text) = text else { return Ok(None) };
    let record = Record::read(&text).map_err(|detail| damaged(&path, &detail))?;
    let held: BTreeMap<_, _> = record.held.into_iter().map(|(id, it)| (GroupId(id), it)).collect();
    Ok(held.contains_key(&GroupId::META).then_some(held))
}

/// See the [module](self).
pub(super) struct ReplicaTable {
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
    record: Record,
}

impl ReplicaTable {
    /// Reads the table in `directory`. It is empty if there is no file.
    ///
    /// # Errors
    ///
    /// `InvalidData` for a damaged file, which is named; otherwise those of the disk.
    pub(super) fn open(fs: Arc<dyn FileSystem>, directory: PathBuf) -> io::Result<Self> {
        let path = directory.join(FILE);
        let read = read_sealed(&*fs, &directory, FILE, FILE_BYTES_MAX);
        let record = match read.map_err(|error| unread(&path, error))? {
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

    /// True if `replica` was erased here, or may have been, or was in an earlier data directory.
    pub(super) fn was_erased(&self, group: GroupId, replica: ReplicaId) -> bool {
        if injected_bugs::is(Bug::NoTombstone) {
            return false;
        }
        replica < self.record.since
            || self.record.erased.get(&group.0).is_some_and(|last| replica <= *last)
    }

    /// Notes durably that `replica` of `group` is here. The group must have no other replica here,
    /// and `replica` must not have been erased.
    ///
    /// # Errors
    ///
    /// Those of the disk; nothing is noted then.
    pub(super) fn hold(&mut self, group: GroupId, replica: ReplicaId) -> io::Result<()> {
        assert!(!self.was_erased(group, replica), "{group}: replica {replica} was erased");
        assert!(
            self.replica(group).is_none_or(|held| held == replica),
            "{group} has another replica here"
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

    /// Notes durably that the replicas of `groups` have lost their logs. They must never run again.
    ///
    /// # Errors
    ///
    /// Those of the disk; nothing is noted then.
    pub(super) fn lose(&mut self, groups: impl IntoIterator<Item = GroupId>) -> io::Result<()> {
        let mut record = self.record.clone();
        for group in groups {
            if let Some(replica) = record.held.get(&group.0) {
                record.lost.insert(group.0, *replica);
            }
        }
        self.store(record)
    }

    /// Notes durably that `replica` of `group` is here instead of the one that was.
    ///
    /// # Errors
    ///
    /// Those of the disk; nothing is noted then.
    pub(super) fn exchange(&mut self, group: GroupId, replica: ReplicaId) -> io::Result<()> {
        let mut record = self.record.clone();
        if let Some(old) = record.held.insert(group.0, replica) {
            record.erased.insert(group.0, old);
        }
        record.lost.remove(&group.0);
        self.store(record)
    }

    /// Notes durably that the replica of `group` is erased.
    ///
    /// # Errors
    ///
    /// Those of the disk; the replica is still noted as present then.
    pub(super) fn erase(&mut self, group: GroupId) -> io::Result<()> {
        let mut record = self.record.clone();
        if let Some(replica) = record.held.remove(&group.0) {
            record.erased.insert(group.0, replica);
            record.lost.remove(&group.0);
        }
        self.store(record)
    }

    fn store(&mut self, mut record: Record) -> io::Result<()> {
        record.version = if record.lost.is_empty() { VERSION } else { VERSION_LOST };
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
    use super::*;
    use crate::util::fs::sim::SimFileSystem;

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
        let mut table = open(&fs).expect("an empty one");
        table.hold(first, 12).expect("room");
        table.hold(second, 1).expect("room");
        let fs = fs.restart(1);
        let mut table = open(&fs).expect("the same");
        assert_eq!(table.held(), BTreeMap::from([(first, 12), (second, 1)]));
        table.erase(first).expect("room");
        let fs = fs.restart(2);
        let mut table = open(&fs).expect("the same");
        assert_eq!(table.held(), BTreeMap::from([(second, 1)]));
        assert!(table.was_erased(first, 12) && table.was_erased(first, 7));
        assert!(!table.was_erased(first, 13) && !table.was_erased(second, 1));
        table.hold(first, 13).expect("a later one may come");
        assert_eq!(open(&fs).expect("the same").replica(first), Some(13));
    }

    #[test]
    fn directory_has_no_replica_from_before_it_was_a_member() {
        let fs = world();
        let mut table = open(&fs).expect("an empty one");
        table.hold(GroupId::META, 40).expect("room");
        table.hold(GroupId(3), 41).expect("room");
        // Its replica of the meta group is replaced later.
        table.erase(GroupId::META).expect("room");
        table.hold(GroupId::META, 50).expect("room");
        let table = open(&fs.restart(1)).expect("the same");
        assert!(table.was_erased(GroupId(4), 39) && table.was_erased(GroupId::META, 40));
        assert!(!table.was_erased(GroupId(4), 42));
    }

    #[test]
    fn lost_replica_stays_lost_until_it_is_erased() {
        let fs = world();
        let mut table = open(&fs).expect("an empty one");
        table.hold(GroupId(1), 4).expect("room");
        table.hold(GroupId(2), 5).expect("room");
        table.lose([GroupId(1), GroupId(7)]).expect("room");
        let fs = fs.restart(1);
        let mut table = open(&fs).expect("the same");
        assert!(table.is_lost(GroupId(1)) && !table.is_lost(GroupId(2)));
        assert!(!table.is_lost(GroupId(7)), "it was not here");
        assert_eq!((table.held().len(), table.record.version), (2, VERSION_LOST));
        table.erase(GroupId(1)).expect("room");
        table.hold(GroupId(1), 9).expect("a later one may come");
        assert!(!table.is_lost(GroupId(1)) && table.record.version == VERSION);
    }

    #[test]
    fn damaged_table_is_read_from_its_copy() {
        let fs = world();
        open(&fs).expect("an empty one").hold(GroupId(3), 5).expect("room");
        let path = std::path::Path::new("/table").join(FILE);
        fs.corrupt(&path, 20, 1).expect("it is there");
        assert!(held(Arc::new(fs.clone()), "/table".into()).is_err(), "nothing is mended");
        assert_eq!(open(&fs).expect("by its copy").replica(GroupId(3)), Some(5));
    }

    #[test]
    fn every_damaged_byte_is_found() {
        let fs = world();
        open(&fs).expect("an empty one").hold(GroupId(0), 5).expect("room");
        let copy = format!("{FILE}.copy");
        crate::util::fs::replace_file(&fs, "/table".as_ref(), &copy, b"").expect("room");
        let path = std::path::Path::new("/table").join(FILE);
        let whole = crate::util::fs::read_file(&fs, &path, 1 << 20).expect("it was written");
        for position in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[position] ^= 1;
            crate::util::fs::replace_file(&fs, "/table".as_ref(), FILE, &damaged).expect("room");
            let error = open(&fs).map(|_| ()).expect_err("damaged");
            assert!(error.to_string().contains(FILE), "byte {position}: {error}");
        }
    }
}
