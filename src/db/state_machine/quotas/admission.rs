//! Rejects the writes that would add to a full tenant.
//!
//! A command is checked before its first write, because a batch cannot be rolled back. From cluster
//! version 7, a transaction or a batch sums its effects on each full tenant in a **balance**, and is
//! accepted unless a balance is positive. Sums do not depend on which keys share a shard.
//!
//! From cluster version 8, a write that shrinks a value is accepted although it adds a version to the
//! key history; see [`may_shrink`].

use std::sync::Arc;

use kvstore_core::cluster::Quota;
use kvstore_core::command::{Outcome, QuotaBalance, QuotaLimit, QuotaViolation};
use kvstore_core::error::Result;
use kvstore_core::types::{Key, Value};

use super::PendingTenant;
use super::cost::VERSION_BYTES;
use super::rows::LedgerRow;
use crate::injected_bugs::{self, Bug};
use crate::state_machine::txn::ValidatedOperation;
use crate::state_machine::{CommandBatch, ShardHeader, indexes};

/// Once an entry has read or parsed this many bytes for full tenants, it assumes that a write which
/// needs more would add data. Changing it needs a new cluster version.
const EXAMINED_BYTES_MAX: usize = 256 << 20;

/// The number of balances that one branch has in a shard. For further tenants, each operation is
/// judged separately. Changing it needs a new cluster version.
const BALANCES_MAX: usize = 16;

/// Once a tenant uses this multiple of its byte limit, a shrinking write must halve its value.
/// Changing it needs a new cluster version.
const OVERSHOOT_FACTOR: u64 = 2;

/// True if a full tenant may replace a value of `old_bytes` with one of `new_bytes`, although the
/// history keeps both.
///
/// Removing one byte at a time would otherwise fill every version of every key, which is up to 250
/// times the limit. With halving, all further versions of a key sum to less than its current value.
const fn may_shrink(violation: &QuotaViolation, old_bytes: u64, new_bytes: u64) -> bool {
    let is_far_over = violation.used >= violation.max.saturating_mul(OVERSHOOT_FACTOR);
    new_bytes < old_bytes && (!is_far_over || new_bytes <= old_bytes / 2)
}

/// Returns the violation of the first balance that is positive.
pub(in crate::state_machine) fn check_balances(
    balances: Vec<QuotaBalance>,
) -> Result<(), QuotaViolation> {
    balances.into_iter().find(|it| it.growth > 0).map_or(Ok(()), |it| Err(it.violation))
}

