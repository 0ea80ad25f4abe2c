//! Patches and field conditions. A retried patch is applied exactly once, the patches of a Txn are
//! atomic across shards, and all other bytes of a document are preserved.

use std::cell::Cell;

use kvstore_net::proto::v1::condition::Test;
use kvstore_net::proto::v1::{AddOperation, PatchRequest, TxnRequest, patch_request};

use super::super::Check;
use super::super::client::Client;
use super::super::world::{Snapshot, World};
use super::requests::{add_with, condition, keys, less_than, merge, store, txn};
use super::{Profile, Step, Workload};

const PREFIX: &str = "patch/";
const DOCUMENTS: usize = 3;

/// The expected contents of the documents.
#[derive(Clone, Copy, Default)]
struct Model {
    /// The last two numbers that were appended to each document.
    logs: [[u64; 2]; DOCUMENTS],
    /// A counter that is equal in all documents.
    count: u64,
}

impl Model {
    fn texts(self) -> [String; DOCUMENTS] {
        self.logs.map(|[older, newer]| {
            format!(r#"{{"z": 1.00000000000000000001,"log":[{older},{newer}],"n":{}}}"#, self.count)
        })
    }
}

#[derive(Default)]
pub(super) struct Patches {
    /// `None` until the documents exist.
    model: Cell<Option<Model>>,
}

/// Shifts a new number into one document's log, which is not idempotent.
async fn append(client: &Client<'_>, keys: &[String], model: &mut Model) -> Check {
    let world = client.world;
    let (index, number) = (world.random(0..DOCUMENTS), world.unique());
    let patch = format!(
        r#"[{{"op":"remove","path":"/log/0"}},{{"op":"add","path":"/log/-","value":{number}}}]"#
    );
    let request = PatchRequest {
        key: keys[index].clone(),
        patch: Some(patch_request::Patch::JsonPatch(patch)),
        request_id: Some(world.request_id()),
        ..PatchRequest::default()
    };
    let first = client.send_until_ok(request.clone()).await?;
    let second = client.send_until_ok(request.clone()).await?;
    if first != second {
        return Err(format!("{request:?} returned {first:?}, and its retry {second:?}"));
    }
    model.logs[index] = [model.logs[index][1], number];
    Ok(())
}

/// Increments the counters under a field condition that sometimes fails.
async fn increment(client: &Client<'_>, keys: &[String], model: &mut Model) -> Check {
    let (world, holds) = (client.world, !client.world.one_in(4));
    let count = model.count + u64::from(holds);
    let options = AddOperation { pointer: Some("/n".to_owned()), ..AddOperation::default() };
    let merges = keys[1..].iter().map(|key| merge(key, format!(r#"{{"n":{count}}}"#)));
    let request = TxnRequest {
        conditions: vec![condition(&world.pick(keys), Test::Field(less_than("/n", count)))],
        request_id: Some(world.request_id()),
        ..txn(merges.chain([add_with(&keys[0], 1, options)]))
    };
    let response = client.send_until_ok(request.clone()).await?;
    if response.succeeded != holds {
        return Err(format!("at count {}, {request:?} returned {response:?}", model.count));
    }
    model.count = count;
    Ok(())
}

impl Workload for Patches {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 1_500, required: &["patch"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let (world, keys) = (client.world, keys(PREFIX, DOCUMENTS));
            let mut model = self.model.get().unwrap_or_default();
            if self.model.get().is_none() {
                let puts = txn(keys.iter().zip(model.texts()).map(|(key, text)| store(key, text)));
                client
                    .send_until_ok(TxnRequest { request_id: Some(world.request_id()), ..puts })
                    .await?;
            }
            if world.one_in(2) {
                append(client, &keys, &mut model).await?;
            } else {
                increment(client, &keys, &mut model).await?;
            }
            world.count("patch");
            self.model.set(Some(model));
            let (found, expected) = (client.read_keys(&keys).await?, model.texts());
            if found.values().map(|entry| &entry.value).ne(&expected) {
                return Err(format!("the patched documents are {found:?}, not {expected:?}"));
            }
            Ok(())
        })
    }

    fn check_snapshot(&self, _: &World, snapshot: &Snapshot) -> Check {
        let counts: Vec<_> = snapshot.under(PREFIX).map(|it| it.value.rsplit(':').next()).collect();
        if counts.iter().any(|count| *count != counts[0]) {
            return Err(format!("a Txn with patches is torn: the counters are {counts:?}"));
        }
        Ok(())
    }
}
