//! Retries of `per_shard` batches, which may be partly applied when the layout changes.
//!
//! An acknowledged retry has stored all keys, and no retry stores a key twice. At the end, a retry
//! must complete every batch.

use std::cell::RefCell;
use std::time::Duration;

use kvstore_core::cluster::{Capability, VersionGate as _};
use kvstore_core::command::{Change, Command};
use kvstore_core::types::{Key, RequestId, Value};
use kvstore_db::state_machine::Fingerprint;
use kvstore_net::proto::v1::BatchPutRequest;
use tokio::time::timeout;

use super::super::Check;
use super::super::client::Client;
use super::super::world::Moment;
use super::requests::{batch, keys};
use super::{Profile, Step, Workload};

const KEYS: usize = 4;

/// A batch that was sent at least once.
#[derive(Clone)]
struct SentBatch {
    keys: Vec<String>,
    request_id: String,
    sent: Moment,
}

impl SentBatch {
    fn request(&self) -> BatchPutRequest {
        BatchPutRequest { per_shard: true, ..batch(&self.keys, 1, Some(self.request_id.clone())) }
    }

    /// Proposes only one shard's part, like a node that crashes before it has sent the other parts.
    async fn send_one_part(&self, client: &Client<'_>) {
        let proposed = client.call(async |at, _| {
            let groups = at.node.meta().confirmed().await?.current_groups();
            let position = groups.layout.slice_of(self.keys[0].as_bytes());

            let keys = self.keys.iter().map(|key| Key::new(key.clone()).expect("a short key"));
            let mut entries: Vec<_> = keys.map(|key| (key, Value::Json("1".into()))).collect();
            let names_batch = at.node.has_capability(Capability::CompleteRecords);
            let part_of = names_batch.then(|| Fingerprint::of_many(&entries, None).bytes());
            entries.retain(|(key, _)| groups.layout.slice_of(key.as_bytes()) == position);
            let change = Change::PutMany { entries, ttl: None, part_of };

            let command =
                Command { change, request_id: RequestId::new(&self.request_id), attribution: None };
            at.node.routes_of(groups)[position as usize].propose_command(command)?.await.map(drop)
        });

        // The checks hold whether or not the part is applied.
        let _ = timeout(Duration::from_secs(2), proposed).await;
    }

    /// Overwrites the stored keys for good, so that every snapshot detects a second application.
    async fn overwrite_stored(&self, client: &Client<'_>) -> Check {
        let world = client.world;
        let stored: Vec<_> = client.read_keys(&self.keys).await?.into_keys().collect();
        if stored.is_empty() {
            return Ok(());
        }

        client.send_until_ok(batch(&stored, 2, Some(world.request_id()))).await?;
        for key in &stored {
            world.expect_final(key, Some("2".to_owned()));
        }
        Ok(())
    }

    async fn send(&self, client: &Client<'_>) -> Check {
        let Ok(response) = client.send(self.request()).await else { return Ok(()) };

        let found = client.read_keys(&self.keys).await?;
        if found.len() != KEYS || response.count as usize != KEYS {
            let request = self.request();
            return Err(format!("{request:?} was acknowledged unwritten: {response:?}, {found:?}"));
        }
        client.world.count("per-shard batch");
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct PerShardBatches {
    batches: RefCell<Vec<SentBatch>>,
}

impl PerShardBatches {
    async fn write(&self, client: &Client<'_>) -> Check {
        let world = client.world;
        let keys = keys(&format!("part/{}-", world.unique()), KEYS);
        let batch = SentBatch { keys, request_id: world.request_id(), sent: world.now() };
        if world.one_in(2) {
            batch.send_one_part(client).await;
        } else {
            batch.send(client).await?;
        }

        batch.overwrite_stored(client).await?;
        self.batches.borrow_mut().push(batch);
        Ok(())
    }

    async fn retry(&self, client: &Client<'_>) -> Check {
        let world = client.world;
        let batch = world.pick(self.batches.borrow().as_slice());
        if world.split.get().is_some_and(|it| it.ended.is_some() && batch.sent < it.started) {
            world.count("per-shard batch: retry after a switch");
        }
        batch.send(client).await
    }
}

impl Workload for PerShardBatches {
    fn profile(&self) -> Profile {
        Profile { clients: 2, think_ms: 600, required: &["per-shard batch"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        if client.number == 0 || self.batches.borrow().is_empty() {
            Box::pin(self.write(client))
        } else {
            Box::pin(self.retry(client))
        }
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            for batch in self.batches.take() {
                client.send_until_ok(batch.request()).await?;
                batch.send(client).await?;
            }
            client.world.check_finals(&client.read_all().await?)
        })
    }
}
