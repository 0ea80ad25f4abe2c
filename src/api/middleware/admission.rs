//! Admission control: counts each call against its client's share of the node's request and memory
//! limits (`budget`). A call that exceeds the share is rejected with OVERLOADED before its body is
//! read.
//!
//! The same layer wraps both ports, so gRPC, gRPC-Web and REST share the budgets. CORS runs before
//! it, so that web pages can read the error.
//!
//! Monitoring and administration each have a memory budget of their own, so that they work while
//! clients overload the node. Peer traffic is limited by `peers`, so that clients cannot starve it.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, Request, Response, Version, header};
use http_body::Body as HttpBody;
use kvstore_core::access::Caller;
use kvstore_core::error::Error;
use kvstore_core::operations::{OperationClass, Rpc, is_service_path};
use kvstore_db::budget::{Account, Budget, Charge, ClientId, Share};
use pin_project_lite::pin_project;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tower::{Layer, Service};

use super::client::{Accounts, ClientConnection};
use super::draining::{ConnectionDraining, DrainingBody, Operations};
use super::read_ahead::ReadAhead;
use super::response::ChargedBody;
use super::slow_body::DeadlineBody;
use super::stream_slots::StreamSlots;
use crate::call::ClientDeadline;
use crate::etcd::paths as etcd;
use crate::memory::{CALL_BYTES, COVERED_BYTES, CallMemory};
use crate::middleware::audit::admin_method;
use crate::rest::paths;
use crate::{rest, status};

/// The gRPC path of `Session`.
pub(crate) const SESSION: &str = "/kvstore.v1.KvService/Session";

/// The gRPC path of `Pipeline`.
pub(crate) const PIPELINE: &str = "/kvstore.v1.PipelineService/Pipeline";

/// The gRPC path of `Multiplex`.
pub(crate) const MULTIPLEX: &str = "/kvstore.v1.PipelineService/Multiplex";

/// The request header that makes a `Multiplex` stream ordered, like a session.
pub(crate) const ORDERED_HEADER: &str = "kvstore-ordered";

/// Memory that an independent `Multiplex` stream uses for its codec's buffers. Its window is charged
/// only while it can fill up (`grpc::outbox`).
const MULTIPLEX_BYTES: usize = 96 << 10;

/// Independent `Multiplex` streams may use the clients' memory budget divided by this value. They must
/// leave memory for sessions and watches, which cannot fall back to unary calls.
const MULTIPLEX_FRACTION: usize = 4;

/// Memory that a stream of requests, such as a session, may use for buffers: its HTTP/2 receive
/// window, which fills up when the node stops reading, and the buffers of its encoder and decoder.
const STREAM_BYTES: usize = 384 << 10;

/// Memory that a long-lived call of the etcd port uses for its state and its codec's buffers. Its
/// window is charged only while it can fill up (`read_ahead`).
const ETCD_STREAM_BYTES: usize = 20 << 10;

/// Monitoring and administration each get a separate memory budget. Its size is the clients' memory
/// budget divided by this value, and at least [`RESERVE_BYTES_MIN`].
const RESERVE_FRACTION: usize = 16;
const RESERVE_BYTES_MIN: usize = 4 << 20;

/// The budgets for requests in flight.
#[derive(Debug)]
pub struct InFlight {
    requests: Arc<Budget>,
    memory: Arc<Budget>,
    /// The part of `memory` that independent `Multiplex` streams use.
    call_streams: Arc<Budget>,
    monitoring: Arc<Budget>,
    administration: Arc<Budget>,
    /// A placeholder connection for requests without a network connection, such as in-process
    /// calls.
    in_process: Arc<ClientConnection>,
    stopping: CancellationToken,
    unfinished: AtomicUsize,
}

impl Default for InFlight {
    fn default() -> Self {
        Self::with_limits(0, 0, CancellationToken::new())
    }
}

impl InFlight {
    /// Admits up to `requests_max` requests, and lets clients hold `bytes_max` bytes of memory.
    /// Once `stopping` is cancelled, requests whose bodies stall are aborted.
    pub fn new(requests_max: usize, bytes_max: usize, stopping: CancellationToken) -> Arc<Self> {
        Arc::new(Self::with_limits(requests_max, bytes_max, stopping))
    }

    fn with_limits(requests_max: usize, bytes_max: usize, stopping: CancellationToken) -> Self {
        let reserve = RESERVE_BYTES_MIN.max(bytes_max / RESERVE_FRACTION);
        Self {
            requests: Budget::new("kvstore.limits.in-flight-requests", "requests", requests_max),
            memory: Budget::new("kvstore.limits.in-flight-size", "bytes", bytes_max),
            call_streams: Budget::new(
                "the call streams' part of kvstore.limits.in-flight-size",
                "bytes",
                bytes_max / MULTIPLEX_FRACTION,
            ),
            monitoring: Budget::new("the reserve for monitoring", "bytes", reserve),
            administration: Budget::new("the reserve for administration", "bytes", reserve),
            in_process: ClientConnection::new(ClientId::IN_PROCESS, None),
            stopping,
            unfinished: AtomicUsize::new(0),
        }
    }

