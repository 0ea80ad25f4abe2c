//! `range`, `scan`, `ls` and `count`: read a range of keys.

use kvstore_internal_transfer::export::{Export, page_lines};
use kvstore_json::Field;
use serde_json::{Value, json};

use super::args::{Connection, ConsistencyArgs, OutputArgs, OutputFormat};
use super::error::{Error, Result};
use super::filter::{
    DocumentTest, Expressions, Pointers, ProjectionArgs, check_ordering, document_test, field_list,
    ordering, warn_of_other_types,
};
use super::key_history::{PAST_PAGE_KEYS_MAX, page_at, point_in_time};
use super::output::{Item, Output, print_message};
use super::query::Pages;
use crate::backup::points::format_time;
use crate::net::Client;
use crate::proto::v1::{
    CountRequest, FieldTest, MembershipTest, QueryRequest, RangeRequest, RangeResponse, ScanRequest,
};

/// Options that select keys.
#[derive(clap::Args)]
pub(super) struct SelectionArgs {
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
    /// Select documents that pass this test, such as 'age>=18', 'exists(email)', 'tags contains new',
    /// 'tags contains-any gift,rush' or 'size in [1,2]'; may be repeated, and all tests must hold
    #[allow(rustdoc::broken_intra_doc_links, reason = "the brackets are part of the help text")]
    #[arg(long = "where", value_name = "TEST", value_parser = document_test)]
    tests: Vec<DocumentTest>,
    /// Order by up to four fields instead of the key, such as -total,name, where - means descending;
    /// needs an index (see `kvstore index`)
    #[arg(long, value_name = "FIELD,...", value_parser = ordering, allow_hyphen_values = true)]
    order_by: Vec<Expressions>,
    /// Ignore the case of these fields' strings in --where and --order-by
    #[arg(long, value_name = "FIELD,...", value_parser = field_list)]
    ignore_case: Vec<Pointers>,
    /// Compare these fields' RFC 3339 strings as times, whatever their offset and precision
    #[arg(long, value_name = "FIELD,...", value_parser = field_list)]
    as_time: Vec<Pointers>,
    /// Use this index instead of the cheapest plan, and fail if it cannot serve the query
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    index: Option<String>,
    /// Also print on standard error which index was used, and how much data was examined
    #[arg(long)]
    explain: bool,
}

impl SelectionArgs {
    /// Returns a request for the selected keys, with defaults for all other options.
    fn query(&self) -> RangeRequest {
        RangeRequest {
            start_key: self.start.clone(),
            end_key: self.end.clone(),
            prefix: self.prefix.clone().or_else(|| self.start_of_keys.clone()),
            filter: self.split_tests().0,
            ..RangeRequest::default()
        }
    }

    fn split_tests(&self) -> (Vec<FieldTest>, Vec<MembershipTest>) {
        let mut fields = Vec::new();
        let mut memberships = Vec::new();
        for test in self.tests.iter().cloned() {
            match test {
                DocumentTest::Field(test) => fields.push(test),
                DocumentTest::Membership(test) => memberships.push(test),
            }
        }
        (fields, memberships)
    }

    fn tests_membership(&self) -> bool {
        self.tests.iter().any(|test| matches!(test, DocumentTest::Membership(_)))
    }

    /// True if an option exists only in the Query call.
    fn needs_query(&self) -> bool {
        !self.order_by.is_empty()
            || !self.ignore_case.is_empty()
            || !self.as_time.is_empty()
            || self.index.is_some()
            || self.explain
            || self.tests_membership()
    }

    /// Fails if the options cannot be used with a delimiter, which the Query call does not have.
    fn check_for_delimiter(&self) -> Result<()> {
        if self.needs_query() {
            let message = "--delimiter cannot be combined with --order-by, --ignore-case, --as-time, --index, --explain, or the tests `contains`, `contains-any` and `in`";
            return Err(Error::Usage(message.to_owned()));
        }
        Ok(())
    }

    /// Converts `range` to a Query if an option needs that call.
    fn extend(&self, range: &RangeRequest) -> Option<QueryRequest> {
        self.needs_query().then(|| self.to_query(range))
    }

    /// Returns a Query for the selected documents, with defaults for all other options.
    pub(super) fn query_request(&self) -> QueryRequest {
        self.to_query(&self.query())
    }

    fn to_query(&self, range: &RangeRequest) -> QueryRequest {
        assert!(range.delimiter.is_empty(), "`check_for_delimiter` rejects the combination");

        let range = range.clone();
        let mut request = QueryRequest::default();
        request.start_key = range.start_key;
        request.end_key = range.end_key;
        request.prefix = range.prefix.unwrap_or_default();
        request.filter = range.filter;
        request.membership = self.split_tests().1;
        request.ignore_case = self.ignore_case.concat();
        request.as_time = self.as_time.concat();
        request.index = self.index.clone().unwrap_or_default();
        request.reverse = range.reverse;
        request.limit = range.limit;
        request.page_token = range.page_token;
        request.consistency = range.consistency;
        request.keys_only = range.keys_only;
        request.fields = range.fields;
        request.explain = self.explain;

        match self.order_by.concat().as_slice() {
            // Release 0.4.0 has `order_by`, but not `sort`.
            [field] => {
                request.order_by = Some(field.pointer().to_string());
                request.reverse ^= field.is_descending();
            }
            fields => request.sort = fields.iter().map(Field::to_string).collect(),
        }
        request
    }

