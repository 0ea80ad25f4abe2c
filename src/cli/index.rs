//! `index`: creates, lists and drops secondary indexes.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant, UNIX_EPOCH};

use kvstore_core::cluster::KeyPattern;
use kvstore_json::Field;
use kvstore_net::proto::v1::{
    Consistency, CreateIndexRequest, DropIndexRequest, Index, ListIndexesRequest, RangeRequest,
};
use kvstore_net::{Client, Failure};
use kvstore_tools::args::{Connection, OutputArgs};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, age, count, print_message, size, visible};
use serde_json::{Value, json};

use super::admin::row;
use super::filter::{Expressions, check_index, expression, expression_list};

/// The time between progress messages on a terminal.
const PROGRESS_INTERVAL_TERMINAL: Duration = Duration::from_secs(2);

/// The time between progress messages in a log.
const PROGRESS_INTERVAL_LOG: Duration = Duration::from_secs(10);

const CREATE_HELP: &str = "Examples:
  kvstore index create by-email --prefix user/ --fields 'nocase(email)'
  kvstore index create by-status --prefix order/ --fields status,-total,created
  kvstore index create by-tag --prefix post/ --fields 'each(tags)'
  kvstore index create newest --pattern 'tenants/*/orders/' --fields 'status,-time(placed)'

A filter can use the index if it tests the first field. --order-by needs an index that ends with the
ordered fields, and whose other fields are tested with `=`, `in`, `contains`, `contains-any` or `!exists`.
Reads and writes continue during the build. Ctrl-C stops only the wait; repeat the command to resume it.";

/// `kvstore index`.
#[derive(clap::Subcommand)]
pub(super) enum Command {
    /// Create an index, and wait until it is built
    #[command(after_help = CREATE_HELP)]
    Create(Create),
    /// List the indexes with their state, size and use
    List {
        #[command(flatten)]
        form: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// Drop an index, or cancel its build; documents are not changed. Exits with 3 if there is none
    Drop {
        /// The index's name
        name: String,
        #[command(flatten)]
        form: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
}

impl Command {
    pub(super) const fn connection(&self) -> &Connection {
        match self {
            Self::Create(Create { connection, .. })
            | Self::List { connection, .. }
            | Self::Drop { connection, .. } => connection,
        }
    }

    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::Create(create) => create.run(output).await,
            Self::List { form, connection } => list(&connection.client(), &form, output).await,
            Self::Drop { name, form, connection } => {
                let mut request = DropIndexRequest::default();
                request.name.clone_from(&name);
                if !connection.client().drop_index(request).await?.dropped {
                    let message = format!("there is no index {name:?}; see `kvstore index list`");
                    return Err(Error::not_found(message));
                }
                form.done(output, "dropped", &json!({ "dropped": true }))
            }
        }
    }
}

/// `kvstore index create`.
#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("partition").args(["pattern", "segments"]))]
pub(super) struct Create {
    /// The index's name: letters, digits, - and _
    name: String,
    /// Index only keys with this prefix; all keys by default
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// Index only keys below this pattern, in which * stands for one segment, such as
    /// 'tenants/*/orders/'; the index serves queries within one matching prefix
    #[arg(
        long,
        value_name = "PATTERN",
        value_parser = clap::builder::NonEmptyStringValueParser::new(),
        allow_hyphen_values = true,
        conflicts_with = "prefix"
    )]
    pattern: Option<String>,
    /// One to four fields, named as in --where; -FIELD is descending, nocase(FIELD) serves
    /// --ignore-case, time(FIELD) serves --as-time, and each(FIELD) indexes the elements of an array
    #[arg(
        long,
        value_name = "FIELD,...",
        value_parser = expression_list,
        allow_hyphen_values = true,
        required_unless_present = "field"
    )]
    fields: Vec<Expressions>,
    /// One field, whose JSON Pointer may contain any character; may be repeated instead of --fields
    #[arg(long, value_name = "FIELD", value_parser = expression, allow_hyphen_values = true, conflicts_with = "fields")]
    field: Vec<Field>,
    /// Partition the index by this many leading key segments, such as 2 for tenants/NAME/
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    segments: Option<u32>,
    /// The character that ends a segment [default: /]
    #[arg(long, value_name = "CHARACTER", requires = "partition")]
    delimiter: Option<char>,
    /// Do not wait for the build; `kvstore index list` shows its progress
    #[arg(long)]
    no_wait: bool,
    /// Accept a * in a --prefix that has no keys, although it matches only an asterisk
    #[arg(long, short, requires = "prefix")]
    yes: bool,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

impl Create {
    async fn run(self, output: &mut Output) -> Result<()> {
        let fields: Vec<_> = self.fields.into_iter().flatten().chain(self.field).collect();
        let request = CreateIndexRequest {
            name: self.name,
            prefix: self.prefix.unwrap_or_default(),
            pattern: self.pattern.unwrap_or_default(),
            fields: fields.iter().map(Field::to_string).collect(),
            segments: self.segments.unwrap_or(0),
            delimiter: self.delimiter.map_or_default(String::from),
        };

        let client = self.connection.client();
        if !self.yes {
            reject_wildcard(&client, &request.prefix).await?;
        }

        let response = client.create_index(request).await?;
        let Some(mut index) = response.index else {
            return Err(Error::Failed("the node's response has no index".to_owned()));
        };
        if response.created
            && let Some(prefix) = sample_prefix(&client, &index).await
        {
            check_index(&client, &prefix, &fields).await;
        }
        if !self.no_wait {
            index = client.wait_for_index(index, progress_reporter()).await?;
        }

        let outcome = if response.created { "created" } else { "already exists" };
        let text = format!("index {} {outcome}: {}", index.name, state(&index));
        let mut object = to_json(&index);
        object["created"] = response.created.into();
        self.form.done(output, &text, &object)
    }
}

