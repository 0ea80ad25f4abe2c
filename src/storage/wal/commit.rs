//! Leader/follower group commit: one write and one fsync serve all waiting threads.
//!
//! # Goals
//!
//! A sync takes as long for one record as for a thousand, so threads that arrive during a sync
//! should be batched into the next sync. A single writer should not pay for a handoff to another
//! thread, and unsynced writes should not wait for other threads' syncs.
//!
//! # Protocol
//!
//! A **turn** is the exclusive right to run one round of group commit. There is one turn for
//! writing and one for syncing. Each turn is held by at most one thread, its **leader**. Taking a
//! turn fixes its **target**: the end of the buffer for a write, or the end of the written records
//! for a sync. The leader does the I/O without holding the lock, and then advances `written` or
//! `synced` to the target. To commit a position, a thread:
//!
//! 1. Returns if the position has been reached.
//! 2. Waits if the turn is taken. It joins that turn's **group** if the target covers its position,
//!    and the next group otherwise.
//! 3. Otherwise takes the turn. A sync leader first reserves the turn, waits briefly for the
//!    threads that the previous sync served, and makes sure that all gathered records are written.
//!
//! When a turn ends, it wakes its whole group and one thread of the next group, which finds
//! the turn free and leads it for that group.
//!
//! # Liveness
//!
//! * Groups are identified by a parity bit, which flips when the turn is taken. The threads that
//!   waited in the next group thus *become* the next leader's group, whether that leader is the
//!   woken thread or a newcomer, and are all woken when its turn ends. A thread whose position
//!   turns out not to be covered, because it was not written yet, restarts at step 1.
//! * The woken thread of the next group only waits again if another thread has taken the turn, and
//!   then it waits in that turn's group.
//! * A sync leader may wait for the write turn, but a writer never waits for a sync.
//! * An I/O failure or a panicking leader poisons the log and wakes all threads.
//!
//! # Safety of acknowledgements
//!
//! * Only the write leader removes chunks from the buffer, so writes happen in order and there are
//!   no holes below `written`.
//! * A sync covers all dirty segments, oldest first, before `synced` advances. Records written
//!   concurrently are beyond the target, and keep their segment dirty.
//! * A failed write or sync advances nothing. No turn starts afterwards, because `poison` is set
//!   under the same lock that guards the turns. A turn that is already running may still succeed,
//!   and its result is valid.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::error::{Error, Result};
use super::segment::{SEGMENT_HEADER_BYTES, Segment};
use super::state::{Chunk, Shared, State};
use super::sync::{Condvar, MutexGuard};
use super::{Background, Level, Position};
use crate::util::fs::Operation;

/// Before it syncs, a group commit leader waits for more requests. The wait lasts up to
/// 1/`GATHER_FRACTION` of the previous sync's duration, capped at `GATHER_MAX`.
const GATHER_FRACTION: u32 = 8;
const GATHER_MAX: Duration = Duration::from_millis(1);

/// The state of the current group commit round, in which one leader thread writes or syncs the log.
/// The module documentation calls this a turn. Guarded by the `state` mutex.
#[derive(Debug, Default)]
pub(super) struct CommitTurn {
    target: Option<Position>,
    /// Selects which of the two [`Turnstile`] condition variables belongs to the current group
    /// commit round, or to the last round if none is running.
    parity: usize,
    /// Number of requests that joined this group commit round while it was running.
    joined: u64,
}

/// The two condition variables on which threads wait for a group commit leader: one for the current
/// round and one for the next round. They swap roles whenever a round starts.
#[derive(Debug, Default)]
pub(super) struct Turnstile {
    groups: [Condvar; 2],
}

impl CommitTurn {
    /// Makes the caller the leader of the next group commit round, without starting the round. The
    /// round has no target position yet, so threads that arrive meanwhile wait, and become part of
    /// the round when the leader calls `take`.
    fn reserve(&mut self) {
        debug_assert!(self.target.is_none(), "only one thread leads a group commit at a time");
        self.target = Some(Position::BEGINNING);
    }

    /// Starts a group commit round, which will write or sync the log up to `target`. No other
    /// thread may be leading a round or have reserved one.
    fn take(&mut self, target: Position) {
        debug_assert!(self.target.is_none_or(|at| at == Position::BEGINNING), "one leader");
        self.target = Some(target);
        self.parity ^= 1;
        self.joined = 0;
    }

    fn serves(&self, position: Position) -> bool {
        self.target.is_some_and(|target| position < target)
    }

