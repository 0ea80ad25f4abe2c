//! Authentication and per-path authorization for all ports.
//!
//! | path | requires |
//! |---|---|
//! | `grpc.health.v1`, `/actuator/health` and its liveness and readiness probes | nothing |
//! | GET and HEAD of the console's static files | nothing; a credential is ignored |
//! | reflection, `/openapi.json`, GetRing, ListIndexes, Echo, WhoAmI | a known caller |
//! | key operations, over gRPC and REST | a known caller; each operation authorizes its keys |
//! | etcd's Authenticate and AuthStatus | nothing; a token is ignored |
//! | the rest of the etcd API | a known caller; each operation authorizes its keys |
//! | Stats, Status and cluster listings; the rest of `/actuator` | `observe` |
//! | changes of indexes, quotas and history policies, and PurgeHistory, over gRPC and REST | `admin` |
//! | everything else, including paths added later | `admin` |
//!
//! Paths are compared byte for byte without normalization, so an unusual spelling of a path can
//! only require more privileges. The credential is removed from the request, so that inner layers
//! cannot leak it.
//!
//! This layer sees only the request headers, so handlers authenticate the caller again once the
//! body has arrived. While this node's cached user list may be stale, the node serves only health
//! checks, console files, `observe` paths and requests from the operator.
//!
//! If authentication is disabled, requests carry no [`Connection`] and pass through. Admin changes
//! are still audited.

use std::borrow::Cow;
use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::Either;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use kvstore_core::access::{
    Access, COMMON_NAME_PREFIX, CallPermit, Caller, Connection, Permission, TOKEN, TokenHash,
    allow, causes,
};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::{Audience, Rpc};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use pin_project_lite::pin_project;
use tonic::body::Body;
use tower::{Layer, Service};

use crate::ClientCertificate;
use crate::admin::authorize::permission_of;
use crate::etcd::{self, paths::is_etcd_path};
use crate::middleware::admin_call::{AdminCall, AdminFuture};
use crate::middleware::admission::{MULTIPLEX, PIPELINE, SESSION, refused};
use crate::middleware::audit::{
    Audit, AuditedCall, admin_method, admin_operation, denial_of, refused_key,
};
use crate::middleware::client::ClientConnection;
use crate::rest::{console, paths};

/// Makes browsers prompt for a user name and password. The password is the token.
const BASIC_CHALLENGE: HeaderValue =
    HeaderValue::from_static("Basic realm=\"kvstore: any name, a token as password\"");

/// The paths of `DeleteRange`, whose handler writes an audit entry with the client's address.
const RANGE_DELETE_PATHS: [&str; 2] = ["/kvstore.v1.KvService/DeleteRange", "/api/v1/delete-range"];

/// The access level that a path requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequiredRole {
    /// No authentication.
    Open,
    Known,
    Observe,
    Admin,
    /// Only other nodes may use the path. The peer service authenticates them, not this layer.
    Peers,
}

impl RequiredRole {
    fn of_request<B>(request: &Request<B>) -> Self {
        let path = request.uri().path();
        if admin_operation(request.method(), path).is_some() { Self::Admin } else { Self::of(path) }
    }

    fn of(path: &str) -> Self {
        if let Some(rpc) = Rpc::from_path(path) {
            return match rpc.audience() {
                Audience::Known => Self::Known,
                Audience::Observers => Self::Observe,
                Audience::Admins => Self::Admin,
            };
        }

        if let Some(method) = admin_method(path) {
            return match permission_of(method) {
                Permission::Known => Self::Known,
                Permission::Observe => Self::Observe,
                _ => Self::Admin,
            };
        }

        match path {
            "/grpc.health.v1.Health/Check"
            | "/grpc.health.v1.Health/Watch"
            | "/actuator/health"
            | "/actuator/health/liveness"
            | "/actuator/health/readiness" => Self::Open,
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
            | "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
            | "/openapi.json" => Self::Known,
            "/actuator" => Self::Observe,
            _ if etcd::paths::is_open(path) => Self::Open,
            _ if is_etcd_path(path) || console::has(path) => Self::Known,
            _ if paths::is_for_admins(path) => Self::Admin,
            _ if path.starts_with("/api/v1/") => Self::Known,
            _ if path.starts_with("/actuator/") => Self::Observe,
            _ if path.starts_with("/kvstore.raft.v1.RaftService/") => Self::Peers,
            _ => Self::Admin,
        }
    }
}

