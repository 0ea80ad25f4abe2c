//! The `kvstore-epoch` header, which notifies a shard-aware client that its ring (its cached map of
//! shards to nodes) is stale.
//!
//! A request may carry the epoch of the client's ring. If the node's epoch differs when the
//! response starts, the response carries the node's epoch. This applies to gRPC and REST, including
//! errors. A non-numeric value counts as a stale epoch. Requests without the header cost only one
//! header lookup.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use tonic::server::NamedService;
use tower::Service;

use crate::Api;

/// Carries the client's ring epoch in requests, and the node's ring epoch in responses.
pub const EPOCH_HEADER: HeaderName = HeaderName::from_static("kvstore-epoch");

/// A sentinel that never equals a real ring epoch, because epochs start at 1.
const NO_EPOCH: u64 = 0;

/// The epoch that a client sent, kept to compare with the node's epoch when responding.
pub(crate) struct EpochHeader {
    api: Api,
    known: u64,
}

impl EpochHeader {
    /// Reads the client's ring epoch from a request. Returns `None` if the header is absent.
    pub(crate) fn from_request(api: &Api, headers: &HeaderMap) -> Option<Self> {
        let known = headers.get(EPOCH_HEADER)?;
        let known = known.to_str().ok().and_then(|text| text.parse().ok()).unwrap_or(NO_EPOCH);
        Some(Self { api: api.clone(), known })
    }

    /// Adds the node's epoch to the response if it differs from the client's.
    pub(crate) fn add_if_stale<B>(self, response: &mut Response<B>) {
        let epoch = self.api.0.cluster.epoch();
        if epoch != self.known {
            response.headers_mut().insert(EPOCH_HEADER, HeaderValue::from(epoch));
        }
    }
}

/// Wraps a gRPC service and adds the epoch header to its responses.
#[derive(Clone)]
pub(crate) struct EpochService<S> {
    pub(crate) inner: S,
    pub(crate) api: Api,
}

impl<S: NamedService> NamedService for EpochService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, Q, A> Service<Request<Q>> for EpochService<S>
where
    S: Service<Request<Q>, Response = Response<A>, Error = Infallible>,
    S::Future: Unpin,
{
    type Response = Response<A>;
    type Error = Infallible;
    type Future = EpochFuture<S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        let announcement = EpochHeader::from_request(&self.api, request.headers());
        EpochFuture { inner: self.inner.call(request), announcement }
    }
}

/// The response future of [`EpochService`].
pub(crate) struct EpochFuture<F> {
    inner: F,
    announcement: Option<EpochHeader>,
}

impl<F, A> Future for EpochFuture<F>
where
    F: Future<Output = Result<Response<A>, Infallible>> + Unpin,
{
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Ok(mut response) = ready!(Pin::new(&mut self.inner).poll(context));
        if let Some(announcement) = self.announcement.take() {
            announcement.add_if_stale(&mut response);
        }
        Poll::Ready(Ok(response))
    }
}
