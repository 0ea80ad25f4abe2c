//! Progress reports, which promise that all events up to a revision were already sent. Kubernetes
//! serves consistent reads from its cache on that basis.
//!
//! The feed notifies watchers before it advances `Feed::notified_up_to`. If that number is read
//! before the notifications are collected, no idle watch has an undelivered event below it. Progress
//! is computed from it only between rounds, when all events of earlier rounds have been returned, so
//! a report cannot overtake an event.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use kvstore_core::command::etcd::Revision;

use super::{Watch, WatchSet, WatchSetUpdate};
use crate::injected_bugs::{self, Bug};

/// Maximum number of unanswered progress requests. Further requests are dropped, as etcd drops all
/// requests that it cannot answer at once.
const PROGRESS_REQUESTS_MAX: usize = 256;

impl WatchSet {
    /// Requests one [`WatchSetUpdate::Progress`] for all watches, at `current` or a later revision.
    /// As in etcd, there is no response if the stream has no watches, or one that starts later.
    pub fn request_progress(&mut self, current: Revision) {
        if self.can_report_for_all(current.max(self.latest))
            && self.progress_requests.len() < PROGRESS_REQUESTS_MAX
        {
            self.progress_requests.push_back(current);
        }
    }

    /// Requests a [`WatchSetUpdate::Progress`] for each watch that reports progress, is up to date,
    /// and has had no events since the previous call.
    pub const fn report_quiet_watches(&mut self) {
        self.is_report_due = true;
    }

    /// Waits for the feed on behalf of a progress request, because changes that match no watch do
    /// not wake the stream.
    pub(super) fn poll_feed_advanced(
        &mut self,
        context: &mut Context<'_>,
        seen: Revision,
    ) -> Poll<()> {
        self.feed_advanced = None;
        if self.progress_requests.is_empty() {
            return Poll::Pending;
        }
        self.feed_advanced
            .insert(Arc::clone(&self.feed).advanced_from(seen).boxed())
            .poll_unpin(context)
    }

    /// Returns the revision for the oldest progress request, once every watch has reached it. No
    /// idle watch has undelivered events up to `complete`.
    pub(super) fn answer_progress_request(&mut self, complete: Revision) -> Option<Revision> {
        let requested = *self.progress_requests.front()?;
        let unread = self.unread.first().filter(|_| !injected_bugs::is(Bug::EarlyProgress));
        let revision = unread.map_or(complete, |(next, _)| complete.min(next - 1));
        if revision < requested.max(self.latest) {
            return None;
        }

        // Watches may have been added or removed since the request.
        if !self.can_report_for_all(revision) {
            self.progress_requests.clear();
            return None;
        }

        self.progress_requests.pop_front();
        self.latest = revision;
        Some(revision)
    }

    fn can_report_for_all(&self, revision: Revision) -> bool {
        !self.watches.is_empty() && self.watches.values().all(|watch| watch.has_started(revision))
    }

    pub(super) fn add_progress_reports(&mut self, complete: Revision) {
        for (id, watch) in self.watches.iter_mut().filter(|(_, it)| it.options.reports_progress) {
            let is_quiet = !std::mem::take(&mut watch.has_recent_events);
            let is_current = !watch.is_unread && complete >= self.latest;
            if is_quiet && is_current && watch.has_started(complete) {
                self.latest = complete;
                self.notices
                    .push_back(WatchSetUpdate::Progress { id: Some(*id), revision: complete });
            }
        }
    }
}

impl Watch {
    /// False if a client that resumed after `revision` would start before the requested revision.
    fn has_started(&self, revision: Revision) -> bool {
        self.options.start.is_none_or(|start| start <= revision)
    }
}
