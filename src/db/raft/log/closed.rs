//! Read-only, sequential access to the Raft log of a stopped node, for offline tools.
//!
//! The log is read in two passes. The first pass verifies every record and indexes the entries,
//! because a later record may truncate earlier entries. The second pass returns the requested
//! entries. Memory holds one record at a time, plus the position of each entries record, as in a
//! running node.
//!
//! Used by `raft/state/closed.rs` and the command line.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use kvstore_core::error;
use kvstore_storage::engine::{self, Error};
use kvstore_storage::util::fs::{DirLock, FileSystem, Operation};
use kvstore_storage::wal::{self, Owner, RecordRef, TornTail, Wal};
use openraft::EntryPayload;

use super::index::Index;
use super::record::{Record, decode_entries};
use super::replay::Replay;
use super::{corruption_error, replay};
use crate::raft::types::{Entry, GroupId, LogId, Membership, ReplicaId};

/// The verified and indexed Raft log of a stopped node, opened read-only.
pub struct ClosedLog {
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
    groups: BTreeMap<GroupId, ClosedGroup>,
    torn: Option<TornTail>,
    /// The corruption at which [`Self::open_prefix`] has stopped.
    corruption: Option<Error>,
    _lock: Option<DirLock>,
}

/// One group's state, as replayed from the log.
pub(in crate::raft) struct ClosedGroup {
    /// The generation number of the group's engine, which increases with each installed snapshot
    /// (see `raft/state/mod.rs`).
    pub(in crate::raft) generation: u64,
    /// One past the last index that the replica knew to be committed.
    committed_end: u64,
    index: Index,
    memberships: Memberships,
}

/// The memberships in a log, each with the index of its entry.
type Memberships = Vec<(u64, Membership)>;

impl ClosedLog {
    /// Locks the log in `directory` so that no node can open it, and verifies every record.
    ///
    /// # Errors
    ///
    /// [`Error::Locked`] if a process has the log open; [`Error::Corruption`] with the file and
    /// offset.
    pub fn open(fs: Arc<dyn FileSystem>, directory: PathBuf) -> engine::Result<Self> {
        let mut log = Self::open_prefix(fs, directory)?;
        log.corruption.take().map_or(Ok(log), Err)
    }

    /// Like [`Self::open`], but keeps the records before a corrupt one, if they are consistent.
    pub(in crate::raft) fn open_prefix(
        fs: Arc<dyn FileSystem>,
        directory: PathBuf,
    ) -> engine::Result<Self> {
        let lock = fs.lock_to_read(&directory).map_err(|error| match error.kind() {
            std::io::ErrorKind::WouldBlock => Error::Locked { path: directory.clone() },
            _ => Error::io(Operation::Lock, &directory, error),
        })?;

        let mut replays = BTreeMap::<GroupId, Replay>::new();
        let mut memberships = BTreeMap::<GroupId, Memberships>::new();
        let recovery = Wal::inspect::<wal::Error>(&*fs, &directory, |record| {
            replay(&directory, &mut replays, record, |group, record| {
                note_memberships(memberships.entry(group).or_default(), record);
            })
        });
        let (torn, corruption) = match recovery {
            Ok(recovery) => (recovery.torn, None),
            Err(error @ wal::Error::Corruption { .. }) => (None, Some(Error::from(error))),
            Err(error) => return Err(error.into()),
        };

        let mut groups = BTreeMap::new();
        for (id, mut replay) in replays {
            let at = replay.last.unwrap_or_default();
            let index = replay.finish().map_err(|detail| {
                let incomplete = || corruption_error(&directory, at, id, &detail).into();
                corruption.clone().unwrap_or_else(incomplete)
            })?;
            let group = ClosedGroup {
                generation: replay.hard.generation,
                committed_end: replay.hard.committed.map_or(0, |last| last.index + 1),
                index,
                memberships: memberships.remove(&id).unwrap_or_default(),
            };
            groups.insert(id, group);
        }

        Ok(Self { fs, directory, groups, torn, corruption, _lock: lock })
    }

    pub(in crate::raft) const fn corruption(&self) -> Option<&Error> {
        self.corruption.as_ref()
    }

    /// The directory of the log.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the torn write that a crash left after the last record, if any.
    pub const fn torn(&self) -> Option<&TornTail> {
        self.torn.as_ref()
    }

    pub(in crate::raft) const fn groups(&self) -> &BTreeMap<GroupId, ClosedGroup> {
        &self.groups
    }

    /// Passes the `wanted` entries of each group to `visit`, one record at a time, in log order.
    ///
    /// # Errors
    ///
    /// The first error from `visit`, which stops the scan; corruption, as in [`Self::open`].
    pub(in crate::raft) fn read(
        &self,
        wanted: &BTreeMap<GroupId, Range<u64>>,
        mut visit: impl FnMut(GroupId, &[Entry]) -> error::Result<()>,
    ) -> error::Result<()> {
        let wanted = wanted.iter().filter(|(_, range)| !range.is_empty());
        let mut spans: BTreeMap<_, _> = wanted
            .filter_map(|(&id, range)| {
                let spans = self.groups.get(&id)?.index.spans(range.clone()).peekable();
                Some((Owner(id.0.into()), (id, spans)))
            })
            .collect();
        if spans.is_empty() {
            return Ok(());
        }

        let read = Wal::inspect(&*self.fs, &self.directory, |record: RecordRef<'_>| {
            let Some((id, spans)) = spans.get_mut(&record.owner) else { return Ok(()) };
            let here = spans.next_if(|(span, _)| span.position == record.position);
            let Some((_, range)) = here else { return Ok(()) };

            let entries = decode_entries(&Bytes::copy_from_slice(record.body));
            let mut entries = entries.map_err(|what| {
                let detail = format!("malformed {what} record");
                corruption_error(&self.directory, record.position, *id, &detail)
            })?;
            entries.retain(|entry| range.contains(&entry.log_id.index));
            visit(*id, &entries)
        });

