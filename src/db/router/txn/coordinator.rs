//! The two-phase commit coordinator for cross-shard transactions. It keeps no state on disk,
//! because the primary shard records the decision.
//!
//! The **primary shard** (`home` in the code) is the transaction's lowest-numbered shard, so a
//! retry picks the same one. The other shards are **participants**.
//!
//! 1. **Prepare** goes to all participants in parallel. Each evaluates its conditions, locks its
//!    keys, and returns a prepare number (`vote`).
//! 2. **Commit** goes to the primary shard with all prepare numbers. A single log entry chooses the
//!    branch (`operations` or `otherwise`), applies the primary's sub-transaction, and records the
//!    decision and the outcome. It also dates the transaction, no earlier than any participant's
//!    history clock (`state_machine/key_history/clock.rs`).
//! 3. The client receives the response.
//! 4. **Finish** goes to the participants, which apply their sub-transactions and unlock.
//! 5. **Forget** goes to the primary shard to delete the decision, batched over many transactions.
//!
//! # Failure handling
//!
//! | failure | handling |
//! |---|---|
//! | a key is locked, or a Prepare gets no response | the attempt aborts and retries under a new id. It keeps its age (wait-die), so it cannot starve |
//! | Commit was not sent | the transaction is definitely not applied |
//! | Commit gets no response | Commit is resent, and the primary applies it only once. The coordinator aborts only after the primary has confirmed that it will never commit |
//! | a resent Commit has gets on the primary | the client gets OUTCOME_UNKNOWN, because the decision does not store what was read. The client's retry gets the record of its request id, which does |
//! | a participant is draining for a resharding | the attempt aborts, so that its other locks do not delay the switch, and retries until the deadline |
//! | the layout switches | the next attempt uses the new layout. If a Commit had no response, the client gets OUTCOME_UNKNOWN, because decisions are not copied |
//! | the coordinator dies | the participants' leaders query the primary (`orphans.rs`) |
//!
//! `not_after` bounds how long the primary must remember an aborted attempt. It is a time on the
//! primary's clock, which the coordinator estimates. If the primary rejects the estimate, it
//! returns its current time.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use kvstore_core::cluster::Capability;
use kvstore_core::command::{
    Attribution, Change, Command, Commit, DetailedStep, Operation, Outcome, ParticipantResults,
    Prepare, PrepareNumbers, Txn, TxnId, TxnOutcome, TxnStep, TxnStepResult,
};
use kvstore_core::error::{Error, Kind, Reason, Result};
use kvstore_core::types::{RequestId, ShardId};
use kvstore_storage::util::time::Timestamp;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::super::layouts::switched_error;
use super::super::shard_map::ShardMap;
use super::super::{Router, rejection_error, wait};
use super::Transactions;
use super::sub_txns::{
    PreparedSubTxn, SubTxn, change_positions, participant_findings, participant_results,
    split_by_shard, with_found,
};
use crate::injected_bugs::{self, Bug};
use crate::raft::types::{random_id, spawn};
use crate::state_machine::Fingerprint;
use crate::state_machine::locks::{AGE_RANDOM_BITS, CommitNotice, Verdict};

/// Time within which the primary shard must commit an attempt.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// Timeout for the prepare phase.
const PREPARE_WITHIN: Duration = Duration::from_secs(5);

/// Both timeouts grow with the size of the transaction, by its transfer time at about 1 Mbit/s.
const BYTES_PER_MILLISECOND: usize = 128;

/// Limits that growth, because a primary shard rejects a commit time that is over a minute ahead.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(40);

/// Timeout for sending the decision to the participants. After that, their leaders query the
/// primary shard themselves.
const FINISH_WITHIN: Duration = Duration::from_secs(10);

/// Initial upper bound of the jittered backoff between attempts. It doubles with each attempt.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Pause before a step is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Maximum number of finished transactions per primary shard whose commit records are queued for
/// deletion (Forget). If the queue overflows, the primary shard's leader deletes the rest later.
const FOLLOWED_MAX: usize = 100_000;

/// State shared by all coordinators on a node.
#[derive(Default)]
pub(in crate::router) struct TxnState {
    /// The last time read from each primary shard's clock, and the local time at which that reading
    /// was received.
    clocks: Mutex<BTreeMap<ShardId, (Timestamp, Instant)>>,
    /// The ids of the committed transactions that all participants have applied, by primary shard.
    followed: Mutex<BTreeMap<ShardId, Vec<TxnId>>>,
    /// When each shard may next be scanned for orphaned commit records.
    pub(super) next_decision_scans: Mutex<BTreeMap<ShardId, Instant>>,
    /// The terms of the shards that this node led at the last search for orphans.
    pub(super) searched_terms: Mutex<BTreeMap<ShardId, u64>>,
}

