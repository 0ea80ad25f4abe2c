//! The operations that are atomic within one shard: a `per_shard` batch, the removal of a lease's keys,
//! and a BatchGet without SNAPSHOT, which observes the other two.

use std::cell::Cell;

use futures::future::try_join;
use kvstore_core::cluster::ShardLayout;
use kvstore_net::proto::v1::{
    BatchPutRequest, Consistency, GrantLeaseRequest, PutOperation, RevokeLeaseRequest, TxnRequest,
};

use super::super::Check;
use super::super::client::Client;
use super::requests::{batch, store_with, txn};
use super::{Profile, Step, Workload};

/// The prefix of the keys. Their leases outlast a run, so they stay in a restored cluster.
pub(super) const PREFIX: &str = "shard/";

pub(super) struct OneShard;

/// Returns new keys that share a shard in every layout of a run: they form one key group, and hash to
/// the start of the hash space.
fn colocated_keys(client: &Client<'_>) -> Vec<String> {
    let group = client.world.unique();
    let keys = (0..u32::MAX).map(|number| format!("{PREFIX}{group}/{number}"));
    keys.filter(|key| ShardLayout::ungrouped(16).slice_of(key.as_bytes()) == 0).take(3).collect()
}

/// Stores, overwrites and removes all keys, each with one request.
async fn write(client: &Client<'_>, keys: &[String]) -> Check {
    let request_id = || Some(client.world.request_id());
    let stored = BatchPutRequest { per_shard: true, ..batch(keys, 1, request_id()) };
    client.send_until_ok(stored).await?;

    let id =
        client.send_until_ok(GrantLeaseRequest { ttl: 600, request_id: request_id() }).await?.id;
    let options = PutOperation { lease: Some(id), ..PutOperation::default() };
    let attach = txn(keys.iter().map(|key| store_with(key, 2, &options)));
    client.send_until_ok(TxnRequest { request_id: request_id(), ..attach }).await?;

    client.send_until_ok(RevokeLeaseRequest { id }).await.map(drop)
}

/// Checks that all keys have the same value, or are all absent.
async fn read(client: &Client<'_>, keys: &[String]) -> Check {
    let Ok(found) = client.get_many(keys, Consistency::Linearizable).await else {
        client.world.sleep_ms(1..200).await;
        return Ok(());
    };

    let value = |key: &String| found.get(key).map(|entry| &entry.value);
    if keys.iter().any(|key| value(key) != value(&keys[0])) {
        return Err(format!("a change within one shard is torn: {keys:?} are {found:?}"));
    }
    client.world.count("one shard: read");
    Ok(())
}

impl Workload for OneShard {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 2_000, required: &["one shard: read"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let keys = colocated_keys(client);
            let is_done = Cell::new(false);

            let writer = async { write(client, &keys).await.map(|()| is_done.set(true)) };
            let reader = async {
                while !is_done.get() {
                    read(client, &keys).await?;
                    client.world.sleep_ms(1..30).await;
                }
                Ok(())
            };
            try_join(writer, reader).await.map(drop)
        })
    }
}
