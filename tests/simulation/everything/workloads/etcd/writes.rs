//! Puts, compare-and-swap transactions, range deletes and native writes, all on the same keys.
//! `journal` checks the responses after the run.

use std::rc::Rc;

use bytes::Bytes;
use kvstore_net::proto::etcd::etcdserverpb::compare::{CompareTarget, TargetUnion};
use kvstore_net::proto::etcd::etcdserverpb::request_op::Request;
use kvstore_net::proto::etcd::etcdserverpb::response_op::Response;
use kvstore_net::proto::etcd::etcdserverpb::{Compare, PutRequest, PutResponse, TxnRequest};
use kvstore_net::proto::v1;

use super::super::super::client::is_unknown;
use super::journal::Operation;
use super::requests::{KEYS, delete, only, operations, put, random_key, random_span, range, txn};
use super::{Client, Profile, Shared, Step, Workload};

/// A key that precedes all others and is rarely written, so that it outlives its change in the log.
const COLD_KEY: &[u8] = b"A";

pub(super) struct Writes(pub(super) Rc<Shared>);

impl Workload for Writes {
    fn profile(&self) -> Profile {
        let required =
            &["etcd: put", "etcd: swap", "etcd: failed swap", "etcd: delete", "etcd: native put"];
        Profile { clients: 3, think_ms: 200, required }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let is_early = self.0.history.seen.get() < 5;
            let (event, request) = match world.random(0..9) {
                _ if is_early || world.one_in(100) => {
                    ("etcd: put", txn([put(world, COLD_KEY.into(), 0)]))
                }
                0..3 => ("etcd: put", txn([put(world, random_key(world), 0)])),
                3..6 => ("etcd: swap", self.swap(client)),
                6 => ("etcd: delete", txn([delete(random_span(world), world.one_in(2))])),
                _ => {
                    self.put_natively(client).await;
                    return Ok(());
                }
            };

            if let Ok((_, response)) = self.0.send(client, request).await {
                world.count(if response.succeeded { event } else { "etcd: failed swap" });
            }
            Ok(())
        })
    }
}

impl Writes {
    /// Returns a compare-and-swap that also changes two other keys, and then reads its own writes.
    fn swap(&self, client: &Client<'_>) -> TxnRequest {
        let world = client.world;
        let first = world.random(0..KEYS.len());
        let [key, written, deleted] =
            [0, 2, 3].map(|it| Bytes::from_static(KEYS[(first + it) % KEYS.len()]));

        // An older state makes some comparisons fail.
        let states = self.0.history.states.borrow();
        let state = &states[states.len().saturating_sub(world.pick(&[1, 1, 6]))];
        let expected = state.get(&key).map_or(0, |record| record.mod_revision);
        let compare = Compare {
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(expected)),
            ..Compare::default()
        };

        let read = Request::RequestRange(range(random_span(world)));
        let success = [
            put(world, key, 0),
            put(world, written, 0),
            delete((deleted, Bytes::new()), true),
            read.clone(),
        ];
        TxnRequest {
            compare: vec![compare],
            success: operations(success),
            failure: operations([read]),
        }
    }

    /// The version of a native write is its revision, and a retry must not create another revision.
    async fn put_natively(&self, client: &Client<'_>) {
        let world = client.world;
        let key = random_key(world);
        let value = world.unique();
        let floor = self.0.history.seen.get();

        let native_key: String = key.iter().copied().map(char::from).collect();
        let request = v1::PutRequest {
            request_id: Some(world.request_id()),
            ..super::super::requests::put(&native_key, value)
        };
        let outcome = match client.send_with_retries(request, 3).await {
            Ok(response) => {
                world.count("etcd: native put");
                Some((
                    response.version.cast_signed(),
                    only(Response::ResponsePut(PutResponse::default())),
                ))
            }
            Err(error) if is_unknown(&error) => None,
            Err(_) => return,
        };

        let equivalent =
            PutRequest { key, value: value.to_string().into(), ..PutRequest::default() };
        self.0.record(Operation { txn: txn([Request::RequestPut(equivalent)]), floor, outcome });
    }
}
