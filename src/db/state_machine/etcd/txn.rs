//! Evaluates a transaction of etcd mode, without writing to the batch.
//!
//! As in etcd, there are two passes. The first evaluates the comparisons at every depth and checks
//! the chosen operations, all against the state before the transaction. The second runs the
//! operations, each of which sees the writes that the earlier ones have staged. The caller applies
//! those writes only if both passes succeed.

use kvstore_core::command::etcd::{
    Comparison, EtcdError, EtcdOperation, EtcdOperationResult, EtcdPut, EtcdTxn, KeySpan, PutLease,
    RangeQuery, RangeResult, Record, RecordMeta, TxnResult,
};
use kvstore_core::error::{Error, Result};
use kvstore_core::types::{Key, LeaseId};

use super::Verdict;
use super::keyspace::{Keyspace, LiveKey};
use crate::state_machine::memory::KEY_OVERHEAD_BYTES;

/// Checks that a put may attach its key to a lease.
type LeaseCheck<'a> = &'a dyn Fn(LeaseId) -> Result<Verdict<()>>;

/// The writes of a transaction in order, each with the new record or `None` for a delete.
type Writes = Vec<(Key, Option<Record>)>;

/// The reason why an evaluation stops early.
enum Abort {
    Rejected(EtcdError),
    Unreadable(Error),
}

impl From<EtcdError> for Abort {
    fn from(error: EtcdError) -> Self {
        Self::Rejected(error)
    }
}

impl From<Error> for Abort {
    fn from(error: Error) -> Self {
        Self::Unreadable(error)
    }
}

pub(super) struct Evaluation<'a> {
    keyspace: Keyspace<'a>,
    check_lease: LeaseCheck<'a>,
    writes: Writes,
}

impl<'a> Evaluation<'a> {
    /// Returns the result of `txn` and its writes. If the work budget runs out, it is marked as
    /// exceeded and the transaction is rejected as too large.
    pub(super) fn run(
        keyspace: Keyspace<'a>,
        txn: &EtcdTxn,
        check_lease: LeaseCheck<'a>,
    ) -> Result<Verdict<(TxnResult, Writes)>> {
        let mut evaluation = Self { keyspace, check_lease, writes: Vec::new() };
        let mut branches = Vec::new();

        let checked = evaluation.choose_branches(txn, &mut branches);
        match checked.and_then(|()| evaluation.execute(txn, &mut branches.into_iter())) {
            Ok(result) => Ok(Ok((result, evaluation.writes))),
            Err(Abort::Rejected(error)) => Ok(Err(error)),
            Err(Abort::Unreadable(error)) => Err(error),
        }
    }

    /// Appends to `branches` whether each transaction that will run succeeds, in execution order.
    fn choose_branches(&self, txn: &EtcdTxn, branches: &mut Vec<bool>) -> Result<(), Abort> {
        let mut succeeded = true;
        for comparison in &txn.comparisons {
            succeeded = succeeded && self.holds(comparison)?;
        }
        branches.push(succeeded);

        for operation in if succeeded { &txn.success } else { &txn.failure } {
            match operation {
                EtcdOperation::Range(query) => self.keyspace.check(query.revision, false)?,
                EtcdOperation::Put(put) => self.check_put(put)?,
                EtcdOperation::Delete { .. } => {}
                EtcdOperation::Txn(nested) => self.choose_branches(nested, branches)?,
            }
        }
        Ok(())
    }

    fn holds(&self, comparison: &Comparison) -> Result<bool, Abort> {
        let mut holds = None;
        let stopped_at = self.keyspace.scan(&comparison.span, None, |live| {
            let holds_for_key = if comparison.reads_values() {
                comparison.holds(live.meta(), self.keyspace.load(live, true)?.value.bytes())
            } else {
                comparison.holds(live.meta(), &[])
            };
            Ok(*holds.insert(holds_for_key))
        })?;

        if holds != Some(false) {
            self.require_complete(stopped_at)?;
        }
        Ok(holds.unwrap_or_else(|| {
            !comparison.reads_values() && comparison.holds(&RecordMeta::default(), &[])
        }))
    }

    fn check_put(&self, put: &EtcdPut) -> Result<(), Abort> {
        if let PutLease::Attach(lease) = put.lease {
            (self.check_lease)(lease)??;
        }

        let needs_key = put.value.is_none() || put.lease == PutLease::Keep;
        if needs_key && self.current(&put.key)?.is_none() {
            return Err(EtcdError::KeyNotFound.into());
        }
        Ok(())
    }