    pub(crate) fn stopping(&self) -> &CancellationToken {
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
        self.requests.used()
    }

    /// The bytes of memory that the node currently holds on behalf of clients.
    pub fn bytes(&self) -> usize {
        self.memory.used()
    }

    pub(super) fn accounts(&self, client: &ClientId) -> Accounts {
        Accounts { requests: self.requests.account(client), memory: self.memory.account(client) }
    }

    fn admit<B>(&self, class: BudgetClass, request: &Request<B>) -> Result<AdmittedCall, Error> {
        let connection = Arc::clone(request.extensions().get().unwrap_or(&self.in_process));
        let caller = request.extensions().get::<Caller>();
        let user = caller.filter(|caller| caller.is_user()).and_then(Caller::name);

        let fixed = CALL_BYTES + head_bytes(request).saturating_sub(COVERED_BYTES);
        let (fixed, share) = match request.uri().path() {
            _ if class == BudgetClass::EtcdStream => (fixed + ETCD_STREAM_BYTES, Share::Half),
            _ if is_call_stream(request) => (fixed + MULTIPLEX_BYTES, Share::Half),
            path if streams_requests(path) => (fixed + STREAM_BYTES, Share::Half),
            _ => (fixed, Share::ThreeQuarters),
        };

        let from_reserve =
            |reserve| CallMemory::new(&connection.account_in(reserve, user), fixed, share);
        let (slot, memory) = match class {
            BudgetClass::Monitoring => (None, from_reserve(&self.monitoring)?),
            BudgetClass::Administration => (None, from_reserve(&self.administration)?),
            BudgetClass::EtcdStream => connection.with_accounts(self, user, |accounts| {
                let slot = request.extensions().get().map(StreamSlots::take).transpose()?;
                Ok((None, CallMemory::for_stream(&accounts.memory, fixed, slot)?))
            })?,
            BudgetClass::Counted | BudgetClass::Uncounted => {
                connection.with_accounts(self, user, |accounts| {
                    let slot = (class == BudgetClass::Counted)
                        .then(|| accounts.requests.charge(1, Share::SevenEighths))
                        .transpose()?;
                    Ok((slot, CallMemory::new(&accounts.memory, fixed, share)?))
                })?
            }
        };
        let calls = self.call_admission(request, &memory)?;
        Ok(AdmittedCall { _slot: slot, memory, connection, calls })
    }

    /// Returns what the calls of `request` are admitted with, if it carries independent calls.
    fn call_admission<B>(
        &self,
        request: &Request<B>,
        memory: &CallMemory,
    ) -> Result<Option<CallAdmission>, Error> {
        let is_stream = is_call_stream(request);
        let has_calls = is_stream || request.uri().path() == PIPELINE;
        let Some(client) = memory.account().filter(|_| has_calls).map(|it| it.client()) else {
            return Ok(None);
        };

        let charge =
            || self.call_streams.account(client).charge(MULTIPLEX_BYTES, Share::SevenEighths);
        Ok(Some(CallAdmission {
            requests: self.requests.account(client),
            arrived: Instant::now(),
            _stream: is_stream.then(charge).transpose()?.map(Arc::new),
        }))
    }

    /// True if a memory budget has run out since the previous check. `seen` stores each budget's
    /// shortage count between checks.
    pub fn was_short(&self, seen: &mut [u64; 3]) -> bool {
        let budgets = [&self.memory, &self.monitoring, &self.administration];
        budgets.into_iter().zip(seen).fold(false, |any, (it, seen)| it.was_short(seen) || any)
    }
}

/// True for a `Multiplex` stream of independent calls.
fn is_call_stream<B>(request: &Request<B>) -> bool {
    request.uri().path() == MULTIPLEX && !request.headers().contains_key(ORDERED_HEADER)
}

/// Returns the size of a request's target and headers.
fn head_bytes<B>(request: &Request<B>) -> usize {
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let headers = request.headers().iter();
    target + headers.map(|(name, value)| name.as_str().len() + value.len()).sum::<usize>()
}

/// Selects the resource budgets that a call counts against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BudgetClass {
    /// A key/value call, which takes client memory and counts as an in-flight request.
    Counted,
    /// A call that uses client memory but does not count as an in-flight request. Sessions and
    /// watches have their own limits, and a pipeline counts each of its calls.
    Uncounted,
    /// A long-lived call of the etcd port, which also takes one of its connection's stream slots.
    EtcdStream,
    Monitoring,
    Administration,
}

