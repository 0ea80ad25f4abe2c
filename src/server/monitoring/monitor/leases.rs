//! Finds the local replica with the most leases and its largest owner, for the `many_leases` alarm.

use std::time::{Duration, Instant};

use kvstore_core::access::principal_name;
use kvstore_db::router::{Freshness, LeaseLimit, Router};

/// The interval between scans of a shard that has many leases.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);

/// Samples the lease counts of this node's replicas.
pub(super) struct LeaseSampler {
    router: Router,
    /// The time of the last scan, and the description of its result.
    scanned: Option<(Instant, String)>,
}

impl LeaseSampler {
    pub(super) const fn new(router: Router) -> Self {
        Self { router, scanned: None }
    }

    /// Returns the largest lease count and a description, unless the count is far below the limit.
    pub(super) fn sample(&mut self, now: Instant) -> Option<(u64, String)> {
        let replicas = self.router.shards().iter().filter_map(|shard| {
            let replica = shard.read_handle(Freshness::Stale)?;
            Some((replica.lease_count().ok()?, shard.id(), replica))
        });
        let (count, shard, replica) = replicas.max_by_key(|(count, ..)| *count)?;
        if count < LeaseLimit::LEASES / 2 {
            return None;
        }

        if self.scanned.as_ref().is_none_or(|(at, _)| now.duration_since(*at) >= SCAN_INTERVAL) {
            let owners = replica.lease_census().ok()?.owners;
            let largest = owners.iter().max_by_key(|(_, owned)| **owned).map(|(owner, owned)| {
                format!(", of which owner {:?} has {owned}", principal_name(owner))
            });
            let text = format!("{shard} has {count} leases{}", largest.unwrap_or_default());
            self.scanned = Some((now, text));
        }
        self.scanned.as_ref().map(|(_, text)| (count, text.clone()))
    }
}
