//! A key's version increases with each write, also if a resharding has moved the key to another shard
//! while it was deleted. Fencing tokens rely on that.

use std::cell::RefCell;
use std::collections::BTreeMap;

use kvstore_core::cluster::ShardLayout;
use kvstore_net::proto::v1::DeleteRequest;

use super::super::client::Client;
use super::requests::{keys, put};
use super::{Profile, Step, Workload};

pub(super) struct Versions {
    clients: u32,
    /// The version of each key's last acknowledged put. Only one client writes a key.
    acknowledged: RefCell<BTreeMap<String, u64>>,
}

impl Versions {
    pub(super) fn new(clients: u32) -> Self {
        Self { clients, acknowledged: RefCell::default() }
    }
}

impl Workload for Versions {
    fn profile(&self) -> Profile {
        Profile { clients: self.clients, think_ms: 300, required: &["version"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            // Half of the shards get none of these writes, so that the shards' versions diverge.
            let mut keys = keys(&format!("version/{}-", client.number), 100);
            keys.retain(|key| ShardLayout::ungrouped(2).slice_of(key.as_bytes()) == 1);

            let key = world.pick(&keys[..2]);
            let Ok(stored) = client.send(put(&key, world.unique())).await else { return Ok(()) };

            world.count("version");
            let earlier = self.acknowledged.borrow_mut().insert(key.clone(), stored.version);
            if let Some(earlier) = earlier.filter(|earlier| *earlier >= stored.version) {
                return Err(format!("{key} got version {} after it had {earlier}", stored.version));
            }

            if world.one_in(3) {
                // The check holds whether or not the key is deleted.
                let _ = client.send(DeleteRequest { key, ..Default::default() }).await;
            }
            Ok(())
        })
    }
}
