//! Applies single-shard transactions: evaluates the conditions, executes one of the two branches
//! (`operations` or `otherwise`), and returns the results.
//!
//! Every operation is validated before the first write, because a batch cannot be rolled back. This
//! makes a transaction atomic.

use super::{CommandBatch, record};
use crate::command::{
    Condition, FoundValue, Operation, OperationError, OperationResult, Predicate, Txn, TxnOutcome,
};
use crate::error::Result;
use crate::types::{Key, Value, Version};
use crate::util::time::Timestamp;

/// The get operations of a retried transaction may return this many bytes, even if the
/// transaction's own limit is lower. The value exceeds the default page size, so that a retry does
/// not fail just because a document has grown a little since the first attempt.
const RETRY_FOUND_BYTES: u64 = 16 << 20;

/// A live document, including the effects of earlier commands in the batch.
pub(super) struct LiveDocument {
    pub(super) value: Value,
    pub(super) version: Version,
    pub(super) expires_at: Option<Timestamp>,
}

/// An operation that has been validated and can no longer fail.
pub(super) enum ValidatedOperation<'t> {
    Write(&'t Operation),
    Get(Option<FoundValue>),
    Add { key: &'t Key, sum: i64, expires_at: Option<Timestamp> },
}

impl CommandBatch<'_> {
    /// Applies `txn`.
    pub(super) fn txn(&mut self, txn: &Txn) -> Result<TxnOutcome> {
        let failed = self.failed(txn)?;
        let succeeded = failed.is_empty();
        let operations = if succeeded { &txn.operations } else { &txn.otherwise };
        let mut ready = Vec::with_capacity(operations.len());
        let mut room = txn.found_bytes_max;
        for (position, operation) in (0..).zip(operations) {
            match self.validate(operation, &mut room)? {
                Ok(operation) => ready.push(operation),
                Err(why) => {
                    return Ok(TxnOutcome::Refused { succeeded, operation: position, why });
                }
            }
        }
        let mut results = Vec::with_capacity(ready.len());
        for operation in ready {
            results.push(self.execute(operation)?);
        }
        Ok(TxnOutcome::Done { succeeded, failed, results })
    }

    /// Returns the result of an idempotent retry of `txn`. `outcome` is the recorded result of the
    /// first attempt. [`Self::read_again`] executes the get operations again.
    pub(super) fn repeat(&self, txn: &Txn, outcome: TxnOutcome) -> Result<Option<TxnOutcome>> {
        let operations = if outcome.succeeded() { &txn.operations } else { &txn.otherwise };
        self.read_again(operations.iter().map(Some), txn.found_bytes_max, outcome)
    }

    /// Executes a retried transaction's get operations again and adds their results to `outcome`,
    /// because the recorded outcome omits the documents. `operations` yields `None` for operations
    /// of other shards. Returns `None` if the total size of the documents now exceeds both
    /// `found_bytes_max` and `RETRY_FOUND_BYTES`.
    pub(super) fn read_again<'t>(
        &self,
        operations: impl Iterator<Item = Option<&'t Operation>>,
        found_bytes_max: u64,
        mut outcome: TxnOutcome,
    ) -> Result<Option<TxnOutcome>> {
        let mut room = found_bytes_max.max(RETRY_FOUND_BYTES);
        if let TxnOutcome::Done { results, .. } = &mut outcome {
            for (operation, result) in operations.zip(results) {
                if let (Some(get @ Operation::Get { .. }), OperationResult::Get(found)) =
                    (operation, result)
                {
                    let Ok(ValidatedOperation::Get(now)) = self.validate(get, &mut room)? else {
                        return Ok(None);
                    };
                    *found = now;
                }
            }
        }
        Ok(Some(outcome))
    }

    /// Returns the positions of the conditions that do not hold.
    pub(super) fn failed(&self, txn: &Txn) -> Result<Vec<u32>> {
        let mut failed = Vec::new();
        for (position, condition) in (0..).zip(&txn.conditions) {
            if !self.holds(condition)? {
                failed.push(position);
            }
        }
        Ok(failed)
    }

    fn holds(&self, condition: &Condition) -> Result<bool> {
        Ok(match &condition.test {
            Predicate::Version(version) => self.version_of(&condition.key)? == *version,
            Predicate::Exists(exists) => {
                (self.version_of(&condition.key)? != Version::ABSENT) == *exists
            }
            Predicate::Value(value) => {
                self.current(&condition.key)?.is_some_and(|current| current.value == *value)
            }
        })
    }

    /// Validates `operation` and performs its reads. `room` is the number of bytes that the
    /// transaction's get operations may still return.
    pub(super) fn validate<'t>(
        &self,
        operation: &'t Operation,
        room: &mut u64,
    ) -> Result<std::result::Result<ValidatedOperation<'t>, OperationError>> {
        Ok(match operation {
            Operation::Put { .. } | Operation::Delete { .. } => {
                Ok(ValidatedOperation::Write(operation))
            }
            Operation::Get { key } => {
                let found = self.found(key)?;
                let bytes = found.as_ref().map_or(0, |found| found.value.bytes().len());
                match room.checked_sub((key.as_bytes().len() + bytes) as u64) {
                    Some(left) => {
                        *room = left;
                        Ok(ValidatedOperation::Get(found))
                    }
                    None => Err(OperationError::TooLarge),
                }
            }
            Operation::Add { key, by } => {
                let current = self.current(key)?;
                let before = current.as_ref().map_or(Some(0), |current| integer(&current.value));
                let expires_at = current.and_then(|current| current.expires_at);
                match before.map(|before| before.checked_add(*by)) {
                    Some(Some(sum)) => Ok(ValidatedOperation::Add { key, sum, expires_at }),
                    Some(None) => Err(OperationError::Overflow),
                    None => Err(OperationError::NoInteger),
                }
            }
        })
    }

    /// Executes a validated operation.
    pub(super) fn execute(&mut self, operation: ValidatedOperation<'_>) -> Result<OperationResult> {
        Ok(match operation {
            ValidatedOperation::Get(found) => OperationResult::Get(found),
            ValidatedOperation::Add { key, sum, expires_at } => {
                let value = Value::Json(sum.to_string().into());
                OperationResult::Add { sum, version: self.store(key, &value, expires_at) }
            }
            ValidatedOperation::Write(Operation::Put { key, value, ttl }) => {
                OperationResult::Put(self.put(key, value, *ttl))
            }
            ValidatedOperation::Write(operation) => {
                OperationResult::Delete(self.delete_if_there(operation.key())?)
            }
        })
    }

    /// Returns the result of a get of `key`.
    pub(super) fn found(&self, key: &Key) -> Result<Option<FoundValue>> {
        let found = |LiveDocument { value, version, expires_at }| {
            let lives = expires_at.map(|at| at.saturating_since(self.clock).as_millis());
            let lives_ms = lives.map(|lives| u64::try_from(lives).unwrap_or(u64::MAX));
            FoundValue { value, version, lives_ms }
        };
        Ok(self.current(key)?.map(found))
    }

    /// Returns a document, unless it is absent or has expired.
    pub(super) fn current(&self, key: &Key) -> Result<Option<LiveDocument>> {
        let row_key = record::document_key(key.as_bytes());
        if let Some(pending) = self.pending.get(&row_key) {
            return Ok(self.live(pending).and_then(|row| {
                let (version, expires_at) = (row.version, row.expires_at);
                row.value.clone().map(|value| LiveDocument { value, version, expires_at })
            }));
        }
        self.in_engine(key, |stored, expires_at| LiveDocument {
            value: stored.value(),
            version: stored.version,
            expires_at,
        })
    }
}

/// Reads a JSON integer.
fn integer(value: &Value) -> Option<i64> {
    match value {
        Value::Json(text) => std::str::from_utf8(text).ok()?.trim().parse().ok(),
        Value::Raw(_) => None,
    }
}
