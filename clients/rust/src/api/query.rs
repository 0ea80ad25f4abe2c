//! Queries that order by fields, test membership, or return their plan.

use super::field::AnyTest;
use super::range::page_limit;
use super::request::{Call, awaitable, options};
use super::{Client, Entry, Error, QueryTest, Result, ResultStream};
use crate::proto::v1 as pb;

impl Client {
    /// Like [`Self::range`], but can also order by fields, ignore case and explain its plan.
    ///
    /// ```
    /// # use futures::TryStreamExt;
    /// # use serde_json::json;
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// client.create_index("by-score", ["/score"]).prefix("players/").await?;
    /// client.put("players/ada", &json!({"score": 70})).await?;
    /// client.put("players/bob", &json!({"score": 9})).await?;
    ///
    /// let best = client.query().prefix("players/").order_by("/score").reverse().limit(1);
    /// let best: Vec<_> = best.stream().try_collect().await?;
    /// assert_eq!(best[0].key(), "players/ada");
    /// # client.drop_index("by-score").await?;
    /// # Ok(()) });
    /// ```
    pub fn query(&self) -> Query {
        Query { call: self.call(), message: pb::QueryRequest::default(), limit: None }
    }

    /// Like [`Self::count`], but with the options of [`Self::query`].
    pub fn query_count(&self) -> QueryCount {
        let message = pb::QueryRequest { count_only: true, ..Default::default() };
        QueryCount { call: self.call(), message }
    }
}

/// Defines the options that select the documents of a query or an aggregation.
macro_rules! selection {
    () => {
        /// Selects only the keys with this prefix.
        pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
            self.message.prefix = prefix.into();
            self
        }

        /// Selects only the documents that pass this test, and the tests of earlier calls.
        pub fn filter(mut self, test: impl Into<QueryTest>) -> Self {
            match self.call.check(test.into().0) {
                Some(AnyTest::Field(test)) => self.message.filter.push(test),
                Some(AnyTest::Membership(test)) => self.message.membership.push(test),
                None => {}
            }
            self
        }

        /// Makes the tests and the ordering compare the strings at these JSON Pointers, and at those
        /// of earlier calls, case-folded.
        pub fn ignore_case(
            mut self,
            pointers: impl IntoIterator<Item = impl Into<String>>,
        ) -> Self {
            self.message.ignore_case.extend(pointers.into_iter().map(Into::into));
            self
        }

        /// Orders and totals the RFC 3339 strings at these JSON Pointers, and at those of earlier calls,
        /// as instants. A test whose operand is a time needs no option.
        pub fn as_time(mut self, pointers: impl IntoIterator<Item = impl Into<String>>) -> Self {
            self.message.as_time.extend(pointers.into_iter().map(Into::into));
            self
        }

        /// Uses this index instead of the planner's choice, and fails if the index cannot serve the
        /// query.
        pub fn index(mut self, name: impl Into<String>) -> Self {
            self.message.index = name.into();
            self
        }
    };
}
pub(super) use selection;

/// Defines the options that order the documents of a query.
macro_rules! ordering {
    () => {
        /// Orders by the part at this JSON Pointer, and then by key. Without a suitable index, the
        /// call fails, and the `command` in [`Error::metadata`] creates one.
        pub fn order_by(mut self, pointer: impl Into<String>) -> Self {
            self.message.order_by = Some(pointer.into());
            self
        }

        /// Orders by up to four fields, such as `["-/total", "/name"]`, where `-` means descending.
        /// Ties are in key order, in the direction of the last field. Excludes [`Self::order_by`],
        /// and needs a suitable index.
        pub fn sort(mut self, fields: impl IntoIterator<Item = impl Into<String>>) -> Self {
            self.message.sort = fields.into_iter().map(Into::into).collect();
            self
        }
    };
}

/// The builder of [`Client::query`].
#[derive(Debug, Clone)]
#[must_use = "call `stream` to read the results"]
pub struct Query {
    call: Call,
    message: pb::QueryRequest,
    limit: Option<u64>,
}

impl Query {
    selection!();
    ordering!();
    options!(bounds, projection, reverse, limit, page_size, consistency, timeout);

