//! `/actuator` serves a node's health, build information and metrics in the formats of Spring Boot
//! 3, so that dashboards, probes and scripts written for a Spring service work with it.
//!
//! | path | response |
//! |---|---|
//! | `/actuator` | links to the other endpoints |
//! | `/actuator/health`, `/actuator/health/{component...}` | all components, or one component |
//! | `/actuator/health/liveness`, `/actuator/health/readiness` | only the status, for orchestrators |
//! | `/actuator/info` | build, process, node and limits |
//! | `/actuator/metrics`, `/actuator/metrics/{name}?tag=k:v` | names, or one metric summed over matching series |
//! | `/actuator/prometheus?includedNames=a,b` | all metrics for Prometheus |
//!
//! Clients without the observe permission get only the overall status from `/actuator/health`, and
//! can access only the endpoints that an orchestrator needs (`api/middleware/auth`).
//!
//! All paths are read-only (GET and HEAD). Errors use Spring's body (`timestamp`, `status`,
//! `error`, `message`, `path`) instead of the `/api` format. A status that a load balancer should
//! act on (DOWN, OUT_OF_SERVICE) is returned as HTTP 503.
//!
//! Health checks and scrapes may access the disk, so they run on a few blocking threads, and a hung
//! disk blocks only those requests. The liveness probe does no I/O and always responds.

mod accept;
mod health;
mod info;
mod metrics;

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use axum::routing::get;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode, Uri, Version, header};
use kvstore_api::call;
use kvstore_api::rest::body;
use kvstore_core::access::{Permission, allow};
use kvstore_core::telemetry::{Health, Metrics, Status};
use kvstore_db::tasks::spawn_blocking;
use kvstore_storage::util::time::{Clock, SystemClock};
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde_json::json;
use tokio::sync::Semaphore;

pub use self::info::Info;
use self::metrics::Query;

const ROOT: &str = "/actuator";

/// Media types of JSON responses. The first is used unless the client prefers another.
const JSON: [&str; 3] = [
    "application/vnd.spring-boot.actuator.v3+json",
    "application/vnd.spring-boot.actuator.v2+json",
    "application/json",
];

/// Maximum number of requests processed concurrently; further requests wait. It is above one so
/// that a slow scrape does not delay a probe, and small so that a hung disk does not use up the
/// store's blocking threads.
const CONCURRENCY_MAX: usize = 4;

/// Returns the routes under `/actuator`, for the HTTP port.
pub fn router(metrics: Arc<Metrics>, health: Arc<Health>, info: Info) -> Router {
    with_clock(metrics, health, info, None, Arc::new(SystemClock))
}

/// Like [`router`], but reports the current shard count of `store`, which a resharding changes.
pub fn router_for_store(
    metrics: Arc<Metrics>,
    health: Arc<Health>,
    info: Info,
    store: kvstore_db::router::Router,
) -> Router {
    with_clock(metrics, health, info, Some(store), Arc::new(SystemClock))
}

fn with_clock(
    metrics: Arc<Metrics>,
    health: Arc<Health>,
    info: Info,
    store: Option<kvstore_db::router::Router>,
    clock: Arc<dyn Clock>,
) -> Router {
    let info = info.into_document();
    let gate = Arc::new(Semaphore::new(CONCURRENCY_MAX));
    let actuator = Arc::new(Actuator { metrics, health, info, store, clock, gate });
    let refusing = Arc::clone(&actuator);
    let methods = get(move |request: Request| answer(actuator, request))
        .fallback(move |request: Request| async move { refusing.refuse_method(&request) });
    Router::new()
        .route(ROOT, methods.clone())
        .route("/actuator/", methods.clone())
        .route("/actuator/{*path}", methods)
}

struct Actuator {
    metrics: Arc<Metrics>,
    health: Arc<Health>,
    /// The body of `/actuator/info`, in which only the shard count changes.
    info: serde_json::Value,
    store: Option<kvstore_db::router::Router>,
    clock: Arc<dyn Clock>,
    gate: Arc<Semaphore>,
}

