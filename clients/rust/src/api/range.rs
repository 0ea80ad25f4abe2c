//! Calls on a key range: paged reads, scans, folder listings, counts and range deletes.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::field::AnyTest;
use super::query::count_pages;
use super::request::{Call, awaitable, options};
use super::{Client, Entry, QueryTest, Result, ResultStream};
use crate::proto::v1 as pb;

/// The server's default page size. A larger limit is not sent as the page size, because it could
/// exceed the server's maximum.
const PAGE_SIZE_DEFAULT: u32 = 1000;

/// A scan reads its snapshot at least this often, because the server releases it after an idle minute.
const RENEW_AFTER: Duration = Duration::from_secs(20);

impl Client {
    /// Reads entries in key order, fetching pages on demand.
    ///
    /// ```
    /// # use futures::TryStreamExt;
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// client.batch_put([("scores/a", 1), ("scores/b", 2), ("scores/c", 3)]).await?;
    /// let last = client.range().prefix("scores/").reverse().limit(2).stream();
    /// let last: Vec<(String, u32)> = last.json().try_collect().await?;
    /// assert_eq!(last, [("scores/c".into(), 3), ("scores/b".into(), 2)]);
    /// # Ok(()) });
    /// ```
    pub fn range(&self) -> Range {
        Range {
            call: self.call(),
            message: pb::RangeRequest::default(),
            membership: Vec::new(),
            limit: None,
        }
    }

    /// Reads the same entries as [`Self::range`] from one state of the store, as for an export.
    ///
    /// A linearizable scan with several pages reads a snapshot, which lasts while entries are consumed. If
    /// the snapshot is lost, for example in a restart, the scan fails with the reason `SNAPSHOT_GONE`.
    pub fn scan(&self) -> Scan {
        Scan {
            call: self.call(),
            message: pb::RangeRequest::default(),
            membership: Vec::new(),
            limit: None,
        }
    }

    /// Lists one folder level. Keys that contain `delimiter` after `prefix` are reported as their
    /// common prefix.
    pub fn list_folder(
        &self,
        prefix: impl Into<String>,
        delimiter: impl Into<String>,
    ) -> ListFolder {
        let (prefix, delimiter) = (Some(prefix.into()), delimiter.into());
        let message = pb::RangeRequest { prefix, delimiter, ..Default::default() };
        ListFolder { call: self.call(), message, limit: None }
    }

    /// Counts the keys in a range.
    pub fn count(&self) -> Count {
        Count { call: self.call(), message: pb::CountRequest::default(), membership: Vec::new() }
    }

    /// Deletes the keys in a range, and returns their number. The deletion is not atomic, and the
    /// number may omit keys that a failed attempt deleted.
    pub fn delete_range(&self) -> DeleteRange {
        DeleteRange { call: self.call(), message: pb::DeleteRangeRequest::default() }
    }
}

/// Defines the filter of a builder that calls Query if it has membership tests.
macro_rules! any_filter {
    () => {
        /// Selects only the documents that pass this test, and the tests of earlier calls.
        pub fn filter(mut self, test: impl Into<QueryTest>) -> Self {
            match self.call.check(test.into().0) {
                Some(AnyTest::Field(test)) => self.message.filter.push(test),
                Some(AnyTest::Membership(test)) => self.membership.push(test),
                None => {}
            }
            self
        }
    };
}

/// The builder of [`Client::range`].
#[derive(Debug, Clone)]
#[must_use = "call `stream` to read the results"]
pub struct Range {
    call: Call,
    message: pb::RangeRequest,
    membership: Vec<pb::MembershipTest>,
    limit: Option<u64>,
}

impl Range {
    any_filter!();
    options!(prefix, bounds, projection, reverse, limit, page_size, consistency, timeout);

    /// Returns the entries.
    pub fn stream(self) -> ResultStream<Entry> {
        self.pages(entries_of)
    }

