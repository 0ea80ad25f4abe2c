//! Accounting for the resources that a node holds on behalf of clients: memory, requests, watchers,
//! snapshots and connections. `docs/internals/memory.md` lists every use.
//!
//! A [`Budget`] limits one resource. Each client has an [`Account`] in it, and each allocation
//! holds a [`Charge`], which returns its amount when dropped.
//!
//! Clients share a budget by the dynamic threshold algorithm that network switches use for their
//! packet buffers (Choudhury and Hahne, 1998): a client may hold at most a fixed multiple of what
//! remains free. A lone client thus gets most of the budget, but always leaves a part for the next
//! client, and the node does not need to know how many clients there will be.

mod large_reads;
#[cfg(any(test, feature = "simulation"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use kvstore_core::error::{Error, Result};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout_at};

pub use self::large_reads::{LargeRead, LargeReadPermit};

/// Suggested retry delay after a rejection. A saturated node completes most requests in this time.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// A client that holds at most 1/N of a budget, where N is this value, is exempt from the
/// per-client limit and may take everything that is free. The exemption lets a small node accept
/// the largest allowed request.
const EXEMPT_FRACTION: usize = 64;

/// A client that holds at most this many units is also exempt from the per-client limit (see
/// [`EXEMPT_FRACTION`]), so that one client can use all of a very small budget.
const EXEMPT_MIN: usize = 7;

/// A memory reservation for a read is capped at 1/N of the budget, where N is this value. The cap
/// leaves space for the client's long-lived allocations, so that every reservation can eventually
/// be granted.
const RESERVATION_FRACTION: usize = 8;

/// Streams leave at least 1/N of a budget for requests, where N is this value.
const HEADROOM_FRACTION: usize = 32;

/// Identifies the client whose resource use is being counted.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ClientId {
    /// An authenticated user.
    User(Arc<str>),
    /// A client without a credential.
    Address(IpAddr),
}

impl ClientId {
    /// The client id for in-process calls, which have no network connection.
    pub const IN_PROCESS: Self = Self::Address(IpAddr::V4(Ipv4Addr::UNSPECIFIED));

    /// Identifies a client by its address. IPv6 addresses are grouped by their /64 network, because
    /// one host can use all of it.
    pub fn of_address(address: IpAddr) -> Self {
        Self::Address(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address @ IpAddr::V4(_) => address,
        })
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "user {name}"),
            Self::Address(address) => write!(f, "address {address}"),
        }
    }
}

/// The fraction of a budget that a client can use when there are no other clients. Each variant's
/// numeric value N means that a client may hold N times the amount that remains free.
///
/// The memory budget gives streams the smallest fraction, reads a larger one and incoming requests
/// the largest. A client with many open streams therefore still has memory for reads, and a client
/// with many reads still has memory for writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Share {
    /// The limit for resources that stay open until the client closes them, such as streams.
    Half = 1,
    /// The limit for reads, which can wait until memory is free.
    TwoThirds = 2,
    /// The limit for incoming requests, which are rejected immediately if they exceed it.
    ThreeQuarters = 3,
    /// The limit for plentiful resources such as connections, where the remaining eighth is enough
    /// for other clients.
    SevenEighths = 7,
}

/// A node-wide limit on one resource.
#[derive(Debug)]
pub struct Budget {
    /// The name of this limit in error messages, usually the setting that determines `max`.
    limit: &'static str,
    unit: &'static str,
    max: usize,
    used: AtomicUsize,
    accounts: Mutex<HashMap<ClientId, Weak<Account>>>,
    /// How many times a client has requested more than was available to it.
    shortages: AtomicU64,
    /// The number of clients that are waiting for a notification on `released`.
    waiting: AtomicUsize,
    released: Notify,
    /// The node's allowance for large reads.
    large_reads: Semaphore,
}

/// Tracks how much of a budget one client uses. The account is removed when the last reference to
/// it is dropped.
#[derive(Debug)]
pub struct Account {
    budget: Arc<Budget>,
    client: ClientId,
    used: AtomicUsize,
    /// The part of `used` that is reserved for reads.
    reserved: AtomicUsize,
    large_reads: large_reads::ClientQueue,
    /// Queues the client's reservations in arrival order. Only the reservation at the head of the
    /// queue waits for memory to be freed.
    queue: tokio::sync::Mutex<()>,
}

/// A guard that counts an amount against a client's budget share until the guard is dropped.
#[derive(Debug)]
#[must_use]
pub struct Charge {
    account: Arc<Account>,
    amount: usize,
    is_reservation: bool,
}

