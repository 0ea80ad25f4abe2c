//! Keeps idle watches resumable when their stream ends because the client certificate is expiring.
//!
//! A client resumes a watch after its last response, which fails if that revision has been compacted.
//! Such watches therefore get a final progress notification. Other watches get none, because their
//! applications may not expect a response without events.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::{WatchSetUpdate, WatchStream};

/// How long the end of the stream may be delayed.
const HANDOVER_MAX: Duration = Duration::from_secs(1);

impl WatchStream {
    /// Queues a last response for each watch that could not be resumed otherwise.
    pub(super) async fn hand_over(&mut self) {
        let deadline = Instant::now() + HANDOVER_MAX;
        // After a failure, the client learns of the compaction when it resumes.
        let _ = timeout_at(deadline, self.advance_compacted_watches(deadline)).await;
    }

    async fn advance_compacted_watches(&mut self, deadline: Instant) -> Option<()> {
        self.reauthorize().ok()?;
        let bounds = self.router.etcd_watch_bounds(deadline).await.ok()?;
        let compacted = bounds.compacted?;

        // Removing the other watches stops their events, which the client receives after it resumes.
        let set = self.set.as_mut()?;
        let mut behind = BTreeSet::new();
        for (id, watch) in &self.watches {
            if watch.resumes_at.is_some_and(|revision| revision <= compacted) {
                behind.insert(*id);
            } else {
                set.remove(*id);
            }
        }
        set.request_progress(bounds.current);

        while !behind.is_empty() {
            let set = self.set.as_mut()?;
            let update = poll_fn(|context| set.poll_next(context)).await.ok()?;
            match update {
                WatchSetUpdate::Progress { id: None, revision } => {
                    for id in std::mem::take(&mut behind) {
                        self.respond_to_update(WatchSetUpdate::Progress { id: Some(id), revision });
                    }
                }
                WatchSetUpdate::Progress { id: Some(id), .. }
                | WatchSetUpdate::Events { id, .. }
                | WatchSetUpdate::Compacted { id, .. } => {
                    if behind.remove(&id) {
                        self.respond_to_update(update);
                    }
                }
            }
        }
        Some(())
    }

    /// Records the revision at which the client would resume after `update`.
    pub(super) fn track_position(&mut self, update: &WatchSetUpdate) {
        let (id, last) = match update {
            WatchSetUpdate::Events { id, events, .. } => (id, events.iter().last().map(|it| it.0)),
            WatchSetUpdate::Progress { id: Some(id), revision } => (id, Some(*revision)),
            // A client that requests progress tolerates an unnecessary notification.
            WatchSetUpdate::Progress { id: None, .. } => return,
            WatchSetUpdate::Compacted { id, .. } => (id, None),
        };
        if let Some(watch) = self.watches.get_mut(id) {
            watch.resumes_at = last.map(|revision| revision + 1);
        }
    }
}
