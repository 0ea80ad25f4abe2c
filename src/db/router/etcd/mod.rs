//! The operations of etcd mode, in which the initial shard holds all keys.
//!
//! Each operation returns the store's revision with its result. `range.rs` reads large ranges in
//! pages, and `counts.rs` caches their counts.

mod counts;
mod hash;
mod key_history;
mod range;

use std::collections::BTreeSet;

use kvstore_core::command::etcd::{
    EtcdCommand, EtcdError, EtcdOutcome, EtcdRead, EtcdResponse, EtcdTxn, Revision, TxnResult,
};
use kvstore_core::command::{Change, LeaseUser, Outcome, TtlSeconds};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::LeaseId;
use tokio::time::Instant;

pub(super) use self::counts::CountCache;
pub use self::hash::ReplicaHash;
pub use self::range::RangeReader;
use super::reads::{prepared, should_try_elsewhere};
use super::typed_read::Read;
use super::{Freshness, LeaseLimit, Router, rejection_error, wait};
use crate::shard::Shard;

/// The reason why an operation of etcd mode has failed.
#[derive(Debug, Clone)]
pub enum EtcdFailure {
    /// The shard has rejected the request, and nothing changed.
    Rejected(EtcdError),
    /// An error that ordinary operations have too, such as NO_LEADER or OUTCOME_UNKNOWN.
    Store(Error),
}

impl From<EtcdError> for EtcdFailure {
    fn from(error: EtcdError) -> Self {
        Self::Rejected(error)
    }
}

impl From<Error> for EtcdFailure {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

/// The result of an operation of etcd mode.
pub(crate) type EtcdResult<T> = Result<T, EtcdFailure>;

/// The revisions that can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevisionBounds {
    /// The oldest readable revision, or `None` if the store was never compacted.
    pub compacted: Option<Revision>,
    pub current: Revision,
}

/// The operations of etcd mode.
#[derive(Clone, Copy)]
pub struct Etcd<'a> {
    pub(super) router: &'a Router,
    counts: &'a CountCache,
}

impl<'a> Etcd<'a> {
    pub(super) const fn new(router: &'a Router, counts: &'a CountCache) -> Self {
        Self { router, counts }
    }

    async fn propose_etcd(
        self,
        command: EtcdCommand,
        deadline: Instant,
    ) -> EtcdResult<(Revision, EtcdResponse)> {
        let ticket = self.etcd_shard().route().propose_until(command.into(), Some(deadline))?;
        let EtcdOutcome { revision, result } = match wait(ticket, deadline).await? {
            Outcome::Etcd(outcome) => *outcome,
            other => return Err(rejection_error(other, None).into()),
        };
        Ok((revision, result?))
    }

    async fn read_etcd(
        self,
        read: EtcdRead,
        freshness: Freshness,
        deadline: Instant,
    ) -> EtcdResult<(Revision, EtcdResponse)> {
        let outcome = match self.read_etcd_inline(&read, freshness, deadline).await? {
            Some(outcome) if outcome.result != Err(EtcdError::NotInEtcdMode) => outcome,
            // Boxed, so that the fast path does not pay for this large future.
            _ => Box::pin(self.gather_etcd(read, freshness, deadline)).await?,
        };
        Ok((outcome.revision, outcome.result?))
    }

