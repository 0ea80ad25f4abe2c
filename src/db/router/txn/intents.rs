//! Write intent resolution for reads that encounter cross-shard transaction locks. Reads never wait
//! for an undecided transaction.
//!
//! A locked document is still current as long as its transaction has not committed. The reader
//! therefore queries each primary shard, with one request for all of the read's transactions:
//!
//! | primary shard's response | effect on the read |
//! |---|---|
//! | not committed, but may still commit | the result is valid, because it was current when the primary responded |
//! | committed | retry, because the participant has not applied the writes yet. The second time, the reader sends the decision to the participant |
//! | no decision, and `not_after` has passed | retry, because the participant may have applied the decision and the primary forgotten it. If the lock is still there, the transaction never committed and the result is valid |
//!
//! A retry may encounter new locks, whose transactions commit after the read began. Each of those
//! documents was current at some time during the read, so a read that is linearizable per key ignores
//! new locks, and terminates under any transaction load. An atomic read must check them too
//! (`router/atomic_reads.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvstore_core::cluster::Capability;
use kvstore_core::command::TxnId;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use tokio::time::{Instant, sleep};

use super::super::gather::GatherResult;
use super::super::remote::{Decisions, EncounteredLock};
use super::super::shard_map::ShardMap;
use super::super::typed_read::Read;
use super::Transactions;
use crate::injected_bugs::{self, Bug};
use crate::shard::{Freshness, ReadHandle};

/// Initial backoff before rereading a shard that has yet to apply a decision. It doubles each time.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Number of times that new transactions may invalidate an atomic read before it gives up.
const RACES_MAX: u32 = 6;

/// A cross-shard read that has taken this long gives up after half as many races, because a large read
/// is expensive to repeat, and likely to lose again.
const SLOW_READ: Duration = Duration::from_millis(50);

/// The progress of a read that is repeated because of locks.
struct Retries {
    /// The locks of the previous attempt.
    previous: BTreeSet<EncounteredLock>,
    /// As in [`Transactions::committed`].
    late: BTreeSet<EncounteredLock>,
    pause: Duration,
}

impl Retries {
    const fn new() -> Self {
        Self { previous: BTreeSet::new(), late: BTreeSet::new(), pause: FIRST_PAUSE }
    }
}

