//! Counts the keys and bytes of each tenant, in the batch that changes them.
//! `docs/internals/quotas.md` describes the design.
//!
//! * A tenant's counter always equals the sum of the ledger rows that name the tenant.
//! * Unless a recount is due, each ledger row matches the catalog and the other rows of its key.
//! * An entry writes each ledger row and counter at most once, after its last command.

mod admission;
pub(crate) mod cost;
mod maintenance;
pub(crate) mod recount;
mod rejection;
pub mod rows;
#[cfg(any(test, feature = "simulation"))]
pub mod testing;

use std::collections::BTreeMap;

use kvstore_core::cluster::Quota;
use kvstore_core::command::QuotaMark;
use kvstore_core::error::Result;
use kvstore_core::types::Key;

pub(super) use self::admission::check_balances;
pub use self::cost::backfill_bytes;
pub(crate) use self::rejection::quota_error;
use self::rows::{CATALOG, COUNTER, LEDGER, LedgerRow, MARK, PROGRESS, Usage, read_row, row_key};
use super::key_history::rows::Timeline;
use super::record::RowKey;
use super::{CommandBatch, ShardHeader};
use crate::injected_bugs::{self, Bug};

/// The tenants whose counter or mark an entry has changed, or `None` if any may have changed.
pub(crate) type ChangedTenants = Option<Vec<RowKey>>;

/// The quota state of a batch under construction.
#[derive(Default)]
pub(super) struct QuotaWork {
    /// The changed ledger rows, by the key of their document.
    ledger: BTreeMap<RowKey, LedgerRow>,
    /// The tenants that the batch has read, by prefix.
    tenants: BTreeMap<RowKey, PendingTenant>,
    /// True if the batch deletes all stored ledger rows and counters.
    forgets_usage: bool,
    forgets_marks: bool,
    /// The bytes that were read or parsed to find out whether a write adds to a full tenant.
    examined_bytes: usize,
    /// An upper bound on the rows that the batch writes after its last command.
    pub(super) written_bytes: usize,
    /// The part of `written_bytes` that does not count against the entry's limit, because plain
    /// writes and expiry cannot be deferred.
    pub(super) exempt_bytes: usize,
}

#[derive(Default)]
struct PendingTenant {
    usage: Usage,
    mark: Option<QuotaMark>,
    is_changed: bool,
}