impl BudgetClass {
    /// Classifies a call by its path. The authentication layer has already checked that the caller
    /// may use it. Returns `None` for peer traffic.
    fn of(path: &str) -> Option<Self> {
        if is_service_path(path) || path.starts_with("/api/") {
            let class = Rpc::from_path(path).map(Rpc::class);
            return Some(match path {
                SESSION
                | PIPELINE
                | MULTIPLEX
                | paths::WATCH
                | paths::POLL
                | paths::CLAIM_JOBS
                | paths::READ_FEED => Self::Uncounted,
                _ if class == Some(OperationClass::Waiting) => Self::Uncounted,
                _ if paths::is_for_admins(path) => Self::Administration,
                _ => Self::Counted,
            });
        }

        if etcd::is_etcd_path(path) {
            return Some(match path {
                _ if etcd::is_waiting(path) => Self::EtcdStream,
                _ if etcd::is_monitoring(path) => Self::Monitoring,
                _ => Self::Counted,
            });
        }

        Some(match admin_method(path) {
            // These methods use the clients' memory budget instead of the admin budget, because
            // they are open to every user or transfer too much data.
            Some(
                "Echo" | "EchoStream" | "WhoAmI" | "ReadBackup" | "LoadRows" | "LoadRequestIds"
                | "LoadEtcdRows" | "LoadHistory" | "GetKeyspace" | "GetKeyHistory",
            ) => Self::Uncounted,
            Some(_) => Self::Administration,
            None if path.starts_with("/kvstore.raft.") => return None,
            None if path.starts_with("/grpc.health.") || path.starts_with("/actuator") => {
                Self::Monitoring
            }
            None => Self::Uncounted,
        })
    }
}

/// True for client-streaming calls, whose request stream may stay idle indefinitely.
pub(crate) fn streams_requests(path: &str) -> bool {
    matches!(path, SESSION | MULTIPLEX)
        || path == "/kvstore.admin.v1.AdminService/EchoStream"
        || path.starts_with("/grpc.reflection.")
        || etcd::streams_requests(path)
}

/// The budgeted resources that a call holds until its response starts.
#[derive(Debug)]
struct AdmittedCall {
    _slot: Option<Charge>,
    memory: CallMemory,
    connection: Arc<ClientConnection>,
    calls: Option<CallAdmission>,
}

/// Admits the calls that share a pipeline request. Attached to that request.
#[derive(Debug, Clone)]
pub(crate) struct CallAdmission {
    requests: Arc<Account>,
    /// When the request's headers arrived, which starts the calls' timeouts.
    pub(crate) arrived: Instant,
    _stream: Option<Arc<Charge>>,
}

impl CallAdmission {
    /// Counts one call as a request in flight, or fails with OVERLOADED.
    pub(crate) fn take_slot(&self) -> Result<Charge, Error> {
        self.requests.charge(1, Share::SevenEighths)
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
    type Future = AdmissionFuture<S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let Some(class) = BudgetClass::of(request.uri().path()) else {
            let inner = Some(self.inner.call(request.map(Body::new)));
            return AdmissionFuture { inner, refused: None, admitted: None };
        };

        let mut admitted = match self.in_flight.admit(class, &request) {
            Ok(admitted) => admitted,
            Err(error) => {
                let refused = Some(refused(&error, request.headers()));
                return AdmissionFuture { inner: None, refused, admitted: None };
            }
        };

        request.extensions_mut().insert(admitted.memory.clone());
        if let Some(calls) = admitted.calls.take() {
            request.extensions_mut().insert(calls);
        }

        let request = if matches!(request.uri().path(), SESSION | MULTIPLEX) {
            // The executor handles shutdown itself.
            match request.extensions_mut().remove::<ConnectionDraining>() {
                Some(leaving) => request.map(|inner| Body::new(Operations::new(inner, leaving))),
                None => request.map(Body::new),
            }
        } else if etcd::streams_requests(request.uri().path())
            && request.version() == Version::HTTP_2
            && let Some(account) = admitted.memory.account()
        {
            let window = etcd::ETCD_STREAM_WINDOW as usize;
            let request = request.map(|body| ReadAhead::new(Body::new(body), window, account));
            DrainingBody::new(request, &self.in_flight).map(Body::new)
        } else if streams_requests(request.uri().path()) {
            DrainingBody::new(request, &self.in_flight).map(Body::new)
        } else {
            let deadline = ClientDeadline::start(request.headers());
            if let Some(deadline) = deadline {
                request.extensions_mut().insert(deadline);
            }
            DrainingBody::new(request, &self.in_flight)
                .map(|it| Body::new(DeadlineBody::new(it, deadline)))
        };

        AdmissionFuture {
            inner: Some(self.inner.call(request)),
            refused: None,
            admitted: Some(admitted),
        }
    }
}