impl Budget {
    /// Creates a budget with capacity `max`. Error messages use `limit` as the budget's name and
    /// `unit` as its unit of measure.
    pub fn new(limit: &'static str, unit: &'static str, max: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            unit,
            max,
            used: AtomicUsize::new(0),
            accounts: Mutex::default(),
            shortages: AtomicU64::new(0),
            waiting: AtomicUsize::new(0),
            released: Notify::new(),
            large_reads: Semaphore::new(large_reads::NODE_PERMITS),
        })
    }

    /// The amount that all clients together currently use.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::SeqCst)
    }

    /// Returns the account of `client`.
    pub fn account(self: &Arc<Self>, client: &ClientId) -> Arc<Account> {
        let mut accounts = self.accounts.lock();
        accounts.get(client).and_then(Weak::upgrade).unwrap_or_else(|| {
            let account = Arc::new(Account {
                budget: Arc::clone(self),
                client: client.clone(),
                used: AtomicUsize::new(0),
                reserved: AtomicUsize::new(0),
                large_reads: large_reads::ClientQueue::new(),
                queue: tokio::sync::Mutex::new(()),
            });
            accounts.insert(client.clone(), Arc::downgrade(&account));
            account
        })
    }

    /// True if a reservation is waiting, or if the budget has denied an allocation since the
    /// previous check. `seen` stores the number of denials between checks.
    pub fn was_short(&self, seen: &mut u64) -> bool {
        let shortages = self.shortages.load(Ordering::Relaxed);
        std::mem::replace(seen, shortages) != shortages || self.waiting.load(Ordering::SeqCst) > 0
    }

    /// True if a client may allocate `amount` more. `own` is that client's current usage, and
    /// `used` is the usage of all clients together.
    fn allows(&self, own: usize, used: usize, amount: usize, share: Share) -> bool {
        let Some(free) = self.max.checked_sub(used.saturating_add(amount)) else { return false };
        own <= EXEMPT_MIN.max(self.max / EXEMPT_FRACTION)
            || own + amount <= free.saturating_mul(share as usize)
    }
}

impl Account {
    pub const fn client(&self) -> &ClientId {
        &self.client
    }

    /// Counts `amount` against this client's share of the budget, until the result is dropped.
    ///
    /// # Errors
    ///
    /// OVERLOADED if the budget or the client's share of it is used up.
    pub fn charge(self: &Arc<Self>, amount: usize, share: Share) -> Result<Charge> {
        let mut charge = self.force(0);
        charge.resize(amount, share)?;
        Ok(charge)
    }

    /// Counts memory that is held until the client closes a stream, within [`Share::Half`]. That
    /// share excludes the client's reservations, so that a burst of reads rejects no stream.
    ///
    /// # Errors
    ///
    /// OVERLOADED if the share is used up, or if too little would be left for requests.
    pub fn charge_stream(self: &Arc<Self>, bytes: usize) -> Result<Charge> {
        let budget = &self.budget;
        let own = self.used.load(Ordering::SeqCst);
        let used = budget.used();
        let reserved = self.reserved.load(Ordering::SeqCst).min(own).min(used);
        let with_headroom = bytes + budget.max / HEADROOM_FRACTION;

        if budget.allows(own - reserved, used - reserved, bytes, Share::Half)
            && budget.allows(own, used, with_headroom, Share::ThreeQuarters)
        {
            return self.charge(bytes, Share::ThreeQuarters);
        }
        budget.shortages.fetch_add(1, Ordering::Relaxed);
        Err(self.rejection(bytes))
    }

    /// Counts `amount` against the budget even if that exceeds the limit. Use this for memory that
    /// is already allocated.
    pub fn force(self: &Arc<Self>, amount: usize) -> Charge {
        let mut charge = Charge { account: Arc::clone(self), amount: 0, is_reservation: false };
        charge.set(amount);
        charge
    }

    /// Reserves memory for a read, if that is possible without waiting.
    pub fn try_reserve(self: &Arc<Self>, bytes: usize) -> Option<Charge> {
        let _first = self.queue.try_lock().ok()?;
        self.reserve_now(self.reservation(bytes))
    }

    /// Reserves memory for a read, and waits for it if necessary.
    ///
    /// # Errors
    ///
    /// OVERLOADED if `deadline` passes first.
    pub async fn reserve(self: &Arc<Self>, bytes: usize, deadline: Instant) -> Result<Charge> {
        if let Some(charge) = self.try_reserve(bytes) {
            return Ok(charge);
        }
        // Box the wait future, because it is rarely needed and would enlarge every read's future.
        let reserved = Box::pin(timeout_at(deadline, self.wait_for(bytes))).await;
        reserved.map_err(|_| self.rejection(self.reservation(bytes)))
    }

    async fn wait_for(self: &Arc<Self>, bytes: usize) -> Charge {
        let _first = self.queue.lock().await;
        self.wait_until_free(self.reservation(bytes)).await
    }

    async fn wait_until_free(self: &Arc<Self>, bytes: usize) -> Charge {
        let _waiting = Waiting::new(&self.budget);
        loop {
            let mut released = pin!(self.budget.released.notified());
            released.as_mut().enable();
            if let Some(charge) = self.reserve_now(bytes) {
                return charge;
            }
            released.await;
        }
    }

    fn reserve_now(self: &Arc<Self>, bytes: usize) -> Option<Charge> {
        let mut charge = self.empty_reservation();
        charge.try_resize(bytes, Share::TwoThirds).then_some(charge)
    }

