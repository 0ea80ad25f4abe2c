//! Quotas count exactly, stop a tenant at its limit and not before, and let it resume after deletes.
//! Each step takes a fresh tenant through that cycle, and some tenants stay full for the backups.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use kvstore_core::error::{Error, Reason};
use kvstore_net::proto::v1::{
    GetUsageRequest, ListTenantsRequest, PutRequest, SetQuotaRequest, TxnRequest,
};
use tokio::time::{Instant, sleep};

use super::super::Check;
use super::super::client::{Client, TIMEOUT};
use super::super::world::{Entries, Moment, Snapshot};
use super::requests::{batch, delete, keys, put, txn};
use super::{Profile, Step, Workload};

const PREFIX: &str = "quota/";
const KEYS_MAX: usize = 6;

/// The keys and bytes of each tenant.
type Usages = BTreeMap<String, (u64, u64)>;

#[derive(Default)]
pub(super) struct Quotas {
    /// When all shards were known to have the quota.
    ready: Cell<Option<Moment>>,
    full: RefCell<Vec<String>>,
}

fn usages(entries: &Entries) -> Usages {
    let mut usages = Usages::new();
    for (key, entry) in entries.iter().filter(|(key, _)| key.starts_with(PREFIX)) {
        let tenant = key.split_inclusive('/').take(2).collect();
        let (keys, bytes) = usages.entry(tenant).or_default();
        *keys += 1;
        *bytes += (key.len() + entry.value.len()) as u64;
    }
    usages
}

/// Waits until ListTenants agrees with the keys. Unfinished transactions delay that.
async fn compare(client: &Client<'_>) -> Check {
    let agrees = async || {
        let expected = usages(&client.snapshot(PREFIX).await?.entries);
        let mut request = ListTenantsRequest::default();
        PREFIX.clone_into(&mut request.prefix);
        request.limit = Some(client.world.random(2..6));

        let mut listed = Usages::new();
        loop {
            let page = client.send(request.clone()).await?;
            for tenant in page.tenants {
                listed.insert(tenant.prefix, (tenant.keys, tenant.bytes - tenant.index_bytes));
            }
            if page.next_page_token.is_empty() {
                let difference =
                    || Error::new(Reason::NotServing, format!("{listed:?}, {expected:?}"));
                return (listed == expected).then_some(()).ok_or_else(difference);
            }
            request.page_token = page.next_page_token;
        }
    };
    client.until_ok("the usage of tenants", agrees).await
}

/// Checks that GetUsage agrees with the keys, which are too few for an estimate.
async fn compare_folders(client: &Client<'_>) -> Check {
    let snapshot = client.until_ok(PREFIX, async || client.snapshot(PREFIX).await).await?;
    let expected = usages(&snapshot.entries);
    let mut request = GetUsageRequest::default();
    PREFIX.clone_into(&mut request.prefix);

    let folders = client.send_until_ok(request).await?.folders;
    let listed: Usages = folders.into_iter().map(|it| (it.prefix, (it.keys, it.bytes))).collect();
    if listed != expected {
        return Err(format!("GetUsage returned {listed:?} instead of {expected:?}"));
    }
    Ok(())
}

/// Adds keys to a full tenant until one is rejected. Returns the accepted keys.
async fn until_stopped(client: &Client<'_>, tenant: &str) -> Check<Vec<String>> {
    let deadline = Instant::now() + TIMEOUT;
    let mut accepted = Vec::new();
    while Instant::now() < deadline {
        let key = format!("{tenant}more-{}", client.world.unique());
        let request = PutRequest { request_id: Some(client.world.request_id()), ..put(&key, 1) };
        if client.send_until_ok_or(request, &[Reason::Quota]).await?.is_none() {
            return Ok(accepted);
        }

        accepted.push(key);
        client.world.sleep_ms(200..900).await;
    }
    Err(format!("the full tenant {tenant} is not stopped"))
}

/// Checks that a settled cluster rejects the first write of each of the full `tenants`.
async fn check_stopped(client: &Client<'_>, tenants: Vec<String>) -> Check {
    sleep(Duration::from_secs(5)).await;
    for tenant in tenants {
        if !until_stopped(client, &tenant).await?.is_empty() {
            return Err(format!("the full tenant {tenant} is not stopped in every shard"));
        }
    }
    Ok(())
}

impl Quotas {
    async fn set(&self, client: &Client<'_>) -> Check {
        let request = SetQuotaRequest {
            pattern: format!("{PREFIX}*/"),
            max_keys: Some(KEYS_MAX as u64),
            ..Default::default()
        };

        let is_ready = async || {
            let quota = client.send(request.clone()).await?.quota.filter(|quota| quota.ready);
            quota.ok_or_else(|| Error::new(Reason::NotServing, "it is not ready"))
        };
        client.until_ok("the quota", is_ready).await?;
        self.ready.set(Some(client.world.now()));
        Ok(())
    }

    async fn cycle(&self, client: &Client<'_>) -> Check {
        let world = client.world;
        let tenant = format!("{PREFIX}{}/", world.unique());
        let mut keys = keys(&tenant, KEYS_MAX);
        for part in keys.chunks(KEYS_MAX - 1) {
            let request = batch(part, 1, Some(world.request_id()));
            if client.send_until_ok_or(request, &[Reason::Quota]).await?.is_none() {
                return Err(format!("{tenant} was stopped below its quota"));
            }
            world.sleep_ms(0..800).await;
        }

        // The first tenant's keys precede the quota, so the shards must count them.
        let is_first = self.ready.get().is_none();
        if is_first {
            self.set(client).await?;
        }
        keys.extend(until_stopped(client, &tenant).await?);
        world.count("quota: stopped");
        if is_first || world.one_in(3) {
            self.full.borrow_mut().push(tenant);
            return Ok(());
        }

        let deletes = txn(keys[2..].iter().map(|key| delete(key)));
        client
            .send_until_ok(TxnRequest { request_id: Some(world.request_id()), ..deletes })
            .await?;
        client.send_until_ok(batch(&keys[2..3], 2, Some(world.request_id()))).await?;
        world.count("quota: resumed");
        Ok(())
    }
}

impl Workload for Quotas {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 1_500, required: &["quota: stopped"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(self.cycle(client))
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            if self.ready.get().is_none() {
                return Ok(());
            }

            compare(client).await?;
            compare_folders(client).await?;
            check_stopped(client, self.full.take()).await
        })
    }

    fn check_restored<'a>(&'a self, client: &'a Client<'_>, backup: &'a Snapshot) -> Step<'a> {
        Box::pin(async move {
            if self.ready.get().is_none_or(|ready| ready >= backup.started) {
                return Ok(());
            }
            compare(client).await?;

            let mut full = usages(&backup.entries);
            full.retain(|_, (keys, _)| *keys >= KEYS_MAX as u64);
            client.world.count("quota: restored");
            check_stopped(client, full.into_keys().collect()).await
        })
    }
}
