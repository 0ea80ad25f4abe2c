//! Protection against cross-site request forgery (CSRF) and DNS rebinding.
//!
//! A web page can send simple requests, without a preflight, to any address that its browser can
//! reach. This layer therefore rejects a state-changing request if the browser marks it as
//! cross-origin, using the same rule as Go's `CrossOriginProtection`.
//!
//! With DNS rebinding, a site points its own name at the node's address, so that the browser treats
//! the page and the node as the same origin. Without TLS, browsers must therefore use a host name
//! that no other site can own. That holds on every address, because a node cannot see that a
//! published port or a proxy forwards to it from loopback. With TLS, the browser itself checks the
//! name against the node's certificate.
//!
//! Other clients may use any host name; see [`is_browser`].

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::Either;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, Request, Response, header};
use kvstore_config::Cors;
use kvstore_core::error::{Error, Reason, Result};
use tonic::body::Body;
use tower::Service;

use crate::rest;

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

/// Domains that are reserved for private use, so that the public DNS cannot resolve names in them.
const PRIVATE_DOMAINS: [&str; 3] = [".localhost", ".internal", ".cluster.local"];

/// The origins that may use a node, and the host names by which browsers may reach it.
#[derive(Debug)]
pub(crate) struct OriginPolicy {
    /// `None` allows any origin.
    origins: Option<Vec<String>>,
    hosts: Vec<String>,
}

impl OriginPolicy {
    /// Allows the origins in `cors.origins`. Without TLS, browsers may also use the host names
    /// `host` and `cors.hosts`.
    pub(crate) fn new(cors: &Cors, host: &str) -> Self {
        let all = cors.origins.iter().any(|origin| origin == "*");
        let hosts = cors.hosts.iter().cloned().chain([host.to_owned()]).collect();
        Self { origins: (!all).then(|| cors.origins.clone()), hosts }
    }

    fn check<B>(&self, request: &Request<B>, is_tls: bool) -> Result<()> {
        let Some(origins) = &self.origins else { return Ok(()) };
        let text = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or("?"));
        let (origin, site) = (text(header::ORIGIN), text(FETCH_SITE));
        if origin.is_some_and(|origin| origins.iter().any(|allowed| allowed == origin)) {
            return Ok(());
        }

        let host = request.uri().authority().map(Authority::as_str).or_else(|| text(header::HOST));
        let host = host.unwrap_or_default();
        if !is_tls && is_browser(request.headers()) && !self.is_own(host) {
            let message = format!(
                "the browser requested the host {host:?}, which is not a known name of this node; add it to kvstore.cors.hosts"
            );
            return Err(Error::new(Reason::CrossOrigin, message).with("host", host));
        }

        if request.method().is_safe() {
            return Ok(());
        }
        let from_here = match (site, origin) {
            (Some(site), _) => matches!(site, "same-origin" | "none"),
            (None, Some(origin)) => origin
                .split_once("://")
                .is_some_and(|(_, origin)| origin.eq_ignore_ascii_case(host)),
            (None, None) => true,
        };
        if from_here {
            return Ok(());
        }

        let origin = origin.unwrap_or("another site");
        let message = format!(
            "a cross-origin write from {origin} is not allowed; the write was not applied; add the origin to kvstore.cors.origins"
        );
        Err(Error::new(Reason::CrossOrigin, message).with("origin", origin))
    }

    /// True if `host` is configured for this node or cannot be owned by another site.
    fn is_own(&self, host: &str) -> bool {
        let Ok(authority) = host.parse::<Authority>() else { return false };
        let name = authority.host();
        let address = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
        let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
        address.unwrap_or(&name).parse::<IpAddr>().is_ok()
            || !name.contains('.')
            || PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain))
            || self.hosts.iter().any(|own| own.eq_ignore_ascii_case(&name))
    }
}

/// True if a browser may have sent these headers.
///
/// A same-origin GET without TLS has neither `Origin` nor `Sec-Fetch-Site`, and some browsers let
/// the page replace the user agent. A page cannot remove `Accept-Language`, though.
fn is_browser(headers: &HeaderMap) -> bool {
    // PowerShell's user agent starts like that of a browser.
    let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
    let has_browser_agent =
        agent.is_some_and(|agent| agent.starts_with("Mozilla/") && !agent.contains("PowerShell/"));

    // Node's `fetch` sends `Accept-Language` too, with `Sec-Fetch-Mode`. A page cannot set that
    // header, and a browser sends it only together with `Sec-Fetch-Site`.
    let has_browser_language =
        headers.contains_key(header::ACCEPT_LANGUAGE) && !headers.contains_key(FETCH_MODE);

    has_browser_agent
        || has_browser_language
        || headers.contains_key(header::ORIGIN)
        || headers.contains_key(FETCH_SITE)
}

/// Rejects the requests that a page can send to the gRPC port over TLS, where the browser would add
/// its client certificate. gRPC's content type needs a preflight, which this port never allows, so a
/// request with that type and an `Origin` comes from a gRPC-Web proxy.
fn check_grpc(headers: &HeaderMap) -> Result<()> {
    if !headers.contains_key(header::ORIGIN) || is_grpc(headers) {
        return Ok(());
    }

    let message = "browsers cannot use the gRPC port; send gRPC-Web or REST to the HTTP port";
    Err(Error::new(Reason::CrossOrigin, message))
}

fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    // Browsers use the last type of a list, so `application/grpc, text/plain` is not gRPC.
    content_type.is_some_and(|text| text.starts_with("application/grpc") && !text.contains(','))
}

/// Guards the requests of one connection.
#[derive(Clone)]
pub struct OriginService<S> {
    inner: S,
    port: Port,
}

#[derive(Clone)]
enum Port {
    Http { policy: Arc<OriginPolicy>, is_tls: bool },
    Grpc,
}

impl<S> OriginService<S> {
    /// Enforces `policy` on a connection to a port that browsers may use.
    pub(crate) fn http(inner: S, policy: &Arc<OriginPolicy>, is_tls: bool) -> Self {
        Self { inner, port: Port::Http { policy: Arc::clone(policy), is_tls } }
    }

    /// Rejects browsers on a connection to the gRPC port.
    pub const fn grpc(inner: S) -> Self {
        Self { inner, port: Port::Grpc }
    }
}

impl<S, B> Service<Request<B>> for OriginService<S>
where
    S: Service<Request<B>, Response = Response<Body>, Error = Infallible>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, Ready<Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let checked = match &self.port {
            Port::Http { policy, is_tls } => policy.check(&request, *is_tls),
            Port::Grpc => check_grpc(request.headers()),
        };
        match checked {
            Ok(()) => Either::Left(self.inner.call(request)),
            Err(error) => Either::Right(ready(Ok(rejection(&request, &error)))),
        }
    }
}

/// Builds the response to a rejected request. gRPC-Web clients ignore the body, so they also get the
/// error in headers.
fn rejection<B>(request: &Request<B>, error: &Error) -> Response<Body> {
    let mut response = rest::error_response(error).map(Body::new);
    if is_grpc(request.headers()) {
        // If the message cannot be encoded, the HTTP status still rejects the call.
        let _ = crate::status::to_tonic(error).add_header(response.headers_mut());
    }
    response
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;

    fn guard(origins: &[&str]) -> OriginPolicy {
        let list = |items: &[&str]| items.iter().map(|item| (*item).to_owned()).collect();
        let cors = Cors { origins: list(origins), hosts: list(&["kv.example"]) };
        OriginPolicy::new(&cors, "node.example")
    }

    fn allows(guard: &OriginPolicy, method: Method, host: &str, headers: &[(&str, &str)]) -> bool {
        let mut request =
            Request::builder().method(method).uri("/api/v1/kv/a").header("host", host);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        guard.check(&request.body(()).expect("legal"), false).is_ok()
    }

    #[test]
    fn cross_origin_writes_are_rejected() {
        let guard = guard(&["https://app.example"]);
        let cases: [(&[(&str, &str)], bool); 10] = [
            (&[], true),
            (&[("sec-fetch-site", "same-origin"), ("origin", "http://localhost:8080")], true),
            (&[("sec-fetch-site", "none")], true),
            (&[("sec-fetch-site", "same-site"), ("origin", "http://localhost:3000")], false),
            (&[("sec-fetch-site", "cross-site"), ("origin", "http://elsewhere")], false),
            (&[("sec-fetch-site", "cross-site"), ("origin", "https://app.example")], true),
            (&[("origin", "http://localhost:8080")], true),
            (&[("origin", "http://localhost:3000")], false),
            (&[("origin", "http://elsewhere")], false),
            (&[("origin", "null")], false),
        ];
        for (headers, allowed) in cases {
            for method in [Method::POST, Method::PUT, Method::DELETE] {
                assert_eq!(
                    allows(&guard, method, "localhost:8080", headers),
                    allowed,
                    "{headers:?}"
                );
            }
            assert!(allows(&guard, Method::GET, "localhost:8080", headers), "{headers:?}");
        }
    }

    #[test]
    fn browsers_without_tls_must_use_a_trusted_host_name() {
        let guard = guard(&[]);
        let browser = [("user-agent", "Mozilla/5.0")];
        for host in [
            "127.0.0.1:8080",
            "[::1]:8080",
            "localhost",
            "LOCALHOST.:8080",
            "kv.localhost",
            "kv.corp.internal",
            "kvstore.store.svc.cluster.local:8080",
            "machine:80",
            "kv.example:8080",
            "node.example",
        ] {
            assert!(allows(&guard, Method::GET, host, &browser), "{host}");
        }
        for host in ["elsewhere.example:8080", "localhost.example", "127.0.0.1.example", "a b"] {
            assert!(!allows(&guard, Method::GET, host, &browser), "{host}");
            let same = [("origin", "http://elsewhere.example:8080")];
            assert!(!allows(&guard, Method::POST, host, &same), "{host}");
            assert!(allows(&guard, Method::POST, host, &[("user-agent", "curl/8")]), "{host}");
        }
    }

    #[test]
    fn wildcard_allows_any_origin() {
        let headers = [("sec-fetch-site", "cross-site"), ("origin", "http://elsewhere")];
        assert!(allows(&guard(&["*"]), Method::POST, "elsewhere.example", &headers));
    }
}
