//! Applies single-shard transactions: evaluates the conditions, executes one of the two branches
//! (`operations` or `otherwise`), and returns the results.
//!
//! Every operation is validated before the first write, because a batch cannot be rolled back. This
//! makes a transaction atomic.

use kvstore_core::command::{
    Condition, FoundValue, Operation, OperationError, OperationResult, Outcome, Predicate, Txn,
    TxnOutcome,
};
use kvstore_core::error::Result;
use kvstore_core::types::{Key, LeaseId, Value, Version};
use kvstore_storage::util::time::Timestamp;

use super::key_history::rows::VersionOperation;
use super::quotas::check_balances;
use super::update::json_of;
use super::{CommandBatch, Lifetime, PendingRow, record};

/// The gets of a retried transaction may read this many bytes, even if its own limit is lower.
/// Changing it needs a new cluster version.
const RETRY_FOUND_BYTES: u64 = 16 << 20;

/// A live document, including the effects of earlier commands in the batch.
pub(super) struct LiveDocument {
    pub(super) value: Value,
    pub(super) version: Version,
    pub(super) expires_at: Option<Timestamp>,
    pub(super) lease: Option<LeaseId>,
}

impl LiveDocument {
    pub(super) const fn lifetime(&self) -> Lifetime {
        Lifetime { expires_at: self.expires_at, lease: self.lease }
    }
}

/// An operation that has been validated and can no longer fail.
pub(super) enum ValidatedOperation<'t> {
    Get(OperationResult),
    Delete(&'t Key),
    Store {
        key: &'t Key,
        value: Value,
        lifetime: Lifetime,
        kind: StoreKind,
    },
    /// Rewrites a document with a new expiry time.
    Touch {
        key: &'t Key,
        value: Value,
        version: Version,
        expires_at: Option<Timestamp>,
    },
}

/// The kind of operation that stores a value.
pub(super) enum StoreKind {
    Put,
    PutLeased(LeaseId),
    Patch,
    Add { sum: i64 },
    AddFields { sums: Vec<i64> },
}

impl StoreKind {
    pub(super) const fn operation(&self) -> VersionOperation {
        match self {
            Self::Put | Self::PutLeased(_) => VersionOperation::Put,
            Self::Patch => VersionOperation::Patch,
            Self::Add { .. } | Self::AddFields { .. } => VersionOperation::Add,
        }
    }

    pub(super) fn result(&self, version: Version) -> OperationResult {
        match self {
            Self::Put | Self::PutLeased(_) => OperationResult::Put(version),
            Self::Patch => OperationResult::Patch(version),
            Self::Add { sum } => OperationResult::Add { sum: *sum, version },
            Self::AddFields { sums } => OperationResult::AddFields { sums: sums.clone(), version },
        }
    }
}

