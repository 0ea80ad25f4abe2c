//! Revokes all leases of one owner, a page at a time.

use futures::future::try_join_all;
use kvstore_core::access::principal_name;
use kvstore_core::command::LeaseUser;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::LeaseId;
use tokio::time::Instant;

use super::super::Router;

/// The number of leases, of any owner, that one call examines.
const PAGE_LEASES: usize = 1_000;

/// Maximum concurrent revocations. Each may delete many keys, which delays other clients' writes.
const CONCURRENT_MAX: usize = 32;

/// The result of [`Router::revoke_leases_of`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevokedPage {
    /// The number of the owner's leases in the page.
    pub leases: u64,
    /// The start of the next page, or `None` after the last page.
    pub next: Option<LeaseId>,
}

impl Router {
    async fn revoke_all(&self, ids: &[LeaseId], deadline: Instant) -> Result<()> {
        for chunk in ids.chunks(CONCURRENT_MAX) {
            try_join_all(chunk.iter().map(|id| self.end_lease(*id, &LeaseUser::Any, deadline)))
                .await?;
        }

        self.across_switches(|slices| self.release_all(slices, ids, deadline)).await
    }

    /// Revokes the leases of all current and deleted users named `owner` in the page that starts at
    /// `from`, and deletes their keys. With `dry_run`, only counts the leases. Idempotent.
    pub async fn revoke_leases_of(
        &self,
        owner: &str,
        from: LeaseId,
        dry_run: bool,
        deadline: Instant,
    ) -> Result<RevokedPage> {
        let page = self.list_leases(from, &LeaseUser::Any, PAGE_LEASES + 1, deadline).await?;
        let next = page.get(PAGE_LEASES).map(|lease| lease.id);
        let owned = page.iter().take(PAGE_LEASES).filter(|it| principal_name(&it.owner) == owner);
        let ids: Vec<_> = owned.map(|lease| lease.id).collect();

        if !dry_run && !ids.is_empty() {
            Box::pin(self.revoke_all(&ids, deadline)).await.map_err(|error| {
                let message = format!(
                    "only some of the leases may have been revoked: {}; repeat the call",
                    error.message()
                );
                Error::new(Reason::OutcomeUnknown, message)
            })?;
        }
        Ok(RevokedPage { leases: ids.len() as u64, next })
    }
}
