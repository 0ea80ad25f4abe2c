//! Automatic pipelining: the small calls on one connection share a `Multiplex` stream. This module
//! decides when a stream opens and ends, and when calls are unary instead. See "Pipelining" in
//! `clients/SPECIFICATION.md`.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use super::call_stream::{CallStream, QueuedCall, Reply, SendHalf, Ticket, stub};
use super::channel::Connection;
use super::failure::has_reason;
use super::peer::Peer;
use super::{Channel, Shared};

/// A larger request has its own RPC.
pub(super) const CALL_BYTES_MAX: usize = 16 << 10;

/// How long calls wait for the response headers of a connection's first stream.
const HEADERS_WAIT: Duration = Duration::from_secs(1);

/// A stream is half-closed after this time without calls, or at this age.
const IDLE_MAX: Duration = Duration::from_secs(1);
const AGE_MAX: Duration = Duration::from_secs(10);

/// How long calls stay unary after a node or a proxy has rejected a stream.
const PAUSE: Duration = Duration::from_secs(10);

/// The lowest stream limit that leaves capacity for a unary call beside a stream and its successor.
const STREAM_LIMIT_MIN: usize = 3;

/// The pipelining state of one connection. It is not shared by all connections to a node, because
/// a load balancer may send each connection to another server.
#[derive(Default)]
pub(super) struct Pipeline(Mutex<State>);

#[derive(Default)]
struct State {
    support: Support,
    paused_until: Option<Instant>,
    stream: Option<SendHalf>,
}

/// Whether the other end of a connection serves `Multiplex`.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Support {
    /// Calls wait for the response headers of the first stream.
    #[default]
    Unknown,
    /// A stream was rejected, or its headers are late. Calls are unary until a stream has headers.
    Doubtful,
    Confirmed,
}

/// The future reply of a call. Dropping it removes the call from the queue.
pub(super) struct PendingReply {
    receiver: oneshot::Receiver<Reply>,
    /// `None` after the reply.
    queued: Option<(Arc<CallStream>, Ticket)>,
}

impl Future for PendingReply {
    type Output = Reply;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Reply> {
        let reply = ready!(self.receiver.poll_unpin(context));
        self.queued = None;
        Poll::Ready(reply.expect("the stream outlives this future, and completes every call"))
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        if let Some((stream, ticket)) = &self.queued {
            stream.withdraw(*ticket);
        }
    }
}

impl Connection {
    /// Queues a call on the current stream, which is opened if necessary. Returns `None` if the call
    /// must be unary.
    pub(super) fn pipeline(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        peer: &Peer,
        (mut call, receiver): (QueuedCall, oneshot::Receiver<Reply>),
    ) -> Option<PendingReply> {
        let mut state = self.pipeline.0.lock();
        if state.paused_until.is_some_and(|end| Instant::now() < end) {
            return None;
        }
        state.paused_until = None;

        let is_doubtful = state.support == Support::Doubtful;
        match &state.stream {
            Some(SendHalf(stream)) if !is_doubtful => match stream.push(call) {
                Ok(ticket) => {
                    let queued = Some((Arc::clone(stream), ticket));
                    return Some(PendingReply { receiver, queued });
                }
                Err(returned) => call = *returned,
            },
            Some(SendHalf(stream)) if !stream.is_half_closed() => return None,
            _ => {}
        }

        let is_held = state.support != Support::Confirmed;
        let stream = CallStream::new(is_held, Arc::clone(&peer.is_gathering));
        let ticket = if is_doubtful { None } else { stream.push(call).ok() };
        state.stream = Some(SendHalf(Arc::clone(&stream)));
        drop(state);

        let driver = StreamDriver {
            stream: Arc::clone(&stream),
            connection: Arc::downgrade(self),
            shared: Arc::downgrade(shared),
        };
        tokio::spawn(driver.run(self.channel.clone()));
        ticket.map(|ticket| PendingReply { receiver, queued: Some((stream, ticket)) })
    }
}

/// The task that runs the RPC of one stream. Its references are weak, so that dropping the last
/// client closes the connection.
struct StreamDriver {
    stream: Arc<CallStream>,
    connection: Weak<Connection>,
    shared: Weak<Shared>,
}

