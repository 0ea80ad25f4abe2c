//! Protection against cross-site request forgery (CSRF) and DNS rebinding.
//!
//! A web page can send simple requests to any address without a preflight, and a node on loopback
//! accepts requests from any local user. This layer therefore rejects a state-changing request if
//! the browser marks it as cross-origin, using the same rule as Go's `CrossOriginProtection`.
//!
//! With DNS rebinding, a site points its own name at 127.0.0.1, so that the browser treats the page
//! and the node as the same origin. On loopback, browsers must therefore use a host name that no
//! other site can own.
//!
//! Other clients are not affected, because only browsers send `Origin`, `Sec-Fetch-Site` or a
//! Mozilla user agent. Some browsers let a page forge the user agent. Such a page could read with
//! GET, but still could not change anything.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::Either;
use http::uri::Authority;
use http::{HeaderName, Request, Response, header};
use tonic::body::Body;
use tower::Service;

use crate::config::Cors;
use crate::error::{Error, Reason, Result};
use crate::rest;

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The origins that may use a node, and the host names by which browsers may reach it.
#[derive(Debug)]
pub(crate) struct OriginPolicy {
    /// `None` allows any origin.
    origins: Option<Vec<String>>,
    hosts: Vec<String>,
}

impl OriginPolicy {
    /// Allows the origins in `cors.origins`. On loopback, browsers may also use the host names
    /// `host` and `cors.hosts`.
    pub(crate) fn new(cors: &Cors, host: &str) -> Self {
        let all = cors.origins.iter().any(|origin| origin == "*");
        let hosts = cors.hosts.iter().cloned().chain([host.to_owned()]).collect();
        Self { origins: (!all).then(|| cors.origins.clone()), hosts }
    }

    fn check<B>(&self, request: &Request<B>, on_loopback: bool) -> Result<()> {
        let Some(origins) = &self.origins else { return Ok(()) };
        let text = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or("?"));
        let (origin, site) = (text(header::ORIGIN), text(FETCH_SITE));
        if origin.is_some_and(|origin| origins.iter().any(|allowed| allowed == origin)) {
            return Ok(());
        }

        let host = request.uri().authority().map(Authority::as_str).or_else(|| text(header::HOST));
        let host = host.unwrap_or_default();
        if on_loopback
            && (origin.is_some()
                || site.is_some()
                || text(header::USER_AGENT).is_some_and(|agent| agent.starts_with("Mozilla/")))
            && !self.is_own(host)
        {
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
            || name.ends_with(".localhost")
            || self.hosts.iter().any(|own| own.eq_ignore_ascii_case(&name))
    }
}

/// Enforces an [`OriginPolicy`] on the requests of one connection.
#[derive(Clone)]
pub struct OriginService<S> {
    pub(crate) inner: S,
    pub(crate) guard: Arc<OriginPolicy>,
    pub(crate) on_loopback: bool,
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
        match self.guard.check(&request, self.on_loopback) {
            Ok(()) => Either::Left(self.inner.call(request)),
            Err(error) => Either::Right(ready(Ok(rejection(&request, &error)))),
        }
    }
}

/// Builds the response to a rejected request. gRPC-Web clients ignore the body, so they also get the
/// error in headers.
fn rejection<B>(request: &Request<B>, error: &Error) -> Response<Body> {
    let mut response = rest::error_response(error).map(Body::new);
    let content_type = request.headers().get(header::CONTENT_TYPE);
    if content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc")) {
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
        guard.check(&request.body(()).expect("legal"), true).is_ok()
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
    fn browsers_on_loopback_must_use_a_trusted_host_name() {
        let guard = guard(&[]);
        let browser = [("user-agent", "Mozilla/5.0")];
        for host in [
            "127.0.0.1:8080",
            "[::1]:8080",
            "localhost",
            "LOCALHOST.:8080",
            "kv.localhost",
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
