//! One authenticated HTTP/2 connection, as a transport for the generated stubs.
//!
//! It uses hyper directly, because tonic's channel hides two things that the client needs: whether
//! a failed request was sent, and the server's stream limit. It never reconnects, because the
//! operator's credential is bound to one TLS connection.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, USER_AGENT};
use http::{HeaderValue, Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::either::Either;
use tokio_util::io::InspectReader;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;

use super::Failure;
use super::pipeline::Pipeline;
use crate::Endpoint;
use crate::endpoint::connect;
use crate::tls::caller::{ClientConnection, handshake};
use crate::tls::{CallerSecurity, dial};

/// Connect timeout. It is short so that an endpoint that drops packets leaves time to try the next
/// endpoint.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout including the TLS handshake, for a call that has no other node to try. A busy node
/// may need longer than [`CONNECT_TIMEOUT`], and ends a handshake after this time by itself.
const LAST_RESORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The steps in which the time to connect is counted; see [`ConnectTimer`].
const CONNECT_TICK: Duration = Duration::from_millis(250);

/// How long a connection may receive nothing after a request, if that request is abandoned. It also
/// limits the rate at which short timeouts replace connections.
const SILENCE_MAX: Duration = Duration::from_millis(250);

/// The interval and the timeout of pings. Idle connections are not pinged, so they put no load on a
/// node.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

/// How often a new connection is checked for the server's settings, which hyper does not signal.
pub(super) const SETTINGS_POLL_INTERVAL: Duration = Duration::from_millis(2);

const AGENT: &str = concat!("kvstore-rust/", env!("CARGO_PKG_VERSION"));

/// Counts the bytes that a connection has read.
type ReadCounter = Box<dyn FnMut(&[u8]) + Send>;

type Socket = InspectReader<Either<TcpStream, Box<dial::Stream>>, ReadCounter>;

/// The future that performs a connection's I/O.
type Driver = http2::Connection<TokioIo<Socket>, Body, Tasks>;

/// Spawns the tasks of one connection, which end when the token is cancelled.
#[derive(Clone, Default)]
struct Tasks(CancellationToken);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Tasks {
    fn execute(&self, task: F) {
        tokio::spawn(self.0.clone().run_until_cancelled_owned(task));
    }
}

/// Measures the time to connect in ticks. A period in which the runtime was blocked or the process
/// was suspended counts as one tick, because it says nothing about the node.
#[derive(Default)]
struct ConnectTimer {
    elapsed: Duration,
}

impl ConnectTimer {
    /// Awaits `work`, or returns `None` once `limit` has elapsed in total.
    async fn limit<T>(&mut self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        while self.elapsed < limit {
            if let Ok(output) = timeout(CONNECT_TICK, &mut work).await {
                return Some(output);
            }
            self.elapsed += CONNECT_TICK;
        }
        None
    }
}

/// The connection closed before the request was sent.
#[derive(Debug, thiserror::Error)]
#[error("the connection is closed")]
pub(super) struct Unsent;

/// What is needed to connect to a node.
pub(super) struct Dialer<'a> {
    pub(super) endpoint: &'a Endpoint,
    pub(super) security: Option<Arc<CallerSecurity>>,
    /// Cancelled when the client is closed.
    pub(super) closed: &'a CancellationToken,
    pub(super) received_bytes: &'a Arc<AtomicU64>,
    /// True if the call has no other node to try.
    pub(super) is_last_resort: bool,
}

/// An open connection. Once dropped, it closes after its last response.
pub(super) struct Connection {
    pub(super) channel: Channel,
    driver: Weak<Mutex<Driver>>,
    tasks: Tasks,
    pub(super) security: Option<Arc<CallerSecurity>>,
    is_retired: AtomicBool,
    /// The bytes that this connection has received.
    received_bytes: Arc<AtomicU64>,
    /// The start of the first request that was abandoned while `received_bytes` had this value.
    unanswered: Mutex<Option<(Instant, u64)>>,
    pub(super) pipeline: Pipeline,
}

