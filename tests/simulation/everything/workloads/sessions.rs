//! A session's operations on one key take effect in the order in which they were sent.
//!
//! Each step pipelines puts, deletes, batches and gets on two new keys, while another node locks those
//! keys. The responses are then replayed in the order of the requests against a model of each key.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join;
use futures::{StreamExt as _, stream};
use kvstore_api::grpc::buffers::RequestStream;
use kvstore_api::grpc::session::{Session, StreamClient};
use kvstore_net::proto::codec::PublicCodec;
use kvstore_net::proto::v1::session_request::Operation;
use kvstore_net::proto::v1::session_response::Result as Response;
use kvstore_net::proto::v1::{
    Consistency, DeleteRequest, GetRequest, PutRequest, SessionRequest, SessionResponse,
    get_response,
};
use tokio::time::sleep;
use tonic::codec::{Codec as _, EncodeBody};
use tonic::{Code, Request, Streaming};

use super::super::Check;
use super::super::client::Client;
use super::super::world::World;
use super::requests::{batch, keys, put};
use super::{Profile, Step, Workload};

/// The operations of a step. Each write stores its operation's id.
const OPERATIONS: u64 = 16;

pub(super) struct Sessions {
    pub(super) clients: u32,
}

/// The values that a key may have. `None` means that it is absent.
#[derive(Debug, Default)]
struct KeyModel {
    acknowledged: Option<String>,
    /// The version of the last acknowledged put.
    version: u64,
    /// The writes with an unknown outcome, which may take effect at any later time.
    in_doubt: Vec<Option<String>>,
}

impl KeyModel {
    fn write(&mut self, value: Option<String>, response: Option<&Response>) -> Check {
        let is_unknown = |code| matches!(Code::from(code), Code::DeadlineExceeded | Code::Internal);
        match response {
            Some(Response::Status(status)) if !is_unknown(status.code) => {}
            Some(Response::Status(_)) | None => self.in_doubt.push(value),
            Some(Response::Put(put)) if put.version <= self.version => {
                return Err(format!("it got version {} after {self:?}", put.version));
            }
            Some(Response::Put(put)) => {
                self.version = put.version;
                self.acknowledged = value;
            }
            Some(_) => self.acknowledged = value,
        }
        Ok(())
    }

    fn read(&self, response: Option<&Response>) -> Check {
        let found = match response {
            Some(Response::Get(found)) => match &found.content {
                Some(get_response::Content::Value(text)) => Some(text.clone()),
                other => return Err(format!("it found {other:?}")),
            },
            Some(Response::Status(status)) if Code::from(status.code) == Code::NotFound => None,
            _ => return Ok(()),
        };

        if found == self.acknowledged || self.in_doubt.contains(&found) {
            return Ok(());
        }
        Err(format!("it found {found:?} after {self:?}"))
    }
}

fn random_operation(world: &World, keys: &[String], id: u64) -> Operation {
    let key = world.pick(keys);
    let request_id = world.one_in(2).then(|| world.request_id());

    match world.random(0..20) {
        0 => Operation::BatchPut(batch(keys, id, request_id)),
        1 | 2 => Operation::Get(GetRequest { key, ..GetRequest::default() }),
        3 | 4 => Operation::Delete(DeleteRequest { key, request_id, ..DeleteRequest::default() }),
        _ => Operation::Put(PutRequest { request_id, ..put(&key, id) }),
    }
}

/// Sends `operations` through one session without waiting for responses, and returns the responses by id.
pub(in super::super) async fn pipeline(
    client: &Client<'_>,
    operations: &[Operation],
) -> BTreeMap<u64, Response> {
    let interval = Duration::from_millis(client.world.random(0..6));
    let numbered: Vec<_> = (0..).zip(operations.iter().cloned()).collect();
    let requests = stream::iter(numbered).then(move |(id, operation)| async move {
        sleep(interval).await;
        Ok(SessionRequest { id, operation: Some(operation) })
    });

    let mut codec = PublicCodec::<SessionRequest, SessionRequest>::default();
    let body = EncodeBody::new_client(codec.encoder(), requests, None, None);
    let decoder = Streaming::new_request(codec.decoder(), body, None, None);
    let requests = RequestStream::new(Request::new(decoder));

    let mut responses = BTreeMap::new();
    let streamed = client.call(async |at, call| {
        let client = StreamClient { caller: call.caller, memory: call.memory, audited: None };
        let mut session = Session::new(at.api.clone(), client, requests);
        while let Some(Ok(SessionResponse { id, result })) = session.next().await {
            responses.insert(id, result.expect("every response has a result"));
        }
        Ok(())
    });
    // If the stream breaks, the operations without a response have an unknown outcome.
    let _ = Box::pin(streamed).await;
    responses
}

/// Applies the operations on `key` to a model, in the order in which they were sent.
fn replay(
    key: &str,
    operations: &[Operation],
    responses: &BTreeMap<u64, Response>,
) -> Check<KeyModel> {
    let mut model = KeyModel::default();
    for (id, operation) in (0_u64..).zip(operations) {
        let response = responses.get(&id);
        let checked = match operation {
            Operation::Get(get) if get.key == key => model.read(response),
            Operation::Delete(delete) if delete.key == key => model.write(None, response),
            Operation::Put(put) if put.key == key => model.write(Some(id.to_string()), response),
            Operation::BatchPut(_) => model.write(Some(id.to_string()), response),
            _ => Ok(()),
        };
        checked.map_err(|why| format!("a session reordered operation {id} on {key}: {why}"))?;
    }
    Ok(model)
}

impl Workload for Sessions {
    fn profile(&self) -> Profile {
        Profile { clients: self.clients, think_ms: 1_000, required: &["session"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let keys = keys(&format!("session/{}-", world.unique()), 2);
            let operations: Vec<_> =
                (0..OPERATIONS).map(|id| random_operation(world, &keys, id)).collect();

            let lock_keys = async {
                world.sleep_ms(0..40).await;
                // Only the locks of this read matter.
                let _ = client.get_many(&keys, Consistency::Snapshot).await;
            };
            let (responses, ()) = join(pipeline(client, &operations), lock_keys).await;

            for key in &keys {
                let model = replay(key, &operations, &responses)?;
                if model.version > 0 {
                    world.count("session");
                }
                if model.in_doubt.is_empty() {
                    world.expect_final(key, model.acknowledged);
                }
            }
            Ok(())
        })
    }
}
