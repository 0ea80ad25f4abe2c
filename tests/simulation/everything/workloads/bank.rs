//! Transfers money between accounts with the `add` operation. The balances must sum to zero
//! whenever they are read: within a transfer, and in every BatchGet, page, total, snapshot and backup.
//! `ledger.rs` checks scans and watches.

use futures::future::try_join_all;
use kvstore_core::cluster::Capability;
use kvstore_core::error::Result;
use kvstore_net::proto::v1::{
    AggregateRequest, BatchGetRequest, Consistency, RangeRequest, item, operation_result,
};

use super::super::Check;
use super::super::client::{Client, Request};
use super::super::world::{Entry, Snapshot, World};
use super::requests::{add, get, keys, txn};
use super::{Profile, Step, Workload};

const PREFIX: &str = "bank/";
const ACCOUNTS: usize = 5;

/// Number of clients that transfer money. The remaining clients check the total balance.
const WRITERS: u32 = 2;

pub(super) struct Bank;

pub(super) fn check_sum(balances: impl Iterator<Item = i64>) -> Check {
    let balances: Vec<_> = balances.collect();
    match balances.iter().sum::<i64>() {
        0 => Ok(()),
        sum => Err(format!("a transfer is torn: the balances {balances:?} sum to {sum}")),
    }
}

/// Moves money between all accounts, so that any torn read shows in the sum.
async fn transfer(client: &Client<'_>) -> Check {
    let (world, mut accounts) = (client.world, keys(PREFIX, ACCOUNTS));
    let (payer, amount) = (accounts.remove(world.random(0..ACCOUNTS)), world.random(1..100));
    let credits = accounts.iter().map(|account| add(account, amount));
    let total: i64 = accounts.iter().map(|_| amount).sum();
    let gets = accounts.iter().chain([&payer]).map(|account| get(account));
    let Ok(response) = client.send(txn(credits.chain([add(&payer, -total)]).chain(gets))).await
    else {
        return Ok(());
    };
    world.count("txn: add");
    let balances = response.results.into_iter().filter_map(|result| match result.kind? {
        operation_result::Kind::Get(found) => match found.item?.content? {
            item::Content::Value(text) => text.parse().ok(),
            item::Content::Raw(_) => None,
        },
        _ => None,
    });
    check_sum(balances).map_err(|torn| format!("in the gets of a Txn, {torn}"))
}

async fn audit(client: &Client<'_>) -> Check {
    if let Some(split) = client.world.split.get().filter(|split| split.ended.is_none()) {
        // Prefer nodes that still route to the sources, because only those nodes can
        // switch to the targets in the middle of a read.
        client.prefer(&client.deployment.unaware_of_switch(split.sources));
    }
    let Ok(found) = client.get_many(&keys(PREFIX, ACCOUNTS), Consistency::Snapshot).await else {
        return Ok(());
    };
    client.world.count("batch get: snapshot");
    check_sum(found.values().map(Entry::number)).map_err(|torn| format!("in a BatchGet, {torn}"))
}

/// Sends `request` to a random node. Returns `None` if that node cannot read atomically yet.
async fn read_atomically<R: Request>(
    client: &Client<'_>,
    request: R,
) -> Result<Option<R::Response>> {
    client
        .call(async |at, call| {
            let is_atomic = at.router.has_capability(Capability::AtomicReads);
            Ok(is_atomic.then_some(request.send(&at.api, call).await?))
        })
        .await
}

/// Checks the sum in a batch read, a page or a total with the default consistency.
async fn audit_by_default(client: &Client<'_>) -> Check {
    let world = client.world;
    let prefix = PREFIX.to_owned();
    let number = |item| world.observe(item).1.number();

    let (name, balances): (_, Vec<i64>) = match world.random(0..3) {
        0 => {
            let request = BatchGetRequest { keys: keys(PREFIX, ACCOUNTS), ..Default::default() };
            let Ok(Some(found)) = read_atomically(client, request).await else { return Ok(()) };
            ("BatchGet", found.items.into_iter().map(number).collect())
        }
        1 => {
            let request = RangeRequest { prefix: Some(prefix), ..Default::default() };
            let Ok(Some(page)) = read_atomically(client, request).await else { return Ok(()) };
            assert_eq!(page.next_page_token, "", "the accounts fit into a page");
            ("Range", page.items.into_iter().map(number).collect())
        }
        _ => {
            let request =
                AggregateRequest { prefix, fields: vec![String::new()], ..Default::default() };
            let Ok(Some(page)) = read_atomically(client, request).await else { return Ok(()) };
            let sums = page.groups.iter().map(|group| group.fields[0].sum());
            ("Aggregate", sums.map(|sum| sum.parse().expect("an integer")).collect())
        }
    };

    world.count("bank: default read");
    check_sum(balances.into_iter()).map_err(|torn| format!("in a default {name}, {torn}"))
}

impl Workload for Bank {
    fn profile(&self) -> Profile {
        Profile { clients: 5, think_ms: 2_000, required: &["txn: add", "batch get: snapshot"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let (world, deployment) = (client.world, client.deployment);
            if client.number >= WRITERS {
                let audits = 0..if world.is_splitting() { 3 } else { 1 };
                try_join_all(audits.map(|_| audit(client))).await?;
                return audit_by_default(client).await;
            }
            transfer(client).await?;
            // Keep transferring while nodes learn that the split has ended. Without new writes, a
            // stale read from the source shard would look correct.
            let has_ended = || {
                let sources = world.split.get().map(|split| split.sources);
                deployment.cluster.state().is_some_and(|it| Some(it.current_groups()) != sources)
            };
            while client.number == 0 && world.is_splitting() && has_ended() {
                world.sleep_ms(1..3).await;
                transfer(client).await?;
            }
            Ok(())
        })
    }

    fn check_snapshot(&self, _: &World, snapshot: &Snapshot) -> Check {
        check_sum(snapshot.under(PREFIX).map(Entry::number))
    }
}
