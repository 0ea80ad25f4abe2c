//! Finds the commands that follow an entry in the log, so that one prefetch covers several entries.
//!
//! A leader that has the rows cached can commit thousands of small entries per second. A follower
//! would fall behind if it waited for the disk once for each of them. The entries need not be
//! committed, because a prefetch changes nothing.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use kvstore_core::command::{Command, EntryRules, decode_proposal};
use openraft::EntryPayload;

use crate::raft::encoding::entry_bytes;
use crate::raft::log::GroupLog;

/// No entry is added to a prefetch that has this many commands, because they already occupy all
/// threads, and the first entry waits for all of their reads.
const COMMANDS_MAX: usize = 64;

/// Maximum total size of the added entries.
const BYTES_MAX: usize = 256 << 10;

#[derive(Default)]
pub(crate) struct UpcomingEntries {
    log: OnceLock<GroupLog>,
    /// The index after the last entry that was added to a prefetch.
    end: AtomicU64,
}

impl UpcomingEntries {
    /// Sets the group's log, which stays the same if the replica restarts.
    pub(crate) fn read_from(&self, log: &GroupLog) {
        self.log.get_or_init(|| log.clone());
    }

    /// Returns the commands to prefetch together with the `count` commands of the entry `index`.
    /// No entry is returned twice, which bounds the wasted reads if the caches keep nothing.
    pub(super) fn commands_after(
        &self,
        index: u64,
        count: usize,
        rules: EntryRules,
    ) -> Vec<Command> {
        let mut commands = Vec::new();
        let Some(log) = self.log.get() else { return commands };
        if index < self.end.load(Ordering::Relaxed) {
            return commands;
        }

        let mut entries = log.entries_within(index + 1..index + COMMANDS_MAX as u64);
        let mut bytes = 0;
        while count + commands.len() < COMMANDS_MAX
            && let Some(Ok(entry)) = entries.next()
            && let EntryPayload::Normal(proposal) = &entry.payload
            && EntryRules::of(proposal) == rules
            && bytes + entry_bytes(&entry) <= BYTES_MAX
            && let Ok((_, next)) = decode_proposal(proposal)
        {
            bytes += entry_bytes(&entry);
            commands.extend(next);
            self.end.store(entry.log_id.index + 1, Ordering::Relaxed);
        }
        commands
    }
}
