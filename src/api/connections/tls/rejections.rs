//! Logs why a handshake was rejected, because the client receives only a TLS alert.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use kvstore_net::tls::{ClientVerifier, describe_certificate};
use parking_lot::Mutex;

/// A message is logged once within this time, because anyone can cause one.
const INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of different messages of one kind within the interval.
const MESSAGES_MAX: usize = 16;

/// A rate-limited log of failed handshakes. A client that retries does not hide other clients.
#[derive(Default)]
pub(super) struct RejectionLog {
    certificates: RateLimit,
    others: RateLimit,
}

impl RejectionLog {
    pub(super) fn record(&self, address: SocketAddr, error: &io::Error, verifier: &ClientVerifier) {
        let Some(cause) = error.get_ref() else {
            return tracing::debug!(%address, %error, "connection closed during the TLS handshake");
        };
        let why = match verifier.result() {
            Some(Err(rejection)) => rejection.to_string(),
            _ => cause.to_string(),
        };

        if let Some(certificate) = verifier.certificate().map(describe_certificate) {
            if let Some(suppressed) = self.certificates.admit(format!("{certificate}{why}")) {
                tracing::warn!(%address, %certificate, %error, suppressed, "rejected a client certificate: {why}");
            }
        } else if cause.is::<rustls::Error>()
            && let Some(suppressed) = self.others.admit(why)
        {
            tracing::info!(%address, %error, suppressed, "TLS handshake failed");
        }
    }
}

/// Limits the messages of one kind.
#[derive(Default)]
struct RateLimit(Mutex<Window>);

#[derive(Default)]
struct Window {
    logged: Vec<(String, Instant)>,
    suppressed: u64,
}

impl RateLimit {
    /// If `message` may be logged, returns the number of messages suppressed since the last one.
    fn admit(&self, message: String) -> Option<u64> {
        let mut window = self.0.lock();
        window.logged.retain(|(_, time)| time.elapsed() < INTERVAL);
        if window.logged.len() == MESSAGES_MAX || window.logged.iter().any(|it| it.0 == message) {
            window.suppressed += 1;
            return None;
        }

        window.logged.push((message, Instant::now()));
        Some(std::mem::take(&mut window.suppressed))
    }
}
