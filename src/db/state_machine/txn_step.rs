//! Applies the two-phase commit steps of a cross-shard transaction
//! (`src/core/command/txn_step.rs`). The transaction's primary shard stores the commit
//! decision.
//!
//! * A locked document cannot be changed by other commands and does not expire. Everything that a
//!   prepared transaction has read therefore stays valid until the decision, and its writes cannot
//!   fail.
//! * In the primary shard, the first log entry that commits or aborts a transaction decides it. A
//!   decision is retained for as long as a commit could still be accepted. A commit record is also
//!   retained until a `Forget` step releases it.
//! * Applying the decision releases the locks. A shard assigns a unique sequence number (the
//!   prepare number) each time it prepares a transaction, and discards the prepared writes unless
//!   the commit decision lists that number.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kvstore_core::command::{
    Change, Command, Commit, CommitDecision, DetailedStep, EntryRules, Operation, OperationResult,
    Outcome, Prepare, QuotaFindings, QuotaViolation, TxnId, TxnOutcome, TxnPositions, TxnStep,
    TxnStepResult,
};
use kvstore_core::error::Result;
use kvstore_core::types::{Key, Version};
use kvstore_storage::util::time::Timestamp;

use super::key_history::IntentChange;
use super::key_history::rows::VersionOperation;
use super::locks::{
    Decision, Lock, PreparedTxn, Write, decision_key, lock_key, malformed, prepared_key,
};
use super::quotas::check_balances;
use super::record::{DOCUMENT, RecordedOutcome, RowKey};
use super::request_rows::RequestRecord;
use super::retries::merged_commit;
use super::txn::{LiveDocument, ValidatedOperation};
use super::{CommandBatch, Lifetime, Removal};
use crate::injected_bugs::{self, Bug};

/// Maximum time between the primary shard's current time and a transaction's commit deadline. This
/// bounds how long commit and abort decisions must be retained. A commit with a later deadline is
/// rejected, and the response carries the shard's current time so that the coordinator can correct
/// its estimate of that time.
const AHEAD_MAX: Duration = Duration::from_mins(1);

