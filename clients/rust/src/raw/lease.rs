//! The lease calls, and a handle that keeps a lease alive.
//!
//! The handle spawns no task. Renewals are sent while the caller polls [`Lease::keep_alive`] or
//! [`Lease::hold`], so they stop when that future is dropped.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Code;

use super::call::CallPolicy;
use super::{Client, Failure, kv, request_id};
use crate::proto::v1::{
    GetLeaseRequest, GetLeaseResponse, GrantLeaseRequest, GrantLeaseResponse, ListLeasesRequest,
    ListLeasesResponse, RenewLeasesRequest, RenewLeasesResponse, RevokeLeaseRequest,
    RevokeLeaseResponse,
};

/// The reason of a failure that means that the lease has ended, or may have.
pub(super) const LEASE_NOT_FOUND: &str = "LEASE_NOT_FOUND";

/// Delay after a failed renewal.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Minimum time between renewals that are requested ahead of schedule.
const EARLY_RENEWAL_INTERVAL: Duration = Duration::from_millis(100);

const RENEWAL_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// Timeout for revoking an abandoned lease.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// Creates a lease. Adds a `request_id` if there is none.
    pub async fn grant_lease(
        &self,
        mut request: GrantLeaseRequest,
    ) -> Result<GrantLeaseResponse, Failure> {
        request.request_id.get_or_insert_with(request_id);
        self.call(CallPolicy::hedged_write(self.timeout), &request, |channel, request| async move {
            kv(channel).grant_lease(request).await
        })
        .await
    }

    /// Restarts the TTLs of leases. Idempotent.
    pub async fn renew_leases(
        &self,
        request: RenewLeasesRequest,
    ) -> Result<RenewLeasesResponse, Failure> {
        self.call(CallPolicy::hedged_write(self.timeout), &request, |channel, request| async move {
            kv(channel).renew_leases(request).await
        })
        .await
    }

    /// Ends a lease and deletes its keys. Idempotent, but `revoked` may be false after a retry.
    pub async fn revoke_lease(
        &self,
        request: RevokeLeaseRequest,
    ) -> Result<RevokeLeaseResponse, Failure> {
        self.call(CallPolicy::hedged_write(self.timeout), &request, |channel, request| async move {
            kv(channel).revoke_lease(request).await
        })
        .await
    }

    /// Describes a lease.
    pub async fn get_lease(&self, request: GetLeaseRequest) -> Result<GetLeaseResponse, Failure> {
        self.call(CallPolicy::read(self.timeout), &request, |channel, request| async move {
            kv(channel).get_lease(request).await
        })
        .await
    }

    /// Reads one page of the user's leases.
    pub async fn list_leases(
        &self,
        request: ListLeasesRequest,
    ) -> Result<ListLeasesResponse, Failure> {
        self.call(CallPolicy::read(self.timeout), &request, |channel, request| async move {
            kv(channel).list_leases(request).await
        })
        .await
    }

    /// Creates a lease of `ttl` seconds, and returns a handle that can keep it alive.
    pub async fn lease(&self, ttl: u32) -> Result<Lease, Failure> {
        // Connect first, so that the time for connecting does not count against the TTL.
        let client = self.with_deadline(Instant::now() + self.timeout);
        client.read_ring_once().await?;
        let sent = Instant::now();
        let granted = client.grant_lease(GrantLeaseRequest { ttl, request_id: None }).await?;
        Ok(Lease::new(self, granted.id, ttl, sent))
    }

    /// Renews an existing lease, and returns a handle that can keep it alive.
    pub async fn resume_lease(&self, id: u64) -> Result<Lease, Failure> {
        let found = self.get_lease(GetLeaseRequest { id, keys: false }).await?;
        let lease = Lease::new(self, id, found.granted_ttl, Instant::now());
        lease.renew().await?;
        Ok(lease)
    }
}

/// A granted lease. If the handle is dropped without [`Self::revoke`], the lease expires.
#[derive(Debug, Clone)]
pub struct Lease {
    pub(super) client: Client,
    id: u64,
    ttl: Duration,
    /// When the grant or the last successful renewal was sent.
    renewed: Arc<Mutex<Instant>>,
}

impl Lease {
    fn new(client: &Client, id: u64, ttl: u32, sent: Instant) -> Self {
        let (ttl, renewed) = (Duration::from_secs(ttl.into()), Arc::new(Mutex::new(sent)));
        Self { client: client.clone(), id, ttl, renewed }
    }

    /// Returns the id with which keys are attached to the lease.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the time that the grant and each renewal allow.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Returns the time until which the lease cannot expire, although it can be revoked.
    pub fn valid_until(&self) -> Instant {
        *self.renewed.lock() + self.ttl
    }

