//! `index`: creates, lists and drops secondary indexes.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::admin::row;
use super::args::{Connection, OutputArgs};
use super::error::{Error, Result};
use super::filter::{Pointers, field, field_list};
use super::output::{Output, count, print_message, visible};
use crate::net::{Client, Failure};
use crate::proto::v1::{CreateIndexRequest, DropIndexRequest, Index, ListIndexesRequest};

/// The time between progress messages on a terminal.
const PROGRESS_INTERVAL_TERMINAL: Duration = Duration::from_secs(2);

/// The time between progress messages in a log.
const PROGRESS_INTERVAL_LOG: Duration = Duration::from_secs(10);

const CREATE_HELP: &str = "Examples:
  kvstore index create by-email --prefix user/ --fields email
  kvstore index create by-status --prefix order/ --fields status,created

A filter uses the index if it tests all of its fields with `=`. --order-by needs an index whose last
field is the ordered one, and whose other fields are all tested with `=`.
Reads and writes continue during the build. Ctrl-C stops only the wait; repeat the command to resume it.";

/// `kvstore index`.
#[derive(clap::Subcommand)]
pub(super) enum Command {
    /// Create an index, and wait until it is built
    #[command(after_help = CREATE_HELP)]
    Create(Create),
    /// List the indexes and the progress of their builds
    List {
        #[command(flatten)]
        form: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// Drop an index, or cancel its build; documents are not changed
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
                request.name = name;
                let dropped = connection.client().drop_index(request).await?.dropped;

                let text = if dropped { "dropped" } else { "was absent" };
                form.done(output, text, &json!({ "dropped": dropped }))
            }
        }
    }
}

/// `kvstore index create`.
#[derive(clap::Args)]
pub(super) struct Create {
    /// The index's name: letters, digits, - and _
    name: String,
    /// Index only keys with this prefix; all keys by default
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// One to four fields, named as in --where, such as status,address.city
    #[arg(
        long,
        value_name = "FIELD,...",
        value_parser = field_list,
        allow_hyphen_values = true,
        required_unless_present = "field"
    )]
    fields: Vec<Pointers>,
    /// One field, whose JSON Pointer may contain any character; may be repeated instead of --fields
    #[arg(long, value_name = "FIELD", value_parser = field, conflicts_with = "fields")]
    field: Vec<String>,
    /// Partition the index by this many leading key segments, such as 2 for tenants/NAME/
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    segments: Option<u32>,
    /// The character that ends a segment [default: /]
    #[arg(long, value_name = "CHARACTER", requires = "segments")]
    delimiter: Option<char>,
    /// Do not wait for the build; `kvstore index list` shows its progress
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

impl Create {
    async fn run(self, output: &mut Output) -> Result<()> {
        let mut request = CreateIndexRequest::default();
        request.name = self.name;
        request.prefix = self.prefix.unwrap_or_default();
        request.fields = self.fields.into_iter().flatten().chain(self.field).collect();
        request.segments = self.segments.unwrap_or(0);
        request.delimiter = self.delimiter.map(String::from).unwrap_or_default();

        let client = self.connection.client();
        let response = client.create_index(request).await?;
        let Some(mut index) = response.index else {
            return Err(Error::Failed("the node's response has no index".to_owned()));
        };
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

    let mut rows = vec![row(["NAME", "PREFIX", "FIELDS", "PARTITION", "STATE"])];
    for index in &indexes {
        let prefix = if index.prefix.is_empty() { "(all keys)" } else { &index.prefix };
        let fields = index.fields.iter().map(|field| if field.is_empty() { "." } else { field });
        let fields = fields.collect::<Vec<_>>().join(",");
        let partition = match index.segments {
            0 => "-".to_owned(),
            segments => {
                format!("{} by {}", count(segments.into(), "segment", "segments"), index.delimiter)
            }
        };
        let prefix = output.notation.key(prefix);
        let fields = visible(&fields, false);
        rows.push(row([&index.name, &prefix, &fields, &partition, &state(index)]));
    }
    output.table(&rows)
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
        "fields": index.fields,
        "segments": index.segments,
        "delimiter": index.delimiter,
        "ready": index.ready,
        "shards": index.shards,
        "shardsReady": index.shards_ready,
        "shardsUnavailable": index.shards_unavailable,
        "documentsBackfilled": index.documents_backfilled,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unavailable_shards_are_not_reported_as_building() {
        let mut index = Index::default();
        index.shards = 16;
        index.shards_ready = 15;
        index.documents_backfilled = 1;
        assert_eq!(state(&index), "building (15 of 16 shards ready, 1 document indexed)");

        index.shards_unavailable = 1;
        let expected = "unknown (15 of 16 shards ready, 1 document indexed, 1 shard unavailable)";
        assert_eq!(state(&index), expected);
    }
}
