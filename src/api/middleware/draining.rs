//! Request body wrappers for graceful shutdown and connection draining. A stopping node waits for a
//! body that is still arriving, but aborts one that has stalled. A session ends before its
//! connection closes, so that the client knows which operations were applied.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Version};
use http_body::{Body as HttpBody, Frame, SizeHint};
use kvstore_core::error::{Error, Reason};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::middleware::admission::{BodyRejection, InFlight};

/// How long a request body may stall during shutdown before the request is aborted.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// A busy session checks whether its connection is draining after this many consecutive frames.
const FRAMES_IN_A_ROW: u32 = 256;

/// Cancelled when a connection is about to close because it has reached its maximum age, or
/// because its certificate is expiring. Attached to requests that open a session.
#[derive(Debug, Clone)]
pub struct ConnectionDraining(pub CancellationToken);

/// A request body that is aborted if it stalls during shutdown.
pub(crate) struct DrainingBody<B> {
    inner: B,
    in_flight: Arc<InFlight>,
    /// True for HTTP/1, where the stall timer is not created until shutdown begins. That is early
    /// enough, because shutdown wakes an HTTP/1 connection, which then polls the body.
    is_http1: bool,
    /// The stall timer, which is set while no bytes arrive.
    stall_timer: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl<B> DrainingBody<B> {
    pub(crate) fn new(request: Request<B>, in_flight: &Arc<InFlight>) -> Request<Self> {
        let is_http1 = request.version() < Version::HTTP_2;
        let in_flight = Arc::clone(in_flight);
        request.map(|inner| Self { inner, in_flight, is_http1, stall_timer: None })
    }

    /// Ready when the node is stopping and the body has stalled for too long.
    fn poll_stalled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let stopping = self.in_flight.stopping();
        if self.is_http1 && self.stall_timer.is_none() && !stopping.is_cancelled() {
            return Poll::Pending;
        }
        let stall_timer = self.stall_timer.get_or_insert_with(|| {
            let stopped = stopping.clone().cancelled_owned();
            Box::pin(async {
                stopped.await;
                sleep(SILENCE_MAX).await;
            })
        });
        stall_timer.as_mut().poll(context)
    }
}

impl<B> HttpBody for DrainingBody<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<tonic::codegen::StdError>,
{
    type Data = Bytes;
    type Error = tonic::codegen::StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.inner).poll_frame(context) {
            self.stall_timer = None;
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        }
        if self.poll_stalled(context).is_pending() {
            return Poll::Pending;
        }
        self.in_flight.add_unfinished();
        let error = Error::new(
            Reason::NotServing,
            "the node is stopping and the rest of the request did not arrive; it was not applied",
        );
        Poll::Ready(Some(Err(BodyRejection::new(error).into())))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// The request body of a session. It ends when the connection starts draining, and the session then
/// responds to all operations that it has read.
pub(crate) struct Operations<B> {
    inner: B,
    leaving: Pin<Box<WaitForCancellationFutureOwned>>,
    in_a_row: u32,
}

impl<B> Operations<B> {
    pub(crate) fn new(inner: B, leaving: ConnectionDraining) -> Self {
        Self { inner, leaving: Box::pin(leaving.0.cancelled_owned()), in_a_row: 0 }
    }

    /// Returns the error that ends the body once the connection is draining.
    fn poll_leaving(&mut self, context: &mut Context<'_>) -> Poll<BodyRejection> {
        self.in_a_row = 0;
        self.leaving.as_mut().poll(context).map(|()| {
            BodyRejection::new(Error::new(
                Reason::NotServing,
                "the connection has reached kvstore.http2.connection-age, or its client certificate is expiring or revoked; operations without a response were not started",
            ))
        })
    }
}

impl<B> HttpBody for Operations<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<tonic::codegen::StdError>,
{
    type Data = Bytes;
    type Error = tonic::codegen::StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if self.in_a_row == FRAMES_IN_A_ROW
            && let Poll::Ready(refusal) = self.poll_leaving(context)
        {
            return Poll::Ready(Some(Err(refusal.into())));
        }
        self.in_a_row += 1;
        if let Poll::Ready(frame) = Pin::new(&mut self.inner).poll_frame(context) {
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        }
        self.poll_leaving(context).map(|refusal| Some(Err(refusal.into())))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }
}
