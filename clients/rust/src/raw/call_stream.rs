//! The calls of one `Multiplex` stream: queues them, packs them into messages, and matches results
//! to calls by their index. [`pipeline`](super::pipeline) and [`session`](super::session) open the
//! RPC, and decide when it ends.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures::Stream;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;
use tonic::Status;

use super::hook::TraceContext;
use super::{Channel, RESPONSE_BYTES_MAX};
use crate::proto::v1::pipeline_service_client::PipelineServiceClient;
use crate::proto::v1::pipelined_result::Outcome;
use crate::proto::v1::{PipelineRequest, PipelinedCall, PipelinedResult};

/// The limits of one message. A larger operation of a session has a message of its own.
const MESSAGE_CALLS_MAX: usize = 128;
const MESSAGE_BYTES_MAX: usize = 64 << 10;

pub(super) fn stub(channel: Channel) -> PipelineServiceClient<Channel> {
    PipelineServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

/// The result of a call on a stream.
#[derive(Debug, Clone)]
pub(super) enum Reply {
    /// The encoded response.
    Response(Bytes),
    /// The call's own error.
    Error(Status),
    /// The call had no effect: it was never sent, or the node did not start it.
    NotStarted,
    /// The call was sent, and the stream ended with this status before the call's result.
    Lost(Status),
}

/// A call that has not been sent yet.
pub(super) struct QueuedCall {
    message: PipelinedCall,
    /// With `None`, the node's default timeout applies.
    deadline: Option<Instant>,
    waiter: Waiter,
}

struct Waiter {
    reply: oneshot::Sender<Reply>,
    /// The call's share of a session's window, which only its result releases.
    _permit: Option<OwnedSemaphorePermit>,
}

impl Waiter {
    fn complete(self, reply: Reply) {
        // An abandoned call has no receiver.
        drop(self.reply.send(reply));
    }
}

impl QueuedCall {
    pub(super) fn new(
        method: &'static str,
        request: Vec<u8>,
        trace: &TraceContext,
        deadline: Option<Instant>,
        permit: Option<OwnedSemaphorePermit>,
    ) -> (Self, oneshot::Receiver<Reply>) {
        let message = PipelinedCall {
            method: method.to_owned(),
            request: request.into(),
            timeout_ms: 0,
            traceparent: trace.parent.clone(),
            tracestate: trace.state.clone(),
        };
        let (reply, receiver) = oneshot::channel();
        (Self { message, deadline, waiter: Waiter { reply, _permit: permit } }, receiver)
    }

    /// Returns an upper bound of the call's share of a message.
    fn bytes(&self) -> usize {
        const FRAMING_BYTES: usize = 48;
        let PipelinedCall { request, traceparent, tracestate, .. } = &self.message;
        request.len() + traceparent.len() + tracestate.len() + FRAMING_BYTES
    }
}

/// Identifies a call while it is queued.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

/// The state that the callers, the request body and the reader of one stream share.
pub(super) struct CallStream {
    state: Mutex<State>,
    /// Set while a call would join a message that is about to be sent. It stays clear if the
    /// transport has no capacity, because routing prefers the nodes that have it set.
    is_gathering: Arc<AtomicBool>,
}

struct State {
    /// Sorted by ticket.
    queue: VecDeque<(Ticket, QueuedCall)>,
    next_ticket: u64,
    /// The calls that were sent and have no result, by their index.
    sent: HashMap<u32, Waiter>,
    next_index: u32,
    /// The request body, if it waits for calls.
    body: Option<Waker>,
    last_sent: Instant,
    /// True while calls stay queued, although the transport may have capacity.
    is_held: bool,
    is_half_closed: bool,
    has_lost_calls: bool,
}

/// Owns the sending side of a stream. Dropping it half-closes the stream after the queued calls.
pub(super) struct SendHalf(pub(super) Arc<CallStream>);

impl Drop for SendHalf {
    fn drop(&mut self) {
        self.0.half_close();
    }
}

impl CallStream {
    /// Creates a stream. If `is_held`, it sends no call before [`Self::release`].
    pub(super) fn new(is_held: bool, is_gathering: Arc<AtomicBool>) -> Arc<Self> {
        let state = State {
            queue: VecDeque::new(),
            next_ticket: 0,
            sent: HashMap::new(),
            next_index: 0,
            body: None,
            last_sent: Instant::now(),
            is_held,
            is_half_closed: false,
            has_lost_calls: false,
        };
        Arc::new(Self { state: Mutex::new(state), is_gathering })
    }

    /// Queues a call, or returns it if the stream is half-closed.
    pub(super) fn push(&self, call: QueuedCall) -> Result<Ticket, Box<QueuedCall>> {
        let mut state = self.state.lock();
        if state.is_half_closed {
            return Err(Box::new(call));
        }
        let ticket = Ticket(state.next_ticket);
        state.next_ticket += 1;
        state.queue.push_back((ticket, call));

        if !state.is_held
            && let Some(body) = state.body.take()
        {
            self.is_gathering.store(true, Ordering::Relaxed);
            drop(state);
            body.wake();
        }
        Ok(ticket)
    }

    /// Removes a call from the queue, unless it was sent already.
    pub(super) fn withdraw(&self, ticket: Ticket) {
        let queue = &mut self.state.lock().queue;
        if let Ok(position) = queue.binary_search_by_key(&ticket, |(ticket, _)| *ticket) {
            queue.remove(position);
        }
    }

    /// Returns the request body. The transport polls it only when it has capacity, so the calls of a
    /// node that reads nothing stay in the queue, where they can be withdrawn.
    pub(super) fn requests(self: Arc<Self>) -> impl Stream<Item = PipelineRequest> {
        futures::stream::unfold(self, |stream| async move {
            while poll_fn(|context| stream.poll_queue(context)).await {
                // The callers that are already runnable add their calls first.
                tokio::task::yield_now().await;
                let calls = stream.take_message();
                if !calls.is_empty() {
                    return Some((PipelineRequest { calls }, stream));
                }
            }
            None
        })
    }

    /// Returns true once a call can be sent, and false at the end of the requests.
    fn poll_queue(&self, context: &mut Context<'_>) -> Poll<bool> {
        let mut state = self.state.lock();
        if !state.queue.is_empty() && !state.is_held {
            return Poll::Ready(true);
        }
        self.is_gathering.store(false, Ordering::Relaxed);
        if state.is_half_closed && state.queue.is_empty() {
            return Poll::Ready(false);
        }
        state.body = Some(context.waker().clone());
        Poll::Pending
    }

    /// Marks the calls of the next message as sent, and returns them.
    fn take_message(&self) -> Vec<PipelinedCall> {
        let now = Instant::now();
        let state = &mut *self.state.lock();
        self.is_gathering.store(false, Ordering::Relaxed);
        state.last_sent = now;

        let mut calls = Vec::with_capacity(state.queue.len().min(MESSAGE_CALLS_MAX));
        let mut bytes = 0;
        while let Some((_, call)) = state.queue.pop_front_if(|(_, call)| {
            bytes += call.bytes();
            calls.is_empty() || (calls.len() < MESSAGE_CALLS_MAX && bytes <= MESSAGE_BYTES_MAX)
        }) {
            let QueuedCall { mut message, deadline, waiter } = call;
            if let Some(deadline) = deadline {
                if deadline <= now {
                    let status = Status::deadline_exceeded("the call expired in the queue");
                    waiter.complete(Reply::Error(status));
                    continue;
                }
                let left_ms = (deadline - now).as_nanos().div_ceil(1_000_000);
                message.timeout_ms = u32::try_from(left_ms).unwrap_or(u32::MAX);
            }
            calls.push(message);
            state.sent.insert(state.next_index, waiter);
            state.next_index = state.next_index.wrapping_add(1);
        }
        calls
    }

    /// Completes the calls that have a result in one response message.
    pub(super) fn deliver(&self, results: Vec<PipelinedResult>) {
        // The callers are woken without the lock, which their next calls need.
        let waiters: Vec<_> = {
            let sent = &mut self.state.lock().sent;
            results.iter().map(|result| sent.remove(&result.index)).collect()
        };
        for (waiter, result) in waiters.into_iter().zip(results) {
            if let Some(waiter) = waiter {
                waiter.complete(reply_of(result.outcome));
            }
        }
    }

    /// Starts to send the calls of a held stream.
    pub(super) fn release(&self) {
        self.update(|state| (state.is_held, state.last_sent) = (false, Instant::now()));
    }

    /// Accepts no more calls, and ends the requests after the queued calls.
    pub(super) fn half_close(&self) {
        self.update(|state| state.is_half_closed = true);
    }

    /// Completes the queued calls as not started.
    pub(super) fn return_queued(&self) {
        for (_, call) in self.update(|state| std::mem::take(&mut state.queue)) {
            call.waiter.complete(Reply::NotStarted);
        }
    }

    /// Completes all calls after the RPC has ended. The calls that were sent get `reply`.
    pub(super) fn end(&self, reply: &Reply) {
        let (queue, sent) = self.update(|state| {
            state.is_half_closed = true;
            state.has_lost_calls |= !(state.queue.is_empty() && state.sent.is_empty());
            (std::mem::take(&mut state.queue), std::mem::take(&mut state.sent))
        });
        self.is_gathering.store(false, Ordering::Relaxed);
        for (_, call) in queue {
            call.waiter.complete(Reply::NotStarted);
        }
        for waiter in sent.into_values() {
            waiter.complete(reply.clone());
        }
    }

    /// Changes the state, and wakes the request body.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let (output, body) = (change(&mut state), state.body.take());
        drop(state);
        if let Some(body) = body {
            body.wake();
        }
        output
    }

    pub(super) fn is_held(&self) -> bool {
        self.state.lock().is_held
    }

    pub(super) fn is_half_closed(&self) -> bool {
        self.state.lock().is_half_closed
    }

    /// True if the stream ended before all its calls had a result.
    pub(super) fn has_lost_calls(&self) -> bool {
        self.state.lock().has_lost_calls
    }

    /// Returns when the last message was sent, or `None` if the stream is held or has queued calls.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        let state = self.state.lock();
        (state.queue.is_empty() && !state.is_held).then_some(state.last_sent)
    }

    /// True if a caller still waits for a result.
    pub(super) fn is_awaited(&self) -> bool {
        let state = self.state.lock();
        !state.queue.is_empty() || state.sent.values().any(|waiter| !waiter.reply.is_closed())
    }
}

fn reply_of(outcome: Option<Outcome>) -> Reply {
    match outcome {
        Some(Outcome::Response(response)) => Reply::Response(response),
        Some(Outcome::Declined(_)) => Reply::NotStarted,
        Some(Outcome::Status(status)) => {
            let details = status.encode_to_vec().into();
            Reply::Error(Status::with_details(status.code.into(), status.message, details))
        }
        None => Reply::Error(Status::internal("a pipelined call has an unknown kind of result")),
    }
}
