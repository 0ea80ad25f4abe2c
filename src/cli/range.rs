//! `range`, `scan` and `count`: read a range of keys.

use serde_json::{Value, json};

use super::args::{Connection, ConsistencyArgs, OutputArgs, OutputFormat};
use super::error::Result;
use super::filter::{FilterArgs, ProjectionArgs};
use super::output::{Item, Output, print_message, visible};
use crate::proto::v1::{CountRequest, RangeRequest, ScanRequest};

/// Options that select keys.
#[derive(clap::Args)]
struct SelectionArgs {
    /// Select only keys with this prefix
    #[arg(value_name = "PREFIX", conflicts_with = "prefix")]
    start_of_keys: Option<String>,
    /// The same as PREFIX
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Start of the range (inclusive); defaults to the first key
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    start: String,
    /// End of the range (exclusive); unbounded by default
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    end: String,
    #[command(flatten)]
    filter: FilterArgs,
}

/// Options for the order and the content of a listing.
#[derive(clap::Args)]
struct ListingArgs {
    /// List keys in descending order
    #[arg(long)]
    reverse: bool,
    /// Omit values
    #[arg(long)]
    keys_only: bool,
    #[command(flatten)]
    projection: ProjectionArgs,
}

const RANGE_HELP: &str = "A page has at most 1,000 keys (or --limit) and at most 4 MiB. If more keys follow, the token for
the next page is printed on standard error, or as nextPageToken in JSON.
Use `kvstore scan` to read a whole range without paging.";

/// `kvstore range`.
#[derive(clap::Args)]
#[command(after_help = RANGE_HELP)]
pub(super) struct Range {
    #[command(flatten)]
    which: SelectionArgs,
    #[command(flatten)]
    listing: ListingArgs,
    /// List one folder level: keys that contain this text after the prefix appear as one folder
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    delimiter: Option<String>,
    /// Maximum number of keys in the page
    #[arg(long, value_name = "NUMBER")]
    limit: Option<u32>,
    /// Continue from the page that returned this token; keep the other options the same
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    page_token: String,
    #[command(flatten)]
    reading: ConsistencyArgs,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

impl Range {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let mut request = RangeRequest {
            start_key: self.which.start,
            end_key: self.which.end,
            prefix: self.which.prefix.or(self.which.start_of_keys),
            limit: self.limit,
            reverse: self.listing.reverse,
            keys_only: self.listing.keys_only,
            filter: self.which.filter.tests,
            fields: self.listing.projection.pointers(),
            page_token: self.page_token,
            delimiter: self.delimiter.unwrap_or_default(),
            consistency: self.reading.consistency(),
        };
        let client = self.connection.client();
        // Skip the empty pages that a filter can produce, because they look like "no match".
        let page = loop {
            let page = client.range(request.clone()).await?;
            if !page.items.is_empty()
                || !page.prefixes.is_empty()
                || page.next_page_token.is_empty()
            {
                break page;
            }
            request.page_token = page.next_page_token;
        };
        let items = page.items.into_iter().map(Item::from);
        if self.form.is_json() {
            let items = items.map(|item| item.to_json()).collect::<Vec<_>>().join(",");
            let prefixes = if request.delimiter.is_empty() {
                String::new()
            } else {
                format!(",\"prefixes\":{}", Value::from(page.prefixes))
            };
            let next = Value::from(page.next_page_token);
            return output
                .line(&format!("{{\"items\":[{items}]{prefixes},\"nextPageToken\":{next}}}"));
        }
        let folders = page.prefixes.into_iter().map(|key| (visible(&key, false).into_owned(), key));
        let mut lines: Vec<_> =
            items.map(|item| (item.to_text(), item.key)).chain(folders).collect();
        lines.sort_by(|(_, a), (_, b)| if request.reverse { b.cmp(a) } else { a.cmp(b) });
        for (line, _) in lines {
            output.line(&line)?;
        }
        output.finish()?;
        if !page.next_page_token.is_empty() {
            let token = page.next_page_token;
            print_message(&format!("more follow: --page-token {token}"));
        }
        Ok(())
    }
}

const SCAN_HELP: &str = "Each line is a JSON object that `kvstore batch` can import byte for byte:
  kvstore scan user/ > users.ndjson
  kvstore batch users.ndjson --endpoint http://other:9090
Keys written during the scan may or may not be included. Use `--consistency snapshot` for a
point-in-time export.
Keys that expire are exported with their remaining TTL, which restarts when they are imported.
Leases are not exported, so leased keys need `batch --lease-ttl` or `batch --skip-invalid`.
With `--output text` each line is a key, a tab and its value.";

/// `kvstore scan`.
#[derive(clap::Args)]
#[command(after_help = SCAN_HELP)]
pub(super) struct Scan {
    #[command(flatten)]
    which: SelectionArgs,
    #[command(flatten)]
    listing: ListingArgs,
    /// Maximum total number of keys
    #[arg(long, value_name = "NUMBER")]
    limit: Option<u64>,
    #[command(flatten)]
    reading: ConsistencyArgs,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

impl Scan {
    /// Applies the defaults of `kvstore ls`: keys only, as text.
    pub(super) fn keys(mut self) -> Self {
        self.listing.keys_only = true;
        self.form.form.get_or_insert(OutputFormat::Text);
        self
    }

    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let request = ScanRequest {
            start_key: self.which.start,
            end_key: self.which.end,
            prefix: self.which.prefix.or(self.which.start_of_keys),
            limit: self.limit,
            reverse: self.listing.reverse,
            keys_only: self.listing.keys_only,
            filter: self.which.filter.tests,
            fields: self.listing.projection.pointers(),
            consistency: self.reading.consistency(),
        };
        let client = self.connection.client();
        // The next match may be far away, so show each match at once.
        let flushes = !request.filter.is_empty() && Output::is_terminal();
        let mut items = client.scan(request);
        while let Some(item) = items.next().await? {
            let item = Item::from(item);
            let text = self.form.form == Some(OutputFormat::Text);
            output.line(&if text { item.to_text() } else { item.to_json() })?;
            if flushes {
                output.finish()?;
            }
        }
        Ok(())
    }
}

/// `kvstore count`.
#[derive(clap::Args)]
pub(super) struct Count {
    #[command(flatten)]
    which: SelectionArgs,
    #[command(flatten)]
    reading: ConsistencyArgs,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

impl Count {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let request = CountRequest {
            start_key: self.which.start,
            end_key: self.which.end,
            prefix: self.which.prefix.or(self.which.start_of_keys),
            filter: self.which.filter.tests,
            page_token: String::new(),
            consistency: self.reading.consistency(),
        };
        let count = self.connection.client().count(request).await?;
        if self.form.is_json() {
            return output.json(&json!({ "count": count }));
        }
        output.line(&count.to_string())
    }
}
