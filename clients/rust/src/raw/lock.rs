//! Locks and leader elections, compatible with those of the other clients (`clients/SPECIFICATION.md`).
//!
//! A lock is one key, which is put with a lease if it is absent. The key's version is the fencing
//! token. Waiters watch the key, and each node wakes only the first of them. An election is a lock whose
//! value describes the leader.

use std::borrow::Cow;
use std::pin::pin;
use std::sync::Once;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::lease::{CLEANUP_TIMEOUT, LEASE_NOT_FOUND, RevokeOnDrop};
use super::{Client, Failure, Lease, Watch, request_id};
use crate::proto::v1::{
    Condition, DeleteRequest, EventKind, GetRingRequest, Item, PutRequest, RevokeLeaseRequest,
    WatchRequest, condition, put_request,
};

/// Delay before an acquisition starts over after a transient failure.
const RESTART_DELAY: Duration = Duration::from_millis(100);

/// How long a lock is held before its key is watched, so that a brief holder opens no stream.
const WATCH_DELAY: Duration = Duration::from_millis(100);

/// Delay before a holder tries again to establish its watch.
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Number of its own abandoned leases that a waiter remembers.
const ABANDONED_MAX: usize = 64;

impl Client {
    /// Acquires the lock `key` with a new lease of `ttl` seconds, and stores the JSON text `value`
    /// in it. Do the guarded work in [`Lock::hold`], which renews the lease.
    ///
    /// Returns `None` if `give_up` completes while another client holds the lock. Pass `pending()`
    /// to wait indefinitely, `sleep(time)` for a timeout, or `ready(())` to try once.
    /// [`Self::default_lock_ttl`] returns a suitable `ttl`.
    pub async fn lock(
        &self,
        key: &str,
        value: &str,
        ttl: u32,
        give_up: impl Future<Output = ()>,
    ) -> Result<Option<Lock>, Failure> {
        let warning = Once::new();
        let on_wait = |holder: &Item| {
            if holder.lease.is_none() && holder.ttl.is_none() {
                warning.call_once(|| {
                    tracing::warn!(
                        key,
                        "the lock's key has no lease, so it will not expire; delete it or use another name"
                    );
                });
            }
        };

        Box::pin(self.lock_observed(key, value, ttl, give_up, &on_wait)).await
    }

    /// Like [`Self::lock`], but calls `on_wait` with each holder for which it waits.
    #[doc(hidden)]
    pub async fn lock_observed(
        &self,
        key: &str,
        value: &str,
        ttl: u32,
        give_up: impl Future<Output = ()>,
        on_wait: &(dyn Fn(&Item) + Sync),
    ) -> Result<Option<Lock>, Failure> {
        let mut give_up = pin!(give_up);
        let mut abandoned = Vec::new();
        let mut granted = Ok(self.first_lease(ttl, give_up.as_mut()).await?);
        loop {
            let failure = match granted {
                Ok(lease) => {
                    let cleanup = RevokeOnDrop::new(&lease);
                    let acquire = Box::pin(self.acquire(
                        key,
                        value,
                        &lease,
                        &abandoned,
                        give_up.as_mut(),
                        on_wait,
                    ));
                    let outcome = Box::pin(lease.hold(acquire)).await.flatten();
                    if let Ok(Some(token)) = outcome {
                        cleanup.disarm();
                        return Ok(Some(Lock { lease, key: key.to_owned(), token }));
                    }

                    abandoned.insert(0, lease.id());
                    abandoned.truncate(ABANDONED_MAX);
                    // This also undoes a put whose outcome is unknown.
                    lease.abandon().await;
                    cleanup.disarm();
                    let Err(failure) = outcome else { return Ok(None) };
                    failure
                }
                Err(failure) => failure,
            };
            // A waiter outlasts an outage by starting over with a new lease.
            if !(failure.is_transient()
                || failure.code == Code::DeadlineExceeded
                || failure.reason == LEASE_NOT_FOUND)
            {
                return Err(failure);
            }
            let grant = async {
                sleep(RESTART_DELAY).await;
                self.with_failover(|| self.lease(ttl)).await
            };
            tokio::select! {
                () = &mut give_up => return Err(failure),
                next = grant => granted = next,
            }
        }
    }

