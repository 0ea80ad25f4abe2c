//! Runs the operations of a stream, and returns their results in completion order. `Session`,
//! `Pipeline` and `Multiplex` all use it.
//!
//! The executor is pull-based. When it is polled, it first returns completed operations and then
//! reads new ones. A Get that does not need to wait is served inline, without a task, queue or timer.
//! Writes are proposed to their shards in the order in which they are read. Plain puts and deletes
//! share a waker and a timer ([`TicketSet`]), and every other operation is a future.
//!
//! | | [`Mode::Ordered`] | [`Mode::Independent`] |
//! |---|---|---|
//! | Order | Operations on one key keep their order (`ordering`). An operation that must wait blocks all later ones. | None |
//! | Overload | Stops reading at `session_operations` or `session_bytes`, so HTTP/2 flow control applies backpressure. | Rejects an operation like its unary RPC. |
//! | Large gets | Served | Declined |
//! | etcd mode | Only reads, because each write also logs the previous value, and pipelined writes could overfill a log entry. | All operations |
//! | Revoked credential | Each operation fails. | The operation fails, and the stream ends. |
//!
//! When the operations end, or the node stops or becomes degraded, the executor completes the
//! operations in flight and ends. In the last two cases its last item is UNAVAILABLE.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use kvstore_core::access::{CallPermit, Caller};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::telemetry::traces::{ActiveSpan, TraceId, current};
use kvstore_core::ticket::{Answer, TicketSet};
use kvstore_db::budget::Charge;
use kvstore_net::proto::v1::session_request::Operation;
use kvstore_net::proto::v1::session_response::Result as Response;
use kvstore_storage::util::time::{Clock as _, SystemClock};
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::Status;

use super::ordering::{Keys, KeysInFlight, PipelinedKey};
use crate::call::Call;
use crate::kv::pipelined::{QueuedWrite, is_plain};
use crate::kv::{GetAttempt, txn};
use crate::memory::{CALL_BYTES, COVERED_BYTES, CallMemory, ELEMENT_BYTES};
use crate::middleware::admission::CallAdmission;
use crate::middleware::audit::AuditedCall;
use crate::middleware::trace::record_grpc_code;
use crate::{Api, status};

/// Memory that an ordered operation uses in addition to its message: future, queue slot and response.
const OPERATION_OVERHEAD_BYTES: usize = 512;

/// An independent get of a larger value is declined, because it would delay the other results.
const VALUE_BYTES_MAX: usize = 32 << 10;

/// Number of consecutive results after which the task yields to the runtime.
const RESULTS_PER_YIELD: u32 = 256;

/// How the operations of a stream relate to each other.
pub(super) enum Mode {
    Ordered,
    /// The admission is `None` for a request that bypasses admission control.
    Independent(Option<CallAdmission>),
}

/// The client of a stream.
pub struct StreamClient {
    pub caller: Caller,
    pub memory: CallMemory,
    /// The call that opened the stream, for the audit log. `None` if authentication is disabled.
    pub audited: Option<AuditedCall>,
}

impl StreamClient {
    pub(super) fn of(extensions: &http::Extensions) -> Self {
        Self {
            caller: crate::call::caller(extensions),
            memory: CallMemory::of(extensions),
            audited: extensions.get().cloned(),
        }
    }
}

/// An operation that a client has sent.
pub(super) struct Submission {
    pub(super) tag: Tag,
    /// `None` declines the operation.
    pub(super) operation: Result<Option<Operation>>,
    pub(super) timeout: Option<Duration>,
    /// The part of the timeout that has already passed.
    pub(super) waited: Duration,
}

/// Identifies an operation to its client, in traces and in the audit log.
pub(super) struct Tag {
    pub(super) id: u64,
    /// The method for the audit log, if it differs from that of the stream.
    pub(super) rpc: Option<Rpc>,
    pub(super) trace: current::Call,
    pub(super) span: Option<Box<ActiveSpan>>,
}

/// The result of an operation.
pub(super) struct Completion {
    pub(super) id: u64,
    /// `None` if the operation was declined.
    pub(super) response: Option<Response>,
}

/// Counts an operation against its user's limits and its client's share of the requests in flight.
struct Permits {
    _user: Option<CallPermit>,
    _slot: Option<Charge>,
}

/// A plain put or delete that waits for its outcome.
struct PendingWrite {
    tag: Tag,
    bytes: usize,
    /// `None` for an independent write.
    key: Option<PipelinedKey>,
    write: QueuedWrite,
    _permits: Permits,
    _memory: Option<Charge>,
}

/// Any other operation in flight.
struct PendingOperation {
    tag: Tag,
    bytes: usize,
    keys: Keys,
    _permits: Permits,
    /// Counts the response against the client's memory budget until the executor returns it.
    _memory: CallMemory,
}

