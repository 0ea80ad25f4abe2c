//! The queue for reads whose response has several pages, and whose size is unknown in advance.
//!
//! Large reads may use a quarter of the memory budget, and those of one client an eighth, so that
//! the rest stays free for small requests. A read that needs more than an eighth excludes its
//! client's other large reads. A read waits first for its client's allowance and then for the
//! node's, both in FIFO order, so a client with a long queue delays another client by few reads.
//!
//! A read never waits while it holds records, which rules out a deadlock. If it cannot grow, it
//! drops its records, waits for a multiple of their size, and starts over.

use std::sync::Arc;

use kvstore_core::error::{Error, Result};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::{Account, Charge, RESERVATION_FRACTION, RETRY_AFTER, Share, Waiting};

/// Maximum number of waiting large reads of one client.
pub(super) const QUEUED_MAX: usize = 1_024;

/// The number of permits into which a client's allowance is divided.
const CLIENT_PERMITS: u32 = 1_024;

/// The node's allowance. It is twice a client's, so that one slow client cannot block the queue.
pub(super) const NODE_PERMITS: usize = 2 * CLIENT_PERMITS as usize;

/// The large reads of one client.
#[derive(Debug)]
pub(super) struct ClientQueue {
    allowance: Semaphore,
    places: Semaphore,
}

impl ClientQueue {
    pub(super) fn new() -> Self {
        Self {
            allowance: Semaphore::new(CLIENT_PERMITS as usize),
            places: Semaphore::new(QUEUED_MAX),
        }
    }
}

/// A part of the allowances for large reads. Keep it until the response is sent.
#[derive(Debug)]
#[must_use]
pub struct LargeReadPermit {
    account: Arc<Account>,
    permits: u32,
}

impl LargeReadPermit {
    fn permits_for(&self, bytes: usize) -> u32 {
        let allowance = self.account.budget.max / RESERVATION_FRACTION;
        let unit = (allowance / CLIENT_PERMITS as usize).max(1);
        u32::try_from(bytes.div_ceil(unit)).unwrap_or(u32::MAX).min(CLIENT_PERMITS)
    }

    /// Fails while other reads wait, because a semaphore assigns free permits to its waiters.
    fn try_grow(&mut self, bytes: usize) -> bool {
        let more = self.permits_for(bytes).saturating_sub(self.permits);
        let client = self.account.large_reads.allowance.try_acquire_many(more);
        let Ok(client) = client else { return false };
        let Ok(node) = self.account.budget.large_reads.try_acquire_many(more) else { return false };

        client.forget();
        node.forget();
        self.permits += more;
        true
    }

    async fn acquire(&mut self, bytes: usize) {
        debug_assert_eq!(self.permits, 0, "waiting with permits could deadlock");
        let permits = self.permits_for(bytes);
        let client = self.account.large_reads.allowance.acquire_many(permits).await;
        let node = self.account.budget.large_reads.acquire_many(permits).await;

        for acquired in [client, node] {
            acquired.expect("the semaphores are never closed").forget();
        }
        self.permits = permits;
    }

    fn shrink(&mut self, bytes: usize) {
        let surplus = self.permits.saturating_sub(self.permits_for(bytes));
        self.permits -= surplus;
        self.account.budget.large_reads.add_permits(surplus as usize);
        self.account.large_reads.allowance.add_permits(surplus as usize);
    }
}

impl Drop for LargeReadPermit {
    fn drop(&mut self) {
        self.shrink(0);
    }
}

/// The memory of a large read that is building its response.
#[derive(Debug)]
pub struct LargeRead {
    charge: Charge,
    permit: LargeReadPermit,
}

impl LargeRead {
    /// Starts a read that holds nothing.
    pub fn new(account: &Arc<Account>) -> Self {
        let permit = LargeReadPermit { account: Arc::clone(account), permits: 0 };
        Self { charge: account.empty_reservation(), permit }
    }

    /// Checks that a response of `bytes` fits if the node is otherwise idle.
    ///
    /// # Errors
    ///
    /// OVERLOADED if waiting would not help.
    pub fn check_size(&self, bytes: usize) -> Result<()> {
        let max = self.bytes_max();
        if bytes <= max {
            return Ok(());
        }

        let limit = self.charge.account.budget.limit;
        let message = format!(
            "the response has at least {bytes} bytes, but at most {max} are allowed (3/4 of {limit}); read fewer keys at a time"
        );
        Err(Error::overloaded(message, RETRY_AFTER).with("limit", limit))
    }

    /// Raises the reservation to at least `bytes`, if that is possible without waiting.
    pub fn try_grow(&mut self, bytes: usize) -> bool {
        let bytes = bytes.min(self.bytes_max()).max(self.charge.amount);
        self.permit.try_grow(bytes) && self.charge.try_resize(bytes, Share::TwoThirds)
    }

    /// Releases the reservation, and waits for one of at least `needed` bytes. Within the client's
    /// allowance, it has `expected` bytes. The caller must have dropped its records.
    ///
    /// # Errors
    ///
    /// OVERLOADED if the client's queue is full, or if `deadline` passes first.
    pub async fn wait(&mut self, needed: usize, expected: usize, deadline: Instant) -> Result<()> {
        self.charge.set(0);
        self.permit.shrink(0);

        let account = Arc::clone(&self.charge.account);
        let client = &account.client;
        let Ok(_place) = account.large_reads.places.try_acquire() else {
            let message = format!("{client} already has {QUEUED_MAX} large reads waiting");
            return Err(Error::overloaded(message, RETRY_AFTER));
        };

        let bytes = account.reservation(expected).max(needed.min(self.bytes_max()));
        let reserve = async {
            // The wait counts as a shortage, so that connections with unread responses are closed.
            let _waiting = Waiting::new(&account.budget);
            self.permit.acquire(bytes).await;

            // An oversized reservation may never fit, so it must not block the client's small reads.
            if bytes > account.reservation(bytes) {
                account.wait_until_free(bytes).await
            } else {
                account.wait_for(bytes).await
            }
        };

        self.charge = timeout_at(deadline, reserve).await.map_err(|_| {
            let limit = account.budget.limit;
            let message = format!(
                "the deadline passed while a read of {client} waited for {bytes} bytes ({limit})"
            );
            Error::overloaded(message, RETRY_AFTER).with("limit", limit)
        })?;
        Ok(())
    }

    /// Replaces the reservation with the actual size of the response.
    pub fn finish(mut self, bytes: usize) -> (Charge, LargeReadPermit) {
        self.charge.set(bytes);
        self.permit.shrink(bytes);
        (self.charge, self.permit)
    }

    fn bytes_max(&self) -> usize {
        self.charge.account.budget.max / 4 * 3
    }
}