impl CommandBatch<'_> {
    /// Applies `txn`.
    pub(super) fn txn(&mut self, txn: &Txn) -> Result<Outcome> {
        let failed = self.failed(txn)?;
        let succeeded = failed.is_empty();
        let operations = if succeeded { &txn.operations } else { &txn.otherwise };

        let mut ready = Vec::with_capacity(operations.len());
        let mut room = txn.found_bytes_max;
        let mut balances = Vec::new();
        for (position, operation) in (0..).zip(operations) {
            let operation = match self.validate(operation, &mut room)? {
                Ok(operation) => operation,
                Err(why) => {
                    let refused = TxnOutcome::Refused { succeeded, operation: position, why };
                    return Ok(Outcome::Txn(Box::new(refused)));
                }
            };
            if let Err(violation) = self.admit_operation(&operation, &mut balances)? {
                return Ok(violation.into());
            }
            ready.push(operation);
        }
        if let Err(violation) = check_balances(balances) {
            return Ok(violation.into());
        }

        let mut results = Vec::with_capacity(ready.len());
        for operation in ready {
            results.push(self.execute(operation)?);
        }
        Ok(Outcome::Txn(Box::new(TxnOutcome::Done { succeeded, failed, results })))
    }

    /// Executes a retried transaction's gets again, and puts their results into `outcome`. Returns
    /// `None` if the documents exceed both `found_bytes_max` and [`RETRY_FOUND_BYTES`].
    pub(super) fn read_again<'t>(
        &self,
        operations: impl Iterator<Item = Option<&'t Operation>>,
        found_bytes_max: u64,
        mut outcome: TxnOutcome,
    ) -> Result<Option<TxnOutcome>> {
        let mut room = found_bytes_max.max(RETRY_FOUND_BYTES);
        if let TxnOutcome::Done { results, .. } = &mut outcome {
            for (operation, result) in operations.zip(results) {
                if let Some(get @ Operation::Get { .. }) = operation
                    && result.is_get()
                {
                    let Ok(ValidatedOperation::Get(now)) = self.validate(get, &mut room)? else {
                        return Ok(None);
                    };
                    *result = now;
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
                // Read a large document again only for an operand of the same size.
                let known = self.large_document(&condition.key);
                known.is_none_or(|info| info.bytes == value.bytes().len())
                    && self.current(&condition.key)?.is_some_and(|current| current.value == *value)
            }
            Predicate::Field(_) | Predicate::Lease(_) if !self.work.admit() => false,
            Predicate::Field(test) => {
                let current = self.current_charged(&condition.key)?;
                test.matches(current.as_ref().and_then(json_of))
            }
            Predicate::Lease(id) => {
                self.current_charged(&condition.key)?.and_then(|current| current.lease) == Some(*id)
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
            Operation::Put { key, value, ttl } => {
                let value = value.clone();
                let lifetime = Lifetime::until(self.end_of(*ttl));
                Ok(ValidatedOperation::Store { key, value, lifetime, kind: StoreKind::Put })
            }
            Operation::Delete { key } => Ok(ValidatedOperation::Delete(key)),
            // A Prepare step continues after an error, so avoid reading what cannot be returned.
            Operation::Get { key }
                if self.large_document(key).is_some_and(|info| info.bytes as u64 > *room) =>
            {
                Err(OperationError::TooLarge)
            }
            Operation::Get { key } => {
                let found = self.found(key)?;
                let bytes = found.found_bytes();
                match room.checked_sub((key.as_bytes().len() + bytes) as u64) {
                    Some(left) => {
                        *room = left;
                        self.work.memory.add_result(bytes)?;
                        Ok(ValidatedOperation::Get(found))
                    }
                    None => Err(OperationError::TooLarge),
                }
            }
            Operation::Add { key, by } => {
                let current = self.current(key)?;
                let lifetime = current.as_ref().map_or_default(LiveDocument::lifetime);
                add(current.as_ref(), *by).map(|(value, kind)| ValidatedOperation::Store {
                    key,
                    value,
                    lifetime,
                    kind,
                })
            }
            Operation::Update { key, if_version, update } => {
                let validated = self.validate_update(key, *if_version, update)?;
                if let Ok(
                    ValidatedOperation::Store { value, .. }
                    | ValidatedOperation::Touch { value, .. },
                ) = &validated
                {
                    self.work.memory.add_scratch(value.bytes().len())?;
                }
                validated
            }
        })
    }

    /// Executes a validated operation.
    pub(super) fn execute(&mut self, operation: ValidatedOperation<'_>) -> Result<OperationResult> {
        Ok(match operation {
            ValidatedOperation::Get(found) => found,
            ValidatedOperation::Delete(key) => OperationResult::Delete(self.delete_if_there(key)?),
            ValidatedOperation::Store { key, value, lifetime, kind } => {
                if let StoreKind::PutLeased(lease) = kind {
                    self.attach(key, lease)?;
                }
                kind.result(self.store(key, &value, lifetime, kind.operation())?)
            }
            ValidatedOperation::Touch { key, value, version, expires_at } => {
                self.set_expiry(key, &value, version, expires_at)?;
                self.note_touched(key, version);
                self.record_touch(key, version, expires_at)?;
                OperationResult::Touch(version)
            }
        })
    }

    /// Returns the result of a get of `key`.
    fn found(&self, key: &Key) -> Result<OperationResult> {
        let Some(LiveDocument { value, version, expires_at, lease }) = self.current(key)? else {
            return Ok(OperationResult::Get(None));
        };
        let lives = expires_at.map(|at| at.saturating_since(self.clock).as_millis());
        let lives_ms = lives.map(|lives| u64::try_from(lives).unwrap_or(u64::MAX));
        let found = FoundValue { value, version, lives_ms };
        Ok(match lease {
            Some(lease) => OperationResult::GetLeased(found, lease),
            None => OperationResult::Get(Some(found)),
        })
    }

    /// Returns a document, unless it is absent or has expired.
    pub(super) fn current(&self, key: &Key) -> Result<Option<LiveDocument>> {
        let row_key = record::document_key(key.as_bytes());
        if let Some(pending) = self.pending.get(&row_key) {
            let row = self.live(pending).filter(|_| self.work.admit_read());
            let Some(&PendingRow { value: Some(ref value), version, expires_at, lease, .. }) = row
            else {
                return Ok(None);
            };

            self.work.charge_read(value.size_bytes());
            let value = self.load_pending(key, value)?;
            return Ok(Some(LiveDocument { value, version, expires_at, lease }));
        }

        self.in_engine(key, |stored, expires_at| LiveDocument {
            value: stored.value(),
            version: stored.version,
            expires_at,
            lease: stored.lease,
        })
    }
}

/// Adds to a value that is a JSON integer. A missing key counts as 0.
pub(super) fn add(
    current: Option<&LiveDocument>,
    by: i64,
) -> Result<(Value, StoreKind), OperationError> {
    let before = current.map_or(Some(0), |current| integer(&current.value));
    let before = before.ok_or(OperationError::NoInteger)?;
    let sum = before.checked_add(by).ok_or(OperationError::Overflow)?;
    Ok((Value::Json(sum.to_string().into()), StoreKind::Add { sum }))
}

/// Reads a JSON integer.
fn integer(value: &Value) -> Option<i64> {
    match value {
        Value::Json(text) => std::str::from_utf8(text).ok()?.trim().parse().ok(),
        Value::Raw(_) => None,
    }
}