    /// Fetches the pages. `items` converts a page, given whether the order is descending.
    fn pages<T: Send + 'static>(
        self,
        items: fn(pb::RangeResponse, bool) -> Vec<T>,
    ) -> ResultStream<T> {
        ResultStream::paged(self, move |mut range| async move {
            let page = range.next_page(range.message.limit, items).await?;
            Ok((page, range.has_more().then_some(range)))
        })
    }

    /// Reads a page of at most `size` items, and advances past it.
    async fn next_page<T>(
        &mut self,
        size: Option<u32>,
        items: fn(pb::RangeResponse, bool) -> Vec<T>,
    ) -> Result<Vec<T>> {
        let request =
            pb::RangeRequest { limit: page_limit(self.limit, size), ..self.message.clone() };
        let mut page = self.fetch(request).await?;
        self.message.page_token = std::mem::take(&mut page.next_page_token);

        let mut items = items(page, self.message.reverse);
        if let Some(left) = &mut self.limit {
            items.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
            *left -= items.len() as u64;
        }
        Ok(items)
    }

    async fn fetch(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse> {
        let client = self.call.clone().client()?;
        if self.membership.is_empty() {
            return Ok(client.range(request).await?);
        }

        let query = pb::QueryRequest {
            start_key: request.start_key,
            end_key: request.end_key,
            prefix: request.prefix.unwrap_or_default(),
            filter: request.filter,
            membership: self.membership.clone(),
            fields: request.fields,
            keys_only: request.keys_only,
            reverse: request.reverse,
            limit: request.limit,
            page_token: request.page_token,
            consistency: request.consistency,
            ..Default::default()
        };
        let pb::QueryResponse { items, next_page_token, .. } = client.query(query).await?;
        Ok(pb::RangeResponse { items, next_page_token, ..Default::default() })
    }

    /// True if another page follows the page that was read last.
    fn has_more(&self) -> bool {
        !self.message.page_token.is_empty() && self.limit != Some(0)
    }
}

fn entries_of(page: pb::RangeResponse, _reverse: bool) -> Vec<Entry> {
    page.items.into_iter().map(Entry::new).collect()
}

/// Returns the limit of the next page, given the number of results that are still wanted.
pub(super) fn page_limit(left: Option<u64>, page_size: Option<u32>) -> Option<u32> {
    let left = left.and_then(|left| u32::try_from(left).ok());
    left.filter(|left| *left < page_size.unwrap_or(PAGE_SIZE_DEFAULT)).or(page_size)
}

/// The builder of [`Client::scan`].
#[derive(Debug, Clone)]
#[must_use = "call `stream` to read the results"]
pub struct Scan {
    call: Call,
    message: pb::RangeRequest,
    membership: Vec<pb::MembershipTest>,
    limit: Option<u64>,
}

impl Scan {
    any_filter!();
    options!(prefix, bounds, projection, reverse, limit, consistency);

    /// Limits the duration of the whole scan.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.call.set_timeout(timeout);
        self
    }

    /// Returns the entries.
    pub fn stream(self) -> ResultStream<Entry> {
        match self.call.timeout {
            Some(timeout) => self.entries().within(timeout),
            None => self.entries(),
        }
    }

    fn entries(self) -> ResultStream<Entry> {
        let Self { call, message, membership, limit } = self;
        let range = Range { call, message, membership, limit };
        let scan = Box::new(RunningScan { range, ready: VecDeque::new(), last_read: None });
        ResultStream::unfold(scan, |mut scan| async move {
            Ok(scan.next().await?.map(|entry| (entry, scan)))
        })
    }
}

/// The state of a [`Scan`] between two entries.
struct RunningScan {
    range: Range,
    ready: VecDeque<Entry>,
    /// The time at which the last page arrived.
    last_read: Option<Instant>,
}

impl RunningScan {
    async fn next(&mut self) -> Result<Option<Entry>> {
        let last_read = match self.last_read {
            Some(time) => time,
            None => self.start().await?,
        };

        let is_snapshot = self.range.message.consistency() == pb::Consistency::Snapshot;
        if is_snapshot
            && self.range.has_more()
            && !self.ready.is_empty()
            && last_read.elapsed() >= RENEW_AFTER
        {
            self.read(Some(1)).await?;
        }
        while self.ready.is_empty() && self.range.has_more() {
            self.read(None).await?;
        }
        Ok(self.ready.pop_front())
    }

