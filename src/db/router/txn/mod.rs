//! Transactions. A single-shard transaction is one Raft command. A cross-shard transaction uses
//! two-phase commit.
//!
//! | topic | module |
//! |---|---|
//! | the protocol, and why it is correct | `coordinator` |
//! | per-shard sub-transactions | `sub_txns` |
//! | reads that encounter a lock | `intents` |
//! | transactions whose coordinator has died | `orphans` |

pub(crate) mod coordinator;
mod intents;
mod orphans;
mod sub_txns;

use std::future::Future;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Either};
use kvstore_core::command::{Change, Outcome, Txn, TxnOutcome};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::RequestId;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(super) use self::coordinator::TxnState;
use self::coordinator::{Coordinator, TxnRequest};
pub(super) use self::intents::decisions_of;
use self::orphans::COORDINATED_MAX;
use super::shard_map::ShardMap;
use super::{Batch, Router, rejection_error, wait};
use crate::raft::types::spawn;
use crate::state_machine::Fingerprint;

/// Number of copies of a transaction in a coordinator's memory: the original, and the per-shard
/// sub-transactions.
const TXN_COPIES: usize = 2;

/// Memory that a coordinator uses in addition to its transaction.
const COORDINATOR_BYTES: usize = 4 << 10;

/// Runs transactions, and resolves those that a read or a failed coordinator has left undecided.
#[derive(Clone, Copy)]
pub struct Transactions<'a> {
    router: &'a Router,
    state: &'a TxnState,
}

impl<'a> Transactions<'a> {
    pub(super) const fn new(router: &'a Router, state: &'a TxnState) -> Self {
        Self { router, state }
    }

