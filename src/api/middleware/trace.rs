//! Assigns each call a trace id (W3C Trace Context), and records a span for sampled calls.
//!
//! The id comes from the client's `traceparent` header, or from an `x-request-id` of 32 hex digits,
//! as proxies send. If neither is present, an id is generated lazily. Inner layers read it from the
//! current call ([`current`](kvstore_core::telemetry::traces::current)).
//!
//! A unary call's span ends with the response headers, and a stream's span ends with the stream.
//! Work within a stream is not sampled, so a long stream produces a single span.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header};
use http_body::{Body as HttpBody, Frame, SizeHint};
use kvstore_core::telemetry::Tracer;
use kvstore_core::telemetry::traces::current::{Call, InCall};
use kvstore_core::telemetry::traces::{
    ActiveSpan, AttributeValue, Parent, SpanId, TraceContext, TraceId, read_state,
};
use pin_project_lite::pin_project;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Layer, Service};

use crate::is_etcd_path;
use crate::middleware::admission::{MULTIPLEX, PIPELINE};
use crate::middleware::audit;

/// The W3C header with the client's trace id and parent span.
pub(crate) const TRACE_PARENT: HeaderName = HeaderName::from_static("traceparent");

/// The W3C header with vendor-specific trace data.
pub(crate) const TRACE_STATE: HeaderName = HeaderName::from_static("tracestate");

/// The id that a proxy gives a request.
const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The last path segments of streaming calls, in gRPC and REST.
const STREAMS: [&str; 8] =
    ["Session", "Scan", "Watch", "scan", "watch", "RangeStream", "LeaseKeepAlive", "Observe"];

/// A tower layer that wraps a service in [`TraceService`].
#[derive(Clone)]
pub struct TraceLayer(pub Tracer);

impl<S> Layer<S> for TraceLayer {
    type Service = TraceService<S>;

    fn layer(&self, inner: S) -> TraceService<S> {
        TraceService { inner, tracer: self.0.clone() }
    }
}

/// Runs each request within a call context that carries its trace id.
#[derive(Clone)]
pub struct TraceService<S> {
    inner: S,
    tracer: Tracer,
}

impl<S, B> Service<Request<B>> for TraceService<S>
where
    S: Service<Request<B>, Response = Response<Body>>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = TraceFuture<S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let (headers, path) = (request.headers(), request.uri().path());
        let origin = TraceOrigin::of(headers);
        let is_pipeline = matches!(path, PIPELINE | MULTIPLEX);
        let (call, running) =
            if is_of_api(path) && !is_pipeline && self.tracer.samples(origin.parent.as_ref()) {
                origin.begin(&self.tracer, origin.state(headers), span_name(&request))
            } else {
                (Call::new(origin.id, None), None)
            };
        let stream = is_stream(path).then(|| Call::new(Some(call.id()), None));

        if is_pipeline {
            let state = origin.state(headers);
            let tracer = CallTracer { tracer: self.tracer.clone(), origin, state };
            request.extensions_mut().insert(tracer);
        }

        let call = stream.clone().unwrap_or(call);
        let answer = call.run(|| self.inner.call(request));
        let inner = call.scope(answer);
        TraceFuture { inner, stream, running }
    }
}

/// The trace that a request names.
#[derive(Clone, Copy, Default)]
struct TraceOrigin {
    id: Option<TraceId>,
    parent: Option<Parent>,
}

impl TraceOrigin {
    fn of(headers: &HeaderMap) -> Self {
        let parent = only(headers, TRACE_PARENT).and_then(|it| Parent::parse(it.as_bytes()));
        let named = || TraceId::from_hex(only(headers, REQUEST_ID)?.as_bytes());
        Self { id: parent.map(|parent| parent.trace).or_else(named), parent }
    }

    /// Returns the `tracestate`, which is meaningless without a valid `traceparent`.
    fn state(&self, headers: &HeaderMap) -> String {
        let read = |_| read_state(headers.get_all(TRACE_STATE).iter().map(HeaderValue::as_bytes));
        self.parent.map_or_default(read)
    }

    /// Begins the span of a sampled call.
    fn begin(&self, tracer: &Tracer, state: String, name: String) -> (Call, Option<ActiveSpan>) {
        let trace = self.id.unwrap_or_else(TraceId::random);
        let place = TraceContext { trace, span: SpanId::random(), state };
        let running = tracer.begin(place.clone(), self.parent.map(|parent| parent.span), name);
        (Call::new(Some(trace), Some(Arc::new(place))), Some(running))
    }
}

/// Traces the calls that share a pipeline request, which has no span itself. Attached to that request.
#[derive(Clone, Default)]
pub(crate) struct CallTracer {
    tracer: Tracer,
    origin: TraceOrigin,
    state: String,
}

