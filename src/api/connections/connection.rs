//! Connection lifecycle: timeouts, maximum age and graceful shutdown. hyper does the I/O.
//!
//! * The first bytes, and the rest of each request's headers, must arrive within
//!   [`FIRST_BYTES_TIMEOUT`] and [`HEAD_MAX`].
//! * An HTTP/1.1 connection may be idle for `kvstore.http1.idle-timeout`, which every response
//!   advertises. HTTP/2 connections are probed with pings.
//! * At `kvstore.http2.connection-age` the client is asked to reconnect. Running calls continue,
//!   and sessions end gracefully.
//! * The same happens shortly before the client certificate expires, and all streams end at the
//!   expiry (`retirement`).
//! * A connection is closed if its client stops reading while memory is short (`backlog`), or if its
//!   user has too many connections.
//! * When the node becomes degraded, it closes the connections of gRPC clients after
//!   [`DEGRADED_GRACE`]. Later connections are drained at their first rejection (`failover`).
//! * At shutdown, running calls may finish. A connection without calls is closed after
//!   [`DRAIN_TIMEOUT`].

mod authority;
mod backlog;
mod failover;
mod linger;
mod resets;
mod retirement;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::{HeaderName, HeaderValue, Request, Response, Version, header};
use hyper::body::{Body as _, Incoming};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use kvstore_config::{Config, Http2};
use kvstore_core::access::Connection;
use kvstore_core::operations::is_service_path;
use pin_project_lite::pin_project;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tower::Service;
use tower::util::{Oneshot, ServiceExt as _};

pub(super) use self::backlog::Backlog;
use self::failover::Failover;
use self::linger::Linger;
pub(super) use self::linger::close_lingering;
use self::resets::Resets;
#[cfg(any(test, feature = "testing"))]
pub use self::resets::http2_frames;
pub(super) use self::retirement::grace_ended;
use self::retirement::{Retirement, Step};
use crate::middleware::admission::{MULTIPLEX, SESSION};
use crate::{ClientCertificate, ClientConnection, ConnectionDraining, StreamSlots, TrafficGate};

/// Timeout for the first bytes of a connection. For HTTP/2, this covers the whole preface.
pub(super) const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time from the first byte of an HTTP/1.1 request to the end of its headers.
const HEAD_MAX: Duration = Duration::from_secs(10);

/// Shutdown grace period for connections without running calls.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// How long running key/value calls may take once the node is degraded. They may be waiting for a
/// hung disk, and closing their connection lets the client retry elsewhere before its deadline.
const DEGRADED_GRACE: Duration = Duration::from_secs(1);

/// How often a draining connection is rechecked during shutdown.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Length of the HTTP/2 client preface.
const PREFACE_BYTES: u64 = 24;

/// Maximum size of one request's headers.
const HEADERS_BYTES_MAX: u32 = 16 << 10;

/// Maximum size of an HTTP/1.1 connection's read buffer, and thus of a request's head. It fits the
/// longest request target that hyper accepts.
const HTTP1_BUFFER_BYTES: usize = 96 << 10;

/// HTTP/2 flow-control window of each stream.
pub(crate) const STREAM_WINDOW: u32 = 256 << 10;

/// HTTP/2 flow-control window of the connection. It is much larger than a stream's window, so that
/// a stalled session does not block other calls. The h2 crate also limits the overhead of buffered
/// small frames to half of this window, which is enough for 137,000 unread session operations.
/// Beyond that, h2 assumes a flood and closes the connection.
const CONNECTION_WINDOW: u32 = 64 << 20;

/// The number of long-lived streams on one connection to the etcd port, unless
/// `kvstore.http2.max-concurrent-streams` is higher.
const ETCD_STREAM_SLOTS: u32 = 8_192;

/// A connection's limit on stream resets per second is this factor times its maximum number of
/// concurrent streams. The limit must allow bursts, because after a stall the node reads the
/// cancellations of many timed-out calls at once. A rapid reset attack ([`resets`]) still exceeds
/// the limit, because it sends hundreds of thousands of resets.
const RESETS_PER_STREAM: usize = 4;

/// Lower and upper bounds on the stream count that is used to compute the reset limit.
const RESET_STREAMS: (u32, u32) = (256, 4096);

const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// How the connections of one port are served.
#[derive(Debug, Clone)]
pub struct Protocol {
    /// True if HTTP/1.1 is accepted in addition to HTTP/2.
    pub(super) http1: bool,
    pub(super) idle_timeout: Duration,
    pub(super) http2: Http2,
    /// The HTTP/2 flow-control window of each stream.
    pub(super) stream_window: u32,
    /// The number of etcd's long-lived streams that a connection may have besides its other calls.
    pub(super) stream_slots: Option<u32>,
    pub(super) traffic: Arc<TrafficGate>,
}

