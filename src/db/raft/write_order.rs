//! Keeps a session's pipelined writes of one key in order, with stop-and-wait for each key.
//!
//! Two batches in flight succeed or fail independently. For example, a former leader rejects the first
//! while its successor commits the second, so a retry of the first would overwrite a later value. The
//! writes of a [`WriteSequence`] therefore follow two rules:
//!
//! 1. A write leaves the proposal queue only together with all unfinished earlier writes, in the same
//!    message and log entry ([`SequencesInBatch`]). A hot key still commits many writes per round trip.
//! 2. A write is not retried once a later write may have been applied ([`Turn::is_overtaken`]). That
//!    covers lost replies, and entries that skip only some of their commands.
//!
//! Other keys and other clients never wait, so a batch that is stuck at a failed leader does not
//! prolong their failover. Only the session's node applies the rules, so the leader may run any release.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use smallvec::SmallVec;

/// Writes that must take effect in the order of their turns. The owner limits their number.
#[derive(Debug, Default)]
pub struct WriteSequence(Arc<Mutex<SequenceState>>);

#[derive(Debug, Default)]
struct SequenceState {
    /// The numbers of the existing turns, in ascending order.
    unfinished: SmallVec<u64, 2>,
    last_issued: u64,
    /// The last write that may have been applied, or 0.
    last_applied: u64,
}

impl WriteSequence {
    /// Appends a write to the sequence.
    pub fn next_turn(&self) -> Turn {
        let mut state = self.0.lock();
        let number = state.last_issued + 1;
        state.last_issued = number;
        state.unfinished.push(number);

        Turn { sequence: Arc::clone(&self.0), number }
    }
}

/// Identifies a [`WriteSequence`] for as long as it has a turn.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct SequenceId(usize);

/// The position of a write in its sequence. Dropping the turn finishes the write.
#[derive(Debug)]
pub struct Turn {
    sequence: Arc<Mutex<SequenceState>>,
    number: u64,
}

impl Turn {
    /// Returns the sequence if it has other unfinished writes. Most writes have none, and need no
    /// further bookkeeping.
    pub(crate) fn shared_sequence(&self) -> Option<SequenceId> {
        (self.sequence.lock().unfinished.len() > 1).then(|| self.sequence_id())
    }

    /// Records that the write was applied, or may have been.
    pub(crate) fn mark_applied(&self) {
        let mut state = self.sequence.lock();
        state.last_applied = state.last_applied.max(self.number);
    }

    /// True if a later write may have been applied.
    pub(crate) fn is_overtaken(&self) -> bool {
        self.sequence.lock().last_applied > self.number
    }

    fn sequence_id(&self) -> SequenceId {
        SequenceId(Arc::as_ptr(&self.sequence).addr())
    }

    /// Returns the number of unfinished earlier writes.
    fn predecessors(&self, state: &SequenceState) -> usize {
        state.unfinished.binary_search(&self.number).expect("a turn is listed until it is dropped")
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut state = self.sequence.lock();
        let position = self.predecessors(&state);
        state.unfinished.remove(position);
    }
}

/// Counts each sequence's writes in a batch that is being assembled.
#[derive(Default)]
pub(crate) struct SequencesInBatch(HashMap<SequenceId, usize>);

impl SequencesInBatch {
    pub(crate) fn add(&mut self, turn: Option<&Turn>) {
        if let Some(sequence) = turn.and_then(Turn::shared_sequence) {
            *self.0.entry(sequence).or_default() += 1;
        }
    }

    /// True if an unfinished earlier write is not in the batch.
    pub(crate) fn lacks_predecessor_of(&self, turn: Option<&Turn>) -> bool {
        turn.is_some_and(|turn| {
            let predecessors = turn.predecessors(&turn.sequence.lock());
            predecessors > 0 && predecessors > self.count(turn)
        })
    }

    /// True if an earlier write is in the batch.
    pub(crate) fn has_predecessor_of(&self, turn: Option<&Turn>) -> bool {
        turn.is_some_and(|turn| self.count(turn) > 0)
    }

    fn count(&self, turn: &Turn) -> usize {
        self.0.get(&turn.sequence_id()).copied().unwrap_or(0)
    }
}