    fn empty_reservation(self: &Arc<Self>) -> Charge {
        Charge { account: Arc::clone(self), amount: 0, is_reservation: true }
    }

    /// Returns the amount that is reserved for a read of at most `bytes`.
    pub fn reservation(&self, bytes: usize) -> usize {
        bytes.min(self.budget.max / RESERVATION_FRACTION)
    }

    /// True if `bytes` could be reserved now. This is cheaper than a reservation.
    pub fn can_reserve(&self, bytes: usize) -> bool {
        let own = self.used.load(Ordering::SeqCst);
        self.budget.allows(own, self.budget.used(), self.reservation(bytes), Share::TwoThirds)
    }

    /// Builds the OVERLOADED error for a client that cannot be given `amount` more.
    #[cold]
    fn rejection(&self, amount: usize) -> Error {
        let Budget { limit, unit, max, .. } = *self.budget;
        let (own, used) = (self.used.load(Ordering::SeqCst), self.budget.used());
        let client = &self.client;
        let cause = if used.saturating_add(amount) > max {
            format!("{used} of {max} {unit} are in use on this node, {own} of them by {client}")
        } else {
            format!("{client} already holds {own} of {max} {unit}, and the rest is kept for others")
        };
        let message = format!("{cause}; the request needs {amount} and was not applied ({limit})");
        Error::overloaded(message, RETRY_AFTER)
            .with("limit", limit)
            .with("max", max)
            .with("unit", unit)
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        let mut accounts = self.budget.accounts.lock();
        // Remove the map entry only if its weak reference is dangling, because a new account of the
        // same client may have replaced the entry.
        if accounts.get(&self.client).is_some_and(|account| account.strong_count() == 0) {
            accounts.remove(&self.client);
        }
    }
}

impl Charge {
    pub const fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// Changes the amount that this guard counts against the budget.
    ///
    /// # Errors
    ///
    /// The same errors as [`Account::charge`]. On error, the amount is unchanged.
    pub fn resize(&mut self, amount: usize, share: Share) -> Result<()> {
        // Cap the amount at the size of the budget, so that an oversized request is accepted when
        // the budget is unused. Otherwise a request within all size limits could never succeed.
        let amount = amount.min(self.account.budget.max.max(1));
        if self.try_resize(amount, share) { Ok(()) } else { Err(self.account.rejection(amount)) }
    }

    fn try_resize(&mut self, amount: usize, share: Share) -> bool {
        if amount <= self.amount {
            self.set(amount);
            return true;
        }
        let (budget, more) = (&self.account.budget, amount - self.amount);
        let own = self.account.used.load(Ordering::SeqCst) - self.amount;
        let grown = |used: usize| {
            budget.allows(own, used - self.amount, amount, share).then_some(used + more)
        };
        if budget.used.try_update(Ordering::SeqCst, Ordering::SeqCst, grown).is_err() {
            budget.shortages.fetch_add(1, Ordering::Relaxed);
            return false;
        }
        self.account.used.fetch_add(more, Ordering::SeqCst);
        self.replace_amount(amount);
        true
    }

    /// Records a new amount, and returns the previous one.
    fn replace_amount(&mut self, amount: usize) -> usize {
        if self.is_reservation {
            // The addition wraps around if the amount shrinks.
            self.account.reserved.fetch_add(amount.wrapping_sub(self.amount), Ordering::SeqCst);
        }
        std::mem::replace(&mut self.amount, amount)
    }

    /// Changes the amount that this guard counts against the budget, even beyond the limit.
    pub fn set(&mut self, amount: usize) {
        let before = self.replace_amount(amount);
        let Account { budget, used, .. } = &*self.account;
        if amount > before {
            budget.used.fetch_add(amount - before, Ordering::SeqCst);
            used.fetch_add(amount - before, Ordering::SeqCst);
        } else if amount < before {
            used.fetch_sub(before - amount, Ordering::SeqCst);
            budget.used.fetch_sub(before - amount, Ordering::SeqCst);
            if budget.waiting.load(Ordering::SeqCst) > 0 {
                budget.released.notify_waiters();
            }
        }
    }

    /// Counts this guard's amount against `client` instead of its current owner, in the same
    /// budget.
    ///
    /// # Errors
    ///
    /// OVERLOADED if that client's share is used up. The charge is unchanged then.
    pub fn transfer(&mut self, client: &ClientId, share: Share) -> Result<()> {
        let budget = &self.account.budget;
        let account = budget.account(client);
        let own = account.used.load(Ordering::SeqCst);
        if !budget.allows(own, budget.used() - self.amount, self.amount, share) {
            return Err(account.rejection(self.amount));
        }
        *self = account.force(self.amount);
        Ok(())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// A guard that includes an account in the budget's number of waiters until the guard is dropped.
struct Waiting<'a>(&'a Budget);

impl<'a> Waiting<'a> {
    fn new(budget: &'a Budget) -> Self {
        budget.waiting.fetch_add(1, Ordering::SeqCst);
        Self(budget)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}