impl Protocol {
    pub fn new(http1: bool, config: &Config, traffic: Arc<TrafficGate>) -> Self {
        Self {
            http1,
            idle_timeout: config.http1.idle_timeout,
            http2: config.http2.clone(),
            stream_window: STREAM_WINDOW,
            stream_slots: None,
            traffic,
        }
    }

    /// Returns the protocol of the etcd port. Its connections have no maximum age, because an idle
    /// watch would reconnect with a revision that may have been compacted. Its stream window is
    /// smaller, because clients keep many streams open.
    pub fn etcd(config: &Config, traffic: Arc<TrafficGate>) -> Self {
        let mut protocol = Self::new(true, config, traffic);
        protocol.http2.connection_age = None;
        protocol.stream_window = crate::ETCD_STREAM_WINDOW;
        protocol.stream_slots = Some(ETCD_STREAM_SLOTS.max(config.http2.max_concurrent_streams));
        protocol
    }

    /// Returns the limit on concurrent streams that the node advertises.
    fn streams_max(&self) -> u32 {
        self.http2.max_concurrent_streams.saturating_add(self.stream_slots.unwrap_or(0))
    }

    /// Returns the number of stream resets allowed per second on one connection.
    fn resets(&self) -> usize {
        let (least, most) = RESET_STREAMS;
        self.streams_max().clamp(least, most) as usize * RESETS_PER_STREAM
    }

    fn builder(&self, state: &Arc<State>) -> Builder<Calls> {
        let mut builder = Builder::new(Calls(Arc::clone(state)));
        if !self.http1 {
            builder = builder.http2_only();
        }

        let timer = HeadTimer { state: Arc::clone(state), idle: self.idle_timeout };
        builder
            .http1()
            .timer(timer)
            .header_read_timeout(self.idle_timeout)
            .max_buf_size(HTTP1_BUFFER_BYTES);

        let http2 = &self.http2;
        builder
            .http2()
            .timer(TokioTimer::new())
            .initial_stream_window_size(self.stream_window)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_concurrent_streams(self.streams_max())
            .max_pending_accept_reset_streams(self.resets())
            .max_header_list_size(HEADERS_BYTES_MAX)
            .keep_alive_interval(http2.keep_alive_interval)
            .keep_alive_timeout(http2.keep_alive_timeout);
        if self.stream_slots.is_some() {
            // h2 counts a request that arrives after its stream was rejected as a protocol error.
            builder.http2().max_local_error_reset_streams(self.resets());
        }
        builder
    }
}

/// How a connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// Closed by the client, at its maximum age, or after an idle timeout.
    Closed,
    /// Closed forcibly at shutdown, because the client neither finished its requests nor
    /// disconnected.
    GivenUp,
}

