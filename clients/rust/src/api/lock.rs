//! Distributed locks with fencing tokens.

use std::future::{pending, ready};
use std::time::Duration;

use serde::Serialize;
use tokio::time::timeout;

use super::request::{awaitable, encode, seconds};
use super::{Client, Condition, Error, Lease, Result, Transaction};
use crate::raw::{self, Release};

impl Client {
    /// Waits for the lock `name`, which is a key. Locks are not reentrant, and waiters are not served
    /// in order. Cancelling the wait revokes its lease in the background.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// let lock = client.lock("locks/report").await?;
    /// assert!(client.try_lock("locks/report").await?.is_none());
    ///
    /// // Both calls fail with `LockLost` if another holder may have run.
    /// lock.hold(async |lock| lock.transact(|t| async move { t.put("report", "done") }).await).await?;
    /// # Ok(()) });
    /// ```
    pub fn lock(&self, name: impl Into<String>) -> AcquireLock {
        AcquireLock { lock: self.try_lock(name), timeout: Duration::MAX }
    }

    /// Acquires the lock `name` if it is free, and otherwise returns `None`.
    pub fn try_lock(&self, name: impl Into<String>) -> TryLock {
        TryLock { client: self.clone(), name: name.into(), value: encode(&()), ttl: None }
    }
}

/// The builder of [`Client::try_lock`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct TryLock {
    client: Client,
    name: String,
    value: Result<String>,
    ttl: Option<Duration>,
}

awaitable!(TryLock => Option<Lock>);

impl TryLock {
    /// Sets how long the lock outlives a crashed holder. The default is ten of the cluster's
    /// election timeouts, and at least 10 s.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    /// Sets the document that describes the holder. The default is `null`.
    pub fn value(self, value: &(impl Serialize + ?Sized)) -> Self {
        Self { value: encode(value), ..self }
    }

    async fn send(self) -> Result<Option<Lock>> {
        self.acquire(ready(())).await
    }

    async fn acquire(self, give_up: impl Future<Output = ()>) -> Result<Option<Lock>> {
        let value = self.value?;
        let ttl = match self.ttl {
            Some(ttl) => seconds(ttl)?,
            None => self.client.raw.default_lock_ttl().await?,
        };

        let lock = self.client.raw.lock(&self.name, &value, ttl, give_up).await?;
        Ok(lock.map(|raw| {
            let lease = Lease::start(raw.lease().clone(), raw.keep_alive());
            Lock { client: self.client, raw, lease }
        }))
    }
}

/// The builder of [`Client::lock`] and [`Election::campaign`](crate::Election::campaign).
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct AcquireLock {
    lock: TryLock,
    timeout: Duration,
}

awaitable!(AcquireLock => Lock);

impl AcquireLock {
    /// Sets how long the lock outlives a crashed holder. The default is ten of the cluster's
    /// election timeouts, and at least 10 s.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { lock: self.lock.ttl(ttl), ..self }
    }

    /// Sets the document that describes the holder. The default is `null`.
    pub fn value(self, value: &(impl Serialize + ?Sized)) -> Self {
        Self { lock: self.lock.value(value), ..self }
    }

    /// Fails with [`DeadlineExceeded`](crate::ErrorKind::DeadlineExceeded) after this time. By
    /// default, the call waits indefinitely.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    async fn send(mut self) -> Result<Lock> {
        self.lock.client.raw = self.lock.client.raw.failing_over_within(self.timeout);

        let (name, limit) = (self.lock.name.clone(), self.timeout);
        let lock = timeout(limit, self.lock.acquire(pending())).await.unwrap_or(Ok(None))?;
        lock.ok_or_else(|| {
            Error::timed_out(format!("the lock {name:?} was not acquired within {limit:?}"))
        })
    }
}

/// A held lock, or the leadership of an [`Election`](crate::Election).
///
/// Dropping the handle releases the lock in the background. Call [`Self::release`] before the program
/// exits, because the next holder must otherwise wait for the TTL.
#[derive(Debug)]
#[must_use = "dropping the handle releases the lock"]
pub struct Lock {
    client: Client,
    raw: raw::Lock,
    lease: Lease,
}

impl Lock {
    /// Returns the fencing token, which is greater than that of every earlier holder.
    pub fn token(&self) -> u64 {
        self.raw.token()
    }

    /// Returns a transaction condition that fails once this holder has lost the lock.
    pub fn guard(&self) -> Condition {
        Condition::of(Ok(self.raw.guard()))
    }

    /// Returns the lock's lease, which signals the loss of the lock.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Runs [`Client::transact`] with the lock's guard. If the lock has been lost, nothing is written, and
    /// the call fails with [`LockLost`](crate::ErrorKind::LockLost).
    pub async fn transact<T, E, F>(&self, function: impl FnMut(Transaction) -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        self.client.transact_guarded(Some(self.raw.guard()), function).await
    }

    /// Runs `work`, and then releases the lock. If the lock is lost before that, `work` is cancelled, and
    /// the call fails with [`LockLost`](crate::ErrorKind::LockLost). An error of `work` takes precedence.
    pub async fn hold<T, E: From<Error>>(
        self,
        work: impl AsyncFnOnce(&Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let outcome = tokio::select! {
            biased;
            () = self.lease.lost() => None,
            outcome = work(&self) => Some(outcome),
        };

        let lost = Error::lock_lost(&self.raw.guard().key);
        let is_lease_lost = self.lease.is_lost();
        let released = self.lease.end_with(Box::pin(self.raw.release())).await;

        let value = outcome.ok_or_else(|| lost.clone())??;
        match released {
            Ok(Release::Deleted) => Ok(value),
            Ok(Release::AlreadyLost) => Err(lost.into()),
            _ if is_lease_lost => Err(lost.into()),
            Ok(Release::Revoked) => Ok(value),
            Err(failure) => Err(Error::from(failure).into()),
        }
    }

    /// Releases the lock. Releasing a lost lock succeeds, and does not affect the next holder.
    pub async fn release(self) -> Result<()> {
        self.lease.end_with(Box::pin(self.raw.release())).await?;
        Ok(())
    }

    /// Gives up a leadership. This is the same as [`Self::release`].
    pub async fn resign(self) -> Result<()> {
        self.release().await
    }
}
