//! Applies lease commands. `docs/internals/leases.md` describes the protocol.
//!
//! * A lease is live exactly as long as its home has the lease row, and never becomes live again.
//!   In etcd mode, a new lease may reuse the id once the keys of the ended lease are gone.
//! * Every leased document has a member row. So does every leased write intent.
//! * A shard with a lease row or member rows has one reference and one timer for that lease.
//! * No timer is created for a time before the shard's clock.
//!
//! This file handles lease rows, and `members.rs` the rows that tie keys to them.

mod members;
mod permissions;
pub mod rows;
#[cfg(test)]
mod tests;

use std::time::Duration;

use kvstore_core::command::{
    LeaseBacklog, LeaseCommand, LeaseError, LeaseOutcome, LeaseRef, LeaseUser, Postponement,
    TtlSeconds,
};
use kvstore_core::error::Result;
use kvstore_core::types::LeaseId;
use kvstore_storage::util::time::Timestamp;

use self::members::Work;
use self::rows::{COUNT, END, LEASE, LeaseRow, decode_count, lease_key, malformed};
use super::record::RowKey;
use super::work::WorkBudget;
use super::{CommandBatch, Removal};
use crate::injected_bugs::{self, Bug};

/// After an interruption of service, clients have the lease's TTL to renew, but at most this long.
const GRACE_MAX: Duration = Duration::from_secs(30);

/// Maximum number of grace periods between two renewals, so that repeated elections cannot keep an
/// abandoned lease alive.
const GRACES_MAX: u8 = 3;

