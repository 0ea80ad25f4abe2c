//! Each call of a `Pipeline` or a `Multiplex` stream has its own outcome, and takes effect at most once.
//!
//! A step sends the same puts twice with the same request ids, while another node locks their
//! keys. Each key is created by a conditional put, so a second application would show as a mismatch.

use futures::future::join;
use futures::{StreamExt as _, stream};
use kvstore_net::proto::codec::PublicCodec;
use kvstore_net::proto::v1::pipeline_service_server::PipelineService;
use kvstore_net::proto::v1::pipelined_result::Outcome;
use kvstore_net::proto::v1::{
    Consistency, GetRequest, GetResponse, PipelineRequest, PipelinedCall, PutRequest, PutResponse,
};
use prost::Message as _;
use tonic::codec::{Codec as _, EncodeBody};
use tonic::{Code, Request, Streaming};

use super::super::client::Client;
use super::requests::{keys, put};
use super::{Profile, Step, Workload};

const KEYS: usize = 4;

pub(super) struct Pipelines;

/// Runs one call for each of `requests`. A call has no outcome if its node has crashed.
async fn run(client: &Client<'_>, method: &str, requests: &[Vec<u8>]) -> Vec<Option<Outcome>> {
    let mut request = PipelineRequest::default();
    for encoded in requests {
        let mut call = PipelinedCall::default();
        method.clone_into(&mut call.method);
        call.request = encoded.clone().into();
        call.timeout_ms = client.world.random(50..2_000);
        request.calls.push(call);
    }

    let mut outcomes = vec![None; requests.len()];
    let is_streamed = client.world.one_in(2);
    let streamed = client.call(async |at, call| {
        let response = if is_streamed {
            let mut request = Request::new(one_call_per_message(request));
            request.extensions_mut().insert(call.memory);
            at.api.multiplex(request).await
        } else {
            let mut request = Request::new(request);
            request.extensions_mut().insert(call.memory);
            at.api.pipeline(request).await
        };
        let Ok(response) = response else { return Ok(()) };

        let mut messages = response.into_inner();
        while let Some(Ok(message)) = messages.next().await {
            for result in message.results {
                outcomes[result.index as usize] = result.outcome;
            }
        }
        Ok(())
    });
    let _ = Box::pin(streamed).await;
    outcomes
}

fn one_call_per_message(request: PipelineRequest) -> Streaming<PipelineRequest> {
    let messages = request.calls.into_iter().map(|call| Ok(PipelineRequest { calls: vec![call] }));
    let mut codec = PublicCodec::<PipelineRequest, PipelineRequest>::default();
    let body = EncodeBody::new_client(codec.encoder(), stream::iter(messages), None, None);
    Streaming::new_request(codec.decoder(), body, None, None)
}

/// Returns the version that a put has acknowledged, if any.
fn stored_version(outcome: Option<&Outcome>) -> Result<Option<u64>, String> {
    match outcome {
        Some(Outcome::Response(encoded)) => {
            Ok(Some(PutResponse::decode(&encoded[..]).expect("a response").version))
        }
        Some(Outcome::Status(status)) if Code::from(status.code) != Code::Aborted => Ok(None),
        None => Ok(None),
        Some(other) => Err(format!("a repeated pipelined put ended with {other:?}")),
    }
}

impl Workload for Pipelines {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 2_000, required: &["pipelined call"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let keys = keys(&format!("pipeline/{}-", world.unique()), KEYS);
            let create = |key: &String| {
                let request_id = Some(world.request_id());
                PutRequest { request_id, if_version: Some(0), ..put(key, 1) }.encode_to_vec()
            };
            let read = |key: &String| GetRequest { key: key.clone(), ..GetRequest::default() };
            let puts: Vec<_> = keys.iter().map(create).collect();
            let gets: Vec<_> = keys.iter().map(|key| read(key).encode_to_vec()).collect();

            // Only the locks of the snapshot read matter.
            let lock_keys = client.get_many(&keys, Consistency::Snapshot);
            let (first, _) = join(run(client, "Put", &puts), lock_keys).await;
            let second = run(client, "Put", &puts).await;
            let found = run(client, "Get", &gets).await;

            for (index, key) in keys.iter().enumerate() {
                let first = stored_version(first[index].as_ref())?;
                let second = stored_version(second[index].as_ref())?;
                let Some(version) = first.or(second) else { continue };

                let is_found = match &found[index] {
                    Some(Outcome::Response(encoded)) => {
                        let response = GetResponse::decode(&encoded[..]).expect("a response");
                        response.key == *key && response.version == version
                    }
                    Some(Outcome::Status(status)) => Code::from(status.code) != Code::NotFound,
                    other => other.is_none(),
                };
                if !is_found || second.is_some_and(|it| it != version) {
                    let found = &found[index];
                    return Err(format!("{key} got {first:?} and {second:?}, and has {found:?}"));
                }
                world.count("pipelined call");
                world.expect_final(key, Some("1".to_owned()));
            }
            Ok(())
        })
    }
}