impl CommandBatch<'_> {
    /// Returns the violation if a quota rejects a put of `value` on its own.
    #[inline]
    pub(in crate::state_machine) fn admit_put(
        &mut self,
        key: &Key,
        value: &Value,
    ) -> Result<Result<(), QuotaViolation>> {
        if self.head.quotas.is_none() { Ok(Ok(())) } else { self.admit(key, Some(value), None) }
    }

    /// Returns the outcome of a batch that a quota rejects.
    pub(in crate::state_machine) fn batch_over_quota(
        &mut self,
        entries: &[(Key, Value)],
    ) -> Result<Option<Outcome>> {
        let mut balances = Vec::new();
        for (key, value) in entries {
            if let Err(violation) = self.admit(key, Some(value), Some(&mut balances))? {
                return Ok(Some(violation.into()));
            }
        }
        Ok(check_balances(balances).err().map(Outcome::from))
    }

    /// Adds the effect of `operation` to `balances`. Returns a violation if a quota rejects the
    /// operation whatever the other operations do.
    pub(in crate::state_machine) fn admit_operation(
        &mut self,
        operation: &ValidatedOperation<'_>,
        balances: &mut Vec<QuotaBalance>,
    ) -> Result<Result<(), QuotaViolation>> {
        match operation {
            ValidatedOperation::Store { key, value, .. } => {
                self.admit(key, Some(value), Some(balances))
            }
            ValidatedOperation::Delete(key) if self.rules.is_version_7() => {
                self.admit(key, None, Some(balances))
            }
            _ => Ok(Ok(())),
        }
    }

    /// As [`Self::admit_operation`], for a put of `value` or a delete.
    fn admit(
        &mut self,
        key: &Key,
        value: Option<&Value>,
        balances: Option<&mut Vec<QuotaBalance>>,
    ) -> Result<Result<(), QuotaViolation>> {
        let Some(quotas) = self.head.quotas.as_ref().map(Arc::clone) else { return Ok(Ok(())) };
        let mut balances = balances.filter(|_| self.rules.is_version_7());

        for (prefix, quota) in quotas.catalog.tenants(key.as_bytes()) {
            for violation in self.reached_limits(prefix, quota)?.into_iter().flatten() {
                // A truncated name could stand for several tenants.
                let sums = balances.as_deref_mut().filter(|balances| {
                    prefix.len() <= Quota::SCOPE_BYTES_MAX
                        && (balances.len() < BALANCES_MAX
                            || balances.iter().any(|it| it.violation.has_limit_of(&violation)))
                });

                match (self.growth(&violation, key, value, sums.is_some())?, sums) {
                    (Some(0), _) | (Some(..0), None) => {}
                    (Some(growth), Some(sums)) => QuotaBalance { violation, growth }.add_to(sums),
                    _ => return Ok(Err(violation)),
                }
            }
        }
        Ok(Ok(()))
    }

    /// Returns a violation for each limit of `quota` that the tenant `prefix` has reached.
    fn reached_limits(
        &mut self,
        prefix: &[u8],
        quota: &Quota,
    ) -> Result<[Option<QuotaViolation>; 2]> {
        let &mut PendingTenant { usage, mark, .. } = self.tenant(prefix)?;
        let mark = mark.filter(|_| !injected_bugs::is(Bug::IgnoredQuotaMark)).unwrap_or_default();
        self.check_memory()?;

        // A shard has a history clock only once all nodes can decode this number.
        let history_bytes =
            if mark.bytes > usage.bytes { mark.history_bytes } else { usage.history_bytes };
        let history_bytes = self.head.history_clock.map_or(0, |_| history_bytes);

        let limits = [
            (QuotaLimit::Keys, quota.max_keys, usage.keys.max(mark.keys), 0),
            (QuotaLimit::Bytes, quota.max_bytes, usage.bytes.max(mark.bytes), history_bytes),
        ];
        Ok(limits.map(|(limit, max, used, history_bytes)| {
            let max = max.filter(|max| used >= *max)?;

            // A long name is truncated, because errors are sent in headers.
            let end = prefix.len().min(Quota::SCOPE_BYTES_MAX);
            let tenant = String::from_utf8_lossy(&prefix[..end]).into_owned();
            let quota = quota.scope.as_str().to_owned();
            Some(QuotaViolation { quota, tenant, limit, max, used, history_bytes })
        }))
    }

    /// Returns what a put of `value`, or a delete, adds to the usage that `violation` concerns.
    /// `None` stands for an unknown positive amount, which saves work unless the result `is_summed`.
    #[cold]
    fn growth(
        &mut self,
        violation: &QuotaViolation,
        key: &Key,
        value: Option<&Value>,
        is_summed: bool,
    ) -> Result<Option<i64>> {
        let old = self.replaced_sizes(key)?;
        let existed = old.document_bytes > 0;
        if violation.limit == QuotaLimit::Keys {
            return Ok(Some(i64::from(value.is_some()) - i64::from(existed)));
        }

        let key = key.as_bytes();
        let old_bytes = (old.document_bytes + old.index_bytes).cast_signed();
        let version_bytes = self.charged_version_bytes(key, value, old.document_bytes, is_summed);
        let Some(value) = value else {
            // A delete is always accepted, even if the record of the removal outweighs the value.
            return Ok(Some((version_bytes - old_bytes).min(0)));
        };

        let old_value_bytes = old.document_bytes.saturating_sub(key.len() as u64);
        let is_shrinking = self.rules.is_version_8()
            && may_shrink(violation, old_value_bytes, value.bytes().len() as u64);
        let waived_bytes = if is_shrinking { version_bytes } else { 0 };
        if !is_summed && (!existed || version_bytes > waived_bytes) {
            return Ok(None);
        }

        let mut growth =
            version_bytes - waived_bytes - old_bytes + signed(key.len() + value.bytes().len());
        for index in self.head.indexes.iter().flat_map(|catalog| catalog.covering(key)) {
            if (growth > 0 && !is_summed) || self.quota_work.examined_bytes > EXAMINED_BYTES_MAX {
                return Ok(None);
            }
            self.quota_work.examined_bytes += value.bytes().len() * index.definition.fields().len();
            growth += signed(indexes::cost::quota_bytes_of_value(index, key, value));
        }

        // A waived version makes the write acceptable, but must not pay for another write.
        let charged = growth + waived_bytes;
        Ok(Some(if growth <= 0 { charged.min(0) } else { charged }))
    }

    /// Returns the size of the version that a write adds. The versions that the write trims earn no
    /// credit, because a full tenant could otherwise keep writing until its history is gone.
    fn charged_version_bytes(
        &self,
        key: &[u8],
        value: Option<&Value>,
        replaced_bytes: u64,
        is_summed: bool,
    ) -> i64 {
        let attribution = self.history_work.attribution.as_ref();
        let bytes = key.len() + value.map_or(0, |value| value.bytes().len());

        // An undo that shrinks its document is free. It cannot be repeated, because growing the
        // document again is charged in full.
        let is_undo = is_summed && attribution.is_some_and(|it| it.fields().is_rollback);
        if self.history_policy_of(key).is_none() || (is_undo && (bytes as u64) < replaced_bytes) {
            return 0;
        }
        signed(VERSION_BYTES + bytes + attribution.map_or(0, |it| it.as_bytes().len()))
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

const fn signed(bytes: usize) -> i64 {
    (bytes as u64).cast_signed()
}
