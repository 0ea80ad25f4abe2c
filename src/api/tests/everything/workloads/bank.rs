//! Transfers between accounts with `add`. The balances sum to zero in every SNAPSHOT BatchGet,
//! snapshot and backup.

use futures::future::join_all;

use super::super::Check;
use super::super::client::Client;
use super::super::world::{Entry, Snapshot, World};
use super::requests::{add, keys, txn};
use super::{Profile, Step, Workload};
use crate::proto::v1::Consistency;

const PREFIX: &str = "bank/";

/// Clients below this number transfer, and the others audit.
const WRITERS: u32 = 2;

pub(super) struct Bank;

fn check_sum<'a>(accounts: impl Iterator<Item = &'a Entry>) -> Check {
    let balances: Vec<_> = accounts.map(Entry::number).collect();
    match balances.iter().sum::<i64>() {
        0 => Ok(()),
        sum => Err(format!("a transfer is torn: the balances {balances:?} sum to {sum}")),
    }
}

impl Workload for Bank {
    fn profile(&self) -> Profile {
        Profile { clients: 5, think_ms: 2_000, required: &["txn: add", "batch get: snapshot"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let (world, mut accounts) = (client.world, keys(PREFIX, 5));
            if client.number < WRITERS {
                // A transfer changes every account, so any torn read shows in the sum.
                let payer = accounts.remove(world.random(0..accounts.len()));
                let amount = world.random(1..100);
                let credits = accounts.iter().map(|account| add(account, amount));
                if client.send(txn(credits.chain([add(&payer, -4 * amount)]))).await.is_ok() {
                    world.count("txn: add");
                }
                return Ok(());
            }
            // Only reads that are in flight at the end of the split can be overtaken by it.
            let reads = 0..if world.is_splitting() { 3 } else { 1 };
            let reads = reads.map(|_| client.get_many(&accounts, Consistency::Snapshot));
            for found in join_all(reads).await.into_iter().flatten() {
                world.count("batch get: snapshot");
                check_sum(found.values()).map_err(|torn| format!("in a BatchGet, {torn}"))?;
            }
            Ok(())
        })
    }

    fn check_snapshot(&self, _: &World, snapshot: &Snapshot) -> Check {
        check_sum(snapshot.under(PREFIX))
    }
}
