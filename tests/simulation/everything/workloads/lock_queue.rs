//! Waiters that follow the lock of `fenced_lock` with queued watches. Such a watch may skip holders, but
//! never returns to an earlier one.

use std::pin::pin;
use std::time::Duration;

use futures::TryStreamExt as _;
use kvstore_net::proto::v1::WatchRequest;
use tokio::time::timeout;

use super::super::Check;
use super::super::client::Client;
use super::fenced_lock::LOCK;
use super::{Profile, Step, Workload};

const WAIT: Duration = Duration::from_secs(4);

pub(super) struct LockQueue;

async fn wait(client: &Client<'_>) -> Check {
    let keys = vec![LOCK.to_owned()];
    let request = WatchRequest { keys, state: true, queued: true, ..WatchRequest::default() };
    let mut versions = Vec::new();
    let watched = client.call(async |node, call| {
        let mut stream = pin!(node.api.watch(request, call).await?);
        let mut is_complete = false;
        while let Some(response) = stream.try_next().await?.filter(|it| !it.reset) {
            let items = response.events.into_iter().filter_map(|event| event.item);
            versions.extend(items.filter(|_| is_complete).map(|item| item.version));
            is_complete |= !response.token.is_empty();
        }
        Ok(())
    });
    let _ = timeout(WAIT, watched).await;

    if !versions.is_sorted() {
        return Err(format!("a queued watch of the lock delivered the versions {versions:?}"));
    }
    Ok(())
}

impl Workload for LockQueue {
    fn profile(&self) -> Profile {
        Profile { clients: 3, think_ms: 3_000, required: &[] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(wait(client))
    }
}
