//! The HTTP port: REST, gRPC-Web, gRPC, the actuator, the console and the OpenAPI document, one
//! router behind the rules for browsers.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::response::IntoResponse as _;
use axum::routing::get;
use http::{HeaderName, HeaderValue, Method, header};
use tonic::service::Routes;
use tonic_web::GrpcWebLayer;
use tower::Layer as _;
use tower_http::cors::{AllowOrigin, Cors, CorsLayer};

use super::Api;
use super::middleware::admission::{Admission, AdmissionLayer, InFlight};
use super::middleware::auth::{AuthLayer, AuthService};
use super::middleware::cross_origin::{OriginPolicy, OriginService};
use super::middleware::epoch::EPOCH_HEADER;
use super::middleware::trace::{TRACE_PARENT, TRACE_STATE};
use super::rest::Rest;
use super::rest::console;
use crate::config;
use crate::proto::OPENAPI;

/// How long a browser may keep the answer to a preflight.
const PREFLIGHT_KEPT: Duration = Duration::from_hours(1);

/// The service of the HTTP port, from which each connection gets its own. Cheap to clone.
#[derive(Clone)]
pub struct Web {
    service: Cors<AuthService<Admission<Routes>>>,
    guard: Arc<OriginPolicy>,
}

impl Web {
    /// Serves `router` behind `gate`. `cors` has the pages that may use it, and `host` is the
    /// node's own name.
    pub fn new(
        router: Router,
        gate: &AuthLayer,
        in_flight: &Arc<InFlight>,
        cors: &config::Cors,
        host: &str,
    ) -> Self {
        let admission = AdmissionLayer(Arc::clone(in_flight));
        // Pages can read a refusal, and callers who are refused take no place.
        let service = admission.layer(Routes::from(router).prepare());
        let service = cors_layer(&cors.origins).layer(gate.layer(service));
        Self { service, guard: Arc::new(OriginPolicy::new(cors, host)) }
    }

    /// The service of one connection.
    pub fn connection(
        &self,
        on_loopback: bool,
    ) -> OriginService<Cors<AuthService<Admission<Routes>>>> {
        OriginService { inner: self.service.clone(), guard: Arc::clone(&self.guard), on_loopback }
    }
}

/// Everything that the HTTP port serves.
pub fn http_router(api: &Api, grpc: Routes, actuator: Router) -> Router {
    // The gRPC-Web layer comes before the fallback: it would also answer plain HTTP/1.1 requests,
    // which belong to REST.
    let rest = Rest::new(api.clone());
    grpc.into_axum_router()
        .layer(GrpcWebLayer::new())
        .merge(actuator)
        .merge(console::routes())
        .route("/openapi.json", get(openapi))
        .fallback(move |request| Rest::serve(rest, request))
}

async fn openapi() -> axum::response::Response {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI).into_response()
}

/// Browsers may call from `origins`; `*` is every page.
fn cors_layer(origins: &[String]) -> CorsLayer {
    let origins = if origins.iter().any(|origin| origin == "*") {
        AllowOrigin::any()
    } else {
        // The configuration has checked the origins.
        AllowOrigin::list(origins.iter().filter_map(|origin| HeaderValue::from_str(origin).ok()))
    };
    let name = HeaderName::from_static;
    CorsLayer::new()
        .allow_origin(origins)
        .allow_methods([
            Method::GET,
            Method::HEAD,
            Method::PUT,
            Method::PATCH,
            Method::POST,
            Method::DELETE,
        ])
        .allow_headers([
            header::CONTENT_TYPE,
            header::CONTENT_ENCODING,
            header::AUTHORIZATION,
            header::IF_MATCH,
            header::IF_NONE_MATCH,
            name("x-grpc-web"),
            name("x-user-agent"),
            name("grpc-timeout"),
            name("connect-protocol-version"),
            TRACE_PARENT,
            TRACE_STATE,
            EPOCH_HEADER,
        ])
        .expose_headers([
            name("grpc-status"),
            name("grpc-message"),
            name("grpc-status-details-bin"),
            header::ETAG,
            header::LINK,
            header::RETRY_AFTER,
            EPOCH_HEADER,
        ])
        .max_age(PREFLIGHT_KEPT)
}
