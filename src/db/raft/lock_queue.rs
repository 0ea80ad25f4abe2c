//! Wait queue for commands whose keys are locked by a cross-shard transaction, using wait-die.
//!
//! Correctness does not depend on this module, because the state machine rejects any command that
//! hits a lock. The queue keeps such commands out of the log until they can succeed, and keeps the
//! writes to a key in arrival order. When there are no locks, it costs two atomic loads.
//!
//! | command | waits |
//! |---|---|
//! | a write from a client of this node | until the lock is released |
//! | writes forwarded by another node | until the lock is released or a timeout expires. They are then proposed, and the forwarding node resends those that still hit the lock |
//! | a transaction step | up to a timeout, and only if every transaction that holds or waits for one of its keys is younger. Otherwise its coordinator retries the transaction |
//!
//! Wait-die prevents deadlocks: a transaction waits only for younger ones, so there are no cycles
//! and the oldest transaction always makes progress.
//!
//! Used by the route to the leader (`node/route/writes`) and by standalone replicas.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kvstore_core::command::Outcome;
use kvstore_core::types::Key;
use kvstore_storage::engine::Reader;
use parking_lot::Mutex;

use super::prefetch::Prefetcher;
use super::queued::QueuedCommands;
use super::state::ReplicaState;
use super::write_order::SequencesInBatch;
use crate::state_machine::locks::lock_of;

/// The commands of one shard that are waiting for transaction locks, in arrival order.
pub(crate) struct LockWaitQueue {
    waiting: Mutex<Vec<QueuedCommands>>,
    count: AtomicUsize,
    /// Maximum time that forwarded writes and two-phase commit steps wait for a lock.
    wait_max: Duration,
    prefetcher: Prefetcher,
}

/// What to do with a command that is about to be proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LockVerdict {
    Go,
    Wait,
    /// Reject the command, and report to the transaction's coordinator that a key is locked.
    Refuse,
}

/// The keys that commands earlier in the queue are waiting for.
struct AwaitedKeys<'a> {
    wait_max: Duration,
    /// Keys of waiting writes.
    written: HashSet<&'a Key>,
    /// For each key, the age (start timestamp) of the oldest transaction that is waiting for it.
    ages: HashMap<&'a Key, u64>,
    /// The pipelined writes that do not wait. Their successors must enter the same entry.
    passed: SequencesInBatch,
}

impl LockWaitQueue {
    /// Creates an empty queue. Forwarded writes and transaction steps wait for at most `wait_max`.
    pub(crate) const fn new(wait_max: Duration) -> Self {
        Self {
            waiting: Mutex::new(Vec::new()),
            count: AtomicUsize::new(0),
            wait_max,
            prefetcher: Prefetcher::new(),
        }
    }

    /// Returns true if no command is waiting.
    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// Returns the commands that can be proposed now, including previously queued ones. The
    /// remaining commands are queued or rejected.
    pub(crate) fn pass(
        &self,
        state: &ReplicaState,
        commands: Vec<QueuedCommands>,
    ) -> Vec<QueuedCommands> {
        if self.is_empty() && !state.has_locks() {
            return commands;
        }

        let mut waiting = self.waiting.lock();
        let mut all: Vec<_> = waiting.drain(..).map(|queued| (true, queued)).collect();
        all.extend(commands.into_iter().map(|queued| (false, queued)));
        // Restore arrival order, because `commands` may include older commands that were already
        // proposed once and hit a lock in the state machine.
        all.sort_by_key(|(_, queued)| queued.rank());

        let decide = |engine: &dyn Reader| {
            let mut claims = AwaitedKeys {
                wait_max: self.wait_max,
                written: HashSet::new(),
                ages: HashMap::new(),
                passed: SequencesInBatch::default(),
            };
            all.iter().map(|(_, queued)| claims.verdict_for(engine, queued)).collect::<Vec<_>>()
        };
        let engine = state.engine();
        let verdicts =
            self.prefetcher.run(&engine, || decide(&*engine), |reader| drop(decide(reader)));
        assert_eq!(verdicts.len(), all.len(), "no command is dropped");

        let mut passed = Vec::new();
        for ((has_waited, queued), verdict) in all.into_iter().zip(verdicts) {
            match verdict {
                LockVerdict::Wait if queued.is_cancelled() => {}
                LockVerdict::Wait => {
                    if !has_waited {
                        queued.put_back();
                    }
                    waiting.push(queued);
                }
                // The client may have cancelled while the command was waiting.
                _ if has_waited && !queued.take() => {}
                LockVerdict::Go => passed.push(queued),
                LockVerdict::Refuse => {
                    debug_assert!(queued.age().is_some(), "only a transaction dies in wait-die");
                    queued.answer(&mut std::iter::once(Outcome::Locked), None, None);
                }
            }
        }

        self.count.store(waiting.len(), Ordering::Release);
        passed
    }

    /// Removes and returns all waiting commands. Their clients can still cancel them.
    pub(crate) fn take_all(&self) -> Vec<QueuedCommands> {
        let mut waiting = self.waiting.lock();
        self.count.store(0, Ordering::Release);
        std::mem::take(&mut *waiting)
    }
}

impl<'a> AwaitedKeys<'a> {
    fn verdict_for(&mut self, engine: &dyn Reader, queued: &'a QueuedCommands) -> LockVerdict {
        let keys: Vec<&Key> =
            queued.commands().iter().flat_map(|command| command.change.keys()).collect();
        // Ignore errors from reading a lock, because the state machine will hit the same corruption
        // and report it.
        let lock = |key: &&Key| lock_of(engine, key.as_bytes()).ok().flatten();
        let is_late = queued.since.elapsed() >= self.wait_max;

        let Some(age) = queued.age() else {
            let waits = keys.iter().any(|key| self.written.contains(key) || lock(key).is_some());
            let turn = queued.turn.as_ref();
            if !waits || is_late && queued.is_forwarded() || self.passed.has_predecessor_of(turn) {
                self.passed.add(turn);
                return LockVerdict::Go;
            }
            self.written.extend(keys);
            return LockVerdict::Wait;
        };

        // Wait-die: a transaction step waits only if it is older than all competing transactions.
        let others = keys.iter().flat_map(|key| {
            let waits = self.ages.get(key).copied();
            lock(key).map(|lock| lock.age).into_iter().chain(waits)
        });
        match others.min() {
            None => LockVerdict::Go,
            Some(oldest) if oldest <= age || is_late => LockVerdict::Refuse,
            Some(_) => {
                for key in keys {
                    let known = self.ages.entry(key).or_insert(age);
                    *known = age.min(*known);
                }
                LockVerdict::Wait
            }
        }
    }
}
