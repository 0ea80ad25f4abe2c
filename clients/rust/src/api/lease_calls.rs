//! The plain lease calls, for applications that schedule their own renewals.

use std::time::Duration;

use super::request::{Call, awaitable, options, seconds};
use super::{Client, Result, ResultStream};
use crate::proto::v1 as pb;

impl Client {
    /// Creates a lease and returns its id. Unlike [`Self::lease`], this does not renew the lease.
    pub fn grant_lease(&self, ttl: Duration) -> GrantLease {
        let mut call = self.call();
        let ttl = call.check(seconds(ttl)).unwrap_or_default();
        GrantLease { call, message: pb::GrantLeaseRequest { ttl, request_id: None } }
    }

    /// Restarts the TTLs of leases, and returns the ids of the leases that have already ended.
    pub async fn renew_leases(&self, ids: impl IntoIterator<Item = u64>) -> Result<Vec<u64>> {
        let request = pb::RenewLeasesRequest { ids: ids.into_iter().collect() };
        Ok(self.raw.renew_leases(request).await?.ended)
    }

    /// Ends a lease and deletes its keys. Returns false if the lease had already ended, possibly
    /// because of an earlier attempt of this call.
    pub async fn revoke_lease(&self, id: u64) -> Result<bool> {
        Ok(self.raw.revoke_lease(pb::RevokeLeaseRequest { id }).await?.revoked)
    }

    /// Describes a lease. Returns `None` if the lease has ended.
    pub fn get_lease(&self, id: u64) -> GetLease {
        GetLease { call: self.call(), message: pb::GetLeaseRequest { id, keys: false } }
    }

    /// Lists the user's leases. Administrators see all leases.
    pub fn list_leases(&self) -> ListLeases {
        ListLeases { call: self.call(), message: pb::ListLeasesRequest::default() }
    }
}

/// The description of a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseInfo {
    /// The lease's id.
    pub id: u64,
    /// The time that the grant and each renewal allow.
    pub granted_ttl: Duration,
    /// The time left.
    pub ttl: Duration,
    /// The user who created the lease.
    pub owner: String,
    /// The attached keys, if requested with [`GetLease::keys`].
    pub keys: Vec<String>,
    /// True if the server truncated `keys`.
    pub more_keys: bool,
}

impl LeaseInfo {
    fn new(lease: pb::Lease) -> Self {
        Self {
            id: lease.id,
            granted_ttl: Duration::from_secs(lease.granted_ttl.into()),
            ttl: Duration::from_secs(lease.ttl.into()),
            owner: lease.owner,
            keys: Vec::new(),
            more_keys: false,
        }
    }
}

/// The builder of [`Client::grant_lease`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct GrantLease {
    call: Call,
    message: pb::GrantLeaseRequest,
}

awaitable!(GrantLease => u64);

impl GrantLease {
    options!(request_id, timeout);

    async fn send(self) -> Result<u64> {
        Ok(self.call.client()?.grant_lease(self.message).await?.id)
    }
}

/// The builder of [`Client::get_lease`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct GetLease {
    call: Call,
    message: pb::GetLeaseRequest,
}

awaitable!(GetLease => Option<LeaseInfo>);

impl GetLease {
    options!(timeout);

    /// Also returns the attached keys.
    pub fn keys(mut self) -> Self {
        self.message.keys = true;
        self
    }

    async fn send(self) -> Result<Option<LeaseInfo>> {
        match self.call.client()?.get_lease(self.message).await {
            Ok(pb::GetLeaseResponse { granted_ttl, ttl, owner, keys, more_keys }) => {
                let lease = pb::Lease { id: self.message.id, granted_ttl, ttl, owner };
                Ok(Some(LeaseInfo { keys, more_keys, ..LeaseInfo::new(lease) }))
            }
            Err(failure) if failure.reason == "LEASE_NOT_FOUND" => Ok(None),
            Err(failure) => Err(failure.into()),
        }
    }
}

/// The builder of [`Client::list_leases`].
#[derive(Debug, Clone)]
#[must_use = "call `stream` to read the results"]
pub struct ListLeases {
    call: Call,
    message: pb::ListLeasesRequest,
}

impl ListLeases {
    options!(page_size, timeout);

    /// Returns the leases, fetching pages on demand.
    pub fn stream(self) -> ResultStream<LeaseInfo> {
        ResultStream::paged(self, |mut list| async move {
            let page = list.call.clone().client()?.list_leases(list.message.clone()).await?;
            let has_more = !page.next_page_token.is_empty();
            list.message.page_token = page.next_page_token;
            Ok((page.leases.into_iter().map(LeaseInfo::new).collect(), has_more.then_some(list)))
        })
    }
}
