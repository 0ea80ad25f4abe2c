//! A lease that a background task renews.

use std::time::Duration;

use tokio_util::sync::{CancellationToken, DropGuard};

use super::request::seconds;
use super::{Client, Result};
use crate::raw::{self, RevokeOnDrop};

impl Client {
    /// Creates a lease, and renews it in the background until the handle is dropped.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// let lease = client.lease(Duration::from_secs(10)).await?;
    /// client.put("services/api/1", "api-1:8080").lease(lease.id()).await?;
    /// lease.revoke().await?;
    /// assert_eq!(client.get("services/api/1").await?, None);
    /// # Ok(()) });
    /// ```
    pub async fn lease(&self, ttl: Duration) -> Result<Lease> {
        let lease = self.raw.lease(seconds(ttl)?).await?;
        Ok(Lease::start(lease.clone(), async move { lease.keep_alive().await }))
    }
}

/// A lease that is renewed after each third of its TTL.
///
/// Dropping the handle revokes the lease in the background. If that fails, or the runtime shuts down
/// first, the lease expires.
#[derive(Debug)]
#[must_use = "dropping the handle revokes the lease"]
pub struct Lease {
    raw: raw::Lease,
    /// Cancelled when the renewals end, and in order to end them.
    lost: CancellationToken,
    renewals: DropGuard,
    cleanup: RevokeOnDrop,
}

impl Lease {
    /// Spawns `keep_alive`, which renews `raw` until the lease is lost.
    pub(super) fn start(
        raw: raw::Lease,
        keep_alive: impl Future<Output = raw::Failure> + Send + 'static,
    ) -> Self {
        let lost = CancellationToken::new();
        let stop = lost.clone();
        let signal = lost.clone().drop_guard();
        tokio::spawn(async move {
            stop.run_until_cancelled(keep_alive).await;
            drop(signal);
        });
        Self { renewals: lost.clone().drop_guard(), cleanup: RevokeOnDrop::new(&raw), raw, lost }
    }

    /// Returns the id with which keys are attached to the lease.
    pub fn id(&self) -> u64 {
        self.raw.id()
    }

    /// Returns the time that the grant and each renewal allow.
    pub fn ttl(&self) -> Duration {
        self.raw.ttl()
    }

    /// Returns true if the lease has ended or was not renewed in time, or if the client was closed.
    /// Loss is final.
    pub fn is_lost(&self) -> bool {
        self.lost.is_cancelled() || self.raw.check().is_err()
    }

    /// Returns a future that completes when the lease is lost or the handle is dropped.
    ///
    /// Use this signal to stop work. For safety, use a lock's [guard](crate::Lock::guard), because a
    /// process can pause right after a check.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        self.lost.clone().cancelled_owned()
    }

    /// Stops the renewals, ends the lease and deletes its keys.
    pub async fn revoke(self) -> Result<()> {
        let revoke = self.raw.clone().revoke();
        Ok(self.end_with(revoke).await?)
    }

    /// Stops the renewals and runs `revoke`. If that is cancelled, revokes in the background.
    pub(super) async fn end_with<T>(self, revoke: impl Future<Output = T>) -> T {
        drop(self.renewals);
        let outcome = revoke.await;
        self.cleanup.disarm();
        outcome
    }
}
