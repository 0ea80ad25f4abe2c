//! The steps with which a connection closes when its certificate expires or is revoked.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::access::Connection;
use kvstore_net::tls::drain_lead;
use kvstore_storage::util::time::{Clock as _, SystemClock, Timestamp};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::CertificateExpiry;

/// Streams end this long before the expiry, so that they may still send their final position.
const STREAM_LEAD: Duration = Duration::from_secs(1);

/// How often a wait reads the wall clock, which can jump.
const CLOCK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// New calls should use a new connection, and therefore the renewed certificate.
    Drain,
    /// The connection's streams are ending.
    EndStreams,
    /// The calls that were running at the expiry have had their time.
    Close,
}

impl Step {
    pub(super) const fn next(self) -> Option<Self> {
        match self {
            Self::Drain => Some(Self::EndStreams),
            Self::EndStreams => Some(Self::Close),
            Self::Close => None,
        }
    }
}

/// The schedule of one connection. Without a certificate, no step is ever due.
pub(super) struct Retirement {
    expiry: Option<Arc<CertificateExpiry>>,
    lead: Duration,
    /// Cancelled when the certificate is revoked, which counts as its expiry.
    revoked: CancellationToken,
}

impl Retirement {
    pub(super) fn new(expiry: Option<Arc<CertificateExpiry>>) -> Self {
        let left = expiry.as_ref().map(|expiry| expiry.ends.saturating_since(SystemClock.now()));
        Self { expiry, lead: left.map_or_default(drain_lead), revoked: CancellationToken::new() }
    }

    /// Starts the steps early if the cluster revokes the certificate of `connection`.
    pub(super) fn or_revocation(self, connection: Option<&Connection>) -> Self {
        if let Some(connection) = connection {
            let revoked = self.revoked.clone();
            connection.origin().on_revocation(Arc::new(move || revoked.cancel()));
        }
        self
    }

    /// Waits until `step` is due, and returns it.
    pub(super) async fn reach(&self, step: Step) -> Step {
        let Some(expiry) = &self.expiry else { return std::future::pending().await };
        let due = |lead| self.revoked.run_until_cancelled(approach(expiry.ends, lead));
        match step {
            Step::Drain => _ = due(self.lead).await,
            Step::EndStreams => {
                due(self.lead.min(STREAM_LEAD)).await;
                expiry.imminent.cancel();
            }
            Step::Close => {
                due(Duration::ZERO).await;
                sleep(expiry.grace).await;
            }
        }
        step
    }
}

/// Waits until a connection must be closed, whatever it is doing.
pub(crate) async fn grace_ended(expiry: Option<Arc<CertificateExpiry>>) {
    Retirement::new(expiry).reach(Step::Close).await;
}

/// Waits until the wall clock is within `lead` of `time`.
async fn approach(time: Timestamp, lead: Duration) {
    loop {
        let left = time.saturating_since(SystemClock.now()).saturating_sub(lead);
        if left.is_zero() {
            return;
        }
        sleep(left.min(CLOCK_INTERVAL)).await;
    }
}