/// The result of an operation's future, and the trace id that it has logged, if any.
type FutureOutput = (PendingOperation, Result<Option<Response>>, Option<TraceId>);

/// What starting an operation has led to.
enum Start {
    Done(Option<Response>),
    Write { key: Option<PipelinedKey>, write: StartedWrite, memory: Option<Charge> },
    Future { keys: Keys, memory: CallMemory, response: ResponseFuture },
}

type StartedWrite = (kvstore_core::ticket::Ticket, QueuedWrite, tokio::time::Instant);
type ResponseFuture = BoxFuture<'static, Result<Option<Response>>>;

/// Runs the operations of one stream.
pub(super) struct Executor {
    api: Api,
    client: StreamClient,
    mode: Mode,
    /// The operations that are yet to be read, or else the result of the stream.
    source: Result<BoxStream<'static, Result<Submission, Status>>, Option<Status>>,
    /// An operation that was received, but must wait for conflicting operations in flight.
    held: Option<Submission>,
    writes: TicketSet<PendingWrite>,
    /// The operations in flight that are not in `writes`.
    futures: FuturesUnordered<BoxFuture<'static, FutureOutput>>,
    bytes_in_flight: usize,
    keys: KeysInFlight,
    stopping: Pin<Box<WaitForCancellationFutureOwned>>,
    in_a_row: u32,
}

impl Executor {
    pub(super) fn new(
        api: Api,
        client: StreamClient,
        mode: Mode,
        submissions: BoxStream<'static, Result<Submission, Status>>,
    ) -> Self {
        let stopping = Box::pin(api.0.traffic.next_closing().cancelled_owned());
        Self {
            api,
            client,
            mode,
            source: Ok(submissions),
            held: None,
            writes: TicketSet::default(),
            futures: FuturesUnordered::new(),
            bytes_in_flight: 0,
            keys: KeysInFlight::default(),
            stopping,
            in_a_row: 0,
        }
    }

    pub(super) const fn is_ordered(&self) -> bool {
        matches!(self.mode, Mode::Ordered)
    }

    /// Starts no more operations, and ends with `error` after those in flight.
    pub(super) fn stop(&mut self, error: &Error) {
        if self.source.is_ok() {
            self.source = Err(Some(status::to_tonic(error)));
        }
    }

    /// Returns the next result. Without `may_start`, only the operations in flight make progress.
    pub(super) fn poll_completion(
        &mut self,
        context: &mut Context<'_>,
        may_start: bool,
    ) -> Poll<Option<Result<Completion, Status>>> {
        self.in_a_row += 1;
        if self.in_a_row > RESULTS_PER_YIELD {
            self.stops_now(context);
            self.in_a_row = 0;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }

        loop {
            if !self.writes.is_empty()
                && let Poll::Ready((pending, answer)) = self.writes.poll_next(context)
            {
                return Poll::Ready(Some(Ok(self.finish_write(pending, answer))));
            }
            if !self.futures.is_empty()
                && let Poll::Ready(Some(output)) = self.futures.poll_next_unpin(context)
            {
                return Poll::Ready(Some(Ok(self.finish_future(output))));
            }

            if may_start && let Poll::Ready(Some(submission)) = self.poll_submission(context) {
                if let Some(completion) = self.submit(submission) {
                    return Poll::Ready(Some(Ok(completion)));
                }
            } else if self.in_flight() == 0
                && let Err(end) = &mut self.source
            {
                return Poll::Ready(end.take().map(Err));
            } else if !self.stops_now(context) {
                self.in_a_row = 0;
                return Poll::Pending;
            }
        }
    }

    fn in_flight(&self) -> usize {
        self.writes.len() + self.futures.len()
    }

    fn window_is_open(&self) -> bool {
        let limits = self.api.limits();
        !self.is_ordered()
            || self.in_flight() < limits.session_operations
                && self.bytes_in_flight < limits.session_bytes
    }

    /// Returns true the first time the executor sees that the node is stopping or degraded, and
    /// registers the waker until then.
    ///
    /// This takes a lock, so it is called only before the executor waits or yields, which happens at
    /// least once every [`RESULTS_PER_YIELD`] results.
    fn stops_now(&mut self, context: &mut Context<'_>) -> bool {
        let traffic = &self.api.0.traffic;
        if self.source.is_err()
            || !traffic.is_closed() && self.stopping.as_mut().poll(context).is_pending()
        {
            return false;
        }

        let error = traffic.rejection("operations without a response were not started");
        self.stop(&error);
        true
    }

