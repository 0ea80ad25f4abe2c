//! `range`, `scan`, `ls` and `count`: read a range of keys.

use kvstore_backup::points::format_time;
use kvstore_net::Client;
use kvstore_net::proto::v1::{
    CountRequest, QueryRequest, RangeRequest, RangeResponse, ScanRequest,
};
use kvstore_tools::args::{
    Connection, ConsistencyArgs, OutputArgs, RawTextArgs, TableFormat, TableOutputArgs,
};
use kvstore_tools::error::Result;
use kvstore_tools::export::{Export, ExportFormat, LineFormat, page_lines};
use kvstore_tools::output::{Item, Output, print_message};
use kvstore_tools::table::CsvExport;
use serde_json::{Value, json};

use super::filter::ProjectionArgs;
use super::key_history::{PAST_PAGE_KEYS_MAX, page_at, point_in_time};
use super::query::Pages;
use super::selection::SelectionArgs;

/// Options for the order and the content of a listing.
#[derive(clap::Args)]
struct ListingArgs {
    /// List in descending order
    #[arg(long)]
    reverse: bool,
    /// Omit values
    #[arg(long, conflicts_with = "raw_text")]
    keys_only: bool,
    #[command(flatten)]
    projection: ProjectionArgs,
    #[command(flatten)]
    raw: RawTextArgs,
    /// List the keys as they were at this time, such as 2026-12-28T09:41:00Z or '5m ago'; one history
    /// policy must cover them
    #[arg(long, value_name = "TIME", value_parser = point_in_time)]
    #[arg(conflicts_with_all = ["tests", "order_by", "ignore_case", "as_time", "index", "explain"])]
    #[arg(conflicts_with_all = ["reverse", "fields", "consistency"])]
    at: Option<u64>,
}

impl ListingArgs {
    fn line_format(&self, format: TableFormat) -> LineFormat {
        let is_json = format == TableFormat::Json;
        LineFormat { is_json, raw_form: self.raw.form(!is_json) }
    }

    fn export(&self, format: TableFormat) -> Result<Export> {
        let pointers = self.projection.pointers();
        Ok(Export::new(match format {
            TableFormat::Text | TableFormat::Json => ExportFormat::Lines(self.line_format(format)),
            TableFormat::Csv if pointers.is_empty() && !self.keys_only => {
                ExportFormat::Csv(CsvExport::of_documents()?)
            }
            TableFormat::Csv => ExportFormat::Csv(CsvExport::of_fields(pointers)),
        }))
    }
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
    #[arg(conflicts_with = "at")]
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
    form: TableOutputArgs,
    #[command(flatten)]
    pub(super) connection: Connection,
}

impl Range {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let format = self.form.form.unwrap_or(TableFormat::Text);
        if self.delimiter.is_some() {
            self.which.check_for_delimiter(format)?;
        }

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
        if let Some(time_ms) = self.listing.at {
            let (items, next_page_token) = page_at(&client, &request, time_ms).await?;
            let page =
                Page { items, prefixes: Vec::new(), next_page_token, time_ms: Some(time_ms) };
            return page.print(&request, &self.listing, format, output);
        }

        self.which.check_ordering(&client).await;
        let mut query = self.which.extend(&request).map(|query| Pages::new(&client, query, None));
        // Skip the empty pages that a filter can produce, because they look like "no match".
        let page = loop {
            let page = match &mut query {
                Some(pages) => {
                    let page = pages.next().await?.expect("the previous page had a token");
                    let next_page_token = page.next_page_token;
                    RangeResponse { items: page.items, next_page_token, ..RangeResponse::default() }
                }
                None => client.range(request.clone()).await?,
            };
            if !page.items.is_empty()
                || !page.prefixes.is_empty()
                || page.next_page_token.is_empty()
            {
                break page;
            }
            request.page_token = page.next_page_token;
        };
        if is_first_page && page.items.is_empty() && page.prefixes.is_empty() {
            self.which.warn_of_other_types(&client).await;
        }

