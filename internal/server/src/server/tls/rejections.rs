//! Logs why a client certificate was rejected, because the client receives only a TLS alert.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::CertificateError;

/// The minimum time between two warnings, because anyone can cause one.
const INTERVAL: Duration = Duration::from_secs(10);

/// A rate-limited log of failed handshakes.
#[derive(Default)]
pub(super) struct RejectionLog {
    last_warning: Mutex<Option<Instant>>,
}

impl RejectionLog {
    pub(super) fn record(&self, address: SocketAddr, error: &io::Error) {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
        match cause {
            Some(rustls::Error::InvalidCertificate(cause)) if self.is_due() => {
                logging::warn!(%address, %error, "rejected a client certificate; {}", remedy(cause));
            }
            _ => logging::debug!(%address, %error, "TLS handshake failed"),
        }
    }

    fn is_due(&self) -> bool {
        let mut last = self.last_warning.lock();
        let is_due = last.is_none_or(|last| last.elapsed() >= INTERVAL);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

fn remedy(cause: &CertificateError) -> &'static str {
    match cause {
        CertificateError::UnknownIssuer => {
            "add its CA to ca.crt; X.509 version 1 needs its direct issuer there, without name constraints"
        }
        _ => {
            "it must be within its validity period, allow client authentication, and be signed by a CA in ca.crt with SHA-256 or better"
        }
    }
}
