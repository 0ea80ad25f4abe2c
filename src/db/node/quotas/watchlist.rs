//! The quota coordinator's memory: the notable tenants, and the queues of tenants to sum.
//!
//! A change of a tenant that is not on the list is ignored, because that tenant is far from its limits.
//! After an overflow the list is incomplete, so every changed tenant is summed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use super::{Fullness, ReportReceipt, TenantReport};

/// The memory of an entry, in addition to the tenant's prefix.
const ENTRY_BYTES: usize = 64;

/// Maximum size of the list. Its second half is reserved for filling and full tenants.
const LIST_BYTES_MAX: usize = 4 << 20;

/// A queue of this size accepts no reports.
const QUEUE_BYTES_MAX: usize = 1 << 20;

/// Maximum size of the tenants that are summed together.
const BATCH_BYTES_MAX: usize = 32 << 10;

/// How long the list counts as incomplete after an overflow. The shards scan again within this time.
const OVERFLOW_MEMORY: Duration = Duration::from_mins(10);

/// The numbers of tenants that are near or at a limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TenantCounts {
    /// Tenants at 80 % of a limit or more, including the full tenants.
    pub filling: u64,
    /// Tenants at a limit.
    pub full: u64,
}

/// The result of summing a tenant's counters.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Verdict {
    pub(crate) fullness: Fullness,
    /// True if the tenant is notable in some shard, or may be.
    pub(crate) is_notable: bool,
    /// True if marks were proposed. A shard may have ignored them, so the tenant is summed again.
    pub(crate) changes_marks: bool,
}

#[derive(Default)]
struct WatchedTenant {
    fullness: Fullness,
    has_been_full: bool,
}

/// A FIFO queue without duplicates, so that repeated scans cannot starve a tenant.
#[derive(Default)]
struct TenantQueue {
    order: VecDeque<String>,
    tenants: BTreeSet<String>,
    bytes: usize,
}

/// The state of the coordinator of one term.
#[derive(Default)]
pub(crate) struct Watchlist {
    term: u64,
    watched: BTreeMap<String, WatchedTenant>,
    bytes: usize,
    overflowed_at: Option<Instant>,
    changed: TenantQueue,
    /// Tenants from scans and rechecks, which must not delay the changed tenants.
    backlog: TenantQueue,
    /// When to sum all watched tenants again.
    recheck_at: Option<Instant>,
}

const fn entry_bytes(tenant: &str) -> usize {
    tenant.len() + ENTRY_BYTES
}

impl TenantQueue {
    fn push(&mut self, tenant: String) {
        if self.tenants.insert(tenant.clone()) {
            self.bytes += entry_bytes(&tenant);
            self.order.push_back(tenant);
        }
    }

    fn pop_batch(&mut self) -> Option<Vec<String>> {
        let remaining = self.bytes.saturating_sub(BATCH_BYTES_MAX);
        let mut batch = Vec::new();
        while self.bytes > remaining {
            let tenant = self.order.pop_front().expect("only tenants have bytes");
            self.tenants.remove(&tenant);
            self.bytes -= entry_bytes(&tenant);
            batch.push(tenant);
        }

        batch.sort_unstable();
        (!batch.is_empty()).then_some(batch)
    }
}

impl Watchlist {
    pub(super) fn enter_term(&mut self, term: u64) {
        if term > self.term {
            *self = Self { term, ..Self::default() };
        }
    }

    pub(super) fn receive(&mut self, report: TenantReport) -> ReportReceipt {
        if report.term != self.term || self.changed.bytes >= QUEUE_BYTES_MAX {
            return ReportReceipt::default();
        }
        if report.has_gap {
            self.recheck_within(Duration::ZERO);
        }

        let mut overflowed = false;
        for tenant in report.notable {
            overflowed |= self.watch(&tenant, Fullness::Low).is_none();
            self.changed.push(tenant);
        }

        let accepted_scan = self.backlog.bytes < QUEUE_BYTES_MAX;
        for tenant in report.scanned.into_iter().filter(|_| accepted_scan) {
            overflowed |= self.watch(&tenant, Fullness::Low).is_none();
            self.backlog.push(tenant);
        }

        let is_incomplete = self.overflowed_at.is_some_and(|it| it.elapsed() < OVERFLOW_MEMORY);
        for tenant in report.changed {
            if is_incomplete || self.watched.contains_key(&tenant) {
                self.changed.push(tenant);
            }
        }
        ReportReceipt { accepted_changes: true, accepted_scan, overflowed }
    }

    /// Schedules a sum of all watched tenants.
    pub(crate) fn recheck_within(&mut self, delay: Duration) {
        let time = Instant::now() + delay;
        self.recheck_at = Some(self.recheck_at.map_or(time, |earlier| earlier.min(time)));
    }

    /// True if there are tenants to sum.
    pub(crate) fn has_work(&self) -> bool {
        self.changed.bytes + self.backlog.bytes > 0 || self.is_recheck_due()
    }

