//! `range`, `scan`, `ls` and `count`: read a range of keys.

use serde_json::{Value, json};

use super::args::{Connection, ConsistencyArgs, OutputArgs, OutputFormat};
use super::error::Result;
use super::filter::{FilterArgs, ProjectionArgs, warn_of_other_types};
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

impl SelectionArgs {
    /// Returns a request for the selected keys, with defaults for all other options.
    fn query(&self) -> RangeRequest {
        RangeRequest {
            start_key: self.start.clone(),
            end_key: self.end.clone(),
            prefix: self.prefix.clone().or_else(|| self.start_of_keys.clone()),
            filter: self.filter.tests.clone(),
            ..RangeRequest::default()
        }
    }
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
        let is_first_page = self.page_token.is_empty();
        let mut request = RangeRequest {
            limit: self.limit,
            reverse: self.listing.reverse,
            keys_only: self.listing.keys_only,
            fields: self.listing.projection.pointers(),
            page_token: self.page_token,
            delimiter: self.delimiter.unwrap_or_default(),
            consistency: self.reading.consistency(),
            ..self.which.query()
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
        if is_first_page && page.items.is_empty() && page.prefixes.is_empty() {
            warn_of_other_types(&client, self.which.query()).await;
        }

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
        for line in page_lines(items, page.prefixes, request.reverse, false) {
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

/// Formats the items and folders of a page as one line each, in key order.
fn page_lines(
    items: impl Iterator<Item = Item>,
    folders: Vec<String>,
    reverse: bool,
    is_json: bool,
) -> Vec<String> {
    let items = items.map(|item| (if is_json { item.to_json() } else { item.to_text() }, item.key));
    let folders = folders.into_iter().map(|key| {
        let line = if is_json {
            json!({ "prefix": key }).to_string()
        } else {
            visible(&key, false).into_owned()
        };
        (line, key)
    });

    let mut lines: Vec<_> = items.chain(folders).collect();
    lines.sort_by(|(_, a), (_, b)| if reverse { b.cmp(a) } else { a.cmp(b) });
    lines.into_iter().map(|(line, _)| line).collect()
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
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let query = self.which.query();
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
        let mut is_empty = true;
        while let Some(item) = items.next().await? {
            is_empty = false;
            let item = Item::from(item);
            let text = self.form.form == Some(OutputFormat::Text);
            output.line(&if text { item.to_text() } else { item.to_json() })?;
            if flushes {
                output.finish()?;
            }
        }

        if is_empty {
            warn_of_other_types(&client, query).await;
        }
        Ok(())
    }
}

/// `kvstore ls`: a scan of keys only, as text by default.
#[derive(clap::Args)]
pub(super) struct Ls {
    /// List one folder level: keys that contain this text after the prefix appear as one folder
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    delimiter: Option<String>,
    #[command(flatten)]
    scan: Scan,
}

impl Ls {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let mut scan = self.scan;
        scan.listing.keys_only = true;
        scan.form.form.get_or_insert(OutputFormat::Text);
        let Some(delimiter) = self.delimiter else { return scan.run(output).await };

        // The Scan call has no delimiter, so read all pages of a range.
        let client = scan.connection.client();
        let mut request = RangeRequest {
            delimiter,
            keys_only: true,
            reverse: scan.listing.reverse,
            consistency: scan.reading.consistency(),
            // The server rejects a limit of 0. Other limits apply to the total, not to a page.
            limit: (scan.limit == Some(0)).then_some(0),
            ..scan.which.query()
        };
        let mut printed = 0;
        loop {
            let page = client.range(request.clone()).await?;
            let items = page.items.into_iter().map(Item::from);
            for line in page_lines(items, page.prefixes, request.reverse, scan.form.is_json()) {
                output.line(&line)?;
                printed += 1;
                if scan.limit == Some(printed) {
                    return Ok(());
                }
            }

            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }

        if printed == 0 {
            warn_of_other_types(&client, scan.which.query()).await;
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
        let query = self.which.query();
        let request = CountRequest {
            start_key: self.which.start,
            end_key: self.which.end,
            prefix: self.which.prefix.or(self.which.start_of_keys),
            filter: self.which.filter.tests,
            page_token: String::new(),
            consistency: self.reading.consistency(),
        };
        let client = self.connection.client();
        let count = client.count(request).await?;
        if count == 0 {
            warn_of_other_types(&client, query).await;
        }

        self.form.done(output, &count.to_string(), &json!({ "count": count }))
    }
}
