//! Divides a batch of commands into the messages that are forwarded to the leader.
//!
//! The leader queues, delays and answers a message as a unit. Commands that may wait for a lock
//! therefore must not share a message with the steps that release locks, or with unaffected writes.
//! Likewise, small or urgent commands must not wait for the admission of others (`window.rs`).
//! All messages of a batch are sent at once, so they still share a socket write and a log entry.
//!
//! A session's writes of one key always share a message, so that they succeed or fail together
//! (`raft/write_order.rs`).

use std::collections::HashMap;

use crate::raft::queued::QueuedCommands;
use crate::raft::write_order::Turn;

/// Returns the commands of each message, in their original order.
pub(super) fn into_messages(batch: Vec<QueuedCommands>) -> Vec<Vec<QueuedCommands>> {
    let mut messages: Vec<Vec<QueuedCommands>> = Vec::new();
    let mut message_of_sequence = HashMap::new();

    for queued in batch {
        let joins_last = messages.last().is_some_and(|last| may_share_message(&last[0], &queued));
        let mut position = messages.len() - usize::from(joins_last);
        if let Some(sequence) = queued.turn.as_ref().and_then(Turn::shared_sequence) {
            position = *message_of_sequence.entry(sequence).or_insert(position);
        }

        match messages.get_mut(position) {
            Some(message) => message.push(queued),
            None => messages.push(vec![queued]),
        }
    }
    messages
}

fn may_share_message(first: &QueuedCommands, next: &QueuedCommands) -> bool {
    // Wait-die decides by the age of a single Prepare or Commit.
    let takes_locks = first.age().is_some() || next.age().is_some();
    let is_admitted_alike =
        first.size_class == next.size_class && first.is_urgent() == next.is_urgent();
    !takes_locks
        && is_admitted_alike
        && first.is_step() == next.is_step()
        && first.is_copy_step() == next.is_copy_step()
        && first.was_delayed == next.was_delayed
}
