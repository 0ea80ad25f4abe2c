//! Reads the quota state of a shard, and merges the results of several shards.

use kvstore_core::cluster::QuotaCatalog;
use kvstore_core::error::Result;

use super::ReadHandle;
use crate::state_machine::quotas::rows::{TenantRow, read_tenant, read_tenants};

/// Maximum number of tenants in a page.
pub(crate) const PAGE_TENANTS_MAX: usize = 500;

/// A page ends with the tenant whose prefix reaches this total size.
pub(crate) const PAGE_PREFIX_BYTES: usize = 128 << 10;

/// What to read in addition to the shards' status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QuotaQuery {
    /// The catalog.
    Catalog,
    /// The rows of these tenants, which are ordered.
    Tenants(Vec<String>),
    /// The first rows of the tenants that start with `prefix`, from the tenant `start`.
    Page { prefix: String, start: String, limit: usize },
}

/// The quota state of one shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct QuotaStatus {
    pub(crate) generation: u64,
    pub(crate) is_counted: bool,
    pub(crate) mark_sequence: u64,
}

/// The result of a [`QuotaQuery`] in some shards.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QuotaReading {
    /// One status per shard.
    pub(crate) statuses: Vec<QuotaStatus>,
    /// The newest catalog, if it was requested.
    pub(crate) catalog: QuotaCatalog,
    /// The tenants in order, each with the sum of its counters.
    pub(crate) rows: Vec<TenantRow>,
    /// True if tenants after the last row may be missing.
    pub(crate) is_truncated: bool,
}

impl QuotaReading {
    /// True if the shards have counted their keys under the catalog `generation`, or a later one.
    pub(crate) fn is_counted(&self, generation: u64) -> bool {
        self.statuses.iter().all(|status| status.is_counted && status.generation >= generation)
    }

    /// Adds the result of the same `query` in other shards.
    pub(crate) fn merge(&mut self, other: Self, query: &QuotaQuery) {
        // The sums beyond the end of a truncated page would be incomplete.
        let truncated = [&*self, &other].into_iter().filter(|it| it.is_truncated);
        let end = truncated.filter_map(|it| Some(it.rows.last()?.tenant.clone())).min();

        self.statuses.extend(other.statuses);
        if other.catalog.generation > self.catalog.generation {
            self.catalog = other.catalog;
        }

        self.rows.extend(other.rows);
        self.rows.retain(|row| end.as_ref().is_none_or(|end| row.tenant <= *end));
        self.rows.sort_by(|left, right| left.tenant.cmp(&right.tenant));
        self.rows.dedup_by(|row, kept| {
            let is_same = row.tenant == kept.tenant;
            if is_same {
                kept.usage.add(row.usage);
            }
            is_same
        });

        self.is_truncated = end.is_some();
        if let QuotaQuery::Page { limit, .. } = query {
            self.truncate(*limit);
        }
    }

    fn truncate(&mut self, limit: usize) {
        let mut bytes = 0;
        let fitting = self.rows.iter().take(limit).take_while(|row| {
            let fits = bytes < PAGE_PREFIX_BYTES;
            bytes += row.tenant.len();
            fits
        });

        let kept = fitting.count();
        self.is_truncated |= kept < self.rows.len();
        self.rows.truncate(kept);
    }
}

impl ReadHandle {
    /// Runs `query` on the replica. May read from the disk.
    pub(crate) fn read_quotas(&self, query: &QuotaQuery) -> Result<QuotaReading> {
        let state = self.0.state();
        let mut reading = QuotaReading::default();
        let Some(quotas) = state.quotas() else {
            reading.statuses.push(QuotaStatus::default());
            return Ok(reading);
        };

        let engine = state.engine();
        match query {
            QuotaQuery::Catalog => reading.catalog = QuotaCatalog::clone(&quotas.catalog),
            QuotaQuery::Tenants(tenants) => {
                let rows = tenants.iter().map(|tenant| read_tenant(&*engine, tenant));
                reading.rows = rows.collect::<Result<_>>()?;
            }
            QuotaQuery::Page { prefix, start, limit } => {
                reading.rows = read_tenants(&*engine, prefix.as_bytes(), start.as_bytes(), *limit)?;
                reading.is_truncated = reading.rows.len() == *limit;
            }
        }

        // A recount may have begun during the read.
        let is_counted = quotas.is_counted() && state.quotas().is_some_and(|it| it.is_counted());
        reading.statuses.push(QuotaStatus {
            generation: quotas.catalog.generation,
            is_counted,
            mark_sequence: quotas.mark_sequence,
        });
        Ok(reading)
    }
}