/// Fails if `prefix` was probably meant as a pattern. A prefix that has keys is accepted, because the
/// command that the server suggests for a query of those keys must work as it is.
async fn reject_wildcard(client: &Client, prefix: &str) -> Result<()> {
    let Some(why) = KeyPattern::warning_for_prefix(prefix) else { return Ok(()) };

    let request = RangeRequest {
        prefix: Some(prefix.to_owned()),
        keys_only: true,
        limit: Some(1),
        ..RangeRequest::default()
    };
    if client.range(request).await?.items.is_empty() {
        return Err(Error::Usage(format!("{why}, or confirm the prefix with --yes")));
    }
    Ok(())
}

/// Returns a prefix whose documents are a sample of those in `index`. For a pattern, that is the
/// first match on one page of keys.
async fn sample_prefix(client: &Client, index: &Index) -> Option<String> {
    if index.pattern.is_empty() {
        return Some(index.prefix.clone());
    }

    let pattern = KeyPattern::new(&index.pattern, &index.delimiter).ok()?;
    let request = RangeRequest {
        prefix: (!index.prefix.is_empty()).then(|| index.prefix.clone()),
        keys_only: true,
        consistency: Consistency::Stale.into(),
        ..RangeRequest::default()
    };

    let page = client.range(request).await.ok()?;
    let scope = page.items.iter().find_map(|item| pattern.scope(item.key.as_bytes()))?;
    String::from_utf8(scope.to_vec()).ok()
}

/// Returns a function that prints the polls of a build at intervals. Short builds print nothing.
fn progress_reporter() -> impl FnMut(Result<&Index, &Failure>) {
    let is_terminal = io::stderr().is_terminal();
    let interval = if is_terminal { PROGRESS_INTERVAL_TERMINAL } else { PROGRESS_INTERVAL_LOG };
    let mut last_message = Instant::now();

    move |poll| {
        if last_message.elapsed() < interval {
            return;
        }
        last_message = Instant::now();
        print_message(&match poll {
            Ok(index) => state(index),
            Err(failure) => format!("still waiting, but the progress is unknown: {failure}"),
        });
    }
}

async fn list(client: &Client, form: &OutputArgs, output: &mut Output) -> Result<()> {
    let indexes = client.list_indexes(ListIndexesRequest::default()).await?.indexes;
    if form.is_json() {
        return indexes.iter().try_for_each(|index| output.json(&to_json(index)));
    }

    let mut rows =
        vec![row(["NAME", "PREFIX", "FIELDS", "PARTITION", "STATE", "SIZE", "READS", "LAST READ"])];
    for index in &indexes {
        let keys = if index.pattern.is_empty() { &index.prefix } else { &index.pattern };
        let prefix = if keys.is_empty() { "(all keys)" } else { keys.as_str() };
        let fields: Vec<_> = index.fields.iter().map(|field| shown_field(field)).collect();
        let fields = fields.join(",");
        let partition = match index.segments {
            0 => "-".to_owned(),
            _ if !index.pattern.is_empty() => "pattern".to_owned(),
            segments => {
                format!("{} by {}", count(segments.into(), "segment", "segments"), index.delimiter)
            }
        };
        let prefix = output.notation.key(prefix);
        let fields = visible(&fields, false);

        let mut cells = row([&index.name, &prefix, &fields, &partition, &state(index)]);
        cells.extend(usage(index));
        rows.push(cells);
    }
    output.table(&rows)
}

/// Writes the empty pointer in an expression as `.`, like `--fields`.
fn shown_field(expression: &str) -> String {
    let mut shown = expression.to_owned();
    if !shown.contains('/') {
        shown.insert(expression.trim_end_matches(')').len(), '.');
    }
    shown
}

/// Formats the size, the number of reads and the time of the last read.
fn usage(index: &Index) -> [String; 3] {
    let last_read = index.last_read_ms.map(|time_ms| {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        format!("{} ago", age(now.saturating_sub(Duration::from_millis(time_ms)).as_secs_f64()))
    });
    let cells = [index.size_bytes.map(size), index.reads.map(|reads| reads.to_string()), last_read];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

/// Describes the progress of the build.
fn state(index: &Index) -> String {
    if index.ready {
        return "ready".to_owned();
    }

    let shards = count(index.shards.into(), "shard", "shards");
    let documents = count(index.documents_backfilled, "document", "documents");
    let progress = format!("{} of {shards} ready, {documents} indexed", index.shards_ready);
    let unavailable = count(index.shards_unavailable.into(), "shard", "shards");
    match index.shards_unavailable {
        0 => format!("building ({progress})"),
        _ => format!("unknown ({progress}, {unavailable} unavailable)"),
    }
}

fn to_json(index: &Index) -> Value {
    json!({
        "name": index.name,
        "prefix": index.prefix,
        "pattern": index.pattern,
        "fields": index.fields,
        "segments": index.segments,
        "delimiter": index.delimiter,
        "ready": index.ready,
        "shards": index.shards,
        "shardsReady": index.shards_ready,
        "shardsUnavailable": index.shards_unavailable,
        "documentsBackfilled": index.documents_backfilled,
        "sizeBytes": index.size_bytes,
        "reads": index.reads,
        "lastReadMs": index.last_read_ms,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unavailable_shards_are_not_reported_as_building() {
        let mut index =
            Index { shards: 16, shards_ready: 15, documents_backfilled: 1, ..Default::default() };
        assert_eq!(state(&index), "building (15 of 16 shards ready, 1 document indexed)");

        index.shards_unavailable = 1;
        let expected = "unknown (15 of 16 shards ready, 1 document indexed, 1 shard unavailable)";
        assert_eq!(state(&index), expected);
    }
}