impl CommandBatch<'_> {
    /// Applies one two-phase commit step. `command` is the command that contains the step.
    pub(super) fn txn_step(
        &mut self,
        command: &Command,
        step: &TxnStep,
        findings: Option<&QuotaFindings>,
    ) -> Result<Outcome> {
        let answer = match step {
            TxnStep::Prepare(_) if self.head.drained_by().is_some() => {
                return Ok(Outcome::Draining);
            }
            TxnStep::Prepare(_) if self.is_locked(&command.change)? => return Ok(Outcome::Locked),
            TxnStep::Prepare(prepare) => return self.prepare_txn(command, prepare),
            TxnStep::Commit(commit) => return self.commit_txn(command, commit, findings),
            TxnStep::Finish { id, decided } => self.finish_txn(command, *id, decided.as_ref())?,
            TxnStep::Settle { id, not_after } => return self.settle_txn(*id, *not_after),
            TxnStep::Forget { ids } => self.forget_txns(ids)?,
        };
        Ok(answered(answer))
    }

    /// Returns true if a cross-shard transaction has locked a key of `change`.
    pub(super) fn is_locked(&self, change: &Change) -> Result<bool> {
        if self.head.unfinished.held == 0 || injected_bugs::is(Bug::TrustedLeader) {
            return Ok(false);
        }
        for key in change.keys() {
            if self.is_key_locked(key.as_bytes())? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns true if a retry with the `recorded` outcome must wait for a lock, because it runs its
    /// gets again; see [`Self::repeat_txn`].
    pub(super) fn is_reread_locked(
        &self,
        change: &Change,
        recorded: &RecordedOutcome,
    ) -> Result<bool> {
        Ok(self.rules >= EntryRules::Version4
            && recorded.has_lost_reads()
            && self.is_locked(change)?)
    }

    /// Returns true if a cross-shard transaction has locked `key`.
    pub(super) fn is_key_locked(&self, key: &[u8]) -> Result<bool> {
        Ok(self.head.unfinished.held > 0 && self.row(&lock_key(key))?.is_some())
    }

    fn prepare_txn(&mut self, command: &Command, prepare: &Prepare) -> Result<Outcome> {
        let &Prepare { id, age, home, not_after, ref part } = prepare;
        if self.row(&prepared_key(id))?.is_some() {
            return Ok(Outcome::Locked);
        }

        let failed = self.failed(part)?;
        let vote = self.next_version().0;

        // Plan both branches, because the conditions of other shards also choose between them.
        let mut lists = [Vec::new(), Vec::new()];
        let mut writes = [Vec::<Write>::new(), Vec::new()];
        let mut findings = QuotaFindings::default();
        for (list, operations) in [&part.operations, &part.otherwise].into_iter().enumerate() {
            let mut room = part.found_bytes_max;
            for (position, operation) in (0..).zip(operations) {
                let validated = self.validate(operation, &mut room)?;
                if let Ok(operation) = &validated
                    && !injected_bugs::is(Bug::UncheckedPrepare)
                    && let Err(violation) =
                        self.admit_operation(operation, &mut findings.balances[list])?
                    && let ValidatedOperation::Store { kind, .. } = operation
                {
                    // This branch cannot commit, so the operation needs no write intent.
                    findings.add(list, position, violation);
                    lists[list].push(Ok(kind.result(self.next_version())));
                    continue;
                }

                lists[list].push(match validated {
                    Ok(ready) => {
                        let (result, write) = self.plan(ready)?;
                        writes[list].extend(write);
                        Ok(result)
                    }
                    Err(why) => Err(why),
                });
            }
        }

        self.reserve_index_work(writes.iter().flatten())?;
        writes.iter().flatten().try_for_each(|write| self.reserve_intent_history(write))?;

        let written: BTreeSet<&Key> = writes.iter().flatten().map(|write| &write.key).collect();
        let keys: BTreeSet<&Key> = part.keys().collect();
        debug_assert!(written.is_subset(&keys), "each write intent has a lock");
        for key in &keys {
            if self.is_full() {
                return Ok(Outcome::TooLarge);
            }

            self.reserve_ledger(key);
            self.check_memory()?;
            let expires_at = self.suspend_expiry(key)?;
            let is_written = written.contains(key);
            if expires_at.is_some() && !is_written {
                self.reserve_history(key, 1, 0)?;
            }

            let lock = Lock { id, vote, age, not_after, home, is_written, expires_at };
            self.put_row(lock_key(key.as_bytes()), lock.encode(), None);
        }

        let keys = keys.into_iter().cloned().collect();
        let attribution =
            command.attribution.clone().filter(|_| !injected_bugs::is(Bug::UnattributedIntent));
        // Both conditions imply cluster version 6.
        let has_history = attribution.is_some() || self.head.key_history.is_some();
        let held = PreparedTxn {
            vote,
            since: self.now,
            not_after,
            home,
            keys,
            writes,
            has_history,
            attribution,
        };
        self.work.memory.check_prepared_row(held.size_bytes())?;
        let row = held.encode();
        drop(held);

        self.put_row(prepared_key(id), row, None);
        self.head.unfinished.held += 1;

        // Only the primary shard can determine the branch, and whether the request is a retry.
        let result = TxnStepResult::Prepared { vote, failed, lists };
        let time = self.command_time();
        Ok(DetailedStep { findings, time, next_change: self.txn_position(), ..result.into() }
            .into())
    }

    /// Computes an operation's result without applying it. Also returns the write intent to apply
    /// on commit.
    fn plan(
        &mut self,
        operation: ValidatedOperation<'_>,
    ) -> Result<(OperationResult, Option<Write>)> {
        let write = |key: &Key, version, value, Lifetime { expires_at, lease }, operation| {
            Some(Write { key: key.clone(), version, expires_at, lease, value, operation })
        };
        Ok(match operation {
            ValidatedOperation::Get(found) => (found, None),
            ValidatedOperation::Store { key, value, lifetime, kind } => {
                // Attach the key now, so that a revocation waits for the decision.
                if let Some(lease) = lifetime.lease {
                    self.attach(key, lease)?;
                }
                let version = self.next_version();
                (kind.result(version), write(key, version, Some(value), lifetime, kind.operation()))
            }
            ValidatedOperation::Touch { key, value, version, expires_at } => {
                let lifetime = Lifetime::until(expires_at);
                let write = write(key, version, Some(value), lifetime, VersionOperation::Put);
                (OperationResult::Touch(version), write)
            }
            ValidatedOperation::Delete(key) if self.version_of(key)? == Version::ABSENT => {
                (OperationResult::Delete(false), None)
            }
            ValidatedOperation::Delete(key) => {
                let version = self.next_version();
                let write =
                    write(key, version, None, Lifetime::default(), VersionOperation::Delete);
                (OperationResult::Delete(true), write)
            }
        })
    }

    /// Applies a decision. The attribution of `command` has the time of a committed transaction.
    fn finish_txn(
        &mut self,
        command: &Command,
        id: TxnId,
        decided: Option<&CommitDecision>,
    ) -> Result<TxnStepResult> {
        let Some(mut held) = self.prepared_txn(id)? else { return Ok(TxnStepResult::Done) };
        debug_assert!(self.head.unfinished.held > 0, "each prepared transaction is counted");
        debug_assert!(held.vote <= self.head.last_version.0, "a prepare number is a version");

        let mut written = BTreeSet::new();
        let is_named =
            |it: &&CommitDecision| it.vote == held.vote || injected_bugs::is(Bug::UncomparedVote);
        if let Some(decided) = decided.filter(is_named) {
            // A transaction has no time if it committed before the first clock epoch.
            let time = command.attribution.as_ref().map(|attribution| attribution.fields().time);
            let time = time
                .filter(|_| !injected_bugs::is(Bug::DatedOnArrival))
                .or_else(|| self.time_of_prepared(&held));

            self.mark_change(id, &decided.positions);
            for write in std::mem::take(&mut held.writes[usize::from(!decided.succeeded)]) {
                self.apply_intent(&write, &held, time)?;
                self.cross_shard_keys.add(&write.key);
                written.insert(write.key);
            }
        }

        for key in &held.keys {
            let lock = lock_key(key.as_bytes());
            if !written.contains(key)
                && let Some(row) = self.row(&lock)?
            {
                let Lock { id: owner, expires_at, .. } =
                    Lock::decode(&row).ok_or_else(malformed)?;
                debug_assert!(
                    owner == id || self.is_speculative || injected_bugs::is(Bug::TrustedLeader),
                    "a transaction keeps its locks until it finishes"
                );
                if let Some(at) = expires_at {
                    self.resume_expiry(key, at)?;
                }
            }
            self.delete_row(lock);
        }

        self.delete_row(prepared_key(id));
        self.head.unfinished.held = self.head.unfinished.held.saturating_sub(1);
        Ok(TxnStepResult::Done)
    }

    /// Dates the write intents of `txn` as if they were a command of this shard alone.
    fn time_of_prepared(&mut self, txn: &PreparedTxn) -> Option<Timestamp> {
        self.history_work.attribution.clone_from(&txn.attribution);
        if let Some(attribution) = &txn.attribution {
            self.observe_time(attribution.fields().time);
        }
        self.command_time()
    }

    /// Reads a prepared transaction without copying its row, which can be huge and never expires.
    fn prepared_txn(&self, id: TxnId) -> Result<Option<PreparedTxn>> {
        let decode = |row: &[u8]| {
            self.work.memory.add_scratch(row.len())?;
            PreparedTxn::decode(row).ok_or_else(malformed)
        };

        let key = prepared_key(id);
        if self.forgets || self.rows.contains_key(&key) {
            return self.row(&key)?.as_deref().map(decode).transpose();
        }

        let mut found = None;
        self.engine.get_with(&key, &mut |row| found = Some(decode(row.value)))?;
        found.transpose()
    }

    /// Applies a write intent of the committed transaction `txn`, which has the history time `time`.
    fn apply_intent(
        &mut self,
        write: &Write,
        txn: &PreparedTxn,
        time: Option<Timestamp>,
    ) -> Result<()> {
        let &Write { ref key, version, expires_at, lease, ref value, .. } = write;
        // Only a touch has a version from before the prepare step.
        let is_touch = version.0 < txn.vote;
        debug_assert!(value.is_some() || !is_touch, "a delete has a new version");
        debug_assert!(version <= self.head.last_version, "an intent has reserved its version");
        debug_assert!(txn.keys.binary_search(key).is_ok(), "a transaction writes only locked keys");

        if let Some(change) = IntentChange::of(write, txn, time)
            && !injected_bugs::is(Bug::UnrecordedIntent)
        {
            self.record_intent(key, change)?;
        }

        // The TTL may already have elapsed, for example during downtime. Watchers still see the put.
        if self.rules >= EntryRules::Version4 && !self.is_live(expires_at) {
            if let Some(value) = value.as_ref().filter(|_| !is_touch) {
                self.note_stored(key, value, version, Lifetime::until(expires_at));
            }
            return self.expire_unlocked(key, version);
        }

        // Earlier cluster versions keep such a value until the shard's clock advances.
        let soon = self.clock.saturating_add(Duration::from_millis(1));
        let expires_at = expires_at.map(|at| at.max(soon));
        match value {
            None => self.remove(key, version, Removal::Deleted)?,
            Some(value) if is_touch => {
                self.set_expiry(key, value, version, expires_at)?;
                self.note_touched(key, version);
            }
            Some(value) => self.store_as(key, value, Lifetime { expires_at, lease }, version)?,
        }

        // A decided write cannot fail. If the lease has ended meanwhile, attaching the key makes
        // the shard remove it.
        if let Some(lease) = lease {
            self.attach(key, lease)?;
        }
        Ok(())
    }

    fn commit_txn(
        &mut self,
        command: &Command,
        commit: &Commit,
        findings: Option<&QuotaFindings>,
    ) -> Result<Outcome> {
        if let Some(row) = self.row(&decision_key(commit.id))? {
            return Ok(match Decision::read(&row)? {
                // A retry: the coordinator did not receive the first response.
                Some(Decision { outcome, time, positions, .. }) => {
                    // The coordinator still has the documents that the participants read.
                    let is_lost = primary_branch(commit, outcome.succeeded())
                        .any(|it| matches!(it, Some(Operation::Get { .. })));
                    self.repeat_commit(commit, outcome, is_lost)?.map_or(
                        Outcome::ReadsLost,
                        |outcome| {
                            detailed(
                                TxnStepResult::Answered { committed: true, outcome },
                                time,
                                positions,
                            )
                        },
                    )
                }
                None => answered(TxnStepResult::Over),
            });
        }

        // Check the commit deadline even if the request is an idempotent retry. After the deadline,
        // the participants may have released their locks, so the values that they read could be
        // older than the values that the primary shard reads now.
        let latest = self.now.saturating_add(AHEAD_MAX);
        if !(self.now..=latest).contains(&commit.not_after) && !injected_bugs::is(Bug::LateCommit) {
            return Ok(answered(TxnStepResult::Late { clock: self.now }));
        }

        if let Some(id) = &command.request_id
            && let Some(record) = self.request_record(id)?
        {
            let earlier = match record {
                RequestRecord::Outcome(earlier) => earlier,
                RequestRecord::Merged(coverage) => return Ok(merged_commit(commit, &coverage)),
                RequestRecord::Slot { .. } => return Ok(Outcome::RequestIdReused),
            };

            // The request id belongs to a batch put whose keys a split has since spread over
            // several shards. Return the batch's recorded outcome, because only the coordinator can
            // determine whether this transaction is a retry of that batch.
            if earlier.is_of_split_batch() && !injected_bugs::is(Bug::BatchRetryAfterSplit) {
                return Ok(earlier.outcome);
            }
            if !earlier.is_of(&command.change) {
                return Ok(Outcome::RequestIdReused);
            }
            if self.is_reread_locked(&command.change, &earlier)? {
                return Ok(Outcome::Locked);
            }

            self.retries += 1;
            let is_lost = earlier.has_lost_reads();
            let Outcome::Txn(outcome) = earlier.outcome else { return Ok(earlier.outcome) };
            return Ok(self
                .repeat_commit(commit, *outcome, is_lost)?
                .map_or(Outcome::ReadsLost, |outcome| {
                    answered(TxnStepResult::Answered { committed: false, outcome })
                }));
        }

        if self.is_locked(&command.change)? {
            return Ok(Outcome::Locked);
        }

        let outcome = match self.decide(commit, findings)? {
            Ok(outcome) => outcome,
            Err(violation) => return Ok(violation.into()),
        };

        let committed = matches!(outcome, TxnOutcome::Done { .. });
        let time = if committed { self.command_time() } else { None };
        let positions = if committed {
            self.record_commit(commit, &outcome, time)
        } else {
            TxnPositions::new()
        };

        if let Some(id) = &command.request_id {
            self.record_outcome(id, &command.change, Outcome::Txn(Box::new(outcome.clone())));
        }
        Ok(detailed(TxnStepResult::Answered { committed, outcome }, time, positions))
    }

    /// Stores the decision of a transaction that has just committed. Returns its change log positions.
    fn record_commit(
        &mut self,
        commit: &Commit,
        outcome: &TxnOutcome,
        time: Option<Timestamp>,
    ) -> TxnPositions {
        let operations = primary_branch(commit, outcome.succeeded()).flatten();
        for operation in operations.filter(|it| !matches!(it, Operation::Get { .. })) {
            self.cross_shard_keys.add(operation.key());
        }

        // Without this check, each failed condition would add empty rows to the participants' change logs.
        let has_writes = matches!(outcome, TxnOutcome::Done { results, .. } if !results.iter().all(OperationResult::is_get));
        let positions = if has_writes { &commit.rest.positions[..] } else { &[] };

        let decision = Decision {
            since: self.now,
            not_after: commit.not_after,
            votes: commit.votes.clone(),
            outcome: outcome.clone().without_found(),
            time,
            positions: self.mark_commit(commit.id, positions),
        };
        debug_assert!(
            decision.since <= decision.not_after || injected_bugs::is(Bug::LateCommit),
            "a transaction commits only while its participants hold their locks"
        );
        self.put_row(decision_key(commit.id), decision.encode(), None);
        self.head.unfinished.decided += 1;
        decision.positions
    }

    /// Evaluates the conditions to choose a branch (`operations` or `otherwise`). Executes the
    /// primary shard's operations of that branch, but only if the branch can succeed in all shards.
    fn decide(
        &mut self,
        commit: &Commit,
        findings: Option<&QuotaFindings>,
    ) -> Result<Result<TxnOutcome, QuotaViolation>> {
        let Commit { part, rest, .. } = commit;
        let mut failed = rest.failed.clone();
        for position in self.failed(part)? {
            failed.extend(rest.conditions.get(position as usize));
        }
        failed.sort_unstable();

        let succeeded = failed.is_empty();
        let list = usize::from(!succeeded);
        let mut own = if succeeded { &part.operations } else { &part.otherwise }.iter();
        let rejected = findings.and_then(|it| it.violations[list].as_ref());
        let mut balances = Vec::new();

        // `ready` holds `Ok` for an operation to execute, and `Err` for another shard's result.
        let mut room = rest.room[list];
        let mut ready = Vec::with_capacity(rest.lists[list].len());
        for (position, operation) in (0..).zip(&rest.lists[list]) {
            if let Some(rejected) = rejected.filter(|it| it.position == position) {
                return Ok(Err(rejected.violation.clone()));
            }

            let foreseen = match operation {
                Some(foreseen) => foreseen.clone().map(Err),
                None => match own.next() {
                    Some(operation) => self.validate(operation, &mut room)?.map(Ok),
                    None => continue,
                },
            };
            if let Ok(Ok(validated)) = &foreseen
                && let Err(violation) = self.admit_operation(validated, &mut balances)?
            {
                return Ok(Err(violation));
            }

            match foreseen {
                Ok(operation) => ready.push(operation),
                Err(why) => {
                    return Ok(Ok(TxnOutcome::Refused { succeeded, operation: position, why }));
                }
            }
        }

        for balance in findings.iter().flat_map(|it| &it.balances[list]) {
            balance.clone().add_to(&mut balances);
        }
        if let Err(violation) = check_balances(balances) {
            return Ok(Err(violation));
        }

        let mut results = Vec::with_capacity(ready.len());
        for operation in ready {
            results.push(match operation {
                Ok(own) => self.execute(own)?,
                Err(result) => result,
            });
        }
        Ok(Ok(TxnOutcome::Done { succeeded, failed, results }))
    }

    /// As [`Self::repeat_txn`], for a retried Commit.
    fn repeat_commit(
        &self,
        commit: &Commit,
        outcome: TxnOutcome,
        is_lost: bool,
    ) -> Result<Option<TxnOutcome>> {
        let operations = primary_branch(commit, outcome.succeeded());
        self.repeat_txn(operations, commit.part.found_bytes_max, outcome, is_lost)
    }

    fn settle_txn(&mut self, id: TxnId, not_after: Timestamp) -> Result<Outcome> {
        let key = decision_key(id);
        let decision = if let Some(row) = self.row(&key)? {
            Decision::read(&row)?
        } else {
            // The abort record is needed only until the commit deadline, after which commits are
            // rejected anyway.
            if self.clock <= not_after {
                let over = not_after.saturating_add(Duration::from_millis(1));
                self.put_row(key, Decision::ABORTED.to_vec(), Some(over));
            }
            None
        };

        let succeeded = decision.as_ref().map(Decision::succeeded);
        let time = decision.as_ref().and_then(|decision| decision.time);
        let (votes, positions) = decision.map_or_default(|it| (it.votes, it.positions));
        Ok(detailed(TxnStepResult::Settled { succeeded, votes }, time, positions))
    }

    fn forget_txns(&mut self, ids: &[TxnId]) -> Result<TxnStepResult> {
        for id in ids {
            let key = decision_key(*id);
            if let Some((row, None)) = self.row_with_expiry(&key)?
                && let Some(decision) = Decision::read(&row)?
            {
                // Keep the record until the commit deadline, because a delayed duplicate commit
                // could still arrive.
                let over = decision.not_after.saturating_add(Duration::from_millis(1));
                if over > self.clock {
                    self.put_row(key, row.to_vec(), Some(over));
                } else {
                    self.delete_row(key);
                }

                let unfinished = &mut self.head.unfinished;
                debug_assert!(unfinished.decided > 0, "each unreleased commit record is counted");
                unfinished.decided = unfinished.decided.saturating_sub(1);
            }
        }
        Ok(TxnStepResult::Done)
    }

    /// Suspends the expiry of the document under `key`. Returns its original expiry time. A leased
    /// document has no expiry time, and is left unchanged.
    fn suspend_expiry(&mut self, key: &Key) -> Result<Option<Timestamp>> {
        let Some((version, Some(expires_at))) = self.version_and_expiry(key)? else {
            return Ok(None);
        };

        if let Some(LiveDocument { value, .. }) = self.current(key)?
            && !injected_bugs::is(Bug::CheckedKeyExpires)
        {
            self.with_same_value(key, |batch| batch.set_expiry(key, &value, version, None))?;
        }
        Ok(Some(expires_at))
    }

    /// Restores the expiry time of the document under `key`, or expires it now if that time has
    /// passed.
    fn resume_expiry(&mut self, key: &Key, at: Timestamp) -> Result<()> {
        let Some(LiveDocument { value, version, .. }) = self.current(key)? else { return Ok(()) };
        if at > self.clock {
            self.note_resumed_expiry(key, version)?;
            self.with_same_value(key, |batch| batch.set_expiry(key, &value, version, Some(at)))
        } else {
            self.expire_unlocked(key, version)
        }
    }

    /// Removes a value whose TTL has elapsed while a transaction held the key's lock.
    fn expire_unlocked(&mut self, key: &Key, version: Version) -> Result<()> {
        self.remove(key, version, Removal::Expired)?;
        self.record_expiry(key, VersionOperation::Expire, self.now)
    }

    /// Reads a row other than a document, including the effects of earlier commands in the batch.
    pub(super) fn row(&self, key: &RowKey) -> Result<Option<Bytes>> {
        Ok(self.row_with_expiry(key)?.map(|(row, _)| row))
    }

    pub(super) fn row_with_expiry(
        &self,
        key: &RowKey,
    ) -> Result<Option<(Bytes, Option<Timestamp>)>> {
        let row = match self.rows.get(key) {
            Some(Some((Some(row), expires_at))) => Some((row.clone(), *expires_at)),
            Some(Some((None, _))) => return Err(self.retention.miss()),
            Some(None) => None,
            None if self.forgets => None,
            None => self.engine.get(key)?.map(|entry| (entry.value, entry.expires_at)),
        };
        Ok(row.filter(|(_, expires_at)| self.is_live(*expires_at)))
    }

    pub(super) fn put_row(&mut self, key: RowKey, row: Vec<u8>, expires_at: Option<Timestamp>) {
        debug_assert_ne!(key[0], DOCUMENT, "only `write_document` writes documents");
        self.batch.put(&[&key], &[&row], expires_at);
        // The copy drops the spare capacity of `row`, which is not charged.
        let kept = self.retain(&key, row.len()).then(|| Bytes::copy_from_slice(&row));
        self.rows.insert(key, Some((kept, expires_at)));
    }

    pub(super) fn delete_row(&mut self, key: RowKey) {
        debug_assert_ne!(key[0], DOCUMENT, "only `write_document` deletes documents");
        self.batch.delete(&[&key]);
        self.retain(&key, 0);
        self.rows.insert(key, None);
    }
}

/// Returns the operations of a branch, with `None` in place of those of the participants.
fn primary_branch(commit: &Commit, succeeded: bool) -> impl Iterator<Item = Option<&Operation>> {
    let mut own = if succeeded { &commit.part.operations } else { &commit.part.otherwise }.iter();
    let results = commit.rest.lists[usize::from(!succeeded)].iter();
    results.map(move |result| if result.is_none() { own.next() } else { None })
}

fn answered(answer: TxnStepResult) -> Outcome {
    Outcome::TxnStep(Box::new(answer))
}

fn detailed(result: TxnStepResult, time: Option<Timestamp>, positions: TxnPositions) -> Outcome {
    DetailedStep { time, positions, ..result.into() }.into()
}
