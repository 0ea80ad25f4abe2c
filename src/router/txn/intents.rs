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
//! Locks first seen on a retry are ignored: their transactions commit after the read began, so the
//! locked documents were current at that time. This guarantees that a read terminates under any
//! transaction load.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::Router;
use super::super::gather::GatherResult;
use super::super::remote::{Decisions, EncounteredLock, ReadRequest};
use super::super::shard_map::ShardMap;
use super::super::typed_read::Read;
use crate::command::{CommitDecision, TxnId};
use crate::error::{Error, Reason, Result};
use crate::injected_bugs::{self, Bug};
use crate::shard::leases::LeaseQuery;
use crate::shard::{Freshness, ReadHandle};
use crate::storage::KeyRange;
use crate::types::ShardId;

/// Initial backoff before rereading a shard that has yet to apply a decision. It doubles each time.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);

impl Router {
    /// As [`Self::gather`], but retries until the results are certain to include every transaction
    /// that committed before the read began.
    ///
    /// # Errors
    ///
    /// The errors of [`GatherResult::into_complete`]; NO_LEADER if the deadline passes before a
    /// participant applies a decision.
    pub(in crate::router) async fn gather_resolved<T>(
        &self,
        read: &Read<T>,
        shards: &(ShardMap, BTreeSet<ShardId>),
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Vec<T>> {
        let mut late = BTreeSet::new();
        let mut pause = FIRST_PAUSE;
        let mut first: Option<BTreeSet<EncounteredLock>> = None;
        loop {
            let (slices, asked) = (shards.0, shards.1.clone());
            let mut gathered = self.gather(read, (slices, asked), freshness, deadline).await?;
            let mut met = std::mem::take(&mut gathered.locks);
            let result = gathered.into_complete()?;
            met.retain(|lock| first.as_ref().is_none_or(|first| first.contains(lock)));
            if met.is_empty() || injected_bugs::is(Bug::SkippedLocks) {
                return Ok(result);
            }
            // Boxed, because the future is large and few reads need it.
            let committed = Box::pin(self.committed(slices, &met, &mut late, deadline)).await?;
            let Some(committed) = committed else { return Ok(result) };
            if Instant::now() + pause >= deadline {
                let message = "the deadline passed while waiting for a shard to apply a committed transaction";
                return Err(Error::new(Reason::NoLeader, message));
            }
            if pause > FIRST_PAUSE {
                for (lock, succeeded) in committed {
                    let decided = CommitDecision { succeeded, vote: lock.vote };
                    // Ignore errors, because the coordinator may also deliver the decision. The
                    // next read shows whether it was applied.
                    let told = self.finish(lock.shard, lock.id, Some(decided), deadline);
                    let _ = Box::pin(told).await;
                }
            }
            first = Some(met);
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Asks the primary shards whether the transactions whose locks a read encountered (`met`) have
    /// committed. Returns `None` if the read's result is valid. Otherwise the read must be retried,
    /// and this function returns the locks of the committed transactions.
    ///
    /// `late` accumulates the locks whose commit deadline has passed without a decision. If a retry
    /// sees such a lock again, its transaction was aborted.
    pub(in crate::router) async fn committed(
        &self,
        slices: ShardMap,
        met: &BTreeSet<EncounteredLock>,
        late: &mut BTreeSet<EncounteredLock>,
        deadline: Instant,
    ) -> Result<Option<Vec<(EncounteredLock, bool)>>> {
        let mut homes = BTreeMap::<ShardId, Vec<EncounteredLock>>::new();
        for lock in met {
            homes.entry(lock.home).or_default().push(*lock);
        }
        let (mut committed, mut is_right) = (Vec::new(), true);
        for (home, locks) in homes {
            let ids = locks.iter().map(|lock| lock.id).collect();
            let request = Read::decisions(ids);
            let asked = (slices, BTreeSet::from([home]));
            let told = self.gather(&request, asked, Freshness::Linearizable, deadline).await;
            let told = told.and_then(GatherResult::into_complete)?;
            for decisions in told.into_iter().flatten() {
                for lock in &locks {
                    let found = decisions.committed.iter().find(|(id, ..)| *id == lock.id);
                    match found {
                        Some((_, succeeded, votes)) => {
                            // The commit decision applies to this lock only if it lists the
                            // sequence number of the Prepare that took the lock.
                            if votes.contains(&(lock.shard, lock.vote)) {
                                committed.push((*lock, *succeeded));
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

/// Returns the locks on the keys of a read. Stale reads ignore locks.
pub(in crate::router) fn encountered_locks(
    request: &ReadRequest,
    handles: &[(ShardId, ReadHandle)],
    freshness: Freshness,
) -> Result<Vec<EncounteredLock>> {
    let mut met = Vec::new();
    if freshness == Freshness::Stale {
        return Ok(met);
    }
    for (shard, handle) in handles {
        let locks = match request {
            ReadRequest::Documents(wanted) => {
                let positions = wanted.positions_in(&[*shard]);
                let keys = positions.iter().map(|&position| wanted.keys[position].as_bytes());
                handle.locks_on(keys)?
            }
            ReadRequest::Page { query, .. } => handle.locks_in(query.range())?,
            ReadRequest::Leases(LeaseQuery::Keys(_)) => handle.locks_in(KeyRange::ALL)?,
            _ => Vec::new(),
        };
        met.extend(locks.into_iter().map(|lock| EncounteredLock {
            shard: *shard,
            home: lock.home,
            id: lock.id,
            vote: lock.vote,
            not_after: lock.not_after,
        }));
    }
    Ok(met)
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
            committed.push((*id, decision.succeeded(), decision.votes));
        }
    }
    Ok(Decisions { shard, clocks: [before, handle.clock()], committed })
}
