//! Reads a range of etcd mode in bounded pages, all at the revision of the first page.

use tokio::time::Instant;

use super::{EtcdFailure, EtcdResult, unexpected_response};
use crate::command::etcd::{
    EtcdError, EtcdRead, EtcdResponse, KeySpan, RangeCollector, RangeQuery, RangeResult, Record,
    Revision,
};
use crate::router::{Freshness, Router};
use crate::types::Key;

/// The state of a paged range read.
///
/// In ascending key order, each page's records are returned at once. In any other order they are
/// collected until the last page, so the caller must check [`Self::buffered_bytes`] after each page.
pub(crate) struct RangeReader {
    /// The keys that are left, and the limit that is left.
    query: RangeQuery,
    freshness: Freshness,
    /// The store's revision when the first page was read.
    revision: Option<Revision>,
    sorted: RangeCollector,
    count: u64,
    more: bool,
    is_done: bool,
}

impl RangeReader {
    pub(crate) fn new(query: RangeQuery, freshness: Freshness) -> Self {
        let sorted = RangeCollector::default();
        Self { query, freshness, revision: None, sorted, count: 0, more: false, is_done: false }
    }

    /// Reads one page of about 4 MiB at most, and returns the next records of the result. There may
    /// be none although the read is not done.
    pub(crate) async fn next(
        &mut self,
        router: &Router,
        deadline: Instant,
    ) -> EtcdResult<Vec<Record>> {
        debug_assert!(!self.is_done, "the range has no more pages");
        let (page, resume) = self.read_page(router, deadline).await?;

        match (resume, &mut self.query.span) {
            (Some(key), KeySpan::Range { start, .. }) => *start = key.into_string().into_bytes(),
            _ => self.is_done = true,
        }

        let page = if self.query.is_in_key_order() {
            self.query.limit = self.query.limit.saturating_sub(page.records.len() as u64);
            page
        } else {
            self.sorted.extend(&self.query, page);
            if !self.is_done {
                return Ok(Vec::new());
            }
            std::mem::take(&mut self.sorted).finish(&self.query)
        };

        self.count += page.count;
        self.more |= page.more;
        Ok(page.records)
    }

    /// True once [`Self::next`] has returned the last records.
    pub(crate) const fn is_done(&self) -> bool {
        self.is_done
    }

    /// Returns the size of the records that wait to be sorted.
    pub(crate) const fn buffered_bytes(&self) -> usize {
        self.sorted.size_bytes()
    }

    /// Returns the store's revision when the first page was read, or 0 before that.
    pub(crate) fn revision(&self) -> Revision {
        self.revision.unwrap_or(0)
    }

    /// Returns the number of keys in the range, once the read is done.
    pub(crate) const fn count(&self) -> u64 {
        self.count
    }

    /// True if the limit has excluded a record, once the read is done.
    pub(crate) const fn has_more(&self) -> bool {
        self.more
    }

    async fn read_page(
        &mut self,
        router: &Router,
        deadline: Instant,
    ) -> EtcdResult<(RangeResult, Option<Key>)> {
        let is_continuation = self.revision.is_some();
        let read = |freshness| {
            // Values that decide the order are needed until all pages are merged.
            let query = RangeQuery { keys_only: !self.query.reads_values(), ..self.query.clone() };
            router.read_etcd(EtcdRead::Page { query, is_continuation }, freshness, deadline)
        };

        let response = match read(self.freshness).await {
            // A stale read has moved to a replica that lacks the revision of the first page.
            Err(EtcdFailure::Rejected(EtcdError::FutureRevision)) if is_continuation => {
                Box::pin(read(Freshness::Linearizable)).await
            }
            response => response,
        };
        let (revision, EtcdResponse::Page { result, resume }) = response? else {
            return Err(unexpected_response());
        };

        self.revision.get_or_insert(revision);
        self.query.revision.get_or_insert(revision);
        Ok((result, resume))
    }
}
