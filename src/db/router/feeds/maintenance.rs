//! Runs the spoolers on the node that leads the catalog's shard, and keeps the change logs from
//! dropping what the spoolers have not appended yet.

use std::collections::BTreeMap;
use std::time::Duration;

use kvstore_core::cluster::Capability;
use kvstore_core::types::ShardId;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::Feeds;
use super::rows::CATALOG;
use crate::injected_bugs::{self, Bug};
use crate::raft::types::spawn;
use crate::router::records::leads_key_with;
use crate::router::{Freshness, Name, Router};

const TICK: Duration = Duration::from_secs(1);

const READ_WITHIN: Duration = Duration::from_secs(2);

pub(in crate::router) async fn maintain_feeds(router: Router, stopping: CancellationToken) {
    stopping.run_until_cancelled(supervise(&router)).await;
}

async fn supervise(router: &Router) {
    let feeds = router.feeds();
    let mut spoolers = BTreeMap::<Name, AbortOnDropHandle<()>>::new();
    loop {
        sleep(TICK).await;
        let is_responsible = router.has_capability(Capability::Feeds)
            && leads_key_with(router.shard(CATALOG.as_bytes()), CATALOG).await;
        if !is_responsible {
            spoolers.clear();
            feeds.survey.lock().clear();
            continue;
        }

        spoolers.retain(|_, task| !task.is_finished());
        let catalog = feeds.catalog(Freshness::Stale, Instant::now() + READ_WITHIN).await;
        for name in catalog.into_iter().flat_map(|(names, _)| names) {
            spoolers.entry(name).or_insert_with_key(|name| start_spooler(router, name));
        }

        if let Ok(listed) = feeds.list(Instant::now() + READ_WITHIN).await {
            *feeds.survey.lock() = listed;
        }
    }
}

fn start_spooler(router: &Router, name: &Name) -> AbortOnDropHandle<()> {
    let (router, name) = (router.clone(), name.clone());
    AbortOnDropHandle::new(spawn(async move {
        if let Err(error) = router.feeds().spool(&name).await {
            tracing::debug!(feed = %name, %error, "a feed's spooler has ended; will resume");
        }
    }))
}

impl Feeds<'_> {
    /// Returns the first change of `shard` that a spooler may still need. A stale read suffices, because
    /// an earlier token needs more changes.
    pub(in crate::router) async fn first_needed(self, shard: ShardId) -> Option<u64> {
        if !self.router.has_capability(Capability::Feeds) || injected_bugs::is(Bug::UnpinnedLog) {
            return None;
        }

        let slices = self.router.slices();
        let Ok(feeds) = self.load_all(Freshness::Stale, Instant::now() + READ_WITHIN).await else {
            return Some(0);
        };
        let running = feeds.iter().filter(|feed| feed.spool.stopped.is_none());
        running
            .filter_map(|it| it.definition().filter().first_needed(&it.spool.token, slices, shard))
            .min()
    }
}