    /// Follows the holder of the lock `key`, which in an election is the leader.
    pub fn watch_lock(&self, key: &str) -> LockWatch<'_> {
        LockWatch::new(self.watch(watch_request(key)))
    }

    /// Grants the first lease of an acquisition. While a node responds, it retries for as long as a
    /// Raft election may take. Otherwise it fails, because the endpoints may be wrong.
    async fn first_lease(
        &self,
        ttl: u32,
        mut give_up: impl Future<Output = ()> + Unpin,
    ) -> Result<Lease, Failure> {
        let deadline = Instant::now() + Duration::from_secs(self.default_lock_ttl().await?.into());
        let probe = self.clone().connects_within(Duration::ZERO);

        let mut granted = self.with_failover(|| self.lease(ttl)).await;
        while let Err(failure) = &granted
            && (failure.code == Code::Unavailable || failure.is_timeout())
            && Instant::now() < deadline
        {
            let retry = async {
                probe.with_failover(|| probe.get_ring(GetRingRequest {})).await.ok()?;
                sleep(RESTART_DELAY).await;
                Some(self.with_failover(|| self.lease(ttl)).await)
            };
            let retried = tokio::select! {
                biased;
                () = &mut give_up => None,
                retried = retry => retried,
            };

            let Some(retried) = retried else { break };
            granted = retried;
        }

        granted
    }

    /// Notifies `changed` whenever the lock `key` turns out not to have the version `token`.
    /// Returns if the watch fails permanently, for example without read permission.
    async fn watch_held_lock(&self, key: &str, token: u64, changed: &Notify) {
        sleep(WATCH_DELAY).await;

        let mut holders = LockWatch::new(Watch::new(Cow::Borrowed(self), watch_request(key)));
        loop {
            match holders.next().await {
                Ok(Some(holder)) if holder.version == token => {}
                Ok(_) => changed.notify_one(),
                Err(failure) if failure.is_transient() || failure.is_timeout() => {
                    sleep(WATCH_RETRY_DELAY).await;
                }
                Err(_) => return,
            }
        }
    }

    /// Returns the fencing token, or `None` after `give_up`.
    async fn acquire(
        &self,
        key: &str,
        value: &str,
        lease: &Lease,
        abandoned: &[u64],
        mut give_up: impl Future<Output = ()> + Unpin,
        on_wait: &(dyn Fn(&Item) + Sync),
    ) -> Result<Option<u64>, Failure> {
        let mut holders =
            LockWatch::new(self.watch(WatchRequest { queued: true, ..watch_request(key) }));
        let token = loop {
            if let Some(token) = self.put_if_absent(key, value, lease.id()).await? {
                break token;
            }
            tokio::select! {
                biased;
                () = &mut give_up => return Ok(None),
                own = holders.until_available(lease, abandoned, on_wait) => if let Some(token) = own? {
                    break token;
                },
            }
        };
        // Closing the watch makes the next waiter the first.
        drop(holders);

        // A new holder starts with most of its TTL.
        if lease.renewal_due() <= Instant::now() {
            lease.renew().await?;
        }
        Ok(Some(token))
    }

    /// Returns the key's new version, or `None` if the key exists.
    async fn put_if_absent(
        &self,
        key: &str,
        value: &str,
        lease: u64,
    ) -> Result<Option<u64>, Failure> {
        let request = PutRequest {
            key: key.to_owned(),
            content: Some(put_request::Content::Value(value.to_owned())),
            if_version: Some(0),
            lease: Some(lease),
            request_id: Some(request_id()),
            ..PutRequest::default()
        };
        match self.with_failover(|| self.put(request.clone())).await {
            Err(failure) if failure.reason == "VERSION_MISMATCH" => Ok(None),
            response => Ok(Some(response?.version)),
        }
    }
}

/// An acquired lock. If it is dropped without [`Self::release`], it is freed when its lease expires.
#[derive(Debug)]
pub struct Lock {
    lease: Lease,
    key: String,
    token: u64,
}

impl Lock {
    /// Returns the fencing token, which is greater than that of every earlier holder.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the lease to which the lock's key is attached.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Returns a transaction condition that fails once this holder has lost the lock.
    pub fn guard(&self) -> Condition {
        Condition { key: self.key.clone(), test: Some(condition::Test::Version(self.token)) }
    }

