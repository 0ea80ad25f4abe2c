//! Divides a shard's leases between users with a dynamic threshold, as switches divide a buffer.
//!
//! A user's own leases plus half of the other users' leases must stay below the limit. Equivalently,
//! a shard has room for twice the limit, and a user may hold only as many leases as are still free.
//!
//! The state machine only compares its total with the maximum in the `Grant` command. If a grant
//! fails at the plain limit, the router raises that maximum by half of the other users' leases.
//! A cached count is safe for that, because every later lease counts as the requesting user's own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use super::super::shard_map::ShardMap;
use super::Leases;
use crate::shard::lease_census::LeaseCensus;
use crate::shard::leases::LeaseQuery;

/// How long a census is reused, so that a flood of rejected grants causes few scans.
const CENSUS_AGE_MAX: Duration = Duration::from_secs(2);

/// The limit on the leases with the same home shard.
#[derive(Debug, Clone, Copy)]
pub struct LeaseLimit {
    /// The most leases that one user may have. The leases of other users count half.
    pub leases: u64,
}

impl LeaseLimit {
    /// The limit for clients. Tests use lower limits.
    pub const LEASES: u64 = 100_000;

    pub const DEFAULT: Self = Self { leases: Self::LEASES };

    pub(in crate::router) fn exceeded(self) -> Error {
        let message = format!(
            "the user has reached its limit of {} leases in one shard, to which other users' leases count half; revoke unused leases, or attach several keys to one lease",
            self.leases
        );
        Error::new(Reason::LimitExceeded, message)
            .with("limit", "leases in one shard")
            .with("max", self.leases)
            .with("unit", "leases")
    }
}

/// The latest census of one shard. Concurrent grants wait for the lock, and so share one scan.
type CachedCensus = Mutex<Option<(Instant, LeaseCensus)>>;

/// The censuses of the shards that have reached the plain limit.
#[derive(Default)]
pub(in crate::router) struct CensusCache(parking_lot::Mutex<BTreeMap<ShardId, Arc<CachedCensus>>>);

impl CensusCache {
    /// Removes the censuses of other layouts.
    pub(in crate::router) fn retain(&self, slices: ShardMap) {
        self.0.lock().retain(|shard, _| slices.contains(*shard));
    }
}

impl Leases<'_> {
    /// Returns the recent number of leases in `home` that do not belong to `owner`.
    pub(in crate::router) async fn leases_of_others(
        self,
        slices: ShardMap,
        home: ShardId,
        owner: &str,
        deadline: Instant,
    ) -> Result<u64> {
        let entry = Arc::clone(self.censuses.0.lock().entry(home).or_default());
        let mut cached = timeout_at(deadline, entry.lock()).await.map_err(|_| {
            Error::new(Reason::DeadlineExceeded, "the deadline passed; no lease was granted")
        })?;
        if let Some((taken, census)) = &*cached
            && taken.elapsed() < CENSUS_AGE_MAX
        {
            return Ok(census.others(owner));
        }

        let report = self.read_leases(slices, home, LeaseQuery::Census, deadline).await?;
        let census = report
            .census
            .ok_or_else(|| Error::new(Reason::Internal, "the shard returned no lease counts"))?;
        let others = census.others(owner);
        *cached = Some((Instant::now(), census));
        Ok(others)
    }
}
