//! Touch, `keep_ttl` and Add with a TTL, compared with a model of the keys' TTLs.
//!
//! The TTLs are much longer than a run, and so far apart that a read shows which TTL is in force.
//! At the end, a Touch makes the keys expire, and the `watch` workload must receive those events.

use std::cell::RefCell;
use std::collections::BTreeMap;

use kvstore_core::error::Reason;
use kvstore_net::proto::v1::{
    AddOperation, BatchGetRequest, PutOperation, TouchRequest, TxnRequest,
};

use super::super::Check;
use super::super::client::Client;
use super::requests::{add_with, delete, keys, store_with, touch, txn};
use super::{Profile, Step, Workload};

const PREFIX: &str = "touch/";
const KEYS: usize = 2;

/// Every TTL is a multiple of this many seconds.
const TTL_STEP: u32 = 10_000;

/// The expected state of a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct KeyState {
    ttl: Option<u32>,
    /// `None` between a write and the next read.
    version: Option<u64>,
}

#[derive(Default)]
pub(super) struct TtlUpdates {
    model: RefCell<BTreeMap<String, KeyState>>,
}

impl TtlUpdates {
    /// Applies one random operation to each key, and compares the keys with the model.
    async fn update(&self, client: &Client<'_>) -> Check {
        let (world, mut model, keys) = (client.world, self.model.take(), keys(PREFIX, KEYS));
        let operations = keys.iter().map(|key| {
            let ttl = Some(world.random(0..4) * TTL_STEP).filter(|ttl| *ttl > 0);
            match (world.random(0..6), model.get_mut(key)) {
                (0..3, Some(state)) => {
                    world.count("touch");
                    state.ttl = ttl;
                    touch(key, ttl)
                }
                (3, Some(_)) => {
                    model.remove(key);
                    delete(key)
                }
                (4, state) => {
                    let keep_ttl = state.is_some();
                    model.entry(key.clone()).or_default().version = None;
                    store_with(key, 0, &PutOperation { keep_ttl, ..PutOperation::default() })
                }
                _ => {
                    model.entry(key.clone()).or_insert(KeyState { ttl, version: None }).version =
                        None;
                    add_with(key, 1, AddOperation { ttl, ..AddOperation::default() })
                }
            }
        });
        let request = TxnRequest { request_id: Some(world.request_id()), ..txn(operations) };
        client.send_until_ok(request.clone()).await?;
        let mut found = BTreeMap::new();
        for item in
            client.send_until_ok(BatchGetRequest { keys, ..Default::default() }).await?.items
        {
            if let Some(state) = model.get_mut(&item.key) {
                state.version.get_or_insert(item.version);
            }
            let ttl = item.ttl.map(|ttl| (ttl + TTL_STEP / 2) / TTL_STEP * TTL_STEP);
            found.insert(item.key, KeyState { ttl, version: Some(item.version) });
        }
        if found != model {
            return Err(format!("found {found:?} instead of {model:?} after {request:?}"));
        }
        self.model.replace(model);
        Ok(())
    }
}

impl Workload for TtlUpdates {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 1_500, required: &["touch"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(self.update(client))
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            for (key, state) in self.model.take() {
                let request =
                    TouchRequest { key, ttl: Some(1), if_version: state.version, request_id: None };
                // An attempt with an unknown outcome may have made the key expire already.
                client
                    .send_until_ok_or(request, &[Reason::KeyNotFound, Reason::VersionMismatch])
                    .await?;
            }
            let read = async || client.read_keys(&keys(PREFIX, KEYS)).await;
            client.until_empty("touched keys never expire", read).await
        })
    }
}
