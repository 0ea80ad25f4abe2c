//! Finds the marks that keep full tenants blocked across a switch. They only bridge the time until the
//! quota coordinator has summed the targets, so the search is bounded instead of complete.

use kvstore_core::command::QuotaMark;
use kvstore_core::error::{Error, Reason, Result};

use crate::node::quotas::{Fullness, known_usage};
use crate::raft::blocking::offload;
use crate::raft::replica::Replica;
use crate::state_machine::quotas::rows::read_tenants;

const PAGE_TENANTS: usize = 500;
const PAGES_MAX: usize = 100;

/// Maximum number of marks, which fit into one command.
const MARKS_MAX: usize = 250;

/// Returns a mark for each tenant that `source` treats as full.
pub(super) async fn of_source(source: &Replica) -> Result<Vec<(String, Option<QuotaMark>)>> {
    let Some(quotas) = source.state().quotas() else { return Ok(Vec::new()) };
    let engine = source.state().engine();

    let search = move || -> Result<Vec<_>> {
        let mut marks = Vec::new();
        let mut start = String::new();
        for _ in 0..PAGES_MAX {
            let rows = read_tenants(&*engine, b"", start.as_bytes(), PAGE_TENANTS)?;
            let Some(last) = rows.last() else { break };
            start = format!("{}\0", last.tenant);

            let full = rows.into_iter().filter_map(|row| {
                let quota = quotas.catalog.quota_of(row.tenant.as_bytes())?;
                let used = known_usage(&row);
                (Fullness::of(quota, used) == Fullness::Full).then_some((row.tenant, Some(used)))
            });
            marks.extend(full.take(MARKS_MAX - marks.len()));
        }
        Ok(marks)
    };
    offload(search).await.map_err(|error| Error::new(Reason::Internal, error.to_string()))?
}
