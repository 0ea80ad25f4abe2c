//! The two guarantees of a lease: no attached key is removed while renewals succeed in time, and
//! all attached keys are removed after the lease has expired or was revoked.
//!
//! Each step takes a short lease through its whole life. One long lease lasts for the rest of the
//! run, so that the split and the backups always have a lease to carry.

use std::cell::RefCell;
use std::collections::BTreeMap;

use kvstore_core::access::{Permission, allow};
use kvstore_core::command::TtlSeconds;
use kvstore_core::error::Reason;
use kvstore_core::types::LeaseId;
use kvstore_db::router::LeaseLimit;
use kvstore_net::proto::v1::{
    GetLeaseRequest, GrantLeaseRequest, ListLeasesRequest, PutOperation, PutRequest,
    RenewLeasesRequest, RevokeLeaseRequest, TxnRequest,
};

use super::super::Check;
use super::super::client::Client;
use super::super::world::{Entries, Moment, Snapshot, World};
use super::expiry::TOLERANCE_MS;
use super::requests::{keys, merge, put, store, store_with, touch, txn};
use super::{Profile, Step, Workload};

/// The TTL of the long lease, in seconds.
const LONG_TTL: u32 = 3_600;

/// What the clients know about one lease.
#[derive(Debug, Clone)]
struct LeaseHistory {
    id: u64,
    grant: GrantLeaseRequest,
    keys: Vec<String>,
    /// When the last write that attaches `keys` was acknowledged.
    attached: Option<Moment>,
    /// The lease must not end before this time. 0 once a revocation was sent.
    valid_until_ms: u64,
    /// When a client first saw evidence that the lease has ended.
    ended: Option<Moment>,
}

impl LeaseHistory {
    fn observe_end(&mut self, world: &World, evidence: &str) -> Check {
        let now = world.now();
        if now.ms + TOLERANCE_MS < self.valid_until_ms {
            return Err(format!("a lease ended early, because {evidence}: {self:?}"));
        }
        self.ended.get_or_insert(now);
        Ok(())
    }

    fn observe_renewal(&mut self, sent: Moment) -> Check {
        if self.ended.is_some_and(|ended| ended < sent) {
            return Err(format!("a lease ended early, because it can still be renewed: {self:?}"));
        }
        self.valid_until_ms = sent.ms + u64::from(self.grant.ttl) * 1_000;
        Ok(())
    }

    /// Checks a read of the lease's keys that began at `started` and has just ended.
    fn observe_keys(&mut self, world: &World, started: Moment, found: &Entries) -> Check {
        if self.attached.is_none_or(|attached| started < attached) {
            return Ok(());
        }
        let mut entries = self.keys.iter().filter_map(|key| found.get_key_value(key));
        if let Some(entry) = entries.find(|(_, entry)| entry.lease != Some(self.id)) {
            return Err(format!("{entry:?} has lost its lease: {self:?}"));
        }
        match self.keys.iter().find(|key| !found.contains_key(*key)).cloned() {
            Some(key) => self.observe_end(world, &format!("{key} is missing")),
            None => Ok(()),
        }
    }
}

#[derive(Default)]
pub(super) struct Leases {
    histories: RefCell<BTreeMap<u64, LeaseHistory>>,
}

impl Leases {
    fn update<T>(&self, id: u64, update: impl FnOnce(&mut LeaseHistory) -> T) -> T {
        update(self.histories.borrow_mut().get_mut(&id).expect("the lease was granted"))
    }

    fn history(&self, id: u64) -> LeaseHistory {
        self.histories.borrow()[&id].clone()
    }

    fn long_lease(&self) -> Option<LeaseHistory> {
        self.histories.borrow().values().find(|lease| lease.grant.ttl == LONG_TTL).cloned()
    }

    /// Grants a lease, and attaches one key with a Put and the other keys with a Txn.
    async fn create(&self, client: &Client<'_>, ttl: u32) -> Check<u64> {
        let (world, sent) = (client.world, client.world.now());
        let grant = GrantLeaseRequest { ttl, request_id: Some(world.request_id()) };
        let id = client.send_until_ok(grant.clone()).await?.id;
        // With a slash, the keys form one key group.
        let keys = keys(&format!("lease/{}{}", world.unique(), world.pick(&['/', '-'])), 4);
        let valid_until_ms = sent.ms + u64::from(ttl) * 1_000;
        let history = LeaseHistory {
            id,
            grant,
            keys: keys.clone(),
            attached: None,
            valid_until_ms,
            ended: None,
        };
        self.histories.borrow_mut().insert(id, history);

        let lease = Some(id);
        let single = PutRequest { lease, request_id: Some(world.request_id()), ..put(&keys[0], 1) };
        let options = PutOperation { lease, ..PutOperation::default() };
        let puts = txn(keys[1..].iter().map(|key| store_with(key, 1, &options)));
        let puts = TxnRequest { request_id: Some(world.request_id()), ..puts };
        if client.send_until_ok_or(single, &[Reason::LeaseNotFound]).await?.is_some()
            && client.send_until_ok_or(puts, &[Reason::LeaseNotFound]).await?.is_some()
        {
            world.count("lease: attached");
            self.update(id, |lease| lease.attached = Some(world.now()));
        } else {
            self.update(id, |lease| lease.observe_end(world, "a put was rejected"))?;
        }
        Ok(id)
    }

