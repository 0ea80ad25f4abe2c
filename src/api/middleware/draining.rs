//! Requests on their way in. A node that stops waits for a body that keeps arriving, and gives up
//! one that does not. A session ends before its connection does, so that its client knows which
//! operations were applied.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Version};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::api::middleware::admission::{BodyRejection, InFlight};
use crate::error::{Error, Reason};

/// Silence of a client, while the node stops, after which its request is given up.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Frames of a session that are read before its connection is checked again.
const FRAMES_IN_A_ROW: u32 = 256;

/// Cancelled when a connection is about to end because of its age. Travels with the requests that
/// open a session.
#[derive(Debug, Clone)]
pub struct ConnectionDraining(pub CancellationToken);

/// The body of a request that a stopping node may have to wait for.
pub(in crate::api) struct DrainingBody<B> {
    inner: B,
    in_flight: Arc<InFlight>,
    /// True for HTTP/1, where the connection, and this body with it, is polled when the node stops.
    is_http1: bool,
    /// Set while no bytes arrive.
    patience: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl<B> DrainingBody<B> {
    pub(in crate::api) fn new(request: Request<B>, in_flight: &Arc<InFlight>) -> Request<Self> {
        let is_http1 = request.version() < Version::HTTP_2;
        let in_flight = Arc::clone(in_flight);
        request.map(|inner| Self { inner, in_flight, is_http1, patience: None })
    }

    /// Ready when the node stops and the client was silent for too long.
    fn poll_patience(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let stopping = self.in_flight.stopping();
        if self.is_http1 && self.patience.is_none() && !stopping.is_cancelled() {
            return Poll::Pending;
        }
        let patience = self.patience.get_or_insert_with(|| {
            let stopped = stopping.clone().cancelled_owned();
            Box::pin(async {
                stopped.await;
                sleep(SILENCE_MAX).await;
            })
        });
        patience.as_mut().poll(context)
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
            self.patience = None;
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        }
        if self.poll_patience(context).is_pending() {
            return Poll::Pending;
        }
        self.in_flight.add_unfinished();
        let error = Error::new(
            Reason::NotServing,
            "the node is stopping and the rest of the request did not come; it was not applied",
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

/// The operations of a session. They end when the connection is about to end. The session then
/// answers all that it has read.
pub(in crate::api) struct Operations<B> {
    inner: B,
    leaving: Pin<Box<WaitForCancellationFutureOwned>>,
    in_a_row: u32,
}

impl<B> Operations<B> {
    pub(in crate::api) fn new(inner: B, leaving: ConnectionDraining) -> Self {
        Self { inner, leaving: Box::pin(leaving.0.cancelled_owned()), in_a_row: 0 }
    }

    /// Ready with the reason when the connection is about to end.
    fn poll_leaving(&mut self, context: &mut Context<'_>) -> Poll<BodyRejection> {
        self.in_a_row = 0;
        self.leaving.as_mut().poll(context).map(|()| {
            BodyRejection::new(Error::new(
                Reason::NotServing,
                "the connection has reached kvstore.http2.connection-age; operations without an answer were not started",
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