        let RangeResponse { items, prefixes, next_page_token, .. } = page;
        let items = items.into_iter().map(Item::from).collect();
        let page = Page { items, prefixes, next_page_token, time_ms: None };
        page.print(&request, &self.listing, format, output)?;
        query.map_or(Ok(()), |pages| pages.explain(output))
    }
}

/// The result of `range`.
struct Page {
    items: Vec<Item>,
    prefixes: Vec<String>,
    next_page_token: String,
    /// The value of `--at`, which the next page must repeat exactly, because '5m ago' moves.
    time_ms: Option<u64>,
}

impl Page {
    fn print(
        self,
        request: &RangeRequest,
        listing: &ListingArgs,
        format: TableFormat,
        output: &mut Output,
    ) -> Result<()> {
        let lines = listing.line_format(format);
        let mut items = self.items.into_iter();
        let time = self.time_ms.map(format_time);
        if format == TableFormat::Json {
            let items =
                items.map(|item| item.to_json_with(lines.raw_form)).collect::<Vec<_>>().join(",");
            let extra = match time {
                Some(time) => format!(",\"time\":\"{time}\""),
                None if request.delimiter.is_empty() => String::new(),
                None => format!(",\"prefixes\":{}", Value::from(self.prefixes)),
            };
            let next = Value::from(self.next_page_token);
            return output
                .line(&format!("{{\"items\":[{items}]{extra},\"nextPageToken\":{next}}}"));
        }

        if format == TableFormat::Csv {
            let mut export = listing.export(format)?;
            items.try_for_each(|item| export.print(&item, output))?;
            export.finish(output)?;
        } else {
            for line in
                page_lines(&mut items, self.prefixes, request.reverse, lines, output.notation)
            {
                output.line(&line)?;
            }
        }
        output.finish()?;
        if !self.next_page_token.is_empty() {
            let at = time.map_or_default(|time| format!("--at {time} "));
            print_message(&format!("more follow: {at}--page-token {}", self.next_page_token));
        }
        Ok(())
    }
}

const SCAN_HELP: &str = "Each line is a JSON object that `kvstore batch` can import byte for byte:
  kvstore scan user/ > users.ndjson
  kvstore batch users.ndjson --endpoint http://other:9090
The export shows one point in time, and fails if a node that it reads stops. With
`--consistency linearizable` it continues at another node, but may show half of a transaction.
Keys that expire are exported with their remaining TTL, which restarts when they are imported.
Leases are not exported, so leased keys need `batch --lease-ttl` or `batch --skip-invalid`.
With `--output text` each line is a key, a tab and its value.
With `--output csv` each of the --fields is a column, or else each top-level member:
  kvstore scan user/ --fields name,address.city --output csv > users.csv";

/// `kvstore scan`.
#[derive(clap::Args)]
#[command(after_help = SCAN_HELP)]
#[command(mut_arg("consistency", |it| it.default_value("snapshot")))]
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
    form: TableOutputArgs,
    #[command(flatten)]
    pub(super) connection: Connection,
}

impl Scan {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let range = RangeRequest {
            reverse: self.listing.reverse,
            keys_only: self.listing.keys_only,
            fields: self.listing.projection.pointers(),
            consistency: self.reading.consistency(),
            ..self.which.query()
        };
        let client = self.connection.client();
        if let Some(time_ms) = self.listing.at {
            return self.run_at(&client, range, time_ms, output).await;
        }

        self.which.check_ordering(&client).await;
        if let Some(query) = self.which.extend(&range) {
            return self.run_query(&client, query, output).await;
        }

