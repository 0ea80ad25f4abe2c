//! `range` and `scan`: list many keys in order.

use super::args::{Connection, ConsistencyArgs, OutputArgs, OutputFormat};
use super::error::Result;
use super::output::{Item, Output, print_message};
use crate::proto::v1::{RangeRequest, ScanRequest};

/// Options that select which keys to list, and whether to include values.
#[derive(clap::Args)]
struct SelectionArgs {
    /// List only keys with this prefix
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
    /// List keys in descending order
    #[arg(long)]
    reverse: bool,
    /// Omit values
    #[arg(long)]
    keys_only: bool,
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
        let request = RangeRequest {
            start_key: self.which.start,
            end_key: self.which.end,
            prefix: self.which.prefix.or(self.which.start_of_keys),
            limit: self.limit,
            reverse: self.which.reverse,
            keys_only: self.which.keys_only,
            page_token: self.page_token,
            consistency: self.reading.consistency(),
        };
        let page = self.connection.client().range(request).await?;
        let items = page.items.into_iter().map(Item::from);
        if self.form.is_json() {
            let items: Vec<String> = items.map(|item| item.to_json()).collect();
            let next = serde_json::Value::from(page.next_page_token);
            return output
                .line(&format!("{{\"items\":[{}],\"nextPageToken\":{next}}}", items.join(",")));
        }
        for item in items {
            output.line(&item.to_text())?;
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
With `--output text` each line is a key, a tab and its value.";

/// `kvstore scan`.
#[derive(clap::Args)]
#[command(after_help = SCAN_HELP)]
pub(super) struct Scan {
    #[command(flatten)]
    which: SelectionArgs,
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
        self.which.keys_only = true;
        self.form.form.get_or_insert(OutputFormat::Text);
        self
    }

    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let request = ScanRequest {
            start_key: self.which.start,
            end_key: self.which.end,
            prefix: self.which.prefix.or(self.which.start_of_keys),
            limit: self.limit,
            reverse: self.which.reverse,
            keys_only: self.which.keys_only,
            consistency: self.reading.consistency(),
        };
        let client = self.connection.client();
        let mut items = client.scan(request);
        while let Some(item) = items.next().await? {
            let item = Item::from(item);
            let text = self.form.form == Some(OutputFormat::Text);
            output.line(&if text { item.to_text() } else { item.to_json() })?;
        }
        Ok(())
    }
}
