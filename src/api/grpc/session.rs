//! Sessions: operations are pipelined over one bidirectional stream, and responses are sent in
//! completion order.
//!
//! The stream is pull-based. When tonic polls for a response, the session first yields completed
//! responses and then reads new operations. A Get that does not need to wait is served inline,
//! without a task, queue or timer. Writes are proposed to their shards in the order in which they
//! are read. Plain puts and deletes share a waker and a timer ([`TicketSet`]), and every other
//! operation is a future.
//!
//! * At most [`RequestLimits::session_operations`](kvstore_core::types::RequestLimits) operations and
//!   `session_bytes` bytes are in flight. At the limit the session stops reading, so HTTP/2 flow
//!   control applies backpressure to the client.
//! * Operations on the same key keep their order (`ordering`). An operation that must wait blocks
//!   all later operations.
//! * In etcd mode a session only reads. Each write also logs the previous value, so pipelined writes
//!   could overfill a log entry.
//! * When the client half-closes the stream, the session completes the operations in flight and
//!   ends. When the node stops or becomes degraded, the session stops reading, completes the
//!   operations in flight, and ends with UNAVAILABLE.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, Stream, StreamExt as _, TryFutureExt as _};
use kvstore_core::access::{CallPermit, Caller};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::telemetry::OpenResourceGuard;
use kvstore_core::ticket::{Answer, Ticket, TicketSet};
use kvstore_db::budget::Charge;
use kvstore_db::raft::write_order::Turn;
use kvstore_net::proto::v1::session_request::Operation;
use kvstore_net::proto::v1::{GetRequest, SessionRequest, SessionResponse, session_response};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::Status;

use super::buffers::RequestStream;
use super::ordering::{Keys, KeysInFlight, PipelinedKey};
use crate::call::Call;
use crate::kv::pipelined::{QueuedWrite, is_plain};
use crate::kv::{GetAttempt, txn};
use crate::memory::{CallMemory, ELEMENT_BYTES};
use crate::middleware::audit::AuditedCall;
use crate::{Api, status};

/// Memory that an in-flight operation uses in addition to its message: future, queue slot and
/// response.
const OPERATION_OVERHEAD_BYTES: usize = 512;

/// Number of consecutive responses after which the task yields to the runtime.
const RESPONSES_PER_YIELD: u32 = 256;

type OperationResult = Result<session_response::Result>;

/// An operation that is being started.
struct RunningOperation {
    id: u64,
    bytes: usize,
    memory: CallMemory,
}

/// The outcome of an operation, with its id, its size and its keys.
struct CompletedOperation {
    id: u64,
    bytes: usize,
    keys: Keys,
    answer: OperationResult,
    /// Counts the response against the client's memory budget until the transport takes it.
    _memory: CallMemory,
}

/// A plain put or delete that waits for its outcome.
struct PendingWrite {
    id: u64,
    bytes: usize,
    key: PipelinedKey,
    write: QueuedWrite,
    _permit: Option<CallPermit>,
    _memory: Option<Charge>,
}

/// The stream of responses to one client's operations.
pub struct Session {
    api: Api,
    caller: Caller,
    /// The call that opened the session, for the audit log. `None` if authentication is disabled.
    asked: Option<AuditedCall>,
    /// The permit of the operation being started, if the user has rate or concurrency limits.
    running: Option<CallPermit>,
    memory: CallMemory,
    requests: RequestStream<SessionRequest>,
    /// An operation that was received, but must wait for conflicting operations in flight.
    held: Option<SessionRequest>,
    writes: TicketSet<PendingWrite>,
    /// The operations in flight that are not in `writes`.
    futures: FuturesUnordered<Pin<Box<dyn Future<Output = CompletedOperation> + Send>>>,
    bytes_in_flight: usize,
    keys: KeysInFlight,
    stopping: Pin<Box<WaitForCancellationFutureOwned>>,
    end: Option<EndReason>,
    in_a_row: u32,
    _open: OpenResourceGuard,
}

/// Why the session has stopped reading operations.
enum EndReason {
    HalfClosed,
    Failed(Status),
}

