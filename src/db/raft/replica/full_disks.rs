//! Replication while some of a group's disks are full.
//!
//! A leader accepts puts as long as a quorum of voters has space. A full follower keeps appending
//! into the first quarter of its reserve, so that disks which fill together stay in step and one
//! delete frees them all. Beyond that, the follower rejects entries that add data, and falls behind
//! like a node that is down.

use std::time::Duration;

use kvstore_core::command::{Command, decode_proposal};
use kvstore_core::error::{Error, Reason, Result};
use openraft::EntryPayload;
use tokio::time::Instant;

use super::Replica;
use crate::raft::DiskPressure;
use crate::raft::copy_space::carries_rows;
use crate::raft::disk_space::DISK_BYTES_PER_BYTE;
use crate::raft::encoding::entry_bytes;
use crate::raft::types::{AppendRequest, Entry, GroupId, NodeName};

/// How long a replica counts as short of space after it has rejected data. Leaders retry sooner.
const REJECTION_TTL: Duration = Duration::from_secs(2);

impl Replica {
    /// Checks that enough of the group's voters have space for puts.
    ///
    /// # Errors
    ///
    /// DISK_FULL, with the names of the full peers. The caller checks this node's own disk.
    pub(crate) fn check_peer_space(&self) -> Result<()> {
        let mut full = self.settings.room.full_peers();
        if full.is_empty() {
            return Ok(());
        }

        let voters = self.voter_nodes();
        full.retain(|node| voters.contains(node));
        if full.is_empty() || self.quorum_has_space() {
            return Ok(());
        }

        let names: Vec<_> = full.iter().map(|node| node.0.as_str()).collect();
        let message = format!(
            "too few replicas of this shard have space: free disk space is below kvstore.storage.disk-free-min on {}; delete keys, or free space there",
            names.join(", ")
        );
        Err(Error::new(Reason::DiskFull, message))
    }

    /// Returns true if this leader's disk is full, and a voter with space is about to take over.
    pub(crate) fn yields_for_space(&self) -> bool {
        self.settings.room.is_full() && self.quorum_has_space()
    }

    /// Returns true if the voters that are up and have space can commit without the other voters.
    fn quorum_has_space(&self) -> bool {
        let Some(table) = self.health.get().filter(|table| table.own().is_some()) else {
            return false;
        };
        let disk = &self.settings.room;
        let full = disk.full_peers();
        let has_space = |node: &&NodeName| {
            if **node == self.settings.node {
                !disk.is_full()
            } else {
                !full.contains(*node) && table.peer(node).is_some()
            }
        };

        let voters = self.voter_nodes();
        2 * voters.iter().filter(has_space).count() > voters.len()
    }

    /// Returns true if disk space is low on this node, or too few voters have space for puts.
    pub(crate) fn lacks_disk_space(&self) -> bool {
        self.settings.room.last_pressure() >= DiskPressure::Low || self.check_peer_space().is_err()
    }

    /// Returns true if the change log must free disk space. A resharding's copy yields its space first.
    pub(crate) fn must_shorten_change_log(&self) -> bool {
        let disk = &self.settings.room;
        self.lacks_disk_space() && (!disk.holds_copy() || disk.is_full())
    }

    /// Returns true if this follower has space for the entries of `request`.
    pub(super) fn admit_entries(&self, request: &AppendRequest) -> bool {
        let Some(last) = request.entries.last() else { return true };
        let disk = &self.settings.room;
        let bytes: usize = request.entries.iter().map(entry_bytes).sum();
        if disk.is_copy_target(self.group) && request.entries.iter().any(has_copied_rows) {
            // A rejection does not mark the disk as full, because the clients still have space.
            return disk.admit_copy(bytes as u64 * DISK_BYTES_PER_BYTE);
        }
        if disk.admit_replicated(bytes as u64) {
            return true;
        }

        // Puts that were in flight when the disks filled must commit, or no delete could follow.
        let blocks_group = || request.leader_commit < Some(last.log_id) && !self.quorum_has_space();
        let is_essential = || {
            self.group == GroupId::META
                || request.entries.iter().all(adds_no_data)
                || blocks_group()
        };
        let is_admitted = disk.has_log_space() && is_essential();
        if !is_admitted {
            self.note_rejected_data();
        }
        is_admitted
    }

    /// Returns true if this replica has space for `bytes` more of a snapshot, beside its own data.
    pub(crate) fn admit_snapshot(&self, bytes: u64) -> bool {
        let disk = &self.settings.room;
        if disk.is_copy_target(self.group) {
            return disk.admit_copy(bytes);
        }

        let is_admitted =
            disk.fits_snapshot(bytes) || self.group == GroupId::META && disk.has_log_space();
        if !is_admitted {
            self.note_rejected_data();
        }
        is_admitted
    }

    fn note_rejected_data(&self) {
        if !self.is_blocked_by_space() {
            tracing::warn!(group = %self.group, "no disk space for the leader's data; this replica falls behind");
        }
        *self.rejected_data_at.lock() = Some(Instant::now());

        // Leaders must not count on a voter that cannot catch up, even if its reserve is intact.
        if self.voters().contains(&self.id) {
            self.settings.room.note_blocked_voter();
        }
    }

    /// Returns true if this replica cannot catch up, because it has no space for the leader's data.
    pub fn is_blocked_by_space(&self) -> bool {
        self.rejected_data_at.lock().is_some_and(|at| at.elapsed() < REJECTION_TTL)
    }
}

fn has_copied_rows(entry: &Entry) -> bool {
    let EntryPayload::Normal(proposal) = &entry.payload else { return false };
    decode_proposal(proposal).is_ok_and(|(_, commands)| commands.iter().any(carries_rows))
}

fn adds_no_data(entry: &Entry) -> bool {
    let EntryPayload::Normal(proposal) = &entry.payload else { return true };
    decode_proposal(proposal).is_ok_and(|(_, commands)| commands.iter().all(Command::is_delete))
}
