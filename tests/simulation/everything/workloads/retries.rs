//! Request ids: a retry returns the first result and writes nothing.
//!
//! A client writes new keys with a request id, and then overwrites them for good. The first write
//! is retried much later: at other nodes, at nodes that have just restarted, after the split and
//! after a restore. A retry that is applied again destroys the final values, which every snapshot
//! checks.
//!
//! A client also takes jobs, with a transaction that gets and deletes them. Every response to that
//! transaction must have the jobs.

use std::cell::RefCell;

use futures::future::LocalBoxFuture;
use kvstore_api::Api;
use kvstore_api::call::Call;
use kvstore_core::error::Result;
use kvstore_net::proto::v1::session_response::Result as Response;
use kvstore_net::proto::v1::{
    BatchPutRequest, Consistency, DeleteRequest, PutRequest, TxnRequest, operation_result,
};

use super::super::Check;
use super::super::client::{Client, Request};
use super::super::world::{Moment, Snapshot};
use super::requests::{add, batch, delete, get, keys, put, txn};
use super::{Profile, Step, Workload};

/// Clients whose index is at least this value send their retries only to nodes that have just
/// started.
const RESTART_CLIENTS_FROM: u32 = 2;

/// A write of any kind.
#[derive(Debug, Clone)]
enum Write {
    Put(PutRequest),
    Delete(DeleteRequest),
    Batch(BatchPutRequest),
    Txn(TxnRequest),
}

impl Request for Write {
    type Response = Response;

    fn send(self, api: &Api, call: Call) -> LocalBoxFuture<'_, Result<Response>> {
        Box::pin(async move {
            match self {
                Self::Put(request) => request.send(api, call).await.map(Response::Put),
                Self::Delete(request) => request.send(api, call).await.map(Response::Delete),
                Self::Batch(request) => request.send(api, call).await.map(Response::BatchPut),
                Self::Txn(request) => request.send(api, call).await.map(Response::Txn),
            }
        })
    }
}

/// An acknowledged write whose keys have been overwritten.
#[derive(Clone)]
struct Completed {
    write: Write,
    response: Response,
    overwritten: Moment,
}

impl Completed {
    fn check(&self, response: &Response) -> Check {
        let Self { write, response: first, .. } = self;
        if response == first {
            return Ok(());
        }
        Err(format!("{write:?} returned {first:?}, and its retry {response:?}"))
    }
}

#[derive(Default)]
pub(super) struct Retries {
    completed: RefCell<Vec<Completed>>,
}

impl Retries {
    async fn write(&self, client: &Client<'_>) -> Check {
        let world = client.world;
        let keys = keys(&format!("retry/{}/", world.unique()), 3);
        let request_id = Some(world.request_id());
        // Pick a random kind of write. `ones` is the number of keys that the write sets to 1.
        let (write, ones) = match world.random(0..7) {
            0 => (Write::Put(PutRequest { request_id, ..put(&keys[0], 1) }), 1),
            1 => {
                let key = keys[0].clone();
                (
                    Write::Delete(DeleteRequest {
                        key,
                        if_version: None,
                        request_id,
                        comment: None,
                    }),
                    0,
                )
            }
            2 | 3 => {
                let adds = txn(keys.iter().map(|key| add(key, 1)));
                (Write::Txn(TxnRequest { request_id, ..adds }), keys.len())
            }
            _ => (Write::Batch(batch(&keys, 1, request_id)), keys.len()),
        };
        let response = client.send_until_ok(write.clone()).await?;
        let read = async || client.get_many(&keys, Consistency::Linearizable).await;
        let found = client.until_ok(&keys, read).await?;
        if found.len() != ones || found.values().any(|entry| entry.number() != 1) {
            return Err(format!("{write:?} was not applied exactly once: {found:?}"));
        }
        let value = world.unique();
        client.send_until_ok(batch(&keys, value, Some(world.request_id()))).await?;
        for key in &keys {
            world.expect_final(key, Some(value.to_string()));
        }
        self.completed.borrow_mut().push(Completed { write, response, overwritten: world.now() });
        Ok(())
    }

    /// Takes one or several jobs, and repeats the request as if its response were lost.
    async fn take_jobs(client: &Client<'_>) -> Check {
        let world = client.world;
        let jobs = keys(&format!("job/{}/", world.unique()), world.random(1..4));
        client.send_until_ok(batch(&jobs, 1, Some(world.request_id()))).await?;

        let operations = jobs.iter().flat_map(|job| [get(job), delete(job)]);
        let request = TxnRequest { request_id: Some(world.request_id()), ..txn(operations) };
        let mut first = None;
        for _ in 0..3 {
            // Cluster version 7 keeps no documents, so its retries fail.
            let Ok(response) = client.send(request.clone()).await else { continue };
            let has_jobs = response.results.iter().step_by(2).all(|result| {
                matches!(&result.kind, Some(operation_result::Kind::Get(it)) if it.item.is_some())
            });
            if first.is_some() {
                world.count("retry: took jobs again");
            }
            if !has_jobs || *first.get_or_insert_with(|| response.clone()) != response {
                return Err(format!("a job is lost: {request:?} returned {response:?}"));
            }
        }
        Ok(())
    }

    /// Retries a random earlier write once, and counts `event` if it gets a response.
    async fn retry(&self, client: &Client<'_>, event: &'static str) -> Check {
        let world = client.world;
        if self.completed.borrow().is_empty() {
            return Ok(());
        }
        let earlier = world.pick(self.completed.borrow().as_slice());
        let Ok(response) = client.send(earlier.write.clone()).await else { return Ok(()) };
        world.count(event);
        let split = world.split.get();
        if split.is_some_and(|split| split.ended.is_some() && earlier.overwritten < split.started) {
            world.count("retry: across the split");
        }
        earlier.check(&response)
    }
}

impl Workload for Retries {
    fn profile(&self) -> Profile {
        Profile { clients: 5, think_ms: 800, required: &["retry: later"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            if client.number >= RESTART_CLIENTS_FROM {
                if client.await_restart().await {
                    self.retry(client, "retry: at a restarted node").await?;
                }
                Ok(())
            } else if client.world.one_in(3) {
                self.write(client).await?;
                Self::take_jobs(client).await
            } else {
                self.retry(client, "retry: later").await
            }
        })
    }

    /// After a merge, every retry must still get its first result, although it has fewer shards.
    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            if client.world.split.get().is_none_or(|split| split.sources.layout.shards == 1) {
                return Ok(());
            }

            let completed = self.completed.borrow().clone();
            for earlier in completed {
                earlier.check(&client.send_until_ok(earlier.write.clone()).await?)?;
                client.world.count("retry: after the last merge");
            }
            client.world.check_finals(&client.read_all().await?)
        })
    }

    fn check_restored<'a>(&'a self, client: &'a Client<'_>, backup: &'a Snapshot) -> Step<'a> {
        Box::pin(async move {
            let mut completed = self.completed.borrow().clone();
            completed.retain(|earlier| earlier.overwritten < backup.started);
            for earlier in completed.iter().step_by(3) {
                earlier.check(&client.send_until_ok(earlier.write.clone()).await?)?;
                client.world.count("retry: after a restore");
            }
            Ok(())
        })
    }
}
