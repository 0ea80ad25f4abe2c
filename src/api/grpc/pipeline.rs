//! `Pipeline`: unary calls that share one request, after TiKV's `BatchCommands`.
//!
//! Unlike TiKV's, the RPC is not a long-lived stream. Credentials, ring epochs, draining and load
//! balancing therefore work as for any unary call, and browsers can use it.
//!
//! Each call runs its unary handler with its own deadline, limits, trace and audit entry. Results are
//! streamed in completion order, so a slow call delays no other call.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt as _, Stream, StreamExt as _};
use kvstore_core::access::{CallPermit, Caller};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_db::budget::Charge;
use kvstore_db::tasks;
use kvstore_net::proto::v1::pipelined_result::Outcome;
use kvstore_net::proto::v1::{PipelineRequest, PipelineResponse, PipelinedCall, PipelinedResult};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use prost::Message;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tonic::Request;
use tonic::metadata::MetadataValue;

use super::buffers::{ResponseStream, streaming};
use super::{Reply, STREAM_BUFFER_BYTES, to_status};
use crate::call::Call;
use crate::memory::{CALL_BYTES, COVERED_BYTES, CallMemory};
use crate::middleware::admission::CallAdmission;
use crate::middleware::audit::AuditedCall;
use crate::middleware::trace::{CallTracer, record_grpc_code};
use crate::{Api, status};

/// The response header with which a node offers pipelining.
pub(crate) const OFFER_HEADER: &str = "kvstore-pipeline";

/// Maximum size of a request.
pub(super) const REQUEST_BYTES_MAX: usize = 128 << 10;

/// Maximum number of calls in a request.
const CALLS_MAX: usize = 256;

/// A get of a larger value is declined. Its own RPC is interleaved with the other results.
const VALUE_BYTES_MAX: usize = 32 << 10;

/// A response message is sent once it has this size.
const RESPONSE_BYTES: usize = 16 << 10;

/// The methods that a pipeline carries. Each has one key, and no list.
const METHODS: [(&str, Rpc); 5] = [
    ("Get", Rpc::Get),
    ("Put", Rpc::Put),
    ("Delete", Rpc::Delete),
    ("Patch", Rpc::Patch),
    ("Touch", Rpc::Touch),
];

/// What the calls of one request share.
struct Pipeline {
    api: Api,
    caller: Caller,
    memory: CallMemory,
    /// `None` for a request that bypasses admission control.
    admission: Option<CallAdmission>,
    /// `None` if authentication is disabled.
    audited: Option<AuditedCall>,
    tracer: CallTracer,
}

/// A call that counts against its client's limits.
struct AdmittedCall {
    call: Call,
    _permit: Option<CallPermit>,
    _slot: Option<Charge>,
}

/// A result, which counts against the client's memory budget until the transport takes it.
type ChargedResult = (PipelinedResult, CallMemory);

type RunningCalls = FuturesUnordered<BoxFuture<'static, ChargedResult>>;

/// True if a pipeline can carry calls of `rpc`.
pub(super) fn carries(rpc: Rpc) -> bool {
    METHODS.iter().any(|(_, it)| *it == rpc)
}

/// Starts the calls of `request`, and responds as soon as the first has completed.
pub(super) async fn pipeline(
    api: &Api,
    request: Request<PipelineRequest>,
) -> Reply<ResponseStream<PipelineResponse>> {
    let admission = request.extensions().get().cloned();
    let audited = request.extensions().get().cloned();
    let tracer = request.extensions().get().cloned().unwrap_or_default();
    let (request, Call { caller, memory, .. }) = api.call(request)?;
    check_length(request.calls.len()).map_err(to_status)?;
    api.0.metrics.pipelined(request.calls.len());

    let pipeline =
        Arc::new(Pipeline { api: api.clone(), caller, memory, admission, audited, tracer });
    let calls = (0..).zip(request.calls).map(|(index, call)| pipeline.start(index, call));
    let mut running: RunningCalls = calls.collect();

    let first = next_results(&mut running).await;
    let rest = (!running.is_empty()).then(|| finish_in_background(running));
    let messages = stream::iter(first).chain(stream::iter(rest).flatten()).map(|results| {
        let message =
            PipelineResponse { results: results.into_iter().map(|(result, _)| result).collect() };
        Ok(message)
    });

    // Otherwise nginx would buffer a gRPC-Web response until its slowest call has completed.
    let mut response = streaming(messages, STREAM_BUFFER_BYTES);
    response.metadata_mut().insert("x-accel-buffering", MetadataValue::from_static("no"));
    Ok(response)
}

fn check_length(calls: usize) -> Result<()> {
    match calls {
        0 => Err(Error::new(Reason::InvalidRequest, "calls is empty").with("field", "calls")),
        1..=CALLS_MAX => Ok(()),
        _ => Err(Error::limit("calls of a pipeline", "calls", CALLS_MAX, calls, "entries")),
    }
}

/// Waits for a result, and returns it with the other results that are ready.
async fn next_results(running: &mut RunningCalls) -> Option<Vec<ChargedResult>> {
    let mut results = Vec::with_capacity(running.len());
    let mut bytes = 0;

    let mut next = Some(running.next().await?);
    while let Some(charged) = next {
        bytes += charged.0.encoded_len();
        results.push(charged);
        next = (bytes < RESPONSE_BYTES).then(|| running.next().now_or_never()).flatten().flatten();
    }
    Some(results)
}

