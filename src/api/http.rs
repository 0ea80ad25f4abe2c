//! The HTTP port. A single router serves REST, gRPC-Web, gRPC, the actuator, the console and the
//! OpenAPI document, behind CORS and cross-origin protection.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::response::IntoResponse as _;
use axum::routing::get;
use http::{HeaderName, HeaderValue, Method, header};
use kvstore_config as config;
use kvstore_net::proto::OPENAPI;
use tonic::service::Routes;
use tonic_web::GrpcWebLayer;
use tower::Layer as _;
use tower_http::cors::{AllowOrigin, Cors, CorsLayer};

use super::Api;
use super::middleware::admission::{Admission, AdmissionLayer, InFlight};
use super::middleware::auth::{AuthLayer, AuthService};
use super::middleware::cross_origin::{OriginPolicy, OriginService};
use super::middleware::epoch::EPOCH_HEADER;
use super::middleware::event_source::EventSourceRetry;
use super::middleware::trace::{TRACE_PARENT, TRACE_STATE};
use super::rest::sse::LAST_EVENT_ID;
use super::rest::{Rest, console};
use crate::lock_ttl;

/// How long a browser may cache a preflight response.
const PREFLIGHT_KEPT: Duration = Duration::from_hours(1);

/// The service stack of the HTTP port, from which a service is created for each connection. Cheap
/// to clone.
#[derive(Clone)]
pub struct Web {
    service: Cors<EventSourceRetry<AuthService<Admission<Routes>>>>,
    guard: Arc<OriginPolicy>,
}

impl Web {
    /// Serves `router` behind the authentication layer `gate`. `cors` lists the allowed origins,
    /// and `host` is the node's own host name.
    pub fn new(
        router: Router,
        gate: &AuthLayer,
        in_flight: &Arc<InFlight>,
        cors: &config::Cors,
        host: &str,
    ) -> Self {
        let admission = AdmissionLayer(Arc::clone(in_flight));
        // CORS is outermost so that pages can read error responses. Authentication precedes
        // admission so that rejected clients do not use up permits.
        let service = admission.layer(Routes::from(router).prepare());
        let service = cors_layer(&cors.origins).layer(EventSourceRetry(gate.layer(service)));
        Self { service, guard: Arc::new(OriginPolicy::new(cors, host)) }
    }

    /// Returns the service for one connection.
    pub fn connection(
        &self,
        is_tls: bool,
    ) -> OriginService<Cors<EventSourceRetry<AuthService<Admission<Routes>>>>> {
        OriginService::http(self.service.clone(), &self.guard, is_tls)
    }
}

/// Builds the router for all endpoints of the HTTP port.
pub fn http_router(api: &Api, grpc: Routes, actuator: Router) -> Router {
    // Add the gRPC-Web layer before the fallback, because it would otherwise also handle plain
    // HTTP/1.1 requests, which belong to REST.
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

/// Allows cross-origin requests from `origins`, where `*` allows any origin.
pub(super) fn cors_layer(origins: &[String]) -> CorsLayer {
    let origins = if origins.iter().any(|origin| origin == "*") {
        AllowOrigin::any()
    } else {
        // The origins were validated with the configuration.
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
            LAST_EVENT_ID,
            EPOCH_HEADER,
        ])
        .expose_headers([
            name("grpc-status"),
            name("grpc-message"),
            name("grpc-status-details-bin"),
            name("accept-patch"),
            name(lock_ttl::HEADER),
            name(crate::grpc::pipeline::OFFER_HEADER),
            header::ETAG,
            header::LINK,
            header::RETRY_AFTER,
            EPOCH_HEADER,
        ])
        .max_age(PREFLIGHT_KEPT)
}
