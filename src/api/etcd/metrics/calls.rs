//! Counts the calls of the etcd port by method and status, as the `grpc_server_*` metrics.
//!
//! The layer is outside authentication and admission control, so it also counts their rejections. A
//! unary call costs a few atomic adds and no allocation, because its errors are in the headers.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::{Body as HttpBody, Frame};
use kvstore_core::telemetry::Timings;
use kvstore_net::proto::etcd_schema::Method;
use pin_project_lite::pin_project;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service;

use super::page::{Definition, Page};
use crate::etcd::paths;

const STARTED: Definition = ("grpc_server_started_total", "Calls that have started");
const HANDLED: Definition = ("grpc_server_handled_total", "Calls that have ended, by status");
const LATENCY: Definition = ("grpc_server_handling_seconds", "Latency of unary calls");
const FAILED_WRITES: Definition =
    ("etcd_server_proposals_failed_total", "Writes that timed out or found no leader");

/// The names of gRPC's status codes in Go, by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The methods that propose a log entry.
const WRITES: [&str; 6] = ["Put", "DeleteRange", "Txn", "Compact", "LeaseGrant", "LeaseRevoke"];

/// The counts of all methods. Clones share the counts.
#[derive(Clone)]
pub(in crate::etcd) struct CallCounts(Arc<[Arc<MethodCounts>]>);

struct MethodCounts {
    method: &'static Method,
    started: AtomicU64,
    handled: [AtomicU64; CODES.len()],
    latency: Timings,
}

impl CallCounts {
    pub(in crate::etcd) fn new() -> Self {
        let zero = |method| MethodCounts {
            method,
            started: AtomicU64::new(0),
            handled: [const { AtomicU64::new(0) }; CODES.len()],
            latency: Timings::new(),
        };
        Self(Method::all().iter().map(zero).map(Arc::new).collect())
    }

    /// Counts the calls of `inner`.
    pub(in crate::etcd) const fn around<S>(self, inner: S) -> Counted<S> {
        Counted { inner, counts: self }
    }

    pub(super) fn export(&self, page: &mut Page) {
        let mut failed_writes = 0;
        for counts in &*self.0 {
            let Method { path, streams_responses, .. } = *counts.method;
            let (service, name) = path[1..].split_once('/').expect("a gRPC path has two parts");
            let labels = [
                ("grpc_method", name),
                ("grpc_service", service),
                ("grpc_type", kind(counts.method)),
            ];

            page.counter(STARTED, &labels, counts.started.load(Ordering::Relaxed));
            for (code, count) in CODES.into_iter().zip(&counts.handled) {
                let labels = [&[("grpc_code", code)], &labels[..]].concat();
                page.counter(HANDLED, &labels, count.load(Ordering::Relaxed));
            }

            // A client that waits for a lock must not raise the alert for slow requests.
            if !streams_responses && !paths::is_waiting(path) {
                page.histogram(LATENCY, &labels, counts.latency.histogram());
            }
            if WRITES.contains(&name) {
                failed_writes += counts.handled[Code::Unavailable as usize].load(Ordering::Relaxed);
            }
        }
        page.counter(FAILED_WRITES, &[], failed_writes);
    }
}

const fn kind(method: &Method) -> &'static str {
    match (method.streams_requests, method.streams_responses) {
        (false, false) => "unary",
        (false, true) => "server_stream",
        (true, false) => "client_stream",
        (true, true) => "bidi_stream",
    }
}

/// A running call, which is counted as handled when it is dropped.
struct CallGuard {
    counts: Arc<MethodCounts>,
    started: Instant,
    code: Code,
}

impl CallGuard {
    fn start(counts: &Arc<MethodCounts>) -> Self {
        counts.started.fetch_add(1, Ordering::Relaxed);
        Self { counts: Arc::clone(counts), started: Instant::now(), code: Code::Cancelled }
    }

    fn finish(mut self, code: Code) {
        self.code = code;
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.counts.handled[self.code as usize].fetch_add(1, Ordering::Relaxed);
        self.counts.latency.record(self.started.elapsed());
    }
}

fn code_in(headers: &HeaderMap) -> Option<Code> {
    headers.get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()))
}

/// A service whose calls are counted.
#[derive(Clone)]
pub struct Counted<S> {
    inner: S,
    counts: CallCounts,
}

impl<S, B> Service<Request<B>> for Counted<S>
where
    S: Service<Request<B>, Response = Response<Body>>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = CountedFuture<S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let path = request.uri().path();
        let guard = self.counts.0.iter().find(|it| it.method.path == path).map(CallGuard::start);
        CountedFuture { inner: self.inner.call(request), guard }
    }
}

pin_project! {
    /// The response future of [`Counted`].
    pub struct CountedFuture<F> {
        #[pin]
        inner: F,
        guard: Option<CallGuard>,
    }
}

impl<F, E> Future for CountedFuture<F>
where
    F: Future<Output = Result<Response<Body>, E>>,
{
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let mut response = ready!(this.inner.poll(context))?;

        match (this.guard.take(), code_in(response.headers())) {
            (Some(guard), None) if guard.counts.method.streams_responses => {
                response =
                    response.map(|inner| Body::new(CountedBody { inner, guard: Some(guard) }));
            }
            (Some(guard), code) => guard.finish(code.unwrap_or(Code::Ok)),
            (None, _) => {}
        }
        Poll::Ready(Ok(response))
    }
}

/// A response stream, whose status is in its trailers.
struct CountedBody {
    inner: Body,
    guard: Option<CallGuard>,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(context));
        let code = match &frame {
            Some(Ok(frame)) => frame.trailers_ref().and_then(code_in),
            Some(Err(status)) => Some(status.code()),
            None => Some(Code::Ok),
        };

        if let Some(code) = code
            && let Some(guard) = self.guard.take()
        {
            guard.finish(code);
        }
        Poll::Ready(frame)
    }
}
