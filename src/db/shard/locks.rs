//! One shard's view of cross-shard transactions: the locks that a read runs into, and the
//! transactions that a failed coordinator has orphaned.

use std::time::Duration;

use kvstore_core::command::TxnId;
use kvstore_core::error::Result;
use kvstore_storage::engine::{KeyRange, Reader};
use kvstore_storage::util::time::Timestamp;

use super::{ReadHandle, Shard};
use crate::raft::Replica;
use crate::raft::replica::Leader;
use crate::state_machine::locks::{
    Decision, Lock, PreparedTxn, decided_before, decision_of, lock_of, locks_in, prepared_before,
};

/// Maximum number of transactions that one search for orphaned transactions examines.
const LEFT_MAX: usize = 1_000;

/// Lower and upper bound of the time for which a transaction may hold locks; see [`lock_timeout`].
const LOCK_TIMEOUT_MIN: Duration = Duration::from_millis(500);
const LOCK_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// While large writes are congested, the timeout grows by this multiple of their latency, because a
/// live coordinator still has to replicate its other Prepares and its Commit.
const CONGESTION_FACTOR: u32 = 8;
const CONGESTION_ALLOWANCE_MAX: Duration = Duration::from_secs(30);

/// Upper bound on how long a coordinator retries a transaction. If a transaction appears to have
/// been retried for longer, the cause is clock skew.
const TRIED_MAX: Duration = Duration::from_mins(1);

impl ReadHandle {
    /// Returns the locks of transactions that may write one of `keys`. A read must check the locks
    /// before it reads the documents, because it would otherwise miss a transaction that finishes
    /// in between.
    ///
    /// # Errors
    ///
    /// CORRUPTION or INTERNAL if the engine cannot read the locks.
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

    /// Returns the locks of transactions that may write a key in `range`.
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

    /// Returns a transaction's commit record, if this shard has one.
    ///
    /// # Errors
    ///
    /// As [`Self::locks_on`].
    pub(crate) fn decision_of(&self, id: TxnId) -> Result<Option<Decision>> {
        self.0.state().with_engine(|engine| decision_of(engine, id))
    }

    /// Returns the shard's replicated time, which is used for TTL checks, as of the last applied
    /// entry.
    pub(crate) fn clock(&self) -> Timestamp {
        self.0.state().with_engine(Reader::clock)
    }
}

impl Shard {
    /// Returns the prepared transactions whose coordinators appear to have failed, if this node
    /// leads the shard. `is_after_election` is true for the first search of a new leader.
    ///
    /// # Errors
    ///
    /// As [`ReadHandle::locks_on`].
    pub(crate) fn overdue(&self, is_after_election: bool) -> Result<Vec<(TxnId, PreparedTxn)>> {
        self.left(|replica| {
            let has_any = replica.state().unfinished().held > 0;
            has_any.then(|| {
                let latency = self.route.congested_latency(CONGESTION_ALLOWANCE_MAX);
                let allowance = (latency * CONGESTION_FACTOR).min(CONGESTION_ALLOWANCE_MAX);
                overdue(replica, self.route.wall_clock()?, allowance, is_after_election)
            })
        })
    }

    /// Returns the term in which the local replica leads, once it has applied its predecessors' locks.
    pub(crate) fn ready_term(&self) -> Option<u64> {
        let replica = self.route.local_replica()?;
        replica.time_as_leader()?;
        Some(replica.leader_term()?.term)
    }

    /// Returns true if the local replica's leader is missing or silent, or if it is a new leader itself.
    pub(crate) fn is_failing_over(&self) -> bool {
        self.route.local_replica().is_some_and(|replica| match replica.leader() {
            Some(Leader::Here) => self.ready_term().is_none(),
            Some(Leader::There(..)) => replica.is_leader_overdue(),
            None => true,
        })
    }

    /// Returns the commit records that are older than `age` and are still retained for their
    /// participants, because no `Forget` step has released them. The result is empty unless this
    /// node leads the shard.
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

    /// Returns true if the local replica has unresolved transactions and is not a quiesced
    /// follower.
    pub fn has_unfinished(&self) -> bool {
        let unfinished = self
            .route
            .local_replica()
            .filter(|replica| !replica.is_quiesced_follower())
            .map(|replica| replica.state().unfinished());
        unfinished.is_some_and(|it| it.held + it.decided > 0)
    }
}

fn overdue(
    replica: &Replica,
    wall: Timestamp,
    allowance: Duration,
    is_after_election: bool,
) -> Result<Vec<(TxnId, PreparedTxn)>> {
    let (engine, now) = (replica.state().engine(), replica.now());
    let held_min = if is_after_election { Duration::ZERO } else { LOCK_TIMEOUT_MIN };

    let mut overdue = Vec::new();
    for (id, held) in prepared_before(&*engine, before(replica, held_min), LEFT_MAX)? {
        let lock = held.keys.first().map(|key| lock_of(&*engine, key.as_bytes())).transpose()?;
        let first_try = lock.flatten().map_or(wall, |lock| lock.first_try());
        let age = wall.saturating_since(first_try);

        // The shard's clock may have stood still without a leader, which would look like earlier attempts.
        let held_for = if is_after_election { age } else { now.saturating_since(held.since) };
        let tried_for = age.saturating_sub(held_for);
        if held_for >= lock_timeout(held.keys.len(), tried_for) + allowance {
            overdue.push((id, held));
        }
    }
    Ok(overdue)
}

/// Returns how long a transaction may hold its locks before the leader tries to abort it. `keys` is
/// the number of locked keys.
///
/// The timeout grows with the number of keys and the duration of earlier attempts. With a fixed
/// timeout, a large transaction or one on a slow network would be aborted on every attempt.
fn lock_timeout(keys: usize, tried_for: Duration) -> Duration {
    let tried_for = if tried_for > TRIED_MAX { Duration::ZERO } else { tried_for };
    LOCK_TIMEOUT_MIN
        .max(Duration::from_millis(2 * keys as u64) + 2 * tried_for)
        .min(LOCK_TIMEOUT_MAX)
}

fn before(replica: &Replica, age: Duration) -> Timestamp {
    let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    Timestamp::from_millis(replica.now().as_millis().saturating_sub(age))
}
