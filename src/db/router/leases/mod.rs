//! Lease operations across shards. `docs/internals/leases.md` describes the protocol.
//!
//! This file serves clients' lease calls, `attach.rs` verifies the leases of puts, and `timers.rs`
//! is the background task that expires leases. An operation that races with a switch is retried in
//! the new layout. `shares.rs` limits each user's leases, and `bulk.rs` revokes them.

mod attach;
pub(crate) mod bulk;
pub(crate) mod etcd;
pub(super) mod shares;
pub(super) mod timers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use kvstore_core::cluster::key_hash;
use kvstore_core::command::{
    Change, Command, LeaseBacklog, LeaseCommand, LeaseOutcome, LeaseUser, Outcome, TtlSeconds,
    new_lease_id,
};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{LeaseId, RequestId, ShardId};
use tokio::time::{Instant, sleep};

use self::shares::{CensusCache, LeaseLimit};
use super::shard_map::ShardMap;
use super::typed_read::Read;
use super::{Freshness, Router, rejection_error, wait};
use crate::raft::types::random_id;
use crate::shard::leases::{LeaseQuery, LeaseReport, LiveLease};
use crate::state_machine::Fingerprint;

/// The pause before a revocation retries keys that a transaction has locked.
const LOCKED_PAUSE: Duration = Duration::from_millis(20);

/// The operations on leases.
#[derive(Clone, Copy)]
pub struct Leases<'a> {
    pub(super) router: &'a Router,
    censuses: &'a CensusCache,
}

impl<'a> Leases<'a> {
    pub(super) const fn new(router: &'a Router, censuses: &'a CensusCache) -> Self {
        Self { router, censuses }
    }

