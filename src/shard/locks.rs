//! Transactions over several shards, as one of their shards knows them: the locks that a read
//! meets, and those that are left over when a coordinator has died.

use std::time::Duration;

use super::{ReadHandle, Shard};
use crate::command::TxnId;
use crate::error::Result;
use crate::raft::Replica;
use crate::state_machine::locks::{
    Decision, Lock, PreparedTxn, decided_before, decision_of, held_before, lock_of, locks_in,
};
use crate::storage::{KeyRange, Reader};
use crate::util::time::Timestamp;

/// Most transactions that are looked at together.
const LEFT_MAX: usize = 1_000;

/// Shortest and longest time for which a transaction may hold keys, see [`patience`].
const PATIENCE_MIN: Duration = Duration::from_millis(500);
const PATIENCE_MAX: Duration = Duration::from_secs(5);

/// No coordinator tries for longer. A transaction that seems older comes from a wrong clock.
const TRIED_MAX: Duration = Duration::from_mins(1);

impl ReadHandle {
    /// Returns the locks of transactions that may write one of `keys`. A read looks at them before
    /// it looks at documents: otherwise it would miss a transaction that ends in between.
    ///
    /// # Errors
    ///
    /// CORRUPTION or INTERNAL, when the engine cannot read them.
    pub(crate) fn locks_on<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Result<Vec<Lock>> {
        let state = self.0.state();
        if !state.has_locks() {
            return Ok(Vec::new());
        }
        state.with_engine(|engine| {
            let mut found = Vec::new();
            for key in keys {
                found.extend(lock_of(engine, key)?.filter(|lock| lock.is_written));
            }
            Ok(found)
        })
    }

    /// Does the same for all keys of `range`.
    ///
    /// # Errors
    ///
    /// As [`Self::locks_on`].
    pub(crate) fn locks_in(&self, range: KeyRange<'_>) -> Result<Vec<Lock>> {
        let state = self.0.state();
        if !state.has_locks() {
            return Ok(Vec::new());
        }
        state.with_engine(|engine| locks_in(engine, range))
    }

    /// Returns the decision about a transaction, if it has committed here.
    ///
    /// # Errors
    ///
    /// As [`Self::locks_on`].
    pub(crate) fn decision_of(&self, id: TxnId) -> Result<Option<Decision>> {
        self.0.state().with_engine(|engine| decision_of(engine, id))
    }

    /// The clock of the shard, as of the last applied entry.
    pub(crate) fn clock(&self) -> Timestamp {
        self.0.state().with_engine(Reader::clock)
    }
}

impl Shard {
    /// True if the replica here may lead, and has locks or decisions.
    pub(crate) fn has_unfinished(&self) -> bool {
        let unfinished = self
            .route
            .local_replica()
            .filter(|replica| !replica.follows_asleep())
            .map(|replica| replica.state().unfinished());
        unfinished.is_some_and(|it| it.held + it.decided > 0)
    }

    /// Returns the transactions whose coordinators seem to have died, if the shard is led here.
    ///
    /// # Errors
    ///
    /// As [`ReadHandle::locks_on`].
    pub(crate) fn overdue(&self) -> Result<Vec<(TxnId, PreparedTxn)>> {
        self.left(|replica| {
            let has_any = replica.state().unfinished().held > 0;
            has_any.then(|| overdue(replica, self.route.wall_clock()?))
        })
    }

    /// Returns the transactions that were committed here more than `age` ago and are not forgotten,
    /// if the shard is led here.
    ///
    /// # Errors
    ///
    /// As [`ReadHandle::locks_on`].
    pub(crate) fn decided_for(&self, age: Duration) -> Result<Vec<(TxnId, Decision)>> {
        self.left(|replica| {
            let upto = before(replica, age);
            let has_any = replica.state().unfinished().decided > 0;
            has_any.then(|| {
                replica.state().with_engine(|engine| decided_before(engine, upto, LEFT_MAX))
            })
        })
    }

    fn left<T>(&self, find: impl FnOnce(&Replica) -> Option<Result<Vec<T>>>) -> Result<Vec<T>> {
        let replica = self.route.local_replica().filter(|replica| replica.is_leader());
        replica.and_then(|replica| find(&replica)).unwrap_or_else(|| Ok(Vec::new()))
    }
}

fn overdue(replica: &Replica, wall: Timestamp) -> Result<Vec<(TxnId, PreparedTxn)>> {
    let (engine, now) = (replica.state().engine(), replica.now());
    let mut overdue = Vec::new();
    for (id, held) in held_before(&*engine, before(replica, PATIENCE_MIN), LEFT_MAX)? {
        let lock = held.keys.first().map(|key| lock_of(&*engine, key.as_bytes())).transpose()?;
        let first_try = lock.flatten().map_or(wall, |lock| lock.first_try());
        let held_for = now.saturating_since(held.since);
        let tried_for = wall.saturating_since(first_try).saturating_sub(held_for);
        if held_for >= patience(held.keys.len(), tried_for) {
            overdue.push((id, held));
        }
    }
    Ok(overdue)
}

/// Returns the time for which a transaction may hold `keys` before the leader has it aborted.
///
/// The time grows with the keys, and with the time of all earlier tries. With a fixed time a large
/// transaction, or one on a slow network, would be aborted in every try.
fn patience(keys: usize, tried_for: Duration) -> Duration {
    let tried_for = if tried_for > TRIED_MAX { Duration::ZERO } else { tried_for };
    PATIENCE_MIN.max(Duration::from_millis(2 * keys as u64) + 2 * tried_for).min(PATIENCE_MAX)
}

fn before(replica: &Replica, age: Duration) -> Timestamp {
    let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    Timestamp::from_millis(replica.now().as_millis().saturating_sub(age))
}
