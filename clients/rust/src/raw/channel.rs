//! One authenticated HTTP/2 connection, as a transport for the generated stubs.
//!
//! It uses hyper directly, because tonic's channel hides two things that the client needs: whether
//! a failed request was sent, and the server's stream limit. It never reconnects, because the
//! operator's credential is bound to one TLS connection.

use std::future::poll_fn;
use std::io::ErrorKind;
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
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout, timeout_at};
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
type Driver = http2::Connection<TokioIo<Socket>, Body, TokioExecutor>;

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
    sender: http2::SendRequest<Body>,
    driver: Weak<Mutex<Driver>>,
    origin: Uri,
    security: Option<Arc<CallerSecurity>>,
    authorization: Option<HeaderValue>,
    is_retired: AtomicBool,
    pub(super) pipeline: Pipeline,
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

        let (sender, driver) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .initial_max_send_streams(initial_streams)
            .handshake(TokioIo::new(InspectReader::new(connected.stream, self.read_counter())))
            .await
            .map_err(|error| Failure::unconnected(endpoint, error))?;
        let running = Arc::new(Mutex::new(driver));
        let driver = Arc::downgrade(&running);
        let run = poll_fn(move |context| running.lock().poll_unpin(context));
        tokio::spawn(self.closed.clone().run_until_cancelled_owned(run));
        let (security, is_retired) = (self.security.clone(), AtomicBool::new(false));
        let pipeline = Pipeline::default();
        Ok(Arc::new(Connection {
            sender,
            driver,
            origin,
            security,
            authorization,
            is_retired,
            pipeline,
        }))
    }

    /// Opens the TCP connection, and performs the TLS handshake if the endpoint has one.
    async fn open_socket(&self) -> Result<ClientConnection, Failure> {
        let endpoint = self.endpoint;
        let started = Instant::now();
        let timed_out =
            |limit| Failure::unconnected(endpoint, format!("timed out after {limit:?}"));

        let socket = timeout(CONNECT_TIMEOUT, connect(endpoint))
            .await
            .map_err(|_| timed_out(CONNECT_TIMEOUT))?
            .map_err(|error| Failure::unconnected(endpoint, error))?;

        let limit = if self.is_last_resort { LAST_RESORT_TIMEOUT } else { CONNECT_TIMEOUT };
        timeout_at(started + limit, handshake(socket, endpoint, self.security.as_deref()))
            .await
            .map_err(|_| timed_out(limit))?
            .map_err(|error| match error.kind() {
                ErrorKind::InvalidData => Failure::refused_tls(endpoint, error),
                _ => Failure::unconnected(endpoint, error),
            })
    }

    fn read_counter(&self) -> ReadCounter {
        let received_bytes = Arc::clone(self.received_bytes);
        Box::new(move |data| {
            received_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
        })
    }

    /// True if `connection` accepts new calls and has the current credential and certificates.
    pub(super) fn can_reuse(&self, connection: &Connection) -> bool {
        !connection.is_retired.load(Ordering::Relaxed)
            && !connection.is_closed()
            && connection.security.as_ref().map(Arc::as_ptr)
                == self.security.as_ref().map(Arc::as_ptr)
    }
}

impl Connection {
    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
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

/// The transport that a stub uses for one attempt.
#[derive(Clone)]
pub(crate) struct Channel(pub(super) Arc<Connection>);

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
