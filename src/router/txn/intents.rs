//! Reads that meet locks of transactions over several shards. They do not wait for a decision.
//!
//! A document under a lock is right as long as the transaction has not committed. So the reader
//! asks its home, once for all transactions of a read:
//!
//! | the home says | the read |
//! |---|---|
//! | it has not committed, and still may | is right: it was true when the home answered |
//! | it has committed | begins anew, as the shard has yet to do the writes; the second time the reader sends it the decision |
//! | nothing, and it is late | begins anew: the decision may have been forgotten, because the shard has followed it. If the lock is there still, nobody has committed it, and the read is right |
//!
//! Locks that only a later try has met do not matter: their transactions commit after the read
//! began, and what is under them was true then. So a read comes to an end, however many
//! transactions there are.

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
use crate::shard::{Freshness, ReadHandle};
use crate::types::ShardId;

/// First pause before a shard is read again that has yet to do its part. It doubles each time.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);

impl Router {
    /// Sends `read` about `shards`, as [`Self::gather`] does, until no transaction can have
    /// changed the results before.
    ///
    /// # Errors
    ///
    /// Those of [`GatherResult::whole`]; NO_LEADER if the deadline passes before a decision is
    /// followed.
    pub(in crate::router) async fn gather_settled<T>(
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
            let result = gathered.whole()?;
            met.retain(|lock| first.as_ref().is_none_or(|first| first.contains(lock)));
            if met.is_empty() || injected_bugs::is(Bug::SkippedLocks) {
                return Ok(result);
            }
            // Few reads need it, and it is large.
            let committed = Box::pin(self.committed(slices, &met, &mut late, deadline)).await?;
            let Some(committed) = committed else { return Ok(result) };
            if Instant::now() + pause >= deadline {
                let message =
                    "the deadline passed while a shard had yet to do its part of a transaction";
                return Err(Error::new(Reason::NoLeader, message));
            }
            if pause > FIRST_PAUSE {
                for (lock, succeeded) in committed {
                    let decided = CommitDecision { succeeded, vote: lock.vote };
                    // Somebody else may have told the shard. The next read tells if it has
                    // followed.
                    let told = self.finish(lock.shard, lock.id, Some(decided), deadline);
                    let _ = Box::pin(told).await;
                }
            }
            first = Some(met);
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Asks the homes of `met` which of them have committed. Returns `None` if what was read is
    /// right. `late` has those that nobody can commit, if their locks are there still.
    async fn committed(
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
            let told = told.and_then(GatherResult::whole)?;
            for decisions in told.into_iter().flatten() {
                for lock in &locks {
                    let found = decisions.committed.iter().find(|(id, ..)| *id == lock.id);
                    match found {
                        Some((_, succeeded, votes)) => {
                            // The decision does not count for a lock that it does not name.
                            if votes.contains(&(lock.shard, lock.vote)) {
                                committed.push((*lock, *succeeded));
                                is_right = false;
                            }
                        }
                        // An earlier answer was that nobody can commit it.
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

/// Returns the locks that a read meets, unless it may be old.
pub(in crate::router) fn met_locks(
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

/// Reads which transactions have committed at their home.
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