    /// Patches one key, which stays attached, and detaches another, which must outlive the lease.
    async fn modify(&self, client: &Client<'_>, id: u64) -> Check {
        let world = client.world;
        let key = self.update(id, |lease| lease.keys.pop()).expect("a lease has several keys");
        let detach = if world.one_in(2) { touch(&key, None) } else { store(&key, "1".to_owned()) };
        let request = txn([merge(&self.history(id).keys[0], "2".to_owned()), detach]);
        let request = TxnRequest { request_id: Some(world.request_id()), ..request };
        if client.send_until_ok_or(request, &[Reason::KeyNotFound]).await?.is_none() {
            return self.update(id, |lease| lease.observe_end(world, "a Txn misses a key"));
        }
        world.count("lease: detached");
        world.expect_final(&key, Some("1".to_owned()));
        Ok(())
    }

    async fn renew(&self, client: &Client<'_>, id: u64) -> Check {
        let (world, sent) = (client.world, client.world.now());
        let Ok(response) = client.send(RenewLeasesRequest { ids: vec![id] }).await else {
            return Ok(());
        };
        if response.ended.is_empty() {
            world.count("lease: renewed");
            self.update(id, |lease| lease.observe_renewal(sent))
        } else {
            self.update(id, |lease| lease.observe_end(world, "a renewal was rejected"))
        }
    }

    /// Reads and checks the lease's keys.
    async fn read(&self, client: &Client<'_>, id: u64) -> Check<Entries> {
        let (world, started) = (client.world, client.world.now());
        let found = client.read_keys(&self.history(id).keys).await?;
        self.update(id, |lease| lease.observe_keys(world, started, &found))?;
        Ok(found)
    }

    async fn run_short_lease(&self, client: &Client<'_>) -> Check {
        let world = client.world;
        let id = self.create(client, world.random(1..=2)).await?;
        if self.history(id).attached.is_none() {
            return Ok(());
        }
        if world.one_in(3) {
            self.modify(client, id).await?;
        }
        for _ in 0..world.pick(&[0, 2, 8]) {
            world.think(400).await;
            self.read(client, id).await?;
            self.renew(client, id).await?;
        }
        if world.one_in(2) {
            self.update(id, |lease| lease.valid_until_ms = 0);
            revoke(client, &self.history(id)).await?;
            self.update(id, |lease| lease.observe_end(world, "it was revoked"))?;
        } else {
            let what = format!("keys outlive the expired lease {id}");
            client.until_empty(&what, async || self.read(client, id).await).await?;
            world.count("lease: expired");
        }
        let lease = self.history(id);
        for key in &lease.keys {
            world.expect_final(key, None);
        }
        // A late retry of the grant must not revive the lease.
        retry_grant(client, &lease).await?;
        self.renew(client, id).await
    }
}

async fn retry_grant(client: &Client<'_>, lease: &LeaseHistory) -> Check {
    let id = client.send_until_ok(lease.grant.clone()).await?.id;
    if id == lease.id {
        Ok(())
    } else {
        Err(format!("a grant and its retry {id} differ: {lease:?}"))
    }
}

/// Revokes a lease, and checks that its keys are deleted when the call returns.
async fn revoke(client: &Client<'_>, lease: &LeaseHistory) -> Check {
    let response = client.send_until_ok(RevokeLeaseRequest { id: lease.id }).await?;
    let found = client.read_keys(&lease.keys).await?;
    if !found.is_empty() {
        return Err(format!("keys outlive {response:?}: {found:?} of {lease:?}"));
    }
    client.world.count("lease: revoked");
    Ok(())
}