impl Transactions<'_> {
    /// As [`Router::gather`], but retries until the results are certain to include every transaction
    /// that committed before the read began.
    ///
    /// # Errors
    ///
    /// The errors of [`GatherResult::into_complete`]; NO_LEADER if the deadline passes before a
    /// participant applies a decision.
    pub(in crate::router) async fn gather_resolved<T>(
        self,
        read: &Read<T>,
        shards: &(ShardMap, BTreeSet<ShardId>),
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Vec<T>> {
        let mut retries = Retries::new();
        loop {
            let mut gathered =
                self.router.gather(read, shards.clone(), freshness, deadline).await?;
            let mut locks = std::mem::take(&mut gathered.locks);
            let result = gathered.into_complete()?;

            locks.retain(|lock| retries.previous.is_empty() || retries.previous.contains(lock));
            // Boxed, because the future is large and few reads need it.
            if locks.is_empty()
                || Box::pin(self.validate_read(shards.0, locks, &mut retries, deadline)).await?
            {
                return Ok(result);
            }
        }
    }

    /// As [`Self::gather_resolved`], but the results have each transaction entirely or not at all.
    /// Returns `None` if new transactions keep invalidating the read.
    pub(in crate::router) async fn gather_atomically<T>(
        self,
        read: &Read<T>,
        shards: &(ShardMap, BTreeSet<ShardId>),
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Option<Vec<T>>> {
        let is_cross_shard = shards.1.len() > 1 && freshness != Freshness::Stale;
        let is_supported = !is_cross_shard || self.router.has_capability(Capability::AtomicReads);
        if !is_supported || injected_bugs::is(Bug::IgnoredLaterLocks) {
            return Box::pin(self.gather_resolved(read, shards, freshness, deadline))
                .await
                .map(Some);
        }

        let slow_from = is_cross_shard.then(|| Instant::now() + SLOW_READ);
        let is_slow = || slow_from.is_some_and(|from| Instant::now() >= from);
        let mut retries = Retries::new();
        let mut races = 0;
        while races < RACES_MAX / 2 || races < RACES_MAX && !is_slow() {
            let mut known = Vec::new();
            if is_cross_shard && !injected_bugs::is(Bug::IgnoredConcurrentTxns) {
                for id in &shards.1 {
                    known.push((*id, self.router.shard_of_id(*id)?.known_index()));
                }
            }

            let mut gathered =
                self.router.gather(read, shards.clone(), freshness, deadline).await?;
            // A node that has not learned the cluster version yet reports no index.
            let is_concurrent = known
                .into_iter()
                .any(|(id, known)| gathered.written_at.get(&id).is_none_or(|it| *it > known));
            let locks = std::mem::take(&mut gathered.locks);
            let result = gathered.into_complete()?;
            if is_concurrent {
                races += 1;
                continue;
            }

            races += u32::from(!locks.is_subset(&retries.previous));
            if locks.is_empty()
                || Box::pin(self.validate_read(shards.0, locks, &mut retries, deadline)).await?
            {
                return Ok(Some(result));
            }
        }
        Ok(None)
    }

    /// Returns true if a result is valid despite its `locks`. Otherwise waits until the read should
    /// be repeated.
    async fn validate_read(
        self,
        slices: ShardMap,
        locks: BTreeSet<EncounteredLock>,
        retries: &mut Retries,
        deadline: Instant,
    ) -> Result<bool> {
        if injected_bugs::is(Bug::SkippedLocks) {
            return Ok(true);
        }
        let committed = self.committed(slices, &locks, &mut retries.late, deadline).await?;
        let Some(mut committed) = committed else { return Ok(true) };

        if !locks.is_disjoint(&retries.previous) {
            retries.pause = PAUSE_MAX.min(retries.pause * 2);
        }
        if Instant::now() + retries.pause >= deadline {
            let message =
                "the deadline passed while waiting for a shard to apply a committed transaction";
            return Err(Error::new(Reason::NoLeader, message));
        }

        committed.retain(|lock| retries.previous.contains(lock));
        for lock in committed {
            // Ignore errors, because the coordinator may also deliver the decision. The next read
            // shows whether it was applied.
            let _ = self.unlock(lock.shard, lock.id, (lock.home, lock.not_after), deadline).await;
        }

        retries.previous = locks;
        sleep(retries.pause).await;
        Ok(false)
    }

    /// Asks the primary shards whether the transactions whose locks a read encountered (`met`) have
    /// committed. Returns `None` if the read's result is valid. Otherwise the read must be retried,
    /// and this function returns the locks of the committed transactions.
    ///
    /// `late` accumulates the locks whose commit deadline has passed without a decision. If a retry
    /// sees such a lock again, its transaction was aborted.
    pub(in crate::router) async fn committed(
        self,
        slices: ShardMap,
        met: &BTreeSet<EncounteredLock>,
        late: &mut BTreeSet<EncounteredLock>,
        deadline: Instant,
    ) -> Result<Option<Vec<EncounteredLock>>> {
        let mut homes = BTreeMap::<ShardId, Vec<EncounteredLock>>::new();
        for lock in met {
            homes.entry(lock.home).or_default().push(*lock);
        }

        let mut committed = Vec::new();
        let mut is_right = true;
        for (home, locks) in homes {
            let ids = locks.iter().map(|lock| lock.id).collect();
            let request = Read::decisions(ids);
            let asked = (slices, BTreeSet::from([home]));
            let told = self.router.gather(&request, asked, Freshness::Linearizable, deadline).await;
            let told = told.and_then(GatherResult::into_complete)?;

            for decisions in told.into_iter().flatten() {
                for lock in &locks {
                    let found = decisions.committed.iter().find(|(id, ..)| *id == lock.id);
                    match found {
                        Some((_, _, votes)) => {
                            // The commit decision applies to this lock only if it lists the
                            // sequence number of the Prepare that took the lock.
                            if votes.contains(&(lock.shard, lock.vote)) {
                                committed.push(*lock);
                                is_right = false;
                            }
                        }
                        // An earlier response showed that the transaction can no longer commit.
                        None if late.contains(lock) => {}
                        None => {
                            let [before, after] = decisions.clocks;
                            if before > lock.not_after {
                                late.insert(*lock);
                            }
                            is_right &= after <= lock.not_after;
                        }
                    }
                }
            }
        }

        Ok((!is_right).then_some(committed))
    }
}

/// Reads which of the transactions `ids` have committed on their primary shard `shard`.
pub(in crate::router) fn decisions_of(
    shard: ShardId,
    handle: &ReadHandle,
    ids: &[TxnId],
) -> Result<Decisions> {
    let before = handle.clock();
    let mut committed = Vec::new();
    for id in ids {
        if let Some(decision) = handle.decision_of(*id)? {
            committed.push((*id, decision.verdict(), decision.votes));
        }
    }
    Ok(Decisions { shard, clocks: [before, handle.clock()], committed })
}