/// Serves `stream` until it ends. Each request carries `caller`, if there is one. Once `stopping`
/// is cancelled, the connection lasts only as long as its calls.
pub(super) async fn serve<T, S>(
    stream: T,
    caller: Option<Arc<Connection>>,
    mut backlog: Backlog,
    service: S,
    protocol: &Protocol,
    stopping: &CancellationToken,
) -> End
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible>,
    S: Clone + Send + 'static,
    S::Future: Send + 'static,
{
    let state = Arc::new(State::default());
    let idle = format!("timeout={}", protocol.idle_timeout.as_secs());
    let client = Arc::clone(&backlog.client);
    let retirement = Retirement::new(client.certificate.get().and_then(ClientCertificate::expiry))
        .or_revocation(caller.as_deref());
    let service = ConnectionService {
        inner: service,
        client: Arc::clone(&client),
        caller,
        state: Arc::clone(&state),
        traffic: Arc::clone(&protocol.traffic),
        stream_slots: protocol.stream_slots.map(StreamSlots::new),
        keep_alive: HeaderValue::from_str(&idle).expect("digits are legal in a header"),
    };

    let builder = protocol.builder(&state);
    let resets = Resets::new(protocol.resets());
    let io =
        TokioIo::new(CountingStream { stream, state: Arc::clone(&state), resets, linger: None });
    let mut connection = pin!(builder.serve_connection(io, service));

    let mut stopped = pin!(stopping.cancelled());
    let mut look = pin!(sleep(FIRST_BYTES_TIMEOUT));
    let mut rejected = pin!(client.rejected());
    let mut degraded = pin!(state.interrupted_by(&protocol.traffic, stopping));
    let mut failover = pin!(state.failover.notified());
    let mut check = pin!(sleep(backlog::CHECK_INTERVAL));
    let mut retiring = pin!(retirement.reach(Step::Drain));

    let mut stage = Stage::Silent;
    loop {
        tokio::select! {
            ended = &mut connection => {
                if let Err(error) = &ended {
                    tracing::debug!(%error, "a connection failed");
                }
                let in_time = ended.err().is_none_or(|error| !timed_out(&*error));
                return if stage != Stage::Leaving || in_time { End::Closed } else { End::GivenUp };
            }
            () = &mut stopped, if stage != Stage::Leaving => {
                if !state.has_received_preface() {
                    return End::Closed;
                }
                stage = Stage::Leaving;
                state.leaving.store(true, Ordering::Relaxed);
                connection.as_mut().graceful_shutdown();
                look.as_mut().reset(Instant::now() + DRAIN_TIMEOUT);
            }
            () = &mut rejected, if matches!(stage, Stage::Silent | Stage::Young) => {
                stage = Stage::Old;
                connection.as_mut().graceful_shutdown();
                look.as_mut().reset(Instant::now() + DRAIN_TIMEOUT);
            }
            () = &mut degraded, if !matches!(stage, Stage::Degraded | Stage::Leaving) => {
                stage = Stage::Degraded;
                connection.as_mut().graceful_shutdown();
                look.as_mut().reset(Instant::now() + DEGRADED_GRACE);
            }
            () = &mut failover, if matches!(stage, Stage::Silent | Stage::Young) => {
                stage = Stage::Old;
                connection.as_mut().graceful_shutdown();
                look.as_mut().reset(Instant::now() + protocol.http2.connection_age_grace);
            }
            step = &mut retiring => {
                let Some(next) = step.next() else { return End::Closed };
                retiring.set(retirement.reach(next));
                // As at the maximum age, a busy HTTP/1.1 connection closes with its next response.
                state.old.cancel();
                if step == Step::EndStreams || !state.is_http1() {
                    connection.as_mut().graceful_shutdown();
                }
            }
            () = &mut check => {
                if backlog.check(state.sent.load(Ordering::Relaxed)) {
                    tracing::debug!("closing a connection with unread responses to free memory");
                    return End::Closed;
                }
                check.as_mut().reset(Instant::now() + backlog::CHECK_INTERVAL);
            }
            () = &mut look, if stage != Stage::Young || protocol.http2.connection_age.is_some() => {
                let next = match stage {
                    Stage::Silent if !state.has_received_preface() => return End::Closed,
                    Stage::Silent => {
                        stage = Stage::Young;
                        protocol.http2.connection_age.unwrap_or_default().saturating_sub(FIRST_BYTES_TIMEOUT)
                    }
                    Stage::Young => {
                        stage = Stage::Old;
                        state.old.cancel();
                        // A graceful shutdown would close an idle HTTP/1.1 connection immediately,
                        // possibly with a request in flight. Send `Connection: close` in the next
                        // response instead.
                        if !state.is_http1() {
                            connection.as_mut().graceful_shutdown();
                        }
                        protocol.http2.connection_age_grace
                    }
                    Stage::Old | Stage::Degraded => return End::Closed,
                    // HTTP/1.1 connections time out on their own: see `Head`.
                    Stage::Leaving if state.is_http1() || state.calls() > 0 => DRAIN_POLL_INTERVAL,
                    Stage::Leaving => return End::GivenUp,
                };
                look.as_mut().reset(Instant::now() + next);
            }
        }
    }
}

/// True if the connection timed out waiting for a request.
fn timed_out(error: &(dyn std::error::Error + 'static)) -> bool {
    error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_timeout)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Waiting for the first bytes.
    Silent,
    Young,
    /// The connection is being closed, because it reached its maximum age, its user has too many
    /// connections, or the degraded node has rejected a call.
    Old,
    /// The node has become degraded while key/value calls may have been running.
    Degraded,
    /// The node is shutting down.
    Leaving,
}

/// State shared by the components of one connection.
#[derive(Debug, Default)]
struct State {
    /// Bytes received.
    bytes: AtomicU64,
    /// Bytes sent.
    sent: AtomicU64,
    /// True if the last HTTP/1.1 request was rejected, possibly before its body was read.
    has_unread_body: AtomicBool,
    /// True once the connection is known to use HTTP/1.1.
    http1: AtomicBool,
    /// HTTP/2 calls whose responses have not been fully sent.
    calls: AtomicUsize,
    /// Cancelled when the connection reaches its maximum age, or its certificate is expiring.
    old: CancellationToken,
    leaving: AtomicBool,
    /// True once the connection has carried a key/value call over gRPC.
    has_kv_calls: AtomicBool,
    /// Notified when the client should reconnect, because the degraded node has rejected a call.
    failover: Notify,
}