impl Session {
    pub fn new(
        api: Api,
        caller: Caller,
        memory: CallMemory,
        asked: Option<AuditedCall>,
        requests: RequestStream<SessionRequest>,
    ) -> Self {
        let stopping = Box::pin(api.0.traffic.next_closing().cancelled_owned());
        let open = api.0.metrics.held.stream("grpc");
        Self {
            memory,
            api,
            caller,
            asked,
            running: None,
            requests,
            held: None,
            writes: TicketSet::default(),
            futures: FuturesUnordered::new(),
            bytes_in_flight: 0,
            keys: KeysInFlight::default(),
            stopping,
            end: None,
            in_a_row: 0,
            _open: open,
        }
    }

    fn in_flight(&self) -> usize {
        self.writes.len() + self.futures.len()
    }

    fn window_is_open(&self) -> bool {
        let limits = self.api.limits();
        self.in_flight() < limits.session_operations && self.bytes_in_flight < limits.session_bytes
    }

    /// Returns true the first time the session sees that the node is stopping or degraded, and
    /// registers the waker until then.
    ///
    /// This takes a lock, so it is called only before the session waits or
    /// yields, which happens at least once every [`RESPONSES_PER_YIELD`] responses.
    fn stops_now(&mut self, context: &mut Context<'_>) -> bool {
        let traffic = &self.api.0.traffic;
        if self.end.is_some()
            || !traffic.is_closed() && self.stopping.as_mut().poll(context).is_pending()
        {
            return false;
        }

        let error = traffic.rejection("operations without a response were not started");
        self.end = Some(EndReason::Failed(status::to_tonic(&error)));
        true
    }

    /// Returns the next operation that may start. Returns `Pending` if no operation is ready, or if
    /// the session is at its limit of in-flight operations or bytes.
    fn poll_operation(&mut self, context: &mut Context<'_>) -> Poll<Option<SessionRequest>> {
        if self.end.is_some() {
            return Poll::Ready(None);
        }
        if !self.window_is_open() {
            return Poll::Pending;
        }

        let request = match self.held.take() {
            Some(held) => held,
            None => match ready!(self.requests.poll_next_unpin(context)) {
                Some(Ok(request)) => request,
                Some(Err(error)) => {
                    let limit = self.api.limits().request_bytes;
                    self.end = Some(EndReason::Failed(status::of_transport(error, limit)));
                    return Poll::Ready(None);
                }
                None => {
                    self.end = Some(EndReason::HalfClosed);
                    return Poll::Ready(None);
                }
            },
        };

        let is_blocked = |operation| self.keys.blocks(operation, self.is_pipelined(operation));
        if request.operation.as_ref().is_some_and(is_blocked) {
            self.held = Some(request);
            return Poll::Pending;
        }
        Poll::Ready(Some(request))
    }

    /// True if `operation` would join `writes` instead of becoming a future.
    fn is_pipelined(&self, operation: &Operation) -> bool {
        match operation {
            Operation::Put(put) => is_plain(put) && put.comment.is_none() && !self.writes.is_full(),
            Operation::Delete(delete) => delete.comment.is_none() && !self.writes.is_full(),
            _ => false,
        }
    }

    /// Starts an operation. Returns its response if it completes immediately.
    fn start(&mut self, request: SessionRequest) -> Option<SessionResponse> {
        let SessionRequest { id, operation } = request;
        // Permissions may have changed since the last operation.
        let renewed = self.api.renew_unlogged(&mut self.caller);
        match renewed.and_then(|()| self.caller.enter(|| SystemClock.steady())) {
            Ok(running) => self.running = running,
            Err(error) => return Some(self.respond(id, Err(error))),
        }

        let operation = match operation {
            // Fast path: an immediate response needs no size computation, in-flight accounting or
            // copy.
            Some(Operation::Get(get)) => return self.start_get(id, get),
            Some(operation) if self.api.is_etcd_mode() && is_write(&operation) => {
                let message = "a session cannot write in etcd mode; nothing was changed; send the write as a call of its own, or in a batch";
                return Some(self.reject(id, Error::new(Reason::FailedPrecondition, message)));
            }
            Some(operation) => operation,
            None => {
                self.running = None;
                let error = Error::new(
                    Reason::InvalidRequest,
                    "the operation is missing; set one of get, put, delete, batch_put, batch_get, range, txn, \
                     patch, touch, count, grant_lease, renew_leases, revoke_lease, get_lease, list_leases",
                );
                return Some(respond(id, Err(error)));
            }
        };

        let bytes = decoded_bytes(&operation);
        let is_pipelined = self.is_pipelined(&operation);
        let started = match operation {
            Operation::Put(put) if is_pipelined => {
                let key = PipelinedKey::new(&put.key);
                self.start_write(id, bytes, key, |api, call, turn| api.queue_put(put, call, turn))
            }
            Operation::Delete(delete) if is_pipelined => {
                let key = PipelinedKey::new(&delete.key);
                self.start_write(id, bytes, key, |api, call, turn| {
                    api.queue_delete(delete, call, turn)
                })
            }
            operation => self.call(bytes).map(|call| {
                let running = RunningOperation { id, bytes, memory: call.memory.clone() };
                self.dispatch(running, Keys::of(&operation), operation, call);
            }),
        };
        started.err().map(|error| self.reject(id, error))
    }

