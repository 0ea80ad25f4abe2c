//! Admission bounds the requests that are worked on at a time, and their bytes. Further requests
//! are refused with OVERLOADED before anything is read of them.
//!
//! One layer stands in front of everything on both ports, so that gRPC, gRPC-Web and REST count
//! alike. CORS stands before it, so that pages can read a refusal.
//!
//! Some kinds of requests do not count. Streams that live long (`Session`) are bounded by their own
//! window, and those who wait for changes by `kvstore.limits.watchers`. Peers are bounded by
//! `peers`, so that callers cannot crowd them out. Paths outside the API tell the health of the
//! node in any case.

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

/// The path of sessions.
pub const SESSION: &str = "/kvstore.v1.KvService/Session";

/// The paths of those who wait for changes.
const WATCHING: [&str; 4] =
    ["/kvstore.v1.KvService/Watch", "/kvstore.v1.KvService/Poll", paths::WATCH, paths::POLL];

/// Time after which a refused caller may try again. A full server answers most of its requests
/// within it.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Requests that are worked on, and their bytes.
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
    /// Admits up to `requests_max` requests with together `bytes_max` bytes. Once `stopping` is
    /// cancelled, requests whose bodies stop arriving are given up.
    pub fn new(requests_max: usize, bytes_max: usize, stopping: CancellationToken) -> Arc<Self> {
        Arc::new(Self { requests_max, bytes_max, stopping, ..Self::default() })
    }

    pub(in crate::api) fn stopping(&self) -> &CancellationToken {
        &self.stopping
    }

    /// Notes a request or connection that was given up because the node stops.
    pub fn add_unfinished(&self) {
        self.unfinished.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns how many were given up since the last call.
    pub fn take_unfinished(&self) -> usize {
        self.unfinished.swap(0, Ordering::Relaxed)
    }

    /// Requests that are worked on.
    pub fn requests(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }

    /// Bytes of the requests that are worked on, as they came over the wire.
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
            format!("{max} requests are being worked on"),
            max,
            "requests",
        ))
    }
}

fn overloaded(limit: &str, what: String, max: usize, unit: &str) -> Error {
    Error::overloaded(format!("{what}; it was not applied ({limit})"), RETRY_AFTER)
        .with("limit", limit)
        .with("max", max)
        .with("unit", unit)
}

/// One admitted request. Dropping it makes room for another.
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
            format!("requests of {before} bytes are being worked on, at most {max} are allowed");
        Err(overloaded("kvstore.limits.in-flight-size", what, max, "bytes"))
    }
}

impl Drop for AdmissionPermit {
    fn drop(&mut self) {
        self.in_flight.requests.fetch_sub(1, Ordering::Relaxed);
        self.in_flight.bytes.fetch_sub(self.bytes.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

/// Puts admission in front of a service.
#[derive(Clone)]
pub struct AdmissionLayer(pub Arc<InFlight>);

impl<S> Layer<S> for AdmissionLayer {
    type Service = Admission<S>;

    fn layer(&self, inner: S) -> Admission<S> {
        Admission { inner, in_flight: Arc::clone(&self.0) }
    }
}

/// See [`AdmissionLayer`].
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

/// True for streams that are silent for long, and end by themselves when the node stops.
fn ends_itself(path: &str) -> bool {
    path == SESSION || path.starts_with("/kvstore.raft.")
}

/// Returns the refusal in the protocol of the request.
pub(in crate::api) fn refused(error: &Error, headers: &HeaderMap) -> Response<Body> {
    let content_type = headers.get(header::CONTENT_TYPE).map_or(&b""[..], |value| value.as_bytes());
    if content_type.starts_with(b"application/grpc") {
        status::to_tonic(error).into_http()
    } else {
        rest::error_answer(error).map(Body::new)
    }
}

pin_project! {
    /// The answer to a request. The request stops counting when the head of the answer is there,
    /// because flow control bounds the body.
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
            None => Ok(this.refused.take().expect("a future is not polled after its end")),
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

/// Ends a body with an error. tonic finds its status, and REST its error.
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

/// Returns the error with which this module ended a body, if `error` comes from it.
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
        let first = in_flight.admit().expect("nobody is there");
        let error = in_flight.admit().expect_err("full");
        assert_eq!(error.reason(), crate::error::Reason::Overloaded);
        assert_eq!(in_flight.requests(), 1);
        drop(first);
        assert!(in_flight.admit().is_ok());
    }

    #[tokio::test]
    async fn more_bytes_than_allowed_end_the_body_with_the_reason() {
        let in_flight = in_flight();
        let admitted = in_flight.admit().expect("nobody is there");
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
