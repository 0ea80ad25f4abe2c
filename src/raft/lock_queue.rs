//! Commands that wait because a transaction over several shards has locked their keys.
//!
//! The state machine refuses commands that meet a lock, whoever proposed them. So what is right
//! does not depend on this module. It keeps such commands out of the log until they can work, and
//! keeps the writes of a key in the order of the calls. Without locks it costs two atomic loads.
//!
//! | command | waits |
//! |---|---|
//! | a write of this node's callers | until the lock has gone |
//! | writes that another node has forwarded | as well, for a limited time. Then they go on, and that node sends again what meets the lock still |
//! | a step of a transaction | if all that have a key, or wait for it, are younger, for a limited time. Otherwise its coordinator begins anew |
//!
//! Transactions wait for younger ones only. So they never wait for each other in a circle, and the
//! oldest one always goes on.
//!
//! Callers: the route to the leader (`node/route/writes`), and replicas that are alone.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::queued::QueuedCommands;
use super::state::ReplicaState;
use crate::command::Outcome;
use crate::state_machine::locks::lock_of;
use crate::storage::Reader;
use crate::types::Key;

/// See the [module](self).
pub(crate) struct LockWaitQueue {
    waiting: Mutex<Vec<QueuedCommands>>,
    count: AtomicUsize,
    /// Longest wait of a command on which another node or a transaction depends.
    wait_max: Duration,
}

/// The fate of a command that is to be proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LockVerdict {
    Go,
    Wait,
    /// Its coordinator hears that a key is locked.
    Refuse,
}

/// The keys that commands in front are waiting for.
struct AwaitedKeys<'a> {
    wait_max: Duration,
    /// Keys of writes.
    written: HashSet<&'a Key>,
    /// The age of the oldest transaction that waits for a key.
    ages: HashMap<&'a Key, u64>,
}

impl LockWaitQueue {
    /// Nothing waits yet. Some commands will wait for `wait_max` at most.
    pub(crate) const fn new(wait_max: Duration) -> Self {
        Self { waiting: Mutex::new(Vec::new()), count: AtomicUsize::new(0), wait_max }
    }

    /// True if nothing waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// Returns the commands that can be proposed now, those that have waited included.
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
        // Some commands were in the log before, and were refused there.
        all.sort_by_key(|(_, queued)| queued.since);
        let verdicts = state.with_engine(|engine| {
            let (wait_max, written, ages) = (self.wait_max, HashSet::new(), HashMap::new());
            let mut claims = AwaitedKeys { wait_max, written, ages };
            all.iter().map(|(_, queued)| claims.judge(engine, queued)).collect::<Vec<_>>()
        });
        let mut passed = Vec::new();
        for ((has_waited, queued), verdict) in all.into_iter().zip(verdicts) {
            match verdict {
                LockVerdict::Wait if queued.has_left() => {}
                LockVerdict::Wait => {
                    if !has_waited {
                        queued.put_back();
                    }
                    waiting.push(queued);
                }
                // Its caller may have left.
                _ if has_waited && !queued.take() => {}
                LockVerdict::Go => passed.push(queued),
                LockVerdict::Refuse => queued.answer(&mut std::iter::once(Outcome::Locked), None),
            }
        }
        self.count.store(waiting.len(), Ordering::Release);
        passed
    }

    /// Returns all commands that wait. Their callers may leave.
    pub(crate) fn give_up(&self) -> Vec<QueuedCommands> {
        let mut waiting = self.waiting.lock();
        self.count.store(0, Ordering::Release);
        std::mem::take(&mut *waiting)
    }
}

impl<'a> AwaitedKeys<'a> {
    fn judge(&mut self, engine: &dyn Reader, queued: &'a QueuedCommands) -> LockVerdict {
        let keys: Vec<&Key> =
            queued.commands().iter().flat_map(|command| command.change.keys()).collect();
        // The state machine meets damage as well, and tells.
        let lock = |key: &&Key| lock_of(engine, key.as_bytes()).ok().flatten();
        let is_late = queued.since.elapsed() >= self.wait_max;
        let Some(age) = queued.age() else {
            let waits = keys.iter().any(|key| self.written.contains(key) || lock(key).is_some());
            if !waits || is_late && queued.is_forwarded() {
                return LockVerdict::Go;
            }
            self.written.extend(keys);
            return LockVerdict::Wait;
        };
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
