//! The catalog of history policies: collects their sizes, and purges keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use crate::cluster::{Capability, ClusterState, ClusterStateHistoryExt as _, HistoryCatalog};
use crate::command::{Command, KeyHistoryCommand, Outcome};
use crate::error::{Error, Reason, Result};
use crate::prelude::*;
use crate::raft::Replica;
use crate::router::catalogs::Catalog;
use crate::router::typed_read::Read;
use crate::router::{Router, rejection_error, wait};
use crate::types::{Key, ShardId};
use crate::util::time::Timestamp;

/// How long a listing waits for the sizes, in addition to the round trip.
const SIZES_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause before a purge is retried in a closed shard.
const CLOSED_PAUSE: Duration = Duration::from_millis(50);

impl Catalog for HistoryCatalog {
    const CAPABILITY: Capability = Capability::KeyHistory;

    fn of(state: &ClusterState) -> &Self {
        state.key_history()
    }

    fn of_replica(replica: &Replica) -> Option<Arc<Self>> {
        replica.state().key_history()
    }

    async fn of_shards(router: &Router, deadline: Instant) -> Result<Vec<Self>> {
        let (_, statuses) = router.read_available(&Read::history_statuses(), deadline).await?;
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

impl Router {
    /// Proposes a purge to the shard that owns `key`, and repeats it while that shard is closed.
    /// `command` is called with the shard's id.
    async fn propose_purge(
        &self,
        key: &Key,
        command: &(dyn Fn(ShardId) -> KeyHistoryCommand + Sync),
        deadline: Instant,
    ) -> Result<Outcome> {
        loop {
            let outcome = self.across_switches(async |_| {
                let shard = self.shard(key.as_bytes());
                wait(shard.propose_command(command(shard.id()).into())?, deadline).await
            });

            match outcome.await? {
                Outcome::Closed if Instant::now() + CLOSED_PAUSE < deadline => {
                    sleep(CLOSED_PAUSE).await;
                }
                Outcome::Closed => {
                    let message = "the shard is being split or restored; retry the purge later";
                    return Err(Error::new(Reason::NotServing, message));
                }
                other => return Ok(other),
            }
        }
    }

    /// Purges `keys`, which shared a shard when the call began, in as many steps as that takes.
    async fn purge_in_steps(
        &self,
        mut keys: Vec<Key>,
        removed_by: Timestamp,
        deadline: Instant,
    ) -> Result<u32> {
        let mut total = 0;
        while let Some(first) = keys.first() {
            // After a switch, only some of the keys are in the shard of the first key.
            let command = |id: ShardId| {
                let own = keys.iter().take_while(|key| self.shard(key.as_bytes()).id() == id);
                KeyHistoryCommand::PurgeKeys { keys: own.cloned().collect(), removed_by }
            };

            match self.propose_purge(first, &command, deadline).await? {
                Outcome::PurgedKeys { done, count } => {
                    keys.drain(..keys.len().min(done as usize));
                    total += count;
                }
                other => return Err(rejection_error(other, None)),
            }
        }
        Ok(total)
    }
}

#[easy_ext::ext(RouterHistoryPoliciesExt)]
pub impl Router {
    /// Returns the estimated bytes of one replica of each policy in `ids`. The map is empty if a
    /// shard does not respond promptly.
    async fn history_sizes(&self, ids: &[u64], deadline: Instant) -> BTreeMap<u64, u64> {
        if ids.is_empty() {
            return BTreeMap::new();
        }

        let timeout = SIZES_TIMEOUT + self.base_route().round_trip_allowance();
        let deadline = deadline.min(Instant::now() + timeout);
        let read = Read::history_statuses();
        let (count, shards) = self.read_available(&read, deadline).await.unwrap_or_default();
        let shards: Vec<_> = shards.into_iter().flatten().collect();
        if shards.is_empty() || shards.len() < count as usize {
            return BTreeMap::new();
        }

        let total = |id| shards.iter().map(|shard| shard.size(id)).fold(0, u64::saturating_add);
        ids.iter().map(|&id| (id, total(id))).collect()
    }

    /// Deletes the past versions of `key` as cluster version 6 does, and returns their number.
    ///
    /// # Errors
    ///
    /// As [`Router::put`].
    async fn purge_key(&self, key: &Key, deadline: Instant) -> Result<u32> {
        let command = |_| KeyHistoryCommand::Purge { key: key.clone() };
        match self.propose_purge(key, &command, deadline).await? {
            Outcome::Purged { count } => Ok(count),
            other => Err(rejection_error(other, None)),
        }
    }

    /// Deletes the past versions of `keys`, and returns their number. A key that was deleted by the
    /// history time `removed_by` loses its entire history.
    ///
    /// # Errors
    ///
    /// As [`Router::put`]. Some of the keys may be purged.
    async fn purge_keys(
        &self,
        keys: Vec<Key>,
        removed_by: Timestamp,
        deadline: Instant,
    ) -> Result<u32> {
        let mut by_shard = BTreeMap::<ShardId, Vec<Key>>::new();
        for key in keys {
            by_shard.entry(self.shard(key.as_bytes()).id()).or_default().push(key);
        }

        let purges =
            by_shard.into_values().map(|keys| self.purge_in_steps(keys, removed_by, deadline));
        Ok(try_join_all(purges).await?.into_iter().sum())
    }
}
