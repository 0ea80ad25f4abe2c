//! Decides who may use a lease.
//!
//! Besides the owner, etcd mode checks etcd's rule: the user must be allowed to write every key of
//! the lease. The rule applies to all revocations, because they delete those keys, and to every use of
//! a migrated lease, which has no owner. Commands without a [`LeaseScope`] skip it.
//!
//! The check is a skip scan, which seeks past each writable prefix, so its cost does not grow with
//! the number of the user's own keys. Changing a charge needs a new cluster version.

use kvstore_core::command::{LeaseScope, LeaseUser, MIGRATED_OWNER};
use kvstore_core::error::Result;
use kvstore_core::types::{Key, LeaseId};

use super::super::CommandBatch;
use super::super::work::WorkBudget;
use super::rows::members;

/// The charge for examining one member.
const MEMBER_BYTES: usize = 256;

impl CommandBatch<'_> {
    /// True if `user` may renew the lease `id` of `owner`, or attach a key to it. False once
    /// `budget` is spent.
    pub(super) fn may_extend(
        &self,
        id: LeaseId,
        owner: &str,
        user: &LeaseUser,
        budget: &WorkBudget,
    ) -> Result<bool> {
        if owner == MIGRATED_OWNER {
            return self.may_write_members(id, user, budget);
        }
        Ok(user.may_use(owner))
    }

    /// True if `user` may revoke the lease `id` of `owner`.
    pub(super) fn may_revoke(&self, id: LeaseId, owner: &str, user: &LeaseUser) -> Result<bool> {
        Ok(user.may_use(owner) && self.may_write_members(id, user, &WorkBudget::default())?)
    }

    fn may_write_members(
        &self,
        id: LeaseId,
        user: &LeaseUser,
        budget: &WorkBudget,
    ) -> Result<bool> {
        if budget.is_exceeded() {
            return Ok(false);
        }
        let Some(scope) = LeaseScope::of(user) else { return Ok(true) };
        budget.charge(user.size_bytes());

        // The engine does not have the members that the current entry has added.
        let first = Key::new("\0".to_owned()).expect("the smallest key");
        let added = self.etcd.attached.range((id, first)..).take_while(|(lease, _)| *lease == id);
        for (_, key) in added {
            budget.charge(MEMBER_BYTES);
            let is_foreign = scope.prefix_of(key.as_str()).is_none();
            if !budget.admit() || is_foreign && self.is_attached(key, id, budget)? {
                return Ok(false);
            }
        }

        let mut from = Vec::new();
        while budget.admit() {
            budget.charge(MEMBER_BYTES);
            let Some(key) = members(self.engine, id, &from, 1)?.pop() else { return Ok(true) };
            from = match scope.prefix_of(key.as_str()) {
                // Keys are UTF-8, so `ff` follows every key with the prefix.
                Some(prefix) => [prefix.as_bytes(), &[0xff]].concat(),
                None if self.is_attached(&key, id, budget)? => return Ok(false),
                None => [key.as_bytes(), &[0]].concat(),
            };
        }
        Ok(false)
    }

    /// True unless the member row of `key` is stale.
    fn is_attached(&self, key: &Key, id: LeaseId, budget: &WorkBudget) -> Result<bool> {
        let Some(document) = self.current(key)? else { return Ok(false) };
        budget.charge(document.value.bytes().len());
        Ok(document.lease == Some(id))
    }
}