    /// Runs a transaction. If the future is dropped, a cross-shard transaction completes its
    /// current attempt but starts no other.
    ///
    /// # Errors
    ///
    /// As [`Router::put`].
    pub fn txn(
        self,
        txn: Txn,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<impl Future<Output = Result<TxnOutcome>> + use<>> {
        self.router.sample_write(txn.keys());
        if txn.leases().next().is_some() {
            return self.router.leases().leased_txn(txn, request_id, deadline).map(Either::Left);
        }

        let slices = self.router.slices();
        if self.router.expects_switch(slices) && slices.is_one_shard(txn.keys()) {
            return self.txn_across_switches(slices, txn, request_id, deadline).map(Either::Left);
        }
        self.txn_in(slices, txn, request_id, deadline).map(Either::Right)
    }

    /// As [`Self::txn_in`], but keeps a copy of `txn`, because a retired route cannot redirect a
    /// command whose keys are now in several shards.
    fn txn_across_switches(
        self,
        mut slices: ShardMap,
        txn: Txn,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<BoxFuture<'static, Result<TxnOutcome>>> {
        let router = self.router.clone();
        let mut proposed = self.txn_in(slices, txn.clone(), request_id.clone(), deadline)?;

        Ok(Box::pin(async move {
            loop {
                match proposed.await {
                    Err(error) if router.was_rejected_by_switch(slices, &error) => {}
                    outcome => return outcome,
                }
                slices = router.slices();
                proposed = router.transactions().txn_in(
                    slices,
                    txn.clone(),
                    request_id.clone(),
                    deadline,
                )?;
            }
        }))
    }

    /// Proposes a transaction to the shards of `slices`, without verifying its leases.
    pub(super) fn txn_in(
        self,
        slices: ShardMap,
        txn: Txn,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<impl Future<Output = Result<TxnOutcome>> + use<>> {
        let shard = txn.keys().next().map_or(0, |key| slices.position(key.as_bytes()));
        if !slices.is_one_shard(txn.keys()) {
            let fingerprint = Fingerprint::of_txn(&txn);
            self.router.claim_id(request_id.as_ref(), || fingerprint)?;
            let verified_in = txn.leases().next().map(|_| slices);
            let request =
                TxnRequest { txn, fingerprint, request_id, batch_fingerprint: None, verified_in };
            return Ok(Either::Left(self.coordinate(request, deadline)));
        }

        let change = Change::Txn(Box::new(txn));
        self.router.claim_id(request_id.as_ref(), || Fingerprint::of(&change))?;
        let id = request_id.clone();
        let shard = &self.router.shards_of(slices)[shard];
        let ticket =
            shard.route().propose_until(self.router.command(change, request_id), Some(deadline))?;

        Ok(Either::Right(async move {
            match wait(ticket, deadline).await? {
                Outcome::Txn(outcome) => Ok(*outcome),
                other => Err(rejection_error(other, id.as_ref())),
            }
        }))
    }

    /// Stores a cross-shard batch atomically. Returns the number of values.
    pub(super) fn coordinate_batch(
        self,
        batch: Batch,
        deadline: Instant,
    ) -> impl Future<Output = Result<u32>> + use<> {
        let Batch { entries, ttl, request_id } = batch;
        let count = u32::try_from(entries.len()).unwrap_or(u32::MAX);
        let batch_fingerprint = request_id.as_ref().map(|_| Fingerprint::of_many(&entries, ttl));
        let txn = Txn::of_batch(entries, ttl);
        let fingerprint = Fingerprint::of_txn(&txn);
        let request =
            TxnRequest { txn, fingerprint, request_id, batch_fingerprint, verified_in: None };

        let outcome = self.coordinate(request, deadline);
        async move {
            match outcome.await? {
                TxnOutcome::Done { .. } => Ok(count),
                refused @ TxnOutcome::Refused { .. } => Err(Error::new(
                    Reason::Internal,
                    format!("unexpected outcome of a batch: {refused:?}"),
                )),
            }
        }
    }

    /// Runs `txn` with a coordinator, even if its keys are in one shard. Unlike a single command, it
    /// then has priority over younger transactions while it waits for locks.
    pub(super) fn coordinate_txn(
        self,
        txn: Txn,
        deadline: Instant,
    ) -> impl Future<Output = Result<TxnOutcome>> + use<> {
        let fingerprint = Fingerprint::of_txn(&txn);
        self.coordinate_as(txn, fingerprint, None, deadline)
    }

    /// As [`Self::coordinate_txn`], but `fingerprint` identifies the retries of `request_id`.
    pub(super) fn coordinate_as(
        self,
        txn: Txn,
        fingerprint: Fingerprint,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> impl Future<Output = Result<TxnOutcome>> + use<> {
        debug_assert!(txn.leases().next().is_none(), "leases would have to be verified");
        let request =
            TxnRequest { txn, fingerprint, request_id, batch_fingerprint: None, verified_in: None };
        self.coordinate(request, deadline)
    }

    /// As [`Self::coordinate_as`], but only in the layout `slices`, for which `txn` was prepared.
    pub(super) fn coordinate_in(
        self,
        slices: ShardMap,
        txn: Txn,
        fingerprint: Fingerprint,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> impl Future<Output = Result<TxnOutcome>> + use<> {
        let verified_in = Some(slices);
        let request =
            TxnRequest { txn, fingerprint, request_id, batch_fingerprint: None, verified_in };
        self.coordinate(request, deadline)
    }

    /// Starts the coordinator of a cross-shard transaction.
    fn coordinate(
        self,
        request: TxnRequest,
        deadline: Instant,
    ) -> impl Future<Output = Result<TxnOutcome>> + use<> {
        let deadline = deadline.min(Instant::now() + COORDINATED_MAX);
        let bytes = TXN_COPIES * request.txn.size_bytes() + COORDINATOR_BYTES;
        let charge = self.router.account.as_ref().map(|account| account.force(bytes));
        let abandoned = CancellationToken::new();
        let waiting = abandoned.clone().drop_guard();
        let coordinator = Coordinator { router: self.router.clone(), request, deadline, abandoned };
        let outcome = spawn(coordinator.run().inspect(|_| drop(charge)));
        async move {
            let _waiting = waiting;
            outcome.await.unwrap_or_else(|_| {
                let message = "the node stopped before the transaction ended";
                Err(Error::new(Reason::OutcomeUnknown, message))
            })
        }
    }
}
