//! Admits commands only if the cluster's smallest node has the memory to apply them.
//!
//! A committed entry cannot be skipped, so one that exhausts a node's memory would do so again at
//! every restart. The leader therefore executes a suspicious entry before proposing it. As for disk
//! space (`disk_admission.rs`), all earlier entries are applied first, so the state cannot change
//! between the dry run and the real one.

use kvstore_core::command::Outcome;
use kvstore_core::error::Error;
use kvstore_storage::util::time::Timestamp;

use super::Replica;
use super::disk_admission::{PASSES_MAX, flatten, reject, remove_commands};
use crate::injected_bugs::{self, Bug};
use crate::raft::queued::{QueuedCommands, RETRY_AFTER};
use crate::state_machine::memory::{MemoryOverflow, is_rejectable, may_exceed};

impl Replica {
    /// True if `commands` must pass [`Self::reject_beyond_memory`].
    pub(super) fn may_exceed_memory(&self, commands: &[QueuedCommands]) -> bool {
        self.state.memory().admission().is_some_and(|(limit, _)| {
            may_exceed(flatten(commands), limit.bytes(), || self.state.head())
                && !injected_bugs::is(Bug::UnmeteredMemory)
        })
    }

    /// Rejects and removes the commands that need too much memory as the next entry.
    pub(super) fn reject_beyond_memory(
        &self,
        stamp: Timestamp,
        commands: &mut Vec<QueuedCommands>,
    ) {
        let Some((limit, plan)) = self.state.memory().admission() else { return };

        let mut fitting = 0;
        for _ in 0..PASSES_MAX {
            let overflow = self.state.find_overflow(stamp, plan, flatten(commands));
            let Some((position, cause)) = overflow else { return };
            fitting = position;
            if cause == MemoryOverflow::Entry {
                break;
            }

            remove_commands(commands, vec![(position, limit)], |queued, limit| {
                queued.answer(&mut std::iter::once(Outcome::TooLarge), Some(limit), None);
            });
        }

        let message = format!(
            "concurrent writes to the shard need more than the {} bytes of memory that the smallest node has for them; the write was not applied and can be retried",
            limit.bytes()
        );
        let unchecked = flatten(commands).enumerate().skip(fitting);
        let rejections = unchecked
            .filter(|(_, command)| is_rejectable(command))
            .map(|(position, _)| (position, Error::overloaded(message.clone(), RETRY_AFTER)))
            .collect();
        reject(commands, rejections);
    }
}