    /// Returns the next operation that may start. Returns `Pending` if no operation is ready, or if
    /// the stream is at its limit of in-flight operations or bytes.
    fn poll_submission(&mut self, context: &mut Context<'_>) -> Poll<Option<Submission>> {
        if !self.window_is_open() {
            return Poll::Pending;
        }
        let Ok(source) = &mut self.source else { return Poll::Ready(None) };

        let submission = match self.held.take() {
            Some(held) => held,
            None => match ready!(source.poll_next_unpin(context)) {
                Some(Ok(submission)) => submission,
                end => {
                    let limit = self.api.limits().request_bytes;
                    let error = end.and_then(Result::err);
                    self.source = Err(error.map(|error| status::of_transport(error, limit)));
                    return Poll::Ready(None);
                }
            },
        };

        if self.is_ordered()
            && let Ok(Some(operation)) = &submission.operation
            && self.keys.blocks(operation, self.uses_ticket(operation))
        {
            self.held = Some(submission);
            return Poll::Pending;
        }
        Poll::Ready(Some(submission))
    }

    /// True if `operation` would join `writes` instead of becoming a future.
    fn uses_ticket(&self, operation: &Operation) -> bool {
        match operation {
            Operation::Put(put) => is_plain(put) && put.comment.is_none() && !self.writes.is_full(),
            Operation::Delete(delete) => delete.comment.is_none() && !self.writes.is_full(),
            _ => false,
        }
    }

    /// Starts an operation, and adds it to those in flight unless it completes immediately.
    fn submit(&mut self, submission: Submission) -> Option<Completion> {
        let Submission { mut tag, operation, timeout, waited } = submission;
        let trace = tag.trace.clone();

        trace.run(|| {
            let started = self.admit().and_then(|permits| {
                let Some(operation) = operation? else {
                    return Ok((Start::Done(None), 0, permits));
                };
                let bytes = self.memory_of(&operation);
                Ok((self.start(operation, bytes, timeout, waited)?, bytes, permits))
            });
            let (start, bytes, permits) = match started {
                Ok(started) => started,
                Err(error) => return Some(self.complete(tag, Err(error))),
            };

            match start {
                Start::Done(response) => return Some(self.complete(tag, Ok(response))),
                Start::Write { key, write: (ticket, write, deadline), memory } => {
                    let pending =
                        PendingWrite { tag, bytes, key, write, _permits: permits, _memory: memory };
                    self.writes.push(ticket, deadline, pending);
                }
                Start::Future { keys, memory, response } => {
                    self.keys.add(&keys);
                    let trace = std::mem::take(&mut tag.trace);
                    let pending =
                        PendingOperation { tag, bytes, keys, _permits: permits, _memory: memory };
                    let output = response.map(|it| (pending, it, current::known_trace_id()));
                    self.futures.push(Box::pin(trace.scope(output)));
                }
            }
            self.bytes_in_flight += bytes;
            None
        })
    }

    /// Does what the authentication and admission layers do for a unary call.
    fn admit(&mut self) -> Result<Permits> {
        // Permissions may have changed since the last operation.
        if let Err(error) = self.api.renew_unlogged(&mut self.client.caller) {
            if !self.is_ordered() {
                self.stop(&error);
            }
            return Err(error);
        }

        let user = self.client.caller.enter(|| SystemClock.steady())?;
        let slot = match &self.mode {
            Mode::Independent(Some(admission)) => Some(admission.take_slot()?),
            Mode::Independent(None) | Mode::Ordered => None,
        };
        Ok(Permits { _user: user, _slot: slot })
    }

    /// Estimates the memory that an operation uses while it is in flight.
    fn memory_of(&self, operation: &Operation) -> usize {
        let elements = match operation {
            Operation::BatchPut(batch) => batch.entries.len(),
            Operation::BatchGet(batch) => batch.keys.len(),
            Operation::Txn(txn) => {
                txn.conditions.len() + txn.operations.len() + txn.otherwise.len()
            }
            Operation::Range(range) => range.filter.len() + range.fields.len(),
            Operation::Count(count) => count.filter.len(),
            Operation::RenewLeases(renewal) => renewal.ids.len(),
            _ => 0,
        };
        let decoded = operation.encoded_len() + elements * ELEMENT_BYTES;

        // No window bounds the independent operations, so they are charged like unary calls.
        if self.is_ordered() {
            decoded + OPERATION_OVERHEAD_BYTES
        } else {
            decoded.saturating_sub(COVERED_BYTES) + CALL_BYTES
        }
    }

