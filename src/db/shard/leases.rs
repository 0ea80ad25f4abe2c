//! Reads of a shard's leases and of their keys.

use std::time::Duration;

use kvstore_core::command::{LeaseUser, TtlSeconds};
use kvstore_core::error::Result;
use kvstore_core::types::{Key, LeaseId};
use kvstore_storage::engine::Reader;

use super::lease_census::LeaseCensus;
use super::{ReadHandle, decode};
use crate::state_machine::leases::rows::{
    LeaseRow, lease_count, lease_of, members, needs_release, scan_leases,
};
use crate::state_machine::record::document_key;

/// Maximum number of keys that are listed for a lease.
pub const KEYS_MAX: usize = 1_000;

/// Estimated size of a lease in a response.
pub const LISTED_BYTES: usize = 128;

/// To list the keys of a lease, a shard examines at most this many member rows and bytes of values.
const EXAMINED_MAX: usize = 10_000;
const EXAMINED_BYTES_MAX: usize = 64 << 20;

/// A read of lease state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseQuery {
    /// The live leases among these, read in their home.
    Find(Vec<LeaseId>),
    /// Up to `limit` leases per shard that `user` may use, in id order.
    List { from: LeaseId, user: LeaseUser, limit: usize },
    /// The keys that are attached to a lease.
    Keys(LeaseId),
    /// The next keys of a lease in a single shard, starting at the key `from`. Needs etcd mode.
    KeyPage { id: LeaseId, from: Option<Key> },
    /// The leases among these that may still have keys in the shard.
    Unreleased(Vec<LeaseId>),
    /// The lease counts of a single shard.
    Census,
}

/// The result of a [`LeaseQuery`]. Fields that the query does not ask for are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaseReport {
    pub(crate) leases: Vec<LiveLease>,
    pub(crate) unreleased: Vec<LeaseId>,
    pub keys: Vec<Key>,
    /// True if `keys` may be incomplete.
    pub more_keys: bool,
    /// The key at which the next [`LeaseQuery::KeyPage`] starts, or `None` after the last page.
    pub(crate) next_key: Option<Key>,
    pub(crate) census: Option<LeaseCensus>,
}

/// A lease that has not ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveLease {
    pub id: LeaseId,
    pub ttl: TtlSeconds,
    /// The time until the deadline; zero if the deadline has passed.
    pub left: Duration,
    pub owner: String,
}

impl LeaseReport {
    /// Adds the result of other shards.
    pub(crate) fn merge(mut self, other: Self) -> Self {
        self.leases.extend(other.leases);
        self.unreleased.extend(other.unreleased);
        self.census = self.census.or(other.census);
        self.next_key = self.next_key.or(other.next_key);
        self.keys.extend(other.keys);
        self.keys.sort();
        self.more_keys |= other.more_keys || self.keys.len() > KEYS_MAX;
        self.keys.truncate(KEYS_MAX);
        self
    }
}

impl ReadHandle {
    /// Runs `query`. A missing lease has ended only if the read is linearizable, and the shard was
    /// open both before and after the read.
    pub(crate) fn read_leases(&self, query: &LeaseQuery) -> Result<LeaseReport> {
        let (engine, now) = (self.0.state().engine(), self.0.now());
        let live = |id, LeaseRow { ttl, deadline, owner, .. }| LiveLease {
            id,
            ttl,
            left: deadline.saturating_since(now),
            owner,
        };
        let mut report = LeaseReport::default();
        match query {
            LeaseQuery::Find(ids) => {
                for &id in ids {
                    report.leases.extend(lease_of(&*engine, id)?.map(|row| live(id, row)));
                }
            }
            LeaseQuery::List { from, user, limit } => scan_leases(&*engine, *from, |id, row| {
                if user.may_use(&row.owner) {
                    report.leases.push(live(id, row));
                }
                report.leases.len() < *limit
            })?,
            LeaseQuery::Keys(id) => {
                let (members, mut bytes) = (members(&*engine, *id, &[], EXAMINED_MAX)?, 0);
                report.more_keys = members.len() == EXAMINED_MAX;
                for key in members {
                    if report.keys.len() > KEYS_MAX || bytes >= EXAMINED_BYTES_MAX {
                        report.more_keys = true;
                        break;
                    }
                    if is_attached(&*engine, &key, *id, &mut bytes)? {
                        report.keys.push(key);
                    }
                }
            }
            LeaseQuery::KeyPage { id, from } => {
                let from = from.as_ref().map_or(&[][..], Key::as_bytes);
                let mut bytes = 0;
                for (examined, key) in
                    members(&*engine, *id, from, KEYS_MAX + 1)?.into_iter().enumerate()
                {
                    if examined == KEYS_MAX || bytes >= EXAMINED_BYTES_MAX {
                        report.next_key = Some(key);
                        break;
                    }
                    if is_attached(&*engine, &key, *id, &mut bytes)? {
                        report.keys.push(key);
                    }
                }
            }
            LeaseQuery::Census => report.census = Some(self.lease_census()?),
            LeaseQuery::Unreleased(ids) => {
                for &id in ids {
                    if needs_release(&*engine, id)? {
                        report.unreleased.push(id);
                    }
                }
            }
        }
        Ok(report)
    }

    /// Returns the number of leases whose home is this shard.
    pub fn lease_count(&self) -> Result<u64> {
        lease_count(&*self.0.state().engine())
    }

    /// Scans all leases whose home is this shard, and counts them by owner.
    pub fn lease_census(&self) -> Result<LeaseCensus> {
        let mut census = LeaseCensus::default();
        scan_leases(&*self.0.state().engine(), LeaseId::MIN, |_, lease| {
            census.add(lease.owner);
            true
        })?;
        Ok(census)
    }
}

/// True if the document of a member row still has the lease `id`. Adds its size to `bytes`.
fn is_attached(engine: &dyn Reader, key: &Key, id: LeaseId, bytes: &mut usize) -> Result<bool> {
    let mut lease = Ok(None);
    engine.get_with(&document_key(key.as_bytes()), &mut |entry| {
        *bytes += entry.value.len();
        lease = decode(entry).map(|stored| stored.lease);
    })?;
    Ok(lease? == Some(id))
}
