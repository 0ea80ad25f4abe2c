//! Reports the changed tenants of a shard to the coordinator. Whenever changes may have gone
//! unreported, the reporter also scans the shard's counters for notable tenants.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::QuotaCatalog;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::engine::Reader;
use tokio::time::Instant;

use super::reads::successor;
use crate::node::Node;
use crate::node::quotas::{TenantReport, is_notable};
use crate::raft::blocking::offload;
use crate::raft::replica::Replica;
use crate::shard::tenant_reads::PAGE_TENANTS_MAX;
use crate::state_machine::quotas::rows::{TenantRow, read_tenant, read_tenants};

/// Delay before the scan that repeats the tenants which the coordinator could not keep.
const OVERFLOW_RESCAN_DELAY: Duration = Duration::from_mins(1);

/// Delay before a page that did not fit into the coordinator's backlog is read and sent again.
const FULL_BACKLOG_DELAY: Duration = Duration::from_secs(1);

/// What the earlier reports depend on. A change makes the reporter start again.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct ReportBasis {
    meta_term: u64,
    shard_term: u64,
    generation: u64,
}

/// What the leader of one shard has yet to report.
#[derive(Clone, Default)]
pub(super) struct Reporter {
    basis: ReportBasis,
    changed: Vec<String>,
    has_gap: bool,
    /// The tenant at which the running scan continues.
    cursor: Option<String>,
    /// When a paused scan resumes, and its cursor. `cursor` is `None` meanwhile.
    paused_scan: Option<(Instant, String)>,
    /// When the next scan is due. It waits for the running scan, so that every scan finishes.
    scan_at: Option<Instant>,
}

impl Reporter {
    /// Collects the replica's changes. Returns true if a report is due. Performs no I/O.
    pub(super) fn poll(&mut self, replica: &Replica, meta_term: u64) -> bool {
        let Some(quotas) = replica.state().quotas() else { return false };
        let basis = ReportBasis {
            meta_term,
            shard_term: replica.leader_term().map_or(0, |leader| leader.term),
            generation: quotas.catalog.generation,
        };
        if self.basis != basis {
            self.basis = basis;
            self.note_gap();
        }

        if self.changed.is_empty() && !quotas.catalog.quotas.is_empty() {
            match replica.state().take_changed_tenants() {
                Some(changed) => self.changed = changed,
                None => self.note_gap(),
            }
        }

        let now = Instant::now();
        if let Some((_, cursor)) = self.paused_scan.take_if(|(until, _)| *until <= now) {
            self.cursor = Some(cursor);
        }
        let is_scanning = self.cursor.is_some() || self.paused_scan.is_some();
        if !is_scanning && self.scan_at.take_if(|it| *it <= now).is_some() {
            self.cursor = Some(String::new());
        }
        self.has_gap || self.cursor.is_some() || !self.changed.is_empty()
    }

    fn note_gap(&mut self) {
        self.has_gap = true;
        self.scan_at = Some(Instant::now());
    }

    /// Reports the changes and one page of the scan. Returns true if the scan has another page.
    /// After an error, the next call repeats the report.
    pub(super) async fn send(
        &mut self,
        node: &Node,
        replica: &Replica,
        shards: u32,
    ) -> Result<bool> {
        let Some(quotas) = replica.state().quotas() else { return Ok(false) };
        let catalog = Arc::clone(&quotas.catalog);
        let engine = replica.state().engine();
        let pending = self.clone();
        let read = offload(move || pending.into_report(&*engine, &catalog, shards)).await;
        let (report, next) = read.map_err(|it| Error::new(Reason::Internal, it.to_string()))??;

        if !report.has_gap && report.scanned.is_empty() && self.changed.is_empty() {
            self.cursor = next;
            return Ok(self.cursor.is_some());
        }

        let receipt = node.report_tenants(report).await?;
        if receipt.accepted_changes {
            self.changed = Vec::new();
            self.has_gap = false;
        }
        if receipt.accepted_scan {
            self.cursor = next;
        } else if receipt.accepted_changes
            && let Some(cursor) = self.cursor.take()
        {
            self.paused_scan = Some((Instant::now() + FULL_BACKLOG_DELAY, cursor));
        }
        if receipt.overflowed {
            self.scan_at.get_or_insert_with(|| Instant::now() + OVERFLOW_RESCAN_DELAY);
        }
        Ok(receipt.accepted_scan && self.cursor.is_some())
    }

    /// Returns the report, and the scan's next cursor. Blocks on disk reads.
    fn into_report(
        self,
        engine: &dyn Reader,
        catalog: &QuotaCatalog,
        shards: u32,
    ) -> Result<(TenantReport, Option<String>)> {
        let is_notable =
            |row: &TenantRow| is_notable(row, catalog.quota_of(row.tenant.as_bytes()), shards);
        let term = self.basis.meta_term;
        let mut report = TenantReport { term, has_gap: self.has_gap, ..TenantReport::default() };

        for tenant in self.changed {
            if is_notable(&read_tenant(engine, &tenant)?) {
                report.notable.push(tenant);
            } else {
                report.changed.push(tenant);
            }
        }

        let Some(start) = self.cursor else { return Ok((report, None)) };
        let rows = read_tenants(engine, b"", start.as_bytes(), PAGE_TENANTS_MAX)?;
        let next = rows.get(PAGE_TENANTS_MAX - 1).map(successor);
        report.scanned = rows.into_iter().filter(is_notable).map(|row| row.tenant).collect();
        Ok((report, next))
    }
}
