//! The admission control state of each client connection: the client's resource usage, and the
//! number of responses that have not been sent yet.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use kvstore_core::error::Result;
use kvstore_db::budget::{Account, Budget, Charge, ClientId, Share};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::admission::InFlight;
use crate::ClientCertificate;

/// One client's usage of the request and memory budgets for key/value calls.
#[derive(Debug)]
pub(super) struct Accounts {
    pub(super) requests: Arc<Account>,
    pub(super) memory: Arc<Account>,
}

/// A client connection. The server attaches it to each of its requests.
#[derive(Debug)]
pub struct ClientConnection {
    address: ClientId,
    /// Set before the first request, if the client has a certificate or should have one.
    pub certificate: OnceLock<ClientCertificate>,
    /// Counts this connection against the limit `kvstore.http2.connections-max`.
    slot: Mutex<Option<Charge>>,
    /// Caches the budget accounts that the previous call used, because most connections have only
    /// one client.
    accounts: Mutex<Option<Accounts>>,
    /// Cancelled to make the server close the connection.
    closing: CancellationToken,
    unsent: AtomicUsize,
    /// Set whenever `unsent` drops to zero.
    emptied: AtomicBool,
}

impl ClientConnection {
    pub fn new(address: ClientId, slot: Option<Charge>) -> Arc<Self> {
        Arc::new(Self {
            address,
            certificate: OnceLock::new(),
            slot: Mutex::new(slot),
            accounts: Mutex::default(),
            closing: CancellationToken::new(),
            unsent: AtomicUsize::new(0),
            emptied: AtomicBool::new(false),
        })
    }

    /// Returns the client's IPv4 address or IPv6 network.
    pub(crate) const fn address(&self) -> Option<std::net::IpAddr> {
        match self.address {
            ClientId::Address(address) => Some(address),
            ClientId::User(_) => None,
        }
    }

    /// Completes when this connection must be closed because its user has too many connections.
    pub async fn rejected(&self) {
        self.closing.cancelled().await;
    }

    /// Stops counting this connection against the connection limit. This cannot wait for `Drop`,
    /// because unsent responses may still refer to the connection.
    pub fn closed(&self) {
        self.slot.lock().take();
    }

    /// True if the connection has had unsent responses continuously since this method last ran.
    pub fn is_backlogged(&self) -> bool {
        !self.emptied.swap(false, Ordering::Relaxed) && self.unsent.load(Ordering::Relaxed) > 0
    }

    /// Returns the account of `user`, or of the connection's address, in `budget`.
    pub(super) fn account_in(&self, budget: &Arc<Budget>, user: Option<&str>) -> Arc<Account> {
        budget.account(&self.client(user))
    }

    /// Calls `admit` with the budget accounts of `user`, or of the client's IP address if there is
    /// no user. After the first authenticated call, the connection counts against that user's
    /// connection limit instead of the address's limit.
    ///
    /// # Errors
    ///
    /// OVERLOADED if that user has too many connections. The connection is then closed.
    pub(super) fn with_accounts<T>(
        &self,
        in_flight: &InFlight,
        user: Option<&str>,
        admit: impl FnOnce(&Accounts) -> Result<T>,
    ) -> Result<T> {
        let mut cached = self.accounts.lock();
        let is_same = |accounts: &&Accounts| match accounts.memory.client() {
            ClientId::User(name) => user == Some(name),
            ClientId::Address(_) => user.is_none(),
        };
        if let Some(accounts) = cached.as_ref().filter(is_same) {
            return admit(accounts);
        }
        let client = self.client(user);
        if let Some(slot) = &mut *self.slot.lock()
            && user.is_some()
            && *slot.account().client() == self.address
        {
            slot.transfer(&client, Share::SevenEighths).inspect_err(|_| self.closing.cancel())?;
        }
        admit(cached.insert(in_flight.accounts(&client)))
    }

    fn client(&self, user: Option<&str>) -> ClientId {
        user.map_or_else(|| self.address.clone(), |name| ClientId::User(name.into()))
    }
}

/// Counts a response, or a part of one, as unsent until dropped.
#[derive(Debug)]
pub(super) struct Unsent(Arc<ClientConnection>);

impl Unsent {
    pub(super) fn new(connection: &Arc<ClientConnection>) -> Self {
        connection.unsent.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(connection))
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        if self.0.unsent.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.0.emptied.store(true, Ordering::Relaxed);
        }
    }
}
