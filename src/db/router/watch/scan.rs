//! The scan of the watched keys' current values, at the start of a watch and after a reset.
//!
//! The scan always reads the current layout, even while the cursors are still in an earlier layout.

use kvstore_core::error::Result;
use kvstore_storage::engine::{Direction, KeyRange};
use tokio::time::Instant;

use super::cursor::Milestone;
use super::{READ_WITHIN, WatchMessage, Watcher};
use crate::injected_bugs::{self, Bug};
use crate::router::Router;
use crate::router::merge::ReadPage;
use crate::router::query::{PageLimits, Query};

/// Page limits of the initial scan.
const PAGE: PageLimits = PageLimits { items: 1_000, bytes: 256 << 10 };

impl Watcher {
    pub(super) fn begin_state(&mut self) {
        let query = |range: KeyRange<'_>| {
            let end = range.end.map(<[u8]>::to_vec);
            Query::of_bounds(range.start.to_vec(), end, Direction::Forward, self.keys_only)
        };
        self.state = self.filter.ranges().map(query).collect();
    }

    /// Restarts the watch with a new state scan.
    pub(super) async fn reset(&mut self, router: &Router) -> Result<WatchMessage> {
        self.seek_to_end(router, Instant::now() + READ_WITHIN).await?;
        self.begin_state();
        Ok(WatchMessage { reset: true, ..WatchMessage::default() })
    }

    /// Reads the next page of the state scan. `query` is the first key range in `self.state`, which
    /// holds the ranges that remain to be scanned. On error the watcher is unchanged.
    pub(super) async fn read_state(
        &mut self,
        router: &Router,
        query: Query,
    ) -> Result<WatchMessage> {
        let asked = query.clone().selecting(self.selection.clone());
        let page = router.watches().with_read_permit(self.account.as_ref(), |router| async move {
            router.read_page_per_key(&asked, PAGE, Instant::now() + READ_WITHIN).await
        });
        let ReadPage { items, resume_after, .. } = page.await?;
        let deadline = Instant::now() + READ_WITHIN;
        let rest = resume_after.map(|last| query.after(last.as_bytes()));

        if rest.is_none() && self.state.len() == 1 && !injected_bugs::is(Bug::EarlyToken) {
            self.scan_end = Some(Box::new(Milestone::now(router, &self.filter, deadline).await?));
        }

        self.token_due = Instant::now();
        self.state.pop_front();
        if let Some(rest) = rest {
            self.state.push_front(rest);
        }
        Ok(WatchMessage { state: items, ..WatchMessage::default() })
    }
}
