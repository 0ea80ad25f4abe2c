//! Copies a bank through a feed, whose consumers die and take over from each other. After every complete
//! batch the copy's balances must sum to zero, and a counter of the transfers must arrive without a gap.

use std::cell::{Cell, RefCell};

use kvstore_core::cluster::Capability;
use kvstore_core::error::Reason;
use kvstore_net::proto::v1::{
    AcknowledgeFeedRequest, CreateFeedRequest, DeleteFeedRequest, GrantLeaseRequest,
    ListFeedsRequest, ReadFeedRequest, ReadFeedResponse, RevokeLeaseRequest,
};
use tokio::time::Instant;

use super::super::Check;
use super::super::client::{Client, TIMEOUT};
use super::super::world::{Entries, Entry, Moment, Snapshot, World};
use super::bank::check_sum;
use super::requests::{add, keys, txn};
use super::{Profile, Step, Workload};

const FEED: &str = "bank";
const PREFIX: &str = "fed/";
const ACCOUNTS: &str = "fed/accounts/";
const COUNTER: &str = "fed/transfers";

#[derive(Default)]
pub(super) struct Feeds {
    think_ms: u64,
    /// When the first attempt to create the feed began.
    created: Cell<Option<Moment>>,
    copy: RefCell<Entries>,
    /// True if the copy was complete after the last batch.
    is_complete: Cell<bool>,
    /// The last batch of a consumer that has died without acknowledging it.
    orphan: RefCell<Option<AcknowledgeFeedRequest>>,
}

async fn transfer(client: &Client<'_>) -> Check {
    let (world, mut accounts) = (client.world, keys(ACCOUNTS, 6));
    let mut account = || accounts.remove(world.random(0..accounts.len()));
    let amount = world.random(1..100);

    let request = txn([add(&account(), -amount), add(&account(), amount), add(COUNTER, 1)]);
    let _ = client.send(request).await;
    Ok(())
}

impl Feeds {
    pub(super) fn new(think_ms: u64) -> Self {
        Self { think_ms, ..Self::default() }
    }

    /// Runs one consumer for a few batches. Returns true if it has found no further batch.
    async fn consume(&self, client: &Client<'_>) -> Check<bool> {
        let world = client.world;
        if self.created.get().is_none() {
            self.created.set(Some(world.now()));
            let (name, prefix) = (FEED.to_owned(), Some(PREFIX.to_owned()));
            let request = CreateFeedRequest { name, prefix, state: true, ..Default::default() };
            client.send_until_ok(request).await?;
        }

        let Ok(lease) = client.send(GrantLeaseRequest { ttl: 3, request_id: None }).await else {
            return Ok(false);
        };
        let read = ReadFeedRequest { name: FEED.to_owned(), lease: lease.id, wait: Some(1) };
        let mut is_idle = false;
        for _ in 0..6 {
            let Ok(batch) = client.send(read.clone()).await else { continue };
            is_idle = batch.token.is_empty() && !batch.busy;
            if batch.token.is_empty() {
                continue;
            }

            let token = batch.token.clone();
            let acknowledge =
                AcknowledgeFeedRequest { name: FEED.to_owned(), lease: lease.id, token };
            self.apply(world, batch)?;
            self.reject_orphan(client).await?;
            if world.one_in(8) {
                self.orphan.replace(Some(acknowledge));
                return Ok(false);
            }
            let _ = client.send(acknowledge).await;
        }

        let _ = client.send(RevokeLeaseRequest { id: lease.id }).await;
        Ok(is_idle)
    }

    /// Checks that a consumer cannot acknowledge after another has read the feed.
    async fn reject_orphan(&self, client: &Client<'_>) -> Check {
        let Some(late) = self.orphan.take() else { return Ok(()) };
        match client.send(late).await {
            Ok(_) => return Err("a replaced consumer has acknowledged a batch".to_owned()),
            Err(error) if error.reason() == Reason::ClaimLost => client.world.count("feed: fenced"),
            Err(_) => {}
        }
        Ok(())
    }

    /// Applies a batch idempotently, as a consumer must.
    fn apply(&self, world: &World, batch: ReadFeedResponse) -> Check {
        let mut copy = self.copy.borrow_mut();
        if batch.reset {
            // Some runs keep the change logs of a resharding's sources for only two seconds.
            let created = self.created.get();
            let has_split =
                world.split.get().is_some_and(|it| it.ended.is_none() || it.ended > created);
            if !copy.is_empty() && (world.expects_continuity.get() || !has_split) {
                return Err("the feed was reset".to_owned());
            }
            copy.clear();
        }

        for change in batch.changes {
            let (key, entry) = world.observe(change.item.expect("every change has an item"));
            let known = copy.get(&key);
            if known.is_some_and(|known| known.version >= entry.version) {
                continue;
            }

            let expected = known.map_or(0, Entry::number) + 1;
            if key == COUNTER && self.is_complete.get() && entry.number() != expected {
                return Err(format!("the feed has missed transfer {expected}: {entry:?}"));
            }
            copy.insert(key, entry);
        }

        self.is_complete.set(!batch.partial);
        if batch.partial {
            return Ok(());
        }
        world.count("feed: complete batch");
        let balances = copy.iter().filter(|(key, _)| key.starts_with(ACCOUNTS));
        check_sum(balances.map(|(_, entry)| entry.number()))
            .map_err(|torn| format!("in a feed, {torn}"))
    }
}

impl Workload for Feeds {
    fn profile(&self) -> Profile {
        Profile { clients: 3, think_ms: self.think_ms, required: &["feed: complete batch"] }
    }

    fn capability(&self) -> Option<Capability> {
        Some(Capability::Feeds)
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        match client.number {
            0 => Box::pin(async { self.consume(client).await.map(drop) }),
            _ => Box::pin(transfer(client)),
        }
    }

    /// Waits for the copy to equal the bank. Then deletes the feed, whose writes would disturb the final
    /// checks of other workloads.
    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            if self.created.get().is_none() {
                return Ok(());
            }

            let deadline = Instant::now() + TIMEOUT;
            loop {
                let is_idle = self.consume(client).await?;
                let bank =
                    client.until_ok("the bank", async || client.snapshot(PREFIX).await).await?;
                if is_idle && self.is_complete.get() && bank.entries == *self.copy.borrow() {
                    break;
                }
                if Instant::now() > deadline {
                    return Err(format!(
                        "the feed has missed changes: {:?}, not {bank:?}",
                        self.copy
                    ));
                }
            }

            client.send_until_ok(DeleteFeedRequest { name: FEED.to_owned() }).await?;
            let rest =
                async || client.until_ok("feeds", async || client.snapshot(".feeds/").await).await;
            client
                .until_empty("a deleted feed has left keys", async || Ok(rest().await?.entries))
                .await
        })
    }

    fn check_restored<'a>(&'a self, client: &'a Client<'_>, backup: &'a Snapshot) -> Step<'a> {
        Box::pin(async move {
            let saved = usize::from(backup.entries.contains_key(".feeds/catalog"));
            let feeds = client.send_until_ok(ListFeedsRequest {}).await?.feeds;
            if feeds.len() != saved || feeds.iter().any(|it| it.stopped.is_empty() || !it.state) {
                return Err(format!("a backup with {saved} feeds was restored with {feeds:?}"));
            }
            Ok(())
        })
    }
}