/// Grants a lease to a new owner and revokes it in bulk, which must not end any other lease. Calls
/// the router, because the simulated clients are not authenticated.
async fn revoke_by_owner(client: &Client<'_>) -> Check {
    let owner = format!("owner-{}", client.world.unique());
    let ttl = TtlSeconds::new(10).expect("positive");
    let revoked = client.call(async |at, call| {
        let router = at.api.router(allow(&call.caller, Permission::Admin)?);
        // The low limit makes the grant take a census if its home has another lease.
        let limit = LeaseLimit { leases: 1 };
        let id = match router.leases().grant_lease(ttl, &owner, limit, None, call.deadline).await {
            Err(error) if error.reason() == Reason::LimitExceeded => {
                router
                    .leases()
                    .grant_lease(ttl, &owner, LeaseLimit::DEFAULT, None, call.deadline)
                    .await?
            }
            granted => granted?,
        };
        router.leases().revoke_leases_of(&owner, LeaseId::MIN, false, call.deadline).await?;
        Ok(id.get())
    });
    let Ok(id) = Box::pin(revoked).await else { return Ok(()) };

    let get = GetLeaseRequest { id, keys: false };
    if let Some(lease) = client.send_until_ok_or(get, &[Reason::LeaseNotFound]).await? {
        return Err(format!("{lease:?} outlives a bulk revocation"));
    }
    client.world.count("lease: revoked by owner");
    Ok(())
}

/// Checks that the long lease is intact, and revokes it. `age_ms` is a lower bound on its age.
async fn end_long_lease(client: &Client<'_>, lease: &LeaseHistory, age_ms: u64) -> Check {
    retry_grant(client, lease).await?;
    let found = client.send_until_ok(GetLeaseRequest { id: lease.id, keys: true }).await?;
    let least_ms = lease.valid_until_ms - client.world.now().ms - 1_000;
    // The upper bound is loose, because a shard's clock may stand still during an outage.
    let most_ms = u64::from(LONG_TTL) * 1_000 + 10_000 - age_ms / 2;
    if found.granted_ttl != LONG_TTL
        || !(least_ms..=most_ms).contains(&(u64::from(found.ttl) * 1_000))
    {
        return Err(format!("after {age_ms} ms, {found:?} has the wrong time for {lease:?}"));
    }
    let (mut request, mut listed) =
        (ListLeasesRequest { limit: Some(2), ..Default::default() }, Vec::new());
    loop {
        let page = client.send_until_ok(request.clone()).await?;
        listed.extend(
            page.leases.into_iter().filter(|it| it.granted_ttl == LONG_TTL).map(|it| it.id),
        );
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    if listed != [lease.id] {
        return Err(format!("the long leases {listed:?} are listed instead of {lease:?}"));
    }
    revoke(client, lease).await?;
    if found.keys != lease.keys {
        return Err(format!("{found:?} has the wrong keys for {lease:?}"));
    }
    Ok(())
}

/// Waits until the keys of `snapshot` that have a short lease are removed.
async fn await_expiry(client: &Client<'_>, snapshot: &Snapshot, long: Option<u64>) -> Check {
    let leased = snapshot.entries.iter().filter(|(_, it)| it.lease.is_some() && it.lease != long);
    let expiring = leased.filter(|(key, _)| !key.starts_with(super::one_shard::PREFIX));
    let keys: Vec<_> = expiring.map(|(key, _)| key.clone()).collect();
    if keys.is_empty() {
        return Ok(());
    }
    client.until_empty("keys outlive their leases", async || client.read_keys(&keys).await).await
}

impl Workload for Leases {
    fn profile(&self) -> Profile {
        Profile { clients: 2, think_ms: 500, required: &["lease: attached"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            if client.number == 0 && self.long_lease().is_none() {
                self.create(client, LONG_TTL).await?;
            }
            self.run_short_lease(client).await?;
            if client.world.one_in(3) {
                revoke_by_owner(client).await?;
            }
            Ok(())
        })
    }

    fn check_snapshot(&self, world: &World, snapshot: &Snapshot) -> Check {
        let mut histories = self.histories.borrow_mut();
        histories
            .values_mut()
            .try_for_each(|it| it.observe_keys(world, snapshot.started, &snapshot.entries))
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            if let Some(lease @ LeaseHistory { attached: Some(attached), .. }) = self.long_lease() {
                end_long_lease(client, &lease, client.world.now().ms - attached.ms).await?;
            }
            await_expiry(client, &client.read_all().await?, None).await
        })
    }

    fn check_restored<'a>(&'a self, client: &'a Client<'_>, backup: &'a Snapshot) -> Step<'a> {
        Box::pin(async move {
            let long = self.long_lease();
            await_expiry(client, backup, long.as_ref().map(|lease| lease.id)).await?;
            if let Some(lease @ LeaseHistory { attached: Some(attached), .. }) = long
                && attached < backup.started
            {
                end_long_lease(client, &lease, backup.started.ms - attached.ms).await?;
                client.world.count("lease: restored");
            }
            Ok(())
        })
    }
}
