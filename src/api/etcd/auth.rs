//! The Auth service, and the metadata in which etcd's clients send their token.
//!
//! `Authenticate` exchanges a user's password for a login token. It also accepts one of the user's
//! kvstore tokens, which it returns unchanged. Both kinds work on every node and survive restarts.

use std::borrow::Cow;
use std::sync::Arc;

use http::{HeaderMap, header};
use kvstore_core::access::{Caller, Connection, Password, TOKEN, causes};
use kvstore_core::error::{Error, Kind, Reason, Result};
use kvstore_net::proto::etcd::etcdserverpb::auth_server::Auth;
use kvstore_net::proto::etcd::etcdserverpb::{
    AuthStatusRequest, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse,
};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use tonic::{Code, Request, Response, Status};

use super::errors::{etcd_status, to_status};
use super::{EtcdService, Reply, etcd_methods, paths};
use crate::middleware::auth::secret;

/// Returns the credential in the headers of a request to `path`. etcd's clients
/// send it as `token` or `authorization` without a scheme, and the native forms work too.
pub(crate) fn token<'a>(path: &str, headers: &'a HeaderMap) -> Option<Cow<'a, str>> {
    // A client whose token was rejected may still send it while it asks for a new one.
    if paths::is_open(path) {
        return None;
    }

    let value = headers.get("token").or_else(|| headers.get(header::AUTHORIZATION))?;
    match value.to_str().unwrap_or("?") {
        "" => None,
        text if text.contains(' ') && !headers.contains_key("token") => secret(headers),
        text => Some(text.strip_prefix("Bearer ").unwrap_or(text).into()),
    }
}

impl Auth for EtcdService {
    etcd_methods! {
        auth_status(AuthStatusRequest) -> AuthStatusResponse = serve_auth_status;
        authenticate(AuthenticateRequest) -> AuthenticateResponse = serve_authenticate;
    }
}

impl EtcdService {
    async fn serve_auth_status(
        &self,
        request: Request<AuthStatusRequest>,
    ) -> Reply<AuthStatusResponse> {
        self.api.check_running().map_err(to_status)?;

        Ok(Response::new(AuthStatusResponse {
            header: self.local_header(self.deadline()).await,
            enabled: connection(&request).is_some_and(|connection| connection.is_guarded),
            auth_revision: self.api.0.cluster.epoch(),
        }))
    }

    async fn serve_authenticate(
        &self,
        request: Request<AuthenticateRequest>,
    ) -> Reply<AuthenticateResponse> {
        self.api.check_serving().map_err(to_status)?;
        let login = request.get_ref();
        let stored = self.api.0.node.access.password(&login.name);
        let is_checked = stored.is_some() || login.password.starts_with(TOKEN);
        let Some(connection) = connection(&request).filter(|it| it.is_guarded || is_checked) else {
            return Err(etcd_status(Code::FailedPrecondition, "authentication is not enabled"));
        };

        let token = match (self.check_token(connection, login), stored) {
            (Ok(()), _) => Ok(login.password.clone()),
            (Err(_), Some(stored)) => self.log_in(connection, login, &stored).await,
            // Keep the specific cause for a token or a JWT.
            (Err(error), None) if is_checked || login.password.split('.').count() == 3 => {
                Err(error)
            }
            (Err(_), None) => Err(self.api.0.node.access.reject_passwordless(&login.name)),
        };
        let token = token.map_err(|error| {
            let mut origin = self.origin(&request, paths::AUTHENTICATE);
            origin.set_rejected(connection, "password");
            // An unknown name may be a password that was typed into the wrong field.
            if self.api.0.node.access.password(&login.name).is_some() {
                origin.set_target(&login.name);
            }
            self.audit_denial(&Caller::nobody(), &origin, &error);
            connection.origin().retire_after(&error);
            rejection(error)
        })?;

        let header = self.local_header(self.deadline()).await;
        Ok(Response::new(AuthenticateResponse { header, token }))
    }

    /// Returns a login token if the request has the password `stored`.
    async fn log_in(
        &self,
        connection: &Connection,
        request: &AuthenticateRequest,
        stored: &Password,
    ) -> Result<String> {
        let access = &self.api.0.node.access;
        access.freshness.check(&Caller::nobody(), || SystemClock.steady())?;
        access.check_revocation(connection)?;

        let peer = connection.address;
        if !self.passwords.check(peer, &request.password, stored.hash(), self.deadline()).await? {
            let why = causes::WRONG_PASSWORD;
            return Err(Error::new(Reason::BadCredential, why).because(why));
        }
        access.issue_token(&request.name, stored, SystemClock.now())
    }

    /// Checks that the request's password is a token of its user.
    fn check_token(&self, connection: &Connection, request: &AuthenticateRequest) -> Result<()> {
        // Without required authentication, other text would be ignored in favor of a certificate.
        if !connection.is_guarded && !request.password.starts_with(TOKEN) {
            return Err(Error::new(Reason::BadCredential, "the password is not a token"));
        }

        let access = &self.api.0.node.access;
        let caller = access.identify(connection, Some(&request.password), SystemClock.now())?;
        access.freshness.check(&caller, || SystemClock.steady())?;

        if caller.name() == Some(&request.name) {
            return Ok(());
        }
        let error = Error::new(Reason::BadCredential, "the password is not a token of this user");
        Err(error.because(causes::TOKEN_OF_OTHER_USER))
    }
}

fn connection<T>(request: &Request<T>) -> Option<&Connection> {
    request.extensions().get::<Arc<Connection>>().map(Arc::as_ref)
}

fn rejection(error: Error) -> Status {
    if error.kind() != Kind::Unauthenticated {
        return to_status(error);
    }
    etcd_status(Code::InvalidArgument, "authentication failed, invalid user ID or password")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(path: &str, name: &'static str, value: &str) -> Option<String> {
        let mut headers = HeaderMap::new();
        headers.insert(name, value.parse().expect("a valid header"));
        token(path, &headers).map(Cow::into_owned)
    }

    #[test]
    fn token_is_read_with_and_without_a_scheme() {
        for name in ["token", "authorization"] {
            assert_eq!(read(paths::TXN, name, "kvt_x").as_deref(), Some("kvt_x"));
            assert_eq!(read(paths::TXN, name, "Bearer kvt_x").as_deref(), Some("kvt_x"));
            assert_eq!(read(paths::TXN, name, ""), None);
            assert_eq!(read(paths::AUTHENTICATE, name, "kvt_x"), None);
        }
    }
}
