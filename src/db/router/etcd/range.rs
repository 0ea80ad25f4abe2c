//! Reads a range of etcd mode in bounded pages, all at the revision of the first page.

use kvstore_core::command::etcd::{
    EtcdError, EtcdRead, EtcdResponse, KeySpan, RangeCollector, RangeQuery, RangeResult, Record,
    Revision,
};
use tokio::time::Instant;

use super::counts::Remainder;
use super::{EtcdFailure, EtcdResult, unexpected_response};
use crate::router::{Freshness, Router};

/// The state of a paged range read.
///
/// In ascending key order, each page's records are returned immediately. In any other order they
/// are collected until the last page, so the caller must check [`Self::buffered_bytes`] after each
/// page.
pub struct RangeReader {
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
    pub fn new(query: RangeQuery, freshness: Freshness) -> Self {
        let sorted = RangeCollector::default();
        Self { query, freshness, revision: None, sorted, count: 0, more: false, is_done: false }
    }

    /// Creates a reader for a `revision` that was current a moment ago. Like the later pages of any
    /// range, its reads need no read barrier and succeed until the revision is trimmed.
    pub(in crate::router) fn retained(query: RangeQuery, revision: Revision) -> Self {
        let revision = Some(revision);
        Self { revision, ..Self::new(RangeQuery { revision, ..query }, Freshness::Stale) }
    }

    /// Reads one page of about 4 MiB at most, and returns the next records of the result. There may
    /// be none although the read is not done.
    pub async fn next(&mut self, router: &Router, deadline: Instant) -> EtcdResult<Vec<Record>> {
        debug_assert!(!self.is_done, "the range has no more pages");
        let mut page = self.read_page(router, deadline).await?;

        let page = if self.query.is_in_key_order() {
            self.query.limit = self.query.limit.saturating_sub(page.records.len() as u64);
            if page.more && !self.is_done {
                page.count += Box::pin(self.count_remainder(router, deadline)).await?;
                self.is_done = true;
            }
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
    pub const fn is_done(&self) -> bool {
        self.is_done
    }

    /// Returns the size of the records that wait to be sorted.
    pub const fn buffered_bytes(&self) -> usize {
        self.sorted.size_bytes()
    }

    /// Returns the store's revision when the first page was read, or 0 before that.
    pub fn revision(&self) -> Revision {
        self.revision.unwrap_or(0)
    }

    /// Returns the number of keys in the range, once the read is done.
    pub const fn count(&self) -> u64 {
        self.count
    }

    /// True if the limit has excluded a record, once the read is done.
    pub const fn has_more(&self) -> bool {
        self.more
    }

    /// Counts the keys that are left once the limit is reached.
    async fn count_remainder(&self, router: &Router, deadline: Instant) -> EtcdResult<u64> {
        let (KeySpan::Range { start, end }, Some(revision)) =
            (self.query.span.clone(), self.query.revision)
        else {
            return Err(unexpected_response());
        };
        let remainder = Remainder { revision, start, end };

        let count = match router.etcd().counts.take(&remainder) {
            Some((earlier, total)) => {
                let end = Some(remainder.start.clone());
                let between = KeySpan::Range { start: earlier.start, end };
                let listed = self.count_span(router, between, deadline).await?;
                total.checked_sub(listed).ok_or_else(unexpected_response)?
            }
            None => self.count_span(router, self.query.span.clone(), deadline).await?,
        };

        router.etcd().counts.insert(remainder, count);
        Ok(count)
    }

    /// Counts the keys of `span` at the revision of this read.
    async fn count_span(
        &self,
        router: &Router,
        span: KeySpan,
        deadline: Instant,
    ) -> EtcdResult<u64> {
        let query =
            RangeQuery { revision: self.query.revision, count_only: true, ..RangeQuery::new(span) };
        let mut counter = Self { revision: self.revision, ..Self::new(query, self.freshness) };

        let mut count = 0;
        while !counter.is_done {
            count += counter.read_page(router, deadline).await?.count;
        }
        Ok(count)
    }

    /// Reads the next page, and advances the query past it.
    async fn read_page(&mut self, router: &Router, deadline: Instant) -> EtcdResult<RangeResult> {
        let is_continuation = self.revision.is_some();
        let read = |freshness| {
            // Values that decide the order are needed until all pages are merged.
            let query = RangeQuery { keys_only: !self.query.reads_values(), ..self.query.clone() };
            router.etcd().read_etcd(EtcdRead::Page { query, is_continuation }, freshness, deadline)
        };

        // Later pages need no read barrier, because every replica that has the revision of the
        // first page returns the same records.
        let freshness = if is_continuation { Freshness::Stale } else { self.freshness };
        let response = match read(freshness).await {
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
        match (resume, &mut self.query.span) {
            (Some(key), KeySpan::Range { start, .. }) => *start = key.into_string().into_bytes(),
            _ => self.is_done = true,
        }
        Ok(result)
    }
}