/// Runs the calls in a task, so that a client that stops reading can neither stall them nor keep
/// their request slots. Dropping the stream cancels them.
fn finish_in_background(mut running: RunningCalls) -> impl Stream<Item = Vec<ChargedResult>> {
    let (sender, mut receiver) = mpsc::channel(running.len());
    let task = AbortOnDropHandle::new(tasks::spawn(async move {
        while let Some(results) = next_results(&mut running).await {
            // The channel has space for every result, so this fails only after a cancellation.
            drop(sender.try_send(results));
        }
    }));

    stream::poll_fn(move |context| {
        _ = &task;
        receiver.poll_recv(context)
    })
}

impl Pipeline {
    /// Admits a call, and returns the future that runs it.
    fn start(
        self: &Arc<Self>,
        index: u32,
        call: PipelinedCall,
    ) -> BoxFuture<'static, ChargedResult> {
        let result = move |outcome| PipelinedResult { index, outcome: Some(outcome) };

        let method = METHODS.iter().find(|(name, _)| *name == call.method);
        let is_allowed = call.request.len() <= self.api.limits().request_bytes;
        let Some(&(_, rpc)) = method.filter(|_| is_allowed) else {
            return std::future::ready((result(Outcome::Declined(true)), CallMemory::default()))
                .boxed();
        };

        let (trace, mut span) = self.tracer.begin(rpc.path());
        let admitted = self.admit(&call);
        let memory = admitted.as_ref().map_or_default(|it| it.call.memory.clone());
        let pipeline = Arc::clone(self);

        Box::pin(trace.scope(async move {
            let response = match admitted {
                Ok(admitted) => pipeline.run(rpc, call.request, admitted).await,
                Err(error) => Err(error),
            };
            if let (Err(error), Some(span)) = (&response, &mut span) {
                record_grpc_code(span, status::codes(error.kind()).0);
            }

            let outcome = match response {
                Ok(Some(response)) => Outcome::Response(response),
                Ok(None) => Outcome::Declined(true),
                Err(error) => pipeline.fail(rpc, &error),
            };
            (memory.hold(result(outcome)), memory)
        }))
    }

    /// Does what the authentication and admission layers do for a unary call.
    fn admit(&self, pipelined: &PipelinedCall) -> Result<AdmittedCall> {
        let permit = self.caller.enter(|| SystemClock.steady())?;
        let slot = self.admission.as_ref().map(CallAdmission::take_slot).transpose()?;
        let bytes = CALL_BYTES + pipelined.request.len().saturating_sub(COVERED_BYTES);
        let memory = self.memory.sibling(bytes)?;

        let timeout = Some(pipelined.timeout_ms).filter(|it| *it > 0);
        let timeout = timeout.map(|it| Duration::from_millis(it.into()));
        let waited = self.admission.as_ref().map_or(Duration::ZERO, |it| it.arrived.elapsed());
        let call = Call::within(self.caller.clone(), timeout, self.api.limits()).backdated(waited);
        Ok(AdmittedCall { call: call.charged_to(memory), _permit: permit, _slot: slot })
    }

    /// Runs the handler of `rpc`. Returns the encoded response, or `None` to decline the call.
    async fn run(&self, rpc: Rpc, request: Bytes, admitted: AdmittedCall) -> Result<Option<Bytes>> {
        let AdmittedCall { call, _permit, _slot } = admitted;
        let api = &self.api;

        // The rare handlers are boxed, because every call would otherwise be as large as theirs.
        let response = match rpc {
            Rpc::Get => {
                let response = api.get_small(decode(request)?, call, VALUE_BYTES_MAX).await?;
                response.map(|response| response.encode_to_vec())
            }
            Rpc::Put => Some(api.put(decode(request)?, call).await?.encode_to_vec()),
            Rpc::Delete => Some(api.delete(decode(request)?, call).await?.encode_to_vec()),
            Rpc::Patch => Some(Box::pin(api.patch(decode(request)?, call)).await?.encode_to_vec()),
            Rpc::Touch => Some(Box::pin(api.touch(decode(request)?, call)).await?.encode_to_vec()),
            other => unreachable!("a pipeline does not carry {other:?}"),
        };
        Ok(response.map(Bytes::from))
    }

    fn fail(&self, rpc: Rpc, error: &Error) -> Outcome {
        if let Some(audited) = &self.audited {
            self.api.0.audit.refused(Some(&self.caller), &audited.of_inner_call(rpc.path()), error);
        }
        Outcome::Status(status::to_rpc(error))
    }
}

/// Decodes a copy of `request`, so that a stored value does not keep the whole message alive.
#[expect(clippy::needless_pass_by_value, reason = "releases the message before the call runs")]
fn decode<M: Message + Default>(request: Bytes) -> Result<M> {
    M::decode(&request[..]).map_err(|cause| {
        let message = format!("the request of a pipelined call is malformed: {cause}");
        Error::new(Reason::InvalidRequest, message).with("field", "request")
    })
}