impl TxnState {
    /// Takes the ids of the transactions whose commit records can be deleted, by primary shard.
    pub(super) fn take_finished(&self) -> BTreeMap<ShardId, Vec<TxnId>> {
        std::mem::take(&mut *self.followed.lock())
    }

    /// Removes the clocks and scan times of other layouts.
    pub(in crate::router) fn retain(&self, slices: ShardMap) {
        self.clocks.lock().retain(|shard, _| slices.contains(*shard));
        self.next_decision_scans.lock().retain(|shard, _| slices.contains(*shard));
    }

    fn record_finished(&self, home: ShardId, id: TxnId) {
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
    /// The fingerprint that this batch would have as a single-shard command. Set only for a batch
    /// with a request id. If one shard owned all the keys before a split or a restore, an earlier
    /// attempt may have recorded the request id with this fingerprint.
    pub(super) batch_fingerprint: Option<Fingerprint>,
    /// The layout for which the transaction's leases were verified or its jobs placed. It runs in no other.
    pub(super) verified_in: Option<ShardMap>,
}

impl TxnRequest {
    /// Returns the time that the transaction's data may need on a narrow link.
    fn transfer_time(&self) -> Duration {
        let millis = self.txn.size_bytes() / BYTES_PER_MILLISECOND;
        Duration::from_millis(millis as u64).min(TRANSFER_TIME_MAX)
    }

    /// True if this may be a retry of a batch that stored `count` values in one shard.
    fn is_batch_of(&self, count: u32) -> bool {
        self.batch_fingerprint.is_some() && count as usize == self.txn.operations.len()
    }
}

/// Runs one transaction. Holds the state that is common to all attempts.
pub(super) struct Coordinator {
    pub(super) router: Router,
    pub(super) request: TxnRequest,
    pub(super) deadline: Instant,
    /// Cancelled when the client no longer waits for the outcome.
    pub(super) abandoned: CancellationToken,
}

/// One attempt to commit a transaction.
#[derive(Clone, Copy)]
struct Attempt {
    id: TxnId,
    age: u64,
    home: ShardId,
    not_after: Timestamp,
}

/// The primary shard's response to Commit.
struct CommitResponse {
    /// An error means that the primary shard will never commit this attempt.
    answer: Result<DetailedStep>,
    /// True if an earlier Commit of this attempt got no response, and may have been applied.
    was_resent: bool,
}

impl Coordinator {
    /// Runs the transaction to completion.
    ///
    /// # Errors
    ///
    /// OUTCOME_UNKNOWN if the primary shard does not respond in time, or if the values that it read
    /// were lost. Any other error means that the transaction was not applied.
    pub(super) async fn run(mut self) -> Result<TxnOutcome> {
        match (self.run_attempts().await, self.request.batch_fingerprint) {
            (Err(error), Some(fingerprint))
                if error.reason() == Reason::InvalidRequestId
                    && !injected_bugs::is(Bug::BatchRetryAfterSplit) =>
            {
                // The request id may have been recorded by this same batch when it ran as a
                // single-shard command, so retry with that command's fingerprint.
                self.request.fingerprint = fingerprint;
                Box::pin(self.run_attempts()).await
            }
            (outcome, _) => outcome,
        }
    }