    /// Passes an operation that uses `bytes` of memory to its handler.
    fn start(
        &mut self,
        operation: Operation,
        bytes: usize,
        timeout: Option<Duration>,
        waited: Duration,
    ) -> Result<Start> {
        let StreamClient { caller, memory, .. } = &self.client;
        let is_ordered = self.is_ordered();
        let new_call =
            || Call::within(caller.clone(), timeout, self.api.limits()).backdated(waited);

        if let Operation::Get(get) = operation {
            let bytes_max = if is_ordered { usize::MAX } else { VALUE_BYTES_MAX };
            let read = match self.api.get_now(get, caller, memory, bytes_max)? {
                GetAttempt::Done(response) => {
                    return Ok(Start::Done(Some(Response::Get(response))));
                }
                GetAttempt::Wait(read) => read,
            };

            let memory = memory.sibling(bytes + read.pointer_bytes())?;
            let keys = if is_ordered { Keys::read([read.key()]) } else { Keys::default() };
            let (api, call) = (self.api.clone(), new_call().charged_to(memory.clone()));
            let response = Box::pin(async move {
                Ok(api.get_fresh(read, call, bytes_max).await?.map(Response::Get))
            });
            return Ok(Start::Future { keys, memory, response });
        }

        if is_ordered && self.api.is_etcd_mode() && is_write(&operation) {
            let message = "a session cannot write in etcd mode; nothing was changed; send the write as a call of its own, or in a batch";
            return Err(Error::new(Reason::FailedPrecondition, message));
        }

        if !self.uses_ticket(&operation) {
            let memory = memory.sibling(bytes)?;
            let keys = if is_ordered { Keys::of(&operation) } else { Keys::default() };
            let response = dispatch(&self.api, operation, new_call().charged_to(memory.clone()));
            return Ok(Start::Future { keys, memory, response });
        }

        let memory = memory.charge_sibling(bytes)?;
        let call = new_call();
        let key = is_ordered.then(|| PipelinedKey::of(&operation));
        let turn = key.map(|key| self.keys.add_pipelined(key));
        let queued = match operation {
            Operation::Put(put) => self.api.queue_put(put, &call, turn),
            Operation::Delete(delete) => self.api.queue_delete(delete, &call, turn),
            _ => unreachable!("only puts and deletes use a ticket"),
        };

        let (ticket, write) = queued.inspect_err(|_| self.keys.remove_pipelined(key))?;
        Ok(Start::Write { key, write: (ticket, write, call.deadline), memory })
    }

    fn finish_write(&mut self, mut pending: PendingWrite, answer: Answer) -> Completion {
        self.bytes_in_flight -= pending.bytes;
        self.keys.remove_pipelined(pending.key);

        std::mem::take(&mut pending.tag.trace).run(|| {
            let response = self.api.finish_write(&pending.write, answer);
            self.complete(pending.tag, response.map(Some))
        })
    }

    fn finish_future(&mut self, (pending, response, trace_id): FutureOutput) -> Completion {
        self.bytes_in_flight -= pending.bytes;
        self.keys.remove(&pending.keys);
        current::Call::new(trace_id, None).run(|| self.complete(pending.tag, response))
    }

    /// Ends an operation's span, and audits its error. Call this in the operation's trace context.
    #[inline]
    fn complete(&self, tag: Tag, response: Result<Option<Response>>) -> Completion {
        let Tag { id, rpc, span, .. } = tag;
        let response = response.unwrap_or_else(|error| {
            if let Some(mut span) = span {
                record_grpc_code(&mut span, status::codes(error.kind()).0);
            }
            if let Some(stream) = &self.client.audited {
                let inner = rpc.map(|rpc| stream.of_inner_call(rpc.path()));
                let audited = inner.as_ref().unwrap_or(stream);
                self.api.0.audit.refused(Some(&self.client.caller), audited, &error);
            }
            Some(Response::Status(status::to_rpc(&error)))
        });
        Completion { id, response }
    }
}

/// Turns a call of a handler into a future that owns its arguments.
macro_rules! start {
    (eager, $api:ident.$handler:ident($($argument:ident),*)) => {
        $api.$handler($($argument),*)
    };
    (lazy, $api:ident.$handler:ident($($argument:ident),*)) => {{
        let api = $api.clone();
        async move { api.$handler($($argument),*).await }
    }};
}

macro_rules! define_dispatch {
    ($(service $module:ident::$service:ident {
        unary { $($rpc:ident $handler:ident $request:tt -> $response:ident $class:tt $($start:ident)?;)* }
        streaming $streaming:tt
    })*) => {
        /// Passes an operation to its handler.
        fn dispatch(api: &Api, operation: Operation, call: Call) -> ResponseFuture {
            match operation {
                $($($(Operation::$rpc(request) => {
                    let response = start!($start, api.$handler(request, call));
                    Box::pin(response.map_ok(|response| Some(Response::$rpc(response))))
                })?)*)*
            }
        }
    };
}

kvstore_core::operation_table!(define_dispatch);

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
