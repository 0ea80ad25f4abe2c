//! The coordinator of a transaction over several shards. It keeps nothing on disk.
//!
//! The **home** is the first of the transaction's shards, so a repeat finds the same one.
//!
//! 1. **Prepare** goes to all others at once. Each checks its conditions, locks its keys, and
//!    answers with a vote.
//! 2. **Commit** goes to the home, with all votes. One entry of its log picks the list, does the
//!    home's part, and keeps decision and outcome.
//! 3. The caller is answered.
//! 4. **Finish** goes to the others. They do their part and unlock.
//! 5. **Forget** goes to the home, for many transactions at once.
//!
//! # When something goes wrong
//!
//! | what | what happens |
//! |---|---|
//! | a key is locked, or a Prepare has no answer | the transaction is aborted, and begins anew under another id. It keeps its age, so it gets its turn |
//! | Commit was not sent | certainly not applied |
//! | Commit has no answer | it is sent again: the home applies it once. The coordinator aborts only after the home has settled that it never commits |
//! | the coordinator dies | the leaders of the shards ask the home (`orphans.rs`) |
//!
//! `not_after` bounds the time for which a home has to remember what was not committed. It is a
//! time of the home's clock, which the coordinator guesses. A home that refuses it tells its time.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};

use super::super::{Router, refusal, wait};
use super::sub_txns::{PreparedSubTxn, SubTxn, cut, rest, with_found};
use crate::command::{
    Change, Command, Commit, CommitDecision, Outcome, Prepare, PrepareNumbers, Txn, TxnId,
    TxnOutcome, TxnStep, TxnStepResult,
};
use crate::error::{Error, Kind, Reason, Result};
use crate::injected_bugs::{self, Bug};
use crate::raft::types::{random_id, spawn};
use crate::state_machine::Fingerprint;
use crate::state_machine::locks::AGE_RANDOM_BITS;
use crate::types::{RequestId, ShardId};
use crate::util::time::Timestamp;

/// Time in which the home has to commit a try.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// Time in which the other shards have to lock their keys.
const PREPARE_WITHIN: Duration = Duration::from_secs(5);

/// Time for telling shards the decision. Their leaders ask for it themselves after that.
const FINISH_WITHIN: Duration = Duration::from_secs(10);

/// Longest first pause before a transaction begins anew. It doubles each time.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Pause before a step is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Most decisions that wait to be forgotten. The leaders of the homes forget the others.
const FOLLOWED_MAX: usize = 100_000;

/// The knowledge that all coordinators of a node share.
#[derive(Default)]
pub(in crate::router) struct Transactions {
    /// The clocks of homes, and the moments at which they told them.
    clocks: Mutex<BTreeMap<ShardId, (Timestamp, Instant)>>,
    /// The decisions of each home that all shards have followed.
    followed: Mutex<BTreeMap<ShardId, Vec<TxnId>>>,
}

impl Transactions {
    /// Returns decisions that can be forgotten, by home.
    pub(super) fn take_followed(&self) -> BTreeMap<ShardId, Vec<TxnId>> {
        std::mem::take(&mut *self.followed.lock())
    }

    fn note_followed(&self, home: ShardId, id: TxnId) {
        let mut followed = self.followed.lock();
        let of_home = followed.entry(home).or_default();
        if of_home.len() < FOLLOWED_MAX {
            of_home.push(id);
        }
    }
}

/// A cross-shard transaction as a client requested it.
pub(super) struct TxnRequest {
    pub(super) txn: Txn,
    pub(super) fingerprint: Fingerprint,
    pub(super) request_id: Option<RequestId>,
    /// For a batch with a request id, its fingerprint as a single command. One shard may have had
    /// all its keys at the first attempt, before a split or a restore.
    pub(super) batch_fingerprint: Option<Fingerprint>,
}

impl TxnRequest {
    /// True if this may be a retry of a batch that stored `count` values in one shard.
    fn is_batch_of(&self, count: u32) -> bool {
        self.batch_fingerprint.is_some() && count as usize == self.txn.operations.len()
    }
}