impl State {
    /// Completes when the node becomes degraded after the connection has carried a key/value call.
    async fn interrupted_by(&self, traffic: &TrafficGate, stopping: &CancellationToken) {
        loop {
            traffic.next_closing().cancelled_owned().await;
            if stopping.is_cancelled() {
                return std::future::pending().await;
            }
            if self.has_kv_calls.load(Ordering::Relaxed) {
                return;
            }
        }
    }

    fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    fn is_http1(&self) -> bool {
        self.http1.load(Ordering::Relaxed)
    }

    fn calls(&self) -> usize {
        self.calls.load(Ordering::Relaxed)
    }

    fn has_received_preface(&self) -> bool {
        self.is_http1() || self.bytes() >= PREFACE_BYTES
    }
}

/// Runs the calls of an HTTP/2 connection, and counts them.
#[derive(Debug, Clone)]
struct Calls(Arc<State>);

impl<F> hyper::rt::Executor<F> for Calls
where
    F: Future + Send + 'static,
    F::Output: Send,
{
    fn execute(&self, call: F) {
        self.0.calls.fetch_add(1, Ordering::Relaxed);
        let running = CallGuard(Arc::clone(&self.0));
        // Box the future, so that it is not copied each time it is moved while its task is spawned.
        let call = Box::pin(call);
        tokio::spawn(async move {
            let _running = running;
            super::relay::relayed(call).await;
        });
    }
}

/// Counts a call as running until dropped.
struct CallGuard(Arc<State>);

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.0.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Limits the wait for the next request on an HTTP/1.1 connection. hyper creates a timer when it
/// starts to wait for a request, and polls the timer only while waiting.
#[derive(Debug, Clone)]
struct HeadTimer {
    state: Arc<State>,
    idle: Duration,
}

impl hyper::rt::Timer for HeadTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        TokioTimer::new().sleep(duration)
    }

    fn sleep_until(&self, _: std::time::Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        // hyper calls this only for HTTP/1.1. On the first call, the request has already begun,
        // because hyper read its first bytes to detect the protocol.
        let begun = !self.state.http1.swap(true, Ordering::Relaxed);
        Box::pin(Head {
            sleep: sleep(if begun { HEAD_MAX } else { self.idle }),
            bytes: self.state.bytes(),
            state: Arc::clone(&self.state),
            begun,
            leaving: false,
        })
    }
}

pin_project! {
    /// Completes when the wait for the next request's headers times out.
    struct Head {
        #[pin]
        sleep: Sleep,
        state: Arc<State>,
        // Bytes received when the wait began.
        bytes: u64,
        begun: bool,
        leaving: bool,
    }
}

impl Future for Head {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut this = self.project();
        if !*this.begun && this.state.bytes() != *this.bytes {
            *this.begun = true;
            this.sleep.as_mut().reset(Instant::now() + HEAD_MAX);
        }
        if !*this.leaving && this.state.leaving.load(Ordering::Relaxed) {
            *this.leaving = true;
            let soon = this.sleep.deadline().min(Instant::now() + DRAIN_TIMEOUT);
            this.sleep.as_mut().reset(soon);
        }
        this.sleep.poll(context)
    }
}

impl hyper::rt::Sleep for Head {}

/// Attaches connection information to requests, and keep-alive headers to HTTP/1.1 responses.
#[derive(Clone)]
struct ConnectionService<S> {
    inner: S,
    client: Arc<ClientConnection>,
    caller: Option<Arc<Connection>>,
    state: Arc<State>,
    traffic: Arc<TrafficGate>,
    stream_slots: Option<StreamSlots>,
    keep_alive: HeaderValue,
}

