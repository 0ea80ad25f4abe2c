//! Automatic pipelining: concurrent small calls on one connection share a `Pipeline` RPC. See
//! "Pipelining" in `clients/SPECIFICATION.md`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Response, Status};

use super::{Channel, Client, RESPONSE_BYTES_MAX, Shared};
use crate::proto::v1::pipeline_service_client::PipelineServiceClient;
use crate::proto::v1::pipelined_result::Outcome;
use crate::proto::v1::{PipelineRequest, PipelinedCall};

/// The response header with which a node offers pipelining.
const OFFER_HEADER: &str = "kvstore-pipeline";

/// A larger request has its own RPC.
const CALL_BYTES_MAX: usize = 4 << 10;

/// The limits of one message.
const MESSAGE_CALLS_MAX: usize = 128;
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// How long calls stay unary after a node or a proxy has rejected the `Pipeline` RPC.
const PAUSE: Duration = Duration::from_secs(10);

/// The deadline of an attempt, as an extension of its request. Only a client that pipelines adds it.
#[derive(Clone, Copy)]
pub(super) struct AttemptDeadline(pub(super) Instant);

/// The pipelining state of one connection.
#[derive(Default)]
pub(super) struct Pipeline {
    /// True once the node has offered pipelining on this connection.
    is_offered: AtomicBool,
    paused_until: Mutex<Option<Instant>>,
    /// The calls for the next message. While there are any, a task is about to send them.
    queue: Mutex<Vec<QueuedCall>>,
}

struct QueuedCall {
    method: &'static str,
    request: Bytes,
    deadline: Instant,
    reply: oneshot::Sender<Reply>,
}

/// The encoded response, or `None` if the call was not started and must be sent as a unary RPC.
type Reply = Result<Option<Bytes>, Status>;

/// Counts a call as in flight until it is dropped.
struct InFlight<'a>(&'a AtomicUsize);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns the function that makes one attempt of the `KvService` method `$name`.
macro_rules! pipelined {
    ($client:expr, $name:literal, $method:ident) => {
        |channel, request| {
            $client.pipelined($name, channel, request, |channel, request| async move {
                kv(channel).$method(request).await
            })
        }
    };
}
pub(super) use pipelined;

impl Client {
    /// Makes one attempt of the `KvService` method `method`: in a shared message if other calls are in
    /// flight, and otherwise with `unary`.
    pub(super) async fn pipelined<M, A, F>(
        &self,
        method: &'static str,
        channel: Channel,
        mut request: Request<M>,
        unary: impl FnOnce(Channel, Request<M>) -> F,
    ) -> Result<Response<A>, Status>
    where
        M: Message,
        A: Message + Default,
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let deadline = request.extensions().get().filter(|_| self.may_pipeline(request.get_ref()));
        let Some(&AttemptDeadline(deadline)) = deadline else {
            return unary(channel, request).await;
        };

        let pipeline = &channel.0.pipeline;
        let is_alone = self.shared.small_calls.fetch_add(1, Ordering::Relaxed) == 0;
        let _in_flight = InFlight(&self.shared.small_calls);

        if !is_alone && pipeline.is_offered.load(Ordering::Relaxed) {
            let (reply, replied) = oneshot::channel();
            let encoded = request.get_ref().encode_to_vec().into();
            let call = QueuedCall { method, request: encoded, deadline, reply };
            self.enqueue(&channel, call, request.metadata());

            let no_result = |_| Status::unavailable("the pipeline ended without the call's result");
            if let Some(response) = replied.await.map_err(no_result)?? {
                let malformed = |cause| Status::internal(format!("malformed response: {cause}"));
                return A::decode(&response[..]).map(Response::new).map_err(malformed);
            }
            request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        }

        let response = unary(channel.clone(), request).await?;
        pipeline.observe(response.metadata());
        Ok(response)
    }

    /// False for a large request, and for a call with its own headers.
    fn may_pipeline(&self, request: &impl Message) -> bool {
        self.headers.is_empty() && request.encoded_len() <= CALL_BYTES_MAX
    }

    /// Adds `call` to the next message, which has the `metadata` of its first call.
    fn enqueue(&self, channel: &Channel, call: QueuedCall, metadata: &MetadataMap) {
        let mut queue = channel.0.pipeline.queue.lock();
        queue.push(call);
        let is_first = queue.len() == 1;
        drop(queue);

        if is_first {
            let flush = flush(Arc::clone(&self.shared), channel.clone(), metadata.clone());
            tokio::spawn(self.shared.closed.clone().run_until_cancelled_owned(flush));
        }
    }
}

impl Pipeline {
    /// True if a call would join a message that is about to be sent.
    pub(super) fn is_gathering(&self) -> bool {
        !self.queue.lock().is_empty()
    }

