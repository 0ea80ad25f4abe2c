//! The lease operations. Granting, renewing and revoking need write permission for at least one key.
//! The home shard checks that the caller owns the lease.

use kvstore_core::access::{Caller, Permission, allow, principal_name};
use kvstore_core::command::{LeaseRef, LeaseScope, LeaseUser, TtlSeconds, Txn};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::types::{Key, LeaseId};
use kvstore_db::router::LeaseLimit;
use kvstore_db::shard::leases::{KEYS_MAX, LISTED_BYTES, LiveLease};
use kvstore_net::proto::v1::{
    GetLeaseRequest, GetLeaseResponse, GrantLeaseRequest, GrantLeaseResponse, Lease,
    ListLeasesRequest, ListLeasesResponse, RenewLeasesRequest, RenewLeasesResponse,
    RevokeLeaseRequest, RevokeLeaseResponse,
};
use kvstore_storage::engine::KeyRange;

use super::validate;
use crate::{Api, call::Call};

/// Requires write permission for any key.
pub(crate) const WRITER: Permission<'static> = Permission::WriteAll(&[]);

impl Api {
    /// Creates a lease that belongs to the caller.
    pub async fn grant_lease(
        &self,
        request: GrantLeaseRequest,
        call: Call,
    ) -> Result<GrantLeaseResponse> {
        self.observed(Rpc::GrantLease, call.subject(""), async {
            let router = self.router(allow(&call.caller, WRITER)?);
            let ttl = TtlSeconds::new(request.ttl).ok_or_else(|| {
                Error::new(
                    Reason::InvalidTtl,
                    "ttl is 0 or missing; a lease needs at least 1 second",
                )
            })?;
            let request_id = call.request_id(request.request_id.as_deref())?;
            let owner = call.caller.principal().unwrap_or_default();
            let limit = LeaseLimit::DEFAULT;
            let id =
                router.leases().grant_lease(ttl, owner, limit, request_id, call.deadline).await?;
            Ok(GrantLeaseResponse { id: id.get() })
        })
        .await
    }

    /// Restarts the TTLs of leases.
    pub async fn renew_leases(
        &self,
        request: RenewLeasesRequest,
        call: Call,
    ) -> Result<RenewLeasesResponse> {
        self.observed(Rpc::RenewLeases, call.subject(""), async {
            let router = self.router(allow(&call.caller, WRITER)?);
            validate::batch_entries(request.ids.len(), self.0.limits.batch_entries)?;
            let ids: Vec<_> =
                request.ids.into_iter().map(validate::lease_id).collect::<Result<_>>()?;
            let user = self.lease_writer(&call.caller);
            let ended = router.leases().renew_leases(&ids, &user, call.deadline).await?;
            Ok(RenewLeasesResponse { ended: ended.into_iter().map(LeaseId::get).collect() })
        })
        .await
    }

    /// Ends a lease and deletes its keys.
    pub async fn revoke_lease(
        &self,
        request: RevokeLeaseRequest,
        call: Call,
    ) -> Result<RevokeLeaseResponse> {
        self.observed(Rpc::RevokeLease, call.subject(""), async {
            let router = self.router(allow(&call.caller, WRITER)?);
            let id = validate::lease_id(request.id)?;
            let user = self.lease_writer(&call.caller);
            let router = router.attributed(self.attribution(&call.caller)?);
            Ok(RevokeLeaseResponse {
                revoked: router.leases().revoke_lease(id, &user, call.deadline).await?,
            })
        })
        .await
    }