        // The wanted entries of a prefix precede its corruption.
        let is_complete = spans.values_mut().all(|(_, spans)| spans.peek().is_none());
        if self.corruption.is_some() && is_complete { Ok(()) } else { read.map(drop) }
    }
}

fn note_memberships(memberships: &mut Memberships, record: &Record) {
    match record {
        Record::Entries(entries) => {
            for entry in entries {
                if let EntryPayload::Membership(members) = &entry.payload {
                    memberships.push((entry.log_id.index, members.clone()));
                }
            }
        }
        Record::Truncate(from) => memberships.retain(|(index, _)| index < from),
        Record::Forget => memberships.clear(),
        Record::State(..) => {}
    }
}

impl ClosedGroup {
    /// Returns the index range of the entries in the log.
    pub(in crate::raft) const fn entries(&self) -> Range<u64> {
        self.index.range()
    }

    /// Returns the id of the last entry in the log.
    pub(in crate::raft) fn last_log_id(&self) -> Option<LogId> {
        self.index.last_log_id()
    }

    /// Returns one past the index of the last entry that is known to be committed. The replica has
    /// applied the entries before `applied_end`, and `members` is the membership at that point.
    ///
    /// If the replica is the only voter, its entire log is committed. Any other replica knows only
    /// the commit index that it received from the leader, which may lag behind the group's actual
    /// commit index.
    pub(in crate::raft) fn certain_end(
        &self,
        replica: Option<ReplicaId>,
        applied_end: u64,
        members: &Membership,
    ) -> u64 {
        let decides = |members: &Membership| match members.get_joint_config().as_slice() {
            [voters] => voters.len() == 1 && replica.is_none_or(|own| voters.contains(&own)),
            _ => false,
        };

        let mut end = self.committed_end;
        let mut decided = decides(members);
        for (index, members) in self.memberships.iter().filter(|(index, _)| *index >= applied_end) {
            if decided {
                end = end.max(*index);
            }
            decided = decides(members);
        }

        if decided { self.index.end() } else { end.min(self.index.end()) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kvstore_storage::wal::Position;
    use openraft::entry::RaftEntry as _;

    use super::*;
    use crate::raft::log::record::HardState;
    use crate::raft::log::tests::{entry, id};
    use crate::raft::types::NodeName;

    fn members(configurations: &[&[ReplicaId]]) -> Membership {
        let voters: Vec<BTreeSet<_>> =
            configurations.iter().map(|voters| voters.iter().copied().collect()).collect();
        let nodes = voters.iter().flatten().map(|&replica| (replica, NodeName(String::new())));
        let nodes: BTreeMap<_, _> = nodes.collect();
        Membership::new(voters, nodes).expect("every voter has a node")
    }

    /// Builds a log of ten entries, in which replica 1 has the commit index `committed`.
    fn group(committed: Option<u64>, changes: &[(u64, Membership)]) -> ClosedGroup {
        let entries = (0..10).map(|index| match changes.iter().find(|(at, _)| *at == index) {
            None => entry(1, index, 5),
            Some((_, to)) => Entry::new(id(1, index), EntryPayload::Membership(to.clone())),
        });
        let (mut replay, mut memberships) = (Replay::default(), Memberships::new());
        let hard =
            HardState { committed: committed.map(|last| id(1, last)), ..HardState::default() };
        let records = [Record::Entries(entries.collect()), Record::State(hard, 0..10)];
        for (position, record) in (1..).map(Position::from_u64).zip(records) {
            note_memberships(&mut memberships, &record);
            replay.take(position, record, 1).expect("follows");
        }
        let index = replay.finish().expect("complete");
        let committed_end = committed.map_or(0, |last| last + 1);
        ClosedGroup { generation: 0, committed_end, index, memberships }
    }

    #[test]
    fn sole_voter_has_committed_its_entire_log() {
        let standalone = members(&[&[1]]);
        assert_eq!(group(None, &[]).certain_end(Some(1), 4, &standalone), 10);
        assert_eq!(group(None, &[]).certain_end(None, 4, &standalone), 10);
        // The engine has not even applied the group's bootstrap entry.
        let founded = group(None, &[(0, standalone.clone())]);
        assert_eq!(founded.certain_end(Some(1), 0, &Membership::default()), 10);
        assert_eq!(
            group(Some(6), &[]).certain_end(Some(2), 4, &standalone),
            7,
            "not the sole voter"
        );
    }

    #[test]
    fn member_of_a_larger_group_uses_the_stored_commit_index() {
        let three = members(&[&[1, 2, 3]]);
        assert_eq!(group(Some(6), &[]).certain_end(Some(1), 4, &three), 7);
        assert_eq!(group(None, &[]).certain_end(Some(1), 4, &three), 0);
        assert_eq!(
            group(Some(60), &[]).certain_end(Some(1), 4, &three),
            10,
            "capped at the log end"
        );
    }

    #[test]
    fn entries_written_as_sole_voter_are_committed() {
        let (standalone, both) = (members(&[&[1]]), members(&[&[1], &[1, 2]]));
        let grown = group(Some(2), &[(7, both.clone())]);
        assert_eq!(grown.certain_end(Some(1), 4, &standalone), 7);
        // The membership change is already applied, so the engine's membership is used.
        assert_eq!(grown.certain_end(Some(1), 8, &both), 2 + 1);
        let shrunk = group(Some(2), &[(5, both.clone()), (7, standalone)]);
        assert_eq!(shrunk.certain_end(Some(1), 4, &both), 10);
    }
}
