//! The steps that the handlers of indexes, history policies and quotas share.

use std::sync::Arc;

use kvstore_core::cluster::{ClusterState, TransitionError};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::node::Node;
use kvstore_db::router::Router;
use kvstore_db::router::catalogs::Catalog;
use tokio::time::{Instant, timeout_at};

use crate::Api;
use crate::call::Call;
use crate::middleware::admin_call::{change_committed, describe_change};

/// The entry of the catalog `C` that a request changes.
pub(super) struct CatalogEntry<'a, C> {
    /// What the entry is, such as `quota`.
    pub(super) kind: &'static str,
    /// Returns the entry's revision, or `None` if the catalog lacks the entry.
    pub(super) revision: &'a (dyn Fn(&C) -> Option<u64> + Sync),
}

impl Api {
    /// Like [`Self::change_catalog`], but only if `entry` satisfies the call's precondition.
    pub(super) async fn change_catalog_entry<C: Catalog>(
        &self,
        router: &Router,
        entry: CatalogEntry<'_, C>,
        transition: &(dyn Fn(&mut ClusterState) -> Result<bool, TransitionError> + Sync),
        describe: &(dyn Fn(&C, &C, bool) -> String + Sync),
        call: &Call,
    ) -> Result<(bool, C)> {
        let CatalogEntry { kind, revision } = entry;
        let conditional = |state: &mut ClusterState| {
            let before = revision(C::of(state));
            let result = transition(state)?;
            call.precondition.check_change(kind, before, revision(C::of(state)))?;
            Ok(result)
        };

        let result = self.change_catalog(router, &conditional, describe, call).await;
        result.map_err(|error| call.precondition.explain(error))
    }

    /// Commits, audits and publishes a `transition` of the catalog `C`. Returns its result with the
    /// resulting catalog. `describe` gets the catalogs before and after, and the result.
    pub(crate) async fn change_catalog<C: Catalog>(
        &self,
        router: &Router,
        transition: &(dyn Fn(&mut ClusterState) -> Result<bool, TransitionError> + Sync),
        describe: &(dyn Fn(&C, &C, bool) -> String + Sync),
        call: &Call,
    ) -> Result<(bool, C)> {
        let change = |state: &mut ClusterState| Ok((C::of(state).clone(), transition(state)?));
        let commit = router.catalogs().change_catalog(self.catalog_node()?, &change, call.deadline);
        let ((before, result), after) = Box::pin(commit).await?;

        describe_change(describe(&before, &after, result));
        change_committed();

        router.catalogs().publish_catalog(&after, call.deadline).await;
        Ok((result, after))
    }

    /// Reads the cluster state linearizably, because a client takes a missing entry for a removed one.
    pub(crate) async fn confirmed_state(&self, deadline: Instant) -> Result<Arc<ClusterState>> {
        timeout_at(deadline, self.catalog_node()?.meta().confirmed()).await.map_err(|_| {
            let message = "the deadline passed before a quorum confirmed the cluster state";
            Error::new(Reason::DeadlineExceeded, message)
        })?
    }

    fn catalog_node(&self) -> Result<&Node> {
        let unsupported = || Error::new(Reason::FailedPrecondition, "this server has no cluster");
        Ok(self.0.cluster.as_member().ok_or_else(unsupported)?.node()?)
    }
}
