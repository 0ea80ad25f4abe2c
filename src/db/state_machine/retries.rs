//! Applies a write with a request id at most once, and returns the recorded outcome to its retries.

use kvstore_core::command::{Change, Command, Commit, Operation, Outcome};
use kvstore_core::error::Result;
use kvstore_core::types::RequestId;

use super::CommandBatch;
use super::coverage::{BatchMatch, Coverage};
use super::record::RecordedOutcome;
use super::request_rows::RequestRecord;

impl CommandBatch<'_> {
    /// Applies the change of `command`, or returns the recorded outcome if it is an idempotent
    /// retry.
    pub(super) fn execute_once(&mut self, command: &Command) -> Result<Outcome> {
        let Some(id) = &command.request_id else { return self.execute_unless_locked(command) };

        let change = &command.change;
        match self.request_record(id)? {
            Some(RequestRecord::Outcome(earlier)) => self.repeat_outcome(change, earlier),
            Some(RequestRecord::Merged(coverage)) => self.complete_batch(id, change, &coverage),
            None => {
                let outcome = self.execute_unless_locked(command)?;
                self.record_outcome(id, RecordedOutcome::new(outcome.clone(), change));
                Ok(outcome)
            }
        }
    }

    fn repeat_outcome(&self, change: &Change, earlier: RecordedOutcome) -> Result<Outcome> {
        if !earlier.is_of(change) {
            return Ok(Outcome::RequestIdReused);
        }
        if self.is_reread_locked(change, &earlier.outcome)? {
            return Ok(Outcome::Locked);
        }

        Ok(match (change, earlier.outcome) {
            (Change::Txn(txn), Outcome::Txn(outcome)) => self
                .repeat(txn, *outcome)?
                .map_or(Outcome::RetryTooLarge, |outcome| Outcome::Txn(Box::new(outcome))),
            // Report the key count of the retry instead of the recorded count, because after a
            // split the retry may hold only this shard's part of the original batch put.
            (Change::PutMany { entries, .. }, _) => Outcome::put_many(entries.len()),
            (_, outcome) => outcome,
        })
    }

    /// Writes the entries of a retried batch that none of the shard's sources had written.
    fn complete_batch(
        &mut self,
        id: &RequestId,
        change: &Change,
        coverage: &Coverage,
    ) -> Result<Outcome> {
        let Change::PutMany { entries, ttl } = change else { return Ok(other_write(coverage)) };
        let unwritten = match coverage.compare(entries, *ttl) {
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
        self.record_outcome(id, RecordedOutcome::new(outcome.clone(), change));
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

    let count = coverage.largest_part;
    if count as usize == commit.rest.lists[0].len() && coverage.covers(commit.part.keys()) {
        Outcome::PutMany { count }
    } else {
        Outcome::RetryInDoubt
    }
}

/// Returns the outcome of a write that is not a batch put.
const fn other_write(coverage: &Coverage) -> Outcome {
    if coverage.is_incomplete { Outcome::RetryInDoubt } else { Outcome::RequestIdReused }
}