    /// Returns the entries, fetching pages on demand.
    pub fn stream(self) -> ResultStream<Entry> {
        ResultStream::paged(self, |mut query| async move {
            let mut page = query.next_page().await?;
            query.message.page_token = page.next_page_token;
            if let Some(left) = &mut query.limit {
                page.items.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
                *left -= page.items.len() as u64;
            }

            let has_more = !query.message.page_token.is_empty() && query.limit != Some(0);
            Ok((page.items.into_iter().map(Entry::new).collect(), has_more.then_some(query)))
        })
    }

    /// Runs the first page, and returns how it was read instead of its entries.
    pub async fn explain(mut self) -> Result<QueryPlan> {
        self.message.explain = true;
        let page = self.next_page().await?;
        QueryPlan::from_proto(page.plan, page.items.len())
    }

    /// Returns one page, for applications that page across their own requests. `token` is empty, or
    /// the [`QueryPage::next_page_token`] of the same query. `limit` applies to this page.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// client.batch_put([("pages/a", 1), ("pages/b", 2)]).await?;
    /// let query = client.query().prefix("pages/").limit(1);
    /// let first = query.clone().page("").await?;
    /// let second = query.page(first.next_page_token).await?;
    /// assert_eq!(second.entries[0].key(), "pages/b");
    /// # Ok(()) });
    /// ```
    pub async fn page(mut self, token: impl Into<String>) -> Result<QueryPage> {
        self.message.page_token = token.into();
        let page = self.next_page().await?;
        let entries = page.items.into_iter().map(Entry::new).collect();
        Ok(QueryPage { entries, next_page_token: page.next_page_token })
    }

    async fn next_page(&self) -> Result<pb::QueryResponse> {
        let limit = page_limit(self.limit, self.message.limit);
        let request = pb::QueryRequest { limit, ..self.message.clone() };
        Ok(self.call.clone().client()?.query(request).await?)
    }
}

/// The result of [`Query::page`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueryPage {
    /// The entries. A page may be empty and still have a token.
    pub entries: Vec<Entry>,
    /// The token of the next page, which is empty on the last page.
    pub next_page_token: String,
}

/// The result of [`Query::explain`]. Some shards may use an index while others scan.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueryPlan {
    /// The names of the indexes that were used.
    pub indexes: Vec<String>,
    /// The number of shards that were read.
    pub shards_read: u32,
    /// The number of those shards that scanned the key range instead of using an index.
    pub shards_scanned: u32,
    /// Why a shard used no index. Empty if no shard scanned.
    pub scan_reason: String,
    /// The number of documents that were read to produce the page.
    pub rows_examined: u64,
    /// The number of entries or groups in the page.
    pub rows_returned: u64,
    /// The number of index entries that were read, including the planner's probes.
    pub entries_examined: u64,
    /// The number of deleted, expired or overwritten rows that were skipped.
    pub rows_skipped: u64,
    /// The command that creates an index for this query. Empty if no further index would help.
    pub advice: String,
}

impl QueryPlan {
    pub(super) fn from_proto(plan: Option<pb::QueryPlan>, rows_returned: usize) -> Result<Self> {
        let plan = plan.ok_or_else(|| Error::unexpected("page without a plan"))?;
        Ok(Self {
            indexes: plan.indexes,
            shards_read: plan.shards_read,
            shards_scanned: plan.shards_scanned,
            scan_reason: plan.scan_reason,
            rows_examined: plan.rows_examined,
            rows_returned: rows_returned as u64,
            entries_examined: plan.entries_examined,
            rows_skipped: plan.rows_skipped,
            advice: plan.advice,
        })
    }
}

/// The builder of [`Client::query_count`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct QueryCount {
    call: Call,
    message: pb::QueryRequest,
}

awaitable!(QueryCount => u64);

impl QueryCount {
    selection!();
    ordering!();
    options!(bounds, consistency, timeout);

    async fn send(self) -> Result<u64> {
        count_pages(self.call, self.message).await
    }
}

/// Adds up the pages of a query with `count_only`.
pub(super) async fn count_pages(call: Call, mut query: pb::QueryRequest) -> Result<u64> {
    let client = call.client()?;
    let mut total = 0;
    loop {
        let page = client.query(query.clone()).await?;
        total += page.count;
        if page.next_page_token.is_empty() {
            return Ok(total);
        }
        query.page_token = page.next_page_token;
    }
}