/// A tower layer that adds authentication and authorization to a service.
#[derive(Clone)]
pub struct AuthLayer {
    access: Arc<Access>,
    audit: Arc<Audit>,
}

impl AuthLayer {
    /// Authenticates the caller of a request. Describes a rejected credential in `asked`.
    fn identify<B>(
        &self,
        connection: &Connection,
        required: RequiredRole,
        request: &Request<B>,
        asked: &mut AuditedCall,
    ) -> Result<Caller> {
        let secret = match request.uri().path() {
            path if is_etcd_path(path) => etcd::token(path, request.headers()),
            _ => secret(request.headers()),
        };

        let now = SystemClock.now();
        if let Some(certificate) = ClientCertificate::of(request.extensions())
            && let Err(error) = certificate.admit(secret.as_deref(), now)
        {
            // A probe's credential is ignored, so that it can neither be tested nor reveal details.
            let is_probe = required == RequiredRole::Open && !is_etcd_path(request.uri().path());
            return if is_probe { Ok(Caller::nobody()) } else { Err(error) };
        }

        let found = self.access.identify(connection, secret.as_deref(), now);
        match found {
            // Health probes must work even before the node has loaded its users.
            Err(_) if required == RequiredRole::Open && secret.is_none() => Ok(Caller::nobody()),
            Err(error) => {
                connection.origin().retire_after(&error);
                asked.set_rejected(connection, &describe(connection, secret.as_deref()));
                Err(error)
            }
            found => found,
        }
    }

    /// Creates a layer that authenticates the users of `access`, and logs denials and admin calls
    /// to `audit`.
    pub fn new(access: Arc<Access>, audit: Arc<Audit>) -> Self {
        Self { access, audit }
    }
}

/// Describes a rejected credential without revealing it.
#[cold]
fn describe(connection: &Connection, secret: Option<&str>) -> String {
    match (secret, &connection.certificate) {
        (Some(token), _) if token.starts_with(TOKEN) => {
            format!("token {}", TokenHash::of(token).id())
        }
        (None, Some(certificate)) => format!("certificate {}", certificate.names.join(" ")),
        _ => String::new(),
    }
}

/// Checks that a caller may use a path and is within its rate and concurrency limits.
fn admit(
    access: &Access,
    caller: &Caller,
    required: RequiredRole,
    connection: &Connection,
    path: &str,
) -> Result<Option<CallPermit>> {
    // Monitoring must work without a quorum, and peer traffic is needed to regain one.
    if matches!(required, RequiredRole::Known | RequiredRole::Admin) {
        access.freshness.check(caller, || SystemClock.steady())?;
    }
    match required {
        RequiredRole::Open => return Ok(None),
        RequiredRole::Known => allow(caller, Permission::Known).map(drop)?,
        RequiredRole::Observe => allow(caller, Permission::Observe).map(drop)?,
        RequiredRole::Admin => allow(caller, Permission::Admin).map(drop)?,
        RequiredRole::Peers if !connection.is_guarded => return Ok(None),
        RequiredRole::Peers => {
            let message = "this service is available only on node-to-node connections, regardless of the credential";
            return Err(Error::new(Reason::NotAllowed, message));
        }
    }

    // The calls of a pipeline are limited one by one.
    if matches!(path, PIPELINE | MULTIPLEX) {
        Ok(None)
    } else {
        caller.enter(|| SystemClock.steady())
    }
}

/// Explains a missing credential if the client has a valid certificate that no user is bound to. The
/// audit log gets the remedy too, because etcd's clients show only etcd's text.
#[cold]
fn with_remedy(
    error: Error,
    access: &Access,
    connection: &Connection,
    asked: &mut AuditedCall,
) -> Error {
    let Some(certificate) = &connection.certificate else { return error };
    let names = &certificate.names;
    let name = names.iter().find(|name| name.starts_with(COMMON_NAME_PREFIX)).or(names.first());
    let Some(name) = name.filter(|_| error.reason() == Reason::LoginRequired) else { return error };

    let remedy = causes::CERTIFICATE_UNBOUND;
    asked.set_target(&name.escape_debug().to_string());
    let message = format!("{}; {remedy}, where NAME is {name:?}", error.message());
    Error::new(Reason::LoginRequired, message).because(access.anonymity_cause(certificate))
}

