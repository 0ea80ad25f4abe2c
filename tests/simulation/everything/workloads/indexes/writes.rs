//! Random writes of every kind that must maintain an index.
//!
//! The **owned** keys have one writer, which retries each write until it is acknowledged, so their
//! contents are known between two writes. The **shared** keys also expire and are deleted by range,
//! and their writes may fail or be applied late.

use bytes::Bytes;
use kvstore_core::error::Result;
use kvstore_net::proto::v1::{
    BatchPutRequest, DeleteRangeRequest, DeleteRequest, GrantLeaseRequest, Operation,
    PatchOperation, PatchRequest, PutOperation, PutRequest, TouchRequest, TxnRequest, operation,
    patch_operation, patch_request, put_request,
};

use super::super::super::Check;
use super::super::super::client::Client;
use super::super::super::world::World;
use super::super::requests::{delete, keys, store, store_with, touch, txn};
use super::model::{random_document, random_value};

/// The prefix of the owned keys in one partition. Every index can serve it.
pub(super) const OWNED_PREFIX: &str = "index/a/own";

/// The only key that may have a raw value. It is never patched, because that request is invalid.
const RAW_KEY: &str = "index/b/raw";

pub(super) fn owned_keys() -> Vec<String> {
    [keys(OWNED_PREFIX, 4), keys("index/b/own", 2)].concat()
}

/// Returns the shared keys. The last has too few segments to belong to a partition.
pub(super) fn shared_keys() -> Vec<String> {
    [keys("index/a/any", 7), keys("index/b/any", 5), keys("index/loose", 1)].concat()
}

/// Returns a batch that stores a random document under each of `keys`.
pub(super) fn random_batch(world: &World, keys: &[String]) -> BatchPutRequest {
    let entries = keys.iter().map(|key| (key.clone(), random_document(world))).collect();
    BatchPutRequest { entries, request_id: Some(world.request_id()), ..Default::default() }
}

/// Returns up to four distinct keys.
fn some_of(world: &World, keys: &[String]) -> Vec<String> {
    let mut picked = Vec::from([(); 4].map(|()| world.pick(keys)));
    picked.sort();
    picked.dedup();
    picked
}

fn random_put(world: &World, key: String) -> PutRequest {
    let content = Some(put_request::Content::Value(random_document(world)));
    PutRequest { key, content, request_id: Some(world.request_id()), ..Default::default() }
}

/// Returns a merge patch that changes or removes one indexed field, or changes none of them.
fn random_merge(world: &World) -> String {
    let name = world.pick(&["n", "n", "kind", "tags", "other"]);
    format!(r#"{{"{name}":{}}}"#, random_value(world, &format!("/{name}")))
}

fn random_patch(world: &World, key: String) -> PatchRequest {
    let patch = Some(patch_request::Patch::Merge(random_merge(world)));
    let request_id = Some(world.request_id());
    PatchRequest { key, patch, create: true, request_id, ..Default::default() }
}

fn random_delete(world: &World, key: String) -> DeleteRequest {
    DeleteRequest { key, request_id: Some(world.request_id()), ..Default::default() }
}

/// Returns an operation that cannot fail, and sets no TTL.
fn random_operation(world: &World, key: &str) -> Operation {
    match world.random(0..6) {
        0 => delete(key),
        1 | 2 => {
            let patch = Some(patch_operation::Patch::Merge(random_merge(world)));
            let patch = PatchOperation { key: key.to_owned(), patch, create: true };
            Operation { kind: Some(operation::Kind::Patch(patch)) }
        }
        _ => store(key, random_document(world)),
    }
}

/// Changes some owned keys, and returns once the write is acknowledged.
pub(super) async fn write_owned(client: &Client<'_>) -> Check {
    let world = client.world;
    let keys = some_of(world, &owned_keys());
    let key = world.pick(&keys);

    match world.random(0..8) {
        0 => client.send_until_ok(random_put(world, key)).await.map(drop),
        1 => client.send_until_ok(random_patch(world, key)).await.map(drop),
        2 => client.send_until_ok(random_delete(world, key)).await.map(drop),
        3 => client.send_until_ok(random_batch(world, &keys)).await.map(drop),
        _ => {
            let request = txn(keys.iter().map(|key| random_operation(world, key)));
            let request_id = Some(world.request_id());
            client.send_until_ok(TxnRequest { request_id, ..request }).await.map(drop)
        }
    }
}

/// Moves several shared documents in the order with one transaction, which is usually cross-shard.
pub(super) async fn move_shared(client: &Client<'_>) -> Result<()> {
    let world = client.world;
    let keys = some_of(world, &shared_keys());
    let operations = keys.iter().map(|key| match world.random(0..12) {
        0 => touch(key, world.pick(&[None, Some(1)])),
        1 => {
            let options = PutOperation { ttl: Some(1), ..Default::default() };
            store_with(key, random_document(world), &options)
        }
        _ => random_operation(world, key),
    });
    client.send(txn(operations)).await.map(drop)
}

/// Sends one random write of shared keys.
pub(super) async fn write_shared(client: &Client<'_>) -> Result<()> {
    let world = client.world;
    let keys = some_of(world, &shared_keys());
    let key = world.pick(&keys);
    let ttl = world.pick(&[None, Some(1), Some(2)]);

    match world.random(0..12) {
        0 | 1 => client.send(PutRequest { ttl, ..random_put(world, key) }).await.map(drop),
        2 => client.send(PutRequest { keep_ttl: true, ..random_put(world, key) }).await.map(drop),
        3 | 4 => client.send(BatchPutRequest { ttl, ..random_batch(world, &keys) }).await.map(drop),
        5 => client.send(random_patch(world, key)).await.map(drop),
        6 | 7 => client.send(TouchRequest { key, ttl, ..Default::default() }).await.map(drop),
        8 => client.send(random_delete(world, key)).await.map(drop),
        9 => {
            let (start, end) = world.pick(&[("a/any2", "a/any5"), ("b/any3", "b/any9")]);
            let request = DeleteRangeRequest {
                start_key: format!("index/{start}"),
                end_key: format!("index/{end}"),
                ..Default::default()
            };
            client.send(request).await.map(drop)
        }
        10 => {
            let lease = client.send(GrantLeaseRequest { ttl: 1, request_id: None }).await?.id;
            let put = PutRequest { lease: Some(lease), ..random_put(world, key) };
            client.send(put).await.map(drop)
        }
        _ => {
            let mut put = random_put(world, RAW_KEY.to_owned());
            if world.one_in(2) {
                put.content = Some(put_request::Content::Raw(Bytes::new()));
            }
            client.send(put).await.map(drop)
        }
    }
}