    /// Describes a lease, optionally with the attached keys that the caller may read.
    pub async fn get_lease(
        &self,
        request: GetLeaseRequest,
        call: Call,
    ) -> Result<GetLeaseResponse> {
        self.observed(Rpc::GetLease, call.subject(""), async {
            let router = self.router(allow(&call.caller, Permission::Known)?);
            let (id, user) = (validate::lease_id(request.id)?, lease_user(&call.caller));
            let Lease { granted_ttl, ttl, owner, .. } =
                describe(router.leases().get_lease(id, &user, call.deadline).await?);
            let (mut keys, mut more_keys) = (Vec::new(), false);
            if request.keys {
                call.memory
                    .reserve_response(self.read_bytes(KEYS_MAX, true), call.deadline)
                    .await?;
                let mut report = router.leases().lease_keys(id, call.deadline).await?;
                report.keys.retain(|key| allow(&call.caller, Permission::Read(key)).is_ok());
                keys.extend(report.keys.into_iter().map(Key::into_string));
                more_keys = report.more_keys;
            }
            Ok(call.memory.settle(GetLeaseResponse { granted_ttl, ttl, owner, keys, more_keys }))
        })
        .await
    }

    /// Reads one page of the caller's leases. A page token is the id of the page's first lease.
    pub async fn list_leases(
        &self,
        request: ListLeasesRequest,
        call: Call,
    ) -> Result<ListLeasesResponse> {
        self.observed(Rpc::ListLeases, call.subject(""), async {
            let router = self.router(allow(&call.caller, Permission::Known)?);
            let limit = validate::page_limits(request.limit, &self.0.limits)?.items;
            let from = validate::lease_page_token(&request.page_token)?;
            call.memory.reserve_response(limit * LISTED_BYTES, call.deadline).await?;
            let user = lease_user(&call.caller);
            let leases = router.leases().list_leases(from, &user, limit + 1, call.deadline).await?;
            let next_page_token = leases.get(limit).map_or_default(|it| it.id.to_string());
            let leases = leases.into_iter().take(limit).map(describe).collect();
            Ok(call.memory.settle(ListLeasesResponse { leases, next_page_token }))
        })
        .await
    }

    /// Like [`lease_user`], for a command that renews or revokes a lease, or attaches a key. In etcd
    /// mode, the result also has the caller's write permissions, unless those cover all keys.
    pub(crate) fn lease_writer(&self, caller: &Caller) -> LeaseUser {
        match caller.principal().zip(caller.rights()) {
            Some((principal, rights))
                if self.is_etcd_mode() && !rights.write.covers(KeyRange::ALL) =>
            {
                LeaseScope::user(principal, rights.write.prefixes())
            }
            _ => lease_user(caller),
        }
    }

    /// Adds the caller's write permissions to the leased puts of `txn`. Each put has its own copy,
    /// which counts toward the size of the transaction.
    pub(super) fn scope_leases(&self, txn: &mut Txn, caller: &Caller) -> Result<()> {
        if !self.is_etcd_mode() {
            return Ok(());
        }

        let user = self.lease_writer(caller);
        let added = user.size_bytes() - lease_user(caller).size_bytes();
        if added > 0 {
            validate::batch_size(
                0,
                txn.size_bytes() + txn.leases().count() * added,
                self.limits(),
            )?;
            for (_, lease) in txn.leases_mut() {
                lease.user.clone_from(&user);
            }
        }
        Ok(())
    }
}

/// Returns the reference that a put of `caller` carries.
pub(super) fn lease_ref(id: LeaseId, caller: &Caller) -> LeaseRef {
    LeaseRef::new(id, lease_user(caller))
}

/// Returns the user whose leases `caller` may use.
pub(crate) fn lease_user(caller: &Caller) -> LeaseUser {
    match caller.principal().zip(caller.rights()) {
        Some((name, rights)) if !rights.admin => LeaseUser::Named(name.to_owned()),
        _ => LeaseUser::Any,
    }
}

fn describe(lease: LiveLease) -> Lease {
    let LiveLease { id, ttl, left, owner } = lease;
    let owner = principal_name(&owner).to_owned();
    let left = u32::try_from(left.as_millis().div_ceil(1_000)).unwrap_or(u32::MAX);
    // The deadline includes a small allowance for clock error, which must not exceed the TTL here.
    Lease { id: id.get(), granted_ttl: ttl.get(), ttl: left.min(ttl.get()), owner }
}