    async fn check_ordering(&self, client: &Client) {
        check_ordering(client, self.query(), &self.order_by.concat()).await;
    }

    /// After an empty result, warns if operands of another type would match. The probe cannot test
    /// membership or times, so it is skipped if there are such tests.
    pub(super) async fn warn_of_other_types(&self, client: &Client) {
        if !self.tests_membership() && self.as_time.is_empty() {
            warn_of_other_types(client, self.query()).await;
        }
    }
}

/// Options for the order and the content of a listing.
#[derive(clap::Args)]
struct ListingArgs {
    /// List in descending order
    #[arg(long)]
    reverse: bool,
    /// Omit values
    #[arg(long)]
    keys_only: bool,
    #[command(flatten)]
    projection: ProjectionArgs,
    /// List the keys as they were at this time, such as 2026-12-28T09:41:00Z or '5m ago'; one history
    /// policy must cover them
    #[arg(long, value_name = "TIME", value_parser = point_in_time)]
    #[arg(conflicts_with_all = ["tests", "order_by", "ignore_case", "as_time", "index", "explain"])]
    #[arg(conflicts_with_all = ["reverse", "fields", "consistency"])]
    at: Option<u64>,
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
    form: OutputArgs,
    #[command(flatten)]
    pub(super) connection: Connection,
}

impl Range {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        if self.delimiter.is_some() {
            self.which.check_for_delimiter()?;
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
            return page.print(&request, self.form.is_json(), output);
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
        page.print(&request, self.form.is_json(), output)?;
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
    fn print(self, request: &RangeRequest, is_json: bool, output: &mut Output) -> Result<()> {
        let mut items = self.items.into_iter();
        let time = self.time_ms.map(format_time);
        if is_json {
            let items = items.map(|item| item.to_json()).collect::<Vec<_>>().join(",");
            let extra = match time {
                Some(time) => format!(",\"time\":\"{time}\""),
                None if request.delimiter.is_empty() => String::new(),
                None => format!(",\"prefixes\":{}", Value::from(self.prefixes)),
            };
            let next = Value::from(self.next_page_token);
            return output
                .line(&format!("{{\"items\":[{items}]{extra},\"nextPageToken\":{next}}}"));
        }

        for line in page_lines(&mut items, self.prefixes, request.reverse, false, output.notation) {
            output.line(&line)?;
        }
        output.finish()?;
        if !self.next_page_token.is_empty() {
            let at = time.map(|time| format!("--at {time} ")).unwrap_or_default();
            print_message(&format!("more follow: {at}--page-token {}", self.next_page_token));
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
        let mut export = self.export();
        export.scan(&client, request, output).await?;
        self.warn_if_empty(&export, &client).await;
        Ok(())
    }

    async fn run_at(
        &self,
        client: &Client,
        mut range: RangeRequest,
        time_ms: u64,
        output: &mut Output,
    ) -> Result<()> {
        let mut export = self.export();
        let mut left = self.limit.unwrap_or(u64::MAX);
        loop {
            range.limit = Some(u32::try_from(left).unwrap_or(u32::MAX).min(PAST_PAGE_KEYS_MAX));
            let (items, next_page_token) = page_at(client, &range, time_ms).await?;
            items.iter().try_for_each(|item| export.print(item, output))?;

            left = left.saturating_sub(items.len() as u64);
            if left == 0 || next_page_token.is_empty() {
                return Ok(());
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
        let mut export = self.export();
        while let Some(page) = pages.next().await? {
            export.page(page, output)?;
        }

        self.warn_if_empty(&export, client).await;
        pages.explain(output)
    }

    fn export(&self) -> Export {
        Export::new(self.form.form == Some(OutputFormat::Text))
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
        scan.which.check_for_delimiter()?;

        let mut printed = 0;
        loop {
            let page = client.range(request.clone()).await?;
            let mut items = page.items.into_iter().map(Item::from);
            let is_json = scan.form.is_json();
            for line in
                page_lines(&mut items, page.prefixes, request.reverse, is_json, output.notation)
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

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    fn query(argument: &str) -> Option<QueryRequest> {
        let command = SelectionArgs::augment_args(clap::Command::new("scan"));
        let matches = command.try_get_matches_from(["scan", argument]).expect("valid syntax");
        let selection = SelectionArgs::from_arg_matches(&matches).expect("valid arguments");
        selection.extend(&selection.query())
    }

    /// Clusters of release 0.4.0 have no `sort`.
    #[test]
    fn only_several_fields_use_sort() {
        let one = query("--order-by=-a").expect("a query");
        assert_eq!((one.order_by.as_deref(), one.reverse, one.sort.len()), (Some("/a"), true, 0));

        let two = query("--order-by=a,-b").expect("a query");
        assert_eq!((two.order_by, two.reverse), (None, false));
        assert_eq!(two.sort, ["/a", "-/b"]);
    }

    /// Clusters of release 0.3.0 have no Query call.
    #[test]
    fn only_the_options_of_query_select_that_call() {
        for (argument, uses_query) in [
            ("user/", false),
            ("--where=age>=18", false),
            ("--where=tags contains new", true),
            ("--order-by=age", true),
            ("--explain", true),
            ("--ignore-case=name", true),
            ("--as-time=placed", true),
            ("--index=by-age", true),
        ] {
            assert_eq!(query(argument).is_some(), uses_query, "{argument}");
        }
    }
}
