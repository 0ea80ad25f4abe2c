//! `Pipeline` and `Multiplex`: encoded unary calls that share messages, after TiKV's `BatchCommands`.
//! `Pipeline` has one request message, so that browsers can use it, and `Multiplex` a stream of them.
//!
//! This file decodes the calls for the [`Executor`] and encodes their results. Each call has its own
//! deadline, limits, trace and audit entry. `outbox` collects the results into messages.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use http::Extensions;
use kvstore_core::cluster::Capability;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::types::RequestLimits;
use kvstore_net::proto::v1::pipelined_result::Outcome;
use kvstore_net::proto::v1::session_request::Operation;
use kvstore_net::proto::v1::session_response::Result as Response;
use kvstore_net::proto::v1::{PipelineRequest, PipelineResponse, PipelinedCall, PipelinedResult};
use prost::Message;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status, Streaming};

use super::buffers::{RequestStream, ResponseStream, streaming};
use super::executor::{Completion, Executor, Mode, StreamClient, Submission, Tag};
use super::{Reply, STREAM_BUFFER_BYTES, outbox, to_status};
use crate::middleware::admission::{CallAdmission, ORDERED_HEADER};
use crate::middleware::trace::CallTracer;
use crate::{Api, elements};

/// The response header with which a node offers `Pipeline`.
pub(crate) const OFFER_HEADER: &str = "kvstore-pipeline";

/// The response header of `Multiplex` that allows sequenced request ids.
const SEQUENCES_HEADER: &str = "kvstore-sequences";

/// Maximum number of calls in a message.
const CALLS_MAX: usize = 256;

/// True if independent calls of `rpc` may share messages. Each such method has one key, and no list.
pub(super) const fn carries(rpc: Rpc) -> bool {
    matches!(rpc, Rpc::Get | Rpc::Put | Rpc::Delete | Rpc::Patch | Rpc::Touch)
}

/// Starts the calls of one message.
pub(super) async fn pipeline(
    api: &Api,
    request: Request<PipelineRequest>,
) -> Reply<ResponseStream<PipelineResponse>> {
    let (_, extensions, message) = request.into_parts();
    let mut client = StreamClient::of(&extensions);
    api.renew(&mut client.caller).and_then(|()| check_length(&message)).map_err(to_status)?;

    let admission = extensions.get::<CallAdmission>();
    let waited = admission.map_or(Duration::ZERO, |admission| admission.arrived.elapsed());
    let decoder = CallDecoder::new(api, &extensions, false, waited);
    let messages = stream::iter([Ok(message)]).boxed();
    Ok(run(api, client, Mode::Independent(admission.cloned()), decoder, messages))
}

/// Starts the calls of each message as it arrives.
pub(super) async fn multiplex(
    api: &Api,
    request: Request<Streaming<PipelineRequest>>,
) -> Reply<ResponseStream<PipelineResponse>> {
    api.check_serving().map_err(to_status)?;

    let extensions = request.extensions();
    let is_ordered = request.metadata().contains_key(ORDERED_HEADER);
    let mode =
        if is_ordered { Mode::Ordered } else { Mode::Independent(extensions.get().cloned()) };
    let client = StreamClient::of(extensions);
    let decoder = CallDecoder::new(api, extensions, is_ordered, Duration::ZERO);

    let mut response = run(api, client, mode, decoder, RequestStream::new(request).boxed());
    if api.has_capability(Capability::SequencedIds).is_ok_and(|has| has) {
        response.metadata_mut().insert(SEQUENCES_HEADER, MetadataValue::from_static("1"));
    }
    Ok(response)
}

fn run(
    api: &Api,
    client: StreamClient,
    mode: Mode,
    mut decoder: CallDecoder,
    messages: BoxStream<'static, Result<PipelineRequest, Status>>,
) -> tonic::Response<ResponseStream<PipelineResponse>> {
    // The metrics describe automatic pipelining, so they omit sessions.
    let measured = (!decoder.is_ordered).then(|| api.clone());
    let calls = messages.map(move |message| {
        let message = message?;
        check_length(&message).map_err(to_status)?;
        if let Some(api) = &measured {
            api.0.metrics.pipelined(message.calls.len());
        }
        Ok::<_, Status>(stream::iter(message.calls.into_iter().map(Ok::<_, Status>)))
    });
    let submissions = calls.try_flatten().map_ok(move |call| decoder.decode(call)).boxed();

    let account = client.memory.account().cloned();
    let executor = Executor::new(api.clone(), client, mode, submissions);
    let results = outbox::start(api, executor, account.as_ref());

    // Otherwise nginx would buffer a gRPC-Web response until its slowest call has completed.
    let mut response = streaming(results, STREAM_BUFFER_BYTES);
    response.metadata_mut().insert("x-accel-buffering", MetadataValue::from_static("no"));
    response
}

