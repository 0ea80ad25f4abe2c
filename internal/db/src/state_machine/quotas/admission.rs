//! Rejects the writes that would add to a full tenant.
//!
//! A command is checked before its first write, because a batch cannot be rolled back. Each key is
//! checked separately, so that the result does not depend on which keys share a shard.

use std::sync::Arc;

use super::PendingTenant;
use super::rows::LedgerRow;
use crate::cluster::QuotaScope;
use crate::command::{Outcome, QuotaLimit, QuotaViolation};
use crate::error::Result;
use crate::injected_bugs::{self, Bug};
use crate::state_machine::txn::ValidatedOperation;
use crate::state_machine::{CommandBatch, ShardHeader, indexes};
use crate::types::{Key, Value};

/// Once an entry has read or parsed this many bytes for full tenants, it assumes that a write which
/// needs more would add data. Changing it needs a new cluster version.
const EXAMINED_BYTES_MAX: usize = 256 << 20;

impl CommandBatch<'_> {
    /// Returns the outcome of a command that must not store `values`, if a quota rejects any.
    #[inline]
    pub(in crate::state_machine) fn over_quota<'v>(
        &mut self,
        values: impl IntoIterator<Item = (&'v Key, &'v Value)>,
    ) -> Result<Option<Outcome>> {
        if self.head.quotas.is_some() {
            for (key, value) in values {
                if let Err(violation) = self.admit(key, value)? {
                    return Ok(Some(violation.into()));
                }
            }
        }
        Ok(None)
    }

    /// As [`Self::admit`], for the value that `operation` stores, if any.
    pub(in crate::state_machine) fn admit_operation(
        &mut self,
        operation: &ValidatedOperation<'_>,
    ) -> Result<Result<(), QuotaViolation>> {
        match operation {
            ValidatedOperation::Store { key, value, .. } => self.admit(key, value),
            _ => Ok(Ok(())),
        }
    }

    /// Returns the violation if a quota rejects storing `value`.
    pub(in crate::state_machine) fn admit(
        &mut self,
        key: &Key,
        value: &Value,
    ) -> Result<Result<(), QuotaViolation>> {
        let Some(quotas) = self.head.quotas.as_ref().map(Arc::clone) else { return Ok(Ok(())) };

        for (prefix, quota) in quotas.catalog.tenants(key.as_bytes()) {
            let &mut PendingTenant { usage, mark, .. } = self.tenant(prefix)?;
            let mark = mark.filter(|_| !injected_bugs::is(Bug::IgnoredQuotaMark));
            let mark = mark.unwrap_or_default();
            self.check_memory()?;

            for (limit, max, used) in [
                (QuotaLimit::Keys, quota.max_keys, usage.keys.max(mark.keys)),
                (QuotaLimit::Bytes, quota.max_bytes, usage.bytes.max(mark.bytes)),
            ] {
                if let Some(max) = max.filter(|max| used >= *max)
                    && self.would_add(limit, key, value)?
                {
                    // A long name is truncated, because errors are sent in headers.
                    let end = prefix.len().min(QuotaScope::BYTES_MAX);
                    let tenant = String::from_utf8_lossy(&prefix[..end]).into_owned();
                    let quota = quota.scope.as_str().to_owned();
                    return Ok(Err(QuotaViolation { quota, tenant, limit, max, used }));
                }
            }
        }
        Ok(Ok(()))
    }

    /// True if storing `value` would raise the usage that `limit` restricts.
    #[cold]
    fn would_add(&mut self, limit: QuotaLimit, key: &Key, value: &Value) -> Result<bool> {
        let old = self.replaced_sizes(key)?;
        if limit == QuotaLimit::Keys || old.document_bytes == 0 {
            return Ok(old.document_bytes == 0);
        }

        // Even a smaller value adds a version.
        let key = key.as_bytes();
        if self.history_policy_of(key).is_some() {
            return Ok(true);
        }

        let old_bytes = old.document_bytes + old.index_bytes;
        let mut bytes = key.len() + value.bytes().len();
        for index in self.head.indexes.iter().flat_map(|catalog| catalog.covering(key)) {
            if bytes as u64 > old_bytes || self.quota_work.examined_bytes > EXAMINED_BYTES_MAX {
                return Ok(true);
            }
            self.quota_work.examined_bytes += value.bytes().len() * index.definition.fields().len();
            bytes += indexes::cost::quota_bytes_of_value(index, key, value);
        }
        Ok(bytes as u64 > old_bytes)
    }

    /// Returns the ledger row of `key`, or its actual sizes if a recount has yet to reach the key.
    fn replaced_sizes(&mut self, key: &Key) -> Result<LedgerRow> {
        let row = self.ledger_row(key.as_bytes())?;
        let is_known = row.document_bytes > 0 || !self.head.is_recounting();
        if is_known || self.quota_work.examined_bytes > EXAMINED_BYTES_MAX {
            return Ok(row);
        }

        let (row, read_bytes) = self.measure_key(key)?;
        self.quota_work.examined_bytes += read_bytes;
        Ok(row)
    }
}

impl ShardHeader {
    /// True if the ledger may be inexact, so that even a plain put may read its document.
    pub(crate) fn is_recounting(&self) -> bool {
        self.quotas.as_ref().is_some_and(|quotas| !quotas.is_counted())
    }
}