impl Drop for Connection {
    fn drop(&mut self) {
        // A graceful close first sends the buffered requests, which a frozen node never reads.
        if *self.is_retired.get_mut() {
            self.tasks.0.cancel();
        }
    }
}

/// Retires a silent connection when it is dropped before [`Self::disarm`], that is, when its request
/// times out or is cancelled. A gateway may have forgotten the connection, for example while the
/// process was suspended, and pings would need 40 s to show that.
pub(super) struct SilenceDetector<'a> {
    connection: &'a Connection,
    started: Instant,
    received_before: u64,
}

impl SilenceDetector<'_> {
    pub(super) fn disarm(self) {
        std::mem::forget(self);
    }
}

impl Drop for SilenceDetector<'_> {
    fn drop(&mut self) {
        let received = self.connection.received_bytes.load(Ordering::Relaxed);
        if received != self.received_before {
            return;
        }
        let mut unanswered = self.connection.unanswered.lock();
        let earlier = unanswered.filter(|(_, bytes)| *bytes == received);
        let since = earlier.map_or(self.started, |(since, _)| since.min(self.started));
        *unanswered = Some((since, received));
        if since.elapsed() >= SILENCE_MAX {
            self.connection.retire();
        }
    }
}

impl Dialer<'_> {
    /// Opens a connection, which allows `initial_streams` until the server's settings arrive.
    pub(super) async fn connect(&self, initial_streams: usize) -> Result<Arc<Connection>, Failure> {
        let security = self.security.as_deref().filter(|_| self.endpoint.is_secure());
        let Some(expired) = security.and_then(CallerSecurity::expiry_error) else {
            return self.open(initial_streams).await;
        };

        // The node decides, because the local clock may be wrong. With TLS 1.3, its rejection
        // arrives after the handshake, so only its settings show that it accepted the certificate.
        let connection = self.open(0).await.map_err(|failure| Failure {
            message: format!("{}; {expired}", failure.message),
            ..failure
        })?;
        match timeout(CONNECT_TIMEOUT, connection.receives_settings()).await {
            Ok(true) => Ok(connection),
            _ => Err(Failure::refused_tls(self.endpoint, std::io::Error::other(expired))),
        }
    }

    async fn open(&self, initial_streams: usize) -> Result<Arc<Connection>, Failure> {
        let endpoint = self.endpoint;
        let origin =
            endpoint.url().parse::<Uri>().map_err(|error| Failure::unconnected(endpoint, error))?;
        let connected = self.open_socket().await?;
        // The `authorization` header is not marked sensitive, because HPACK would then send it in
        // full with each call. Compressing the header is safe, because an attacker who probes the
        // HPACK table would have to guess the entire credential at once.
        let authorization = connected.authorization.map(HeaderValue::try_from).transpose();
        let authorization = authorization.map_err(|error| Failure::unconnected(endpoint, error))?;

        let (tasks, received_bytes) = (Tasks::default(), Arc::<AtomicU64>::default());
        let socket = InspectReader::new(connected.stream, self.read_counter(&received_bytes));
        let (sender, driver) = http2::Builder::new(tasks.clone())
            .timer(TokioTimer::new())
            .keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .initial_max_send_streams(initial_streams)
            .handshake(TokioIo::new(socket))
            .await
            .map_err(|error| Failure::unconnected(endpoint, error))?;
        let running = Arc::new(Mutex::new(driver));
        let driver = Arc::downgrade(&running);
        let run = poll_fn(move |context| running.lock().poll_unpin(context));
        tokio::spawn(self.closed.clone().run_until_cancelled_owned(run));
        Ok(Arc::new(Connection {
            channel: Channel(Arc::new(RequestSender { sender, origin, authorization })),
            driver,
            tasks,
            security: self.security.clone(),
            is_retired: AtomicBool::new(false),
            received_bytes,
            unanswered: Mutex::default(),
            pipeline: Pipeline::default(),
        }))
    }

    /// Opens the TCP connection, and performs the TLS handshake if the endpoint has one.
    async fn open_socket(&self) -> Result<ClientConnection, Failure> {
        let endpoint = self.endpoint;
        let mut timer = ConnectTimer::default();
        let timed_out =
            |limit| Failure::unconnected(endpoint, format!("timed out after {limit:?}"));

        let socket = timer
            .limit(CONNECT_TIMEOUT, connect(endpoint))
            .await
            .ok_or_else(|| timed_out(CONNECT_TIMEOUT))?
            .map_err(|error| Failure::unconnected(endpoint, error))?;

        let limit = if self.is_last_resort { LAST_RESORT_TIMEOUT } else { CONNECT_TIMEOUT };
        timer
            .limit(limit, handshake(socket, endpoint, self.security.as_deref()))
            .await
            .ok_or_else(|| timed_out(limit))?
            .map_err(|error| match error.kind() {
                ErrorKind::InvalidData => Failure::refused_tls(endpoint, error),
                _ => Failure::unconnected(endpoint, error),
            })
    }

    fn read_counter(&self, of_connection: &Arc<AtomicU64>) -> ReadCounter {
        let counters = [self.received_bytes, of_connection].map(Arc::clone);
        Box::new(move |data| {
            for counter in &counters {
                counter.fetch_add(data.len() as u64, Ordering::Relaxed);
            }
        })
    }

    /// True if `connection` accepts new calls and has the current credential and certificates.
    pub(super) fn can_reuse(&self, connection: &Connection) -> bool {
        connection.accepts_calls()
            && connection.security.as_ref().map(Arc::as_ptr)
                == self.security.as_ref().map(Arc::as_ptr)
    }
}

