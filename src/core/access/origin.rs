//! Links calls to their connection, and retires connections whose certificate is revoked.
//!
//! A client reads its certificate file only when it connects. If the node kept a connection with a
//! revoked certificate open, a client that already has the replacement would fail until a restart.

use std::fmt;
use std::net::IpAddr;
use std::panic::RefUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use super::{CertificateId, CertificateRules, causes};
use crate::error::{Error, Reason};

/// Starts the graceful shutdown of a connection. Must not block.
type Shutdown = Arc<dyn Fn() + Send + Sync + RefUnwindSafe>;

/// The properties of a connection that its calls retain, for later checks and for the audit log.
pub struct Origin {
    /// The client's address.
    pub address: IpAddr,
    /// The id of the client certificate.
    pub certificate: Option<CertificateId>,
    /// True once the certificate has passed the revocation check.
    pub(super) was_admitted: AtomicBool,
    /// True once the certificate has identified a user.
    pub(super) had_user: AtomicBool,
    shutdown: OnceLock<Shutdown>,
}

impl Origin {
    pub(super) fn new(address: IpAddr, certificate: Option<CertificateId>) -> Arc<Self> {
        Arc::new(Self {
            address,
            certificate,
            was_admitted: AtomicBool::new(false),
            had_user: AtomicBool::new(false),
            shutdown: OnceLock::new(),
        })
    }

    /// Sets the function that closes the connection once its certificate is revoked.
    pub fn on_revocation(&self, shutdown: Shutdown) {
        assert!(self.shutdown.set(shutdown).is_ok(), "a connection is served only once");
    }

    /// Closes the connection gracefully, if a new certificate is the remedy for `rejection`.
    pub fn retire_after(&self, rejection: &Error) {
        if let Some(causes::CERTIFICATE_REVOKED | causes::CERTIFICATE_BEFORE_CUTOFF) =
            rejection.why()
        {
            self.retire();
        }
    }

    /// Closes a connection that has worked so far. Returns a retryable error, because only a new
    /// connection shows whether the client has another certificate. Returns `None` if the
    /// connection cannot be closed.
    #[cold]
    pub(super) fn interrupt(&self, cause: &'static str) -> Option<Error> {
        self.shutdown.get()?();

        let message = "the client certificate was revoked; the request was not applied; reconnect with a new certificate";
        Some(Error::new(Reason::NotServing, message).because(cause))
    }

    fn retire(&self) {
        if let Some(shutdown) = self.shutdown.get() {
            shutdown();
        }
    }
}

impl fmt::Debug for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Origin({}, {:?})", self.address, self.certificate)
    }
}

/// The connections that have used a client certificate. Closed connections are dropped before the
/// list grows, so the connection limit bounds it.
#[derive(Default)]
pub(super) struct CertifiedOrigins(Mutex<Vec<Weak<Origin>>>);

impl CertifiedOrigins {
    /// Records that `origin` has passed the revocation check. Locks only on the first call.
    pub(super) fn admit(&self, origin: &Arc<Origin>) {
        if origin.certificate.is_none() || origin.was_admitted.load(Ordering::Relaxed) {
            return;
        }
        origin.was_admitted.store(true, Ordering::Relaxed);

        let mut origins = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if origins.len() == origins.capacity() {
            origins.retain(|origin| origin.strong_count() > 0);
            let open = origins.len();
            origins.reserve(open);
        }
        origins.push(Arc::downgrade(origin));
    }

    /// Closes the connections that `rules` revoke, so that idle clients reconnect without an error.
    pub(super) fn retire_revoked(&self, rules: &CertificateRules) {
        let origins = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for origin in origins.iter().filter_map(Weak::upgrade) {
            if rules.revokes(&origin) {
                origin.retire();
            }
        }
    }
}

impl CertificateRules {
    pub(super) fn revokes(&self, origin: &Origin) -> bool {
        origin.certificate.is_some_and(|id| self.revoked.contains_key(&id))
    }
}
