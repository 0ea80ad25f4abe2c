//! The server side of a lane (an ordered peer channel): starts handling messages in order, runs the
//! handlers concurrently, and sends the replies that finish together as one batch.
//!
//! The connection drives this stream by polling it for replies. Each poll first starts new
//! messages, then yields the finished replies.
//!
//! * A message's future is polled once before the next message's future is created, so order is
//!   preserved up to each handler's first suspension point.
//! * At most [`IN_FLIGHT_BYTES_MAX`] bytes of messages are handled at once. Beyond that,
//!   reading stops and flow control applies backpressure to the sender.
//! * When the sender closes its side, the stream ends after the started messages have been
//!   answered.
//! * When this node stops or the sender is removed from the cluster, reading stops. Started
//!   messages are answered, and the stream then ends with the reason.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::vec;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt as _};
use kvstore_core::cluster::NodeName;
use kvstore_core::telemetry::Tracer;
use tonic::Status;

use super::batch::{Batch, FRAME_OVERHEAD_BYTES, wake_after_other_tasks};
use super::crash_detector::StreamGuard;
use super::rejection::PeerRejection;
use super::traced::work_for;
use crate::peers::transport::{IN_FLIGHT_BYTES_MAX, Receiver};
use crate::proto::raft::{ExchangeRequest, ExchangeResponse, Frame};

/// How often a batch of replies may yield to other tasks before it is sent.
const YIELDS_MAX: u32 = 16;

/// The stream of replies to one peer's message stream `M`.
pub struct Exchange<M> {
    from: NodeName,
    receiver: Arc<dyn Receiver>,
    tracer: Tracer,
    messages: M,
    /// Released when `messages` ends, because handlers can outlive the connection by far.
    guard: Option<StreamGuard>,
    /// Messages that were received but not started yet.
    arrived: vec::IntoIter<Frame>,
    working: FuturesUnordered<PendingRequest>,
    working_bytes: usize,
    /// Finished replies that wait for further replies, and how often they have yielded for that.
    gathered: (Batch, u32),
    /// Completes when this node must stop serving the peer, because this node is stopping or the
    /// peer is no longer a member.
    over: BoxFuture<'static, PeerRejection>,
    end: Option<Result<(), Status>>,
}

/// A message whose handler is running.
struct PendingRequest {
    id: u64,
    bytes: usize,
    reply: BoxFuture<'static, Bytes>,
}

struct CompletedRequest {
    bytes: usize,
    frame: Frame,
}

impl Future for PendingRequest {
    type Output = CompletedRequest;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<CompletedRequest> {
        let (id, bytes) = (self.id, self.bytes);
        self.reply.as_mut().poll(context).map(|message| CompletedRequest {
            bytes,
            frame: Frame { id, message, traced: Bytes::new() },
        })
    }
}

impl<M: Stream<Item = Result<ExchangeRequest, Status>> + Unpin> Exchange<M> {
    pub(super) fn new(
        from: NodeName,
        (receiver, tracer): (Arc<dyn Receiver>, Tracer),
        messages: M,
        guard: StreamGuard,
        over: BoxFuture<'static, PeerRejection>,
    ) -> Self {
        Self {
            from,
            receiver,
            tracer,
            messages,
            guard: Some(guard),
            arrived: Vec::new().into_iter(),
            working: FuturesUnordered::new(),
            working_bytes: 0,
            gathered: (Batch::default(), 0),
            over,
            end: None,
        }
    }

    /// Polls for the next message to start. Pending if there is none, or if the in-flight limit is
    /// reached.
    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Option<Frame>> {
        loop {
            if self.working_bytes >= IN_FLIGHT_BYTES_MAX {
                return Poll::Pending;
            }
            if let Some(frame) = self.arrived.next() {
                return Poll::Ready(Some(frame));
            }
            if self.end.is_some() {
                self.guard.take();
                return Poll::Ready(None);
            }
            match self.messages.poll_next_unpin(context) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Some(Ok(request))) => self.arrived = request.frames.into_iter(),
                Poll::Ready(Some(Err(status))) => self.end = Some(Err(status)),
                Poll::Ready(None) => self.end = Some(Ok(())),
            }
        }
    }

    /// Starts handling a message. Returns the reply if it is ready immediately.
    fn begin(&mut self, frame: Frame, context: &mut Context<'_>) -> Option<Frame> {
        let bytes = frame.message.len() + FRAME_OVERHEAD_BYTES;
        let work = || self.receiver.receive(&self.from, frame.message);
        let reply = work_for(&frame.traced, &self.tracer, &self.from, work);
        let mut working = PendingRequest { id: frame.id, bytes, reply };
        match Pin::new(&mut working).poll(context) {
            Poll::Ready(finished) => Some(finished.frame),
            Poll::Pending => {
                self.working_bytes += bytes;
                self.working.push(working);
                None
            }
        }
    }
}

impl<M: Stream<Item = Result<ExchangeRequest, Status>> + Unpin> Stream for Exchange<M> {
    type Item = Result<ExchangeResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if this.end.is_none()
            && let Poll::Ready(refusal) = this.over.as_mut().poll(context)
        {
            this.end = Some(Err(refusal.into()));
            this.arrived = Vec::new().into_iter();
        }
        let (mut replies, yields) = std::mem::take(&mut this.gathered);
        let bytes_before = replies.bytes();
        while replies.has_room()
            && let Poll::Ready(Some(frame)) = this.poll_message(context)
        {
            replies.extend(this.begin(frame, context));
        }
        while replies.has_room()
            && let Poll::Ready(Some(finished)) = this.working.poll_next_unpin(context)
        {
            this.working_bytes -= finished.bytes;
            replies.extend([finished.frame]);
        }
        // One sync or round trip completes many handlers in a row, so wait while the batch grows.
        let may_grow =
            replies.bytes() > bytes_before && replies.has_room() && !this.working.is_empty();
        if may_grow && yields < YIELDS_MAX {
            this.gathered = (replies, yields + 1);
            wake_after_other_tasks(context);
            return Poll::Pending;
        }
        if !replies.is_empty() {
            return Poll::Ready(Some(Ok(ExchangeResponse { frames: replies.into_frames() })));
        }
        if !this.working.is_empty() {
            return Poll::Pending;
        }
        match &mut this.end {
            None => Poll::Pending,
            Some(end) => Poll::Ready(std::mem::replace(end, Ok(())).err().map(Err)),
        }
    }
}
