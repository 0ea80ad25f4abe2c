//! `batch`: bulk import from a file or pipe.
//!
//! A reader thread turns the input into entries ([`source`]) and groups them into batches
//! ([`pack`]). The main thread sends several batches concurrently ([`send`]). Every format is
//! streamed, and the queue between the threads is bounded.
//!
//! Guarantees:
//!
//! * With `--key` or `--from`, a first pass checks the whole input ([`report`]), because a wrong
//!   option would otherwise store data under wrong keys.
//! * Native entries are read once. An invalid entry stops the import after all earlier entries have
//!   been stored.
//! * If repeated keys are allowed, the last value wins.
//! * Each request is applied once, even if it is retried.

mod binary;
mod csv;
mod entry;
mod event;
pub(crate) mod fields;
mod foreign;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod hints;
mod input;
mod objects;
mod options;
mod pack;
mod projection;
mod records;
mod report;
mod request;
mod rest_values;
mod send;
mod source;
mod template;
#[cfg(test)]
mod tests;

use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use serde_json::json;
use tokio::sync::mpsc::Sender;

use self::entry::{Content, Entry};
use self::event::{BadLine, Event};
use self::input::Input;
use self::options::InputOptions;
use self::pack::{Batch, Packer, Sizes};
use self::report::Report;
use self::source::Source;
use super::args::{CommentArgs, Connection, OutputArgs, ttl};
use super::document::compact;
use super::error::{Error, Result};
use super::output::{Output, count, print_message, visible};

/// Number of entries that `--dry-run` prints.
const PREVIEW_ENTRIES: usize = 5;

/// Capacity of the queue of requests waiting to be sent.
const PACKED_MAX: usize = 4;

const HELP: &str = r#"Examples:
  kvstore batch users.csv --key 'user/{id}' --dry-run
  kvstore batch orders.json --key order_id
  consul kv export | kvstore batch --from consul

With --key or --from, the whole input is checked first. Invalid records and duplicate keys are
reported with their line numbers, and nothing is stored.

Without these options, the input has one object per key, one after another or in an array:
  {"key": "user/1", "value": {"name": "John"}}  any JSON, stored byte for byte
  {"key": "photo", "raw": "iVBORw0KGgo="}       arbitrary bytes, in base64
  {"key": "motd", "rawText": "Hello"}           any text, stored as raw bytes
  {"key": "session", "value": 1, "ttl": 3600}   expires after this many seconds

The output of `kvstore scan`, `engine dump`, and `range` or `get` with `--output json` can be imported
directly. So can REST responses from /api/v1/kv/scan, range and batch-get, and the body of
POST /api/v1/kv/batch: REST output is recognized by its string "version" and decoded (see --values).
If an object has both "value" and "text", the exact bytes in "text" are stored unless "value" was edited.

The import is not atomic. Keys are stored in batches, and each batch is applied once even if it is
retried. Without --key or --from, an invalid object stops the import after all
earlier objects have been stored."#;

/// `kvstore batch`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// Input file; reads standard input if omitted or `-`
    #[arg(default_value = "-", hide_default_value = true)]
    file: PathBuf,
    #[command(flatten)]
    options: InputOptions,
    /// Check the input and show its first entries, without contacting a node
    #[arg(long)]
    dry_run: bool,
    /// TTL for entries that do not specify one, in seconds or as 90s, 15m, 12h, 7d
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    ttl: Option<u32>,
    #[command(flatten)]
    history: CommentArgs,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

impl Args {
    pub fn run(self, output: &mut Output) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(self.import(output))
    }

    async fn import(self, output: &mut Output) -> Result<()> {
        let Self { file, options, dry_run, ttl, history, form, connection } = self;
        let mut input = Input::open(&file)?;
        let name = input.name.clone();
        let checks_first = options.checks_first();
        let skip_invalid = options.skip_invalid;
        let is_native = options.is_native();
        let mut source = Source::new(options);
        if checks_first {
            source.inspect(input.seekable()?).map_err(|bad| rejected(&bad.located(&name)))?;
        }
        source.options.validate()?;
        if checks_first || dry_run {
            let (report, first) = check(&source, &mut input)?;
            if dry_run {
                for entry in first.iter().filter(|_| !form.is_json()) {
                    output.line(&preview(entry, ttl))?;
                }
                return summarize(&report, None, &form, output);
            }
            input.seekable()?;
        }
        let (bar, sizes) = (input.progress_bar(), Arc::new(Sizes::default()));
        let (sender, batches) = tokio::sync::mpsc::channel(PACKED_MAX);
        let reading = std::thread::spawn({
            let (mut input, sizes) = (bar.wrap_read(input), Arc::clone(&sizes));
            move || read_batches(&source, &mut input, ttl, &sizes, &sender)
        });
        let comment = history.comment.as_deref();
        let totals =
            send::all(&connection.client(), batches, &sizes, &name, &bar, skip_invalid, comment)
                .await;
        bar.finish_and_clear();
        // Do not join the reader thread after a failure, because it may be blocked on a pipe. It
        // ends with the process.
        let totals = totals?;
        let mut report = reading.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        if !checks_first {
            print_message(&report.messages(&name));
        }

        if totals.stored == 0 && totals.skipped > 0 && !is_native {
            return Err(rejected(&format!("the node rejected every record of {name}")));
        }
        report.entries -= totals.skipped;
        report.invalid += totals.skipped;
        summarize(&report, Some(totals.stored), &form, output)
    }
}

