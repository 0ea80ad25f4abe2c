//! The handlers of `HistoryService` and `PastStateService`.

mod errors;
mod pages;
mod past;
mod plan;
mod policies;
mod prediction;
mod purge;
mod rollback;
mod versions;

use std::sync::Arc;

use kvstore_core::cluster::HistoryCatalog;
use kvstore_core::error::{Error, Reason, Result};
use tokio::time::Instant;

use crate::Api;
use crate::admin::member::Member;

impl Api {
    /// Returns the local member, if its cluster can have history policies.
    pub(crate) fn history_member(&self) -> Result<&Member> {
        let unsupported = |message: String| Error::new(Reason::FailedPrecondition, message);
        let Some(member) = self.0.cluster.as_member() else {
            return Err(unsupported("this server does not support history policies".to_owned()));
        };

        member.state()?.check_key_history().map_err(|error| unsupported(error.0))?;
        Ok(member)
    }

    /// Reads the catalog of history policies linearizably.
    pub(crate) async fn confirmed_history(&self, deadline: Instant) -> Result<HistoryCatalog> {
        let node = self.history_member()?.node()?;
        let state = self.confirmed_state(deadline).await?;
        if !state.key_history().is_unused() {
            return Ok(state.key_history().clone());
        }

        // After a recovery, only the shards have the policies until the cluster adopts them.
        let inherited = node.newest_history_catalog();
        Ok(inherited.map_or_default(Arc::unwrap_or_clone))
    }
}
