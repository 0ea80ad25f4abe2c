//! List-append transactions, which must be strictly serializable (`linz::lists`).
//!
//! A client reads three lists. Then it appends to two of them, on the condition that none of the
//! three has changed.

use std::cell::Cell;

use kvstore_core::error::Result;
use kvstore_net::proto::v1::condition::Test;
use kvstore_net::proto::v1::{Consistency, TxnRequest};
use linz::lists::{Lists, Read};

use super::super::client::{Client, is_unknown};
use super::super::world::Entries;
use super::requests::{condition, store, txn};
use super::{Profile, Step, Workload};

/// Number of lists in use at a time.
const LISTS: u64 = 5;

/// A new list replaces the oldest after this many transactions, so that lists stay short.
const REPLACED_AFTER: u64 = 10;

#[derive(Default)]
pub(super) struct ListAppend {
    history: Lists,
    elements: Cell<u64>,
}

fn key(list: u64) -> String {
    format!("list/{list}")
}

impl ListAppend {
    async fn read(&self, client: &Client<'_>, keys: &[String]) -> Result<(Vec<Read>, Entries)> {
        let begun = self.history.begin(Vec::new());
        let entries = client.get_many(keys, Consistency::Snapshot).await?;
        let list = |key: &String| {
            let text = entries.get(key).map_or("[]", |entry| entry.value.as_str());
            (key.clone(), serde_json::from_str(text).expect("a list"))
        };
        let reads: Vec<Read> = keys.iter().map(list).collect();
        self.history.done(begun, reads.clone());
        Ok((reads, entries))
    }
}

impl Workload for ListAppend {
    fn profile(&self) -> Profile {
        Profile { clients: 2, think_ms: 1_500, required: &["txn: conditional"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let (world, element) = (client.world, self.elements.replace(self.elements.get() + 1));
            let (oldest, offset) = (element / REPLACED_AFTER, world.random(0..LISTS));
            let keys: Vec<_> = (0..3).map(|it| key(oldest + (offset + it) % LISTS)).collect();
            let Ok((reads, entries)) = self.read(client, &keys).await else { return Ok(()) };
            let unchanged = |key: &String| {
                condition(key, Test::Version(entries.get(key).map_or(0, |entry| entry.version)))
            };
            let append =
                |(key, list): &Read| store(key, format!("{:?}", [&list[..], &[element]].concat()));
            let request = TxnRequest {
                conditions: keys.iter().map(unchanged).collect(),
                request_id: Some(world.request_id()),
                ..txn(reads[..2].iter().map(append))
            };
            let appends = keys[..2].iter().map(|key| (key.clone(), element));
            let begun = self.history.begin(appends.collect());
            match client.send_with_retries(request, world.random(1..4)).await {
                Ok(response) if response.succeeded => {
                    world.count("txn: conditional");
                    self.history.done(begun, reads);
                }
                Err(error) if is_unknown(&error) => {}
                _ => self.history.failed(begun),
            }
            Ok(())
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let keys: Vec<_> = (0..self.elements.get() / REPLACED_AFTER + LISTS).map(key).collect();
            client.until_ok("reading all lists", async || self.read(client, &keys).await).await?;
            self.history.check().map_err(|anomaly| format!("not serializable: {anomaly:?}"))
        })
    }
}
