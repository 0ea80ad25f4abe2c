//! Assembles the tonic services. Configures message size limits and compression, and adds an error
//! reason to the errors that tonic generates itself.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use http::Response;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::server::NamedService;
use tonic::service::Routes;
use tower::Service;

use crate::api::grpc::health::HealthService;
use crate::api::middleware::epoch::EpochService;
use crate::api::{AdminApi, Api, status};
use crate::proto::DESCRIPTORS;
use crate::proto::admin::admin_service_server::AdminServiceServer;
use crate::proto::v1::kv_service_server::KvServiceServer;

/// Allowance for a page's encoding overhead beyond its keys and values: tags, lengths and item
/// versions.
const RESPONSE_MARGIN_BYTES: usize = 4 << 20;

/// All gRPC services.
pub fn grpc_routes(api: &Api, admin: AdminApi) -> Routes {
    let max = api.limits().request_bytes;
    // A response must fit a page or a whole batch, because Poll never divides the changes of a
    // transaction or batch.
    let answer = api.limits().page_bytes.max(api.limits().batch_bytes);
    let response_bytes = answer + RESPONSE_MARGIN_BYTES;
    let kv = KvServiceServer::new(api.clone())
        .max_decoding_message_size(max)
        .max_encoding_message_size(response_bytes)
        .accept_compressed(CompressionEncoding::Gzip)
        .accept_compressed(CompressionEncoding::Zstd);
    let health = HealthService::server(admin.health(), api.0.stopping.clone());
    let admin = AdminServiceServer::new(admin)
        .max_decoding_message_size(max)
        .accept_compressed(CompressionEncoding::Gzip)
        .accept_compressed(CompressionEncoding::Zstd);
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let mut routes = Routes::builder();
    routes
        .add_service(EpochService {
            inner: ErrorReasonService { inner: kv, max },
            api: api.clone(),
        })
        .add_service(ErrorReasonService { inner: admin, max })
        .add_service(health);
    routes.add_service(reflection().build_v1().expect("the embedded descriptors are valid"));
    routes.add_service(reflection().build_v1alpha().expect("the embedded descriptors are valid"));
    routes.routes()
}

/// Wraps a gRPC service and adds an error reason to the errors that tonic returns before a handler
/// runs.
#[derive(Clone)]
struct ErrorReasonService<S> {
    inner: S,
    /// Maximum accepted message size, in bytes.
    max: usize,
}

impl<S: NamedService> NamedService for ErrorReasonService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, R> Service<R> for ErrorReasonService<S>
where
    S: Service<R, Response = Response<Body>, Error = Infallible>,
    S::Future: Unpin,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ErrorReasonFuture<S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: R) -> Self::Future {
        ErrorReasonFuture { inner: self.inner.call(request), max: self.max }
    }
}

/// The response future of [`ErrorReasonService`].
struct ErrorReasonFuture<F> {
    inner: F,
    max: usize,
}

impl<F> Future for ErrorReasonFuture<F>
where
    F: Future<Output = Result<Response<Body>, Infallible>> + Unpin,
{
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Ok(response) = ready!(Pin::new(&mut self.inner).poll(context));
        Poll::Ready(Ok(with_reason(response, self.max)))
    }
}

/// Adds a reason to an error response that has none. Only immediate (trailers-only) errors have
/// their status in the headers, and the API's own errors already carry details there.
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