    /// Notes whether a unary response offers pipelining.
    fn observe(&self, metadata: &MetadataMap) {
        let is_paused = || self.paused_until.lock().is_some_and(|end| Instant::now() < end);
        if !self.is_offered.load(Ordering::Relaxed)
            && metadata.contains_key(OFFER_HEADER)
            && !is_paused()
        {
            self.is_offered.store(true, Ordering::Relaxed);
        }
    }

    fn pause(&self) {
        *self.paused_until.lock() = Some(Instant::now() + PAUSE);
        self.is_offered.store(false, Ordering::Relaxed);
    }
}

/// Sends the queued calls, after the tasks that are already runnable have added theirs.
async fn flush(shared: Arc<Shared>, channel: Channel, metadata: MetadataMap) {
    tokio::task::yield_now().await;
    let mut calls = std::mem::take(&mut *channel.0.pipeline.queue.lock());
    calls.retain(|call| !call.reply.is_closed());

    let mut messages: Vec<Vec<QueuedCall>> = Vec::new();
    let mut bytes = 0;
    for call in calls {
        bytes += call.request.len();
        match messages.last_mut() {
            Some(last) if last.len() < MESSAGE_CALLS_MAX && bytes <= MESSAGE_BYTES_MAX => {
                last.push(call);
            }
            _ => {
                bytes = call.request.len();
                messages.push(vec![call]);
            }
        }
    }
    join_all(messages.into_iter().map(|calls| send(&shared, &channel, &metadata, calls))).await;
}

/// Sends one message, and replies to each of its calls.
async fn send(shared: &Shared, channel: &Channel, metadata: &MetadataMap, calls: Vec<QueuedCall>) {
    let now = Instant::now();
    let deadline = calls.iter().map(|call| call.deadline).fold(now, Instant::max);

    let mut message = PipelineRequest::default();
    let mut replies = Vec::with_capacity(calls.len());
    for QueuedCall { method, request, deadline, reply } in calls {
        let timeout_ms = u32::try_from((deadline - now).as_millis()).unwrap_or(u32::MAX).max(1);
        message.calls.push(PipelinedCall {
            method: method.to_owned(),
            request,
            timeout_ms,
            ..Default::default()
        });
        replies.push(Some(reply));
    }

    let mut request = Request::from_parts(metadata.clone(), Extensions::new(), message);
    request.set_timeout(deadline - now);
    let result = match replies.len() {
        1 => Ok(Ok(())),
        _ => timeout_at(deadline, exchange(shared, channel, request, &mut replies)).await,
    };

    let rest = match result {
        Ok(Ok(())) => Ok(None),
        Ok(Err(status)) => Err(status),
        Err(_) => Err(Status::deadline_exceeded("the pipeline timed out")),
    };
    for reply in replies.into_iter().flatten() {
        drop(reply.send(rest.clone()));
    }
}

/// Runs the RPC, and takes the reply of each call that has a result. After `Ok`, the remaining calls
/// were not started.
async fn exchange(
    shared: &Shared,
    channel: &Channel,
    request: Request<PipelineRequest>,
    replies: &mut [Option<oneshot::Sender<Reply>>],
) -> Result<(), Status> {
    let mut stub =
        PipelineServiceClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
    let response = match stub.pipeline(request).await {
        Err(status) if !may_be_transport(status.code()) => {
            channel.0.pipeline.pause();
            return Ok(());
        }
        other => other?,
    };
    if let Some(router) = &shared.router {
        router.check_epoch(response.metadata());
    }

    let broken = |status: Status| Status::unavailable(status.message());
    let mut messages = response.into_inner();
    while let Some(message) = messages.message().await.map_err(broken)? {
        for result in message.results {
            if let Some(reply) = replies.get_mut(result.index as usize).and_then(Option::take) {
                drop(reply.send(reply_of(result.outcome)));
            }
        }
    }
    Err(Status::unavailable("the pipeline ended without the call's result"))
}

fn reply_of(outcome: Option<Outcome>) -> Reply {
    match outcome {
        Some(Outcome::Response(response)) => Ok(Some(response)),
        Some(Outcome::Declined(_)) => Ok(None),
        Some(Outcome::Status(status)) => {
            let details = status.encode_to_vec().into();
            Err(Status::with_details(status.code.into(), status.message, details))
        }
        None => Err(Status::internal("a pipelined call has an unknown kind of result")),
    }
}

/// True if a proxy or a broken connection can produce `code` after calls have started.
const fn may_be_transport(code: Code) -> bool {
    matches!(
        code,
        Code::Unavailable
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal
            | Code::Aborted
            | Code::ResourceExhausted
            | Code::DeadlineExceeded
    )
}