    /// The fast path for a short read of the local replica. Returns `None` if it does not apply.
    async fn read_etcd_inline(
        self,
        read: &EtcdRead,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Option<EtcdOutcome>> {
        let shard = self.etcd_shard();
        let Some(handle) = shard.read_handle(freshness).filter(|_| !read.may_scan()) else {
            return Ok(None);
        };

        let outcome = prepared(shard, &handle, freshness, deadline).await.and_then(|()| {
            let outcome = shard.read_etcd(&handle, read)?;
            handle.check_open(freshness).map(|()| outcome)
        });
        match outcome {
            Err(error) if should_try_elsewhere(shard, &handle, &error) => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    /// Runs a read on any replica that can serve it.
    async fn gather_etcd(
        self,
        read: EtcdRead,
        freshness: Freshness,
        deadline: Instant,
    ) -> EtcdResult<EtcdOutcome> {
        let read = Read::etcd(read);
        let mut outcome = self.read_outcome(&read, freshness, deadline).await?;

        // A new shard enters the mode with its first log entry.
        if outcome.result == Err(EtcdError::NotInEtcdMode) {
            wait(self.etcd_shard().propose_command(Change::Tick.into())?, deadline).await?;
            outcome = Box::pin(self.read_outcome(&read, Freshness::Linearizable, deadline)).await?;
        }
        Ok(outcome)
    }

    pub(super) async fn read_outcome(
        self,
        read: &Read<Vec<EtcdOutcome>>,
        freshness: Freshness,
        deadline: Instant,
    ) -> EtcdResult<EtcdOutcome> {
        let shards = (self.router.slices(), BTreeSet::from([self.etcd_shard().id()]));
        let outcomes =
            self.router.gather(read, shards, freshness, deadline).await?.into_complete()?;
        outcomes.into_iter().flatten().next().ok_or_else(unexpected_response)
    }

    /// Returns the shard that holds all keys.
    pub fn etcd_shard(self) -> &'a Shard {
        &self.router.shards()[0]
    }

    /// Reads the current and the compacted revision.
    pub async fn etcd_revisions(
        self,
        freshness: Freshness,
        deadline: Instant,
    ) -> EtcdResult<RevisionBounds> {
        match self.read_etcd(EtcdRead::Status, freshness, deadline).await? {
            (current, EtcdResponse::Compacted(compacted)) => {
                Ok(RevisionBounds { compacted, current })
            }
            _ => Err(unexpected_response()),
        }
    }

    /// Runs a transaction. `freshness` applies only if no branch writes, in which case the
    /// transaction needs no log entry.
    pub async fn etcd_txn(
        self,
        txn: EtcdTxn,
        user: LeaseUser,
        freshness: Freshness,
        deadline: Instant,
    ) -> EtcdResult<(Revision, TxnResult)> {
        let response = if txn.is_read_only() {
            Box::pin(self.read_etcd(EtcdRead::Txn(txn), freshness, deadline)).await?
        } else {
            self.propose_etcd(EtcdCommand::Txn { txn, user }, deadline).await?
        };

        match response {
            (revision, EtcdResponse::Txn(result)) => Ok((revision, result)),
            _ => Err(unexpected_response()),
        }
    }

    /// Makes the revisions before `revision` unreadable. The leader trims them later.
    pub async fn etcd_compact(self, revision: Revision, deadline: Instant) -> EtcdResult<Revision> {
        Ok(self.propose_etcd(EtcdCommand::Compact(revision), deadline).await?.0)
    }

    /// Creates the lease `id`, within the same limits as [`Leases::grant_lease`].
    pub async fn etcd_grant(
        self,
        id: LeaseId,
        ttl: TtlSeconds,
        owner: &str,
        limit: LeaseLimit,
        deadline: Instant,
    ) -> EtcdResult<Revision> {
        let grant = |leases_max| {
            let command = EtcdCommand::Grant { id, ttl, owner: owner.to_owned(), leases_max };
            self.propose_etcd(command, deadline)
        };

        let mut granted = grant(limit.leases).await;
        if matches!(granted, Err(EtcdFailure::Rejected(EtcdError::TooManyLeases))) {
            let others = self.router.leases().leases_of_others(
                self.router.slices(),
                self.etcd_shard().id(),
                owner,
                deadline,
            );
            let others = Box::pin(others).await?;
            granted = grant(limit.leases + others / 2).await;
        }

        match granted {
            Err(EtcdFailure::Rejected(EtcdError::TooManyLeases)) => Err(limit.exceeded().into()),
            other => Ok(other?.0),
        }
    }

    /// Ends a lease, and waits until its keys are deleted.
    pub async fn etcd_revoke(
        self,
        id: LeaseId,
        user: LeaseUser,
        deadline: Instant,
    ) -> EtcdResult<Revision> {
        let (revision, response) =
            self.propose_etcd(EtcdCommand::Revoke { id, user }, deadline).await?;
        if response == (EtcdResponse::Revoked { has_more_keys: false }) {
            return Ok(revision);
        }

        let released = async {
            self.router.leases().release_all(self.router.slices(), &[id], deadline).await?;
            self.etcd_revisions(Freshness::Linearizable, deadline).await
        };
        let message = "the lease has ended, but some of its keys may not be deleted yet";
        let bounds =
            Box::pin(released).await.map_err(|_| Error::new(Reason::OutcomeUnknown, message))?;
        Ok(bounds.current)
    }
}

fn unexpected_response() -> EtcdFailure {
    Error::new(Reason::Internal, "the shard returned the wrong kind of response").into()
}
