//! Admission control: limits the number and total size of in-flight requests. Excess requests are
//! rejected with OVERLOADED before their body is read.
//!
//! The same layer wraps both ports, so gRPC, gRPC-Web and REST share the limits. CORS runs before
//! it, so that web pages can read the error.
//!
//! Some requests are exempt. Long-lived `Session` streams are limited by their own window, and
//! Watch and Poll by `kvstore.limits.watchers`. Peer traffic is limited by `peers`, so that clients
//! cannot starve it. Paths outside the API are exempt so that health checks work under overload.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response, header};
use http_body::{Body as HttpBody, Frame, SizeHint};
use pin_project_lite::pin_project;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tower::{Layer, Service};

use crate::api::middleware::draining::{ConnectionDraining, DrainingBody, Operations};
use crate::api::rest::paths;
use crate::api::{rest, status};
use crate::error::Error;

/// The gRPC path of `Session`.
pub const SESSION: &str = "/kvstore.v1.KvService/Session";

/// The paths of Watch and Poll, in gRPC and REST.
const WATCHING: [&str; 4] =
    ["/kvstore.v1.KvService/Watch", "/kvstore.v1.KvService/Poll", paths::WATCH, paths::POLL];

/// Suggested retry delay for a rejected request. A saturated server completes most requests within
/// this time.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Tracks the number and total size of in-flight requests.
#[derive(Debug, Default)]
pub struct InFlight {
    requests: AtomicUsize,
    bytes: AtomicUsize,
    requests_max: usize,
    bytes_max: usize,
    stopping: CancellationToken,
    unfinished: AtomicUsize,
}

impl InFlight {
    /// Admits up to `requests_max` requests with a total of `bytes_max` bytes. Once `stopping` is
    /// cancelled, requests whose bodies stall are aborted.
    pub fn new(requests_max: usize, bytes_max: usize, stopping: CancellationToken) -> Arc<Self> {
        Arc::new(Self { requests_max, bytes_max, stopping, ..Self::default() })
    }

    pub(in crate::api) fn stopping(&self) -> &CancellationToken {
        &self.stopping
    }

    /// Counts a request or connection that was aborted by shutdown.
    pub fn add_unfinished(&self) {
        self.unfinished.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns and resets the number of aborted requests and connections.
    pub fn take_unfinished(&self) -> usize {
        self.unfinished.swap(0, Ordering::Relaxed)
    }

    /// The number of in-flight requests.
    pub fn requests(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }

    /// The total wire size of in-flight requests.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    fn admit(self: &Arc<Self>) -> Result<Arc<AdmissionPermit>, Error> {
        let before = self.requests.fetch_add(1, Ordering::Relaxed);
        let admitted =
            Arc::new(AdmissionPermit { in_flight: Arc::clone(self), bytes: AtomicUsize::new(0) });
        if before < self.requests_max {
            return Ok(admitted);
        }
        let max = self.requests_max;
        Err(overloaded(
            "kvstore.limits.in-flight-requests",
            format!("{max} requests are already in flight"),
            max,
            "requests",
        ))
    }
}

fn overloaded(limit: &str, what: String, max: usize, unit: &str) -> Error {
    Error::overloaded(format!("{what}; the request was not applied ({limit})"), RETRY_AFTER)
        .with("limit", limit)
        .with("max", max)
        .with("unit", unit)
}

/// The permit of an admitted request, released on drop.
#[derive(Debug)]
pub(in crate::api) struct AdmissionPermit {
    in_flight: Arc<InFlight>,
    bytes: AtomicUsize,
}

impl AdmissionPermit {
    fn received(&self, bytes: usize) -> Result<(), Error> {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let before = self.in_flight.bytes.fetch_add(bytes, Ordering::Relaxed);
        let max = self.in_flight.bytes_max;
        if before + bytes <= max {
            return Ok(());
        }
        let what =
            format!("{before} bytes of requests are already in flight, at most {max} are allowed");
        Err(overloaded("kvstore.limits.in-flight-size", what, max, "bytes"))
    }
}