    /// True if the backlog has another batch.
    pub(crate) const fn has_backlog(&self) -> bool {
        self.backlog.bytes > 0
    }

    /// Removes all changed tenants from their queue, in ordered batches.
    pub(crate) fn take_changed(&mut self) -> Vec<Vec<String>> {
        std::iter::from_fn(|| self.changed.pop_batch()).collect()
    }

    /// Removes one ordered batch from the backlog.
    pub(crate) fn take_backlog(&mut self) -> Option<Vec<String>> {
        if self.backlog.tenants.is_empty() && self.is_recheck_due() {
            self.recheck_at = None;
            for tenant in self.watched.keys() {
                self.backlog.push(tenant.clone());
            }
        }
        self.backlog.pop_batch()
    }

    /// Stores a verdict. Returns true if the tenant is full for the first time since it became notable.
    pub(crate) fn record(&mut self, tenant: &str, verdict: Verdict) -> bool {
        if verdict.changes_marks {
            self.changed.push(tenant.to_owned());
        }

        // A queued tenant may have become notable after its counters were read.
        let is_queued = [&self.changed, &self.backlog].iter().any(|it| it.tenants.contains(tenant));
        if !verdict.is_notable && !is_queued {
            self.bytes -= self.watched.remove(tenant).map_or(0, |_| entry_bytes(tenant));
            return false;
        }

        let Some(entry) = self.watch(tenant, verdict.fullness) else { return false };
        entry.fullness = verdict.fullness;
        verdict.fullness == Fullness::Full && !std::mem::replace(&mut entry.has_been_full, true)
    }

    pub(super) fn counts(&self) -> TenantCounts {
        let mut counts = TenantCounts::default();
        for tenant in self.watched.values() {
            counts.filling += u64::from(tenant.fullness != Fullness::Low);
            counts.full += u64::from(tenant.fullness == Fullness::Full);
        }
        counts
    }

    fn is_recheck_due(&self) -> bool {
        self.recheck_at.is_some_and(|time| time <= Instant::now())
    }

    /// Returns the tenant's entry, which is added if the list has space for a tenant of this fullness.
    fn watch(&mut self, tenant: &str, fullness: Fullness) -> Option<&mut WatchedTenant> {
        if !self.watched.contains_key(tenant) {
            let limit = match fullness {
                Fullness::Low => LIST_BYTES_MAX / 2,
                Fullness::Filling => LIST_BYTES_MAX / 4 * 3,
                Fullness::Full => LIST_BYTES_MAX,
            };
            if self.bytes + entry_bytes(tenant) > limit {
                self.overflowed_at = Some(Instant::now());
                return None;
            }

            self.bytes += entry_bytes(tenant);
            self.watched.insert(tenant.to_owned(), WatchedTenant::default());
        }
        self.watched.get_mut(tenant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notable(tenant: &str) -> TenantReport {
        TenantReport { notable: vec![tenant.to_owned()], ..TenantReport::default() }
    }

    fn sums_change(list: &mut Watchlist, tenant: &str) -> bool {
        list.take_changed();
        list.receive(TenantReport { changed: vec![tenant.to_owned()], ..TenantReport::default() });
        !list.take_changed().is_empty()
    }

    #[test]
    fn changes_are_summed_only_while_a_tenant_is_notable() {
        let mut list = Watchlist::default();
        let low = Verdict { fullness: Fullness::Low, is_notable: false, changes_marks: false };
        assert!(!sums_change(&mut list, "a"));

        list.receive(notable("a"));
        list.record("a", low);
        assert!(sums_change(&mut list, "a"), "the verdict was older than the report");
        list.record("a", low);
        assert!(!sums_change(&mut list, "a") && list.bytes == 0);

        list.enter_term(1);
        assert!(!list.receive(notable("a")).accepted_changes);
    }

    #[test]
    fn earlier_report_is_in_an_earlier_batch() {
        let mut list = Watchlist::default();
        for number in (0..1_000).rev() {
            list.receive(notable(&format!("{number:03}")));
        }

        let first = list.take_changed().remove(0);
        assert!(first.is_sorted() && first.len() < 1_000 && first.ends_with(&["999".to_owned()]));
    }

    #[test]
    fn overflow_bounds_memory_and_hides_no_change() {
        let mut list = Watchlist::default();
        let mut rejections = 0;
        for number in 0..2_000 {
            if !list.receive(notable(&format!("{number:<4000}"))).accepted_changes {
                rejections += 1;
                list.take_changed();
            }
        }
        assert!(rejections > 0 && list.bytes <= LIST_BYTES_MAX / 2);

        let tenant = "a".repeat(4000);
        assert!(list.receive(notable(&tenant)).overflowed && sums_change(&mut list, &tenant));

        let full = Verdict { fullness: Fullness::Full, is_notable: true, changes_marks: false };
        assert!(list.record(&tenant, full) && !list.record(&tenant, full));
        assert_eq!(list.counts(), TenantCounts { filling: 1, full: 1 });
    }
}
