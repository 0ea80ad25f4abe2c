//! Applies the commands that change a shard's quota catalog and its marks.

use std::sync::Arc;

use kvstore_core::cluster::QuotaCatalog;
use kvstore_core::command::{QuotaCommand, QuotaMark};
use kvstore_core::error::Result;

use super::rows::{END, LEDGER, MARK, ShardQuotas, Usage};
use crate::state_machine::{ChangeLogBounds, CommandBatch};

impl CommandBatch<'_> {
    pub(in crate::state_machine) fn quota_command(&mut self, command: &QuotaCommand) -> Result<()> {
        match command {
            QuotaCommand::SetCatalog(catalog) => self.set_quota_catalog(catalog),
            QuotaCommand::Mark { sequence, marks } => self.set_marks(*sequence, marks)?,
            QuotaCommand::Recount(step) => self.recount(step)?,
        }
        Ok(())
    }

    /// Deletes all ledger rows and counters, because the shard has no documents or no quotas.
    pub(in crate::state_machine) fn forget_usage(&mut self) {
        let Some(quotas) = &mut self.head.quotas else { return };
        Arc::make_mut(quotas).cursor = None;
        self.batch.delete_range(&LEDGER, &MARK);

        self.quota_work.forgets_usage = true;
        self.quota_work.ledger.clear();
        for tenant in self.quota_work.tenants.values_mut() {
            tenant.usage = Usage::default();
        }
    }

    pub(super) fn quotas_mut(&mut self) -> &mut ShardQuotas {
        Arc::make_mut(self.head.quotas.get_or_insert_default())
    }

    fn set_quota_catalog(&mut self, catalog: &QuotaCatalog) {
        let old = self.head.quotas.as_ref().map_or_default(|it| Arc::clone(&it.catalog));
        if catalog.generation < old.generation || *catalog == *old {
            return;
        }
        self.quotas_mut().catalog = Arc::new(catalog.clone());

        if catalog.quotas.is_empty() {
            self.forget_usage();
            self.batch.delete_range(&MARK, &END);
            self.quota_work.forgets_marks = true;
            self.quota_work.tenants.clear();
            return;
        }

        // Only the change log's expiry index finds the keys that expire.
        self.head.history.get_or_insert_with(ChangeLogBounds::new).has_touches = true;
        if !have_same_tenants(&old, catalog) {
            self.restart_recount();
        }
    }

    fn set_marks(&mut self, sequence: u64, marks: &[(String, Option<QuotaMark>)]) -> Result<()> {
        if self.head.quotas.as_ref().is_none_or(|quotas| quotas.mark_sequence != sequence) {
            return Ok(());
        }
        self.quotas_mut().mark_sequence += 1;

        for (tenant, mark) in marks {
            self.changed_tenant(tenant.as_bytes())?.mark = *mark;

            let key = [&MARK[..], tenant.as_bytes()];
            if let Some(mark) = mark {
                let mut row = Vec::new();
                mark.put(&mut row);
                self.batch.put(&key, &[&row], None);
            } else {
                self.batch.delete(&key);
            }
        }
        Ok(())
    }
}

/// True if the catalogs differ only in their limits, or in the exceptions from a pattern.
fn have_same_tenants(left: &QuotaCatalog, right: &QuotaCatalog) -> bool {
    let includes = |outer: &QuotaCatalog, inner: &QuotaCatalog| {
        inner.quotas.iter().map(|quota| &quota.scope).all(|scope| {
            if scope.is_prefix() {
                outer.quota_of(scope.as_str().as_bytes()).is_some()
            } else {
                outer.find(scope).is_some()
            }
        })
    };
    includes(left, right) && includes(right, left)
}
