//! Runs an [`Executor`] in a task, and collects its results into shared response messages.
//!
//! The task keeps running while the client does not read, so such a client can neither stall its
//! calls nor keep their request slots. The task also keeps reading the requests, so an independent
//! stream needs no memory reservation for its HTTP/2 window. When too many results wait, the task
//! charges that window and starts no more calls. If the charge is rejected, the stream ends.

use std::collections::VecDeque;
use std::future::{Future as _, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::{Stream, stream};
use kvstore_core::error::{Error, Reason};
use kvstore_db::budget::{Account, Charge, Share};
use kvstore_db::tasks;
use kvstore_net::proto::v1::{PipelineResponse, PipelinedResult};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::executor::Executor;
use crate::Api;
use crate::connections::connection::STREAM_WINDOW;
use crate::connections::relay::relayed;
use crate::memory::COVERED_BYTES;

/// A response message is complete once it has this size.
const MESSAGE_BYTES: usize = 16 << 10;

/// No call starts while the results that wait have this size.
const WAITING_BYTES_MAX: usize = 64 << 10;

/// An independent stream ends once it has had no result for one to two of these periods. Clients
/// close theirs much earlier.
const IDLE_PERIOD: Duration = Duration::from_secs(30);

/// The results that the transport has not taken yet.
#[derive(Default)]
struct Outbox {
    results: VecDeque<(PipelinedResult, usize)>,
    bytes: usize,
    /// `None` for a request that bypasses admission control.
    charge: Option<Charge>,
    /// The result of the stream, once the executor has ended.
    end: Option<Result<(), Status>>,
    transport: Option<Waker>,
    paused_task: Option<Waker>,
}

/// Starts `executor`, and returns its results. Dropping the stream cancels the calls.
pub(super) fn start(
    api: &Api,
    mut executor: Executor,
    account: Option<&Arc<Account>>,
) -> impl Stream<Item = Result<PipelineResponse, Status>> + use<> {
    let charge = account.map(|account| account.force(0));
    let outbox = Arc::new(Mutex::new(Outbox { charge, ..Outbox::default() }));

    let shared = Arc::clone(&outbox);
    let open = executor.is_ordered().then(|| api.0.metrics.held.stream("grpc"));
    let mut idle = (!executor.is_ordered()).then(IdleTimer::new);
    let run = poll_fn(move |context| {
        _ = &open;
        if idle.as_mut().is_some_and(|idle| idle.has_expired(context)) {
            let message = "the stream was idle; calls without a result were not started";
            executor.stop(&Error::new(Reason::NotServing, message));
        }

        let mut outbox = shared.lock();
        let ended = outbox.poll_fill(&mut executor, context);
        if let Some(idle) = &mut idle {
            idle.was_used |= !outbox.results.is_empty();
        }
        if (ended.is_ready() || !outbox.results.is_empty())
            && let Some(transport) = outbox.transport.take()
        {
            transport.wake();
        }
        ended
    });
    let task = AbortOnDropHandle::new(tasks::spawn(relayed(Box::pin(run))));

    let api = api.clone();
    let mut sent_epoch = 0;
    stream::poll_fn(move |context| {
        _ = &task;
        outbox.lock().poll_results(context).map_ok(|results| {
            let epoch = api.0.cluster.epoch();
            let is_known = std::mem::replace(&mut sent_epoch, epoch) == epoch;
            PipelineResponse { results, epoch: if is_known { 0 } else { epoch } }
        })
    })
}

impl Outbox {
    /// Adds the results that are ready. Ready when the executor has ended.
    fn poll_fill(&mut self, executor: &mut Executor, context: &mut Context<'_>) -> Poll<()> {
        loop {
            let is_full = self.bytes >= WAITING_BYTES_MAX;
            match executor.poll_completion(context, !is_full) {
                Poll::Ready(Some(Ok(completion))) => {
                    let result = PipelinedResult::from(completion);
                    let bytes = result.encoded_len() + size_of::<PipelinedResult>();
                    self.results.push_back((result, bytes));
                    self.set_bytes(self.bytes + bytes);
                }
                Poll::Ready(end) => {
                    self.end = Some(end.transpose().map(drop));
                    return Poll::Ready(());
                }
                Poll::Pending if is_full => {
                    self.pause(executor, context);
                    return Poll::Pending;
                }
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Waits for the transport. An ordered stream has reserved its window when it was admitted.
    fn pause(&mut self, executor: &mut Executor, context: &Context<'_>) {
        self.paused_task = Some(context.waker().clone());

        if let Some(charge) = self.charge.as_mut().filter(|_| !executor.is_ordered())
            && let Err(error) =
                charge.resize(self.bytes + STREAM_WINDOW as usize, Share::ThreeQuarters)
        {
            executor.stop(&error);
        }
    }

    fn set_bytes(&mut self, bytes: usize) {
        self.bytes = bytes;
        if let Some(charge) = &mut self.charge {
            charge.set(bytes.saturating_sub(COVERED_BYTES));
        }
    }

    /// Takes the results of one message.
    fn poll_results(
        &mut self,
        context: &Context<'_>,
    ) -> Poll<Option<Result<Vec<PipelinedResult>, Status>>> {
        if self.results.is_empty() {
            if let Some(end) = &mut self.end {
                return Poll::Ready(std::mem::replace(end, Ok(())).err().map(Err));
            }
            self.transport = Some(context.waker().clone());
            return Poll::Pending;
        }

        let mut results = Vec::with_capacity(self.results.len().min(MESSAGE_BYTES / 128));
        let mut taken = 0;
        while taken < MESSAGE_BYTES
            && let Some((result, bytes)) = self.results.pop_front()
        {
            results.push(result);
            taken += bytes;
        }

        self.set_bytes(self.bytes - taken);
        if let Some(task) = self.paused_task.take() {
            task.wake();
        }
        Poll::Ready(Some(Ok(results)))
    }
}

/// Detects an idle stream without resetting a timer for each call.
struct IdleTimer {
    period: Pin<Box<Sleep>>,
    was_used: bool,
}

impl IdleTimer {
    fn new() -> Self {
        Self { period: Box::pin(sleep(IDLE_PERIOD)), was_used: false }
    }

    fn has_expired(&mut self, context: &mut Context<'_>) -> bool {
        while self.period.as_mut().poll(context).is_ready() {
            if !std::mem::take(&mut self.was_used) {
                return true;
            }
            self.period.as_mut().reset(Instant::now() + IDLE_PERIOD);
        }
        false
    }
}