        let request = ScanRequest {
            start_key: range.start_key,
            end_key: range.end_key,
            prefix: range.prefix,
            limit: self.limit,
            reverse: range.reverse,
            keys_only: range.keys_only,
            filter: range.filter,
            fields: range.fields,
            consistency: range.consistency,
        };
        let mut export = self.export()?;
        export.scan(&client, request, output).await?;
        self.warn_if_empty(&export, &client).await;
        export.finish(output)
    }

    async fn run_at(
        &self,
        client: &Client,
        mut range: RangeRequest,
        time_ms: u64,
        output: &mut Output,
    ) -> Result<()> {
        let mut export = self.export()?;
        let mut left = self.limit.unwrap_or(u64::MAX);
        loop {
            range.limit = Some(u32::try_from(left).unwrap_or(u32::MAX).min(PAST_PAGE_KEYS_MAX));
            let (items, next_page_token) = page_at(client, &range, time_ms).await?;
            items.iter().try_for_each(|item| export.print(item, output))?;

            left = left.saturating_sub(items.len() as u64);
            if left == 0 || next_page_token.is_empty() {
                return export.finish(output);
            }
            range.page_token = next_page_token;
        }
    }

    async fn run_query(
        &self,
        client: &Client,
        query: QueryRequest,
        output: &mut Output,
    ) -> Result<()> {
        let mut pages = Pages::new(client, query, self.limit);
        let mut export = self.export()?;
        while let Some(page) = pages.next().await? {
            export.page(page, output)?;
        }

        self.warn_if_empty(&export, client).await;
        export.finish(output)?;
        pages.explain(output)
    }

    fn export(&self) -> Result<Export> {
        self.listing.export(self.form.form.unwrap_or(TableFormat::Json))
    }

    /// Explains an empty result. Also warns if every projection was empty, because importing them
    /// would erase the documents.
    async fn warn_if_empty(&self, export: &Export, client: &Client) {
        if !export.has_items {
            self.which.warn_of_other_types(client).await;
        } else if !export.has_content && !self.listing.projection.pointers().is_empty() {
            print_message("warning: no document has any of the --fields, so every value is {}");
        }
    }
}

/// `kvstore ls`: a scan of keys only, as text by default.
#[derive(clap::Args)]
pub(super) struct Ls {
    /// List one folder level: keys that contain this text after the prefix appear as one folder
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    #[arg(conflicts_with = "at")]
    delimiter: Option<String>,
    #[command(flatten)]
    pub(super) scan: Scan,
}

impl Ls {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let mut scan = self.scan;
        scan.listing.keys_only = true;
        let format = *scan.form.form.get_or_insert(TableFormat::Text);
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
        scan.which.check_for_delimiter(format)?;

        let mut printed = 0;
        loop {
            let page = client.range(request.clone()).await?;
            let mut items = page.items.into_iter().map(Item::from);
            let lines = scan.listing.line_format(format);
            for line in
                page_lines(&mut items, page.prefixes, request.reverse, lines, output.notation)
            {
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
            scan.which.warn_of_other_types(&client).await;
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
    pub(super) connection: Connection,
}

impl Count {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let range = RangeRequest { consistency: self.reading.consistency(), ..self.which.query() };
        let client = self.connection.client();
        self.which.check_ordering(&client).await;
        if let Some(mut query) = self.which.extend(&range) {
            query.count_only = true;
            let mut pages = Pages::new(&client, query, None);
            let mut count = 0;
            while let Some(page) = pages.next().await? {
                count += page.count;
            }
            self.print(&client, count, output).await?;
            return pages.explain(output);
        }

        let request = CountRequest {
            start_key: range.start_key,
            end_key: range.end_key,
            prefix: range.prefix,
            filter: range.filter,
            page_token: String::new(),
            consistency: range.consistency,
        };
        let count = client.count(request).await?;
        self.print(&client, count, output).await
    }

    async fn print(&self, client: &Client, count: u64, output: &mut Output) -> Result<()> {
        if count == 0 {
            self.which.warn_of_other_types(client).await;
        }
        self.form.done(output, &count.to_string(), &json!({ "count": count }))
    }
}
