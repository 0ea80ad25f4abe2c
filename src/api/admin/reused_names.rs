//! Keeps a new user from inheriting the leases and request ids of a deleted user of the same name.

use kvstore_core::access::{Caller, Document, Permission};
use kvstore_core::cluster::{Capability, key_hash};
use kvstore_core::command::LeaseUser;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::LeaseId;
use kvstore_db::raft::types::random_id;
use kvstore_net::proto::admin::SetUserRequest;
use tokio::time::Instant;

use super::cluster::UserMutation;
use crate::Api;

impl Api {
    /// True if the cluster has user incarnations and lease shares.
    pub fn has_lease_shares(&self) -> bool {
        self.0.cluster.check_capability(Capability::LeaseShares).is_ok()
    }

    /// Extends `set_user`, so that it gives the user an incarnation if it reuses a deleted name.
    pub(super) fn with_incarnation(
        &self,
        name: String,
        mut set_user: UserMutation,
    ) -> UserMutation {
        let api = self.clone();
        Box::new(move |document| {
            let is_reused = document.was_deleted(&name);
            let done = set_user(document)?;
            if is_reused && api.has_lease_shares() {
                document.set_incarnation(&name, key_hash(random_id().as_bytes()));
            }
            Ok(done)
        })
    }

    /// In a cluster without incarnations, rejects the reuse of a name that still has leases.
    /// Disabling a name always succeeds, because that is how a JWT subject is locked out.
    pub(super) async fn check_name_reuse(
        &self,
        request: &SetUserRequest,
        caller: &Caller,
    ) -> Result<()> {
        let name = &request.name;
        let could_inherit = !self.has_lease_shares()
            && request.disabled != Some(true)
            && self.0.cluster.check_capability(Capability::Leases).is_ok()
            && self.0.cluster.users().is_ok_and(|users| users.was_deleted(name));
        if !could_inherit {
            return Ok(());
        }

        let router = self.router(self.authorize(caller, Permission::Admin)?);
        let deadline = Instant::now() + self.0.limits.deadline_default;
        let user = LeaseUser::Named(name.clone());
        if router.list_leases(LeaseId::MIN, &user, 1, deadline).await?.is_empty() {
            return Ok(());
        }

        let message = format!(
            "a deleted user {name} still has leases, which the new user would inherit; run `kvstore lease revoke --owner {name}` or `kvstore cluster upgrade` first"
        );
        Err(Error::new(Reason::FailedPrecondition, message))
    }

    /// Fails if the `users` of a backup have incarnations, which some nodes would ignore.
    pub fn check_incarnations(&self, users: Option<&Document>) -> Result<()> {
        if self.has_lease_shares() || !users.is_some_and(Document::has_incarnations) {
            return Ok(());
        }

        let message = format!(
            "the backup has users that were deleted and created again, which need cluster version {}; run `kvstore cluster upgrade`, or restore without the users",
            Capability::LeaseShares.since()
        );
        Err(Error::new(Reason::FailedPrecondition, message))
    }
}