    const fn is_taken(&self) -> bool {
        self.target.is_some()
    }
}

impl Turnstile {
    /// Waits until the group commit round that includes `position` ends, or until this thread is
    /// woken to lead the next round.
    fn wait(
        &self,
        state: &mut MutexGuard<'_, State>,
        turn: impl Fn(&State) -> &CommitTurn,
        position: Position,
    ) {
        let turn = turn(state);
        let group = if turn.serves(position) { turn.parity } else { turn.parity ^ 1 };
        self.groups[group].wait(state);
    }

    fn end(&self, turn: &mut CommitTurn) {
        turn.target = None;
        self.groups[turn.parity].notify_all();
        self.groups[turn.parity ^ 1].notify_one();
    }

    pub(super) fn wake_all(&self) {
        for group in &self.groups {
            group.notify_all();
        }
    }
}

impl State {
    /// Counts a request for a sync.
    pub(super) fn count_request(&mut self, position: Position, level: Level) {
        if level == Level::Buffered {
            return;
        }
        self.last_sync_request_segment = Some(self.end.segment);
        if self.synced > position || self.synced == self.end {
            return;
        }
        if self.syncing.serves(position) {
            self.syncing.joined += 1;
        } else {
            self.sync_requests += 1;
        }
    }
}

impl Shared {
    pub(super) fn commit(&self, position: Position, level: Level) -> Result<()> {
        let mut state = self.state.lock();
        if position >= state.end {
            let end = state.end;
            return Err(Error::Invalid(format!(
                "position {position} has not been appended; the log ends at {end}"
            )));
        }

        // A writer that started its commit in the background was counted then. Counting it twice
        // would make the next commit delay wait for a second writer that does not exist.
        if !state.callbacks.awaits(position, level) {
            state.count_request(position, level);
        }
        self.reach(&mut state, position, level)
    }

    pub(super) fn barrier(&self, level: Level) -> Result<()> {
        let mut state = self.state.lock();
        let last = state.last;
        state.count_request(last, level);
        self.reach(&mut state, last, level)
    }

    /// Returns once the record at `position` has reached `level`.
    pub(super) fn reach(
        &self,
        state: &mut MutexGuard<'_, State>,
        position: Position,
        level: Level,
    ) -> Result<()> {
        match level {
            Level::Buffered => self.write_through(state, position),
            Level::Sync => self.sync_through(state, position),
        }
    }

    /// Returns once the record at `position` is written.
    pub(super) fn write_through(
        &self,
        state: &mut MutexGuard<'_, State>,
        position: Position,
    ) -> Result<()> {
        while state.written <= position && state.written < state.end {
            state.check_not_poisoned()?;
            if state.writing.is_taken() {
                self.writes.wait(state, |state| &state.writing, position);
            } else {
                self.write_buffer(state)?;
            }
        }
        Ok(())
    }

    /// Returns once the record at `position` is on stable storage.
    fn sync_through(&self, state: &mut MutexGuard<'_, State>, position: Position) -> Result<()> {
        while state.synced <= position && state.synced < state.end {
            state.check_not_poisoned()?;
            if state.syncing.is_taken() {
                self.syncs.wait(state, |state| &state.syncing, position);
                continue;
            }
            state.syncing.reserve();
            self.gather(state);
            let last = state.last;
            let written = self.write_through(state, last).and_then(|()| state.check_not_poisoned());
            if let Err(error) = written {
                state.syncing.target = None;
                return Err(error);
            }
            let target = state.written;
            self.sync_files(state, target)?;
        }
        Ok(())
    }

    /// Commit delay: waits briefly before a sync, so that the threads from the previous group
    /// commit can add their next records to this one. Without the delay, the threads would split
    /// into two groups that sync alternately, and every commit would wait for two syncs. A single
    /// writer is not delayed.
    fn gather(&self, state: &mut MutexGuard<'_, State>) {
        if self.options.background == Background::Caller {
            return;
        }
        let max_delay = (state.last_sync / GATHER_FRACTION).min(GATHER_MAX);
        let begin = Instant::now();
        while state.sync_requests < state.expected_requests && begin.elapsed() < max_delay {
            MutexGuard::unlocked(state, std::thread::yield_now);
        }
    }