fn check_length(message: &PipelineRequest) -> Result<()> {
    match message.calls.len() {
        0 => Err(Error::new(Reason::InvalidRequest, "calls is empty").with("field", "calls")),
        1..=CALLS_MAX => Ok(()),
        calls => Err(Error::limit("calls of a pipeline", "calls", CALLS_MAX, calls, "entries")),
    }
}

/// Turns the calls of one RPC into operations.
struct CallDecoder {
    limits: RequestLimits,
    tracer: CallTracer,
    is_ordered: bool,
    /// The time that the upload took, which counts towards each call's timeout.
    waited: Duration,
    next_index: u32,
}

impl CallDecoder {
    fn new(api: &Api, extensions: &Extensions, is_ordered: bool, waited: Duration) -> Self {
        let tracer = extensions.get().cloned().unwrap_or_default();
        Self { limits: *api.limits(), tracer, is_ordered, waited, next_index: 0 }
    }

    fn decode(&mut self, call: PipelinedCall) -> Submission {
        let id = self.next_index.into();
        self.next_index = self.next_index.wrapping_add(1);

        let rpc = rpc_of(&call.method).filter(|rpc| self.is_ordered || carries(*rpc));
        let operation = match rpc {
            Some(rpc) => self.operation(rpc, &call.request).map(Some),
            None if self.is_ordered => {
                let message = "the method is not an operation of a session";
                Err(Error::new(Reason::InvalidRequest, message).with("field", "method"))
            }
            None => Ok(None),
        };

        let begin = |rpc: Rpc| self.tracer.begin(rpc.path(), &call.traceparent, &call.tracestate);
        let (trace, span) = rpc.map_or_default(begin);
        let timeout = Some(call.timeout_ms).filter(|it| *it > 0);
        Submission {
            tag: Tag { id, rpc, trace, span: span.map(Box::new) },
            operation,
            timeout: timeout.map(|it| Duration::from_millis(it.into())),
            waited: self.waited,
        }
    }

    /// Decodes a copy of `request`, so that a stored value does not keep the whole message alive.
    fn operation(&self, rpc: Rpc, request: &[u8]) -> Result<Operation> {
        let elements = match rpc {
            Rpc::RenewLeases => elements::in_packed(request),
            _ if carries(rpc) => 0,
            _ => elements::in_protobuf(request, false),
        };
        elements::check(elements, &self.limits)?;

        decode_operation(rpc, request).map_err(|cause| {
            let message = format!("the request of a pipelined call is malformed: {cause}");
            Error::new(Reason::InvalidRequest, message).with("field", "request")
        })
    }
}

impl From<Completion> for PipelinedResult {
    fn from(Completion { id, response }: Completion) -> Self {
        let index = u32::try_from(id).expect("the id is the index of a call");
        Self { index, outcome: Some(response.map_or(Outcome::Declined(true), encode_response)) }
    }
}

/// Expands to its second argument. The first selects the rows of the table that sessions offer.
macro_rules! offered {
    ($start:ident, $value:expr) => {
        $value
    };
}

macro_rules! define_codec {
    ($(service $module:ident::$service:ident {
        unary { $($rpc:ident $handler:ident $request:tt -> $response:ident $class:tt $($start:ident)?;)* }
        streaming $streaming:tt
    })*) => {
        /// Returns the RPC of a method that sessions offer.
        fn rpc_of(method: &str) -> Option<Rpc> {
            match method {
                $($($(stringify!($rpc) => offered!($start, Some(Rpc::$rpc)),)?)*)*
                _ => None,
            }
        }

        fn decode_operation(rpc: Rpc, request: &[u8]) -> Result<Operation, prost::DecodeError> {
            match rpc {
                $($($(Rpc::$rpc => offered!($start, Message::decode(request).map(Operation::$rpc)),)?)*)*
                other => unreachable!("a session does not offer {other:?}"),
            }
        }

        fn encode_response(response: Response) -> Outcome {
            let encoded = match response {
                $($($(Response::$rpc(message) => offered!($start, message.encode_to_vec()),)?)*)*
                Response::Status(status) => return Outcome::Status(status),
            };
            Outcome::Response(Bytes::from(encoded))
        }
    };
}

kvstore_core::operation_table!(define_codec);
