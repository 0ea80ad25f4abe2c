//! Runs transactions that attach keys to leases.
//!
//! If a key is in its lease's home, the state machine checks the lease. Otherwise the router first
//! reads the lease in its home, and marks the put as verified. A put with an ended lease is proposed
//! unverified, so that a retry gets its recorded outcome and a new request gets LEASE_NOT_FOUND.

use std::collections::BTreeSet;

use futures::future::{BoxFuture, try_join_all};
use kvstore_core::command::{LeaseOutcome, Txn, TxnOutcome};
use kvstore_core::error::Result;
use kvstore_core::types::{Key, LeaseId, RequestId};
use tokio::time::Instant;

use super::super::shard_map::ShardMap;
use super::{Leases, by_home, lease_error, merged};
use crate::shard::leases::LeaseQuery;

impl Leases<'_> {
    /// As [`Transactions::txn`](crate::router::Transactions::txn). If a lease must be verified, the
    /// returned future proposes the transaction.
    pub(in crate::router) fn leased_txn(
        self,
        txn: Txn,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<BoxFuture<'static, Result<TxnOutcome>>> {
        let router = self.router.clone();
        let slices = self.router.slices();
        let mut proposed = None;
        if !txn.leases().any(|(key, lease)| is_foreign(slices, key, lease.id)) {
            proposed = Some(self.router.transactions().txn_in(
                slices,
                txn.clone(),
                request_id.clone(),
                deadline,
            )?);
        }

        Ok(Box::pin(async move {
            if let Some(proposed) = proposed {
                match proposed.await {
                    Err(error) if router.was_rejected_by_switch(slices, &error) => {}
                    outcome => return outcome,
                }
            }

            loop {
                let slices = router.slices();
                match router
                    .leases()
                    .verified_txn(slices, txn.clone(), request_id.clone(), deadline)
                    .await
                {
                    Err(error) if router.was_rejected_by_switch(slices, &error) => {}
                    outcome => return outcome,
                }
            }
        }))
    }

    /// Verifies the leases of `txn` and runs it in the same layout, because the layout determines which
    /// keys are in their lease's home.
    async fn verified_txn(
        self,
        slices: ShardMap,
        mut txn: Txn,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<TxnOutcome> {
        self.verify_leases(slices, &mut txn, deadline).await?;
        self.router.transactions().txn_in(slices, txn, request_id, deadline)?.await
    }

    /// Marks the puts of `txn` whose leases are live in other shards of `slices`.
    pub(in crate::router) async fn verify_leases(
        self,
        slices: ShardMap,
        txn: &mut Txn,
        deadline: Instant,
    ) -> Result<()> {
        let mut ids = BTreeSet::new();
        for (key, lease) in txn.leases() {
            if is_foreign(slices, key, lease.id) {
                ids.insert(lease.id);
            }
        }

        let reads = by_home(slices, ids.into_iter())
            .into_iter()
            .map(|(home, ids)| self.read_leases(slices, home, LeaseQuery::Find(ids), deadline));
        let mut live = merged(try_join_all(reads).await?).leases;
        live.sort_unstable_by_key(|lease| lease.id);

        for (key, lease) in txn.leases_mut() {
            if let Ok(position) = live.binary_search_by_key(&lease.id, |live| live.id) {
                if !lease.user.may_use(&live[position].owner) {
                    return Err(lease_error(&LeaseOutcome::NotOwner(lease.id)));
                }
                lease.is_verified = is_foreign(slices, key, lease.id);
            }
        }
        Ok(())
    }
}

/// True if `key` is not in the home of the lease.
fn is_foreign(slices: ShardMap, key: &Key, id: LeaseId) -> bool {
    slices.shard_of(key.as_bytes()) != slices.home_of(id)
}