/// A transaction and all that stays the same in each try.
pub(super) struct Coordinator {
    pub(super) router: Router,
    pub(super) request: TxnRequest,
    pub(super) deadline: Instant,
}

/// One try.
#[derive(Clone, Copy)]
struct Attempt {
    id: TxnId,
    age: u64,
    home: ShardId,
    not_after: Timestamp,
}

impl Coordinator {
    /// Does the transaction.
    ///
    /// # Errors
    ///
    /// OUTCOME_UNKNOWN if the home does not answer in time; all others mean "not applied".
    pub(super) async fn run(mut self) -> Result<TxnOutcome> {
        match (self.run_attempts().await, self.request.batch_fingerprint) {
            (Err(error), Some(fingerprint)) if error.reason() == Reason::InvalidRequestId => {
                // The id may belong to this very batch, recorded as a single command.
                self.request.fingerprint = fingerprint;
                Box::pin(self.run_attempts()).await
            }
            (outcome, _) => outcome,
        }
    }

    async fn run_attempts(&self) -> Result<TxnOutcome> {
        let (mut age, mut pause) = (None, FIRST_PAUSE);
        loop {
            let mut parts = cut(&self.request.txn, self.router.slices());
            let Some((home, part)) = parts.pop_first() else {
                return Err(Error::new(Reason::Internal, "a transaction without keys"));
            };
            let id = random();
            if age.is_none() {
                let millis = self.router.shard_of_id(home)?.route().wall_clock()?.as_millis();
                // Two that begin in the same millisecond differ, too.
                age = Some((millis << AGE_RANDOM_BITS) | u64::from(bits(id, 0)));
            }
            let not_after = self.router.clock_of(home)?.saturating_add(COMMIT_WITHIN);
            let this = Attempt { id, age: age.unwrap_or_default(), home, not_after };
            if let Some(outcome) = self.try_once(this, part, parts).await? {
                return Ok(outcome);
            }
            let rested = pause.mul_f64(f64::from(bits(id, 1)) / f64::from(u16::MAX));
            if Instant::now() + rested >= self.deadline {
                return Err(not_in_time());
            }
            sleep(rested).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Tries once. Returns `None` if the transaction has to begin anew.
    async fn try_once(
        &self,
        this: Attempt,
        part: SubTxn,
        others: BTreeMap<ShardId, SubTxn>,
    ) -> Result<Option<TxnOutcome>> {
        let shards: Vec<_> = others.keys().copied().collect();
        let others = match self.prepare(this, others).await {
            Ok(Some(others)) => others,
            Ok(None) => {
                self.unlock(this.id, &shards).await;
                return Ok(None);
            }
            Err(error) => {
                self.abort(this.id, &shards);
                return Err(error);
            }
        };
        let votes: PrepareNumbers = others.iter().map(|other| (other.shard, other.vote)).collect();
        let commit = Commit {
            id: this.id,
            age: this.age,
            not_after: this.not_after,
            fingerprint: self.request.fingerprint.bytes(),
            votes: votes.clone(),
            rest: rest(&self.request.txn, &part, &others),
            part: part.txn,
        };
        let answer = match self.commit(this, commit).await {
            Ok(answer) => answer,
            Err(error) => {
                // Without a decision the leaders of the shards ask for it.
                if error.kind() != Kind::Unknown || injected_bugs::is(Bug::BlindAbort) {
                    self.abort(this.id, &shards);
                }
                return Err(error);
            }
        };
        if let TxnStepResult::Answered { committed: true, outcome } = answer {
            self.follow(this, &outcome, votes);
            return Ok(Some(with_found(outcome, others)));
        }
        if let TxnStepResult::Answered { outcome, .. } = answer {
            self.abort(this.id, &shards);
            return Ok(Some(with_found(outcome, others)));
        }
        if let TxnStepResult::Late { clock } = answer {
            self.router.txns.clocks.lock().insert(this.home, (clock, Instant::now()));
        }
        self.unlock(this.id, &shards).await;
        Ok(None)
    }

    /// Aborts a try, and waits until its locks have gone. The next try would be refused by them,
    /// and leave locks for the one after it.
    async fn unlock(&self, id: TxnId, shards: &[ShardId]) {
        let until = self.deadline.min(Instant::now() + PREPARE_WITHIN);
        // The next try finds out if a shard is away.
        let _ = timeout_at(until, self.abort(id, shards)).await;
    }

    /// Has the other shards lock their keys. Returns `None` if one could not.
    async fn prepare(
        &self,
        this: Attempt,
        parts: BTreeMap<ShardId, SubTxn>,
    ) -> Result<Option<Vec<PreparedSubTxn>>> {
        let until = self.deadline.min(Instant::now() + PREPARE_WITHIN);
        let Attempt { id, age, home, not_after } = this;
        let asked = parts.into_iter().map(async |(shard, part)| {
            let prepare = Prepare { id, age, home, not_after, part: part.txn.clone() };
            let outcome =
                self.router.take_txn_step(shard, TxnStep::Prepare(prepare), until).await?;
            Ok::<_, Error>(match outcome {
                Outcome::TxnStep(answer) => match *answer {
                    TxnStepResult::Prepared { vote, failed, lists } => {
                        Some(PreparedSubTxn { shard, part, vote, failed, lists })
                    }
                    _ => None,
                },
                _ => None,
            })
        });
        let mut prepared = Some(Vec::new());
        for answer in join_all(asked).await {
            match answer {
                Ok(Some(other)) => {
                    if let Some(prepared) = &mut prepared {
                        prepared.push(other);
                    }
                }
                Ok(None) => prepared = None,
                // Nothing was committed, whatever became of that part.
                Err(error) if error.kind() == Kind::Unknown => prepared = None,
                Err(error) => return Err(error),
            }
        }
        Ok(prepared)
    }

    /// Has the home decide. Any answer but a commit is final: the home never commits this try then.
    async fn commit(&self, this: Attempt, commit: Commit) -> Result<TxnStepResult> {
        let Attempt { id, home, not_after, .. } = this;
        let step = TxnStep::Commit(commit);
        let mut doubt = None;
        loop {
            let change = Change::TxnStep(Box::new(step.clone()));
            let command = Command { change, request_id: self.request.request_id.clone() };
            let answer = match self.router.shard_of_id(home)?.propose(command) {
                Ok(ticket) => wait(ticket, self.deadline).await,
                Err(error) => Err(error),
            };
            let answer = match answer {
                Ok(Outcome::TxnStep(answer)) => Ok(*answer),
                Ok(Outcome::Locked) => Ok(TxnStepResult::Done),
                Ok(Outcome::PutMany { count }) if self.request.is_batch_of(count) => {
                    // The response to a batch has no results.
                    let (failed, results) = (Vec::new(), Vec::new());
                    let outcome = TxnOutcome::Done { succeeded: true, failed, results };
                    Ok(TxnStepResult::Answered { committed: false, outcome })
                }
                Ok(Outcome::PutMany { .. }) => {
                    Err(refusal(Outcome::RequestIdReused, self.request.request_id.as_ref()))
                }
                Ok(other) => Err(refusal(other, self.request.request_id.as_ref())),
                Err(error) => Err(error),
            };
            let is_final = matches!(
                answer,
                Ok(TxnStepResult::Answered { committed: true, .. } | TxnStepResult::Over)
            );
            if is_final || doubt.is_none() && !is_unknown(&answer) {
                return answer;
            }
            if let Err(error) = &answer
                && error.kind() == Kind::Unknown
            {
                doubt = Some(error.clone());
            } else if let Ok(None) = self.router.settle(home, id, not_after, self.deadline).await {
                // An earlier Commit may be on its way still. It comes too late from now on.
                return answer;
            }
            if Instant::now() + RETRY_PAUSE >= self.deadline {
                return Err(doubt.unwrap_or_else(not_in_time));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Has the other shards do their part. Nobody waits for it.
    fn follow(&self, this: Attempt, outcome: &TxnOutcome, votes: PrepareNumbers) {
        let TxnOutcome::Done { succeeded, .. } = *outcome else { return };
        let router = self.router.clone();
        spawn(async move {
            let deadline = Instant::now() + FINISH_WITHIN;
            let told = votes.into_iter().map(|(shard, vote)| {
                router.finish(shard, this.id, Some(CommitDecision { succeeded, vote }), deadline)
            });
            if join_all(told).await.iter().all(Result::is_ok) {
                router.txns.note_followed(this.home, this.id);
            }
        });
    }

    /// Has the other shards unlock their keys. Commands that set out later come after it.
    fn abort(&self, id: TxnId, shards: &[ShardId]) -> JoinHandle<()> {
        let finish = |shard: &ShardId| {
            let change = Change::TxnStep(Box::new(TxnStep::Finish { id, decided: None }));
            let command = Command { change, request_id: None };
            self.router.shard_of_id(*shard).and_then(|shard| shard.propose(command)).ok()
        };
        // A shard that is not told asks.
        let told: Vec<_> = shards.iter().filter_map(finish).collect();
        spawn(async move { drop(join_all(told).await) })
    }
}

impl Router {
    /// Tells a shard what became of a transaction.
    ///
    /// # Errors
    ///
    /// As [`Self::put`].
    pub(super) async fn finish(
        &self,
        shard: ShardId,
        id: TxnId,
        decided: Option<CommitDecision>,
        deadline: Instant,
    ) -> Result<()> {
        self.take_txn_step(shard, TxnStep::Finish { id, decided }, deadline).await.map(drop)
    }

    /// Asks the home of a transaction for the decision: the list that was picked, and the votes.
    /// With `None` it never commits.
    ///
    /// # Errors
    ///
    /// As [`Self::put`].
    pub(super) async fn settle(
        &self,
        home: ShardId,
        id: TxnId,
        not_after: Timestamp,
        deadline: Instant,
    ) -> Result<Option<(bool, PrepareNumbers)>> {
        let step = TxnStep::Settle { id, not_after };
        match self.take_txn_step(home, step, deadline).await? {
            Outcome::TxnStep(answer) => match *answer {
                TxnStepResult::Settled { succeeded, votes } => {
                    Ok(succeeded.map(|succeeded| (succeeded, votes)))
                }
                other => Err(refusal(Outcome::TxnStep(Box::new(other)), None)),
            },
            other => Err(refusal(other, None)),
        }
    }

    /// Has a shard take a step.
    pub(super) async fn take_txn_step(
        &self,
        shard: ShardId,
        step: TxnStep,
        deadline: Instant,
    ) -> Result<Outcome> {
        let command = Command { change: Change::TxnStep(Box::new(step)), request_id: None };
        wait(self.shard_of_id(shard)?.propose(command)?, deadline).await
    }

    /// Guesses the time of a shard.
    fn clock_of(&self, shard: ShardId) -> Result<Timestamp> {
        let route = self.shard_of_id(shard)?.route();
        let told = self.txns.clocks.lock().get(&shard).copied();
        let told = told.map(|(clock, at)| clock.saturating_add(at.elapsed()));
        let here = route.local_replica().map(|replica| replica.now());
        told.max(here).map_or_else(|| route.wall_clock(), Ok)
    }
}

fn is_unknown(answer: &Result<TxnStepResult>) -> bool {
    answer.as_ref().is_err_and(|error| error.kind() == Kind::Unknown)
}

fn random() -> TxnId {
    TxnId(u128::from_str_radix(&random_id(), 16).expect("it has 32 hexadecimal digits"))
}

/// Returns 16 random bits of an id.
const fn bits(id: TxnId, part: usize) -> u16 {
    let bytes = id.0.to_le_bytes();
    u16::from_le_bytes([bytes[2 * part], bytes[2 * part + 1]])
}

fn not_in_time() -> Error {
    let message =
        "other transactions held keys until the deadline; the transaction was not applied";
    Error::overloaded(message, PAUSE_MAX)
}
