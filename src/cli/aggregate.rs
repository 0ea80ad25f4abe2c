//! `aggregate`: sums, minimums, maximums and averages of fields.

use kvstore_net::proto::v1::{AggregateGroup, AggregateRequest, FieldTotals};
use kvstore_tools::args::{Connection, ConsistencyArgs, TableFormat, TableOutputArgs};
use kvstore_tools::document::{compact, is_widely_readable};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, print_message, quoted, visible};
use kvstore_tools::table::print_table;

use super::filter::{Pointers, field, field_list};
use super::query::Plan;
use super::selection::SelectionArgs;

const HELP: &str =
    "Sums are exact. A document is skipped for a field that is missing or not a number.
With --as-time, a field's minimum and maximum are its earliest and its latest time.
JSON and CSV output have one line for each group.
  kvstore aggregate orders/ --fields total,tax --group-by status --where 'total>0'";

/// `kvstore aggregate`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
#[command(mut_arg("order_by", |it| it.hide(true)))]
#[command(mut_arg("ignore_case", |it| it.help("Ignore the case of these fields' strings in --where and --group-by")))]
pub(super) struct Aggregate {
    /// Total up to eight fields, such as total,tax; without this option, only count
    #[arg(long, value_name = "FIELD,...", value_parser = field_list)]
    fields: Vec<Pointers>,
    /// Print separate totals for each value of this field
    #[arg(long, value_name = "FIELD", value_parser = field)]
    group_by: Option<String>,
    #[command(flatten)]
    which: SelectionArgs,
    #[command(flatten)]
    reading: ConsistencyArgs,
    #[command(flatten)]
    form: TableOutputArgs,
    #[command(flatten)]
    pub(super) connection: Connection,
}

impl Aggregate {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let mut request = self.request()?;
        let client = self.connection.client();
        let mut plan = Plan::default();

        let groups = loop {
            let response = client.aggregate(request.clone()).await?;
            plan.add(response.plan.unwrap_or_default());
            if response.next_page_token.is_empty() {
                break response.groups;
            }
            request.page_token = response.next_page_token;
        };

        plan.matches = groups.iter().map(|group| group.count).sum();
        if plan.matches == 0 {
            self.which.warn_of_other_types(&client).await;
        }

        match self.form.form.unwrap_or(TableFormat::Text) {
            TableFormat::Text => output.table(&self.table(&groups))?,
            TableFormat::Json => {
                groups.iter().try_for_each(|group| output.line(&group_json(group)))?;
            }
            TableFormat::Csv => self.print_csv(&groups, output)?,
        }
        if request.explain {
            output.finish()?;
            print_message(&plan.to_string());
        }
        Ok(())
    }

    fn request(&self) -> Result<AggregateRequest> {
        let query = self.which.query_request();
        if query.order_by.is_some() || !query.sort.is_empty() {
            let message = "aggregate has no --order-by, because groups are ordered by their values";
            return Err(Error::Usage(message.to_owned()));
        }

        let mut request = AggregateRequest {
            start_key: query.start_key,
            end_key: query.end_key,
            prefix: query.prefix,
            filter: query.filter,
            membership: query.membership,
            ignore_case: query.ignore_case,
            as_time: query.as_time,
            index: query.index,
            explain: query.explain,
            fields: self.fields.concat(),
            ..Default::default()
        };
        request.group_by.clone_from(&self.group_by);
        request.consistency = self.reading.consistency();
        Ok(request)
    }

    /// Prints a row for each group, with columns such as `sum.total`.
    fn print_csv(&self, groups: &[AggregateGroup], output: &mut Output) -> Result<()> {
        let group_column = self.group_by.as_ref().map(|_| "/group".to_owned());
        let mut columns: Vec<_> = group_column.into_iter().chain(["/count".to_owned()]).collect();
        for pointer in self.fields.concat() {
            columns.extend(
                ["sum", "min", "max", "average", "skipped"].map(|name| format!("/{name}{pointer}")),
            );
        }

        let row = |group: &AggregateGroup| {
            let mut row = Vec::from_iter(self.group_by.as_ref().map(|_| group.value.clone()));
            row.push(Some(group.count.to_string()));
            for totals in &group.fields {
                row.extend(results(totals).map(|(_, text)| text.map(str::to_owned)));
                row.push(Some(totals.skipped.to_string()));
            }
            row
        };
        print_table(&columns, &groups.iter().map(row).collect::<Vec<_>>(), output)
    }

    /// Returns a heading, and a row for each field of each group.
    fn table(&self, groups: &[AggregateGroup]) -> Vec<Vec<String>> {
        let heading = if self.fields.is_empty() {
            "GROUP COUNT"
        } else {
            "GROUP FIELD COUNT SKIPPED SUM MIN MAX AVERAGE"
        };
        let mut rows: Vec<Vec<String>> = vec![heading.split(' ').map(str::to_owned).collect()];

        for group in groups {
            let value = compact(group.value.as_deref().unwrap_or("(missing)"));
            let value = visible(&value, true).into_owned();
            rows.extend(group.fields.iter().map(|totals| field_row(&value, totals)));
            if group.fields.is_empty() {
                rows.push(vec![value, group.count.to_string()]);
            }
        }

        if self.group_by.is_none() {
            for row in &mut rows {
                row.remove(0);
            }
        }
        rows
    }
}

fn results(totals: &FieldTotals) -> [(&'static str, Option<&str>); 4] {
    [
        ("sum", totals.sum.as_deref()),
        ("min", totals.min.as_deref()),
        ("max", totals.max.as_deref()),
        ("average", totals.average.as_deref()),
    ]
}

fn field_row(group: &str, totals: &FieldTotals) -> Vec<String> {
    let mut row = vec![group.to_owned(), visible(&totals.pointer, false).into_owned()];
    row.extend([totals.count, totals.skipped].map(|count| count.to_string()));
    row.extend(results(totals).map(|(_, text)| text.unwrap_or("-").to_owned()));
    row
}

/// Formats a group without parsing its numbers, which would round them. As in `scan`, a value that
/// common parsers reject is written as the string `text`.
fn group_json(group: &AggregateGroup) -> String {
    let value = match &group.value {
        Some(text) if is_widely_readable(text) => format!(r#""value":{},"#, compact(text)),
        Some(text) => format!(r#""text":{},"#, quoted(text)),
        None => String::new(),
    };

    let fields: Vec<_> = group.fields.iter().map(field_json).collect();
    format!(r#"{{{value}"count":{},"fields":[{}]}}"#, group.count, fields.join(","))
}

fn field_json(totals: &FieldTotals) -> String {
    let FieldTotals { pointer, count, skipped, .. } = totals;
    let members = results(totals).map(|(name, text)| text.map(|it| format!(r#","{name}":{it}"#)));
    let members: String = members.into_iter().flatten().collect();

    format!(r#"{{"pointer":{},"count":{count},"skipped":{skipped}{members}}}"#, quoted(pointer))
}
