//! Assembles the tonic services. Configures message size limits and compression, and adds an error
//! reason to the errors that tonic generates itself.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http::{Request, Response};
use kvstore_core::telemetry::Health;
use kvstore_net::proto::DESCRIPTORS;
use kvstore_net::proto::v1::aggregation_service_server::AggregationServiceServer;
use kvstore_net::proto::v1::feed_service_server::FeedServiceServer;
use kvstore_net::proto::v1::history_service_server::HistoryServiceServer;
use kvstore_net::proto::v1::kv_service_server::KvServiceServer;
use kvstore_net::proto::v1::past_state_service_server::PastStateServiceServer;
use kvstore_net::proto::v1::pipeline_service_server::PipelineServiceServer;
use kvstore_net::proto::v1::query_service_server::QueryServiceServer;
use kvstore_net::proto::v1::queue_service_server::QueueServiceServer;
use kvstore_net::proto::v1::usage_service_server::UsageServiceServer;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::server::NamedService;
use tonic::service::{Routes, RoutesBuilder};
use tower::Service;

use super::buffers::{RenewedEncoder, SharedRequests};
use super::encoded::EncodedResponse;
use super::messages::RequestMessages;
use super::range::RangeRoute;
use crate::grpc::health::HealthService;
use crate::middleware::admission::streams_requests;
use crate::middleware::epoch::EpochService;
use crate::{Api, status};

/// Allowance for a page's encoding overhead beyond its keys and values: tags, lengths and item
/// versions.
const RESPONSE_MARGIN_BYTES: usize = 4 << 20;

/// Maximum size of a health or reflection request, which holds only a name.
pub(super) const SMALL_REQUEST_BYTES: usize = 4 << 10;

/// Returns the key/value service, as [`public_services`] includes it.
pub fn kv_service(
    api: &Api,
) -> impl NamedService
+ Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send + 'static>
+ Clone
+ Send
+ Sync
+ use<> {
    let bounds = Bounds::of(api);
    let server = KvServiceServer::new(api.clone())
        .max_decoding_message_size(bounds.request_bytes)
        .max_encoding_message_size(bounds.response_bytes)
        .accept_compressed(CompressionEncoding::Gzip)
        .accept_compressed(CompressionEncoding::Zstd);
    let Bounds { request_bytes, response_bytes, .. } = bounds;
    let server = RangeRoute { inner: server, api: api.clone(), request_bytes, response_bytes };
    EpochService { inner: bounds.around(server), api: api.clone() }
}

/// Returns all gRPC services except the admin services.
pub fn public_services(api: &Api, health: Arc<Health>) -> Routes {
    let bounds = Bounds::of(api);

    // The generated servers have the same methods, but no common trait.
    macro_rules! data_service {
        ($server:ident) => {{
            let server = $server::new(api.clone())
                .max_decoding_message_size(bounds.request_bytes)
                .max_encoding_message_size(bounds.response_bytes)
                .accept_compressed(CompressionEncoding::Gzip)
                .accept_compressed(CompressionEncoding::Zstd);
            EpochService { inner: bounds.around(server), api: api.clone() }
        }};
    }

    let mut routes = Routes::builder();
    routes
        .add_service(kv_service(api))
        .add_service(data_service!(QueryServiceServer))
        .add_service(data_service!(AggregationServiceServer))
        .add_service(data_service!(UsageServiceServer))
        .add_service(data_service!(HistoryServiceServer))
        .add_service(data_service!(PastStateServiceServer))
        .add_service(data_service!(QueueServiceServer))
        .add_service(data_service!(FeedServiceServer))
        .add_service(data_service!(PipelineServiceServer));
    add_standard_services(&mut routes, api, health, DESCRIPTORS);
    routes.routes()
}

