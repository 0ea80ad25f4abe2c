//! Applies a write with a request id at most once, and returns the recorded outcome to its retries.

use kvstore_core::command::{Change, Command, Commit, Operation, Outcome, TxnOutcome};
use kvstore_core::error::Result;
use kvstore_core::types::RequestId;

use super::CommandBatch;
use super::coverage::{BatchMatch, Coverage};
use super::fingerprint::Fingerprint;
use super::record::RecordedOutcome;
use super::request_rows::RequestRecord;
use crate::injected_bugs::{self, Bug};

impl CommandBatch<'_> {
    /// Applies the change of `command`, or returns the recorded outcome if it is an idempotent
    /// retry.
    pub(super) fn execute_once(&mut self, command: &Command) -> Result<Outcome> {
        let Some(id) = &command.request_id else { return self.execute_unless_locked(command) };

        let change = &command.change;
        let earlier = match (self.request_record(id)?, id.number().map(u64::from)) {
            (None, _) => None,
            (Some(RequestRecord::Outcome(earlier)), None) => Some(earlier),
            (Some(RequestRecord::Merged(coverage)), None) => {
                return self.complete_batch(id, change, &coverage);
            }
            (Some(RequestRecord::Slot { number: latest, recorded }), Some(number))
                if number >= latest || injected_bugs::is(Bug::AppliedLateDuplicate) =>
            {
                (number == latest).then_some(recorded)
            }
            (Some(_), _) => return Ok(Outcome::RequestIdReused),
        };

        if let Some(earlier) = earlier {
            let outcome = self.repeat_outcome(change, earlier)?;
            self.retries +=
                u64::from(!matches!(outcome, Outcome::RequestIdReused | Outcome::Locked));
            return Ok(outcome);
        }

        let outcome = self.execute_unless_locked(command)?;
        self.record_outcome(id, change, outcome.clone());
        Ok(outcome)
    }

    fn repeat_outcome(&self, change: &Change, earlier: RecordedOutcome) -> Result<Outcome> {
        if !earlier.is_of(change) {
            return Ok(Outcome::RequestIdReused);
        }
        if self.is_reread_locked(change, &earlier)? {
            return Ok(Outcome::Locked);
        }

        let is_lost = earlier.has_lost_reads();
        Ok(match (change, earlier.outcome) {
            (Change::Txn(txn), Outcome::Txn(outcome)) => {
                let branch = if outcome.succeeded() { &txn.operations } else { &txn.otherwise };
                self.repeat_txn(branch.iter().map(Some), txn.found_bytes_max, *outcome, is_lost)?
                    .map_or(Outcome::ReadsLost, |outcome| Outcome::Txn(Box::new(outcome)))
            }
            // Report the key count of the retry instead of the recorded count, because after a
            // split the retry may hold only this shard's part of the original batch put.
            (Change::PutMany { entries, .. }, _) => Outcome::put_many(entries.len()),
            (_, outcome) => outcome,
        })
    }

    /// Returns the stored `outcome` of a transaction to its retry, or `None` if the documents that it
    /// read are lost. `operations` yields `None` for the operations of other shards.
    pub(super) fn repeat_txn<'t>(
        &self,
        operations: impl Iterator<Item = Option<&'t Operation>>,
        found_bytes_max: u64,
        outcome: TxnOutcome,
        is_lost: bool,
    ) -> Result<Option<TxnOutcome>> {
        if !is_lost {
            self.work.memory.add_result(outcome.found_bytes().unwrap_or(0))?;
            return Ok(Some(outcome));
        }

        // The current documents are not the result, but reading them is part of the entry's work in
        // release 0.7.0. That work decides which later commands are deferred, so all replicas must do it.
        let current = self.read_again(operations, found_bytes_max, outcome)?;
        Ok(current.filter(|_| injected_bugs::is(Bug::RereadAfterCommit)))
    }

    /// Writes the entries of a retried batch that none of the shard's sources had written.
    fn complete_batch(
        &mut self,
        id: &RequestId,
        change: &Change,
        coverage: &Coverage,
    ) -> Result<Outcome> {
        let Change::PutMany { entries, ttl, .. } = change else { return Ok(other_write(coverage)) };
        let unwritten = match coverage.compare(entries, *ttl, Fingerprint::of(change)) {
            BatchMatch::Retry(unwritten) => unwritten,
            BatchMatch::Different => return Ok(Outcome::RequestIdReused),
            BatchMatch::InDoubt => return Ok(Outcome::RetryInDoubt),
        };

        let outcome = Outcome::put_many(entries.len());
        if unwritten.is_empty() {
            return Ok(outcome);
        }
        if self.is_locked(change)? {
            return Ok(Outcome::Locked);
        }
        if let Some(rejection) = self.batch_over_quota(&unwritten)? {
            return Ok(rejection);
        }

        for (key, value) in &unwritten {
            self.put(key, value, *ttl)?;
        }
        self.record_outcome(id, change, outcome.clone());
        Ok(outcome)
    }
}

/// Returns the outcome of a Commit whose request id has a merged record. The Commit may be the retry
/// of an atomic batch that first ran in one shard, which the coordinator verifies.
pub(super) fn merged_commit(commit: &Commit, coverage: &Coverage) -> Outcome {
    let is_put = |operation: &Operation| matches!(operation, Operation::Put { .. });
    if !commit.part.conditions.is_empty() || !commit.part.operations.iter().all(is_put) {
        return other_write(coverage);
    }

    let batch = Fingerprint(commit.fingerprint);
    if coverage.is_of_other_batches(batch) {
        return other_write(coverage);
    }

    let count = coverage.largest_part;
    if count as usize == commit.rest.lists[0].len() && coverage.covers(commit.part.keys(), batch) {
        Outcome::PutMany { count }
    } else {
        Outcome::RetryInDoubt
    }
}

/// Returns the outcome of a write that is not a batch put.
const fn other_write(coverage: &Coverage) -> Outcome {
    if coverage.is_incomplete { Outcome::RetryInDoubt } else { Outcome::RequestIdReused }
}
