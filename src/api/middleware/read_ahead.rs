//! Reads a request stream ahead of its handler, so that an idle stream needs no memory reservation
//! for its HTTP/2 window.
//!
//! A window fills only while nothing reads the stream, for example because the client does not take
//! its responses. A task therefore moves all data into a buffer, which is charged by its size. When
//! the buffer is full, the task also charges the window, and pauses. If a charge is rejected, the
//! task drops the body, which makes the transport discard its data, and the stream fails.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use kvstore_db::budget::{Account, Charge, Share};
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::body::Body;

use crate::memory::COVERED_BYTES;
use crate::status;

/// The task pauses once the buffer has this size, which is enough for a batch of lease renewals.
const BUFFER_BYTES: usize = 32 << 10;

/// Maximum size of a frame that the handler receives, because its decoder never shrinks.
const FRAME_BYTES: usize = 1 << 10;

/// A request body that a task reads in advance.
pub(super) struct ReadAhead {
    buffer: Arc<Mutex<Buffer>>,
    _task: AbortOnDropHandle<()>,
}

struct Buffer {
    /// A copy of the data, because a frame would keep the connection's read buffer alive.
    data: VecDeque<u8>,
    /// How much data the transport may hold: the window after a pause, and 0 once it is drained.
    unread_bytes: usize,
    charge: Charge,
    /// The result of the body, once it has ended.
    end: Option<Result<(), Status>>,
    handler: Option<Waker>,
    paused_task: Option<Waker>,
}

impl ReadAhead {
    /// Starts to read `body`, whose flow-control window has `window` bytes.
    pub(super) fn new(mut body: Body, window: usize, account: &Arc<Account>) -> Self {
        let buffer = Arc::new(Mutex::new(Buffer {
            data: VecDeque::new(),
            unread_bytes: 0,
            charge: account.force(0),
            end: None,
            handler: None,
            paused_task: None,
        }));

        let shared = Arc::clone(&buffer);
        let task = tokio::spawn(poll_fn(move |context| {
            let mut buffer = shared.lock();
            let ended = buffer.poll_fill(&mut body, window, context).map(|end| buffer.close(end));
            if let Some(handler) = buffer.handler.take() {
                handler.wake();
            }
            ended
        }));
        Self { buffer, _task: AbortOnDropHandle::new(task) }
    }
}

impl Buffer {
    /// Reads until the buffer is full or `body` has no data. Ready when the body has ended.
    fn poll_fill(
        &mut self,
        body: &mut Body,
        window: usize,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Status>> {
        let is_full = loop {
            if self.data.len() >= BUFFER_BYTES {
                break true;
            }
            match Pin::new(&mut *body).poll_frame(context) {
                Poll::Ready(Some(frame)) => {
                    self.data.extend(&frame?.into_data().unwrap_or_default()[..]);
                }
                Poll::Ready(None) => return Poll::Ready(self.set_unread(0)),
                Poll::Pending => break false,
            }
        };

        self.paused_task = is_full.then(|| context.waker().clone());
        self.set_unread(if is_full { window } else { 0 })?;
        Poll::Pending
    }

    fn set_unread(&mut self, bytes: usize) -> Result<(), Status> {
        self.unread_bytes = bytes;
        let total = self.data.capacity().saturating_sub(COVERED_BYTES) + bytes;
        self.charge.resize(total, Share::ThreeQuarters).map_err(|error| status::to_tonic(&error))
    }

    fn close(&mut self, end: Result<(), Status>) {
        if end.is_err() {
            self.unread_bytes = 0;
            self.free_data();
        }
        self.end = Some(end);
    }

    fn free_data(&mut self) {
        self.data = VecDeque::new();
        self.charge.set(self.unread_bytes);
    }
}

impl HttpBody for ReadAhead {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut buffer = self.buffer.lock();
        if buffer.data.is_empty() {
            if let Some(end) = &mut buffer.end {
                return Poll::Ready(std::mem::replace(end, Ok(())).err().map(Err));
            }
            buffer.handler = Some(context.waker().clone());
            return Poll::Pending;
        }

        let length = buffer.data.len().min(FRAME_BYTES);
        let data: Bytes = buffer.data.drain(..length).collect();
        if buffer.data.is_empty() {
            buffer.free_data();
        }
        if let Some(task) = buffer.paused_task.take() {
            task.wake();
        }
        Poll::Ready(Some(Ok(Frame::data(data))))
    }
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt as _, stream};
    use http_body_util::{BodyExt as _, StreamBody};
    use kvstore_db::budget::{Budget, ClientId};
    use tokio::task::yield_now;

    use super::*;

    const WINDOW: usize = 64 << 10;

    /// Returns a stream that stays open after `data`, once its task has run.
    async fn stream_of(data: &[u8], budget: &Arc<Budget>) -> ReadAhead {
        let frame = |part| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(part)));
        let frames: Vec<_> = data.chunks(777).map(frame).collect();
        let body = Body::new(StreamBody::new(stream::iter(frames).chain(stream::pending())));

        let stream = ReadAhead::new(body, WINDOW, &budget.account(&ClientId::IN_PROCESS));
        yield_now().await;
        stream
    }

    #[tokio::test]
    async fn window_is_charged_only_while_the_handler_is_behind() {
        let budget = Budget::new("limit", "bytes", 200 << 10);
        let sent: Vec<u8> = (0..=250).cycle().take(300_000).collect();
        let _idle = stream_of(&sent[..100], &budget).await;
        assert_eq!(budget.used(), 0);

        let mut stalled = stream_of(&sent, &budget).await;
        let charged = budget.used();
        assert!(charged >= WINDOW + BUFFER_BYTES - COVERED_BYTES, "{charged}");

        let rejected = stream_of(&sent, &budget).await;
        assert_eq!(budget.used(), charged);
        let status = rejected.collect().await.expect_err("a second window does not fit");
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);

        let mut received = Vec::new();
        while received.len() < sent.len() {
            let frame = stalled.frame().await.expect("a frame").expect("no error");
            received.extend(frame.into_data().expect("data"));
        }
        yield_now().await;
        assert_eq!(received, sent);
        assert_eq!(budget.used(), 0);
    }
}