impl Connection {
    pub(super) fn is_closed(&self) -> bool {
        self.channel.0.sender.is_closed()
    }

    pub(super) fn accepts_calls(&self) -> bool {
        !self.is_retired.load(Ordering::Relaxed) && !self.is_closed()
    }

    /// Starts to watch for a response to a request that is sent now.
    pub(super) fn detect_silence(&self) -> SilenceDetector<'_> {
        let received_before = self.received_bytes.load(Ordering::Relaxed);
        SilenceDetector { connection: self, started: Instant::now(), received_before }
    }

    /// Waits for the server's settings on a connection that was opened with a stream limit of 0.
    /// Returns false if the connection closes first.
    async fn receives_settings(&self) -> bool {
        while self.stream_limit() == Some(0) && !self.is_closed() {
            sleep(SETTINGS_POLL_INTERVAL).await;
        }
        self.stream_limit().is_some_and(|limit| limit > 0)
    }

    /// Excludes the connection from new calls. Calls in flight continue.
    pub(super) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    /// Returns the server's limit of concurrent streams, or `None` if the connection has closed.
    pub(super) fn stream_limit(&self) -> Option<usize> {
        Some(self.driver.upgrade()?.lock().current_max_send_streams())
    }
}

/// The transport that a stub uses. Its user also keeps the [`Connection`] while it needs responses.
#[derive(Clone)]
pub(crate) struct Channel(Arc<RequestSender>);

struct RequestSender {
    sender: http2::SendRequest<Body>,
    origin: Uri,
    authorization: Option<HeaderValue>,
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Incoming>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let mut uri = self.0.origin.clone().into_parts();
        uri.path_and_query = request.uri().path_and_query().cloned();
        *request.uri_mut() = Uri::from_parts(uri).expect("a stub's request has a path");
        let headers = request.headers_mut();
        headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
        if let Some(authorization) = &self.0.authorization {
            headers.insert(AUTHORIZATION, authorization.clone());
        }
        let mut sender = self.0.sender.clone();
        Box::pin(async move {
            sender.try_send_request(request).await.map_err(|mut error| match error.take_message() {
                Some(_) => Status::from_error(Box::new(Unsent)),
                None => Status::from_error(Box::new(error.into_error())),
            })
        })
    }
}