    /// Blocks until all records before `target` are on stable storage. `target` must be the start
    /// of a segment. Does not wait for later records.
    pub(super) fn sync_segments_before(
        &self,
        state: &mut MutexGuard<'_, State>,
        target: Position,
    ) -> Result<()> {
        while state.synced < target {
            state.check_not_poisoned()?;
            let last = Position::new(target.segment, 0);
            if state.syncing.is_taken() {
                self.syncs.wait(state, |state| &state.syncing, last);
            } else if state.written < target {
                self.write_through(state, last)?;
            } else {
                self.sync_files(state, target)?;
            }
        }
        Ok(())
    }

    /// Writes the whole buffer on behalf of all waiting threads. No other thread may be writing.
    fn write_buffer(&self, state: &mut MutexGuard<'_, State>) -> Result<()> {
        let target = state.end;
        let chunks = std::mem::take(&mut state.chunks);
        state.writing.take(target);
        let written = MutexGuard::unlocked(state, || self.guarded(|| write(&chunks)));
        self.writes.end(&mut state.writing);
        match written {
            Ok(()) => {
                state.written = target;
                state.counts.writes += chunks.len() as u64;
                state.recycle(chunks);
                self.wake_callbacks(state);
                Ok(())
            }
            Err(error) => Err(self.poison(state, error)),
        }
    }

    /// Syncs all records before `target` on behalf of all waiting threads. The records must already
    /// be written, and no other thread may be leading a sync or have reserved the next sync.
    fn sync_files(&self, state: &mut MutexGuard<'_, State>, target: Position) -> Result<()> {
        debug_assert!(target <= state.written, "only what is written can be synced");
        let before_target =
            |segment: &Segment| Position::new(segment.number, SEGMENT_HEADER_BYTES) < target;
        let dirty: Vec<_> =
            state.dirty.iter().filter(|segment| before_target(segment)).cloned().collect();
        state.syncing.take(target);
        let requests = std::mem::take(&mut state.sync_requests);

        let begin = Instant::now();
        let synced = MutexGuard::unlocked(state, || self.guarded(|| sync(&dirty)));
        state.last_sync = begin.elapsed();

        let group = requests + state.syncing.joined;
        state.expected_requests = group + state.sync_requests;
        self.syncs.end(&mut state.syncing);

        match synced {
            Ok(()) => {
                state.synced = state.synced.max(target);
                let clean = state.written <= target;
                state.dirty.retain(|segment| {
                    segment.number > target.segment || (segment.number == target.segment && !clean)
                });

                state.counts.sync_group.observe(group);
                let micros = state.last_sync.as_nanos().div_ceil(1_000);
                state.counts.sync_micros.observe(u64::try_from(micros).unwrap_or(u64::MAX));
                self.wake_callbacks(state);
                Ok(())
            }
            Err(error) => Err(self.poison(state, error)),
        }
    }

    /// Poisons the log and wakes all waiters. Returns the first failure, which is the error that
    /// all callers get.
    pub(super) fn poison(&self, state: &mut State, error: Error) -> Error {
        let poison = state.poison.get_or_insert_with(|| error.into_poison()).clone();
        self.writes.wake_all();
        self.syncs.wake_all();
        self.callbacks_due.notify_all();
        self.callbacks_called.notify_all();
        self.files_due.notify_all();
        poison
    }

    /// Runs the work that a group commit leader does outside the lock, and poisons the log if the
    /// work panics. Otherwise the round would never end, and the other threads would wait forever.
    fn guarded<T>(&self, work: impl FnOnce() -> T) -> T {
        let guard = PoisonOnPanic(self);
        let result = work();
        std::mem::forget(guard);
        result
    }
}

/// Poisons the log when dropped. Callers `forget` it on success, so it is only dropped during a
/// panic.
pub(super) struct PoisonOnPanic<'a>(pub(super) &'a Shared);

impl Drop for PoisonOnPanic<'_> {
    fn drop(&mut self) {
        let cause = std::io::Error::other("a thread panicked while it wrote to the log");
        let error = Error::io(Operation::Write, &self.0.dir, cause);
        let mut state = self.0.state.lock();
        self.0.poison(&mut state, error);
    }
}

fn write(chunks: &[Chunk]) -> Result<()> {
    for Chunk { segment, start, bytes } in chunks {
        let written = segment.file.write_at(bytes, u64::from(*start));
        written.map_err(|error| Error::io(Operation::Write, &segment.path, error))?;
    }
    Ok(())
}

fn sync(segments: &[Arc<Segment>]) -> Result<()> {
    for segment in segments {
        let synced = segment.file.sync_data();
        synced.map_err(|error| Error::io(Operation::Sync, &segment.path, error))?;
    }
    Ok(())
}
