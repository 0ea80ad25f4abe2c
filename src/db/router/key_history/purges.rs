//! Purges the history of keys, in the shards that own them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use kvstore_core::command::{KeyHistoryCommand, Outcome};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, ShardId};
use kvstore_storage::util::time::Timestamp;
use tokio::time::{Instant, sleep};

use super::KeyHistory;
use crate::router::{rejection_error, wait};

/// Pause before a purge is retried in a closed shard.
const CLOSED_PAUSE: Duration = Duration::from_millis(50);

impl KeyHistory<'_> {
    /// Proposes a purge to the shard that owns `key`, and repeats it while that shard is closed.
    /// `command` is called with the shard's id.
    async fn propose_purge(
        self,
        key: &Key,
        command: &(dyn Fn(ShardId) -> KeyHistoryCommand + Sync),
        deadline: Instant,
    ) -> Result<Outcome> {
        loop {
            let outcome = self.router.across_switches(async |_| {
                let shard = self.router.shard(key.as_bytes());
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
        self,
        mut keys: Vec<Key>,
        removed_by: Timestamp,
        deadline: Instant,
    ) -> Result<u32> {
        let mut total = 0;
        while let Some(first) = keys.first() {
            // After a switch, only some of the keys are in the shard of the first key.
            let command = |id: ShardId| {
                let own =
                    keys.iter().take_while(|key| self.router.shard(key.as_bytes()).id() == id);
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

    /// Deletes the past versions of `keys`, and returns their number. A key that was deleted by the
    /// history time `removed_by` loses its entire history.
    ///
    /// # Errors
    ///
    /// As [`Router::put`]. Some of the keys may be purged.
    pub async fn purge_keys(
        self,
        keys: Vec<Key>,
        removed_by: Timestamp,
        deadline: Instant,
    ) -> Result<u32> {
        let mut by_shard = BTreeMap::<ShardId, Vec<Key>>::new();
        for key in keys {
            by_shard.entry(self.router.shard(key.as_bytes()).id()).or_default().push(key);
        }

        let purges =
            by_shard.into_values().map(|keys| self.purge_in_steps(keys, removed_by, deadline));
        Ok(try_join_all(purges).await?.into_iter().sum())
    }
}
