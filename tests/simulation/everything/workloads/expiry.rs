//! Keys with a ttl do not expire early, expire eventually, and never reappear once any linearizable
//! read or snapshot has found them expired.
//!
//! A cross-shard transaction suspends the expiry of the keys that it locks. The writers therefore
//! run a transaction and a snapshot just as their keys expire. During the split, more keys are
//! written and polled, so that some of them expire while they are being copied.

use std::cell::RefCell;
use std::collections::BTreeMap;

use futures::future::try_join;
use kvstore_net::proto::v1::condition::Test;
use kvstore_net::proto::v1::{BatchPutRequest, Consistency, TxnRequest};
use tokio::time::Instant;

use super::super::Check;
use super::super::client::{Client, TIMEOUT};
use super::super::world::{Moment, Snapshot, World};
use super::requests::{batch, condition, keys, txn};
use super::{Profile, Step, Workload};

const TTL_SECONDS: u32 = 1;
const TTL_MS: u64 = 1_000;

/// How much earlier than its TTL a key may expire. A tolerance is needed because a shard's clock
/// runs up to 0.1 % fast, and its timestamps are rounded to milliseconds.
pub(super) const TOLERANCE_MS: u64 = 10;

/// How long the reader keeps polling a key after the key's expiry time.
const POLLED_FOR_MS: u64 = 2_000;

/// The observed lifetime of a key that is written only once.
#[derive(Debug)]
struct Lifetime {
    sent: Moment,
    acknowledged: Moment,
    /// The completion time of the first read that did not find the key.
    expired: Option<Moment>,
}

#[derive(Default)]
pub(super) struct Expiry {
    lifetimes: RefCell<BTreeMap<String, Lifetime>>,
}

impl Expiry {
    /// Checks a read of `key` that began at `started` and has just ended.
    fn observe(&self, world: &World, key: &str, started: Moment, exists: bool) -> Check {
        let (now, mut lifetimes) = (world.now(), self.lifetimes.borrow_mut());
        let life = lifetimes.get_mut(key).expect("only acknowledged keys are read");
        if exists {
            if life.expired.is_some_and(|at| at < started) {
                return Err(format!("the expired key {key} reappeared: {life:?}"));
            }
        } else if life.acknowledged < started && life.expired.is_none() {
            if now.ms + TOLERANCE_MS < life.sent.ms + TTL_MS {
                return Err(format!("{key} expired early: {life:?}"));
            }
            world.count("expiry");
            life.expired = Some(now);
        }
        Ok(())
    }

    fn keys_where(&self, holds: impl Fn(&Lifetime) -> bool) -> Vec<String> {
        let lifetimes = self.lifetimes.borrow();
        lifetimes.iter().filter(|(_, life)| holds(life)).map(|(key, _)| key.clone()).collect()
    }

    async fn read(&self, client: &Client<'_>, keys: &[String]) -> Check {
        let (world, started) = (client.world, client.world.now());
        if keys.is_empty() {
            return Ok(());
        }
        let Ok(found) = client.get_many(keys, Consistency::Linearizable).await else {
            return Ok(());
        };
        keys.iter().try_for_each(|key| self.observe(world, key, started, found.contains_key(key)))
    }

    /// Reads the keys that are alive or have expired recently.
    async fn poll(&self, client: &Client<'_>) -> Check {
        let now = client.world.now().ms;
        let is_recent = |at: Moment| now < at.ms + POLLED_FOR_MS;
        self.read(client, &self.keys_where(|life| life.expired.is_none_or(is_recent))).await
    }

    /// Writes new keys. Returns their prefix and the keys.
    async fn create(&self, client: &Client<'_>, count: usize) -> Check<(String, Vec<String>)> {
        let (world, sent) = (client.world, client.world.now());
        let prefix = format!("ttl/{}/", world.unique());
        let keys = keys(&prefix, count);
        let request = batch(&keys, 1, Some(world.request_id()));
        client.send_until_ok(BatchPutRequest { ttl: Some(TTL_SECONDS), ..request }).await?;
        for key in &keys {
            let life = Lifetime { sent, acknowledged: world.now(), expired: None };
            self.lifetimes.borrow_mut().insert(key.clone(), life);
        }
        Ok((prefix, keys))
    }

    /// Writes new keys, and locks and reads them as they expire.
    async fn race_expiry(&self, client: &Client<'_>) -> Check {
        let (world, sent) = (client.world, client.world.now());
        let (prefix, keys) = self.create(client, 3).await?;
        let left_ms = (sent.ms + TTL_MS).saturating_sub(world.now().ms);
        world.sleep_ms(left_ms.saturating_sub(8)..=left_ms).await;
        let lock = async {
            let conditions = keys.iter().map(|key| condition(key, Test::Exists(true))).collect();
            let (started, request) = (world.now(), TxnRequest { conditions, ..txn([]) });
            let Ok(response) = client.send(request).await else { return Ok(()) };
            (0..).zip(&keys).try_for_each(|(position, key)| {
                self.observe(world, key, started, !response.failed_conditions.contains(&position))
            })
        };
        let read = async {
            world.sleep_ms(0..8).await;
            if let Ok(Snapshot { started, entries, .. }) = client.snapshot(&prefix).await {
                for key in &keys {
                    self.observe(world, key, started, entries.contains_key(key))?;
                }
            }
            self.read(client, &keys).await
        };
        try_join(lock, read).await.map(drop)
    }
}

impl Workload for Expiry {
    fn profile(&self) -> Profile {
        Profile { clients: 5, think_ms: 500, required: &["expiry"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            while client.number < 2 && world.is_splitting() {
                match client.number {
                    0 => self.poll(client).await?,
                    _ => _ = self.create(client, 1).await?,
                }
                world.sleep_ms(5..40 * world.slowdown.get().pow(2)).await;
            }
            match client.number {
                0 | 1 => self.poll(client).await,
                _ => self.race_expiry(client).await,
            }
        })
    }

    fn check_snapshot(&self, world: &World, snapshot: &Snapshot) -> Check {
        for key in self.keys_where(|_| true) {
            let exists = snapshot.entries.contains_key(&key);
            // A backup omits keys whose TTL has elapsed, even if their shard has not removed them
            // yet.
            if exists || !snapshot.is_backup {
                self.observe(world, &key, snapshot.started, exists)?;
            }
        }
        Ok(())
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let deadline = Instant::now() + TIMEOUT;
            loop {
                let alive = self.keys_where(|life| life.expired.is_none());
                if alive.is_empty() {
                    return Ok(());
                }
                if Instant::now() > deadline {
                    return Err(format!("{alive:?} never expire"));
                }
                self.read(client, &alive).await?;
                client.world.sleep_ms(100..200).await;
            }
        })
    }
}