    /// Reads the first page. Only a scan with further pages takes a snapshot, which can pause writes.
    async fn start(&mut self) -> Result<Instant> {
        let unread = self.range.clone();
        let arrived = self.read(None).await?;
        let is_linearizable = matches!(
            unread.message.consistency(),
            pb::Consistency::Unspecified | pb::Consistency::Linearizable
        );
        if !is_linearizable || !self.range.has_more() {
            return Ok(arrived);
        }

        self.ready.clear();
        self.range = unread;
        self.range.message.set_consistency(pb::Consistency::Snapshot);
        self.read(None).await
    }

    /// Appends the next page to `ready`, and returns the time at which it arrived.
    async fn read(&mut self, size: Option<u32>) -> Result<Instant> {
        self.ready.extend(self.range.next_page(size, entries_of).await?);
        Ok(*self.last_read.insert(Instant::now()))
    }
}

/// An item of [`Client::list_folder`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FolderItem {
    /// A key in the folder.
    Entry(Entry),
    /// A common prefix of further keys, including the delimiter.
    Prefix(String),
}

impl FolderItem {
    /// Returns the key or the prefix.
    pub fn name(&self) -> &str {
        match self {
            Self::Entry(entry) => entry.key(),
            Self::Prefix(prefix) => prefix,
        }
    }
}

/// The builder of [`Client::list_folder`].
#[derive(Debug, Clone)]
#[must_use = "call `stream` to read the results"]
pub struct ListFolder {
    call: Call,
    message: pb::RangeRequest,
    limit: Option<u64>,
}

impl ListFolder {
    options!(bounds, filter, projection, reverse, limit, page_size, consistency, timeout);

    /// Returns the entries and the common prefixes, merged in key order.
    pub fn stream(self) -> ResultStream<FolderItem> {
        let Self { call, message, limit } = self;
        Range { call, message, membership: Vec::new(), limit }.pages(|page, reverse| {
            let entries = page.items.into_iter().map(Entry::new).map(FolderItem::Entry);
            let mut items: Vec<_> =
                entries.chain(page.prefixes.into_iter().map(FolderItem::Prefix)).collect();
            items.sort_by(|a, b| a.name().cmp(b.name()));
            if reverse {
                items.reverse();
            }
            items
        })
    }
}

/// The builder of [`Client::count`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Count {
    call: Call,
    message: pb::CountRequest,
    membership: Vec<pb::MembershipTest>,
}

awaitable!(Count => u64);

impl Count {
    any_filter!();
    options!(prefix, bounds, consistency, timeout);

    async fn send(self) -> Result<u64> {
        let Self { call, message, membership } = self;
        if membership.is_empty() {
            return Ok(call.client()?.count(message).await?);
        }

        let query = pb::QueryRequest {
            start_key: message.start_key,
            end_key: message.end_key,
            prefix: message.prefix.unwrap_or_default(),
            filter: message.filter,
            membership,
            consistency: message.consistency,
            count_only: true,
            ..Default::default()
        };
        count_pages(call, query).await
    }
}

/// The builder of [`Client::delete_range`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct DeleteRange {
    call: Call,
    message: pb::DeleteRangeRequest,
}

awaitable!(DeleteRange => u64);

impl DeleteRange {
    options!(prefix, bounds, comment, timeout);

    /// Allows the range to extend to the first or the last key of the store. Without this option, a
    /// request needs a prefix or both bounds. The bounds that are set still apply.
    pub fn all(mut self) -> Self {
        self.message.all = true;
        self
    }

    async fn send(self) -> Result<u64> {
        let client = self.call.client()?;
        Ok(client
            .with_deadline(Instant::now() + client.timeout())
            .delete_range(self.message)
            .await?)
    }
}