/// Adds the health service, and reflection for the services in `descriptors`.
pub(crate) fn add_standard_services(
    routes: &mut RoutesBuilder,
    api: &Api,
    health: Arc<Health>,
    descriptors: &'static [u8],
) {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(descriptors)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let v1 = reflection().build_v1().expect("the embedded descriptors are valid");
    let v1alpha = reflection().build_v1alpha().expect("the embedded descriptors are valid");

    let small = Bounds::new(api, SMALL_REQUEST_BYTES, RESPONSE_MARGIN_BYTES);
    routes
        .add_service(small.around(HealthService::server(health, api.0.stopping.clone())))
        .add_service(small.around(v1.max_decoding_message_size(SMALL_REQUEST_BYTES)))
        .add_service(small.around(v1alpha.max_decoding_message_size(SMALL_REQUEST_BYTES)));
}

/// The message size limits of a service.
#[derive(Clone)]
pub struct Bounds {
    api: Api,
    pub request_bytes: usize,
    response_bytes: usize,
}

impl Bounds {
    pub(crate) fn new(api: &Api, request_bytes: usize, response_bytes: usize) -> Self {
        Self { api: api.clone(), request_bytes, response_bytes }
    }

    /// Returns the limits that the node's settings give.
    pub fn of(api: &Api) -> Self {
        // The response size limit must allow for a full page or a whole batch, because Poll returns
        // all changes of a transaction or batch in one response.
        let limits = api.limits();
        let response_bytes = limits.page_bytes.max(limits.batch_bytes) + RESPONSE_MARGIN_BYTES;
        Self::new(api, limits.request_bytes, response_bytes)
    }

    pub fn around<S>(&self, inner: S) -> BoundedService<S> {
        BoundedService { inner, bounds: self.clone() }
    }
}

/// Wraps a gRPC service. Bounds the memory of its messages (`messages`, `buffers`), and adds an
/// error reason to the errors that tonic returns before a handler runs.
#[derive(Clone)]
pub struct BoundedService<S> {
    inner: S,
    bounds: Bounds,
}

impl<S: NamedService> NamedService for BoundedService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for BoundedService<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Unpin,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoundedFuture<S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Bounds { ref api, request_bytes, response_bytes } = self.bounds;
        let request = RequestMessages::wrap(request, api, request_bytes);
        let request = if streams_requests(request.uri().path()) {
            let (mut head, body) = request.into_parts();
            let body = SharedRequests::new(body, request_bytes);
            head.extensions.insert(body.clone());
            Request::from_parts(head, Body::new(body))
        } else {
            request.map(Body::new)
        };
        BoundedFuture { inner: self.inner.call(request), request_bytes, response_bytes }
    }
}

/// The response future of [`BoundedService`].
pub struct BoundedFuture<F> {
    inner: F,
    request_bytes: usize,
    response_bytes: usize,
}

impl<F> Future for BoundedFuture<F>
where
    F: Future<Output = Result<Response<Body>, Infallible>> + Unpin,
{
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Ok(mut response) = ready!(Pin::new(&mut self.inner).poll(context));
        if let Some(encoded) = response.extensions_mut().remove::<EncodedResponse>() {
            return Poll::Ready(Ok(response.map(|_| encoded.into_body())));
        }
        let max = self.response_bytes;
        Poll::Ready(Ok(match response.extensions_mut().remove() {
            Some(factory) => {
                response.map(|inner| Body::new(RenewedEncoder { inner, factory, max }))
            }
            None => with_reason(response, self.request_bytes),
        }))
    }
}

/// Adds an error reason to a gRPC error response that lacks one. Only immediate (trailers-only)
/// errors are affected, because only they have their status in the headers. Errors from this API's
/// handlers already include a reason.
fn with_reason(response: Response<Body>, max: usize) -> Response<Body> {
    if !response.headers().contains_key(Status::GRPC_STATUS) {
        return response;
    }
    match Status::from_header_map(response.headers()) {
        Some(status) if status.details().is_empty() => {
            status::of_transport(status, max).into_http()
        }
        _ => response,
    }
}