impl<S> hyper::service::Service<Request<Incoming>> for ConnectionService<S>
where
    S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible> + Clone,
{
    type Response = Response<Body>;
    type Error = io::Error;
    type Future = Answer<Oneshot<S, Request<Incoming>>>;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        if let Some(caller) = &self.caller {
            request.extensions_mut().insert(Arc::clone(caller));
        }
        request.extensions_mut().insert(Arc::clone(&self.client));
        if matches!(request.uri().path(), SESSION | MULTIPLEX) {
            request.extensions_mut().insert(ConnectionDraining(self.state.old.clone()));
        }
        if let Some(slots) = &self.stream_slots
            && crate::is_etcd_stream(request.uri().path())
        {
            request.extensions_mut().insert(slots.clone());
        }
        if request.version() == Version::HTTP_2 && is_kv_call(request.uri().path()) {
            self.state.has_kv_calls.store(true, Ordering::Relaxed);
        }
        let failover =
            self.traffic.is_closed().then(|| Failover::of(&request, &self.state)).flatten();

        let is_awaited = request.headers().contains_key(header::EXPECT);
        let stays = (request.version() < Version::HTTP_2).then(|| {
            let is_old = self.state.old.is_cancelled();
            (!is_old).then(|| self.keep_alive.clone())
        });
        let has_body = stays.is_some() && !request.body().is_end_stream();
        let with_body = has_body.then(|| Arc::clone(&self.state));
        Answer {
            inner: self.inner.clone().oneshot(request),
            is_awaited,
            with_body,
            stays,
            failover,
        }
    }
}

pin_project! {
    /// The response future of a [`ConnectionService`].
    struct Answer<F> {
        #[pin]
        inner: F,
        // True if the request has an `Expect` header, so the client waits before sending its body.
        is_awaited: bool,
        // The connection's state, if this is an HTTP/1.1 request with a body.
        with_body: Option<Arc<State>>,
        // The `Keep-Alive` header value for an HTTP/1.1 response. `Some(None)` means that the
        // connection has reached its maximum age and must close. `None` for HTTP/2.
        stays: Option<Option<HeaderValue>>,
        failover: Option<Failover>,
    }
}

impl<F> Future for Answer<F>
where
    F: Future<Output = Result<Response<Body>, Infallible>>,
{
    type Output = io::Result<Response<Body>>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let Ok(mut answer) = ready!(this.inner.poll(context));
        if let Some(failover) = this.failover.take() {
            failover.apply(&mut answer)?;
        }

        if let Some(stays) = this.stays.take() {
            // If an `Expect` request is rejected, the client never sends its body and hyper closes
            // the connection. gRPC-Web reports such a rejection in the `grpc-status` header.
            let is_success =
                answer.status().is_success() && !answer.headers().contains_key(GRPC_STATUS);
            // hyper also closes the connection if a request is rejected before its body is read.
            // Send `Connection: close`, so that the client does not reuse the connection.
            let is_cut_short = this.with_body.as_ref().is_some_and(|state| {
                state.has_unread_body.store(!is_success, Ordering::Relaxed);
                is_early_rejection(&answer)
            });
            let is_refused = *this.is_awaited && !is_success || is_cut_short;
            let headers = answer.headers_mut();
            match stays.filter(|_| !is_refused) {
                Some(_) if headers.contains_key(header::CONNECTION) => {}
                Some(keep_alive) => _ = headers.insert(KEEP_ALIVE, keep_alive),
                None => _ = headers.insert(header::CONNECTION, HeaderValue::from_static("close")),
            }
        }
        Poll::Ready(Ok(answer))
    }
}

/// True if `path` is a key/value call over gRPC, in the native API or the etcd API.
fn is_kv_call(path: &str) -> bool {
    is_service_path(path) || crate::is_etcd_path(path)
}

/// True for the errors that authentication and admission control return without reading the body.
fn is_early_rejection(response: &Response<Body>) -> bool {
    use tonic::Code::{PermissionDenied, ResourceExhausted, Unauthenticated};
    let code = response.headers().get(GRPC_STATUS).map(|it| tonic::Code::from_bytes(it.as_bytes()));
    matches!(response.status().as_u16(), 401 | 403 | 429)
        || matches!(code, Some(Unauthenticated | PermissionDenied | ResourceExhausted))
}

/// A stream that counts its bytes, and fails if the client sends too many stream resets.
struct CountingStream<T> {
    stream: T,
    state: Arc<State>,
    resets: Resets,
    /// Set once the sending side is closed.
    linger: Option<Linger>,
}

impl<T> CountingStream<T> {
    fn count_sent(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = written {
            self.state.sent.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        written
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for CountingStream<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        let came = &mut buffer.filled_mut()[before..];
        self.state.bytes.fetch_add(came.len() as u64, Ordering::Relaxed);
        if !self.resets.allow(came) {
            return Poll::Ready(Err(io::Error::other("the client cancels too many requests")));
        }
        read
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for CountingStream<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.count_sent(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.count_sent(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, state, linger, .. } = &mut *self;
        if linger.is_none() {
            ready!(Pin::new(&mut *stream).poll_shutdown(context))?;
        }
        if !state.has_unread_body.load(Ordering::Relaxed) || state.leaving.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }
        linger.get_or_insert_with(Linger::new).poll(stream, context).map(Ok)
    }
}