impl CommandBatch<'_> {
    pub(super) fn lease_command(&mut self, command: &LeaseCommand) -> Result<LeaseOutcome> {
        match command {
            LeaseCommand::Grant { id, ttl, owner, leases_max } => {
                self.grant(*id, *ttl, owner, *leases_max)
            }
            LeaseCommand::Renew { ids, user } => self.renew(ids, user),
            LeaseCommand::Revoke { id, user } => self.revoke(*id, user),
            LeaseCommand::Expire { ids, at, serving_ms } => self.bounded(ids, |batch, id, work| {
                batch.expire_lease(*id, *at, Duration::from_millis(*serving_ms), work)
            }),
            LeaseCommand::Release { ids, is_revoked } => {
                let removal = if *is_revoked { Removal::Deleted } else { Removal::Expired };
                self.bounded(ids, |batch, id, work| {
                    // In etcd mode, the id may have been granted again since the command was sent.
                    if batch.is_etcd() && batch.lease_row(*id)?.is_some() {
                        return Ok(LeaseBacklog::Empty);
                    }
                    batch.release(*id, removal, work)
                })
            }
            LeaseCommand::Postpone(timers) => self.bounded(timers, Self::postpone),
        }
    }

    /// Checks that a put may attach its key to a lease.
    pub(super) fn check_lease(&self, lease: &LeaseRef) -> Result<Result<(), LeaseError>> {
        if lease.is_verified {
            return Ok(Ok(()));
        }
        Ok(match self.lease_row(lease.id)? {
            Some(row) if self.may_extend(lease.id, &row.owner, &lease.user, &self.work)? => Ok(()),
            Some(_) => Err(LeaseError::NotOwner),
            None => Err(LeaseError::NotFound),
        })
    }

    /// Creates or replaces a lease row, and maintains the count and the timer.
    pub(super) fn store_lease(&mut self, id: LeaseId, lease: &LeaseRow) -> Result<()> {
        if self.lease_row(id)?.is_none() {
            self.set_lease_count(self.lease_count()? + 1);
        }
        self.put_row(lease_key(id), lease.encode(), None);
        self.schedule(id, lease.deadline)
    }

    /// Ends a lease, if it exists. Its timer then fires at once, which removes any remaining keys.
    pub(super) fn remove_lease(&mut self, id: LeaseId) -> Result<()> {
        if self.lease_row(id)?.is_none() {
            return Ok(());
        }

        let count = self.lease_count()?;
        debug_assert!(count > 0 || self.is_speculative, "each lease row is counted");
        self.set_lease_count(count.saturating_sub(1));
        self.delete_row(lease_key(id));
        self.schedule(id, self.now)
    }

    /// Deletes all rows of leases. The caller also clears the batch's overlay.
    pub(super) fn forget_leases(&mut self) {
        self.batch.delete_range(&LEASE, &END);
    }

    pub(super) fn grant(
        &mut self,
        id: LeaseId,
        ttl: TtlSeconds,
        owner: &str,
        leases_max: u64,
    ) -> Result<LeaseOutcome> {
        // In etcd mode, clients choose ids, and may reuse one as soon as its keys are gone.
        let reference = self.reference(id)?;
        if let Some(reference) = &reference
            && (!self.is_etcd() || reference.members > 0 || self.lease_row(id)?.is_some())
        {
            return Ok(LeaseOutcome::IdTaken);
        }
        if self.lease_count()? >= leases_max {
            return Ok(LeaseOutcome::TooMany);
        }

        if let Some(reference) = reference {
            self.delete_reference(id, &reference);
        }

        let deadline = self.lease_deadline(ttl);
        let owner = owner.to_owned();
        self.store_lease(id, &LeaseRow { ttl, deadline, graces: 0, owner })?;
        Ok(LeaseOutcome::Granted(id))
    }

    /// Writes one row per lease. The timers stay where they are, and are rescheduled when they fire.
    fn renew(&mut self, ids: &[LeaseId], user: &LeaseUser) -> Result<LeaseOutcome> {
        let mut ended = Vec::new();
        let mut denied = None;
        // A renewal cannot be deferred, so it does not use the budget of the entry.
        let budget = WorkBudget::default();
        for &id in ids {
            match self.lease_row(id)? {
                Some(_) if injected_bugs::is(Bug::IgnoredRenewal) => {}
                Some(lease) if self.may_extend(id, &lease.owner, user, &budget)? => {
                    let deadline = self.lease_deadline(lease.ttl).max(lease.deadline);
                    let lease = LeaseRow { deadline, graces: 0, ..lease };
                    self.put_row(lease_key(id), lease.encode(), None);
                }
                Some(_) => denied = denied.or(Some(id)),
                None => ended.push(id),
            }
        }

        Ok(denied.map_or(LeaseOutcome::Renewed { ended }, LeaseOutcome::NotOwner))
    }

    pub(super) fn revoke(&mut self, id: LeaseId, user: &LeaseUser) -> Result<LeaseOutcome> {
        let mut work = Work::default();
        if let Some(lease) = self.lease_row(id)? {
            if !self.may_revoke(id, &lease.owner, user)? {
                return Ok(LeaseOutcome::NotOwner(id));
            }
            self.remove_lease(id)?;
            self.set_revoked(id, true)?;
            work.ended += 1;
        }

        let backlog = self.release(id, Removal::Deleted, &mut work)?;
        Ok(LeaseOutcome::Progress { ended: work.ended, backlog })
    }

    fn expire_lease(
        &mut self,
        id: LeaseId,
        at: Timestamp,
        serving: Duration,
        work: &mut Work,
    ) -> Result<LeaseBacklog> {
        let Some(mut lease) = self.lease_row(id)? else {
            // A revocation is complete only if the leader saw its timer fire. Otherwise the
            // revocation has overtaken this command.
            if self.reference(id)?.is_none_or(|it| it.is_revoked && it.due > at) {
                return Ok(LeaseBacklog::Empty);
            }
            self.set_revoked(id, false)?;
            return self.release(id, Removal::Expired, work);
        };

        if lease.deadline <= at.min(self.now) {
            let ttl = Duration::from_secs(lease.ttl.get().into());
            let grace = ttl.min(GRACE_MAX).saturating_sub(serving);
            if grace.is_zero() || lease.graces >= GRACES_MAX {
                self.remove_lease(id)?;
                work.ended += 1;
                return self.release(id, Removal::Expired, work);
            }

            lease.deadline = self.now.saturating_add(grace);
            lease.graces += 1;
            self.put_row(lease_key(id), lease.encode(), None);
        }

        self.sweep_and_schedule(id, lease.deadline, work)
    }

    fn postpone(&mut self, timer: &Postponement, work: &mut Work) -> Result<LeaseBacklog> {
        if self.reference(timer.id)?.is_none_or(|reference| reference.due != timer.due) {
            return Ok(LeaseBacklog::Empty);
        }
        let next = self.now.saturating_add(Duration::from_millis(timer.wait_ms));
        self.sweep_and_schedule(timer.id, next, work)
    }

    /// Applies `step` to each item, until the command has done as much work as it may.
    fn bounded<T>(
        &mut self,
        items: &[T],
        step: impl Fn(&mut Self, &T, &mut Work) -> Result<LeaseBacklog>,
    ) -> Result<LeaseOutcome> {
        let mut work = Work::default();
        let mut backlog = LeaseBacklog::Empty;
        for item in items {
            if work.is_exhausted() {
                backlog = LeaseBacklog::Ready;
                break;
            }
            backlog = backlog.max(step(self, item, &mut work)?);

            // As in etcd, the keys of each lease are removed in their own revision.
            if self.is_etcd() {
                self.end_change();
            }
        }

        Ok(LeaseOutcome::Progress { ended: work.ended, backlog })
    }

    /// Adds 0.1 % and a millisecond to the TTL, because the shard's clock may run that much too fast
    /// (`raft/clock.rs`) and rounds down.
    fn lease_deadline(&self, ttl: TtlSeconds) -> Timestamp {
        self.now.saturating_add(Duration::from_millis(u64::from(ttl.get()) * 1_001 + 1))
    }

    fn lease_row(&self, id: LeaseId) -> Result<Option<LeaseRow>> {
        let row = self.row(&lease_key(id))?;
        row.map(|row| LeaseRow::decode(&row).ok_or_else(malformed)).transpose()
    }

    fn lease_count(&self) -> Result<u64> {
        self.row(&RowKey::from(&COUNT))?.map_or(Ok(0), |row| decode_count(&row))
    }

    fn set_lease_count(&mut self, count: u64) {
        let key = RowKey::from(&COUNT);
        if count == 0 {
            self.delete_row(key);
        } else {
            self.put_row(key, count.to_le_bytes().to_vec(), None);
        }
    }
}