    /// Runs `work` while renewing the lock's lease; see [`Lease::hold`]. It also watches the lock's
    /// key, so a revocation cancels `work` promptly.
    pub async fn hold<T>(&self, work: impl Future<Output = T>) -> Result<T, Failure> {
        tokio::select! {
            biased;
            lost = self.keep_alive() => Err(lost),
            done = work => Ok(done),
        }
    }

    /// Renews the lease until it is lost. A change of the key only triggers a renewal, which
    /// distinguishes a revocation from a key that was deleted by hand.
    pub(crate) fn keep_alive(&self) -> BoxFuture<'static, Failure> {
        let lease = self.lease.clone();
        let key = self.key.clone();
        let token = self.token;

        Box::pin(async move {
            let changed = Notify::new();
            let mut renewals = pin!(lease.keep_alive_with(&changed));
            tokio::select! {
                lost = &mut renewals => lost,
                () = lease.client.watch_held_lock(&key, token, &changed) => renewals.await,
            }
        })
    }

    /// Deletes the lock's key and revokes its lease. Neither affects a later holder.
    pub async fn release(mut self) -> Result<Release, Failure> {
        let client = self.lease.client.clone();
        let deadline = Instant::now() + client.timeout;

        // The delete only wakes the waiters sooner, because the revocation removes the key too.
        let request = DeleteRequest {
            key: self.key,
            if_version: Some(self.token),
            request_id: Some(request_id()),
            comment: None,
        };
        let deleted = client.with_failover(|| client.delete(request.clone())).await;

        self.lease.client = client.with_deadline(deadline.max(Instant::now() + CLEANUP_TIMEOUT));
        match (deleted, self.lease.revoke().await) {
            (Ok(_), _) => Ok(Release::Deleted),
            (Err(failure), _) if failure.reason == "VERSION_MISMATCH" => Ok(Release::AlreadyLost),
            (Err(_), Ok(())) => Ok(Release::Revoked),
            (Err(failure), Err(_)) => Err(failure),
        }
    }
}

/// The outcome of [`Lock::release`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    /// The lock was held until the release.
    Deleted,
    /// The lock had been lost, so another holder may have run.
    AlreadyLost,
    /// The delete failed and the revocation succeeded, so it is unknown whether the lock was still held.
    Revoked,
}

/// Follows the holder of a lock.
pub struct LockWatch<'a> {
    watch: Watch<'a>,
    holder: Option<Item>,
    /// True if `holder` has been updated since it was last returned.
    has_changed: bool,
}

impl<'a> LockWatch<'a> {
    fn new(watch: Watch<'a>) -> Self {
        Self { watch, holder: None, has_changed: true }
    }

    /// Returns the lock's value and fencing token (`version`), or `None` if the lock is free. The
    /// first call returns the current state, and later calls wait for a change. Brief holders may
    /// be skipped, so the same state may be returned twice.
    pub async fn next(&mut self) -> Result<Option<Item>, Failure> {
        loop {
            let mut message = self.watch.next().await?;
            if message.reset {
                (self.holder, self.has_changed) = (None, true);
            }
            if let Some(event) = message.events.pop() {
                let is_put = event.kind() == EventKind::Put;
                (self.holder, self.has_changed) = (event.item.filter(|_| is_put), true);
            }
            // The state is complete only at a token.
            if !message.token.is_empty() && std::mem::take(&mut self.has_changed) {
                return Ok(self.holder.clone());
            }
        }
    }

    /// Waits until the lock is free. Returns the fencing token instead if the key turns out to have
    /// the waiter's own `lease`, because a delayed attempt was applied.
    ///
    /// During an election, a put can be applied although both it and the revocation of its lease
    /// time out. Such an `abandoned` lease is revoked here, or it would hold the lock for a whole TTL.
    async fn until_available(
        &mut self,
        lease: &Lease,
        abandoned: &[u64],
        on_wait: &(dyn Fn(&Item) + Sync),
    ) -> Result<Option<u64>, Failure> {
        while let Some(holder) = self.next().await? {
            match holder.lease {
                Some(id) if id == lease.id() => return Ok(Some(holder.version)),
                Some(id) if abandoned.contains(&id) => {
                    lease.client.revoke_lease(RevokeLeaseRequest { id }).await?;
                }
                _ => on_wait(&holder),
            }
        }
        Ok(None)
    }
}

fn watch_request(key: &str) -> WatchRequest {
    WatchRequest { keys: vec![key.to_owned()], state: true, ..WatchRequest::default() }
}
