//! Reads the pages of a Query for `range`, `scan`, `ls` and `count`, and describes its plan.
//!
//! These commands use Query only for the options that need it, such as `--order-by`, so that all
//! other command lines keep working with clusters that do not have it.

use std::collections::BTreeSet;
use std::fmt;

use kvstore_net::Client;
use kvstore_net::proto::v1::{QueryPlan, QueryRequest, QueryResponse};
use kvstore_tools::error::{Result, write_command};
use kvstore_tools::output::{Output, count, print_message};

/// The server's default page size. A larger limit is not sent as the page size, because it could
/// exceed the server's maximum.
const PAGE_SIZE_DEFAULT: u32 = 1000;

/// The pages of a query.
pub(super) struct Pages<'a> {
    client: &'a Client,
    request: QueryRequest,
    /// The number of items that remain of the total limit.
    left: Option<u64>,
    is_finished: bool,
    plan: Plan,
}

impl<'a> Pages<'a> {
    /// `limit` applies to all pages together, and replaces the page size in `request`.
    pub(super) fn new(client: &'a Client, request: QueryRequest, limit: Option<u64>) -> Self {
        Self { client, request, left: limit, is_finished: false, plan: Plan::default() }
    }

    /// Returns the next page, which may be empty, or `None` after the last page.
    pub(super) async fn next(&mut self) -> Result<Option<QueryResponse>> {
        if self.is_finished {
            return Ok(None);
        }
        if let Some(left) = self.left {
            self.request.limit = u32::try_from(left).ok().filter(|left| *left < PAGE_SIZE_DEFAULT);
        }

        let mut page = self.client.query(self.request.clone()).await?;
        if let Some(left) = &mut self.left {
            page.items.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
            *left -= page.items.len() as u64;
        }
        self.request.page_token.clone_from(&page.next_page_token);
        self.is_finished = page.next_page_token.is_empty() || self.left == Some(0);

        self.plan.add(page.plan.take().unwrap_or_default());
        self.plan.matches +=
            if self.request.count_only { page.count } else { page.items.len() as u64 };
        Ok(Some(page))
    }

    /// With `--explain`, prints the plan of the pages so far. It goes to standard error, after the
    /// results, so that standard output stays valid NDJSON.
    pub(super) fn explain(&self, output: &mut Output) -> Result<()> {
        if self.request.explain {
            output.finish()?;
            print_message(&self.plan.to_string());
        }
        Ok(())
    }
}

/// The combined plans of several pages.
#[derive(Default)]
pub(super) struct Plan {
    indexes: BTreeSet<String>,
    /// The most shards that one page read. Later pages skip the shards that are exhausted.
    shards_read: u32,
    shards_scanned: u32,
    scan_reason: String,
    rows_examined: u64,
    entries_examined: u64,
    rows_skipped: u64,
    advice: String,
    pub(super) matches: u64,
}

impl Plan {
    pub(super) fn add(&mut self, page: QueryPlan) {
        self.indexes.extend(page.indexes);
        self.shards_read = self.shards_read.max(page.shards_read);
        self.shards_scanned = self.shards_scanned.max(page.shards_scanned);
        self.rows_examined += page.rows_examined;
        self.entries_examined += page.entries_examined;
        self.rows_skipped += page.rows_skipped;
        if self.scan_reason.is_empty() {
            self.scan_reason = page.scan_reason;
        }
        if self.advice.is_empty() {
            self.advice = page.advice;
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut sources: Vec<_> = self.indexes.iter().map(|name| format!("index {name}")).collect();
        if self.shards_scanned > 0 {
            let shards = count(self.shards_scanned.into(), "shard", "shards");
            let scope = if sources.is_empty() { String::new() } else { format!(" of {shards}") };
            sources.push(format!("scan{scope} ({})", self.scan_reason));
        }
        if sources.is_empty() {
            sources.push("empty range".to_owned());
        }

        let sources = sources.join(", ");
        let shards = count(self.shards_read.into(), "shard", "shards");
        let examined = count(self.rows_examined, "document", "documents");
        write!(
            f,
            "plan: {sources}; {shards} read, {examined} examined, {} returned",
            self.matches
        )?;

        if self.entries_examined > 0 {
            let entries = count(self.entries_examined, "index entry", "index entries");
            write!(f, "; {entries} examined")?;
        }
        if self.rows_skipped > 0 {
            write!(f, "; {} skipped", count(self.rows_skipped, "dead row", "dead rows"))?;
        }

        if !self.advice.is_empty() {
            f.write_str("\nto avoid the scan, run: ")?;
            write_command(f, &self.advice)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_combines_pages_that_used_an_index_and_a_scan() {
        let first = QueryPlan {
            shards_read: 4,
            shards_scanned: 3,
            scan_reason: "building".to_owned(),
            rows_examined: 90,
            rows_skipped: 2,
            ..Default::default()
        };
        let second = QueryPlan {
            indexes: vec!["by-age".to_owned()],
            shards_read: 2,
            rows_examined: 10,
            entries_examined: 12,
            rows_skipped: 3,
            ..Default::default()
        };

        let mut plan = Plan { matches: 7, ..Plan::default() };
        plan.add(first);
        plan.add(second);
        assert_eq!(
            plan.to_string(),
            "plan: index by-age, scan of 3 shards (building); 4 shards read, 100 documents examined, 7 returned; 12 index entries examined; 5 dead rows skipped"
        );
    }
}
