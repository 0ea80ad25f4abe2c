//! Dispatches the calls of the busiest gRPC service without a router.
//!
//! tonic's [`Routes`] is an axum router. For each call it matches the path against a tree, stores
//! the URI and the path's parameters in the request, and boxes the service, its future and both
//! bodies again. A gRPC service needs none of that, and a comparison of the path's prefix suffices.

use std::convert::Infallible;
use std::task::{Context, Poll};

use futures::future::Either;
use http::{Method, Request, Response};
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::service::Routes;
use tower::Service;

/// Sends the calls of `service` straight to it, and all other requests to `routes`.
#[derive(Clone)]
pub struct DirectRoute<S> {
    service: S,
    routes: Routes,
}

impl<S: Clone> DirectRoute<S> {
    /// Returns a function that puts `service` in front of a router. The router must contain
    /// `service` too, because it handles the requests other than POST.
    pub fn to(service: S) -> impl Fn(Routes) -> Self {
        move |routes| Self { service: service.clone(), routes: routes.prepare() }
    }
}

impl<S> Service<Request<Body>> for DirectRoute<S>
where
    S: NamedService + Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, <Routes as Service<Request<Body>>>::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // A router is always ready.
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if request.method() == Method::POST && is_method_of(S::NAME, request.uri().path()) {
            Either::Left(self.service.call(request))
        } else {
            Either::Right(self.routes.call(request))
        }
    }
}

/// True if `path` has the form `/SERVICE/METHOD`.
fn is_method_of(service: &str, path: &str) -> bool {
    let rest = path.strip_prefix('/').and_then(|rest| rest.strip_prefix(service));
    rest.is_some_and(|rest| rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_service_name_matches() {
        assert!(is_method_of("a.Kv", "/a.Kv/Get"));
        for path in ["/a.KvAdmin/Get", "/a.Kv", "a.Kv/Get", "/b/a.Kv/Get", ""] {
            assert!(!is_method_of("a.Kv", path), "{path}");
        }
    }
}