/// The endpoint that a path names.
#[derive(Debug, PartialEq, Eq)]
enum Endpoint {
    Links,
    Health,
    Liveness,
    Readiness,
    /// One component, identified by its path, outermost name first.
    Component(Vec<String>),
    Info,
    MetricNames,
    Metric(String),
    Prometheus,
}

impl Endpoint {
    /// Parses the raw `path`. Each segment is percent-decoded once, after splitting.
    fn parse(path: &str) -> Option<Self> {
        let rest = path.strip_prefix(ROOT)?;
        if rest.is_empty() {
            return Some(Self::Links);
        }

        let segments: Vec<Cow<'_, str>> = rest
            .strip_prefix('/')?
            .split('/')
            .map(|segment| percent_decode_str(segment).decode_utf8().ok())
            .collect::<Option<_>>()?;
        let segments: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();

        match segments[..] {
            ["health"] => Some(Self::Health),
            ["health", "liveness"] => Some(Self::Liveness),
            ["health", "readiness"] => Some(Self::Readiness),
            ["health", ref names @ ..] => {
                Some(Self::Component(names.iter().map(|name| (*name).to_owned()).collect()))
            }
            ["info"] => Some(Self::Info),
            ["metrics"] => Some(Self::MetricNames),
            ["metrics", name] => Some(Self::Metric(name.to_owned())),
            ["prometheus"] => Some(Self::Prometheus),
            _ => None,
        }
    }
}

/// An endpoint's response, before content negotiation.
enum Answer {
    Json(StatusCode, Bytes),
    /// A body with a fixed media type.
    Text(&'static str, String),
    /// An error status and message.
    Refused(StatusCode, String),
}

impl Answer {
    fn ok(value: &impl Serialize) -> Self {
        Self::Json(StatusCode::OK, encode(value))
    }

    fn health(status: Status, value: &impl Serialize) -> Self {
        let unavailable = status.is_unavailable();
        let code = if unavailable { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
        Self::Json(code, encode(value))
    }

    fn not_found(message: impl Into<String>) -> Self {
        Self::Refused(StatusCode::NOT_FOUND, message.into())
    }
}

fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("keys are strings and numbers are valid JSON").into()
}

/// Handles GET and HEAD. axum drops the body for HEAD.
async fn answer(actuator: Arc<Actuator>, request: Request) -> Response {
    let (Parts { uri, headers, version, extensions, .. }, _) = request.into_parts();
    let answer = match Endpoint::parse(uri.path()) {
        Some(Endpoint::Health)
            if allow(&call::caller(&extensions), Permission::Observe).is_err() =>
        {
            actuator.run_blocking(|_, health| health::state(health.overall().status)).await
        }
        Some(endpoint) => actuator.answer(endpoint, &uri, &headers).await,
        None => Answer::not_found(UNKNOWN_PATH),
    };
    actuator.respond(answer, uri.path(), version, &headers)
}

const UNKNOWN_PATH: &str = "no such path; GET /actuator lists the available endpoints";

impl Actuator {
    async fn answer(&self, endpoint: Endpoint, uri: &Uri, headers: &HeaderMap) -> Answer {
        match endpoint {
            Endpoint::Links => Answer::ok(&links(&base(uri, headers))),
            Endpoint::Liveness => health::state(self.health.liveness()),
            Endpoint::Info => {
                let mut info = self.info.clone();
                if let Some(store) = &self.store {
                    info["node"]["shards"] = store.shard_count().into();
                }
                Answer::Json(StatusCode::OK, encode(&info))
            }
            Endpoint::Health => self.run_blocking(|_, health| health::all_components(health)).await,
            Endpoint::Readiness => {
                self.run_blocking(|_, health| health::state(health.readiness())).await
            }
            Endpoint::Component(names) => {
                self.run_blocking(move |_, health| health::component(health, &names)).await
            }
            Endpoint::MetricNames => self.run_blocking(|metrics, _| metrics::names(metrics)).await,
            Endpoint::Metric(name) => {
                let query = Query::parse(uri);
                self.run_blocking(move |metrics, _| metrics::one(metrics, &name, &query)).await
            }
            Endpoint::Prometheus => {
                let query = Query::parse(uri);
                let media_type = accept::choose(headers, &metrics::TEXTS);
                self.run_blocking(move |metrics, _| {
                    metrics::prometheus(metrics, &query, media_type)
                })
                .await
            }
        }
    }

