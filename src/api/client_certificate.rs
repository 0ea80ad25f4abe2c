//! The effect of a connection's client certificate on its calls, whichever credential they use.

use std::sync::Arc;
use std::time::Duration;

use http::Extensions;
use kvstore_core::access::PROOF;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::tasks::spawn;
use kvstore_storage::util::time::Timestamp;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::ClientConnection;

/// The error metadata field that names the setting which requires a certificate.
pub(super) const REQUIRED_BY: &str = "required_by";

/// The state of a connection that has a client certificate, or should have one.
#[derive(Debug, Clone)]
pub enum ClientCertificate {
    /// The node requires a certificate, and the client has presented none.
    Missing,
    Verified(Arc<CertificateExpiry>),
}

impl ClientCertificate {
    /// Returns the state of the connection on which a request has arrived.
    pub(super) fn of(extensions: &Extensions) -> Option<&Self> {
        extensions.get::<Arc<ClientConnection>>()?.certificate.get()
    }

    pub fn expiry(&self) -> Option<Arc<CertificateExpiry>> {
        match self {
            Self::Missing => None,
            Self::Verified(expiry) => Some(Arc::clone(expiry)),
        }
    }

    /// Checks that the connection may carry a new call with `secret`, which the caller verifies.
    pub(super) fn admit(&self, secret: Option<&str>, now: Timestamp) -> Result<()> {
        match self {
            Self::Verified(expiry) if now < expiry.ends => Ok(()),
            Self::Verified(_) => {
                let message = "the client certificate or its CA has expired; the request was not applied; reconnect with a renewed certificate";
                Err(Error::new(Reason::NotServing, message).because(message))
            }
            Self::Missing if secret.is_some_and(|secret| secret.starts_with(PROOF)) => Ok(()),
            Self::Missing => {
                let why = "this node requires a client certificate, also with a token or password; connect over TLS with a certificate of a CA in the node's ca.crt; a kvstore client with a token needs the empty file present-certificate in its security directory";
                let error = Error::new(Reason::LoginRequired, why).because(why);
                Err(error.with(REQUIRED_BY, "kvstore.security.client-certificates"))
            }
        }
    }
}

/// The expiry of a connection's certificate chain.
#[derive(Debug)]
pub struct CertificateExpiry {
    pub ends: Timestamp,
    /// How long running calls may continue after `ends`.
    pub grace: Duration,
    /// Cancelled when the connection's streams must end.
    pub imminent: CancellationToken,
}

impl CertificateExpiry {
    pub(super) fn of(extensions: &Extensions) -> Option<Arc<Self>> {
        ClientCertificate::of(extensions)?.expiry()
    }

    /// Returns the error with which a stream must end now, if any.
    pub(super) fn interruption(&self) -> Option<Error> {
        self.imminent.is_cancelled().then(stream_error)
    }

    /// Waits until streams must end, which never happens without a certificate.
    pub(super) async fn interrupted(expiry: Option<Arc<Self>>) -> Error {
        let Some(expiry) = expiry else { return std::future::pending().await };
        expiry.imminent.cancelled().await;
        stream_error()
    }

    /// Cancels `ending` when streams must end, unless the returned handle has been dropped.
    pub(super) fn forward_to(&self, ending: CancellationToken) -> AbortOnDropHandle<()> {
        let imminent = self.imminent.clone();
        AbortOnDropHandle::new(spawn(async move {
            imminent.cancelled().await;
            ending.cancel();
        }))
    }
}

fn stream_error() -> Error {
    let message = "the client certificate was revoked, or it or its CA is expiring; reconnect with a renewed certificate, and resume";
    Error::new(Reason::NotServing, message)
}