impl CommandBatch<'_> {
    /// Counts a document and its index rows. `value_bytes` is `None` if the key does not exist.
    #[inline]
    pub(super) fn count_document(
        &mut self,
        key: &[u8],
        value_bytes: Option<usize>,
        index_bytes: usize,
    ) -> Result<()> {
        if !self.has_quota(key) {
            return Ok(());
        }
        self.update_ledger(key, &|row| {
            row.document_bytes = value_bytes.map_or(0, |bytes| key.len() + bytes) as u64;
            row.index_bytes = value_bytes.map_or(0, |_| index_bytes) as u64;
        })
    }

    /// Counts that the engine hides a document and its index rows.
    pub(super) fn count_expiry(&mut self, key: &Key) -> Result<()> {
        if injected_bugs::is(Bug::UncountedExpiry) {
            return Ok(());
        }
        self.count_document(key.as_bytes(), None, 0)
    }

    /// Counts the index rows of a document that has not changed.
    pub(super) fn count_indexes(&mut self, key: &[u8]) -> Result<()> {
        if !self.has_quota(key) {
            return Ok(());
        }
        let bytes = self.stored_index_bytes(key)? as u64;
        self.update_ledger(key, &|row| row.index_bytes = bytes)
    }

    /// Counts the versions that `key` has under the policy `id`.
    pub(super) fn count_history(&mut self, id: u64, key: &[u8], timeline: &Timeline) -> Result<()> {
        // A copy may deliver the rows of a policy before its catalog, which then starts a recount.
        if !self.has_quota(key) || self.history_policy_of(key) != Some(id) {
            return Ok(());
        }
        self.update_ledger(key, &|row| row.history_bytes = cost::history_bytes(key, timeline))
    }

    /// Charges the memory that the Finish step needs to count a locked key.
    pub(super) fn reserve_ledger(&self, key: &Key) {
        if let Some(quotas) = &self.head.quotas {
            let bytes = cost::of_key(key.as_bytes(), &quotas.catalog, cost::held_bytes);
            self.work.memory.hold(bytes);
        }
    }

    /// Adds the changed rows to the batch. `before` is the shard's header before the entry.
    pub(super) fn write_quota_rows(&mut self, before: &ShardHeader) -> ChangedTenants {
        let Some(quotas) = &self.head.quotas else { return Some(Vec::new()) };

        let mut buffer = Vec::with_capacity(cost::ROW_BYTES);
        let mut write = |key: &[&[u8]], exists: bool, encode: &dyn Fn(&mut Vec<u8>)| {
            if exists {
                buffer.clear();
                encode(&mut buffer);
                self.batch.put(key, &[&buffer], None);
            } else {
                self.batch.delete(key);
            }
        };

        if before.quotas.as_ref().is_none_or(|before| before.catalog != quotas.catalog) {
            write(&[&CATALOG], true, &|row| quotas.catalog.put(row));
        }
        if before.quotas != self.head.quotas {
            write(&[&PROGRESS], true, &|row| quotas.put_progress(row));
        }

        let work = std::mem::take(&mut self.quota_work);
        for (key, ledger) in work.ledger {
            write(&[&LEDGER, &key], !ledger.tenants.is_empty(), &|row| ledger.put(row));
        }

        let mut changed = Vec::new();
        for (prefix, PendingTenant { usage, is_changed, .. }) in work.tenants {
            if is_changed {
                write(&[&COUNTER, &prefix], usage.bytes > 0, &|row| usage.put(row));
                changed.push(prefix);
            }
        }
        (!work.forgets_usage).then_some(changed)
    }

    #[inline]
    fn has_quota(&self, key: &[u8]) -> bool {
        self.head.quotas.as_ref().is_some_and(|it| it.catalog.tenants(key).next().is_some())
    }

    pub(super) fn history_policy_of(&self, key: &[u8]) -> Option<u64> {
        Some(self.head.key_history.as_ref()?.covering(key)?.id)
    }

    /// Changes the sizes in the ledger row of `key`, and applies the difference to the counters.
    fn update_ledger(&mut self, key: &[u8], change: &dyn Fn(&mut LedgerRow)) -> Result<()> {
        let old = self.ledger_row(key)?;
        let mut new = old.clone();
        change(&mut new);

        let new = self.with_current_tenants(key, new);
        if new == old {
            return Ok(());
        }

        let is_speculative = self.is_speculative;
        for &length in &old.tenants {
            let usage = &mut self.changed_tenant(&key[..usize::from(length)])?.usage;
            debug_assert!(
                usage.bytes >= old.usage().bytes || is_speculative,
                "a counter includes its ledger rows"
            );
            usage.subtract(old.usage());
        }
        for &length in &new.tenants {
            self.changed_tenant(&key[..usize::from(length)])?.usage.add(new.usage());
        }

        if self.quota_work.ledger.insert(RowKey::from(key), new).is_none() {
            self.charge_row(key);
        }
        self.check_memory()
    }

    /// Assigns `row` to the tenants that contain `key` according to the catalog.
    fn with_current_tenants(&self, key: &[u8], mut row: LedgerRow) -> LedgerRow {
        let length = |(tenant, _): (&[u8], &Quota)| u16::try_from(tenant.len()).ok();
        let tenants = self.head.quotas.iter().flat_map(|quotas| quotas.catalog.tenants(key));
        row.tenants.clear();
        for length in tenants.filter_map(length) {
            row.tenants.insert(row.tenants.partition_point(|it| *it < length), length);
        }

        if row.tenants.is_empty() || row.usage().bytes == 0 { LedgerRow::default() } else { row }
    }

    fn ledger_row(&self, key: &[u8]) -> Result<LedgerRow> {
        let row = match self.quota_work.ledger.get(key) {
            Some(row) => Some(row.clone()),
            None if self.quota_work.forgets_usage => None,
            None => read_row(self.engine, &row_key(LEDGER, key), |row| LedgerRow::read(key, row))?,
        };
        Ok(row.unwrap_or_default())
    }

    fn changed_tenant(&mut self, prefix: &[u8]) -> Result<&mut PendingTenant> {
        let tenant = self.tenant(prefix)?;
        tenant.is_changed = true;
        Ok(tenant)
    }

    fn tenant(&mut self, prefix: &[u8]) -> Result<&mut PendingTenant> {
        if !self.quota_work.tenants.contains_key(prefix) {
            let tenant = self.stored_tenant(prefix)?;
            self.quota_work.tenants.insert(RowKey::from(prefix), tenant);
            self.charge_row(prefix);
        }
        Ok(self.quota_work.tenants.get_mut(prefix).expect("the tenant was read"))
    }

    fn stored_tenant(&self, prefix: &[u8]) -> Result<PendingTenant> {
        let work = &self.quota_work;
        let mut tenant = PendingTenant::default();
        if !work.forgets_usage {
            let usage = read_row(self.engine, &row_key(COUNTER, prefix), Usage::read)?;
            tenant.usage = usage.unwrap_or_default();
        }
        let was_ever_marked = self.head.quotas.as_ref().is_some_and(|it| it.mark_sequence > 0);
        if was_ever_marked && !work.forgets_marks {
            tenant.mark = read_row(self.engine, &row_key(MARK, prefix), QuotaMark::read)?;
        }
        Ok(tenant)
    }

    /// Charges the row of a key or a tenant. A plain write is exempted here, because it would skip
    /// part of its work if the entry looked full in between.
    fn charge_row(&mut self, name: &[u8]) {
        self.quota_work.written_bytes += cost::row_bytes(name);
        if self.index_work.is_plain_write {
            self.quota_work.exempt_bytes += cost::row_bytes(name);
        }
        self.work.memory.hold(cost::held_bytes(name));
    }
}