    /// Fails if the client is closed or [`Self::valid_until`] has passed. Both are final.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        self.check_since(&self.renewed.lock())
    }

    /// Reads the clock under the lock, so that no renewal is recorded after a check has failed.
    fn check_since(&self, renewed: &MutexGuard<'_, Instant>) -> Result<(), Failure> {
        if self.client.is_closed() {
            return Err(Failure::closed());
        }
        if renewed.elapsed() >= self.ttl {
            return Err(self.lost("was not renewed in time and may have expired"));
        }
        Ok(())
    }

    pub(super) fn renewal_due(&self) -> Instant {
        *self.renewed.lock() + self.ttl / 3
    }

    /// Renews the lease once. Fails with `LEASE_NOT_FOUND` if it has ended, or if the response
    /// arrives after [`Self::valid_until`].
    pub async fn renew(&self) -> Result<(), Failure> {
        self.renew_within(self.client.timeout).await
    }

    async fn renew_within(&self, timeout: Duration) -> Result<(), Failure> {
        let (sent, request) = (Instant::now(), RenewLeasesRequest { ids: vec![self.id] });
        let client = self.client.with_timeout(timeout);
        if !client.renew_leases(request).await?.ended.is_empty() {
            return Err(self.lost("has expired or was revoked"));
        }
        let mut renewed = self.renewed.lock();
        self.check_since(&renewed)?;
        *renewed = sent.max(*renewed);
        Ok(())
    }

    /// Renews the lease after each third of its TTL. Returns `LEASE_NOT_FOUND` once the lease has
    /// ended, or [`Self::valid_until`] has passed without a successful renewal.
    pub async fn keep_alive(&self) -> Failure {
        self.keep_alive_with(&Notify::new()).await
    }

    /// Like [`Self::keep_alive`], but also renews whenever `renew_now` is notified.
    pub(super) async fn keep_alive_with(&self, renew_now: &Notify) -> Failure {
        let (mut next, mut cause) = (self.renewal_due(), String::new());
        loop {
            let requested = async {
                sleep(EARLY_RENEWAL_INTERVAL).await;
                renew_now.notified().await;
            };
            tokio::select! {
                () = requested => {}
                () = sleep_until(next.min(self.valid_until())) => {}
                () = self.client.closed() => {}
            }
            if let Err(mut lost) = self.check() {
                lost.message += &cause;
                return lost;
            }
            // A frozen node must leave time to try the other endpoints.
            let left = self.valid_until().saturating_duration_since(Instant::now());
            let timeout = RENEWAL_TIMEOUT_MAX.min(self.ttl / 6).min(left);
            (next, cause) = match self.renew_within(timeout).await {
                Ok(()) => (self.renewal_due(), String::new()),
                Err(failure) if failure.reason == LEASE_NOT_FOUND => return failure,
                Err(failure) => (Instant::now() + RETRY_DELAY, format!(" ({failure})")),
            };
        }
    }

    /// Runs `work` while keeping the lease alive, and cancels it if the lease is lost. `work` must
    /// not block its thread, because the renewals run in the same task.
    pub async fn hold<T>(&self, work: impl Future<Output = T>) -> Result<T, Failure> {
        tokio::select! {
            biased;
            lost = self.keep_alive() => Err(lost),
            done = work => Ok(done),
        }
    }

    /// Ends the lease and deletes its keys.
    pub async fn revoke(self) -> Result<(), Failure> {
        self.client.revoke_lease(RevokeLeaseRequest { id: self.id }).await.map(drop)
    }

    /// Tries briefly to revoke the lease. If that fails, the lease expires.
    pub(super) async fn abandon(self) {
        let _ = Self { client: self.client.with_timeout(CLEANUP_TIMEOUT), ..self }.revoke().await;
    }

    fn lost(&self, how: &str) -> Failure {
        Failure::new(Code::NotFound, LEASE_NOT_FOUND, format!("lease {} {how}", self.id), false)
    }
}

/// Revokes a lease in the background when it is dropped, for example by a cancelled future.
#[derive(Debug)]
pub(crate) struct RevokeOnDrop(Option<(Lease, Handle)>);

impl RevokeOnDrop {
    pub(crate) fn new(lease: &Lease) -> Self {
        Self(Some((lease.clone(), Handle::current())))
    }

    pub(crate) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for RevokeOnDrop {
    fn drop(&mut self) {
        if let Some((lease, runtime)) = self.0.take() {
            runtime.spawn(lease.abandon());
        }
    }
}
