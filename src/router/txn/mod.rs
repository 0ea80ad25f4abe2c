//! Transactions. A shard that has all keys takes the whole as one command. Over several shards a
//! coordinator has them agree.
//!
//! | what | where |
//! |---|---|
//! | the protocol, and why it holds | `coordinator` |
//! | the parts of shards | `parts` |
//! | reads that meet a lock | `met` |
//! | transactions whose coordinator has died | `left_over` |

mod coordinator;
mod left_over;
mod met;
mod parts;

use std::future::Future;

use futures::future::Either;
use tokio::time::Instant;

use self::coordinator::Coordinator;
pub(super) use self::coordinator::Transactions;
use self::left_over::COORDINATED_MAX;
pub(super) use self::met::{decisions_of, met_locks};
use super::{Router, refusal, wait};
use crate::command::{Change, Command, Outcome, Txn, TxnOutcome};
use crate::error::{Error, Reason, Result};
use crate::raft::types::spawn;
use crate::state_machine::Fingerprint;
use crate::types::RequestId;

impl Router {
    /// Does a transaction. One over several shards goes on if the caller leaves.
    ///
    /// # Errors
    ///
    /// As [`Self::put`].
    pub fn txn(
        &self,
        txn: Txn,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<impl Future<Output = Result<TxnOutcome>> + use<>> {
        let slices = self.slices();
        let (position, is_in_one) = {
            let mut positions = txn.keys().map(|key| slices.position(key.as_bytes()));
            let first = positions.next().unwrap_or(0);
            (first, positions.all(|other| other == first))
        };
        let change = Change::Txn(Box::new(txn));
        if !is_in_one {
            return Ok(Either::Left(self.coordinate(change, request_id, deadline)?));
        }
        self.claim_id(request_id.as_ref(), || Fingerprint::of(&change))?;
        let id = request_id.clone();
        let shard = &self.all[slices.first as usize + position];
        let ticket = shard.propose(Command { change, request_id })?;
        Ok(Either::Right(async move {
            match wait(ticket, deadline).await? {
                Outcome::Txn(outcome) => Ok(*outcome),
                other => Err(refusal(other, id.as_ref())),
            }
        }))
    }

    /// Begins a transaction whose keys are in several shards.
    fn coordinate(
        &self,
        change: Change,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<impl Future<Output = Result<TxnOutcome>> + use<>> {
        let fingerprint = Fingerprint::of(&change);
        self.claim_id(request_id.as_ref(), || fingerprint)?;
        let Change::Txn(txn) = change else {
            return Err(Error::new(Reason::Internal, "it is a transaction"));
        };
        let (router, fingerprint) = (self.clone(), fingerprint.bytes());
        let deadline = deadline.min(Instant::now() + COORDINATED_MAX);
        let coordinator = Coordinator { router, txn: *txn, fingerprint, request_id, deadline };
        let outcome = spawn(coordinator.run());
        Ok(async move {
            outcome.await.unwrap_or_else(|_| {
                let message = "the node stopped before the transaction ended";
                Err(Error::new(Reason::OutcomeUnknown, message))
            })
        })
    }
}
