//! Sums, minimums, maximums and averages over the documents of a query.

use super::field::AnyTest;
use super::query::selection;
use super::request::{Call, awaitable, options};
use super::{AggregateGroup, Client, QueryPlan, QueryTest, Result};
use crate::proto::v1 as pb;

impl Client {
    /// Counts the selected documents, and totals the parts at up to eight JSON Pointers. Returns
    /// exactly one group, unless the documents are grouped.
    ///
    /// The totals are JSON text, so that they stay exact. Parse them with a decimal type.
    ///
    /// ```
    /// # use serde_json::json;
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// client.put("sales/1", &json!({"status": "paid", "total": 0.1})).await?;
    /// client.put("sales/2", &json!({"status": "paid", "total": 0.2})).await?;
    ///
    /// let groups = client.aggregate().prefix("sales/").fields(["/total"]).group_by("/status").await?;
    /// assert_eq!(groups[0].value(), r#""paid""#);
    /// assert_eq!(groups[0].fields[0].sum(), "0.3");
    /// # Ok(()) });
    /// ```
    pub fn aggregate(&self) -> Aggregate {
        Aggregate { call: self.call(), message: pb::AggregateRequest::default() }
    }
}

/// The builder of [`Client::aggregate`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Aggregate {
    call: Call,
    message: pb::AggregateRequest,
}

awaitable!(Aggregate => Vec<AggregateGroup>);

impl Aggregate {
    selection!();
    options!(bounds, consistency, timeout);

    /// Totals the parts at these JSON Pointers, and at those of earlier calls. Without any, the
    /// call only counts.
    pub fn fields(mut self, pointers: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.message.fields.extend(pointers.into_iter().map(Into::into));
        self
    }

    /// Returns one group for each value at this JSON Pointer, in the order of the values.
    pub fn group_by(mut self, pointer: impl Into<String>) -> Self {
        self.message.group_by = Some(pointer.into());
        self
    }

    /// Sends the first request, and returns how it was read instead of the totals.
    pub async fn explain(mut self) -> Result<QueryPlan> {
        self.message.explain = true;
        let page = self.call.client()?.aggregate(self.message).await?;
        QueryPlan::from_proto(page.plan, page.groups.len())
    }

    async fn send(mut self) -> Result<Vec<AggregateGroup>> {
        let client = self.call.client()?;
        loop {
            let page = client.aggregate(self.message.clone()).await?;
            if page.next_page_token.is_empty() {
                return Ok(page.groups);
            }
            self.message.page_token = page.next_page_token;
        }
    }
}