impl CallTracer {
    /// Returns the context of one call of the gRPC method `path`, and its span if it is sampled. The
    /// call's own `parent` and `state` replace the request's headers.
    pub(crate) fn begin(
        &self,
        path: &str,
        parent: &str,
        state: &str,
    ) -> (Call, Option<ActiveSpan>) {
        let own = Parent::parse(parent.as_bytes());
        let origin = own.map_or(self.origin, |it| TraceOrigin { id: Some(it.trace), parent: own });
        if !self.tracer.samples(origin.parent.as_ref()) {
            return (Call::new(origin.id, None), None);
        }

        let read = |_| read_state(std::iter::once(state.as_bytes()));
        let state = own.map_or_else(|| self.state.clone(), read);
        origin.begin(&self.tracer, state, path[1..].to_owned())
    }
}

fn span_name<B>(request: &Request<B>) -> String {
    let path = audit::method(request.uri());
    if path.starts_with("/kvstore.") || is_etcd_path(&path) {
        path[1..].to_owned()
    } else {
        format!("{} {path}", request.method())
    }
}

/// Returns a header's value if the header occurs exactly once.
fn only(headers: &HeaderMap, name: HeaderName) -> Option<&HeaderValue> {
    let mut values = headers.get_all(name).iter();
    let first = values.next()?;
    values.next().is_none().then_some(first)
}

/// True for API calls. Probes, console files and peer traffic are not traced.
fn is_of_api(path: &str) -> bool {
    ["/kvstore.v1.", "/kvstore.admin.", "/api/"].iter().any(|prefix| path.starts_with(prefix))
        || path.starts_with("/v3/")
        || is_etcd_path(path)
}

fn is_stream(path: &str) -> bool {
    path.rsplit('/').next().is_some_and(|word| STREAMS.contains(&word))
}

pin_project! {
    /// The response future, which records the status in the span.
    pub struct TraceFuture<F> {
        #[pin]
        inner: InCall<F>,
        // Set if the response is a stream.
        stream: Option<Call>,
        running: Option<ActiveSpan>,
    }
}

impl<F, E> Future for TraceFuture<F>
where
    F: Future<Output = Result<Response<Body>, E>>,
{
    type Output = Result<Response<Body>, E>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let answer = ready!(this.inner.poll(context));
        let mut running = this.running.take();
        let Ok(mut answer) = answer else { return Poll::Ready(answer) };
        if let Some(running) = &mut running {
            record_status(running, &answer);
        }
        if let Some(call) = this.stream.take().filter(|_| !answer.body().is_end_stream()) {
            answer = answer.map(|inner| Body::new(TracedBody { inner, call, running }));
        }
        Poll::Ready(Ok(answer))
    }
}

/// Records a response's status in its span.
fn record_status(running: &mut ActiveSpan, answer: &Response<Body>) {
    let content_type = answer.headers().get(header::CONTENT_TYPE);
    if content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc")) {
        // Only immediate errors have their status in the headers. Other responses have it in the
        // trailers.
        record_grpc_status(running, answer.headers());
        return;
    }
    let status = answer.status();
    running.tell("http.response.status_code", AttributeValue::Number(status.as_u16().into()));
    if status.is_server_error() {
        running.fail();
    }
}

/// Records the status in gRPC headers or trailers.
fn record_grpc_status(running: &mut ActiveSpan, headers: &HeaderMap) {
    if let Some(status) = Status::from_header_map(headers) {
        record_grpc_code(running, status.code());
    }
}

/// Records a gRPC status code, and marks the span as failed if the server is at fault.
pub(crate) fn record_grpc_code(running: &mut ActiveSpan, code: Code) {
    running.tell("rpc.grpc.status_code", AttributeValue::Number(i32::from(code).into()));
    if matches!(
        code,
        Code::Unknown
            | Code::DeadlineExceeded
            | Code::Unimplemented
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss
    ) {
        running.fail();
    }
}

/// A streaming response body that is polled within its call context.
struct TracedBody {
    inner: Body,
    call: Call,
    running: Option<ActiveSpan>,
}