    async fn run_attempts(&self) -> Result<TxnOutcome> {
        let mut age = None;
        let mut pause = FIRST_PAUSE;
        loop {
            let slices = self.router.slices();
            if self.request.verified_in.is_some_and(|verified| verified != slices) {
                return Err(switched_error());
            }

            let mut parts = split_by_shard(&self.request.txn, slices);
            let Some((home, part)) = parts.pop_first() else {
                return Err(Error::new(Reason::Internal, "the transaction has no keys"));
            };

            let id = random();
            // Retries keep the first attempt's age, so that wait-die cannot starve them.
            if age.is_none() {
                let millis = self.router.shard_of_id(home)?.route().wall_clock()?.as_millis();
                // Random low bits break ties between transactions of the same millisecond.
                age = Some((millis << AGE_RANDOM_BITS) | u64::from(bits(id, 0)));
            }
            let commit_within = COMMIT_WITHIN + self.request.transfer_time();
            let not_after =
                self.router.transactions().clock_of(home)?.saturating_add(commit_within);
            let this = Attempt { id, age: age.unwrap_or_default(), home, not_after };
            match self.try_once(this, part, parts).await {
                Ok(Some(outcome)) => return Ok(outcome),
                Ok(None) => {}
                Err(error) if self.router.was_rejected_by_switch(slices, &error) => {
                    pause = FIRST_PAUSE;
                }
                Err(error) => return Err(error),
            }

            let rested = pause.mul_f64(f64::from(bits(id, 1)) / f64::from(u16::MAX));
            if Instant::now() + rested >= self.deadline || self.abandoned.is_cancelled() {
                return Err(lock_timeout_error());
            }
            self.router.shard_of_id(home)?.route().metrics()?.txn_retries.inc();
            sleep(rested).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Runs one attempt. Returns `None` if the transaction must be retried.
    async fn try_once(
        &self,
        this: Attempt,
        part: SubTxn,
        others: BTreeMap<ShardId, SubTxn>,
    ) -> Result<Option<TxnOutcome>> {
        debug_assert!(!others.contains_key(&this.home), "the primary shard needs no Prepare");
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

        let primary_reads = [&part.txn.operations, &part.txn.otherwise]
            .map(|branch| branch.iter().any(|it| matches!(it, Operation::Get { .. })));
        let votes: PrepareNumbers = others.iter().map(|other| (other.shard, other.vote)).collect();
        assert_eq!(others.len(), shards.len(), "every participant is prepared before the commit");
        let is_recorded = self.request.request_id.is_some()
            && self.router.has_capability(Capability::CompleteRecords);
        let commit = Commit {
            id: this.id,
            age: this.age,
            not_after: this.not_after,
            fingerprint: self.request.fingerprint.bytes(),
            votes: votes.clone(),
            rest: ParticipantResults {
                positions: change_positions(this.home, &others),
                ..participant_results(&self.request.txn, &part, &others, is_recorded)
            },
            part: part.txn,
        };
        let findings = participant_findings(&others).map(Box::new);
        let change = Change::TxnStep(Box::new(TxnStep::Commit(commit)), findings);
        let mut command = self.router.command(change, self.request.request_id.clone());
        if let Some(time) = others.iter().filter_map(|other| other.time).max() {
            command.attribution = Some(Attribution::dated(command.attribution.as_ref(), time));
        }

        // If the outcome of Commit is unknown, leave the participants' locks in place. The
        // participants will query the primary shard for the decision.
        let response = self.commit(this, command, &shards).await;
        if response
            .as_ref()
            .map_or_else(|_| injected_bugs::is(Bug::BlindAbort), |it| it.answer.is_err())
        {
            self.abort(this.id, &shards);
        }
        let CommitResponse { answer, was_resent } = response?;
        let DetailedStep { result: answer, time, positions, .. } = answer?;

        if let TxnStepResult::Answered { committed: true, outcome } = answer {
            let verdict = Verdict { succeeded: outcome.succeeded(), time };
            self.broadcast_commit(this, CommitNotice { verdict, votes, positions });
            let is_reread = was_resent && primary_reads[usize::from(!outcome.succeeded())];
            return unless_reread(with_found(outcome, others), is_reread).map(Some);
        }

        // An operation has failed, or this is the outcome of an earlier attempt.
        if let TxnStepResult::Answered { outcome, .. } = answer {
            self.abort(this.id, &shards);
            let is_reread = !is_recorded && outcome.found_bytes().is_some();
            return unless_reread(outcome, is_reread).map(Some);
        }
        if let TxnStepResult::Late { clock } = answer {
            self.router
                .transactions()
                .state
                .clocks
                .lock()
                .insert(this.home, (clock, Instant::now()));
        }
        self.unlock(this.id, &shards).await;
        Ok(None)
    }

    /// Aborts an attempt and waits until its locks are released. Without the wait, each attempt
    /// could be blocked by the locks of the previous attempt.
    async fn unlock(&self, id: TxnId, shards: &[ShardId]) {
        let until = self.deadline.min(Instant::now() + PREPARE_WITHIN);
        // Ignore a timeout, because the next attempt detects an unreachable shard.
        let _ = timeout_at(until, self.abort(id, shards)).await;
    }

    /// Sends Prepare to the participants. Returns `None` if any of them failed to lock its keys.
    async fn prepare(
        &self,
        this: Attempt,
        parts: BTreeMap<ShardId, SubTxn>,
    ) -> Result<Option<Vec<PreparedSubTxn>>> {
        let until =
            self.deadline.min(Instant::now() + PREPARE_WITHIN + self.request.transfer_time());
        let Attempt { id, age, home, not_after } = this;
        let asked = parts.into_iter().map(async |(shard, part)| {
            let prepare = Prepare { id, age, home, not_after, part: part.txn.clone() };
            let outcome = self
                .router
                .transactions()
                .take_txn_step(shard, TxnStep::Prepare(prepare), until)
                .await?;

            let Ok(DetailedStep { result, findings, time, next_change, .. }) = outcome.try_into()
            else {
                return Ok(None);
            };
            let TxnStepResult::Prepared { vote, failed, lists } = result else { return Ok(None) };
            Ok::<_, Error>(Some(PreparedSubTxn {
                shard,
                part,
                vote,
                failed,
                lists,
                findings,
                time,
                next_change,
            }))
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
                // Safe to retry: nothing is committed, whether or not this Prepare was applied.
                Err(error) if error.kind() == Kind::Unknown => prepared = None,
                Err(error) => return Err(error),
            }
        }
        Ok(prepared)
    }

    /// Sends Commit to the primary shard, which records the decision. Any result other than
    /// "committed" is final: the primary will never commit this attempt. Fails if the decision is unknown,
    /// or if the outcome is lost.
    async fn commit(
        &self,
        this: Attempt,
        command: Command,
        participants: &[ShardId],
    ) -> Result<CommitResponse> {
        let Attempt { id, home, not_after, .. } = this;
        let mut doubt: Option<Error> = None;
        loop {
            let answer = match self.router.shard_of_id(home)?.propose_command(command.clone()) {
                Ok(ticket) => wait(ticket, self.deadline).await,
                Err(error) => Err(error),
            };

            let lost = answer.as_ref().err().filter(|error| error.kind() == Kind::Unknown).cloned();
            let answer = match answer {
                Ok(Outcome::Locked) => Ok(TxnStepResult::Done.into()),
                // Either this attempt or an earlier one has committed.
                Ok(Outcome::ReadsLost) => {
                    self.resolve(this, participants).await;
                    return Err(rejection_error(Outcome::ReadsLost, None));
                }
                Ok(Outcome::PutMany { count }) if self.request.is_batch_of(count) => {
                    // The primary shard already applied this batch as a single command. Report
                    // success, without results because a batch has none.
                    let outcome = TxnOutcome::Done {
                        succeeded: true,
                        failed: Vec::new(),
                        results: Vec::new(),
                    };
                    Ok(TxnStepResult::Answered { committed: false, outcome }.into())
                }
                Ok(Outcome::PutMany { .. }) => {
                    Err(rejection_error(Outcome::RequestIdReused, self.request.request_id.as_ref()))
                }
                Ok(other) => DetailedStep::try_from(other)
                    .map_err(|other| rejection_error(other, self.request.request_id.as_ref())),
                Err(error) => Err(error),
            };

            // After an unknown outcome, a rejection is not final: the earlier Commit may yet apply.
            let is_final = matches!(
                answer.as_ref().map(|answer| &answer.result),
                Ok(TxnStepResult::Answered { committed: true, .. } | TxnStepResult::Over)
            );
            let response = CommitResponse { answer, was_resent: doubt.is_some() };
            let is_answered = lost.is_none();
            let Some(unknown) = lost.or(doubt).filter(|_| !is_final) else { return Ok(response) };

            if is_answered
                && let Ok(None) = self
                    .router
                    .transactions()
                    .resolve_on_primary(home, id, not_after, self.deadline)
                    .await
            {
                // An earlier Commit may still be in flight, but the primary will now reject it.
                return Ok(response);
            }

            // The decision is erased with a retired primary shard.
            let is_retired = !self.router.slices().contains(home);
            if is_retired || Instant::now() + RETRY_PAUSE >= self.deadline {
                return Err(unknown);
            }
            doubt = Some(unknown);
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Fetches the decision about an attempt from the primary shard, and sends it to the participants.
    async fn resolve(&self, this: Attempt, participants: &[ShardId]) {
        let transactions = self.router.transactions();
        match transactions
            .resolve_on_primary(this.home, this.id, this.not_after, self.deadline)
            .await
        {
            Ok(Some(notice)) => self.broadcast_commit(this, notice),
            Ok(None) => drop(self.abort(this.id, participants)),
            // The participants query the primary shard themselves.
            Err(_) => {}
        }
    }

    /// Sends the commit decision to the participants in the background.
    fn broadcast_commit(&self, this: Attempt, notice: CommitNotice) {
        let router = self.router.clone();
        spawn(async move {
            let deadline = Instant::now() + FINISH_WITHIN;
            if router.transactions().finish_all(this.id, &notice, deadline).await.is_ok() {
                router.transactions().state.record_finished(this.home, this.id);
            }
        });
    }

    /// Sends the abort decision to the participants. It is proposed before this function returns,
    /// so it is ordered before later commands.
    fn abort(&self, id: TxnId, shards: &[ShardId]) -> JoinHandle<()> {
        let finish = |shard: &ShardId| {
            let command = CommitNotice::finish_command(id, *shard, None);
            self.router.shard_of_id(*shard).and_then(|shard| shard.propose_command(command)).ok()
        };
        // A participant that misses the abort queries the primary shard later.
        let told: Vec<_> = shards.iter().filter_map(finish).collect();
        spawn(async move { drop(join_all(told).await) })
    }
}

impl Transactions<'_> {
    /// Sends a commit to all of its participants.
    pub(super) async fn finish_all(
        self,
        id: TxnId,
        notice: &CommitNotice,
        deadline: Instant,
    ) -> Result<()> {
        let steps =
            notice.votes.iter().map(|(shard, _)| self.finish(*shard, id, Some(notice), deadline));
        join_all(steps).await.into_iter().collect()
    }

    /// Sends the decision about a transaction to a participant. `None` means abort.
    ///
    /// # Errors
    ///
    /// As [`Router::put`].
    pub(super) async fn finish(
        self,
        shard: ShardId,
        id: TxnId,
        notice: Option<&CommitNotice>,
        deadline: Instant,
    ) -> Result<()> {
        let command = CommitNotice::finish_command(id, shard, notice);
        let ticket =
            self.router.shard_of_id(shard)?.route().propose_until(command, Some(deadline))?;
        wait(ticket, deadline).await.map(drop)
    }

    /// Resolves a transaction on its primary shard. Returns `None` if the transaction did not
    /// commit, in which case it never will.
    ///
    /// # Errors
    ///
    /// As [`Router::put`].
    pub(super) async fn resolve_on_primary(
        self,
        home: ShardId,
        id: TxnId,
        not_after: Timestamp,
        deadline: Instant,
    ) -> Result<Option<CommitNotice>> {
        let outcome = self.take_txn_step(home, TxnStep::Settle { id, not_after }, deadline).await?;
        match DetailedStep::try_from(outcome).map_err(|other| rejection_error(other, None))? {
            DetailedStep {
                result: TxnStepResult::Settled { succeeded, votes },
                time,
                positions,
                ..
            } => {
                let verdict = succeeded.map(|succeeded| Verdict { succeeded, time });
                Ok(verdict.map(|verdict| CommitNotice { verdict, votes, positions }))
            }
            other => Err(rejection_error(other.into(), None)),
        }
    }

    /// Estimates the current time on a shard's clock.
    fn clock_of(self, shard: ShardId) -> Result<Timestamp> {
        let route = self.router.shard_of_id(shard)?.route();
        let told = self.state.clocks.lock().get(&shard).copied();
        let told = told.map(|(clock, at)| clock.saturating_add(at.elapsed()));
        let here = route.local_replica().map(|replica| replica.now());
        told.max(here).map_or_else(|| route.wall_clock(), Ok)
    }

    /// Proposes a two-phase commit step to a shard and waits for the outcome.
    pub async fn take_txn_step(
        self,
        shard: ShardId,
        step: TxnStep,
        deadline: Instant,
    ) -> Result<Outcome> {
        // A participant stores the attribution with its write intents, so later steps need none.
        let is_prepare = matches!(step, TxnStep::Prepare(_));
        let change = Change::txn_step(step);
        let command = if is_prepare { self.router.command(change, None) } else { change.into() };

        let ticket =
            self.router.shard_of_id(shard)?.route().propose_until(command, Some(deadline))?;
        wait(ticket, deadline).await
    }
}

/// Rejects an outcome whose gets have run a second time. A primary shard on release 0.7.0 returns such an
/// outcome instead of [`Outcome::ReadsLost`].
fn unless_reread(outcome: TxnOutcome, is_reread: bool) -> Result<TxnOutcome> {
    if is_reread && !injected_bugs::is(Bug::RereadAfterCommit) {
        return Err(rejection_error(Outcome::ReadsLost, None));
    }
    Ok(outcome)
}

fn random() -> TxnId {
    TxnId(u128::from_str_radix(&random_id(), 16).expect("it has 32 hexadecimal digits"))
}

/// Returns 16 bits of a random transaction id, for use as a random number. `part` selects the
/// 16-bit word.
const fn bits(id: TxnId, part: usize) -> u16 {
    let bytes = id.0.to_le_bytes();
    u16::from_le_bytes([bytes[2 * part], bytes[2 * part + 1]])
}

fn lock_timeout_error() -> Error {
    let message = "other transactions or a resharding kept the keys locked until the deadline; the transaction was not applied";
    Error::overloaded(message, PAUSE_MAX)
}
