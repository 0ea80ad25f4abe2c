//! Distributed locks with fencing tokens.

use std::future::{pending, ready};
use std::time::Duration;

use serde::Serialize;
use tokio::time::timeout;

use super::request::{awaitable, encode, seconds};
use super::{Client, Condition, Error, Lease, Result};
use crate::raw;

impl Client {
    /// Waits for the lock `name`, which is a key. Locks are not reentrant, and waiters are not served
    /// in order. Cancelling the wait revokes its lease in the background.
    ///
    /// ```
    /// # use kvstore_client::Op;
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// let lock = client.lock("locks/report").await?;
    /// assert!(client.try_lock("locks/report").await?.is_none());
    ///
    /// // The guard rejects the write if the lock has been lost.
    /// let write = client.txn().when(lock.guard()).then(Op::put("report", "done")).await?;
    /// assert!(write.succeeded);
    /// lock.release().await?;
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
        Ok(lock.map(|raw| Lock { lease: Lease::start(raw.lease().clone(), raw.keep_alive()), raw }))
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
        Condition(Ok(self.raw.guard()))
    }

    /// Returns the lock's lease, which signals the loss of the lock.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Releases the lock. Releasing a lost lock succeeds, and does not affect the next holder.
    pub async fn release(self) -> Result<()> {
        Ok(self.lease.end_with(Box::pin(self.raw.release())).await?)
    }

    /// Gives up a leadership. This is the same as [`Self::release`].
    pub async fn resign(self) -> Result<()> {
        self.release().await
    }
}