fn rejected(reason: &str) -> Error {
    Error::Failed(format!("{reason}; nothing was stored"))
}

/// Reads the whole input and prints its problems. If the input can be imported, returns the report
/// and the first entries.
fn check(source: &Source, input: &mut Input) -> Result<(Report, Vec<Entry>)> {
    let (mut report, mut first) = (Report::default(), Vec::new());
    let bar = input.progress_bar().with_message("checking");
    let read = source.read(&mut bar.wrap_read(&mut *input), &mut |event| {
        projection::check(&event, &source.options)?;
        report.observe(&event);
        if let Event::Entry(_, entry) = event
            && first.len() < PREVIEW_ENTRIES
        {
            first.push(entry);
        }
        Ok(())
    });
    bar.finish_and_clear();
    print_message(&report.messages(&input.name));
    read.map_err(|bad| rejected(&bad.located(&input.name)))?;
    match report.rejection(&source.options) {
        Some(reason) => Err(rejected(&format!("{} has {reason}", input.name))),
        None => Ok((report, first)),
    }
}

/// Queues batches until the input ends, a record is invalid, or the receiver is dropped. `ttl` is
/// the default for entries without a TTL.
fn read_batches(
    source: &Source,
    input: &mut dyn Read,
    ttl: Option<u32>,
    sizes: &Sizes,
    batches: &Sender<Result<Batch, BadLine>>,
) -> Report {
    let (mut report, mut packer) = (Report::default(), Packer::default());
    let read = source.read(input, &mut |event| {
        projection::check(&event, &source.options)?;
        report.observe(&event);
        match event {
            Event::Entry(position, mut entry) => {
                entry.ttl = entry.ttl.or(ttl);
                let Some(batch) = packer.push(position.line, entry, sizes) else { return Ok(()) };
                batches.blocking_send(Ok(batch)).map_err(|_| position.bad("a request failed"))
            }
            Event::Invalid(bad) if !source.options.skip_invalid => Err(bad),
            _ => Ok(()),
        }
    });

    for last in packer.take().map(Ok).into_iter().chain(read.err().map(Err)) {
        // The receiver is dropped only after a failure, which the main thread reports.
        let _ = batches.blocking_send(last);
    }
    report
}

/// Formats an entry on one line for `--dry-run`.
fn preview(entry: &Entry, default_ttl: Option<u32>) -> String {
    let value = match &entry.content {
        Content::Json(text) => hints::excerpt(&compact(text)),
        Content::Raw(bytes) => {
            format!("raw \"{}\"", hints::excerpt(&bytes.escape_ascii().to_string()))
        }
    };
    let ttl = entry.ttl.or(default_ttl).map_or_default(|ttl| format!("  (ttl {ttl})"));
    format!("{}  {}{ttl}", visible(&entry.key, false), visible(&value, true))
}

/// Prints the result. `stored` is `None` for a dry run.
fn summarize(
    report: &Report,
    stored: Option<u64>,
    form: &OutputArgs,
    output: &mut Output,
) -> Result<()> {
    let verb = if stored.is_some() { "stored" } else { "would store" };
    let mut parts =
        vec![format!("{verb} {}", count(stored.unwrap_or(report.entries), "entry", "entries"))];
    if report.invalid > 0 {
        parts.push(format!(
            "{} skipped",
            count(report.invalid, "invalid record", "invalid records")
        ));
    }
    if report.expired > 0 {
        parts.push(format!("{} skipped", count(report.expired, "expired key", "expired keys")));
    }

    let object = json!({
        "stored": stored.unwrap_or(0),
        "entries": report.entries,
        "duplicates": report.duplicates,
        "invalid": report.invalid,
        "expired": report.expired,
    });
    form.done(output, &parts.join("; "), &object)
}