    /// Starts a plain put or delete with `queue`, and adds it to the operations in flight.
    fn start_write(
        &mut self,
        id: u64,
        bytes: usize,
        key: PipelinedKey,
        queue: impl FnOnce(&Api, &Call, Turn) -> Result<(Ticket, QueuedWrite)>,
    ) -> Result<()> {
        let memory = self.memory.charge_sibling(bytes)?;
        let call = Call::within(self.caller.clone(), None, self.api.limits());
        let queued = queue(&self.api, &call, self.keys.add_pipelined(key));
        let (ticket, write) = queued.inspect_err(|_| self.keys.remove_pipelined(key))?;

        self.bytes_in_flight += bytes;
        let permit = self.running.take();
        let pending = PendingWrite { id, bytes, key, write, _permit: permit, _memory: memory };
        self.writes.push(ticket, call.deadline, pending);
        Ok(())
    }

    fn finish_write(&mut self, pending: &PendingWrite, answer: Answer) -> SessionResponse {
        self.bytes_in_flight -= pending.bytes;
        self.keys.remove_pipelined(pending.key);
        self.respond(pending.id, self.api.finish_write(&pending.write, answer))
    }

    /// Returns the context of an operation that uses `bytes` of memory.
    fn call(&self, bytes: usize) -> Result<Call> {
        let memory = self.memory.sibling(bytes)?;
        Ok(Call::within(self.caller.clone(), None, self.api.limits()).charged_to(memory))
    }

    /// Reads one key. Returns the response unless the read has to wait.
    #[inline]
    fn start_get(&mut self, id: u64, get: GetRequest) -> Option<SessionResponse> {
        match self.api.get_now(get, &self.caller, &self.memory, usize::MAX) {
            Ok(GetAttempt::Done(response)) => {
                self.running = None;
                Some(respond(id, Ok(session_response::Result::Get(response))))
            }
            Ok(GetAttempt::Wait(read)) => {
                let bytes = read.bytes() + OPERATION_OVERHEAD_BYTES;
                let (api, call) = match self.call(bytes) {
                    Ok(call) => (self.api.clone(), call),
                    Err(error) => return Some(self.reject(id, error)),
                };
                let running = RunningOperation { id, bytes, memory: call.memory.clone() };
                self.wait_for(running, Keys::read([read.key()]), async move {
                    api.get_fresh(read, call).await.map(session_response::Result::Get)
                });
                None
            }
            Err(error) => Some(self.reject(id, error)),
        }
    }

    /// Fails the operation that is being started.
    fn reject(&mut self, id: u64, error: Error) -> SessionResponse {
        self.running = None;
        self.respond(id, Err(error))
    }

    fn wait_for(
        &mut self,
        RunningOperation { id, bytes, memory }: RunningOperation,
        keys: Keys,
        answer: impl Future<Output = OperationResult> + Send + 'static,
    ) {
        self.bytes_in_flight += bytes;
        self.keys.add(&keys);
        let running = self.running.take();
        // Use `map`, because an async block would store the `answer` future twice and double the
        // allocation.
        self.futures.push(Box::pin(answer.map(move |answer| {
            drop(running);
            CompletedOperation { id, bytes, keys, answer, _memory: memory }
        })));
    }

    fn finish(&mut self, finished: CompletedOperation) -> SessionResponse {
        self.bytes_in_flight -= finished.bytes;
        self.keys.remove(&finished.keys);
        self.respond(finished.id, finished.answer)
    }

