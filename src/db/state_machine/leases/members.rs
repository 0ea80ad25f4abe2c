//! Attaches keys to leases, removes the keys of ended leases, and maintains the timers.
//!
//! A plain put does not read the row that it replaces, so a member row can be stale. A key is
//! therefore removed only if its document still names the lease. While a lease lives, a sweep drops
//! its stale member rows whenever their total number has doubled.
//!
//! All replicas must stop at the same key, so changing a constant here needs a new cluster version.

use std::time::Duration;

use kvstore_core::command::LeaseBacklog;
use kvstore_core::error::Result;
use kvstore_core::types::{Key, LeaseId};
use kvstore_storage::util::time::Timestamp;

use super::super::{CommandBatch, Removal};
use super::rows::{Reference, malformed, member_key, members, reference_key, timer_key};
use crate::injected_bugs::{self, Bug};
use crate::state_machine::key_history::rows::VersionOperation;

/// One step examines at most this many members of a lease, and stops after this many bytes of values,
/// index rows and history rows.
const STEP_KEYS_MAX: usize = 2_000;
const STEP_BYTES_MAX: usize = 8 << 20;

/// A lease with fewer member rows in a shard is not swept.
const SWEEP_MIN: u64 = 256;

/// The delay before the leader checks a new reference, whose lease may just have ended, or takes
/// over a revocation.
const FIRST_CHECK: Duration = Duration::from_secs(1);

/// Timers fire at least this often, which persists the clock of an otherwise idle shard.
const WAIT_MAX: Duration = Duration::from_mins(1);

/// Timers of distant deadlines fire at multiples of this time, so that they share log entries.
const ALIGNMENT_MS: u64 = 10_000;

/// The work that one command has done.
#[derive(Default)]
pub(super) struct Work {
    /// Leases that were ended.
    pub(super) ended: u64,
    keys: usize,
    bytes: usize,
}

impl Work {
    pub(super) fn is_exhausted(&self) -> bool {
        let keys_max =
            if injected_bugs::is(Bug::PiecewiseLeaseRemoval) { 1 } else { STEP_KEYS_MAX };
        self.keys >= keys_max || self.bytes >= STEP_BYTES_MAX
    }
}

