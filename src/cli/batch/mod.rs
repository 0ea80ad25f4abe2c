//! `batch`: bulk import of JSON objects from a file or pipe.
//!
//! A reader thread splits the input into objects ([`objects`]), extracts their keys and values
//! ([`entry`]), and groups the entries into requests ([`read`]). The main thread sends several
//! requests concurrently ([`send`]). A bounded queue between the threads keeps memory use
//! independent of the input size.
//!
//! Guarantees:
//!
//! * If a key is repeated, its last value wins.
//! * An invalid object stops the import after everything before it has been stored.
//! * Each request is applied once, even if it is retried.

mod entry;
mod hints;
mod objects;
mod read;
mod send;

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;

use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use self::read::{Reader, Sizes};
use super::args::{Connection, OutputArgs, ttl};
use super::error::{Error, Result};
use super::output::{Output, count, print_message};

/// Capacity of the queue of requests waiting to be sent.
const PACKED_MAX: usize = 4;

const HELP: &str = r#"The input has one object per key. Objects may be on one line each, span lines, or be in an array:
  {"key": "user/1", "value": {"name": "John"}}  any JSON, stored byte for byte
  {"key": "photo", "raw": "iVBORw0KGgo="}       arbitrary bytes, in base64
  {"key": "session", "value": 1, "ttl": 3600}   expires after this many seconds

The output of `kvstore scan`, `engine dump`, and `range` or `get` with `--output json` can be imported
directly. So can REST responses from /api/v1/kv/scan, range and batch-get, and the body of
POST /api/v1/kv/batch: REST output is recognized by its string "version" and decoded automatically.
If an object has both "value" and "text", the exact bytes in "text" are stored unless "value" was edited.

The import is not atomic. Keys are stored in batches, and each batch is applied once even if it is
retried. If a key is repeated, its last value wins. An invalid object stops the import after all
earlier objects have been stored."#;

/// `kvstore batch`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// Input file; reads standard input if omitted or `-`
    #[arg(default_value = "-", hide_default_value = true)]
    file: PathBuf,
    /// TTL for entries that do not specify one, in seconds or as 90s, 15m, 12h, 7d
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    ttl: Option<u32>,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

impl Args {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let (input, name, bytes) = self.open()?;
        let bar = progress_bar(bytes);
        let input = bar.wrap_read(input);
        let sizes = Arc::new(Sizes::default());
        let (packed, parcels) = tokio::sync::mpsc::channel(PACKED_MAX);
        let reader = Reader::new(input, self.ttl, Arc::clone(&sizes));
        let reading = std::thread::spawn(move || reader.run(&packed));
        let client = self.connection.client();
        let stored = send::all(&client, parcels, &sizes, &name, &bar).await;
        bar.finish_and_clear();
        // Do not join the reader thread after a failure, because it may be blocked on a pipe. It
        // ends with the process.
        let stored = stored?;
        let more = reading.join().unwrap_or(false);
        let said = format!("stored {}", count(stored, "entry", "entries"));
        self.form.done(output, &said, &json!({ "stored": stored }))?;
        if more {
            output.finish()?;
            print_message(
                "more keys follow the page that was read; `kvstore scan` and /api/v1/kv/scan export all keys",
            );
        }
        Ok(())
    }

    /// Opens the input. Returns it with its name for messages, and its size if known.
    fn open(&self) -> Result<(Box<dyn Read + Send>, String, Option<u64>)> {
        if self.file.as_os_str() == "-" {
            return Ok((Box::new(io::stdin()), "standard input".to_owned(), None));
        }
        let name = self.file.display().to_string();
        let failed = |error: io::Error| Error::Failed(format!("cannot read {name}: {error}"));
        let file = File::open(&self.file).map_err(failed)?;
        let metadata = file.metadata().map_err(failed)?;
        let bytes = metadata.is_file().then_some(metadata.len());
        Ok((Box::new(file), name, bytes))
    }
}

/// Creates a progress bar on standard error, shown only on a terminal.
fn progress_bar(bytes: Option<u64>) -> ProgressBar {
    let (bar, form) = match bytes {
        Some(bytes) => (
            ProgressBar::new(bytes),
            "{bar:32} {bytes}/{total_bytes} {msg} {bytes_per_sec} {eta} left",
        ),
        None => (ProgressBar::no_length(), "{spinner} {bytes} {msg} {bytes_per_sec}"),
    };
    bar.with_style(ProgressStyle::with_template(form).expect("the templates above are well formed"))
}
