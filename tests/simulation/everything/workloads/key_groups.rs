//! Operations within one key group, which use a single shard after a split with key groups.
//!
//! Each step fills a new group, and increments its keys in a transaction that may also write to
//! another group. A range and a snapshot must contain that transaction, and a watch from the
//! snapshot must not deliver older values.

use std::pin::pin;
use std::time::Duration;

use futures::TryStreamExt as _;
use kvstore_net::proto::v1::{
    Consistency, DeleteRangeRequest, EventKind, RangeRequest, TxnRequest, WatchRequest,
};
use tokio::time::timeout;

use super::super::Check;
use super::super::client::Client;
use super::requests::{add, batch, keys, txn};
use super::{Profile, Step, Workload};

const KEYS: usize = 3;

/// Time after which the client abandons a watch.
const WATCH_MAX: Duration = Duration::from_secs(3);

pub(super) struct KeyGroups {
    pub(super) clients: u32,
}

/// Checks that all keys under `prefix` were incremented. Returns the watch token, if there is one.
async fn check_range(
    client: &Client<'_>,
    prefix: &str,
    level: Consistency,
) -> Check<Option<String>> {
    let request = RangeRequest {
        prefix: Some(prefix.to_owned()),
        consistency: level.into(),
        reverse: client.world.one_in(2),
        ..Default::default()
    };
    let Ok(page) = client.send(request).await else { return Ok(None) };
    let values: Vec<_> =
        page.items.into_iter().map(|item| client.world.observe(item).1.number()).collect();
    if values != [1; KEYS] {
        return Err(format!("a {level:?} range of {prefix} returned {values:?}"));
    }
    Ok(page.watch_token)
}

/// Checks that a watch from `token` delivers no value from before the increment.
async fn check_watch(client: &Client<'_>, prefix: &str, token: String) -> Check {
    let request = WatchRequest { prefixes: vec![prefix.to_owned()], token, ..Default::default() };
    let first = client.call(async |node, call| {
        let mut stream = pin!(node.api.watch(request, call).await?);
        stream.try_next().await
    });
    let Ok(Ok(Some(first))) = timeout(WATCH_MAX, first).await else { return Ok(()) };
    // A snapshot of all shards can include a transaction that the change log records only later.
    let mut events = first.events.iter().filter(|event| event.kind() == EventKind::Put);
    let is_stale = events.any(|event| {
        event.item.clone().is_some_and(|item| client.world.observe(item).1.number() == 0)
    });
    if is_stale {
        return Err(format!("a watch of {prefix} started before its snapshot: {first:?}"));
    }
    if !first.reset && !first.events.is_empty() {
        client.world.count("key group: watch from a snapshot");
    }
    Ok(())
}

impl Workload for KeyGroups {
    fn profile(&self) -> Profile {
        Profile { clients: self.clients, think_ms: 1_000, required: &[] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let prefix = format!("group/{}/", world.unique());
            let keys = keys(&prefix, KEYS);
            client.send_until_ok(batch(&keys, 0, Some(world.request_id()))).await?;
            let outside = world.one_in(2).then(|| add("group/other", 1));
            let increment = txn(keys.iter().map(|key| add(key, 1)).chain(outside));
            let increment = TxnRequest { request_id: Some(world.request_id()), ..increment };
            if client.send(increment).await.is_err() {
                return Ok(());
            }
            let token = check_range(client, &prefix, Consistency::Snapshot).await?;
            check_range(client, &prefix, Consistency::Linearizable).await?;
            let (start_key, end_key) = (prefix.clone(), format!("{prefix}{KEYS}"));
            client
                .send_until_ok(DeleteRangeRequest { start_key, end_key, ..Default::default() })
                .await?;
            for key in &keys {
                world.expect_final(key, None);
            }
            match token {
                Some(token) => check_watch(client, &prefix, token).await,
                None => Ok(()),
            }
        })
    }
}