/// Returns the token or operator proof in the `authorization` header. The string is empty if the
/// header is malformed.
pub(crate) fn secret(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    let mut shown = headers.get_all(header::AUTHORIZATION).iter();
    let (first, more) = (shown.next()?, shown.next());
    let text = first.to_str().ok().filter(|_| more.is_none()).unwrap_or_default();
    let (scheme, rest) = text.split_once(' ').unwrap_or_default();
    let rest = rest.trim();
    Some(if scheme.eq_ignore_ascii_case("bearer") {
        rest.into()
    } else if scheme.eq_ignore_ascii_case("basic") {
        let decoded = STANDARD.decode(rest).ok().and_then(|pair| String::from_utf8(pair).ok());
        let password = decoded.as_deref().and_then(|pair| pair.split_once(':'));
        password.map_or("", |(_, password)| password).to_owned().into()
    } else {
        "".into()
    })
}

impl<S> Layer<S> for AuthLayer {
    type Service = AuthService<S>;

    fn layer(&self, inner: S) -> AuthService<S> {
        AuthService { inner, layer: self.clone() }
    }
}

/// The service created by [`AuthLayer`].
#[derive(Clone)]
pub struct AuthService<S> {
    inner: S,
    layer: AuthLayer,
}

impl<S, B> Service<Request<B>> for AuthService<S>
where
    S: Service<Request<B>, Response = Response<Body>>,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<AuthFuture<S::Future>, AdminFuture<S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        if RANGE_DELETE_PATHS.contains(&request.uri().path()) {
            let connection = request.extensions().get::<Arc<Connection>>();
            let address = connection.map(|it| it.address.ip()).or_else(|| open_address(&request));
            let origin = Arc::new(AuditedCall::new(address, &request));
            request.extensions_mut().insert(origin);
        }

        let Some(connection) = request.extensions().get::<Arc<Connection>>() else {
            let path = request.uri().path();
            let is_of_admin_api = admin_method(path).is_some()
                || paths::is_for_admins(path)
                || admin_operation(request.method(), path).is_some();
            if is_of_admin_api && RequiredRole::of_request(&request) == RequiredRole::Admin {
                let mut asked = AuditedCall::new(open_address(&request), &request);
                asked.set_admin_only(request.method());
                let audit = Arc::clone(&self.layer.audit);
                let call = AdminCall::new(audit, Caller::OPEN, asked, false, None);
                return Either::Right(call.run(self.inner.call(request)));
            }
            let inner = Some(self.inner.call(request));
            return Either::Left(AuthFuture { inner, refused: None, watched: None });
        };
        // The login page must load even if the browser still sends an expired or revoked credential.
        if matches!(*request.method(), Method::GET | Method::HEAD)
            && console::has(request.uri().path())
        {
            request.headers_mut().remove(header::AUTHORIZATION);
            request.extensions_mut().insert(Caller::nobody());
            let inner = Some(self.inner.call(request));
            return Either::Left(AuthFuture { inner, refused: None, watched: None });
        }
        let required = RequiredRole::of_request(&request);
        let mut asked = AuditedCall::new(Some(connection.address.ip()), &request);
        if required == RequiredRole::Admin {
            asked.set_admin_only(request.method());
        }
        let AuthLayer { access, audit } = &self.layer;
        let refuse = |caller: Option<&Caller>, asked: &AuditedCall, error: &Error| {
            audit.refused(caller, asked, error);
            let refused = Some(refuse(error, request.headers()));
            Either::Left(AuthFuture { inner: None, refused, watched: None })
        };
        let caller = match self.layer.identify(connection, required, &request, &mut asked) {
            Ok(caller) => caller,
            Err(error) => return refuse(None, &asked, &error),
        };
        let running = match admit(access, &caller, required, connection, request.uri().path()) {
            Ok(running) => running,
            Err(error) => {
                let error = with_remedy(error, access, connection, &mut asked);
                return refuse(Some(&caller), &asked, &error);
            }
        };
        let is_guarded = connection.is_guarded;
        if matches!(request.uri().path(), SESSION | PIPELINE | MULTIPLEX) {
            request.extensions_mut().insert(asked.clone());
        }
        if is_etcd_path(request.uri().path()) {
            request.headers_mut().remove("token");
        }
        request.headers_mut().remove(header::AUTHORIZATION);
        request.extensions_mut().insert(caller.clone());
        let audit = Arc::clone(audit);
        if required == RequiredRole::Admin {
            let call = AdminCall::new(audit, caller, asked, is_guarded, running);
            return Either::Right(call.run(self.inner.call(request)));
        }
        let watched = Some(AuthorizedCall { audit, caller, asked, _running: running });
        Either::Left(AuthFuture { inner: Some(self.inner.call(request)), refused: None, watched })
    }
}

