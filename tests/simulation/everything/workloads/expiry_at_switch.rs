//! A key that has expired in a source does not reappear in a target.
//!
//! Unlike `expiry`, this workload reads single keys. It can therefore see a key expire in one source
//! after another source has closed.

use kvstore_net::proto::v1::PutRequest;

use super::super::client::Client;
use super::expiry::TOLERANCE_MS;
use super::requests::put;
use super::{Profile, Step, Workload};

const TTL_MS: u64 = 1_000;

/// How long a key is polled after its expiry time.
const POLLED_FOR_MS: u64 = 300;

pub(super) struct ExpiryAtSwitch {
    pub(super) clients: u32,
}

impl Workload for ExpiryAtSwitch {
    fn profile(&self) -> Profile {
        Profile { clients: self.clients, think_ms: 0, required: &[] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            // Spreads the expiry times, which a load burst would align.
            world.sleep_ms(0..TTL_MS).await;

            let key = format!("brief/{}", world.unique());
            let expires_ms = world.now().ms + TTL_MS;
            if client.send(PutRequest { ttl: Some(1), ..put(&key, 1) }).await.is_err() {
                return Ok(());
            }
            let left_ms = expires_ms.saturating_sub(world.now().ms);
            world.sleep_ms(left_ms.saturating_sub(50)..=left_ms).await;

            let mut has_expired = false;
            while (world.is_splitting() || !has_expired)
                && world.now().ms < expires_ms + POLLED_FOR_MS
            {
                match client.get(&key).await {
                    Ok(Some(_)) if has_expired => {
                        return Err(format!("the expired key {key} reappeared"));
                    }
                    Ok(None) if world.now().ms + TOLERANCE_MS < expires_ms => {
                        return Err(format!("{key} expired early, before {expires_ms} ms"));
                    }
                    Ok(None) => has_expired = true,
                    _ if world.now().ms > expires_ms && !world.is_splitting() => break,
                    _ => {}
                }
                world.sleep_ms(5..30).await;
            }
            Ok(())
        })
    }
}
