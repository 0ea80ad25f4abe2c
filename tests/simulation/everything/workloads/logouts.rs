//! The session recipe: a put with `if_exists` races with a delete, and must never revive the key.

use std::cell::Cell;

use kvstore_core::error::Reason;
use kvstore_net::proto::v1::{DeleteRequest, PutRequest};

use super::super::Check;
use super::super::client::Client;
use super::requests::put;
use super::{Profile, Step, Workload};

/// Much longer than a run.
const TTL_SECONDS: u32 = 100_000;

#[derive(Default)]
pub(super) struct Logouts {
    sessions: Cell<u64>,
}

impl Logouts {
    async fn log_in_and_out(&self, client: &Client<'_>) -> Check {
        let world = client.world;
        let key = format!("login/{}", self.sessions.replace(self.sessions.get() + 1));
        let write = |value| PutRequest { request_id: Some(world.request_id()), ..put(&key, value) };
        let update = |value| PutRequest { keep_ttl: true, if_exists: true, ..write(value) };

        client.send_until_ok(PutRequest { ttl: Some(TTL_SECONDS), ..write(0) }).await?;
        client.send_until_ok(update(1)).await?;

        let logout = DeleteRequest { key: key.clone(), ..DeleteRequest::default() };
        let racing = client.send_until_ok_or(update(2), &[Reason::KeyNotFound]);
        futures::try_join!(client.send_until_ok(logout), racing)?;

        let late = client.send_until_ok_or(update(3), &[Reason::KeyNotFound]).await?;
        let found = client.read_keys(std::slice::from_ref(&key)).await?;
        if late.is_some() || !found.is_empty() {
            return Err(format!("{key} was revived after its logout: {found:?}"));
        }

        world.count("logout");
        Ok(())
    }
}

impl Workload for Logouts {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 3_000, required: &["logout"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(self.log_in_and_out(client))
    }
}
