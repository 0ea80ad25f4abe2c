//! A deadline for request bodies, so that a client cannot hold memory by sending slowly (the
//! Slowloris attack).
//!
//! The deadline is a token bucket of waiting time. Waiting for data drains it, and received data
//! refills it. A large body on a slow link therefore succeeds, but a trickle does not.

use std::future::Future as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use kvstore_core::error::{Error, Reason};
use tokio::time::{Instant, Sleep, sleep};
use tonic::codegen::StdError;

use super::admission::BodyRejection;
use crate::call::ClientDeadline;

/// The longest wait for the next part of a body.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The lowest sustained rate at which a body may arrive.
const BYTES_PER_SECOND_MIN: u32 = 4 << 10;

/// The deadline of a body or message that is being received.
pub(crate) struct ReceiveDeadline {
    /// How much longer the server will wait, measured from the last time that data arrived.
    credit: Duration,
    /// The timer, which is created only while waiting for data, because most bodies need no wait.
    timer: Option<Pin<Box<Sleep>>>,
}

impl Default for ReceiveDeadline {
    fn default() -> Self {
        Self { credit: SILENCE_MAX, timer: None }
    }
}

impl ReceiveDeadline {
    /// Records that `bytes` have arrived.
    pub(crate) fn received(&mut self, bytes: usize) {
        if let Some(timer) = self.timer.take() {
            self.credit = timer.deadline().saturating_duration_since(Instant::now());
        }
        if self.credit < SILENCE_MAX {
            let earned = Duration::from_secs(bytes as u64) / BYTES_PER_SECOND_MIN;
            self.credit = SILENCE_MAX.min(self.credit + earned);
        }
    }

    /// Returns `Ready` with an error once the deadline has passed. Call this while waiting for
    /// data.
    pub(crate) fn poll_expired(&mut self, context: &mut Context<'_>) -> Poll<Error> {
        let credit = self.credit;
        ready!(self.timer.get_or_insert_with(|| Box::pin(sleep(credit))).as_mut().poll(context));
        let message = format!(
            "the request stalled for {SILENCE_MAX:?}, or arrived at less than {BYTES_PER_SECOND_MIN} bytes per second; it was not applied"
        );
        Poll::Ready(Error::new(Reason::DeadlineExceeded, message))
    }
}

/// A request body that fails at its [`ReceiveDeadline`], or at the client's own deadline.
pub(super) struct DeadlineBody<B> {
    inner: B,
    deadline: ReceiveDeadline,
    client_deadline: Option<ClientDeadline>,
    /// The timer for `client_deadline`, which is created at the first wait.
    client_timer: Option<Pin<Box<Sleep>>>,
}

impl<B> DeadlineBody<B> {
    pub(super) fn new(inner: B, client_deadline: Option<ClientDeadline>) -> Self {
        Self { inner, deadline: ReceiveDeadline::default(), client_deadline, client_timer: None }
    }

    fn poll_expired(&mut self, context: &mut Context<'_>) -> Poll<Error> {
        if let Some(deadline) = self.client_deadline {
            let start = || Box::pin(sleep(deadline.upload_time_left()));
            if self.client_timer.get_or_insert_with(start).as_mut().poll(context).is_ready() {
                let message =
                    "the deadline passed before the whole request had arrived; it was not applied";
                return Poll::Ready(Error::new(Reason::DeadlineExceeded, message));
            }
        }
        self.deadline.poll_expired(context)
    }
}

impl<B: HttpBody<Data = Bytes, Error = StdError> + Unpin> HttpBody for DeadlineBody<B> {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.inner).poll_frame(context) else {
            let error = ready!(self.poll_expired(context));
            return Poll::Ready(Some(Err(BodyRejection::new(error).into())));
        };
        if let Some(Ok(frame)) = &frame {
            self.deadline.received(frame.data_ref().map_or(0, Bytes::len));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt as _, stream};
    use http_body_util::{BodyExt as _, StreamBody};

    use super::*;

    /// Simulates a body that arrives in 100 chunks of the given size. Returns the number of seconds
    /// after which the deadline expired, or `None` if the body arrived in time.
    async fn fails_after(bytes: usize, interval: Duration) -> Option<u64> {
        let parts = stream::iter(0..100).then(|_| async {
            sleep(interval).await;
            Ok(Frame::data(Bytes::from(vec![0; bytes])))
        });
        let begun = Instant::now();
        let received = DeadlineBody::new(StreamBody::new(Box::pin(parts)), None).collect().await;
        received.is_err().then(|| begun.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn slow_links_succeed_but_stalls_and_trickles_fail() {
        assert_eq!(fails_after(40 << 10, Duration::from_secs(9)).await, None);
        assert_eq!(fails_after(1 << 20, Duration::from_secs(11)).await, Some(10));
        assert_eq!(fails_after(1, Duration::from_secs(3)).await, Some(10));
    }
}
