//! The header `kvstore-epoch`: tells a client that routes by itself that its ring is old.
//!
//! A request may carry the epoch that the client knows. If the ring has another epoch when the
//! answer begins, the answer carries that one. This holds for gRPC, REST and errors alike. A header
//! that is no number counts as an old epoch. Requests without the header cost one look into their
//! headers.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use tonic::server::NamedService;
use tower::Service;

use crate::api::Api;

/// In requests: the epoch of the client's ring. In answers: that of the node's.
pub(in crate::api) const EPOCH_HEADER: HeaderName = HeaderName::from_static("kvstore-epoch");

/// An epoch that no ring has.
const NO_EPOCH: u64 = 0;

/// Adds the epoch to an answer for a client that sent another one.
pub(in crate::api) struct EpochHeader {
    api: Api,
    known: u64,
}

impl EpochHeader {
    /// Reads the epoch from a request's headers; `None` without one.
    pub(in crate::api) fn asked(api: &Api, headers: &HeaderMap) -> Option<Self> {
        let known = headers.get(EPOCH_HEADER)?;
        let known = known.to_str().ok().and_then(|text| text.parse().ok()).unwrap_or(NO_EPOCH);
        Some(Self { api: api.clone(), known })
    }

    /// Adds the node's epoch if the client sent another one.
    pub(in crate::api) fn tell<B>(self, response: &mut Response<B>) {
        let epoch = self.api.0.cluster.epoch();
        if epoch != self.known {
            response.headers_mut().insert(EPOCH_HEADER, HeaderValue::from(epoch));
        }
    }
}

/// A gRPC service whose answers tell the epoch.
#[derive(Clone)]
pub(in crate::api) struct EpochService<S> {
    pub(in crate::api) inner: S,
    pub(in crate::api) api: Api,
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
        let announcement = EpochHeader::asked(&self.api, request.headers());
        EpochFuture { inner: self.inner.call(request), announcement }
    }
}

/// See [`EpochService`].
pub(in crate::api) struct EpochFuture<F> {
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
            announcement.tell(&mut response);
        }
        Poll::Ready(Ok(response))
    }
}