/// Builds an error response in the protocol of the request (gRPC or REST).
pub(crate) fn refused(error: &Error, headers: &HeaderMap) -> Response<Body> {
    let content_type = headers.get(header::CONTENT_TYPE).map_or(&b""[..], |value| value.as_bytes());
    if content_type.starts_with(b"application/grpc") {
        status::to_tonic(error).into_http()
    } else {
        rest::error_response(error).map(Body::new)
    }
}

pin_project! {
    /// The response future. When the response starts, the request stops counting as in flight, and
    /// the response body becomes responsible for releasing the call's memory to the budget.
    #[derive(Debug)]
    pub struct AdmissionFuture<F> {
        #[pin]
        inner: Option<F>,
        refused: Option<Response<Body>>,
        admitted: Option<AdmittedCall>,
    }
}

impl<F, E> Future for AdmissionFuture<F>
where
    F: Future<Output = Result<Response<Body>, E>>,
{
    type Output = Result<Response<Body>, E>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let response = match this.inner.as_pin_mut() {
            Some(inner) => ready!(inner.poll(context))?,
            None => this.refused.take().expect("future polled after completion"),
        };
        Poll::Ready(Ok(match this.admitted.take() {
            Some(AdmittedCall { memory, connection, .. }) if !response.body().is_end_stream() => {
                memory.release_request();
                response.map(|body| Body::new(ChargedBody::new(body, memory, connection)))
            }
            _ => response,
        }))
    }
}

/// An error that aborts a request body. tonic extracts `status` from it, and REST extracts `error`.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub(crate) struct BodyRejection {
    error: Error,
    #[source]
    status: tonic::Status,
}

impl BodyRejection {
    pub(crate) fn new(error: Error) -> Self {
        Self { status: status::to_tonic(&error), error }
    }
}

/// Returns the API error in the source chain of `error`, if this middleware aborted the body.
pub(crate) fn refusal(error: &(dyn std::error::Error + 'static)) -> Option<Error> {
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
    use std::convert::Infallible;

    use http_body_util::{BodyExt as _, Full};
    use tower::ServiceExt as _;

    use super::*;

    #[test]
    fn more_requests_than_allowed_are_refused_until_one_leaves() {
        let in_flight = InFlight::new(1, 1 << 20, CancellationToken::new());
        let admit = |class| in_flight.admit(class, &Request::new(()));
        let first = admit(BudgetClass::Counted).expect("no request is in flight");
        let error = admit(BudgetClass::Counted).expect_err("full");
        assert_eq!(error.reason(), kvstore_core::error::Reason::Overloaded);
        assert_eq!(in_flight.requests(), 1);
        drop(first);
        assert!(admit(BudgetClass::Counted).is_ok());
    }

    #[test]
    fn monitoring_and_administration_work_when_client_memory_is_used_up() {
        let in_flight = InFlight::new(9, 1 << 20, CancellationToken::new());
        let _all = in_flight.memory.account(&ClientId::User("ada".into())).force(1 << 20);
        let admit =
            |path| in_flight.admit(BudgetClass::of(path).expect(path), &Request::new(())).is_ok();
        for path in [
            "/kvstore.v1.KvService/Get",
            SESSION,
            "/kvstore.admin.v1.AdminService/Echo",
            "/kvstore.admin.v1.EtcdAdminService/GetKeyHistory",
        ] {
            assert!(!admit(path), "{path}");
        }
        for path in [
            "/actuator/health",
            "/grpc.health.v1.Health/Check",
            "/kvstore.admin.v1.AdminService/SetUser",
            "/api/v1/access/users/ada",
        ] {
            assert!(admit(path), "{path}");
        }
        assert_eq!(BudgetClass::of("/kvstore.raft.v1.RaftService/Exchange"), None);
    }

    #[tokio::test]
    async fn response_is_charged_until_the_transport_drops_its_bytes() {
        let in_flight = InFlight::new(9, 1 << 20, CancellationToken::new());
        let service = tower::service_fn(async |_| {
            Ok::<_, Infallible>(Response::new(Body::new(Full::new(Bytes::from(vec![0; 100_000])))))
        });
        let request = Request::get("/api/v1/kv/a").body(Body::empty()).expect("legal");
        let Ok(response) =
            AdmissionLayer(Arc::clone(&in_flight)).layer(service).oneshot(request).await;
        let frame = response.into_body().frame().await.expect("a frame").expect("no error");
        assert_eq!(in_flight.requests(), 0);
        assert!(in_flight.bytes() > 100_000 && in_flight.in_process.is_backlogged());
        drop(frame);
        assert!(in_flight.bytes() == 0 && !in_flight.in_process.is_backlogged());
    }
}