impl CommandBatch<'_> {
    /// Records that the document or write intent under `key` names the lease `id`. Idempotent. If
    /// the lease has ended, the key is removed soon.
    ///
    /// A prepare step calls this too, so that a revocation waits for the transaction's lock.
    pub(in crate::state_machine) fn attach(&mut self, key: &Key, id: LeaseId) -> Result<()> {
        let member = member_key(id, key.as_bytes());
        if self.row(&member)?.is_some() {
            return Ok(());
        }
        self.put_row(member, Vec::new(), None);
        if self.is_etcd() {
            self.etcd.attached.insert((id, key.clone()));
        }

        let mut reference = self.reference(id)?.unwrap_or_else(new_reference);
        reference.members += 1;

        // Start the timer of a new reference, or bring it forward if a sweep is due.
        if reference.due == Timestamp::NEVER {
            self.store_reference(id, reference, self.now.saturating_add(FIRST_CHECK));
        } else if reference.members >= reference.sweep_at && reference.due > self.now {
            self.store_reference(id, reference, self.now);
        } else {
            self.put_row(reference_key(id), reference.encode(), None);
        }
        Ok(())
    }

    /// Takes one step in removing the keys of an ended lease.
    pub(super) fn release(
        &mut self,
        id: LeaseId,
        removal: Removal,
        work: &mut Work,
    ) -> Result<LeaseBacklog> {
        let Some(mut reference) = self.reference(id)? else { return Ok(LeaseBacklog::Empty) };

        let before = reference.members;
        self.etcd.is_releasing = true;
        self.visit_members(id, &mut reference, Some(removal), work)?;
        self.etcd.is_releasing = false;

        let backlog = if reference.members == 0 {
            LeaseBacklog::Empty
        } else if reference.members < before || !reference.cursor.is_empty() {
            LeaseBacklog::Ready
        } else {
            LeaseBacklog::Blocked
        };

        if reference.members == 0 && !reference.is_revoked {
            self.delete_reference(id, &reference);
        } else {
            // The node that revokes a lease sends the next step itself.
            let wait = if removal == Removal::Deleted { FIRST_CHECK } else { Duration::ZERO };
            self.store_reference(id, reference, self.now.saturating_add(wait));
        }
        Ok(backlog)
    }

    /// Takes one step of a sweep if one is due, and sets the timer to `next` unless more steps follow.
    pub(super) fn sweep_and_schedule(
        &mut self,
        id: LeaseId,
        next: Timestamp,
        work: &mut Work,
    ) -> Result<LeaseBacklog> {
        let Some(mut reference) = self.reference(id)? else { return Ok(LeaseBacklog::Empty) };
        if reference.members >= reference.sweep_at || !reference.cursor.is_empty() {
            self.visit_members(id, &mut reference, None, work)?;
            if !reference.cursor.is_empty() {
                self.store_reference(id, reference, self.now);
                return Ok(LeaseBacklog::Ready);
            }
            reference.sweep_at = SWEEP_MIN.max(2 * reference.members);
        }

        self.store_reference(id, reference, next);
        Ok(LeaseBacklog::Empty)
    }

    /// Drops the stale member rows after the cursor, and with a `removal` also the attached keys.
    /// Locked keys are left for a later pass.
    fn visit_members(
        &mut self,
        id: LeaseId,
        reference: &mut Reference,
        removal: Option<Removal>,
        work: &mut Work,
    ) -> Result<()> {
        let from = std::mem::take(&mut reference.cursor);
        if reference.members == 0 || self.forgets {
            return Ok(());
        }

        // Each lease gets a full step, so that the keys of a small lease are removed atomically.
        let mut step = Work::default();
        for key in self.next_members(id, &from)? {
            if step.is_exhausted() {
                reference.cursor = key.as_bytes().to_vec();
                break;
            }
            step.keys += 1;

            let member = member_key(id, key.as_bytes());
            if matches!(self.rows.get(&member), Some(None)) || self.is_key_locked(key.as_bytes())? {
                continue;
            }

            let derived_bytes = self.derived_bytes();
            let document = self.current(&key)?;
            step.bytes += document.as_ref().map_or(0, |document| document.value.bytes().len());
            match (document.filter(|document| document.lease == Some(id)), removal) {
                (None, _) => {}
                (Some(_), None) => continue,
                (Some(_), Some(Removal::Deleted)) => {
                    self.delete(&key, VersionOperation::LeaseEnd)?;
                }
                (Some(_), Some(Removal::Expired)) if self.is_etcd() => {
                    self.remove_revision(&key, Removal::Expired)?;
                }
                (Some(document), Some(Removal::Expired)) => {
                    self.remove(&key, document.version, Removal::Expired)?;
                    self.record_expiry(&key, VersionOperation::LeaseEnd, self.now)?;
                }
            }
            step.bytes += self.derived_bytes() - derived_bytes;

            debug_assert!(
                reference.members > 0 || self.is_speculative,
                "a lease's reference counts each member row"
            );
            self.delete_row(member);
            reference.members = reference.members.saturating_sub(1);
        }

        work.keys += step.keys;
        work.bytes += step.bytes;
        Ok(())
    }

    /// Returns the members from the key `from` on, at least one more than a step examines if there
    /// are that many. Members that the current entry has added are included only in etcd mode, where
    /// a revocation must remove all keys in one revision.
    fn next_members(&self, id: LeaseId, from: &[u8]) -> Result<Vec<Key>> {
        let mut keys = members(self.engine, id, from, STEP_KEYS_MAX + 1)?;

        let added =
            self.etcd.attached.iter().filter(|(lease, key)| *lease == id && key.as_bytes() >= from);
        let stored = keys.len();
        keys.extend(added.map(|(_, key)| key.clone()));
        if keys.len() > stored {
            keys.sort();
            keys.dedup();
        }
        Ok(keys)
    }

    pub(super) fn delete_reference(&mut self, id: LeaseId, reference: &Reference) {
        self.delete_row(timer_key(reference.due, id));
        self.delete_row(reference_key(id));
    }

    /// Ensures that the lease has a timer that fires by `latest`.
    pub(super) fn schedule(&mut self, id: LeaseId, latest: Timestamp) -> Result<()> {
        let reference = self.reference(id)?.unwrap_or_else(new_reference);
        if reference.due >= latest {
            self.store_reference(id, reference, latest);
        }
        Ok(())
    }

    /// Sets whether a revocation is in progress. A release must follow, which updates the timer.
    pub(super) fn set_revoked(&mut self, id: LeaseId, is_revoked: bool) -> Result<()> {
        if let Some(reference) = self.reference(id)? {
            self.put_row(reference_key(id), Reference { is_revoked, ..reference }.encode(), None);
        }
        Ok(())
    }

    pub(super) fn reference(&self, id: LeaseId) -> Result<Option<Reference>> {
        let row = self.row(&reference_key(id))?;
        row.map(|row| Reference::decode(&row).ok_or_else(malformed)).transpose()
    }

    /// Stores `reference`, and moves its timer to `next` or to at most [`WAIT_MAX`] from now.
    fn store_reference(&mut self, id: LeaseId, mut reference: Reference, next: Timestamp) {
        if reference.due != Timestamp::NEVER {
            self.delete_row(timer_key(reference.due, id));
        }

        let latest = self.now.saturating_add(WAIT_MAX).as_millis();
        let latest = Timestamp::from_millis(latest - latest % ALIGNMENT_MS);
        reference.due = next.min(latest).max(self.now);
        debug_assert!(reference.due >= self.clock, "no timer is set before the shard's clock");

        self.put_row(timer_key(reference.due, id), vec![reference.is_revoked.into()], None);
        self.put_row(reference_key(id), reference.encode(), None);
    }
}

/// Returns a reference that has no timer yet.
const fn new_reference() -> Reference {
    Reference {
        due: Timestamp::NEVER,
        members: 0,
        sweep_at: SWEEP_MIN,
        is_revoked: false,
        cursor: Vec::new(),
    }
}