impl HttpBody for TracedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self { inner, call, running } = &mut *self;
        let frame = ready!(call.run(|| Pin::new(inner).poll_frame(context)));
        if let Some(running) = running
            && let Some(Ok(frame)) = &frame
            && let Some(trailers) = frame.trailers_ref()
        {
            record_grpc_status(running, trailers);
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
    use std::convert::Infallible;
    use std::time::Duration;

    use http_body_util::{BodyExt as _, StreamBody};
    use kvstore_core::error::Error;
    use prometheus::IntCounter;
    use tower::{ServiceExt as _, service_fn};

    use super::*;
    use crate::{rest, status};

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    fn full() -> Error {
        Error::overloaded("full", Duration::ZERO)
    }

    fn request(path: &str, headers: &[(&str, &str)]) -> Request<()> {
        let request = Request::builder().uri(path);
        let add = |request: http::request::Builder, (name, value): &(&str, &str)| {
            request.header(*name, *value)
        };
        headers.iter().fold(request, add).body(()).expect("legal")
    }

    /// Returns the request id in the error response to a rejected request.
    async fn reported_id(headers: &[(&str, &str)]) -> String {
        let refuse = |_: Request<()>| async {
            Ok::<_, Infallible>(rest::error_response(&full()).map(Body::new))
        };
        let service = TraceLayer(Tracer::default()).layer(service_fn(refuse));
        let Ok(answer) = service.oneshot(request("/api/v1/kv/a", headers)).await;
        let body = answer.into_body().collect().await.expect("a body").to_bytes();
        let body: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
        let id = body["details"][2]["requestId"].as_str();
        id.unwrap_or_else(|| panic!("{body}")).to_owned()
    }

    #[tokio::test]
    async fn call_id_comes_from_the_request_headers() {
        let (other, upper) = ("f".repeat(32), TRACE.to_uppercase());
        for headers in [
            &[("traceparent", PARENT)][..],
            &[("traceparent", PARENT), ("x-request-id", other.as_str())],
            &[("x-request-id", TRACE)],
            &[("x-request-id", upper.as_str())],
            &[("traceparent", "wrong"), ("x-request-id", TRACE)],
        ] {
            assert_eq!(reported_id(headers).await, TRACE, "{headers:?}");
        }
        let zeros = "0".repeat(32);
        for headers in [
            &[][..],
            &[("traceparent", PARENT), ("traceparent", PARENT)],
            &[("x-request-id", "4bf92f35-77b3-4da6-a3ce-929d0e0e4736")],
            &[("x-request-id", zeros.as_str())],
        ] {
            let made = [reported_id(headers).await, reported_id(headers).await];
            assert!(made.iter().all(|id| id.len() == 32 && id != TRACE), "{headers:?}");
            assert_ne!(made[0], made[1]);
        }
    }

    #[tokio::test]
    async fn stream_is_one_span_and_its_errors_have_the_id() {
        let dropped = IntCounter::new("dropped", "spans").expect("a name");
        let (tracer, mut queue) = Tracer::new(0, dropped);
        let fail = |_: Request<()>| async {
            let frames = futures::stream::once(async {
                Err::<Frame<Bytes>, Status>(status::to_tonic(&full()))
            });
            Ok::<_, Infallible>(Response::new(Body::new(StreamBody::new(frames))))
        };
        let service = TraceLayer(tracer).layer(service_fn(fail));
        let request = request("/kvstore.v1.KvService/Scan", &[("traceparent", PARENT)]);
        let Ok(answer) = service.oneshot(request).await;
        assert!(queue.try_recv().is_err(), "the stream is still open");
        let error = answer.into_body().collect().await.expect_err("it fails");
        let details = tonic_types::StatusExt::get_error_details(&error);
        assert_eq!(details.request_info().expect("it is there").request_id, TRACE);
        let span = queue.try_recv().expect("the stream is over");
        assert_eq!(span.name, "kvstore.v1.KvService/Scan");
        assert_eq!(span.place.trace.to_string(), TRACE);
    }

    #[tokio::test]
    async fn pipeline_has_a_span_for_each_call_and_none_itself() {
        let dropped = IntCounter::new("dropped", "spans").expect("a name");
        let (tracer, mut queue) = Tracer::new(u64::MAX, dropped);
        let run_two = |request: Request<()>| async move {
            let tracer: &CallTracer = request.extensions().get().expect("a tracer");
            drop(tracer.begin("/kvstore.v1.KvService/Get", "", "ignored=1"));
            drop(tracer.begin("/kvstore.v1.KvService/Put", PARENT, "shop=7"));
            Ok::<_, Infallible>(Response::new(Body::empty()))
        };
        let Ok(_) =
            TraceLayer(tracer).layer(service_fn(run_two)).oneshot(request(PIPELINE, &[])).await;

        let spans: Vec<_> = std::iter::from_fn(|| queue.try_recv().ok()).collect();
        let names: Vec<_> = spans.iter().map(|span| &*span.name).collect();
        assert_eq!(names, ["kvstore.v1.KvService/Get", "kvstore.v1.KvService/Put"]);
        assert_ne!(spans[0].place.trace, spans[1].place.trace);
        assert_eq!(spans[1].place.trace.to_string(), TRACE);
        assert_eq!([&*spans[0].place.state, &*spans[1].place.state], ["", "shop=7"]);
    }

    #[tokio::test]
    async fn probes_and_nodes_make_no_spans() {
        let dropped = IntCounter::new("dropped", "spans").expect("a name");
        let (tracer, mut queue) = Tracer::new(u64::MAX, dropped);
        let answer = |_: Request<()>| async { Ok::<_, Infallible>(Response::new(Body::empty())) };
        let service = TraceLayer(tracer).layer(service_fn(answer));
        for (path, name) in [
            ("/actuator/health", None),
            ("/kvstore.raft.v1.RaftService/Exchange", None),
            ("/", None),
            ("/api/v1/kv/secret/key", Some("GET /api/v1/kv")),
            ("/kvstore.v1.KvService/Get", Some("kvstore.v1.KvService/Get")),
        ] {
            let Ok(_) = service.clone().oneshot(request(path, &[])).await;
            let span = queue.try_recv().ok();
            assert_eq!(span.as_ref().map(|span| &*span.name), name, "{path}");
        }
    }
}