    fn execute(
        &mut self,
        txn: &EtcdTxn,
        branches: &mut impl Iterator<Item = bool>,
    ) -> Result<TxnResult, Abort> {
        let succeeded =
            branches.next().expect("the first pass has chosen a branch for each transaction");
        let operations = if succeeded { &txn.success } else { &txn.failure };

        let mut results = Vec::with_capacity(operations.len());
        for operation in operations {
            let result = match operation {
                EtcdOperation::Range(query) => EtcdOperationResult::Range(self.range(query)?),
                EtcdOperation::Put(put) => EtcdOperationResult::Put(self.put(put)?),
                EtcdOperation::Delete { span, returns_previous } => {
                    self.delete(span, *returns_previous)?
                }
                EtcdOperation::Txn(nested) => {
                    EtcdOperationResult::Txn(self.execute(nested, branches)?)
                }
            };

            let returned = result.records().iter().map(Record::size_bytes).sum();
            if !self.keyspace.work.admit_returned(returned) {
                return Err(EtcdError::TooLarge.into());
            }
            self.keyspace.work.memory.add_result(returned)?;
            results.push((self.keyspace.revision(), result));
        }
        Ok(TxnResult { succeeded, results })
    }

    fn range(&self, query: &RangeQuery) -> Result<RangeResult, Abort> {
        let (result, stopped_at) = self.keyspace.range(query, |_| false)?;
        self.require_complete(stopped_at)?;
        Ok(result)
    }

    /// Stages a put, and returns the previous record if it was requested.
    fn put(&mut self, put: &EtcdPut) -> Result<Option<Record>, Abort> {
        let previous = self.current(&put.key)?;

        // An earlier operation may have deleted the key since the first pass.
        let kept = || previous.as_ref().ok_or(EtcdError::KeyNotFound);
        let value = match &put.value {
            Some(value) => value.clone(),
            None => kept()?.value.clone(),
        };
        let lease = match put.lease {
            PutLease::Detach => None,
            PutLease::Keep => kept()?.meta.lease,
            PutLease::Attach(lease) => Some(lease),
        };

        let previous_meta = previous.as_ref().map(|previous| previous.meta);
        let meta = RecordMeta::after_write(previous_meta, self.keyspace.next_revision(), lease);
        self.stage(put.key.clone(), Some(Record { key: put.key.clone(), value, meta }))?;

        Ok(previous.filter(|_| put.returns_previous))
    }

    fn delete(
        &mut self,
        span: &KeySpan,
        returns_previous: bool,
    ) -> Result<EtcdOperationResult, Abort> {
        if span.is_range() && !returns_previous && self.keyspace.has_version_5_rules {
            let deleted = self.delete_range(span)?;
            return Ok(EtcdOperationResult::Delete { deleted, previous: Vec::new() });
        }

        let query = RangeQuery { keys_only: !returns_previous, ..RangeQuery::new(span.clone()) };
        let RangeResult { mut records, count, .. } = self.range(&query)?;

        for record in &records {
            self.stage(record.key.clone(), None)?;
        }
        records.retain(|_| returns_previous);
        Ok(EtcdOperationResult::Delete { deleted: count, previous: records })
    }

    /// Stages a delete for each key of `span`, and returns their number.
    fn delete_range(&mut self, span: &KeySpan) -> Result<u64, Abort> {
        let mut keys = Vec::new();
        let stopped_at = self.keyspace.scan(span, None, |live| {
            // Loading a scanned value keeps the scan on the documents, which have no history, and
            // which the delete must read anyway.
            let record = self.keyspace.load(live, matches!(live, LiveKey::Document { .. }))?;
            self.keyspace.work.charge(record.size_bytes() - record.value.bytes().len());
            keys.push(record.key);
            Ok(true)
        })?;
        self.require_complete(stopped_at)?;

        let deleted = keys.len() as u64;
        self.writes.reserve(keys.len());
        for key in keys {
            self.stage(key, None)?;
        }
        Ok(deleted)
    }

    fn stage(&mut self, key: Key, record: Option<Record>) -> Result<()> {
        let key_bytes = KEY_OVERHEAD_BYTES + size_of::<Record>() + 2 * key.as_bytes().len();
        let record_bytes = record.as_ref().map_or(0, Record::size_bytes);
        self.keyspace.work.memory.add_scratch(key_bytes + record_bytes)?;

        self.keyspace.stage(&key, record.clone());
        self.writes.push((key, record));
        Ok(())
    }

    fn current(&self, key: &Key) -> Result<Option<Record>, Abort> {
        self.require_complete(self.keyspace.work.is_spent().then(|| key.clone()))?;
        Ok(self.keyspace.current(key)?)
    }

    /// Rejects the transaction if the work budget has stopped a read at a key.
    fn require_complete(&self, stopped_at: Option<Key>) -> Result<(), Abort> {
        if stopped_at.is_some() {
            self.keyspace.work.exceed();
            return Err(EtcdError::TooLarge.into());
        }
        Ok(())
    }
}