    /// Proposes `Revoke` in the lease's home. Returns the shard map that it used, the number of
    /// ended leases, and the home's remaining work.
    async fn end_lease(
        self,
        id: LeaseId,
        user: &LeaseUser,
        deadline: Instant,
    ) -> Result<(ShardMap, u64, LeaseBacklog)> {
        loop {
            let slices = self.router.slices();
            let revoke = LeaseCommand::Revoke { id, user: user.clone() };
            match self.lease_step(slices.home_of(id), revoke, deadline).await {
                Ok((ended, backlog)) => return Ok((slices, ended, backlog)),
                Err(error) if self.router.was_rejected_by_switch(slices, &error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Deletes the keys of revoked leases in every shard. Each shard is read first, because a read
    /// does not wake a quiesced group.
    pub(super) async fn release_all(
        self,
        slices: ShardMap,
        ids: &[LeaseId],
        deadline: Instant,
    ) -> Result<()> {
        let release = |shard| async move {
            let query = LeaseQuery::Unreleased(ids.to_vec());
            let ids = self.read_leases(slices, shard, query, deadline).await?.unreleased;
            if ids.is_empty() {
                return Ok(());
            }

            while Instant::now() < deadline {
                let release = LeaseCommand::Release { ids: ids.clone(), is_revoked: true };
                match self.lease_step(shard, release, deadline).await?.1 {
                    LeaseBacklog::Empty => return Ok(()),
                    LeaseBacklog::Blocked => sleep(LOCKED_PAUSE).await,
                    LeaseBacklog::Ready => {}
                }
            }
            Err(Error::new(Reason::DeadlineExceeded, "the deadline passed"))
        };

        join_all(slices.shards().map(release)).await.into_iter().collect()
    }

    /// Runs a linearizable read. It fails if the shard is closed or is receiving copied rows, so a
    /// lease that is missing from its home's report has ended.
    async fn read_leases(
        self,
        slices: ShardMap,
        shard: ShardId,
        query: LeaseQuery,
        deadline: Instant,
    ) -> Result<LeaseReport> {
        let read = Read::leases(query);
        let shards = (slices, BTreeSet::from([shard]));
        let reports =
            Box::pin(self.router.gather(&read, shards, Freshness::Linearizable, deadline));
        Ok(merged(reports.await?.into_complete()?))
    }

    /// Proposes a command that does bounded work. Returns the number of leases that it ended, and
    /// the remaining work.
    async fn lease_step(
        self,
        shard: ShardId,
        command: LeaseCommand,
        deadline: Instant,
    ) -> Result<(u64, LeaseBacklog)> {
        let command = self.router.command(Change::Lease(command), None);
        match self.propose_lease(shard, command, deadline).await? {
            LeaseOutcome::Progress { ended, backlog } => Ok((ended, backlog)),
            other => Err(lease_error(&other)),
        }
    }

    async fn propose_lease(
        self,
        shard: ShardId,
        command: Command,
        deadline: Instant,
    ) -> Result<LeaseOutcome> {
        let request_id = command.request_id.clone();
        match wait(self.router.shard_of_id(shard)?.propose_command(command)?, deadline).await? {
            Outcome::Lease(outcome) => Ok(*outcome),
            other => Err(rejection_error(other, request_id.as_ref())),
        }
    }

    /// Creates a lease for `owner`, and returns its id.
    pub async fn grant_lease(
        self,
        ttl: TtlSeconds,
        owner: &str,
        limit: LeaseLimit,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<LeaseId> {
        let random = || key_hash(random_id().as_bytes());
        // All attempts of a request have the same home, which deduplicates them. The rest of the id
        // is random, so that a reused request id cannot bring an ended lease back.
        let placement = request_id.as_ref().map_or_else(random, |id| key_hash(id.as_bytes()));
        // The number of other users' leases in the home, once a grant has failed at the plain limit.
        let mut others = None;

        loop {
            let slices = self.router.slices();
            let id = new_lease_id(placement, random());
            let leases_max = limit.leases + others.unwrap_or(0) / 2;
            let grant = LeaseCommand::Grant { id, ttl, owner: owner.to_owned(), leases_max };
            let change = Change::Lease(grant);
            self.router.claim_id(request_id.as_ref(), || Fingerprint::of(&change))?;
            let command = Command { change, request_id: request_id.clone(), attribution: None };

            match self.propose_lease(slices.home_of(id), command, deadline).await {
                Ok(LeaseOutcome::Granted(id)) => return Ok(id),
                Ok(LeaseOutcome::IdTaken) => {}
                Ok(LeaseOutcome::TooMany) if others.is_none() => {
                    let count = |slices: ShardMap| {
                        self.leases_of_others(slices, slices.home_of(id), owner, deadline)
                    };
                    others = Some(Box::pin(self.router.across_switches(count)).await?);
                }
                Ok(LeaseOutcome::TooMany) => return Err(limit.exceeded()),
                Ok(other) => return Err(lease_error(&other)),
                Err(error) if self.router.was_rejected_by_switch(slices, &error) => others = None,
                Err(error) => return Err(error),
            }
        }
    }

    /// Renews leases with one command per home. Returns the leases that have ended, in id order.
    pub async fn renew_leases(
        self,
        ids: &[LeaseId],
        user: &LeaseUser,
        deadline: Instant,
    ) -> Result<BTreeSet<LeaseId>> {
        let renew = |slices| async move {
            let renewals = by_home(slices, ids.iter().copied()).into_iter().map(|(home, ids)| {
                let change = Change::Lease(LeaseCommand::Renew { ids, user: user.clone() });
                self.propose_lease(home, change.into(), deadline)
            });

            // Wait for all homes, so that an unavailable shard does not cancel the other renewals.
            let mut all = BTreeSet::new();
            for outcome in join_all(renewals).await {
                match outcome? {
                    LeaseOutcome::Renewed { ended } => all.extend(ended),
                    other => return Err(lease_error(&other)),
                }
            }
            Ok(all)
        };
        self.router.across_switches(renew).await
    }

    /// Ends a lease and removes its keys. Returns false if the lease had already ended, in which
    /// case any remaining keys are removed too.
    pub async fn revoke_lease(
        self,
        id: LeaseId,
        user: &LeaseUser,
        deadline: Instant,
    ) -> Result<bool> {
        let (slices, ended, backlog) = self.end_lease(id, user, deadline).await?;
        if slices.count > 1 || backlog != LeaseBacklog::Empty {
            let ids = [id];
            let released =
                self.router.across_switches(|slices| self.release_all(slices, &ids, deadline));
            Box::pin(released).await.map_err(|error| {
                let message = format!(
                    "lease {id} has ended, but some of its keys may not be deleted yet: {}; revoke it again to wait for them",
                    error.message()
                );
                Error::new(Reason::OutcomeUnknown, message)
            })?;
        }
        Ok(ended > 0)
    }

    /// Returns a live lease that `user` may use.
    pub async fn get_lease(
        self,
        id: LeaseId,
        user: &LeaseUser,
        deadline: Instant,
    ) -> Result<LiveLease> {
        let find = |slices: ShardMap| {
            self.read_leases(slices, slices.home_of(id), LeaseQuery::Find(vec![id]), deadline)
        };
        match self.router.across_switches(find).await?.leases.pop() {
            Some(lease) if user.may_use(&lease.owner) => Ok(lease),
            Some(_) => Err(lease_error(&LeaseOutcome::NotOwner(id))),
            None => {
                let message = format!("lease {id} has expired, was revoked or never existed");
                Err(Error::new(Reason::LeaseNotFound, message).with("lease", id))
            }
        }
    }

    /// Reads the first keys of a lease from all shards.
    pub async fn lease_keys(self, id: LeaseId, deadline: Instant) -> Result<LeaseReport> {
        let read = &Read::leases(LeaseQuery::Keys(id));
        let gather = |slices: ShardMap| async move {
            let shards = (slices, slices.shards().collect());
            self.router
                .transactions()
                .gather_resolved(read, &shards, Freshness::Linearizable, deadline)
                .await
        };
        Ok(merged(self.router.across_switches(gather).await?))
    }

    /// Returns up to `limit` leases that `user` may use, in id order and starting at `from`.
    pub async fn list_leases(
        self,
        from: LeaseId,
        user: &LeaseUser,
        limit: usize,
        deadline: Instant,
    ) -> Result<Vec<LiveLease>> {
        let list = |slices: ShardMap| async move {
            let mut leases = Vec::new();
            for home in slices.home_of(from).0..slices.first + slices.count {
                if leases.len() >= limit {
                    break;
                }
                let query =
                    LeaseQuery::List { from, user: user.clone(), limit: limit - leases.len() };
                leases
                    .extend(self.read_leases(slices, ShardId(home), query, deadline).await?.leases);
            }
            Ok(leases)
        };
        self.router.across_switches(list).await
    }
}

fn by_home(
    slices: ShardMap,
    ids: impl Iterator<Item = LeaseId>,
) -> BTreeMap<ShardId, Vec<LeaseId>> {
    let mut homes = BTreeMap::<_, Vec<_>>::new();
    for id in ids {
        homes.entry(slices.home_of(id)).or_default().push(id);
    }
    homes
}

fn merged(reports: Vec<LeaseReport>) -> LeaseReport {
    reports.into_iter().fold(LeaseReport::default(), LeaseReport::merge)
}

/// Converts the outcome of a rejected command into an error.
fn lease_error(outcome: &LeaseOutcome) -> Error {
    match outcome {
        LeaseOutcome::NotOwner(id) => {
            let message = format!(
                "lease {id} belongs to another user, or has a key that you may not write; only its owner and administrators may use it"
            );
            Error::new(Reason::NotAllowed, message).with("lease", id)
        }
        other => {
            Error::new(Reason::Internal, format!("unexpected outcome from the shard: {other:?}"))
        }
    }
}
