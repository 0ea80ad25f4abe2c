//! Reads a key's history from any replica of a cluster in etcd mode.

use kvstore_core::command::etcd::{EtcdResponse, RangeResult, Revision};
use tokio::time::Instant;

use super::{EtcdResult, unexpected_response};
use crate::router::typed_read::Read;
use crate::router::{Freshness, Router};
use crate::state_machine::etcd::KeyHistoryQuery;

impl KeyHistoryQuery {
    /// Runs the query as a linearizable read, and returns the store's revision with the page.
    pub async fn send(
        self,
        router: &Router,
        deadline: Instant,
    ) -> EtcdResult<(Revision, RangeResult)> {
        let read = Read::key_history(self);
        let outcome = router.read_outcome(&read, Freshness::Linearizable, deadline).await?;

        match outcome.result? {
            EtcdResponse::Page { result, .. } => Ok((outcome.revision, result)),
            _ => Err(unexpected_response()),
        }
    }
}