    /// Runs the closure on a blocking thread, because it may wait for the disk or for locks.
    async fn run_blocking<F>(&self, question: F) -> Answer
    where
        F: FnOnce(&Metrics, &Health) -> Answer + Send + 'static,
    {
        let (metrics, health) = (Arc::clone(&self.metrics), Arc::clone(&self.health));
        let permit =
            Arc::clone(&self.gate).acquire_owned().await.expect("the semaphore is never closed");
        let work = move || {
            // Hold the permit until the work finishes, so that a client that disconnects does not
            // free a slot for more blocking work.
            let _permit = permit;
            question(&metrics, &health)
        };
        spawn_blocking(work).await.unwrap_or_else(|error| {
            tracing::error!(%error, "a health check or a metric failed");
            let message = "a health check or a metric failed; see the node's log for details";
            Answer::Refused(StatusCode::INTERNAL_SERVER_ERROR, message.to_owned())
        })
    }

    fn respond(
        &self,
        answer: Answer,
        path: &str,
        version: Version,
        headers: &HeaderMap,
    ) -> Response {
        let (status, media_type, content) = match answer {
            Answer::Json(status, body) => (status, accept::choose(headers, &JSON), body.into()),
            Answer::Text(media_type, text) => (StatusCode::OK, media_type, Body::from(text)),
            Answer::Refused(status, message) => {
                (status, "application/json", self.error(status, &message, path).into())
            }
        };
        let mut response = Response::new(content);
        *response.status_mut() = status;
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
        // Actuator endpoints never read the request body.
        if body::is_awaited(version, headers) {
            body::close(&mut response);
        }
        response
    }

    /// Rejects methods other than GET and HEAD. axum adds the `Allow` header.
    fn refuse_method(&self, request: &Request) -> Response {
        let path = request.uri().path();
        let refused = if Endpoint::parse(path).is_some() {
            let message =
                format!("{} is not supported here; this endpoint is read-only", request.method());
            Answer::Refused(StatusCode::METHOD_NOT_ALLOWED, message)
        } else {
            Answer::not_found(UNKNOWN_PATH)
        };
        self.respond(refused, path, request.version(), request.headers())
    }

    /// Builds an error body in Spring's format.
    fn error(&self, status: StatusCode, message: &str, path: &str) -> Bytes {
        let millis = i64::try_from(self.clock.now().as_millis()).unwrap_or(i64::MAX);
        let time = jiff::Timestamp::from_millisecond(millis).unwrap_or(jiff::Timestamp::MAX);
        encode(&json!({
            "timestamp": time.strftime("%Y-%m-%dT%H:%M:%S%.3f+00:00").to_string(),
            "status": status.as_u16(),
            "error": status.canonical_reason().unwrap_or_default(),
            "message": message,
            "path": path,
        }))
    }
}

/// Returns the base URL that the client used, `http://host:port`. If the request has no host,
/// returns an empty string, which makes links relative.
fn base(uri: &Uri, headers: &HeaderMap) -> String {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let authority = uri.authority().map(http::uri::Authority::as_str).or(host);
    authority.map_or_else(String::new, |authority| {
        format!("{}://{authority}", uri.scheme_str().unwrap_or("http"))
    })
}

#[derive(Serialize)]
struct Links {
    _links: serde_json::Map<String, serde_json::Value>,
}

fn links(base: &str) -> Links {
    const PATHS: [(&str, &str); 7] = [
        ("self", ""),
        ("health", "/health"),
        ("health-path", "/health/{*path}"),
        ("info", "/info"),
        ("metrics", "/metrics"),
        ("metrics-requiredMetricName", "/metrics/{requiredMetricName}"),
        ("prometheus", "/prometheus"),
    ];
    let link = |(name, path): (&str, &str)| {
        let href = format!("{base}{ROOT}{path}");
        (name.to_owned(), json!({"href": href, "templated": path.contains('{')}))
    };
    Links { _links: PATHS.into_iter().map(link).collect() }
}
