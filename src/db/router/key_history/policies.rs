//! The catalog of history policies, and their sizes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::{ClusterState, HistoryCatalog};
use kvstore_core::command::{Command, KeyHistoryCommand};
use kvstore_core::error::Result;
use tokio::time::Instant;

use super::KeyHistory;
use crate::raft::Replica;
use crate::router::Router;
use crate::router::catalogs::Catalog;
use crate::router::typed_read::Read;

/// How long a listing waits for the sizes, in addition to the round trip.
const SIZES_TIMEOUT: Duration = Duration::from_secs(1);

impl Catalog for HistoryCatalog {
    fn of(state: &ClusterState) -> &Self {
        state.key_history()
    }

    fn of_replica(replica: &Replica) -> Option<Arc<Self>> {
        replica.state().key_history()
    }

    async fn of_shards(router: &Router, deadline: Instant) -> Result<Vec<Self>> {
        let (_, statuses) =
            router.catalogs().read_available(&Read::history_statuses(), deadline).await?;
        Ok(statuses.into_iter().flatten().map(|status| status.catalog).collect())
    }

    fn generation(&self) -> u64 {
        self.generation
    }

    fn adopt_into(&self, state: &mut ClusterState) {
        state.adopt_history(self);
    }

    fn command(&self) -> Command {
        KeyHistoryCommand::SetCatalog(self.clone()).into()
    }
}

impl KeyHistory<'_> {
    /// Returns the estimated bytes of one replica of each policy in `ids`. The map is empty if a
    /// shard does not respond promptly.
    pub async fn history_sizes(self, ids: &[u64], deadline: Instant) -> BTreeMap<u64, u64> {
        if ids.is_empty() {
            return BTreeMap::new();
        }

        let timeout = SIZES_TIMEOUT + self.router.base_route().round_trip_allowance();
        let deadline = deadline.min(Instant::now() + timeout);
        let read = Read::history_statuses();
        let (count, shards) =
            self.router.catalogs().read_available(&read, deadline).await.unwrap_or_default();
        let shards: Vec<_> = shards.into_iter().flatten().collect();
        if shards.is_empty() || shards.len() < count as usize {
            return BTreeMap::new();
        }

        let total = |id| shards.iter().map(|shard| shard.size(id)).fold(0, u64::saturating_add);
        ids.iter().map(|&id| (id, total(id))).collect()
    }
}
