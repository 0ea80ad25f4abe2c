//! etcd's JSON gateway. Like grpc-gateway, it turns each HTTP request into a gRPC call, so both
//! protocols share their handlers, authorization, limits and metrics. It does so within the process,
//! in two layers around the port's middleware:
//!
//! 1. [`Gateway`] is outermost. It applies the cross-origin policy, gives a request the path and
//!    headers of its gRPC call, and converts a gRPC error to JSON.
//! 2. [`Transcoder`] follows authentication and admission control. It converts the bodies, whose
//!    buffers therefore count against the client's memory budget.
//!
//! | file | purpose |
//! |---|---|
//! | `routes` | the paths |
//! | `requests`, `splitter`, `decode` | JSON bodies to gRPC messages |
//! | `responses`, `encode` | gRPC messages and errors to JSON |
//! | `probes` | `/version` and the health checks |

mod decode;
mod encode;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod fuzzing;
mod probes;
mod requests;
mod responses;
mod routes;
mod splitter;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Either};
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri, Version, header,
};
use http_body::Body as HttpBody;
use kvstore_config::Cors;
use kvstore_net::proto::etcd_schema::Method;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::StdError;
use tower::{Layer as _, Service, ServiceExt as _, service_fn};
use tower_http::cors::CorsLayer;

use self::probes::Probe;
use self::responses::{error_response, text_response};
use super::EtcdService;
use super::errors::to_status;
use super::metrics::Exporter;
use crate::http::cors_layer;
use crate::middleware::cross_origin::{OriginPolicy, OriginService};

/// The size of a gRPC message's prefix: a compression flag and a 32-bit length.
const PREFIX_BYTES: usize = 5;

/// Probes pass the middleware under this path, which needs no credential and uses the memory reserve
/// for monitoring.
const PROBE_PATH: &str = "/grpc.health.v1.Health/Check";

/// Scrapes pass the middleware under this path, which needs the `observe` permission.
const METRICS_PATH: &str = "/actuator/prometheus";

/// Headers with this prefix become gRPC metadata.
const METADATA_PREFIX: &str = "grpc-metadata-";

/// The metadata that the etcd API reads.
const METADATA: [&str; 3] = ["authorization", "token", "hasleader"];

type HttpFuture = BoxFuture<'static, Result<Response<Body>, Infallible>>;

/// A request extension in which [`Gateway`] describes the original request for [`Transcoder`].
#[derive(Debug, Clone)]
enum HttpCall {
    Json(&'static Method),
    Probe(Probe),
    Metrics,
}

/// The outer layer, which passes gRPC requests on unchanged.
#[derive(Clone)]
pub struct Gateway<S> {
    inner: S,
    guard: Arc<OriginPolicy>,
    cors: Arc<CorsLayer>,
}

impl<S: Clone> Gateway<S> {
    /// Wraps a gRPC service that contains a [`Transcoder`]. `host` is the node's own host name.
    pub(super) fn new(inner: S, cors: &Cors, host: &str) -> Self {
        let guard = Arc::new(OriginPolicy::new(cors, host));
        Self { inner, guard, cors: Arc::new(cors_layer(&cors.origins)) }
    }

    /// Returns the service for one connection.
    pub(super) fn connection(&self, is_tls: bool) -> OriginService<Self> {
        OriginService::http(self.clone(), &self.guard, is_tls)
    }
}

impl<S, B> Service<Request<B>> for Gateway<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<StdError>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, HttpFuture>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let request = request.map(Body::new);
        if is_grpc(&request) {
            return Either::Left(self.inner.call(request));
        }

        let inner = self.inner.clone();
        let service = service_fn(move |request| call_as_grpc(inner.clone(), request));
        Either::Right(self.cors.layer(service).oneshot(request).boxed())
    }
}