    #[inline]
    fn respond(&self, id: u64, answer: OperationResult) -> SessionResponse {
        if let (Err(error), Some(asked)) = (&answer, &self.asked) {
            self.api.0.audit.refused(Some(&self.caller), asked, error);
        }
        respond(id, answer)
    }
}

/// Turns a call of a handler into a future that owns its arguments.
macro_rules! start {
    (eager, $call:expr) => {
        $call
    };
    (lazy, $call:expr) => {
        async move { $call.await }
    };
}

macro_rules! define_dispatch {
    ($(service $module:ident::$service:ident {
        unary { $($rpc:ident $handler:ident $request:tt -> $response:ident $class:tt $($start:ident)?;)* }
        streaming $streaming:tt
    })*) => {
        impl Session {
            /// Passes an operation to its handler, and adds it to the operations in flight.
            fn dispatch(&mut self, running: RunningOperation, keys: Keys, operation: Operation, call: Call) {
                let api = self.api.clone();

                match operation {
                    $($($(Operation::$rpc(request) => {
                        let response = start!($start, api.$handler(request, call));
                        self.wait_for(running, keys, response.map_ok(session_response::Result::$rpc));
                    })?)*)*
                }
            }
        }
    };
}

kvstore_core::operation_table!(define_dispatch);

impl Stream for Session {
    type Item = Result<SessionResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let session = &mut *self;
        session.in_a_row += 1;
        if session.in_a_row > RESPONSES_PER_YIELD {
            session.stops_now(context);
            session.in_a_row = 0;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }

        loop {
            if !session.writes.is_empty()
                && let Poll::Ready((pending, answer)) = session.writes.poll_next(context)
            {
                return Poll::Ready(Some(Ok(session.finish_write(&pending, answer))));
            }
            if !session.futures.is_empty()
                && let Poll::Ready(Some(finished)) = session.futures.poll_next_unpin(context)
            {
                return Poll::Ready(Some(Ok(session.finish(finished))));
            }

            match session.poll_operation(context) {
                Poll::Ready(Some(request)) => {
                    if let Some(answer) = session.start(request) {
                        return Poll::Ready(Some(Ok(answer)));
                    }
                }
                Poll::Ready(None) if session.in_flight() == 0 => {
                    return Poll::Ready(match session.end.replace(EndReason::HalfClosed) {
                        Some(EndReason::Failed(status)) => Some(Err(status)),
                        Some(EndReason::HalfClosed) | None => None,
                    });
                }
                Poll::Ready(None) | Poll::Pending => {
                    if session.stops_now(context) {
                        continue;
                    }
                    session.in_a_row = 0;
                    return Poll::Pending;
                }
            }
        }
    }
}

#[inline]
fn respond(id: u64, answer: OperationResult) -> SessionResponse {
    let result =
        answer.unwrap_or_else(|error| session_response::Result::Status(status::to_rpc(&error)));
    SessionResponse { id, result: Some(result) }
}

/// True if `operation` may change keys or leases.
fn is_write(operation: &Operation) -> bool {
    match operation {
        Operation::Txn(request) => txn::written(request).next().is_some(),
        Operation::Put(_)
        | Operation::Delete(_)
        | Operation::Patch(_)
        | Operation::Touch(_)
        | Operation::BatchPut(_)
        | Operation::GrantLease(_)
        | Operation::RenewLeases(_)
        | Operation::RevokeLease(_) => true,
        Operation::Get(_)
        | Operation::BatchGet(_)
        | Operation::Range(_)
        | Operation::Count(_)
        | Operation::GetLease(_)
        | Operation::ListLeases(_) => false,
    }
}

/// Estimates the memory that an operation uses while it is in flight.
fn decoded_bytes(operation: &Operation) -> usize {
    let elements = match operation {
        Operation::BatchPut(batch) => batch.entries.len(),
        Operation::BatchGet(batch) => batch.keys.len(),
        Operation::Txn(txn) => txn.conditions.len() + txn.operations.len() + txn.otherwise.len(),
        Operation::Range(range) => range.filter.len() + range.fields.len(),
        Operation::Count(count) => count.filter.len(),
        Operation::RenewLeases(renewal) => renewal.ids.len(),
        _ => 0,
    };
    operation.encoded_len() + elements * ELEMENT_BYTES + OPERATION_OVERHEAD_BYTES
}