impl StreamDriver {
    async fn run(self, channel: Channel) {
        let Some(closed) = self.shared.upgrade().map(|shared| shared.closed.clone()) else {
            return self.stream.end(&Reply::NotStarted);
        };
        let mut has_results = false;
        // A branch that ends drops the RPC, which cancels it.
        let status = tokio::select! {
            biased;
            result = self.exchange(channel, &mut has_results) => result.err(),
            () = self.limit_lifetime() => None,
            () = closed.cancelled() => None,
        };

        let has_reason = status.as_ref().is_some_and(has_reason);
        let is_rejected = !has_results
            && status.as_ref().is_some_and(|status| {
                has_reason || !may_be_transport(status.code()) || self.stream.is_held()
            });
        if is_rejected {
            self.update(|state| {
                state.support = Support::Doubtful;
                state.paused_until = Some(Instant::now() + PAUSE);
            });
        }

        self.stream.end(&match status {
            _ if has_reason || is_rejected => Reply::NotStarted,
            Some(status) => Reply::Lost(Status::unavailable(super::failure::with_root(&status))),
            None => Reply::Lost(Status::unavailable("the stream ended without the call's result")),
        });
    }

    /// Opens the RPC, and delivers results until it ends.
    async fn exchange(&self, channel: Channel, has_results: &mut bool) -> Result<(), Status> {
        let response = stub(channel).multiplex(Arc::clone(&self.stream).requests()).await?;
        // tonic reports an HTTP error, such as a proxy's error page, only with the first message.
        if is_grpc(response.metadata()) {
            self.confirm(response.metadata())?;
        }

        let mut messages = response.into_inner();
        let mut epoch = 0;
        while let Some(message) = messages.message().await? {
            *has_results |= !message.results.is_empty();
            if message.epoch != 0 {
                epoch = message.epoch;
            }
            // Every message repeats the check, because a refresh may have fetched an outdated ring.
            if epoch != 0
                && let Some(shared) = self.shared.upgrade()
                && let Some(router) = &shared.router
            {
                router.check_epoch(epoch);
            }
            self.stream.deliver(message.results);
        }

        if self.stream.is_held() {
            return Err(Status::unimplemented("the stream ended without response headers"));
        }
        Ok(())
    }

    /// Handles the response headers.
    fn confirm(&self, headers: &MetadataMap) -> Result<(), Status> {
        if let Some(shared) = self.shared.upgrade() {
            shared.request_ids.observe(headers);
        }
        if self.stream.is_held() {
            let limit = self.connection.upgrade().and_then(|connection| connection.stream_limit());
            if limit.is_some_and(|limit| limit < STREAM_LIMIT_MIN) {
                return Err(Status::unimplemented("the stream would block unary calls"));
            }
            self.update(|state| state.support = Support::Confirmed);
            self.stream.release();
        }
        Ok(())
    }

    /// Half-closes the stream when it is idle or old. Returns when the stream should be cancelled.
    async fn limit_lifetime(&self) {
        let expiry = Instant::now() + AGE_MAX;
        sleep(HEADERS_WAIT).await;
        if self.stream.is_held() {
            self.update(|state| state.support = Support::Doubtful);
            self.stream.return_queued();
        }

        while !self.stream.is_half_closed() {
            let now = Instant::now();
            let end = expiry.min(self.stream.idle_since().unwrap_or(now) + IDLE_MAX);
            if end <= now {
                break;
            }
            sleep_until(end).await;
        }
        if self.stream.is_held() {
            // After a half-close, even a proxy that buffers requests would send response headers.
            return;
        }

        self.stream.half_close();
        // The first delay lets the node end the stream normally.
        sleep(IDLE_MAX).await;
        while self.stream.is_awaited() {
            sleep(IDLE_MAX).await;
        }
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        if let Some(connection) = self.connection.upgrade() {
            change(&mut connection.pipeline.0.lock());
        }
    }
}

fn is_grpc(headers: &MetadataMap) -> bool {
    headers.get("content-type").is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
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