impl Drop for AdmissionPermit {
    fn drop(&mut self) {
        self.in_flight.requests.fetch_sub(1, Ordering::Relaxed);
        self.in_flight.bytes.fetch_sub(self.bytes.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

/// A tower layer that adds admission control to a service.
#[derive(Clone)]
pub struct AdmissionLayer(pub Arc<InFlight>);

impl<S> Layer<S> for AdmissionLayer {
    type Service = Admission<S>;

    fn layer(&self, inner: S) -> Admission<S> {
        Admission { inner, in_flight: Arc::clone(&self.0) }
    }
}

/// The service created by [`AdmissionLayer`].
#[derive(Clone)]
pub struct Admission<S> {
    inner: S,
    in_flight: Arc<InFlight>,
}

impl<S, B> Service<Request<B>> for Admission<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<tonic::codegen::StdError>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Answer<S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        if !is_counted(request.uri().path()) {
            let request =
                if let Some(leaving) = request.extensions_mut().remove::<ConnectionDraining>() {
                    request.map(|inner| Body::new(Operations::new(inner, leaving)))
                } else if ends_itself(request.uri().path()) {
                    request.map(Body::new)
                } else {
                    DrainingBody::new(request, &self.in_flight).map(Body::new)
                };
            return Answer { inner: Some(self.inner.call(request)), refused: None, admitted: None };
        }
        match self.in_flight.admit() {
            Ok(admitted) => {
                let counted = Arc::clone(&admitted);
                let request = DrainingBody::new(request, &self.in_flight)
                    .map(|inner| Body::new(CountedBody { inner, admitted: counted }));
                Answer {
                    inner: Some(self.inner.call(request)),
                    refused: None,
                    admitted: Some(admitted),
                }
            }
            Err(error) => {
                let refused = Some(refused(&error, request.headers()));
                Answer { inner: None, refused, admitted: None }
            }
        }
    }
}

fn is_counted(path: &str) -> bool {
    (path.starts_with("/kvstore.v1.KvService/") || path.starts_with("/api/"))
        && path != SESSION
        && !WATCHING.contains(&path)
}

/// True for streams that may be idle for a long time and that handle shutdown themselves.
fn ends_itself(path: &str) -> bool {
    path == SESSION || path.starts_with("/kvstore.raft.")
}

/// Builds an error response in the protocol of the request (gRPC or REST).
pub(in crate::api) fn refused(error: &Error, headers: &HeaderMap) -> Response<Body> {
    let content_type = headers.get(header::CONTENT_TYPE).map_or(&b""[..], |value| value.as_bytes());
    if content_type.starts_with(b"application/grpc") {
        status::to_tonic(error).into_http()
    } else {
        rest::error_response(error).map(Body::new)
    }
}

pin_project! {
    /// The response future. The permit is released as soon as the response headers are ready,
    /// because flow control already bounds the memory that the response body uses.
    #[derive(Debug)]
    pub struct Answer<F> {
        #[pin]
        inner: Option<F>,
        refused: Option<Response<Body>>,
        admitted: Option<Arc<AdmissionPermit>>,
    }
}

impl<F, E> Future for Answer<F>
where
    F: Future<Output = Result<Response<Body>, E>>,
{
    type Output = Result<Response<Body>, E>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let answer = match this.inner.as_pin_mut() {
            Some(inner) => ready!(inner.poll(context)),
            None => Ok(this.refused.take().expect("future polled after completion")),
        };
        *this.admitted = None;
        Poll::Ready(answer)
    }
}

/// A body whose bytes are counted as they arrive.
struct CountedBody<B> {
    inner: B,
    admitted: Arc<AdmissionPermit>,
}

impl<B> HttpBody for CountedBody<B>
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
        let Some(frame) = ready!(Pin::new(&mut self.inner).poll_frame(context)) else {
            return Poll::Ready(None);
        };
        let frame = frame.map_err(Into::into)?;
        if let Some(data) = frame.data_ref()
            && let Err(error) = self.admitted.received(data.len())
        {
            return Poll::Ready(Some(Err(BodyRejection::new(error).into())));
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// An error that aborts a request body. tonic extracts `status` from it, and REST extracts `error`.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub(in crate::api) struct BodyRejection {
    error: Error,
    #[source]
    status: tonic::Status,
}

impl BodyRejection {
    pub(in crate::api) fn new(error: Error) -> Self {
        Self { status: status::to_tonic(&error), error }
    }
}

/// Returns the API error in the source chain of `error`, if this middleware aborted the body.
pub(in crate::api) fn refusal(error: &(dyn std::error::Error + 'static)) -> Option<Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(refusal) = error.downcast_ref::<BodyRejection>() {
            return Some(refusal.error.clone());
        }
        next = error.source();
    }
    None
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, Full};

    use super::*;

    fn in_flight() -> Arc<InFlight> {
        InFlight::new(1, 4, CancellationToken::new())
    }

    #[test]
    fn more_requests_than_allowed_are_refused_until_one_leaves() {
        let in_flight = in_flight();
        let first = in_flight.admit().expect("no request is in flight");
        let error = in_flight.admit().expect_err("full");
        assert_eq!(error.reason(), crate::error::Reason::Overloaded);
        assert_eq!(in_flight.requests(), 1);
        drop(first);
        assert!(in_flight.admit().is_ok());
    }

    #[tokio::test]
    async fn exceeding_the_byte_limit_aborts_the_body_with_a_reason() {
        let in_flight = in_flight();
        let admitted = in_flight.admit().expect("no request is in flight");
        let body = CountedBody { inner: Full::new(Bytes::from_static(b"12345")), admitted };
        let error = axum::Error::new(body.collect().await.expect_err("too many bytes"));
        let refusal = refusal(&error).expect("it was refused here");
        assert!(
            refusal.metadata().contains(&("limit", "kvstore.limits.in-flight-size".to_owned()))
        );
        assert_eq!((in_flight.requests(), in_flight.bytes()), (0, 0));
    }

    #[test]
    fn sessions_peers_and_paths_outside_the_api_do_not_count() {
        assert!(is_counted("/kvstore.v1.KvService/Get") && is_counted("/api/v1/kv/a"));
        assert!(!is_counted("/kvstore.v1.KvService/Session") && !is_counted("/actuator/health"));
        assert!(!is_counted("/kvstore.raft.v1.RaftService/Exchange"));
        assert!(ends_itself("/kvstore.raft.v1.RaftService/Exchange") && ends_itself(SESSION));
        assert!(!ends_itself("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"));
    }
}