/// Returns the client's address on a node without authentication.
fn open_address<B>(request: &Request<B>) -> Option<IpAddr> {
    request.extensions().get::<Arc<ClientConnection>>()?.address()
}

/// The state of an authorized call, held until its response headers are ready.
struct AuthorizedCall {
    audit: Arc<Audit>,
    caller: Caller,
    asked: AuditedCall,
    _running: Option<CallPermit>,
}

impl AuthorizedCall {
    fn end(self, answer: &Response<Body>) {
        // A handler that rejects a credential has already logged the cause.
        let denial = denial_of(&self.caller, answer);
        if let Some(reason) = denial.filter(|reason| *reason != Reason::BadCredential) {
            let reason = (reason.as_str(), "");
            self.audit.refused_for(Some(&self.caller), &self.asked, reason, &refused_key(answer));
        }
    }
}

pin_project! {
    /// The response future. If the response denies access, the future writes an audit log entry.
    pub struct AuthFuture<F> {
        #[pin]
        inner: Option<F>,
        refused: Option<Response<Body>>,
        watched: Option<AuthorizedCall>,
    }
}

impl<F, E> Future for AuthFuture<F>
where
    F: Future<Output = Result<Response<Body>, E>>,
{
    type Output = Result<Response<Body>, E>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let answer = match this.inner.as_pin_mut() {
            Some(inner) => ready!(inner.poll(context)),
            None => Ok(this.refused.take().expect("future polled after completion")),
        };
        if let (Some(watched), Ok(answer)) = (this.watched.take(), &answer) {
            watched.end(answer);
        }
        Poll::Ready(answer)
    }
}

fn refuse(error: &Error, headers: &HeaderMap) -> Response<Body> {
    let mut response = refused(error, headers);
    let is_browser = headers
        .get(header::ACCEPT)
        .and_then(|accept| accept.to_str().ok())
        .is_some_and(|accept| accept.contains("text/html"));
    // gRPC-Web errors have status 200 and get no challenge, because the console has a login page.
    if response.status() == StatusCode::UNAUTHORIZED && is_browser {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, BASIC_CHALLENGE);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusual_path_spellings_never_require_fewer_privileges() {
        for path in [
            "",
            "kvstore.v1.KvService/Get",
            "//kvstore.v1.KvService/Get",
            "/kvstore.v1.KvService/get",
            "/kvstore.v1.KvService/Get/",
            "/kvstore.admin.v1.AdminService/Tomorrow",
            "/grpc.health.v1.Health/check",
            "/api/v2/kv",
            "/openapi.json/",
            "/%61ctuator/health",
        ] {
            assert_eq!(RequiredRole::of(path), RequiredRole::Admin, "{path}");
        }
        for path in
            ["/actuator/", "/actuator/%68ealth", "/actuator/health/", "/actuator/health/raft"]
        {
            assert_eq!(RequiredRole::of(path), RequiredRole::Observe, "{path}");
        }
    }

    #[test]
    fn secret_is_read_from_bearer_and_basic() {
        let read = |values: &[&str]| {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append(header::AUTHORIZATION, value.parse().expect("legal"));
            }
            secret(&headers).map(Cow::into_owned)
        };
        assert_eq!(read(&[]), None);
        assert_eq!(read(&["Bearer kvt_x"]).as_deref(), Some("kvt_x"));
        assert_eq!(read(&["bearer  kvt_x "]).as_deref(), Some("kvt_x"));
        let basic = format!("Basic {}", STANDARD.encode("me:kvt_x:y"));
        assert_eq!(read(&[&basic]).as_deref(), Some("kvt_x:y"));
        for wrong in ["", "kvt_x", "Bearer", "Digest kvt_x", "Basic kvt_x", "Basic bWU="] {
            assert_eq!(read(&[wrong]).as_deref(), Some(""), "{wrong:?}");
        }
        assert_eq!(
            read(&["Bearer kvt_x", "Bearer kvt_y"]).as_deref(),
            Some(""),
            "two headers are ambiguous"
        );
    }
}