fn is_grpc(request: &Request<Body>) -> bool {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

fn call_as_grpc<S>(mut grpc: S, mut request: Request<Body>) -> HttpFuture
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Send + 'static,
    S::Future: Send,
{
    Box::pin(async move {
        if let Some(rejection) = rewrite_head(&mut request) {
            return Ok(rejection);
        }
        let call = request.extensions().get();
        let is_stream = matches!(call, Some(HttpCall::Json(method)) if method.streams_responses);

        let response = grpc.ready().await?.call(request).await?;
        Ok(match Status::from_header_map(response.headers()) {
            Some(status) => error_response(&status, is_stream),
            None => response,
        })
    })
}

/// Gives a request the path and headers of its gRPC call. Returns the response if there is no such call.
fn rewrite_head(request: &mut Request<Body>) -> Option<Response<Body>> {
    if request.uri().path() == "/metrics" && request.method() == http::Method::GET {
        *request.uri_mut() = Uri::from_static(METRICS_PATH);
        request.extensions_mut().insert(HttpCall::Metrics);
        return None;
    }

    let path = if let Some(route) = routes::strip_prefix(request.uri().path()) {
        let Some(path) = routes::grpc_path(route) else {
            return Some(error_response(&Status::not_found("Not Found"), false));
        };
        if request.method() != http::Method::POST {
            return Some(error_response(&Status::unimplemented("Method Not Allowed"), false));
        }

        copy_metadata(request.headers_mut());
        // An unsupported RPC has no descriptor, and the service rejects it without reading the body.
        if let Some(method) = Method::find(path) {
            request.extensions_mut().insert(HttpCall::Json(method));
        }
        path
    } else {
        let Some(probe) = Probe::parse(request.uri()) else {
            return Some(text_response(StatusCode::NOT_FOUND, "404 page not found\n"));
        };
        if request.method() != http::Method::GET {
            let mut response =
                text_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
            response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET"));
            return Some(response);
        }

        // A probe must succeed even if the client sends an expired credential.
        request.headers_mut().clear();
        request.extensions_mut().insert(HttpCall::Probe(probe));
        PROBE_PATH
    };

    *request.uri_mut() = Uri::from_static(path);
    let headers = request.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.remove("grpc-encoding");
    headers.remove("grpc-accept-encoding");
    None
}

/// Moves `Grpc-Metadata-Token` to `token`, and so on.
fn copy_metadata(headers: &mut HeaderMap) {
    let mut metadata = Vec::new();
    for (name, value) in &*headers {
        let name = name.as_str().strip_prefix(METADATA_PREFIX);
        let known = METADATA.into_iter().find(|known| Some(*known) == name);
        metadata.extend(known.map(|known| (HeaderName::from_static(known), value.clone())));
    }

    for (name, value) in metadata {
        headers.insert(name, value);
    }
}

/// The inner layer, which passes gRPC requests on unchanged.
#[derive(Clone)]
pub struct Transcoder<S> {
    inner: S,
    service: EtcdService,
    exporter: Arc<Exporter>,
}

impl<S> Transcoder<S> {
    pub(super) const fn new(inner: S, service: EtcdService, exporter: Arc<Exporter>) -> Self {
        Self { inner, service, exporter }
    }
}

impl<S> Service<Request<Body>> for Transcoder<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, HttpFuture>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        match request.extensions_mut().remove() {
            None => Either::Left(self.inner.call(request)),
            Some(HttpCall::Metrics) => {
                Either::Right(Arc::clone(&self.exporter).scrape().map(Ok).boxed())
            }
            Some(HttpCall::Probe(probe)) => {
                let service = self.service.clone();
                Either::Right(Box::pin(async move { Ok(probe.run(&service).await) }))
            }
            Some(HttpCall::Json(method)) => {
                let bytes_max = json_bytes_max(&self.service);
                let response = transcode(self.inner.clone(), method, request, bytes_max);
                Either::Right(response.map(|it| Ok(it.unwrap_or_else(Status::into_http))).boxed())
            }
        }
    }
}

/// Runs a JSON call. Errors stay in gRPC's form, because the middleware audits and translates them.
async fn transcode<S>(
    mut grpc: S,
    method: &Method,
    request: Request<Body>,
    bytes_max: usize,
) -> Result<Response<Body>, Status>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    let (head, body) = request.into_parts();
    let body = requests::transcode(method, &head, body, bytes_max).await.map_err(to_status)?;

    let Ok(grpc) = grpc.ready().await;
    let Ok(response) = grpc.call(Request::from_parts(head, body)).await;
    if response.headers().contains_key(Status::GRPC_STATUS) {
        return Ok(response);
    }
    responses::transcode(method, response.into_body()).await
}

/// Returns the size limit of one JSON request. It allows for base64 and for the names of fields, and
/// the gRPC service then applies its own limit to the converted message.
fn json_bytes_max(service: &EtcdService) -> usize {
    2 * service.api.limits().request_bytes
}
