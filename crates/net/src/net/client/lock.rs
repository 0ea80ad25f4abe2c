//! Locks and leader elections, compatible with those of the other clients (`clients/README.md`).
//!
//! A lock is one key, which is put with a lease if it is absent. The key's version is the fencing
//! token. Waiters watch the key, and are not served in order. An election is a lock whose value
//! describes the leader.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use super::lease::LEASE_NOT_FOUND;
use super::{Client, Failure, Lease, Watch};
use crate::proto::v1::{
    Condition, EventKind, Item, Operation, PutOperation, TxnRequest, WatchRequest, condition,
    operation, operation_result, put_operation,
};

/// Timeout for revoking the lease of an acquisition that failed.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before an acquisition starts over after a transient failure.
const RESTART_DELAY: Duration = Duration::from_millis(100);

impl Client {
    /// Acquires the lock `key` with a new lease of `ttl` seconds, and stores the JSON text `value`
    /// in it. Do the guarded work in [`Lock::hold`], which renews the lease.
    ///
    /// Returns `None` if `give_up` completes while another client holds the lock. Pass `pending()`
    /// to wait indefinitely, `sleep(time)` for a timeout, or `ready(())` to try once.
    pub async fn lock(
        &self,
        key: &str,
        value: &str,
        ttl: u32,
        give_up: impl Future<Output = ()>,
    ) -> Result<Option<Lock<'_>>, Failure> {
        let mut give_up = pin!(give_up);
        let mut granted = Ok(self.lease(ttl).await?);
        loop {
            let failure = match granted {
                Ok(lease) => {
                    let outcome =
                        Box::pin(self.acquire(key, value, &lease, give_up.as_mut())).await;
                    if let Ok(Some(token)) = outcome {
                        return Ok(Some(Lock { lease, key: key.to_owned(), token }));
                    }
                    // This also undoes a put whose outcome is unknown. If it fails, the lease expires.
                    let _ = timeout(CLEANUP_TIMEOUT, lease.revoke()).await;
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
                self.lease(ttl).await
            };
            tokio::select! {
                () = &mut give_up => return Err(failure),
                next = grant => granted = next,
            }
        }
    }

    /// Follows the holder of the lock `key`, which in an election is the leader.
    pub fn watch_lock(&self, key: &str) -> LockWatch<'_> {
        let request =
            WatchRequest { keys: vec![key.to_owned()], state: true, ..WatchRequest::default() };
        LockWatch { watch: self.watch(request), holder: None, has_changed: true }
    }

    /// Returns the fencing token, or `None` after `give_up`.
    async fn acquire(
        &self,
        key: &str,
        value: &str,
        lease: &Lease<'_>,
        mut give_up: impl Future<Output = ()> + Unpin,
    ) -> Result<Option<u64>, Failure> {
        let mut holders = self.watch_lock(key);
        loop {
            let token = self.put_if_absent(key, value, lease.id()).await?;
            // A new holder starts with most of its TTL. A waiter renews here too, because frequent
            // hand-overs would keep cancelling the renewals below.
            if lease.renewal_due() <= Instant::now() {
                lease.renew().await?;
            }
            if token.is_some() {
                return Ok(token);
            }
            tokio::select! {
                biased;
                () = &mut give_up => return Ok(None),
                lost = lease.keep_alive() => return Err(lost),
                own = holders.until_available(lease.id()) => if let Some(token) = own? {
                    return Ok(Some(token));
                },
            }
        }
    }

    /// Returns the key's new version, or `None` if the key exists.
    async fn put_if_absent(
        &self,
        key: &str,
        value: &str,
        lease: u64,
    ) -> Result<Option<u64>, Failure> {
        let put = PutOperation {
            key: key.to_owned(),
            content: Some(put_operation::Content::Value(value.to_owned())),
            lease: Some(lease),
            ..PutOperation::default()
        };
        let absent = Condition { key: key.to_owned(), test: Some(condition::Test::Exists(false)) };
        let request = TxnRequest {
            conditions: vec![absent],
            operations: vec![Operation { kind: Some(operation::Kind::Put(put)) }],
            ..TxnRequest::default()
        };
        let mut response = self.txn(request).await?;
        if !response.succeeded {
            return Ok(None);
        }
        let Some(operation_result::Kind::Put(put)) =
            response.results.pop().and_then(|result| result.kind)
        else {
            let message = format!("the node returned no version for the lock {key:?}");
            return Err(Failure::new(Code::Internal, "INTERNAL", message, true));
        };
        Ok(Some(put.version))
    }
}

/// An acquired lock. If it is dropped without [`Self::release`], it is freed when its lease expires.
pub struct Lock<'a> {
    lease: Lease<'a>,
    key: String,
    token: u64,
}

impl<'a> Lock<'a> {
    /// Returns the fencing token, which is greater than that of every earlier holder.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the lease to which the lock's key is attached.
    pub fn lease(&self) -> &Lease<'a> {
        &self.lease
    }

    /// Returns a transaction condition that fails once this holder has lost the lock.
    pub fn guard(&self) -> Condition {
        Condition { key: self.key.clone(), test: Some(condition::Test::Version(self.token)) }
    }

    /// Runs `work` while renewing the lock's lease; see [`Lease::hold`].
    pub async fn hold<T>(&self, work: impl Future<Output = T>) -> Result<T, Failure> {
        self.lease.hold(work).await
    }

    /// Releases the lock by revoking its lease, which never affects a later holder.
    pub async fn release(self) -> Result<(), Failure> {
        self.lease.revoke().await
    }
}

/// Follows the holder of a lock.
pub struct LockWatch<'a> {
    watch: Watch<'a>,
    holder: Option<Item>,
    /// True if `holder` has been updated since it was last returned.
    has_changed: bool,
}

impl LockWatch<'_> {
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
    async fn until_available(&mut self, lease: u64) -> Result<Option<u64>, Failure> {
        while let Some(holder) = self.next().await? {
            if holder.lease == Some(lease) {
                return Ok(Some(holder.version));
            }
        }
        Ok(None)
    }
}
