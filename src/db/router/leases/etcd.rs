//! The lease reads that only etcd mode needs. In this mode, one shard is the home of all leases and
//! has all their keys.

use kvstore_core::error::Result;
use kvstore_core::types::{Key, LeaseId};
use tokio::time::Instant;

use crate::router::Router;
use crate::shard::leases::{LeaseQuery, LiveLease};

impl Router {
    /// Returns the live leases among `ids`, regardless of their owners.
    pub async fn etcd_find_leases(
        &self,
        ids: Vec<LeaseId>,
        deadline: Instant,
    ) -> Result<Vec<LiveLease>> {
        let query = LeaseQuery::Find(ids);
        Ok(self.read_leases(self.slices(), self.etcd_shard().id(), query, deadline).await?.leases)
    }

    /// Reads a page of a lease's keys, starting at `from`. Also returns the start of the next page,
    /// if there is one. A page may be empty although more follow.
    pub async fn etcd_lease_keys(
        &self,
        id: LeaseId,
        from: Option<Key>,
        deadline: Instant,
    ) -> Result<(Vec<Key>, Option<Key>)> {
        let query = LeaseQuery::KeyPage { id, from };
        let report =
            self.read_leases(self.slices(), self.etcd_shard().id(), query, deadline).await?;
        Ok((report.keys, report.next_key))
    }
}
