//! A tenant that its key history has filled cannot overwrite a value, but can always halve it. Each
//! step fills a fresh tenant.

use std::cell::Cell;

use kvstore_core::cluster::Capability;
use kvstore_core::error::{Error, Reason};
use kvstore_net::proto::v1::{EnableHistoryRequest, PutRequest, SetQuotaRequest, put_request};
use tokio::time::Instant;

use super::super::Check;
use super::super::client::{Client, TIMEOUT};
use super::{Profile, Step, Workload};

const PREFIX: &str = "shrink/";
const BYTES_MAX: u64 = 500;

/// A value of this size stays below the limit by itself, and reaches it with its first version.
const VALUE_BYTES: usize = 300;

#[derive(Default)]
pub(super) struct Shrinking {
    is_configured: Cell<bool>,
}

fn put(client: &Client<'_>, key: &str, bytes: usize) -> PutRequest {
    let content = Some(put_request::Content::Value(format!("{:?}", "x".repeat(bytes - 2))));
    let request_id = Some(client.world.request_id());
    PutRequest { key: key.to_owned(), content, request_id, ..PutRequest::default() }
}

async fn configure(client: &Client<'_>) -> Check {
    let quota = SetQuotaRequest {
        pattern: format!("{PREFIX}*/"),
        max_bytes: Some(BYTES_MAX),
        ..Default::default()
    };
    client.until_ok("the quota", async || client.send(quota.clone()).await).await?;

    let policy = EnableHistoryRequest { prefix: Some(PREFIX.to_owned()), ..Default::default() };
    let is_ready = async || {
        let policy = client.send(policy.clone()).await?.policy.filter(|policy| policy.ready);
        policy.ok_or_else(|| Error::new(Reason::NotServing, "it is not ready"))
    };
    client.until_ok("the policy", is_ready).await.map(drop)
}

/// Overwrites `key` with values of one size until the quota rejects one.
async fn fill(client: &Client<'_>, key: &str) -> Check {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        let request = put(client, key, VALUE_BYTES);
        if client.send_until_ok_or(request, &[Reason::Quota]).await?.is_none() {
            return Ok(());
        }
        client.world.sleep_ms(200..900).await;
    }
    Err(format!("overwrites of {key} are not stopped"))
}

impl Workload for Shrinking {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 4_000, required: &[] }
    }

    fn capability(&self) -> Option<Capability> {
        Some(Capability::ShrinkingWrites)
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            if !self.is_configured.replace(true) {
                configure(client).await?;
            }
            let key = format!("{PREFIX}{}/value", client.world.unique());
            fill(client, &key).await?;

            // A leader that has yet to learn of the upgrade rejects the write, so it is retried.
            for bytes in [VALUE_BYTES / 2, VALUE_BYTES / 4] {
                let request = put(client, &key, bytes);
                let shrink = async || client.send(request.clone()).await;
                client.until_ok(("shrinking", &key), shrink).await?;
            }
            client.world.count("quota: shrunk");
            Ok(())
        })
    }
}
